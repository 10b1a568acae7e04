//! The checks for trees with an incomplete lineage: those of nodes that have lost their databases or were restored from old
//! images, those that C daemons have left, and those in a cluster with a C daemon.

use pmxcfs::memdb::Tree;

use super::{Changes, Floor, Nodes, Oracle, Verdict, each, set_of, violation};
use crate::objects::{Object, owner};

/// How much of its history a node still has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Memory {
    #[default]
    Whole,
    /// It has gone back to an image. No daemon can detect that, so it still counts as a witness.
    Old,
    /// It has lost its database, and is no witness.
    Lost,
}

/// What a node knew when an image of its disk was taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Image {
    pub(super) known: Changes,
    floor: Floor,
    pub(super) memory: Memory,
}

/// Whether a tree may be an earlier state of the `later` one, as far as their entries show.
fn may_precede(tree: &Tree, later: &Tree) -> bool {
    let version = tree.root().version;
    let mut entries = later.entries().values().filter(|it| it.version <= version);
    version < later.root().version && entries.all(|it| tree.get(it.inode) == Some(it))
}

impl Oracle {
    /// All nodes have this tree. Its guests are judged even if no client touches them, since a node can lose them.
    pub(crate) fn begins_with(&mut self, tree: &Tree) {
        for (id, _) in tree.guests().iter() {
            self.committed |= 1 << self.push_first(Object::Guest(id), tree);
        }
        self.floors.fill(Floor::at(tree, self.committed));
        self.images = (0..self.known.len()).map(|it| self.image(it)).collect();
        // Of more nodes, those that meet cannot know what the others have seen.
        if self.known.len() == 2 {
            self.exposed = 0;
        }
    }

    fn image(&self, node: usize) -> Image {
        Image {
            known: self.known[node],
            floor: self.floors[node],
            memory: self.memories[node],
        }
    }

    pub(crate) fn takes_image(&mut self, node: usize) {
        self.images[node] = self.image(node);
    }

    pub(crate) fn restores_image(&mut self, node: usize) {
        self.divides();
        let mut image = self.images[node];
        if image.memory == Memory::Whole {
            image.memory = Memory::Old;
        }
        self.goes_back(node, image);
    }

    /// A node begins again with this blank tree.
    pub(crate) fn loses_database(&mut self, node: usize, blank: &Tree) {
        let image = Image {
            known: 0,
            floor: Floor::at(blank, 0),
            memory: Memory::Lost,
        };
        self.goes_back(node, image);
    }

    /// Reverts a node to an image of its disk. A change stays committed while a majority has it. One node is enough if
    /// the others can tell that this one has lost its database.
    fn goes_back(&mut self, node: usize, image: Image) {
        let absent = self.all(|it| it.node.is_none() && it.value.is_none());
        self.known[node] = image.known | absent;
        (self.floors[node], self.memories[node]) = (image.floor, image.memory);
        let is_noticed = image.memory == Memory::Lost && !self.has_c_daemon();
        let lost = self.select_by_holders(self.committed, |holders, _| {
            holders.is_empty() || !(is_noticed || self.shape.is_majority(holders))
        });
        self.committed &= !lost;
        self.forgotten |= lost;
        self.forgets_guests(node);
        self.forgets_locks(node);
    }

    /// Whether these nodes are a majority of nodes with their complete history.
    pub(crate) fn is_majority(&self, nodes: &[usize]) -> bool {
        let is_witness = |node: &usize| self.memories[*node] == Memory::Whole;
        self.shape
            .is_majority(nodes.iter().copied().filter(is_witness))
    }

    /// Whether these nodes may consider themselves a serving majority, which also needs more than half of the nodes.
    pub(super) fn passes_for_majority(&self, nodes: Nodes) -> bool {
        let counts = |node: &usize| {
            self.memories[*node] != Memory::Lost
                || self.has_c_daemon()
                || self.unlisted >> node & 1 == 1
        };
        self.shape.is_majority(each(nodes.into()).filter(counts))
            && 2 * nodes.count_ones() as usize > self.shape.listed_nodes()
    }

    /// These nodes are in sync. With a majority, or with all nodes, each has learned what it had lost.
    pub(crate) fn recovers(&mut self, peers: &[usize]) {
        if self.is_majority(peers) || peers.len() == self.known.len() {
            for node in peers {
                self.memories[*node] = Memory::Whole;
            }
            self.unlisted &= !set_of(peers);
        }
    }

    /// All changes so far were made on C daemons. These nodes were in sync with the `writer`, which has this tree.
    pub(crate) fn has_run_legacy(&mut self, writer: usize, peers: &[usize], tree: &Tree) {
        self.divides();
        (self.legacy, self.unlisted) = (self.all(|it| it.node.is_some()), Nodes::MAX);
        for node in peers {
            self.known[*node] |= self.known[writer];
            self.switched[*node] = Some(tree.clone());
        }
        self.meet(peers);
        self.syncs(writer);
        // No daemon can tell status files that have raised a version from work that has deleted the files which differ.
        let mut changes = self.changes.iter().filter(|it| it.node.is_some());
        self.is_linear &= !changes.any(|it| matches!(it.object, Object::LrmStatus(_)));
    }

    pub(crate) fn runs_c_daemon(&mut self, node: usize) {
        self.divides();
        self.c_daemons |= 1 << node;
        self.is_linear = false;
    }

    /// Next to a C daemon, a node can go back in time, and work in turn can lose its locks and status.
    pub(super) fn has_c_daemon(&self) -> bool {
        self.c_daemons != 0
    }

    /// The changes that C daemons on these nodes would keep. Between equal versions, their clocks would decide.
    pub(super) fn floor_of(&self, group: &[usize]) -> Changes {
        self.highest(group).fold(Changes::MAX, |all, it| all & it)
    }

    /// The changes of each tree that has the highest version.
    fn highest(&self, group: &[usize]) -> impl Iterator<Item = Changes> {
        let floors = group.iter().map(|node| self.floors[*node]);
        let version = floors.clone().map(|it| it.version).max();
        let highest = floors.filter(move |it| Some(it.version) == version);
        highest.map(|it| self.pasts(it.changes))
    }

    /// Whether a node can insist on an object for what runs on it. Next to a C daemon, only if C daemons would
    /// leave the object as the node knows it, whatever their clocks say.
    pub(super) fn may_insist(&self, node: usize, object: Object, group: &[usize]) -> bool {
        let changes = self.all(|it| it.object == object && it.node.is_some());
        let is_left = |kept| (kept ^ self.pasts(self.known[node])) & changes == 0;
        !self.has_c_daemon() || self.highest(group).all(is_left)
    }

    /// A C daemon does not say which guests run on it, or whether a lock has been released. Where C daemons would drop
    /// a change, it must not take a running guest or bring an outdated lock. So it may be a conflict if it takes any guest
    /// from that member, and any lock of local mode may be dropped.
    pub(super) fn weighs_silence(&mut self, tree: &Tree, group: &[usize]) {
        let silent = self.c_daemons & set_of(group);
        if silent == 0 {
            return;
        }
        let dropped = self.pasts(self.known_to(group)) & !self.floor_of(group);
        let is_on_silent = |id| owner(tree, id).is_some_and(|node| silent >> node & 1 == 1);
        self.yielded |=
            dropped & self.all(|it| matches!(it.object, Object::Guest(id) if is_on_silent(id)));
        self.void |=
            dropped & self.local & self.all(|it| it.object == Object::Lock && it.value.is_some());
    }

    /// Of the changes that no majority can vouch for, those that C daemons would drop may give way, and so may those that
    /// meet a serving majority. But they have to be listed, unless no daemon can tell their tree from one that is merely behind.
    pub(super) fn weighs_pasts(&mut self, tree: &Tree, group: &[usize]) {
        // No daemon of a majority that has lost all its databases can tell that from a first start.
        let is_lost = |node: &usize| self.memories[*node] == Memory::Lost;
        let lost = Vec::from_iter(group.iter().copied().filter(is_lost));
        // Nothing shows whether a single node has restored its files, so its work counts if C daemons would keep it.
        // That takes all nodes: one that is absent may have later files than those that would give way.
        let leads_alone = !lost.is_empty()
            && group.len() == self.known.len()
            && self.floor_of(group) & self.afresh != 0
            && self.serving & set_of(group) == 0;
        let has_started_over = leads_alone || self.shape.is_majority(lost);
        if self.legacy | self.forgotten == 0 && !has_started_over {
            return;
        }
        let met = self.pasts(self.known_to(group));
        let dropped = met & !self.floor_of(group);
        self.yielded |= dropped & self.legacy;
        let old_trees = group
            .iter()
            .filter_map(|node| self.switched[*node].as_ref());
        let hidden = old_trees.filter(|old| may_precede(old, tree));
        let hidden = hidden.fold(0, |all, old| all | self.pasts(self.values_in(old)));
        self.void |= dropped & self.legacy & hidden;
        // Those who have started over may have restored any of the old files, and deleted it.
        let old = if has_started_over { !self.afresh } else { 0 };
        if has_started_over {
            self.yielded |= dropped & (self.committed | old);
        }
        if self.serving & set_of(group) != 0 {
            self.yielded |= (met & (self.legacy | old) | dropped & self.forgotten) & !self.served();
        }
    }

    /// Checks that the work of C daemons with the highest version is in the tree, and not merely listed, if nothing else
    /// decides: nobody has worked since the switch, and no majority that is serving has met it.
    pub(super) fn keeps_floor(&self, node: usize, tree: &Tree) -> Verdict {
        let work = self.all(|it| it.node.is_some() && !it.object.is_volatile());
        let due =
            self.floors[node].changes & work & !self.yielded & !self.pasts(self.values_in(tree));
        match each(due).next().filter(|_| work & !self.legacy == 0) {
            Some(at) => violation(
                "the highest version is in the tree",
                node,
                format!("lacks {:?}", self.changes[at].value),
            ),
            None => Ok(()),
        }
    }
}
