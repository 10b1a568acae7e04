//! A daemon that hangs for good, with a lock. The others restart, write, and take the lock when it has expired.
//!
//! The rules of every history are checked as well.

use pmxcfs::memdb::{LOCK_LIFETIME_SECS, Op};

use super::{World, net::Node, node::Answer, waits::on_prompt_cluster, workload::Operation};
use crate::report::Failure;

const LOCK: &str = "priv/lock/l1";
const RESTARTS: usize = 4;
/// The time for a step that needs no expiry: one wait for the daemon that hangs, and some synchronizations.
const STEP_MS: u64 = 10_000;

/// Runs the history of a seed.
///
/// # Errors
/// If a rule is violated, or the healthy nodes are held up.
pub fn hang_for_good(seed: u64, nodes: usize) -> Result<(), Failure> {
    on_prompt_cluster(seed, nodes, World::outlast_hang)
}

fn take_lock() -> Operation {
    Operation::Change(Op::Mkdir { path: LOCK.into() })
}

impl World {
    fn outlast_hang(&mut self) -> Result<(), Failure> {
        let nodes = self.env.options.nodes;
        let hung = self.env.rng.index(nodes);
        let healthy = |world: &mut Self| (hung + 1 + world.env.rng.index(nodes - 1)) % nodes;
        self.expect(hung, take_lock(), Answer::Done, "a free lock is granted")?;
        self.settle("the lock is stored")?;
        self.daemons[hung].paused = true;
        // Of two nodes, none would have kept running.
        for round in (0..RESTARTS).filter(|_| nodes > 2) {
            let node = healthy(self);
            self.daemons[node].crash(&mut self.env);
            self.pass(self.env.options.seed % 8 * 700)?;
            self.restart(node);
            self.pass(STEP_MS)?;
            let path = format!("restart-{round}").into();
            let save = Operation::Change(Op::Create { path });
            self.expect(node, save, Answer::Done, "a restarted node saves")?;
        }
        let heir = healthy(self);
        self.pass((LOCK_LIFETIME_SECS + 2) * 1000)?;
        self.call(heir, Operation::Unlock(LOCK.into()))?;
        self.pass(STEP_MS)?;
        self.expect(heir, take_lock(), Answer::Done, "locks expire")?;
        self.daemons[hung].paused = false;
        self.heal();
        self.settle("the daemon that has hung comes back")?;
        self.expect(hung, take_lock(), Answer::Refused, "a lock is granted once")?;
        self.settle("the healed cluster becomes idle")?;
        self.compare()
    }

    fn pass(&mut self, ms: u64) -> Result<(), Failure> {
        let end = self.env.now_ms + ms;
        while self.env.now_ms < end {
            self.step()?;
        }
        Ok(())
    }

    /// `None` if there is no answer in time.
    fn call(&mut self, node: Node, operation: Operation) -> Result<Option<Answer>, Failure> {
        let (client, end) = (self.clients.len(), self.env.now_ms + STEP_MS);
        self.add_clients(node, 1);
        self.daemons[node].serve(&mut self.env, client, operation);
        while self.clients[client].answer.is_none() && self.env.now_ms < end {
            self.step()?;
        }
        Ok(self.clients[client].answer)
    }

    fn expect(
        &mut self,
        node: Node,
        operation: Operation,
        expected: Answer,
        rule: &'static str,
    ) -> Result<(), Failure> {
        match self.call(node, operation)? {
            Some(answer) if answer == expected => Ok(()),
            other => Err(Failure::new(rule, format!("node {}: {other:?}", node + 1))),
        }
    }
}
