//! The part of the client that takes measurements: it sends pings and floods, and counts what is
//! delivered.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use corosync_client::client::cpg::Sender;
use nix::poll::PollTimeout;

use super::header::{HEADER_LEN, Header};
use super::writes::Writes;
use super::{RETRY_MS, SEND, try_send};
use crate::ring::protocol::{Event, nanos};
use crate::wait::machine_clock;

/// What the client is currently sending.
pub(super) enum Work {
    Ping(Pings),
    Flood(Flood),
    Write(Writes),
}

impl Work {
    /// Time until the next step.
    pub(super) fn timeout(&self) -> PollTimeout {
        match self {
            Self::Ping(Pings { sent: Some(_), .. }) => PollTimeout::NONE,
            Self::Ping(pings) => {
                let rest = pings.due.saturating_sub(machine_clock());
                PollTimeout::try_from(rest).unwrap_or(PollTimeout::MAX)
            }
            Self::Flood(flood) if flood.is_blocked => PollTimeout::from(RETRY_MS),
            Self::Flood(_) => PollTimeout::ZERO,
            Self::Write(writes) => writes.timeout(),
        }
    }

    /// Sends what is due. Returns the result once the work is done.
    pub(super) fn step(&mut self, sender: &mut Sender) -> Result<Option<Event>> {
        match self {
            Self::Ping(pings) => pings.step(sender),
            Self::Flood(flood) => flood.step(sender),
            Self::Write(writes) => writes.step(sender),
        }
    }

    /// Records the delivery of a message of this client.
    pub(super) fn note(&mut self, header: &Header, now: u64) {
        match self {
            Self::Ping(pings) => pings.note(header, now),
            Self::Flood(_) => {}
            Self::Write(writes) => writes.note(header),
        }
    }
}

/// Messages that are sent one at a time, each after the previous one was delivered.
pub(super) struct Pings {
    run: u32,
    count: u64,
    pause: Duration,
    message: Vec<u8>,
    /// When the next one is sent.
    due: Duration,
    /// When the one in flight was sent.
    sent: Option<u64>,
    delays: Vec<u64>,
}

impl Pings {
    pub(super) fn new(run: u32, count: u64, size: usize, pause: Duration) -> Self {
        Self {
            run,
            count,
            pause,
            message: vec![0xa5; size.max(HEADER_LEN)],
            due: machine_clock() + pause,
            sent: None,
            delays: Vec::new(),
        }
    }

    /// The time for which the daemon accepts no message counts as a part of the delay.
    fn step(&mut self, sender: &mut Sender) -> Result<Option<Event>> {
        let (run, seq, now) = (self.run, self.delays.len() as u64, machine_clock());
        if seq == self.count {
            let delays = std::mem::take(&mut self.delays);
            return Ok(Some(Event::Pinged { run, delays }));
        }
        if self.sent.is_none() && now >= self.due {
            let header = Header {
                timed: true,
                run,
                seq,
                sent: nanos(now),
            };
            header.write(&mut self.message)?;
            while !try_send(sender, &self.message)? {
                thread::yield_now();
            }
            self.sent = Some(header.sent);
        }
        Ok(None)
    }

    fn note(&mut self, header: &Header, now: u64) {
        if (header.run, header.seq) == (self.run, self.delays.len() as u64)
            && let Some(sent) = self.sent.take()
        {
            self.delays.push(now.saturating_sub(sent));
            self.due = machine_clock() + self.pause;
        }
    }
}

/// Messages that are sent as fast as flow control allows.
pub(super) struct Flood {
    /// The header of the next message.
    next: Header,
    message: Vec<u8>,
    ends_at: Duration,
    is_blocked: bool,
}

impl Flood {
    pub(super) fn new(run: u32, size: usize, ends_at: Duration) -> Self {
        Self {
            next: Header {
                run,
                ..Header::default()
            },
            message: vec![0xa5; size.max(HEADER_LEN)],
            ends_at,
            is_blocked: false,
        }
    }

    fn step(&mut self, sender: &mut Sender) -> Result<Option<Event>> {
        if machine_clock() >= self.ends_at {
            let (run, count) = (self.next.run, self.next.seq);
            return Ok(Some(Event::Flooded { run, count }));
        }
        for _ in 0..SEND {
            self.next.write(&mut self.message)?;
            self.is_blocked = !try_send(sender, &self.message)?;
            if self.is_blocked {
                break;
            }
            self.next.seq += 1;
        }
        Ok(None)
    }
}

/// The messages of the latest run.
#[derive(Default)]
pub(super) struct Count {
    run: u32,
    delivered: u64,
    expected: Option<u64>,
    by_sender: BTreeMap<u32, u64>,
    digest: u64,
    last: u64,
    delays: Vec<u64>,
}

impl Count {
    fn begin(&mut self, run: u32) {
        if run > self.run {
            *self = Self {
                run,
                ..Self::default()
            };
        }
    }

    /// Counts a message and checks that the messages of each sender arrive in order.
    pub(super) fn add(&mut self, node: u32, header: &Header, now: u64) -> Result<()> {
        self.begin(header.run);
        ensure!(
            header.run == self.run,
            "a message of run {} was delivered in run {}",
            header.run,
            self.run
        );
        let next = self.by_sender.entry(node).or_default();
        ensure!(
            header.seq == *next,
            "message {} of node {node} was delivered instead of {next}",
            header.seq
        );
        *next += 1;
        self.delivered += 1;
        self.last = now;
        let mark = u64::from(node) << 48 ^ header.seq;
        self.digest = (self.digest ^ mark).wrapping_mul(0x0100_0000_01b3);
        if header.timed {
            self.delays.push(now.saturating_sub(header.sent));
        }
        Ok(())
    }

    pub(super) fn expect(&mut self, run: u32, total: u64) {
        self.begin(run);
        self.expected = Some(total);
    }

    /// Returns the result, once, when all expected messages have been delivered.
    pub(super) fn take_complete(&mut self) -> Option<Event> {
        self.expected.take_if(|total| self.delivered >= *total)?;
        Some(Event::Complete {
            run: self.run,
            at: self.last,
            digest: self.digest,
            delays: std::mem::take(&mut self.delays),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header_of(run: u32, seq: u64) -> Header {
        Header {
            timed: true,
            run,
            seq,
            sent: 10,
        }
    }

    #[test]
    fn lost_and_doubled_messages_are_found() {
        let mut count = Count::default();
        count.add(1, &header_of(1, 0), 20).unwrap();
        assert!(count.add(1, &header_of(1, 2), 20).is_err());
        assert!(count.add(1, &header_of(1, 0), 20).is_err());
        count.add(2, &header_of(1, 0), 25).unwrap();
        assert_eq!((count.delivered, count.last), (2, 25));
        assert_eq!(count.delays, [10, 15]);
        count.add(1, &header_of(2, 0), 20).unwrap();
        assert_eq!(count.delivered, 1);
    }

    #[test]
    fn digests_depend_on_order() {
        let digest = |order: [u32; 2]| {
            let mut count = Count::default();
            for node in order {
                count.add(node, &header_of(1, 0), 20).unwrap();
            }
            count.digest
        };
        assert_ne!(digest([1, 2]), digest([2, 1]));
    }
}
