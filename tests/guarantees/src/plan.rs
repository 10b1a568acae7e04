//! Parameters of a cluster.

use std::path::PathBuf;
use std::time::Duration;

use lab::shape::Shape;

/// Parameters of one cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Its nodes and votes.
    pub shape: Shape,
    /// Another implementation of pmxcfs, and the nodes that run it.
    pub peer: Option<(PathBuf, Vec<usize>)>,
    /// Token timeout of the ring.
    pub token: Duration,
    /// Time from one burst of calls to the next.
    pub beat: Duration,
    /// Determines the faults.
    pub seed: u64,
    /// Whether the faults are graded ones, for which the hosts and clients are prepared.
    pub is_graded: bool,
    /// Names of the faults to choose from; all if empty.
    pub only: Vec<String>,
    /// Whether the cluster continues after a violation, to count them.
    pub keeps_going: bool,
    /// The program that runs clients if its first argument is [`CLIENT_OPTION`](super::CLIENT_OPTION).
    pub clients: PathBuf,
}
