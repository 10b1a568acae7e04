//! Tries every sequence of events, shorter ones first, and each state only once.

use std::{
    collections::HashSet,
    sync::{Arc, Mutex},
};

use corosync_os::locks::Unpoisoned as _;

use crate::{
    cluster::Cluster,
    event::{Action, Event, Sequence, Shape},
    oracle::{Verdict, Violation},
};

/// Which sequences are tried.
#[derive(Clone, Debug)]
pub struct Search {
    /// The cluster.
    pub shape: Shape,
    /// The events with which all begin.
    pub after: Sequence,
    /// How many events follow, at most.
    pub events: usize,
    /// Whether the last event interrupts the one before it, at each of its steps. All nodes are then brought back.
    pub interrupts: bool,
    /// How many threads search.
    pub threads: usize,
}

/// A sequence that violates a guarantee.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The events.
    pub events: Sequence,
    /// What went wrong in the last one.
    pub violation: Violation,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Outcome {
    /// How many different states it has reached.
    pub states: usize,
    /// How many sequences it has played to their end. The others continue from a state that one of these has reached.
    pub sequences: u64,
    /// Shorter ones first. None of them was continued.
    pub findings: Vec<Finding>,
}

/// A cluster, and the events that have led to it.
#[derive(Clone)]
struct State {
    cluster: Cluster,
    events: Sequence,
}

impl State {
    fn play(&mut self, event: Event) -> Verdict {
        self.events.0.push(event);
        self.cluster.play(event)
    }

    fn next_events(&self) -> Vec<Event> {
        self.cluster.events().collect()
    }

    /// Those that can end a sequence. At rest, it makes no difference to the other nodes how a daemon or a host has
    /// ended, and nobody notices a stall.
    fn last_events(&self) -> Vec<Event> {
        let is_distinct =
            |it: &Event| !matches!(it.action, Action::Stop | Action::Shutdown | Action::Stall);
        self.cluster.events().filter(is_distinct).collect()
    }
}

/// A state that is yet to be continued, as the last event and the state before it. That needs a fraction of the memory.
type Open = (Arc<State>, Option<Event>);

#[derive(Default)]
struct Progress {
    seen: HashSet<u64>,
    next: Vec<Open>,
    outcome: Outcome,
}

/// Counts a sequence that has ended. Returns whether it has led to a new state, without a violation.
fn is_new(progress: &Mutex<Progress>, state: &State, verdict: Verdict) -> bool {
    let fingerprint = state.cluster.fingerprint();
    let mut progress = progress.lock().unpoisoned();
    progress.outcome.sequences += 1;
    let Err(violation) = verdict else {
        return progress.seen.insert(fingerprint);
    };
    let events = state.events.clone();
    progress
        .outcome
        .findings
        .push(Finding { events, violation });
    false
}

/// Plays an event, and interrupts it with every other one at each of its steps.
fn interrupt(progress: &Mutex<Progress>, mut state: State, event: Event) {
    let mut goes_on = state.cluster.begin(event).is_ok();
    state.events.0.push(event);
    for steps in 0.. {
        if !goes_on {
            return;
        }
        state
            .events
            .0
            .iter_mut()
            .rev()
            .take(1)
            .for_each(|it| it.steps = Some(steps));
        for second in state.next_events() {
            let mut next = state.clone();
            let mut verdict = next.play(second);
            while is_new(progress, &next, verdict)
                && let Some(repair) = next.cluster.repair()
            {
                verdict = next.play(repair);
            }
        }
        goes_on = state.cluster.step() == Ok(true);
    }
}

impl Search {
    /// Tries all sequences.
    ///
    /// # Errors
    /// A violation in the events with which all begin.
    pub fn run(&self) -> Result<Outcome, Violation> {
        let mut cluster = Cluster::new(self.shape)?;
        cluster.play_all(&self.after)?;
        let mut progress = Mutex::new(Progress::default());
        let events = self.after.clone();
        let mut open = vec![(Arc::new(State { cluster, events }), None)];
        // An interrupting event is played together with the one before it.
        let levels = self.events.saturating_sub(self.interrupts.into());
        let interrupted = Mutex::new(Progress::default());
        for level in 1..=levels {
            let queue = Mutex::new(open.into_iter());
            let take = || queue.lock().unpoisoned().next();
            let work = || {
                while let Some(open) = take() {
                    self.continue_from(open, level < levels, [&progress, &interrupted]);
                }
            };
            std::thread::scope(|scope| (0..self.threads).for_each(|_| drop(scope.spawn(work))));
            open = std::mem::take(&mut progress.get_mut().unpoisoned().next);
        }
        let mut outcome = Outcome::default();
        for progress in [progress, interrupted] {
            let progress = progress.into_inner().unpoisoned();
            outcome.states += progress.seen.len();
            outcome.sequences += progress.outcome.sequences;
            outcome.findings.extend(progress.outcome.findings);
        }
        Ok(outcome)
    }

    fn continue_from(
        &self,
        (before, last): Open,
        has_more: bool,
        [progress, interrupted]: [&Mutex<Progress>; 2],
    ) {
        let mut state = State::clone(&before);
        if let Some(event) = last {
            state
                .play(event)
                .expect("an event has the same result each time");
        }
        let state = Arc::new(state);
        let events = match has_more || self.interrupts {
            true => state.next_events(),
            false => state.last_events(),
        };
        for event in events {
            let mut next = State::clone(&state);
            let verdict = next.play(event);
            if is_new(progress, &next, verdict) && has_more {
                let open = (Arc::clone(&state), Some(event));
                progress.lock().unpoisoned().next.push(open);
            }
            if self.interrupts {
                interrupt(interrupted, State::clone(&state), event);
            }
        }
    }
}
