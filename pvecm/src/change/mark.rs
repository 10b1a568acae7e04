//! `node mark` and `node unmark`: say which absence is expected.

use std::collections::BTreeSet;

use clap::Args;

use super::{need_root, show_plan};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::value::{NodeName, listed};
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::state::{self, Votes};
use crate::host::marks::{self, Mark};
use crate::host::terminal::output::{notice, progress};
use crate::host::{Host, clusterconf, pve};

#[derive(Args, Debug)]
pub(crate) struct Marked {
    /// Name of the node
    pub node: NodeName,
}

#[derive(Args, Debug)]
pub(crate) struct Marking {
    #[command(flatten)]
    pub marked: Marked,
    /// What is normal for it; replaces its earlier marks
    #[arg(required = true)]
    pub marks: Vec<Mark>,
}

/// Gives a node these marks and no others. That is one write, so it needs no lock and no rollback.
pub(crate) fn run(host: &Host, marked: &Marked, marks: &[Mark], dry_run: bool) -> CommandResult {
    need_root()?;
    pve::need_quorum(&host.paths)?;
    if !host.paths.cluster_conf().exists() {
        return Err(CommandError::refused(
            "this node is not in a cluster: create one with 'pvecm create', or join one with 'pvecm add'",
        ));
    }
    let (conf, name) = (clusterconf::read(host)?, marked.node.as_str());
    if conf.node(name).is_none() {
        return Err(CommandError::refused(format!(
            "there is no node '{name}' in the cluster; its nodes are {}",
            listed(conf.nodes().iter().map(|node| &node.name))
        )));
    }
    let wanted: BTreeSet<Mark> = marks.iter().copied().collect();
    let words = marks::words(&wanted).join(" and ");
    let path = marks::path(&host.paths, name);
    if dry_run {
        show_plan(&[match wanted.is_empty() {
            true => format!("remove '{}'", path.display()),
            false => format!("write {words} to '{}'", path.display()),
        }])?;
    } else {
        marks::write(&host.paths, name, &wanted)?;
        progress(&match wanted.is_empty() {
            true => format!("'{name}' has no marks"),
            false => format!("'{name}' is marked: {words}"),
        });
    }
    if wanted.contains(&Mark::Sleeps)
        && let Ok((state, _)) = state::query()
    {
        let sleeps =
            |other: &str| other == name || marks::read(&host.paths, other).contains(&Mark::Sleeps);
        notice(&at_night(&conf, state.votes, sleeps));
    }
    Ok(())
}

/// What is left of the quorum while all nodes that sleep are off.
fn at_night(conf: &ClusterConf, votes: Votes, sleeps: impl Fn(&str) -> bool) -> String {
    let mut sleepers = conf.nodes();
    sleepers.retain(|node| sleeps(&node.name));
    let names = listed(sleepers.iter().map(|node| &node.name));
    let left = u64::from(votes.expected).saturating_sub(NodeEntry::votes_of(&sleepers));
    match left.checked_sub(votes.needed.into()) {
        None => format!(
            "warning: without {names}, the cluster has no quorum and is read-only; the mark does not change \
             that: add a node, or the vote of a server with 'pvecm qdevice setup'"
        ),
        Some(spare) => format!("without {names}: {}", state::summary::to_spare(spare)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{AssertText as _, conf};

    #[test]
    fn all_sleepers_count_against_the_quorum() {
        let votes = Votes {
            expected: 5,
            needed: 3,
            ..Votes::default()
        };
        let without = |first| at_night(&conf(1..=5, ""), votes, |name| name >= first);
        without("n5").assert_is("without n5: 1 vote can be lost");
        without("n4").assert_is("without n4, n5: no vote to spare");
        without("n3").assert_starts_with("warning: without n3, n4, n5, the cluster has no quorum");
    }
}
