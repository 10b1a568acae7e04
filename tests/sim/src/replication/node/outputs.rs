//! The daemon's shell: carries out the outputs of the committer. The work of its other threads, such as
//! disk writes, is queued until [`Daemon::store`] is called.

use std::hash::Hash as _;

use bytes::Bytes;
use pmxcfs::{
    dcdb::{
        ProposeError,
        commit::{Committer, Now, Output, Publication, Reads, Ticket},
    },
    group::McastError,
    memdb::Tree,
};

use super::{Answer, Daemon, Engine, Env, witness};
use crate::replication::{
    net::{Group, Refused, node_of},
    options::Defect,
};

impl Daemon {
    /// Takes the steps that are possible.
    pub(super) fn advance(&mut self, env: &mut Env) {
        self.overrule_wait(env);
        let now = self.now(env);
        let Engine::Current(committer) = &mut self.config else {
            return self.advance_legacy(env);
        };
        let (node, member, defect) = (self.node, self.member, self.defect);
        committer.advance(now, &mut |message| {
            message.hash(env.trace.hasher(env.now_ms, node));
            let sent = env
                .net
                .send(Group::Config, member, &distorted(message, defect));
            sent.map_err(|refused| match refused {
                Refused::Busy => McastError::Backpressure,
                Refused::NotMember => McastError::NotMember,
                Refused::Other => McastError::Other("no".into()),
            })
        });
        if let Err(invariant) = committer.validate() {
            env.check.fail(invariant, format!("node {}", self.node + 1));
        }
        while let Some(datagram) = committer.poll_datagram() {
            let loss = env.options.direct.unwrap_or(0);
            (datagram.to, &datagram.bytes).hash(env.trace.hasher(env.now_ms, node));
            env.check.counts.datagrams += 1;
            env.net
                .send_datagram(self.node, datagram, loss, &mut env.rng);
        }
        let summary = committer.summary();
        witness::hash_status(committer, &summary, env.trace.hasher(env.now_ms, node));
        // The changes of an offline session are still shown while the next synchronization is under way.
        let has_left_minority = !summary.is_synced && committer.has_offline_changes();
        let mut outputs = std::mem::take(&mut self.settled);
        outputs.extend(std::iter::from_fn(|| committer.poll()));
        self.is_refused = summary.refused.is_some();
        self.was_cut_off |= !summary.waits_for.is_empty();
        let was_offline = std::mem::replace(&mut self.is_offline, summary.is_offline);
        if self.is_offline && !was_offline {
            env.check.begins_offline(committer.tree());
        }
        self.has_offline_changes |= committer.has_offline_changes();
        if self.is_offline && committer.has_offline_changes() {
            self.made_offline = Some(committer.tree().root());
        }
        let returned = self.returning.take_if(|_| committer.is_quorate());
        if returned.is_some() {
            env.check.published(&self.published);
        }
        let is_current = !summary.is_offline || env.check.is_ordered();
        if let Some(before) = returned.filter(|_| is_current) {
            env.check.is_current(self.node, before);
        }
        let reads = committer.is_quorate().then(|| committer.reads());
        let passed = self
            .reader
            .take_if(|(barrier, _)| committer.has_passed(*barrier));
        if let Some((_, before)) = passed.filter(|_| reads.is_some() && is_current) {
            env.check.is_current(self.node, before);
        }
        if reads == Some(Reads::AfterBarrier) && self.reader.is_none() && env.rng.chance(20) {
            self.reader = Some((committer.barrier(), env.check.traced()));
        }
        env.check.nodes[self.node].has_lease =
            committer.is_quorate() && committer.reads() == Reads::Direct;
        for output in outputs {
            let is_late = has_left_minority && matches!(output, Output::Publish(_));
            self.carry_out(env, output, summary.is_offline || is_late);
        }
    }

    /// Plays the administrator who runs `pmxcfs stop-waiting`, in the histories that have one.
    fn overrule_wait(&mut self, env: &mut Env) {
        let now = self.now(env);
        let Engine::Current(committer) = &mut self.config else {
            return;
        };
        if self.defect == Some(Defect::Impatient) {
            committer.stop_waiting(now);
        } else if env.options.overrules_waits() && committer.stop_waiting(now) {
            env.check.missed.divide();
        }
    }

    fn carry_out(&mut self, env: &mut Env, output: Output, is_offline: bool) {
        witness::hash_output(&output, env.trace.hasher(env.now_ms, self.node));
        match output {
            Output::Publish(publication) => {
                let Publication { tree, changes } = *publication;
                let data = [tree.root().version, changes.is_none().into()];
                env.trace.add(env.now_ms, self.node, "publishes", data);
                env.check.counts.replaced += u64::from(changes.is_none());
                let is_offline = is_offline || self.made_offline == Some(tree.root());
                if is_offline && tree.root() != self.published.root() {
                    env.check.relax();
                }
                env.check.committed(self.node, &tree);
                env.check.published(&tree);
                self.published = tree.clone();
                self.unseen = Some(tree);
            }
            Output::Answer(ticket, result) => self.answer(env, ticket, &result, is_offline),
            Output::Store(job) => {
                if self.defect == Some(Defect::AnswerEarly) {
                    self.with_committer(env, |it, now| it.handle_stored(now, Ok(())));
                }
                let is_offline =
                    matches!(&self.config, Engine::Current(it) if it.has_offline_changes());
                self.jobs.push_back((*job, is_offline));
            }
            Output::Sync if self.defect == Some(Defect::NoSync) => {
                self.with_committer(env, |it, now| it.handle_synced(now, Ok(())));
            }
            Output::Sync => {
                self.is_syncing = true;
                self.synced_ms = (self.sync_ms > 0).then(|| env.now_ms + self.sync_ms);
            }
            Output::Leave(last) => {
                env.check.counts.leaves += 1;
                if let Some(message) = last {
                    // Only for the log of the others.
                    env.net.send(Group::Config, self.member, &message).ok();
                }
                env.net.leave(Group::Config, self.member);
            }
            Output::Synchronized => {
                env.check.counts.rounds += 1;
                let members = Vec::from_iter(self.members().into_iter().map(node_of));
                (env.check.missed).synchronized(self.node, &members, self.tree());
            }
            Output::Log(_, text) => {
                env.trace.log(env.now_ms, self.node, text);
            }
            Output::Conf(..) => {}
        }
    }

    /// Marks the calls whose answers were due when the loss of quorum was reported. A majority has those changes, and
    /// the checks of what was acknowledged apply to them. Any later success is a violation.
    pub(super) fn take_settled(&mut self) {
        let Engine::Current(committer) = &mut self.config else {
            return;
        };
        while let Some(output) = committer.poll() {
            if let Output::Answer(ticket, _) = &output
                && let Some(call) = self.calls.get_mut(ticket)
            {
                call.is_settled = true;
            }
            self.settled.push(output);
        }
    }

    pub(super) fn answer(
        &mut self,
        env: &mut Env,
        ticket: Ticket,
        result: &Result<u32, ProposeError>,
        is_offline: bool,
    ) {
        let Some(call) = self.calls.remove(&ticket) else {
            return env
                .check
                .fail("one answer per call", format!("node {}", self.node + 1));
        };
        let answer = match result {
            Ok(_) => Answer::Done,
            Err(ProposeError::Busy) => Answer::Unknown,
            Err(_) => Answer::Refused,
        };
        self.answers.push((call.client, answer));
        let has_changed = answer == Answer::Done && call.synced.is_none();
        self.has_joined |= has_changed;
        self.has_been_in_majority |= has_changed && !is_offline;
        if answer == Answer::Unknown {
            // If a node with such a record crashes, this one must wait for it, and cannot learn what became of its calls.
            let must_wait = !self.has_been_in_majority
                && matches!(&self.config, Engine::Current(it) if !it.summary().waits_for.is_empty());
            let begun_ms = call.begun_ms.filter(|_| !must_wait);
            let waited_ms = begun_ms.map(|begun| env.now_ms - begun);
            env.check.unanswered(self.node, waited_ms);
        }
        let counts = &mut env.check.counts;
        counts.refused += u64::from(*result == Err(ProposeError::NoQuorum));
        if is_offline && answer == Answer::Done {
            counts.offline += 1;
            env.check.relax();
        }
        // The answers of a legacy daemon guarantee nothing.
        let Engine::Current(committer) = &self.config else {
            return;
        };
        match (answer, call.synced, call.token) {
            (Answer::Done, Some(tree), _) if !self.was_cut_off && !is_offline => {
                env.check.synced(self.node, &tree)
            }
            (Answer::Done, None, token) => {
                if !self.quorate && !call.is_settled {
                    env.check.fail(
                        "no change without quorum",
                        format!("node {}", self.node + 1),
                    );
                }
                env.check.acknowledged(self.node, call.before);
                let members: Vec<_> = committer.members().map(node_of).collect();
                if let Some(drawn) = call.undoing {
                    env.trace
                        .log(env.now_ms, self.node, format!("acknowledges {}", drawn.op));
                    let version = self.published.root().version;
                    env.check
                        .acknowledged_undoing(self.node, drawn, &members, version);
                }
                if let Some(token) = token {
                    let text = format!("acknowledges {}", token.escape_ascii());
                    env.trace.log(env.now_ms, self.node, text);
                    let missed = &mut env.check.missed;
                    if let Some(earlier) = missed.acknowledged(token.clone(), &members, self.tree())
                    {
                        let text =
                            format!("node {} lacks {}", self.node + 1, earlier.escape_ascii());
                        env.check.fail("a minority has missed nothing", text);
                    }
                    env.check.acknowledged_token(self.node, token, &members);
                }
            }
            (Answer::Refused, _, Some(token)) => {
                let text = format!("refuses {}: {result:?}", token.escape_ascii());
                env.trace.log(env.now_ms, self.node, text);
                env.check.refused_token(token);
            }
            _ => {}
        }
    }

    pub(super) fn with_committer(&mut self, env: &Env, input: impl FnOnce(&mut Committer, Now)) {
        let now = self.now(env);
        if let Engine::Current(committer) = &mut self.config {
            input(committer, now);
        }
    }

    /// Returns whether the disk or the kernel has something to do for this process.
    #[must_use]
    pub(crate) fn has_items(&self, now_ms: u64) -> bool {
        let has_writes = !self.jobs.is_empty() || self.can_sync(now_ms);
        self.is_up && !self.paused && (self.unseen.is_some() || (has_writes && !self.disk_hangs))
    }

    fn can_sync(&self, now_ms: u64) -> bool {
        self.is_syncing && self.synced_ms <= Some(now_ms)
    }

    /// Lets the disk finish a transaction or a sync, or the kernel its invalidations.
    pub(crate) fn store(&mut self, env: &mut Env) {
        let can_write = !self.disk_hangs && (self.unseen.is_none() || env.rng.chance(500));
        if can_write && self.can_sync(env.now_ms) && (self.jobs.is_empty() || env.rng.chance(500)) {
            (self.is_syncing, self.synced_ms) = (false, None);
            self.disk.sync();
            self.with_committer(env, |it, now| it.handle_synced(now, Ok(())));
        } else if can_write && let Some((job, is_offline)) = self.jobs.pop_front() {
            let result = job.run(&mut self.disk);
            if self.defect == Some(Defect::DropRow) && env.rng.chance(100) {
                self.disk.drop_row();
            }
            if let (Ok(()), Some(difference)) = (&result, self.disk.difference(&job.new)) {
                let text = format!("node {}: {difference}", self.node + 1);
                env.check.fail("database equals tree", text);
            }
            if result.is_ok() {
                self.stored = Some(job.new);
                self.has_offline_changes &= is_offline;
            }
            if self.defect != Some(Defect::AnswerEarly) {
                self.with_committer(env, |it, now| it.handle_stored(now, result));
            }
        } else if let Some(tree) = self.unseen.take() {
            self.see(env, tree);
        }
        self.advance(env);
    }

    fn see(&mut self, env: &mut Env, tree: Tree) {
        let (generation, version) = (tree.generation(), tree.root().version);
        self.with_committer(env, |it, _| it.handle_seen(generation, version));
        if self.defect != Some(Defect::StaleCache) || env.rng.chance(800) {
            env.check.nodes[self.node].seen = tree;
        }
    }
}

/// The message as a node with that defect sends it.
fn distorted(message: &Bytes, defect: Option<Defect>) -> Bytes {
    let mut bytes = message.clone();
    // The version in a state.
    if defect == Some(Defect::HighestWins) && message.first() == Some(&2) && message.len() > 40 {
        let mut state = message.to_vec();
        if state[32..40] == [0; 8] {
            state[36] = 1;
        }
        bytes = state.into();
    }
    bytes
}
