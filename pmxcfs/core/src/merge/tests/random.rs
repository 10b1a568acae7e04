//! Random histories, with a fault at every step of the merge and concurrent changes in the cluster.

use std::collections::BTreeSet;

use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

use super::super::paths::guest_elsewhere;
use super::super::record::Version;
use super::*;
use crate::numbers::TreeVersion;

const PATHS: [&str; 10] = [
    "a",
    "b",
    "d",
    "d/a",
    "d/e/a",
    "d/e/b",
    "nodes/n1/lxc/100.conf",
    "nodes/n3/lxc/100.conf",
    "nodes/n3/lxc/101.conf",
    "nodes/n4/qemu-server/101.conf",
];

/// Random choices and edits; each new text is unique.
#[derive(Clone)]
struct Dice(Pcg64Mcg);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.0.next_u32() as usize % end
    }

    /// Tries one change. Some put back the text of `base`, which invites a second attempt.
    fn edit(&mut self, editor: &mut Editor<'_>, base: &Tree) {
        let path = bytes(PATHS[self.below(PATHS.len())]);
        let data = match self.below(8) {
            0 | 1 => {
                editor.attempt(&Op::Delete { path });
                return;
            }
            2 => {
                if let Some(from) = guest_elsewhere(editor.0, &path) {
                    editor.parents(&path);
                    editor.attempt(&Op::Rename { from, to: path });
                }
                return;
            }
            3 | 4 => base.file(&path),
            _ => None,
        };
        let data = data.unwrap_or_else(|| format!("{:x}", self.0.next_u64()).into());
        editor.parents(&path);
        editor.attempt(&Op::Create { path: path.clone() });
        editor.attempt(&write(path, data));
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The daemon is killed during the step.
    Kill,
    /// So are all others, and the cluster loses what was not synced.
    PowerCut,
    /// The step fails, and the daemon continues.
    Unknown,
}

type Seen = BTreeSet<(Bytes, Option<Bytes>)>;

/// A merge, and what it has done to the cluster.
#[derive(Clone)]
struct History {
    world: World,
    dice: Dice,
    /// Changes of the merge that the cluster has, except those in `priv/conflicts`.
    applied: Vec<Op>,
    /// All that the paths have been in the cluster since the node returned.
    seen: Seen,
    synced: (Tree, Vec<Op>, Seen),
    /// How many more changes the cluster makes during the merge.
    concurrent: usize,
}

impl History {
    fn new(seed: u64, online: usize, concurrent: usize) -> Self {
        let mut dice = Dice(Pcg64Mcg::seed_from_u64(seed));
        let mut base = Tree::new();
        for _ in 0..12 {
            dice.edit(&mut Editor(&mut base, 1), &Tree::new());
        }
        let mut world = World::new(base.clone());
        (0..10).for_each(|_| dice.edit(&mut world.offline(), &base));
        (0..online).for_each(|_| dice.edit(&mut world.online(), &base));
        world.session = Some(7);
        world.add(Scope::All, true);
        let synced = (world.cluster.clone(), Vec::new(), Seen::new());
        let mut history = Self {
            world,
            dice,
            applied: Vec::new(),
            seen: BTreeSet::new(),
            synced,
            concurrent,
        };
        history.observe();
        history.sync();
        history
    }

    fn observe(&mut self) {
        let file = |path: &str| (bytes(path), self.world.cluster.file(path.as_bytes()));
        self.seen.extend(PATHS.map(file));
    }

    fn sync(&mut self) {
        self.synced = (
            self.world.cluster.clone(),
            self.applied.clone(),
            self.seen.clone(),
        );
    }

    fn disturb(&mut self) {
        if self.concurrent > 0 && self.dice.below(3) == 0 {
            self.concurrent -= 1;
            let base = self.world.base.clone();
            self.dice.edit(&mut self.world.online(), &base);
            self.observe();
        }
    }

    fn apply(&mut self, op: &Op, condition: Option<TreeVersion>) -> Outcome {
        self.disturb();
        let path = op.path();
        let before = self.world.cluster.file(path).unwrap_or_default();
        let outcome = self.world.apply(op, condition);
        let is_parent = matches!(op, Op::Mkdir { .. }) && condition.is_none();
        let is_preparation = is_parent || matches!(op, Op::Create { .. });
        if outcome == Outcome::Done && !is_preparation && !path.starts_with(b"priv") {
            let base = &self.world.base;
            let old = base.file(&guest_elsewhere(base, path).unwrap_or(path.clone()));
            assert!(
                before.is_empty() || old == Some(before),
                "{op} erases a change"
            );
            assert!(!self.applied.contains(op), "{op} is applied twice");
            self.applied.push(op.clone());
            self.observe();
        }
        outcome
    }

    /// Runs a step; false if there was none.
    fn step(&mut self, fault: Option<Fault>) -> bool {
        self.disturb();
        match (self.world.next(), fault) {
            (Step::Idle, _) => return false,
            (Step::Submit(ops), None) => {
                let outcomes = ops.iter().map(|(op, c)| self.apply(op, *c)).collect();
                self.world.queue.submitted(outcomes);
            }
            (Step::Submit(ops), Some(_)) => {
                for (op, condition) in &ops[..self.dice.below(ops.len() + 1)] {
                    self.apply(op, *condition);
                }
                let outcomes = vec![Outcome::Unknown; ops.len()];
                self.world.queue.submitted(outcomes);
            }
            (Step::Sync, None) => self.sync(),
            (Step::Sync, Some(_)) => self.world.queue.interrupted(),
            (Step::Save(_), Some(Fault::Kill | Fault::PowerCut)) if self.dice.below(2) == 0 => {}
            (step, _) => drop(self.world.run(step)),
        }
        if let Some(Fault::PowerCut) = fault {
            (self.world.cluster, self.applied, self.seen) = self.synced.clone();
        }
        if let Some(Fault::Kill | Fault::PowerCut) = fault {
            self.world.queue = MergeQueue::load(self.world.rows.clone());
        }
        true
    }

    /// Ends the merge, and checks that each offline change arrived or is a conflict.
    fn finish(mut self, context: &str) -> World {
        let ended = (0..1000).any(|_| !self.step(None));
        let world = self.world;
        assert!(ended && world.rows.is_empty(), "{context}: no end");
        let records = world.records();
        for path in PATHS.map(bytes) {
            let own = world.own.file(&path);
            let is_moved = own.is_none() && guest_elsewhere(&world.own, &path).is_some();
            if own == world.base.file(&path) || is_moved {
                continue;
            }
            let is_kept = records.iter().any(|record| match &own {
                Some(data) => record.path == path && record.kept == Version::File(data.clone()),
                None => record.path == path && !matches!(record.kept, Version::File(_)),
            });
            let has_arrived = self.seen.contains(&(path.clone(), own));
            assert!(is_kept || has_arrived, "{context}: {path:?} is lost");
        }
        world
    }
}

#[test]
fn faults_lose_and_repeat_nothing() {
    let mut runs = 0;
    for seed in 0..60 {
        let mut history = History::new(seed, 4, 8);
        for step in 0.. {
            for fault in [Fault::Kill, Fault::PowerCut, Fault::Unknown] {
                let mut faulty = history.clone();
                faulty.step(Some(fault));
                faulty.finish(&format!("seed {seed}, {fault:?} at step {step}"));
                runs += 1;
            }
            if !history.step(None) {
                break;
            }
        }
    }
    assert!(runs > 2000, "{runs}");
}

#[test]
fn repeated_faults_lose_and_repeat_nothing() {
    for seed in 0..300 {
        let mut history = History::new(seed, 4, 20);
        for _ in 0..40 {
            let faults = [Fault::Kill, Fault::PowerCut, Fault::Unknown];
            let fault = faults.get(history.dice.below(10)).copied();
            history.step(fault);
        }
        history.finish(&format!("seed {seed}"));
    }
}

#[test]
fn kill_in_idle_cluster_makes_no_conflict() {
    for seed in 0..60 {
        let mut history = History::new(seed, 0, 0);
        loop {
            let mut faulty = history.clone();
            faulty.step(Some(Fault::Kill));
            let world = faulty.finish(&format!("seed {seed}"));
            let records = world.records();
            for path in PATHS {
                let is_equal =
                    world.cluster.file(path.as_bytes()) == world.own.file(path.as_bytes());
                let is_kept = records.iter().any(|record| record.path == path);
                assert!(is_equal != is_kept, "seed {seed}: {path}");
                assert!(is_equal || path == PATHS[6], "seed {seed}: {path}");
            }
            if !history.step(None) {
                break;
            }
        }
    }
}
