//! Sends the node's datagrams.
//!
//! Datagrams output in one iteration are sent with one call per socket. The node is notified of
//! rejected datagrams, and gets back those for which there is no room.

use std::collections::BTreeMap;
use std::time::Instant;

use nix::errno::Errno;

use crate::net::icmp::Rejections;
use crate::net::{Failure, Outgoing, Sockets};
use crate::proto::node::{Node, SocketId, Transmit};

#[derive(Debug, Default)]
pub(super) struct Outbox {
    waiting: BTreeMap<SocketId, Vec<Transmit>>,
    rejections: Rejections,
}

impl Outbox {
    pub(super) fn push(&mut self, transmit: Transmit) {
        self.waiting
            .entry(transmit.socket)
            .or_default()
            .push(transmit);
    }

    /// Sends all datagrams. Returns whether the node was notified of errors and may have new
    /// actions.
    pub(super) fn send(&mut self, sockets: &Sockets, node: &mut Node, now: Instant) -> bool {
        let (mut told, mut is_filtered) = (false, false);
        self.rejections.sample(now);
        let alone = node.wants_each_alone(now);
        for (id, waiting) in &mut self.waiting {
            if waiting.is_empty() {
                continue;
            }
            let datagrams: Vec<_> = waiting
                .iter()
                .map(|transmit| Outgoing {
                    to: transmit.to,
                    bytes: &transmit.datagram,
                })
                .collect();
            let mut failures = Vec::new();
            let done = sockets.send(*id, &datagrams, alone, &mut failures);
            for failure in &failures {
                told = true;
                is_filtered |= failure.error == Errno::EPERM;
                let sent = failure.index.and_then(|index| waiting.get(index));
                match sent {
                    Some(sent) => node.handle_send_failure(now, sent, failure.failure),
                    None => node.handle_network_error(now, *id, failure.to, failure.failure),
                }
            }
            if done < waiting.len() {
                node.handle_no_room(now, waiting.split_off(done));
            }
            waiting.clear();
        }
        if is_filtered && self.rejections.are_recent() {
            node.handle_rejecting_firewall(now);
        }
        told
    }

    /// Notifies the node of errors for datagrams sent earlier.
    pub(super) fn notify(
        &self,
        node: &mut Node,
        id: SocketId,
        failures: &mut Vec<Failure>,
        now: Instant,
    ) {
        for failure in failures.drain(..) {
            node.handle_network_error(now, id, failure.to, failure.failure);
        }
    }
}
