//! The numbers that this host has for the groups of the rules.
//!
//! A lookup may ask a directory server, and hang. So each runs on its own thread, and until it has succeeded,
//! the group counts as missing. Only calls that need that group wait for it, and only for [`PATIENCE`].

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread,
    time::{Duration, Instant},
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::{access::fixed_group, clock};

/// How long after its start a lookup is waited for.
const PATIENCE: Duration = Duration::from_secs(1);

/// How long a number is used before it is looked up again.
const FOUND_FOR: Duration = Duration::from_secs(60);

/// A missing group is looked up again after this many times as long as the last lookup took. So one that is added to
/// `/etc/group` works at once, and a slow server does not make every call slow.
const BACKOFF: u32 = 10;

/// Most lookups at once.
const RUNNING_MAX: usize = 64;

/// Looks up a group; may block.
pub(super) type Find = Box<dyn Fn(&str) -> io::Result<Option<u32>> + Send + Sync>;

#[derive(Debug, Default)]
struct Entry {
    id: Option<u32>,
    /// When the lookup began that is under way.
    running: Option<Instant>,
    /// When the last answer is outdated; `None` before the first one.
    due: Option<Instant>,
}

#[derive(Debug, Default)]
struct State {
    by_name: BTreeMap<String, Entry>,
    running: usize,
    changes: u64,
}

pub(super) struct Groups {
    state: Mutex<State>,
    answered: Condvar,
    find: Find,
    /// Called when a number that has been shown is no longer right.
    on_outdated: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups").finish_non_exhaustive()
    }
}

impl Groups {
    pub(super) fn new(find: Find, on_outdated: Box<dyn Fn() + Send + Sync>) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            answered: Condvar::new(),
            find,
            on_outdated,
        })
    }

    /// The number of a group, as far as it is known.
    pub(super) fn id(&self, name: &str) -> Option<u32> {
        fixed_group(name).or_else(|| self.state().by_name.get(name)?.id)
    }

    /// How often a number has changed.
    pub(super) fn changes(&self) -> u64 {
        self.state().changes
    }

    /// Looks up these groups again, and forgets all others.
    pub(super) fn reload(self: &Arc<Self>, names: &BTreeSet<&str>) {
        let mut state = self.state();
        let is_kept =
            |name: &String, it: &mut Entry| it.running.is_some() || names.contains(&**name);
        state.by_name.retain(is_kept);
        for name in names.iter().filter(|name| fixed_group(name).is_none()) {
            self.start(&mut state, name);
        }
    }

    /// Looks up a group again if that is due. Returns whether [`Self::wait`] would wait.
    pub(super) fn refresh(self: &Arc<Self>, name: &str) -> bool {
        if fixed_group(name).is_some() {
            return false;
        }
        let mut state = self.state();
        let due = state.by_name.get(name).and_then(|it| it.due);
        if due.is_none_or(|due| due <= clock::monotonic()) {
            self.start(&mut state, name);
        }
        state.patience(name).is_some()
    }

    /// Waits for the lookup of a missing group, if one has just begun.
    pub(super) fn wait(&self, name: &str) {
        let state = self.state();
        let left = state.patience(name).unwrap_or_default();
        let is_pending = |state: &mut State| state.patience(name).is_some();
        drop(self.answered.wait_timeout_while(state, left, is_pending));
    }

    /// Like [`Self::wait`], but only for the first lookup of a group.
    pub(super) fn wait_once(&self, name: &str) {
        let is_first = (self.state().by_name.get(name)).is_some_and(|it| it.due.is_none());
        if is_first {
            self.wait(name);
        }
    }

    fn start(self: &Arc<Self>, state: &mut State, name: &str) {
        let entry = state.by_name.entry(name.to_owned()).or_default();
        if entry.running.is_some() || state.running >= RUNNING_MAX {
            return;
        }
        let (groups, owned, start) = (Arc::clone(self), name.to_owned(), clock::monotonic());
        let thread = thread::Builder::new().name("pmxcfs-group".to_owned());
        match thread.spawn(move || groups.look_up(&owned, start)) {
            Ok(_) => {
                entry.running = Some(start);
                state.running += 1;
            }
            Err(error) => tracing::warn!("cannot look up the group '{name}': {error}"),
        }
    }

    fn look_up(&self, name: &str, start: Instant) {
        let found = (self.find)(name);
        let (mut state, now) = (self.state(), clock::monotonic());
        let entry = state.by_name.entry(name.to_owned()).or_default();
        let (old, is_first) = (entry.id, entry.due.is_none());
        // A server that is down does not take a group away.
        let id = found.unwrap_or(old);
        let lasts = match id {
            Some(_) => FOUND_FOR,
            None => FOUND_FOR.min((now - start) * BACKOFF),
        };
        *entry = Entry {
            id,
            running: None,
            due: Some(now + lasts),
        };
        state.running -= 1;
        state.changes += u64::from(id != old);
        drop(state);
        self.answered.notify_all();
        if old.is_some() && id != old {
            (self.on_outdated)();
        }
        if id.is_none() && (is_first || old.is_some()) {
            tracing::warn!(
                "cannot find the group '{name}' of an access rule, so it gets no access on this host; \
                 create it, or correct the rule with 'pmxcfs access set'"
            );
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }
}

impl State {
    /// How much longer the lookup of a missing group is waited for.
    fn patience(&self, name: &str) -> Option<Duration> {
        let entry = self.by_name.get(name).filter(|it| it.id.is_none())?;
        (entry.running? + PATIENCE).checked_duration_since(clock::monotonic())
    }
}
