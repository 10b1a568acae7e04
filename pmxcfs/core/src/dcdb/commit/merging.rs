//! The merge of this node's offline changes into the cluster's tree, one step at a time.

use super::{
    Now, Outputs, Severity,
    callers::{Callers, Proposal, Who},
    disk::Disk,
    sequence::Sequence,
};
use crate::{
    dcdb::{
        ProposeError,
        lineage::{Standing, ledger},
    },
    group::NodeList,
    memdb::Tree,
    merge::{Context, MergeQueue, Outcome, Step},
    numbers::TreeVersion,
    wire::note::Mark,
};

#[derive(Clone, Debug, Default)]
enum State {
    /// The next step can be asked for.
    #[default]
    Ready,
    /// Nothing was possible with the tree of this version.
    Idle(TreeVersion),
    /// Waits until the database state with this sequence number is synced.
    Saving(Sequence),
    Submitting(Vec<Option<Outcome>>),
    Syncing(Option<bool>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Merging {
    state: State,
    /// Distinguishes the answers to this step from those to earlier ones.
    step: u64,
    /// Whether callers wait, so that their changes follow the merged ones.
    is_active: bool,
    /// Whether this member has given up a tree whose changes it can still apply or list.
    has_changes: bool,
    /// Whether it waits for the merges of other members, because they bring locks that it has shown.
    awaits_others: bool,
}

/// What a merge reads.
pub(super) struct Facts<'a> {
    /// The ID and the name of this node.
    pub(super) id: u32,
    pub(super) name: &'a str,
    pub(super) nodes: &'a NodeList,
    /// That of this member's last claim.
    pub(super) nonce: u64,
    /// The working tree, and its lineage.
    pub(super) tree: &'a Tree,
    pub(super) standing: &'a Standing,
    /// Whether this node can make changes.
    pub(super) may_submit: bool,
    /// Whether the merges of other members have yet to arrive.
    pub(super) has_others: bool,
}

/// What a merge changes.
pub(super) struct Parts<'a> {
    pub(super) queue: &'a mut MergeQueue,
    pub(super) disk: &'a mut Disk,
    pub(super) callers: &'a mut Callers,
    pub(super) out: &'a mut Outputs,
}

impl Merging {
    pub(super) fn new(queue: &MergeQueue) -> Self {
        Self {
            has_changes: queue.has_changes(),
            ..Self::default()
        }
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.has_changes || self.awaits_others
    }

    pub(super) fn has_changes(&self) -> bool {
        self.has_changes
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) fn wake(&mut self) {
        if let State::Idle(_) = self.state {
            self.state = State::Ready;
        }
    }

    /// Wakes an idle merge if the tree has changed, which may have made room for what could not be merged. Also wakes
    /// one that waits for other members, since its turn may have come.
    pub(super) fn retry_if_changed(&mut self, version: TreeVersion, queue: &MergeQueue) {
        if queue.is_waiting() || !matches!(self.state, State::Idle(tried) if tried == version) {
            self.wake();
        }
    }

    /// The tree was replaced. `lacks_locks`: whether the new one lacks locks that other members are about to merge.
    pub(super) fn interrupt(&mut self, queue: &mut MergeQueue, lacks_locks: bool) {
        self.step += 1;
        // What is being saved must be on disk before anything else is submitted.
        if !matches!(self.state, State::Saving(_)) {
            self.state = State::Ready;
        }
        queue.interrupted();
        self.has_changes = queue.has_changes();
        self.awaits_others |= lacks_locks && !queue.is_empty();
    }

    pub(super) fn step(&self) -> u64 {
        self.step
    }

    fn answered(&mut self, step: u64, at: usize, result: Result<u32, ProposeError>) {
        match &mut self.state {
            _ if step != self.step => {}
            State::Syncing(is_done) => *is_done = Some(result.is_ok()),
            State::Submitting(outcomes) => {
                let outcome = match result {
                    Ok(_) => Outcome::Done,
                    Err(
                        error @ (ProposeError::Op(_)
                        | ProposeError::NoSpace(_)
                        | ProposeError::Forbidden(_)
                        | ProposeError::InvalidContent(_)),
                    ) => Outcome::Refused(error.to_string()),
                    // The other errors say nothing about the change itself, so the merge retries it.
                    Err(_) => Outcome::Unknown,
                };
                if let Some(place) = outcomes.get_mut(at) {
                    *place = Some(outcome);
                }
            }
            _ => {}
        }
    }

    /// Takes the steps that are possible. Returns whether the merge has just finished, as far as it can.
    pub(super) fn advance(&mut self, now: Now, facts: &Facts<'_>, parts: &mut Parts<'_>) -> bool {
        for (step, at, result) in parts.callers.take_for_merge() {
            self.answered(step, at, result);
        }
        if parts.queue.has_news(facts.tree) {
            self.wake();
        }
        self.take_steps(now, facts, parts);
        let queue = &*parts.queue;
        let is_stuck = matches!(self.state, State::Idle(_)) && !queue.is_waiting();
        let was_unfinished = self.is_unfinished();
        self.has_changes &= !is_stuck && queue.has_changes();
        self.awaits_others &= facts.has_others;
        was_unfinished && !self.is_unfinished()
    }

    fn take_steps(&mut self, now: Now, facts: &Facts<'_>, parts: &mut Parts<'_>) {
        if parts.queue.is_empty() && !self.is_active {
            return;
        }
        loop {
            let queue = &mut *parts.queue;
            match &mut self.state {
                State::Saving(state) if parts.disk.synced().sequence >= *state => {}
                State::Submitting(outcomes) if outcomes.iter().all(Option::is_some) => {
                    queue.submitted(outcomes.drain(..).flatten().collect());
                }
                State::Syncing(Some(true)) | State::Ready => {}
                State::Syncing(Some(false)) => queue.interrupted(),
                State::Idle(_) => return self.is_active = false,
                _ => return,
            }
            self.state = State::Ready;
            self.is_active = true;
            if !facts.may_submit {
                return;
            }
            self.step += 1;
            self.state = self.next_step(now, facts, parts);
        }
    }

    fn next_step(&self, now: Now, facts: &Facts<'_>, parts: &mut Parts<'_>) -> State {
        let Parts {
            queue,
            disk,
            callers,
            out,
        } = parts;
        let context = Context {
            id: facts.id,
            name: facts.name.to_owned(),
            members: facts.nodes.nodes.iter().map(|it| it.name.clone()).collect(),
            now: now.unix,
            nonce: facts.nonce,
            past: facts.standing.past(facts.tree),
            lost_receipts: facts.standing.lineage().lost_receipts,
        };
        let version = facts.tree.version();
        match queue.next(facts.tree, &context) {
            Step::Save(rows) => {
                let state = disk.edit(rows.into_iter().map(ledger::unmerged_edit).collect());
                disk.want_synced(state);
                State::Saving(state)
            }
            Step::Submit(ops) => {
                let step = self.step;
                let proposal = |(at, (op, condition)): (usize, (_, Option<TreeVersion>))| {
                    let mark = condition.map_or(Mark::None, |it| Mark::if_version(it.0));
                    Proposal::new(now.at, Who::Merge(step, at), op, mark)
                };
                let outcomes = ops.iter().map(|_| None).collect();
                callers.park_first(ops.into_iter().enumerate().map(proposal).collect());
                State::Submitting(outcomes)
            }
            Step::Sync => {
                callers.await_durable(now.at, Who::Merge(self.step, 0), version);
                State::Syncing(None)
            }
            Step::Log { is_warning, text } => {
                let severity = if is_warning {
                    Severity::Warning
                } else {
                    Severity::Notice
                };
                out.log(severity, text);
                State::Ready
            }
            Step::Idle => State::Idle(version),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_to_interrupted_attempt_is_ignored() {
        let mut merging = Merging::default();
        merging.interrupt(&mut MergeQueue::default(), false);
        merging.state = State::Submitting(vec![None]);
        merging.answered(0, 0, Err(ProposeError::Busy));
        assert!(matches!(merging.state, State::Submitting(it) if it[0].is_none()));
    }
}
