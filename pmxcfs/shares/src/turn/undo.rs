//! Finds what an admin has to undo after a failed turn: only the files of the change that has failed.

use std::{collections::BTreeMap, path::Path};

use anyhow::Result;

use crate::{
    files::{Content, Listing},
    host::{Host, share::LocalShare},
    records::Record,
};

/// For more files than this, the advice names the whole directory.
const FILES_MAX: usize = 5;

/// Completes `good_before` and `changed` in the record of a failure. `earlier` is that of the failure before it.
pub(crate) fn describe(
    host: &Host,
    share: &LocalShare,
    earlier: Option<&Record>,
    record: &mut Record,
) -> Result<()> {
    let members = host.cluster.members()?;
    for (_, report) in share
        .records
        .reports_without(&*host.cluster, &members, &host.node)?
    {
        if report.files.as_ref() == Some(&record.files) && report.may_run() {
            // The files work there, and nothing says which of the changes that this node has missed is to blame.
            record.good_before = None;
            return Ok(());
        }
        if report.files.as_ref() != Some(&record.files) {
            record.good_before = record.good_before.max(report.good_before);
        }
    }
    // A deploy is undone as a whole.
    let Some(copy) = share.copy.as_ref().filter(|_| !record.files.is_revision()) else {
        return Ok(());
    };
    let present = share.listing(host)?;
    // Changes that were saved on top of files that had failed already are not to blame.
    let is_untouched = |(path, then): (&String, &String)| {
        fingerprint(&present, path.as_ref()).as_ref() == Some(then)
    };
    record.changed = match earlier {
        Some(earlier)
            if !earlier.changed.is_empty() && earlier.changed.iter().all(is_untouched) =>
        {
            earlier.changed.clone()
        }
        _ => changed_files(&copy.lock()?.versions.good()?.files, &present).unwrap_or_default(),
    };
    Ok(())
}

/// Nothing if they are many, or if a directory is among them.
fn changed_files(good: &Listing, present: &Listing) -> Option<BTreeMap<String, String>> {
    let mut paths = good.differences(present);
    paths.retain(|path| good.content(path) != present.content(path));
    let describe = |path: &Path| {
        fingerprint(good, path)?;
        Some((path.to_str()?.to_owned(), fingerprint(present, path)?))
    };
    (paths.len() <= FILES_MAX).then(|| paths.into_iter().map(describe).collect())?
}

/// Differs if the bytes of a file differ. It is empty if the file is missing, and there is none for a directory.
fn fingerprint(listing: &Listing, path: &Path) -> Option<String> {
    match listing.content(path) {
        Some(Content::File(hash)) => {
            Some(format!("{:x}", u64::from_be_bytes(*hash.first_chunk()?)))
        }
        Some(Content::Directory | Content::Link(_) | Content::Foreign) => None,
        None => Some(String::new()),
    }
}
