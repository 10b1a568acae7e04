//! The phases of a history: first faults, then a working network and the checks of the outcome.

use corosync_lite::proto::node::Node;

use super::{
    host::Stage,
    network::Happening,
    options::{Defect, Fault},
    replicas::Replicas,
    world::{MS, World},
};
use crate::report::Failure;

/// Nodes start within this time, in milliseconds.
const BOOT_MS: u64 = 1500;
/// Virtual time limit for a healed cluster to form one ring, in milliseconds, in addition to a
/// number of token timeouts.
const HEAL_MS: u64 = 40_000;
const HEAL_TOKENS: u64 = 30;
/// Time limit for delivering everything that was sent, in milliseconds.
const DELIVER_MS: u64 = 30_000;
const STEP: u64 = 50 * MS;

impl World {
    pub(super) fn phases(&mut self) -> Result<(), Failure> {
        self.begin();
        self.run_until(self.options.faulty_ms * MS)?;
        self.heal();
        self.form_one_ring()?;
        self.wait(
            "all messages are delivered",
            DELIVER_MS * MS,
            Self::is_at_rest,
        )?;
        self.say_hello()?;
        self.settle_replicas()?;
        let rings = self.check.rings();
        self.run_until(self.now + MS * (500 + 3 * self.options.token_ms))?;
        if self.check.rings() != rings {
            return Err(Failure::new("the ring is stable", "a new one formed"));
        }
        let joined = self.hosts.iter().flat_map(|host| {
            let processes = host.processes.iter();
            let joined = processes.filter(|process| process.stage == Stage::Joined);
            joined.map(|process| (process.pid, process.sent))
        });
        let joined: Vec<_> = joined.collect();
        self.check.finish(&joined)
    }

    pub(super) fn begin(&mut self) {
        if self.options.replicas {
            self.replicas = Some(Replicas::new(&self.options));
        }
        for id in 1..=self.options.nodes {
            let at = MS * self.rng.below(BOOT_MS);
            let boot = super::faults::Repair::Boot(id);
            self.agenda.plan(at, Happening::Repair(boot));
            for slot in self.hosts[Self::at(id)].slots() {
                let at = at + MS * self.rng.below(1000);
                self.agenda.plan(at, Happening::Operation(id, slot));
            }
            if self.options.replicas {
                self.agenda.plan(at, Happening::Replica(id));
            }
        }
        let first = MS * self.rng.below(2 * self.options.fault_gap_ms);
        self.agenda.plan(first, Happening::Fault);
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.note(0, format_args!("all faults end"));
        self.busy = false;
        self.network.heal();
        if let Some(replicas) = &mut self.replicas {
            replicas.heal();
        }
        let away = match self.options.defect {
            Some((Defect::StayAway, id)) => Some(id),
            _ => None,
        };
        for id in 1..=self.options.nodes {
            let host = self.host(id);
            host.unusable.clear();
            (host.rejects, host.is_filtered, host.has_rejected) = (false, false, false);
            host.dies_after = None;
            if Some(id) == away {
                self.crash(id);
                continue;
            }
            self.go_on(id);
            let leaves = self.hosts[Self::at(id)]
                .node
                .as_ref()
                .is_some_and(Node::is_stopped);
            if leaves {
                self.crash(id);
            }
            self.boot(id);
        }
        if self.options.has(Fault::Reload) {
            self.agree_on_files();
        }
    }

    /// Restarts daemons that have not loaded the latest configuration file.
    fn agree_on_files(&mut self) {
        for id in 1..=self.options.nodes {
            let version = self.cluster.version;
            let host = self.host(id);
            let Some(node) = &host.node else { continue };
            if node.config().totem.config_version != version {
                self.crash(id);
                self.boot(id);
            }
        }
    }

    /// Waits for a stable ring of all nodes. Losses from before the faults ended may take effect
    /// late.
    fn form_one_ring(&mut self) -> Result<(), Failure> {
        let (since, limit) = (self.now, self.heal_limit());
        loop {
            let left = (since + limit).saturating_sub(self.now);
            self.wait("one ring", left, Self::is_whole)?;
            let (rings, formed) = (self.check.rings(), self.now);
            self.run_until(self.now + MS * (2000 + 2 * self.options.token_ms))?;
            if self.check.rings() == rings {
                self.check.counts.healed_ms = (formed - since) / MS;
                return Ok(());
            }
        }
    }

    /// Waits until all nodes are in one ring.
    pub(super) fn await_whole(&mut self) -> Result<(), Failure> {
        self.wait("one ring", self.heal_limit(), Self::is_whole)
    }

    /// How long the nodes may take to form one ring.
    pub(super) fn heal_limit(&self) -> u64 {
        let size = u64::from(self.options.nodes);
        // The token timeout grows with the number of nodes (`token_coefficient`).
        let token = self.options.token_ms.max(2000) + 650 * size.saturating_sub(2).min(8);
        MS * (HEAL_MS + HEAL_TOKENS * token)
    }

    fn wait(
        &mut self,
        what: &'static str,
        limit: u64,
        is_so: impl Fn(&Self) -> bool,
    ) -> Result<(), Failure> {
        let end = self.now + limit;
        while !is_so(self) {
            if self.now >= end {
                let missing = self.missing();
                let text = format!("not within {} ms; missing {missing:?}", limit / MS);
                return Err(Failure::new(what, text));
            }
            self.run_until(self.now + STEP)?;
        }
        Ok(())
    }

    /// Returns whether all nodes are in one ring and quorate.
    pub(super) fn is_whole(&self) -> bool {
        let Some(first) = self.hosts.first().and_then(|it| it.node.as_ref()) else {
            return false;
        };
        let is_in = |node: &Node| {
            node.ring() == first.ring()
                && node.members().len() == self.hosts.len()
                && node.is_synchronized()
                && node.is_quorate()
        };
        let mut nodes = self.hosts.iter().map(|host| host.node.as_ref());
        nodes.all(|node| node.is_some_and(is_in))
    }

    /// Lets each process send one more message and waits until all of them are delivered.
    fn say_hello(&mut self) -> Result<(), Failure> {
        for id in 1..=self.options.nodes {
            for slot in self.hosts[Self::at(id)].slots() {
                self.send_some(id, slot, 1);
            }
        }
        self.wait("all messages are delivered", DELIVER_MS * MS, |world| {
            world.is_at_rest() && world.is_all_back()
        })
    }

    /// Returns whether each process has received its own messages.
    fn is_all_back(&self) -> bool {
        self.missing().is_empty()
    }

    /// Returns the processes that have not received all their own messages: PID, sent, received.
    fn missing(&self) -> Vec<(u32, u32, u32)> {
        let processes = self.hosts.iter().flat_map(|host| &host.processes);
        let joined = processes.filter(|process| process.stage == Stage::Joined);
        joined
            .map(|process| (process.pid, process.sent, self.check.own(process.pid)))
            .filter(|(_, sent, own)| sent != own)
            .collect()
    }
}
