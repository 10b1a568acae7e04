//! Checks of the configuration, keys, locks and leftover files.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use corosync_client::config;
use corosync_client::host::any_node;
use corosync_os::text::ShellCommand;
use pmxcfs_client::conf_check::advice_on_example;

use super::facts::{Facts, Interface, Mode, Text};
use super::{Check, Finding};
use crate::cluster::conf::{ClusterConf, NodeEntry, verify};
use crate::cluster::value::{NodeName, listed};
use crate::host::corosync::addresses::ends;

/// Age at which the cluster file system releases locks.
const LOCK_LIFETIME: Duration = Duration::from_secs(120);
/// Additional time, as a lock is only released on request.
const LOCK_SLACK: Duration = Duration::from_secs(60);
/// Valid key sizes in bytes.
const KEY_SIZES: std::ops::RangeInclusive<u64> = 128..=4096;

pub(super) const CONFIGURATION: &str = "configuration";
const AUTHKEY: &str = "/etc/corosync/authkey";
pub(super) const LOCAL: &str = "/etc/corosync/corosync.conf";
pub(super) const SHARED: &str = "/etc/pve/corosync.conf";
pub(super) const EDIT: &str =
    "edit a copy, raise config_version, and move it over '/etc/pve/corosync.conf'";

impl Text {
    /// The content, if it could be read.
    pub(super) fn found(&self) -> Option<&[u8]> {
        match self {
            Self::Found(text) => Some(text),
            Self::Absent | Self::Unreadable(_) => None,
        }
    }
}

impl Facts {
    /// The shared configuration, or else the local copy, unless that is Debian's example.
    #[must_use]
    pub(crate) fn conf(&self) -> Option<ClusterConf> {
        if self.has_only_example() {
            return None;
        }
        let shared = self.files.as_ref().and_then(|files| files.conf.found());
        let text = shared.or_else(|| self.local_conf.found())?;
        ClusterConf::parse(text).ok()
    }

    /// The command that makes the daemons on all nodes read `corosync.conf` again. With
    /// corosync-lite, Corosync's tools may be missing.
    pub(super) fn reload(&self) -> ShellCommand {
        let mut programs = self.programs.iter();
        let has_tools = programs.any(|it| it.name == "corosync" && it.version.is_some());
        ShellCommand::new(match has_tools {
            true => "corosync-cfgtool -R",
            false => "corosync-lite reload",
        })
    }

    /// Addresses of a name in the configuration.
    pub(super) fn resolve(&self, name: &str) -> Vec<IpAddr> {
        match name.parse() {
            Ok(address) => vec![address],
            Err(_) => self.resolved.get(name).cloned().unwrap_or_default(),
        }
    }
}

/// Checks the configuration, its copies, and this node's entry.
pub(super) fn configuration(facts: &Facts) -> Vec<Finding> {
    if facts.has_only_example() {
        return vec![Check::new(CONFIGURATION, LOCAL).fail(
            "it is the example of Debian's package corosync, and describes no cluster",
            advice_on_example(LOCAL),
        )];
    }
    let mut findings = copies(facts);
    if let Some(conf) = facts.conf() {
        findings.extend(content(facts, &conf));
    }
    findings
}

fn parsed(check: Check<'_>, text: &Text) -> Result<Option<(ClusterConf, Vec<u8>)>, Finding> {
    match text {
        Text::Absent => Ok(None),
        Text::Unreadable(why) => Err(check.unknown(why.clone())),
        Text::Found(text) => match ClusterConf::parse(text) {
            Ok(conf) => Ok(Some((conf, text.clone()))),
            Err(error) => {
                let remedy = format!(
                    "correct it in a copy and move that over '{SHARED}'; if corosync does not run: in \
                     '{LOCAL}' of all nodes"
                );
                Err(check.fail(error.to_string(), remedy))
            }
        },
    }
}

/// Advice if Corosync has a configuration but the cluster file system does not.
fn left_or_lost(facts: &Facts, local: &ClusterConf) -> String {
    let is_standalone = facts.members().is_some_and(|it| it.cluster.is_none());
    // The other nodes would refuse the database of a standalone node.
    let back = match is_standalone && local.nodes().len() > 1 {
        true => {
            "fetch the files from the other nodes with 'systemctl stop pve-cluster', 'mv \
             /var/lib/pve-cluster/config.db* /root/', then 'systemctl start pve-cluster'"
        }
        false => {
            "'cp /etc/corosync/corosync.conf /etc/pve/corosync.conf', then 'systemctl restart pve-cluster'"
        }
    };
    format!(
        "if this node has left the cluster: 'systemctl stop corosync', then 'rm \
         /etc/corosync/corosync.conf /etc/corosync/authkey'; if not: {back}"
    )
}

/// Checks that the configurations of the cluster file system and of Corosync are the same.
fn copies(facts: &Facts) -> Vec<Finding> {
    const STANDALONE: &str = "not found: this node is not in a cluster";
    let [own, cluster] = [LOCAL, SHARED].map(|path| Check::new(CONFIGURATION, path));
    let local = parsed(own, &facts.local_conf);
    let Some(files) = &facts.files else {
        return vec![match local {
            Ok(None) => own.unknown("not found; not compared, /etc/pve is not mounted"),
            Ok(Some((conf, _))) => own.unknown(format!(
                "version {}; not compared, /etc/pve is not mounted",
                conf.version()
            )),
            Err(finding) => finding,
        }];
    };
    let (shared, local) = match (parsed(cluster, &files.conf), local) {
        (Ok(shared), Ok(local)) => (shared, local),
        (shared, local) => return [shared.err(), local.err()].into_iter().flatten().collect(),
    };
    vec![match (shared, local) {
        (None, None) => cluster.ok(STANDALONE),
        (Some(_), None) => own.fail(
            "not found, though the cluster has one",
            "'systemctl restart pve-cluster' makes it, then 'systemctl start corosync'",
        ),
        (None, Some((local, _))) => cluster.fail(
            format!("not found, though this node has '{LOCAL}'"),
            left_or_lost(facts, &local),
        ),
        (Some((shared, of_shared)), Some((local, of_local))) => {
            let (ours, theirs) = (local.version(), shared.version());
            match ours.cmp(&theirs) {
                Ordering::Greater => own.fail(
                    format!(
                        "version {ours} is newer than the cluster's, {theirs}: it was edited here"
                    ),
                    format!("edit '{SHARED}' alone: raise its config_version above {ours}"),
                ),
                Ordering::Less => own.fail(
                    format!("version {ours} is older than the cluster's, {theirs}"),
                    "'systemctl restart pve-cluster' copies it; else see 'journalctl -u \
                     pve-cluster'",
                ),
                Ordering::Equal if of_shared != of_local => own.fail(
                    format!("its text is not that of '{SHARED}', though both are version {ours}"),
                    format!("raise config_version in '{SHARED}': the copy is replaced"),
                ),
                Ordering::Equal => own.ok(format!("version {ours}, the same as the cluster's")),
            }
        }
    }]
}

/// Checks for settings that permit quorum without a majority.
fn majority(conf: &ClusterConf, check: Check<'_>) -> Vec<Finding> {
    let without = |key: &str| {
        format!(
            "take '{key}' out of the section quorum of a copy of '{SHARED}', raise config_version, and move it \
             over that"
        )
    };
    let mut findings = Vec::new();
    let nodes = conf.nodes();
    if conf.is_two_node() && nodes.len() > 2 {
        let what = format!(
            "'two_node: 1' with {} nodes: one or two nodes are quorate without the others, so all \
             partitions of a split cluster can be writable at once",
            nodes.len()
        );
        findings.push(check.fail(what, without("two_node")));
    } else if conf.is_two_node() && nodes.len() < 2 {
        let what = "'two_node: 1' with one node: the setting is for two nodes, so this node waits \
                    for a second one";
        let remedy = format!(
            "join a second node with 'pvecm add', or {}",
            without("two_node")
        );
        findings.push(check.warn(what, remedy));
    }
    let written = conf.setting("quorum", "expected_votes");
    let written = written.and_then(|text| text.parse::<u64>().ok());
    let sum = NodeEntry::votes_of(&nodes);
    match written.filter(|written| *written != 0 && !nodes.is_empty()) {
        Some(written) if written < sum => {
            let what = format!(
                "'expected_votes: {written}', but the nodes have {sum} votes: less than a majority of \
                 them is quorate, in more than one partition of a split cluster at once"
            );
            let remedy = without("expected_votes") + ": the votes of the nodes are counted then";
            findings.push(check.fail(what, remedy));
        }
        // A QDevice adds its own votes.
        Some(written) if written > sum && !conf.has_device() => {
            let what = format!(
                "'expected_votes: {written}', but the nodes have {sum} votes: more than a majority of \
                 them must be online"
            );
            let remedy = without("expected_votes") + ": the votes of the nodes are counted then";
            findings.push(check.warn(what, remedy));
        }
        _ => {}
    }
    findings
}

/// Checks the content of the configuration.
fn content(facts: &Facts, conf: &ClusterConf) -> Vec<Finding> {
    let subject = if facts.files.is_some() { SHARED } else { LOCAL };
    let check = Check::new(CONFIGURATION, subject);
    let addresses = |name: &&str| ((*name).to_owned(), facts.resolve(name));
    let faults = verify(conf, |names| names.iter().map(addresses).collect());
    let mut findings = Vec::new();
    for error in faults.errors {
        findings.push(check.fail(error, EDIT));
    }
    let text = conf.text();
    if let Err(error) = config::check_shared(&text, &any_node(&text)) {
        let advice = error.advice().map(|advice| format!("{advice}: {EDIT}"));
        let remedy = advice.unwrap_or_else(|| EDIT.to_owned());
        findings.push(check.fail(error.to_string(), remedy));
    }
    for warning in faults.warnings {
        let warning = warning.trim_start_matches("warning: ");
        findings.push(check.warn(warning, EDIT));
    }
    findings.extend(majority(conf, check));
    match conf.node(&facts.node) {
        None => findings.push(unknown(facts, conf, check)),
        Some(own) => {
            for (link, text) in &own.addresses {
                let found = conf.ip_version().choose(&facts.resolve(text));
                if found.is_some_and(|at| facts.has_address(at))
                    || runs_on_other_address(facts, conf, *link)
                {
                    continue;
                }
                if found.is_none() && text.parse::<IpAddr>().is_err() {
                    let what =
                        format!("cannot resolve '{text}', this node's address on link {link}");
                    findings.push(check.fail(what, "add it to /etc/hosts on all nodes"));
                    continue;
                }
                let what = format!(
                    "this node's address {text} on link {link} is on none of its interfaces"
                );
                let remedy = set_address(facts, conf, *link, found);
                findings.push(check.fail(what, remedy));
            }
        }
    }
    findings
}

/// Whether a link still works, with another address than the configured one. That has its own finding.
fn runs_on_other_address(facts: &Facts, conf: &ClusterConf, link: u8) -> bool {
    let running = facts.messaging.iter().map(|it| &it.status);
    running
        .flat_map(|it| ends(conf, &facts.resolved, it.node, &it.nodes))
        .filter(|end| end.node == facts.node && end.link == link)
        .any(|end| end.instead.is_some_and(|at| facts.has_address(at)))
}

/// The finding if this node is not in the configuration: it was removed or renamed.
fn unknown(facts: &Facts, conf: &ClusterConf, check: Check<'_>) -> Finding {
    let own = &facts.node;
    let Some(old) = former(facts, conf) else {
        let what = format!("there is no node '{own}' in it");
        let remedy = "if this node was removed, 'pvecm leave' here separates it";
        return check.fail(what, remedy);
    };
    let what = format!("there is no node '{own}' in it: this machine is '{old}' there");
    check.fail(what, rename(&old, own))
}

/// How to make the cluster's files and this machine agree on its name.
fn rename(old: &str, own: &str) -> String {
    if old.parse::<NodeName>().is_err() {
        // The entry has no name, so the node is known by its address.
        return format!(
            "add 'name: {own}' to the entry of this node in a copy of '{SHARED}', raise config_version, and move \
             it over that"
        );
    }
    format!(
        "{} gives this node the new name in the cluster's files, too",
        ShellCommand::new("pvecm node rename").arg(old).arg(own)
    )
}

/// The configured name of this machine, found by its node ID or its addresses.
fn former(facts: &Facts, conf: &ClusterConf) -> Option<String> {
    let id = facts.messaging.as_ref().map(|it| it.status.node);
    let is_here = |text: &String| {
        let at = conf.ip_version().choose(&facts.resolve(text));
        at.is_some_and(|at| !at.is_loopback() && facts.has_address(at))
    };
    let is_it = |node: &NodeEntry| match id {
        Ok(id) => node.id == Some(id),
        Err(_) => node.addresses.values().any(is_here),
    };
    conf.nodes().into_iter().find(is_it).map(|node| node.name)
}

/// Advice for a link whose address, `lost`, this node does not have.
fn set_address(facts: &Facts, conf: &ClusterConf, link: u8, lost: Option<IpAddr>) -> String {
    let nodes = conf.nodes();
    let is_used = |at: &IpAddr| {
        let mut used = nodes.iter().flat_map(|node| node.addresses.values());
        used.any(|text| facts.resolve(text).contains(at))
    };
    let is_near = |it: &&Interface| {
        let network = it.network.zip(lost);
        network.is_some_and(|(network, lost)| network.contains(&lost))
    };
    let free = facts.interfaces.iter().filter(|it| !is_used(&it.address));
    let mut near = free.filter(is_near);
    let command = ShellCommand::new("pvecm link set-address")
        .arg(link.to_string())
        .arg(&facts.node);
    let command = match (near.next(), near.next()) {
        (Some(it), None) => command.arg(it.address.to_string()),
        _ => command.words("ADDRESS"),
    };
    format!(
        "bring up its interface; if this node has another address now, {command} on a member; if \
         this node is isolated, then copy '{SHARED}' of the member to '{LOCAL}' here, and \
         'systemctl restart corosync'"
    )
}

/// Reports a key with which Corosync would not start.
pub(super) fn unusable_key(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("key", AUTHKEY);
    let Some(conf) = facts.conf() else {
        return Vec::new();
    };
    let is_set = |key| conf.setting("totem", key).is_some_and(|it| it != "none");
    let is_needed = conf.setting("totem", "secauth") == Some("on")
        || is_set("crypto_cipher")
        || is_set("crypto_hash");
    let file = conf.setting("totem", "keyfile");
    if conf.setting("totem", "key").is_some() || file.is_some_and(|file| file != AUTHKEY) {
        return vec![check.unknown("not checked: corosync.conf names another key")];
    }
    let copy = "copy it from another node, then 'chmod 0400 /etc/corosync/authkey' and 'systemctl restart \
                corosync'";
    match facts.authkey {
        None if is_needed => vec![check.fail("not found", copy)],
        Some(key) if !KEY_SIZES.contains(&key.size) => {
            let what = format!("{} bytes are not a valid key", key.size);
            vec![check.fail(what, copy)]
        }
        _ => Vec::new(),
    }
}

/// Checks the cluster's key.
pub(super) fn authkey(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("key", AUTHKEY);
    let unusable = unusable_key(facts);
    match facts
        .authkey
        .filter(|_| unusable.is_empty() && facts.conf().is_some())
    {
        None => unusable,
        Some(key) if key.mode & 0o077 != 0 || key.uid != 0 => {
            let what = format!(
                "owner {} and mode {:04o}: anyone who can read it can join the cluster",
                key.uid, key.mode
            );
            vec![check.fail(
                what,
                "'chown root:root /etc/corosync/authkey; chmod 0400 /etc/corosync/authkey'",
            )]
        }
        Some(key) if key.mode & 0o200 != 0 => {
            let what = format!("mode {:04o}, no program has to write it", key.mode);
            vec![check.warn(what, "'chmod 0400 /etc/corosync/authkey'")]
        }
        Some(key) => vec![check.ok(format!("mode {:04o}", key.mode))],
    }
}

/// Proxmox VE's own join leaves the key readable for all. That is worth changing, but no fault of this node.
pub(super) fn excuse_key_of_proxmox_ve(facts: &Facts, findings: &mut [Finding]) {
    let is_usual = |key: &Mode| key.mode == 0o644 && key.uid == 0 && KEY_SIZES.contains(&key.size);
    if !facts.authkey.as_ref().is_some_and(is_usual) {
        return;
    }
    for finding in findings.iter_mut().filter(|it| it.subject == AUTHKEY) {
        *finding = Check::new("key", AUTHKEY).warn(
            "mode 0644, as a join with Proxmox VE's tools leaves it: all local users can read it",
            "'chmod 0400 /etc/corosync/authkey'",
        );
    }
}

/// Checks for directories of unknown nodes.
pub(super) fn directories(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "directories";
    let Some(files) = &facts.files else {
        return Vec::new();
    };
    if let (Text::Absent, Text::Absent) = (&files.conf, &facts.local_conf) {
        return Vec::from_iter(former_directory(facts, &files.directories));
    }
    let Some(conf) = facts.conf() else {
        return Vec::new();
    };
    let ghosts = files
        .directories
        .iter()
        .filter(|(name, _)| conf.node(name).is_none());
    let mut findings = Vec::new();
    for (name, guests) in ghosts {
        let subject = format!("/etc/pve/nodes/{name}");
        let what = format!("there is no node '{name}' in the cluster");
        findings.push(if *name == facts.node {
            // If the node was removed, or will get its old name back, it keeps its files.
            let remedy = "keep it: it is this node's own; see the finding about its configuration";
            Check::new(CHECK, &subject).fail(what, remedy)
        } else if guests.is_empty() {
            Check::new(CHECK, &subject).warn(what, removal(name, &subject))
        } else {
            let what = format!("{what}, but guests are in it: {}", listed(guests));
            let remedy = format!(
                "move their files from {} to the same place below the node that has their disks",
                ShellCommand::new("find")
                    .arg(&subject)
                    .words("-name '*.conf'")
            );
            Check::new(CHECK, &subject).fail(what, remedy)
        });
    }
    if findings.is_empty() {
        findings.push(Check::new(CHECK, "/etc/pve/nodes").ok("all belong to nodes of the cluster"));
    }
    findings
}

/// How to remove a directory without guests.
fn removal(name: &str, subject: &str) -> String {
    match name.parse::<NodeName>() {
        Ok(_) => format!(
            "{} removes it and keeps a copy",
            ShellCommand::new("pvecm delnode")
                .arg(name)
                .words("--purge")
        ),
        // Not a valid node name, so it was created by hand.
        Err(_) => format!(
            "{}, if nothing in it is needed any more",
            ShellCommand::new("rm -r").arg(subject)
        ),
    }
}

/// On a standalone node, guests under another name belong to this machine: it had that name when
/// the database was written.
fn former_directory(facts: &Facts, directories: &BTreeMap<String, Vec<u32>>) -> Option<Finding> {
    let mut others = directories
        .iter()
        .filter(|(name, guests)| **name != facts.node && !guests.is_empty())
        .filter(|(name, _)| name.parse::<NodeName>().is_ok());
    let (name, guests) = others.next()?;
    let what = format!(
        "guests are in it that this machine, '{}', does not have: {}",
        facts.node,
        listed(guests)
    );
    let remedy = rename(name, &facts.node);
    let subject = format!("/etc/pve/nodes/{name}");
    Some(Check::new("directories", &subject).fail(what, remedy))
}

/// Checks for expired locks.
pub(super) fn locks(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "locks";
    let Some(files) = &facts.files else {
        return Vec::new();
    };
    let is_old = |age: Duration| age > LOCK_LIFETIME + LOCK_SLACK;
    // An expired lock of HA is how its manager knows that a node is fenced; it stays until the node is back.
    let is_of_ha = |name: &str| name == "ha_manager_lock" || name.starts_with("ha_agent_");
    let old = files.locks.iter();
    let old = old.filter(|lock| is_old(lock.age) && !is_of_ha(&lock.name));
    let mut findings: Vec<Finding> = old
        .map(|lock| {
            let subject = format!("/etc/pve/priv/lock/{}", lock.name);
            let what = format!("taken {} s ago, and not refreshed", lock.age.as_secs());
            let remedy = format!(
                "the next process that asks for the lock gets it; or {}",
                ShellCommand::new("rmdir").arg(&subject)
            );
            Check::new(CHECK, &subject).warn(what, remedy)
        })
        .collect();
    if findings.is_empty() {
        let what = match files.locks.len() {
            0 => "no lock is held".to_owned(),
            count => format!("{count} held, none stale"),
        };
        findings.push(Check::new(CHECK, "/etc/pve/priv/lock").ok(what));
    }
    findings
}
