//! Directory, files and ownership of a connection's three rings.
//!
//! Each connection has its own directory in `/dev/shm`. The client owns the directory and its
//! files, so it can rename, truncate or replace any of them. After the welcome message, nothing
//! here uses a path that the client controls, except for the final `rmdir`, which can only remove
//! an empty directory.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::unistd::{Gid, Uid, UnlinkatFlags, fchown, getpid, mkdtemp, unlinkat};

use super::ring::{Memory, Ring, paths};
use super::wire;

/// A client's credentials from the kernel: the real IDs, not the effective ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// Process ID.
    pub pid: i32,
    /// Real user ID.
    pub uid: u32,
    /// Real group ID; supplementary groups are not available.
    pub gid: u32,
}

/// The three rings of a connection. Dropping it removes their files.
#[derive(Debug)]
pub(super) struct Channels {
    pub(super) request: Ring,
    pub(super) response: Ring,
    pub(super) event: Ring,
    directory: Directory,
    service: String,
}

impl Channels {
    /// Creates everything that the client opens after it has read the welcome message.
    ///
    /// # Errors
    /// If files cannot be created or handed over to the client; nothing is left behind.
    pub(super) fn create(
        root: &Path,
        service: &str,
        client: &Credentials,
        stream: BorrowedFd<'_>,
        max_message: u32,
        events: Memory,
    ) -> io::Result<Self> {
        let name = format!(
            "qb-{}-{}-{}-XXXXXX",
            getpid(),
            client.pid,
            stream.as_raw_fd()
        );
        let directory = Directory::create(&root.join(name), service)?;
        let ring = |kind: &str, memory| {
            let base = directory.path.join(format!("qb-{kind}-{service}"));
            Ring::create(&base, max_message, memory)
        };
        let request = ring("request", Memory::Reserved)?;
        let response = ring("response", Memory::Reserved)?;
        let event = ring("event", events)?;
        directory.give_to(client)?;
        Ok(Self {
            request,
            response,
            event,
            directory,
            service: service.to_owned(),
        })
    }

    /// The welcome message, which tells the client where its channels are.
    pub(super) fn welcome(&self, connection: u64, max_message: u32) -> wire::Welcome {
        let path = |kind: &str| {
            let path = self
                .directory
                .path
                .join(format!("qb-{kind}-{}", self.service));
            path.to_string_lossy().into_owned()
        };
        wire::Welcome::Accepted(wire::Channels {
            kind: wire::ChannelKind::SharedMemory,
            max_message,
            connection,
            request: path("request"),
            response: path("response"),
            event: path("event"),
        })
    }
}

/// Removes the files in `root` left by a server with the process ID `pid` that is no longer
/// running.
///
/// Returns the number of connections whose files were removed.
///
/// # Errors
/// If `root` cannot be read. Directories that cannot be removed are skipped.
pub fn remove_leftovers(root: &Path, pid: i32) -> io::Result<usize> {
    let prefix = format!("qb-{pid}-");
    let mut removed = 0;
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let ours = entry.file_name().to_string_lossy().starts_with(&prefix);
        if !ours || !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        let Ok(directory) = Directory::open(&entry.path()) else {
            continue;
        };
        drop(directory);
        removed += usize::from(!entry.path().exists());
    }
    Ok(removed)
}

/// A directory with ring files. Dropping it removes it.
#[derive(Debug)]
struct Directory {
    path: PathBuf,
    handle: File,
    files: Vec<PathBuf>,
}

impl Directory {
    fn create(template: &Path, service: &str) -> io::Result<Self> {
        let path = mkdtemp(template)?;
        let handle = File::open(&path).inspect_err(|_| {
            // There may be no free descriptor.
            fs::remove_dir(&path).ok();
        })?;
        let bases = ["request", "response", "event"].map(|kind| format!("qb-{kind}-{service}"));
        let files = bases
            .iter()
            .flat_map(|base| <[PathBuf; 2]>::from(paths(Path::new(base))));
        Ok(Self {
            path,
            handle,
            files: files.collect(),
        })
    }

    /// Opens a directory created by another process. Its owner may replace it at any time, so links
    /// are not followed.
    fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlag::O_NOFOLLOW | OFlag::O_DIRECTORY;
        let handle = File::options()
            .read(true)
            .custom_flags(flags.bits())
            .open(path)?;
        let is_ring = |name: &PathBuf| name.to_string_lossy().starts_with("qb-");
        let names = fs::read_dir(path)?.filter_map(|entry| Some(entry.ok()?.file_name().into()));
        let files = names.filter(is_ring).collect();
        Ok(Self {
            path: path.to_owned(),
            handle,
            files,
        })
    }

    /// Changes the owner of the files to the client, and of the directory last: from then on the
    /// client controls it.
    fn give_to(&self, client: &Credentials) -> io::Result<()> {
        let (uid, gid) = (Uid::from_raw(client.uid), Gid::from_raw(client.gid));
        for name in &self.files {
            let file = File::options().write(true).open(self.path.join(name))?;
            fchown(&file, Some(uid), Some(gid))?;
        }
        self.handle.set_permissions(Permissions::from_mode(0o770))?;
        Ok(fchown(&self.handle, Some(uid), Some(gid))?)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Files that are already gone, or were replaced by something that cannot be removed this
        // way, are left.
        for name in &self.files {
            unlinkat(self.handle.as_fd(), name, UnlinkatFlags::NoRemoveDir).ok();
        }
        fs::remove_dir(&self.path).ok();
    }
}
