//! `expected`: sets the expected votes until the offline nodes are back.

use std::time::Duration;

use pmxcfs_client::mount::State as Mount;

use super::conf;
use crate::change::need_root;
use crate::cli::Expected;
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::running;
use crate::host::corosync::state::{self, State, expected};
use crate::host::pve;
use crate::host::terminal::output::{show, waiting};
use crate::host::{Host, daemon_report, wait};

/// How long the daemons may take to agree on a new value.
const AGREEMENT: Duration = Duration::from_secs(15);
/// How long the cluster file system may take to notice quorum.
const LEARNING: Duration = Duration::from_secs(45);
/// How long the list of guests may take to read.
const READING: Duration = Duration::from_secs(2);

/// What a split-brain does to guests, unless the cluster is known to have none.
pub(super) fn risk_to_guests(host: &Host) -> Option<String> {
    const RISK: &str = "in a split-brain, guests can run twice and destroy their disks";
    let paths = host.paths.clone();
    let guests = wait::with_timeout(READING, move || pve::guests(&paths).ok()).flatten();
    let may_have_guests = guests.is_none_or(|guests| !guests.is_empty());
    may_have_guests.then(|| RISK.to_owned())
}

/// Refuses to change the votes of a node that has quorum and waits for others. That would not make it writable.
pub(super) fn refuse_if_waiting(host: &Host) -> CommandResult {
    daemon_report::wait(&host.paths).map_or(Ok(()), |why| {
        Err(CommandError::refused(format!(
            "no votes are missing, and nothing was changed: {why}"
        )))
    })
}

/// Sets the expected votes and waits until they are active.
///
/// # Errors
/// If Corosync refuses, or the value has no effect.
pub(crate) fn run(host: &Host, args: &Expected) -> CommandResult {
    need_root()?;
    pve::need_mount(&host.paths)?;
    let found = conf::read(&host.paths)?;
    if !found.is_mounted() {
        return Err(CommandError::failed(format!(
            "'{}' does not answer: see 'journalctl -u pve-cluster'",
            host.paths.at("etc/pve").display()
        )));
    }
    let wanted = args.expected;
    let asked = state::query();
    // Alone, it would form a second cluster with the same name and keys. A node that was only
    // renamed is still a member.
    let id = asked.as_ref().ok().map(|(state, _)| state.node);
    let configured = found.conf.nodes();
    let is_known = id.is_some() && configured.iter().any(|node| node.id == id);
    let reason = conf::advice_if_unlisted(&found.conf, &host.name, id);
    if let Some(reason) = reason.filter(|_| !is_known) {
        return Err(CommandError::refused(format!(
            "{reason}; nothing was changed"
        )));
    }
    let (before, mut nodes) = asked?;
    running::mark_running(&before, &mut nodes);
    let mut change = expected::preview(&before, &nodes, wanted);
    if change.quorate {
        refuse_if_waiting(host)?;
    }
    if !change.risk.is_empty() {
        change.risk.extend(risk_to_guests(host));
    }
    let lines = change.effect.iter().map(|line| format!("{line}\n"));
    let risks = change.risk.iter().map(|line| format!("RISK: {line}\n"));
    show(&lines.chain(risks).collect::<String>())?;
    if let Some(reason) = &change.refusal {
        return Err(refused("CS_ERR_INVALID_PARAM", reason));
    }
    if args.dry_run {
        return show("nothing was changed (--dry-run)\n");
    }
    let answer = state::force_expected(wanted)?;
    let in_force =
        answer.map_err(|code| refused(&code, "see 'journalctl -u corosync -u corosync-lite'"))?;
    let after = agreed(in_force, change.quorate)?;
    if device_votes(&after) < device_votes(&before) {
        show(
            "the vote of the QDevice is suspended, which ends its service here: when the other nodes are back \
             online, run 'systemctl start corosync-qdevice' on this one\n",
        )?;
    }
    if !after.quorate {
        return show(&format!("{}\n", state::summary::quorum(&after)));
    }
    await_writable(host)
}

fn await_writable(host: &Host) -> CommandResult {
    let outcome = || match pve::state(&host.paths) {
        Mount::Writable => Some(Ok(())),
        _ => daemon_report::wait(&host.paths).map(Err),
    };
    let _waiting = waiting("/etc/pve to become writable");
    let outcome = wait::until(LEARNING, outcome).ok_or_else(|| {
        CommandError::failed(format!(
            "Corosync is quorate, but '{}' is still read-only after {} s: see 'journalctl -u \
             pve-cluster'",
            host.paths.at("etc/pve").display(),
            LEARNING.as_secs()
        ))
    })?;
    outcome.map_err(|why| CommandError::failed(format!("Corosync is quorate, but {why}")))?;
    show("quorate: /etc/pve is writable\n")
}

fn device_votes(state: &State) -> u32 {
    state.own_info().map_or(0, |info| info.device_votes)
}

/// Waits until the new value is active, and with it the quorum that it should give.
fn agreed(wanted: u32, quorate: bool) -> CommandResult<State> {
    let mut last = None;
    let _waiting = waiting("Corosync to apply the expected votes");
    let settled = wait::until(AGREEMENT, || {
        let (state, _) = state::query().ok()?;
        let is_settled = state.votes.expected == wanted && state.quorate == quorate;
        last = Some(state.clone());
        is_settled.then_some(state)
    });
    // Options of the cluster may override the value.
    let in_force = settled.or_else(|| last.filter(|state| state.votes.expected == wanted));
    in_force.ok_or_else(|| {
        CommandError::failed(format!(
            "the daemons have not agreed on {wanted} expected votes after {} s: see 'pvecm status'",
            AGREEMENT.as_secs()
        ))
    })
}

fn refused(code: &str, reason: &str) -> CommandError {
    CommandError::refused(format!(
        "Unable to set expected votes: {code}: {reason}; nothing was changed"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn only_cluster_without_guests_hears_nothing_of_them() {
        let node = TestNode::mounted(&[]);
        let is_warned = |list: &str| {
            node.write("etc/pve/.vmlist", list);
            risk_to_guests(&node).is_some()
        };
        assert!(!is_warned("{\n\"version\": 1\n\n}\n"));
        let guest = r#"{"ids": {"100": {"node": "n2", "type": "qemu", "version": 1}}}"#;
        assert!(is_warned(guest));
        assert!(is_warned("damaged"));
    }
}
