//! What one object does if calls come one at a time, for the linearizability checker.
//!
//! A change with an unknown outcome and a power cut leave several values possible, so the state is a
//! set of values, and a call is legal if it fits one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use super::call::{Answer, Call, LINE, Object, Request, repeats};
use super::unseen::{Turn, with_turns, without_unseen_appends};
use super::zones::proposed_order;

/// The numbers in a file, or the place of another object.
type Value = Vec<u32>;

/// Something that happens at one moment between two times.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) from: Duration,
    pub(super) to: Duration,
    pub(super) step: Step,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// A call, and whether a power cut may undo it.
    Call(Call, bool),
    /// All nodes lose power.
    PowerCut,
    /// The nodes that were the last to start after that bring what only they had stored.
    Return,
    /// The calls before are left out: the object is in any of this many places, or in none.
    Anywhere(u32),
}

impl Event {
    pub(super) fn call(&self) -> Option<&Call> {
        match &self.step {
            Step::Call(call, _) => Some(call),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// Each with what a power cut may bring back instead.
    possible: BTreeMap<Value, BTreeSet<Value>>,
    /// What nodes may have stored at a power cut, until the object is changed again.
    stored: BTreeSet<Value>,
    /// The numbers of the next turns.
    turns: [usize; 2],
}

#[derive(Clone, Debug)]
struct Sequential;

impl Model for Sequential {
    type State = State;
    /// With the position at which a read has seen an appended line. That only saves the checker
    /// from trying all orders of concurrent appends.
    type Op = (Step, Option<usize>, Option<Turn>);
    type Metadata = ();

    fn init() -> State {
        State {
            possible: durable([Vec::new()]),
            ..State::default()
        }
    }

    fn step(state: &State, (step, position, turn): &Self::Op) -> (bool, State) {
        let mut next = State {
            turns: state.turns,
            ..State::default()
        };
        if let Some(turn) = turn {
            let due = &mut next.turns[usize::from(turn.is_volatile)];
            if *due != turn.number {
                return (false, next);
            }
            *due += 1;
        }
        let values = state.possible.keys();
        match step {
            Step::PowerCut => {
                let earlier = state.possible.values().flatten();
                next.stored = values.chain(earlier).cloned().collect();
                next.possible = durable(next.stored.iter().cloned());
            }
            Step::Return => next.possible = durable(values.chain(&state.stored).cloned()),
            Step::Anywhere(places) => {
                next.possible = durable((1..=*places).map(|it| vec![it]).chain([vec![]]));
            }
            Step::Call(call, is_volatile) => {
                if matches!(call.answer, Answer::Unknown(_)) {
                    next.possible.clone_from(&state.possible);
                }
                for (old, earlier) in &state.possible {
                    let fits = position.is_none_or(|at| at == old.len());
                    let Some(new) = after(old, call).filter(|_| fits) else {
                        continue;
                    };
                    let undone = next.possible.entry(new).or_default();
                    if *is_volatile || !call.may_change() {
                        undone.extend(earlier.iter().cloned());
                    }
                    undone.extend(is_volatile.then(|| old.clone()));
                }
                if !call.is_done() {
                    next.stored.clone_from(&state.stored);
                }
            }
        }
        (!next.possible.is_empty(), next)
    }
}

/// Possible values that no power cut undoes.
fn durable(values: impl IntoIterator<Item = Value>) -> BTreeMap<Value, BTreeSet<Value>> {
    let values = values.into_iter();
    values.map(|value| (value, BTreeSet::new())).collect()
}

/// The value after a call that has taken effect; `None` if its answer does not fit the value.
pub(super) fn after(old: &Value, call: &Call) -> Option<Value> {
    let keep = |fits: bool| fits.then(|| old.clone());
    match (call.request, &call.answer) {
        (_, Answer::Value(value)) => keep(value == old),
        (_, Answer::Size(size)) => {
            let lines = match call.object {
                Object::Appended => old.len() as u64,
                _ => old.first().map_or(0, |number| repeats(*number)),
            };
            keep(lines * LINE == *size)
        }
        (Request::Create(_), Answer::Present(_)) => keep(!old.is_empty()),
        (
            Request::Remove(at) | Request::Move(at, _) | Request::Stat(at) | Request::List(at),
            Answer::Present(is_present),
        ) => keep((*old == [at]) == *is_present),
        (Request::Write(number), _) => Some(vec![number]),
        (Request::Append(number), _) => Some([old.as_slice(), &[number]].concat()),
        (Request::Create(at), _) => old.is_empty().then(|| vec![at]),
        (Request::Remove(at), _) => (*old == [at]).then(Vec::new),
        (Request::Move(from, to), _) => (*old == [from]).then(|| vec![to]),
        (Request::Read(_) | Request::Size | Request::Stat(_) | Request::List(_), _) => None,
    }
}

/// Whether the events have an order that fits their times and the model; `None` if the checker does
/// not find out in time.
pub(super) fn is_linearizable(events: &[Event], limit: Duration) -> Option<bool> {
    if proposed_order(events).is_some_and(|order| is_valid(&order)) {
        return Some(true);
    }
    let fewer = without_unseen_appends(events);
    if fewer.len() < events.len() && is_linearizable_with(with_turns(&fewer), limit) == Some(true) {
        return Some(true);
    }
    is_linearizable_with(with_turns(events), limit)
}

/// Whether this order fits the times and the model.
fn is_valid(order: &[&Event]) -> bool {
    let (mut state, mut now) = (Sequential::init(), Duration::ZERO);
    order.iter().all(|event| {
        now = now.max(event.from);
        let is_legal;
        (is_legal, state) = Sequential::step(&state, &(event.step.clone(), None, None));
        is_legal && now <= event.to
    })
}

pub(super) fn is_linearizable_with(
    events: Vec<(&Event, Option<Turn>)>,
    limit: Duration,
) -> Option<bool> {
    let mut positions = BTreeMap::new();
    for call in events.iter().filter_map(|(event, _)| event.call()) {
        if let Answer::Value(numbers) = &call.answer {
            positions.extend(numbers.iter().copied().zip(0..));
        }
    }
    let time = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    let operation = |(event, turn): (&Event, Option<Turn>)| {
        let position = event.call().and_then(|call| match call.request {
            Request::Append(number) => positions.get(&number).copied(),
            _ => None,
        });
        Operation::<Sequential> {
            client_id: None,
            call_time: time(event.from),
            return_time: time(event.to),
            op: (event.step.clone(), position, turn),
            metadata: None,
        }
    };
    let operations: Vec<_> = events.into_iter().map(operation).collect();
    match check_operations_timeout(&operations, limit) {
        CheckResult::Ok => Some(true),
        CheckResult::Illegal => Some(false),
        CheckResult::Unknown => None,
    }
}
