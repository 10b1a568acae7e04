//! Requested modes, and how they are handled.
//!
//! On all nodes, the path determines the mode of a file, so a requested mode cannot be stored. But
//! most programs that replace a file set one: they create a private temporary file, fill it, give
//! it the mode of the old file, and rename it.
//!
//! * A mode that would take access from nobody to whom the path grants it is accepted and has no
//!   effect. If it adds or removes execute bits, it has to come along with the content: from a program that
//!   copies files, or from the thread that is writing the file. So does root's group, if the
//!   present one would lose its access.
//! * Until it is published, new content exists on this node only. So until then, the file can really
//!   be private here, and its mode shows that.
//! * Any other mode is rejected: the caller would believe that a secret is protected when it is not.

use std::{collections::VecDeque, sync::Mutex};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::access::{Rules, modes::masked};
use pmxcfs_core::memdb::{Inode, Name, TreeEntry};

/// How many recently reserved names are remembered.
const RESERVED_MAX: usize = 64;

/// Whether a mode takes away no access that the path grants, with or without quorum. The owner is
/// root, who needs no write bit.
pub(super) fn changes_nothing(rules: &Rules, path: &[u8], is_dir: bool, mode: u32) -> bool {
    let grant = rules.grant(path, is_dir);
    let given = match is_dir {
        // The root keeps its write bit without quorum.
        true => u32::from(masked(grant.mode, path.is_empty())),
        false => u32::from(grant.mode) & 0o444,
    };
    // Proxmox VE's daemon accepts the mode of the files on directories too. Where a rule lets others in, that
    // would seem to shut them out.
    let is_usual = mode == 0o600 | given & 0o040 && (grant.group.is_none() || grant.is_private());
    mode & !0o777 == 0 && (mode & given == given || is_usual)
}

/// A new or modified file until it is published.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// Handle that created or modified the file.
    pub(super) handle: u64,
    /// Whether the file was created exclusively, with a mode that only gives root access.
    pub(super) is_exclusive: bool,
    /// Remaining mode bits, if some were removed.
    pub(super) left: Option<u16>,
    /// Whether the owner was set: a mode set after that is meant to last, which is impossible.
    pub(super) is_finished: bool,
}

impl Draft {
    /// The mode to show, given that of the path.
    pub(super) fn mode(&self, given: u16) -> u16 {
        given & self.left.unwrap_or(u16::MAX)
    }
}

/// A name that a process has reserved.
#[derive(Debug)]
struct Reserved {
    inode: Inode,
    parent: Inode,
    name: Name,
    pid: u32,
}

/// Names reserved by creating an empty file, exclusive and private, to be replaced by moving a file
/// there.
///
/// The moved file brings its mode with it, which only matters until the file gets its final name:
/// that mode is not meant to protect the file. Directories that had a temporary mode are recorded
/// here as well.
#[derive(Debug, Default)]
pub(super) struct ReservedNames(Mutex<VecDeque<Reserved>>);

impl ReservedNames {
    pub(super) fn add(&self, entry: &TreeEntry, pid: u32) {
        let mut names = self.0.lock().unpoisoned();
        names.truncate(RESERVED_MAX - 1);
        names.push_front(Reserved {
            inode: entry.inode,
            parent: entry.parent,
            name: Name::clone(&entry.name),
            pid,
        });
    }

    /// Whether the process reserved the name that the entry still has.
    pub(super) fn has(&self, entry: &TreeEntry, pid: u32) -> bool {
        let names = self.0.lock().unpoisoned();
        names.iter().any(|reserved| {
            (reserved.inode, reserved.parent, reserved.pid) == (entry.inode, entry.parent, pid)
                && reserved.name == entry.name
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draft_accepts_modes_without_protection() {
        let check = |path: &str, is_dir, accepted: &[u32], refused: &[u32]| {
            for mode in accepted.iter().chain(refused) {
                let rules = Rules::parse(b"own g 0600\nbin g 0755");
                let passes = changes_nothing(&rules, path.as_bytes(), is_dir, *mode);
                assert_eq!(passes, accepted.contains(mode), "{path} {mode:o}");
            }
        };
        let accepted = [0o640, 0o644, 0o755, 0o440, 0o444];
        check("f", false, &accepted, &[0o600, 0o400, 0o604, 0, 0o4640]);
        let accepted = [0o600, 0o400, 0o644, 0o700];
        check("priv/f", false, &accepted, &[0, 0o200, 0o2600]);
        check("1.mount", false, &[0o640, 0o644, 0o740], &[0o700]);
        let accepted = [0o755, 0o775, 0o555, 0o640];
        check("d", true, &accepted, &[0o750, 0o700, 0o1777, 0o2755]);
        check("", true, &[0o755, 0o640], &[0o555]);
        check("own/f", false, &[0o600, 0o400, 0o644], &[0o200]);
        check("own", true, &[0o700, 0o600], &[0o400]);
        check("bin", true, &[0o755], &[0o644, 0o640]);
        check("bin/f", false, &[0o755, 0o644], &[0o750, 0o640]);
        check("priv", true, &[0o700, 0o755, 0o600], &[0o400, 0]);
    }
}
