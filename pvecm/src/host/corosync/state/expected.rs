//! Preview of a change of the expected votes.

use corosync_client::status::Node;

use super::{State, display_name, flags};

/// The effects of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// The effects, one line each.
    pub effect: Vec<String>,
    /// The risks, one line each.
    pub risk: Vec<String>,
    /// Why Corosync would refuse; it is not asked in that case.
    pub refusal: Option<String>,
    /// Whether this node is quorate afterwards.
    pub quorate: bool,
}

/// Evaluates a change to `wanted` expected votes by the same rules as Corosync.
#[must_use]
pub(crate) fn preview(state: &State, nodes: &[Node], wanted: u32) -> Change {
    let now = &state.votes;
    let needed = if now.flags & flags::TWO_NODE != 0 {
        now.needed
    } else {
        wanted / 2 + 1
    };
    let total = now.total;
    let quorate = total >= needed && (!is_waiting(state) || total == wanted);
    let mut change = Change {
        effect: vec![
            format!("expected votes: {} now, {wanted} then", now.expected),
            format!(
                "required votes: {} now, {needed} then; {total} present",
                now.needed
            ),
        ],
        risk: Vec::new(),
        refusal: refusal(state, wanted, needed),
        quorate,
    };
    change.effect.push(match (state.quorate, quorate) {
        (false, true) => "this partition gets quorum: /etc/pve becomes writable".to_owned(),
        (true, true) => "this partition keeps quorum".to_owned(),
        (_, false) => "this partition will not be quorate".to_owned(),
    });
    change.effect.push(
        "it applies until the offline nodes return or Corosync restarts; the configuration is not \
         changed"
            .to_owned(),
    );
    let missing = || nodes.iter().filter(|node| !state.has_member(node.id));
    let running = missing().filter(|node| node.reachable == Some(true));
    let running: Vec<String> = running.map(display_name).collect();
    let missing: Vec<String> = missing().map(display_name).collect();
    if wanted < now.expected && !running.is_empty() {
        change
            .risk
            .push(format!("still running: {}", running.join(", ")));
    }
    if wanted < now.expected && !missing.is_empty() {
        change.risk.push(format!(
            "make sure that {} is powered off: if it still runs and has quorum in its partition, \
             the copies of /etc/pve diverge",
            missing.join(", ")
        ));
    }
    change
}

fn is_waiting(state: &State) -> bool {
    !state.quorate && state.votes.flags & flags::WAIT_FOR_ALL != 0
}

/// Corosync's rules.
fn refusal(state: &State, wanted: u32, needed: u32) -> Option<String> {
    let total = state.votes.total;
    if wanted < total {
        Some(format!(
            "{total} votes are present, and fewer cannot be expected: {total} is the minimum"
        ))
    } else if state.quorate && needed > total {
        let most = (2 * total).saturating_sub(1);
        Some(format!(
            "{needed} votes would be required and {total} are present, so this partition would lose \
             quorum: {most} is the maximum"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::corosync::state::tests::{nodes, state};
    use crate::test_support::AssertText as _;

    #[test]
    fn preview_shows_effect_and_risk() {
        let change = preview(&state(3, &[1], false), &nodes(3, &[2, 3]), 1);
        assert_eq!(change.refusal, None);
        assert!(change.quorate);
        assert_eq!(
            change.effect[..3],
            [
                "expected votes: 3 now, 1 then",
                "required votes: 2 now, 1 then; 1 present",
                "this partition gets quorum: /etc/pve becomes writable"
            ]
        );
        change.risk[0].assert_contains("n2 (node 2), n3 (node 3)");
    }

    #[test]
    fn preview_explains_refusals_of_corosync() {
        let all = state(3, &[1, 2, 3], true);
        let refused = |wanted| preview(&all, &nodes(3, &[]), wanted).refusal;
        assert!(refused(1).unwrap().ends_with("3 is the minimum"));
        assert!(refused(2).unwrap().ends_with("3 is the minimum"));
        assert_eq!(refused(3), None);
        assert_eq!(refused(5), None);
        assert!(refused(6).unwrap().ends_with("5 is the maximum"));
        // A partition without quorum has none to lose.
        let alone = preview(&state(3, &[1], false), &nodes(3, &[2, 3]), 9);
        assert_eq!(alone.refusal, None);
    }

    #[test]
    fn preview_sees_no_risk_with_all_online() {
        let change = preview(&state(3, &[1, 2, 3], true), &nodes(3, &[]), 4);
        assert!(change.risk.is_empty(), "{change:?}");
        assert_eq!(change.effect[2], "this partition keeps quorum");
    }
}
