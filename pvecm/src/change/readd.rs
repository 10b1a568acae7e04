//! `readd`: a former member joins again, after a reinstallation under the same name or a removal
//! while it was offline.
//!
//! Remains of the old cluster are removed first, as by `leave`, but only after all checks of the
//! join. Then the node joins as by `add`, and takes over the node ID and votes of its old entry, if
//! the cluster still has it.

use clap::Args;
use std::cell::Cell;

use super::add::Add;
use super::leave::{Leave, Purpose};
use super::{add, leave};
use crate::change::join::faults::UNCHANGED;
use crate::change::need_root;
use crate::error::{CommandError, CommandResult};
use crate::host::{Host, pve};

/// `readd`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Readd {
    /// How to join.
    #[command(flatten)]
    pub add: Add,
    /// Skip the confirmation prompts, for leaving and for replacing files
    #[arg(long)]
    pub yes: bool,
}

/// Joins again.
///
/// # Errors
/// If this node is an active member of a cluster, a check fails, or a step fails.
pub(crate) fn run(host: &Host, args: &Readd) -> CommandResult {
    let joining = &Add {
        replace_files: args.add.replace_files || args.yes,
        ..args.add.clone()
    };
    need_root()?;
    // What a killed join has left looks like a membership.
    if !args.add.dry_run {
        drop(super::begin(host)?);
    }
    if !host.paths.has_cluster() {
        return add::again(host, joining);
    }
    refuse_member(host)?;
    let leaving = Leave {
        yes: args.yes,
        separate_storage: false,
        keep_shared_storage: false,
        dry_run: args.add.dry_run,
    };
    let has_left = Cell::new(false);
    let leave = || {
        // The old entry is reused, so no other node must remove it.
        leave::separated(host, &leaving, Purpose::Rejoin)?;
        has_left.set(!leaving.dry_run);
        Ok(())
    };
    add::after_leaving(host, joining, &leave).map_err(|failure| match has_left.get() {
        true => left_already(&failure),
        false => failure,
    })
}

/// The error of a join after the node has left its old cluster, which is not rolled back.
fn left_already(failure: &CommandError) -> CommandError {
    let text = failure.to_string().replace(UNCHANGED, "");
    CommandError::failed(format!(
        "{text}\nthis node has left its old cluster and has not joined again: fix the problem, \
         then run 'pvecm readd' again, which joins as 'pvecm add' does"
    ))
}

/// Rejects a node that is an active member of its cluster.
fn refuse_member(host: &Host) -> CommandResult {
    let members = pve::members(&host.paths).unwrap_or_default();
    let is_quorate = members.cluster.is_some_and(|cluster| cluster.quorate == 1);
    let own = host.name.as_str();
    let mut others = members.nodelist.iter().filter(|(name, _)| *name != own);
    if is_quorate && members.nodelist.contains_key(own) && others.any(|(_, node)| node.online == 1)
    {
        return Err(CommandError::refused(
            "this node is still an active member of its cluster, so it need not rejoin; to \
             separate it from that cluster, run 'pvecm leave'",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::change::join::faults::Faults;
    use crate::error::code;
    use crate::host::test_node::TestNode;
    use crate::test_support::{AssertText as _, assert_error};

    #[test]
    fn refusal_after_leaving_is_failure() {
        let mut found = Faults::default();
        found.fatal("no way");
        let refused = found.into_result(false, &|_| {}).unwrap_err();
        refused.text().assert_contains("Nothing was changed");
        let failure = left_already(&refused);
        assert_error(&failure, code::FAILED, "no way");
        failure.assert_contains("has left");
        failure.assert_lacks("Nothing was changed");
    }

    #[test]
    fn readd_refuses_active_member() {
        let host = TestNode::new("n2", &["etc/pve"]);
        assert!(!host.paths.has_cluster());
        host.write("etc/pve/corosync.conf", "");
        assert!(host.paths.has_cluster());
        let is_refused = |quorate: u8, own: &str, other: u8| {
            let text = format!(
                r#"{{"nodename":"n2","version":1,"cluster":{{"name":"c","version":1,"nodes":2,"quorate":{quorate}}},
                "nodelist":{{"{own}":{{"id":2,"online":1}},"n1":{{"id":1,"online":{other}}}}}}}"#
            );
            host.write("etc/pve/.members", text);
            refuse_member(&host).is_err()
        };
        assert!(is_refused(1, "n2", 1));
        // Isolated, or removed by the others: nothing stops it from joining.
        assert!(!is_refused(0, "n2", 1));
        assert!(!is_refused(1, "n2", 0));
        assert!(!is_refused(1, "n3", 1));
    }
}
