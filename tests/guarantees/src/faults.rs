//! The sequence of faults, determined by the seed.
//!
//! Most faults hit only a minority. Clusters of `2` (`two_node`), `2+qdevice` and `3-1` (one node
//! off) get no faults that break the ring.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::plan::Plan;
use super::waits::BOUND;
use lab::direct;
use lab::rng::Rng;
use lab::shape::Shape;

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
    /// Their pmxcfs runs for that many milliseconds every 2.5 s.
    Stutter(u64),
    /// Their pmxcfs has to swap.
    LowMemory,
    PauseMessaging,
    PauseBoth,
    StopPmxcfs,
    KillPmxcfs,
    /// Their pmxcfs is killed and started again and again.
    RestartLoop,
    /// The pmxcfs of the first of two nodes is suspended, and that of the second restarts.
    HangAndRestart,
    /// The pmxcfs of the first node is suspended until a lock of its node has expired. All others restart in turn.
    HangForGood,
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
    /// Only direct notes are hit, so the nodes stay healthy.
    Direct(direct::Fault),
    Graded(Graded),
}

/// Slow hardware, and what happens on it. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Graded {
    /// Each sync takes this long.
    SlowDisk(u64),
    /// The switch passes this many kbit/s to them.
    SlowLink(u32),
    /// Their round trips take this long.
    FarLink(u64),
    /// Their pmxcfs runs for this long, and then not for 2.5 s.
    SlowCpu(u64),
    /// It writes this many.
    LargeFiles(u32),
    /// Clients just go on.
    Steady,
    /// Its pmxcfs restarts.
    Rejoin,
    /// The same without its database.
    BlankJoiner,
    /// The pmxcfs of the first node is suspended for this long, and then that of the second.
    PausesInTurn(u64),
    /// The same, but the first resumes only halfway through the pause of the second.
    PausesOverlap(u64),
    /// Syncs take this long on the first node, and then on the second.
    DisksInTurn(u64),
    ShutDown,
    PowerLoss,
}

impl Graded {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::SlowDisk(_) => "slow-disk",
            Self::SlowLink(_) => "slow-link",
            Self::FarLink(_) => "far-link",
            Self::SlowCpu(_) => "slow-cpu",
            Self::LargeFiles(_) => "large-files",
            Self::Steady => "steady",
            Self::Rejoin => "rejoin",
            Self::BlankJoiner => "blank-joiner",
            Self::PausesInTurn(_) => "pauses-in-turn",
            Self::PausesOverlap(_) => "pauses-overlap",
            Self::DisksInTurn(_) => "disks-in-turn",
            Self::ShutDown => "shut-down",
            Self::PowerLoss => "power-loss",
        }
    }

    /// Whether a node leaves the ring.
    pub(super) fn ends_node(self) -> bool {
        matches!(self, Self::ShutDown | Self::PowerLoss)
    }

    /// Whether a pmxcfs ends.
    pub(super) fn ends_daemon(self) -> bool {
        self.ends_node() || matches!(self, Self::Rejoin | Self::BlankJoiner)
    }
}

impl fmt::Display for Graded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name();
        match self {
            Self::SlowDisk(time)
            | Self::FarLink(time)
            | Self::SlowCpu(time)
            | Self::PausesInTurn(time)
            | Self::PausesOverlap(time)
            | Self::DisksInTurn(time) => write!(f, "{name} ({time} ms)"),
            Self::SlowLink(kbit) => write!(f, "{name} ({kbit} kbit/s)"),
            Self::LargeFiles(count) => write!(f, "{name} ({count})"),
            _ => f.write_str(name),
        }
    }
}

/// Each kind with its name. One that is listed twice occurs twice as often.
const KINDS: [(Kind, &str); 29] = [
    (Kind::Cut, "cut"),
    (Kind::Cut, "cut"),
    (Kind::Cut, "cut"),
    (Kind::Split, "split"),
    (Kind::Deaf, "deaf"),
    (Kind::Mute, "mute"),
    (Kind::OneWay, "one-way"),
    (Kind::Lossy, "lossy"),
    (Kind::PausePmxcfs, "pause-pmxcfs"),
    (Kind::Stutter(50), "stutter"),
    (Kind::Stutter(2), "stutter-badly"),
    (Kind::LowMemory, "low-memory"),
    (Kind::PauseMessaging, "pause-messaging"),
    (Kind::PauseBoth, "pause-both"),
    (Kind::StopPmxcfs, "stop-pmxcfs"),
    (Kind::KillPmxcfs, "kill-pmxcfs"),
    (Kind::RestartLoop, "restart-loop"),
    (Kind::HangAndRestart, "hang-and-restart"),
    (Kind::HangForGood, "hang-for-good"),
    (Kind::KillMessaging, "kill-messaging"),
    (Kind::KillAll, "kill-all"),
    (Kind::PowerCut, "power-cut"),
    (Kind::PowerCutAll, "power-cut-all"),
    (Kind::PowerCutIdle, "power-cut-idle"),
    (Kind::FullDisk, "full-disk"),
    (Kind::FrozenDisk, "frozen-disk"),
    (Kind::Direct(direct::Fault::Lossy), "direct-lossy"),
    (Kind::Direct(direct::Fault::Blocked), "direct-blocked"),
    (Kind::Direct(direct::Fault::Delayed), "direct-delayed"),
];

/// How often a second fault begins during the first, per mille.
const PAIRS: u64 = 400;
/// How long a fault lasts to show whether it delays the others more than once: two more stutters.
const LONG: Duration = BOUND.saturating_add(Duration::from_secs(5));

impl Kind {
    pub(super) fn name(self) -> &'static str {
        if let Self::Graded(graded) = self {
            return graded.name();
        }
        let found = KINDS.iter().find(|(kind, _)| *kind == self);
        found.map_or("", |(_, name)| name)
    }

    /// Whether a plan asks for it by name.
    pub(super) fn is_named(self, plan: &Plan) -> bool {
        plan.only.iter().any(|name| name == self.name())
    }

    /// Whether it stops the daemons of all nodes.
    pub(super) fn stops_all(self) -> bool {
        matches!(self, Self::KillAll | Self::PowerCutAll | Self::PowerCutIdle)
    }

    /// Whether pmxcfs is suspended, for all or part of the time.
    pub(super) fn suspends(self) -> bool {
        matches!(
            self,
            Self::PausePmxcfs
                | Self::Stutter(_)
                | Self::LowMemory
                | Self::HangAndRestart
                | Self::HangForGood
        )
    }

    /// Whether it only hits pmxcfs itself.
    fn is_of_daemon(self) -> bool {
        self.suspends()
            || matches!(
                self,
                Self::StopPmxcfs | Self::KillPmxcfs | Self::RestartLoop
            )
    }

    /// Whether the ring goes on as if nothing had happened.
    pub(super) fn spares_ring(self) -> bool {
        self.is_of_daemon() || matches!(self, Self::FullDisk | Self::FrozenDisk | Self::Direct(_))
    }

    /// Whether its nodes may leave the group until the fault ends.
    fn removes(self) -> bool {
        !self.spares_ring() || self == Self::FullDisk || self.is_of_daemon() && !self.suspends()
    }

    fn hits_all(self) -> bool {
        self.stops_all() || matches!(self, Self::Split | Self::HangForGood)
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

impl Fault {
    /// The nodes whose pmxcfs stays in the ring, but is slow or hangs.
    pub(super) fn slow(&self) -> &[usize] {
        match self.kind {
            Kind::PausePmxcfs | Kind::Stutter(_) | Kind::LowMemory | Kind::FrozenDisk => {
                &self.nodes
            }
            Kind::Graded(graded) if !graded.ends_node() => &self.nodes,
            Kind::HangAndRestart | Kind::HangForGood => &self.nodes[..1],
            _ => &[],
        }
    }
}

/// Whether a synchronization may wait until these faults end. It continues without a suspended pmxcfs only if the other
/// members are a majority.
pub(super) fn may_block_sync(faults: &[Fault], shape: Shape) -> bool {
    let gone = || faults.iter().filter(|fault| fault.kind.removes());
    let suspended = faults.iter().filter(|fault| fault.kind.suspends());
    let suspended: usize = suspended.map(|fault| fault.slow().len()).sum();
    let missing = suspended + gone().map(|fault| fault.nodes.len()).sum::<usize>();
    // The synchronization after the first fault is over once the others have accepted a change. A node with a full
    // disk stays while a daemon hangs.
    let begins_sync = |(at, fault): (usize, &Fault)| {
        fault.kind == Kind::HangAndRestart
            || fault.kind.removes()
                && fault.kind != Kind::FullDisk
                && (at > 0 || !fault.outlasts_failover)
    };
    suspended > 0
        && shape.running() < shape.majority() + missing
        && faults.iter().enumerate().any(begins_sync)
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Graded(graded) => write!(f, "{graded} of {:?}", self.nodes)?,
            kind => write!(f, "{} of {:?}", kind.name(), self.nodes)?,
        }
        if !self.lasts.is_zero() {
            write!(f, " for {:.1} s", self.lasts.as_secs_f64())?;
        }
        match self.outlasts_failover {
            true => write!(f, " and a failover"),
            false => Ok(()),
        }
    }
}

/// Deals out the items in random order, each once before any comes again.
pub(super) struct Deck<T> {
    pub(super) all: Vec<T>,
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
    shape: Shape,
    token: Duration,
    has_peers: bool,
}

impl Sequence {
    pub(super) fn new(plan: &Plan) -> Result<Self> {
        let (mut deck, shape) = (Deck::new(&KINDS, &plan.only)?, plan.shape);
        // Not every machine has swap, and a lock takes two minutes to expire.
        let is_on_request = |kind| matches!(kind, Kind::LowMemory | Kind::HangForGood);
        deck.all
            .retain(|kind| !is_on_request(*kind) || kind.is_named(plan));
        ensure!(
            !Kind::HangForGood.is_named(plan)
                || shape.running() > shape.majority() && plan.peer.is_none(),
            "'hang-for-good' needs a majority without the node that hangs, and no other daemon"
        );
        // If the ring of two nodes breaks, either both go on or neither does.
        if shape.running() == 2 {
            deck.all
                .retain(|kind| kind.spares_ring() && *kind != Kind::HangAndRestart);
            ensure!(!deck.all.is_empty(), "{shape} take none of these faults");
        }
        Ok(Self {
            random: Rng::new(plan.seed),
            deck,
            shape,
            token: plan.token,
            has_peers: plan.peer.is_some(),
        })
    }

    /// One fault, or two of different nodes.
    pub(super) fn round(&mut self) -> Vec<Fault> {
        let mut free = shuffled(self.shape.running(), &mut self.random);
        let kind = self.deck.draw(&mut self.random);
        let mut faults = vec![self.fault(kind, None, &mut free)];
        if self.random.chance(PAIRS) && free.len() > 1 {
            match self.deck.draw(&mut self.random) {
                second if second.hits_all() => self.deck.left.push(second),
                second => faults.push(self.fault(second, faults.first(), &mut free)),
            }
        }
        faults
    }

    /// A fault of some of the `free` nodes, maybe while an `earlier` one lasts.
    fn fault(&mut self, kind: Kind, earlier: Option<&Fault>, free: &mut Vec<usize>) -> Fault {
        let (running, majority) = (self.shape.running(), self.shape.majority());
        let count = match kind {
            _ if kind.hits_all() => running,
            Kind::OneWay | Kind::HangAndRestart => 2,
            _ => 1 + self.random.index((running - majority).max(1)),
        };
        let nodes = free.split_off(free.len().saturating_sub(count));
        let fault = Fault {
            kind,
            nodes,
            lasts: Duration::ZERO,
            outlasts_failover: false,
        };
        let kinds = || earlier.map(|it| it.kind).into_iter().chain([kind]);
        let may_wait =
            |earlier: &Fault| may_block_sync(&[earlier.clone(), fault.clone()], self.shape);
        // Whether the others have to go on. Next to another implementation, a synchronization waits for a
        // suspended pmxcfs until systemd ends it, and the lab has none.
        let is_majority = free.len() >= majority && !matches!(kind, Kind::OneWay | Kind::Lossy);
        let is_clear = match self.has_peers {
            true if earlier.is_none() => is_majority && kind != Kind::HangAndRestart,
            true => is_majority && !kinds().any(Kind::suspends),
            false if earlier.is_some_and(may_wait) => false,
            false => is_majority || kinds().all(Kind::is_of_daemon),
        };
        let outlasts_failover = is_clear && self.random.chance(500);
        // The failover takes 2.2 token timeouts.
        let longest = if outlasts_failover || kind.stops_all() {
            50
        } else {
            300
        };
        let percent = u32::try_from(self.random.below(longest)).unwrap_or_default();
        let is_long = match kind {
            Kind::Stutter(_) | Kind::LowMemory | Kind::RestartLoop => true,
            Kind::StopPmxcfs | Kind::KillPmxcfs | Kind::Direct(_) => false,
            _ => kind.spares_ring() && self.random.chance(500),
        };
        Fault {
            lasts: self.token * percent / 100 + LONG * u32::from(is_long),
            outlasts_failover,
            ..fault
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(kind: Kind, nodes: &[usize], outlasts_failover: bool) -> Fault {
        Fault {
            kind,
            nodes: nodes.to_vec(),
            lasts: Duration::ZERO,
            outlasts_failover,
        }
    }

    #[test]
    fn only_a_sync_without_a_majority_may_wait_for_a_suspended_daemon() {
        let blocks = |shape: &str, faults: &[Fault]| may_block_sync(faults, shape.parse().unwrap());
        let pause = || fault(Kind::PausePmxcfs, &[1], true);
        let kill = |outlasts| fault(Kind::KillPmxcfs, &[2], outlasts);
        let hang = || fault(Kind::HangAndRestart, &[2, 4], false);
        assert!(blocks("3", &[pause(), kill(true)]));
        assert!(blocks("3", &[kill(false), pause()]));
        assert!(blocks("5", &[fault(Kind::Mute, &[1, 5], true), hang()]));

        assert!(!blocks("3", &[kill(true), pause()]));
        assert!(!blocks(
            "3",
            &[pause(), fault(Kind::PausePmxcfs, &[2], true)]
        ));
        assert!(!blocks(
            "3",
            &[kill(false), fault(Kind::StopPmxcfs, &[3], true)]
        ));
        assert!(!blocks("3", &[fault(Kind::HangAndRestart, &[1, 2], true)]));
        assert!(!blocks("3", &[fault(Kind::FullDisk, &[2], true), pause()]));
        assert!(!blocks("2", &[pause()]));
        assert!(!blocks("5", &[pause(), kill(true)]));
        assert!(!blocks("5", &[fault(Kind::Mute, &[1], true), hang()]));
    }
}
