//! Lists a copy or one of its versions. A file of a copy is not read again while its inode shows no change.

use std::{
    collections::{BTreeSet, HashMap},
    fmt, mem,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use anyhow::Result;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use rustix::fs::Stat;

use crate::files::{
    Content, Entry, Listing,
    access::{Access, is_sealed},
    directory::Directory,
    read_entry,
    rules::Rules,
    walk::{Scope, if_present_in, walk},
};

/// An open directory, and what it has.
pub(crate) struct Listed {
    pub(crate) top: Directory,
    pub(crate) files: Listing,
    /// The paths that belong to the host.
    pub(crate) excluded: BTreeSet<PathBuf>,
}

impl Listed {
    pub(crate) fn read(top: Directory, rules: &Rules) -> Result<Self> {
        let (files, excluded) = Listing::of_copy(&top, rules, &mut |_, _, _| Ok(()))?;
        Ok(Self {
            top,
            files,
            excluded,
        })
    }

    /// Like [`Self::read`], but takes what it can from `known`, and updates that. Also returns whether all is sealed.
    pub(super) fn read_changed(
        top: Directory,
        rules: &Rules,
        known: &mut Contents,
    ) -> Result<(Self, bool)> {
        let (earlier, now) = (mem::take(known), clock::unix_seconds());
        known.reserve(earlier.len());
        let (mut entries, mut is_all_sealed) = (Vec::new(), true);
        let excluded = walk(&top, Scope::Copy(rules), |path, found| {
            let stamp = Stamp::of(found);
            let examined = match earlier.get(&stamp) {
                Some(content) => Some((*content, true)),
                None => {
                    let read = read_entry(&top, path, found)
                        .and_then(|(content, _)| Ok((content, is_sealed(&top, path, found)?)));
                    if_present_in(&top, path, read)?
                }
            };
            if let Some((content, is_sealed)) = examined {
                is_all_sealed &= is_sealed;
                if is_sealed && stamp.is_settled(now) {
                    known.insert(stamp, content);
                }
                let access = Access::of(found);
                entries.push((path.to_owned(), Entry { content, access }));
            }
            Ok(())
        })?;
        let listed = Self {
            top,
            files: Listing(entries.into_iter().collect()),
            excluded,
        };
        Ok((listed, is_all_sealed))
    }

    /// Whether a directory has to stay, because an excluded path is in it.
    pub(crate) fn holds_excluded(&self, path: &Path) -> bool {
        let mut following = self.excluded.range(path.to_owned()..);
        following.next().is_some_and(|next| next.starts_with(path))
    }
}

/// What the sealed entries of a copy had when they were last read.
pub(super) type Contents = HashMap<Stamp, Content>;

/// An inode, and the time of its last change. No program can set that time, and a new mode or ACL counts too.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Stamp {
    device: u64,
    inode: u64,
    second: i64,
    nanosecond: u64,
}

impl Stamp {
    pub(super) fn of(found: &Stat) -> Self {
        Self {
            device: found.st_dev,
            inode: found.st_ino,
            second: found.st_ctime,
            nanosecond: found.st_ctime_nsec,
        }
    }

    /// Whether a change from `now` on gets another stamp. Some file systems count whole seconds.
    fn is_settled(self, now: u64) -> bool {
        u64::try_from(self.second).is_ok_and(|second| second + 1 < now)
    }
}

/// What the threads of a process know about the disk. It only saves work, so it is no part of their state.
#[derive(Clone, Default)]
pub(super) struct Memory<T>(Arc<Mutex<T>>);

impl<T> Memory<T> {
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unpoisoned()
    }
}

impl<T> fmt::Debug for Memory<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("..")
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;
    use crate::copy::place::tests::private_tempdir;

    #[test]
    fn file_is_read_again_unless_its_stamp_is_known() {
        let root = private_tempdir();
        let path = root.path().join("file");
        fs::write(&path, "one").unwrap();
        let read = |known: &mut Contents| {
            let top = Directory::open(root.path()).unwrap();
            let (listed, _) = Listed::read_changed(top, &Rules::default(), known).unwrap();
            listed.files.content("file".as_ref()).unwrap()
        };
        let (stamp, mark) = (
            Stamp::of(&rustix::fs::stat(&path).unwrap()),
            Content::Foreign,
        );
        assert_eq!(read(&mut [(stamp, mark)].into()), mark);
        let second = u64::try_from(stamp.second).unwrap();
        assert!(!stamp.is_settled(second + 1) && stamp.is_settled(second + 2));

        // An edit that keeps the size and the time of modification, as one made long after the last look.
        let modified = path.metadata().unwrap().modified().unwrap();
        while Stamp::of(&rustix::fs::stat(&path).unwrap()) == stamp {
            fs::write(&path, "two").unwrap();
            File::open(&path).unwrap().set_modified(modified).unwrap();
        }
        assert_eq!(read(&mut [(stamp, mark)].into()), Content::of_file(b"two"));
    }
}
