//! The client on a host: a member of the group there that carries out the controller's orders and
//! reports everything delivered.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::protocol::{Event, Fingerprint, Order};
use crate::ring::member::{self, Member, Sending};
use crate::wait::now;

/// Maximum number of events processed before orders and sending get their turn.
const TAKE: usize = 64;
/// Maximum number of messages sent before events get their turn.
const SEND: usize = 16;
/// Polling interval: the daemon does not report when it is ready or accepts messages again.
const RETRY_MS: u16 = 5;
/// Minimum length of a load message: long enough that no two are equal.
const LOAD_SHORTEST: usize = 16;

/// Runs a client until the controller closes the connection.
///
/// # Errors
/// If the controller is unreachable. Other errors are reported to it.
pub fn run(id: usize, controller: &Path) -> Result<()> {
    let mut client = Client::new(id, member::connect(controller)?)?;
    let Err(error) = client.serve() else {
        return Ok(());
    };
    let text = format!("{error:#}");
    client.tell(&Event::Failed { text })?;
    client.told.flush()?;
    Err(error)
}

struct Client {
    orders: BufReader<UnixStream>,
    told: BufWriter<UnixStream>,
    member: Option<Member<Event>>,
    wants_to_be_member: bool,
    /// Sizes of messages to be sent.
    queue: VecDeque<usize>,
    load: Option<Load>,
    random: Random,
}

struct Load {
    longest: usize,
    pause: Duration,
    next: Instant,
}

/// Random numbers that differ between clients and messages (splitmix64).
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn message(&mut self, len: usize) -> Vec<u8> {
        let words = len.div_ceil(8);
        let mut bytes = Vec::with_capacity(words * 8);
        for _ in 0..words {
            bytes.extend_from_slice(&self.next().to_le_bytes());
        }
        bytes.truncate(len);
        bytes
    }

    /// A length up to `longest`; each power of two is equally likely.
    fn length(&mut self, longest: usize) -> usize {
        let bits = longest.max(1).ilog2();
        let class = u32::try_from(self.next() % u64::from(bits + 1)).unwrap_or(0);
        let limit = u64::try_from(longest.min(2 << class)).unwrap_or(u64::MAX);
        usize::try_from(self.next() % limit.max(1)).unwrap_or(0) + 1
    }
}

impl Client {
    fn new(id: usize, stream: UnixStream) -> Result<Self> {
        let mut client = Self {
            orders: BufReader::new(stream.try_clone()?),
            told: BufWriter::new(stream),
            member: None,
            wants_to_be_member: false,
            queue: VecDeque::new(),
            load: None,
            random: Random(u64::try_from(id)? << 32 | u64::from(std::process::id())),
        };
        client.tell(&Event::Hello { id })?;
        Ok(client)
    }

    fn tell(&mut self, event: &Event) -> Result<()> {
        serde_json::to_writer(&mut self.told, event)?;
        Ok(self.told.write_all(b"\n")?)
    }

    fn serve(&mut self) -> Result<()> {
        loop {
            self.told.flush()?;
            if self.wants_to_be_member && self.member.is_none() {
                self.member = Member::join()?;
                if self.member.is_some() {
                    self.tell(&Event::Joined)?;
                }
            }
            let is_order = self.wait()?;
            if is_order && !self.take_orders()? {
                return Ok(());
            }
            self.take_deliveries()?;
            self.send()?;
        }
    }

    /// Waits for events; returns whether there is an order.
    fn wait(&self) -> Result<bool> {
        let mut fds = vec![PollFd::new(
            self.orders.get_ref().as_fd(),
            PollFlags::POLLIN,
        )];
        if let Some(member) = &self.member {
            fds.push(PollFd::new(member.fd(), PollFlags::POLLIN));
        }
        match poll(&mut fds, self.timeout()) {
            Ok(_) | Err(Errno::EINTR) => Ok(fds[0].any().unwrap_or(true)),
            Err(error) => Err(error.into()),
        }
    }

    fn timeout(&self) -> PollTimeout {
        if self.member.is_none() && !self.wants_to_be_member {
            return PollTimeout::NONE;
        }
        if self.member.is_none() || !self.queue.is_empty() {
            return PollTimeout::from(RETRY_MS);
        }
        match &self.load {
            None => PollTimeout::NONE,
            Some(load) => {
                let rest = load.next.saturating_duration_since(now());
                PollTimeout::try_from(rest).unwrap_or(PollTimeout::MAX)
            }
        }
    }

    /// Carries out all pending orders; returns whether the controller is still connected.
    fn take_orders(&mut self) -> Result<bool> {
        loop {
            let mut line = String::new();
            if self.orders.read_line(&mut line)? == 0 {
                return Ok(false);
            }
            self.obey(serde_json::from_str(&line)?)?;
            if self.orders.buffer().is_empty() {
                return Ok(true);
            }
        }
    }

    fn obey(&mut self, order: Order) -> Result<()> {
        match order {
            Order::Join => self.wants_to_be_member = true,
            Order::Leave => {
                self.wants_to_be_member = false;
                if let Some(member) = self.member.take() {
                    member.leave();
                    self.tell(&Event::Ended)?;
                }
            }
            Order::Send { sizes } => self.queue.extend(sizes),
            Order::Load { longest, pause_us } => {
                self.load = Some(Load {
                    longest,
                    pause: Duration::from_micros(pause_us),
                    next: now(),
                });
            }
            Order::Quiet => self.load = None,
        }
        Ok(())
    }

    fn take_deliveries(&mut self) -> Result<()> {
        let Some(member) = &mut self.member else {
            return Ok(());
        };
        let mut events = Vec::new();
        let is_connected = member.take(TAKE, &mut events)?;
        for event in &events {
            self.tell(event)?;
        }
        if !is_connected {
            self.member = None;
            self.queue.clear();
            self.tell(&Event::Ended)?;
        }
        Ok(())
    }

    fn send(&mut self) -> Result<()> {
        for _ in 0..SEND {
            let len = match (self.queue.front(), &self.load) {
                (Some(len), _) => *len,
                (None, Some(load)) if load.next <= now() => {
                    let longest = load.longest;
                    self.random.length(longest).max(LOAD_SHORTEST)
                }
                (None, _) => break,
            };
            let Some(member) = &mut self.member else {
                break;
            };
            let message = self.random.message(len);
            // If the daemon is gone, that is detected when events are taken.
            if member.send(&message)? != Sending::Sent {
                break;
            }
            if self.queue.pop_front().is_none()
                && let Some(load) = &mut self.load
            {
                load.next = now() + load.pause;
            }
            self.tell(&Event::Sent(Fingerprint::of(&message)))?;
        }
        Ok(())
    }
}
