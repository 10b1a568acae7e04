//! The votes in this node's ring, as the running daemon counts them.

use std::collections::BTreeMap;

use corosync_client::client::Error;
use corosync_client::client::quorum::Quorum;
use corosync_client::client::votequorum::Votequorum;
use corosync_client::service::votequorum::{Info, flags};

use super::RESPONSE_TIMEOUT;

/// Who is connected, and what a partition needs for quorum.
#[derive(Debug)]
pub(crate) struct Ballot {
    /// The votes of each connected node, by ID.
    votes: BTreeMap<u32, u32>,
    /// The votes that the nodes of a partition need, if a QDevice or a tie breaker decides for them.
    needed: u32,
}

impl Ballot {
    pub(crate) fn ask() -> Result<Self, Error> {
        let partition = Quorum::connect(RESPONSE_TIMEOUT)?.partition()?;
        let mut service = Votequorum::connect(RESPONSE_TIMEOUT)?;
        let mut votes = BTreeMap::new();
        for id in partition
            .into_iter()
            .flat_map(|partition| partition.members)
        {
            votes.insert(id, service.info(id)?.map_or(1, |info| info.votes));
        }
        let needed = needed(&service.info(0)?.unwrap_or_default());
        Ok(Self { votes, needed })
    }

    /// The connected nodes that are selected, if they are two or more and could have quorum without the others.
    pub(crate) fn keeping_quorum(&self, is_selected: impl Fn(u32) -> bool) -> Option<Vec<u32>> {
        let selected = self.votes.iter().filter(|(id, _)| is_selected(**id));
        let (ids, votes): (Vec<u32>, Vec<u32>) = selected.unzip();
        let votes = votes.into_iter().fold(0, u32::saturating_add);
        (ids.len() > 1 && votes >= self.needed).then_some(ids)
    }
}

fn needed(own: &Info) -> u32 {
    if own.flags & flags::DEVICE_REGISTERED != 0 {
        own.quorum.saturating_sub(own.device_votes)
    } else if own.flags & flags::AUTO_TIE_BREAKER != 0 {
        own.quorum.min(own.expected_votes.div_ceil(2))
    } else {
        own.quorum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the nodes from `first` on keep quorum, in a ring with these votes.
    fn keep_quorum(votes: &[u32], own: &Info, first: u32) -> bool {
        let ballot = Ballot {
            votes: (1..).zip(votes.iter().copied()).collect(),
            needed: needed(own),
        };
        ballot.keeping_quorum(|id| id >= first).is_some()
    }

    #[test]
    fn votes_decide_and_one_node_may_always_go() {
        let own = |expected_votes: u32, flags, device_votes| Info {
            quorum: expected_votes / 2 + 1,
            expected_votes,
            flags,
            device_votes,
            ..Info::default()
        };
        assert!(keep_quorum(&[1; 3], &own(3, 0, 0), 2));
        assert!(keep_quorum(&[1; 5], &own(5, 0, 0), 3));
        assert!(!keep_quorum(&[1; 5], &own(5, 0, 0), 4));
        assert!(!keep_quorum(&[3, 1, 1], &own(5, 0, 0), 2));
        assert!(!keep_quorum(&[1, 1, 3], &own(5, 0, 0), 3));
        assert!(!keep_quorum(&[1; 4], &own(4, 0, 0), 3));
        assert!(keep_quorum(&[1; 4], &own(4, flags::AUTO_TIE_BREAKER, 0), 3));
        assert!(keep_quorum(
            &[1; 4],
            &own(5, flags::DEVICE_REGISTERED, 1),
            3
        ));
    }
}
