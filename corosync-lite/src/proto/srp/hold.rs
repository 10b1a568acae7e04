//! Holding the token while no node needs it: each rotation costs every node a wake-up, and competes
//! with the work that a writer waits for.
//!
//! Corosync's rule: after `seqno_unchanged_const` rotations without a message the representative
//! holds the token, and from then on members ask for it when they have something to send. Where all
//! members ask for it at any time, two nodes hold it sooner, as soon as every member has received
//! every message:
//!
//! 1. the node that has just sent, for a moment, because it will probably send again;
//! 2. then the representative.
//!
//! Members announce that they ask in the messages of the ring ([`ASKS`]), and the last announcement
//! of each counts. So a ring with a node that does not ask keeps to Corosync's rule. That is also the
//! case on a slow network, which must be measured.
//!
//! Invariants: a message leaves with a held token only on a node that has just sent, and only while
//! the token is [`FRESH`]: a node that was isolated in the meantime would deliver the message to
//! itself alone. A token goes round after it has carried messages, so a node that gets a message back
//! knows that the token has visited all members since the one before. No token is held after a member has
//! asked for it, until it has gone round.
//!
//! [`Hold`] only decides; `holding` carries that out.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::wire::srp::{NodeId, OrfToken, SeqNo};

/// An announcement in a message: the sender asks for the token whenever it has something to send.
pub(super) const ASKS: u32 = u32::from_le_bytes(*b"asks");
/// How long the node that has just sent holds the token, and how old a held token may be that
/// carries a message: longer than a program needs from one change to the next.
pub(super) const FRESH: Duration = Duration::from_millis(5);
/// Visits since the services were synchronized: after the first number, members ask for the token;
/// after the second, it is held. The members count almost alike.
const VISITS_ASKING: u32 = 10;
const VISITS_HOLDING: u32 = 30;

/// Whether this node holds the token.
#[derive(Debug, Default)]
enum Custody {
    #[default]
    Away,
    /// It may carry messages until that time.
    Held {
        token: OrfToken,
        fresh_until: Instant,
    },
    /// A message has been waiting for it; `since` is when the message arrived.
    Wanted {
        token: OrfToken,
        fresh_until: Instant,
        since: Instant,
    },
}

/// The token of a visit, before this node sends with it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrived {
    pub(super) seq: SeqNo,
    /// Whether every member has received every message.
    pub(super) is_complete: bool,
}

/// The ring at the end of a visit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ending {
    pub(super) before: Arrived,
    /// `seq` of the token that leaves.
    pub(super) seq: SeqNo,
    pub(super) members: usize,
    pub(super) is_representative: bool,
    /// The ring is operational, and its services are synchronized.
    pub(super) is_ready: bool,
    /// Corosync's rule would hold the token.
    pub(super) is_idle: bool,
    pub(super) has_sent_new: bool,
    pub(super) has_more: bool,
    /// Messages of any kind are leaving.
    pub(super) is_sending: bool,
}

/// What happens to the token at the end of a visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Pass,
    /// Hold it for [`FRESH`], as this node will probably send again.
    Linger,
    /// Hold it for the configured time.
    Park,
}

/// What the last two visits were like.
#[derive(Debug, Default)]
struct Visits {
    /// Their number since the services were synchronized.
    count: u32,
    /// `seq` of the token that left at the last one.
    seq: SeqNo,
    /// Whether this node sent new messages at the last one, and at the one before.
    has_sent: bool,
    had_sent: bool,
}

/// What a node knows about who holds the token.
#[derive(Debug, Default)]
pub(super) struct Hold {
    custody: Custody,
    /// A member may be holding the token, so it must be asked for.
    pub(super) is_likely: bool,
    /// A member has asked for the token since it was here.
    is_asked: bool,
    /// Whether each member asks for the token, and the message that says so.
    askers: BTreeMap<NodeId, (SeqNo, bool)>,
    /// Sender and number of the latest message.
    latest: Option<(NodeId, SeqNo)>,
    visits: Visits,
}

impl Hold {
    /// Notes what a member has announced in its message with this number.
    pub(super) fn note_announcement(&mut self, from: NodeId, seq: SeqNo, announced: u32) {
        let last = self.askers.get(&from);
        if last.is_none_or(|(last, _)| last.is_before(seq)) {
            self.askers.insert(from, (seq, announced == ASKS));
        }
        if self.latest.is_none_or(|(_, latest)| latest.is_before(seq)) {
            self.latest = Some((from, seq));
        }
    }

    /// Whether all members ask for the token when they need it.
    pub(super) fn all_ask(&self, members: usize) -> bool {
        let asking = self.askers.values().filter(|(_, asks)| *asks).count();
        self.visits.count >= VISITS_ASKING && asking == members
    }

    /// The sender of the latest message, and whether it has sent that since the token was here.
    pub(super) fn last_sender(&self) -> Option<(NodeId, bool)> {
        let (node, seq) = self.latest?;
        Some((node, self.visits.seq.is_before(seq)))
    }

    /// The token is about to leave this node.
    pub(super) fn decide(&mut self, visit: Ending) -> Decision {
        let all_ask = self.all_ask(visit.members);
        let is_unchanged = self.visits.seq == visit.before.seq;
        self.visits = Visits {
            count: match visit.is_ready {
                true => self.visits.count.saturating_add(1),
                false => 0,
            },
            seq: visit.seq,
            has_sent: visit.has_sent_new,
            had_sent: self.visits.has_sent,
        };
        let is_asked = std::mem::take(&mut self.is_asked);
        if visit.has_sent_new || visit.has_more {
            self.is_likely = false;
            return Decision::Pass;
        }
        if visit.is_idle && !is_asked {
            return Decision::Park;
        }
        if visit.is_sending || !all_ask {
            // The time until the token returns shows what the network carries.
            return Decision::Pass;
        }
        self.is_likely = true;
        let is_settled = !is_asked
            && self.visits.count >= VISITS_HOLDING
            && is_unchanged
            && visit.before.is_complete;
        match is_settled {
            true if visit.is_representative => Decision::Park,
            true if self.visits.had_sent => Decision::Linger,
            _ => Decision::Pass,
        }
    }

    /// This node keeps the token.
    pub(super) fn keep(&mut self, now: Instant, token: OrfToken) {
        let fresh = if self.visits.had_sent {
            FRESH
        } else {
            Duration::ZERO
        };
        let fresh_until = now + fresh;
        self.custody = Custody::Held { token, fresh_until };
    }

    pub(super) fn is_here(&self) -> bool {
        !matches!(self.custody, Custody::Away)
    }

    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        match self.custody {
            Custody::Away => false,
            Custody::Held { fresh_until, .. } | Custody::Wanted { fresh_until, .. } => {
                now < fresh_until
            }
        }
    }

    /// A message waits for the token that this node holds.
    pub(super) fn want(&mut self, now: Instant) {
        self.custody = match std::mem::take(&mut self.custody) {
            Custody::Held { token, fresh_until } => Custody::Wanted {
                token,
                fresh_until,
                since: now,
            },
            other => other,
        };
    }

    /// The token for the waiting messages, and when they began to wait. It goes round afterwards.
    pub(super) fn take_wanted(&mut self) -> Option<(OrfToken, Instant)> {
        match std::mem::take(&mut self.custody) {
            Custody::Wanted { token, since, .. } => {
                self.is_asked = true;
                Some((token, since))
            }
            other => {
                self.custody = other;
                None
            }
        }
    }

    /// A member needs the token.
    pub(super) fn note_request(&mut self) {
        (self.is_likely, self.is_asked) = (false, true);
    }

    /// A copy of the token is on its way, so nothing may be added to it.
    pub(super) fn let_go(&mut self) {
        self.custody = Custody::Away;
    }

    /// The ring is being left.
    pub(super) fn end(&mut self) {
        (self.custody, self.is_likely) = (Custody::Away, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::srp::tests::token;
    use crate::wire::RingId;

    /// A visit in a ring of two in which nothing has happened since message 7.
    const QUIET: Ending = Ending {
        before: Arrived {
            seq: SeqNo(7),
            is_complete: true,
        },
        seq: SeqNo(7),
        members: 2,
        is_representative: false,
        is_ready: true,
        is_idle: false,
        has_sent_new: false,
        has_more: false,
        is_sending: false,
    };

    const IDLE: Ending = Ending {
        is_idle: true,
        ..QUIET
    };

    /// A node that has just sent, in a ring that is old enough for holding.
    fn after_sending(announced: u32) -> Hold {
        let mut hold = Hold::default();
        hold.note_announcement(NodeId(1), SeqNo(1), ASKS);
        hold.note_announcement(NodeId(2), SeqNo(3), announced);
        // An older message does not count.
        hold.note_announcement(NodeId(2), SeqNo(2), ASKS);
        let sending = Ending {
            has_sent_new: true,
            ..QUIET
        };
        for _ in 0..VISITS_HOLDING {
            assert_eq!(hold.decide(sending), Decision::Pass);
        }
        hold
    }

    #[test]
    fn token_is_held_early_only_where_all_ask_and_have_everything() {
        let decide = |announced, visit| after_sending(announced).decide(visit);
        let representative = Ending {
            is_representative: true,
            ..QUIET
        };
        assert_eq!(decide(ASKS, QUIET), Decision::Linger);
        assert_eq!(decide(ASKS, representative), Decision::Park);
        assert_eq!(decide(0, representative), Decision::Pass);
        assert_eq!(decide(0, IDLE), Decision::Park);
        let changes: [fn(&mut Ending); 5] = [
            |visit| visit.before.is_complete = false,
            |visit| visit.before.seq = SeqNo(8),
            |visit| visit.is_ready = false,
            |visit| visit.has_more = true,
            |visit| visit.is_sending = true,
        ];
        for change in changes {
            let mut visit = QUIET;
            change(&mut visit);
            assert_eq!(decide(ASKS, visit), Decision::Pass, "{visit:?}");
        }
    }

    #[test]
    fn requested_token_goes_round_once() {
        let mut hold = after_sending(ASKS);
        hold.note_request();
        assert_eq!(
            [IDLE; 2].map(|it| hold.decide(it)),
            [Decision::Pass, Decision::Park]
        );
    }

    #[test]
    fn only_a_sender_has_a_fresh_token_and_uses_it_once() {
        let (mut hold, now) = (after_sending(ASKS), crate::clock::now());
        let token = token(2, RingId::default(), 1, SeqNo(7));
        hold.decide(QUIET);
        hold.keep(now, token.clone());
        assert!(hold.is_fresh(now) && !hold.is_fresh(now + FRESH));
        assert!(hold.take_wanted().is_none() && hold.is_here());
        hold.want(now);
        assert_eq!(hold.take_wanted(), Some((token.clone(), now)));
        assert!(!hold.is_here());

        hold.decide(QUIET);
        hold.keep(now, token);
        assert!(!hold.is_fresh(now));
        hold.want(now);
        hold.let_go();
        assert_eq!(hold.take_wanted(), None);
    }
}
