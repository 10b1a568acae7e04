//! Reports files that were written to `/etc/pve` while it was not mounted, and that the daemon has moved away.

use corosync_os::text::ShellCommand;

use super::{Check, Finding};
use crate::host::{Host, files};

pub(super) fn check(host: &Host) -> Vec<Finding> {
    let names = files::names(&host.paths.at("etc")).unwrap_or_default();
    let names = names.iter().filter_map(|name| name.to_str());
    let finding = |name: &str| {
        let path = format!("/etc/{name}");
        let remove = ShellCommand::new("rm -r").arg(&path);
        Check::new("mount", &path).warn(
            "these files were written to /etc/pve while it was not mounted, and are not in the \
             cluster",
            format!("copy what you need to /etc/pve, then {remove}"),
        )
    };
    names
        .filter(|name| name.starts_with("pve.stray-"))
        .map(finding)
        .collect()
}
