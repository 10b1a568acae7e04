//! Tries every sequence of events, shorter ones first, and each state only once.

use std::{
    collections::{BTreeSet, HashSet},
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
    /// Whether it is [extended](Cluster::extended).
    pub is_extended: bool,
    /// Whether it is [patient](Cluster::patient).
    pub is_patient: bool,
    /// The events with which all begin.
    pub after: Sequence,
    /// How many events follow, at most. In an extended cluster, each rare fault but the first counts as one more.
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

impl Finding {
    /// The rule, and those of the events that make a kind of history.
    #[must_use]
    pub fn kind(&self) -> String {
        let name = |action: Action| match action {
            Action::Local => Some("local mode"),
            Action::Run => Some("running guests"),
            Action::Ha => Some("HA"),
            Action::Wipe => Some("lost database"),
            Action::Restore => Some("old image"),
            Action::CDaemon => Some("C daemon as a member"),
            _ if action.is_legacy() => Some("C daemons"),
            _ => None,
        };
        let names = BTreeSet::from_iter(self.events.0.iter().filter_map(|it| name(it.action)));
        let names = Vec::from_iter(names).join(", ");
        match names.is_empty() {
            true => self.violation.rule.to_owned(),
            false => format!("{} ({names})", self.violation.rule),
        }
    }
}

/// What the sequences of one length have added to a search.
#[derive(Clone, Copy, Debug)]
pub struct Level {
    /// New states.
    pub states: usize,
    /// Sequences that were played.
    pub sequences: u64,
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
    /// By length, without the sequences that are interrupted.
    pub levels: Vec<Level>,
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

    /// The rare faults that its events have, as bits.
    fn faults(&self) -> u8 {
        let events = self.events.0.iter().filter(|_| self.cluster.is_extended());
        events.fold(0, |faults, it| faults | fault_of(it.action))
    }

    /// Its length. Each rare fault but the first counts as one more event.
    fn cost(&self, next: Option<Action>) -> usize {
        let next = next.filter(|_| self.cluster.is_extended());
        let faults = self.faults() | next.map_or(0, fault_of);
        self.events.0.len() + (faults.count_ones() as usize).saturating_sub(1)
    }

    /// Whether an event is worth trying if so many can still follow it.
    fn is_useful(&self, Event { action, node, .. }: Event, left: usize) -> bool {
        let (cluster, hosts) = (&self.cluster, &self.cluster.hosts);
        if !cluster.is_extended() {
            // At rest, it makes no difference to the other nodes how a daemon or a host has ended, and nobody notices a
            // stall.
            use Action::{Freeze, Shutdown, Stall, Stop};
            return left > 0 || !matches!(action, Stop | Shutdown | Stall | Freeze);
        }
        let is_unused = |node: &usize| hosts[*node].image.as_ref().is_some_and(|it| it.is_unused);
        let unused = (0..hosts.len()).filter(is_unused).count();
        let is_stalled = |node| cluster.daemon(node).is_some_and(|it| it.is_stalled);
        match action {
            // A sequence that does not restore the images which it has taken is a shorter one.
            Action::Restore if is_unused(&node) => true,
            _ if unused > left => false,
            Action::Image => !is_unused(&node) && unused + 1 < left,
            // What runs, and what a node has lost, shows only when trees meet or get quorum. So that is the last event.
            Action::Start | Action::Boot | Action::Heal | Action::Force => true,
            Action::Resume | Action::Wipe => true,
            Action::Restore => hosts[node].daemon.is_none(),
            // Unless a daemon hangs, all is on disk, and a clean end leaves the same state as any other.
            Action::Stop | Action::Shutdown => left > 0 && (0..hosts.len()).any(is_stalled),
            Action::Kill | Action::PowerLoss | Action::Cut => left > 0 || is_stalled(node),
            Action::Stall | Action::Outage => left > 1,
            // Changes that all nodes get are as good as one.
            Action::Idle => left > 0 && cluster.peers(node).len() < hosts.len(),
            Action::CDaemon if hosts.iter().any(|it| it.runs_c_daemon) => false,
            _ => left > 0,
        }
    }

    /// The events with which a sequence stays within this cost.
    fn next_events(&self, limit: usize) -> Vec<Event> {
        let is_useful = |event: &Event| {
            let left = limit.checked_sub(self.cost(Some(event.action)) + 1);
            left.is_some_and(|left| self.is_useful(*event, left))
        };
        self.cluster.events().filter(is_useful).collect()
    }
}

/// The faults that are rare enough to be mixed only in shorter sequences.
fn fault_of(action: Action) -> u8 {
    match action {
        Action::Stall => 1,
        Action::Wipe => 2,
        Action::Image | Action::Restore => 4,
        Action::CDaemon => 16,
        Action::Ha => 32,
        Action::Edit => 64,
        _ if action.is_legacy() => 8,
        _ => 0,
    }
}

/// A state that is yet to be continued, as the last event and the state before it. That needs a fraction of the memory.
type Open = (Arc<State>, Option<Event>);

#[derive(Default)]
struct Progress {
    /// Each state, with the rare faults that have led to it.
    seen: HashSet<(u64, u8)>,
    next: Vec<Open>,
    outcome: Outcome,
}

/// Counts a sequence that has ended. Returns whether it has led to a new state, without a violation.
fn is_new(progress: &Mutex<Progress>, state: &State, verdict: Verdict) -> bool {
    let (fingerprint, faults) = (state.cluster.fingerprint(), state.faults());
    let mut progress = progress.lock().unpoisoned();
    progress.outcome.sequences += 1;
    let Err(violation) = verdict else {
        // A sequence with fewer faults can go on for longer.
        let mut fewer = (0..faults).filter(|it| it & !faults == 0);
        return !fewer.any(|it| progress.seen.contains(&(fingerprint, it)))
            && progress.seen.insert((fingerprint, faults));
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
        for second in state.next_events(usize::MAX) {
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
        if self.is_extended {
            cluster = cluster.extended();
        }
        if self.is_patient {
            cluster = cluster.patient();
        }
        cluster.play_all(&self.after)?;
        let mut progress = Mutex::new(Progress::default());
        let events = self.after.clone();
        let mut open = vec![(Arc::new(State { cluster, events }), None)];
        let limit = open[0].0.cost(None) + self.events;
        let interrupted = Mutex::new(Progress::default());
        // An interrupting event is played together with the one before it.
        for _ in usize::from(self.interrupts)..self.events {
            let queue = Mutex::new(open.into_iter());
            let take = || queue.lock().unpoisoned().next();
            let work = || {
                while let Some(open) = take() {
                    self.continue_from(open, limit, [&progress, &interrupted]);
                }
            };
            std::thread::scope(|scope| (0..self.threads).for_each(|_| drop(scope.spawn(work))));
            let progress = progress.get_mut().unpoisoned();
            open = std::mem::take(&mut progress.next);
            let earlier = progress.outcome.levels.iter();
            let states = progress.seen.len() - earlier.clone().map(|it| it.states).sum::<usize>();
            let played = earlier.map(|it| it.sequences).sum::<u64>();
            let sequences = progress.outcome.sequences - played;
            progress.outcome.levels.push(Level { states, sequences });
        }
        let mut outcome = Outcome::default();
        for progress in [progress, interrupted] {
            let progress = progress.into_inner().unpoisoned();
            outcome.states += progress.seen.len();
            outcome.sequences += progress.outcome.sequences;
            outcome.findings.extend(progress.outcome.findings);
            outcome.levels.extend(progress.outcome.levels);
        }
        Ok(outcome)
    }

    fn continue_from(
        &self,
        (before, last): Open,
        limit: usize,
        [progress, interrupted]: [&Mutex<Progress>; 2],
    ) {
        let mut state = State::clone(&before);
        if let Some(event) = last {
            state
                .play(event)
                .expect("an event has the same result each time");
        }
        let state = Arc::new(state);
        for event in state.next_events(limit) {
            let mut next = State::clone(&state);
            let verdict = next.play(event);
            if is_new(progress, &next, verdict) && !next.next_events(limit).is_empty() {
                let open = (Arc::clone(&state), Some(event));
                progress.lock().unpoisoned().next.push(open);
            }
            if self.interrupts {
                interrupt(interrupted, State::clone(&state), event);
            }
        }
    }
}
