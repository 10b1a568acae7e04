//! Writers on several nodes of a cluster that run while a test disturbs it.
//!
//! Invariant: the writers stop when the disturbance is over, even if it failed.

mod writer;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::SYNC_DEADLINE;
use crate::files;
use crate::threads::{End, in_background};
use crate::wait::{self, eventually};
pub use writer::Writer;

/// Number of changes that must be acknowledged before and after a disturbance.
const SOME: usize = 10;
/// Maximum time until a node accepts changes again. Until then, most changes fail.
const REFUSAL: Duration = Duration::from_secs(600);

/// One writer on each of several nodes, each in its own directory `load-ID`, which all nodes see.
#[derive(Debug)]
pub struct Writers {
    writers: Vec<(usize, Writer)>,
    /// The pause between two changes of a writer.
    rest: Duration,
    /// Number of changes acknowledged until now.
    acknowledged: usize,
}

/// The progress of the writers.
#[derive(Debug, Default)]
pub struct Progress {
    acknowledged: AtomicUsize,
}

impl Writers {
    /// Creates the directories on the given nodes, each a number and the root of its tree.
    ///
    /// # Errors
    /// If a directory cannot be created.
    pub fn new(nodes: impl IntoIterator<Item = (usize, PathBuf)>) -> Result<Self> {
        let mut all = Self {
            writers: Vec::new(),
            rest: Duration::ZERO,
            acknowledged: 0,
        };
        nodes
            .into_iter()
            .try_for_each(|(id, root)| all.add(id, &root))?;
        Ok(all)
    }

    /// Adds a writer on the node with this number and root of the tree.
    ///
    /// # Errors
    /// If its directory cannot be created.
    pub fn add(&mut self, id: usize, root: &Path) -> Result<()> {
        let dir = root.join(directory(id));
        fs::create_dir(&dir).with_context(|| format!("{}", dir.display()))?;
        self.writers
            .push((id, Writer::new(dir, u64::try_from(id)?)));
        Ok(())
    }

    /// Makes the writers on these nodes write in pieces, because another implementation runs there.
    #[must_use]
    pub fn with_peers(mut self, peers: &[usize]) -> Self {
        let writers = self.writers.into_iter().map(|(id, writer)| {
            let peer = peers.contains(&id);
            (id, if peer { writer.in_pieces() } else { writer })
        });
        self.writers = writers.collect();
        self
    }

    /// Adds a pause between changes. At full speed, the writers and the ring leave no CPU time for
    /// anything else.
    #[must_use]
    pub fn with_rests(mut self, rest: Duration) -> Self {
        self.rest = rest;
        self
    }

    /// Declares that exactly the writers on these nodes may lose the last acknowledged changes.
    pub fn set_loses_last(&mut self, cut: &[usize]) {
        for (id, writer) in &mut self.writers {
            writer.set_loses_last(cut.contains(id));
        }
    }

    /// Runs the writers while `disturb` runs, and until some more changes were acknowledged.
    ///
    /// # Errors
    /// If too few changes are acknowledged before or after, or a node rejects changes for too long.
    pub fn during(&mut self, disturb: impl FnOnce(&Progress)) -> Result<()> {
        let progress = Progress::default();
        let rest = self.rest;
        let write = |(_, writer): &mut (usize, Writer), end: &End| {
            files::unshared(|| progress.write(writer, rest, end))
        };
        let (result, written) = in_background(&mut self.writers, write, || {
            progress.await_more(SOME)?;
            disturb(&progress);
            progress.await_more(SOME)
        });
        self.acknowledged += progress.acknowledged.into_inner();
        // The error of a writer says more than the missing progress.
        written.into_iter().collect::<Result<()>>().and(result)
    }

    /// Number of changes acknowledged until now.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.acknowledged
    }

    /// Tells the writer of a node the new root of its tree, after the host was restarted.
    pub fn move_to(&mut self, id: usize, root: &Path) {
        for (_, writer) in self.writers.iter_mut().filter(|(node, _)| *node == id) {
            writer.move_to(root.join(directory(id)));
        }
    }

    /// Checks that the nodes with these trees have all acknowledged changes.
    ///
    /// # Errors
    /// If a change is missing on a node.
    pub fn check(&mut self, roots: &[PathBuf]) -> Result<()> {
        for (id, writer) in &mut self.writers {
            for root in roots {
                writer.check(&root.join(directory(*id)))?;
            }
        }
        Ok(())
    }
}

/// Returns the directory of a node's writer.
fn directory(id: usize) -> String {
    format!("load-{id}")
}

impl Progress {
    fn write(&self, writer: &mut Writer, rest: Duration, end: &End) -> Result<()> {
        let root = writer.dir().parent().map(Path::to_owned);
        let root = root.context("a writer without a tree")?;
        while !end.is_reached() {
            if writer.step().is_ok() {
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
                wait::rest(rest);
                continue;
            }
            let serves = || {
                end.is_reached()
                    || fs::symlink_metadata(root.join("local"))
                        .is_ok_and(|it| !it.permissions().readonly())
            };
            eventually(REFUSAL, "a writable node", serves)?;
        }
        Ok(())
    }

    /// Waits until `count` more changes have been acknowledged.
    ///
    /// # Errors
    /// If that takes too long.
    pub fn await_more(&self, count: usize) -> Result<()> {
        let goal = self.acknowledged.load(Ordering::Relaxed) + count;
        eventually(SYNC_DEADLINE, "acknowledged changes", || {
            self.acknowledged.load(Ordering::Relaxed) >= goal
        })
    }
}
