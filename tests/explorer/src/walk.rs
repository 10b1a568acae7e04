//! Random sequences, for the waits of larger clusters. Those show only after more events than a search can try.

use rng::Rng;

use crate::{
    cluster::Cluster,
    event::{Action, Event, Sequence},
    search::Finding,
};

/// The actions of every walk, with their weights.
const USUAL: [(Action, usize); 14] = [
    (Action::Status, 8),
    (Action::Stop, 2),
    (Action::Kill, 1),
    (Action::Start, 4),
    (Action::Shutdown, 4),
    (Action::PowerLoss, 2),
    (Action::Boot, 4),
    (Action::Cut, 2),
    (Action::Heal, 2),
    (Action::Restart, 2),
    (Action::RestartCorosync, 1),
    (Action::Reboot, 2),
    (Action::Freeze, 1),
    (Action::Thaw, 2),
];

/// Only some walks have these, since they suspend some of the checks until all nodes have met.
const RARE: [&[Action]; 2] = [&[Action::Force], &[Action::Stall, Action::Resume]];

/// Plays so many random events on a copy of the cluster, and then brings all nodes back. Returns how many events have
/// left a node waiting.
///
/// # Errors
/// A violation, with the events that it needs.
pub fn walk(start: &Cluster, events: usize, seed: u64) -> Result<usize, Finding> {
    let (mut cluster, mut rng) = (start.clone(), Rng::new(seed));
    let repeated = |(action, weight): &(Action, usize)| vec![*action; *weight];
    let mut actions = Vec::from_iter(USUAL.iter().flat_map(repeated));
    actions.extend(RARE.into_iter().filter(|_| rng.chance(250)).flatten());
    let interrupts = rng.chance(300);
    let (mut played, mut waits) = (Sequence::default(), 0);
    loop {
        let next = if played.0.len() < events {
            let action = *rng.pick(&actions);
            let Some(event) = rng.choose(cluster.events().filter(|it| it.action == action)) else {
                continue;
            };
            let is_cut_short = interrupts && played.0.len() + 1 < events && rng.chance(300);
            let steps = u32::try_from(rng.below(24)).ok().filter(|_| is_cut_short);
            Some(Event { steps, ..event })
        } else {
            cluster.repair()
        };
        let Some(event) = next else {
            return Ok(waits);
        };
        played.0.push(event);
        if let Err(violation) = cluster.play(event) {
            let events = played;
            return Err(shorten(start, Finding { events, violation }));
        }
        waits += usize::from((0..cluster.hosts.len()).any(|node| cluster.is_waiting(node)));
    }
}

/// Leaves out events, singly or in pairs, for as long as the same rule is violated.
fn shorten(start: &Cluster, mut finding: Finding) -> Finding {
    for width in [1, 2, 1] {
        for at in (0..finding.events.0.len()).rev() {
            let mut events = finding.events.clone();
            events
                .0
                .drain(at.min(events.0.len())..events.0.len().min(at + width));
            let violation = start.clone().play_all(&events).err();
            if let Some(violation) = violation.filter(|it| it.rule == finding.violation.rule) {
                finding = Finding { events, violation };
            }
        }
    }
    finding
}
