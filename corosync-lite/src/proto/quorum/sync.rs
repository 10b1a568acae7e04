//! Quorum's steps in a synchronization.

use std::time::Instant;

use crate::proto::srp::Lane;
use crate::wire::votequorum::{Message, Parameter};
use crate::wire::{NodeId, RingId};

use super::{Log, Part, Quorum};

impl Quorum {
    /// This node has stood still, and is about to enter a new ring with those that have `stayed`. If the others may have
    /// had quorum meanwhile, it reports the loss, which it would have noticed had it run. Otherwise a device's vote could
    /// make its absence look like their failure. The count itself stays as it is.
    pub(crate) fn handle_absence(&mut self, stayed: &[NodeId]) {
        let records = stayed.iter().filter_map(|node| self.votes.record(*node));
        let votes = records.fold(0_u32, |sum, it| sum.saturating_add(it.votes));
        let is_whole = self.announced.members.iter().all(|it| stayed.contains(it));
        if !self.provider || !self.announced.quorate || is_whole || votes >= self.votes.quorum {
            return;
        }
        self.announced.quorate = false;
        self.announced.members.retain(|it| stayed.contains(it));
        self.output_quorate();
        for client in self.trackers.quorum.clone() {
            self.notify_quorum(client);
        }
    }

    /// A regular configuration was installed. `transitional` contains the members that moved with
    /// this node from the previous one.
    pub(crate) fn sync_init(
        &mut self,
        now: Instant,
        members: &[NodeId],
        transitional: &[NodeId],
        ring: RingId,
    ) {
        let stayed = |node: &NodeId| {
            self.settled.contains(node) && transitional.contains(node) && members.contains(node)
        };
        let joined = members.iter().filter(|node| !stayed(node));
        self.joined = joined.copied().collect();
        let left = self.settled.iter().filter(|node| !stayed(node));
        self.left = left.copied().collect();
        self.log(Log::Members {
            members: members.to_vec(),
            joined: self.joined.clone(),
            left: self.left.clone(),
        });
        let somebody_left = self.votes.enter(members, transitional);
        self.extra_info.enter(members);
        self.ring = ring;
        if self.provider {
            self.start_last_man(now, somebody_left);
            self.await_device(now);
        }
    }

    /// Outputs the messages of a part. The part is complete when [`Self::sync_is_held`] returns
    /// false.
    pub(crate) fn sync_process(&mut self, part: Part) {
        if part == Part::Quorum || !self.provider {
            return;
        }
        self.device.holds_sync = self.device.awaited;
        self.send_node_info(Lane::Sync);
        if self.extra_info.has(self.us) {
            self.send_extra_info(Lane::Sync);
        }
        self.send_device_info(Lane::Sync);
        if !self.device.name.is_empty() {
            let name = self.device.name.clone();
            let registered = true;
            self.send(Lane::Sync, Message::Device { registered, name });
        }
        for (client, context) in self.trackers.votequorum.clone() {
            self.notify_nodelist(client, context);
        }
    }

    /// Whether the barrier after [`Self::sync_process`] of [`Part::Votequorum`] must wait.
    ///
    /// This is the case until the device of this node has voted in the new ring. A poll, a timeout
    /// or its deregistration ends the wait, so check again after each input.
    pub(crate) fn sync_is_held(&self) -> bool {
        self.device.holds_sync
    }

    /// The messages of all members were delivered: decides.
    pub(crate) fn sync_activate(&mut self, part: Part) {
        match part {
            Part::Quorum => {
                self.settled = self.votes.members.clone();
                let clients: Vec<_> = self.trackers.quorum.iter().copied().collect();
                for client in clients {
                    self.notify_members(client, true);
                }
                if !self.provider {
                    self.votes.in_sync = false;
                    self.announced.members = self.votes.members.clone();
                    self.announced.ring = self.ring;
                    self.output_quorate();
                }
            }
            Part::Votequorum if self.provider => {
                self.device.holds_sync = false;
                let tracked = self.votes.tracked;
                self.votes.finish_sync(&self.settings);
                self.after_count(tracked);
                self.announce();
                self.finish_removal();
                self.publish();
            }
            Part::Votequorum => {}
        }
    }

    /// Lowers the expected votes once the members that a reload has removed are gone. While they were
    /// in the ring, their votes may have raised them again.
    fn finish_removal(&mut self) {
        let is_member = |id: &NodeId| self.votes.members.contains(id);
        if self.removed.is_empty() || self.removed.iter().any(is_member) {
            return;
        }
        self.removed.clear();
        let expected = self.settings.expected;
        if self.votes.own().expected > expected && !self.settings.tracking {
            self.send_reconfigure(self.us, Parameter::ExpectedVotes, expected);
        }
    }

    /// A newer configuration replaces this one.
    pub(crate) fn sync_abort(&mut self) {
        // Votes that have arrived are valid, but only a completed synchronization may act on them.
        self.votes.said.clear();
        self.device.holds_sync = false;
    }

    /// When a quorate partition loses nodes, its quorum is lowered to the remaining ones after a
    /// delay.
    fn start_last_man(&mut self, now: Instant, somebody_left: bool) {
        let settings = &self.settings;
        if !settings.last_man_standing {
            return;
        }
        let size = u32::try_from(self.votes.members.len()).unwrap_or(u32::MAX);
        let lowest_here = || {
            let lowest = self.votes.ends.map(|(lowest, _)| lowest);
            lowest.is_some_and(|lowest| self.votes.is_counted(lowest))
        };
        let lost = size >= self.votes.quorum && somebody_left;
        let tied = size <= self.votes.quorum && settings.tie_breaker.is_some() && lowest_here();
        if lost || tied {
            self.last_man = Some(now + settings.last_man_standing_window);
        }
    }
}
