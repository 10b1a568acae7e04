//! Ends a daemon whose main loop is deadlocked, and never one that is merely slow.
//!
//! A service manager cannot tell the two apart, so a thread of the daemon asks the kernel what the other threads are
//! doing. Time counts against the main loop only while nothing outside the process holds it up:
//!
//! | since the last look | counts |
//! |---|---|
//! | the loop has made a turn, or waits for anything but a lock | the count starts over |
//! | this thread has woken up late, as after a pause | the same |
//! | some thread waits for a disk, for swapped memory, for the log or for [another process](outside), or is stopped | the same |
//! | some thread is running, or waits for a CPU | the CPU time that was used, without the kernel's |
//! | all threads sleep | all of the time |
//!
//! If `/proc` does not show the threads, nothing counts.

use std::{
    fs, io,
    sync::{
        atomic::{AtomicI32, AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use nix::unistd::gettid;

use crate::clock;

/// The node is back before Proxmox VE's HA resets it, after 60 s.
const LIMIT: Duration = Duration::from_secs(20);
const INTERVAL: Duration = Duration::from_secs(2);
/// A look that is this late shows that the process was paused.
const LATE: Duration = Duration::from_secs(1);
/// How long the last message may take. The log may be part of the deadlock.
const LAST_MESSAGE: Duration = Duration::from_secs(3);
/// The unit of CPU times in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// The system calls in which a thread waits for the log, or for a file system that lets it sleep interruptibly.
const OUTPUT: [libc::c_long; 7] = [
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_sendto,
    libc::SYS_sendmsg,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
];

/// The ID of the main loop's thread if it has made a turn since the last look, otherwise 0.
static TURNED: AtomicI32 = AtomicI32::new(0);
/// How many threads are in [`outside`].
static OUTSIDE: AtomicUsize = AtomicUsize::new(0);

/// The main loop has made a turn. Nothing is watched before the first call.
pub fn turn() {
    thread_local!(static ID: i32 = gettid().as_raw());
    TURNED.store(ID.with(|id| *id), Ordering::Relaxed);
}

/// Runs a call that may wait for another process, with a lock that the main loop needs.
pub fn outside<T>(call: impl FnOnce() -> T) -> T {
    OUTSIDE.fetch_add(1, Ordering::Relaxed);
    let result = call();
    OUTSIDE.fetch_sub(1, Ordering::Relaxed);
    result
}

/// Starts the thread that watches. On a deadlock, it passes a message to `log`, and aborts the process.
///
/// # Errors
/// If the thread cannot be created.
pub fn start(log: impl FnOnce(&str) + Send + 'static) -> io::Result<()> {
    let watch = move || {
        await_deadlock();
        let (done, is_done) = mpsc::channel::<()>();
        drop(thread::Builder::new().spawn(move || {
            log(&format!(
                "deadlock: the main loop has made no progress for {} s, and does not wait for a disk; \
                 aborting, so that the daemon can be restarted",
                LIMIT.as_secs()
            ));
            drop(done);
        }));
        is_done.recv_timeout(LAST_MESSAGE).ok();
        std::process::abort();
    };
    let thread = thread::Builder::new().name("watchdog".to_owned());
    thread.spawn(watch).map(drop)
}

fn await_deadlock() {
    let (mut main_loop, mut count, mut looked_at) = (0, Count::default(), clock::now());
    while count.stuck < LIMIT {
        #[expect(clippy::disallowed_methods, reason = "a deadlock is no event")]
        thread::sleep(INTERVAL);
        let passed = looked_at.elapsed();
        looked_at += passed;
        let mut threads = None;
        match TURNED.swap(0, Ordering::Relaxed) {
            0 if main_loop == 0 || OUTSIDE.load(Ordering::Relaxed) > 0 => {}
            0 => threads = Threads::read(main_loop),
            id => main_loop = id,
        }
        count.look(passed, threads);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It runs, or waits for a CPU.
    Running,
    /// It waits for another thread, without a time limit.
    Locked,
    /// It waits for input or a timer.
    Idle,
    /// It waits for a disk, for memory or for the log, or is stopped.
    HeldUp,
}

#[derive(Clone, Copy, Debug)]
struct Thread {
    state: State,
    /// Its CPU time outside the kernel.
    worked: Duration,
}

impl Thread {
    fn read(id: i32) -> Option<Self> {
        let file = |name| fs::read_to_string(format!("/proc/self/task/{id}/{name}")).ok();
        let stat = file("stat")?;
        // See proc_pid_stat(5). The name in parentheses may have any characters.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let state = match fields.next()? {
            "R" => State::Running,
            "S" => Self::sleep_in(&file("syscall")?),
            _ => State::HeldUp,
        };
        let worked = CLOCK_TICK * fields.nth(10)?.parse().ok()?;
        Some(Self { state, worked })
    }

    /// `call`: the number of a system call and its arguments, or `running`.
    fn sleep_in(call: &str) -> State {
        let mut fields = call.split_whitespace();
        match fields.next().and_then(|number| number.parse().ok()) {
            None => State::Running,
            // The fourth argument is the time limit.
            Some(libc::SYS_futex) if fields.nth(3) == Some("0x0") => State::Locked,
            Some(number) if OUTPUT.contains(&number) => State::HeldUp,
            Some(_) => State::Idle,
        }
    }
}

/// All threads but the one that watches.
#[derive(Clone, Debug)]
struct Threads {
    main_loop: Thread,
    others: Vec<Thread>,
}

impl Threads {
    fn read(main_loop: i32) -> Option<Self> {
        let mut others = Vec::new();
        for entry in fs::read_dir("/proc/self/task").ok()? {
            let id = entry.ok()?.file_name().to_str()?.parse().ok()?;
            if id != main_loop && id != gettid().as_raw() {
                others.push(Thread::read(id)?);
            }
        }
        let main_loop = Thread::read(main_loop)?;
        Some(Self { main_loop, others })
    }

    /// How much of the time since the look `before` counts against the main loop; `None` if it has an excuse.
    fn stuck_since(&self, before: &Self) -> Option<Duration> {
        let any_other = |state| self.others.iter().any(|it| it.state == state);
        let by_others = |it: &Self| it.others.iter().map(|it| it.worked).sum::<Duration>();
        let worked = match self.main_loop.state {
            _ if any_other(State::HeldUp) => return None,
            State::Idle | State::HeldUp => return None,
            State::Running => (self.main_loop.worked).saturating_sub(before.main_loop.worked),
            // That one may hold the lock.
            State::Locked if any_other(State::Running) => {
                by_others(self).saturating_sub(by_others(before))
            }
            State::Locked => INTERVAL,
        };
        Some(worked.min(INTERVAL))
    }
}

/// For how long the main loop has been stuck.
#[derive(Debug, Default)]
struct Count {
    stuck: Duration,
    last: Option<Threads>,
}

impl Count {
    /// `passed`: the time since the last look. `threads`: `None` if the loop is known to be well, or nothing is known.
    fn look(&mut self, passed: Duration, threads: Option<Threads>) {
        let before = self.last.take().filter(|_| passed < INTERVAL + LATE);
        let both = threads.as_ref().zip(before.as_ref());
        let time = both.and_then(|(now, before)| now.stuck_since(before));
        self.stuck = time.map_or(Duration::ZERO, |time| self.stuck + time);
        self.last = threads;
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, sync::Mutex};

    use super::{State::*, *};

    /// After how many looks the loop counts as deadlocked, if within 100. For each look, `scene` gives the time since
    /// the last one in seconds, and the state and share of a CPU in percent of the main loop and of another thread.
    fn looks(scene: impl Fn(u32) -> (u64, [(State, u32); 2])) -> Option<u32> {
        let mut count = Count::default();
        (0..100).find(|look| {
            let (seconds, threads) = scene(*look);
            let [main_loop, other] = threads.map(|(state, percent)| Thread {
                state,
                worked: INTERVAL * *look * percent / 100,
            });
            let others = vec![other];
            let threads = Threads { main_loop, others };
            count.look(Duration::from_secs(seconds), Some(threads));
            count.stuck >= LIMIT
        })
    }

    #[test]
    fn only_time_without_an_excuse_counts() {
        for (threads, expected) in [
            ([(Locked, 0), (Locked, 0)], Some(10)),
            ([(Locked, 0), (Idle, 0)], Some(10)),
            // An endless loop, with the lock or in the main loop itself.
            ([(Locked, 0), (Running, 100)], Some(10)),
            ([(Running, 50), (Idle, 0)], Some(20)),
            // The host has no CPU for the thread that matters.
            ([(Locked, 0), (Running, 1)], None),
            ([(Running, 1), (Running, 100)], None),
            ([(Locked, 0), (HeldUp, 0)], None),
            ([(HeldUp, 0), (Locked, 0)], None),
            // The loop waits for an answer of another daemon.
            ([(Idle, 0), (Locked, 0)], None),
        ] {
            assert_eq!(looks(|_| (2, threads)), expected, "{threads:?}");
        }
    }

    #[test]
    fn pause_or_wait_for_a_disk_starts_the_count_over() {
        let locked = [(Locked, 0); 2];
        for excuse in [(25, locked), (2, [(Locked, 0), (HeldUp, 0)])] {
            let at = |is_excused| if is_excused { excuse } else { (2, locked) };
            assert_eq!(looks(|look| at(look == 9)), Some(19));
            assert_eq!(looks(|look| at(look % 10 == 0)), None);
        }
    }

    /// Runs `wait` on a thread until the kernel shows that state, and then drops `blocker`.
    fn assert_reaches<T>(state: State, blocker: T, wait: impl FnOnce() + Send) {
        let (sender, id) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(move || {
                sender.send(gettid().as_raw()).unwrap();
                wait();
            });
            let (id, start) = (id.recv().unwrap(), clock::now());
            let mut found = None;
            while found != Some(state) && start.elapsed() < Duration::from_secs(60) {
                thread::yield_now();
                found = Thread::read(id).map(|it| it.state);
            }
            drop(blocker);
            assert_eq!(found, Some(state));
        });
    }

    #[test]
    fn kernel_shows_what_a_thread_waits_for() {
        let lock = Mutex::new(());
        assert_reaches(Locked, lock.lock(), || drop(lock.lock()));
        let (sender, receiver) = mpsc::channel::<()>();
        assert_reaches(Idle, sender, move || {
            receiver.recv_timeout(Duration::from_secs(3600)).ok();
        });
        let (reader, mut writer) = io::pipe().unwrap();
        assert_reaches(HeldUp, reader, move || {
            drop(writer.write_all(&vec![0; 4 << 20]));
        });
        assert_eq!(Thread::read(gettid().as_raw()).unwrap().state, Running);
    }
}
