//! The part of the client that sends random messages, each of which is reported.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::Result;
use corosync_client::client::cpg::Sender;
use nix::poll::PollTimeout;

use crate::ring::protocol::Fingerprint;
use crate::rng::Rng;
use crate::wait::now;

/// Minimum length of a load message: long enough that no two are equal.
const LOAD_SHORTEST: usize = 16;
/// Polling interval while messages are queued.
const RETRY_MS: u16 = 5;

/// The messages that are to be sent.
pub(super) struct Traffic {
    /// Sizes of single messages, which precede those of the load.
    pub(super) queue: VecDeque<usize>,
    pub(super) load: Option<Load>,
    random: Rng,
}

/// Messages of random sizes, with a pause after each.
pub(super) struct Load {
    pub(super) longest: usize,
    pub(super) pause: Duration,
    pub(super) next: Instant,
}

impl Traffic {
    /// The messages differ between the clients of different hosts.
    pub(super) fn new(id: usize) -> Self {
        Self {
            queue: VecDeque::new(),
            load: None,
            random: Rng::new((id as u64) << 32 | u64::from(std::process::id())),
        }
    }

    /// Time until the next message is due.
    pub(super) fn timeout(&self) -> PollTimeout {
        if !self.queue.is_empty() {
            return PollTimeout::from(RETRY_MS);
        }
        self.load.as_ref().map_or(PollTimeout::NONE, |load| {
            let rest = load.next.saturating_duration_since(now());
            PollTimeout::try_from(rest).unwrap_or(PollTimeout::MAX)
        })
    }

    /// Sends the next message, if one is due and the daemon accepts it.
    pub(super) fn send(&mut self, sender: &mut Sender) -> Result<Option<Fingerprint>> {
        let len = match (self.queue.front(), &self.load) {
            (Some(len), _) => *len,
            (None, Some(load)) if load.next <= now() => {
                // Each power of two is equally likely.
                let class = self.random.between(0, load.longest.max(1).ilog2().into());
                (1 + self.random.index(load.longest.min(2 << class))).max(LOAD_SHORTEST)
            }
            (None, _) => return Ok(None),
        };
        let mut message = vec![0; len];
        self.random.fill(&mut message);
        match sender.mcast(&message) {
            // If the daemon is gone, that is detected when events are taken.
            Err(error) if error.is_busy() || error.is_gone() => return Ok(None),
            result => result?,
        }
        if self.queue.pop_front().is_none()
            && let Some(load) = &mut self.load
        {
            load.next = now() + load.pause;
        }
        Ok(Some(Fingerprint::of(&message)))
    }
}
