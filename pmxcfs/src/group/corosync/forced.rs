//! Preserves quorum forced by an administrator across reloads.
//!
//! Lowered expected votes are valid until the missing nodes are back or the daemons restart. But at
//! each reload, Corosync sets them to the value in its file again, and a partition that only had
//! quorum by the lower number loses it. So this module remembers the number while it is active, and
//! restores it. It also gives a QDevice the votes back that were suspended to force quorum.
//!
//! Invariants: nothing is restored in a partition that had quorum by the votes of the node list,
//! after a change of members, or while a missing node is reachable: it may be in another partition
//! that has quorum by now.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use corosync_client::client::Error;
use corosync_client::client::cfg::Cfg;
use corosync_client::client::cmap::Map;
use corosync_client::client::quorum::Partition;
use corosync_client::client::votequorum::{Votequorum, resume_device};
use corosync_client::service::Status;
use corosync_client::service::votequorum::flags;
use corosync_os::readiness::{Ready, wait_ready};
use pmxcfs_client::corosync::RESPONSE_TIMEOUT;
use pmxcfs_client::{clock, corosync};
use pmxcfs_core::group::{NodeInfo, is_lowered_by_hand};

/// The daemons agree on expected votes within this time.
const AGREEMENT: Duration = Duration::from_secs(2);

/// The expected votes that the file or a command has last set. `last_man_standing` does not change it.
const LAST_SET: &str = "runtime.votequorum.ev_barrier";

/// Expected votes and quorum of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Count {
    quorate: bool,
    members: Vec<u32>,
    expected: u32,
}

/// The lowered expected votes, while they are active.
#[derive(Debug, Default)]
struct Held(Option<Count>);

impl Held {
    /// Handles a change of quorum or members. Returns the expected votes to be restored, if any.
    fn handle(&mut self, now: Count, listed: u32) -> Option<u32> {
        if now.quorate {
            self.0 = (now.expected < listed).then_some(now);
            return None;
        }
        let held = self.0.take()?;
        let by_reload = held.members == now.members && held.expected < now.expected;
        by_reload.then_some(held.expected)
    }
}

/// Votes as seen by the local Corosync.
pub(super) struct Votes {
    /// `None`: another provider of quorum is in use.
    service: Option<Votequorum>,
    held: Held,
    /// Whether another partition may have quorum as well.
    pub(super) is_forced: bool,
}

impl Votes {
    /// Opens the service.
    pub(super) fn open() -> Result<Self, Error> {
        let service = match Votequorum::connect(RESPONSE_TIMEOUT) {
            Err(error) if error.is_busy() => return Err(error),
            service => service.ok(),
        };
        Ok(Self {
            service,
            held: Held::default(),
            is_forced: true,
        })
    }

    /// Handles a change of quorum or members. Returns whether quorum lost by a reload is being
    /// restored.
    pub(super) fn restores(
        &mut self,
        local: u32,
        nodes: &[NodeInfo],
        partition: &Partition,
    ) -> bool {
        let Some(service) = &mut self.service else {
            return false;
        };
        let Ok(Some(info)) = service.info(local) else {
            // What is not known to be in force is not set again.
            self.held = Held::default();
            return false;
        };
        let members = &partition.members;
        let count = Count {
            quorate: partition.is_quorate,
            members: members.clone(),
            expected: info.expected_votes,
        };
        let listed = nodes
            .iter()
            .map(|node| node.votes)
            .fold(0, u32::saturating_add);
        let has = |flag| info.flags & flag != 0;
        // These lower the number by themselves.
        let shrinks = has(flags::LAST_MAN_STANDING | flags::ALLOW_DOWNSCALE);
        let last_set = shrinks.then(|| last_set().unwrap_or(listed));
        let is_lowered = is_lowered_by_hand(info.expected_votes, last_set, listed);
        self.is_forced = is_lowered || has(flags::TWO_NODE);
        if has(flags::LAST_MAN_STANDING) && info.total_votes >= listed && last_set < Some(listed) {
            // Otherwise the cluster would pass for forced again once it has shrunk that far by itself.
            set(service, info.expected_votes).unwrap_or_else(|error| {
                tracing::warn!(
                    "cannot end the forced quorum: {error}; run 'pvecm expected {listed}'"
                );
            });
        }
        if shrinks && partition.is_quorate && !is_lowered {
            self.held = Held::default();
            return false;
        }
        if self
            .held
            .0
            .as_ref()
            .is_some_and(|held| held.members != *members)
        {
            end_suspension(nodes, members, listed);
        }
        let Some(expected) = self.held.handle(count, listed) else {
            return false;
        };
        let mut missing = nodes.iter().filter(|node| !members.contains(&node.id));
        if let Some(node) = missing.find(|node| is_reachable(node.id)) {
            tracing::warn!(
                "a reload of corosync ended the forced quorum, which is not restored: node '{}' can \
                 be reached",
                node.name
            );
            return false;
        }
        match set(service, expected) {
            Ok(()) => {
                tracing::info!(
                    "a reload of corosync ended the forced quorum: expected votes set to {expected} again"
                );
                true
            }
            Err(error) => {
                tracing::warn!(
                    "cannot set expected votes to {expected} again after a reload: {error}; run 'pvecm expected {expected}'"
                );
                false
            }
        }
    }
}

fn last_set() -> Option<u32> {
    let number = Map::configuration(RESPONSE_TIMEOUT).and_then(|mut map| map.number(LAST_SET));
    number.ok()??.try_into().ok()
}

fn end_suspension(nodes: &[NodeInfo], members: &[u32], listed: u32) {
    let present = nodes.iter().filter(|node| members.contains(&node.id));
    let present = present.map(|node| node.votes).fold(0, u32::saturating_add);
    match resume_device(present, listed, RESPONSE_TIMEOUT) {
        Ok(false) => {}
        Ok(true) => tracing::info!("quorum is not forced any longer: the QDevice counts again"),
        Err(error) => tracing::warn!(
            "cannot check whether the QDevice counts: {error}; a reload of corosync makes it count"
        ),
    }
}

fn set(service: &mut Votequorum, expected: u32) -> Result<(), Error> {
    let deadline = clock::monotonic() + AGREEMENT;
    loop {
        match service.force_expected(expected, RESPONSE_TIMEOUT) {
            Err(error) if error.is_busy() && clock::monotonic() < deadline => {
                corosync::pause();
            }
            result => return result.map(drop),
        }
    }
}

/// Waits for a change of quorum, for as long as the daemons may need to agree.
pub(super) fn await_news(quorum: BorrowedFd<'_>, since: Instant) -> bool {
    let left = AGREEMENT.saturating_sub(clock::monotonic() - since);
    !left.is_zero() && wait_ready(&[quorum], Some(left)).first() != Some(&Ready::No)
}

/// Whether a node is reachable over any link. If unknown, it counts as reachable.
fn is_reachable(node: u32) -> bool {
    let status = Cfg::connect(RESPONSE_TIMEOUT).and_then(|mut service| service.node_status(node));
    match status {
        Ok(status) => status.reachable,
        // The reload has removed it.
        Err(error) => error.status() != Some(Status::NOT_EXIST),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(quorate: bool, members: &[u32], expected: u32) -> Count {
        Count {
            quorate,
            members: members.to_vec(),
            expected,
        }
    }

    #[test]
    fn forced_quorum_is_restored_after_reload() {
        let mut held = Held::default();
        assert_eq!(held.handle(count(false, &[1], 3), 3), None);
        assert_eq!(held.handle(count(true, &[1], 1), 3), None);
        // Node 2 was removed, so the reload sets a new value.
        assert_eq!(held.handle(count(false, &[1], 2), 2), Some(1));
        assert_eq!(held.handle(count(true, &[1], 1), 2), None);
        assert_eq!(held.handle(count(false, &[1], 2), 2), Some(1));
    }

    #[test]
    fn unforced_quorum_stays_lost() {
        let mut held = Held::default();
        // Two of three nodes, then two more are added.
        held.handle(count(true, &[1, 2], 3), 3);
        assert_eq!(held.handle(count(false, &[1, 2], 5), 5), None);
    }

    #[test]
    fn forced_quorum_ends_when_members_change() {
        let mut held = Held::default();
        held.handle(count(true, &[1, 2], 2), 5);
        assert_eq!(held.handle(count(false, &[1], 5), 5), None);
        held.handle(count(true, &[1], 1), 3);
        // All nodes are back.
        held.handle(count(true, &[1, 2, 3], 3), 3);
        assert_eq!(held.handle(count(false, &[1], 3), 3), None);
    }
}
