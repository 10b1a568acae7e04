//! Proposes an order for the overwrites of a file and its reads without a search, after Gibbons and Korach.
//!
//! Each content is written once, so its write and its reads follow each other. Such a group must precede
//! another if one of its calls ends before one of the other's begins. If any order allows for that, the
//! order by the sum of the group's earliest end and latest beginning does.

use std::collections::BTreeMap;
use std::time::Duration;

use super::call::{Answer, LINE, Request, repeats};
use super::model::Event;

/// An order that the caller has yet to check; `None` if there are other events than those.
pub(super) fn proposed_order(events: &[Event]) -> Option<Vec<&Event>> {
    let mut groups = BTreeMap::<Option<u32>, Vec<&Event>>::new();
    for event in events {
        let call = event.call()?;
        let number = match (call.request, &call.answer) {
            (Request::Write(number), _) => Some(number),
            (Request::Read(_), Answer::Value(numbers)) => numbers.first().copied(),
            (Request::Size, Answer::Size(size)) => last_of_size(events, *size, event.to),
            _ => return None,
        };
        groups.entry(number).or_default().push(event);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_cached_key(|(number, group)| {
        let end = group.iter().map(|it| it.to.as_nanos()).min();
        let begin = group.iter().map(|it| it.from.as_nanos()).max();
        // The empty file comes first.
        number.and(end.zip(begin)).map(|(end, begin)| end + begin)
    });
    let is_read = |event: &Event| event.call().is_some_and(|it| !it.request.is_change());
    let in_order = |(_, mut group): (_, Vec<_>)| {
        group.sort_by_key(|event: &&Event| (is_read(event), event.from));
        group
    };
    Some(groups.into_iter().flat_map(in_order).collect())
}

/// The number that a `stat` has probably seen: several may have the same size.
fn last_of_size(events: &[Event], size: u64, until: Duration) -> Option<u32> {
    let begun = events.iter().filter(|event| event.from <= until);
    let writes = begun.filter_map(|event| match event.call()?.request {
        Request::Write(number) if repeats(number) * LINE == size => Some((event.from, number)),
        _ => None,
    });
    writes.max().map(|(_, number)| number)
}
