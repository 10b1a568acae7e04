//! Watches, holds and fails the syncs of a directory's files, be they SQLite's or ours: in the test program,
//! the functions here replace those of the C library.

#![expect(unsafe_code, reason = "C functions are replaced by name")]

use std::{
    collections::BTreeSet,
    ffi::{c_int, c_long},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard, Weak},
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(30);

static WATCHED: Mutex<Vec<(PathBuf, Weak<Syncs>)>> = Mutex::new(Vec::new());

#[derive(Default)]
pub(crate) struct State {
    /// What was synced, relative to the directory.
    names: Vec<String>,
    descriptors: BTreeSet<c_int>,
    delay: Duration,
    is_held: bool,
    /// Syncs that are being held.
    waiting: usize,
    has_timed_out: bool,
    /// Syncs of names that end like this fail.
    failing: Option<&'static str>,
}

/// The syncs in a directory. They do not reach the disk.
#[derive(Default)]
pub(super) struct Syncs {
    state: Mutex<State>,
    changed: Condvar,
}

impl Syncs {
    pub(super) fn watch(dir: &Path) -> Arc<Self> {
        let syncs = Arc::default();
        let entry = (dir.canonicalize().unwrap(), Arc::downgrade(&syncs));
        WATCHED.lock().unwrap().push(entry);
        syncs
    }

    /// Makes each sync take that long.
    pub(super) fn delay(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    /// Runs `body` while the syncs of names with this end fail.
    pub(super) fn fail<T>(&self, end: &'static str, body: impl FnOnce() -> T) -> T {
        self.lock().failing = Some(end);
        let result = body();
        self.lock().failing = None;
        result
    }

    /// Runs `body` while no sync ends. Fails if it waits for one.
    #[track_caller]
    pub(super) fn hold<T>(&self, body: impl FnOnce() -> T) -> T {
        self.lock().is_held = true;
        let result = body();
        self.lock().is_held = false;
        self.changed.notify_all();
        let has_timed_out = self.lock().has_timed_out;
        assert!(!has_timed_out, "waited for one of {:?}", self.take());
        result
    }

    /// Waits until that many syncs are held at once.
    #[track_caller]
    pub(super) fn wait_for(&self, count: usize) {
        let is_short = |state: &mut State| state.waiting < count;
        let waited = (self.changed).wait_timeout_while(self.lock(), TIMEOUT, is_short);
        let has_timed_out = waited.unwrap().1.timed_out();
        assert!(!has_timed_out, "only {:?}", self.take());
    }

    /// What was synced since the last call, sorted; `.` is the directory.
    pub(super) fn take(&self) -> Vec<String> {
        let mut names = std::mem::take(&mut self.lock().names);
        names.sort();
        names
    }

    /// Through how many descriptors files were synced.
    pub(super) fn descriptors(&self) -> usize {
        self.lock().descriptors.len()
    }

    /// Returns whether it succeeds.
    fn sync(&self, name: &Path, fd: c_int) -> bool {
        let mut state = self.lock();
        state.descriptors.insert(fd);
        let name = name.to_str().filter(|name| !name.is_empty());
        let name = name.unwrap_or(".");
        let fails = state.failing.is_some_and(|end| name.ends_with(end));
        state.names.push(name.to_owned());
        state.waiting += 1;
        self.changed.notify_all();
        let waited = (self.changed).wait_timeout_while(state, TIMEOUT, |state| state.is_held);
        let (mut state, result) = waited.unwrap();
        state.waiting -= 1;
        if result.timed_out() {
            (state.is_held, state.has_timed_out) = (false, true);
        }
        let delay = state.delay;
        drop(self.changed.wait_timeout_while(state, delay, |_| true));
        !fails
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

fn sync(call: c_long, fd: c_int) -> c_int {
    let path = fs::read_link(format!("/proc/thread-self/fd/{fd}")).unwrap_or_default();
    let watched = WATCHED.lock().unwrap().iter().find_map(|(dir, syncs)| {
        let name = path.strip_prefix(dir).ok()?;
        Some((syncs.upgrade()?, name))
    });
    if let Some((syncs, name)) = watched {
        if syncs.sync(name, fd) {
            return 0;
        }
        nix::errno::Errno::EIO.set();
        return -1;
    }
    // SAFETY: both calls take a descriptor and touch no memory.
    let result = unsafe { libc::syscall(call, fd) };
    c_int::try_from(result).unwrap_or(-1)
}

#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    sync(libc::SYS_fsync, fd)
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(libc::SYS_fdatasync, fd)
}
