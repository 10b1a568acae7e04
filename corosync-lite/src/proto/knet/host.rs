//! A remote host: its links, link selection, and received data.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::Path;
use super::defrag::{Defrag, DuplicateFilter};
use super::host_keys::HostKeys;
use super::link::Link;
use crate::wire::knet::{Body, Ping};

/// How much later a ping may arrive than a message sent after it. Links take longer than this to
/// come up.
const LATE_PING: Duration = Duration::from_millis(200);

/// How links are chosen for data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkMode {
    /// The usable link with the highest priority; the lowest number wins a tie. Here and in turns, a
    /// link that loses packets is used only if there is no better one.
    Passive,
    /// All usable links. The receiver drops the copies.
    Active,
    /// The usable links in turn, one per datagram.
    RoundRobin,
}

/// A remote host.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) links: BTreeMap<Path, Link>,
    pub(super) duplicates: DuplicateFilter,
    pub(super) defrag: Defrag,
    pub(super) keys: HostKeys,
    /// Reachability last reported to the caller.
    pub(super) reachable: bool,
    /// When it became unreachable; `None` while it is reachable, or if it never was.
    pub(super) absent_since: Option<Instant>,
    /// When its last authentic datagram arrived.
    pub(super) heard_at: Option<Instant>,
    /// Until then, its datagrams are dropped.
    pub(super) ignored_until: Option<Instant>,
    turn: u8,
    /// When the first message since the host's start arrived.
    sent_since: Option<Instant>,
    /// It has restarted, and the caller does not know yet.
    is_restarted: bool,
}

impl Host {
    pub(super) fn new() -> Self {
        Self {
            links: BTreeMap::new(),
            duplicates: DuplicateFilter::new(),
            defrag: Defrag::default(),
            keys: HostKeys::default(),
            reachable: false,
            absent_since: None,
            heard_at: None,
            ignored_until: None,
            turn: 0,
            sent_since: None,
            is_restarted: false,
        }
    }

    pub(super) fn is_reachable(&self) -> bool {
        self.links.values().any(Link::is_usable)
    }

    /// Tells each link whether another one could take over.
    pub(super) fn mark_last_link(&mut self) {
        let usable = self.links.values().filter(|link| link.is_usable()).count();
        for link in self.links.values_mut() {
            link.is_last = usable == usize::from(link.is_usable());
        }
    }

    /// Takes down a link whose time is up, and returns its path. One at a time, as the last link may
    /// have longer.
    pub(super) fn expire_link(&mut self, now: Instant) -> Option<Path> {
        self.mark_last_link();
        let mut links = self.links.iter_mut();
        links.find_map(|(path, link)| link.handle_timeout(now).then_some(*path))
    }

    /// Whether the host is up but runs no daemon: no link is left, and on at least one of them the host
    /// itself reports that no process is listening.
    pub(super) fn is_gone(&self) -> bool {
        let mut links = self.links.values();
        links.all(|link| !link.is_up()) && self.links.values().any(Link::is_refused)
    }

    pub(super) fn is_ignored(&self, now: Instant) -> bool {
        self.ignored_until.is_some_and(|until| now < until)
    }

    /// Whether this is one of the host's addresses.
    pub(super) fn has_address(&self, from: IpAddr) -> bool {
        self.links.keys().any(|path| path.remote.ip() == from)
    }

    /// Counts an authentic datagram for the link on which it arrived.
    pub(super) fn count_received(
        &mut self,
        at: SocketAddr,
        from: IpAddr,
        body: &Body<'_>,
        bytes: u64,
    ) {
        let mut links = self.links.iter_mut();
        if let Some((_, link)) = links.find(|(path, _)| path.carries(at, from)) {
            let amount = link.traffic.of_body(body);
            amount.received += 1;
            amount.received_bytes += bytes;
        }
    }

    /// Handles a ping from this host. Returns `true` if this node should send one back soon.
    pub(super) fn handle_ping(&mut self, now: Instant, path: Path, ping: &Ping) -> bool {
        let has_sent = |since| now.saturating_duration_since(since) > LATE_PING;
        if ping.seq != 0 {
            self.note_sent(now);
        } else if ping.timed && self.sent_since.is_some_and(has_sent) {
            self.handle_restart();
        }
        let link = self.links.get_mut(&path);
        link.is_some_and(|link| {
            link.standing.note_ping(now, ping.time);
            link.handle_ping(now)
        })
    }

    /// Whether the host has restarted since the last call.
    pub(super) fn take_restart(&mut self) -> bool {
        std::mem::take(&mut self.is_restarted)
    }

    /// Records that the host has sent a message.
    pub(super) fn note_sent(&mut self, now: Instant) {
        self.sent_since.get_or_insert(now);
    }

    /// Only a restarted host reports that it has sent nothing after it had sent something. Its
    /// sequence numbers start over, so old fragments must not be combined with new ones, and its
    /// links must not be penalized for having gone down. It may have read other keys.
    fn handle_restart(&mut self) {
        self.keys = HostKeys::default();
        self.sent_since = None;
        self.is_restarted = true;
        self.ignored_until = None;
        self.defrag.clear();
        self.links.values_mut().for_each(Link::reset_flaps);
    }

    /// Calls `send` for each link that carries the next datagram.
    pub(super) fn choose(&mut self, mode: LinkMode, mut send: impl FnMut(Path)) {
        let may_carry =
            |(path, link): &(&Path, &Link)| link.is_usable() && !self.is_replaced(**path, link);
        let usable = || self.links.iter().filter(may_carry);
        let least = usable().map(|(_, link)| link.loss.rank()).min();
        let good = || usable().filter(|(_, link)| Some(link.loss.rank()) == least);
        match mode {
            LinkMode::Active => usable().for_each(|(path, _)| send(*path)),
            LinkMode::Passive => {
                // `max_by_key` returns the last of equal elements, so iterate in reverse.
                let best = good().rev().max_by_key(|(_, link)| link.config.priority);
                if let Some((path, _)) = best {
                    send(*path);
                }
            }
            LinkMode::RoundRobin => {
                let next = good().find(|(path, _)| path.link >= self.turn);
                if let Some((&path, _)) = next.or_else(|| good().next()) {
                    send(path);
                    self.turn = path.link + 1;
                }
            }
        }
    }
}
