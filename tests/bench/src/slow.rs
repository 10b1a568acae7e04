//! A benchmark of writes over slow or congested networks between three hosts.
//!
//! A situation consists of a bandwidth, the place where it applies, and whether other traffic
//! congests the link. For each situation and daemon, a new ring first forms on an unlimited
//! network. Then all nodes write small messages, then long ones. Finally two of them keep writing
//! while the third is killed and restarted.
//!
//! | word | meaning |
//! |---|---|
//! | host | the host's interface is limited (`tbf`, queue of 300 ms), and tells the sender when it is full |
//! | switch | the switch's port towards the host is limited, and drops packets without notice |
//! | full | eight TCP streams fill the link (queue of 20 ms) |
//! | small writes | all nodes send 2.5 kB ten times a second |
//! | long writes | all nodes send 60, 2.5, 200 and 2.5 kB in turn, one message every 250 ms |
//! | a node is lost | two nodes send small messages while the third is killed and restarted; the slowest write is the pause |
//! | hangs | a write had not arrived 30 s or more after the end of the load; the next load is not measured then |
//!
//! A write counts when it has been delivered on the node that sent it. Corosync delivers a message there as soon as the
//! interface's queue has taken it; 200 kB to two nodes fill a link of 10 Mbit/s for 0.33 s.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::report::{Report, Sheet};
use super::{Side, percentile, stream};
use lab::ring::Ring;
use lab::ring::protocol::{Event, Order};
use lab::wait::machine_clock;
use lab::{Limit, Limited, Program};

/// Token timeout of the rings.
const TOKEN: Duration = Duration::from_secs(1);
/// Time limit for the reports of the writers after the end of the writes.
const REPORT_DEADLINE: Duration = Duration::from_secs(60);
/// The host behind the limited links.
const HOST: usize = 1;
const NODES: usize = 3;
/// The peer of the TCP streams.
const STREAMER: usize = 2;
/// The node whose daemon is killed.
const VICTIM: usize = 3;

/// A write load: message sizes and interval.
#[derive(Clone, Copy, Debug)]
struct Load {
    name: &'static str,
    sizes: &'static [usize],
    every_ms: u64,
}

const SMALL: Load = Load {
    name: "small",
    sizes: &[2500],
    every_ms: 100,
};
const LONG: Load = Load {
    name: "long",
    sizes: &[60_000, 2500, 200_000, 2500],
    every_ms: 250,
};

/// A network condition.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// The bandwidth limit and where it applies.
    pub limit: Limit,
    /// Number of TCP streams that congest the link.
    pub streams: usize,
}

impl Situation {
    /// A slow network with a queue of 300 ms.
    #[must_use]
    pub fn slow(at: Limited, kbit: u32) -> Self {
        let limit = Limit::slow(at, kbit);
        Self { limit, streams: 0 }
    }

    /// A fast network congested by a backup.
    #[must_use]
    pub fn backup(at: Limited) -> Self {
        let limit = Limit {
            at,
            kbit: 100_000,
            burst_kb: 32,
            queue_ms: 20,
        };
        Self { limit, streams: 8 }
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = match self.limit.at {
            Limited::Host => "host",
            Limited::Switch => "switch",
        };
        write!(f, "{} Mbit/s {place}", f64::from(self.limit.kbit) / 1e3)?;
        if self.streams > 0 {
            f.write_str(" full")?;
        }
        Ok(())
    }
}

/// The result of a series of writes.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// Number of delivered messages.
    pub writes: usize,
    /// Latency of the slowest one.
    pub slowest: Duration,
    /// Their median latency.
    pub median: Duration,
}

/// A ring on three hosts whose network gets limited.
#[derive(Debug)]
pub struct SlowRing {
    streams: Vec<Program>,
    ring: Ring,
    time: Duration,
}

impl SlowRing {
    /// Forms the ring and then limits its network. `client` is a program that contains the client;
    /// each load is written for `time`.
    ///
    /// # Errors
    /// If the ring does not form, or the network cannot be limited.
    pub fn start(side: &Side, client: &Path, situation: Situation, time: Duration) -> Result<Self> {
        let mut slow = Self::form(side, client, TOKEN, time)?;
        let lab = &slow.ring.lab;
        lab.limit(HOST, situation.limit)?;
        let (from, to) = match situation.limit.at {
            Limited::Host => (HOST, STREAMER),
            Limited::Switch => (STREAMER, HOST),
        };
        for index in 0..situation.streams {
            let ends = stream::start(client, index, lab.host(from), lab.host(to))?;
            slow.streams.extend(ends);
        }
        Ok(slow)
    }

    fn form(side: &Side, client: &Path, token: Duration, time: Duration) -> Result<Self> {
        let mut ring = Ring::for_measurements(&side.binary, NODES, token, client)?;
        ring.form()?;
        Ok(Self {
            streams: Vec::new(),
            ring,
            time,
        })
    }

    /// Forms a ring whose first link then loses half of its packets; the second one is clean.
    pub(super) fn half_lossy(
        side: &Side,
        client: &Path,
        token: Duration,
        time: Duration,
    ) -> Result<Self> {
        let mut slow = Self::form(side, client, token, time)?;
        for from in 1..=NODES {
            for to in (1..=NODES).filter(|to| *to != from) {
                slow.ring.lab.lose(from, to, Some(0), 50)?;
            }
        }
        Ok(slow)
    }

    /// Lets all nodes write.
    fn write(&mut self, load: &Load) -> Result<Written> {
        let nodes = self.ring.nodes();
        self.begin(&nodes, load)?;
        self.finish(&nodes)
    }

    /// Writes messages of a few kilobytes.
    ///
    /// # Errors
    /// If a write is not delivered.
    pub fn write_small(&mut self) -> Result<Written> {
        self.write(&SMALL)
    }

    /// Writes messages of up to 200 kB.
    ///
    /// # Errors
    /// If a write is not delivered.
    pub fn write_long(&mut self) -> Result<Written> {
        self.write(&LONG)
    }

    /// Lets two nodes write while the third is killed and restarted.
    ///
    /// # Errors
    /// If a write is not delivered, or the node does not rejoin.
    pub fn write_and_lose_a_node(mut self) -> Result<Written> {
        let nodes = self.ring.nodes();
        let writers: Vec<_> = nodes.iter().copied().filter(|id| *id != VICTIM).collect();
        let mark = self.ring.clients.mark();
        self.begin(&writers, &SMALL)?;
        self.ring.kill_daemon(VICTIM);
        let left = self.ring.await_members(&writers);
        self.ring.spawn_daemon(VICTIM)?;
        left?;
        self.ring.await_members(&nodes)?;
        // The writers may have reported before the node was back.
        self.ring.clients.rewind(mark);
        self.finish(&writers)
    }

    fn begin(&mut self, writers: &[usize], load: &Load) -> Result<()> {
        let order = Order::Write {
            sizes: load.sizes.to_vec(),
            every: Duration::from_millis(load.every_ms),
            ends_at: machine_clock() + self.time,
        };
        self.ring.clients.order(writers, &order)
    }

    fn finish(&self, writers: &[usize]) -> Result<Written> {
        let deadline = self.time + REPORT_DEADLINE;
        let told = self
            .ring
            .collect(writers, deadline, "writes", |event| match event {
                Event::Wrote { delays, hangs } => Some((delays, hangs)),
                _ => None,
            })?;
        let hanging: BTreeMap<_, _> = told.iter().filter(|(_, (_, hangs))| *hangs).collect();
        ensure!(
            hanging.is_empty(),
            "a write was not delivered on nodes {:?}",
            hanging.keys()
        );
        let mut delays: Vec<_> = told.into_values().flat_map(|(delays, _)| delays).collect();
        Ok(Written {
            writes: delays.len(),
            slowest: Duration::from_nanos(percentile(&mut delays, 100)),
            median: Duration::from_nanos(percentile(&mut delays, 50)),
        })
    }
}

/// Measures both daemons in all situations.
///
/// # Errors
/// If the path of the running program cannot be determined.
pub fn compare(
    sides: &[Side; 2],
    situations: &[Situation],
    time: Duration,
    mut log: impl FnMut(&str),
) -> Result<Report> {
    let client = std::env::current_exe().context("cannot find this program")?;
    let mut report = Report::new(sides.clone().map(|side| side.name));
    for situation in situations {
        let mut sheets = <[Sheet; 2]>::default();
        for (side, sheet) in sides.iter().zip(&mut sheets) {
            let result = measure(side, &client, *situation, time, sheet);
            let name = format!("{situation}, {}", side.name);
            match result {
                Ok(()) => log(&name),
                Err(error) => {
                    log(&format!("{name}: {error:#}"));
                    report.fail(format!("{name}: {error:#}"));
                }
            }
        }
        report.add(NODES, &sheets);
    }
    Ok(report)
}

fn measure(
    side: &Side,
    client: &Path,
    situation: Situation,
    time: Duration,
    sheet: &mut Sheet,
) -> Result<()> {
    let mut ring = SlowRing::start(side, client, situation, time)?;
    let mut note = |what: &str, written: Written| {
        let name = format!("{situation}: {what}");
        sheet.rate(&format!("{name} writes"), "", written.writes as f64);
        let slowest = written.slowest.as_secs_f64();
        sheet.cost(&format!("{name}, slowest"), "s", slowest);
    };
    note(SMALL.name, ring.write_small()?);
    note(LONG.name, ring.write_long()?);
    note("node lost", ring.write_and_lose_a_node()?);
    Ok(())
}
