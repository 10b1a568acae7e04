//! Reduces a history that is not linearizable to the calls that show it.
//!
//! Invariant: each reduction keeps a linearizable history linearizable, so what is left is proof.

use std::collections::BTreeSet;
use std::time::Duration;

use super::call::{Answer, Call, Object, Request};
use super::model::{Event, Step, after, is_linearizable};
use lab::wait::now;

/// Time for one attempt, and for all.
const ATTEMPT: Duration = Duration::from_millis(500);
const ALL: Duration = Duration::from_secs(4);

/// The events that are needed to show that `events` of an object with that many places are not
/// linearizable.
pub(super) fn shrink(mut events: Vec<Event>, places: u32) -> Vec<Event> {
    let start = now();
    let fails =
        |events: &[Event]| start.elapsed() < ALL && is_linearizable(events, ATTEMPT) == Some(false);
    events.sort_by_key(|event| event.to);
    let first = events.partition_point(|last| !fails(&until(&events, last.to)));
    if let Some(last) = events.get(first) {
        events = until(&events, last.to);
    }
    let is_file = events
        .iter()
        .filter_map(Event::call)
        .any(|it| it.object.is_file());
    let mut size = events.len();
    while size > 1 {
        size = size.div_ceil(2);
        let mut at = 0;
        while at < events.len() {
            let fewer = without(&events, at..at + size);
            if fewer.len() < events.len() && fails(&fewer) {
                events = fewer;
            } else {
                at += size;
            }
        }
    }
    events.sort_by_key(|event| event.from);
    let mut ends = (1..events.len())
        .rev()
        .filter_map(|at| since(&events, at, places));
    let end = ends.find(|end| !is_file && fails(end));
    end.unwrap_or(events)
}

/// The history as it was at a time.
fn until(events: &[Event], time: Duration) -> Vec<Event> {
    let begun = events.iter().filter(|event| event.from <= time).cloned();
    let as_then = |mut event: Event| {
        if let (true, Step::Call(call, _)) = (event.to > time, &mut event.step) {
            if !call.may_change() {
                return None;
            }
            if call.is_done() {
                call.answer = Answer::Unknown(0);
            }
        }
        Some(event)
    };
    begun.filter_map(as_then).collect()
}

/// The history without some reads and writes of files, and without what others saw of those writes.
fn without(events: &[Event], range: std::ops::Range<usize>) -> Vec<Event> {
    let chosen = events.iter().take(range.end).skip(range.start);
    let number = |call: &Call| match call.request {
        Request::Write(number) | Request::Append(number) => Some(number),
        _ => None,
    };
    let gone: BTreeSet<u32> = chosen.filter_map(Event::call).filter_map(number).collect();
    let left = |(index, event): (usize, &Event)| {
        let mut event = event.clone();
        let Step::Call(call, _) = &mut event.step else {
            return Some(event);
        };
        let is_kept = match (call.object, &mut call.answer) {
            (object, _) if range.contains(&index) => !object.is_file() && call.may_change(),
            (Object::Appended, Answer::Value(numbers)) => {
                numbers.retain(|number| !gone.contains(number));
                true
            }
            (Object::Appended, Answer::Size(_)) => gone.is_empty(),
            (_, Answer::Value(_) | Answer::Size(_)) => {
                gone.iter().all(|it| after(&vec![*it], call).is_none())
            }
            _ => true,
        };
        is_kept.then_some(event)
    };
    events.iter().enumerate().filter_map(left).collect()
}

/// The history from an event on, if all calls with an answer before it had returned by then.
fn since(events: &[Event], at: usize, places: u32) -> Option<Vec<Event>> {
    let (before, rest) = events.split_at(at);
    let (open, closed): (Vec<_>, Vec<_>) = before.iter().partition(|it| it.to == Duration::MAX);
    let end = closed.iter().map(|event| event.to).max()?;
    // A power cut could bring back what is left out.
    let is_apart = |event: &Event| end < event.from && event.call().is_some();
    let anywhere = Event {
        from: end,
        to: end,
        step: Step::Anywhere(places),
    };
    let all = open.into_iter().chain([&anywhere]).chain(rest);
    rest.iter().all(is_apart).then(|| all.cloned().collect())
}
