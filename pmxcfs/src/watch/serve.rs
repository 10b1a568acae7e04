//! Compares published trees, and sends the differences to the watchers.
//!
//! Invariant: a publisher only leaves its tree here, so no writer waits for a watcher.

use std::{
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
    fs::{self, Permissions},
    io::{self, ErrorKind, Read as _, Write as _},
    ops::Bound,
    os::{
        fd::AsFd as _,
        unix::{
            fs::{PermissionsExt as _, chown},
            net::{UnixListener, UnixStream},
        },
    },
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use corosync_os::locks::Unpoisoned as _;
use imbl::ordmap::DiffItem;
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        eventfd::{EfdFlags, EventFd},
        socket::{getsockopt, sockopt::PeerCredentials},
    },
};
use pmxcfs_client::{
    clock,
    watch::{
        REQUEST_MAX,
        record::{self, State},
    },
};
use pmxcfs_core::{
    dcdb::{Observer, Step},
    memdb::{Inode, Name, Tree, inside, join},
};

use super::peer::supplementary_groups;
use crate::fs::Access;

/// Most watchers of root, and most of all other users.
const WATCHERS_MAX: usize = 256;
/// Most bytes that wait for all watchers but the one that is furthest behind.
const BACKLOG_MAX: usize = 16 << 20;
/// How many entries of a first batch are queued at a time.
const LISTED_AT_ONCE: usize = 256;
/// Pause after each comparison: a busy writer then seldom has to wake the thread.
const PAUSE: Duration = Duration::from_millis(2);

/// Passes published trees to the thread that serves the watchers.
#[derive(Debug)]
pub(crate) struct Notifier {
    latest: Mutex<Latest>,
    wake: EventFd,
}

#[derive(Debug, Default)]
struct Latest {
    tree: Option<Arc<Tree>>,
    is_awaited: bool,
}

impl Notifier {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        let wake = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let latest = Mutex::default();
        Ok(Arc::new(Self { latest, wake }))
    }

    /// Starts to serve root and the group of the mount. `tree` is one that was taken after this became an observer.
    pub(crate) fn serve(
        self: Arc<Self>,
        socket: &Path,
        access: Arc<Access>,
        tree: Arc<Tree>,
    ) -> io::Result<()> {
        self.lock().tree.get_or_insert(tree);
        // Left by the last daemon; there is only one for a run-time directory.
        fs::remove_file(socket).ok();
        let listener = UnixListener::bind(socket)?;
        listener.set_nonblocking(true)?;
        chown(socket, None, Some(access.gid()))?;
        fs::set_permissions(socket, Permissions::from_mode(0o660))?;
        let server = Server {
            notifier: self,
            access,
            listener,
            watchers: Vec::new(),
            sent: None,
        };
        let run = move || {
            let Err(error) = server.run();
            tracing::error!("cannot serve 'pmxcfs watch' any longer: {error}");
        };
        let thread = thread::Builder::new().name("pmxcfs-watch".into());
        thread.spawn(run).map(drop)
    }

    fn lock(&self) -> MutexGuard<'_, Latest> {
        self.latest.lock().unpoisoned()
    }

    /// Asks to be woken by the next tree. Returns false if there is one after `sent` already.
    fn await_after(&self, sent: &Arc<Tree>) -> bool {
        let mut latest = self.lock();
        latest.is_awaited = latest.tree.as_ref().is_some_and(|it| Arc::ptr_eq(it, sent));
        latest.is_awaited
    }
}

impl Observer for Notifier {
    fn published(&self, _: &Arc<Tree>, new: &Arc<Tree>, _: Step<'_>) {
        let mut latest = self.lock();
        latest.tree = Some(Arc::clone(new));
        let is_awaited = std::mem::take(&mut latest.is_awaited);
        drop(latest);
        if is_awaited && let Err(error) = self.wake.write(1) {
            tracing::error!("cannot wake the thread of the watchers: {error}");
        }
    }

    fn writability_changed(&self) {}
}

struct Server {
    notifier: Arc<Notifier>,
    access: Arc<Access>,
    listener: UnixListener,
    watchers: Vec<Watcher>,
    /// The tree that the watchers were told of; none without watchers.
    sent: Option<Arc<Tree>>,
}

impl Server {
    fn run(mut self) -> io::Result<Infallible> {
        loop {
            self.wait()?;
            let tree = self.notifier.lock().tree.clone().unwrap_or_default();
            let sent = self.sent.take().filter(|sent| !Arc::ptr_eq(sent, &tree));
            if let Some(sent) = &sent {
                self.announce(sent, &tree);
            }
            self.accept();
            self.watchers.retain_mut(|it| it.advance(&tree).is_ok());
            self.limit_backlog();
            self.sent = (!self.watchers.is_empty()).then_some(tree);
            if sent.is_some() {
                clock::pause(PAUSE);
            }
        }
    }

    fn wait(&mut self) -> io::Result<()> {
        let sent = self.sent.as_ref();
        let timeout = match sent.is_none_or(|sent| self.notifier.await_after(sent)) {
            true => PollTimeout::NONE,
            false => PollTimeout::ZERO,
        };
        let own = [self.listener.as_fd(), self.notifier.wake.as_fd()];
        let own = own.map(|it| PollFd::new(it, PollFlags::POLLIN));
        let mut all: Vec<_> = self
            .watchers
            .iter()
            .map(Watcher::interest)
            .chain(own)
            .collect();
        match poll(&mut all, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let has_left = |it: &PollFd<'_>| {
            it.revents()
                .is_some_and(|it| it.contains(PollFlags::POLLHUP))
        };
        let mut left = all.iter().map(has_left).collect::<Vec<_>>().into_iter();
        self.watchers.retain(|_| left.next() != Some(true));
        // Fails if it was not signalled.
        self.notifier.wake.read().ok();
        Ok(())
    }

    fn accept(&mut self) {
        while let Ok((stream, _)) = self.listener.accept() {
            let user = User::new(&stream, &self.access);
            let is_alike = |it: &&Watcher| it.user.is_some() == user.is_some();
            let alike = self.watchers.iter().filter(is_alike);
            if alike.count() < WATCHERS_MAX && stream.set_nonblocking(true).is_ok() {
                self.watchers.push(Watcher {
                    stream,
                    user,
                    request: Vec::new(),
                    paths: None,
                    unlisted: None,
                    backlog: VecDeque::new(),
                });
            }
        }
    }

    fn announce(&mut self, old: &Tree, new: &Tree) {
        // In another node's tree, an equal entry can have another path.
        if old.generation() != new.generation() {
            return self.watchers.retain(|it| it.paths.is_none());
        }
        let mut paths = BTreeSet::new();
        for item in old.entries().diff(new.entries()) {
            let (DiffItem::Add(inode, _)
            | DiffItem::Remove(inode, _)
            | DiffItem::Update {
                new: (inode, _), ..
            }) = item;
            paths.extend([old, new].iter().filter_map(|tree| tree.path_of(*inode)));
        }
        for watcher in &mut self.watchers {
            watcher.send(paths.iter(), new);
        }
    }

    fn limit_backlog(&mut self) {
        loop {
            let backlogs = self.watchers.iter().map(|it| it.backlog.len());
            let total: usize = backlogs.clone().sum();
            // One batch may change the whole tree.
            match backlogs.enumerate().max_by_key(|(_, bytes)| *bytes) {
                Some((at, bytes)) if total - bytes > BACKLOG_MAX || bytes > 8 * BACKLOG_MAX => {
                    self.watchers.swap_remove(at);
                }
                _ => return,
            }
        }
    }
}

/// A watcher other than root.
struct User {
    access: Arc<Access>,
    groups: Vec<u32>,
    /// [`Access::changes`] when it connected.
    changes: u64,
}

impl User {
    fn new(stream: &UnixStream, access: &Arc<Access>) -> Option<Self> {
        let peer = getsockopt(stream, PeerCredentials).ok();
        if peer.is_some_and(|it| it.uid() == 0) {
            return None;
        }
        // Only the group of the mount can connect.
        let mut groups = vec![access.gid()];
        groups.extend(peer.map(|it| it.gid()));
        groups.extend(supplementary_groups(stream));
        Some(Self {
            access: Arc::clone(access),
            groups,
            changes: access.changes(),
        })
    }

    fn may_read(&self, path: &[u8], is_dir: bool) -> bool {
        self.access.may_read(path, is_dir, &self.groups)
    }

    /// Whether it may have to be told of files that were hidden from it, or the other way round.
    fn is_outdated(&self) -> bool {
        self.changes != self.access.changes()
    }
}

struct Watcher {
    stream: UnixStream,
    user: Option<User>,
    request: Vec<u8>,
    /// Set once the request is complete.
    paths: Option<Vec<Vec<u8>>>,
    /// While the first batch is open: the directories that it still lacks, each from after a name. It
    /// is made as fast as the watcher reads, and takes in what changes meanwhile.
    unlisted: Option<Vec<(Vec<u8>, Bound<Name>)>>,
    backlog: VecDeque<u8>,
}

impl Watcher {
    fn interest(&self) -> PollFd<'_> {
        let mut events = PollFlags::empty();
        events.set(PollFlags::POLLIN, self.paths.is_none());
        events.set(PollFlags::POLLOUT, !self.backlog.is_empty());
        PollFd::new(self.stream.as_fd(), events)
    }

    /// Reads and writes what is possible without waiting.
    fn advance(&mut self, tree: &Tree) -> io::Result<()> {
        match self.read_request(tree).and_then(|()| self.flush(tree)) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            Ok(()) if self.user.as_ref().is_some_and(User::is_outdated) => {
                Err(ErrorKind::ConnectionReset.into())
            }
            done => done,
        }
    }

    fn read_request(&mut self, tree: &Tree) -> io::Result<()> {
        if self.paths.is_some() {
            return Ok(());
        }
        let room = (REQUEST_MAX + 1).saturating_sub(self.request.len());
        (&self.stream)
            .take(room as u64)
            .read_to_end(&mut self.request)?;
        let request = std::mem::take(&mut self.request);
        let paths = request
            .strip_suffix(b"\0")
            .filter(|_| request.len() <= REQUEST_MAX);
        let paths = paths
            .ok_or(ErrorKind::InvalidData)?
            .split(|byte| *byte == 0);
        let paths: BTreeSet<Vec<u8>> = paths.map(<[u8]>::to_vec).collect();
        let is_top = |path: &&Vec<u8>| {
            let mut before = paths.range::<Vec<u8>, _>(..*path);
            !before.any(|dir| inside(path, dir).is_some())
        };
        let tops: Vec<_> = paths.iter().filter(is_top).cloned().collect();
        self.unlisted = Some(
            tops.iter()
                .map(|top| (top.clone(), Bound::Unbounded))
                .collect(),
        );
        self.paths = Some(tops.clone());
        let is_present = |top: &&Vec<u8>| !top.is_empty() && tree.find(top).is_some();
        self.send(tops.iter().filter(is_present), tree);
        Ok(())
    }

    /// Queues the next part of the first batch, or its end.
    fn list(&mut self, tree: &Tree) {
        let Some(unlisted) = &mut self.unlisted else {
            return;
        };
        let Some((dir, after)) = unlisted.pop() else {
            self.unlisted = None;
            return self.backlog.push_back(0);
        };
        let inode = tree
            .lookup(&dir)
            .map(|it| it.map_or(Inode::ROOT, |it| it.inode));
        let Some(children) = inode.and_then(|inode| tree.children(inode)) else {
            return;
        };
        let next = children.range::<_, Name>((after, Bound::Unbounded));
        let next: Vec<_> = next.take(LISTED_AT_ONCE).collect();
        let rest = next
            .last()
            .map(|(name, _)| Bound::Excluded(Name::clone(name)));
        unlisted.extend(rest.map(|rest| (dir.clone(), rest)));
        let mut paths = Vec::new();
        for (name, inode) in next {
            let path = join(&dir, name);
            unlisted.extend(
                tree.is_dir(*inode)
                    .then(|| (path.clone(), Bound::Unbounded)),
            );
            paths.push(path);
        }
        self.send(paths.iter(), tree);
    }

    /// Queues those of these paths that concern this watcher, as a batch or as part of the first one.
    fn send<'a>(&mut self, paths: impl Iterator<Item = &'a Vec<u8>>, tree: &Tree) {
        let watched = self.paths.as_deref().unwrap_or_default();
        let is_watched = |path: &&Vec<u8>| watched.iter().any(|dir| inside(path, dir).is_some());
        let before = self.backlog.len();
        for path in paths.filter(is_watched) {
            let entry = tree.find(path);
            let is_dir = entry.is_some_and(|entry| entry.is_dir());
            if self
                .user
                .as_ref()
                .is_none_or(|it| it.may_read(path, is_dir))
            {
                let state = entry.map(|entry| State::new(entry));
                self.backlog.extend(record::encode(path, state));
            }
        }
        if self.backlog.len() > before && self.unlisted.is_none() {
            self.backlog.push_back(0);
        }
    }

    fn flush(&mut self, tree: &Tree) -> io::Result<()> {
        while !self.backlog.is_empty() || self.unlisted.is_some() {
            if self.backlog.is_empty() {
                self.list(tree);
            } else {
                let count = self.stream.write(self.backlog.as_slices().0)?;
                self.backlog.drain(..count);
            }
        }
        self.backlog.shrink_to_fit();
        Ok(())
    }
}
