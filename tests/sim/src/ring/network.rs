//! The simulated network: the links between the hosts, and the datagrams in flight.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    fmt,
    net::SocketAddr,
};

use bytes::Bytes;

use super::{
    cluster::place,
    options::{Narrow, NetworkConditions, Side},
};
use rng::Rng;

/// Maximum number of datagrams kept for replay.
const CAPTURED_MAX: usize = 600;
/// Size of the Ethernet, IP and UDP headers of a datagram.
const HEADS: u64 = 42;

/// A datagram.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) from: SocketAddr,
    /// Destination host and socket; for a multicast datagram, those of one receiver.
    pub(super) to: SocketAddr,
    pub(super) to_all: bool,
    pub(super) datagram: Bytes,
}

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Happening {
    /// A datagram arrives.
    Arrival(Packet),
    /// A datagram reaches the limited switch port of a host.
    Port(Packet),
    /// A host learns that no process listens where it sent this datagram.
    Refusal(Packet),
    /// A timer of a node expires.
    Wake(u32),
    /// A process of a node acts.
    Operation(u32, u32),
    /// The replica on a node runs.
    Replica(u32),
    /// A fault is injected.
    Fault,
    /// A fault ends.
    Repair(super::faults::Repair),
}

#[derive(Debug)]
struct Planned {
    at: u64,
    /// Whether it comes after the other events of the same moment.
    is_last: bool,
    number: u64,
    happening: Happening,
}

impl Ord for Planned {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.is_last, other.number).cmp(&(self.at, self.is_last, self.number))
    }
}

impl PartialOrd for Planned {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Planned {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Planned {}

/// The scheduled events, in order.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// Whether timers expire only after the datagrams of the same moment have arrived. Such
    /// ties are common if all datagrams take the same time.
    pub(super) timers_last: bool,
    heap: BinaryHeap<Planned>,
    number: u64,
}

impl Agenda {
    pub(super) fn plan(&mut self, at: u64, happening: Happening) {
        self.number += 1;
        let number = self.number;
        self.heap.push(Planned {
            at,
            is_last: self.timers_last && matches!(happening, Happening::Wake(_)),
            number,
            happening,
        });
    }

    /// Returns the next event if it is due by `end`.
    pub(super) fn next(&mut self, end: u64) -> Option<(u64, Happening)> {
        if self.heap.peek()?.at > end {
            return None;
        }
        self.heap.pop().map(|next| (next.at, next.happening))
    }

    pub(super) fn len(&self) -> usize {
        self.heap.len()
    }
}

/// A path: sender, receiver and link.
pub(super) type Way = (u32, u32, u8);

/// May change a datagram that is sent, and returns whether it passes.
pub(super) struct Filter(pub(super) Box<dyn FnMut(&mut Packet) -> bool>);

impl fmt::Debug for Filter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Filter")
    }
}

/// The links between the hosts, with their faults and queues.
#[derive(Debug, Default)]
pub(super) struct Network {
    pub(super) conditions: NetworkConditions,
    /// If set, each datagram takes exactly this many nanoseconds, so none overtakes another.
    pub(super) latency: Option<u64>,
    /// The MTU of the hosts' interfaces, if it limits anything.
    pub(super) mtu: Option<u16>,
    pub(super) filter: Option<Filter>,
    narrow: Option<Narrow>,
    /// When the queue of each limited link is empty, in nanoseconds.
    empty_at: BTreeMap<u8, u64>,
    /// Paths on which all datagrams are dropped.
    pub(super) cut: BTreeSet<Way>,
    /// Paths that drop large datagrams, with the size of the largest that passes.
    pub(super) holes: BTreeMap<Way, usize>,
    captured: Vec<Packet>,
    sent: u64,
}

impl Network {
    pub(super) fn new(conditions: NetworkConditions, narrow: Option<Narrow>) -> Self {
        Self {
            conditions,
            mtu: Some(1500),
            narrow,
            ..Self::default()
        }
    }

    /// Sends a datagram from a host. Returns the time at which it has left.
    ///
    /// # Errors
    /// If the queue is full; the value says whether the host gets an error.
    pub(super) fn leave(&mut self, now: u64, from: SocketAddr, len: usize) -> Result<u64, bool> {
        let (id, link) = place(from.ip());
        match self.narrow.filter(|narrow| narrow.node == id) {
            Some(narrow) if narrow.side != Side::Port => self
                .queue(now, &narrow, link, len)
                .ok_or(narrow.side == Side::Interface),
            _ => Ok(now),
        }
    }

    /// Queues a datagram on a limited link. Returns the time at which it has passed, or `None` if
    /// the queue is full.
    fn queue(&mut self, now: u64, narrow: &Narrow, link: u8, len: usize) -> Option<u64> {
        let time = |bytes: u64| bytes * 8_000_000 / narrow.kbit.max(1);
        let bytes = HEADS + u64::try_from(len).unwrap_or(u64::MAX / 16);
        let empty_at = self.empty_at.entry(link).or_default();
        let passed = now.max(*empty_at) + time(bytes);
        if passed - now > time(narrow.queue) {
            return None;
        }
        *empty_at = passed;
        Some(passed)
    }

    /// Queues a datagram at the switch port, or drops it if the queue is full.
    pub(super) fn enter(&mut self, now: u64, packet: Packet, agenda: &mut Agenda) {
        let (_, link) = place(packet.to.ip());
        if let Some(narrow) = self.narrow
            && let Some(passed) = self.queue(now, &narrow, link, packet.datagram.len())
        {
            agenda.plan(passed, Happening::Arrival(packet));
        }
    }

    /// Schedules the arrival of a datagram, subject to loss, delay, duplication and replay.
    pub(super) fn send(
        &mut self,
        now: u64,
        mut packet: Packet,
        rng: &mut Rng,
        agenda: &mut Agenda,
    ) {
        if self.filter.as_mut().is_some_and(|it| !it.0(&mut packet)) {
            return;
        }
        self.sent += 1;
        let conditions = self.conditions;
        if rng.chance(conditions.replay)
            && let Some(old) = self.old(rng)
        {
            agenda.plan(now + 1000 * rng.below(2000), Happening::Arrival(old));
        }
        self.capture(&packet, rng);
        let (to, _) = place(packet.to.ip());
        let has_port = |narrow: &Narrow| narrow.side == Side::Port && narrow.node == to;
        let is_narrow = self.narrow.as_ref().is_some_and(has_port);
        let copies = 1 + u64::from(rng.chance(conditions.duplicate));
        for _ in 0..copies {
            if rng.chance(conditions.loss) {
                continue;
            }
            let mut delay = 10 + rng.below(conditions.delay_us);
            if rng.chance(conditions.slow) {
                delay *= 1 + rng.below(100);
            }
            let packet = packet.clone();
            let next = if is_narrow {
                Happening::Port(packet)
            } else {
                Happening::Arrival(packet)
            };
            agenda.plan(now + self.latency.unwrap_or(delay * 1000), next);
        }
    }

    /// Keeps the datagram for replay: always at first, later only a sample.
    fn capture(&mut self, packet: &Packet, rng: &mut Rng) {
        if self.captured.len() < CAPTURED_MAX {
            self.captured.push(packet.clone());
        } else if self.sent.is_multiple_of(17) {
            let at = rng.index(CAPTURED_MAX);
            self.captured[at] = packet.clone();
        }
    }

    /// Returns a datagram that was sent earlier.
    pub(super) fn old(&self, rng: &mut Rng) -> Option<Packet> {
        let at = rng.index(self.captured.len());
        self.captured.get(at).cloned()
    }

    /// Returns whether the network currently lets a datagram pass.
    pub(super) fn passes(&self, packet: &Packet) -> bool {
        let ((from, link), (to, _)) = (place(packet.from.ip()), place(packet.to.ip()));
        let way = (from, to, link);
        let hole = self.holes.get(&way);
        !self.cut.contains(&way) && hole.is_none_or(|longest| packet.datagram.len() <= *longest)
    }

    /// Ends all network faults. Bandwidth limits remain: the nodes have to cope with them.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.holes.clear();
        self.conditions = NetworkConditions {
            delay_us: 200,
            ..NetworkConditions::default()
        };
    }
}
