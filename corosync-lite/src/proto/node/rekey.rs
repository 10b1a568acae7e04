//! Key changes: connects the transport, which knows what the hosts do, with the ring and its votes,
//! and holds messages back while a changed configuration is being read.
//!
//! Messages that follow the reload message are meant for the new configuration. Corosync applies
//! it before it processes anything else and passes the token on with it active; two rotations later
//! it no longer understands an old key. So this node waits until its own configuration is read,
//! usually for a millisecond. Pings are answered in the meantime, or links would go down. The wait is
//! limited because reading may involve name lookups.
//!
//! Invariant: the wait is bounded in time and memory.
//!
//! A Corosync node that loads the key too late requests a message five visits later, when the old key is gone. So a
//! node that sees another one use the new key first retransmits recent messages with the old one, and passes the token
//! on before it switches. Incoming messages wait for the configuration for up to 500 ms, and no longer once there are
//! 4096 of them or 4 MiB.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::transport::TransportCore;
use super::{Node, log_text, settings};
use crate::proto::knet::{Event, KeyStep, Ring};
use crate::wire::NodeId;
use crate::wire::srp::is_orf_token;

/// Maximum wait.
const TIMEOUT_MAX: Duration = Duration::from_millis(500);
/// Maximum number of messages deferred.
const COUNT_MAX: usize = 4096;
/// Maximum total size.
const BYTES_MAX: usize = 4 << 20;

/// Received messages that wait until a changed configuration has been read.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// When the wait ends at the latest; `None` if messages need not wait.
    until: Option<Instant>,
    messages: VecDeque<Event>,
    bytes: usize,
}

impl Deferred {
    /// When to call [`Deferred::handle_timeout`].
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.until
    }

    /// Ends the wait if its time is up.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.until = self.until.filter(|until| *until > now);
    }

    /// Ends the wait.
    pub(super) fn release(&mut self) {
        self.until = None;
    }

    /// The next event that need not wait.
    pub(super) fn next(&mut self, transport: &mut TransportCore) -> Option<Event> {
        while self.until.is_some() {
            let event = transport.poll_event()?;
            let Event::Deliver { payload, .. } = &event else {
                return Some(event);
            };
            self.bytes += payload.len();
            self.messages.push_back(event);
            if self.messages.len() >= COUNT_MAX || self.bytes >= BYTES_MAX {
                self.release();
            }
        }
        // What the new keys have decrypted may belong before a token.
        let is_token = |event: &Event| matches!(event, Event::Deliver { payload, .. } if is_orf_token(payload));
        if self.messages.front().is_none_or(is_token) && transport.has_events() {
            return transport.poll_event();
        }
        let event = self.messages.pop_front();
        if let Some(Event::Deliver { payload, .. }) = &event {
            self.bytes -= payload.len();
        }
        event
    }
}

impl Node {
    /// Starts to hold messages, for less than the time that others wait for a token.
    pub(super) fn defer_messages(&mut self, now: Instant) {
        let timeout = settings::ring(&self.config).token / 2;
        let until = now + timeout.min(TIMEOUT_MAX);
        self.deferred.until.get_or_insert(until);
    }

    /// Takes the steps of a key change that are due.
    pub(super) fn change_keys(&mut self, now: Instant) {
        let knet = self.transport.knet_mut();
        let Some(knet) = knet.filter(|knet| knet.is_changing_keys()) else {
            return;
        };
        let nodes = self.config.nodes.iter();
        let ring = Ring {
            members: &self.members,
            votes: &nodes.map(|node| (NodeId(node.id), node.votes)).collect(),
        };
        let steps: Vec<_> = std::iter::from_fn(|| knet.change_keys(now, &ring)).collect();
        for step in &steps {
            self.report_keys(step);
        }
    }

    /// Uses the new keys if a member has been seen to use them.
    pub(super) fn follow_keys(&mut self, now: Instant) {
        let knet = self.transport.knet_mut();
        if let Some(step) = knet.and_then(|knet| knet.follow_keys(now)) {
            self.report_keys(&step);
        }
    }

    fn report_keys(&mut self, step: &KeyStep) {
        if matches!(step, KeyStep::Used { .. }) {
            self.cfg.keys_used();
        }
        self.log_line(log_text::of_keys(step));
    }
}
