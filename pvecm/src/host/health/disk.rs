//! The space on the disk of the database.

use nix::sys::statvfs::statvfs;

use crate::host::Paths;

/// Free bytes below which the database is at risk.
const FREE_BAD: u64 = 128 << 20;
/// Free inodes below which no files can be created soon.
const FILES_LOW: u64 = 1000;

/// What to do about a disk that is nearly full.
pub(crate) const MAKE_ROOM: &str =
    "make room: when the disk is full, changes of the cluster fail on this node";

/// Disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Disk {
    /// Free bytes.
    pub free: u64,
    /// Total bytes.
    pub size: u64,
    /// Number of files that can still be created; none without a limit.
    pub files: Option<u64>,
}

impl Disk {
    /// Whether changes may fail soon.
    pub(crate) fn is_nearly_full(self) -> bool {
        self.free < FREE_BAD || self.few_files().is_some()
    }

    fn few_files(self) -> Option<u64> {
        self.files.filter(|files| *files < FILES_LOW)
    }

    /// How much is free, in words.
    pub(crate) fn described(self) -> String {
        let what = format!(
            "{} MiB of {} MiB are free",
            self.free >> 20,
            self.size >> 20
        );
        match self.few_files() {
            Some(files) => format!("{what}, and room for {files} files"),
            None => what,
        }
    }
}

/// The space for the database, or why it is unknown.
pub(crate) fn free_space(paths: &Paths) -> Result<Disk, String> {
    let found = statvfs(&paths.database("")).map_err(|error| format!("not known: {error}"))?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    Ok(Disk {
        free: bytes(found.blocks_available()),
        size: bytes(found.blocks()),
        files: (found.files() != 0).then(|| found.files_available()),
    })
}
