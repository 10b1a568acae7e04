//! The multi-link transport, without I/O.
//!
//! [`Knet`] carries the ring's messages to other nodes over up to eight links each. It encrypts
//! them, splits them to fit the path MTU, selects links, monitors the links and discovers their
//! MTU; on the receiving side it authenticates, decrypts, filters and reassembles datagrams. The
//! caller owns the sockets, the clock and the randomness: it calls a `handle_*` method or
//! [`Knet::send`], then drains [`Knet::poll_transmit`] and [`Knet::poll_event`], and calls
//! [`Knet::handle_timeout`] when [`Knet::poll_timeout`] says so.
//!
//! Delivery is neither reliable nor ordered, and unreachable hosts get nothing.
//!
//! Invariants: a datagram is parsed only after it has been authenticated; one host can make this
//! node use only a fixed amount of memory (see `defrag.rs`); an accepted datagram is not accepted
//! again while it is remembered.

#![warn(clippy::indexing_slicing)]

mod compression;
mod config;
mod defrag;
mod handover;
mod host;
mod host_keys;
mod keys;
mod link;
mod loss;
mod outbox;
mod pmtud;
mod receive;
mod reconfigure;
pub mod seal;
mod send;
mod standing;
mod stats;
pub mod suite;
mod surface;
#[cfg(test)]
mod tests;
mod undecrypted;
mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use bytes::Bytes;

pub(crate) use config::MAX_LINKS;
pub use config::{Addresses, Config, ConfigError, Path};
pub(crate) use defrag::MAX_MESSAGE_LEN;
pub use host::LinkMode;
pub(crate) use keys::KeyStep;
pub use keys::Ring;
pub use link::{LinkConfig, LinkDownReason};
pub use outbox::Transmit;
pub use stats::{Amount, Discard, Drops, Latencies, LinkStatus, Purpose, Stats, Traffic};
pub use surface::{Event, SendError, SendFailure, Target};
pub(crate) use watch::Contact;

use crate::wire::NodeId;
use config::{check_link, wire_id};
use host::Host;
use keys::KeyChange;
use link::Link;
use outbox::{Destination, Outbox, overhead};
use seal::Seal;
use undecrypted::Undecrypted;

/// A timeout handled this late means that the process was not running.
const PAUSE: Duration = Duration::from_millis(200);
/// Fits the smallest path MTU with the largest crypto overhead.
const FALLBACK_DATA_ROOM: usize = 400;

/// The transport.
#[derive(Debug)]
pub struct Knet {
    local: NodeId,
    link_mode: LinkMode,
    link_configs: BTreeMap<u8, LinkConfig>,
    pmtud_interval: Duration,
    fixed_mtu: Option<u16>,
    hosts: BTreeMap<NodeId, Host>,
    /// Addresses of all hosts.
    sources: BTreeSet<IpAddr>,
    outbox: Outbox,
    events: VecDeque<Event>,
    stats: Stats,
    /// The machine's monotonic time at `epoch`, used only in pings.
    clock: Duration,
    epoch: Instant,
    data_room: usize,
    deadline: Option<Instant>,
    opened: Vec<u8>,
    undecrypted: Undecrypted,
    key_change: Option<KeyChange>,
}

impl Knet {
    /// Creates the transport with all links down.
    ///
    /// `seed` provides the randomness for salts and must be unpredictable to others. `clock` is the
    /// machine's monotonic time, which must not repeat after a restart of the program.
    ///
    /// # Errors
    /// If node IDs, link numbers or timers are invalid.
    pub fn new(
        config: Config,
        seed: [u8; 32],
        clock: Duration,
        now: Instant,
    ) -> Result<Self, ConfigError> {
        for (number, link) in &config.links {
            check_link(*number, link)?;
        }
        let seal = Seal::new(config.suite, seed);
        let mut knet = Self {
            local: config.local,
            link_mode: config.link_mode,
            link_configs: config.links,
            pmtud_interval: config.pmtud_interval,
            fixed_mtu: config.fixed_mtu,
            hosts: BTreeMap::new(),
            sources: BTreeSet::new(),
            outbox: Outbox::new(wire_id(config.local)?, seal),
            events: VecDeque::new(),
            stats: Stats::default(),
            clock,
            epoch: now,
            data_room: FALLBACK_DATA_ROOM,
            deadline: Some(now),
            opened: Vec::new(),
            undecrypted: Undecrypted::default(),
            key_change: None,
        };
        knet.set_addresses(now, &config.own, &config.hosts)?;
        Ok(knet)
    }

    /// Handles a datagram that the socket with the address `at` has received from `from`.
    ///
    /// # Errors
    /// The reason why it was dropped. It has already been counted; the caller need not act.
    pub fn handle_datagram(
        &mut self,
        now: Instant,
        at: SocketAddr,
        from: IpAddr,
        datagram: &[u8],
    ) -> Result<(), Discard> {
        self.stats.received += 1;
        let from = from.to_canonical();
        let mut opened = std::mem::take(&mut self.opened);
        let result = self.open_datagram(now, at, from, datagram, &mut opened);
        self.opened = opened;
        // The old suite may authenticate a datagram of the next one, but not decrypt it.
        if matches!(result, Err(Discard::Unauthentic | Discard::Malformed)) {
            self.undecrypted.keep(now, (at, from), datagram);
        }
        if let Err(reason) = result {
            self.stats.drops.count(reason);
        }
        result
    }

    /// Handles expired timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        let Some(deadline) = self.deadline.filter(|deadline| *deadline <= now) else {
            return;
        };
        let late = now.saturating_duration_since(deadline);
        if late >= PAUSE {
            // The process was not running, so missing pongs say nothing about the links.
            let links = self.hosts.values_mut().flat_map(|it| it.links.values_mut());
            links.for_each(|link| link.extend_deadline(late));
        }
        self.run_links(now);
    }

    /// Handles the kernel's rejection of a datagram.
    pub fn handle_send_failure(&mut self, now: Instant, sent: &Transmit, failure: SendFailure) {
        self.stats.send_failures += 1;
        let Some(host) = self.hosts.get_mut(&sent.host) else {
            return;
        };
        let expects_socket = host.expects_socket(sent.path);
        let Some(link) = host.links.get_mut(&sent.path) else {
            return;
        };
        link.traffic.of_purpose(sent.purpose).refused += 1;
        match failure {
            SendFailure::Other => {
                link.is_blocked = true;
                // Only pings tell whether that lasts, and whether the other links work.
                host.links.values_mut().for_each(Link::hurry);
            }
            SendFailure::TooLarge { mtu } => {
                let probe = match sent.purpose {
                    Purpose::Probe(size) => Some(size),
                    _ => None,
                };
                link.pmtud.handle_too_large(now, probe, mtu);
            }
            SendFailure::Reported => link.suspect(now),
            SendFailure::Refused if !expects_socket => link.suspect(now),
            SendFailure::Refused => {
                link.refuse(now);
                // The program uses the same port on its other links.
                host.links.values_mut().for_each(Link::hurry);
            }
            SendFailure::ReportedTooLarge => link.pmtud.handle_report(now),
            SendFailure::LinkUnusable => {
                if link.take_down(now) {
                    let event = host.went_down(sent.host, sent.path, LinkDownReason::SendFailed);
                    self.events.extend(event);
                }
            }
        }
        self.run_links(now);
    }

    /// Messages were retransmitted, so large packets may no longer get through.
    pub(crate) fn handle_loss(&mut self, now: Instant) {
        let links = self.hosts.values_mut().flat_map(|it| it.links.values_mut());
        links.for_each(|link| link.pmtud.handle_report(now));
        self.refresh(now);
    }

    /// Sends a message to the reachable nodes of `target`, including this one.
    ///
    /// # Errors
    /// If the message is too large or the target is unknown. An unreachable host is not an error.
    pub fn send(&mut self, now: Instant, target: Target, payload: &Bytes) -> Result<(), SendError> {
        if payload.len() > MAX_MESSAGE_LEN {
            return Err(SendError::TooLarge { len: payload.len() });
        }
        if let Target::Node(node) = target
            && node != self.local
            && !self.hosts.contains_key(&node)
        {
            return Err(SendError::UnknownHost(node));
        }
        if target == Target::All || target == Target::Node(self.local) {
            self.events.push_back(Event::Deliver {
                from: self.local,
                payload: payload.clone(),
                is_joined: false,
            });
        }
        if target != Target::Node(self.local) {
            self.send_to_others(now, target, payload);
        }
        Ok(())
    }

    /// The next datagram to send.
    #[must_use]
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        let transmit = self.outbox.pop()?;
        let host = self.hosts.get_mut(&transmit.host);
        if let Some(link) = host.and_then(|host| host.links.get_mut(&transmit.path)) {
            let amount = link.traffic.of_purpose(transmit.purpose);
            amount.sent += 1;
            amount.sent_bytes += byte_count(&transmit.datagram);
        }
        Some(transmit)
    }

    /// Whether [`Knet::poll_event`] has something to return.
    #[must_use]
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// The next event.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// When to call [`Knet::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.deadline
    }

    /// Resets the counters.
    pub(crate) fn clear_stats(&mut self) {
        self.stats = Stats::default();
        for link in self.hosts.values_mut().flat_map(|it| it.links.values_mut()) {
            link.clear_stats();
        }
    }

    /// Counters since startup or the last reset.
    #[must_use]
    pub(crate) fn stats(&self) -> Stats {
        self.stats
    }

    /// All links to all hosts, with the addresses in use. A link that the configuration has dropped is among them
    /// while it is needed.
    pub fn links(&self) -> impl Iterator<Item = LinkStatus> + '_ {
        self.hosts.iter().flat_map(|(host, state)| {
            state.current().map(|(path, link)| LinkStatus {
                host: *host,
                link: path.link,
                local: path.local,
                remote: path.remote,
                up: link.is_up(),
                usable: link.is_usable(),
                latency: link.measured_latency(),
                mtu: link.pmtud.mtu(),
                data_room: data_room(&self.outbox.seal, *path, link),
                ups: link.ups(),
                downs: link.downs(),
                traffic: link.traffic,
                latencies: link.latencies,
                loss_percent: link.loss.percent(),
            })
        })
    }

    /// Links that have become lossy or clean since the last call, with their loss in percent.
    pub(crate) fn take_loss_changes(&mut self) -> Vec<(NodeId, u8, Option<u8>)> {
        let mut changes = Vec::new();
        for (node, host) in &mut self.hosts {
            for (path, link) in &mut host.links {
                let percent = link.loss.percent();
                if std::mem::replace(&mut link.was_lossy, percent.is_some()) != percent.is_some() {
                    changes.push((*node, path.link, percent));
                }
            }
        }
        changes
    }

    /// Number of hosts that receive a message to all others.
    #[must_use]
    pub(crate) fn reachable_hosts(&self) -> usize {
        self.hosts.values().filter(|host| host.reachable).count()
    }

    /// Whether a message to this host would be sent.
    #[must_use]
    pub fn is_reachable(&self, host: NodeId) -> bool {
        host == self.local || self.hosts.get(&host).is_some_and(|host| host.reachable)
    }

    /// Hosts that have been silent on all links for the time that takes a link down, and hosts
    /// without a daemon.
    #[must_use]
    pub(crate) fn silent(&self, now: Instant) -> BTreeSet<NodeId> {
        let is_silent =
            |host: &Host| host.is_gone() || host.links.values().all(|link| link.is_silent(now));
        let silent = self.hosts.iter().filter(|(_, host)| is_silent(host));
        silent.map(|(node, _)| *node).collect()
    }

    /// Whether a host is up but runs no daemon.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_gone(&self, host: NodeId) -> bool {
        self.hosts.get(&host).is_some_and(Host::is_gone)
    }

    /// The current payload per datagram.
    #[must_use]
    pub(crate) fn data_room(&self) -> usize {
        self.data_room
    }

    /// Handles due timers of all links: down, ping and probe.
    fn run_links(&mut self, now: Instant) {
        self.announce_keys(now);
        let time = self.ping_time(now);
        for (node, host) in &mut self.hosts {
            while let Some(path) = host.expire_link(now) {
                let event = host.went_down(*node, path, LinkDownReason::NoPong);
                self.events.extend(event);
            }
            for (path, link) in &mut host.links {
                let to = Destination::new(*node, *path);
                if link.ping_due(now) {
                    self.outbox.ping(&mut self.stats, to, link, now, time, true);
                }
                let (wait, mtu) = (link.probe_wait(), link.pmtud.mtu());
                while let Some(action) = link.pmtud.handle_timeout(now, wait) {
                    if let pmtud::Action::Probe(size) = action {
                        self.outbox.probe(&mut self.stats, to, size);
                    }
                }
                if link.pmtud.mtu() < mtu {
                    self.events.push_back(Event::SmallerPackets);
                }
            }
        }
        self.refresh(now);
    }

    /// Updates everything derived from the state of the links.
    fn refresh(&mut self, now: Instant) {
        let mut room: Option<usize> = None;
        let mut deadline = self.announcement();
        let mut has_closed = false;
        for (node, host) in &mut self.hosts {
            has_closed |= host.hand_over(now, *node, &mut self.events);
            host.mark_last_link();
            let reachable = host.is_reachable();
            if reachable != host.reachable {
                host.reachable = reachable;
                host.absent_since = (!reachable).then_some(now);
                host.defrag.clear();
                self.events.push_back(if reachable {
                    Event::HostUp(*node)
                } else {
                    Event::HostDown(*node)
                });
            }
            for (path, link) in &mut host.links {
                if let Some((from, to)) = link.pmtud.take_narrowed() {
                    self.events.push_back(Event::PathNarrowed {
                        host: *node,
                        link: path.link,
                        from,
                        to,
                    });
                }
                let next = link.deadline(now);
                deadline = Some(deadline.map_or(next, |deadline| deadline.min(next)));
                if link.is_usable() {
                    let fits = data_room(&self.outbox.seal, *path, link);
                    room = Some(room.map_or(fits, |room| room.min(fits)));
                }
            }
        }
        self.data_room = room.unwrap_or(FALLBACK_DATA_ROOM).max(1);
        self.deadline = deadline;
        if has_closed {
            self.note_sources();
        }
    }
}

fn byte_count(datagram: &[u8]) -> u64 {
    u64::try_from(datagram.len()).unwrap_or(u64::MAX)
}

/// Payload per datagram on this link.
fn data_room(seal: &Seal, path: Path, link: &Link) -> usize {
    let datagram = usize::from(link.pmtud.mtu()).saturating_sub(overhead(path.remote));
    seal.data_room(datagram)
}
