//! Counters of a ring, and the reasons for discarded datagrams and membership changes.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::{Duration, Instant};

use crate::wire::srp::DecodeError;

/// Why a datagram was discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Discard {
    /// It is not a message of this protocol.
    #[error("malformed message")]
    Malformed,
    /// It is from a host with a different byte order, which is not supported.
    #[error("message in the other byte order")]
    ByteOrder,
    /// It is well-formed, but its fields contradict each other or facts known to this node.
    #[error("implausible message")]
    Implausible,
    /// It is a duplicate.
    #[error("duplicate")]
    Duplicate,
    /// It belongs to a ring or membership that its sender has already left.
    #[error("stale message")]
    Stale,
    /// It belongs to a ring of which this node is not a member.
    #[error("message of another ring")]
    Foreign,
    /// It has no meaning in the current state.
    #[error("not expected in this state")]
    Unexpected,
    /// It is too far ahead of this node's messages.
    #[error("outside the window")]
    OutsideWindow,
    /// There is no room for more out-of-order messages or more nodes.
    #[error("no room")]
    NoRoom,
    /// It was queued while this process was suspended.
    #[error("received during a pause of this process")]
    Paused,
    /// It was sent by this node.
    #[error("own message")]
    Own,
    /// This node is not started yet, or has left.
    #[error("not taking part in a ring")]
    Stopped,
}

impl From<DecodeError> for Discard {
    fn from(error: DecodeError) -> Self {
        if error == DecodeError::ByteOrder {
            Self::ByteOrder
        } else {
            Self::Malformed
        }
    }
}

/// Why a node started to look for a new membership. The numbers in parentheses are those in
/// Corosync's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GatherReason {
    /// No consensus was reached in time; silent nodes count as failed (0).
    ConsensusTimeout,
    /// The token was lost (2).
    TokenLost,
    /// The nodes agreed, but no commit token arrived (3).
    CommitTokenMissing,
    /// The commit token was lost (4).
    TokenLostInCommit,
    /// The token was lost in recovery (5).
    TokenLostInRecovery,
    /// This node cannot receive what others receive (6).
    FailedToReceive,
    /// A message of another ring arrived while operational (7).
    ForeignMessage,
    /// A message of another ring arrived while gathering (8).
    ForeignMessageInGather,
    /// Another ring was detected while operational (9).
    Merge,
    /// Another ring was detected while gathering (10).
    MergeInGather,
    /// A join message contained new information (11).
    JoinNews,
    /// A join message arrived while operational (12).
    JoinInOperational,
    /// A join message arrived while committing (13).
    JoinInCommit,
    /// A join message arrived during recovery (14).
    JoinInRecovery,
    /// The transport is ready (15).
    InterfaceUp,
    /// The transport cannot reach a node whose agreement is needed.
    Unreachable,
}

impl fmt::Display for GatherReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ConsensusTimeout => "consensus_timeout",
            Self::TokenLost => "token_lost",
            Self::CommitTokenMissing => "commit_token_missing",
            Self::TokenLostInCommit => "token_lost_in_commit",
            Self::TokenLostInRecovery => "token_lost_in_recovery",
            Self::FailedToReceive => "failed_to_receive",
            Self::ForeignMessage => "foreign_message",
            Self::ForeignMessageInGather => "foreign_message_in_gather",
            Self::Merge => "merge",
            Self::MergeInGather => "merge_in_gather",
            Self::JoinNews => "join_news",
            Self::JoinInOperational => "join_in_operational",
            Self::JoinInCommit => "join_in_commit",
            Self::JoinInRecovery => "join_in_recovery",
            Self::InterfaceUp => "interface_up",
            Self::Unreachable => "unreachable",
        })
    }
}

/// Statistics of the last hundred tokens: arrival time and send queue length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(VecDeque<(Instant, u32)>);

impl Tokens {
    const MAX: usize = 100;

    pub(super) fn note(&mut self, now: Instant, backlog: u32) {
        if self.0.len() == Self::MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, backlog));
    }

    /// Arrival of the last token.
    #[must_use]
    pub(crate) fn last(&self) -> Option<Instant> {
        self.0.back().map(|(at, _)| *at)
    }

    /// Mean interval between tokens.
    #[must_use]
    pub(crate) fn mean_interval(&self) -> Duration {
        let first = self.0.front().map(|(at, _)| *at);
        let between = first
            .zip(self.last())
            .map_or(Duration::ZERO, |(first, last)| {
                last.saturating_duration_since(first)
            });
        let count = u32::try_from(self.0.len()).unwrap_or(u32::MAX);
        between / count.saturating_sub(1).max(1)
    }

    /// Mean number of frames in the send queue.
    #[must_use]
    pub(crate) fn mean_backlog(&self) -> u32 {
        let sum: u64 = self.0.iter().map(|(_, backlog)| u64::from(*backlog)).sum();
        let count = u64::try_from(self.0.len()).unwrap_or(u64::MAX).max(1);
        u32::try_from(sum / count).unwrap_or(u32::MAX)
    }
}

/// Counters for one message type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exchanged {
    /// Sent by this node.
    pub sent: u64,
    /// Received, whether used or not.
    pub received: u64,
}

/// Counters since startup; all except [`Stats::gathers_in_vain`] only increase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// ORF tokens accepted.
    pub tokens_accepted: u64,
    /// ORF tokens sent for the first time.
    pub tokens_sent: u64,
    /// Tokens of both kinds that were retransmitted.
    pub tokens_resent: u64,
    /// New messages sent.
    pub messages_sent: u64,
    /// Messages retransmitted at a node's request.
    pub messages_resent: u64,
    /// Messages received and stored.
    pub messages_received: u64,
    /// Messages delivered.
    pub messages_delivered: u64,
    /// Retransmission requests added to tokens.
    pub requests: u64,
    /// Messages of the old ring sent to others during recovery.
    pub recovery_sent: u64,
    /// Messages of the old ring received from others during recovery.
    pub recovery_received: u64,
    /// Rings installed.
    pub rings_installed: u64,
    /// Tokens that exceeded the warning threshold.
    pub tokens_late: u64,
    /// Merge detection messages.
    pub merge_detects: Exchanged,
    /// Join messages.
    pub joins: Exchanged,
    /// Commit tokens, without retransmissions.
    pub commit_tokens: Exchanged,
    /// Messages that make a node release a held token.
    pub hold_cancels: Exchanged,
    /// Transitions to the commit state.
    pub commits: u64,
    /// Transitions to the recovery state.
    pub recoveries: u64,
    /// Consecutive failed attempts to agree on a membership.
    pub gathers_in_vain: u32,
    /// The last tokens.
    pub tokens: Tokens,
    /// Transitions to the gather state by reason.
    pub gathers: BTreeMap<GatherReason, u64>,
    /// Discarded datagrams by reason.
    pub discards: BTreeMap<Discard, u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn means_cover_last_hundred_tokens() {
        let mut tokens = Tokens::default();
        let start = crate::clock::now();
        assert_eq!(
            (tokens.mean_interval(), tokens.mean_backlog()),
            (Duration::ZERO, 0)
        );
        let mut now = start;
        for number in 0..300 {
            now += Duration::from_millis(if number < 150 { 1000 } else { 10 });
            tokens.note(now, if number < 150 { 90 } else { 7 });
        }
        assert_eq!(tokens.last(), Some(now));
        assert_eq!(tokens.mean_interval(), Duration::from_millis(10));
        assert_eq!(tokens.mean_backlog(), 7);
    }
}
