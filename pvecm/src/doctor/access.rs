//! Who can get at the cluster besides root: readers of its keys, the access rules, and SSH keys that were removed.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use corosync_os::text::ShellCommand;
use nix::unistd::{Gid, Group};
use pmxcfs_client::access::Rules;

use super::facts::{Access, Facts};
use super::{Check, Finding};
use crate::host::keys::ssh::keys::{fingerprints, named};
use crate::host::keys::ssh::{KeyFiles, REVOKE, removed, returned_path, root_key_fault};
use crate::host::{Host, daemon_report, files, wait};

const CHECK: &str = "access";
/// The group of Debian's web servers, and the default of the file system.
const WEB: &str = "www-data";
/// How long the groups of the access rules may take to look up.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the mount may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Gathers the facts from a mount that responds. On Proxmox VE, its own services need the group.
pub(super) fn gather(host: &Host) -> Option<Access> {
    if host.has_proxmox_ve() {
        return None;
    }
    let id = fs::metadata(host.paths.pve("")).ok()?.gid();
    let group = Group::from_gid(Gid::from_raw(id)).ok().flatten();
    // The service needs a moment to copy a change.
    let are_equal = || {
        KeyFiles::read(host)
            .is_ok_and(|keys| !keys.differ())
            .then_some(())
    };
    Some(Access {
        group: group.map_or_else(|| id.to_string(), |group| group.name),
        readers: programs_in(&host.paths.at("proc"), id),
        has_other_keys: host.may_use_ssh()
            && wait::until(4 * KeyFiles::INTERVAL, are_equal).is_none(),
    })
}

/// Names of the running programs that are in a group, and not root.
fn programs_in(proc: &Path, group: u32) -> BTreeSet<String> {
    let group = group.to_string();
    let reader = |status: String| {
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        let is_root = field("Uid:")?.split_whitespace().all(|id| id == "0");
        let lists = [field("Gid:")?, field("Groups:")?];
        let mut groups = lists.into_iter().flat_map(str::split_whitespace);
        let name = field("Name:")?.trim().to_owned();
        (!is_root && groups.any(|id| id == group)).then_some(name)
    };
    let processes = fs::read_dir(proc).into_iter().flatten().flatten();
    processes
        .filter_map(|process| fs::read_to_string(process.path().join("status")).ok())
        .filter_map(reader)
        .collect()
}

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let Some(access) = &facts.access else {
        return Vec::new();
    };
    let what = format!(
        "the group {} can read the TLS keys of all nodes",
        access.group
    );
    let check = Check::new(CHECK, "/etc/pve");
    let mut findings = vec![match (access.group.as_str(), access.readers.is_empty()) {
        ("root", _) => check.ok("only root can read it"),
        (_, true) => check.ok(format!("{what}; no program runs in it")),
        (group, false) => {
            let names: Vec<&str> = access.readers.iter().map(String::as_str).collect();
            let what = format!("{what}; programs that run in it: {}", names.join(", "));
            let remedy = "write 'group = root' to /etc/pmxcfs.conf, or another group, and run 'systemctl \
                          restart pve-cluster'; 'pmxcfs access set' lets a service read its own directory";
            match group {
                WEB => check.warn(what, remedy),
                _ => check.ok(what),
            }
        }
    }];
    if access.has_other_keys {
        findings.push(Check::new(CHECK, "/root/.ssh/authorized_keys").warn(
            "it differs from /etc/pve/priv/authorized_keys: removed keys may still work, and new \
             keys may not",
            "'systemctl enable --now pvecm-ssh-keys'; changes of this node also need quorum",
        ));
    }
    findings
}

/// Checks the rules of `pmxcfs access`, if there are any.
pub(super) fn rules(host: &Host, facts: &Facts) -> Vec<Finding> {
    if facts.files.is_none() {
        return Vec::new();
    }
    let mountpoint = host.paths.pve("");
    let report = host.paths.at(daemon_report::FILE);
    let look = move || {
        let rules = Rules::read(&mountpoint)?;
        let problems = [rules.problems(&mountpoint), rules.older_daemons(&report)];
        io::Result::Ok((problems.concat(), rules))
    };
    let check = Check::new(CHECK, "rules");
    match wait::with_timeout(LOOKUP_TIMEOUT, look) {
        Some(Ok((_, rules))) if rules == Rules::default() => Vec::new(),
        Some(Ok((problems, _))) if problems.is_empty() => vec![check.ok("all apply on this host")],
        Some(Ok((problems, _))) => {
            let warn = |(what, remedy): (String, String)| check.warn(what, remedy);
            problems.into_iter().map(warn).collect()
        }
        Some(Err(error)) => vec![check.unknown(format!("cannot read them: {error}"))],
        None => vec![check.unknown("the lookup of a group does not end; check the name service")],
    }
}

/// Checks root's own key, and those that log in against the admin's will.
pub(super) fn root_keys(host: &Host, facts: &Facts) -> Vec<Finding> {
    let check = || Check::new(CHECK, "/root/.ssh/id_rsa");
    let fault = root_key_fault(host).map(|it| check().warn(it.what, it.remedy));
    let exposure = facts.conf().and_then(|_| {
        let host = host.clone();
        wait::with_timeout(TIMEOUT, move || removed::exposure(&host, None))?.ok()?
    });
    let exposure = exposure.map(|what| check().warn(what, removed::RENEW));
    [fault, exposure, returned_keys(host)]
        .into_iter()
        .flatten()
        .collect()
}

/// Names the keys that a replacement of root's file was perhaps meant to revoke.
fn returned_keys(host: &Host) -> Option<Finding> {
    let path = returned_path(&host.paths);
    let returned = files::read(&path).ok()??;
    let own = files::read(&host.paths.ssh("authorized_keys")).ok()??;
    let keys = named(&returned, &fingerprints(&own))?;
    Some(Check::new(CHECK, "/root/.ssh/authorized_keys").warn(
        format!(
            "it was deleted or overwritten, which has revoked nothing, so these keys are back: {keys}"
        ),
        format!(
            "{REVOKE}; to keep them, run {}",
            ShellCommand::new("rm").arg(path)
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_are_in_group_and_not_root() {
        let proc = tempfile::tempdir().unwrap();
        for (name, user, group, more) in [
            ("nginx", 33, 33, ""),
            ("php", 1000, 1000, "4 33"),
            ("master", 0, 33, ""),
            ("other", 33, 330, "133"),
        ] {
            let status =
                format!("Name:\t{name}\nUid:\t{user}\t{user}\nGid:\t{group}\nGroups:\t{more}\n");
            fs::create_dir(proc.path().join(name)).unwrap();
            fs::write(proc.path().join(name).join("status"), status).unwrap();
        }
        assert!(programs_in(proc.path(), 33).iter().eq(["nginx", "php"]));
    }
}
