//! The configuration replica of pmxcfs on top of some histories: the production state machine, in
//! the shell of [`crate::replication::node`], over process groups of the simulated daemons.

use bytes::Bytes;
use corosync_lite::{
    proto::node::{Request, Service},
    service::{
        ClientId,
        cpg::{self, Address, Event as CpgEvent},
    },
};
use pmxcfs::{memdb::Op, wire::MemberId};

use super::{
    check::Ring,
    host::Owner,
    network::Happening,
    options::Options,
    world::{MS, World},
};
use crate::replication::{
    self,
    check::Checker,
    disk::Disk,
    net::{Asked, Event, Group, Net},
    node::{Daemon, Env},
    trace::Trace,
    workload::{self, Operation},
};
use crate::{report::Failure, rng::Rng};

/// Virtual time limit for the replicas of a healed cluster to become equal, in milliseconds.
const SETTLE_MS: u64 = 60_000;
const GROUPS: [&[u8]; 2] = [b"pve_dcdb_v1\0", b"pve_kvstore_v1\0"];

/// The pmxcfs of each node, with its connections to the simulated daemon.
#[derive(Debug)]
pub(super) struct Replicas {
    env: Env,
    daemons: Vec<Daemon>,
    /// The connections of each node to the two groups.
    clients: Vec<[Option<ClientId>; 2]>,
    /// The quorum state last reported to each node.
    quorate: Vec<Option<bool>>,
    /// How often each process has asked to join.
    joins: std::collections::BTreeMap<MemberId, u64>,
    is_busy: bool,
}

impl Replicas {
    pub(super) fn new(options: &Options) -> Self {
        let nodes = usize::try_from(options.nodes).unwrap_or(1);
        let mut inner = replication::Options::plain(options.seed);
        // The ring carries all notes.
        inner.direct = None;
        inner.nodes = nodes;
        inner.legacy = 0;
        let tree = replication::grown(&workload::skeleton(nodes));
        let disks: Vec<Disk> = (0..nodes).map(|_| Disk::new(&tree)).collect();
        let mut env = Env {
            net: Net::new(nodes, false, false),
            check: Checker::new(&disks, &inner),
            rng: Rng::new(options.seed ^ 0x7265_706c_6963_6173),
            trace: Trace::default(),
            now_ms: 0,
            last_pid: 1 << 20,
            options: inner,
        };
        let daemons = (0..nodes)
            .map(|node| {
                env.net.daemon_gone(node);
                let ahead = env.rng.below(env.options.skew_secs + 1);
                Daemon::start(node, disks[node].clone(), &mut env, ahead)
            })
            .collect();
        Self {
            env,
            daemons,
            clients: vec![[None; 2]; nodes],
            quorate: vec![None; nodes],
            joins: std::collections::BTreeMap::new(),
            is_busy: true,
        }
    }

    /// Prints each event of the replicas immediately.
    pub(super) fn print_events(&mut self) {
        self.env.trace.is_loud = true;
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.env.check.counts.acknowledged
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let lines = self.env.trace.lines();
        let nodes = self.daemons.iter().map(|it| it.describe(&self.env));
        lines.into_iter().chain(nodes).collect()
    }

    pub(super) fn messaging_started(&mut self, id: u32) {
        let node = World::at(id);
        self.env.net.start_daemon(node);
        self.clients[node] = [None; 2];
        self.quorate[node] = None;
    }

    pub(super) fn messaging_gone(&mut self, id: u32) {
        let node = World::at(id);
        self.env.net.daemon_gone(node);
        self.clients[node] = [None; 2];
    }

    pub(super) fn set_quorate(&mut self, id: u32, quorate: bool) {
        let node = World::at(id);
        if self.quorate[node].replace(quorate) != Some(quorate) {
            self.env.net.tell_quorum(node, quorate);
        }
    }

    /// Stops the clients.
    pub(super) fn heal(&mut self) {
        self.is_busy = false;
    }

    /// Announces that the next event belongs to a ring that is no longer operational.
    pub(super) fn breaking(&mut self, id: u32, group: Group) {
        self.env.net.tell(World::at(id), group, Event::Breaking);
    }

    /// Forwards an event of a group to the replica.
    pub(super) fn told(&mut self, id: u32, group: Group, ring: Option<Ring>, event: CpgEvent) {
        let node = World::at(id);
        match event {
            CpgEvent::Deliver {
                nodeid, pid, data, ..
            } => {
                let event = Event::Deliver {
                    from: MemberId { node: nodeid, pid },
                    payload: data,
                };
                self.env.net.tell(node, group, event);
            }
            CpgEvent::Confchg {
                members,
                left,
                joined,
                ..
            } => {
                let own = self.daemons[node].member;
                if left.iter().any(|it| member(it) == own) {
                    self.env.net.has_left(group, own);
                    return;
                }
                let members: Vec<MemberId> = members.iter().map(member).collect();
                let event = Event::Members {
                    view: self.view(ring, &members, &left),
                    members,
                    joined: joined.iter().map(member).collect(),
                };
                self.env.net.tell(node, group, event);
            }
            CpgEvent::PartialDeliver { .. } | CpgEvent::TotemConfchg { .. } => {}
        }
    }

    /// Returns a number that identifies a set of members of a ring and their current stay in the
    /// group. The processes that just left are included: the remaining ones may have been alone in
    /// the same ring before.
    fn view(&self, ring: Option<Ring>, members: &[MemberId], left: &[Address]) -> u64 {
        use std::hash::{DefaultHasher, Hash as _, Hasher as _};
        let mut hasher = DefaultHasher::new();
        (ring, members.len()).hash(&mut hasher);
        // After a ring change, each side of a merge has lost different nodes.
        let gone = left.iter().filter(|it| it.reason != cpg::Reason::NodeDown);
        for who in members.iter().copied().chain(gone.map(member)) {
            (who, self.joins.get(&who)).hash(&mut hasher);
        }
        hasher.finish()
    }

    fn work(&mut self, node: usize) {
        if !self.is_busy || !self.env.rng.chance(300) {
            return;
        }
        let nodes = self.env.options.nodes;
        let operation = workload::operation(&mut self.env.rng, node, nodes, false);
        if !matches!(operation, Operation::Key(..) | Operation::Log(_)) {
            self.daemons[node].serve(&mut self.env, 0, operation);
        }
    }

    fn is_settled(&self) -> bool {
        let mut nodes = self.daemons.iter();
        nodes.all(|daemon| {
            daemon.is_settled(&self.env)
                && !self.env.net.has_events(daemon.node)
                && !self.env.net.has_asked(daemon.node)
        })
    }
}

impl World {
    /// Runs the replica of a node: it handles its events, and its requests are forwarded.
    pub(super) fn run_replica(&mut self, id: u32) {
        let (now, at) = (self.now, Self::at(id));
        let gap = MS * self.rng.between(1, 20);
        self.agenda.plan(now + gap, Happening::Replica(id));
        let Some(replicas) = &mut self.replicas else {
            return;
        };
        let env = &mut replicas.env;
        env.now_ms = now / MS;
        replicas.work(at);
        let (env, daemon) = (&mut replicas.env, &mut replicas.daemons[at]);
        if daemon.is_runnable(env) {
            for _ in 0..8 {
                daemon.run(env);
            }
        }
        while daemon.has_items(env.now_ms) && env.rng.chance(800) {
            daemon.store(env);
        }
        daemon.answers.clear();
        if let Some(broken) = env.check.take_failure() {
            self.check.fail(broken.checker, broken.text);
        }
        self.carry_requests(id);
    }

    fn carry_requests(&mut self, id: u32) {
        let at = Self::at(id);
        loop {
            let host = &mut self.hosts[at];
            if host.awake().is_none() || host.is_blocked {
                return;
            }
            let Some(replicas) = &mut self.replicas else {
                return;
            };
            let Some(asked) = replicas.env.net.take_asked(at) else {
                return;
            };
            match asked {
                Asked::Join(group, who) => self.join_replica(id, group, who),
                Asked::Leave(group, who) => {
                    let request = cpg::Request::Leave {
                        group: name(group),
                        pid: who.pid,
                    };
                    self.replica_asks(id, group, request);
                }
                Asked::Send(group, data) => {
                    let request = cpg::Request::Mcast { guarantee: 0, data };
                    self.replica_asks(id, group, request);
                }
            }
        }
    }

    fn join_replica(&mut self, id: u32, group: Group, who: MemberId) {
        let owner = Owner::Replica(group);
        if let Some(replicas) = &mut self.replicas {
            *replicas.joins.entry(who).or_insert(0) += 1;
            let old = replicas.clients[Self::at(id)][group as usize].take();
            if let Some(old) = old {
                self.hang_up(id, old);
            }
        }
        let Some(client) = self.connect(id, Service::Cpg, owner) else {
            return;
        };
        let number = group as u64;
        self.check.joining_foreign(id, client, number, who.pid);
        if let Some(replicas) = &mut self.replicas {
            replicas.clients[Self::at(id)][group as usize] = Some(client);
        }
        let request = cpg::Request::Join {
            group: name(group),
            pid: who.pid,
            flags: 0,
        };
        self.request(id, client, Request::Cpg(request));
    }

    fn replica_asks(&mut self, id: u32, group: Group, request: cpg::Request) {
        let clients = self.replicas.as_ref().map(|it| it.clients[Self::at(id)]);
        if let Some(client) = clients.and_then(|clients| clients[group as usize]) {
            self.request(id, client, Request::Cpg(request));
        }
    }

    /// Checks that the replicas of a healed cluster become equal and accept changes.
    pub(super) fn settle_replicas(&mut self) -> Result<(), Failure> {
        if self.replicas.is_none() {
            return Ok(());
        }
        self.settle_once()?;
        if let Some(replicas) = &mut self.replicas {
            for node in 0..replicas.daemons.len() {
                let path = Bytes::from(format!("fresh-{node}"));
                let operation = Operation::Change(Op::Create { path });
                replicas.daemons[node].serve(&mut replicas.env, 0, operation);
            }
        }
        self.settle_once()?;
        let Some(replicas) = &mut self.replicas else {
            return Ok(());
        };
        replication::compare(&replicas.daemons, &mut replicas.env.check)?;
        let tree = replicas.daemons[0].tree();
        let there = |node: usize| tree.find(format!("fresh-{node}").as_bytes()).is_some();
        if !(0..replicas.daemons.len()).all(there) {
            return Err(Failure::new(
                "the healed cluster accepts writes",
                "a file is missing",
            ));
        }
        Ok(())
    }

    fn settle_once(&mut self) -> Result<(), Failure> {
        let end = self.now + SETTLE_MS * MS;
        while !self.replicas.as_ref().is_some_and(Replicas::is_settled) {
            if self.now >= end {
                return Err(Failure::new(
                    "replicas become idle",
                    "not within the time limit",
                ));
            }
            self.run_until(self.now + 50 * MS)?;
        }
        Ok(())
    }
}

fn member(address: &Address) -> MemberId {
    MemberId {
        node: address.nodeid,
        pid: address.pid,
    }
}

fn name(group: Group) -> cpg::Group {
    cpg::Group::new(GROUPS[group as usize]).unwrap_or_default()
}
