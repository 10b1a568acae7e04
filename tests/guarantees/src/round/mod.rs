//! A round: clients work on new objects, faults begin and end, and all nodes are in sync again.

mod graded;
mod hang;

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::call::{Answer, Call, Object, Request, Source};
use super::client::Orders;
use super::faults::{Fault, Kind, may_block_sync};
use super::figures::Save;
use super::judge::{Down, History, SYNCED_AFTER};
use super::mount::{DIRECTORY, Mount};
use super::nodes::Nodes;
use super::plan::Plan;
use super::stalls;
use super::waits::{BOUND, Expected, first_change, first_delay};
use lab::cluster::SYNC_DEADLINE;
use lab::compare::equal_trees;
use lab::files;
use lab::rng::Rng;
use lab::threads::in_background;
use lab::wait::{eventually_ok, machine_clock, rest};
use lab::{Frozen, Program, Stutter, conflicts};

/// Share of lost packets on a lossy link.
const LOSS_PERCENT: u8 = 30;
/// The longest life of a daemon that restarts in a loop, and the longest pause before the next.
const LIFE_MS: u64 = 700;

/// What a round leaves to be judged.
pub(super) struct Outcome {
    pub(super) history: History,
    pub(super) expected: Expected,
    pub(super) saves: Vec<Save>,
    /// Whether a node that was running has lost the majority of the ring.
    pub(super) has_ring_broken: bool,
    /// The nodes that were seen without their read lease, which may be due to an earlier round.
    pub(super) without_lease: Vec<usize>,
    /// Number of files that describe or hold conflicts.
    pub(super) conflicts: usize,
}

/// A round in progress.
pub(super) struct Round<'a> {
    frozen: Vec<Frozen>,
    stutters: Vec<Stutter>,
    /// Why a large file could not be written. Like any error, that is allowed if the ring has broken.
    unwritten: Option<anyhow::Error>,
    plan: &'a Plan,
    nodes: &'a mut Nodes,
    orders: Orders,
    clients: Vec<Option<Program>>,
    /// The nodes with a fault.
    hit: Vec<usize>,
    history: History,
    /// What was done and when, for the report.
    journal: &'a mut Vec<String>,
}

/// Runs a round with these faults, and returns what happened.
pub(super) fn run(
    plan: &Plan,
    nodes: &mut Nodes,
    number: u32,
    faults: &[Fault],
    journal: &mut Vec<String>,
) -> Result<Outcome> {
    let dir = tempfile::tempdir_in(nodes.cluster.lab.dir())?;
    let count = plan.shape.running().try_into()?;
    let orders = Orders {
        dir: dir.path().to_owned(),
        round: number,
        nodes: count,
        seed: plan.seed.wrapping_mul(1 << 32) ^ u64::from(number) << 8,
        beat: plan.beat,
        syncs: faults.iter().all(|it| it.kind != Kind::PowerCutIdle),
        saves: plan.is_graded,
        started: 0,
    };
    let mut round = Round {
        unwritten: None,
        frozen: Vec::new(),
        stutters: Vec::new(),
        plan,
        clients: nodes.all().iter().map(|_| None).collect(),
        nodes,
        orders,
        hit: Vec::new(),
        history: History {
            nodes: count,
            ..History::default()
        },
        journal,
    };
    let probed = (!plan.is_graded).then(|| dir.path());
    let (outcome, stalls) = in_background(probed, stalls::of_machine, || round.run(faults));
    let mut outcome = outcome?;
    for stalls in stalls {
        let of_all = stalls?.into_iter().map(|span| (None, span));
        outcome.expected.stalls.extend(of_all);
    }
    Ok(outcome)
}

impl Round<'_> {
    fn run(&mut self, faults: &[Fault]) -> Result<Outcome> {
        eventually_ok(SYNC_DEADLINE, "new objects", || self.prepare())?;
        self.await_equal()?;
        let all = self.nodes.all();
        self.start(&all)?;
        let logged = self.nodes.messaging_logs();
        rest(self.plan.beat);
        let mut last_begun = Duration::ZERO;
        let mut without_lease = self.nodes.without_lease();
        for fault in faults {
            if fault.kind == Kind::PowerCutIdle {
                rest(3 * self.plan.beat);
                self.stop_clients()?;
                rest(SYNCED_AFTER);
            }
            self.orders
                .clone()
                .in_rush(|| self.begin(fault, faults.len() == 1))?;
            last_begun = machine_clock();
            self.last(fault)?;
            without_lease.extend(self.nodes.without_lease());
        }
        let begun = self.history.away.first().map(|(_, span)| *span.start());
        self.end(faults)?;
        self.nodes.await_whole()?;
        self.history.whole = machine_clock();
        self.note("all nodes are in sync");
        // A daemon that was paused to the end learns only now that its lease is gone.
        without_lease.extend(self.nodes.without_lease());
        // While some links are up and others are not, the ring may go on without any of its nodes. That
        // also happens after a fault, since a link that has failed often returns later.
        let excluded = self.nodes.excluded_since(&logged);
        if let Some(error) = self.unwritten.take().filter(|_| excluded.is_empty()) {
            return Err(error);
        }
        for id in &excluded {
            self.note(&format!("n{id} was excluded from the ring"));
            let away = begun.map(|begun| (*id, begun..=self.history.healed));
            self.history.away.extend(away);
        }
        if self.nodes.peers.is_empty() {
            let slow = faults.iter().flat_map(Fault::slow).copied();
            self.history.slow = slow.filter(|id| !excluded.contains(id)).collect();
        }
        rest(self.plan.beat);
        self.stop_clients()?;
        self.await_equal()?;
        self.history.quiet = machine_clock();
        self.collect()?;
        let conflicts = fs::read_dir(self.nodes.cluster.path(1, conflicts::DIRECTORY));
        Ok(Outcome {
            saves: self.orders.saves(),
            without_lease,
            has_ring_broken: !excluded.is_empty(),
            conflicts: conflicts.map_or(0, Iterator::count),
            expected: self.expected(faults, &excluded, last_begun)?,
            history: std::mem::take(&mut self.history),
        })
    }

    /// What the healthy nodes owe their clients, given when the last fault had begun.
    fn expected(&self, faults: &[Fault], excluded: &[usize], begun: Duration) -> Result<Expected> {
        let of_ring = faults.iter().filter(|fault| !fault.kind.spares_ring());
        let mut out: Vec<_> = of_ring.flat_map(|it| &it.nodes).collect();
        out.extend(excluded);
        let mut healthy = self.nodes.all();
        healthy.retain(|id| !out.contains(&id));
        let majority = self.plan.shape.majority();
        let has_quorum = healthy.len() >= majority;
        healthy.retain(|id| has_quorum && !self.hit.contains(id));
        let mut stalls = Vec::new();
        for id in &healthy {
            let of_node = self.orders.stalls(*id)?.into_iter();
            stalls.extend(of_node.map(|span| (Some(*id), span)));
        }
        // `fsync` waits for a disk that the majority needs, and other calls queue up behind it.
        let has_frozen_disk = faults.iter().any(|it| it.kind == Kind::FrozenDisk);
        if has_frozen_disk && healthy.len() < majority || may_block_sync(faults, self.plan.shape) {
            stalls.push((None, begun..=self.history.healed));
        }
        // A full disk fails only with a write. That can follow the wait for another node, and costs a second one.
        let has_full_disk = faults.iter().any(|it| it.kind == Kind::FullDisk);
        if has_full_disk && healthy.len() < majority && faults.iter().any(|it| it.kind.suspends()) {
            let first = first_delay(&self.history.calls, &healthy);
            stalls.extend(first.map(|at| (None, at..=at + BOUND)));
        }
        // A node that stutters is waited for if it is needed for a majority. One that is silent is not.
        let is_silent = |fault: &Fault| fault.kind == Kind::PausePmxcfs;
        let needs_none = healthy.len() >= majority || faults.iter().all(is_silent);
        let stutters = faults
            .iter()
            .any(|it| matches!(it.kind, Kind::Stutter(_) | Kind::LowMemory));
        // A daemon that swaps may keep up for a while.
        let swaps = faults.iter().any(|it| it.kind == Kind::LowMemory);
        let delayed = first_delay(&self.history.calls, &healthy).filter(|_| swaps);
        let changed = first_change(&self.history.calls, &healthy, begun);
        let begun = begun.max(delayed.max(changed).unwrap_or_default());
        Ok(Expected {
            needs_slow_node: stutters && !needs_none,
            is_ring_whole: out.is_empty(),
            settled: (out.is_empty() && needs_none).then(|| begun + BOUND..=self.history.healed),
            healthy,
            stalls,
        })
    }

    fn note(&mut self, what: &str) {
        let (time, unix) = (machine_clock().as_secs_f64(), lab::wait::unix_seconds());
        let (hour, minute, second) = (unix / 3600 % 24, unix / 60 % 60, unix % 60);
        let line = format!("{time:.4} ({hour:02}:{minute:02}:{second:02} UTC) {what}");
        self.journal.push(line);
    }

    /// Removes the objects of earlier rounds, and creates the files of this one durably.
    fn prepare(&self) -> Result<()> {
        let root = self.nodes.cluster.path(1, "");
        self.nodes.clear()?;
        let mount = Mount::new(&root, self.orders.round);
        for object in Object::ALL.into_iter().filter(|it| it.is_file()) {
            files::create_new(&mount.path(object, 1))?;
        }
        Ok(File::open(root.join(DIRECTORY))?.sync_all()?)
    }

    fn await_equal(&self) -> Result<()> {
        let roots = self.nodes.cluster.roots();
        eventually_ok(SYNC_DEADLINE, "equal trees", || equal_trees(&roots))
    }

    /// Starts the daemons and clients of these nodes that do not run.
    fn start(&mut self, ids: &[usize]) -> Result<()> {
        self.nodes.start_missing(ids)?;
        for down in &mut self.history.down {
            if ids.contains(&down.node) && *down.span.end() == Duration::MAX {
                down.span = *down.span.start()..=machine_clock();
            }
        }
        for (node, span) in &mut self.history.away {
            if ids.contains(node) && *span.end() == Duration::MAX {
                *span = *span.start()..=machine_clock();
            }
        }
        for id in ids {
            if self.clients[id - 1].is_none() {
                let host = self.nodes.cluster.lab.host(*id);
                self.clients[id - 1] = Some(self.orders.start(&self.plan.clients, host)?);
            }
        }
        Ok(())
    }

    fn stop_clients(&mut self) -> Result<()> {
        let clients = self.clients.iter_mut().filter_map(Option::take);
        self.orders.stop(clients)
    }

    fn begin(&mut self, fault: &Fault, is_alone: bool) -> Result<()> {
        self.note(&format!("begins: {fault}"));
        let (ids, begun) = (&fault.nodes, machine_clock());
        if let Kind::Graded(graded) = fault.kind {
            return self.begin_graded(graded, ids);
        }
        if let Kind::Direct(direct) = fault.kind {
            let lab = &self.nodes.cluster.lab;
            return ids.iter().try_for_each(|id| direct.begin(lab.host(*id)));
        }
        self.hit.extend(&fault.nodes);
        // A full disk excuses nothing, unless the others need it: its node then leaves the group.
        let is_needed = self.plan.shape.running() == self.plan.shape.majority();
        if fault.kind != Kind::FullDisk || !is_alone || is_needed {
            let away = fault.nodes.iter().map(|id| (*id, begun..=Duration::MAX));
            self.history.away.extend(away);
        }
        let mut others = self.nodes.all();
        others.retain(|id| !ids.contains(id));
        let lab = &mut self.nodes.cluster.lab;
        match fault.kind {
            Kind::Cut => lab.partition(&[ids, &others])?,
            Kind::Split => lab.partition(&ids.chunks(1).collect::<Vec<_>>())?,
            Kind::Deaf => lab.block(&others, ids)?,
            Kind::Mute => lab.block(ids, &others)?,
            Kind::OneWay => lab.block(&ids[..1], &ids[1..])?,
            Kind::KillAll => self.nodes.kill(ids)?,
            Kind::PowerCut | Kind::PowerCutAll | Kind::PowerCutIdle => {
                self.nodes.cut_power(ids)?;
                ids.iter().for_each(|id| self.clients[id - 1] = None);
                if others.is_empty() {
                    self.history.power_cut = Some(begun..=machine_clock());
                }
            }
            Kind::HangAndRestart => {
                self.begin_on(Kind::PausePmxcfs, ids[0])?;
                self.begin_on(Kind::KillPmxcfs, ids[1])?;
            }
            Kind::HangForGood => self.hang_with_lock(ids[0])?,
            kind => ids.iter().try_for_each(|id| self.begin_on(kind, *id))?,
        }
        self.note_down(ids, begun);
        self.note("has begun");
        Ok(())
    }

    /// Records which of these nodes have lost their pmxcfs since `begun`.
    fn note_down(&mut self, ids: &[usize], begun: Duration) {
        for id in ids {
            if self.nodes.cluster.pmxcfs(*id).is_err() {
                self.history.down.push(Down {
                    node: *id,
                    span: begun..=Duration::MAX,
                    dead: machine_clock(),
                });
            }
        }
    }

    fn begin_on(&mut self, kind: Kind, id: usize) -> Result<()> {
        for program in self.paused(kind, id)? {
            program.freeze()?;
        }
        let (cluster, disk) = (&mut self.nodes.cluster, &self.nodes.disks[id - 1]);
        match kind {
            Kind::Lossy => cluster.lab.lose_around(id, LOSS_PERCENT)?,
            Kind::StopPmxcfs => self.nodes.stop_pmxcfs(id)?,
            Kind::Stutter(runs) => {
                let runs = Duration::from_millis(runs);
                self.stutters.push(cluster.pmxcfs(id)?.stutter(runs));
            }
            Kind::LowMemory => self.nodes.memory[id - 1].limit()?,
            Kind::KillPmxcfs | Kind::RestartLoop => self.nodes.kill_pmxcfs(id)?,
            Kind::KillMessaging => drop(cluster.corosync[id - 1].take()),
            Kind::FullDisk => disk.fill(cluster.lab.host(id))?,
            Kind::FrozenDisk => self.frozen.push(disk.freeze(cluster.lab.host(id))?),
            _ => {}
        }
        Ok(())
    }

    /// The daemons of a node that a fault suspends.
    fn paused(&self, kind: Kind, id: usize) -> Result<Vec<&Program>> {
        let cluster = &self.nodes.cluster;
        Ok(match kind {
            Kind::PausePmxcfs | Kind::HangAndRestart | Kind::HangForGood => {
                vec![cluster.pmxcfs(id)?]
            }
            Kind::PauseMessaging => vec![cluster.corosync(id)?],
            Kind::PauseBoth => vec![cluster.pmxcfs(id)?, cluster.corosync(id)?],
            _ => Vec::new(),
        })
    }

    /// Lets a fault take its course.
    fn last(&mut self, fault: &Fault) -> Result<()> {
        match fault.kind {
            Kind::Graded(graded) => self.last_graded(graded, fault)?,
            Kind::RestartLoop => self.restart_in_loop(fault)?,
            Kind::HangAndRestart => {
                self.start(&fault.nodes[1..])?;
                rest(fault.lasts);
            }
            Kind::HangForGood => self.outlast_hang(&fault.nodes[1..])?,
            _ => rest(fault.lasts),
        }
        if fault.kind.stops_all() {
            let majority = &fault.nodes[..self.plan.shape.majority()];
            self.start(majority)?;
            self.note(&format!("{majority:?} are running"));
            self.await_progress(majority[0])?;
        } else if fault.outlasts_failover {
            let is_spared = |id: &usize| !self.hit.contains(id);
            if let Some(id) = self.nodes.all().into_iter().find(is_spared) {
                self.await_progress(id)?;
            }
        }
        Ok(())
    }

    /// Starts and kills pmxcfs until the fault has lasted; many die while they synchronize.
    fn restart_in_loop(&mut self, fault: &Fault) -> Result<()> {
        let (end, mut random) = (machine_clock() + fault.lasts, Rng::new(self.orders.seed));
        let mut pause = || {
            rest(Duration::from_millis(
                random.below(LIFE_MS) >> random.below(5),
            ))
        };
        while machine_clock() < end {
            self.start(&fault.nodes)?;
            pause();
            let begun = machine_clock();
            for id in &fault.nodes {
                self.history.away.push((*id, begun..=Duration::MAX));
                self.nodes.kill_pmxcfs(*id)?;
            }
            self.note_down(&fault.nodes, begun);
            self.note("killed again");
            pause();
        }
        Ok(())
    }

    /// Waits until a node accepts changes, and lets its clients make some.
    fn await_progress(&mut self, id: usize) -> Result<()> {
        let path = self.nodes.cluster.path(id, DIRECTORY).join("progress");
        let deadline = SYNC_DEADLINE * (1 + u32::from(self.plan.is_graded));
        eventually_ok(deadline, &format!("a change on n{id}"), || {
            fs::create_dir_all(&path)?;
            Ok(fs::remove_dir(&path)?)
        })?;
        self.note(&format!("n{id} accepts changes"));
        rest(3 * self.plan.beat);
        Ok(())
    }

    fn end(&mut self, faults: &[Fault]) -> Result<()> {
        self.note("faults end");
        self.history.healed = machine_clock();
        self.nodes.cluster.lab.heal()?;
        self.frozen.clear();
        self.stutters.clear();
        if self.plan.is_graded {
            self.end_graded()?;
        }
        for (kind, ids) in faults.iter().map(|fault| (fault.kind, &fault.nodes)) {
            for id in ids {
                self.paused(kind, *id)?
                    .into_iter()
                    .try_for_each(Program::thaw)?;
                let host = self.nodes.cluster.lab.host(*id);
                match kind {
                    Kind::FullDisk => self.nodes.disks[id - 1].free(host)?,
                    Kind::LowMemory => {
                        let count = self.nodes.memory[id - 1].free()?;
                        ensure!(count > 0, "n{id} has not swapped");
                        self.note(&format!("n{id} has read {count} pages back"));
                    }
                    Kind::Direct(direct) => {
                        let count = direct.end(host)?;
                        self.note(&format!("{count} direct notes were hit on n{id}"));
                    }
                    _ => {}
                }
            }
        }
        self.start(&self.nodes.all())
    }

    /// Collects the calls of the clients, and reads every object on every node.
    fn collect(&mut self) -> Result<()> {
        let history = &mut self.history;
        history.calls = self.orders.calls()?;
        for call in history
            .calls
            .iter_mut()
            .filter(|it| it.ended == Duration::MAX)
        {
            let down = history.down.iter().find(|down| down.node == call.node);
            call.ended = down.map_or(call.ended, |down| down.dead);
        }
        for node in self.nodes.all() {
            let mut mount = Mount::new(self.nodes.cluster.path(node, ""), self.orders.round);
            for object in Object::ALL {
                let request = match object {
                    Object::Lock | Object::Exclusive => Request::Stat(1),
                    _ => Request::Read(Source::Mount),
                };
                let time = machine_clock()..=Duration::MAX;
                let mut call = Call::new(node, object, request, Answer::Unknown(0), time);
                mount.make(&mut call, false);
                history.calls.push(call);
            }
        }
        history.calls.sort_by_key(|call| call.begun);
        Ok(())
    }
}

impl Drop for Round<'_> {
    /// After an error, clients may wait for a daemon, and cannot be killed before it has answered.
    fn drop(&mut self) {
        self.frozen.clear();
        self.stutters.clear();
        for id in self.nodes.all() {
            if self.clients[id - 1].is_some() {
                drop(self.nodes.kill_pmxcfs(id));
            }
        }
    }
}
