//! Process settings: real-time scheduling, locked memory, and protection of the cluster key. All
//! are optional: what the system denies is reported, and the daemon runs without it.

pub use corosync_os::limits::raise_descriptor_limit;
use nix::errno::Errno;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::prctl::set_dumpable;
use nix::sys::resource::{RLIM_INFINITY, Resource, setrlimit};

use super::sys;
use crate::config::Keys;

/// Scheduling of the process, from the `system` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scheduling {
    /// Run with real-time priority, before all ordinary processes.
    pub round_robin: bool,
    /// Nice value; 0 leaves it unchanged.
    pub nice: i32,
}

impl Scheduling {
    /// Reads the keys.
    ///
    /// # Errors
    /// A message if a value is invalid.
    pub(crate) fn read(keys: &Keys) -> Result<Self, String> {
        let nice = match keys.text("system.priority") {
            None => 0,
            Some("max") => i32::MIN,
            Some("min") => i32::MAX,
            Some(text) => text
                .trim()
                .parse()
                .map_err(|_| format!("Priority value {text} is invalid"))?,
        };
        let round_robin = keys
            .text("system.sched_rr")
            .is_none_or(|text| text == "yes");
        Ok(Self { round_robin, nice })
    }

    /// Applies the settings to this thread. Returns what was denied.
    pub(crate) fn apply(self) -> Vec<String> {
        let mut refused = Vec::new();
        let mut nice = self.nice;
        if self.round_robin {
            nice = 0;
            if let Err((priority, error)) = sys::set_round_robin() {
                refused.push(format!(
                    "Could not set SCHED_RR at priority {priority}: {}; on a busy host the token \
                     may be lost",
                    error.desc()
                ));
                nice = i32::MIN;
            }
        }
        if nice != 0
            && let Err(error) = sys::set_nice(nice)
        {
            refused.push(format!("Could not set priority {nice}: {}", error.desc()));
        }
        refused
    }
}

/// Locks the memory of the process so that it is not paged out. Pages count only once they are
/// used, so a client's rings cost no more than it writes.
///
/// # Errors
/// A message about what was denied.
pub(crate) fn lock_memory() -> Result<(), String> {
    setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY).map_err(|error| {
        // With a limit, later allocations would fail.
        format!(
            "Could not increase RLIMIT_MEMLOCK, not locking memory: {}",
            error.desc()
        )
    })?;
    let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    let flags = MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault;
    mlockall(flags).map_err(|error: Errno| {
        format!(
            "Could not lock memory of service to avoid page faults: {}",
            error.desc()
        )
    })
}

/// Disables core dumps and access by other users' processes, because the memory holds the cluster
/// key.
///
/// # Errors
/// A message about what was denied.
pub(crate) fn protect_key() -> Result<(), String> {
    let limited = setrlimit(Resource::RLIMIT_CORE, 0, 0);
    limited
        .and_then(|()| set_dumpable(false))
        .map_err(|error| format!("Could not switch core dumps off: {}", error.desc()))
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::keys;

    use super::*;

    /// Whether it is round robin, and the nice value.
    fn scheduling(text: &str) -> Result<(bool, i32), String> {
        Scheduling::read(&keys(&format!("system {{\n{text}\n}}\n")))
            .map(|it| (it.round_robin, it.nice))
    }

    #[test]
    fn scheduling_follows_settings() {
        assert_eq!(scheduling(""), Ok((true, 0)));
        let both = "  sched_rr: no\n  priority: -5";
        assert_eq!(scheduling(both), Ok((false, -5)));
        assert_eq!(scheduling("  priority: max"), Ok((true, i32::MIN)));
        let error = scheduling("  priority: high").unwrap_err();
        assert_eq!(error, "Priority value high is invalid");
    }
}
