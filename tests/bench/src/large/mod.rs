//! Measures how long the services of Proxmox VE wait in a large cluster, while daemons start, restart and die.

pub mod agents;

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use self::agents::{Agent, Agents, INTERVAL};
use super::report::{Report, Sheet};
use super::{Side, database, statistics::start_sender};
use lab::cluster::Cluster;
use lab::corosync::{Corosync, Settings};
use lab::daemon::Pmxcfs;
use lab::process::{cpu_time, traffic};
use lab::threads::{in_background, in_parallel};
use lab::wait::{now, rest};
use lab::{Lab, Program};

/// How long the cluster is measured as soon as all nodes have saved.
const AFTER_START: Duration = Duration::from_secs(15);
/// How long it is then measured without an event.
const QUIET: Duration = Duration::from_secs(20);

/// What to measure.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Number of nodes.
    pub nodes: usize,
    /// Number of guests in all.
    pub guests: usize,
    /// Whether the nodes also send statistics, as `pvestatd` does.
    pub has_statistics: bool,
    /// Whether to leave out all events but the failure of a third of the hosts, and their boots one after the other.
    pub only_boots: bool,
    /// A cluster fails if an event takes longer.
    pub limit: Duration,
}

/// Measures a cluster of each daemon, one after the other.
pub fn compare(sides: &[Side; 2], plan: Plan, log: impl Fn(&str)) -> Report {
    let mut report = Report::new(sides.each_ref().map(|side| side.name.clone()));
    let sheets = sides.each_ref().map(|side| {
        let mut sheet = Sheet::default();
        let result = measure(side, plan, &mut |name, unit, value| {
            log(&format!("{}: {name}: {value:.2} {unit}", side.name));
            sheet.cost(name, unit, value);
        });
        if let Err(error) = result {
            report.fail(format!("{}: {error:#}", side.name));
        }
        sheet
    });
    report.add(plan.nodes, &sheets);
    report
}

/// Takes the name of a figure, its unit and its value.
type Note<'a> = &'a mut dyn FnMut(&str, &'static str, f64);

fn measure(side: &Side, plan: Plan, note: Note<'_>) -> Result<()> {
    let mut settings = Settings::new(plan.nodes);
    settings.use_timers_of_a_new_cluster();
    let lab = Lab::new(plan.nodes)?;
    let corosync = Corosync::start_cluster(&lab, &settings)?;
    database::install(&lab, plan.guests)?;
    let cluster = Cluster::without_pmxcfs(lab, corosync, &vec![side.binary.clone(); plan.nodes]);
    let agents = &Agents::new(plan.nodes);
    let processes = cluster.lab.hosts().iter().map(Agent::start);
    let processes = processes.collect::<Result<Vec<_>>>()?;
    let statistics = (0..plan.nodes).map(|_| None).collect();
    let run = Run {
        cluster,
        plan,
        agents,
        statistics,
        note,
    };
    // The cluster ends first, since an agent may be waiting for it.
    in_background(
        processes,
        |agent, end| agents.work(agent, end),
        || run.events(),
    )
    .0
}

struct Run<'a> {
    statistics: Vec<Option<Program>>,
    cluster: Cluster,
    plan: Plan,
    agents: &'a Agents,
    note: Note<'a>,
}

impl Run<'_> {
    fn events(mut self) -> Result<()> {
        let begun = now();
        self.start(1..=self.plan.nodes)?;
        let took = begun.elapsed().as_secs_f64();
        (self.note)("all daemons start: until all have saved", "s", took);
        if !self.plan.only_boots {
            self.restarts()?;
            self.fail_third("a third fails, with its messaging daemons")?;
            self.event("it boots at once", self.kept(), |run| {
                run.third()
                    .try_for_each(|id| run.cluster.start_corosync(id))?;
                run.start(run.third())
            })?;
        }
        self.fail_third("a third of the hosts lose both daemons")?;
        self.boot_in_turn()?;
        for (name, text) in [
            ("members called slow", "this node is too slow"),
            ("members in a degraded session", "too few nodes keep up"),
        ] {
            let hosts = self.cluster.lab.hosts().iter();
            let count: usize = hosts.map(|it| it.log("pmxcfs").matches(text).count()).sum();
            (self.note)(name, "times", count as f64);
        }
        Ok(())
    }

    /// How many nodes keep running while a third fails.
    fn kept(&self) -> usize {
        self.plan.nodes - self.plan.nodes / 3
    }

    fn third(&self) -> RangeInclusive<usize> {
        self.kept() + 1..=self.plan.nodes
    }

    /// The events that leave the ring whole.
    fn restarts(&mut self) -> Result<()> {
        let nodes = self.plan.nodes;
        self.quiet("just after the start", AFTER_START)?;
        let usual = self.quiet("no event", QUIET)?;

        let (sent, begun) = (self.traffic()?, now());
        self.event("one daemon restarts", nodes - 1, |run| {
            run.take(nodes)?.stop()?;
            run.start(nodes..=nodes)
        })?;
        let more = self.traffic()?.1 - sent.1 - usual * begun.elapsed().as_secs_f64();
        (self.note)(
            "one daemon restarts: added traffic",
            "MiB",
            more / f64::from(1 << 20),
        );

        self.event("a third is killed", self.kept(), |run| {
            let daemons: Result<Vec<_>> = run.third().map(|id| run.take(id)).collect();
            in_parallel(daemons?, Pmxcfs::kill);
            Ok(())
        })?;
        self.event("it returns, one by one", self.kept(), |run| {
            run.third().try_for_each(|id| run.start(id..=id))
        })
    }

    fn fail_third(&mut self, name: &str) -> Result<()> {
        self.event(name, self.kept(), |run| {
            for id in run.third() {
                run.take(id)?.kill();
                run.cluster.corosync[id - 1] = None;
            }
            // Changes stop once the ring is broken, so the second round begins in the new one.
            run.await_rounds(run.kept())
        })
    }

    /// Starts both daemons on one host after the other, without waiting for the last.
    fn boot_in_turn(&mut self) -> Result<()> {
        let name = "they boot, one each second";
        let (sent, cpu, messaging) = (self.traffic()?, self.cpu_time()?, self.messaging_time()?);
        self.event(name, self.kept(), |run| {
            let begun = now();
            for (id, seconds) in run.third().zip(0..) {
                rest(Duration::from_secs(seconds).saturating_sub(begun.elapsed()));
                run.cluster.start_corosync(id)?;
                run.spawn(id)?;
            }
            run.await_saved(run.third(), begun)?;
            let took = begun.elapsed().as_secs_f64();
            (run.note)(&format!("{name}: until all have saved"), "s", took);
            Ok(())
        })?;
        let packets = self.traffic()?.0 - sent.0;
        (self.note)(&format!("{name}: packets"), "in all", packets);
        let cpu = (self.cpu_time()? - cpu).as_secs_f64();
        (self.note)(&format!("{name}: CPU time of all pmxcfs"), "s", cpu);
        let cpu = (self.messaging_time()? - messaging).as_secs_f64();
        (self.note)(&format!("{name}: CPU time of the messaging"), "s", cpu);
        Ok(())
    }

    /// Measures a time without an event. Returns the bytes that all hosts send in a second.
    fn quiet(&mut self, name: &str, time: Duration) -> Result<f64> {
        let ((packets, bytes), cpu, begun) = (self.traffic()?, self.cpu_time()?, now());
        self.event(name, self.plan.nodes, |_| {
            rest(time);
            Ok(())
        })?;
        let (sent, seconds) = (self.traffic()?, begun.elapsed().as_secs_f64());
        let cpu = (self.cpu_time()? - cpu).as_secs_f64();
        for (figure, unit, amount) in [
            ("packets", "1/s", sent.0 - packets),
            ("CPU time of all pmxcfs", "cores", cpu),
        ] {
            (self.note)(&format!("{name}: {figure}"), unit, amount / seconds);
        }
        Ok((sent.1 - bytes) / seconds)
    }

    /// Notes the longest round on the first so many nodes, which the event does not touch.
    fn event(
        &mut self,
        name: &str,
        untouched: usize,
        event: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let begun = now();
        event(self).with_context(|| name.to_owned())?;
        self.await_rounds(untouched)
            .with_context(|| name.to_owned())?;
        let longest = self.agents.longest(1..=untouched, begun);
        (self.note)(
            &format!("{name}: longest round"),
            "s",
            longest.as_secs_f64(),
        );
        Ok(())
    }

    /// Waits until each of the first so many nodes has made another round.
    fn await_rounds(&self, nodes: usize) -> Result<()> {
        self.await_saved(1..=nodes, now())
    }

    fn await_saved(&self, ids: RangeInclusive<usize>, since: Instant) -> Result<()> {
        self.agents.await_saved(ids, since, self.plan.limit)
    }

    /// Starts these daemons at once, and waits until each of their nodes has saved.
    fn start(&mut self, ids: RangeInclusive<usize>) -> Result<()> {
        let begun = now();
        ids.clone().try_for_each(|id| self.spawn(id))?;
        self.await_saved(ids, begun)
    }

    fn spawn(&mut self, id: usize) -> Result<()> {
        let (host, binary) = (self.cluster.lab.host(id), &self.cluster.binaries[id - 1]);
        self.cluster.pmxcfs[id - 1] = Some(Pmxcfs::spawn(host, binary, &[])?);
        if self.plan.has_statistics {
            let guests = self.plan.guests / self.plan.nodes;
            self.statistics[id - 1] = Some(start_sender(host, 2 * INTERVAL, guests)?);
        }
        Ok(())
    }

    fn take(&mut self, id: usize) -> Result<Pmxcfs> {
        self.statistics[id - 1] = None;
        self.cluster.pmxcfs[id - 1]
            .take()
            .context("the daemon does not run")
    }

    /// The packets and bytes that all hosts have sent.
    fn traffic(&self) -> Result<(f64, f64)> {
        self.cluster
            .lab
            .hosts()
            .iter()
            .try_fold((0.0, 0.0), |sum, host| {
                let (packets, bytes) = traffic(host.pid()?)?;
                Ok((sum.0 + packets as f64, sum.1 + bytes as f64))
            })
    }

    fn cpu_time(&self) -> Result<Duration> {
        let daemons = self.cluster.pmxcfs.iter().flatten();
        daemons.map(|daemon| cpu_time(daemon.program().pid())).sum()
    }

    fn messaging_time(&self) -> Result<Duration> {
        let daemons = self.cluster.corosync.iter().flatten();
        daemons.map(|daemon| cpu_time(daemon.program().pid())).sum()
    }
}
