//! The tree that readers see: the working tree as far as it is committed.
//!
//! A member that takes the leader's tree and has changes to merge withholds that tree until they have arrived. Its
//! readers wait if it has write bits, and otherwise keep the old tree.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    Output, Outputs, Publication, Ticket, disk::Disk, member::LocalMember, merging::Merging,
    unconfirmed::place,
};
use crate::{
    dcdb::session::Session,
    layout::CONF,
    memdb::{Change, Tree},
    numbers::TreeVersion,
    wire::MemberId,
};

/// A state of the working tree that is not shown yet.
#[derive(Clone, Debug)]
struct Pending {
    tree: Tree,
    /// `None` if the tree was replaced.
    change: Option<(Change, Option<Ticket>)>,
    /// Whether `corosync.conf` may have changed, and then whether this node requests the reload.
    conf: Option<bool>,
}

/// The result of [`View::publish`], which the committer records in the lineage.
#[derive(Debug)]
pub(super) struct Shown {
    /// The states that have left the queue, oldest first.
    pub(super) trees: Vec<Tree>,
    /// Up to which version the working tree is both shown and committed; `None` if it does not count as shown.
    pub(super) committed: Option<TreeVersion>,
    /// Whether a tree that was withheld for a merge has just been published.
    pub(super) is_released: bool,
}

/// See [`Output::Conf`].
#[derive(Clone, Debug)]
struct HeldConf {
    content: Bytes,
    reload: bool,
}

#[derive(Clone, Debug)]
pub(super) struct View {
    pending: VecDeque<Pending>,
    tree: Tree,
    /// Whether the shell has yet to get `tree`.
    is_withheld: bool,
    /// Generation and version of the tree that all readers see.
    shown: (u64, TreeVersion),
    /// Changes of legacy members up to this version do not wait for a commit.
    unconfirmed_until: TreeVersion,
    /// Changes up to this version are shown once they are stored, even if their session has ended.
    answered_until: TreeVersion,
    /// A committed `corosync.conf` that is not written to the host yet, for example because another version
    /// waits to be merged.
    held_conf: Option<HeldConf>,
    /// Whether the host gets the `corosync.conf` of the working tree as soon as that is known to be committed.
    is_conf_withheld: bool,
}

impl View {
    pub(super) fn new(tree: &Tree) -> Self {
        Self {
            pending: VecDeque::new(),
            tree: tree.clone(),
            is_withheld: false,
            shown: place(tree),
            unconfirmed_until: TreeVersion::ZERO,
            answered_until: TreeVersion::ZERO,
            held_conf: None,
            is_conf_withheld: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.shown == place(&self.tree)
    }

    pub(super) fn is_withheld(&self) -> bool {
        self.is_withheld
    }

    pub(super) fn tree(&self) -> &Tree {
        &self.tree
    }

    pub(super) fn generation(&self) -> u64 {
        self.tree.generation()
    }

    pub(super) fn version(&self) -> TreeVersion {
        self.tree.version()
    }

    /// How far readers see the tree of this generation.
    pub(super) fn shown(&self, generation: u64) -> TreeVersion {
        if self.shown.0 == generation {
            self.shown.1
        } else {
            TreeVersion::ZERO
        }
    }

    pub(super) fn applied(&mut self, change: Change, ticket: Option<Ticket>, tree: Tree) {
        self.pending.push_back(Pending {
            tree,
            change: Some((change, ticket)),
            conf: None,
        });
    }

    /// The working tree was replaced. If the new tree continues the old one, the old tree's pending changes are
    /// shown first, so that the mount learns which of its callers' writes were applied.
    pub(super) fn replaced(&mut self, tree: Tree, is_continued: bool) {
        (self.unconfirmed_until, self.answered_until) = (TreeVersion::ZERO, TreeVersion::ZERO);
        if !is_continued {
            self.pending.clear();
        }
        self.pending.push_back(Pending {
            tree,
            change: None,
            conf: None,
        });
    }

    pub(super) fn conf_changed(&mut self, reload: bool) {
        if let Some(last) = self.pending.back_mut() {
            last.conf = Some(reload);
        }
    }

    pub(super) fn roll_back(&mut self, tree: &Tree) {
        self.pending.retain(|it| place(&it.tree) <= place(tree));
    }

    /// Takes the next publication up to a version: either one replaced tree, or all consecutive changes.
    fn take(&mut self, version: TreeVersion) -> Option<Publication> {
        let mut last = None;
        let mut changes = Vec::new();
        while let Some(first) = self.pending.front()
            && first.tree.version() <= version
            && (first.change.is_some() || changes.is_empty())
            && let Some(Pending { tree, change, conf }) = self.pending.pop_front()
        {
            if let Some((reload, content)) = conf.zip(tree.file(CONF.as_bytes())) {
                let reload = reload
                    || self
                        .held_conf
                        .as_ref()
                        .is_some_and(|earlier| earlier.reload);
                self.held_conf = Some(HeldConf { content, reload });
            }
            self.tree = tree.clone();
            let Some(change) = change else {
                let changes = None;
                return Some(Publication { tree, changes });
            };
            changes.push(change);
            last = Some(tree);
        }
        let changes = Some(changes);
        last.map(|tree| Publication { tree, changes })
    }

    /// Whether readers are shown states of this tree, and not of one that it has replaced.
    pub(super) fn follows(&self, tree: &Tree) -> bool {
        self.generation() == tree.generation()
    }

    /// A message has led to this version. Its sender may answer the caller without this member.
    pub(super) fn delivered(&mut self, member: &LocalMember, from: MemberId, version: TreeVersion) {
        // A legacy member does not wait for a commit, so its change is shown at once.
        if member
            .session()
            .is_some_and(|it| it.legacy().contains(&from))
        {
            self.unconfirmed_until = version;
        }
        self.may_be_answered(member, from, version);
    }

    /// The member `by` has degraded the session. The new one also answers the callers of the changes that the last one has
    /// left uncommitted.
    pub(super) fn degraded(&mut self, member: &LocalMember, by: MemberId) {
        self.may_be_answered(member, by, member.version());
    }

    /// In an offline session, the member `by` may answer the changes up to this version without this one. If this daemon
    /// finds them in its queue after a pause, it must not keep them from its readers while the next synchronization waits
    /// for a third daemon.
    fn may_be_answered(&mut self, member: &LocalMember, by: MemberId, version: TreeVersion) {
        if by != member.own() && member.is_offline() {
            self.answered_until = version;
        }
    }

    /// See [`super::Committer::conf_at_start`].
    pub(super) fn conf_at_start(&mut self, member: &LocalMember, has_own: bool) -> Option<Bytes> {
        let conf = member.tree().find(CONF.as_bytes())?;
        self.is_conf_withheld = has_own && conf.changed() > member.known_committed();
        let is_due = !self.is_conf_withheld && !member.merge_queue().has_conf();
        member.tree().file(CONF.as_bytes()).filter(|_| is_due)
    }

    /// All readers see the tree of this generation and version, or a later one.
    pub(super) fn handle_seen(&mut self, generation: u64, version: TreeVersion) {
        self.shown = self.shown.max((generation, version));
    }

    /// Publishes the states of the working tree that are committed.
    pub(super) fn publish(
        &mut self,
        member: &LocalMember,
        merging: &Merging,
        disk: &Disk,
        out: &mut Outputs,
    ) -> Shown {
        let session = member.entered();
        let is_offline = session.is_some() && member.is_offline();
        let committed = session.map_or(TreeVersion::ZERO, Session::committed);
        let mut version = committed.max(self.unconfirmed_until);
        let stored = disk.stored();
        if session.is_none() && member.is_ready() && stored.generation == self.generation() {
            version = version.max(stored.version.min(self.answered_until));
        }
        // Members without quorum show the newest committed tree that they have, unless that would hide
        // changes that wait to be merged.
        if is_offline
            && !member.quorum.is_quorate
            && (member.merge_queue().is_empty() || member.merge_queue().is_waiting())
            && let Some(first @ Pending { change: None, .. }) = self.pending.front_mut()
        {
            if first.tree.version() <= member.known_committed() {
                version = version.max(first.tree.version());
            } else {
                // The node may need the configuration in it to get quorum.
                self.is_conf_withheld |= first.conf.take().is_some();
            }
        }
        // In an offline session, the tree that the daemon started with counts as shown only once the node reports
        // quorum or merges.
        let is_seen = !is_offline || member.is_ready() || merging.is_active();
        // A merge needs the disk. Without it the node is read-only, and its readers follow the cluster.
        let withholds = merging.is_unfinished() && disk.trouble().is_none();
        let mut trees = Vec::new();
        while let Some(publication) = self.take(version) {
            trees.push(publication.tree.clone());
            self.is_withheld |= withholds && publication.changes.is_none();
            if !self.is_withheld {
                out.push(Output::Publish(publication.into()));
            }
        }
        let is_released = self.is_withheld && !withholds;
        if is_released {
            self.is_withheld = false;
            let (tree, changes) = (self.tree().clone(), None);
            out.push(Output::Publish(Publication { tree, changes }.into()));
        }
        let is_seen = (is_seen || !trees.is_empty()) && self.follows(member.tree());
        Shown {
            trees,
            committed: is_seen.then(|| self.version().min(committed)),
            is_released,
        }
    }

    /// Gives the host its `corosync.conf` once nothing can undo or replace that.
    pub(super) fn release_conf(&mut self, member: &LocalMember, disk: &Disk, out: &mut Outputs) {
        if self.is_conf_withheld
            && let Some(conf) = member.tree().find(CONF.as_bytes())
            && conf.changed() <= member.known_committed()
        {
            self.is_conf_withheld = false;
            self.held_conf = member.tree().file(CONF.as_bytes()).map(|content| HeldConf {
                content,
                reload: true,
            });
        }
        if !(disk.may_lose_record(member) || member.merge_queue().has_conf())
            && let Some(HeldConf { content, reload }) = self.held_conf.take()
        {
            out.push(Output::Conf(content, reload));
        }
    }
}
