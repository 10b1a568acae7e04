//! Messages that a client sends at a fixed interval, each after the previous one was delivered,
//! like a program that writes files.

use std::time::Duration;

use anyhow::Result;
use corosync_client::client::cpg::Sender;
use nix::poll::PollTimeout;

use super::header::{HEADER_LEN, Header};
use super::{RETRY_MS, try_send};
use crate::ring::protocol::{Event, nanos};
use crate::wait::machine_clock;

/// Run number of these messages. Nodes that leave and rejoin miss some of them, so they are not
/// counted.
pub(super) const RUN: u32 = 0;
/// How long to wait for the last message after the end.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a series of writes.
pub(super) struct Writes {
    sizes: Vec<usize>,
    every: Duration,
    ends_at: Duration,
    /// Due time of the next message, or of the one in flight.
    due: Duration,
    /// Sequence number of the message in flight.
    in_flight: Option<u64>,
    delays: Vec<u64>,
}

impl Writes {
    pub(super) fn new(sizes: Vec<usize>, every: Duration, ends_at: Duration) -> Self {
        Self {
            sizes,
            every,
            ends_at,
            due: machine_clock(),
            in_flight: None,
            delays: Vec::new(),
        }
    }

    pub(super) fn timeout(&self) -> PollTimeout {
        let now = machine_clock();
        let at = match self.in_flight {
            Some(_) => self.ends_at + DELIVERY_TIMEOUT,
            None if self.due <= now => return PollTimeout::from(RETRY_MS),
            None => self.due,
        };
        let left = at.saturating_sub(now) + Duration::from_millis(1);
        PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)
    }

    /// Sends the next message when it is due. Returns the result once the series is over.
    pub(super) fn step(&mut self, sender: &mut Sender) -> Result<Option<Event>> {
        let now = machine_clock();
        let is_over = self.in_flight.is_none() && now >= self.ends_at;
        if is_over || now >= self.ends_at + DELIVERY_TIMEOUT {
            return Ok(Some(Event::Wrote {
                delays: std::mem::take(&mut self.delays),
                hangs: !is_over,
            }));
        }
        if self.in_flight.is_none() && now >= self.due {
            let seq = u64::try_from(self.delays.len())?;
            let size = self.sizes[self.delays.len() % self.sizes.len()].max(HEADER_LEN);
            let mut message = vec![0xa5; size];
            let header = Header {
                timed: false,
                run: RUN,
                seq,
                sent: nanos(self.due),
            };
            header.write(&mut message)?;
            self.in_flight = try_send(sender, &message)?.then_some(seq);
        }
        Ok(None)
    }

    /// Records the delivery of a message of this client.
    pub(super) fn note(&mut self, header: &Header) {
        if (header.run, Some(header.seq), header.sent) == (RUN, self.in_flight, nanos(self.due)) {
            let now = machine_clock();
            self.delays.push(nanos(now.saturating_sub(self.due)));
            self.due = now.max(self.due + self.every);
            self.in_flight = None;
        }
    }
}
