//! When a join gives up: not after a total time, which other joins may use up, but when nothing moves.

use std::time::Duration;

use crate::error::CommandResult;
use crate::host::{Host, clusterconf, wait};

/// How long a join waits without progress.
pub(super) const STALL: Duration = Duration::from_secs(60);

/// Takes locks that other joins may hold. Each of those changes the configuration, and so starts the `timeout` again.
///
/// # Errors
/// The last one of `take`.
pub(super) fn in_line<L>(
    host: &Host,
    timeout: Duration,
    mut take: impl FnMut() -> CommandResult<L>,
) -> CommandResult<L> {
    let version = || clusterconf::read(host).ok().map(|conf| conf.version());
    let (mut seen, mut since) = (version(), wait::now());
    loop {
        let failure = match take() {
            Err(failure) if failure.is_locked() => failure,
            taken => return taken,
        };
        let found = version();
        if found != seen {
            (seen, since) = (found, wait::now());
        } else if wait::now() >= since + timeout {
            return Err(failure);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::CommandError;
    use crate::host::test_node::TestNode;

    #[test]
    fn wait_for_a_lock_lasts_while_others_change_the_configuration() {
        let host = TestNode::new("n1", &[]);
        // The first three attempts each see another join complete.
        let attempts = |timeout, failure: CommandError| {
            let mut count = 0;
            let taken = in_line(&host, timeout, || {
                count += 1;
                let conf = format!("totem {{\n  config_version: {}\n}}\n", count.min(3));
                host.write("etc/pve/corosync.conf", conf);
                (count == 9).then_some(()).ok_or_else(|| failure.clone())
            });
            (count, taken.is_ok())
        };
        let locked = || CommandError::locked("busy");
        assert_eq!(attempts(Duration::ZERO, locked()), (4, false));
        assert_eq!(attempts(STALL, locked()), (9, true));
        assert_eq!(attempts(STALL, CommandError::refused("no")), (1, false));
    }
}
