//! Reads the messaging daemon's [`Tally`].
//!
//! A daemon that starts must know whether quorum was lost while none was running, and Corosync keeps no account of that.
//! But each new ring and each change of a vote, a QDevice's too, takes a message of votequorum, and those are counted.

use std::os::fd::{AsFd, BorrowedFd};
use std::thread::{Builder, JoinHandle};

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

/// A connection that tracks the counters, and the thread that reads them. Corosync holds requests while it forms a ring,
/// which can take 30 s with a QDevice, and the cluster thread must not wait for that.
pub(super) struct Counters {
    tracking: Map,
    reading: Option<JoinHandle<Result<Option<Tally>, Error>>>,
    /// Whether something has changed since the last reading began.
    is_outdated: bool,
}

impl Counters {
    /// Also returns the tally in the ring with this sequence number; `None` if the daemon lacks a part of it.
    pub(super) fn open(ring: u64) -> Result<(Self, Option<Tally>), Error> {
        let mut tracking = Map::configuration(RESPONSE_TIMEOUT)?;
        for key in COUNTERS {
            tracking.track(key, false)?;
        }
        if tracking.number(MARK)?.is_none()
            && let Ok(mark) = getrandom::u32()
            && let Err(error) = tracking.set_number(MARK, mark)
        {
            tracing::debug!("cannot set '{MARK}' in corosync: {error}");
        }
        let tally = ask(&mut tracking, ring)?;
        let counters = Self {
            tracking,
            reading: None,
            is_outdated: false,
        };
        Ok((counters, tally))
    }

    /// Asks for a new tally, and discards the one that is being read.
    pub(super) fn outdate(&mut self) {
        self.is_outdated = true;
    }

    /// Whether [`Self::take`] has to be called again soon.
    pub(super) fn is_due(&self) -> bool {
        self.is_outdated || self.reading.is_some()
    }

    /// Returns a new tally once it has been read, unless it is outdated. Never waits. A failed reading is repeated.
    pub(super) fn take(&mut self, ring: u64) -> Option<Tally> {
        // The caller's poll shows a lost connection.
        self.is_outdated |= self.tracking.take_changes().unwrap_or(true);
        if let Some(reading) = self.reading.take_if(|it| it.is_finished()) {
            match reading.join() {
                Ok(Ok(tally)) if !self.is_outdated => return tally,
                _ => self.is_outdated = true,
            }
        }
        if self.is_outdated && self.reading.is_none() {
            let read = move || ask(&mut Map::configuration(RESPONSE_TIMEOUT)?, ring);
            self.reading = Builder::new().name("tally".into()).spawn(read).ok();
            self.is_outdated = self.reading.is_none();
        }
        None
    }
}

fn ask(map: &mut Map, ring: u64) -> Result<Option<Tally>, Error> {
    let (nodes, votes) = (map.number(COUNTERS[0])?, map.number(COUNTERS[1])?);
    let tally = |((nodes, votes), daemon): ((u64, u64), u64)| Tally {
        daemon,
        ring,
        messages: nodes.wrapping_add(votes),
    };
    Ok(nodes.zip(votes).zip(map.number(MARK)?).map(tally))
}

impl AsFd for Counters {
    /// Readable when they may have changed.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.tracking.as_fd()
    }
}
