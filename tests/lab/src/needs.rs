//! What the usual setups require of the machine.

use super::Requirement::{self, Corosync, Fuse, Network, Root, Ssh};

/// Hosts and their networks.
pub const HOSTS: [Requirement; 2] = [Root, Network];
/// Hosts with pmxcfs.
pub const MOUNTS: [Requirement; 3] = [Root, Fuse, Network];
/// Hosts with Corosync or its tools.
pub const RING: [Requirement; 3] = [Root, Network, Corosync];
/// Hosts with both.
pub const CLUSTER: [Requirement; 4] = [Root, Fuse, Network, Corosync];
/// A cluster whose nodes log in to each other.
pub const CLUSTER_WITH_SSH: [Requirement; 5] = [Root, Fuse, Network, Corosync, Ssh];
