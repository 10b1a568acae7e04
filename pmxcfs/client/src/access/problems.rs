//! Finds what keeps the rules of a mount from working as they are written.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use corosync_os::text::ShellCommand;
use nix::unistd::User;
use pmxcfs_core::{
    access_rules::{BAD_LINES_MAX, Rule, is_blank},
    layout::{self, LAST_RULES, RULES},
    memdb::OBSERVED_PATHS,
};
use serde_json::Value;

use super::{
    groups::find_group,
    rules::{Rules, read_or_empty},
};

/// Most problems that are named.
const PROBLEMS_MAX: usize = BAD_LINES_MAX / 2;

/// Whether Proxmox VE keeps a file of this name in the root, or will once a feature is used.
pub fn is_file_of_proxmox(name: &str) -> bool {
    let is_key = layout::cluster_keys().any(|(path, _)| path == name && !path.contains('/'));
    is_key || OBSERVED_PATHS.contains(&name)
}

/// The command that creates a group. systemd does not start a service with `DynamicUser=` if there is a group of its name
/// but no such user.
fn adding(group: &str) -> ShellCommand {
    let command = match User::from_name(group) {
        Ok(Some(_)) if !is_lent(group) => "groupadd --system",
        _ => "useradd --system --user-group --shell /usr/sbin/nologin",
    };
    ShellCommand::new(command).arg(group)
}

impl Rules {
    /// What is wrong on this host, each with its fix; of many problems, the first ones. Looks up groups, which may block
    /// for any time.
    #[must_use]
    pub fn problems(&self, mountpoint: &Path) -> Vec<(String, String)> {
        let file = mountpoint.join(RULES);
        let is_missing = !self.0.is_empty() && read_or_empty(&file).is_ok_and(|it| is_blank(&it));
        let missing = is_missing.then(|| {
            let copy = ShellCommand::new("cp").arg(mountpoint.join(LAST_RULES));
            (
                format!(
                    "{} is missing or empty, so the last rules apply",
                    file.display()
                ),
                format!("to get it back, run {}", copy.arg(&file)),
            )
        });
        let lines = self.0.bad_lines().iter().map(|line| {
            let what = format!(
                "line {} is not a rule, so only root can read the directories that it names: {}",
                line.number, line.why
            );
            (what, format!("correct or delete it in {}", file.display()))
        });
        let rules = self.0.iter();
        let rules = rules.filter_map(|(dir, rule)| self.problem(mountpoint, dir, rule));
        let mut all = missing.into_iter().chain(lines).chain(rules);
        let mut problems = Vec::from_iter(all.by_ref().take(PROBLEMS_MAX));
        problems.extend(all.next().map(|_| {
            let fix = "correct those above, and run 'pmxcfs access'";
            ("the rules have more problems".to_owned(), fix.to_owned())
        }));
        problems
    }

    /// The members whose daemons do not keep these rules, with the fix. `report` is the `replication.json` of this
    /// node's daemon.
    #[must_use]
    pub fn older_daemons(&self, report: &Path) -> Vec<(String, String)> {
        let report = fs::read(report).unwrap_or_default();
        let report: Value = serde_json::from_slice(&report).unwrap_or_default();
        let nodes = report["nodes"].as_array().into_iter().flatten();
        // Nothing is known of a node that is not connected. One that announces a version is a member, or is turned away.
        let older = nodes.filter(|it| {
            it["keeps_rules"] == false && it["mounted"] == true && it["version"].is_null()
        });
        let names = Vec::from_iter(older.filter_map(|it| it["name"].as_str()));
        if names.is_empty() || self.0.is_empty() {
            return Vec::new();
        }
        let what = format!(
            "on {}, Proxmox VE's daemon ignores the rules, so www-data can read their directories",
            names.join(", ")
        );
        let fix = "install this pmxcfs there; until then, keep secrets in 'priv'";
        vec![(what, fix.to_owned())]
    }

    fn problem(&self, mountpoint: &Path, dir: &str, rule: &Rule) -> Option<(String, String)> {
        let (path, group) = (mountpoint.join(dir), &rule.group);
        let Some(shown) = path.metadata().ok().filter(|it| it.is_dir()) else {
            let remove = ShellCommand::new("pmxcfs access remove").arg(dir);
            let create = if is_file_of_proxmox(dir) {
                ""
            } else {
                "create it, or "
            };
            return Some((
                format!("there is a rule for '{dir}', but no such directory"),
                format!("{create}run {remove}"),
            ));
        };
        let wanted = u32::from(self.grant(dir.as_bytes(), true).mode);
        match find_group(group) {
            Ok(Some(_)) if is_lent(group) => Some((
                format!(
                    "the group '{group}' of '{dir}' exists only while its service runs, and its number can pass to another"
                ),
                format!(
                    "stop the service, run {}, and start it again",
                    adding(group)
                ),
            )),
            Ok(Some(id)) if (id, wanted & 0o555) == (shown.gid(), shown.mode() & 0o555) => None,
            Ok(Some(_)) => Some((
                format!("the daemon does not show '{dir}' with the group and mode of its rule"),
                "run 'systemctl restart pve-cluster'".to_owned(),
            )),
            Ok(None) => Some((
                format!("this host has no group '{group}', so that group cannot read '{dir}' here"),
                format!(
                    "run {}, or correct the rule with 'pmxcfs access set'",
                    adding(group)
                ),
            )),
            Err(error) => Some((
                format!("cannot look up the group '{group}' of '{dir}': {error}"),
                "check the name service, or use the group's number in the rule".to_owned(),
            )),
        }
    }
}

/// Whether systemd makes up this group for a service with `DynamicUser=`.
fn is_lent(group: &str) -> bool {
    User::from_name(group)
        .is_ok_and(|user| user.is_some_and(|it| it.gecos.as_bytes() == b"Dynamic User"))
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("access", |path| {
            words(&[("file-of-proxmox", is_file_of_proxmox(path))])
        });
    }
}
