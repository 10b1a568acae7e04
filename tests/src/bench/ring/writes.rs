//! Messages that a client sends at a fixed interval, each after the previous one was delivered,
//! like a program that writes files.

use std::time::Duration;

use anyhow::{Result, ensure};
use nix::poll::PollTimeout;

use super::agent::{RETRY_MS, nanos};
use super::client::Client;
use super::protocol::{Event, HEADER_LEN, Header};
use crate::ring::member::Sending;
use crate::wait::machine_clock;

/// Run number of these messages. Nodes that leave and rejoin miss some of them, so they are not
/// counted.
pub(super) const RUN: u32 = 0;
/// How long to wait for the last message after the end.
const PATIENCE: Duration = Duration::from_secs(30);

/// The state of a series of writes.
pub(super) struct Writes {
    sizes: Vec<usize>,
    every: Duration,
    ends_at: Duration,
    /// Due time of the next message, or of the one in flight.
    due: Duration,
    /// Sequence number of the message in flight.
    under_way: Option<u64>,
    delays: Vec<u64>,
}

impl Writes {
    pub(super) fn new(sizes: Vec<usize>, every: Duration, ends_at: Duration) -> Self {
        Self {
            sizes,
            every,
            ends_at,
            due: machine_clock(),
            under_way: None,
            delays: Vec::new(),
        }
    }

    pub(super) fn timeout(&self) -> PollTimeout {
        let now = machine_clock();
        let at = match self.under_way {
            Some(_) => self.ends_at + PATIENCE,
            None if self.due <= now => return PollTimeout::from(RETRY_MS),
            None => self.due,
        };
        let left = at.saturating_sub(now) + Duration::from_millis(1);
        PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)
    }

    /// Sends the next message when it is due. What came of all of them, when that is over.
    pub(super) fn step(&mut self, client: &mut Client) -> Result<Option<Event>> {
        let now = machine_clock();
        let is_over = self.under_way.is_none() && now >= self.ends_at;
        if is_over || now >= self.ends_at + PATIENCE {
            return Ok(Some(Event::Wrote {
                delays: std::mem::take(&mut self.delays),
                hangs: !is_over,
            }));
        }
        if self.under_way.is_none() && now >= self.due {
            let seq = u64::try_from(self.delays.len())?;
            let size = self.sizes[self.delays.len() % self.sizes.len()].max(HEADER_LEN);
            let mut message = vec![0xa5; size];
            let header = Header {
                timed: false,
                run: RUN,
                size: u32::try_from(size)?,
                seq,
                sent: nanos(self.due),
            };
            header.write(&mut message);
            let sending = client.send(&message)?;
            ensure!(sending != Sending::Gone, "the daemon is gone");
            self.under_way = (sending == Sending::Sent).then_some(seq);
        }
        Ok(None)
    }

    /// Records the delivery of a message of this client.
    pub(super) fn note(&mut self, header: &Header) {
        if self.under_way == Some(header.seq) && header.sent == nanos(self.due) {
            let now = machine_clock();
            self.delays.push(nanos(now.saturating_sub(self.due)));
            self.due = now.max(self.due + self.every);
            self.under_way = None;
        }
    }
}
