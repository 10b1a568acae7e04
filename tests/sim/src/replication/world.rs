//! The main loop of a history: steps of the cluster, fault injection, and the final checks.

use bytes::Bytes;
use pmxcfs::memdb::{Op, Stamp, Tree};

use super::{
    check::{Checker, Counts},
    disk::Disk,
    faults::Repairs,
    net::{Group, Net, Node},
    node::{Answer, Daemon, Env},
    options::Options,
    slowness::SlowLink,
    trace::Trace,
    workload::{self, Operation},
};
use crate::report::{Failure, with_seed};
use rng::Rng;

/// Virtual time limit for a healed cluster to recover, in milliseconds.
const HEAL_LIMIT_MS: u64 = 90_000;
/// Maximum number of steps per phase; a loop that makes no progress is also a failure.
const STEP_LIMIT: u64 = 400_000;
/// With direct notes, the clock changes its pace after so many steps.
const QUICK_STEPS: u64 = 400;

#[derive(Clone, Copy, Debug)]
pub(super) struct Client {
    node: Node,
    /// Time of the next action; `None` while the client waits for an answer.
    next_ms: Option<u64>,
    /// The last answer.
    pub(super) answer: Option<Answer>,
}

/// The outcome of a history.
pub type Report = crate::report::Report<Options, Counts>;

/// A simulated cluster: its daemons, their environment and their clients.
#[derive(Debug)]
pub struct World {
    pub(super) env: Env,
    pub(super) daemons: Vec<Daemon>,
    pub(super) repairs: Repairs,
    pub(super) link: Option<SlowLink>,
    pub(super) clients: Vec<Client>,
    steps: u64,
    /// Whether the clients are active.
    pub(super) busy: bool,
    /// The nodes that began without a database.
    pub(super) began_empty: Vec<Node>,
}

impl World {
    /// Creates a cluster in its initial state.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let mut rng = Rng::new(options.seed);
        let skeleton = workload::skeleton(options.nodes);
        let mut began_empty = Vec::new();
        let disk = |node| {
            let is_uneven = options.uneven_start && rng.chance(300);
            let known = if is_uneven {
                rng.index(skeleton.len())
            } else {
                skeleton.len()
            };
            began_empty.extend((known == 0).then_some(node));
            Disk::new(&grown(&skeleton[..known]))
        };
        let disks: Vec<Disk> = (0..options.nodes).map(disk).collect();
        let check = Checker::new(&disks, &options);
        let mut net = Net::new(options.nodes, options.safe_delivery, options.split_changes);
        net.set_omits_changes(options.omits_changes);
        net.set_votes(options.votes);
        net.set_notices_absence(options.notices_absence());
        net.set_gaps(options.gaps);
        net.set_always_quorate(options.always_quorate);
        let mut env = Env {
            net,
            check,
            rng: rng.clone(),
            trace: Trace::default(),
            now_ms: 0,
            last_pid: 1000,
            options,
        };
        let mut daemons = Vec::new();
        for (node, disk) in disks.into_iter().enumerate() {
            let ahead = rng.below(env.options.skew_secs + 1);
            daemons.push(Daemon::start(node, disk, &mut env, ahead));
        }
        let mut world = Self {
            env,
            daemons,
            repairs: Repairs::default(),
            link: None,
            clients: Vec::new(),
            steps: 0,
            busy: true,
            began_empty,
        };
        for node in 0..world.env.options.nodes {
            world.add_clients(node, world.env.options.clients);
        }
        world
    }

    pub(super) fn add_clients(&mut self, node: Node, count: usize) {
        let client = Client {
            node,
            next_ms: Some(self.env.now_ms + self.env.rng.below(3000)),
            answer: None,
        };
        self.clients.extend(std::iter::repeat_n(client, count));
    }

    /// Prints each event immediately.
    #[must_use]
    pub fn loud(mut self) -> Self {
        self.env.trace.is_loud = true;
        self
    }

    /// Runs both phases.
    #[must_use]
    pub fn run(mut self) -> Report {
        let failure = with_seed(self.env.options.seed, || self.phases().err());
        let (events, nodes) = if failure.is_some() {
            let nodes = self.daemons.iter().map(|daemon| daemon.describe(&self.env));
            (self.env.trace.lines(), nodes.collect())
        } else {
            (Vec::new(), Vec::new())
        };
        Report {
            arguments: self.env.options.arguments(),
            options: self.env.options,
            steps: self.steps,
            hash: self.env.trace.hash(),
            counts: self.env.check.counts,
            failure,
            events,
            nodes,
        }
    }

    fn phases(&mut self) -> Result<(), Failure> {
        if self.env.options.is_whole {
            self.busy = false;
            self.settle("the new cluster becomes idle")?;
            self.env.check.keep_order();
            self.busy = true;
        }
        for _ in 0..self.env.options.steps {
            self.inject();
            self.step()?;
        }
        self.heal();
        self.settle("the healed cluster recovers")?;
        self.write_everywhere()?;
        self.env.check.allow_errors();
        self.meet_again()?;
        self.compare()?;
        self.verify()
    }

    /// Performs one random step and advances the clock.
    pub(super) fn step(&mut self) -> Result<(), Failure> {
        self.steps += 1;
        let (is_quick, env) = (self.is_quick(), &mut self.env);
        env.now_ms += match (self.busy, env.rng.chance(15)) {
            (_, is_rare) if is_quick => u64::from(is_rare) * env.rng.below(4),
            (true, true) => env.rng.below(600),
            (true, false) => env.rng.below(6),
            // The backlog must shrink faster than the clock advances.
            (false, _) => env.rng.below(2),
        };
        self.repair();
        self.replace_refused();
        self.pass_token();
        for daemon in &self.daemons {
            let is_unaware = daemon.was_paused(&self.env) || self.env.net.is_breaking(daemon.node);
            self.env.check.nodes[daemon.node].is_unaware = is_unaware;
        }
        let roll = self.env.rng.below(1000);
        let disk_weight = self.env.options.disk_weight;
        let done = if roll < disk_weight {
            self.store()
        } else if roll < disk_weight + 60 && self.busy {
            self.client()
        } else if roll < disk_weight + 90 {
            self.form()
        } else {
            self.progress()
        };
        let done = done || self.progress() || self.store() || self.form();
        if !done {
            self.jump();
        }
        self.take_answers();
        let nodes = self.env.options.nodes;
        if self.env.check.undone.is_spreading(nodes) && self.is_settled() {
            self.env.check.undone.spread(nodes);
        }
        match self.env.check.take_failure() {
            None => Ok(()),
            Some(failure) => Err(failure),
        }
    }

    /// Direct notes are overdue after 50 ms, so with them the clock almost stands still for much of the
    /// time, and clients do not pause.
    fn is_quick(&self) -> bool {
        self.env.options.direct.is_some() && !(self.steps / QUICK_STEPS).is_multiple_of(4)
    }

    /// Advances the clock to the next scheduled work.
    fn jump(&mut self) {
        let running = self
            .daemons
            .iter()
            .filter(|daemon| daemon.is_up && !daemon.paused);
        let timers = running.flat_map(|daemon| [Some(daemon.next_ms(&self.env)), daemon.synced_ms]);
        let has_messages = self.env.net.can_order().next().is_some();
        let round = self.link.as_ref().filter(|_| has_messages);
        let next = timers
            .flatten()
            .chain(round.map(|link| link.round_ms))
            .min();
        if self.is_quick() && self.busy {
            return;
        }
        let next = next.unwrap_or(0).max(self.env.now_ms + 1);
        self.env.now_ms = next.min(self.env.now_ms + 1000);
    }

    fn progress(&mut self) -> bool {
        let env = &mut self.env;
        let first = env.rng.index(3);
        let mut attempt = |kind| {
            match kind {
                0 if self.link.is_some() => return None,
                0 => {
                    let node = env.rng.choose(env.net.can_order())?;
                    env.net.order(node);
                }
                1 => {
                    let node = env.rng.choose(env.net.can_advance())?;
                    env.net.advance(node, &mut env.rng);
                }
                _ => {
                    let runnable = self.daemons.iter_mut().filter(|it| it.is_runnable(env));
                    let runnable: Vec<_> = runnable.collect();
                    env.rng.choose(runnable)?.run(env);
                }
            }
            Some(())
        };
        (0..3).any(|at| attempt((first + at) % 3).is_some())
    }

    fn store(&mut self) -> bool {
        let now = self.env.now_ms;
        let with_items = self
            .daemons
            .iter_mut()
            .filter(|daemon| daemon.has_items(now));
        let Some(daemon) = self.env.rng.choose(with_items) else {
            return false;
        };
        daemon.store(&mut self.env);
        match self.env.rng.below(40) {
            0 if self.env.options.undoes && self.env.rng.chance(700) => {}
            0 => self.env.check.make_copy(daemon.node),
            1 => daemon.disk.sync(),
            _ => {}
        }
        true
    }

    fn form(&mut self) -> bool {
        let Some(node) = self.env.rng.choose(self.env.net.unsettled()) else {
            return false;
        };
        if self.env.rng.chance(600) {
            self.env.net.stall(node);
            return true;
        }
        let partial = self.busy && self.env.rng.chance(150);
        let (ring, quorate) = self.env.net.form(node, partial, &mut self.env.rng);
        let data = [ring, u64::from(quorate)];
        self.env.trace.add(self.env.now_ms, node, "ring", data);
        true
    }

    fn client(&mut self) -> bool {
        let (now, is_quick) = (self.env.now_ms, self.is_quick());
        let due = |client: &Client| client.next_ms.is_some_and(|at| at <= now || is_quick);
        let ready = (0..self.clients.len()).filter(|at| due(&self.clients[*at]));
        let Some(at) = self.env.rng.choose(ready) else {
            return false;
        };
        let node = self.clients[at].node;
        self.clients[at].next_ms = Some(now + self.env.rng.below(1500));
        if !self.daemons[node].is_up {
            return true;
        }
        let nodes = self.env.options.nodes;
        let unchecked = self.env.options.unchecked_writers && self.env.options.is_legacy(node);
        let operation = workload::operation(&mut self.env.rng, node, nodes, unchecked);
        let daemon = &mut self.daemons[node];
        if daemon.serve(&mut self.env, at, operation) {
            self.clients[at].next_ms = None;
        }
        if !daemon.paused {
            daemon.run(&mut self.env);
        }
        true
    }

    fn take_answers(&mut self) {
        for daemon in &mut self.daemons {
            for (at, answer) in daemon.answers.drain(..) {
                let client = &mut self.clients[at];
                client.answer = Some(answer);
                client.next_ms = Some(self.env.now_ms + self.env.rng.below(1500));
            }
        }
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.env
            .trace
            .log(self.env.now_ms, 0, "all faults end".into());
        self.busy = false;
        // Cluster logs are merged when members come back.
        self.env.net.set_omits_changes(false);
        self.repair_all();
    }

    fn is_settled(&self) -> bool {
        let mut daemons = self.daemons.iter();
        daemons.all(|daemon| daemon.is_settled(&self.env)) && self.env.net.is_quiet()
    }

    pub(super) fn settle(&mut self, what: &'static str) -> Result<(), Failure> {
        let deadline = self.env.now_ms + HEAL_LIMIT_MS;
        for _ in 0..STEP_LIMIT {
            if self.is_settled() {
                return Ok(());
            }
            if self.env.now_ms > deadline {
                break;
            }
            self.step()?;
        }
        Err(Failure::new(what, "not within the time limit"))
    }

    fn write_everywhere(&mut self) -> Result<(), Failure> {
        let first = self.clients.len();
        for node in 0..self.env.options.nodes {
            self.add_clients(node, 1);
            let path = Bytes::from(format!("fresh-{node}"));
            self.clients[first + node].next_ms = None;
            self.daemons[node].serve(
                &mut self.env,
                first + node,
                Operation::Change(Op::Create { path }),
            );
        }
        for _ in 0..STEP_LIMIT {
            if self.clients[first..]
                .iter()
                .all(|client| client.answer.is_some())
            {
                break;
            }
            self.step()?;
        }
        let refused = self.clients[first..]
            .iter()
            .find(|at| at.answer != Some(Answer::Done));
        if let Some(client) = refused {
            let text = format!("node {}: {:?}", client.node + 1, client.answer);
            return Err(Failure::new("the healed cluster accepts writes", text));
        }
        self.settle("the healed cluster becomes idle")
    }

    /// Forces another synchronization, so that everything it transfers reaches all nodes.
    fn meet_again(&mut self) -> Result<(), Failure> {
        let node = self.env.rng.index(self.env.options.nodes);
        self.env.net.set_side(node, 1);
        for _ in 0..2000 {
            if self.env.net.unsettled().is_empty() {
                break;
            }
            self.step()?;
        }
        self.env.net.set_side(node, 0);
        self.settle("the cluster recovers from a short partition")
    }

    pub(super) fn compare(&mut self) -> Result<(), Failure> {
        compare(&self.daemons, &mut self.env.check)?;
        if self.env.options.status {
            self.compare_status()?;
        }
        Ok(())
    }

    fn compare_status(&self) -> Result<(), Failure> {
        let log = self.daemons[0].status.app().log_text(100_000, None);
        for daemon in &self.daemons {
            if daemon.status.app().log_text(100_000, None) != log {
                let text = format!("nodes 1 and {}", daemon.node + 1);
                return Err(Failure::new("cluster logs are equal in the end", text));
            }
            for key in (0..4).map(|at| format!("key{at}")) {
                let name = super::node::name_of(daemon.node);
                let own = daemon.status.app().value(&name, key.as_bytes());
                // Nodes that were offline do not learn that a key was removed.
                let Some(own) = own else { continue };
                let differs = |other: &&Daemon| {
                    other.status.app().value(&name, key.as_bytes()).as_ref() != Some(&own)
                };
                if let Some(other) = self.daemons.iter().find(differs) {
                    let text = format!("{key} of {name} on node {}", other.node + 1);
                    return Err(Failure::new("status keys are equal in the end", text));
                }
            }
        }
        Ok(())
    }

    /// Checks that a verification finds no differences.
    fn verify(&mut self) -> Result<(), Failure> {
        let leaves = self.env.check.counts.leaves;
        self.env.now_ms += 3_700_000;
        let end = self.env.now_ms + 30_000;
        for _ in 0..STEP_LIMIT {
            if self.env.now_ms > end {
                break;
            }
            self.step()?;
        }
        if self.env.check.counts.leaves != leaves {
            return Err(Failure::new(
                "verification finds no differences",
                "a node left",
            ));
        }
        self.settle("the verified cluster becomes idle")
    }

    /// Returns whether the history simulates a group.
    #[must_use]
    pub(crate) fn has_group(&self, group: Group) -> bool {
        group == Group::Config || self.env.options.status
    }
}

/// Checks that all daemons have the same tree, have stored it, and that it has what it must.
pub(crate) fn compare(daemons: &[Daemon], check: &mut Checker) -> Result<(), Failure> {
    let tree = daemons[0].tree();
    for daemon in daemons {
        let name = daemon.node + 1;
        if daemon.tree() != tree {
            let text = format!("nodes 1 and {name} differ");
            return Err(Failure::new("trees are equal in the end", text));
        }
        if let Some(difference) = daemon.disk.difference(tree) {
            let text = format!("node {name}: {difference}");
            return Err(Failure::new("databases are equal in the end", text));
        }
        let loaded = daemon.disk.load();
        let loaded = loaded.map_err(|text| Failure::new("databases load", text))?;
        if loaded.checksum() != tree.checksum() {
            let text = format!("node {name}");
            return Err(Failure::new("databases are equal in the end", text));
        }
    }
    check.conclude(tree)
}

/// Returns the tree that results from some changes.
pub(crate) fn grown(ops: &[Op]) -> Tree {
    let mut tree = Tree::new();
    let stamp = Stamp {
        writer: 1,
        mtime: 1_699_999_000,
    };
    for op in ops {
        tree.apply(op, stamp);
    }
    tree
}
