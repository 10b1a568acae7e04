//! A process of the daemon: the commit rules, and a shell that carries out what they decide.

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
};

use bytes::Bytes;
use pmxcfs::{
    dcdb::{
        ProposeError,
        commit::{
            Committer, Datagram, Endpoint, Job, Now, Output, QuorumState, Setup, abandoned,
            unconfirmed,
        },
    },
    group::{NodeInfo, NodeList, Tally},
    memdb::Tree,
    merge::{Amendment, record::Version},
    wire::MemberId,
};

use crate::{disk::Disk, engine::Engine, legacy::Legacy};

/// What a process gets from the network.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    Quorum(QuorumState),
    /// Nodes have left the ring. The change of members follows, and the report of quorum only after a while.
    BrokenRing,
    Tally(Tally),
    /// The host has stood still.
    Absence,
    /// The messaging daemon has ended.
    Disconnected,
    /// A new one runs, and knows the process by this ID.
    Connected(MemberId),
    /// All members, and the new ones.
    Members(Vec<MemberId>, Vec<MemberId>),
    Message(MemberId, Bytes),
    Datagram(Bytes),
}

/// What the processes of a host leave in its runtime directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Runtime {
    /// See [`unconfirmed`].
    pub(crate) unconfirmed: Option<Bytes>,
    /// See [`abandoned`].
    pub(crate) abandoned: Option<Vec<u8>>,
}

impl Runtime {
    /// A process starts, with this tree.
    pub(crate) fn open(&mut self, tree: &Tree) -> &[u8] {
        self.abandoned
            .get_or_insert_with(|| abandoned::record(tree))
    }
}

/// What a turn of a process has led to.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    pub(crate) messages: Vec<Bytes>,
    pub(crate) datagrams: Vec<Datagram>,
    /// The trees that readers were shown.
    pub(crate) shown: Vec<Tree>,
    /// The working tree before and after each change.
    pub(crate) applied: Vec<[Tree; 2]>,
    pub(crate) answer: Option<Result<u32, ProposeError>>,
    pub(crate) log: Vec<String>,
    /// Whether it has used the disk, joined the group or left it.
    pub(crate) has_acted: bool,
}

impl Turn {
    /// Passes what was sent to those of the daemons that are `members`, a sorted list.
    pub(crate) fn transmit<'a>(
        &self,
        from: MemberId,
        members: &[MemberId],
        daemons: impl Iterator<Item = &'a mut Daemon>,
    ) {
        for daemon in daemons {
            let to = daemon.member;
            let messages = self
                .messages
                .iter()
                .map(|it| Input::Message(from, it.clone()));
            let datagrams = self.datagrams.iter().filter(|it| it.node == to.node);
            for input in messages.chain(datagrams.map(|it| Input::Datagram(it.bytes.clone()))) {
                if members.binary_search(&to).is_ok() {
                    daemon.receive(input);
                }
            }
        }
    }
}

/// What a daemon can know about the others, from the last time that it served in a cluster at rest.
#[derive(Clone, Debug, Default)]
pub(crate) struct Company {
    /// The members of its session that have stayed with it.
    pub(crate) stayed: Vec<MemberId>,
    /// The other members of the group, as long as they stay and hang.
    pub(crate) left_out: Vec<MemberId>,
    /// Whether no member has joined or left since.
    pub(crate) is_unchanged: bool,
}

impl Company {
    fn regroup(&mut self, members: &[MemberId]) {
        self.stayed.retain(|it| members.contains(it));
        self.left_out.retain(|it| members.contains(it));
        self.is_unchanged = false;
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Daemon {
    pub(crate) core: Engine,
    pub(crate) member: MemberId,
    pub(crate) inbox: VecDeque<Input>,
    pub(crate) is_joined: bool,
    /// The members that it was last told of.
    pub(crate) listed: Vec<MemberId>,
    pub(crate) company: Company,
    /// The processes of which it has read a message.
    pub(crate) heard: BTreeSet<MemberId>,
    /// The tree that readers see.
    pub(crate) shown: Tree,
    pub(crate) is_stalled: bool,
    /// According to the last change of quorum that it has read.
    pub(crate) is_quorate: bool,
    pub(crate) is_connected: bool,
    pub(crate) had_write_bits: bool,
    /// Whether it has a reason to run, other than its inbox and its timers.
    pub(crate) is_woken: bool,
    /// See [`Self::delay_datagrams`].
    unsent: Vec<Datagram>,
    job: Option<Box<Job>>,
    is_syncing: bool,
}

pub(crate) fn node_id(node: usize) -> u32 {
    u32::try_from(node + 1).unwrap_or(0)
}

pub(crate) fn node_of(member: MemberId) -> usize {
    member.node as usize - 1
}

pub(crate) fn is_change(message: &Bytes) -> bool {
    message.starts_with(&[0, 0])
}

pub(crate) fn node_list(count: usize, votes: impl Fn(usize) -> u32) -> NodeList {
    let node = |node| NodeInfo {
        id: node_id(node),
        name: format!("n{}", node + 1),
        votes: votes(node),
        ring0_addr: None,
    };
    NodeList {
        cluster_name: "explorer".into(),
        config_version: 1,
        nodes: (0..count).map(node).collect(),
    }
}

/// Stands in for the daemon's check of retired keys. It refuses one file, and amends another to its first key.
fn review(_: &Tree, _: &Tree, changes: &[(Bytes, Version)]) -> Vec<Amendment> {
    let amend = |(path, wanted): &(Bytes, Version)| {
        let mut keys = wanted.data().split_inclusive(|byte| *byte == b';');
        let instead = match (&path[..], keys.next(), keys.next()) {
            (b"retired.key", ..) => None,
            (b"keys", Some(first), Some(_)) => Some(Version::File(first.to_vec().into())),
            _ => return None,
        };
        Some(Amendment {
            path: path.clone(),
            instead,
            why: Some("it has a retired key".to_owned()),
        })
    };
    changes.iter().filter_map(amend).collect()
}

impl Daemon {
    pub(crate) fn start(
        now: Now,
        nodes: NodeList,
        member: MemberId,
        disk: &Disk,
        runtime: &mut Runtime,
    ) -> Self {
        let mut tree = disk.load();
        let record = runtime.unconfirmed.as_ref();
        let shown = record.and_then(|record| unconfirmed::tree(&tree, record));
        shown.iter().for_each(|it| tree.continue_counters(it));
        let seed = rng::Rng::new(member.pid.into()).below(u64::MAX);
        let name = format!("n{}", member.node);
        let setup = Setup {
            review: Some(review),
            spare_id: None,
            shown: shown.clone(),
            abandoned: runtime.open(&tree).to_vec(),
            companions: None,
        };
        let mut core = Committer::new(now, &name, tree.clone(), &disk.ledger(), seed, setup);
        core.handle_connected(now, member);
        core.handle_nodes(now, nodes);
        let address = SocketAddr::from((member.node.to_be_bytes(), 5404));
        let secret = [member.pid.to_le_bytes()[0]; 32];
        core.handle_endpoints(secret, vec![Endpoint::new(0, address)]);
        Self::new(Engine::Ours(core.into()), member, shown.unwrap_or(tree))
    }

    pub(crate) fn start_legacy(now: Now, member: MemberId, disk: &Disk) -> Self {
        let tree = disk.load();
        let legacy = Legacy::new(now, tree.clone(), member);
        Self::new(Engine::Legacy(legacy.into()), member, tree)
    }

    fn new(core: Engine, member: MemberId, shown: Tree) -> Self {
        Self {
            core,
            member,
            inbox: VecDeque::new(),
            is_joined: false,
            listed: Vec::new(),
            company: Company::default(),
            heard: BTreeSet::new(),
            shown,
            is_stalled: false,
            is_quorate: false,
            is_connected: true,
            had_write_bits: false,
            is_woken: true,
            unsent: Vec::new(),
            job: None,
            is_syncing: false,
        }
    }

    pub(crate) fn receive(&mut self, input: Input) {
        self.inbox.push_back(input);
    }

    /// Ends a stall. As the real shell does, it reads the changes of quorum first, but the return of quorum only just
    /// before the members that bring it.
    pub(crate) fn resume(&mut self) {
        (self.is_stalled, self.is_woken) = (false, true);
        self.core.handle_pause();
        let (mut first, mut rest, mut regained) = (VecDeque::new(), VecDeque::new(), None);
        let mut was_quorate = self.is_quorate;
        for input in self.inbox.drain(..) {
            match &input {
                Input::Quorum(it) if it.is_quorate && !was_quorate => regained = Some(input),
                Input::Quorum(it) => {
                    (was_quorate, regained) = (it.is_quorate, None);
                    first.push_back(input);
                }
                // Its report has been read by then.
                Input::BrokenRing => {}
                _ => rest.push_back(input),
            }
        }
        if let Some(regained) = regained {
            let is_join = |it: &Input| matches!(it, Input::Members(_, new) if !new.is_empty());
            rest.insert(rest.iter().position(is_join).unwrap_or(0), regained);
        }
        // It never reads an outdated tally.
        let is_tally = |it: &Input| matches!(it, Input::Tally(_));
        let tally = rest.iter().rfind(|it| is_tally(it)).cloned();
        rest.retain(|it| !is_tally(it));
        self.inbox = first.into_iter().chain(rest).chain(tally).collect();
    }

    /// This stalled daemon as it would be once it has read its queue.
    pub(crate) fn caught_up(&self, now: Now) -> Self {
        let mut daemon = self.clone();
        daemon.resume();
        while !daemon.inbox.is_empty() {
            daemon.read_inbox(now, &mut Turn::default());
        }
        daemon
    }

    /// Tells it of the members of its group, if they have changed.
    pub(crate) fn list(&mut self, all: &[MemberId]) {
        if !self.is_joined {
            self.listed.clear();
            self.company = Company::default();
        } else if all != self.listed {
            let is_new = |it: &&MemberId| match self.listed.is_empty() {
                true => **it == self.member,
                false => !self.listed.contains(it),
            };
            let new = all.iter().filter(is_new).copied().collect();
            self.receive(Input::Members(all.to_vec(), new));
            self.listed = all.to_vec();
            self.company.regroup(all);
        }
    }

    pub(crate) fn is_runnable(&self) -> bool {
        let has_work = self.is_woken || self.job.is_some() || self.is_syncing;
        !self.is_stalled && (has_work || !self.inbox.is_empty())
    }

    /// Whether its readers wait until it has caught up after a pause.
    pub(crate) fn delays_readers(&self) -> bool {
        self.core.is_catching_up()
    }

    pub(crate) fn has_write_bits(&self) -> bool {
        !self.is_stalled && self.core.writable().is_ok()
    }

    /// Finishes what the last turn has asked of the disk, reads the inbox, and takes the steps that follow.
    pub(crate) fn turn(&mut self, now: Now, disk: &mut Disk) -> Turn {
        let mut turn = Turn {
            has_acted: self.job.is_some() || self.is_syncing,
            ..Turn::default()
        };
        self.is_woken = false;
        if let Some(core) = self.core.ours_mut() {
            if std::mem::take(&mut self.is_syncing) {
                disk.sync();
                core.handle_synced(now, Ok(()));
            }
            if let Some(job) = self.job.take() {
                disk.run(*job);
                core.handle_stored(now, Ok(()));
            }
        }
        self.read_inbox(now, &mut turn);
        match &mut self.core {
            Engine::Ours(_) => self.advance(now, &mut turn),
            Engine::Legacy(legacy) => {
                legacy.advance(now, disk, &mut turn);
                self.is_joined = legacy.is_joined();
            }
        }
        if let Some(tree) = turn.shown.last() {
            (self.shown, self.is_woken) = (tree.clone(), true);
        }
        turn
    }

    fn read_inbox(&mut self, now: Now, turn: &mut Turn) {
        let mut awaits_report = false;
        while let Some(input) = self.inbox.pop_front() {
            match &input {
                Input::Quorum(_) if awaits_report => return self.inbox.push_front(input),
                Input::Quorum(it) => self.is_quorate = it.is_quorate,
                Input::BrokenRing if !self.is_quorate => continue,
                Input::BrokenRing => awaits_report = true,
                Input::Disconnected => self.is_quorate = false,
                Input::Connected(_) => self.is_connected = true,
                Input::Message(from, _) => _ = self.heard.insert(*from),
                _ => {}
            }
            let is_change = matches!(&input, Input::Message(_, message) if is_change(message));
            let before = is_change.then(|| self.core.tree().clone());
            self.core.handle(now, input);
            turn.applied
                .extend(before.map(|it| [it, self.core.tree().clone()]));
        }
    }

    /// Carries out what our commit rules decide.
    fn advance(&mut self, now: Now, turn: &mut Turn) {
        let Some(core) = self.core.ours_mut() else {
            return;
        };
        core.advance(now, &mut |message| {
            turn.messages.push(message.clone());
            Ok(())
        });
        turn.datagrams = std::iter::from_fn(|| core.poll_datagram()).collect();
        while let Some(output) = core.poll() {
            match output {
                Output::Publish(publication) => {
                    let tree = publication.tree;
                    core.handle_seen(tree.generation(), tree.root().version);
                    turn.shown.push(tree);
                }
                Output::Answer(_, answer) => turn.answer = Some(answer),
                Output::Store(job) => self.job = Some(job),
                Output::Sync => self.is_syncing = true,
                Output::Leave(last) => {
                    turn.messages.extend(last);
                    (self.is_joined, turn.has_acted) = (false, true);
                }
                Output::Log(_, text) => turn.log.push(text),
                Output::Conf(..) | Output::Synchronized => {}
            }
        }
        if self.is_connected && core.wants_join(now) {
            core.handle_join(now, true);
            (self.is_joined, turn.has_acted) = (true, true);
        }
    }

    /// Keeps the datagrams of a turn back until the daemon has shown its change, so that an event can come between that
    /// and the note of the commit.
    pub(crate) fn delay_datagrams(&mut self, turn: &mut Turn) {
        self.unsent.append(&mut turn.datagrams);
        if turn.answer.is_none() && turn.shown.is_empty() {
            turn.datagrams = std::mem::take(&mut self.unsent);
        }
        self.is_woken |= !self.unsent.is_empty();
    }

    /// Ends the process in good order, as far as its database is concerned.
    pub(crate) fn stop(&mut self, now: Now, disk: &mut Disk) {
        self.inbox.clear();
        self.core.ours_mut().into_iter().for_each(Committer::stop);
        self.turn(now, disk);
        while self.job.is_some() {
            self.turn(now, disk);
        }
        disk.sync();
    }

    /// The process has ended.
    pub(crate) fn leave_record(&self, disk: &Disk, runtime: &mut Runtime) {
        let stored = std::slice::from_ref(&disk.stored.tree);
        runtime.unconfirmed = unconfirmed::record(&self.shown, stored).map(Bytes::from);
    }
}
