//! Invalidates the kernel's cache after changes.
//!
//! What calls depend on is done by [`AtOnce`]. The rest runs on threads that serve no requests and hold no lock, since the kernel may block them: a name
//! can only be invalidated under the lock of its directory, which a change of this node holds until
//! it is answered. Inodes are invalidated by a separate thread, which only waits for pages that are
//! being read or written, and names in directories with changes in progress by another, so that
//! neither delays the rest.
//!
//! A thread that waits in the kernel for a request cannot be killed, and keeps the connection open on
//! which that request waits (`abort`). So in a cluster, where requests wait for long and no new call depends on
//! these notifications, they are put off until most are unnecessary. Only the cached name of a directory cannot wait.
//!
//! Dropping a name detaches whatever is mounted on or below it, and leaves working directories there
//! without a path. So only names that are gone are dropped, and never all at once (`inc_epoch`).

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use fuser::{INodeNo, Notifier};
use pmxcfs_client::clock;

use super::descriptors;
use crate::{
    fs::{
        Fs, Invalidation, InvalidationQueue, Kernel, NameBatch, differences, differing_names,
        ino_of,
    },
    metrics::METRICS,
};

/// In a cluster, how long pages wait: by then, most readers have closed the file.
const PAGES_AFTER: Duration = Duration::from_millis(10);

/// In a cluster, how long names wait. They are invalidated only to free their inodes.
const NAMES_AFTER: Duration = Duration::from_secs(5);

/// Notifications that are sent by the thread that needs them.
#[derive(Debug)]
pub(super) struct AtOnce(pub(super) Notifier);

impl Kernel for AtOnce {
    fn drop_attributes(&self, ino: u64) {
        inval_inode(&self.0, ino, Invalidation::Attributes);
    }

    fn drop_pages(&self, ino: u64) {
        inval_inode(&self.0, ino, Invalidation::Content);
    }

    fn is_running(&self, thread: u32) -> bool {
        descriptors::is_running(thread)
    }

    /// They last to the end of the next tick.
    fn keeps_attributes(&self) -> Duration {
        2 * clock::tick()
    }
}

/// Sends invalidations to the kernel until it is stopped.
#[derive(Debug)]
pub(super) struct Invalidator {
    fs: Arc<Fs>,
    invalidations: Arc<InvalidationQueue>,
    /// Names in directories in which a change of this node is in progress.
    late: Arc<InvalidationQueue>,
    threads: Vec<JoinHandle<()>>,
}

impl Invalidator {
    pub(super) fn start(fs: &Arc<Fs>, kernel: Notifier) -> io::Result<Self> {
        let invalidations = Arc::clone(fs.invalidations());
        let late = Arc::new(InvalidationQueue::default());
        let mut started = Self {
            fs: Arc::clone(fs),
            invalidations: Arc::clone(&invalidations),
            late: Arc::clone(&late),
            threads: Vec::new(),
        };
        let (of, to) = (Arc::clone(fs), kernel.clone());
        started.spawn("pmxcfs-inodes", move || inval_inodes(&of, &to))?;
        let (of, to, busy) = (Arc::clone(fs), kernel.clone(), Arc::clone(&late));
        started.spawn("pmxcfs-names", move || {
            while let Some(batch) = invalidations.next_names() {
                if of.is_standalone() {
                    inval_names(&of, &to, batch, Some(&busy));
                } else {
                    invalidations.pause(NAMES_AFTER);
                    inval_names(&of, &to, batch, Some(&invalidations));
                }
            }
        })?;
        let of = Arc::clone(fs);
        if !fs.is_standalone() {
            started.spawn("pmxcfs-gone", move || {
                while of.gone_names().next_names().is_some() {
                    of.drop_gone_names(|dir, name| inval_entry(&kernel, dir, name));
                }
            })?;
            return Ok(started);
        }
        started.spawn("pmxcfs-late", move || {
            while let Some(batch) = late.next_names() {
                inval_names(&of, &kernel, batch, None);
            }
        })?;
        Ok(started)
    }

    /// Stops the threads. The connection is closed by now, so none of them waits for the kernel.
    pub(super) fn stop(&mut self) {
        self.fs.attach(None);
        self.invalidations.close();
        self.late.close();
        self.fs.gone_names().close();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a thread that notifies the kernel panicked");
            }
        }
    }

    fn spawn(&mut self, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let thread = thread::Builder::new().name(name.to_owned()).spawn(run)?;
        self.threads.push(thread);
        Ok(())
    }
}

/// Invalidates the attributes of an inode, and its content if that is stale as well.
fn inval_inode(kernel: &Notifier, ino: u64, stale: Invalidation) {
    let offset = match stale {
        Invalidation::Attributes => -1,
        Invalidation::Content => 0,
    };
    note(kernel.inval_inode(INodeNo(ino), offset, 0));
}

fn inval_entry(kernel: &Notifier, dir: u64, name: &[u8]) {
    note(kernel.inval_entry(INodeNo(dir), OsStr::from_bytes(name)));
}

fn inval_inodes(fs: &Fs, kernel: &Notifier) {
    let invalidate =
        |ino, stale| fs.invalidate(ino, stale, |ino, stale| inval_inode(kernel, ino, stale));
    while let Some(batch) = fs.invalidations().next_inodes() {
        if !fs.is_standalone() && !batch.all_attributes {
            fs.invalidations().pause(PAGES_AFTER);
        }
        for (ino, stale) in batch.inodes {
            invalidate(ino, stale);
        }
        if batch.since.is_none() && !batch.all_attributes {
            continue;
        }
        let tree = fs.snapshot();
        if let Some(since) = batch.since {
            for (ino, stale) in differences(&since, &tree) {
                invalidate(ino, stale);
            }
        }
        if batch.all_attributes {
            for (inode, _) in tree.entries() {
                invalidate(ino_of(*inode), Invalidation::Attributes);
            }
        }
    }
}

fn inval_names(fs: &Fs, kernel: &Notifier, batch: NameBatch, late: Option<&InvalidationQueue>) {
    let mut names: Vec<_> = batch.names.into_iter().collect();
    if let Some(since) = batch.since {
        names.extend(differing_names(&since, &fs.snapshot()));
    }
    for (dir, name) in names {
        let Some(known) = fs.directory_to_notify(dir, &name) else {
            continue;
        };
        match late {
            Some(late) if fs.is_changing(known) => late.name(dir, name, &fs.snapshot()),
            _ => inval_entry(kernel, known, &name),
        }
    }
}

/// Counts a notification, and logs its failure.
fn note(result: io::Result<()>) {
    METRICS.invalidations.count();
    if let Err(error) = result {
        tracing::debug!(%error, "the kernel did not take a notification");
    }
}
