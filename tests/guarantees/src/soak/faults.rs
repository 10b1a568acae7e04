//! The sequence of faults.

use std::fmt;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::NODES;
use super::hosts::{DATABASE_DIR, Hosts};
use lab::Program;
use lab::rng::Rng;
use lab::wait::{now, rest};

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    KillPmxcfs,
    KillMessaging,
    Cut,
    PowerLoss,
    FreezePmxcfs,
    FreezeMessaging,
    FullDisk,
    Clock,
}

/// How often two faults happen at once, per mille.
const PAIRS: u64 = 250;

const KINDS: [Kind; 8] = [
    Kind::KillPmxcfs,
    Kind::KillMessaging,
    Kind::Cut,
    Kind::PowerLoss,
    Kind::FreezePmxcfs,
    Kind::FreezeMessaging,
    Kind::FullDisk,
    Kind::Clock,
];

impl Kind {
    /// Whether the node may lose contact with the others, and next to another implementation
    /// the last change acknowledged there.
    pub(super) fn isolates(self) -> bool {
        use Kind::{Cut, FreezeMessaging, KillMessaging, PowerLoss};
        matches!(self, Cut | FreezeMessaging | KillMessaging | PowerLoss)
    }

    /// Whether a daemon ends.
    pub(super) fn kills(self) -> bool {
        matches!(
            self,
            Self::KillPmxcfs | Self::KillMessaging | Self::PowerLoss
        )
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::KillPmxcfs => "killed pmxcfs",
            Self::KillMessaging => "killed messaging",
            Self::Cut => "isolated",
            Self::PowerLoss => "power loss",
            Self::FreezePmxcfs => "frozen pmxcfs",
            Self::FreezeMessaging => "frozen messaging",
            Self::FullDisk => "full disk",
            Self::Clock => "clock changed",
        })
    }
}

/// A fault of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) node: usize,
    /// How far the node's clock is off, in seconds, if this is about the clock.
    offset: i64,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} {}", self.node, self.kind)?;
        match self.kind {
            Kind::Clock => write!(f, " by {:+} s", self.offset),
            _ => Ok(()),
        }
    }
}

impl Fault {
    fn begin(&self, hosts: &mut Hosts) -> Result<()> {
        let (id, cluster) = (self.node, &mut hosts.cluster);
        match self.kind {
            Kind::KillPmxcfs => drop(cluster.pmxcfs[id - 1].take()),
            Kind::KillMessaging => drop(cluster.corosync[id - 1].take()),
            Kind::Cut => cluster.lab.isolate(id)?,
            Kind::PowerLoss => cluster.power_off(id),
            Kind::FreezePmxcfs | Kind::FreezeMessaging => self.frozen(hosts)?.freeze()?,
            Kind::FullDisk => {
                let mut file = File::create(filler(hosts, id))?;
                for block in [1 << 20, 1 << 10] {
                    while file.write_all(&vec![0; block]).is_ok() {}
                }
            }
            Kind::Clock => hosts.set_clock(id, self.offset)?,
        }
        Ok(())
    }

    /// Ends the fault, except that killed daemons are not started. A clock stays wrong until its
    /// next change.
    fn end(&self, hosts: &mut Hosts) -> Result<()> {
        match self.kind {
            Kind::KillPmxcfs | Kind::KillMessaging | Kind::Clock => Ok(()),
            Kind::Cut => hosts.cluster.lab.heal(),
            Kind::PowerLoss => hosts.cluster.lab.boot(self.node),
            Kind::FreezePmxcfs | Kind::FreezeMessaging => self.frozen(hosts)?.thaw(),
            Kind::FullDisk => Ok(fs::remove_file(filler(hosts, self.node))?),
        }
    }

    fn frozen<'a>(&self, hosts: &'a Hosts) -> Result<&'a Program> {
        match self.kind {
            Kind::FreezePmxcfs => hosts.cluster.pmxcfs(self.node),
            _ => hosts.cluster.corosync(self.node),
        }
    }
}

/// The file that fills the disk.
fn filler(hosts: &Hosts, id: usize) -> PathBuf {
    hosts.cluster.lab.host(id).disk(DATABASE_DIR).join("filler")
}

/// Faults of different nodes at the same time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Faults {
    pub(super) all: Vec<Fault>,
    /// Load before them.
    pub(super) after: Duration,
    /// Their duration.
    lasts: Duration,
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<_> = self.all.iter().map(Fault::to_string).collect();
        let seconds = self.lasts.as_secs_f64();
        write!(f, "{} for {seconds:.1} s", all.join(" and "))
    }
}

impl Faults {
    /// Causes and ends them. Returns when they ended.
    pub(super) fn cause(&self, hosts: &mut Hosts) -> Result<Instant> {
        self.all.iter().try_for_each(|fault| fault.begin(hosts))?;
        rest(self.lasts);
        let ended = now();
        self.all.iter().try_for_each(|fault| fault.end(hosts))?;
        hosts.start_missing()?;
        Ok(ended)
    }

    /// The nodes that may lose contact with the others, and next to another implementation
    /// the last change acknowledged there. If there are two, the third one is alone.
    pub(super) fn isolated(&self) -> Vec<usize> {
        let all = self.all.iter().filter(|fault| fault.kind.isolates());
        let nodes: Vec<_> = all.map(|fault| fault.node).collect();
        if nodes.len() > 1 {
            NODES.to_vec()
        } else {
            nodes
        }
    }
}

/// An endless sequence of faults. Each kind occurs once before any occurs again.
pub(super) struct Sequence<F> {
    random: Rng,
    left: Vec<Kind>,
    allows: F,
    pairs: bool,
}

impl<F: Fn(Kind, usize) -> bool> Sequence<F> {
    /// Faults of the kinds and on the nodes that `allows` accepts; with `pairs`, sometimes two at
    /// once.
    pub(super) fn new(seed: u64, pairs: bool, allows: F) -> Self {
        Self {
            random: Rng::new(seed),
            left: Vec::new(),
            allows,
            pairs,
        }
    }

    /// A fault of another node than `except`.
    fn draw(&mut self, except: usize) -> Fault {
        let on = |kind| -> Vec<usize> {
            let nodes = NODES.into_iter().filter(|id| *id != except);
            nodes.filter(|id| (self.allows)(kind, *id)).collect()
        };
        if self.left.is_empty() {
            let possible = KINDS.into_iter().filter(|it| !on(*it).is_empty());
            self.left = possible.collect();
        }
        let random = &mut self.random;
        let kind = self.left.swap_remove(random.index(self.left.len()));
        let node = *random.pick(&on(kind));
        let unit = *random.pick(&[60, 3_600, 86_400]);
        let offset = unit * (i64::try_from(random.below(41)).unwrap_or_default() - 20);
        Fault { kind, node, offset }
    }
}

impl<F: Fn(Kind, usize) -> bool> Iterator for Sequence<F> {
    type Item = Faults;

    fn next(&mut self) -> Option<Faults> {
        let mut all = vec![self.draw(0)];
        if self.pairs && self.random.chance(PAIRS) {
            all.push(self.draw(all[0].node));
        }
        let is_frozen = all
            .iter()
            .any(|it| matches!(it.kind, Kind::FreezePmxcfs | Kind::FreezeMessaging));
        let (shortest, longest) = if is_frozen {
            (1_000, 5_000)
        } else {
            (100, 12_000)
        };
        Some(Faults {
            all,
            after: Duration::from_millis(self.random.between(500, 8_000)),
            lasts: Duration::from_millis(self.random.between(shortest, longest)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_allowed_faults() {
        let allows = |kind: Kind, node| kind != Kind::Clock && !(kind.kills() && node == 3);
        let draw = |seed, pairs| -> Vec<_> {
            let sequence = Sequence::new(seed, pairs, allows).take(70);
            sequence.map(|faults| faults.all).collect()
        };
        assert_eq!(draw(1, true), draw(1, true));
        assert_ne!(draw(1, true), draw(2, true));
        let pairs = draw(1, true).into_iter().filter(|all| all.len() == 2);
        assert!(pairs.clone().count() > 5);
        assert!(pairs.into_iter().all(|pair| pair[0].node != pair[1].node));
        let single = draw(1, false).concat();
        assert!(single.iter().all(|fault| allows(fault.kind, fault.node)));
        for kind in KINDS {
            let count = single.iter().filter(|fault| fault.kind == kind).count();
            assert_eq!(count, if kind == Kind::Clock { 0 } else { 10 }, "{kind}");
        }
    }
}
