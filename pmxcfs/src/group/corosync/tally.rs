//! Reads the messaging daemon's [`Tally`].
//!
//! A daemon that starts must know whether quorum was lost while none was running, and Corosync keeps no account of that.
//! But each new ring and each change of a vote, a QDevice's too, takes a message of votequorum, and those are counted.

use std::os::fd::{AsFd, BorrowedFd};

use corosync_client::client::Error;
use corosync_client::client::cmap::Map;
use pmxcfs_client::corosync::RESPONSE_TIMEOUT;
use pmxcfs_core::group::Tally;

/// The messages with the state of a node or its device, and those that set votes.
const COUNTERS: [&str; 2] = [
    "runtime.services.votequorum.0.rx",
    "runtime.services.votequorum.1.rx",
];

/// A random number that lasts as long as the messaging daemon. After a power cut, all else can repeat.
const MARK: &str = "pmxcfs.daemon_mark";

/// A connection that tracks the counters.
pub(super) struct Counters(Map);

impl Counters {
    pub(super) fn open() -> Result<Self, Error> {
        let mut map = Map::configuration(RESPONSE_TIMEOUT)?;
        for key in COUNTERS {
            map.track(key, false)?;
        }
        if map.number(MARK)?.is_none()
            && let Ok(mark) = getrandom::u32()
            && let Err(error) = map.set_number(MARK, mark)
        {
            tracing::debug!("cannot set '{MARK}' in corosync: {error}");
        }
        Ok(Self(map))
    }

    /// The tally in the ring with this sequence number; `None` if the daemon lacks a part of it.
    pub(super) fn read(&mut self, ring: u64) -> Result<Option<Tally>, Error> {
        self.0.take_changes()?;
        let (nodes, votes) = (self.0.number(COUNTERS[0])?, self.0.number(COUNTERS[1])?);
        let tally = |((nodes, votes), daemon): ((u64, u64), u64)| Tally {
            daemon,
            ring,
            messages: nodes.wrapping_add(votes),
        };
        Ok(nodes.zip(votes).zip(self.0.number(MARK)?).map(tally))
    }
}

impl AsFd for Counters {
    /// Readable when they may have changed.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
