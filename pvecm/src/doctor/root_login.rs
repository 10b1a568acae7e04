//! Checks whether sshd still permits root's password because this program has set that.

use corosync_os::text::ShellCommand;

use super::facts::Facts;
use super::{Check, Finding};
use crate::host::Host;
use crate::host::keys::ssh::sshd::{REMOVAL, RootLogin, root_login};

const FILE: &str = "/etc/ssh/sshd_config";

/// A setting of the admin's is no finding.
pub(super) fn check(host: &Host, facts: &Facts) -> Option<Finding> {
    const OWN: &str = "pvecm has added 'PermitRootLogin yes'";
    let Ok(RootLogin::Own { overruled }) = root_login(host) else {
        return None;
    };
    let check = Check::new("access", FILE);
    let remove = ShellCommand::new("sed -i --follow-symlinks")
        .arg(REMOVAL)
        .arg(FILE);
    let remedy = format!("{remove}, then 'sshd -t && systemctl restart ssh'");
    let needed = "only a node that joins this one with --use_ssh and a password needs it";
    Some(
        match (overruled, facts.conf().map(|conf| conf.nodes().len())) {
            (Some(setting), _) => check.warn(format!("{OWN}, so {setting} has no effect"), remedy),
            // Joins are still to come.
            (None, Some(1)) => check.ok(format!("{OWN}; {needed}")),
            (None, _) => check.warn(format!("{OWN}, but {needed}"), remedy),
        },
    )
}
