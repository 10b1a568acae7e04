//! A writer that fails between its answer and its note of the commit, which random faults seldom hit.
//!
//! The rules of every history are checked, among them that the readers on the other nodes wait until they get the change.

use super::{Defect, Fault, World, node::Answer, waits::on_prompt_cluster, workload::Operation};
use crate::report::Failure;

/// Longer than the other nodes need to continue without the writer.
const OUTAGE_MS: u64 = 15_000;

/// Runs the history of a seed, in which the other nodes have `defect`. Returns how often one of them has held a change
/// that was answered.
///
/// # Errors
/// If a rule is violated.
pub fn fail_after_answer(
    seed: u64,
    nodes: usize,
    fault: Fault,
    defect: Option<Defect>,
) -> Result<u64, Failure> {
    on_prompt_cluster(seed, nodes, |world| world.fail_after_answer(fault, defect))
}

impl World {
    fn fail_after_answer(&mut self, fault: Fault, defect: Option<Defect>) -> Result<u64, Failure> {
        let writer = self.env.rng.index(self.env.options.nodes);
        for daemon in self.daemons.iter_mut().filter(|it| it.node != writer) {
            daemon.defect = defect;
        }
        // The first changes of a session go through the ring.
        for _ in 0..3 {
            self.expect(writer, Operation::Trace, Answer::Done, "a node saves")?;
        }
        self.env.net.lose_datagrams();
        self.cause(fault, writer);
        self.pass(OUTAGE_MS)?;
        self.heal();
        self.settle("the healed cluster becomes idle")?;
        self.compare()?;
        Ok(self.env.check.counts.held)
    }
}
