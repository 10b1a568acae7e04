//! Scenarios: a test decides what happens to the nodes, step by step, on a network without random
//! faults. The invariants are checked as in any history, and a violation panics.

#![expect(clippy::missing_panics_doc, reason = "a panic is how a scenario fails")]

use std::{
    net::SocketAddr,
    sync::mpsc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use corosync_lite::proto::node::{Node, SocketId, Stored};

use super::{
    cluster::{Cluster, address, place},
    host::{Host, Observed},
    network::{Filter, Packet},
    options::{NetworkConditions, Options, Votes},
    world::World,
};
use rng::Rng;

mod clients;

pub use self::clients::Process;

/// Virtual time limit of [`Scenario::wait`], in nanoseconds.
const WAIT_MAX: u64 = 120_000_000_000;

/// A ring under the control of a test. Daemons neither reload nor shut down by themselves: what
/// they ask for is only [observed](Self::observed).
#[derive(Debug)]
pub struct Scenario {
    world: World,
    /// Whether the hosts of daemons that are killed from now on report their closed ports.
    pub refuses: bool,
}

impl Scenario {
    /// Starts all nodes at once.
    #[must_use]
    pub fn new(cluster: &Cluster) -> Self {
        Self::start(cluster, &[])
    }

    /// Starts all nodes and waits until they have formed a ring.
    #[must_use]
    pub fn formed(cluster: &Cluster) -> Self {
        Self::mixed(cluster, &[])
    }

    /// As [`Self::formed`]; the nodes in `corosync` have the timers and rules of Corosync.
    #[must_use]
    pub fn mixed(cluster: &Cluster, corosync: &[u32]) -> Self {
        let mut scenario = Self::start(cluster, corosync);
        scenario.wait_for_ring(&cluster.nodes);
        scenario
    }

    fn start(cluster: &Cluster, corosync: &[u32]) -> Self {
        let world = World::new(Options {
            nodes: u32::try_from(cluster.nodes.len()).expect("few nodes"),
            // Those that a partition cuts, even if the configuration gains one later.
            links: 8,
            corosync: corosync.to_vec(),
            votes: Votes::Majority,
            conditions: NetworkConditions::default(),
            faults: Vec::new(),
            processes: 0,
            ..Options::draw(0)
        });
        let refuses = false;
        let mut scenario = Self { world, refuses };
        scenario.world.network.mtu = None;
        scenario.world.agenda.timers_last = true;
        scenario.set_delay(Duration::from_micros(50));
        for id in &cluster.nodes {
            scenario.boot(cluster, *id);
        }
        scenario
    }

    /// Starts a daemon with this configuration, on a new host if `id` is the next free one.
    pub fn boot(&mut self, cluster: &Cluster, id: u32) {
        if id > self.world.options.nodes {
            self.world.options.nodes = id;
            self.world.hosts.push(Host::new(id, cluster.clone(), 0));
        }
        let host = self.world.host(id);
        host.file = cluster.clone();
        host.observed = Some(Observed::default());
        self.world.boot(id);
    }

    /// Kills a daemon without a leave message. Its stored state is kept.
    pub fn kill(&mut self, id: u32) {
        self.world.crash(id);
        self.world.host(id).is_silent = !self.refuses;
    }

    /// Kills a daemon and deletes its stored state.
    pub fn kill_and_forget(&mut self, id: u32) {
        self.kill(id);
        self.world.host(id).forget();
    }

    /// Stops a daemon until [`Self::resume`]; its datagrams wait.
    pub fn pause(&mut self, id: u32) {
        self.world.host(id).paused = true;
    }

    /// Continues a paused daemon.
    pub fn resume(&mut self, id: u32) {
        self.world.go_on(id);
    }

    /// Sets whether a host reports closed ports although its daemon runs, as a firewall can.
    pub fn set_rejecting(&mut self, id: u32, rejects: bool) {
        self.world.host(id).rejects = rejects;
    }

    /// Lets a node load this configuration, as the daemon does when the node asks for it.
    pub fn reload(&mut self, cluster: &Cluster, id: u32) {
        self.world.host(id).file = cluster.clone();
        self.observed_mut(id).reloads = 0;
        self.world.reload(id);
    }

    /// Disconnects two sets of nodes from each other.
    pub fn cut(&mut self, side: &[u32], other: &[u32]) {
        let crosses = |from, to| side.contains(&from) && other.contains(&to);
        self.world.sever(|a, b| crosses(a, b) || crosses(b, a));
    }

    /// Reconnects all nodes.
    pub fn heal(&mut self) {
        self.world.network.cut.clear();
    }

    /// Sets the time that each datagram takes.
    pub fn set_delay(&mut self, delay: Duration) {
        self.world.network.latency = Some(nanos(delay));
    }

    /// Shows each datagram to `passes`, with its receiver and its link. It may change the datagram,
    /// and drops it by returning `false`. Replaces the previous filter, like all that follow here.
    pub fn filter(&mut self, mut passes: impl FnMut(u32, u8, &mut Bytes) -> bool + 'static) {
        self.world.network.filter = Some(Filter(Box::new(move |packet: &mut Packet| {
            let (to, link) = place(packet.to.ip());
            passes(to, link, &mut packet.datagram)
        })));
    }

    /// Drops datagrams that are longer than this.
    pub fn limit_length(&mut self, longest: usize) {
        self.filter(move |_, _, datagram| datagram.len() <= longest);
    }

    /// Drops every n-th datagram.
    pub fn lose_every(&mut self, n: u64) {
        let mut passes = (1..=n).map(move |at| at < n).cycle();
        self.filter(move |_, _, _| passes.next() == Some(true));
    }

    /// Drops datagrams on a link at random, with a probability in thousandths.
    pub fn lose_on_link(&mut self, lossy: u8, loss: u64) {
        let mut rng = Rng::new(1);
        self.filter(move |_, link, _| link != lossy || !rng.chance(loss));
    }

    /// Drops datagrams from and to a node at random, with a probability in thousandths.
    pub fn lose_around(&mut self, id: u32, loss: u64, mut rng: Rng) {
        self.world.network.filter = Some(Filter(Box::new(move |packet: &mut Packet| {
            let ends = [packet.from, packet.to].map(|end| place(end.ip()).0);
            !ends.contains(&id) || !rng.chance(loss)
        })));
    }

    /// Returns all datagrams that are sent from now on, while the receiver exists.
    pub fn record(&mut self) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel();
        self.filter(move |_, _, datagram| {
            drop(sender.send(datagram.clone()));
            true
        });
        receiver
    }

    /// Lets all datagrams pass unchanged again.
    pub fn remove_filter(&mut self) {
        self.world.network.filter = None;
    }

    /// Passes a datagram to the first link of a node, as if `from` had sent it.
    pub fn inject(&mut self, from: u32, to: u32, datagram: &[u8]) {
        let from = SocketAddr::new(address(from, 0), 5405);
        let socket = SocketId::Link(0, SocketAddr::new(address(to, 0), 5405));
        self.with(to, |node, now| {
            node.handle_datagram(now, socket, from, datagram);
        });
    }

    /// Calls a function on a running node and executes the resulting outputs.
    pub fn with<T>(&mut self, id: u32, act: impl FnOnce(&mut Node, Instant) -> T) -> T {
        let result = self.world.with(id, act).expect("the daemon runs");
        self.check();
        result
    }

    /// Returns a running node.
    #[must_use]
    pub fn node(&self, id: u32) -> &Node {
        self.host(id).node.as_ref().expect("the daemon runs")
    }

    /// Returns what a node has stored on its disk.
    #[must_use]
    pub fn stored(&self, id: u32) -> Stored {
        self.host(id).stored
    }

    /// Returns the outputs of a node since its start.
    #[must_use]
    pub fn observed(&self, id: u32) -> &Observed {
        self.host(id).observed.as_ref().expect("it has started")
    }

    /// As [`Self::observed`], to remove what the test has dealt with.
    pub fn observed_mut(&mut self, id: u32) -> &mut Observed {
        let observed = self.world.host(id).observed.as_mut();
        observed.expect("it has started")
    }

    fn host(&self, id: u32) -> &Host {
        &self.world.hosts[World::at(id)]
    }

    /// Returns the virtual time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.world.now)
    }

    /// Advances the time.
    pub fn run(&mut self, time: Duration) {
        let end = self.world.now + nanos(time);
        while self.step(end) {}
        self.world.now = end;
    }

    /// Advances the time until a condition holds. Returns how long it took.
    pub fn wait(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) -> Duration {
        let (start, end) = (self.now(), self.world.now + WAIT_MAX);
        while !is_so(self) {
            if !self.step(end) {
                let nodes: Vec<_> = self.world.hosts.iter().map(Host::describe).collect();
                panic!("{what}: never within two minutes\n{}", nodes.join("\n"));
            }
        }
        self.now() - start
    }

    /// Waits until exactly these nodes form a synchronized ring. Returns how long it took.
    pub fn wait_for_ring(&mut self, ids: &[u32]) -> Duration {
        self.wait("ring", |scenario| scenario.is_ring(ids))
    }

    /// Returns whether exactly these nodes form a synchronized ring.
    #[must_use]
    pub fn is_ring(&self, ids: &[u32]) -> bool {
        let first = self.node(ids[0]).ring();
        ids.iter().map(|id| self.node(*id)).all(|node| {
            let members: Vec<u32> = node.members().iter().map(|node| node.0).collect();
            node.ring() == first && members == ids && node.is_synchronized()
        })
    }

    fn step(&mut self, end: u64) -> bool {
        let stepped = self.world.step(end);
        stepped.unwrap_or_else(|failure| panic!("{}", self.world.explain(&failure)))
    }

    fn check(&mut self) {
        if let Some(failure) = self.world.check.take_failure() {
            panic!("{}", self.world.explain(&failure));
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
