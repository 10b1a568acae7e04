//! The option `two_node: 1`, which keeps a cluster of two nodes quorate if one of them fails.
//!
//! Invariant: the option is only set on request, and removed by the change that adds a third node.
//! With it, two of three nodes could each be quorate alone.

use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::value::listed;
use crate::error::{CommandError, CommandResult};

/// Advice for a cluster of two nodes that does not survive the failure of one.
#[must_use]
pub(crate) fn hint(conf: &ClusterConf) -> Option<String> {
    let is_bare = conf.nodes().len() == 2 && !conf.is_two_node() && !conf.has_device();
    is_bare.then(|| {
        "the cluster has two nodes: if one fails, the other becomes read-only. Add a third node, \
         or the vote of a server with 'pvecm qdevice setup'."
            .to_owned()
    })
}

/// Removes the option from a new configuration with more than two nodes, and reports that. `before`
/// are the previous nodes, `present` those of them that are online.
///
/// # Errors
/// If the online nodes would lose quorum by that.
pub(crate) fn leave_out(
    conf: &mut ClusterConf,
    before: &[NodeEntry],
    present: &[NodeEntry],
) -> CommandResult<Option<String>> {
    if !conf.is_two_node() || conf.nodes().len() <= 2 {
        return Ok(None);
    }
    if NodeEntry::votes_of(present) <= NodeEntry::votes_of(before) / 2 {
        let missing = before.iter().filter(|node| !present.contains(node));
        return Err(CommandError::refused(format!(
            "'two_node: 1' must be removed with a third node, but then this partition loses quorum \
             while other nodes are offline ({}): start them first, or remove them with 'pvecm \
             delnode'",
            listed(missing.map(|node| &node.name))
        )));
    }
    conf.set_two_node(false);
    let text = "'two_node: 1' was removed from corosync.conf: it is for two nodes at most";
    Ok(Some(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::code;
    use crate::test_support::{AssertText as _, assert_error, conf};

    #[test]
    fn two_nodes_get_hint() {
        hint(&conf(1..=2, ""))
            .unwrap()
            .assert_contains("Add a third node");
        let device = "  device {\n    model: net\n  }\n";
        for (nodes, option) in [(1, ""), (2, "  two_node: 1\n"), (2, device), (3, "")] {
            assert_eq!(hint(&conf(1..=nodes, option)), None, "{nodes} {option}");
        }
    }

    #[test]
    fn two_node_option_ends_with_third_node() {
        let before = conf(1..=2, "").nodes();
        let mut with_three = conf(1..=3, "  two_node: 1\n");
        let alone = leave_out(&mut with_three, &before, &before[..1]).unwrap_err();
        assert_error(&alone, code::REFUSED, "(n2)");
        assert!(with_three.is_two_node());
        let said = leave_out(&mut with_three, &before, &before).unwrap();
        assert!(said.is_some());
        assert_eq!(with_three.text(), conf(1..=3, "").text());
        for mut other in [conf(1..=3, ""), conf(1..=2, "  two_node: 1\n")] {
            let same = other.clone();
            assert_eq!(leave_out(&mut other, &before, &before).unwrap(), None);
            assert_eq!(other, same);
        }
    }
}
