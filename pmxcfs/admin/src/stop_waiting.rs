//! `stop-waiting`: lets this node continue without the changes that it may have missed.

use std::{io::Write, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail};
use nix::unistd::geteuid;
use pmxcfs_client::{
    clock,
    mount::Mount,
    stop_waiting::{self, Answer},
};

/// Pause between two requests.
const PACE: Duration = Duration::from_millis(100);
/// A daemon that has just started has not heard of its quorum yet.
const QUORUM_LIMIT: Duration = Duration::from_secs(3);
/// Time limit for a node with quorum to become writable.
const LIMIT: Duration = Duration::from_secs(60);

const NO_QUORUM: &str = "this node has no quorum, and this command gives it none; 'pvecm status' \
    shows which votes are missing";

/// Asks until the node is writable: its wait begins only some seconds after it has got quorum.
///
/// # Errors
/// If the node has no quorum or no daemon, or is read-only for another reason.
pub fn run(mountpoint: &Path, runtime_dir: &Path, out: &mut dyn Write) -> Result<()> {
    if !geteuid().is_root() {
        bail!("only root can end the wait: use sudo");
    }
    let (begun, mut ended) = (clock::monotonic(), None);
    loop {
        let answer = stop_waiting::ask(runtime_dir)
            .context("the daemon does not answer; see 'journalctl -u pve-cluster'")?;
        let waited = clock::monotonic() - begun;
        match answer {
            Some(Answer::Writable) => break,
            Some(Answer::Ended(nodes)) => ended = Some(nodes.join(", ")),
            Some(Answer::ReadOnly(why)) => {
                bail!("this node waits for no other, but is read-only: {why}")
            }
            Some(Answer::NoQuorum) if waited >= QUORUM_LIMIT => bail!(NO_QUORUM),
            Some(Answer::NoQuorum | Answer::Undecided) => {}
            None => {
                // Standalone, in local mode, or with a daemon that never waits.
                Mount::open(mountpoint)?.check_writable()?;
                break;
            }
        }
        if waited >= LIMIT {
            bail!(
                "this node is still synchronizing after {} seconds; see 'pvecm status' and \
                 'journalctl -u pve-cluster'",
                LIMIT.as_secs()
            );
        }
        clock::pause(PACE);
    }
    let mount = mountpoint.display();
    Ok(match ended {
        Some(nodes) => writeln!(
            out,
            "'{mount}' is writable, without the changes that {nodes} may have; they are merged when \
             the nodes meet, and 'pmxcfs conflicts' then lists those that were not"
        ),
        None => writeln!(
            out,
            "'{mount}' is writable: this node waits for no other, and nothing was changed"
        ),
    }?)
}
