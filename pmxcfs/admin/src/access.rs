//! `pmxcfs access`: lists and changes the rules for groups and modes.

use std::{
    fs,
    io::{self, Write},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use corosync_os::text;
use pmxcfs_client::{
    access::{Rules, is_file_of_proxmox},
    address::group_id,
    clock, files,
    lock::ClusterLock,
    mount::{Mount, USUAL},
    report::{self, Node, Report},
    restore_rules,
};
use pmxcfs_core::{
    access_rules::{Edits, Rule, USUAL_GROUP, directory, edited, text_of},
    layout::{self, RULES},
    memdb::{LOCK_LIFETIME_SECS, Tree},
    merge::paths::CONF,
};

use super::{amend::access_warnings, offline, secrets::groups_for};
use crate::database::Database;

/// Keeps two commands from overwriting each other's rules.
const LOCK: &str = "pmxcfs-access";

/// Long enough for the lock of a killed command to expire.
const LOCK_TIMEOUT: Duration = Duration::from_secs(LOCK_LIFETIME_SECS + 10);

/// A daemon that has just joined looks like Proxmox VE's until it has announced itself.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// The rules of a mount.
///
/// # Errors
/// If the tree is not mounted, or their file cannot be read.
pub fn list(mountpoint: &Path) -> Result<Rules> {
    Mount::open(mountpoint)?;
    read(mountpoint)
}

/// Gives a directory its own group and mode. `is_forced`: even if a node would ignore the rule.
///
/// # Errors
/// If the rule is invalid or would not protect the directory, or the tree is not writable.
pub fn set(
    mountpoint: &Path,
    directory: &str,
    group: &str,
    mode: &str,
    is_forced: bool,
) -> Result<()> {
    Rule::new(group, mode)
        .map_err(|why| anyhow!(why))
        .and_then(|rule| change(mountpoint, directory, Some(&rule), is_forced))
        .context("cannot set the rule")
}

/// Removes the rule of a directory.
///
/// # Errors
/// If it has none, or the tree is not writable.
pub fn remove(mountpoint: &Path, directory: &str) -> Result<()> {
    change(mountpoint, directory, None, false).context("cannot remove the rule")
}

fn change(mountpoint: &Path, typed: &str, rule: Option<&Rule>, is_forced: bool) -> Result<()> {
    let inner = Path::new(typed).strip_prefix(mountpoint).ok();
    let typed = inner.and_then(Path::to_str).unwrap_or(typed);
    let dir = directory(typed).map_err(|why| anyhow!(why))?;
    let mount = Mount::open(mountpoint)?;
    mount.check_writable()?;
    let path = mountpoint.join(dir);
    if rule.is_some() && path.is_file() {
        bail!("'{}' is a file; rules are for directories", path.display());
    }
    if rule.is_some() && !path.exists() && is_file_of_proxmox(dir) {
        bail!("'{dir}' is the name of a file of Proxmox VE; rules are for directories");
    }
    // The report is that of the daemon with the default mount point.
    if rule.is_some_and(shuts_out_usual_group) && !is_forced && mountpoint == Path::new(USUAL) {
        check_daemons(mountpoint, dir)?;
    }
    let waiting = pmxcfs_client::messages::waiting(&format!("the lock '{LOCK}'"));
    let Some(lock) = ClusterLock::take(mountpoint, LOCK.as_ref(), Some(LOCK_TIMEOUT))? else {
        bail!("another 'pmxcfs access' is running; try again when it is done");
    };
    drop(waiting);
    let written = write(mountpoint, dir, rule);
    written.and(lock.release())?;
    if rule.is_some() {
        fs::create_dir_all(&path).with_context(|| format!("cannot create '{}'", path.display()))?;
    }
    mount.sync()?;
    warn(&read(mountpoint)?, mountpoint);
    Ok(())
}

/// Whether a rule takes a directory away from the group that reads it on a node which ignores the rules.
fn shuts_out_usual_group(rule: &Rule) -> bool {
    let is_usual = rule.group == USUAL_GROUP
        || group_id(USUAL_GROUP).is_ok_and(|id| rule.group == id.to_string());
    rule.mode & if is_usual { 0o044 } else { 0o004 } == 0
}

/// Fails unless the daemons of all nodes are known to keep the rules.
fn check_daemons(mountpoint: &Path, dir: &str) -> Result<()> {
    let _waiting = pmxcfs_client::messages::waiting("all nodes to say that they keep access rules");
    let deadline = clock::monotonic() + ANNOUNCED_WITHIN;
    let report = || Report::read(&report::usual_file());
    let is_plain = |node: &str| {
        mountpoint
            .join("nodes")
            .join(node)
            .join(layout::node::PLAIN)
            .exists()
    };
    while let Some(doubt) = doubt_of_daemons(report(), is_plain) {
        ensure!(
            clock::monotonic() < deadline,
            "{doubt}, so {USUAL_GROUP} could still read '{dir}' there; keep secrets in 'priv' until all nodes run \
             this release, or add --force"
        );
        clock::pause(POLL);
    }
    Ok(())
}

/// Which nodes may ignore the rules, going by the report of this node's daemon.
fn doubt_of_daemons(report: Option<Report>, is_plain: impl Fn(&str) -> bool) -> Option<String> {
    // Proxmox VE's daemon writes no report, and leaves that of its predecessor.
    let is_running = |report: &Report| Path::new(&format!("/proc/{}", report.pid)).exists();
    let Some(report) = report.filter(is_running) else {
        return Some("the daemon of this node ignores the rules".to_owned());
    };
    let doubt = |node: &Node| {
        let name = &node.name;
        let is_known = node.mounted || node.version.is_some();
        match is_known {
            _ if node.keeps_rules == Some(true) => None,
            true => Some(format!("the daemon of {name} ignores the rules")),
            false if is_plain(name) => None,
            false => Some(format!("{name} is offline, and may ignore the rules")),
        }
    };
    let doubts = Vec::from_iter(report.nodes.iter().filter_map(doubt));
    (!doubts.is_empty()).then(|| doubts.join("; "))
}

/// While the file is missing or empty, it starts from the last rules.
fn write(mountpoint: &Path, dir: &str, rule: Option<&Rule>) -> Result<()> {
    let file = mountpoint.join(RULES);
    let old = Rules::text(mountpoint).with_context(|| format!("cannot read '{RULES}'"))?;
    let new = edited(&old, &Edits::from([(dir.to_owned(), rule.cloned())]));
    if rule.is_none() && new == edited(&old, &Edits::new()) {
        bail!("'{dir}' has none; 'pmxcfs access' lists the rules");
    }
    if fs::read(&file).ok().as_deref() != Some(new.as_bytes()) {
        files::replace(&file, new.as_bytes(), 0o600)
            .with_context(|| format!("cannot write '{}'", file.display()))?;
    }
    Ok(())
}

pub(super) fn read(mountpoint: &Path) -> Result<Rules> {
    Rules::read(mountpoint).with_context(|| format!("cannot read '{RULES}'"))
}

/// Says on standard error what keeps the rules from working.
pub fn warn(rules: &Rules, mountpoint: &Path) {
    let mut problems = rules.problems(mountpoint);
    if mountpoint == Path::new(USUAL) {
        problems.extend(rules.older_daemons(&report::usual_file()));
    }
    for (what, fix) in problems {
        // The rules are in place, whether or not this can be shown.
        text::write(&mut io::stderr(), &format!("warning: {what}; {fix}\n")).ok();
    }
}

/// Gives a restored database the stricter rules of the `old` one. On a member, it only warns.
pub(super) fn keep_rules(
    database: &Database,
    old: &Tree,
    new: &Tree,
    out: &mut dyn Write,
) -> Result<()> {
    let (text, groups) = (text_of(new), groups_for(old));
    let edits = restore_rules::access::keeping(&restore_rules::in_tree(old), &text, &groups)?;
    let Some(note) = restore_rules::access::note(&edits) else {
        return Ok(());
    };
    if new.find(CONF).is_some() {
        let lines = access_warnings(&Rules::of(old), &Rules::of(new), &groups, |dir| {
            new.find(dir).is_some()
        });
        return Ok(lines.iter().try_for_each(|line| writeln!(out, "{line}"))?);
    }
    offline::store_file(database, RULES, edited(&text, &edits).into())?;
    Ok(writeln!(out, "{note}")?)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn node_is_trusted_only_if_it_is_known_to_keep_rules() {
        let nodes = json!([
            {"name": "new", "mounted": false, "version": "0.1.6", "keeps_rules": true},
            {"name": "c", "mounted": true},
            {"name": "old", "mounted": false, "version": "0.1.3"},
            {"name": "off", "mounted": false},
            {"name": "plain", "mounted": false},
        ]);
        let doubt = |report: Value| {
            doubt_of_daemons(serde_json::from_value(report).ok(), |it| it == "plain")
        };
        let pid = std::process::id();
        assert_eq!(doubt(json!({"pid": pid, "nodes": []})), None);
        assert_eq!(
            doubt(json!({"pid": pid, "nodes": nodes})).unwrap(),
            "the daemon of c ignores the rules; the daemon of old ignores the rules; \
             off is offline, and may ignore the rules"
        );
        for stale in [Value::Null, json!({"pid": u32::MAX, "nodes": []})] {
            assert!(doubt(stale).unwrap().contains("this node"));
        }
    }
}
