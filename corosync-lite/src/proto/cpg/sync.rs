//! The exchange of process lists after each configuration change.
//!
//! Not everything that arrives between a configuration and the end of its exchange belongs to it,
//! and lists do not say which ring they are for. So lists are used only during an exchange,
//! together with the joins and leaves that arrive then.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cpg, Lane, Output, Process, address};
use crate::service::cpg::{Address, Group, Reason};
use crate::wire::cpg::{Downlist, JoinlistEntry, Message};
use crate::wire::{NodeId, RingId};

/// Maximum entries per list message. A longer list is split over several.
const ENTRIES_MAX: usize = 7000;
/// Maximum entries stored per node.
const LISTED_MAX: usize = 1 << 16;

/// An exchange in progress.
#[derive(Debug)]
pub(super) struct Sync {
    members: BTreeSet<NodeId>,
    ring: RingId,
    /// The entries listed by each node. False: the process has left, whether it is listed or not.
    listed: BTreeMap<NodeId, BTreeMap<(Group, u32), bool>>,
}

impl Sync {
    fn lists(&self, node: NodeId, group: &Group, pid: u32) -> bool {
        let listed = self.listed.get(&node);
        let entry = listed.and_then(|listed| listed.get(&(group.clone(), pid)));
        entry == Some(&true)
    }

    /// The future table entries of other nodes, without those that are no longer members.
    fn present(&self, local: NodeId) -> impl Iterator<Item = (&Group, Process)> {
        let from_members = self
            .listed
            .iter()
            .filter(move |(node, _)| **node != local && self.members.contains(node));
        from_members.flat_map(|(node, listed)| {
            let present = listed.iter().filter(|(_, present)| **present);
            present.map(|((group, pid), _)| {
                let (node, pid) = (*node, *pid);
                (group, Process { node, pid })
            })
        })
    }
}

impl Cpg {
    /// A regular configuration was installed. `transitional` contains the members that were also in
    /// the previous one.
    pub(crate) fn sync_init(&mut self, members: &[NodeId], transitional: &[NodeId], ring: RingId) {
        let members: BTreeSet<NodeId> = members.iter().copied().collect();
        // An aborted exchange does not undo its configuration: nodes that missed it may have missed
        // messages.
        self.survivors
            .retain(|node| members.contains(node) && transitional.contains(node));
        self.sync = Some(Sync {
            members,
            ring,
            listed: BTreeMap::new(),
        });
    }

    /// Sends this node's list to the others.
    pub(crate) fn sync_process(&mut self) {
        let left = self.members.iter().copied();
        let left = left.filter(|node| self.is_lost(*node)).collect();
        let old_members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        self.mcast_sync(Message::Downlist(Downlist { old_members, left }));
        let own = self.table.all();
        let own = own.filter(|(_, process)| process.node == self.local);
        let entries: Vec<JoinlistEntry> = own
            .map(|(group, process)| JoinlistEntry {
                pid: process.pid,
                group: group.to_bytes(),
            })
            .collect();
        for entries in entries.chunks(ENTRIES_MAX) {
            self.mcast_sync(Message::Joinlist(entries.to_vec()));
        }
    }

    /// The lists of all members were delivered: installs the new state.
    pub(crate) fn sync_activate(&mut self) {
        let Some(sync) = self.sync.take() else {
            return;
        };
        let (local, survivors) = (self.local, &self.survivors);
        let gone = self
            .table
            .remove_all(|_, process| process.node != local && !survivors.contains(&process.node));
        self.announce_gone(&gone, Reason::NodeDown);
        let mut came: BTreeMap<Group, Vec<Address>> = BTreeMap::new();
        for (group, process) in sync.present(local) {
            if self.table.insert(group, process) {
                let joined = came.entry(group.clone()).or_default();
                joined.push(address(process, Reason::NodeUp));
            }
        }
        for (group, joined) in &came {
            self.announce(group, &[], joined);
        }
        let gone = self.table.remove_all(|group, process| {
            process.node != local && !sync.lists(process.node, group, process.pid)
        });
        self.announce_gone(&gone, Reason::ProcessDown);
        self.survivors = sync.members.clone();
        self.members = sync.members;
        self.ring = sync.ring;
        let event = self.totem_event();
        let clients: Vec<_> = self.clients.keys().copied().collect();
        for client in clients {
            self.notify(client, event.clone());
        }
    }

    /// A newer configuration replaces this one: discards the lists.
    pub(crate) fn sync_abort(&mut self) {
        self.sync = None;
    }

    pub(super) fn deliver_joinlist(&mut self, sender: NodeId, entries: &[JoinlistEntry]) {
        let Some(sync) = &mut self.sync else {
            return;
        };
        let listed = sync.listed.entry(sender).or_default();
        for entry in entries {
            if let Ok(group) = Group::new(&entry.group)
                && listed.len() < LISTED_MAX
            {
                listed.entry((group, entry.pid)).or_insert(true);
            }
        }
    }

    /// Records a join or leave that arrives during an exchange.
    pub(super) fn note_in_sync(&mut self, sender: NodeId, group: &Group, pid: u32, present: bool) {
        let Some(sync) = &mut self.sync else {
            return;
        };
        let listed = sync.listed.entry(sender).or_default();
        if listed.len() < LISTED_MAX {
            listed.insert((group.clone(), pid), present);
        }
    }

    /// Whether a node missed a configuration since the last completed exchange.
    ///
    /// Messages of such a node refer to different members than those known here, so they have no
    /// effect. They arrive before the next exchange is complete or, if that is aborted, from a node
    /// that had completed it and is not in the following configuration.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        node != self.local && !self.survivors.contains(&node)
    }

    fn announce_gone(&mut self, gone: &BTreeMap<Group, Vec<Process>>, reason: Reason) {
        for (group, processes) in gone {
            let left = processes.iter().map(|process| address(*process, reason));
            let left: Vec<Address> = left.collect();
            self.announce(group, &left, &[]);
        }
    }

    fn mcast_sync(&mut self, message: Message) {
        let lane = Lane::Sync;
        self.outputs.push_back(Output::Mcast { lane, message });
    }
}
