//! Handles quorum messages from other nodes, in total order.

use bytes::Bytes;

use crate::wire::NodeId;
use crate::wire::votequorum::{Message, NodeFlags, NodeInfo, Parameter};

use super::votes::{Decrease, Record, State};
use super::{Log, Quorum};

impl Quorum {
    /// Handles a message from `sender`, including this node's own, in total order.
    pub(crate) fn handle_message(&mut self, sender: NodeId, message: Message) {
        if !self.provider {
            return;
        }
        if !self.votes.members.contains(&sender) {
            return self.log(Log::Strange(sender));
        }
        match message {
            Message::NodeInfo(info) if info.node == NodeId::NONE => {
                self.handle_device_info(sender, info);
            }
            Message::NodeInfo(info) if info.node == sender => self.handle_node_info(info),
            Message::NodeInfo(_) => self.log(Log::Strange(sender)),
            Message::Reconfigure {
                node,
                value,
                parameter,
            } => self.handle_reconfigure(node, value, parameter),
            Message::Device {
                registered: true,
                name,
            } => self.handle_device_registered(sender, name),
            Message::Device { .. } => self.handle_device_unregistered(),
            Message::DeviceRename { old, new } => {
                if old == self.device.name {
                    self.device.name = new;
                }
            }
            Message::ExtraInfo { info, .. } => self.handle_extra_info(sender, &info),
        }
        self.publish();
    }

    fn handle_device_info(&mut self, sender: NodeId, info: NodeInfo) {
        // A node's first message must not be about its device.
        let Some(record) = self.votes.record(sender) else {
            return self.log(Log::Strange(sender));
        };
        let before = self.votes.device;
        let knows_better = !self.votes.quorate && record.flags.contains(NodeFlags::QUORATE);
        self.votes.device = if knows_better {
            info.votes
        } else {
            before.max(info.votes)
        };
        if self.votes.device != before {
            self.recount(Decrease::Refused);
        }
    }

    fn handle_node_info(&mut self, info: NodeInfo) {
        let (node, own) = (info.node, info.node == self.us);
        let before = self.votes.record(node);
        // This node's flags may have changed since it sent this, and no other node changes them.
        let flags = match before {
            Some(record) if own => record.flags,
            _ => info.flags,
        };
        let has = |flag| flags.contains(flag);
        if !own && !has(NodeFlags::DEVICE_EXTRA_INFO) {
            // A node that has restarted sends no message to clear it.
            self.extra_info.put(node, Bytes::new());
        }
        let decided = has(NodeFlags::QUORATE);
        let adopts = decided && !self.votes.quorate && info.expected_votes > 0;
        if adopts && !self.votes.in_sync {
            // A quorate partition knows the expected votes.
            self.votes.own_mut().expected = info.expected_votes;
        }
        let expected = if decided || self.settings.tracking {
            info.expected_votes
        } else {
            self.votes.own().expected
        };
        let state = if has(NodeFlags::LEAVING) {
            State::Leaving
        } else {
            State::Member
        };
        let record = Record {
            state,
            votes: info.votes,
            expected,
            flags,
        };
        if self.settings.last_man_standing && info.votes > 1 {
            self.settings.last_man_standing = false;
            (self.last_man, self.last_man_off) = (None, true);
            self.log(Log::LastManStandingOff(node));
        }
        if self.votes.in_sync {
            // All members derive the result together from what they have announced.
            self.votes.said.insert(node, (flags, info.expected_votes));
            let expected = before.map_or(expected, |record| record.expected);
            return self.votes.insert(node, Record { expected, ..record });
        }
        self.votes.insert(node, record);
        let decrease = match (state, adopts) {
            (State::Leaving, _) => Decrease::ToMembers,
            (_, true) => Decrease::Allowed,
            (_, false) => Decrease::Refused,
        };
        if own || has(NodeFlags::FIRST) || before != Some(record) {
            self.recount(decrease);
        }
        let released = decided && !has(NodeFlags::WAIT_FOR_ALL);
        if self.settings.wait_for_all && self.votes.waiting && released {
            self.votes.set_waiting(false);
            self.recount(Decrease::Refused);
        }
    }

    fn handle_reconfigure(&mut self, node: NodeId, value: u32, parameter: Parameter) {
        match parameter {
            Parameter::ExpectedVotes if value > 0 => {
                self.votes.expect(value);
                for (_, expected) in self.votes.said.values_mut() {
                    *expected = value;
                }
                self.votes.barrier = value;
                if self.settings.tracking {
                    let own = self.votes.own().expected;
                    self.votes.own_mut().expected = own.max(self.votes.tracked);
                }
                // Clients are notified of a command even if it changes nothing.
                self.notify_expected();
                self.recount(Decrease::Allowed);
            }
            Parameter::ExpectedVotes => {}
            Parameter::Votes => {
                if node == NodeId::NONE {
                    self.votes.device = value;
                } else if let Some(record) = self.votes.record_mut(node) {
                    record.votes = value;
                } else {
                    return;
                }
                self.recount(Decrease::Allowed);
            }
            Parameter::CancelWaitForAll => {
                self.votes.set_waiting(false);
                self.log(Log::WaitForAllCancelled(node));
                self.recount(Decrease::Refused);
            }
        }
    }
}
