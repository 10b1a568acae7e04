//! Waits for descriptors with nanosecond timeouts.
//!
//! Descriptors stay registered while they are open, so the cost of an iteration depends on the
//! number of events, not of descriptors.
//!
//! Invariant: exactly the open sockets are watched, including one that was closed and reopened,
//! perhaps with the same descriptor.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use super::sys::{self, EVENTS_MAX};
use crate::net::Sockets;
use crate::proto::node::SocketId;

/// A descriptor with pending events. Clients come first, so that their messages leave with a token
/// that is read in the same iteration. Sockets follow in the order in which they must be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ready {
    Server,
    /// A socket, and whether there are errors for datagrams it has sent.
    Socket(SocketId, bool),
    Signals,
    Watch,
    Reload,
    Names,
}

/// Everything but sockets, by registration number; sockets follow.
const OTHERS: [Ready; 5] = [
    Ready::Server,
    Ready::Signals,
    Ready::Watch,
    Ready::Reload,
    Ready::Names,
];

/// Number of registrations that are not sockets.
const OTHERS_LEN: u64 = 5;

/// A registered socket.
#[derive(Debug)]
struct Watched {
    id: SocketId,
    /// Identifies the socket, see [`Sockets::open`].
    number: u64,
}

#[derive(Debug)]
pub(super) struct Waiter {
    epoll: Epoll,
    sockets: Vec<Watched>,
    /// Whether the kernel supports nanosecond timeouts.
    is_fine: bool,
}

impl Waiter {
    /// Registers the descriptors that stay open as long as the program runs.
    ///
    /// # Errors
    /// If the kernel has no descriptor left.
    pub(super) fn new<'a>(
        others: impl IntoIterator<Item = (Ready, BorrowedFd<'a>)>,
    ) -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        for (what, fd) in others {
            let number = OTHERS.iter().position(|other| *other == what);
            let number = number.and_then(|number| u64::try_from(number).ok());
            let number = number.ok_or(io::ErrorKind::InvalidInput)?;
            epoll.add(fd, EpollEvent::new(EpollFlags::EPOLLIN, number))?;
        }
        Ok(Self {
            epoll,
            sockets: Vec::new(),
            is_fine: true,
        })
    }

    /// Registers the currently open sockets, and no others.
    ///
    /// # Errors
    /// If the kernel is out of memory.
    pub(super) fn follow(&mut self, sockets: &Sockets) -> io::Result<()> {
        // The kernel has already removed closed sockets.
        let is_open = |watched: &Watched| {
            let mut open = sockets.open();
            open.any(|(_, number, _)| number == watched.number)
        };
        self.sockets.retain(is_open);
        for (id, number, socket) in sockets.open() {
            if !self.sockets.iter().any(|known| known.number == number) {
                let event = EpollEvent::new(EpollFlags::EPOLLIN, number + OTHERS_LEN);
                self.epoll.add(socket.as_fd(), event)?;
                self.sockets.push(Watched { id, number });
            }
        }
        Ok(())
    }

    /// Waits for events, at most for the given time, and puts them into `ready`, in order.
    ///
    /// # Errors
    /// If the system call fails, except when interrupted by a signal.
    pub(super) fn wait(
        &mut self,
        timeout: Option<Duration>,
        ready: &mut Vec<Ready>,
    ) -> io::Result<()> {
        ready.clear();
        let mut fired = [EpollEvent::empty(); EVENTS_MAX];
        let count = match self.fired(timeout, &mut fired) {
            Err(Errno::EINTR) => 0,
            result => result?,
        };
        for event in fired.iter().take(count) {
            let number = event.data();
            let other = usize::try_from(number).ok().and_then(|at| OTHERS.get(at));
            let socket = || {
                let mut sockets = self.sockets.iter();
                let found = sockets.find(|socket| socket.number + OTHERS_LEN == number)?;
                let has_reports = event.events().contains(EpollFlags::EPOLLERR);
                Some(Ready::Socket(found.id, has_reports))
            };
            ready.extend(other.copied().or_else(socket));
        }
        ready.sort_unstable();
        Ok(())
    }

    fn fired(
        &mut self,
        timeout: Option<Duration>,
        fired: &mut [EpollEvent; EVENTS_MAX],
    ) -> Result<usize, Errno> {
        if self.is_fine {
            match sys::epoll_wait(self.epoll.0.as_fd().as_raw_fd(), fired, timeout) {
                // Linux before 5.11, or not allowed in this sandbox.
                Err(Errno::ENOSYS | Errno::EPERM) => self.is_fine = false,
                result => return result,
            }
        }
        // Rounded up: waking slightly late is better than repeatedly too early.
        let up = |timeout: Duration| timeout.as_micros().div_ceil(1000);
        let coarse = timeout.map_or(EpollTimeout::NONE, |timeout| {
            let millis = i32::try_from(up(timeout)).unwrap_or(i32::MAX);
            EpollTimeout::try_from(millis).unwrap_or(EpollTimeout::MAX)
        });
        self.epoll.wait(fired, coarse)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::clock;

    #[test]
    fn waiter_returns_events_in_order() {
        let (signals, mut signal) = UnixStream::pair().unwrap();
        let (server, mut client) = UnixStream::pair().unwrap();
        let others = [
            (Ready::Signals, signals.as_fd()),
            (Ready::Server, server.as_fd()),
        ];
        let mut waiter = Waiter::new(others).unwrap();
        let mut ready = vec![Ready::Reload];
        for is_fine in [true, false] {
            waiter.is_fine = is_fine;
            let (before, wait) = (clock::now(), Duration::from_micros(2500));
            waiter.wait(Some(wait), &mut ready).unwrap();
            assert!(clock::now() - before >= wait);
            assert_eq!(ready, []);
        }
        signal.write_all(b"x").unwrap();
        client.write_all(b"x").unwrap();
        for is_fine in [true, false] {
            waiter.is_fine = is_fine;
            waiter.wait(None, &mut ready).unwrap();
            assert_eq!(ready, [Ready::Server, Ready::Signals]);
        }
    }
}
