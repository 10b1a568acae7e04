//! Status of the vote count for administrators: log lines, keys of the configuration map, and
//! status queries.

use std::time::Duration;

use crate::config::Conflict;
use crate::config::TieBreaker;
use crate::service::cmap::Raw;
use crate::wire::NodeId;

use super::{Output, Quorum};

/// The vote count in a form for people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Whether this partition is quorate.
    pub quorate: bool,
    /// Votes present, including the device's.
    pub votes: u32,
    /// Expected votes of the whole cluster.
    pub expected: u32,
    /// Votes required.
    pub quorum: u32,
    /// Votes missing for quorum; 0 if quorate.
    pub short: u32,
    /// True if votes are not the problem, but the node waits until it has seen all nodes.
    pub waiting_for_all: bool,
    /// Nodes of the list that are offline.
    pub missing: Vec<NodeId>,
    /// Votes of the device that it does not cast for this node.
    pub device_withheld: u32,
}

/// An event for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Log {
    /// This partition has gained or lost quorum.
    Changed(Status),
    /// A synchronization ended without quorum.
    StillInquorate(Status),
    /// The ring's members have changed.
    Members {
        /// The new members.
        members: Vec<NodeId>,
        /// Nodes that were not in the previous ring.
        joined: Vec<NodeId>,
        /// Nodes that are no longer members.
        left: Vec<NodeId>,
    },
    /// Options of the configuration conflict.
    Conflict(Conflict),
    /// All nodes have stopped waiting for missing ones, at the request of this node.
    WaitForAllCancelled(NodeId),
    /// `last_man_standing` needs one vote per node, but this node has more.
    LastManStandingOff(NodeId),
    /// The device missed its polling deadline and has lost its vote.
    DeviceLost {
        /// Its name.
        name: String,
    },
    /// Synchronization waits for the device.
    DeviceAwaited {
        /// Its name.
        name: String,
        /// The maximum wait.
        limit: Duration,
    },
    /// A device with a different name tried to register.
    DeviceRefused {
        /// The registered device.
        known: String,
        /// The rejected device.
        refused: String,
    },
    /// The configuration excludes a quorum device.
    DeviceExcluded,
    /// An invalid message from this node was ignored.
    Strange(NodeId),
}

impl Quorum {
    /// The current vote count.
    pub(crate) fn status(&self) -> Status {
        if !self.provider {
            return Status {
                quorate: true,
                ..Status::default()
            };
        }
        let votes = &self.votes;
        let total = votes.total(&self.settings);
        let expected = votes.own().expected;
        let waiting_for_all = self.settings.wait_for_all && votes.waiting;
        let needed = if waiting_for_all {
            expected
        } else {
            votes.quorum
        };
        let cast = self.device.casts(votes);
        let nodes = self.settings.nodes.iter().copied();
        Status {
            quorate: votes.quorate,
            votes: total,
            expected,
            quorum: votes.quorum,
            short: if votes.quorate {
                0
            } else {
                needed.saturating_sub(total)
            },
            waiting_for_all,
            missing: nodes.filter(|node| !votes.is_counted(*node)).collect(),
            device_withheld: if cast { 0 } else { votes.device },
        }
    }

    /// Writes changed values to the configuration map.
    pub(super) fn publish(&mut self) {
        if !self.provider {
            return;
        }
        for (key, value) in self.runtime_keys() {
            if self.keys.get(key) != Some(&value) {
                self.keys.insert(key, value.clone());
                self.outputs.push_back(Output::Key(key, value));
            }
        }
    }

    fn runtime_keys(&self) -> Vec<(&'static str, Raw)> {
        let (votes, settings) = (&self.votes, &self.settings);
        let flag = |flag: bool| Raw::u8(u8::from(flag));
        let mut keys = vec![
            ("runtime.votequorum.this_node_id", Raw::u32(self.us.0)),
            ("runtime.votequorum.ev_barrier", Raw::u32(votes.barrier)),
            ("runtime.votequorum.two_node", flag(settings.two_node)),
        ];
        if let Some((lowest, highest)) = votes.ends {
            keys.push(("runtime.votequorum.lowest_node_id", Raw::u32(lowest.0)));
            keys.push(("runtime.votequorum.highest_node_id", Raw::u32(highest.0)));
        }
        let mut shown = |key, value: Raw, in_use: bool| {
            // Once written, a key is kept.
            if in_use || self.keys.contains_key(key) {
                keys.push((key, value));
            }
        };
        let waiting = "runtime.votequorum.wait_for_all_status";
        shown(waiting, flag(votes.waiting), settings.wait_for_all);
        let kind = match &settings.tie_breaker {
            None => 0,
            Some(TieBreaker::Lowest) => 1,
            Some(TieBreaker::Highest) => 2,
            Some(TieBreaker::List(_)) => 3,
        };
        let kind_shown = kind != 0 || self.read_again;
        shown("runtime.votequorum.atb_type", Raw::u32(kind), kind_shown);
        let tracked = "runtime.votequorum.ev_tracking_barrier";
        shown(tracked, Raw::u32(votes.tracked), settings.tracking);
        let usable = !settings.device.excluded;
        let configured = settings.device.votes != Some(0);
        let can_operate = "runtime.votequorum.qdevice_can_operate";
        shown(can_operate, flag(usable), configured);
        let wins = "runtime.votequorum.qdevice_master_wins";
        let is_told = self.device.is_master_told;
        shown(wins, flag(votes.master_wins), is_told);
        keys
    }
}
