//! `quorum --force-local`: makes this partition quorate without the others.
//!
//! A shortcut for `expected` with the votes that are present. It asks the one question that
//! matters, whether the other nodes are powered off, and refuses if they are known to run.

use corosync_client::status::Node;

use super::{conf, expected};
use crate::change::need_root;
use crate::cli::{Expected, Quorum};
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::running;
use crate::host::corosync::state::{self, State, summary};
use crate::host::terminal::output::show;
use crate::host::terminal::question::confirm;
use crate::host::{Host, pve};

/// Makes this partition quorate.
///
/// # Errors
/// If the cluster is quorate, an offline node is known to run, the user declines, or Corosync
/// refuses.
pub(crate) fn run(host: &Host, args: &Quorum) -> CommandResult {
    need_root()?;
    pve::need_mount(&host.paths)?;
    conf::read(&host.paths)?;
    expected::refuse_if_waiting(host)?;
    let (state, mut nodes) = state::query()?;
    running::mark_running(&state, &mut nodes);
    let decision = decide(&state, &nodes, expected::risk_to_guests(host))?;
    for line in &decision.lines {
        show(&format!("{line}\n"))?;
    }
    if !args.yes && !args.dry_run {
        confirm(
            &decision.question,
            "use --yes if the offline nodes are powered off",
        )?;
    }
    let expected = Expected {
        expected: decision.expected,
        dry_run: args.dry_run,
    };
    expected::run(host, &expected)
}

#[derive(Debug)]
struct Decision {
    expected: u32,
    lines: Vec<String>,
    question: String,
}

fn decide(state: &State, nodes: &[Node], other_risk: Option<String>) -> CommandResult<Decision> {
    if state.quorate {
        return Err(CommandError::refused(format!(
            "there is nothing to force: {}",
            summary::quorum(state)
        )));
    }
    let missing: Vec<&Node> = nodes
        .iter()
        .filter(|node| !state.has_member(node.id))
        .collect();
    let names = |nodes: &[&Node]| {
        let names: Vec<String> = nodes.iter().map(|node| state::display_name(node)).collect();
        names.join(", ")
    };
    if missing.is_empty() && state.votes.total < state.votes.needed {
        return Ok(Decision {
            expected: state.votes.total.max(1),
            lines: vec![summary::quorum(state)],
            question: "All nodes are online. Go on without the other votes".to_owned(),
        });
    }
    if missing.is_empty() {
        return Err(CommandError::refused(
            "no node is missing: see 'pvecm status' and 'journalctl -u corosync -u corosync-lite' for why there is no quorum",
        ));
    }
    let is_alive = |node: &&Node| node.reachable == Some(true);
    let alive: Vec<&Node> = missing.iter().copied().filter(is_alive).collect();
    if !alive.is_empty() {
        return Err(CommandError::refused(format!(
            "still reachable: {}; fix Corosync there ('journalctl -u corosync -u corosync-lite'), or power them off \
             first. Links to a node that was just powered off stay up for a moment: in that case, \
             try again in some seconds",
            names(&alive)
        )));
    }
    let missing = names(&missing);
    let risk = "Split-brain risk: if one of them is still running, behind a broken network, both \
                partitions are quorate, and the copies of /etc/pve diverge.";
    let mut lines = vec![
        summary::quorum(state),
        format!("missing: {missing}"),
        risk.to_owned(),
    ];
    lines.extend(other_risk.map(|risk| format!("RISK: {risk}")));
    Ok(Decision {
        expected: state.votes.total.max(1),
        lines,
        question: format!("Are these nodes powered off: {missing}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::code;
    use crate::host::corosync::state::tests::state;
    use crate::test_support::assert_error;

    fn node(id: u32, reachable: Option<bool>) -> Node {
        Node {
            id,
            name: Some(format!("n{id}")),
            reachable,
            ..Node::default()
        }
    }

    #[test]
    fn force_local_needs_silent_partners() {
        let nodes = |reachable| [node(1, None), node(2, reachable), node(3, Some(false))];
        let alone = state(3, &[1], false);
        let decision = decide(&alone, &nodes(Some(false)), Some("more".to_owned())).unwrap();
        assert_eq!(decision.lines.last().unwrap(), "RISK: more");
        assert_eq!(decision.expected, 1);
        let question = "Are these nodes powered off: n2 (node 2), n3 (node 3)";
        assert_eq!(decision.question, question);
        let refused = |state: &State, reachable, text| {
            let failure = decide(state, &nodes(reachable), None).unwrap_err();
            assert_error(&failure, code::REFUSED, text);
        };
        refused(&state(3, &[1, 2], true), None, "nothing to force");
        refused(&state(3, &[1, 2, 3], false), None, "no node is missing");
        refused(&alone, Some(true), "still reachable: n2 (node 2);");
        refused(&alone, Some(true), "try again in some seconds");
    }
}
