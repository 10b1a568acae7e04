//! Runs the schedules of three nodes through seeded histories of saves, crashes, retries and removals.
//!
//! A turn is one step here, since it holds the lock. It writes the records as `turn` does. What the checks know about
//! failures and unfinished turns is kept apart from those records.

use std::{collections::BTreeMap, time::Duration};

use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

use super::{End, PATIENCE, Presence, Schedule, Step, Unfinished};
use crate::{
    files::Digest,
    records::{Record, Turns},
};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

struct Node {
    schedule: Schedule,
    presence: Presence,
    /// The files in its copy.
    has: Digest,
}

/// What has gone wrong in the last turn.
struct Trouble {
    node: usize,
    files: Digest,
    /// How many more turns that node may take on these files.
    turns_left: u8,
}

struct Cluster {
    rng: Pcg64Mcg,
    nodes: [Node; 3],
    turns: Turns,
    /// Their name says what they do: `good`, `bad` (rejected) or `cutting` (no turn ends).
    files: Digest,
    now: Duration,
    trouble: Option<Trouble>,
    /// One in so many turns is interrupted for an unrelated reason; none if 0.
    crash_odds: u32,
    counts: BTreeMap<&'static str, u32>,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let files = Digest::new("good 0");
        Self {
            rng: Pcg64Mcg::seed_from_u64(seed),
            nodes: NAMES.map(|name| Node {
                schedule: Schedule::new(name, Some(files.clone())),
                presence: Presence::Connected,
                has: files.clone(),
            }),
            turns: Turns::default(),
            files,
            now: Duration::ZERO,
            trouble: None,
            crash_odds: 4,
            counts: BTreeMap::new(),
        }
    }

    fn pick(&mut self, count: usize) -> usize {
        self.rng.next_u32() as usize % count
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn boot(&mut self, id: usize) {
        let node = &mut self.nodes[id];
        if node.presence != Presence::Removed {
            node.presence = Presence::Connected;
            node.schedule = Schedule::new(NAMES[id], Some(node.has.clone()));
        }
    }

    fn retry(&mut self) {
        let record = self.turns.begun.take().or(self.turns.failed.take());
        self.turns.failed = record.map(Record::into_retry);
        self.trouble = None;
    }

    fn disturb(&mut self) {
        let id = self.pick(3);
        let is_whole = self
            .nodes
            .iter()
            .all(|node| node.presence != Presence::Removed);
        match self.pick(40) {
            // Few names, so that earlier files come back.
            0..3 => {
                self.files = Digest::new(format!(
                    "{} {}",
                    ["good", "bad", "cutting"][id],
                    self.pick(2)
                ))
            }
            3 if self.nodes[id].presence == Presence::Connected => {
                self.nodes[id].presence = Presence::Away
            }
            4..7 => self.boot(id),
            7 => self.retry(),
            8 if is_whole && self.nodes[id].presence == Presence::Away => {
                self.nodes[id].presence = Presence::Removed;
                if self.trouble.take_if(|trouble| trouble.node == id).is_some() {
                    self.count("removals in trouble");
                }
            }
            9 => self.now += PATIENCE,
            _ => {}
        }
    }

    fn step(&mut self, id: usize) -> Step {
        self.now += Duration::from_secs(1);
        if self.nodes[id].presence != Presence::Connected {
            return Step::Rest;
        }
        let presence =
            |name: &str| self.nodes[NAMES.iter().position(|it| *it == name).unwrap()].presence;
        let last = self.turns.last(&self.files, presence);
        let step = self.nodes[id]
            .schedule
            .next(&self.files, last.as_ref(), self.now);
        if step == Step::Turn {
            self.turn(id);
        }
        step
    }

    fn turn(&mut self, id: usize) {
        let files = self.files.clone();
        let mut record = Record {
            node: NAMES[id].to_owned(),
            files: files.clone(),
            ..Record::default()
        };
        let earlier = self.trouble.take().filter(|trouble| trouble.files == files);
        let trouble = |turns_left| {
            Some(Trouble {
                node: id,
                files: files.clone(),
                turns_left,
            })
        };
        let unfinished = self.turns.unfinished(NAMES[id], &files);
        if let Some(earlier) = &earlier {
            assert_eq!(earlier.node, id, "a second node has taken {files:?}");
            assert!(
                earlier.turns_left > 0 || unfinished == Unfinished::Twice,
                "{files:?} again"
            );
        }
        let is_crash = self.crash_odds > 0 && self.rng.next_u32().is_multiple_of(self.crash_odds);
        if unfinished != Unfinished::Twice && (is_crash || files.as_str().starts_with("cutting")) {
            if unfinished == Unfinished::Once {
                record.why = "second attempt".to_owned();
            }
            self.turns.begun = Some(record);
            self.trouble = trouble(earlier.map_or(1, |earlier| earlier.turns_left - 1));
            self.count("unfinished turns");
        } else if unfinished == Unfinished::Twice || files.as_str().starts_with("bad") {
            self.turns = Turns {
                failed: Some(record),
                begun: None,
            };
            self.nodes[id].schedule.end(End::Failed, &files);
            self.trouble = trouble(0);
            self.count("failures");
        } else {
            self.turns = Turns::default();
            self.nodes[id].schedule.end(End::Done, &files);
            self.nodes[id].has = files;
            self.count("successes");
        }
    }

    /// Ends the faults, and lets the nodes work for longer than any of them waits.
    fn heal(&mut self) {
        self.crash_odds = 0;
        self.files = Digest::new("good 1");
        (0..3).for_each(|id| self.boot(id));
        self.retry();
        for id in (0..3).cycle().take(300) {
            self.step(id);
        }
    }
}

#[test]
fn no_node_follows_trouble_and_all_get_the_last_good_files() {
    let mut counts = BTreeMap::<_, u32>::new();
    for seed in 0..1000 {
        println!("seed {seed}");
        let mut cluster = Cluster::new(seed);
        for _ in 0..300 {
            cluster.disturb();
            let id = cluster.pick(3);
            cluster.step(id);
        }
        cluster.heal();
        assert!(cluster.turns.failed.is_none() && cluster.turns.begun.is_none());
        for id in 0..3 {
            assert_eq!(cluster.step(id), Step::Rest);
            let node = &cluster.nodes[id];
            assert!(node.presence == Presence::Removed || node.has == cluster.files);
        }
        for (what, count) in cluster.counts {
            *counts.entry(what).or_default() += count;
        }
    }
    assert!(
        counts.len() == 4 && counts.values().all(|count| *count >= 50),
        "{counts:?}"
    );
}
