//! The measurements on one ring with one daemon, from forming the ring to its end.
//!
//! | row | measures |
//! |---|---|
//! | form | from the start of the first daemon until the client on each node sees all others |
//! | latency | one sender, 64 bytes, one message at a time, until the message is delivered on its own node |
//! | latency at rest | the same with a pause of 100 ms before each message, so that the ring is idle |
//! | N sending SIZE | messages per second of N senders that send as fast as flow control allows, until the last node has the last message |
//! | death, return seen by all | from `kill -9` of a daemon, and from its start, until all clients see the new membership |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Plan, Side};
use crate::report::Sheet;
use crate::{millis, percentile};
use lab::process::{Memory, cpu_time};
use lab::ring::Ring;
use lab::ring::protocol::{Event, Order};
use lab::wait::machine_clock;

/// The message sizes to measure.
const SIZES: [usize; 3] = [64, 1024, 64 << 10];
/// Time limit for delivering a flood everywhere and for completing the pings.
const DRAIN_DEADLINE: Duration = Duration::from_secs(120);
/// Pause before each ping on an idle ring: longer than the token circulates after the last message
/// (thirty rotations, which take Corosync more than 50 ms on sixteen nodes).
const REST: Duration = Duration::from_millis(100);

/// Runs all measurements once.
///
/// # Errors
/// If the ring does not form, if a message is lost, duplicated or out of order, or if a daemon
/// exits.
pub(crate) fn session(side: &Side, nodes: usize, plan: &Plan, sheet: &mut Sheet) -> Result<()> {
    let client = std::env::current_exe().context("cannot find this program")?;
    let mut session = Session {
        ring: Ring::for_measurements(&side.binary, nodes, plan.token_of(nodes), &client)?,
        plan,
        sheet,
        run: 0,
    };
    session.form()?;
    session.idle()?;
    session.pings("latency", 64, plan.pings, Duration::ZERO)?;
    session.pings("latency at rest", 64, plan.rested_pings, REST)?;
    let counts = BTreeSet::from([1, 3.min(nodes), nodes]);
    for size in SIZES {
        for senders in &counts {
            session.flood(*senders, size)?;
        }
    }
    session.memory()?;
    for _ in 0..plan.deaths {
        session.death()?;
    }
    session.ring.check_daemons()
}

struct Session<'a> {
    ring: Ring,
    plan: &'a Plan,
    sheet: &'a mut Sheet,
    run: u32,
}

impl Session<'_> {
    /// Measures the time from starting the first daemon until every client sees all members.
    fn form(&mut self) -> Result<()> {
        let start = machine_clock();
        let took = self.ring.form()?.saturating_sub(start);
        self.sheet.cost("form", "ms", millis(took));
        self.ring.is_steady = true;
        Ok(())
    }

    fn idle(&mut self) -> Result<()> {
        const NAME: &str = "idle cpu of a node";
        if !self.plan.wants(NAME) {
            return Ok(());
        }
        let before = self.cpu()?;
        self.ring.quiet(self.plan.quiet)?;
        let used = self.cpu()?.saturating_sub(before);
        let daemons = self.ring.pids().len() as f64;
        let percent = 100.0 * used.as_secs_f64() / self.plan.quiet.as_secs_f64() / daemons;
        self.sheet.cost(NAME, "%", percent);
        Ok(())
    }

    /// Returns the CPU time used by all daemons.
    fn cpu(&self) -> Result<Duration> {
        self.ring.pids().into_iter().map(cpu_time).sum()
    }

    fn pings(&mut self, name: &str, size: usize, pings: u64, pause: Duration) -> Result<()> {
        if !self.plan.wants(name) {
            return Ok(());
        }
        self.run += 1;
        let run = self.run;
        let nodes = self.ring.nodes();
        let sender = &nodes[..1];
        let order = Order::Ping {
            run,
            count: pings,
            size,
            pause,
        };
        self.ring.clients.order(sender, &order)?;
        let pinged = |event| match event {
            Event::Pinged { run: of, delays } if of == run => Some(delays),
            _ => None,
        };
        let own = self.ring.collect(sender, DRAIN_DEADLINE, "pings", pinged)?;
        let mut own: Vec<u64> = own.into_values().flatten().collect();
        let mut remote: Vec<u64> = self
            .complete(run, pings)?
            .into_iter()
            .filter(|(id, _)| !sender.contains(id))
            .flat_map(|(_, done)| done.delays)
            .collect();
        for (whose, delays) in [("own", &mut own), ("remote", &mut remote)] {
            for percent in [50, 99] {
                let value = percentile(delays, percent) as f64 / 1e3;
                self.sheet
                    .cost(&format!("{name}, {whose}, p{percent}"), "us", value);
            }
        }
        Ok(())
    }

    /// Waits until all nodes have delivered all messages, in the same order.
    fn complete(&mut self, run: u32, total: u64) -> Result<BTreeMap<usize, Done>> {
        let nodes = self.ring.nodes();
        self.ring
            .clients
            .order(&nodes, &Order::Expect { run, total })?;
        let what = format!("delivery of {total} messages");
        let done = self
            .ring
            .collect(&nodes, DRAIN_DEADLINE, &what, |event| match event {
                Event::Complete {
                    run: told,
                    at,
                    digest,
                    delays,
                } if told == run => Some(Done { at, digest, delays }),
                _ => None,
            })?;
        let orders: BTreeSet<u64> = done.values().map(|done| done.digest).collect();
        ensure!(
            orders.len() == 1,
            "nodes delivered messages in different orders"
        );
        Ok(done)
    }

    fn flood(&mut self, senders: usize, size: usize) -> Result<()> {
        let name = flood_name(senders, size);
        if !self.plan.wants(&name) {
            return Ok(());
        }
        self.run += 1;
        let run = self.run;
        let who = self.ring.nodes()[..senders].to_vec();
        let cpu = self.cpu()?;
        let start = machine_clock();
        let order = Order::Flood {
            run,
            size,
            ends_at: start + self.plan.flood,
        };
        self.ring.clients.order(&who, &order)?;
        let flooded = |event| match event {
            Event::Flooded { run: of, count } if of == run => Some(count),
            _ => None,
        };
        let sent = self
            .ring
            .collect(&who, DRAIN_DEADLINE, "a flood", flooded)?;
        let total: u64 = sent.values().sum();
        let done = self.complete(run, total)?;
        let cpu = self.cpu()?.saturating_sub(cpu);
        let at = done.values().map(|done| done.at).max().unwrap_or(0);
        let seconds = Duration::from_nanos(at).saturating_sub(start).as_secs_f64();
        let messages = total as f64;
        self.sheet
            .rate(&name, "msg/s", messages / seconds.max(1e-9));
        // The sum over all daemons; both sides have the same number of nodes.
        let each = cpu.as_secs_f64() * 1e6 / messages.max(1.0);
        self.sheet.cost(&format!("{name}, cpu"), "us/msg", each);
        Ok(())
    }

    fn memory(&mut self) -> Result<()> {
        let memory: Vec<Memory> = self
            .ring
            .pids()
            .into_iter()
            .map(Memory::of)
            .collect::<Result<_>>()?;
        let nodes = memory.len() as f64;
        let mean = |of: fn(&Memory) -> u64| memory.iter().map(of).sum::<u64>() as f64 / nodes;
        let rows = [
            ("memory of a node, resident", mean(|it| it.rss)),
            ("memory of a node, proportional", mean(|it| it.pss)),
            ("memory of a node, anonymous", mean(|it| it.anonymous)),
            ("memory of a node, locked", mean(|it| it.locked)),
        ];
        for (name, value) in rows {
            self.sheet.cost(name, "KiB", value);
        }
        Ok(())
    }

    /// Kills the daemon of the last node and starts it again.
    fn death(&mut self) -> Result<()> {
        const NAME: &str = "death seen by all";
        if !self.plan.wants(NAME) {
            return Ok(());
        }
        let nodes = self.ring.nodes();
        let Some((victim, others)) = nodes.split_last() else {
            return Ok(());
        };
        self.ring.is_steady = false;
        let start = machine_clock();
        self.ring.kill_daemon(*victim);
        let took = self.ring.await_members(others)?.saturating_sub(start);
        self.sheet.cost(NAME, "ms", millis(took));
        let start = machine_clock();
        self.ring.spawn_daemon(*victim)?;
        let took = self.ring.await_members(&nodes)?.saturating_sub(start);
        self.sheet.cost("return seen by all", "ms", millis(took));
        Ok(())
    }
}

struct Done {
    at: u64,
    digest: u64,
    delays: Vec<u64>,
}

fn flood_name(senders: usize, size: usize) -> String {
    let size = match size {
        0..1024 => format!("{size} B"),
        _ => format!("{} KiB", size / 1024),
    };
    format!("{senders} sending {size}")
}
