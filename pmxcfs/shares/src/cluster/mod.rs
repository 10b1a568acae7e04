//! What a turn asks of the cluster: the shared files, the records, and the locks.

pub(crate) mod locks;
pub(crate) mod members;

use std::{
    collections::BTreeSet,
    fs::{self, File},
    os::{fd::AsFd, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use corosync_client::qb::{
    client::Client,
    wire::{REQUEST_HEADER_LEN, RequestHeader},
};
use corosync_os::readiness::wait_ready;
use nix::sys::statfs::fstatfs;
use pmxcfs_client::{
    messages::waiting,
    mount::Mount,
    report::{self, Report},
    runtime,
};
use pmxcfs_core::{memdb::printable, merge::record::Version};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use self::{
    locks::{LockCommands, TurnLocks, watch_of},
    members::Members,
};
use crate::say;

/// The number of the request to the daemon's service `pve2` that writes to the cluster log.
const LOG_REQUEST: i32 = 7;
const LOG_WITHIN: Duration = Duration::from_secs(5);
/// The pause between two looks at a read-only node if no event comes, as with Proxmox VE's daemon.
const WITHOUT_NEWS: Duration = Duration::from_secs(60);

/// Fails once the daemon that was running at its creation has stopped, even if another has started since.
pub(crate) type SameDaemon = Box<dyn Fn() -> Result<()>>;

/// Paths are those of the tree. Each call that can fail does so while the daemon is stopped.
pub(crate) trait Cluster: Send + Sync {
    /// Where this host sees the files of a share.
    fn shared(&self, name: &str) -> PathBuf;
    fn check_mounted(&self) -> Result<()>;
    fn check_writable(&self) -> Result<()>;
    fn await_writable(&self);
    fn same_daemon(&self) -> Result<SameDaemon>;
    fn members(&self) -> Result<Members>;
    /// Those of the members' daemons, as far as they are known.
    fn releases(&self) -> BTreeSet<String>;

    /// The paths in a directory, if it exists.
    fn list(&self, directory: &[u8]) -> Result<Vec<Vec<u8>>>;
    /// A file that does not exist is empty.
    fn read(&self, path: &[u8]) -> Result<Vec<u8>>;
    fn write(&self, path: &[u8], data: Vec<u8>) -> Result<()>;
    /// Deletes a file or an empty directory, if it exists.
    fn remove(&self, path: &[u8]) -> Result<()>;
    fn rename(&self, from: &[u8], to: &[u8]) -> Result<()>;
    /// One more than the version of the tree that has created a file.
    fn version_after_creation(&self, path: &[u8]) -> Result<u64>;
    fn size(&self, path: &[u8]) -> Result<u64>;
    /// Waits until all changes so far would survive a power cut.
    fn sync(&self) -> Result<()>;

    /// Waits for the locks of these shares and units, and for quorum.
    fn lock(&self, instances: &BTreeSet<&str>) -> Result<Box<dyn TurnLocks>>;
    fn is_locked(&self, instance: &str) -> bool;

    fn log(&self, priority: Priority, text: &str) -> Result<()>;
}

/// That of an entry in the cluster log, with the numbers of syslog.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Priority {
    Warning = 4,
    Info = 6,
}

/// Adds an entry to the cluster log. More users than root can read that, so it must not have the output of a check.
pub(crate) fn log(cluster: &dyn Cluster, priority: Priority, text: &str) {
    if let Err(error) = cluster.log(priority, text) {
        say(&format!("cannot write to the cluster log: {error:#}"));
    }
}

/// Waits until no node is in a turn of this service.
pub(crate) fn take_lock(cluster: &dyn Cluster, name: &str) -> Result<Box<dyn TurnLocks>> {
    let _waiting = waiting(&format!("the lock '{}'", watch_of(name)));
    cluster.lock(&[name].into())
}

/// The cluster, through the mount of this host.
pub(crate) struct Mounted(PathBuf);

impl Mounted {
    pub(crate) fn new(mountpoint: &Path) -> Self {
        Self(mountpoint.to_owned())
    }

    fn mount(&self) -> Result<Mount<'_>> {
        Mount::open(&self.0)
    }
}

impl Cluster for Mounted {
    fn shared(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn check_mounted(&self) -> Result<()> {
        self.mount().map(drop)
    }

    fn check_writable(&self) -> Result<()> {
        self.mount()?.check_writable()
    }

    fn await_writable(&self) {
        loop {
            // The daemon replaces its report when this changes.
            let news = inotify::init(CreateFlags::CLOEXEC).ok().filter(|news| {
                inotify::add_watch(news, runtime::USUAL, WatchFlags::MOVED_TO).is_ok()
            });
            if self.check_writable().is_ok() {
                return;
            }
            wait_ready(
                news.as_ref().map(AsFd::as_fd).as_slice(),
                Some(WITHOUT_NEWS),
            );
        }
    }

    fn same_daemon(&self) -> Result<SameDaemon> {
        let root = File::open(&self.0)?;
        Ok(Box::new(move || {
            let answer = fstatfs(&root).map(drop);
            answer.context("pve-cluster has stopped during the turn")
        }))
    }

    fn members(&self) -> Result<Members> {
        Members::read(&self.mount()?)
    }

    fn releases(&self) -> BTreeSet<String> {
        let nodes = Report::read(&report::usual_file())
            .unwrap_or_default()
            .nodes;
        nodes.into_iter().filter_map(|node| node.version).collect()
    }

    fn list(&self, directory: &[u8]) -> Result<Vec<Vec<u8>>> {
        self.mount()?.list(directory)
    }

    fn read(&self, path: &[u8]) -> Result<Vec<u8>> {
        Ok(self.mount()?.read(path)?.data().to_vec())
    }

    fn write(&self, path: &[u8], data: Vec<u8>) -> Result<()> {
        self.mount()?.put(path, &Version::File(data.into()))
    }

    fn remove(&self, path: &[u8]) -> Result<()> {
        self.mount()?.put(path, &Version::Absent)
    }

    fn rename(&self, from: &[u8], to: &[u8]) -> Result<()> {
        let mount = self.mount()?;
        let renamed = fs::rename(mount.at(from), mount.at(to));
        renamed.with_context(|| format!("cannot write '{}'", printable(to)))
    }

    fn version_after_creation(&self, path: &[u8]) -> Result<u64> {
        // The mount shows just that as the inode number.
        Ok(fs::metadata(self.mount()?.at(path))?.ino())
    }

    fn size(&self, path: &[u8]) -> Result<u64> {
        Ok(fs::metadata(self.mount()?.at(path))?.len())
    }

    fn sync(&self) -> Result<()> {
        Ok(self.mount()?.sync()?)
    }

    fn lock(&self, instances: &BTreeSet<&str>) -> Result<Box<dyn TurnLocks>> {
        Ok(Box::new(LockCommands::take(&self.0, instances)?))
    }

    fn is_locked(&self, instance: &str) -> bool {
        self.0.join("priv/lock").join(watch_of(instance)).exists()
    }

    fn log(&self, priority: Priority, text: &str) -> Result<()> {
        // The priority, the lengths of the user and the program, and then these two and the text.
        let body = [
            &[priority as u8][..],
            b"\x05\x07root\0shares\0",
            text.as_bytes(),
            b"\0",
        ]
        .concat();
        let size = i32::try_from(REQUEST_HEADER_LEN + body.len())?;
        let header = RequestHeader {
            id: LOG_REQUEST,
            size,
        }
        .encode();
        Client::connect("pve2", LOG_WITHIN)?
            .caller
            .call(&[&header, &body], LOG_WITHIN)?;
        Ok(())
    }
}
