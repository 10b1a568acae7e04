//! The oracle: checks a cluster by the answers that its callers got and the trees that its readers saw.
//!
//! It knows nothing of elections or merges, and only a lost database, an old image or a C daemon relaxes it.
//!
//! Each change of an object builds on the one whose value it replaces. A tree *keeps* a change if it has the value of
//! that change, or of one that builds on it. Two changes of an object are *rivals* if neither builds on the other.

mod c_daemons;
mod guests;
mod locks;
mod minorities;
mod outline;
mod pasts;
#[cfg(test)]
mod tests;

use std::fmt;

use pmxcfs::memdb::Tree;

use self::{
    guests::Runner,
    locks::Holder,
    pasts::{Image, Memory},
};
use crate::{
    event::Shape,
    objects::{Object, Value, conflicts, has_started_over},
};

/// A set of changes, as bits.
type Changes = u128;

/// A set of nodes, as bits.
type Nodes = u8;

/// A guarantee that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The rule.
    pub rule: &'static str,
    /// What was seen.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.text)
    }
}

pub(crate) type Verdict = Result<(), Violation>;

pub(crate) fn violation(rule: &'static str, node: usize, text: impl fmt::Display) -> Verdict {
    let text = format!("n{} {text}", node + 1);
    Err(Violation { rule, text })
}

#[derive(Clone, Debug)]
struct Change {
    object: Object,
    value: Value,
    /// Itself, and those on which it builds.
    past: Changes,
    /// `None` for the value with which the cluster began.
    node: Option<usize>,
}

/// The tree that a C daemon would have instead of this node's: of two trees, the higher version wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Floor {
    version: u64,
    changes: Changes,
}

impl Floor {
    fn at(tree: &Tree, changes: Changes) -> Self {
        let version = tree.root().version;
        Self { version, changes }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Oracle {
    shape: Shape,
    changes: Vec<Change>,
    /// By node, what it has acknowledged, or shown with write bits.
    known: Vec<Changes>,
    floors: Vec<Floor>,
    /// By node, the floor that a paused C daemon would reach by reading its queue.
    queued: Vec<Option<Floor>>,
    /// What some caller or reader has learned of.
    real: Changes,
    /// What was acknowledged with a majority of the copies.
    committed: Changes,
    /// What a power cut must not undo.
    durable: Changes,
    /// Changes that have not left the daemon of their caller, or local mode. No member has them, even if it has their value.
    unsent: Changes,
    /// Changes that were refused, and locks whose holder's host has gone down.
    void: Changes,
    /// Grants of the lock whose directory another holder has removed.
    broken: Changes,
    /// Whether all work has seen all earlier work.
    is_linear: bool,
    acknowledged: Changes,
    /// What was acknowledged in local mode.
    local: Changes,
    /// What C daemons have acknowledged.
    legacy: Changes,
    /// What was committed, until too many of its copies were lost.
    forgotten: Changes,
    /// The work on trees that have grown from an empty database.
    afresh: Changes,
    /// The changes that may lose next to a C daemon even if it has the highest version, as a listed conflict.
    outranked: Changes,
    /// What may be a conflict although it has no rival.
    yielded: Changes,
    /// What a majority has begun without, or a side that was allowed to.
    passed_over: Changes,
    /// See [`Self::divides`].
    is_divided: bool,
    /// What readers could see before the present event, also without write bits. Everything, if that is not judged.
    exposed: Changes,
    /// The majority that is serving, if there is one, and whether all of it answers and has its whole history.
    serving: Nodes,
    is_surely_serving: bool,
    /// Whether HA manages a guest.
    pub(crate) is_managed: bool,
    /// The nodes that have not been in a majority since the switch from C daemons. No member can tell that they have lost
    /// their databases.
    unlisted: Nodes,
    /// The nodes that run the C daemon.
    c_daemons: Nodes,
    /// By node. Only an extended cluster has images.
    runners: Vec<Runner>,
    holders: Vec<Holder>,
    memories: Vec<Memory>,
    images: Vec<Image>,
    /// The tree that C daemons have left.
    switched: Vec<Option<Tree>>,
}

fn set_of(nodes: &[usize]) -> Nodes {
    nodes.iter().fold(0, |set, node| set | 1 << node)
}

fn content(value: &Value) -> Option<&str> {
    Some(value.as_ref()?.split_once('=')?.1)
}

fn each(set: Changes) -> impl Iterator<Item = usize> {
    (0..128 - set.leading_zeros() as usize).filter(move |at| set >> at & 1 == 1)
}

impl Oracle {
    pub(crate) fn new(shape: Shape) -> Self {
        let nodes = shape.nodes();
        Self {
            shape,
            changes: Vec::new(),
            known: vec![0; nodes],
            floors: vec![Floor::default(); nodes],
            queued: vec![None; nodes],
            real: 0,
            committed: 0,
            durable: 0,
            unsent: 0,
            void: 0,
            broken: 0,
            is_linear: true,
            acknowledged: 0,
            local: 0,
            legacy: 0,
            forgotten: 0,
            afresh: 0,
            outranked: 0,
            yielded: 0,
            passed_over: 0,
            is_divided: false,
            exposed: Changes::MAX,
            serving: 0,
            is_surely_serving: false,
            is_managed: false,
            unlisted: 0,
            c_daemons: 0,
            runners: vec![Runner::default(); nodes],
            holders: vec![Holder::default(); nodes],
            memories: vec![Memory::Whole; nodes],
            images: Vec::new(),
            switched: vec![None; nodes],
        }
    }

    fn all(&self, is_meant: impl Fn(&Change) -> bool) -> Changes {
        let meant = self.changes.iter().enumerate().filter(|it| is_meant(it.1));
        meant.fold(0, |set, (at, _)| set | 1 << at)
    }

    fn pasts(&self, set: Changes) -> Changes {
        each(set).fold(0, |past, at| past | self.changes[at].past)
    }

    fn with_value(&self, object: Object, value: &Value) -> Changes {
        self.all(|it| it.object == object && it.value == *value)
    }

    /// The changes whose value an object has in a tree. A file that is still empty counts as absent, and a guest that has
    /// moved as being where it was until its content follows: the protocol has no single change for either.
    fn value_in(&self, object: Object, tree: &Tree) -> Changes {
        let value = object.read(tree);
        match self.with_value(object, &value) {
            0 if content(&value) == Some("") => self.with_value(object, &None),
            0 if value.is_some() && matches!(object, Object::Guest(_)) => {
                self.all(|it| it.object == object && content(&it.value) == content(&value))
            }
            changes => changes,
        }
    }

    fn values_in(&self, tree: &Tree) -> Changes {
        let first = self.changes.iter().filter(|it| it.node.is_none());
        first.fold(0, |set, it| set | self.value_in(it.object, tree))
    }

    fn known_to(&self, nodes: &[usize]) -> Changes {
        nodes.iter().fold(0, |set, node| set | self.known[*node])
    }

    fn push(&mut self, object: Object, value: Value, node: Option<usize>) -> usize {
        let at = self.changes.len();
        assert!(at < 128, "a sequence has at most 128 changes");
        self.changes.push(Change {
            object,
            value,
            past: 1 << at,
            node,
        });
        at
    }

    /// Notes the value with which the cluster began.
    fn push_first(&mut self, object: Object, tree: &Tree) -> usize {
        let first = self.push(object, object.read(tree), None);
        self.known.iter_mut().for_each(|it| *it |= 1 << first);
        self.durable |= 1 << first;
        first
    }

    /// The changes other than an `lrm_status` that a tree does not keep.
    fn unseen_work(&self, tree: &Tree) -> Changes {
        let is_work = |it: &Change| it.node.is_some() && it.object.is_work();
        self.all(is_work) & !self.void & !self.pasts(self.values_in(tree))
    }

    /// A caller that sees the tree `seen` asks for a change. Returns its number.
    pub(crate) fn asks(&mut self, node: usize, object: Object, value: Value, seen: &Tree) -> usize {
        if self.all(|it| it.object == object) == 0 {
            self.push_first(object, seen);
        }
        if !matches!(object, Object::LrmStatus(_) | Object::Lock) {
            self.is_linear &= self.unseen_work(seen) == 0 && !has_started_over(seen);
        }
        let at = self.push(object, value, Some(node));
        self.unsent |= 1 << at;
        if has_started_over(seen) && !object.is_volatile() {
            self.afresh |= 1 << at;
        }
        self.replaces(at, seen);
        if let Object::Guest(_) = object {
            self.disputes(node, at);
        }
        at
    }

    /// A change builds on what this tree has.
    fn replaces(&mut self, at: usize, tree: &Tree) {
        let Change { object, node, .. } = self.changes[at];
        // All grants of the lock look alike, and so do all releases. Only a tree with all work has had them all.
        let alike = self.value_in(object, tree);
        let known = alike & self.known_to(node.as_slice());
        let has_all = object != Object::Lock || self.unseen_work(tree) & !(1 << at) == 0;
        let replaced = if has_all { alike } else { known };
        // If two sides have each granted the lock, one directory stands for both. A holder that removes it may free it
        // for a third, but is not owed that: the other holder has not let go, and its grant stays a rival.
        let is_release = object == Object::Lock && self.changes[at].value.is_none();
        let held = replaced & self.all(|it| is_release && it.node != node) & !self.released(object);
        self.broken |= held;
        if let Some(node) = node.filter(|_| is_release) {
            self.lets_go(node, tree);
        }
        self.changes[at].past |= self.pasts(replaced & !held);
    }

    /// The removals of an object, and the changes that they have ended.
    fn released(&self, object: Object) -> Changes {
        self.pasts(self.with_value(object, &None))
    }

    /// The daemon of a caller may have sent its change.
    pub(crate) fn sends(&mut self, at: usize) {
        self.unsent &= !(1 << at);
    }

    /// A daemon starts as a member, and brings what was changed in local mode.
    pub(crate) fn starts(&mut self, node: usize) {
        self.unsent &= !(self.all(|it| it.node == Some(node)) & self.acknowledged);
    }

    /// A message has led from one tree to the next, while this change is under way.
    pub(crate) fn delivers(&mut self, at: usize, before: &Tree, after: &Tree) {
        let has = |tree| self.changes[at].object.read(tree) == self.changes[at].value;
        if has(after) && !has(before) && self.unsent >> at & 1 == 0 {
            self.replaces(at, before);
        }
    }

    pub(crate) fn refuses(&mut self, at: usize) {
        self.void |= 1 << at;
    }

    /// A call has succeeded, and made this change of an object.
    pub(crate) fn acknowledges(&mut self, node: usize, at: Option<usize>, has_majority: bool) {
        let change = at.map_or(0, |at| 1 << at);
        self.known[node] |= change;
        self.real |= change;
        self.acknowledged |= change;
        self.committed |= if has_majority { change } else { 0 };
        self.floors[node].version += 1;
        self.floors[node].changes |= change;
    }

    pub(crate) fn was_local(&mut self, at: usize) {
        self.local |= 1 << at;
    }

    /// Before an event, readers can see this tree.
    pub(crate) fn exposes(&mut self, tree: &Tree) {
        if self.all(|it| it.node.is_some()) & !(self.exposed | self.acknowledged) != 0 {
            self.exposed |= self.real | self.pasts(self.values_in(tree));
        }
    }

    /// Checks a change that has granted a lock or VMID, on a node which has to know what these `members` do.
    pub(crate) fn grants(&self, node: usize, at: usize, members: &[usize]) -> Verdict {
        let object = self.changes[at].object;
        let released = self.released(object) | self.broken;
        let held = self.known_to(members) & self.all(|it| it.object == object) & !(1 << at);
        // The VMID of a guest that is only listed is free.
        match held & !released & !self.void & !(self.yielded & self.legacy) {
            0 => Ok(()),
            _ => violation("exclusive", node, format!("grants {object} again")),
        }
    }

    pub(crate) fn syncs(&mut self, node: usize) {
        self.durable |= self.known[node];
    }

    pub(crate) fn goes_down(&mut self, node: usize, loses_power: bool) {
        self.void |= self.all(|it| it.object == Object::Lock && it.node == Some(node));
        (self.holders[node].is_running, self.holders[node].shown_by) = (false, None);
        if loses_power {
            self.known[node] &= self.durable;
            self.floors[node].changes &= self.durable;
            self.loses_unsynced();
        }
    }

    /// Only `fsync` protects a change from power cuts. A majority that has lost it, or never had it, can work without
    /// it. The change is still due as soon as a node that knows it is a member.
    fn loses_unsynced(&mut self) {
        let unsynced = self.committed & !self.pasts(self.durable);
        let lost = self.select_by_holders(unsynced, |_, lacking| self.shape.is_majority(lacking));
        self.committed &= !lost;
    }

    /// The `changes` for which `test` holds. It gets the nodes that have a change, and those that lack it.
    fn select_by_holders(
        &self,
        changes: Changes,
        test: impl Fn(Vec<usize>, Vec<usize>) -> bool,
    ) -> Changes {
        let had = Vec::from_iter(self.known.iter().map(|it| self.pasts(*it)));
        let is_selected = |at: &usize| {
            let (holders, lacking) = (0..had.len()).partition(|node| had[*node] >> at & 1 == 1);
            test(holders, lacking)
        };
        let selected = each(changes).filter(is_selected);
        selected.fold(0, |set, at| set | 1 << at)
    }

    /// A paused member has got the changes of the `writer` in its queue.
    pub(crate) fn queues(&mut self, writer: usize, member: usize) {
        self.queued[member] = Some(self.floors[writer]);
    }

    pub(crate) fn resumes(&mut self, node: usize) {
        let queued = self.queued[node].take().unwrap_or_default();
        self.floors[node] = self.floors[node].max(queued);
    }

    /// A C daemon would apply nothing of its queue: it has ended at the same moment, or reads first that it has no quorum.
    pub(crate) fn loses_queue(&mut self, node: usize) {
        self.queued[node] = None;
    }

    /// C daemons on these nodes would have synchronized.
    pub(crate) fn meet(&mut self, nodes: &[usize]) {
        self.weighs_c_daemons(nodes);
        let highest = nodes.iter().map(|node| self.floors[*node]).max();
        for node in nodes {
            self.floors[*node] = highest.unwrap_or_default();
        }
        self.joins_trees(set_of(nodes));
    }

    /// Checks that a tree keeps these changes. One that has a rival may give way to it, if it is a
    /// lock or a status. Any other must be listed as a conflict, and must not be a majority's. One that has
    /// yielded needs no rival.
    fn keeps(&self, node: usize, tree: &Tree, due: Changes, rule: &'static str) -> Verdict {
        let kept = self.pasts(self.values_in(tree));
        for at in each(due & !self.void & !kept) {
            let change = &self.changes[at];
            let object = change.object;
            let others = self.all(|it| it.object == object && it.past >> at & 1 == 0);
            // Any of the lock's changes that look alike may be the one that was acknowledged.
            let real = if object == Object::Lock {
                Changes::MAX
            } else {
                self.real
            };
            let rivals = others & !change.past & kept;
            let is_listed = || {
                let paths = conflicts(tree);
                paths
                    .iter()
                    .any(|it| Object::at(it.as_bytes()) == Some(object))
            };
            let has_yielded = self.yielded >> at & 1 == 1;
            let may_be_missing = match object.is_volatile() {
                true => has_yielded || rivals & real != 0,
                false if has_yielded => is_listed(),
                false => self.committed >> at & 1 == 0 && !self.is_linear && is_listed(),
            };
            let is_unseen = rivals != 0 && rivals & (self.exposed | self.acknowledged) == 0;
            if is_unseen
                && !object.is_volatile()
                && !has_yielded
                && self.acknowledged >> at & 1 == 1
            {
                let text = format!("has {:?} for {object}", object.read(tree));
                return violation("nothing unacknowledged overrules", node, text);
            }
            if !may_be_missing {
                let (shown, due) = (object.read(tree), &change.value);
                return violation(
                    rule,
                    node,
                    format!("has {shown:?} for {object}, not {due:?}"),
                );
            }
        }
        Ok(())
    }

    /// Applies the rules of an extended cluster to a tree that a node in this `group` shows with write bits. They come
    /// first, since they say which changes may yield.
    pub(crate) fn watches(&mut self, node: usize, tree: &Tree, group: &[usize]) -> Verdict {
        self.weighs_pasts(tree, group);
        self.weighs_silence(tree, group);
        self.weighs_c_daemons(group);
        self.keeps_guests(node, tree, group)?;
        self.weighs_ha();
        self.drops_left_locks(node, tree, group)?;
        self.keeps_locks(node, tree, group)
    }

    /// Checks a tree that a node shows with write bits. `members`: those whose changes it must show besides its own.
    /// `unanswered`: a change that it has applied and whose caller still waits. Its writer may show that a moment earlier.
    pub(crate) fn shows(
        &mut self,
        node: usize,
        tree: &Tree,
        members: &[usize],
        unanswered: Option<usize>,
    ) -> Verdict {
        if !self.has_c_daemon() {
            self.keeps(node, tree, self.known[node], "never back in time")?;
            let due = self.known_to(members) & !unanswered.map_or(0, |at| 1 << at);
            self.keeps(node, tree, due, "write bits come with all changes")?;
        }
        let is_needless = |path: &&String| {
            let object = Object::at(path.as_bytes()).or(Object::behind_firewall(path));
            // A directory is no object. After a start over, it is listed with the files that have yielded.
            let is_directory = object.is_none() && !path.contains('.') && has_started_over(tree);
            let changes = self.all(|it| is_directory || Some(it.object) == object);
            self.is_linear && changes & self.yielded == 0
        };
        if let Some(path) = conflicts(tree).iter().find(is_needless) {
            return violation(
                "work in turn makes no conflict",
                node,
                format!("lists {path}"),
            );
        }
        self.shares(node, tree, members);
        // Of several changes with one value, the reader sees one that the node knows already, or else the last.
        let values = self.values_in(tree) & !self.unsent;
        for at in each(values) {
            let alike = values & self.all(|it| it.object == self.changes[at].object);
            // A tree that has never had a guest does not show its removal.
            let is_new = has_started_over(tree) || self.memories[node] == Memory::Lost;
            let is_missing = self.changes[at].value.is_none() && is_new;
            if alike & self.known[node] == 0 && alike >> at == 1 && !is_missing {
                self.known[node] |= 1 << at;
                self.real |= 1 << at;
            }
        }
        Ok(())
    }

    /// A node shows the changes of these members, also where one of its own has the same value.
    fn shares(&mut self, node: usize, tree: &Tree, members: &[usize]) {
        self.known[node] |= self.values_in(tree) & self.known_to(members);
    }

    /// Checks a node with write bits in a cluster that has become idle.
    pub(crate) fn rests(
        &mut self,
        node: usize,
        tree: &Tree,
        members: &[usize],
        has_majority: bool,
    ) -> Verdict {
        let promised = self.all(|it| !self.has_c_daemon() || !it.object.is_volatile());
        let due = self.known_to(members) & promised & !self.shown_early(node);
        self.keeps(node, tree, due, "no takeover")?;
        self.shares(node, tree, members);
        self.keeps_floor(node, tree)?;
        self.keeps_floor_next_to_c(node, tree, members)?;
        self.keeps(
            node,
            tree,
            if has_majority {
                self.committed & promised
            } else {
                0
            },
            "kept",
        )?;
        self.keeps(
            node,
            tree,
            self.floors[node].changes,
            "never worse than the highest version",
        )
    }
}
