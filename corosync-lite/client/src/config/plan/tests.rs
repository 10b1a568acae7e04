use super::*;
use crate::testing::{TestHost, keys};

const BASE: &str = "totem {\n version: 2\n cluster_name: c\n config_version: 1\n secauth: on\n \
    interface {\n  linknumber: 0\n  knet_link_priority: 2\n }\n}\nquorum {\n \
    provider: corosync_votequorum\n}\nnodelist {\n node {\n  name: n1\n  nodeid: 1\n  \
    ring0_addr: 10.77.0.1\n  ring1_addr: 10.77.1.1\n }\n node {\n  name: n2\n  nodeid: 2\n  \
    ring0_addr: 10.77.0.2\n  ring1_addr: 10.77.1.2\n }\n}\n";
const THIRD: &str = " node {\n  name: n3\n  nodeid: 3\n  ring0_addr: 10.77.0.3\n  \
    ring1_addr: 10.77.1.3\n }\n}\n";

fn running() -> Config {
    Config::read(BASE.as_bytes(), &TestHost).unwrap()
}

fn reload(text: &str) -> Result<ReloadPlan, CutOff> {
    plan(&running(), keys(text), &TestHost)
}

/// Reloads [`BASE`] with each first text replaced by the second.
fn edited(edits: &[(&str, &str)]) -> Result<ReloadPlan, CutOff> {
    let mut text = BASE.to_owned();
    for (from, to) in edits {
        assert!(text.contains(from), "{from}");
        text = text.replace(from, to);
    }
    reload(&text)
}

fn changed(from: &str, to: &str) -> Vec<Change> {
    let plan = edited(&[(from, to)]).unwrap();
    assert_eq!(plan.refused, []);
    plan.changes
}

#[test]
fn unchanged_configuration_changes_nothing() {
    assert_eq!(reload(BASE).unwrap().changes, []);
    assert_eq!(
        changed("config_version: 1", "config_version: 2"),
        [Change::Keys]
    );
    assert_eq!(changed("secauth: on", "# why\n secauth: on"), []);
}

#[test]
fn nodes_are_added_and_removed() {
    let with_third = format!("{}{THIRD}", BASE.strip_suffix("}\n").unwrap());
    let more = reload(&with_third).unwrap();
    let expected = [
        Change::NodeAdded(3),
        Change::LinkSettings(0),
        Change::LinkSettings(1),
        Change::Timers,
        Change::Quorum,
    ];
    assert_eq!(more.changes, expected);
    let fewer = plan(&more.config, keys(BASE), &TestHost).unwrap();
    assert_eq!(fewer.changes[0], Change::NodeRemoved(3));
    assert_eq!(fewer.config, running());
}

#[test]
fn links_and_addresses_change_separately() {
    let (one, two) = ("  ring1_addr: 10.77.1.1\n", "  ring1_addr: 10.77.1.2\n");
    let removed = edited(&[(one, ""), (two, "")]);
    assert_eq!(removed.unwrap().changes, [Change::LinkRemoved(1)]);
    let added = edited(&[
        (one, &format!("{one}  ring4_addr: 10.77.4.1\n")),
        (two, &format!("{two}  ring4_addr: 10.77.4.2\n")),
    ]);
    assert_eq!(added.unwrap().changes, [Change::LinkAdded(4)]);
    let (from, to) = ("10.77.1.1".parse().unwrap(), "10.77.9.1".parse().unwrap());
    let moved = Change::AddressChanged {
        node: 1,
        link: 1,
        from,
        to,
    };
    assert_eq!(changed("10.77.1.1", "10.77.9.1"), [moved]);
    let both = edited(&[("10.77.1.1", "10.77.9.1"), ("10.77.0.1", "10.77.8.1")]);
    assert_eq!(both.unwrap().changes.len(), 2);
}

#[test]
fn own_address_needs_restart_without_knet() {
    let needs_knet = |line: &str| line.contains("ring1_addr") || line.contains("knet_");
    let lines = BASE.lines().filter(|line| !needs_knet(line));
    let text = Vec::from_iter(lines).join("\n") + "\n";
    let text = text.replace("secauth: on", "transport: udpu");
    let running = Config::read(text.as_bytes(), &TestHost).unwrap();
    let moved = |address| {
        plan(
            &running,
            keys(&text.replace(address, "10.77.0.9")),
            &TestHost,
        )
    };
    assert_eq!(moved("10.77.0.1"), Err(CutOff::OwnAddress));
    assert_eq!(moved("10.77.0.2").unwrap().changes.len(), 1);
}

#[test]
fn connected_nodes_keep_their_ids() {
    let check = |edits: &[(&str, &str)], last: u32| {
        check_ids(&running(), &edited(edits).unwrap().config, |id| id <= last)
    };
    let (renumbered, running, wanted) = (("nodeid: 2", "nodeid: 7"), 2, 7);
    assert_eq!(
        check(&[renumbered], 2),
        Err(CutOff::OtherNodeId { running, wanted })
    );
    assert_eq!(check(&[renumbered], 1), Ok(()), "node 2 is not connected");
    let replaced = [renumbered, ("name: n2", "name: n7")];
    assert_eq!(check(&replaced, 2), Ok(()), "node 2 is removed");
}

#[test]
fn settings_apply_at_once() {
    let links = [Change::LinkSettings(0), Change::LinkSettings(1)];
    let token = changed("secauth: on", "secauth: on\n token: 5000");
    assert_eq!(token, [links.to_vec(), vec![Change::Timers]].concat());
    assert_eq!(changed("priority: 2", "priority: 3"), links[..1]);
    assert_eq!(changed("secauth: on", "secauth: off"), [Change::Crypto]);
    let cipher = |name| {
        changed(
            "secauth: on",
            &format!("secauth: on\n crypto_cipher: {name}"),
        )
    };
    assert_eq!(cipher("aes-256-cbc"), [Change::Keys]);
    assert_eq!(cipher("aes-128-cbc"), [Change::Crypto]);
    let (totem, quorum, end) = ("secauth: on\n", "votequorum\n", "votequorum\n}\n");
    for (after, added, change) in [
        (totem, " keyfile: other\n", Change::Crypto),
        (totem, " knet_mtu: 900\n", Change::TransportSettings),
        (quorum, " expected_votes: 5\n", Change::Quorum),
        (end, "logging {\n debug: on\n}\n", Change::Logging),
        (end, "uidgid {\n uid: 5\n}\n", Change::Access),
    ] {
        assert_eq!(changed(after, &format!("{after}{added}")), [change]);
    }
}

#[test]
fn settings_that_need_restart_are_kept() {
    let totem = ("name: c", "name: d\n token: 5000\n link_mode: active");
    let link = ("linknumber: 0", "linknumber: 0\n  mcastport: 6000");
    let plan = edited(&[totem, link]).unwrap();
    let names: Vec<_> = plan.refused.iter().map(|it| it.key.as_str()).collect();
    let kept = [
        "totem.cluster_name",
        "totem.link_mode",
        "totem.interface.0.mcastport",
    ];
    assert_eq!(names, kept);
    let expected = "totem.cluster_name cannot be changed at run time: 'c' stays active; \
                    restart to use 'd'";
    assert_eq!(plan.refused[0].to_string(), expected);
    assert!(plan.changes.contains(&Change::Timers));
    assert_eq!(plan.config.totem.cluster_name.as_deref(), Some("c"));
    assert_eq!(plan.config.links[&0].port, 5405);
    assert_eq!(plan.config.totem.timers.token, 5000);
    let removed = reload(&BASE.replace(" cluster_name: c\n", "")).unwrap();
    assert_eq!(removed.config.totem.cluster_name.as_deref(), Some("c"));
}

#[test]
fn plan_never_isolates_own_node() {
    let gone = edited(&[
        ("name: n1", "name: n9"),
        ("nodeid: 1", "nodeid: 9"),
        ("10.77.0.1", "10.77.0.9"),
        ("10.77.1.1", "10.77.1.9"),
    ]);
    assert_eq!(gone, Err(CutOff::NotListed { node: 1 }));
    let renumbered = edited(&[("nodeid: 1", "nodeid: 4")]);
    let (running, wanted) = (1, 4);
    assert_eq!(renumbered, Err(CutOff::OtherNodeId { running, wanted }));
    let invalid = reload(&BASE.replace("secauth: on", "secauth: on\n token: 20"));
    assert!(matches!(invalid, Err(CutOff::Invalid(_))));
}
