//! Checks what Proxmox VE's HA makes of members that cannot run guests.
//!
//! Such a host says that it is in maintenance. That is all that HA lets it say, and it is not enough for
//! the migration of groups, nor for the manager's first round with a node.

use std::time::Duration;

use pmxcfs_core::layout;
use serde_json::Value;

use super::facts::Facts;
use super::{Check, Finding};
use crate::cluster::formats::{sections, settings};
use crate::cluster::value::{boolean, listed};
use crate::host::{Host, Paths, pve, wait};

const CHECK: &str = "ha";
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn check(host: &Host, facts: &Facts) -> Vec<Finding> {
    if facts.members().is_none() {
        return Vec::new();
    }
    let paths = host.paths.clone();
    let found = wait::with_timeout(TIMEOUT, move || findings(&paths));
    found.unwrap_or_else(|| {
        vec![Check::new(CHECK, "/etc/pve/ha").unknown("the mount does not answer")]
    })
}

fn findings(paths: &Paths) -> Vec<Finding> {
    let read = |file: &str| {
        let text = std::fs::read(paths.pve(file)).unwrap_or_default();
        String::from_utf8_lossy(&text).into_owned()
    };
    let json = |file: &str| serde_json::from_str::<Value>(&read(file)).unwrap_or_default();
    // Each node of Proxmox VE sends statistics, under a key that shows its release.
    let statistics = read(".rrd");
    let keys = statistics
        .lines()
        .filter_map(|line| line.split(':').next()?.split_once('/'));
    let senders: Vec<_> = keys.filter(|(kind, _)| kind.contains("-node")).collect();
    let members = pve::members(paths).unwrap_or_default().nodelist;
    let online = members.iter().filter(|(_, node)| node.online == 1);
    let hosts: Vec<&str> = online
        .map(|(name, _)| name.as_str())
        .filter(|name| senders.iter().all(|(_, sender)| sender != name))
        .filter(|name| json(&format!("nodes/{name}/lrm_status"))["mode"] == "maintenance")
        .collect();
    if hosts.is_empty() || senders.is_empty() {
        return Vec::new();
    }
    let names = listed(&hosts);
    let mut findings = Vec::new();

    let has_rules = senders.iter().any(|(kind, _)| *kind != "pve2-node");
    let groups = read("ha/groups.cfg");
    let groups = sections::parse(groups.as_bytes());
    if has_rules && groups.iter().any(|it| it.kind == "group") {
        findings.push(Check::new(CHECK, "/etc/pve/ha/groups.cfg").warn(
            format!(
                "no HA rule can be created until these groups have become rules, and HA does not \
                 convert them with a member that lacks Proxmox VE: {names}"
            ),
            "once all other nodes run release 9, note the groups and their resources ('ha-manager \
             groupconfig', 'ha-manager config'), run 'ha-manager set ID --delete group' for each \
             resource and 'ha-manager groupremove GROUP' for each group, then 'ha-manager rules \
             add node-affinity GROUP --resources IDS --nodes NODES', with '--strict 1' for a \
             restricted group",
        ));
    }

    let manager = json(layout::HA_STATUS);
    let is_new = |name: &&&str| manager["node_status"][**name] != "maintenance";
    let new: Vec<_> = hosts.iter().filter(is_new).collect();
    if !new.is_empty() && rebalances(&read("datacenter.cfg")) {
        findings.push(Check::new(CHECK, "/etc/pve/datacenter.cfg").warn(
            format!(
                "with 'ha-rebalance-on-start', HA may start a guest on a member without Proxmox \
                 VE, which its manager takes for a usual node in its first round: {}",
                listed(new)
            ),
            "add the first HA resource with '--state stopped', and start none until 'ha-manager \
             status' shows that member in maintenance mode",
        ));
    }

    findings.extend(stranded(&manager, &hosts));
    if findings.is_empty() {
        findings.push(
            Check::new(CHECK, &names)
                .ok("without Proxmox VE, and marked so that it gets no guests"),
        );
    }
    findings
}

/// Guests that the manager has on one of these hosts, or moves there.
fn stranded(manager: &Value, hosts: &[&str]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, service) in manager["service_status"].as_object().into_iter().flatten() {
        let places = ["node", "target"].map(|key| service[key].as_str());
        if let Some(host) = places
            .into_iter()
            .flatten()
            .find(|node| hosts.contains(node))
        {
            findings.push(Check::new(CHECK, id).fail(
                format!("HA has sent this guest to '{host}', which cannot run it"),
                format!(
                    "'ha-manager remove {id}'; if its file is below '/etc/pve/nodes/{host}', move \
                     it to the same place below a node of Proxmox VE that has its disks; then \
                     'ha-manager add {id}'"
                ),
            ));
        }
    }
    findings
}

fn rebalances(datacenter: &str) -> bool {
    let mut options = settings::parts(settings::value(datacenter, "crs").unwrap_or_default());
    options.any(|(key, value)| key == Some("ha-rebalance-on-start") && boolean(value) == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;
    use crate::host::test_node::TestNode;

    /// Node n1 of Proxmox VE 9, and the Debian host d1, with one more file.
    fn found_with(file: &str, text: &str) -> Vec<(Level, String)> {
        let host = TestNode::new("n1", &["etc/pve"]);
        let members =
            r#"{"nodename":"n1","nodelist":{"n1":{"id":1,"online":1},"d1":{"id":2,"online":1}}}"#;
        for (file, text) in [
            (".members", members),
            (".rrd", "pve-node-9.0/n1:1:2\npve-vm-9.0/100:1\n"),
            ("nodes/n1/lrm_status", r#"{"mode":"maintenance"}"#),
            ("nodes/d1/lrm_status", r#"{"mode":"maintenance"}"#),
            (file, text),
        ] {
            host.write(&format!("etc/pve/{file}"), text);
        }
        let found = findings(&host.paths).into_iter();
        found.map(|it| (it.level, it.subject)).collect()
    }

    #[test]
    fn limits_of_a_host_without_guests_are_named() {
        let sent =
            r#"{"service_status":{"vm:100":{"node":"n1","target":"d1"},"vm:101":{"node":"n1"}}}"#;
        for (file, text, level, subject) in [
            (
                "datacenter.cfg",
                "crs: ha-rebalance-on-start=0\n",
                Level::Ok,
                "d1",
            ),
            (
                "datacenter.cfg",
                "crs: ha=basic,ha-rebalance-on-start=1\n",
                Level::Warn,
                "/etc/pve/datacenter.cfg",
            ),
            (
                "ha/groups.cfg",
                "group: a\n\tnodes n1\n",
                Level::Warn,
                "/etc/pve/ha/groups.cfg",
            ),
            ("ha/manager_status", sent, Level::Fail, "vm:100"),
        ] {
            assert_eq!(found_with(file, text), [(level, subject.to_owned())]);
        }
        assert_eq!(found_with(".rrd", ""), []);
        assert_eq!(
            found_with("nodes/d1/lrm_status", r#"{"mode":"active"}"#),
            []
        );
    }
}
