//! Spares the checker the calls that decide nothing, above all the orders of overwrites that no read has
//! seen: fifteen at a time have more than it can try.
//!
//! Such overwrites differ only in their times. One that lasts from before another until after it can take
//! effect just before that one, and is left out. Of the others, the one that began first also ended first,
//! so any valid order stays valid if they are put into that one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::call::{Answer, LINE, Request, repeats};
use super::model::{Event, Step};

/// The place of an overwrite among those that a power cut may undo, or among the others.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) is_volatile: bool,
    pub(super) number: usize,
}

/// Leaves out the appends with an unknown outcome whose line no read has shown. They need not have happened,
/// so a valid order of the rest is one of all; and each of them multiplies the possible contents.
pub(super) fn without_unseen_appends(events: &[Event]) -> Vec<Event> {
    let calls = || events.iter().filter_map(Event::call);
    let is_seen = |number| {
        calls().any(|it| matches!(&it.answer, Answer::Value(all) if all.contains(&number)))
    };
    let counts = |event: &&Event| match event.call().map(|it| (it.request, &it.answer)) {
        Some((Request::Append(number), Answer::Unknown(_))) => is_seen(number),
        _ => true,
    };
    events.iter().filter(counts).cloned().collect()
}

/// Leaves out the reads that others imply. Without a power cut, a file has each content during one stretch of
/// time. If the read of it that ends first and the one that begins last both meet that stretch, all do.
fn without_implied_reads(events: &[Event]) -> Vec<&Event> {
    if events.iter().any(|event| event.call().is_none()) {
        return events.iter().collect();
    }
    let (mut kept, mut reads) = (Vec::new(), BTreeMap::<&Answer, Vec<&Event>>::new());
    for (event, call) in events.iter().filter_map(|it| Some((it, it.call()?))) {
        match (&call.answer, call.object) {
            (Answer::Value(_), object) if object.is_file() => {
                reads.entry(&call.answer).or_default().push(event);
            }
            _ => kept.push(event),
        }
    }
    for equal in reads.into_values() {
        kept.extend(equal.iter().copied().min_by_key(|event| event.to));
        let last = equal.iter().copied().max_by_key(|event| event.from);
        kept.extend(last.filter(|_| equal.len() > 1));
    }
    kept
}

/// The events that decide, each with its turn if it has one.
pub(super) fn with_turns(events: &[Event]) -> Vec<(&Event, Option<Turn>)> {
    let (mut numbers, mut sizes) = (BTreeSet::<u32>::new(), BTreeSet::new());
    for call in events.iter().filter_map(Event::call) {
        match &call.answer {
            Answer::Value(value) => numbers.extend(value),
            Answer::Size(size) => sizes.extend([*size]),
            _ => {}
        }
    }
    let is_unseen = |request| {
        matches!(request, Request::Write(number)
            if !numbers.contains(&number) && !sizes.contains(&(repeats(number) * LINE)))
    };
    let (mut all, mut unseen) = (Vec::new(), [Vec::new(), Vec::new()]);
    for event in without_implied_reads(events) {
        match &event.step {
            // One whose outcome is unknown may as well not have happened.
            Step::Call(call, is_volatile) if is_unseen(call.request) => {
                unseen[usize::from(*is_volatile)].extend(call.is_done().then_some(event));
            }
            _ => all.push((event, None)),
        }
    }
    for (mut writes, is_volatile) in unseen.into_iter().zip([false, true]) {
        writes.sort_by_key(|event| (event.to, Reverse(event.from)));
        let mut latest: Option<Duration> = None;
        writes.retain(|event| {
            let contains_none = latest < Some(event.from);
            latest = latest.max(Some(event.from));
            contains_none
        });
        let turns = (0..).map(|number| Turn {
            is_volatile,
            number,
        });
        all.extend(writes.into_iter().zip(turns.map(Some)));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::call::{Call, Object, Source};
    use super::super::model::{is_linearizable, is_linearizable_with};
    use super::*;
    use lab::rng::Rng;

    const LIMIT: Duration = Duration::from_secs(60);

    fn event(request: Request, answer: Answer, [from, length]: [u64; 2], volatile: bool) -> Event {
        let is_open = matches!(answer, Answer::Unknown(_));
        let time = Duration::from_millis(from)..=Duration::from_millis(from + length);
        let call = Call::new(1, Object::Replaced, request, answer, time);
        Event {
            from: call.begun,
            to: if is_open { Duration::MAX } else { call.ended },
            step: Step::Call(call, volatile),
        }
    }

    fn read(number: u32, time: [u64; 2]) -> Event {
        let answer = Answer::Value(vec![number]);
        event(Request::Read(Source::Mount), answer, time, false)
    }

    #[test]
    fn verdicts_are_those_of_all_orders() {
        let mut verdicts = [0; 2];
        for seed in 0..4000 {
            let mut random = Rng::new(seed);
            let mut draw = |limit| random.below(limit);
            let mut events = Vec::new();
            for number in 0..6 {
                let is_done = draw(5) > 0;
                let answer = if is_done {
                    Answer::Done
                } else {
                    Answer::Unknown(0)
                };
                let time = [draw(20), draw(15)];
                events.push(event(Request::Write(number), answer, time, draw(2) == 0));
            }
            for _ in 0..2 {
                let number = draw(6).try_into().unwrap();
                for _ in 0..=draw(3) {
                    events.push(read(number, [10 + draw(30), draw(5)]));
                }
            }
            for step in [Step::PowerCut, Step::Return]
                .into_iter()
                .take(draw(3).try_into().unwrap())
            {
                let from = Duration::from_millis(draw(40));
                events.push(Event {
                    from,
                    to: from,
                    step,
                });
            }
            let all = events.iter().map(|event| (event, None)).collect();
            let expected = is_linearizable_with(all, LIMIT).unwrap();
            assert_eq!(is_linearizable(&events, LIMIT), Some(expected), "{seed}");
            verdicts[usize::from(expected)] += 1;
        }
        assert!(verdicts.iter().all(|count| *count > 200), "{verdicts:?}");
    }

    #[test]
    fn many_appends_of_unknown_outcome_are_decided() {
        let append = |at: u32| event(Request::Append(at), Answer::Unknown(0), [0, 1], false);
        let mut events: Vec<Event> = (0..30).map(append).collect();
        events.push(read(7, [200, 1]));
        assert_eq!(is_linearizable(&events, LIMIT), Some(true));
    }

    #[test]
    fn many_concurrent_overwrites_that_were_read_are_decided() {
        let write = |at: u32| event(Request::Write(at), Answer::Done, [at.into(), 100], false);
        let mut events: Vec<Event> = (0..60).map(write).collect();
        events.extend((0..60).map(|at| read(at, [0, 200])));
        events.push(read(0, [300, 1]));
        assert_eq!(is_linearizable(&events, LIMIT), Some(true));
    }

    #[test]
    fn many_concurrent_overwrites_are_decided() {
        let write = |at: u32| event(Request::Write(at), Answer::Done, [at.into(), 100], false);
        let mut events: Vec<Event> = (0..60).map(write).collect();
        events.push(read(0, [200, 1]));
        assert_eq!(is_linearizable(&events, LIMIT), Some(true));
        events.push(write(120));
        events.push(read(0, [300, 1]));
        assert_eq!(is_linearizable(&events, LIMIT), Some(false));
    }
}
