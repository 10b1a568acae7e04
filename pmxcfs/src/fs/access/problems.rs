//! Finds what keeps the rules of a mount from working as they are written.

use std::{os::unix::fs::MetadataExt as _, path::Path};

use corosync_os::text::ShellCommand;

use super::{
    groups::find_group,
    rules::{RULES, Rule, Rules},
};

impl Rules {
    /// What is wrong on this host, each with its fix. Looks up groups, which may block for any time.
    #[must_use]
    pub fn problems(&self, mountpoint: &Path) -> Vec<(String, String)> {
        let file = mountpoint.join(RULES);
        let lines = self.bad_lines().iter().map(|line| {
            let what = format!(
                "line {} is not a rule, so only root can read the directories that it names: {}",
                line.number, line.why
            );
            (what, format!("correct or delete it in {}", file.display()))
        });
        let rules = self.iter();
        let rules = rules.filter_map(|(dir, rule)| self.problem(mountpoint, dir, rule));
        lines.chain(rules).collect()
    }

    fn problem(&self, mountpoint: &Path, dir: &str, rule: &Rule) -> Option<(String, String)> {
        let (path, group) = (mountpoint.join(dir), &rule.group);
        let Some(shown) = path.metadata().ok().filter(|it| it.is_dir()) else {
            let remove = ShellCommand::new("pmxcfs access remove").arg(dir);
            return Some((
                format!("there is a rule for '{dir}', but no such directory"),
                format!("create it, or run {remove}"),
            ));
        };
        let wanted = u32::from(self.grant(dir.as_bytes(), true).mode);
        let add = ShellCommand::new("groupadd --system").arg(group);
        match find_group(group) {
            Ok(Some(id)) if (id, wanted & 0o555) == (shown.gid(), shown.mode() & 0o555) => None,
            Ok(Some(_)) => Some((
                format!("the daemon does not show '{dir}' with the group and mode of its rule"),
                "run 'systemctl restart pve-cluster'".to_owned(),
            )),
            Ok(None) => Some((
                format!("this host has no group '{group}', so that group cannot read '{dir}' here"),
                format!("run {add}, or correct the rule with 'pmxcfs access set'"),
            )),
            Err(error) => Some((
                format!("cannot look up the group '{group}' of '{dir}': {error}"),
                "check the name service, or use the group's number in the rule".to_owned(),
            )),
        }
    }
}
