//! Lets the waiters for a lock take it in the order of their arrival.
//!
//! A waiter has a ticket: the directory `LOCK.waiting.NODE.PID` next to the lock. Inode numbers grow, and are the same
//! on all nodes, so they give the order. Tickets are only a courtesy: the lock alone excludes, other programs ignore
//! them, and a waiter that does not take a free lock is overtaken.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::File,
    mem,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process,
    time::Duration,
};

use anyhow::Result;
use nix::{
    dir::Dir,
    errno::Errno,
    sys::stat::{Mode, mkdirat},
    unistd::{UnlinkatFlags, unlinkat},
};
use pmxcfs_core::{layout::LOCKS, memdb::LOCK_LIFETIME_SECS};

use super::place::{DIRECTORY, Place, set_time};
use crate::{address::node_name, clock};

/// How long a free lock is left to the first waiter, which may have died. A slow node can delay a call by 4 s.
const OFFERED_FOR: Duration = Duration::from_secs(5);

/// Waiters often die together, so after one that was overtaken, the next gets half as long, down to this time.
const OFFERED_MIN: Duration = Duration::from_millis(250);

/// How long a process whose time is up leaves a free lock to all earlier waiters together.
const OFFERED_LATE: Duration = Duration::from_secs(1);

/// The lock and the node of a ticket.
pub fn parse_ticket(name: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = name.rsplitn(4, |byte| *byte == b'.');
    let (pid, node) = (parts.next()?, parts.next()?);
    let is_pid = !pid.is_empty() && pid.iter().all(u8::is_ascii_digit);
    (is_pid && parts.next()? == b"waiting").then_some((parts.next()?, node))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// This process may take the lock.
    Own,
    /// The lock is free, but an earlier waiter still has this much time to take it.
    Offered(Duration),
    /// Another process has the lock, or has just had it.
    Taken,
}

/// What a waiter has seen of the earlier ones, by the inode numbers of their tickets.
#[derive(Debug, Default)]
struct Line {
    first: Option<u64>,
    /// Since when the lock has been free for the first.
    free_since: Option<Duration>,
    /// Those who have let their turn pass.
    overtaken: BTreeSet<u64>,
    /// How many of them in a row.
    streak: u32,
}

impl Line {
    fn turn(&mut self, first: Option<u64>, is_free: bool, is_late: bool, now: Duration) -> Turn {
        let has_moved = mem::replace(&mut self.first, first) != first;
        let (offered, streak) = (self.free_since.take(), mem::take(&mut self.streak));
        if is_free && first.is_none() {
            return Turn::Own;
        }
        if !is_free || has_moved && offered.is_some() {
            return Turn::Taken;
        }
        let longest = if is_late { OFFERED_LATE } else { OFFERED_FOR };
        let time = (OFFERED_FOR / 2_u32.saturating_pow(streak)).clamp(OFFERED_MIN, longest);
        let since = offered.unwrap_or(now);
        if now < since + time {
            (self.free_since, self.streak) = (Some(since), streak);
            return Turn::Offered(since + time - now);
        }
        self.overtaken.extend(first);
        self.streak = streak.saturating_add(1);
        match is_late {
            true => Turn::Own,
            false => Turn::Offered(Duration::ZERO),
        }
    }
}

/// This process's place among the waiters. Dropping it removes the ticket.
#[derive(Debug)]
pub(super) struct Queue {
    lock: OsString,
    ticket: Place,
    may_have_ticket: bool,
    line: Line,
    /// The tickets before this one at the last look, in their order.
    ahead: Vec<(u64, OsString)>,
}

impl Queue {
    pub(super) fn new(mountpoint: &Path, lock: &OsStr) -> Result<Self> {
        let mut ticket = lock.to_owned();
        ticket.push(format!(".waiting.{}.{}", node_name()?, process::id()));
        Ok(Self {
            lock: lock.to_owned(),
            ticket: Place::new(mountpoint, LOCKS, &ticket),
            may_have_ticket: false,
            line: Line::default(),
            ahead: Vec::new(),
        })
    }

    /// `is_late`: whether this process has waited for as long as it wanted to.
    pub(super) fn turn(
        &mut self,
        root: &File,
        is_free: bool,
        is_late: bool,
    ) -> Result<Turn, Errno> {
        let mut tickets = Vec::new();
        for entry in Dir::openat(root, LOCKS, DIRECTORY, Mode::empty())? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if parse_ticket(name).is_some_and(|(lock, _)| lock == self.lock.as_bytes()) {
                tickets.push((entry.ino(), OsStr::from_bytes(name).to_owned()));
            }
        }
        tickets.retain(|(number, _)| !self.line.overtaken.contains(number));
        let own = self.ticket.path.file_name();
        tickets.sort_unstable();
        let ahead = tickets.into_iter().take_while(|it| Some(&*it.1) != own);
        self.ahead = ahead.collect();
        let first = self.ahead.first();
        let number = first.map(|it| it.0);
        let turn = self
            .line
            .turn(number, is_free, is_late, clock::since_boot());
        if let Some((_, ticket)) = first.filter(|it| self.line.overtaken.contains(&it.0)) {
            // If its waiter is alive, that takes a new one.
            let path = Path::new(LOCKS).join(ticket);
            unlinkat(root, &path, UnlinkatFlags::RemoveDir).ok();
        }
        Ok(turn)
    }

    /// How many waiters were before this one at the last look.
    pub(super) fn position(&self) -> usize {
        self.ahead.len()
    }

    /// What has to go before it can be this waiter's turn: the ticket just before its own, or else the lock.
    pub(super) fn obstacle(&self) -> PathBuf {
        Path::new(LOCKS).join(self.ahead.last().map_or(&self.lock, |it| &it.1))
    }

    /// Creates the ticket, or keeps it from looking like a stale lock. If that fails, this process waits without one.
    pub(super) fn stay(&mut self) {
        let Ok(root) = self.ticket.root() else {
            return;
        };
        self.may_have_ticket = true;
        let now = clock::unix_seconds();
        match self.ticket.open(&root) {
            Ok((_, _, mtime)) if now < mtime + LOCK_LIFETIME_SECS / 2 => None,
            Ok((dir, ..)) => set_time(&dir, now).ok(),
            Err(_) => mkdirat(&root, &self.ticket.path, Mode::S_IRWXU).ok(),
        };
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // A ticket that stays is overtaken.
        if self.may_have_ticket
            && let Ok(root) = self.ticket.root()
        {
            unlinkat(root, &self.ticket.path, UnlinkatFlags::RemoveDir).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_names_lock_and_node() {
        let parsed = parse_ticket(b"a.b.waiting.n2.17");
        assert_eq!(parsed, Some((&b"a.b"[..], &b"n2"[..])));
        for lock in [
            "job",
            "waiting.n2.17",
            "a.waiting.n2.",
            "a.waiting.n2.x",
            "a.b.c.1",
        ] {
            assert_eq!(parse_ticket(lock.as_bytes()), None, "{lock}");
        }
    }

    fn offered(seconds: u64) -> Turn {
        Turn::Offered(Duration::from_secs(seconds))
    }

    #[test]
    fn only_idle_waiter_is_overtaken() {
        let mut line = Line::default();
        for (second, first, is_free, wanted) in [
            (0, Some(1), false, Turn::Taken),
            (9, Some(1), true, offered(5)),
            // The first has had the lock between two looks.
            (15, Some(2), true, Turn::Taken),
            (16, Some(2), true, offered(5)),
            (20, Some(2), false, Turn::Taken),
            (21, Some(2), true, offered(5)),
            (25, Some(2), true, offered(1)),
            (26, Some(3), true, Turn::Taken),
            (27, Some(3), true, offered(5)),
            (32, Some(3), true, offered(0)),
            // The next keeps its place.
            (32, Some(4), true, Turn::Offered(OFFERED_FOR / 2)),
            (33, Some(5), false, Turn::Taken),
            (34, Some(5), true, offered(5)),
            (35, None, true, Turn::Own),
        ] {
            let turn = line.turn(first, is_free, false, Duration::from_secs(second));
            assert_eq!(turn, wanted, "at {second} s");
        }
        assert_eq!(line.overtaken, [3].into());
    }

    /// How long it takes to get a free lock behind so many dead waiters.
    fn time_behind(dead: u64, timeout: Duration) -> Duration {
        let (mut line, mut now) = (Line::default(), Duration::ZERO);
        loop {
            let first = (0..dead).find(|it| !line.overtaken.contains(it));
            match line.turn(first, true, now >= timeout, now) {
                Turn::Offered(left) if now < timeout => now += left.min(timeout - now),
                Turn::Offered(left) => now += left,
                Turn::Own => return now,
                Turn::Taken => panic!("the lock is free"),
            }
        }
    }

    #[test]
    fn dead_waiters_do_not_extend_timeout() {
        for dead in [1, 12, 100] {
            for timeout in (0..20_000).step_by(100).map(Duration::from_millis) {
                let time = time_behind(dead, timeout);
                assert!(time <= timeout + OFFERED_LATE, "{dead} {timeout:?}");
                assert!(time >= timeout.clamp(OFFERED_LATE, OFFERED_FOR));
            }
        }
        assert_eq!(time_behind(12, Duration::MAX).as_secs(), 11);
    }
}
