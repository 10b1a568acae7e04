//! How long healthy nodes wait for a sick one, in virtual time.
//!
//! Unlike in a random history, the ring and the healthy nodes are prompt, so a long call is the sick
//! node's doing. The rules of every history are checked as well.

use bytes::Bytes;
use pmxcfs::{memdb::Op, timing::start_pause};

use super::{Fault, Options, World, net::Node, node::Answer, workload::Operation};
use crate::report::{Failure, with_seed};

/// How long the node is sick, and for how long it may delay the others at first.
const SICK_MS: u64 = 15_000;
const ONSET_MS: u64 = 5_000;
/// Time between two calls.
const PAUSE_MS: u64 = 400;
const FAST_LOOP_MS: u64 = 200;

/// What is wrong with one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// Its daemon does not run.
    Hang,
    /// Its daemon runs for 50 ms every 2.5 s.
    Stutter,
    /// Its daemon does not run, and that of the next node restarts once.
    HangAndRestart,
    /// Its daemon dies soon after each start, and the next one joins at once.
    RestartLoop,
    /// It dies five times a second, faster than a large group synchronizes. Only its pauses before it joins help then.
    FastRestartLoop,
    /// Its disk hangs.
    DiskHangs,
    /// Its disk is full.
    DiskFull,
    /// Its disk hangs, and so does that of the next node. The two nodes after them are off.
    NeededDisksHang,
    /// It stutters, and the next node is off.
    NeededStutter,
}

/// The longest calls on healthy nodes, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Waits {
    /// Of all calls.
    pub longest: u64,
    /// Of those that began when the node had been sick for 5 s.
    pub longest_later: u64,
    /// How many calls have failed.
    pub failed: u32,
}

/// Makes one node of a cluster sick while the others write in turn.
///
/// # Errors
/// If a rule is violated, or the cluster does not recover.
pub fn waits(seed: u64, nodes: usize, sickness: Sickness) -> Result<Waits, Failure> {
    on_prompt_cluster(seed, nodes, |world| world.measure(sickness))
}

/// Runs `history` on an idle cluster that has no faults or clients but those which it adds.
pub(super) fn on_prompt_cluster<T>(
    seed: u64,
    nodes: usize,
    history: impl FnOnce(&mut World) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut world = World::new(Options {
        nodes,
        faults: Vec::new(),
        legacy: 0,
        clients: 0,
        disk_weight: 200,
        uneven_start: false,
        omits_changes: false,
        direct: (!seed.is_multiple_of(4)).then_some(0),
        ..Options::plain(seed)
    });
    world.busy = false;
    let run = || {
        world.settle("the new cluster becomes idle")?;
        history(&mut world)
    };
    with_seed(seed, run).map_err(|mut failure| {
        failure.text = [vec![failure.text], world.env.trace.lines()]
            .concat()
            .join("\n");
        failure
    })
}

impl World {
    fn measure(&mut self, sickness: Sickness) -> Result<Waits, Failure> {
        let nodes = self.env.options.nodes;
        let sick = self.env.rng.index(nodes);
        let is_double = sickness == Sickness::HangAndRestart;
        let (affected, off) = match sickness {
            Sickness::HangAndRestart => (2, 0),
            Sickness::NeededDisksHang => (4, 2),
            Sickness::NeededStutter => (2, 1),
            _ => (1, 0),
        };
        let healthy = (affected..nodes).map(|at| (sick + at) % nodes);
        self.switch_off((affected - off..affected).map(|at| (sick + at) % nodes))?;
        let (start, mut waits) = (self.env.now_ms, Waits::default());
        if is_double {
            self.daemons[sick].paused = true;
            self.cause(Fault::Crash, (sick + 1) % nodes);
        }
        let mut restarted = start;
        let mut step = |world: &mut Self| {
            world.keep_sick(sick, sickness, start, &mut restarted);
            world.step()
        };
        for (client, node) in healthy.cycle().enumerate() {
            let begun = self.env.now_ms;
            if begun > start + SICK_MS {
                break;
            }
            self.add_clients(node, 1);
            let path = Bytes::from(format!("call-{client}"));
            let call = Operation::Change(Op::Create { path });
            self.daemons[node].serve(&mut self.env, client, call);
            while self.clients[client].answer.is_none() {
                step(self)?;
            }
            let (answer, took) = (self.clients[client].answer, self.env.now_ms - begun);
            waits.failed += u32::from(answer != Some(Answer::Done));
            waits.longest = waits.longest.max(took);
            if begun >= start + ONSET_MS {
                waits.longest_later = waits.longest_later.max(took);
            }
            while self.env.now_ms < begun + took + PAUSE_MS {
                step(self)?;
            }
        }
        for daemon in &mut self.daemons {
            (daemon.paused, daemon.disk_hangs) = (false, false);
            daemon.disk.set_full(false);
        }
        self.heal();
        self.settle("the sick node comes back")?;
        self.compare().map(|()| waits)
    }

    /// Returns when the other nodes have gone on without these.
    fn switch_off(&mut self, nodes: impl Iterator<Item = Node>) -> Result<(), Failure> {
        let mut until = self.env.now_ms;
        for node in nodes {
            self.daemons[node].crash(&mut self.env);
            self.env.net.crash_daemon(node);
            until = self.env.now_ms + ONSET_MS;
        }
        while self.env.now_ms < until {
            self.step()?;
        }
        Ok(())
    }

    fn keep_sick(&mut self, node: Node, sickness: Sickness, start: u64, restarted: &mut u64) {
        let (now, daemon) = (self.env.now_ms, &mut self.daemons[node]);
        match sickness {
            Sickness::Hang | Sickness::HangAndRestart => daemon.paused = true,
            Sickness::Stutter | Sickness::NeededStutter => {
                daemon.paused = (now - start) % 2500 < 2450
            }
            Sickness::DiskHangs => daemon.disk_hangs = true,
            Sickness::NeededDisksHang => {
                let next = (node + 1) % self.env.options.nodes;
                (self.daemons[node].disk_hangs, self.daemons[next].disk_hangs) = (true, true);
            }
            Sickness::DiskFull => daemon.disk.set_full(true),
            Sickness::RestartLoop if now >= *restarted + 200 + self.env.options.seed % 8 * 400 => {
                *restarted = now;
                daemon.crash(&mut self.env);
                self.restart(node);
            }
            Sickness::FastRestartLoop if now >= *restarted + FAST_LOOP_MS => {
                *restarted = now;
                daemon.crash(&mut self.env);
                self.restart(node);
                let died = usize::try_from((now - start) / FAST_LOOP_MS).unwrap_or(usize::MAX);
                self.daemons[node].connect_ms += start_pause(died - 1).as_secs() * 1000;
            }
            Sickness::RestartLoop | Sickness::FastRestartLoop => {}
        }
    }
}
