//! Pacing of the node's outgoing datagrams.
//!
//! The ring sets how many bytes of messages may leave before the token returns. The token,
//! membership messages and pings never wait for them. Datagrams for which the system has no room
//! are kept and retried after a pause, as it does not report when there is room again.
//!
//! Invariant: on a network with enough capacity nothing waits here, and datagrams leave in the
//! transport's order.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::surface::{Purpose, SocketId, Transmit};
use crate::wire::NodeId;

/// Pause before rejected datagrams are retried: the first one, and the maximum.
const PAUSE_MIN: Duration = Duration::from_micros(250);
const PAUSE_MAX: Duration = Duration::from_millis(4);
/// Messages are retried for this long; the rest then leaves when the token returns. The interface's
/// queue must not stay full, as the token has to pass through it.
const RETRY_TIMEOUT: Duration = Duration::from_millis(25);
/// Maximum number of waiting priority datagrams. There are usually few; beyond this, the oldest are
/// outdated.
const FIRST_MAX: usize = 1024;
/// For this long after the last rejection, datagrams are passed to the system one at a time,
/// because it may silently drop some of a batch.
const CAUTION: Duration = Duration::from_secs(10);
/// Estimated transport overhead of a message, in addition to an eighth of its size.
const HEADS_MIN: usize = 256;

/// The datagrams that wait to leave.
#[derive(Debug, Default)]
pub(super) struct Egress {
    /// Priority datagrams for which the system had no room.
    first: VecDeque<Transmit>,
    messages: VecDeque<Transmit>,
    /// Total size of the waiting messages.
    waiting: usize,
    /// Bytes of messages that may leave until the token returns; `None` for no limit.
    quota: Option<usize>,
    /// Sockets without room.
    shut: BTreeMap<SocketId, Shut>,
    /// First rejection since the token was here, and last rejection of all.
    refused_since: Option<Instant>,
    refused_at: Option<Instant>,
}

/// A socket without room.
#[derive(Debug)]
struct Shut {
    /// Do not retry before this time; `None` while a retry is in progress.
    until: Option<Instant>,
    pause: Duration,
}

impl Egress {
    /// The token is here. Until it returns, the ring's `window` may leave in this many copies. The ring
    /// admits whole frames, which can be longer; here they are held back datagram by datagram.
    pub(super) fn begin_visit(&mut self, window: Option<usize>, copies: usize) {
        self.quota = window.map(|bytes| (bytes + bytes / 8 + HEADS_MIN) * copies);
        self.refused_since = None;
    }

    fn is_shut(&self, socket: SocketId) -> bool {
        let shut = self.shut.get(&socket);
        shut.is_some_and(|shut| shut.until.is_some())
    }

    /// Bytes of waiting messages.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Whether the system recently rejected a datagram.
    pub(super) fn was_refused(&self, now: Instant) -> bool {
        let is_late = |at| now.saturating_duration_since(at) < CAUTION;
        self.refused_at.is_some_and(is_late)
    }

    /// The next datagram to send: one that has waited, or a new one from the transport.
    pub(super) fn poll(
        &mut self,
        mut transport: impl FnMut() -> Option<Transmit>,
    ) -> Option<Transmit> {
        loop {
            let held = self.next_first().or_else(|| self.next_message());
            let next = held.or_else(&mut transport)?;
            let is_message = next.purpose == Purpose::Message;
            let len = next.datagram.len();
            if is_message && (self.quota == Some(0) || self.is_shut(next.socket)) {
                self.waiting += len;
                self.messages.push_back(next);
            } else if self.is_shut(next.socket) {
                self.first.push_back(next);
            } else {
                if is_message {
                    self.quota = self.quota.map(|quota| quota.saturating_sub(len));
                }
                return Some(next);
            }
        }
    }

    fn next_first(&mut self) -> Option<Transmit> {
        if self.first.is_empty() {
            return None;
        }
        let at = self.first.iter().position(|it| !self.is_shut(it.socket))?;
        self.first.remove(at)
    }

    fn next_message(&mut self) -> Option<Transmit> {
        let next = self.messages.front()?;
        if self.quota == Some(0) || self.is_shut(next.socket) {
            return None;
        }
        let next = self.messages.pop_front()?;
        self.waiting -= next.datagram.len();
        Some(next)
    }

    /// Takes back datagrams for which a socket has no room.
    pub(super) fn take_back(&mut self, now: Instant, refused: Vec<Transmit>) {
        let Some(socket) = refused.first().map(|first| first.socket) else {
            return;
        };
        self.refused_at = Some(now);
        let since = *self.refused_since.get_or_insert(now);
        let is_late = now.saturating_duration_since(since) >= RETRY_TIMEOUT;
        for transmit in refused.into_iter().rev() {
            if transmit.purpose == Purpose::Message {
                let len = transmit.datagram.len();
                self.waiting += len;
                self.quota = self.quota.map(|quota| quota + len);
                self.messages.push_front(transmit);
            } else {
                self.first.push_front(transmit);
            }
        }
        if is_late {
            self.quota = Some(0);
        }
        let surplus = self.first.len().saturating_sub(FIRST_MAX);
        self.first.drain(..surplus);
        let before = self.shut.get(&socket).map(|shut| shut.pause * 2);
        let pause = before.unwrap_or_default().clamp(PAUSE_MIN, PAUSE_MAX);
        let until = Some(now + pause);
        self.shut.insert(socket, Shut { until, pause });
    }

    /// Handles expired timers.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        // A retry that was not rejected has succeeded.
        self.shut.retain(|_, shut| shut.until.is_some());
        for shut in self.shut.values_mut() {
            shut.until = shut.until.filter(|until| *until > now);
        }
    }

    /// When to call [`Egress::handle_timeout`].
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.shut.values().filter_map(|shut| shut.until).min()
    }

    /// A link went down. Datagrams waiting for it would block the others.
    pub(super) fn forget_link(&mut self, node: NodeId, link: u8) {
        let stays = |it: &Transmit| {
            it.node != node || !matches!(it.socket, SocketId::Link(number, _) if number == link)
        };
        self.first.retain(stays);
        self.messages.retain(stays);
        self.waiting = self.messages.iter().map(|it| it.datagram.len()).sum();
    }

    /// The ring is abandoned: members exchange missing messages when they form the next one.
    pub(super) fn forget_messages(&mut self) {
        self.messages.clear();
        self.waiting = 0;
        self.quota = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn datagram(purpose: Purpose, len: usize) -> Transmit {
        Transmit {
            socket: SocketId::Plain,
            to: ([10, 0, 0, 2], 5405).into(),
            node: NodeId(2),
            purpose,
            datagram: vec![0; len].into(),
        }
    }

    /// The lengths of the datagrams that leave when the transport has these.
    fn leaving(egress: &mut Egress, new: Vec<Transmit>) -> Vec<usize> {
        let mut new = new.into_iter();
        let sent = std::iter::from_fn(|| egress.poll(|| new.next()));
        sent.map(|it| it.datagram.len()).collect()
    }

    #[test]
    fn messages_beyond_the_window_wait_for_the_next_visit_and_the_token_does_not() {
        let mut egress = Egress::default();
        egress.begin_visit(Some(800), 2);
        let mut new =
            Vec::from([1201, 1202, 1203, 1204].map(|len| datagram(Purpose::Message, len)));
        new.push(datagram(Purpose::Data, 70));
        assert_eq!(leaving(&mut egress, new), [1201, 1202, 70]);
        assert_eq!(egress.waiting(), 1203 + 1204);
        egress.begin_visit(None, 2);
        assert_eq!(leaving(&mut egress, Vec::new()), [1203, 1204]);
        assert_eq!(egress.waiting(), 0);
    }

    #[test]
    fn refused_datagrams_leave_after_a_pause_with_the_token_first() {
        let (mut egress, now) = (Egress::default(), crate::clock::now());
        let refused = vec![
            datagram(Purpose::Message, 1000),
            datagram(Purpose::Data, 70),
        ];
        egress.take_back(now, refused);
        assert!(leaving(&mut egress, vec![datagram(Purpose::Message, 900)]).is_empty());
        assert_eq!(egress.poll_timeout(), Some(now + PAUSE_MIN));
        egress.handle_timeout(now + PAUSE_MIN);
        assert_eq!(leaving(&mut egress, Vec::new()), [70, 1000, 900]);
        assert!(egress.was_refused(now) && !egress.was_refused(now + CAUTION));
    }
}
