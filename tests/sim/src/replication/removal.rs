//! A save of `corosync.conf` drops some nodes, whose daemons run, lag, hang or are away. Then the others reload the file.
//!
//! A member that shows the file must accept no changes, and only one side may grant a lock. In the end a new file lists
//! all nodes again. The rules of every history are checked as well.

use bytes::Bytes;
use pmxcfs::{
    confwatch::{Partition, check_split},
    layout::CONF,
    memdb::{Op, Tree},
};

use super::{World, net::Node, node::Answer, waits::on_prompt_cluster, workload::Operation};
use crate::report::Failure;

/// A member that the file does not list accepts no changes.
pub const LISTED: &str = "unlisted members accept no changes";
/// The other check.
pub const ONE_SIDE: &str = "no save leaves two writable sides";

/// The time for a new ring, a wait for missing daemons, and a synchronization.
const STEP_MS: u64 = 20_000;
/// From the save to the reload.
const RELOAD_MS: u64 = 1_000;

/// A rule that can be switched off, to show that the checks notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfRule {
    /// A member that the file does not list accepts no changes.
    Listed,
    /// The refusal of a file counts the nodes that are not connected too.
    CountsAll,
}

/// How a history has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The file would have split the cluster.
    Refused,
    /// Too many nodes were away to save it.
    Unsaved,
    /// The nodes were dropped, and listed again.
    Dropped,
}

/// What a node is doing when it is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Runs,
    SlowDisk,
    Paused,
    Stopped,
    CutOff,
}

/// Runs the history of a seed, `without` a rule if there is one.
///
/// # Errors
/// If a rule is violated.
pub fn drop_nodes(seed: u64, nodes: usize, without: Option<ConfRule>) -> Result<Ending, Failure> {
    on_prompt_cluster(seed, nodes, |world| {
        let saver = world.env.rng.index(nodes);
        let count = 1 + world.env.rng.index(nodes - 1);
        let dropped = (1..=count).map(|at| (saver + at) % nodes).collect();
        let history = Removal {
            world,
            saver,
            dropped,
            text: None,
        };
        history.run(without)
    })
}

fn conf_text(version: u32, nodes: impl Iterator<Item = Node>) -> Bytes {
    let entry = |node| {
        let id = node + 1;
        format!("node {{\nname: n{id}\nnodeid: {id}\nring0_addr: 10.0.0.{id}\n}}\n")
    };
    Bytes::from(format!(
        "totem {{\nversion: 2\ncluster_name: sim\nconfig_version: {version}\n}}\n\
         quorum {{\nprovider: corosync_votequorum\n}}\nnodelist {{\n{}}}\n",
        String::from_iter(nodes.map(entry))
    ))
}

fn save(data: Bytes) -> Op {
    Op::Write {
        path: CONF.into(),
        offset: 0,
        data,
        truncate: true,
    }
}

fn lock(name: impl std::fmt::Display) -> Bytes {
    format!("priv/lock/{name}").into()
}

fn on_node(rule: &'static str, node: Node) -> Failure {
    Failure::new(rule, format!("node {}", node + 1))
}

struct Removal<'a> {
    world: &'a mut World,
    saver: Node,
    dropped: Vec<Node>,
    /// The file that drops them, while it is in force.
    text: Option<Bytes>,
}

impl Removal<'_> {
    fn run(mut self, without: Option<ConfRule>) -> Result<Ending, Failure> {
        let all = 0..self.world.env.options.nodes;
        let old = conf_text(1, all.clone());
        self.expect(self.saver, save(old.clone()), "the first file is saved")?;
        for node in self.dropped.clone() {
            self.expect(node, Op::Mkdir { path: lock(node) }, "a lock is granted")?;
        }
        self.world.settle("the first file is stored")?;
        let fates = self.draw_fates()?;
        let is_cut_off = |node: &Node| fates.contains(&(*node, Fate::CutOff));
        let partition = Partition {
            connected: (all.clone().filter(|it| !is_cut_off(it)))
                .filter_map(|node| u32::try_from(node + 1).ok())
                .collect(),
            is_forced: without == Some(ConfRule::CountsAll),
        };
        let new = conf_text(2, all.clone().filter(|it| !self.dropped.contains(it)));
        if check_split(&new, &old, || partition).is_err() {
            return Ok(Ending::Refused);
        }
        // A daemon without the rule acts as one that finds itself in the file.
        let new = match without {
            Some(ConfRule::Listed) => conf_text(2, all.clone()),
            _ => new,
        };
        self.text = Some(new.clone());
        if !self.succeeds(self.saver, save(new))? {
            return Ok(Ending::Unsaved);
        }
        self.pass(RELOAD_MS)?;
        if fates.iter().all(|(_, fate)| *fate == Fate::Runs) {
            self.release_locks()?;
        }
        self.reload()?;
        self.compete()?;

        self.text = None;
        self.world.heal();
        all.clone()
            .for_each(|it| self.world.env.net.set_side(it, 0));
        self.pass(STEP_MS)?;
        self.expect(self.saver, save(conf_text(3, all)), "nodes are added")?;
        self.world.settle("listed members are writable again")?;
        self.world.compare().map(|()| Ending::Dropped)
    }

    fn draw_fates(&mut self) -> Result<Vec<(Node, Fate)>, Failure> {
        use Fate::{CutOff, Paused, Runs, SlowDisk, Stopped};
        let (world, mut fates) = (&mut *self.world, Vec::new());
        for &node in &self.dropped {
            let fate = *(world.env.rng).pick(&[Runs, Runs, SlowDisk, Paused, Stopped, CutOff]);
            match fate {
                Runs => {}
                SlowDisk => world.daemons[node].disk_hangs = true,
                Paused => world.daemons[node].paused = true,
                Stopped => world.daemons[node].crash(&mut world.env),
                CutOff => world.env.net.set_side(node, 1),
            }
            fates.push((node, fate));
        }
        self.pass(self.world.env.options.seed % 4 * 2_000)?;
        Ok(fates)
    }

    /// Before the reload, a dropped node can release its lock, but no other.
    fn release_locks(&mut self) -> Result<(), Failure> {
        let (node, other) = (self.dropped[0], || lock("other"));
        self.expect(self.saver, Op::Mkdir { path: other() }, "a lock is granted")?;
        if self.succeeds(node, Op::Delete { path: other() })? {
            return Err(on_node(LISTED, node));
        }
        let own = Op::Delete { path: lock(node) };
        self.expect(node, own, "a node that leaves releases its lock")
    }

    /// The ring breaks, and the dropped nodes recover from their faults. Some of their daemons restart.
    fn reload(&mut self) -> Result<(), Failure> {
        for &node in &self.dropped {
            let world = &mut *self.world;
            world.env.net.set_side(node, 1);
            (world.daemons[node].paused, world.daemons[node].disk_hangs) = (false, false);
            if world.daemons[node].is_up && world.env.rng.chance(250) {
                world.daemons[node].crash(&mut world.env);
            }
        }
        self.pass(RELOAD_MS)?;
        self.dropped.iter().for_each(|it| self.world.restart(*it));
        self.pass(STEP_MS)?;
        // The model's votes are fixed. This stands for the new file, and for `two_node` or a QDevice on a single node.
        self.world.env.net.force_quorum(self.saver);
        if let [node] = self.dropped[..] {
            self.world.env.net.force_quorum(node);
        }
        self.pass(STEP_MS)
    }

    /// All sides try to take one lock.
    fn compete(&mut self) -> Result<(), Failure> {
        let take = || Op::Mkdir { path: lock("job") };
        self.expect(self.saver, take(), "the nodes that stay are writable")?;
        for node in self.dropped.clone() {
            // One node may always be dropped, even if it is away and can have quorum alone.
            let is_excused =
                self.dropped.len() == 1 && !self.has_file(self.world.daemons[node].tree());
            if !is_excused && self.succeeds(node, take())? {
                return Err(on_node(ONE_SIDE, node));
            }
        }
        Ok(())
    }

    fn has_file(&self, tree: &Tree) -> bool {
        self.text.is_some() && tree.file(CONF.as_bytes()) == self.text
    }

    fn step(&mut self) -> Result<(), Failure> {
        self.world.step()?;
        let is_wrong = |node: &&Node| {
            let shown = self.world.daemons[**node].writable_tree();
            shown.is_some_and(|tree| self.has_file(tree))
        };
        let wrong = self.dropped.iter().find(is_wrong);
        wrong.map_or(Ok(()), |node| Err(on_node(LISTED, *node)))
    }

    fn pass(&mut self, ms: u64) -> Result<(), Failure> {
        let end = self.world.env.now_ms + ms;
        while self.world.env.now_ms < end {
            self.step()?;
        }
        Ok(())
    }

    /// Whether a change is acknowledged in time.
    fn succeeds(&mut self, node: Node, op: Op) -> Result<bool, Failure> {
        let world = &mut *self.world;
        let (client, end) = (world.clients.len(), world.env.now_ms + STEP_MS);
        world.add_clients(node, 1);
        world.daemons[node].serve(&mut world.env, client, Operation::Change(op));
        while self.world.clients[client].answer.is_none() && self.world.env.now_ms < end {
            self.step()?;
        }
        Ok(self.world.clients[client].answer == Some(Answer::Done))
    }

    fn expect(&mut self, node: Node, op: Op, rule: &'static str) -> Result<(), Failure> {
        let has_succeeded = self.succeeds(node, op)?;
        has_succeeded.then_some(()).ok_or(on_node(rule, node))
    }
}
