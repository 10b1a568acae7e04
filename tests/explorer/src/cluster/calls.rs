//! Passes the requests of a client to its daemon, and their results to the oracle.

use pmxcfs::{
    dcdb::{
        ProposeError, Storage,
        commit::{Committer, Reads, Request},
        guard, offline_storage,
    },
    memdb::{Op, OpError, Stamp, Tree},
};

use super::Cluster;
use crate::{
    client::Client,
    daemon::node_id,
    disk::Disk,
    event::Action,
    objects::{MANAGED, Object, RESOURCES, guest_path},
    oracle::{Verdict, Violation, violation},
};

/// The stamp of a change in local mode.
const LOCAL: Stamp = Stamp {
    writer: 0,
    mtime: 1_700_000_000,
};

/// A client at work.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) client: Client,
    /// The request that is under way, with the oracle's number for its change.
    pending: Option<(Request, Option<usize>)>,
    /// The version of the last change that its node has made since that request.
    version: Option<u64>,
}

fn object_of(op: &Op) -> Option<Object> {
    match op {
        Op::Rename { to, .. } => Object::at(to),
        op => Object::at(op.path()),
    }
}

impl Cluster {
    pub(super) fn begin_calls(&mut self, node: usize, action: Action) {
        self.texts += 1;
        let text = format!("t{}", self.texts);
        let (nodes, has_lock) = (self.hosts.len(), self.hosts[node].has_lock);
        // Once guests run, it matters whose are taken over. Taking those of all others keeps the nodes alike.
        let count = if self.is_extended() { nodes - 1 } else { 1 };
        let others = (1..=count).map(|at| (node + at) % nodes).collect();
        let client = match action {
            Action::Status => Client::saving_status(node, text),
            Action::Idle => Client::idling(node, &text),
            Action::Lock => Client::locking(node, has_lock),
            Action::Edit | Action::Ha => {
                Client::saving(node, self.file_to_save(node, action, text))
            }
            _ => Client::working(node, others, text, has_lock, self.is_extended()),
        };
        self.begin_client(client);
    }

    /// Lets a client make its calls, in local mode if its daemon is stopped. Then takes so many steps, or all.
    pub(super) fn play_calls(&mut self, client: Client, steps: Option<u32>) -> Verdict {
        (self.began_at, self.moved_at) = (self.elapsed, self.elapsed);
        let node = client.node;
        if self.daemon(node).is_none() {
            self.call_locally(node, |cluster| cluster.begin_client(client))?;
        } else {
            self.begin_client(client);
        }
        self.take_steps(steps)
    }

    fn begin_client(&mut self, client: Client) {
        self.unfinished_clients += 1;
        self.caller = Some(Caller {
            client,
            pending: None,
            version: None,
        });
    }

    fn file_to_save(&self, node: usize, action: Action, text: String) -> (String, String) {
        match self.first_guest(node).filter(|_| action == Action::Edit) {
            Some(id) => (guest_path(node, id), text),
            None => (RESOURCES.into(), format!("vm:{MANAGED}")),
        }
    }

    /// Lets clients save as programs do whose temporary files are ordinary ones, in three changes.
    #[must_use]
    pub fn saving_in_steps(mut self) -> Self {
        self.saves_in_steps = true;
        self
    }

    /// The client's next request, on a node that shows this tree.
    fn next_request(&mut self, tree: &Tree, takes_saves: bool) -> Option<Request> {
        let caller = self.caller.as_mut()?;
        let request = caller
            .client
            .request(tree, takes_saves && !self.saves_in_steps)?;
        let mut change = None;
        if let Request::Change(op, _) = &request
            && let Some(object) = object_of(op).filter(|_| self.is_judged)
        {
            let mut after = tree.clone();
            after.apply(op, LOCAL);
            let value = match op {
                // Another guest may have the VMID by now.
                Op::Create { path } => Some(format!("{}=", path.escape_ascii())),
                _ => object.read(&after),
            };
            change = Some(self.oracle.asks(caller.client.node, object, value, tree));
        }
        (caller.pending, caller.version) = (Some((request.clone(), change)), None);
        Some(request)
    }

    /// Lets the client make its next request, if it can.
    pub(super) fn call(&mut self) {
        let Some(caller) = self.caller.as_ref().filter(|it| it.pending.is_none()) else {
            return;
        };
        let (node, now) = (caller.client.node, self.now());
        let daemon = self.daemon(node);
        let daemon = daemon.filter(|it| !it.is_stalled && !it.delays_readers());
        let daemon = daemon.filter(|it| it.has_write_bits() || caller.client.is_at_lock());
        let takes_saves = daemon
            .and_then(|it| it.core.ours())
            .is_some_and(Committer::takes_saves);
        let Some(tree) = daemon.map(|it| it.shown.clone()) else {
            return;
        };
        if let (Some(request), Some(daemon)) = (
            self.next_request(&tree, takes_saves),
            &mut self.hosts[node].daemon,
        ) {
            daemon.core.handle_request(now, request);
            daemon.is_woken = true;
        }
    }

    /// The daemon of a node has sent a change, which may be the client's.
    pub(super) fn sent(&mut self, node: usize) {
        let caller = self.caller.as_ref().filter(|it| it.client.node == node);
        if let Some((_, Some(change))) = caller.and_then(|it| it.pending.as_ref()) {
            self.oracle.sends(*change);
        }
    }

    /// A daemon has applied a change, which may be the client's.
    pub(super) fn applied(&mut self, node: usize, before: &Tree, after: &Tree) {
        if let Some(caller) = self.caller.as_mut().filter(|it| it.client.node == node)
            && after.root().writer == node_id(node)
        {
            caller.version = Some(after.root().version);
        }
        let pending = self.caller.as_ref().and_then(|it| it.pending.as_ref());
        if let Some((_, Some(change))) = pending {
            self.oracle.delivers(*change, before, after);
        }
    }

    /// The change whose caller still waits, if this node has applied all that the writer shows. When that caller is
    /// answered, [`Self::judge_readers`] requires the change on this node too.
    pub(super) fn unanswered_change(&self, node: usize) -> Option<usize> {
        let caller = self.caller.as_ref()?;
        let (_, change) = caller.pending.as_ref()?;
        let (writer, own) = (self.daemon(caller.client.node)?, self.daemon(node)?);
        change.filter(|_| own.core.tree().root().version >= writer.shown.root().version)
    }

    /// Checks that no other member with a lease answers a reader without the change that a node has just acknowledged.
    /// That node may show later ones than this `version`, which other nodes have made.
    fn judge_readers(&self, node: usize, version: Option<u64>) -> Verdict {
        let Some(writer) = self.daemon(node).filter(|it| it.core.ours().is_some()) else {
            return Ok(());
        };
        let shown = writer.shown.root().version;
        let version = version.map_or(shown, |it| it.min(shown));
        let is_stale = |other: &usize| {
            self.daemon(*other).is_some_and(|daemon| {
                let reads = daemon.core.ours().map(Committer::reads);
                daemon.has_write_bits()
                    && reads == Some(Reads::Direct)
                    && daemon.shown.root().version < version
            })
        };
        match self.peers(node).into_iter().find(is_stale) {
            Some(other) => violation(
                "seen when acknowledged",
                other,
                "answers readers without the change",
            ),
            None => Ok(()),
        }
    }

    pub(super) fn answered(&mut self, answer: Result<u32, ProposeError>) -> Verdict {
        let Some(mut caller) = self.caller.take() else {
            return Ok(());
        };
        let Some((request, change)) = caller.pending.take() else {
            let (rule, text) = ("one answer per call", format!("{answer:?} is another"));
            return Err(Violation { rule, text });
        };
        let (node, was_at_lock) = (caller.client.node, caller.client.is_at_lock());
        match (&answer, &request) {
            (Ok(_), Request::Change(op, _)) => {
                self.judge_readers(node, caller.version)?;
                self.acknowledged(node, op, change)?;
            }
            (Ok(_), _) => self.oracle.syncs(node),
            (Err(ProposeError::Busy), _) => {}
            (Err(_), _) => change.into_iter().for_each(|it| self.oracle.refuses(it)),
        }
        // The mount repeats a write that was meant for a tree which has been replaced, and a save that a member does not know.
        if answer == Err(OpError::Unsupported.into()) {
            caller.client.repeat();
        } else if answer != Err(ProposeError::Outdated)
            && let Some(call) = caller.client.answered(answer.is_ok())
        {
            let result = match &answer {
                Ok(_) => "ok",
                Err(ProposeError::Op(OpError::Exists)) => "EEXIST",
                Err(_) => "refused",
            };
            let line = || format!("call {} {call} = {result}", node + 1);
            self.say(line);
            self.calls.iter_mut().for_each(|calls| calls.push(line()));
        }
        let goes_on = match answer {
            Ok(_) | Err(ProposeError::Outdated | ProposeError::Op(OpError::Unsupported)) => true,
            Err(error) => was_at_lock && matches!(error, ProposeError::Op(_)),
        };
        self.unfinished_clients -= u32::from(goes_on && caller.client.is_done());
        self.caller = (goes_on && !caller.client.is_done()).then_some(caller);
        Ok(())
    }

    fn acknowledged(&mut self, node: usize, op: &Op, change: Option<usize>) -> Verdict {
        if let (Op::Mkdir { .. } | Op::Create { .. }, Some(change), Some(daemon)) =
            (op, change, self.daemon(node))
        {
            // A node with write bits is judged by what it shows.
            let mut members = self.members(node);
            members.retain(|it| *it == node || !daemon.has_write_bits());
            self.oracle.grants(node, change, &members)?;
        }
        if object_of(op) == Some(Object::Lock) {
            self.hosts[node].has_lock = matches!(op, Op::Mkdir { .. });
        }
        self.oracle.meet(&self.peers(node));
        if let Op::Save { .. } = op {
            // On a C daemon, the creation and the write of the temporary file would have raised the version too.
            (0..2).for_each(|_| self.oracle.acknowledges(node, None, false));
        }
        self.oracle
            .acknowledges(node, change, self.has_majority(node));
        for member in self.members(node) {
            if self.daemon(member).is_some_and(|it| it.is_stalled) {
                self.oracle.queues(node, member);
                self.note_old_record(member, node, change);
            }
        }
        let host = &self.hosts[node];
        if let Some(change) = change.filter(|_| host.daemon.is_none() && host.quorum.is_some()) {
            self.oracle.was_local(change);
        }
        if self.is_extended() {
            self.note_holders(node, op, change);
        }
        Ok(())
    }

    /// Notes what an acknowledged change means for the guests that run, and for the holders of the lock.
    fn note_holders(&mut self, node: usize, op: &Op, change: Option<usize>) {
        let (mut peers, host) = (self.peers(node), &self.hosts[node]);
        if !peers.contains(&node) {
            peers.push(node);
        }
        match &host.daemon {
            Some(daemon) => self.oracle.is_active(node, &daemon.shown, &peers),
            None => {
                _ = self
                    .oracle
                    .is_writable(node, &host.disk.stored.tree, &peers)
            }
        }
        let Some(change) = change else {
            return;
        };
        self.oracle.opposes(node, change, &self.members(node));
        match (object_of(op), op) {
            (Some(Object::Lock), Op::Mkdir { .. }) => self.oracle.holds(node, change, &peers),
            // A client stops a guest that it moves or destroys, if it can reach the guest's node.
            (Some(Object::Guest(id)), Op::Rename { .. } | Op::Delete { .. }) => {
                for peer in peers {
                    self.set_guests(peer, &self.hosts[peer].guests - &[id].into());
                }
            }
            _ => {}
        }
    }

    /// Starts the daemon in local mode, works, and stops it.
    pub(super) fn work_locally(&mut self, node: usize) -> Verdict {
        self.call_locally(node, |cluster| cluster.begin_calls(node, Action::Work))
    }

    /// Starts the daemon in local mode for the client that `begin` starts.
    fn call_locally(&mut self, node: usize, begin: impl FnOnce(&mut Self)) -> Verdict {
        let session = rng::Rng::new(self.next_member(node).pid.into()).below(u64::MAX);
        let mut disk = self.hosts[node].disk.clone();
        let (mut tree, mut verdict) = (disk.load(), Ok(()));
        self.hosts[node].runtime.open(&tree);
        begin(self);
        disk.write(|ledger| {
            let storage = offline_storage(&tree, Box::new(ledger), session);
            let mut storage = storage.expect("this disk does not fail");
            verdict = self.answer_at_once(node, &mut tree, LOCAL, Some(&mut *storage));
            tree
        });
        disk.sync();
        self.hosts[node].disk = disk;
        verdict
    }

    /// Lets a client work on a C daemon, which keeps no ledger.
    pub(super) fn work_on_legacy(&mut self, node: usize, action: Action) -> Verdict {
        let (mut tree, writer) = (self.hosts[node].disk.load(), node_id(node));
        self.begin_calls(node, action);
        self.answer_at_once(node, &mut tree, Stamp { writer, ..LOCAL }, None)?;
        self.hosts[node].disk = Disk::new(tree);
        Ok(())
    }

    /// Applies all requests of the client to a tree.
    fn answer_at_once(
        &mut self,
        node: usize,
        tree: &mut Tree,
        stamp: Stamp,
        mut storage: Option<&mut dyn Storage>,
    ) -> Verdict {
        while let Some(request) = self.next_request(tree, storage.is_some()) {
            // A C daemon passes it on; local mode does not.
            if storage.is_none() {
                self.sent(node);
            }
            let answer = match request {
                Request::Change(op, _) => guard::checked(tree, op).and_then(|op| {
                    let outcome = tree.apply(&op, stamp);
                    if let Some(storage) = &mut storage {
                        storage.commit(outcome.change.as_slice())?;
                    }
                    Ok(outcome.result?)
                }),
                _ => Ok(0),
            };
            self.answered(answer)?;
        }
        Ok(())
    }
}
