//! Waiting for several descriptors.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Poll result of one descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ready {
    /// Nothing has arrived.
    No,
    /// There is something to read.
    Data,
    /// The other side has closed; there may still be data to read.
    HungUp,
}

/// Waits until one of `fds` is ready or `timeout` is over; `None` waits without limit.
///
/// If a signal interrupts the wait, nothing is ready. Times are rounded up, so that a timer that is
/// almost due does not cause a busy loop.
pub fn wait_ready(fds: &[BorrowedFd<'_>], timeout: Option<Duration>) -> Vec<Ready> {
    let mut polled: Vec<_> = fds
        .iter()
        .map(|fd| PollFd::new(fd.as_fd(), PollFlags::POLLIN))
        .collect();
    match poll(&mut polled, poll_timeout(timeout)) {
        Ok(_) => polled.iter().map(|fd| readiness(fd.revents())).collect(),
        Err(Errno::EINTR) => vec![Ready::No; fds.len()],
        // Out of memory: dispatching will find out which data is there.
        Err(_) => vec![Ready::Data; fds.len()],
    }
}

fn readiness(revents: Option<PollFlags>) -> Ready {
    let lost = PollFlags::POLLHUP | PollFlags::POLLERR | PollFlags::POLLNVAL;
    match revents {
        Some(flags) if flags.intersects(lost) => Ready::HungUp,
        Some(flags) if flags.is_empty() => Ready::No,
        Some(_) | None => Ready::Data,
    }
}

fn poll_timeout(timeout: Option<Duration>) -> PollTimeout {
    timeout.map_or(PollTimeout::NONE, |time| {
        let ms = time.as_nanos().div_ceil(1_000_000);
        i32::try_from(ms)
            .ok()
            .and_then(|ms| PollTimeout::try_from(ms).ok())
            .unwrap_or(PollTimeout::MAX)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn wait_detects_data_and_hangup() {
        let (mut near, far) = UnixStream::pair().unwrap();
        let now = Some(Duration::ZERO);
        assert_eq!(wait_ready(&[far.as_fd()], now), [Ready::No]);
        near.write_all(b"x").unwrap();
        assert_eq!(wait_ready(&[far.as_fd()], now), [Ready::Data]);
        drop(near);
        assert_eq!(wait_ready(&[far.as_fd()], None), [Ready::HungUp]);
    }

    #[test]
    fn short_timeouts_are_rounded_up() {
        assert_eq!(
            poll_timeout(Some(Duration::from_micros(1))),
            PollTimeout::from(1u8)
        );
        assert_eq!(poll_timeout(Some(Duration::ZERO)), PollTimeout::ZERO);
        assert_eq!(poll_timeout(Some(Duration::MAX)), PollTimeout::MAX);
        assert!(poll_timeout(None).is_none());
    }
}
