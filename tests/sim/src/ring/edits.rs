//! Random edits of addresses and links while links fail. No reload may isolate a node that the file lists.
//!
//! The judge knows nothing about the transport. It keeps the links that each pair of nodes can *rely on*: at first
//! all of them. A link stays one of those if an address on it is edited, as Corosync would reject that file. A link
//! that the file drops stays until another one has worked. A new one counts once it has worked for a while. If every
//! pair has such a link that is not cut, the ring must become whole, and a reload must not break it.
//!
//! Files spread as `pmxcfs` spreads them: to the members of a quorate ring, each of which asks for a reload.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corosync_lite::{config::Config, proto::node::Node, wire::RingId};

use super::{
    cluster::{Cluster, other_address, place},
    network::Way,
    options::{NetworkConditions, Options, Transport, Votes},
    world::{MS, Report, World},
};
use crate::{report::Failure, rng::Rng};

/// The names of the checkers.
const ISOLATED: &str = "no reload isolates a node";
const BROKEN: &str = "no reload breaks the ring";
const OVERLAP: &str = "an isolated node steps down first";
const APPLIED: &str = "addresses that work take over";

/// Number of networks, each with one link.
const NETWORKS: u8 = 3;
const ROUNDS: u32 = 12;
const TICK: u64 = 50 * MS;
/// Within this time, a link comes up or goes down, and takes over from another one.
const SETTLE: u64 = 6000 * MS;

impl Options {
    /// Draws the parameters for [`World::run_edits`].
    #[must_use]
    pub fn draw_for_edits(seed: u64) -> Self {
        let mut rng = Rng::new(!seed);
        let nodes = *rng.pick(&[2, 3, 3, 3, 4, 5]);
        let is_knet = rng.chance(900);
        let is_mixed = rng.chance(200);
        Self {
            nodes,
            transport: match is_knet {
                true => Transport::Knet,
                false => *rng.pick(&[Transport::Udpu, Transport::Udp]),
            },
            links: if is_knet { NETWORKS } else { 1 },
            crypto: (is_knet && rng.chance(300)).then_some(("aes256", "sha256")),
            link_mode: rng.pick(&["passive", "passive", "active", "rr"]),
            token_ms: 3000,
            totem: String::new(),
            corosync: (1..=nodes)
                .filter(|_| is_mixed && rng.chance(400))
                .collect(),
            votes: Votes::Majority,
            conditions: NetworkConditions {
                delay_us: 200,
                ..NetworkConditions::default()
            },
            narrow: None,
            faults: Vec::new(),
            processes: 0,
            replicas: false,
            ..Self::draw(seed)
        }
    }
}

impl World {
    /// Runs a history of edits. The options must come from [`Options::draw_for_edits`].
    #[must_use]
    pub fn run_edits(self) -> Report {
        self.conclude("--edits", |world| Editor::start(world)?.run())
    }
}

/// The administrator, the file system that spreads the files, and the judge.
struct Editor<'a> {
    world: &'a mut World,
    /// All files that were saved.
    files: Vec<Cluster>,
    /// When each node that has got a new file asks for a reload.
    reloads: BTreeMap<u32, u64>,
    /// The links that two nodes can rely on; the lower ID comes first.
    reliable: BTreeSet<Way>,
    /// Since when each link has worked with the addresses that both of its nodes have loaded.
    working: BTreeMap<Way, u64>,
}

impl<'a> Editor<'a> {
    fn start(world: &'a mut World) -> Result<Self, Failure> {
        let links = *world.rng.pick(&[1, 1, 2, 2, 3]);
        world.cluster.dropped = (links..world.cluster.links).collect();
        for host in &mut world.hosts {
            host.file = world.cluster.clone();
        }
        world.prepare()?;
        for host in &mut world.hosts {
            host.is_silent = world.rng.chance(300);
        }
        let mut editor = Self {
            files: vec![world.cluster.clone()],
            world,
            reloads: BTreeMap::new(),
            reliable: BTreeSet::new(),
            working: BTreeMap::new(),
        };
        let is_listed = |(_, _, link): &Way| !editor.world.cluster.dropped.contains(link);
        editor.reliable = editor.ways().into_iter().filter(is_listed).collect();
        Ok(editor)
    }

    fn run(mut self) -> Result<(), Failure> {
        for _ in 0..ROUNDS {
            match self.world.rng.below(12) {
                0..=2 => self.fail_link(),
                3 => self.repair_links(),
                4..=6 => self.edit()?,
                7 => self.give_some_addresses(),
                8 | 9 => self.edit_settled_ring()?,
                10 => self.cut_node_off()?,
                _ => self.restart_node()?,
            }
            self.pause()?;
        }
        self.finish()
    }

    fn ids(&self) -> Vec<u32> {
        (1..=self.world.options.nodes).collect()
    }

    fn some_node(&mut self) -> u32 {
        let ids = self.ids();
        *self.world.rng.pick(&ids)
    }

    fn some_link(&mut self) -> u8 {
        let links = 0..self.world.cluster.links;
        self.world.rng.choose(links).expect("a link")
    }

    /// Each link between two nodes, listed or not.
    fn ways(&self) -> Vec<Way> {
        let Options { nodes, links, .. } = self.world.options;
        let pairs = (1..=nodes).flat_map(|a| (a + 1..=nodes).map(move |b| (a, b)));
        let ways = pairs.flat_map(|(a, b)| (0..links).map(move |link| (a, b, link)));
        ways.collect()
    }

    fn node(&self, id: u32) -> &Node {
        let node = self.world.hosts[World::at(id)].node.as_ref();
        node.expect("daemons restart at once")
    }

    fn is_behind(&self, id: u32) -> bool {
        self.node(id).config().totem.config_version != self.world.cluster.version
    }

    /// Lets a random time pass, often too short for a node to notice what has happened.
    fn pause(&mut self) -> Result<(), Failure> {
        let most = *self.world.rng.pick(&[300, 2000, 5000]);
        let time = MS * self.world.rng.below(most);
        self.pass(time)
    }

    fn pass(&mut self, time: u64) -> Result<(), Failure> {
        let end = self.world.now + time;
        while self.world.now < end {
            self.judge_links();
            self.spread_files();
            self.world.run_until(end.min(self.world.now + TICK))?;
        }
        Ok(())
    }

    fn spread_files(&mut self) {
        for id in self.ids() {
            let node = self.node(id);
            let is_ready = node.is_synchronized();
            let members = node.members().into_iter();
            let files = members.map(|member| &self.world.hosts[World::at(member.0)].file);
            let newest = files.max_by_key(|file| file.version);
            let own = self.world.hosts[World::at(id)].file.version;
            let newer = newest.filter(|file| file.version > own && is_ready && node.is_quorate());
            if let Some(file) = newer.cloned() {
                self.install(id, file);
            }
            if is_ready
                && self
                    .reloads
                    .get(&id)
                    .is_some_and(|at| *at <= self.world.now)
            {
                self.reloads.remove(&id);
                self.world.ask_for_reload(id);
            }
        }
    }

    fn install(&mut self, id: u32, file: Cluster) {
        self.world.host(id).file = file;
        let due = self.world.now + MS * self.world.rng.below(1500);
        self.reloads.entry(id).or_insert(due);
    }

    /// The addresses of a link in the configuration of one of its nodes, if datagrams pass between them.
    fn working_ends(&self, id: u32, way: Way) -> Option<[IpAddr; 2]> {
        let (config, (a, b, link)) = (self.node(id).config(), way);
        let end = |id: u32| {
            let host = &self.world.hosts[World::at(id)];
            listed_address(config, id, link).filter(|address| host.addresses.contains(address))
        };
        let ends = [end(a)?, end(b)?];
        (!self.world.network.cut.contains(&way)).then_some(ends)
    }

    fn judge_links(&mut self) {
        let (now, links) = (self.world.now, self.world.options.links);
        for way @ (a, b, link) in self.ways() {
            let is_replaced = |id: u32| {
                let works = |other| self.working_ends(id, (a, b, other)).is_some();
                listed_address(self.node(id).config(), id, link).is_none() && (0..links).any(works)
            };
            if is_replaced(a) || is_replaced(b) {
                self.reliable.remove(&way);
            }
            let ends = self.working_ends(a, way);
            if ends.is_none() || ends != self.working_ends(b, way) {
                self.working.remove(&way);
            } else if now >= *self.working.entry(way).or_insert(now) + SETTLE {
                self.reliable.insert(way);
            }
        }
    }

    /// Whether every two nodes can rely on a link that is not cut.
    fn must_be_whole(&self) -> bool {
        let open = self.reliable.difference(&self.world.network.cut);
        let pairs: BTreeSet<_> = open.map(|(a, b, _)| (*a, *b)).collect();
        self.ways()
            .iter()
            .all(|(a, b, _)| pairs.contains(&(*a, *b)))
    }

    /// Waits for a whole ring that lasts, and returns it.
    fn await_settled(&mut self) -> Result<RingId, Failure> {
        let end = self.world.now + self.world.heal_limit();
        let (mut ring, mut since) = (self.node(1).ring(), self.world.now);
        while self.world.now < since + SETTLE {
            self.pass(TICK)?;
            if !self.world.is_whole() || self.node(1).ring() != ring {
                (ring, since) = (self.node(1).ring(), self.world.now);
            }
            if since > end {
                let (reliable, cut) = (&self.reliable, &self.world.network.cut);
                let text = format!("no whole ring; reliable {reliable:?}, cut {cut:?}");
                return Err(Failure::new(ISOLATED, text));
            }
        }
        Ok(ring)
    }

    /// As [`Self::await_settled`], if the network allows a whole ring.
    fn settle(&mut self) -> Result<Option<RingId>, Failure> {
        self.pass(TICK)?;
        match self.must_be_whole() {
            true => self.await_settled().map(Some),
            false => Ok(None),
        }
    }

    fn expect_ring(&self, ring: RingId, checker: &'static str) -> Result<(), Failure> {
        match self.world.is_whole() && self.node(1).ring() == ring {
            true => Ok(()),
            false => Err(Failure::new(checker, format!("ring {ring} has ended"))),
        }
    }

    /// Cuts one link of a node, to all others or to one.
    fn fail_link(&mut self) {
        let id = self.some_node();
        let ways = self.world.ways_of(id);
        self.world.note(0, format_args!("cut {ways:?}"));
        self.world.network.cut.extend(ways);
    }

    fn repair_links(&mut self) {
        self.world.note(0, format_args!("all links work"));
        self.world.network.cut.clear();
    }

    fn give_some_addresses(&mut self) {
        for id in self.ids() {
            if self.world.rng.chance(700) {
                self.give_addresses(id);
            }
        }
    }

    /// Gives a host the addresses in the newest file, except those of other hosts.
    fn give_addresses(&mut self, id: u32) {
        let listed = self.world.cluster.addresses(id).into_values();
        let own = listed.filter(|address| place(*address).0 == id);
        let own = Vec::from_iter(own);
        self.world.note(id, format_args!("has {own:?}"));
        self.world.host(id).addresses.extend(own);
    }

    /// Saves up to three files in a row.
    fn edit(&mut self) -> Result<(), Failure> {
        for _ in 0..self.world.rng.between(1, 3) {
            let mut file = self.world.cluster.clone();
            for _ in 0..*self.world.rng.pick(&[1, 1, 2, 3]) {
                self.change(&mut file);
            }
            self.save(file);
            if self.world.rng.chance(300) {
                self.give_some_addresses();
            }
            self.pause()?;
        }
        Ok(())
    }

    fn change(&mut self, file: &mut Cluster) {
        let (id, other, link) = (self.some_node(), self.some_node(), self.some_link());
        let rng = &mut self.world.rng;
        match rng.below(10) {
            // Another node might have the new address.
            0..=3 if file.is_swapped(link) => file.moved.retain(|(_, it), _| *it != link),
            0..=3 => {
                let address = other_address(id, link, *rng.pick(&[0, 1, 2, 3]));
                file.moved.insert((id, link), address);
            }
            4 => {
                let [own, others] = [id, other].map(|id| file.address(id, link));
                file.moved
                    .extend([((id, link), others), ((other, link), own)]);
            }
            5 | 6 if file.addresses(id).len() > 1 => _ = file.dropped.insert(link),
            5..=8 => _ = file.dropped.remove(&link),
            _ => file.clone_from(rng.pick(&self.files)),
        }
    }

    /// Saves a file on a quorate node that has the newest one, if there is such a node.
    fn save(&mut self, mut file: Cluster) {
        let newest = self.world.cluster.version;
        let may_save = |id: &u32| {
            let has_newest = self.world.hosts[World::at(*id)].file.version == newest;
            has_newest && self.node(*id).is_quorate()
        };
        let savers = Vec::from_iter(self.ids().into_iter().filter(may_save));
        let Some(id) = self.world.rng.choose(savers) else {
            return;
        };
        file.version = newest + 1;
        let Cluster { moved, dropped, .. } = &file;
        let text = format_args!("saves {}: moved {moved:?}, dropped {dropped:?}", newest + 1);
        self.world.note(id, text);
        self.world.check.counts.edits += 1;
        self.world.cluster = file.clone();
        self.files.push(file.clone());
        self.install(id, file);
    }

    fn edit_settled_ring(&mut self) -> Result<(), Failure> {
        let Some(ring) = self.settle()? else {
            return Ok(());
        };
        self.edit()?;
        self.pass(SETTLE)?;
        self.expect_ring(ring, BROKEN)
    }

    /// Cuts all links of a node for a while, in which the others may save a file.
    fn cut_node_off(&mut self) -> Result<(), Failure> {
        let is_settled = self.settle()?.is_some();
        let (id, before) = (self.some_node(), self.world.network.cut.clone());
        self.world.note(id, format_args!("is cut off"));
        self.world.check.overlap.restart();
        self.world.sever(|a, b| (a == id) != (b == id));
        if self.world.rng.chance(500) {
            self.edit()?;
        }
        let time = MS * self.world.rng.between(1000, 10_000);
        self.pass(time)?;
        let overlap = self.world.check.overlap.longest();
        let options = &self.world.options;
        let steps_down = options.transport == Transport::Knet && options.corosync.is_empty();
        if is_settled && steps_down && overlap > 0 {
            let text = format!("two sides were quorate for {} ms", overlap / MS);
            return Err(Failure::new(OVERLAP, text));
        }
        self.world.note(id, format_args!("is back"));
        self.world.network.cut = before;
        self.settle().map(drop)
    }

    /// Repairs the network, and makes the newest file one that works.
    fn put_right(&mut self) -> Result<(), Failure> {
        self.repair_links();
        self.await_settled()?;
        let mut file = self.world.cluster.clone();
        let links = 0..file.links;
        let swapped = Vec::from_iter(links.filter(|link| file.is_swapped(*link)));
        if !swapped.is_empty() {
            file.moved.retain(|(_, link), _| !swapped.contains(link));
            self.save(file);
        }
        self.ids()
            .into_iter()
            .for_each(|id| self.give_addresses(id));
        self.await_settled().map(drop)
    }

    /// A daemon that starts knows only its file, so all others must have loaded that.
    fn restart_node(&mut self) -> Result<(), Failure> {
        self.put_right()?;
        let id = self.some_node();
        if self
            .ids()
            .into_iter()
            .all(|it| it == id || !self.is_behind(it))
        {
            self.restart(id);
            self.await_settled()?;
        }
        Ok(())
    }

    fn restart(&mut self, id: u32) {
        self.world.crash(id);
        self.world.boot(id);
        self.reliable.retain(|(a, b, _)| *a != id && *b != id);
    }

    /// In the end, the ring needs nothing but what the file lists.
    fn finish(mut self) -> Result<(), Failure> {
        self.put_right()?;
        for id in self.ids() {
            let options = &self.world.options;
            let may_reject = options.transport != Transport::Knet || options.corosync.contains(&id);
            if may_reject && self.is_behind(id) {
                self.restart(id);
            }
        }
        let ring = self.await_settled()?;
        for id in self.ids() {
            let listed = BTreeSet::from_iter(self.world.cluster.addresses(id).into_values());
            let sockets = self.node(id).sockets();
            let mut bound = sockets.iter().filter(|it| it.multicast.is_none());
            if self.is_behind(id) || bound.any(|it| !listed.contains(&it.bind.ip())) {
                let text = format!("n{id} has not loaded the file, or keeps an old socket");
                return Err(Failure::new(APPLIED, text));
            }
            self.world.host(id).addresses = listed;
        }
        self.pass(SETTLE)?;
        self.expect_ring(ring, APPLIED)
    }
}

fn listed_address(config: &Config, id: u32, link: u8) -> Option<IpAddr> {
    let node = config.nodes.iter().find(|node| node.id == id)?;
    node.addresses.get(&link).copied()
}
