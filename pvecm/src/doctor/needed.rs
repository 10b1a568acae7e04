//! Files in `/etc/pve` that the cluster needs, and how a missing one comes back.

use std::collections::BTreeMap;
use std::time::Duration;

use corosync_os::text::ShellCommand;
use pmxcfs_admin::history::PathHistory;
use pmxcfs_core::layout::{
    AUTHORIZED, CA_CERTIFICATE, CA_KEY, CSRF_KEY, TICKET_KEY, TICKET_PUBLIC_KEY,
    node::{self, LRM_STATUS},
};

use super::facts::{AuthorityKey, Facts};
use super::{Check, Finding, Level};
use crate::host::{Host, wait};

const CHECK: &str = "files";
/// Time limit for looking at the mount.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Each file, and what fails without it.
const OF_CLUSTER: [(&str, &str); 6] = [
    (
        CA_CERTIFICATE,
        "nodes cannot verify each other's certificates",
    ),
    (CA_KEY, "no node gets a new certificate"),
    (TICKET_PUBLIC_KEY, "logins fail"),
    (TICKET_KEY, "logins fail"),
    (CSRF_KEY, "changes on the web page fail"),
    (AUTHORIZED, "root cannot log in on other nodes"),
];
const OF_NODE: [(&str, &str); 3] = [
    (node::KEY, "its API service cannot start"),
    (node::CERTIFICATE, "its API service cannot start"),
    (LRM_STATUS, "the HA manager may move guests to this node"),
];

struct Needed {
    path: String,
    effect: &'static str,
    /// The node that creates it.
    node: String,
    /// Whether its absence is a fault even if it has never existed.
    is_certain: bool,
}

/// Adds a finding for each missing file. It replaces others on that file, which would create a new one.
pub(super) fn add_missing_files(host: &Host, facts: &Facts, findings: &mut Vec<Finding>) {
    for found in missing_files(host, facts) {
        findings.retain(|it| found.level != Level::Fail || it.subject != found.subject);
        findings.push(found);
    }
}

/// Looks for the files, and for the last versions of those that are missing.
fn missing_files(host: &Host, facts: &Facts) -> Vec<Finding> {
    let Some(files) = &facts.files else {
        return Vec::new();
    };
    let check = Check::new(CHECK, "/etc/pve");
    let (needed, paths) = (needed(host, facts), host.paths.clone());
    let all = needed.iter().filter(|it| it.is_certain).count();
    let Some(missing) = wait::with_timeout(TIMEOUT, move || {
        let missing = needed
            .into_iter()
            .filter(|it| !paths.pve(&it.path).exists());
        missing.collect::<Vec<_>>()
    }) else {
        return vec![check.unknown("the mount does not answer")];
    };
    let (versions, unknown) = match last_versions(host, &missing) {
        Ok(versions) => (versions, None),
        Err(error) => {
            let text = format!("cannot look for the missing files in the history: {error}");
            (BTreeMap::new(), Some(check.unknown(text)))
        }
    };
    // The check of the certificates reports a node that was never set up.
    let certain = missing.iter().filter(|it| it.is_certain).count();
    if certain == all && versions.is_empty() {
        return Vec::from_iter(unknown);
    }
    // The key of an external CA may be kept elsewhere on purpose.
    let needs_key = matches!(files.authority_key, AuthorityKey::Absent)
        || missing.iter().any(|it| it.path == CA_CERTIFICATE);
    // The same goes for a node that has joined by hand.
    let own = format!("nodes/{}/", facts.node);
    let is_new = missing
        .iter()
        .filter(|it| it.path.starts_with(&own))
        .count()
        == OF_NODE.len();
    let finding = |it: &Needed| {
        let (subject, version) = (format!("/etc/pve/{}", it.path), versions.get(&it.path));
        let remedy = match version {
            _ if it.path == CA_KEY && !needs_key => return None,
            Some(version) => {
                let restore = ShellCommand::new("pmxcfs history restore").arg(&subject);
                format!("{} brings it back", restore.arg(version))
            }
            None if is_new && it.path.starts_with(&own) => return None,
            None if it.is_certain => {
                format!("'pvecm updatecerts' on {} creates a new one", it.node)
            }
            None => return None,
        };
        Some(Check::new(CHECK, &subject).fail(format!("it is missing: {}", it.effect), remedy))
    };
    let mut findings: Vec<_> = missing.iter().filter_map(finding).collect();
    if missing.iter().all(|it| it.path != CA_KEY) && findings.is_empty() {
        findings.push(check.ok("it has the keys and certificates that the cluster needs"));
    }
    findings.extend(unknown);
    findings
}

fn needed(host: &Host, facts: &Facts) -> Vec<Needed> {
    let of_cluster = OF_CLUSTER.map(|(path, effect)| Needed {
        path: path.to_owned(),
        effect,
        node: facts.node.clone(),
        is_certain: path != CA_KEY,
    });
    let members = facts.conf().map(|conf| conf.nodes()).unwrap_or_default();
    // An LRM writes its status file itself.
    let has_lrm = host.has_proxmox_ve() || host.paths.at("usr/sbin/pve-ha-lrm").exists();
    let declines_guests = !has_lrm && !members.is_empty();
    let others = members.into_iter().map(|node| node.name);
    let others = others.filter(|name| *name != facts.node);
    let of_nodes = [facts.node.clone()]
        .into_iter()
        .chain(others)
        .flat_map(|node| {
            OF_NODE.map(|(name, effect)| Needed {
                path: format!("nodes/{node}/{name}"),
                effect,
                is_certain: node == facts.node && (name != LRM_STATUS || declines_guests),
                node: node.clone(),
            })
        });
    let is_used = |it: &Needed| it.path != AUTHORIZED || host.may_use_ssh();
    of_cluster
        .into_iter()
        .filter(is_used)
        .chain(of_nodes)
        .collect()
}

/// The number of the last version of each file that the history has.
fn last_versions(host: &Host, missing: &[Needed]) -> Result<BTreeMap<String, String>, String> {
    let mut versions = BTreeMap::new();
    let has_history = !matches!(host.paths.database("history").try_exists(), Ok(false));
    let Some(first) = missing.first().filter(|_| has_history) else {
        return Ok(versions);
    };
    let history = PathHistory::read(&host.paths.database("config.db"), &first.path);
    let history = history.map_err(|error| format!("{error:#}"))?;
    for Needed { path, .. } in missing {
        let last = history.try_last_version(path);
        let last = last.map_err(|error| format!("{error:#}"))?;
        versions.extend(last.map(|version| (path.clone(), version)));
    }
    Ok(versions)
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::check_paths;

    use super::*;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("doctor", |path| {
            let (name, files) = match path.strip_prefix("nodes/n1/") {
                Some(name) => (name, &OF_NODE[..]),
                None => (path, &OF_CLUSTER[..]),
            };
            let found = files.iter().find(|(file, _)| *file == name);
            found.map_or("", |(_, effect)| effect).to_owned()
        });
    }
}
