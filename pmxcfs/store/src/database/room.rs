//! Checks whether the disk has room for the next change.
//!
//! A shell that writes with `echo` reports errors of the write, not of the close, which is what
//! stores a file. So a write must know in advance. A transaction needs space at the end of the log,
//! but the log is reused from its start, so a full disk that overwrites in place can take many more
//! changes: what counts there is the free space plus the unused part of the log. SQLite describes the
//! log in an index whose layout is part of its file format ("WAL-Index File Format").

use std::{fs::File, os::unix::fs::FileExt, path::Path};

use nix::{
    fcntl::{FcntlArg, fcntl},
    sys::statfs::{EXT4_SUPER_MAGIC, Statfs, TMPFS_MAGIC, XFS_SUPER_MAGIC, fstatfs},
};

use super::{files::sidecar, raw::pages::word};

/// With this much free space, in bytes, nothing else is checked.
const PLENTY: u64 = 16 << 20;

/// ext4 keeps up to so many blocks for itself, and reports them as free.
const EXT4_KEPT_BLOCKS: u64 = 4096;

/// Bytes that other file systems report as free when they already refuse writes: they need room for
/// their own records, and those that copy on write can only estimate it.
const XFS_KEPT: u64 = 1 << 20;
const COPYING_KEPT: u64 = 4 << 20;

/// Pages that a transaction writes in addition to the content of a file.
const OTHER_PAGES: u64 = 4;

const LOG_HEADER: u64 = 32;
const FRAME_HEADER: u64 = 24;

/// How much of the log is in use, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogUsage {
    pub(super) bytes: u64,
    /// Those that are not yet in the database.
    pub(super) unmoved: u64,
    /// A copy of the salt in the header of the log.
    pub(super) salt: u64,
    page_size: u64,
}

/// The index of the log.
///
/// Stays open as long as the database: closing it drops SQLite's locks on it. Without it the
/// available room is unknown.
#[derive(Debug)]
pub(super) struct LogIndex(Option<File>);

impl LogIndex {
    pub(super) fn open(database: &Path) -> Self {
        Self(File::open(sidecar(database, "-shm")).ok())
    }

    /// Whether content of that length fits; true if unknown.
    pub(super) fn has_room(&self, log: &File, len: u64) -> bool {
        let Ok(disk) = fstatfs(log) else {
            return true;
        };
        let free = usable(&disk);
        free >= PLENTY
            || self
                .fits(log, len, free, is_in_place(&disk))
                .unwrap_or(true)
    }

    fn fits(&self, log: &File, len: u64, free: u64, is_in_place: bool) -> Option<bool> {
        let usage = self.usage()?;
        let page = usage.page_size;
        // Once all of it is in the database, the log restarts from the beginning.
        let end = LOG_HEADER + if usage.unmoved == 0 { 0 } else { usage.bytes };
        let left = log.metadata().ok()?.len().saturating_sub(end);
        let left = if is_in_place { left } else { 0 };
        let pages = len.div_ceil(page.checked_sub(4).filter(|size| *size > 0)?) + OTHER_PAGES;
        Some(pages * (page + FRAME_HEADER) <= free + left)
    }

    /// Whether another process has the database open: each keeps a lock on the index.
    pub(super) fn is_shared(&self) -> bool {
        let mut found = libc::flock {
            l_type: libc::c_short::try_from(libc::F_WRLCK).unwrap_or_default(),
            l_whence: 0,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        let asked = self
            .0
            .as_ref()
            .map(|file| fcntl(file, FcntlArg::F_GETLK(&mut found)));
        matches!(asked, Some(Ok(_))) && libc::c_int::from(found.l_type) != libc::F_UNLCK
    }

    pub(super) fn usage(&self) -> Option<LogUsage> {
        let mut header = [0; 100];
        self.0.as_ref()?.read_exact_at(&mut header, 0).ok()?;
        let page_size = match u16::from_ne_bytes(word(&header, 14)) {
            1 => 65_536,
            size => u64::from(size),
        };
        let frames = |at| u64::from(u32::from_ne_bytes(word(&header, at)));
        let [bytes, moved] = [16, 96].map(|at| frames(at) * (page_size + FRAME_HEADER));
        Some(LogUsage {
            bytes,
            unmoved: bytes.saturating_sub(moved),
            salt: u64::from_be_bytes(word(&header, 32)),
            page_size,
        })
    }
}

/// Bytes by which the log can grow before its disk runs short.
pub(super) fn spare(log: &File) -> u64 {
    free(log).map_or(0, |free| free.saturating_sub(PLENTY))
}

/// Bytes that the disk of a file can still take, if that is known.
pub(super) fn free(file: &File) -> Option<u64> {
    fstatfs(file).ok().map(|disk| usable(&disk))
}

/// Whether a file system is known to need no space for overwriting a file. btrfs and ZFS do.
fn is_in_place(disk: &Statfs) -> bool {
    [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, TMPFS_MAGIC].contains(&disk.filesystem_type())
}

/// Whether the file system of a file may need space for overwriting it.
pub(super) fn copies_on_write(file: &File) -> bool {
    !fstatfs(file).is_ok_and(|disk| is_in_place(&disk))
}

/// Bytes that root can still write.
fn usable(disk: &Statfs) -> u64 {
    let bytes = |blocks: u64| blocks.saturating_mul(disk.block_size().unsigned_abs());
    let available = bytes(disk.blocks_available());
    match disk.filesystem_type() {
        // Root may also use the blocks that are reserved for it.
        EXT4_SUPER_MAGIC => {
            available.max(bytes(disk.blocks_free().saturating_sub(EXT4_KEPT_BLOCKS)))
        }
        TMPFS_MAGIC => available,
        XFS_SUPER_MAGIC => available.saturating_sub(XFS_KEPT),
        _ => available.saturating_sub(COPYING_KEPT),
    }
}
