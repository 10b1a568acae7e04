//! The range of versions in which the tree had the state of the log's tip, as the daemon announces it to readers.
//!
//! The log identifies a state by the content of all files, so a reader would have to load them all to find its tree
//! there. The daemon knows the answer, and publishes it as a record lock on its lock file. The lock begins at the version
//! of the last edge, and ends at the last version that the daemon has looked at. It costs no write, ends with the daemon,
//! and no other user can open that file to forge it. The `flock` on the same file is independent of it.

use std::{fs::File, ops::RangeInclusive, path::Path};

use super::{
    lag::{find_lock, set_lock},
    log_failure,
};
use crate::database::InstanceLock;

pub(super) type Covered = RangeInclusive<u64>;

/// The lock file of a database, if it can be opened.
pub(super) fn open(database: &Path) -> Option<File> {
    File::open(database.with_file_name(InstanceLock::FILE)).ok()
}

/// Announces the range; `None` withdraws the last announcement.
pub(super) fn announce(file: &File, covered: Option<Covered>) {
    let bytes = covered.and_then(|it| {
        let count = it.end().checked_sub(*it.start())?.checked_add(1)?;
        Some(((*it.start()).try_into().ok()?, count.try_into().ok()?))
    });
    let announced = set_lock(file, (0, 0), false)
        .and_then(|()| bytes.map_or(Ok(()), |bytes| set_lock(file, bytes, true)));
    log_failure("say how far the log reaches", announced);
}

pub(super) fn read(file: &File) -> Option<Covered> {
    let (first, count) = find_lock(file, (0, 0)).ok()??;
    let first = u64::try_from(first).ok()?;
    // On NFS, the `flock` shows as a lock without an end.
    Some(first..=first + u64::try_from(count).ok()?.checked_sub(1)?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn reader_gets_the_last_announcement_while_the_daemon_runs() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let _lock = InstanceLock::acquire(dir.path(), Duration::ZERO, |_| {}).unwrap();
        let [daemon, reader] = [(); 2].map(|()| open(&dir.path().join("config.db")).unwrap());
        assert_eq!(read(&reader), None);
        for covered in [Some(0..=0), Some(5..=9), None, Some(7..=7), Some(2..=3)] {
            announce(&daemon, covered.clone());
            assert_eq!(read(&reader), covered);
        }
        announce(&daemon, Some(1..=u64::MAX));
        assert_eq!(read(&reader), None);
        announce(&daemon, Some(1..=2));
        drop(daemon);
        assert_eq!(read(&reader), None);
    }
}
