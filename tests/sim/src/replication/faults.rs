//! Fault injection: which faults occur and when they end.

use std::sync::Arc;

use pmxcfs::{
    dcdb::{Storage as _, after_repair, guard, offline_storage},
    dfsm::Mode,
    memdb::{Stamp, Tree, TreeEntry},
    wire::MemberId,
};

use super::{
    disk::Disk,
    net::{Group, Node, node_of},
    node::Daemon,
    options::Fault,
    workload,
    world::World,
};
use rng::Rng;

/// When the watchdog ends a daemon that is deadlocked, and how long the next one takes to start.
const WATCHDOG_MS: u64 = 20_000;
const RESTART_MS: u64 = 1500;

/// The end of a fault.
#[derive(Clone, Copy, Debug)]
enum Repair {
    Connect,
    Toggle(Node, u32),
    Restart(Node),
    Unpause(Node),
    /// Kills a daemon that is still paused.
    Watchdog(MemberId),
    /// Pauses a daemon or lets it run, so many more times.
    Stutter(Node, u32),
    StartMessaging(Node),
    DiskWorks(Node),
    FastDisk(Node),
    FastLink,
    NotBusy(Node),
    EndSilent(MemberId),
    /// Ends a [`Fault::Gap`] by cutting the node off.
    CutOff(Node),
    CrashAll,
}

/// Active faults with the time at which they end.
#[derive(Debug, Default)]
pub(super) struct Repairs(Vec<(u64, Repair)>);

impl World {
    /// Injects a fault with a certain probability.
    pub(super) fn inject(&mut self) {
        let options = &self.env.options;
        if options.faults.is_empty() || self.env.rng.below(options.fault_gap) != 0 {
            return;
        }
        let fault = *self.env.rng.pick(&self.env.options.faults);
        let node = self.env.rng.index(self.env.options.nodes);
        self.cause(fault, node);
    }

    /// Injects a fault on a node.
    pub(super) fn cause(&mut self, fault: Fault, node: Node) {
        let now = self.env.now_ms;
        self.env.trace.log(now, node, format!("fault: {fault:?}"));
        match fault {
            Fault::Partition => self.partition(),
            Fault::OneWay => self.later(1500, Repair::Toggle(node, 3)),
            Fault::Crash | Fault::DieInRound => self.crash(fault, node),
            Fault::DiskFull | Fault::DiskHangs | Fault::LocalMode | Fault::Repair
                if self.env.options.is_legacy(node) => {}
            Fault::PowerLoss
            | Fault::LostDatabase
            | Fault::OldDatabase
            | Fault::LocalMode
            | Fault::Repair => self.crash(fault, node),
            Fault::CrashAll | Fault::Stopped => {
                let spared = (fault == Fault::Stopped).then_some(node);
                for node in (0..self.env.options.nodes).filter(|it| Some(*it) != spared) {
                    self.crash(fault, node);
                }
            }
            Fault::ForcedQuorum => self.env.net.force_quorum(node),
            Fault::DiskHangs => {
                self.daemons[node].disk_hangs = true;
                self.later(12_000, Repair::DiskWorks(node));
            }
            Fault::Stutter => self.do_repair(Repair::Stutter(node, 20)),
            Fault::Pause | Fault::Hang => {
                self.daemons[node].paused = self.daemons[node].is_up;
                let within = if fault == Fault::Hang { 40_000 } else { 8000 };
                self.later(within, Repair::Unpause(node));
            }
            Fault::Watchdog if self.env.options.is_legacy(node) => {}
            Fault::Watchdog => {
                let daemon = &mut self.daemons[node];
                daemon.paused = daemon.is_up;
                self.repairs
                    .0
                    .push((now + WATCHDOG_MS, Repair::Watchdog(daemon.member)));
            }
            Fault::Freeze => {
                self.daemons[node].paused = self.daemons[node].is_up;
                self.env.net.set_side(node, 10 + side(node));
                self.later(6000, Repair::Unpause(node));
                self.later(6000, Repair::Connect);
            }
            Fault::MessagingLoss => {
                self.env.net.crash_daemon(node);
                self.later(8000, Repair::StartMessaging(node));
            }
            Fault::DiskFull => {
                self.daemons[node].disk.set_full(true);
                self.later(12_000, Repair::DiskWorks(node));
            }
            Fault::Backpressure => {
                self.env.net.set_busy(node, true);
                self.later(5000, Repair::NotBusy(node));
            }
            Fault::SendFailure => self.env.net.fail_sends(node, 1),
            Fault::SilentMember => self.silent_member(node),
            Fault::Burst => self.add_clients(node, 10),
            Fault::Gap => self.open_gap(node),
            Fault::SlowDisk => {
                self.slow_down_disk(node);
                self.later(60_000, Repair::FastDisk(node));
            }
            Fault::SlowLink => {
                self.slow_down_link();
                self.later(40_000, Repair::FastLink);
            }
            Fault::Rejoin => self.rejoin(node),
        }
    }

    fn later(&mut self, within_ms: u64, repair: Repair) {
        let at = self.env.now_ms + self.env.rng.below(within_ms);
        self.repairs.0.push((at, repair));
    }

    fn open_gap(&mut self, node: Node) {
        let is_synced = |daemon: &Daemon| daemon.is_up && daemon.mode() == Mode::Synced;
        if self.daemons.iter().all(is_synced) {
            self.env.net.set_only_receiver(Some(node));
            self.later(6, Repair::CutOff(node));
        }
    }

    fn rejoin(&mut self, node: Node) {
        let nodes = self.env.options.nodes;
        let has_tree = |daemon: &Daemon| {
            daemon.is_up && daemon.mode() == Mode::Synced && daemon.members().len() == nodes
        };
        // A paused daemon has yet to read what has happened since.
        if self.daemons.iter().all(has_tree) && !self.env.net.has_events(node) {
            let is_blank = self.env.rng.chance(400);
            if !is_blank && self.daemons[node].is_amid_offline_changes() {
                self.env.check.allow_conflicts();
            }
            self.crash(
                if is_blank {
                    Fault::LostDatabase
                } else {
                    Fault::Crash
                },
                node,
            );
        }
    }

    fn kill_paused(&mut self, member: MemberId) {
        let node = node_of(member);
        let daemon = &mut self.daemons[node];
        if daemon.member != member || !daemon.paused {
            return;
        }
        daemon.crash(&mut self.env);
        let now = self.env.now_ms;
        self.env
            .trace
            .log(now, node, "the watchdog kills it".into());
        self.repairs
            .0
            .push((now + RESTART_MS, Repair::Restart(node)));
    }

    fn partition(&mut self) {
        let sides = 1 + self.env.rng.below(2);
        for node in 0..self.env.options.nodes {
            let side = u8::try_from(self.env.rng.below(sides + 1)).unwrap_or(0);
            self.env.net.set_side(node, side);
        }
        self.later(15_000, Repair::Connect);
    }

    fn crash(&mut self, fault: Fault, node: Node) {
        let node = if fault == Fault::DieInRound {
            let in_round = |daemon: &&Daemon| {
                matches!(daemon.mode(), Mode::StartSync | Mode::Update)
                    || self
                        .daemons
                        .iter()
                        .any(|other| other.mode() == Mode::Update)
            };
            match self
                .daemons
                .iter()
                .find(|daemon| daemon.is_up && in_round(daemon))
            {
                Some(daemon) => daemon.node,
                None => return,
            }
        } else {
            node
        };
        if !self.daemons[node].is_up {
            return;
        }
        self.daemons[node].crash(&mut self.env);
        if matches!(fault, Fault::PowerLoss | Fault::OldDatabase) {
            self.daemons[node].lose_runtime_dir();
        }
        let (check, rng) = (&mut self.env.check, &mut self.env.rng);
        match fault {
            Fault::PowerLoss => {
                check.erode(node, |disk| disk.lose_power(rng));
                self.env.net.crash_daemon(node);
                self.later(3000, Repair::StartMessaging(node));
            }
            Fault::LostDatabase => check.erode(node, |disk| disk.install(&Tree::new(), &[])),
            Fault::OldDatabase => check.restore_copy(node),
            Fault::Repair => {
                // Without its records, a node can bring back what another one has undone: see merges.md.
                let saves_records = self.env.options.undoes;
                check.erode(node, |disk| damage_and_repair(disk, rng, saves_records));
                check.nodes[node].is_repaired = true;
            }
            Fault::LocalMode => {
                self.change_locally(node);
                if self.env.options.undoes && self.env.rng.chance(500) {
                    self.env.check.make_copy(node);
                }
            }
            _ => {}
        }
        let pause = match fault {
            Fault::CrashAll => 2000,
            Fault::Stopped => 25_000,
            _ => 8000,
        };
        self.later(pause, Repair::Restart(node));
    }

    /// Does what an administrator is told to do with a database that the cluster refuses.
    pub(super) fn replace_refused(&mut self) {
        let is_refused = |daemon: &Daemon| daemon.is_up && daemon.is_refused;
        let Some(node) = self.daemons.iter().position(is_refused) else {
            return;
        };
        let has = |fault| self.env.options.has(fault);
        // Forced quorum lets a node without a database write one that has nothing of the cluster's.
        let is_forced = has(Fault::ForcedQuorum) || self.env.options.always_quorate;
        let is_own = self.began_empty.contains(&node) && is_forced;
        if !is_own && !has(Fault::LostDatabase) && !has(Fault::OldDatabase) {
            let text = format!("node {} is", node + 1);
            self.env.check.fail("no member is refused", text);
        }
        self.daemons[node].disk.clone().backup().ok();
        self.crash(Fault::LostDatabase, node);
    }

    /// Changes the database of a stopped daemon, as `pmxcfs -l` does.
    fn change_locally(&mut self, node: Node) {
        let (env, disk) = (&mut self.env, self.daemons[node].disk.clone());
        let has_conf = |tree: &Tree| tree.find(b"corosync.conf").is_some();
        let Some(mut tree) = disk.load().ok().filter(has_conf) else {
            return;
        };
        let Ok(mut storage) = offline_storage(&tree, Box::new(disk), env.rng.below(u64::MAX))
        else {
            return;
        };
        env.check.relax();
        env.check.published(&tree);
        for _ in 0..env.rng.between(1, 30) {
            let token = env.rng.chance(300).then(|| env.check.token());
            let undoes = env.options.undoes && token.is_none() && env.rng.chance(300);
            let drawn = undoes.then(|| env.check.undone.draw(&mut env.rng, &tree));
            let op = match (&token, &drawn) {
                (_, Some(drawn)) => drawn.op.clone(),
                (Some(token), None) => workload::traced_file(token, true),
                (None, None) => workload::change(&mut env.rng, node, env.options.nodes),
            };
            let stamp = Stamp {
                writer: 0,
                mtime: 1_700_000_000,
            };
            let outcome = guard::checked(&tree, op.clone()).map(|op| tree.apply(&op, stamp));
            let Some(change) = outcome.ok().and_then(|outcome| outcome.change) else {
                continue;
            };
            if storage.commit(&[change]).is_err() {
                return;
            }
            if let Some(drawn) = drawn {
                env.trace.log(env.now_ms, node, format!("locally {op}"));
                env.check.acknowledged_undoing(node, drawn, &[node], 0);
            }
            if let Some(token) = token {
                env.trace.log(
                    env.now_ms,
                    node,
                    format!("locally {}", token.escape_ascii()),
                );
                env.check.acknowledged_token(node, token, &[]);
            }
        }
    }

    fn silent_member(&mut self, node: Node) {
        self.env.last_pid += 1;
        let member = MemberId {
            node: self.daemons[node].member.node,
            pid: self.env.last_pid,
        };
        for group in Group::ALL {
            if self.has_group(group) {
                self.env.net.join_silent(group, member);
            }
        }
        self.later(6000, Repair::EndSilent(member));
    }

    /// Ends the faults that are due.
    pub(super) fn repair(&mut self) {
        let now = self.env.now_ms;
        while let Some(at) = self.repairs.0.iter().position(|(at, _)| *at <= now) {
            let (_, repair) = self.repairs.0.remove(at);
            self.do_repair(repair);
        }
    }

    fn do_repair(&mut self, repair: Repair) {
        match repair {
            Repair::Connect => {
                for node in 0..self.env.options.nodes {
                    self.env.net.set_side(node, 0);
                }
            }
            Repair::Toggle(node, left) => {
                let away = if left % 2 == 1 { 20 + side(node) } else { 0 };
                self.env.net.set_side(node, away);
                if left > 0 {
                    self.later(1500, Repair::Toggle(node, left - 1));
                }
            }
            Repair::CutOff(node) if self.env.options.always_quorate => {
                // Its partition may be a minority, and neither part is in a hurry to rejoin.
                self.env.net.set_side(node, 30 + side(node));
                self.env.net.set_only_receiver(None);
                self.later(4000, Repair::Connect);
                if self.env.rng.chance(200) {
                    self.later(8, Repair::CrashAll);
                }
            }
            Repair::CutOff(node) => {
                self.env.net.set_side(node, 1);
                self.env.net.set_only_receiver(None);
                self.later(500, Repair::Connect);
                if self.env.rng.chance(600) {
                    self.later(8, Repair::CrashAll);
                }
            }
            Repair::CrashAll => self.cause(Fault::CrashAll, 0),
            Repair::Restart(node) => self.restart(node),
            Repair::Unpause(node) => self.daemons[node].paused = false,
            Repair::Watchdog(member) => self.kill_paused(member),
            Repair::Stutter(node, left) => {
                let pauses = left % 2 == 0 && left > 0;
                self.daemons[node].paused = pauses && self.daemons[node].is_up;
                if left > 0 {
                    self.later(
                        if pauses { 4000 } else { 100 },
                        Repair::Stutter(node, left - 1),
                    );
                }
            }
            Repair::StartMessaging(node) => self.env.net.start_daemon(node),
            Repair::DiskWorks(node) => {
                self.daemons[node].disk.set_full(false);
                self.daemons[node].disk_hangs = false;
            }
            Repair::FastDisk(node) => self.daemons[node].sync_ms = 0,
            Repair::FastLink => self.link = None,
            Repair::NotBusy(node) => self.env.net.set_busy(node, false),
            Repair::EndSilent(member) => {
                for group in Group::ALL {
                    self.env.net.leave(group, member);
                }
            }
        }
    }

    pub(super) fn restart(&mut self, node: Node) {
        let daemon = &self.daemons[node];
        if daemon.is_up {
            return;
        }
        self.env.trace.log(self.env.now_ms, node, "starts".into());
        self.daemons[node] = daemon.successor(&mut self.env);
    }

    /// Ends all faults.
    pub(super) fn repair_all(&mut self) {
        for (_, repair) in std::mem::take(&mut self.repairs.0) {
            match repair {
                Repair::Toggle(..) | Repair::CrashAll => {}
                Repair::CutOff(_) => self.env.net.set_only_receiver(None),
                Repair::Stutter(node, _) => self.do_repair(Repair::Unpause(node)),
                Repair::Watchdog(member) => self.do_repair(Repair::Unpause(node_of(member))),
                repair => self.do_repair(repair),
            }
        }
        self.do_repair(Repair::Connect);
        for node in 0..self.env.options.nodes {
            self.env.net.start_daemon(node);
            self.env.net.fail_sends(node, 0);
            self.restart(node);
        }
    }
}

/// Loses some files, and perhaps the ledger, and leaves what `pmxcfs repair` makes of the rest.
/// `saves_records`: whether the ledger and the receipts are spared.
fn damage_and_repair(disk: &Disk, rng: &mut Rng, saves_records: bool) {
    let Ok(tree) = disk.load() else { return };
    let is_read = |entry: &&Arc<TreeEntry>| {
        let is_record = saves_records && *entry.name == *b".merged";
        entry.is_dir() || entry.inode.0 < 4 || rng.chance(800) || is_record
    };
    let rows = tree.entries().values().filter(is_read).cloned().collect();
    let ledger = disk
        .ledger()
        .ok()
        .filter(|_| rng.chance(700) || saves_records);
    if let Ok((repaired, _)) = Tree::load(tree.root(), rows) {
        let edits = after_repair(&repaired, tree.root().version, &ledger.unwrap_or_default());
        disk.install(&repaired, &edits);
    }
}

fn side(node: Node) -> u8 {
    u8::try_from(node).unwrap_or(0)
}
