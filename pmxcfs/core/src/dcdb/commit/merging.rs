//! Takes the steps by which the offline changes of this node reach the cluster, one at a time.

use super::{
    Committer, Now, Severity,
    callers::{Fate, Proposal, Who},
    timing::PROPOSE_LIMIT,
};
use crate::{
    dcdb::{ProposeError, lineage::ledger},
    merge::{Context, MergeQueue, Outcome, Step},
    wire::note::Mark,
};

#[derive(Clone, Debug, Default)]
enum State {
    /// The next step can be asked for.
    #[default]
    Ready,
    /// Nothing was possible with the tree of this version.
    Idle(u64),
    /// Waits until the database state with this sequence number is synced.
    Saving(u64),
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
    is_unfinished: bool,
}

impl Merging {
    pub(super) fn new(queue: &MergeQueue) -> Self {
        Self {
            is_unfinished: queue.has_changes(),
            ..Self::default()
        }
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.is_unfinished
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
    pub(super) fn look_again(&mut self, version: u64, queue: &MergeQueue) {
        if queue.is_waiting() || !matches!(self.state, State::Idle(tried) if tried == version) {
            self.wake();
        }
    }

    pub(super) fn interrupt(&mut self, queue: &mut MergeQueue) {
        self.step += 1;
        // What is being saved must be on disk before anything else is submitted.
        if !matches!(self.state, State::Saving(_)) {
            self.state = State::Ready;
        }
        queue.interrupted();
        self.is_unfinished = queue.has_changes();
    }

    pub(super) fn is_current(&self, who: Who) -> bool {
        !matches!(who, Who::Merge(step, _) if step != self.step)
    }

    pub(super) fn answered(&mut self, step: u64, at: usize, result: Result<u32, ProposeError>) {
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
                    // The other errors are no verdict on the change itself, so the merge looks at it again.
                    Err(_) => Outcome::Unknown,
                };
                if let Some(place) = outcomes.get_mut(at) {
                    *place = Some(outcome);
                }
            }
            _ => {}
        }
    }
}

impl Committer {
    /// Takes the steps of the merge that are possible, and shows its result once it has finished.
    pub(super) fn merge(&mut self, now: Now) {
        let app = self.dfsm.app();
        if app.merge_queue().has_news(app.tree()) {
            self.merging.wake();
        }
        self.take_steps(now);
        let queue = self.dfsm.app().merge_queue();
        let is_stuck = matches!(self.merging.state, State::Idle(_)) && !queue.is_waiting();
        if self.merging.is_unfinished && (is_stuck || !queue.has_changes()) {
            self.merging.is_unfinished = false;
            self.publish();
        }
    }

    /// Keeps the other members from waiting for this one's readers while it merges.
    pub(super) fn announce_merge(&mut self) {
        if self.merging.is_unfinished && (self.is_ready || self.liveness.holds_lease()) {
            self.consult(|liveness, _| liveness.handle_merging());
        }
    }

    fn take_steps(&mut self, now: Now) {
        if self.dfsm.app().merge_queue().is_empty() && !self.merging.is_active {
            return;
        }
        let is_active = self.entry.is_some_and(|entry| entry.active_from.is_some())
            && self.accepts().is_ok()
            && self.publisher.generation() == self.tree().generation();
        loop {
            let queue = self.dfsm.app_mut().merge_queue_mut();
            match &mut self.merging.state {
                State::Saving(state) if self.disk.synced().sequence >= *state => {}
                State::Submitting(outcomes) if outcomes.iter().all(Option::is_some) => {
                    queue.submitted(outcomes.drain(..).flatten().collect());
                }
                State::Syncing(Some(true)) | State::Ready => {}
                State::Syncing(Some(false)) => queue.interrupted(),
                State::Idle(_) => return self.merging.is_active = false,
                _ => return,
            }
            self.merging.state = State::Ready;
            self.merging.is_active = true;
            if !is_active {
                return;
            }
            self.merging.step += 1;
            self.merging.state = self.next_step(now);
        }
    }

    fn next_step(&mut self, now: Now) -> State {
        let context = Context {
            id: self.dfsm.own().node,
            name: self.node_name.clone(),
            members: self.nodes.nodes.iter().map(|it| it.name.clone()).collect(),
            now: now.unix,
            nonce: self.dfsm.app().nonce(),
            past: self.dfsm.app().standing().past(self.tree()),
            lost_receipts: self.dfsm.app().standing().lineage().lost_receipts,
        };
        let app = self.dfsm.app_mut();
        let version = app.version();
        match app.next_merge_step(&context) {
            Step::Save(rows) => {
                let state = self
                    .disk
                    .edit(rows.into_iter().map(ledger::unmerged_edit).collect());
                self.disk.want_synced(state);
                State::Saving(state)
            }
            Step::Submit(ops) => {
                let step = self.merging.step;
                let proposal = |(at, (op, condition)): (usize, (_, Option<u64>))| Proposal {
                    who: Who::Merge(step, at),
                    op,
                    mark: condition.map_or(Mark::None, Mark::if_version),
                    generation: None,
                    deadline: now.at + PROPOSE_LIMIT,
                    fate: Fate::Known,
                };
                let outcomes = ops.iter().map(|_| None).collect();
                self.callers
                    .park_first(ops.into_iter().enumerate().map(proposal).collect());
                State::Submitting(outcomes)
            }
            Step::Sync => {
                self.await_durable(now, Who::Merge(self.merging.step, 0), version);
                State::Syncing(None)
            }
            Step::Log { is_warning, text } => {
                let severity = if is_warning {
                    Severity::Warning
                } else {
                    Severity::Notice
                };
                self.log(severity, text);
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
        merging.interrupt(&mut MergeQueue::default());
        merging.state = State::Submitting(vec![None]);
        merging.answered(0, 0, Err(ProposeError::Busy));
        assert!(matches!(merging.state, State::Submitting(it) if it[0].is_none()));
    }
}
