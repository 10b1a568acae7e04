//! `wait-quorum`: waits until the cluster is writable. Services that must not run without quorum,
//! such as guests, are started after it.

use std::time::Duration;

use pmxcfs_client::mount::State;

use crate::cli::WaitQuorum;
use crate::error::{CommandError, CommandResult};
use crate::host::pve;
use crate::host::services::START_FILE_SYSTEM;
use crate::host::terminal::output::show;
use crate::host::wait::{self, until};
use crate::host::{Host, daemon_report};

/// Length of one wait if there is no limit; it is repeated.
const LONG: Duration = Duration::from_secs(3600);

/// Waits, and prints the reason.
///
/// # Errors
/// If the time limit is reached.
pub(crate) fn run(host: &Host, args: &WaitQuorum) -> CommandResult {
    let limit = args.timeout.map(wait::limit);
    let (mut told, mut told_wait) = (State::Writable, None);
    loop {
        let quorate = until(limit.unwrap_or(LONG), || {
            let state = pve::state(&host.paths);
            if state != told {
                told = state;
                // The output may be closed.
                drop(show(summarize(state)));
            }
            let wait = daemon_report::wait(&host.paths);
            if wait != told_wait && state == State::ReadOnly {
                told_wait = wait.inspect(|why| drop(show(&format!("{why}\n"))));
            }
            (state == State::Writable).then_some(())
        });
        if quorate.is_some() {
            return Ok(());
        }
        if let Some(limit) = limit {
            let why = match told {
                State::Unmounted => format!("/etc/pve is not mounted: {START_FILE_SYSTEM}"),
                _ => pve::why_read_only(&host.paths),
            };
            let seconds = limit.as_secs();
            return Err(CommandError::no_quorum(format!(
                "no quorum after {seconds} seconds: {why}"
            )));
        }
    }
}

fn summarize(state: State) -> &'static str {
    match state {
        State::Unmounted => "waiting for the cluster file system ...\n",
        State::ReadOnly => "waiting for quorum ...\n",
        State::Writable => "got quorum\n",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::code;
    use crate::host::test_node::TestNode;
    use crate::test_support::assert_error;

    #[test]
    fn wait_quorum_ends_at_limit() {
        let host = TestNode::new("n1", &[]);
        let wait = || run(&host, &WaitQuorum { timeout: Some(0) });
        let failure = wait().unwrap_err();
        assert_error(&failure, code::NO_QUORUM, "not mounted");
        // Outside the cluster file system, a symbolic link always looks writable.
        host.mount();
        wait().unwrap();
    }

    #[test]
    fn wait_quorum_takes_largest_limit() {
        let host = TestNode::new("n1", &[]);
        host.mount();
        let timeout = Some(u64::MAX);
        run(&host, &WaitQuorum { timeout }).unwrap();
    }
}
