//! Schedules of graded faults, determined by the seed: hardware that is slow to some degree, on any number of nodes,
//! and an event that the cluster has to get through on it. None of them is meant to break the ring.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::faults::{Deck, Fault, Graded, Kind, shuffled};
use super::plan::Plan;
use lab::rng::Rng;
use lab::shape::Shape;

/// The grades. Each range is covered evenly on a logarithmic scale, and includes its worst value.
const SYNC_MS: [u64; 8] = [100, 300, 800, 1500, 2500, 4000, 7000, 10_000];
const RATE_KBIT: [u32; 5] = [500, 1000, 2000, 5000, 10_000];
const ROUND_TRIP_MS: [u64; 4] = [10, 25, 50, 100];
const RUNS_MS: [u64; 4] = [20, 100, 500, 2500];
/// The slowest link carries one large file in 8 s. Faster ones get more of them, up to this many.
const LARGE_FILES_MAX: u32 = 4;
pub(super) const LARGE_FILE_BYTES: u32 = 500_000;

/// Makes a fault of some grade.
type Grade = fn(&mut Rng) -> Graded;

/// Slow hardware. What is listed twice occurs twice as often.
const HARDWARE: [Grade; 6] = [
    |random| Graded::SlowDisk(*random.pick(&SYNC_MS)),
    |random| Graded::SlowDisk(*random.pick(&SYNC_MS)),
    |random| Graded::SlowLink(*random.pick(&RATE_KBIT)),
    |random| Graded::SlowLink(*random.pick(&RATE_KBIT)),
    |random| Graded::FarLink(*random.pick(&ROUND_TRIP_MS)),
    |random| Graded::SlowCpu(*random.pick(&RUNS_MS)),
];

const EVENTS: [Grade; 8] = [
    |_| Graded::Steady,
    |_| Graded::Rejoin,
    |_| Graded::BlankJoiner,
    |random| Graded::PausesInTurn(random.between(1000, 9000)),
    |random| Graded::PausesOverlap(random.between(1000, 9000)),
    |random| Graded::DisksInTurn(*random.pick(&SYNC_MS)),
    |_| Graded::ShutDown,
    |_| Graded::PowerLoss,
];

/// The faults of one round after another.
pub(super) struct Schedules {
    random: Rng,
    hardware: Deck<Grade>,
    events: Deck<Grade>,
    shape: Shape,
}

impl Schedules {
    /// `plan.only` restricts the hardware if it names some, and likewise the events.
    pub(super) fn new(plan: &Plan) -> Result<Self> {
        let example = |grade: &Grade| grade(&mut Rng::new(0));
        let named = |grades: &[Grade]| {
            let named = grades.iter().map(|grade| (*grade, example(grade).name()));
            named.collect::<Vec<_>>()
        };
        Deck::new(&[named(&HARDWARE), named(&EVENTS)].concat(), &plan.only)?;
        let deck = |all: Vec<(Grade, &str)>| {
            let mut only = plan.only.clone();
            only.retain(|wanted| all.iter().any(|(_, name)| name == wanted));
            Deck::new(&all, &only)
        };
        let (shape, mut events) = (plan.shape, deck(named(&EVENTS))?);
        if shape.running() == shape.majority() {
            events.all.retain(|grade| !example(grade).ends_node());
            ensure!(!events.all.is_empty(), "{shape} cannot do without a node");
        }
        Ok(Self {
            random: Rng::new(plan.seed),
            hardware: deck(named(&HARDWARE))?,
            events,
            shape,
        })
    }

    /// Slow hardware of one or two kinds, perhaps large files, and an event.
    pub(super) fn round(&mut self) -> Vec<Fault> {
        let (random, running) = (&mut self.random, self.shape.running());
        let event = self.events.draw(random)(random);
        let mut subjects = shuffled(running, random);
        let is_pair = matches!(
            event,
            Graded::PausesInTurn(_) | Graded::PausesOverlap(_) | Graded::DisksInTurn(_)
        );
        subjects.truncate(1 + usize::from(is_pair));
        let (mut faults, mut large_files) = (Vec::new(), LARGE_FILES_MAX);
        for _ in 0..random.between(u64::from(!is_pair), 2) {
            let hardware = self.hardware.draw(random)(random);
            let mut nodes = shuffled(running, random);
            // The hardest cases: a joiner is the slow one, or the slow ones stay behind.
            if random.chance(600) {
                nodes.sort_by_key(|id| subjects.contains(id) == event.ends_node());
            }
            // Distances add up.
            let is_single = matches!(hardware, Graded::FarLink(_)) || random.chance(400);
            nodes.truncate(1 + random.index(if is_single { 1 } else { running }));
            if let Graded::SlowLink(kbit) = hardware {
                large_files = large_files.min(kbit / RATE_KBIT[0]);
            }
            faults.push(fault(hardware, nodes, 0));
        }
        let large = fault(
            Graded::LargeFiles(large_files),
            vec![1 + random.index(running)],
            0,
        );
        match event {
            Graded::BlankJoiner => faults.insert(0, large),
            _ => faults.extend(random.chance(300).then_some(large)),
        }
        let millis = match event {
            Graded::Rejoin | Graded::BlankJoiner => random.below(5000),
            Graded::PausesInTurn(_) | Graded::PausesOverlap(_) => random.between(1000, 9000),
            _ => random.between(10_000, 16_000),
        };
        faults.push(fault(event, subjects, millis));
        faults
    }
}

fn fault(graded: Graded, nodes: Vec<usize>, millis: u64) -> Fault {
    Fault {
        kind: Kind::Graded(graded),
        nodes,
        lasts: Duration::from_millis(millis),
        outlasts_failover: false,
    }
}
