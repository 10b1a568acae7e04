//! The configuration database of a cluster node: the I/O shell around both groups' state machines.
//!
//! What happens when is decided in [`pmxcfs_core::dcdb::commit`]. Any thread that has input for those rules
//! runs them, and sends, publishes and answers what they decide.
//!
//! | thread | task |
//! |---|---|
//! | cluster | waits for group messages and datagrams, and for time to pass |
//! | disk | runs the transactions |
//! | sync | syncs the database, writes the host's `corosync.conf`, and opens the sockets for direct notes |
//! | overrule | answers `pmxcfs stop-waiting` |
//! | callers | check their changes, and pass them on |
//!
//! The lock `core` is held while the rules run, and never while a disk is waited for or a caller is
//! answered. The status service has its own lock, taken last.
//!
//! Storing on the thread that applies a change, with another thread ready to take over, would save four wake-ups in a
//! round of HA. That was measured as only 5 % of the time.
//!
//! These details of the protocol differ from the C daemon on purpose:
//!
//! | the C daemon | this daemon |
//! |---|---|
//! | leaves the group on a verification message outside normal operation | ignores it, and sends none for 10 s after a synchronization |
//! | rejoins at once after an error | rejoins after 5 s |
//! | fails until a restart after a failed state transfer | synchronizes again from the stored tree |
//! | lets writers hang if a member has a newer protocol | returns `EIO` |
//! | ages locks and RRD values when the clock is set | keeps their age |
//! | does not sync the host's `corosync.conf` | syncs file and directory |
//! | makes the writer of `corosync.conf` wait 1 s | reloads later, once for all changes in 1 s |
//! | pads messages with process memory | pads with zeros |
//! | cuts the NUL off a long log text, so other nodes reject it | truncates earlier |

mod abandoned;
mod drive;
mod events;
mod freshness;
mod handover;
mod misplaced;
pub(crate) mod overrule;
mod readers;
mod report;
mod run;
mod service;
mod sockets;
mod starts;
mod unconfirmed;
mod unsent;
mod workers;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock, RwLock, Weak,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::JoinHandle,
};

use bytes::Bytes;
use corosync_client::config::hazard::Programs;
use corosync_os::locks::Unpoisoned as _;
use nix::sys::eventfd::{EfdFlags, EventFd};
use pmxcfs_client::{clock, conf_check};
use pmxcfs_core::{
    confwatch::config_version,
    dcdb::{
        Author, Backend, Caller, Done, Observer, ProposeError, Published, Storage, Syncer,
        commit::{Committer, Request, Setup},
        guard, wait_for,
    },
    group::{Group, Sender},
    memdb::{Op, OpError, Tree},
    wire::{fuse_msg::NOWHERE, note::Mark},
};

pub(crate) use self::abandoned::abandoned_at_boot;
pub(crate) use self::handover::take_handover;
pub(crate) use self::report::write_report;
pub(crate) use self::service::StatusService;
use self::{
    drive::Core,
    freshness::Freshness,
    sockets::Sockets,
    starts::{STARTS_FILE, Start},
    unconfirmed::{SHOWN_FILE, ShownFile},
};
use crate::{
    cluster_id,
    confwatch::{self, Reload, Reloader},
    group::corosync::CorosyncGroup,
    metrics::METRICS,
};

/// What the cluster shell must know about this node.
#[derive(Clone, Debug)]
pub(crate) struct ClusterOptions {
    /// Name of this node.
    pub node_name: String,
    /// The configuration file that Corosync reads.
    pub host_conf: PathBuf,
    /// Called by the cluster thread about once a second, as long as it handles messages.
    pub alive: fn(),
}

/// Why a node whose readers have given up on a read barrier is read-only.
const BEHIND: &str = "this node does not keep up with the cluster";

struct Shared {
    own: Weak<Self>,
    options: ClusterOptions,
    syncer: Arc<dyn Syncer>,
    core: Mutex<Core>,
    /// Signals every step while the daemon stops.
    changed: Condvar,
    published: Published,
    writable: RwLock<Result<(), ProposeError>>,
    /// See [`Backend::takes_saves`].
    takes_saves: AtomicBool,
    freshness: Freshness,
    sender: Sender,
    sockets: Sockets,
    /// The keys for direct notes are derived from it.
    secret: [u8; 32],
    status: Arc<StatusService>,
    reloader: Mutex<Reloader>,
    report: OnceLock<PathBuf>,
    /// Those of this node that read `corosync.conf`.
    programs: Mutex<Programs>,
    wake: Arc<EventFd>,
}

impl Shared {
    fn lock_core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unpoisoned()
    }

    fn programs(&self) -> Programs {
        *self.programs.lock().unpoisoned()
    }

    /// Makes Corosync reload its configuration later.
    fn reload_corosync(&self, wanted: Reload) {
        self.reloader.lock().unpoisoned().reload(wanted);
    }

    /// Wakes the cluster thread.
    fn wake(&self) {
        if let Err(error) = self.wake.write(1) {
            tracing::error!("cannot wake the cluster thread: {error}");
        }
    }

    /// Has a change ordered, stored and confirmed. It was made for the tree `seen`.
    fn submit(&self, seen: &Tree, op: Op, mark: Mark, done: Done) {
        // The check may have to resolve names, so it runs without a lock.
        let (name, host) = (&self.options.node_name, &self.options.host_conf);
        let check = |new: &[u8], old: Option<&[u8]>| {
            conf_check::check_here(new, old, name)
                .map_err(|error| confwatch::explain(&error, new, seen))?;
            let active = old.unwrap_or_default();
            self.check_readers(new, active)?;
            conf_check::check_split(new, active).map_err(|split| split.to_string())
        };
        let on_host = || std::fs::read(host).ok().map(Bytes::from);
        if let Err(ProposeError::InvalidContent(text)) =
            guard::check_conf(seen, &op, on_host, check)
        {
            tracing::error!("{text}");
            self.status.log(4, "cluster", &text);
            return done(Err(ProposeError::InvalidContent(text)));
        }
        let author = Author::of(&op);
        let ask = |committer: &mut Committer, now, ticket| {
            committer.handle_change(now, ticket, op, mark, seen.generation());
        };
        self.request(ask, author, Box::new(Caller::keep(done)));
    }

    /// Has a change ordered that fails on every member, of whatever release.
    fn order_nothing(&self, done: Done) {
        let (path, mtime) = (Bytes::from_static(NOWHERE), 0);
        let ask = |committer: &mut Committer, now, ticket| {
            committer.handle_change(now, ticket, Op::Mtime { path, mtime }, Mark::None, 0);
        };
        let answer = move |result| match result {
            Err(ProposeError::Op(OpError::NotFound)) => done(Ok(0)),
            other => done(other),
        };
        self.request(ask, None, Box::new(answer));
    }
}

/// The configuration database of a cluster member.
pub(crate) struct ClusterDb {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl ClusterDb {
    /// Updates the host's `corosync.conf` and starts the threads of a cluster node, for the tree
    /// that the storage holds. What the next daemon must know about this one is kept in `runtime_dir`.
    ///
    /// # Errors
    /// If a thread or descriptor cannot be created, or the lineage cannot be read.
    pub(crate) fn start(
        mut tree: Tree,
        storage: Box<dyn Storage>,
        status: Arc<StatusService>,
        options: ClusterOptions,
        runtime_dir: Option<&Path>,
    ) -> io::Result<Self> {
        let opened = runtime_dir.map(|dir| ShownFile::open(&dir.join(SHOWN_FILE), &tree));
        let (shown_file, shown) = opened.transpose()?.unzip();
        let shown = shown.flatten().inspect(|it| tree.continue_counters(it));
        let group = CorosyncGroup::new();
        let flags = EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC;
        let wake = Arc::new(EventFd::from_flags(flags)?);
        status.connect(Arc::clone(&wake));
        let rows = storage.ledger().map_err(io::Error::other)?;
        let (now, seed) = (drive::now(), getrandom::u64().map_err(io::Error::other)?);
        let setup = Setup {
            review: Some(pmxcfs_client::restore_rules::review),
            spare_id: Some(cluster_id::random().map_err(io::Error::other)?),
            shown: shown.clone(),
            abandoned: runtime_dir.map_or_default(|dir| abandoned_at_boot(dir, &tree)),
            companions: runtime_dir.and_then(take_handover),
        };
        let name = &options.node_name;
        let mut committer = Committer::new(now, name, tree.clone(), &rows, seed, setup);
        let on_host = std::fs::read(&options.host_conf).unwrap_or_default();
        let conf = committer.conf_at_start(config_version(&on_host).is_some());
        let ((to_store, jobs), (to_sync, sync_jobs)) = (mpsc::channel(), mpsc::channel());
        let reloader = Mutex::new(Reloader::spawn()?);
        let (sockets, mut secret) = (Sockets::new(&wake)?, [0; 32]);
        getrandom::fill(&mut secret).map_err(io::Error::other)?;
        let shared = Arc::new_cyclic(|own| Shared {
            own: Weak::clone(own),
            options,
            syncer: storage.syncer(),
            core: Mutex::new(Core::new(committer, shown_file, to_store, to_sync)),
            changed: Condvar::new(),
            published: Published::new(shown.unwrap_or(tree)),
            writable: RwLock::new(Err(ProposeError::NoQuorum)),
            takes_saves: AtomicBool::new(false),
            freshness: Freshness::new(now.at),
            sender: group.sender(),
            sockets,
            secret,
            status,
            reloader,
            report: OnceLock::new(),
            programs: Mutex::default(),
            wake,
        });
        // Before connecting to Corosync: a node that was offline has an outdated file.
        if let Some(content) = conf {
            workers::update_host_conf(&shared, &content, true);
        }
        if let Some(Err(error)) = runtime_dir.map(|it| overrule::serve(it, Arc::downgrade(&shared)))
        {
            tracing::error!("cannot serve 'pmxcfs stop-waiting': {error}");
        }
        let spawn = |name: &str, body: Box<dyn FnOnce(Arc<Shared>) + Send>| {
            let shared = Arc::clone(&shared);
            let thread = std::thread::Builder::new().name(name.into());
            thread.spawn(move || body(shared))
        };
        let start = runtime_dir.map(|dir| Start::count(dir.join(STARTS_FILE), clock::monotonic()));
        let run = |shared| run::Runner::new(shared, group, start).run();
        let threads = vec![
            spawn(
                "disk",
                Box::new(move |it| workers::store(&it, storage, &jobs)),
            )?,
            spawn("sync", Box::new(move |it| workers::sync(&it, &sync_jobs)))?,
            spawn("cluster", Box::new(run))?,
        ];
        Ok(Self {
            shared,
            threads: Mutex::new(threads),
        })
    }

    /// Keeps this file up to date with what limits the guarantees on this node.
    pub(crate) fn report_to(&self, path: PathBuf) {
        drop(self.shared.report.set(path));
        self.shared.wake();
    }

    /// Sets the observer of the published trees.
    pub(crate) fn observe(&self, observer: Arc<dyn Observer>) {
        self.shared.published.observe(observer);
    }

    /// Rejects changes from now on, and answers the waiting callers.
    pub(crate) fn refuse(&self) {
        self.shared.drive(|core, _| {
            core.is_stopping = true;
            core.committer.stop();
        });
        self.shared.wake();
    }

    /// Leaves the groups and stores what is queued; waits until both are done.
    pub(crate) fn stop(&self) {
        self.refuse();
        let mut threads = std::mem::take(&mut *self.threads.lock().unpoisoned());
        let join = |thread: JoinHandle<()>| {
            if thread.join().is_err() {
                tracing::error!("a thread of the cluster shell ended in a panic");
            }
        };
        threads.pop().map(join);
        let is_storing = |core: &mut Core| core.workers.is_some() && !core.committer.is_stored();
        let stored = self
            .shared
            .changed
            .wait_while(self.shared.lock_core(), is_storing);
        stored.unpoisoned().workers = None;
        threads.into_iter().for_each(join);
    }
}

impl Backend for ClusterDb {
    fn snapshot(&self) -> Arc<Tree> {
        self.shared.published.snapshot()
    }

    fn writable(&self) -> Result<(), ProposeError> {
        if self.shared.freshness.is_behind() {
            return Err(ProposeError::Storage(BEHIND.into()));
        }
        self.shared.writable.read().unpoisoned().clone()
    }

    fn check_room(&self, len: u64) -> Result<(), ProposeError> {
        Ok(self.shared.syncer.check_room(len)?)
    }

    fn takes_saves(&self) -> bool {
        self.shared.takes_saves.load(Ordering::Relaxed)
    }

    fn propose(&self, op: Op) -> Result<u32, ProposeError> {
        wait_for(|done| self.submit(op, done))
    }

    fn submit(&self, op: Op, done: Done) {
        self.submit_for(&self.snapshot(), op, done);
    }

    fn submit_for(&self, seen: &Tree, op: Op, done: Done) {
        self.shared.submit(seen, op, Mark::None, done);
    }

    fn append(&self, seen: &Tree, op: Op, done: Done) {
        self.shared.submit(seen, op, Mark::Append, done);
    }

    fn edit(&self, seen: &Tree, op: Op, done: Done) {
        let mark = Mark::if_version(seen.find(op.path()).map_or(0, |entry| entry.version));
        self.shared.submit(seen, op, mark, done);
    }

    /// One message is not enough: a node that has the token when it is cut off still delivers that to itself. The
    /// second has to wait until the token is back.
    fn make_round(&self, done: Done) {
        let shared = Arc::clone(&self.shared);
        self.shared
            .order_nothing(Box::new(move |first| match first {
                Ok(_) => shared.order_nothing(done),
                failed => done(failed),
            }));
    }

    fn catch_up(&self) {
        let shared = &self.shared;
        let ask = || {
            METRICS.held_requests.count();
            shared.wake();
        };
        if !shared.freshness.wait(clock::monotonic(), ask) {
            tracing::error!("{BEHIND}, and is read-only until it does");
        }
    }

    fn may_cache(&self) -> bool {
        self.shared.freshness.may_cache(clock::monotonic())
    }

    fn left_out_nodes(&self) -> Vec<u32> {
        self.shared.lock_core().committer.left_out_nodes()
    }

    fn sync(&self) -> Result<(), ProposeError> {
        let ask = |committer: &mut Committer, now, ticket| {
            committer.handle_request(now, ticket, Request::Sync);
        };
        wait_for(|done| self.shared.request(ask, None, done)).map(drop)
    }

    fn request_unlock(&self, path: &Bytes) -> Result<(), ProposeError> {
        self.shared
            .drive(|core, now| core.committer.request_unlock(now, path))
    }
}

impl fmt::Debug for ClusterDb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterDb")
            .field("options", &self.shared.options)
            .field("published", &self.shared.published)
            .finish_non_exhaustive()
    }
}
