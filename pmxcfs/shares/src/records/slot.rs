//! A file in the tree that holds one record, as a line of JSON.

use std::marker::PhantomData;

use anyhow::Result;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{cluster::Cluster, files::MORE};

/// The second part of a digest is stored under a key of its own.
const MORE_FILES: &str = "more_files";

#[derive(Clone, Debug)]
pub(crate) struct Slot<T> {
    pub(crate) path: Vec<u8>,
    holds: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned> Slot<T> {
    pub(super) fn new(path: Vec<u8>) -> Self {
        Self {
            path,
            holds: PhantomData,
        }
    }

    /// What is not a record stops nothing, and the next turn replaces it.
    pub(crate) fn read(&self, cluster: &dyn Cluster) -> Result<Option<T>> {
        Ok(decode(&cluster.read(&self.path)?))
    }

    pub(crate) fn write(&self, cluster: &dyn Cluster, record: &T) -> Result<()> {
        cluster.write(&self.path, encode(record)?.into())
    }

    /// Writes the record to `draft` first, so that a reader finds the old one or the new one.
    pub(super) fn replace(&self, cluster: &dyn Cluster, draft: &[u8], record: &T) -> Result<()> {
        cluster.write(draft, encode(record)?.into())?;
        cluster.rename(draft, &self.path)
    }

    pub(crate) fn remove(&self, cluster: &dyn Cluster) -> Result<()> {
        cluster.remove(&self.path)
    }
}

fn decode<T: DeserializeOwned>(line: &[u8]) -> Option<T> {
    let mut stored: Value = serde_json::from_slice(line).ok()?;
    if let (Some(files), Some(more)) = (stored["files"].as_str(), stored[MORE_FILES].as_str()) {
        stored["files"] = format!("{files}{MORE}{more}").into();
    }
    serde_json::from_value(stored).ok()
}

fn encode(record: &impl Serialize) -> Result<String> {
    let mut stored = serde_json::to_value(record)?;
    let parts = stored["files"].as_str().and_then(|it| it.split_once(MORE));
    if let Some([files, more]) = parts.map(|(files, more)| [files, more].map(Value::from)) {
        (stored["files"], stored[MORE_FILES]) = (files, more);
    }
    Ok(format!("{stored}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{files::Digest, records::Record};

    #[test]
    fn last_release_finds_its_digest_in_a_record() {
        let record = Record {
            files: Digest::new(format!("00ff{MORE}11")),
            ..Record::default()
        };
        let line = encode(&record).unwrap();
        assert!(line.contains(r#""files":"00ff""#), "{line}");
        assert_eq!(decode(line.as_bytes()), Some(record));
    }
}
