//! Watching the hosts that the ring waits for.
//!
//! The ping interval and timeout grow with the token timeout, and that with the number of nodes. A
//! watched host is pinged often, so the ring knows after a fixed time whether it answers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::host::Host;
use super::link::Link;
use super::{Knet, LinkDownReason};
use crate::wire::NodeId;

/// What the links to a host show together.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contact {
    /// Start of the period in which pings have had no answer on any link.
    pub(crate) unanswered_since: Option<Instant>,
    /// The same, but only if the host is watched and has missed several on each link.
    pub(crate) silent_since: Option<Instant>,
    /// When the host first reported a closed port, since its last pong.
    pub(crate) refused_at: Option<Instant>,
    /// When its last authentic datagram arrived.
    pub(crate) heard_at: Option<Instant>,
    /// Whether this host has failed to send on each link since its last pong.
    pub(crate) is_blocked: bool,
    /// Whether all links are down.
    pub(crate) is_down: bool,
    /// The usual round-trip time of the slowest link.
    pub(crate) latency: Duration,
}

impl Host {
    fn contact(&self) -> Contact {
        let links = || self.links.values();
        let on_all = |since: fn(&Link) -> Option<Instant>| {
            let latest =
                links().try_fold(None, |latest, link| Some(latest.max(Some(since(link)?))));
            latest.flatten()
        };
        let latencies = links().filter_map(|link| link.latency().or(link.latencies.shortest));
        Contact {
            unanswered_since: on_all(Link::unanswered_since),
            silent_since: on_all(Link::silent_since),
            refused_at: links().filter_map(|link| link.refused_at).min(),
            heard_at: self.heard_at,
            is_blocked: links().all(|link| link.is_blocked),
            is_down: !links().any(Link::is_up),
            latency: latencies.max().unwrap_or_default(),
        }
    }
}

impl Knet {
    /// What the links to a host show; nothing for an unknown one.
    pub(crate) fn contact(&self, host: NodeId) -> Contact {
        self.hosts.get(&host).map(Host::contact).unwrap_or_default()
    }

    /// Expects frequent pings of this host only, and pings it when one is missing.
    pub(crate) fn expect_pings(&mut self, now: Instant, watcher: Option<NodeId>) {
        for (node, host) in &mut self.hosts {
            let links = host.links.values_mut();
            links.for_each(|link| link.expect_pings(now, watcher == Some(*node)));
        }
        self.refresh(now);
    }

    /// Watches exactly these hosts.
    pub(crate) fn watch(&mut self, now: Instant, awaited: &BTreeSet<NodeId>) {
        for (node, host) in &mut self.hosts {
            let is_awaited = awaited.contains(node);
            let links = host.links.values_mut();
            links.for_each(|link| link.watch(is_awaited));
        }
        self.run_links(now);
    }

    /// Drops the datagrams of a host until this time or until it restarts, so that the links go down on
    /// both sides.
    pub(crate) fn ignore(&mut self, now: Instant, node: NodeId, until: Instant) {
        if let Some(host) = self.hosts.get_mut(&node) {
            host.ignored_until = Some(until);
            self.abandon(now, &BTreeSet::from([node]));
        }
    }

    /// The ring has given these hosts up. Takes their links down, so that their return is noticed.
    pub(crate) fn abandon(&mut self, now: Instant, lost: &BTreeSet<NodeId>) {
        for (node, host) in &mut self.hosts {
            if !lost.contains(node) {
                continue;
            }
            let links = host.links.iter_mut();
            let were_up = links.filter_map(|(path, link)| link.take_down(now).then_some(*path));
            for path in Vec::from_iter(were_up) {
                let event = host.went_down(*node, path, LinkDownReason::NoPong);
                self.events.extend(event);
            }
        }
        self.refresh(now);
    }
}
