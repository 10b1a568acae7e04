//! Compares the configuration with which Corosync runs to the file, and to that of the other members.

use std::collections::BTreeSet;

use super::facts::{Facts, Messaging};
use super::files::{CONFIGURATION, EDIT, LOCAL, SHARED};
use super::{Check, Finding};
use crate::cluster::conf::ClusterConf;
use crate::host::corosync::addresses::{End, ends};
use crate::host::corosync::state::display_name;

/// Number of differences that a finding spells out.
const SHOWN_MAX: usize = 3;

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let Ok(messaging) = &facts.messaging else {
        return Vec::new();
    };
    // The advice for another version is a restart, which other settings would make harmful.
    let own = settings(facts, messaging).or_else(|| version(facts, messaging));
    own.into_iter().collect()
}

/// Checks the settings that a reload does not change, and without which nodes do not find each other. An edit
/// may keep the version.
fn settings(facts: &Facts, Messaging { status, .. }: &Messaging) -> Option<Finding> {
    // On a node that is catching up, the file is the outdated one.
    let conf = facts
        .conf()
        .filter(|conf| Some(conf.version()) >= status.config_version)?;
    let mut found = Vec::new();
    let transport = conf.setting("totem", "transport").unwrap_or("knet");
    if transport != status.transport {
        found.push(format!(
            "the transport {} (configured: {transport})",
            status.transport
        ));
    }
    let described = |End {
                         node,
                         link,
                         configured,
                         instead,
                         ..
                     }| {
        Some(format!(
            "{} for {node} on link {link} (configured: {configured})",
            instead?
        ))
    };
    let ends = ends(&conf, &facts.resolved, status.node, &status.nodes);
    let moved = ends.iter().filter(|end| end.instead.is_some());
    let moved = BTreeSet::from_iter(moved.map(|end| end.node.clone()));
    let restart = match moved.first() {
        Some(node) if moved.len() == 1 && found.is_empty() => format!(
            "give {node} the new address and restart Corosync there, and then on the nodes that do not run \
             corosync-lite"
        ),
        _ => "stop HA and restart Corosync on all nodes at once".to_owned(),
    };
    found.extend(ends.into_iter().filter_map(described));
    if found.len() > SHOWN_MAX {
        let more = found.split_off(SHOWN_MAX).len();
        found.push(format!("and {more} more that 'pvecm link list' shows"));
    }
    let what = format!(
        "Corosync runs with {}: a node that restarts may be isolated",
        found.join(", ")
    );
    let remedy = format!(
        "restart no node, and restore what runs: {EDIT}; or, if the file is right, {restart}"
    );
    (!found.is_empty()).then(|| Check::new(CONFIGURATION, SHARED).fail(what, remedy))
}

fn version(facts: &Facts, messaging: &Messaging) -> Option<Finding> {
    let in_force = messaging.status.config_version?;
    let on_disk = ClusterConf::parse(facts.local_conf.found()?)
        .ok()?
        .version();
    let what = format!("version {on_disk} is on disk, corosync runs {in_force}");
    let remedy = format!(
        "{}, and see 'journalctl -u corosync -u corosync-lite'; else restart corosync",
        facts.reload()
    );
    (in_force != on_disk).then(|| Check::new(CONFIGURATION, LOCAL).fail(what, remedy))
}

/// Checks that all members run the same version.
pub(super) fn of_members(facts: &Facts) -> Vec<Finding> {
    let Ok(messaging) = &facts.messaging else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    let own = messaging.status.config_version;
    for (id, peer) in &messaging.peers {
        let name = messaging.status.nodes.iter().find(|node| node.id == *id);
        let name = name.map_or_else(|| format!("node {id}"), display_name);
        // For an offline node, this is its last known state.
        let is_here = messaging.status.ring.members.contains(id);
        if let (Some(own), Some(its)) = (own, peer.config_version)
            && own != its
            && is_here
        {
            let what = format!("runs version {its} of corosync.conf, this node version {own}");
            let remedy = format!(
                "{} has all nodes read their files again; else restart corosync on the node with the older one",
                facts.reload()
            );
            findings.push(Check::new("members", &name).fail(what, remedy));
        }
    }
    findings
}
