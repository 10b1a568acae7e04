//! Datagrams that this node cannot use: it says why, and keeps away from nodes whose messages it cannot
//! read.
//!
//! A node that understands the token but not the messages stalls the ring, as all members wait for it.
//! So it ignores the sender altogether for a while, pings included. To both sides that looks like a cut
//! cable, and the majority goes on.
//!
//! Invariants: memory and log lines are bounded, whatever arrives. A member is not ignored while the
//! ring makes progress.
//!
//! A sender is ignored after three unreadable messages and a second without progress. It is tried again when it
//! restarts, or after a minute, doubling up to an hour.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::Node;
use super::log::Level;
use crate::proto::knet::{Discard, Knet};
use crate::wire::NodeId;

/// So many datagrams show that a fault persists, if the gaps between them are shorter than this.
const STREAK: u32 = 3;
const GAP_MAX: Duration = Duration::from_secs(60);
/// How long messages must have been unreadable before their sender is ignored.
const IGNORE_AFTER: Duration = Duration::from_secs(1);
/// How long it is ignored the first time. Each further time is twice as long.
const IGNORE_FIRST: Duration = Duration::from_secs(60);
const IGNORE_MAX: Duration = Duration::from_secs(3600);
/// Drops from a listed address are reported after this time: some are normal during a reload.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// An address is reported at most this often, and at most so many unlisted ones are remembered.
const REPORT_EVERY: Duration = Duration::from_secs(600);
const STRANGERS_MAX: usize = 16;

/// A series of bad datagrams.
#[derive(Clone, Copy, Debug)]
struct Streak {
    first: Instant,
    last: Instant,
    count: u32,
}

/// Adds a datagram to the series of its source. Returns whether that has lasted for `time`.
fn persists<K: Ord>(
    all: &mut BTreeMap<K, Streak>,
    source: K,
    now: Instant,
    time: Duration,
) -> bool {
    let new = Streak {
        first: now,
        last: now,
        count: 0,
    };
    let streak = all.entry(source).or_insert(new);
    if now.saturating_duration_since(streak.last) > GAP_MAX {
        *streak = new;
    }
    streak.last = now;
    streak.count = streak.count.saturating_add(1);
    streak.count >= STREAK && now.saturating_duration_since(streak.first) >= time
}

/// What has been dropped lately.
#[derive(Debug, Default)]
pub(super) struct Unreadable {
    /// Authentic messages that could not be read.
    messages: BTreeMap<NodeId, Streak>,
    /// How long each node was ignored the last time.
    ignored: BTreeMap<NodeId, Duration>,
    /// Datagrams that the transport has dropped.
    datagrams: BTreeMap<NodeId, Streak>,
    /// When nodes and unlisted addresses were reported.
    reported: BTreeMap<NodeId, Instant>,
    strangers: BTreeMap<IpAddr, Instant>,
}

impl Unreadable {
    /// A node has restarted, possibly with other settings.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.messages.remove(&node);
        self.ignored.remove(&node);
    }

    /// This node has closed its path to this address of a node. The node does so a moment later, and pings until then.
    pub(super) fn excuse(&mut self, now: Instant, node: NodeId, address: IpAddr) {
        self.datagrams.remove(&node);
        self.strangers.insert(address, now);
    }
}

impl Node {
    /// The transport has dropped a datagram.
    pub(super) fn note_dropped(&mut self, now: Instant, from: IpAddr, reason: Discard) {
        let why = match reason {
            Discard::UnknownSource => return self.note_stranger(now, from),
            Discard::Compressed => "they cannot be decompressed",
            Discard::Unauthentic => "it has another key, cipher or hash",
            Discard::Malformed => "it has another cipher or another version of the protocol",
            Discard::Own | Discard::UnknownHost | Discard::UnknownLink | Discard::WrongSource => {
                "its node list differs from this one"
            }
            _ => return,
        };
        let Some(node) = self.node_with(from) else {
            return;
        };
        if reason == Discard::Compressed {
            return self.note_unreadable(now, node, why);
        }
        let Unreadable {
            datagrams,
            reported,
            ..
        } = &mut self.unreadable;
        let is_due = reported
            .get(&node)
            .is_none_or(|at| now >= *at + REPORT_EVERY);
        if persists(datagrams, node, now, REPORT_AFTER) && is_due {
            reported.insert(node, now);
            let mut text = format!("dropping datagrams of node {node} from {from}: {why}");
            let is_garbled = matches!(reason, Discard::Unauthentic | Discard::Malformed);
            if is_garbled && let Some(hazard) = self.config.encryption_hazards().first() {
                let advice = hazard.advice();
                text = format!("{text}. A possible cause in corosync.conf: {hazard}; {advice}");
            }
            self.log_line((Level::Warn, text));
        }
    }

    /// The node that is still reached at this address, or is listed with it.
    pub(super) fn node_with(&self, address: IpAddr) -> Option<NodeId> {
        let mut nodes = self.config.nodes.iter();
        let found = nodes.find(|node| node.addresses.values().any(|it| *it == address));
        let mut paths = self.transport.knet().into_iter().flat_map(Knet::paths);
        let reached = paths.find(|(_, path)| path.remote.ip() == address);
        reached
            .map(|(node, _)| node)
            .or(found.map(|node| NodeId(node.id)))
    }

    fn note_stranger(&mut self, now: Instant, from: IpAddr) {
        let strangers = &mut self.unreadable.strangers;
        strangers.retain(|_, at| now < *at + REPORT_EVERY);
        if strangers.len() >= STRANGERS_MAX || strangers.contains_key(&from) {
            return;
        }
        strangers.insert(from, now);
        // This node receives its own broadcasts.
        if self.node_with(from).is_none() {
            let text =
                format!("dropping datagrams from {from}: the address is not in the node list");
            self.log_line((Level::Warn, text));
        }
    }

    /// An authentic message of a node cannot be read.
    pub(super) fn note_unreadable(&mut self, now: Instant, node: NodeId, why: &str) {
        let Unreadable {
            messages, ignored, ..
        } = &mut self.unreadable;
        // Plain UDP does not tell the sender.
        if node == NodeId::NONE || !persists(messages, node, now, IGNORE_AFTER) {
            return;
        }
        messages.remove(&node);
        let time = ignored.get(&node).map_or(IGNORE_FIRST, |last| *last * 2);
        let time = time.min(IGNORE_MAX);
        ignored.insert(node, time);
        if let Some(knet) = self.transport.knet_mut() {
            knet.ignore(now, node, now + time);
        }
        let text = format!(
            "cannot read the messages of node {node}: {why}. Ignoring it for {} s, or until \
             it restarts",
            time.as_secs()
        );
        self.log_line((Level::Error, text));
    }

    /// The token was here. If nothing is missing, the ring does not need what could not be read.
    pub(super) fn note_progress(&mut self) {
        if self.sync.is_done() && !self.srp.lacks_messages() {
            let messages = &mut self.unreadable.messages;
            messages.retain(|node, _| !self.members.contains(node));
        }
    }
}
