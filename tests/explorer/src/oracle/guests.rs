//! Checks that a guest stays where it runs, if its node has been writable since two trees parted.
//!
//! | since the trees parted, the node | the other side's change of that guest |
//! |---|---|
//! | has started a guest or acknowledged a change, or is writable when they meet | must be a conflict |
//! | has only had write bits for a while, or has worked in local mode | may be a conflict |
//! | has never been writable | is judged as if nothing ran |
//!
//! A serving majority overrules all that. If the guest runs on both sides, or each has created one under its VMID, either
//! may keep it.

use std::collections::BTreeSet;

use pmxcfs::memdb::Tree;

use super::{Change, Changes, Nodes, Oracle, Verdict, each, set_of, violation};
use crate::objects::{
    FIRST_NEW, MANAGED, MANAGER_STATUS, Object, firewall_path, has_started_over, owner,
};

/// A reason for which a node keeps its guests.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Veto {
    /// The nodes whose trees have parted from this node's before it last had that reason.
    pub(super) parted: Nodes,
    /// The changes of guests that were made on such trees.
    pub(super) changes: Changes,
}

/// A host on which guests run. That of any other host is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Runner {
    running: BTreeSet<u32>,
    /// Those of them whose files it had when it last showed a tree with write bits.
    pub(super) at_home: BTreeSet<u32>,
    /// It has been writable.
    pub(super) may: Veto,
    /// It has started a guest, or acknowledged a change.
    pub(super) must: Veto,
    /// The acknowledged changes of guests that it lacks, while it is writable.
    pub(super) lacks: Changes,
}

impl Oracle {
    /// These guests run on a host from now on.
    pub(crate) fn runs(&mut self, node: usize, running: BTreeSet<u32>) {
        let runner = &mut self.runners[node];
        runner.at_home.retain(|id| running.contains(id));
        match running.is_empty() {
            true => *runner = Runner::default(),
            false => runner.running = running,
        }
    }

    /// The changes of guests that a tree does not keep. One that has never had a guest does not keep its removal.
    fn lacking(&self, tree: &Tree) -> Changes {
        let is_removal = |it: &Change| it.node.is_some() && it.value.is_none();
        let missed = self.all(|it| is_removal(it) && has_started_over(tree));
        let kept = self.pasts(self.values_in(tree) & !missed);
        self.all(|it| matches!(it.object, Object::Guest(_))) & !kept
    }

    fn others(&self, peers: &[usize]) -> Nodes {
        !set_of(peers) & ((1 << self.known.len()) - 1)
    }

    /// A node that is in sync with these `peers` has write bits for this tree. Returns the changes that it lacks.
    pub(crate) fn is_writable(&mut self, node: usize, tree: &Tree, peers: &[usize]) -> Changes {
        if self.runners[node].running.is_empty() {
            return 0;
        }
        let (lacking, others) = (self.lacking(tree), self.others(peers) & !(1 << node));
        let may = &mut self.runners[node].may;
        (may.parted, may.changes) = (others, may.changes | lacking);
        lacking
    }

    /// Such a node has started guests, or acknowledged a change.
    pub(crate) fn is_active(&mut self, node: usize, tree: &Tree, peers: &[usize]) {
        let lacking = self.is_writable(node, tree, peers) & self.acknowledged;
        let runner = &mut self.runners[node];
        runner.must.parted = runner.may.parted;
        runner.must.changes |= lacking;
        runner.find_files(node, tree);
    }

    /// At rest, a node answers its readers with this tree, and with write bits.
    pub(crate) fn is_serving(&mut self, node: usize, tree: &Tree, peers: &[usize]) {
        self.runners[node].lacks = self.is_writable(node, tree, peers) & self.acknowledged;
        self.adopts_lock(node, tree);
    }

    /// The cluster rests. `writable`: the peers with write bits, for each node. A majority that has served continues to
    /// while its daemons stay together, but if one of them hangs, it need not.
    pub(crate) fn counts_serving(&mut self, writable: &[Vec<usize>]) {
        self.runners.iter_mut().for_each(|it| it.lacks = 0);
        let mut groups = writable.iter();
        let majority = groups.find(|it| self.passes_for_majority(set_of(it)));
        self.serving = majority.map_or(self.serving, |it| set_of(it));
        self.is_surely_serving = majority.is_some_and(|it| self.is_majority(it));
        self.leaves_serving(0);
    }

    fn leaves_serving(&mut self, nodes: Nodes) {
        self.serving &= !nodes;
        if !self.passes_for_majority(self.serving) {
            (self.serving, self.is_surely_serving) = (0, false);
        }
    }

    /// A node is cut off from the others, or else its daemon has ended.
    pub(crate) fn departs(&mut self, node: usize, is_cut: bool) {
        let stays = is_cut && self.passes_for_majority(self.serving & 1 << node);
        self.leaves_serving(if stays { !(1 << node) } else { 1 << node });
        self.runners[node].lacks = 0;
    }

    /// What the majority that is serving has acknowledged or shown.
    pub(super) fn served(&self) -> Changes {
        self.pasts(self.known_to(&Vec::from_iter(each(self.serving.into()))))
    }

    /// Whether a node meets a majority that is serving.
    pub(super) fn is_overruled(&self, node: usize, group: &[usize]) -> bool {
        self.serving >> node & 1 == 0 && self.serving & set_of(group) != 0
    }

    /// The trees of these nodes have met.
    pub(super) fn joins_trees(&mut self, nodes: Nodes) {
        let runners = self.runners.iter_mut();
        for veto in runners.flat_map(|it| [&mut it.may, &mut it.must]) {
            if nodes & !veto.parted != 0 {
                veto.parted &= !nodes;
            }
        }
    }

    /// A node has gone back to a tree that may have parted from the others at any time.
    pub(super) fn forgets_guests(&mut self, node: usize) {
        self.runners[node].at_home.clear();
        for (host, runner) in self.runners.iter_mut().enumerate() {
            runner.may.parted |= Nodes::from(host != node && !runner.running.is_empty()) << node;
        }
    }

    /// A caller on this node asks for a change of a guest.
    pub(super) fn disputes(&mut self, node: usize, at: usize) {
        for runner in &mut self.runners {
            runner.may.changes |= Changes::from(runner.may.parted >> node & 1) << at;
        }
    }

    /// A node has acknowledged a change. Its `members` get that in order, as an ordinary one.
    pub(crate) fn opposes(&mut self, node: usize, at: usize, members: &[usize]) {
        let is_guest = matches!(self.changes[at].object, Object::Guest(_));
        for (host, runner) in self.runners.iter_mut().enumerate() {
            if is_guest && runner.must.parted >> node & 1 == 1 && !members.contains(&host) {
                runner.must.changes |= 1 << at;
            }
        }
    }

    /// Lets those changes be conflicts that have met a guest which may stay. A conflict can be listed before the guest's
    /// file is back.
    fn yields(&mut self, tree: &Tree, group: &[usize]) {
        let committed = self.committed * Changes::from(self.is_majority(group));
        let met = self.pasts(self.known_to(group)) | self.floor_of(group) | committed;
        for (host, runner) in self.runners.iter().enumerate() {
            let stays = |id| {
                runner.at_home.contains(&id) && group.contains(&host)
                    || runner.running.contains(&id) && owner(tree, id) == Some(host)
            };
            let changes = self.all(|it| matches!(it.object, Object::Guest(id) if stays(id)));
            let is_overruled = self.is_surely_serving && self.is_overruled(host, group);
            let served = if is_overruled { self.served() } else { 0 };
            let vetoed = changes & runner.may.changes & met & !served;
            self.yielded |= vetoed;
            // Keeping a guest is work, which the C daemon of an absent node has not seen.
            self.is_linear &= vetoed == 0 || self.legacy & !met == 0;
        }
    }

    /// HA's state comes from one side, if both have changed it or a guest stays against the other. So the changes of its
    /// guest may be conflicts then, and any status may go.
    pub(super) fn weighs_ha(&mut self) {
        let guest = self.all(|it| it.object == Object::Guest(MANAGED) && it.node.is_some());
        if self.is_managed && (!self.is_linear || self.yielded & guest != 0) {
            self.yielded |= guest | self.all(|it| it.object == Object::ManagerStatus);
        }
    }

    /// Checks that each guest is whole and has its own firewall, and that HA's status has its guest where the file is. Clients leave
    /// every tree so, if they finish.
    pub(crate) fn has_whole_guests(&self, node: usize, tree: &Tree) -> Verdict {
        let text = |path: &str| tree.file(path.as_bytes()).filter(|it| !it.is_empty());
        for (id, _) in tree.guests().iter() {
            let value = Object::Guest(id).read(tree);
            if self.with_value(Object::Guest(id), &value) == 0 {
                return violation(
                    "a guest is as some client has left it",
                    node,
                    format!("has {value:?}"),
                );
            }
            let guest = Object::Guest(id).path(tree).and_then(|path| text(&path));
            if let Some(firewall) = text(&firewall_path(id)).filter(|it| guest.as_ref() != Some(it))
            {
                let text = format!("has {firewall:?} for guest {id}, which is {guest:?}");
                return violation("a guest has its own firewall", node, text);
            }
        }
        let place = owner(tree, MANAGED).filter(|_| self.is_managed && !self.has_c_daemon());
        // HA adds a guest that its status lacks.
        let status = text(MANAGER_STATUS).filter(|it| !it.ends_with(b"@0"));
        match (status, place) {
            (Some(status), Some(place))
                if !status.ends_with(format!("@{}", place + 1).as_bytes()) =>
            {
                let text = format!("has the status {status:?}, and the guest on n{}", place + 1);
                violation("HA's state is of one side", node, text)
            }
            _ => Ok(()),
        }
    }

    /// Checks a tree that a node in this `group` shows with write bits.
    pub(super) fn keeps_guests(&mut self, node: usize, tree: &Tree, group: &[usize]) -> Verdict {
        if self.runners.iter().all(|it| it.running.is_empty()) {
            return Ok(());
        }
        let kept = !self.lacking(tree);
        self.yields(tree, group);
        let runner = &self.runners[node];
        for &id in &runner.at_home {
            let object = Object::Guest(id);
            let has_runner = |it: usize| self.runners[it].running.contains(&id);
            let winners = self.value_in(object, tree) & !self.pasts(self.known[node]);
            // No client changes a guest that a client has created.
            let has_namesake = id >= FIRST_NEW && winners != 0 && owner(tree, id).is_some();
            let may_leave = owner(tree, id).is_some_and(has_runner)
                || has_namesake
                || winners & !(runner.must.changes | runner.lacks) != 0
                || self.is_overruled(node, group)
                || !self.may_insist(node, object, group);
            if !may_leave {
                let text = format!("runs {object}, and has {:?}", object.read(tree));
                return violation("a running guest stays", node, text);
            }
        }
        for (host, runner) in self.runners.iter_mut().enumerate() {
            if host == node {
                runner.find_files(node, tree);
                runner.may.changes &= !kept;
            }
            // If its tree has met the changes without it, a node that returns has merely been away.
            if host == node || runner.must.parted >> node & 1 == 0 && !group.contains(&host) {
                runner.must.changes &= !kept;
            }
        }
        Ok(())
    }
}

impl Runner {
    fn find_files(&mut self, node: usize, tree: &Tree) {
        let running = self.running.iter().copied();
        self.at_home = running
            .filter(|id| owner(tree, *id) == Some(node))
            .collect();
    }
}
