//! Keeps the messaging daemons of labs that run side by side from taking all cores.
//!
//! They have real-time priority, and a ring under load keeps a core busy. On a real host that leaves the
//! other cores; here two such rings leave all other programs 5 % of the time. They cannot be kept to one
//! core instead: Corosync busy-waits for the other daemons of its ring.

/// Set if other labs run at the same time. Benchmarks leave it unset.
const SHARED: &str = "PMXCFS_LAB_SHARED";

/// A high ordinary priority, and no permission to raise it.
const ORDINARY: [&str; 4] = ["nice", "-n-8", "setpriv", "--bounding-set=-sys_nice"];

/// The words before the command line of a messaging daemon; none unless the machine is shared.
pub(crate) fn messaging_prefix() -> &'static [&'static str] {
    if is_shared() { &ORDINARY } else { &[] }
}

pub(crate) fn is_shared() -> bool {
    std::env::var_os(SHARED).is_some_and(|value| !value.is_empty())
}
