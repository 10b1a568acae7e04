//! Trials: a single fault hits a healthy ring, and its consequences are measured in virtual time.

use std::time::Duration;

use super::{
    options::Options,
    world::{MS, World},
};
use crate::report::Failure;

/// The fault of a trial.
#[derive(Clone, Debug)]
pub enum Incident {
    /// These nodes are cut off from the others.
    Cut(Vec<u32>),
    /// A node loses the others one after another, this many milliseconds apart.
    Crumbles(u32, u64),
    /// Nothing arrives at a node.
    Deaf(u32),
    /// Nothing leaves a node.
    Mute(u32),
    /// The firewall of a node rejects what arrives.
    Rejects(u32),
    /// The firewall of a node drops what leaves, and rejects (`true`) or drops what arrives.
    Filtered(u32, bool),
    /// The daemon of a node is paused.
    Paused(u32),
    /// The daemon of a node is killed, and its host reports the closed port.
    Killed(u32),
}

/// A tunnel between all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Tunnel {
    /// The time that a datagram takes.
    pub delay_ms: u64,
    /// Probability of loss, in thousandths.
    pub loss: u64,
    /// Whether the delay is there when the ring forms, or begins just before the first transfer.
    pub is_early: bool,
}

/// The size of the largest datagram that passes a tunnel with an MTU of 1280.
const TUNNEL_DATAGRAM: usize = 1280 - 28;

/// The consequences of an incident.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// How long a running node was quorate although a quorate ring had gone on without it.
    pub overlap: Duration,
    /// The time until the first quorate ring went on without a node, if one did.
    pub failover: Option<Duration>,
}

impl World {
    /// Forms a ring, lets an incident last for some time, and waits until the ring is whole again.
    ///
    /// # Errors
    /// If an invariant is violated; the text ends with the last events.
    pub fn trial(
        options: Options,
        incident: &Incident,
        lasts: Duration,
    ) -> Result<Outcome, String> {
        let mut world = Self::new(options);
        let lasts = u64::try_from(lasts.as_nanos()).unwrap_or(u64::MAX);
        let outcome = world.undergo(incident, lasts);
        outcome.map_err(|failure| world.explain(&failure))
    }

    /// Lets the first node send 2 MB through a tunnel, `count` times. Returns how long it took each time
    /// until all nodes had them. The options must have no processes and one group.
    ///
    /// # Errors
    /// As [`World::trial`], and if a transfer takes more than a minute.
    pub fn transfer(
        options: Options,
        tunnel: Tunnel,
        count: usize,
    ) -> Result<Vec<Duration>, String> {
        let mut world = Self::new(options);
        let times = world
            .dig(tunnel)
            .and_then(|()| (0..count).map(|_| world.send_2_mb()).collect());
        times.map_err(|failure| world.explain(&failure))
    }

    /// Describes a failure, with the last events.
    pub(super) fn explain(&self, failure: &Failure) -> String {
        let events = self.journal.lines().join("\n");
        format!("{}: {}\n{events}", failure.checker, failure.text)
    }

    fn dig(&mut self, tunnel: Tunnel) -> Result<(), Failure> {
        let (nodes, latency) = (self.options.nodes, Some(tunnel.delay_ms * MS));
        let ways = (1..=nodes).flat_map(|from| (1..=nodes).map(move |to| (from, to, 0)));
        self.network.holes = ways.map(|way| (way, TUNNEL_DATAGRAM)).collect();
        self.network.latency = latency.filter(|_| tunnel.is_early);
        self.prepare()?;
        self.join_all();
        // The MTU is found in the meantime.
        self.run_until(self.now + 15_000 * MS)?;
        self.network.latency = latency;
        self.network.conditions.loss = tunnel.loss;
        Ok(())
    }

    fn send_2_mb(&mut self) -> Result<Duration, Failure> {
        self.run_until(self.now + 3000 * MS)?;
        let start = self.now;
        let all = self.check.counts.delivered + 4 * u64::from(self.options.nodes);
        (0..4).for_each(|_| self.send_one(1, 500_000));
        while self.check.counts.delivered < all {
            if self.now - start > 60_000 * MS {
                return Err(Failure::new(
                    "all messages are delivered",
                    "not in a minute",
                ));
            }
            self.run_until(self.now + MS)?;
        }
        Ok(Duration::from_nanos(self.now - start))
    }

    /// Starts all nodes and waits until their ring has settled.
    pub(super) fn prepare(&mut self) -> Result<(), Failure> {
        self.begin();
        self.await_whole()?;
        // All links come up, and the incident meets the timers at any point.
        let settled = self.now + MS * self.rng.between(3000, 5000);
        self.run_until(settled)
    }

    fn undergo(&mut self, incident: &Incident, lasts: u64) -> Result<Outcome, Failure> {
        self.prepare()?;
        self.check.overlap.restart();
        let start = self.now;
        self.befall(incident)?;
        self.run_until(start + lasts)?;
        self.heal();
        self.await_whole()?;
        let overlap = &self.check.overlap;
        Ok(Outcome {
            overlap: Duration::from_nanos(overlap.longest()),
            failover: overlap
                .went_on_at()
                .map(|at| Duration::from_nanos(at - start)),
        })
    }

    fn befall(&mut self, incident: &Incident) -> Result<(), Failure> {
        self.note(0, format_args!("{incident:?}"));
        let all = 1..=self.options.nodes;
        match *incident {
            Incident::Cut(ref side) => self.sever(|a, b| side.contains(&a) != side.contains(&b)),
            Incident::Crumbles(id, gap_ms) => {
                for other in all.filter(|other| *other != id) {
                    self.sever(|a, b| (a, b) == (id, other) || (a, b) == (other, id));
                    self.run_until(self.now + gap_ms * MS)?;
                }
            }
            Incident::Deaf(id) => self.sever(|_, to| to == id),
            Incident::Mute(id) => self.sever(|from, _| from == id),
            Incident::Rejects(id) => self.host(id).rejects = true,
            Incident::Filtered(id, rejects) => {
                self.sever(|_, to| to == id && !rejects);
                let host = self.host(id);
                (host.is_filtered, host.rejects) = (true, rejects);
            }
            Incident::Paused(id) => self.host(id).paused = true,
            Incident::Killed(id) => {
                self.crash(id);
                self.host(id).rejects = true;
            }
        }
        Ok(())
    }

    /// Cuts all links from one node to another for which this is true.
    pub(super) fn sever(&mut self, is_cut: impl Fn(u32, u32) -> bool) {
        let nodes = self.options.nodes;
        for from in 1..=nodes {
            for to in (1..=nodes).filter(|to| is_cut(from, *to)) {
                let links = 0..self.options.links;
                self.network.cut.extend(links.map(|link| (from, to, link)));
            }
        }
    }
}
