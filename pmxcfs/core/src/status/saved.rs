//! This node's status keys, saved while the daemon restarts.
//!
//! Some services set a key only when its value changes, and do not notice that it is gone.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{Status, versions::is_stand_in};
use crate::wire::{DecodeError, Reader, kv::KvUpdate, length_field, size_of_field};

impl Status {
    /// The keys that clients have set on this node, each as the length and the bytes of an update.
    #[must_use]
    pub fn saved_keys(&self) -> Bytes {
        let mut saved = BytesMut::new();
        let rows = self.kv.own().client_rows();
        for (key, row) in rows.filter(|(key, row)| !is_stand_in(key, &row.value)) {
            let (key, value) = (key.clone(), row.value.clone());
            let update = KvUpdate { key, value }.encode();
            saved.put_u32_le(length_field(update.len()));
            saved.extend_from_slice(&update);
        }
        saved.freeze()
    }

    /// Sets keys that were saved; the next synchronization sends them.
    ///
    /// # Errors
    /// If the rest of `saved` cannot be decoded.
    pub fn restore_keys(&mut self, now: u32, saved: Bytes) -> Result<(), DecodeError> {
        let mut reader = Reader::new(saved);
        while reader.remaining() > 0 {
            let length = size_of_field(reader.u32()?);
            let update = KvUpdate::decode(reader.take(length)?)?;
            // Every saved value was valid once.
            self.set(now, &update.key, update.value).ok();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::MemberId;

    #[test]
    fn saved_keys_survive_restart() {
        let start = || Status::new(1, MemberId { node: 1, pid: 1 }, "n1", None);
        let mut status = start();
        for (key, value) in [
            ("kv/a", "1\0"),
            ("tasklist", "[]\0"),
            ("nodeip", "10.0.0.1\0"),
        ] {
            status.set(1, key.as_bytes(), value.into()).unwrap();
        }
        let saved = status.saved_keys();
        let mut restarted = start();
        restarted.restore_keys(2, saved.clone()).unwrap();
        assert_eq!(restarted.value("", b"kv/a"), Some("1\0".into()));
        assert_eq!(restarted.saved_keys(), saved);
        for length in 1..saved.len() {
            start().restore_keys(2, saved.slice(..length)).ok();
        }
        assert!(start().restore_keys(2, saved.slice(1..)).is_err());
    }
}
