//! The paths on which this member reaches the others with direct notes.
//!
//! In each session, every member announces its endpoints and a key in the ring. It then pings each of the others on one
//! path after another, until it gets an answer. A member sends its notes on the path on which it was last pinged. So
//! when a link fails, only the writer has to search for a new path.
//!
//! A member listens on ports 5404 and 5412 of each link, because each of Proxmox VE's two firewalls
//! lets only one of them through. Notes go to the address at which Corosync reaches a node, since a
//! node behind 1:1 NAT knows only its private address.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;

use crate::{
    numbers::SessionId,
    timing::{PING_PAUSE_MAX, ROUND_TRIP_MAX, UNREACHABLE},
    wire::{
        MemberId,
        direct::{Contact, DirectNote, Endpoint, Envelope, Key, Path},
    },
};

/// After this many pings on each path, the pause between pings doubles with each round.
const ROUNDS: u32 = 3;

/// More members than Corosync has room for.
const MEMBERS_MAX: usize = 512;

/// A direct note, ready to be sent.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Datagram {
    /// The socket to send it from.
    pub from: Endpoint,
    /// The node of the other member.
    pub node: u32,
    /// The endpoint that it has announced. Behind NAT, only its port is valid here.
    pub to: SocketAddr,
    /// The authenticated note.
    pub bytes: Bytes,
}

/// Why direct notes cannot reach a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// It has none of this member's ports.
    PortsTaken,
    /// It answers on no path.
    Silent,
}

/// The pings to a member that has yet to answer.
#[derive(Clone, Copy, Debug)]
struct Search {
    since: Instant,
    pings: u32,
    next: Instant,
}

impl Search {
    fn new(now: Instant) -> Self {
        Self {
            since: now,
            pings: 0,
            next: now,
        }
    }
}

#[derive(Clone, Debug)]
struct Peer {
    key: Key,
    /// The paths that both members have, the preferred one first: the own end, and the other.
    paths: Vec<(Endpoint, SocketAddr)>,
    /// The position of the path on which notes are sent.
    in_use: usize,
    /// By position, when each path was last pinged.
    pinged: BTreeMap<usize, Instant>,
    round_trip: Duration,
}

/// For each member that has answered: the own end of the path, the other end, and the round trip.
pub(super) type Found = BTreeMap<MemberId, ((Endpoint, SocketAddr), Duration)>;

#[derive(Clone, Debug)]
pub(super) struct Paths {
    /// The paths of an earlier session, which need no search.
    found: Found,
    session: SessionId,
    own: MemberId,
    contact: Contact,
    key: Key,
    peers: BTreeMap<MemberId, Peer>,
    searches: BTreeMap<MemberId, Search>,
    /// The members whose pong on the path in use has yet to be timed.
    pongs: Vec<MemberId>,
    /// The longest round trip to another member.
    round_trip: Duration,
    /// Pings that have overtaken the contact of their sender.
    unanswered: BTreeMap<MemberId, Path>,
    outbox: VecDeque<Datagram>,
}

impl Paths {
    /// `contact`: this member's, for that session.
    pub(super) fn new(session: SessionId, own: MemberId, contact: Contact, found: Found) -> Self {
        Self {
            found,
            session,
            own,
            key: Key::new(&contact.secret),
            contact,
            peers: BTreeMap::new(),
            searches: BTreeMap::new(),
            pongs: Vec::new(),
            round_trip: Duration::ZERO,
            unanswered: BTreeMap::new(),
            outbox: VecDeque::new(),
        }
    }

    pub(super) fn into_found(self) -> Found {
        let answered = self
            .peers
            .into_iter()
            .filter(|(member, _)| !self.searches.contains_key(member));
        let path =
            |(member, it): (_, Peer)| Some((member, (*it.paths.get(it.in_use)?, it.round_trip)));
        answered.filter_map(path).collect()
    }

    pub(super) fn contact(&self) -> &Contact {
        &self.contact
    }

    pub(super) fn poll(&mut self) -> Option<Datagram> {
        self.outbox.pop_front()
    }

    /// Another member has announced its endpoints.
    pub(super) fn add(&mut self, now: Instant, member: MemberId, contact: &Contact) {
        let path = |own: &Endpoint| {
            let theirs = contact.endpoints.iter().find(|it| it.path() == own.path());
            Some((*own, theirs?.address))
        };
        let mut peer = Peer {
            key: Key::new(&contact.secret),
            paths: self.contact.endpoints.iter().filter_map(path).collect(),
            in_use: 0,
            pinged: BTreeMap::new(),
            round_trip: Duration::ZERO,
        };
        if let Some((path, round_trip)) = self.found.remove(&member)
            && let Some(at) = peer.paths.iter().position(|it| *it == path)
        {
            (peer.in_use, peer.round_trip) = (at, round_trip);
            self.round_trip = self.round_trip.max(round_trip);
        } else {
            self.searches.insert(member, Search::new(now));
        }
        self.peers.insert(member, peer);
        if let Some(path) = self.unanswered.remove(&member) {
            self.answer(member, path);
        }
    }

    /// Whether all of so many other members have answered.
    pub(super) fn reaches_all(&self, others: usize) -> bool {
        self.peers.len() == others && self.searches.is_empty()
    }

    pub(super) fn obstacle(&self, now: Instant, member: MemberId) -> Option<Obstacle> {
        if self.peers.get(&member)?.paths.is_empty() {
            return Some(Obstacle::PortsTaken);
        }
        (now >= self.searches.get(&member)?.since + UNREACHABLE).then_some(Obstacle::Silent)
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.round_trip
    }

    /// Times the pongs that have just arrived. Pings end with the first pong, so the last pong answers the last ping.
    pub(super) fn time_pongs(&mut self, now: Instant) {
        for member in self.pongs.drain(..) {
            if let Some(peer) = self.peers.get_mut(&member)
                && let Some(pinged) = peer.pinged.get(&peer.in_use)
                && now <= *pinged + ROUND_TRIP_MAX
            {
                peer.round_trip = now.saturating_duration_since(*pinged);
                let round_trips = self.peers.values().map(|peer| peer.round_trip);
                self.round_trip = round_trips.max().unwrap_or_default();
            }
        }
    }

    /// A path may have failed.
    pub(super) fn search_again(&mut self, now: Instant) {
        for member in self.peers.keys() {
            self.searches.entry(*member).or_insert(Search::new(now));
        }
    }

    pub(super) fn next_ping(&self) -> Option<Instant> {
        let has_path = |member| {
            self.peers
                .get(member)
                .is_some_and(|it| !it.paths.is_empty())
        };
        let searches = self.searches.iter().filter(|(member, _)| has_path(member));
        searches.map(|(_, search)| search.next).min()
    }

    /// Sends the pings that are due. `timeout`: how long an answer may take.
    pub(super) fn ping(&mut self, now: Instant, timeout: Duration) {
        let mut due = Vec::new();
        for (member, Search { pings, next, .. }) in &mut self.searches {
            if *next <= now
                && let Some(peer) = self.peers.get_mut(member)
                && let Ok(count @ 1..) = u32::try_from(peer.paths.len())
            {
                let doublings = (*pings / count).saturating_sub(ROUNDS).min(8);
                let at = (*pings % count) as usize;
                due.push((*member, at));
                peer.pinged.insert(at, now);
                *next = now + PING_PAUSE_MAX.min(timeout * (1 << doublings));
                *pings = pings.wrapping_add(1);
            }
        }
        for (member, at) in due {
            self.send_on(member, at, DirectNote::Ping);
        }
    }

    /// Pings a member on the path in use.
    pub(super) fn ping_again(&mut self, now: Instant, member: MemberId) {
        if let Some(peer) = self.peers.get_mut(&member) {
            let at = peer.in_use;
            peer.pinged.insert(at, now);
            self.send_on(member, at, DirectNote::Ping);
        }
    }

    pub(super) fn send(&mut self, to: MemberId, note: DirectNote) {
        if let Some(peer) = self.peers.get(&to) {
            self.send_on(to, peer.in_use, |_| note);
        }
    }

    fn send_on(&mut self, to: MemberId, at: usize, note: impl FnOnce(Path) -> DirectNote) {
        let peer = self.peers.get(&to);
        let Some((peer, (own, address))) = peer.and_then(|it| Some((it, it.paths.get(at)?))) else {
            return;
        };
        let envelope = Envelope {
            session: self.session,
            from: self.own,
            to,
            note: note(own.path()),
        };
        self.outbox.push_back(Datagram {
            from: *own,
            node: to.node,
            to: *address,
            bytes: envelope.seal(&peer.key),
        });
    }

    /// Returns the note in a datagram, if it is from another member of this session. Answers pings.
    pub(super) fn receive(&mut self, datagram: &[u8]) -> Option<(MemberId, DirectNote)> {
        let Envelope { from, note, .. } = Envelope::open(datagram, &self.key)
            .filter(|it| (it.session, it.to) == (self.session, self.own))?;
        match (note, self.peers.get_mut(&from)) {
            (DirectNote::Ping(path), Some(_)) => {
                self.answer(from, path);
                return Some((from, note));
            }
            (DirectNote::Ping(path), None) if self.unanswered.len() < MEMBERS_MAX => {
                self.unanswered.insert(from, path);
            }
            (DirectNote::Pong(path), Some(peer)) => {
                let at = peer.position(path)?;
                if self.searches.remove(&from).is_some() {
                    peer.in_use = at;
                }
                self.pongs.extend((at == peer.in_use).then_some(from));
            }
            (_, Some(_)) => return Some((from, note)),
            (_, None) => {}
        }
        None
    }

    fn answer(&mut self, member: MemberId, path: Path) {
        if let Some(peer) = self.peers.get_mut(&member)
            && let Some(at) = peer.position(path)
        {
            peer.in_use = at;
            self.send_on(member, at, DirectNote::Pong);
        }
    }
}

impl Peer {
    fn position(&self, path: Path) -> Option<usize> {
        self.paths.iter().position(|(own, _)| own.path() == path)
    }
}
