//! The rings and groups of a cluster, and the turns that its daemons take until it rests.

use std::time::Duration;

use pmxcfs::{
    dcdb::commit::{Committer, QuorumState},
    dfsm::Mode,
    group::Tally,
    memdb::Tree,
    timing::BARRIER_WAIT,
    wire::MemberId,
};

use super::{Cluster, Host};
use crate::{
    daemon::{Daemon, Input, Turn, is_change, node_id, node_of},
    oracle::{Verdict, Violation, violation},
    quorum::{Quorum, Ring},
};

/// A cluster rests when nothing has moved for so long. All disks count as synced by then. For HA's status and the
/// release of a lock, that takes a longer rest, in which nothing else happens either.
const REST: Duration = Duration::from_secs(6);

/// A node with quorum gets write bits within this time, unless it has to wait for a daemon that hangs.
const RECOVERY: Duration = Duration::from_secs(60);

/// A cluster that has not come to rest by this time never will, as when a node is rejected again and again.
const UNREST: Duration = Duration::from_secs(180);

/// Timers fire this late at most, which spares most turns of a daemon that waits.
const TIMER_SLACK: Duration = Duration::from_millis(200);

impl Cluster {
    /// The hosts that a node reaches; none if it is off or stands still.
    pub(crate) fn ring(&self, node: usize) -> Vec<usize> {
        let reaches = |other: &usize| {
            let hosts = [&self.hosts[node], &self.hosts[*other]];
            let runs = |it: &Host| it.quorum.is_some() && it.frozen_in.is_none();
            (hosts.iter()).all(|it| runs(it) && (*other == node || !it.is_cut))
        };
        (0..self.hosts.len()).filter(reaches).collect()
    }

    fn votes_present(&self, node: usize) -> u32 {
        let outside = self.shape.outside_votes() * u32::from(!self.hosts[node].is_cut);
        self.shape.votes(self.ring(node)) + outside
    }

    /// Changes power or cables, and forms the rings that result.
    pub(super) fn rewire(&mut self, change: impl FnOnce(&mut [Host])) {
        let nodes = 0..self.hosts.len();
        let view = |it: &Self, node| (it.ring(node), it.votes_present(node));
        let before = Vec::from_iter(nodes.clone().map(|node| view(self, node)));
        change(&mut self.hosts);
        let known = Vec::from_iter(self.hosts.iter().map(|host| host.quorum));
        for node in nodes {
            let (ring, votes) = view(self, node);
            if ring.is_empty() || (&ring, votes) == (&before[node].0, before[node].1) {
                continue;
            }
            let lost = before[node].0.iter().filter(|it| !ring.contains(it));
            let lost = Vec::from_iter(lost.copied().map(node_id));
            let formed = Ring {
                hosts: &Vec::from_iter(ring.iter().filter_map(|it| known[*it])),
                votes,
                has_lost_nodes: !lost.is_empty(),
                has_lowest_node: ring.contains(&0),
            };
            let host = &mut self.hosts[node];
            host.quorum = known[node].map(|it| it.in_ring(self.shape, formed));
            host.tally += 1;
            if self.is_patient {
                self.tell_group_first(node, &lost);
            }
            self.tell_quorum(node);
        }
        self.regroup();
    }

    /// Corosync tells a group of the members that it has lost before it has counted the votes of the new ring.
    pub(super) fn tell_group_first(&mut self, node: usize, lost: &[u32]) {
        let Some(daemon) = &mut self.hosts[node].daemon else {
            return;
        };
        let listed = daemon.listed.iter();
        let (down, rest): (Vec<MemberId>, Vec<_>) = listed.partition(|it| lost.contains(&it.node));
        if !down.is_empty() {
            daemon.receive(Input::BrokenRing);
            daemon.list(&rest);
        }
    }

    pub(super) fn force(&mut self, node: usize) {
        self.oracle.divides();
        for node in self.ring(node) {
            self.hosts[node].quorum = Some(Quorum::forced(self.shape, self.votes_present(node)));
            self.hosts[node].tally += 1;
            self.tell_quorum(node);
        }
    }

    pub(super) fn tell_quorum(&mut self, node: usize) {
        let voters = self.shape.nodes()..self.shape.listed_nodes();
        let voters = voters.filter(|_| !self.hosts[node].is_cut);
        let ring = self
            .ring(node)
            .into_iter()
            .chain(voters)
            .map(node_id)
            .collect();
        let host = &mut self.hosts[node];
        if let (Some(daemon), Some(quorum)) = (&mut host.daemon, host.quorum) {
            host.seniority.is_unbroken &= quorum.is_quorate;
            daemon.receive(Input::Quorum(QuorumState {
                is_quorate: quorum.is_quorate,
                is_forced: quorum.looks_forced(self.shape),
                ring,
            }));
            daemon.receive(Input::Tally(Tally {
                daemon: 0,
                ring: 0,
                messages: host.tally,
            }));
        }
    }

    pub(crate) fn daemon(&self, node: usize) -> Option<&Daemon> {
        self.hosts[node].daemon.as_ref()
    }

    /// Tells each daemon whose group has other members.
    pub(super) fn regroup(&mut self) {
        for node in 0..self.hosts.len() {
            let daemons = self.ring(node).into_iter().filter_map(|it| self.daemon(it));
            let all: Vec<MemberId> = daemons
                .filter(|it| it.is_joined)
                .map(|it| it.member)
                .collect();
            let host = &mut self.hosts[node];
            if let (Some(daemon), None) = (&mut host.daemon, &host.frozen_in) {
                daemon.list(&all);
            }
        }
    }

    /// The nodes in the group of a daemon, as it sees that.
    pub(super) fn members(&self, node: usize) -> Vec<usize> {
        let members = self
            .daemon(node)
            .into_iter()
            .flat_map(|it| it.core.members());
        members.map(node_of).collect()
    }

    /// The same, with a node whose own join is still under way.
    fn group(&self, node: usize) -> Vec<usize> {
        let mut group = self.members(node);
        if !group.contains(&node) {
            group.push(node);
        }
        group
    }

    /// Those of them that run and are in sync with it.
    pub(crate) fn peers(&self, node: usize) -> Vec<usize> {
        let is_synced = |daemon: &Daemon| !daemon.is_stalled && daemon.core.mode() == Mode::Synced;
        let is_peer = |other: &usize| {
            let pair = self.daemon(node).zip(self.daemon(*other));
            pair.is_some_and(|(own, other)| {
                is_synced(own) && is_synced(other) && own.core.members().eq(other.core.members())
            })
        };
        self.members(node).into_iter().filter(is_peer).collect()
    }

    pub(super) fn has_majority(&self, node: usize) -> bool {
        self.oracle.is_majority(&self.peers(node))
    }

    /// Takes all steps up to the next rest.
    pub(crate) fn rest(&mut self) -> Verdict {
        while self.step()? {}
        for node in 0..self.hosts.len() {
            self.hosts[node].disk.sync();
            if !self.is_judged {
                continue;
            }
            self.oracle.syncs(node);
            if self.is_extended()
                && let Some(tree) = self.served(node).cloned()
            {
                self.oracle.watches(node, &tree, &self.group(node))?;
                if self.unfinished_clients == 0 {
                    self.oracle.has_whole_guests(node, &tree)?;
                }
            }
            let peers = self.peers(node);
            self.oracle.meet(&peers);
            if peers.len() > 1 && peers.iter().all(|it| self.served(*it).is_none()) {
                let tree = &self.hosts[node].disk.stored.tree;
                self.oracle.postpones_merge(&peers, tree);
            }
            match self.delays_readers(node) {
                true => self.clone().judge_after_wait(node)?,
                false => self.judge_at_rest(node)?,
            }
            self.note_company(node);
            self.note_seniority(node);
            self.judge_saving(node)?;
            self.judge_expiry(node)?;
        }
        if self.is_extended() {
            self.note_serving();
        }
        self.judge_minorities()
    }

    /// Whether a node has write bits, but its readers wait.
    fn delays_readers(&self, node: usize) -> bool {
        self.daemon(node)
            .is_some_and(|it| it.has_write_bits() && it.delays_readers())
    }

    fn judge_at_rest(&mut self, node: usize) -> Verdict {
        let (peers, has_majority) = (self.peers(node), self.has_majority(node));
        let daemon = self.hosts[node].daemon.as_ref();
        daemon
            .filter(|it| it.has_write_bits())
            .map_or(Ok(()), |it| {
                self.oracle.rests(node, &it.shown, &peers, has_majority)
            })
    }

    /// Judges what the readers of a node get when their wait ends, if no event comes first.
    fn judge_after_wait(mut self, node: usize) -> Verdict {
        let end = self.elapsed + BARRIER_WAIT;
        while self.delays_readers(node) && self.elapsed < end {
            self.moved_at = self.elapsed.min(end - REST);
            self.step()?;
        }
        let verdict = self.judge_at_rest(node);
        verdict.map_err(|Violation { rule, text }| Violation {
            rule: "readers that have waited get the queued changes",
            text: format!("{rule}: {text}"),
        })
    }

    /// Runs until a daemon has sent, stored or shown something. Returns false if the cluster rests instead.
    pub(crate) fn step(&mut self) -> Result<bool, Violation> {
        loop {
            self.call();
            let nodes = self.hosts.len();
            let mut in_turn = (0..nodes).map(|at| (self.next + at) % nodes);
            let runnable = in_turn.find(|it| self.daemon(*it).is_some_and(Daemon::is_runnable));
            match runnable {
                Some(node) if self.turn(node)? => return Ok(true),
                Some(_) => {}
                None if self.wait()? => {}
                None => return Ok(false),
            }
        }
    }

    /// Lets time pass until the next timer. Returns false if the cluster rests.
    fn wait(&mut self) -> Result<bool, Violation> {
        let is_overdue = |node: &usize| {
            let is_quorate = self.hosts[*node].quorum.is_some_and(|it| it.is_quorate)
                && !self.knows_removal(*node);
            let is_calling = self
                .caller
                .as_ref()
                .is_some_and(|it| it.client.node == *node);
            // A change that waits for a hanging daemon is no burden until a caller comes; see `judge_saving`.
            let is_held_up = |it: &Daemon| it.core.mode() == Mode::Synced && self.meets_hang(*node);
            let is_working = |it: &Daemon| !it.core.is_idle() && !is_held_up(it);
            let is_busy = |it: &Daemon| !it.has_write_bits() || is_working(it) || is_calling;
            let may_wait = || self.may_wait_for_hang(*node) || self.is_waiting(*node);
            is_quorate && self.daemon(*node).is_some_and(is_busy) && !may_wait()
        };
        if self.elapsed >= self.moved_at + REST {
            let Some(node) = (0..self.hosts.len()).find(is_overdue) else {
                return Ok(false);
            };
            if self.elapsed >= self.moved_at + RECOVERY {
                violation("heals", node, "has quorum, but does not serve")?;
            }
        }
        if self.elapsed >= self.began_at + UNREST {
            let node = (0..self.hosts.len()).find(is_overdue).unwrap_or(0);
            violation("the cluster comes to rest", node, "keeps trying")?;
        }
        let now = self.now();
        let daemons = self.hosts.iter().filter_map(|host| host.daemon.as_ref());
        let running = daemons.filter(|daemon| !daemon.is_stalled);
        let next = running
            .map(|daemon| daemon.core.deadline(now) - now.at)
            .min();
        self.elapsed += next.unwrap_or(Duration::from_secs(1)).max(TIMER_SLACK);
        let daemons = self.hosts.iter_mut().filter_map(|it| it.daemon.as_mut());
        daemons.for_each(|it| it.is_woken = true);
        Ok(true)
    }

    /// Gives a daemon its turn. Returns whether it has sent, stored or shown anything.
    fn turn(&mut self, node: usize) -> Result<bool, Violation> {
        let now = self.now();
        self.next = node + 1;
        let host = &mut self.hosts[node];
        let guests = host.running_guests();
        let Some(daemon) = &mut host.daemon else {
            return Ok(false);
        };
        if let Some(core) = daemon.core.ours_mut() {
            core.set_running_guests(guests);
        }
        let was_joined = daemon.is_joined;
        let mut turn = daemon.turn(now, &mut host.disk);
        daemon.delay_datagrams(&mut turn);
        if let Some(Err(invariant)) = daemon.core.ours().map(Committer::validate) {
            violation(invariant, node, "breaks it")?;
        }
        let (from, listed) = (daemon.member, daemon.listed.clone());
        let has_regrouped = daemon.is_joined != was_joined;
        let daemons = self.hosts.iter_mut().filter_map(|it| it.daemon.as_mut());
        turn.transmit(from, &listed, daemons);
        if has_regrouped {
            self.regroup();
        }
        for text in &turn.log {
            self.say(|| format!("n{} logs: {text}", node + 1));
        }
        if turn.messages.iter().any(is_change) {
            self.sent(node);
        }
        for [before, after] in &turn.applied {
            self.applied(node, before, after);
        }
        self.judge_wait(node)?;
        let has_shown = self.watch_readers(node, &turn)?;
        if has_shown || turn.has_acted || turn.answer.is_some() {
            self.moved_at = self.elapsed;
        }
        if let Some(answer) = turn.answer {
            self.answered(answer)?;
        }
        Ok(has_shown || turn.has_acted || !turn.messages.is_empty())
    }

    /// Has the oracle judge what readers have seen in a turn. Returns whether that was anything new.
    fn watch_readers(&mut self, node: usize, turn: &Turn) -> Result<bool, Violation> {
        let Some(daemon) = &mut self.hosts[node].daemon else {
            return Ok(false);
        };
        let has = daemon.has_write_bits();
        let had = std::mem::replace(&mut daemon.had_write_bits, has);
        if had == has && turn.shown.is_empty() {
            return Ok(false);
        }
        let last = daemon.shown.clone();
        let access = if has { "writable" } else { "read-only" };
        self.say(|| {
            format!(
                "n{} shows version {}, {access}",
                node + 1,
                last.root().version
            )
        });
        if had {
            // The shell publishes first, and then changes the write bits.
            for tree in &turn.shown {
                self.judge_shown(node, tree, &[])?;
            }
        } else if has {
            self.judge_shown(node, &last, &self.members(node))?;
            self.judge_beginning(node, &last)?;
        }
        Ok(true)
    }

    fn judge_shown(&mut self, node: usize, tree: &Tree, members: &[usize]) -> Verdict {
        if !self.is_judged {
            return Ok(());
        }
        if self.is_extended() {
            self.oracle.watches(node, tree, &self.group(node))?;
        }
        self.oracle
            .shows(node, tree, members, self.unanswered_change(node))
    }
}
