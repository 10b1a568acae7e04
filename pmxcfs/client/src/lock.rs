//! Takes, refreshes and releases a directory in `priv/lock`.
//!
//! Invariants:
//! * the age of a lock counts from before the call that took or refreshed it. Every node starts its timer later than that;
//! * a lock that is no longer this one is neither refreshed nor removed.
//!
//! A waiter watches only what is just before it in the line, so a handover wakes two waiters however many there are. An
//! event is merely a reason to look again: the mount decides.

pub mod place;
pub mod queue;

use std::{
    ffi::OsStr,
    fs::File,
    os::{
        fd::BorrowedFd,
        unix::ffi::{OsStrExt as _, OsStringExt as _},
    },
    path::Path,
    time::Duration,
};

use anyhow::{Result, anyhow, bail, ensure};
use corosync_os::readiness::wait_ready;
use nix::{
    errno::Errno,
    sys::stat::{Mode, mkdirat},
    unistd::{UnlinkatFlags, unlinkat},
};
use pmxcfs_core::{
    layout::LOCKS,
    memdb::{LOCK_LIFETIME_SECS, printable},
};

use crate::{
    clock,
    lock::{
        place::{Place, make_dirs, set_time},
        queue::{Queue, Turn},
    },
    mount, runtime, watch,
};

/// How long a lock is relied on without a refresh. The rest of its lifetime is for ending the work.
pub const TRUSTED_FOR: Duration = Duration::from_secs(LOCK_LIFETIME_SECS - 30);

/// The pause between attempts while no daemon reports changes.
const POLL: Duration = Duration::from_millis(100);

/// The pause after a change that has come before the watch. The mount can show it a moment later.
const MOMENT: Duration = Duration::from_millis(2);

/// The longest pause. No event says that the holder or earlier waiters have died.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// So many waiters for one lock get events. The daemon serves a limited number of watchers, and services need some.
const WATCHING_MAX: usize = 128;

/// How often a waiter asks for the release of an expired lock. Each request is a message to all nodes.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// How long the release of an expired lock is waited for, even after the timeout. Another node carries it out.
const RELEASE_WITHIN: Duration = Duration::from_secs(2);

/// Why a lock was not refreshed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It was removed, and may belong to another process.
    Lost,
    /// The next attempt may work.
    Failed(Errno),
}

/// What an attempt to take a lock has found.
enum Attempt {
    Taken(ClusterLock),
    Held {
        looks_expired: bool,
    },
    /// It is free, but an earlier waiter still has this much time to take it.
    Offered(Duration),
    /// The node has no quorum or no daemon, or the cluster does not answer.
    Unavailable(Errno),
}

/// Tries to take a lock, again and again.
struct Waiter {
    place: Place,
    queue: Queue,
    /// When it last asked for a release, since the boot.
    asked: Option<Duration>,
}

impl Waiter {
    fn attempt(&mut self, is_late: bool) -> Result<Attempt> {
        match self.make(is_late) {
            Ok(attempt) => Ok(attempt),
            Err(Errno::ENOTDIR) => bail!("a file has its name; delete that file"),
            Err(error @ (Errno::ENAMETOOLONG | Errno::EPERM)) => bail!(error.desc()),
            Err(error) => Ok(Attempt::Unavailable(error)),
        }
    }

    fn make(&mut self, is_late: bool) -> Result<Attempt, Errno> {
        let place = &self.place;
        let root = place.root()?;
        make_dirs(&root, &["priv", LOCKS])?;
        let is_free = matches!(place.open(&root), Err(Errno::ENOENT));
        let since = clock::since_boot();
        let made = match self.queue.turn(&root, is_free, is_late)? {
            Turn::Own => ClusterLock::make(place, &root)?,
            Turn::Offered(time) => return Ok(Attempt::Offered(time)),
            Turn::Taken => None,
        };
        if let Some(lock) = made {
            return Ok(Attempt::Taken(lock));
        }
        let (dir, _, mtime) = match place.open(&root) {
            Err(Errno::ENOENT | Errno::ESTALE) => {
                return Ok(Attempt::Held {
                    looks_expired: true,
                });
            }
            opened => opened?,
        };
        if self.asked.is_none_or(|asked| since >= asked + ASK_EVERY) {
            ask_for_release(&dir);
            self.asked = Some(since);
        }
        let looks_expired = clock::unix_seconds().saturating_sub(mtime) >= LOCK_LIFETIME_SECS;
        Ok(Attempt::Held { looks_expired })
    }

    /// Calls `pause` to wait until another attempt is worthwhile, for at most `left`.
    fn wait(
        &self,
        mountpoint: &Path,
        last: &Attempt,
        left: Duration,
        pause: impl Fn(Option<BorrowedFd<'_>>, Duration) -> bool,
    ) -> bool {
        let position = self.queue.position();
        let time = match last {
            Attempt::Unavailable(_) => return pause(None, POLL.min(left)),
            // Those in front look after the holder.
            Attempt::Held {
                looks_expired: false,
            } => ASK_EVERY.saturating_mul(u32::try_from(position + 1).unwrap_or(u32::MAX)),
            _ => ASK_EVERY,
        };
        if position >= WATCHING_MAX {
            return pause(None, ASK_EVERY.min(left));
        }
        let obstacle = [self.queue.obstacle().into_os_string().into_vec()];
        // The run-time directory of another mount is unknown.
        let connect = || watch::connect(Path::new(runtime::USUAL), &obstacle).ok();
        let watch = (mountpoint == Path::new(mount::USUAL))
            .then(connect)
            .flatten();
        let Some((watch, present)) = watch else {
            return pause(None, POLL.min(left));
        };
        match watch.news().filter(|_| !present.is_empty()) {
            Some(news) => pause(Some(news), time.min(PAUSE_MAX).min(left)),
            None => pause(None, MOMENT.min(left)),
        }
    }
}

/// Asks the cluster to release a lock if it has expired, which another node carries out a moment later.
fn ask_for_release(lock: &File) {
    // The time 0 is that request. The call fails in any case.
    set_time(lock, 0).ok();
}

/// A lock that this process has taken. It expires unless it is refreshed or released.
#[derive(Clone, Debug)]
pub struct ClusterLock {
    place: Place,
    /// Distinguishes this lock from earlier and later locks of that name.
    number: u64,
    /// When the call began that took or last refreshed it, since the boot.
    since: Duration,
}

impl ClusterLock {
    /// Takes a lock; `None` if another process still holds it after the timeout.
    ///
    /// # Errors
    /// If the name is invalid, or the mount is still unavailable after the timeout.
    pub fn take(
        mountpoint: &Path,
        name: &OsStr,
        timeout: Option<Duration>,
    ) -> Result<Option<Self>> {
        Self::take_with(mountpoint, name, timeout, |news, time| {
            wait_ready(news.as_slice(), Some(time));
            true
        })
    }

    /// Like [`Self::take`]; `pause` waits between two attempts, until the descriptor is readable or the time has
    /// passed, and returns whether to continue.
    ///
    /// # Errors
    /// If the name is invalid, or the mount is still unavailable after the timeout.
    pub fn take_with(
        mountpoint: &Path,
        name: &OsStr,
        timeout: Option<Duration>,
        pause: impl Fn(Option<BorrowedFd<'_>>, Duration) -> bool,
    ) -> Result<Option<Self>> {
        let is_name = !matches!(name.as_bytes(), b"" | b"." | b"..");
        ensure!(
            is_name && !name.as_bytes().contains(&b'/'),
            "use a name without a slash, such as 'my-job'"
        );
        let mut waiter = Waiter {
            place: Place::new(mountpoint, LOCKS, name),
            queue: Queue::new(mountpoint, name)?,
            asked: None,
        };
        let start = clock::monotonic();
        let left_of = |limit: Duration| limit.saturating_sub(clock::monotonic() - start);
        let limit = timeout.unwrap_or(Duration::MAX);
        loop {
            let is_late = left_of(limit).is_zero();
            let attempt = waiter.attempt(is_late)?;
            let left = match attempt {
                Attempt::Taken(lock) => return Ok(Some(lock)),
                // A free lock is never given up on: the offer ends soon after the timeout.
                Attempt::Offered(time) if is_late => time,
                Attempt::Offered(time) => time.min(left_of(limit)),
                Attempt::Held { looks_expired } => {
                    match left_of(limit.max(RELEASE_WITHIN * looks_expired.into())) {
                        Duration::ZERO => return Ok(None),
                        left => left,
                    }
                }
                Attempt::Unavailable(error) => match left_of(limit) {
                    Duration::ZERO => return Err(explain(error)),
                    left => left,
                },
            };
            if timeout != Some(Duration::ZERO) {
                waiter.queue.stay();
            }
            if !waiter.wait(mountpoint, &attempt, left, &pause) {
                return Ok(None);
            }
        }
    }

    /// Makes one attempt to take the lock `name` in the directory of the locks, without joining its queue. If another
    /// process holds it, this asks for its release once it has expired, and returns `None`.
    ///
    /// # Errors
    /// If the directory is missing, or does not take the change.
    pub fn try_take(locks: &Path, name: &OsStr) -> Result<Option<Self>, Errno> {
        let place = Place::in_directory(locks, name);
        let root = place.root()?;
        let made = Self::make(&place, &root)?;
        if made.is_none()
            && let Ok((dir, ..)) = place.open(&root)
        {
            ask_for_release(&dir);
        }
        Ok(made)
    }

    /// Takes over a lock that an earlier process has left; `None` if the one with this [number](Self::number) is gone.
    #[must_use]
    pub fn adopt(locks: &Path, name: &OsStr, number: u64) -> Option<Self> {
        let lock = Self {
            place: Place::in_directory(locks, name),
            number,
            // Its last refresh is unknown.
            since: Duration::ZERO,
        };
        lock.find().is_ok().then_some(lock)
    }

    /// Creates the directory of a lock. `None` if it exists, or if that took so long that it cannot be relied on.
    fn make(place: &Place, root: &File) -> Result<Option<Self>, Errno> {
        let since = clock::since_boot();
        match mkdirat(root, &place.path, Mode::S_IRWXU) {
            Err(Errno::EEXIST) => return Ok(None),
            made => made?,
        }
        let (_, number, _) = match place.open(root) {
            Err(Errno::ENOENT | Errno::ESTALE) => return Ok(None),
            opened => opened?,
        };
        let lock = Self {
            place: place.clone(),
            number,
            since,
        };
        Ok((lock.age() < TRUSTED_FOR).then_some(lock))
    }

    /// Distinguishes this lock from earlier and later ones of its name: the tree never reuses an inode number.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// When it was taken or refreshed, at the earliest, since the boot.
    #[must_use]
    pub fn refreshed(&self) -> Duration {
        self.since
    }

    /// How long ago it was taken or refreshed, at most. Time in suspend counts.
    pub fn age(&self) -> Duration {
        clock::since_boot().saturating_sub(self.since)
    }

    /// Restarts the time after which it expires. May block for as long as any change.
    ///
    /// # Errors
    /// If the lock is no longer this one, or the mount does not take the change.
    pub fn refresh(&mut self) -> Result<(), Failure> {
        let since = clock::since_boot();
        let (_, dir, mtime) = self.find()?;
        // The time of a lock cannot go back, even if the clock does.
        set_time(&dir, clock::unix_seconds().max(mtime)).map_err(Failure::Failed)?;
        self.since = since;
        Ok(())
    }

    /// Removes it. One that cannot be removed expires.
    ///
    /// # Errors
    /// If the lock is no longer this one, or the mount does not take the change.
    pub fn remove(mut self) -> Result<(), Failure> {
        // An old lock could expire, and be taken by another node, just before the removal.
        if self.age() > TRUSTED_FOR / 3 {
            self.refresh()?;
        }
        let (root, ..) = self.find()?;
        unlinkat(root, &self.place.path, UnlinkatFlags::RemoveDir).map_err(Failure::Failed)
    }

    /// Like [`Self::remove`], with a message.
    ///
    /// # Errors
    /// If the lock is no longer this one, or the mount does not take the change.
    pub fn release(self) -> Result<()> {
        let path = printable(self.place.path.as_os_str().as_bytes());
        self.remove().map_err(|failure| match failure {
            Failure::Lost => anyhow!("the lock '{path}' was removed by another process"),
            Failure::Failed(error) => explain(error).context(format!("cannot release '{path}'")),
        })
    }

    /// The root of the mount, the directory of this lock, and its time.
    fn find(&self) -> Result<(File, File, u64), Failure> {
        let root = self.place.root().map_err(Failure::Failed)?;
        match self.place.open(&root) {
            Ok((dir, number, mtime)) if number == self.number => Ok((root, dir, mtime)),
            Ok(_) | Err(Errno::ENOENT | Errno::ENOTDIR) => Err(Failure::Lost),
            Err(error) => Err(Failure::Failed(error)),
        }
    }
}

/// Why a change of a lock has failed.
pub fn explain(error: Errno) -> anyhow::Error {
    let why = match error {
        Errno::EACCES => "this node is read-only",
        Errno::ENOTCONN | Errno::ECONNABORTED => "the daemon is not running",
        Errno::EBUSY => "the cluster does not respond",
        error => error.desc(),
    };
    anyhow!("{why}; see 'pvecm status'")
}
