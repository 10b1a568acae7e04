//! The sequence of faults, determined by the seed.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::plan::Plan;
use crate::sim::rng::Rng;

/// What happens to some nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// They reach each other, but not the rest.
    Cut,
    /// No node reaches another.
    Split,
    /// They receive nothing from the rest.
    Deaf,
    /// The rest receives nothing from them.
    Mute,
    /// The second of two nodes receives nothing from the first.
    OneWay,
    /// A part of their packets is lost.
    Lossy,
    PausePmxcfs,
    PauseMessaging,
    PauseBoth,
    StopPmxcfs,
    KillPmxcfs,
    KillMessaging,
    /// Both daemons of all nodes. A majority returns first.
    KillAll,
    PowerCut,
    /// A majority returns first.
    PowerCutAll,
    /// The same when the last change, without `fsync`, is old enough to be on the disks.
    PowerCutIdle,
    FullDisk,
    FrozenDisk,
}

/// Each kind with its name. One that is listed twice occurs twice as often.
const KINDS: [(Kind, &str); 20] = [
    (Kind::Cut, "cut"),
    (Kind::Cut, "cut"),
    (Kind::Cut, "cut"),
    (Kind::Split, "split"),
    (Kind::Deaf, "deaf"),
    (Kind::Mute, "mute"),
    (Kind::OneWay, "one-way"),
    (Kind::Lossy, "lossy"),
    (Kind::PausePmxcfs, "pause-pmxcfs"),
    (Kind::PauseMessaging, "pause-messaging"),
    (Kind::PauseBoth, "pause-both"),
    (Kind::StopPmxcfs, "stop-pmxcfs"),
    (Kind::KillPmxcfs, "kill-pmxcfs"),
    (Kind::KillMessaging, "kill-messaging"),
    (Kind::KillAll, "kill-all"),
    (Kind::PowerCut, "power-cut"),
    (Kind::PowerCutAll, "power-cut-all"),
    (Kind::PowerCutIdle, "power-cut-idle"),
    (Kind::FullDisk, "full-disk"),
    (Kind::FrozenDisk, "frozen-disk"),
];

/// How often a second fault begins during the first, per mille.
const PAIRS: u64 = 400;

impl Kind {
    pub(super) fn name(self) -> &'static str {
        let found = KINDS.iter().find(|(kind, _)| *kind == self);
        found.map_or("", |(_, name)| name)
    }

    /// Whether it stops the daemons of all nodes.
    pub(super) fn stops_all(self) -> bool {
        matches!(self, Self::KillAll | Self::PowerCutAll | Self::PowerCutIdle)
    }

    fn hits_all(self) -> bool {
        self.stops_all() || self == Self::Split
    }
}

/// A fault of some nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    /// In random order.
    pub(super) nodes: Vec<usize>,
    /// Time until the next fault begins, or until all end.
    pub(super) lasts: Duration,
    /// Whether it also lasts until the other nodes have gone on.
    pub(super) outlasts_failover: bool,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, seconds) = (self.kind.name(), self.lasts.as_secs_f64());
        write!(f, "{name} of {:?} for {seconds:.1} s", self.nodes)?;
        match self.outlasts_failover {
            true => write!(f, " and a failover"),
            false => Ok(()),
        }
    }
}

/// Deals out the items in random order, each once before any comes again.
pub(super) struct Deck<T> {
    all: Vec<T>,
    left: Vec<T>,
}

impl<T: Copy> Deck<T> {
    /// The items with a name in `only`, or all if that is empty.
    pub(super) fn new(items: &[(T, &str)], only: &[String]) -> Result<Self> {
        let mut names: Vec<_> = items.iter().map(|(_, name)| *name).collect();
        names.dedup();
        for name in only {
            let is_known = names.contains(&name.as_str());
            ensure!(is_known, "unknown fault '{name}'; use {}", names.join(", "));
        }
        let is_wanted = |name: &str| only.is_empty() || only.iter().any(|it| it == name);
        let wanted = items.iter().filter(|(_, name)| is_wanted(name));
        Ok(Self {
            all: wanted.map(|(item, _)| *item).collect(),
            left: Vec::new(),
        })
    }

    pub(super) fn draw(&mut self, random: &mut Rng) -> T {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
        }
        self.left.swap_remove(random.index(self.left.len()))
    }
}

/// The numbers of all nodes in random order.
pub(super) fn shuffled(nodes: usize, random: &mut Rng) -> Vec<usize> {
    let mut left: Vec<_> = (1..=nodes).collect();
    let draw = |_| left.swap_remove(random.index(left.len()));
    (0..nodes).map(draw).collect()
}

/// The faults of one round after another.
pub(super) struct Sequence {
    random: Rng,
    deck: Deck<Kind>,
    nodes: usize,
    token: Duration,
}

impl Sequence {
    pub(super) fn new(plan: &Plan) -> Result<Self> {
        Ok(Self {
            random: Rng::new(plan.seed),
            deck: Deck::new(&KINDS, &plan.only)?,
            nodes: plan.nodes,
            token: plan.token,
        })
    }

    /// One fault, or two of different nodes.
    pub(super) fn round(&mut self) -> Vec<Fault> {
        let mut free = shuffled(self.nodes, &mut self.random);
        let kind = self.deck.draw(&mut self.random);
        let mut faults = vec![self.fault(kind, &mut free)];
        if self.random.chance(PAIRS) && free.len() > 1 {
            match self.deck.draw(&mut self.random) {
                kind if kind.hits_all() => self.deck.left.push(kind),
                kind => faults.push(self.fault(kind, &mut free)),
            }
        }
        // A synchronization waits for a suspended pmxcfs until systemd ends it, and the lab has none.
        if let [first, second] = &mut *faults
            && [first.kind, second.kind].contains(&Kind::PausePmxcfs)
        {
            second.outlasts_failover = false;
        }
        faults
    }

    /// A fault of some of the `free` nodes.
    fn fault(&mut self, kind: Kind, free: &mut Vec<usize>) -> Fault {
        let count = match kind {
            _ if kind.hits_all() => self.nodes,
            Kind::OneWay => 2,
            _ => 1 + self.random.index((self.nodes - 1) / 2),
        };
        let nodes = free.split_off(free.len().saturating_sub(count));
        // Otherwise the others may be unable to go on.
        let is_clear = free.len() > self.nodes / 2 && !matches!(kind, Kind::OneWay | Kind::Lossy);
        let outlasts_failover = is_clear && self.random.chance(500);
        // The failover takes 2.2 token timeouts.
        let longest = if outlasts_failover || kind.stops_all() {
            50
        } else {
            300
        };
        let percent = u32::try_from(self.random.below(longest)).unwrap_or_default();
        Fault {
            kind,
            nodes,
            lasts: self.token * percent / 100,
            outlasts_failover,
        }
    }
}
