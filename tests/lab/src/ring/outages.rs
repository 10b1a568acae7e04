//! Network outages that follow each other so closely that they hit a merge, and the time that a ring
//! needs afterwards to be whole again.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use super::Ring;
use super::protocol::{Event, Order};
use crate::corosync::Settings;
use crate::pairs;
use crate::rng::Rng;
use crate::wait::{now, rest};

/// A ring that is not whole this long after the last outage is stuck.
pub const STUCK: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
/// The messages of the load are shorter than the probes, each of which has a length of its own.
const LOAD_LONGEST: usize = 64;
const PROBE_LENGTHS: usize = 1000;

/// An outage, with its time in milliseconds from the start of the round.
#[derive(Clone, Debug)]
struct Outage {
    /// One node whose cable is unplugged, or two that the switch separates from the others.
    nodes: Vec<usize>,
    time: Range<u64>,
}

/// Two or three outages of 0.5 to 12 s.
#[derive(Clone, Debug)]
pub struct Round {
    outages: Vec<Outage>,
    /// Whether a node sends messages meanwhile. Only idle rings announce themselves.
    is_busy: bool,
}

impl Round {
    /// Draws a round for a ring of this size.
    pub fn draw(rng: &mut Rng, nodes: usize) -> Self {
        let (mut outages, mut start) = (Vec::<Outage>::new(), rng.below(1000));
        for _ in 0..2 + u8::from(rng.chance(250)) {
            let first = rng.index(nodes);
            let mut hit = vec![1 + first];
            // The end of one split would also end a part of another.
            if rng.chance(250) && outages.iter().all(|outage| outage.nodes.len() == 1) {
                hit.push(1 + (first + 1 + rng.index(nodes - 1)) % nodes);
            }
            let time = start..start + rng.between(500, 12_000);
            // Links come up within 3 s, and then the rings merge.
            start = match rng.chance(250) {
                true => rng.between(time.start, time.end),
                false => time.end + rng.below(4000),
            };
            outages.push(Outage { nodes: hit, time });
        }
        let is_busy = rng.chance(333);
        Self { outages, is_busy }
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_busy { "busy" } else { "idle" })?;
        let mut outages = self.outages.iter();
        outages.try_for_each(|Outage { nodes, time }| write!(f, ", {nodes:?} {time:?} ms"))
    }
}

impl Ring {
    /// Like [`Ring::start`], with a daemon's program for each node, and default timers. It has one
    /// link and no encryption, which leaves the processors to more rings.
    ///
    /// # Errors
    /// If the ring or the group does not form.
    pub fn start_programs(programs: Vec<PathBuf>, client: &Path) -> Result<Self> {
        let mut settings = Settings::new(programs.len());
        settings.use_default_timers();
        (settings.links, settings.encrypted) = (1, false);
        let mut ring = Self::with_programs(programs, settings, client)?;
        let all = ring.nodes();
        ring.start_daemons(&all)?;
        ring.join(&all)?;
        Ok(ring)
    }

    /// Causes the outages. Returns how long after the last one all nodes were in one group and received
    /// a message, or `None` if the ring is [`STUCK`].
    ///
    /// # Errors
    /// If the network cannot be changed, or a daemon or a client exits.
    pub fn undergo(&mut self, round: &Round) -> Result<Option<Duration>> {
        if round.is_busy {
            let (longest, pause) = (LOAD_LONGEST, Duration::from_secs(1));
            self.clients.order(&[1], &Order::Load { longest, pause })?;
        }
        let mut changes = Vec::new();
        for outage in &round.outages {
            changes.extend([(outage.time.start, outage), (outage.time.end, outage)]);
        }
        changes.sort_by_key(|(at, _)| *at);
        let start = now();
        for (at, outage) in changes {
            rest(Duration::from_millis(at).saturating_sub(start.elapsed()));
            let mut same = round
                .outages
                .iter()
                .filter(|other| other.nodes == outage.nodes);
            self.set_outage(&outage.nodes, same.any(|other| other.time.contains(&at)))?;
        }
        let time = self.await_whole()?;
        self.clients.order(&[1], &Order::Quiet)?;
        self.check_running()?;
        Ok(time)
    }

    /// Copies the logs of all nodes to a directory that stays.
    ///
    /// # Errors
    /// If they cannot be copied.
    pub fn keep_logs(&self) -> Result<PathBuf> {
        self.lab
            .keep("pmxcfs-outages-", |host| host.disk("etc/corosync"))
    }

    fn set_outage(&mut self, nodes: &[usize], is_out: bool) -> Result<()> {
        if let [node] = nodes {
            return self.lab.set_cable(*node, 0, !is_out);
        }
        let mut others = self.nodes();
        others.retain(|node| !nodes.contains(node));
        let paths = pairs(nodes, &others).chain(pairs(&others, nodes));
        self.lab
            .network
            .lose(paths, Some(0), if is_out { 100 } else { 0 })
    }

    /// A group that looks whole may be one whose loss is not noticed yet, so a probe has to reach all nodes.
    fn await_whole(&self) -> Result<Option<Duration>> {
        let (start, all) = (now(), self.nodes());
        // The position in the events at which the probe was sent, and its length.
        let mut probe = None;
        while start.elapsed() < STUCK {
            let (mut is_whole, mut has_arrived, mut has_changed) = (true, true, false);
            let next_mark = self.clients.mark();
            for id in &all {
                is_whole &= self.clients.view(*id)? == all;
                let (mark, len) = probe.unwrap_or((next_mark, 0));
                let events = self.clients.since(*id, mark)?;
                let is_probe = |event: &Event| matches!(event, Event::Message { print, .. } if print.len == len);
                has_arrived &= events.iter().any(is_probe);
                has_changed |= events
                    .iter()
                    .any(|event| matches!(event, Event::View { .. }));
            }
            if is_whole && has_arrived {
                return Ok(Some(start.elapsed()));
            }
            if is_whole && (has_changed || probe.is_none()) {
                let len = LOAD_LONGEST + 1 + next_mark % PROBE_LENGTHS;
                self.clients
                    .order(&[1], &Order::Send { sizes: vec![len] })?;
                probe = Some((next_mark, len));
            }
            rest(POLL);
        }
        Ok(None)
    }
}
