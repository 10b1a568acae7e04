//! The conditions under which a part of a cluster is at rest. None of them changes a tree.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use corosync_client::client::quorum::{Partition, Quorum};
use corosync_client::client::votequorum::Votequorum;
use corosync_client::service::votequorum::flags;
use serde_json::Value;

use super::calls::is_writable;
use lab::Host;
use lab::compare::read_tree;
use lab::conflicts::STATE;
use lab::daemon::MOUNT_POINT;
use lab::files::unshared;

/// Time limit for an answer of a messaging daemon.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks that these hosts, and no others, are in one ring, and which of them have the vote of a QDevice. Returns
/// whether it has quorum.
pub(super) fn ring(hosts: &[&Host], has_device_vote: impl Fn(usize) -> bool) -> Result<bool> {
    let ids: Vec<_> = hosts.iter().map(|host| host.id()).collect();
    let mut first: Option<Partition> = None;
    for host in hosts {
        let (partition, own) = host.inside(|| {
            let partition = Quorum::connect(ANSWER_TIMEOUT)?.partition()?;
            let own = Votequorum::connect(ANSWER_TIMEOUT)?.info(0)?;
            partition.zip(own).context("no quorum provider")
        })?;
        let mut members: Vec<_> = partition.members.iter().map(|id| *id as usize).collect();
        members.sort_unstable();
        let name = host.name();
        ensure!(members == ids, "{name} is in a ring of {members:?}");
        let has = |flag| own.flags & flag != 0;
        let has_vote = has(flags::DEVICE_ALIVE) && has(flags::DEVICE_CAST_VOTE);
        ensure!(has_vote == has_device_vote(host.id()), "{name} has {own:?}");
        let first = first.get_or_insert_with(|| partition.clone());
        let state = |it: &Partition| (it.ring_seq, it.is_quorate);
        let is_agreed =
            state(first) == state(&partition) && has(flags::QUORATE) == first.is_quorate;
        ensure!(is_agreed, "{name} has {partition:?}");
    }
    Ok(first.is_some_and(|it| it.is_quorate))
}

/// Checks that the daemons on these hosts have synchronized with each other. Each comes with its log.
pub(super) fn daemons(hosts: &[(&Host, String)], is_quorate: bool) -> Result<()> {
    let ids: Vec<_> = hosts.iter().map(|(host, _)| host.id() as u64).collect();
    for (host, log) in hosts {
        let is_excused = match fs::read_to_string(host.path(STATE)) {
            Ok(report) => by_report(&report, host.id(), &ids, is_quorate),
            Err(_) => by_log(log, &ids).map(|()| false),
        };
        let name = host.name();
        if is_excused.with_context(|| format!("{name} is not in sync"))? {
            return Ok(());
        }
        let is_writable = unshared(|| is_writable(&host.path(MOUNT_POINT)))?;
        ensure!(is_writable == is_quorate, "{name} has the wrong write bits");
    }
    // Without quorum, a node cannot merge its changes.
    if !is_quorate || hosts.len() < 2 {
        return Ok(());
    }
    let mut first = None;
    for (host, _) in hosts {
        // The kernel keeps the C daemon's attributes for a second.
        let tree = unshared(|| read_tree(&host.path(MOUNT_POINT)))?.into_iter();
        let tree: BTreeMap<_, _> = tree.map(|(path, entry)| (path, entry.content)).collect();
        let first = first.get_or_insert_with(|| tree.clone());
        ensure!(*first == tree, "{} has another tree", host.name());
    }
    Ok(())
}

/// Returns whether the daemon names a reason for staying read-only.
fn by_report(text: &str, own: usize, ids: &[u64], is_quorate: bool) -> Result<bool> {
    let report: Value = serde_json::from_str(text)?;
    let mut awaited = report["waits_for"].as_array().into_iter().flatten();
    let is_here = |name: &Value| ids.iter().any(|id| *name == format!("n{id}"));
    ensure!(
        !awaited.any(is_here),
        "it waits for a daemon that is about to join"
    );
    if !(report["refused"].is_null() && report["read_only"].is_null()) {
        return Ok(true);
    }
    let nodes = report["nodes"].as_array().context("no nodes")?;
    let mounted = nodes.iter().filter(|node| node["mounted"] == true);
    let mounted: Vec<_> = mounted.filter_map(|node| node["id"].as_u64()).collect();
    let is_in_sync = |node: &Value| node["id"] == own && node["in_sync"] == true;
    let is_merged = !is_quorate || report["unmerged"] == 0;
    let is_at_rest = mounted == ids && nodes.iter().any(is_in_sync) && is_merged;
    ensure!(is_at_rest, "{}", text.trim());
    Ok(false)
}

/// The C daemon writes no report.
fn by_log(log: &str, ids: &[u64]) -> Result<()> {
    let last = log.rsplit_once("[dcdb] notice: members: ");
    let (_, since) = last.context("it has not joined")?;
    let listed = since.lines().next().unwrap_or_default().split(", ");
    let node = |member: &str| member.split_once('/')?.0.parse().ok();
    let mut members: Vec<u64> = listed.filter_map(node).collect();
    members.sort_unstable();
    ensure!(members == ids, "its members are {members:?}");
    let is_synced = ids.len() == 1 || since.contains("[dcdb] notice: all data is up to date");
    ensure!(is_synced, "it is still synchronizing");
    Ok(())
}
