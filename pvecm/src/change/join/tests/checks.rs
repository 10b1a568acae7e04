//! Tests of the checks before a join.

use std::collections::BTreeMap;

use super::{ADDRESS, cluster_state, in_cluster, named_entry, plan};
use crate::change::join::checks::{cluster, local};
use crate::change::join::faults::Faults;
use crate::change::join::{Plan, check_working_directory};
use crate::change::tests::fake::Fake;
use crate::cluster::value::Link;
use crate::cluster::version::Version;
use crate::host::network::reach::Reach;
use crate::host::remote::peer::ClusterState;
use crate::host::system::Machine as _;
use crate::test_support::AssertText as _;

pub(crate) fn texts(found: &Faults) -> Vec<&str> {
    Vec::from_iter(found.faults.iter().map(|fault| fault.text.as_str()))
}

pub(crate) fn only(found: &Faults, part: &str) {
    let texts = texts(found);
    assert_eq!(texts.len(), 1, "{part}: {texts:?}");
    texts[0].assert_contains(part);
}

fn links(list: &[(u8, &str)]) -> BTreeMap<u8, Link> {
    let link = |(number, text): &(u8, &str)| (*number, text.parse().unwrap());
    list.iter().map(link).collect()
}

fn ask(cluster_state: &ClusterState, plan: &Plan) -> Faults {
    cluster("n1", cluster_state, plan, &Fake::joining())
}

/// The findings for a node with these links.
fn ask_with(cluster_state: &ClusterState, given: &[(u8, &str)]) -> Faults {
    let mut plan = plan();
    plan.request.links = links(given);
    ask(cluster_state, &plan)
}

/// The findings for a cluster that differs from the usual one.
fn ask_if(change: impl FnOnce(&mut ClusterState)) -> Faults {
    let mut cluster_state = cluster_state();
    change(&mut cluster_state);
    ask(&cluster_state, &plan())
}

#[test]
fn checks_pass_on_clean_node() {
    let machine = Fake::joining();
    let mut given = links(&[(0, "localhost")]);
    let found = local(&machine.host, &machine, &mut given, None);
    let space_is_short = texts(&found).join("\n").contains("MiB are free");
    assert!(found.faults.is_empty() || space_is_short, "{found:?}");
    assert_eq!(given[&0].address, "127.0.0.1");
    assert_eq!(ask(&cluster_state(), &plan()), Faults::default());
}

#[test]
fn checks_compare_version_of_member() {
    let of = |version| ask_if(|cluster_state| cluster_state.version = Some(version));
    only(&of(Version::Own("77.0.0".to_owned())), "upgrade this node");
    let too_old = of(Version::Own("0.1.6".to_owned()));
    only(&too_old, "to 0.1.7 first");
    assert!(
        too_old.into_result(true, &|_| ()).is_err(),
        "--force overrides it"
    );
    let original = of(Version::Original("77.0.0".to_owned()));
    assert!(original.faults.is_empty(), "{original:?}");
}

#[test]
fn checks_report_all_faults_together() {
    let machine = in_cluster();
    let guests = r#"{"version":1,"ids":{"100":{"node":"n2","type":"qemu","version":1}}}"#;
    machine.host.write("etc/pve/.vmlist", guests);
    let mut given = links(&[(1, "192.0.2.1")]);
    let found = local(&machine.host, &machine, &mut given, None);
    texts(&found).join("\n").assert_contains_all(&[
        "authkey' already exists",
        "corosync.conf' already exists",
        "this host already contains virtual guests (100)",
        "corosync is already running",
        "link1: cannot use IP '192.0.2.1', not found on local node!",
    ]);
    let failure = found.clone().into_result(false, &|_| ()).unwrap_err();
    assert_eq!(failure.code(), 2);
    failure.assert_starts_with("detected the following error(s):\n* ");
    // All of these can be overridden.
    let report = |line: &str| machine.report(line);
    found.into_result(true, &report).unwrap();
    machine.assert_said("WARNING : detected error but forced to continue!");
}

#[test]
fn checks_find_used_port_and_missing_mount() {
    let mut machine = Fake::joining();
    machine.network.is_port_busy = true;
    machine.host.remove("etc/pve/.vmlist");
    let found = local(&machine.host, &machine, &mut links(&[(0, ADDRESS)]), None);
    let all = texts(&found).join("\n");
    all.assert_contains("uses UDP 10.77.0.2:5405");
    all.assert_contains("systemctl start pve-cluster");
    // Without the mount, the guests are unknown; that cannot be overridden.
    assert!(found.into_result(true, &|_| ()).is_err());
}

#[test]
fn checks_reject_cluster_without_quorum() {
    let found = ask_if(|cluster_state| cluster_state.quorate = Some(false));
    only(&found, "has no quorum");
    assert_eq!(found.into_result(true, &|_| ()).unwrap_err().code(), 3);
    let alone = ask_if(|cluster_state| cluster_state.cluster = None);
    only(&alone, "'pvecm create NAME'");
}

#[test]
fn checks_reject_taken_name_id_and_address() {
    let mut taken = cluster_state();
    taken.nodes.push(named_entry(false));
    let found = ask(&taken, &plan());
    only(&found, "can't add existing node 'n2'");
    assert!(found.faults[0].can_force);
    taken.nodes[1].online = Some(true);
    assert!(!ask(&taken, &plan()).faults[0].can_force);

    let mut wanted = plan();
    wanted.request.id = Some(1);
    let words = "node id 1 belongs to node 'n1': use 2, which is free";
    only(&ask(&cluster_state(), &wanted), words);

    let same =
        ask_if(|cluster_state| cluster_state.nodes[0].addresses = [(0, ADDRESS.to_owned())].into());
    only(&same, "already used on link ring0_addr by node 'n1'");
}

#[test]
fn checks_compare_links_with_cluster() {
    let mut two = cluster_state();
    two.links = vec![0, 1];
    two.nodes[0].addresses.insert(1, "10.77.1.1".to_owned());
    only(&ask(&two, &plan()), "give --link0 --link1");
    only(&ask_with(&two, &[(0, ADDRESS)]), "give --link1");
    let more = ask_with(&cluster_state(), &[(0, ADDRESS), (3, "10.77.3.2")]);
    only(&more, "leave out --link3");
    only(
        &ask_with(&cluster_state(), &[(0, "fd00::2")]),
        "both must be IPv4",
    );
}

#[test]
fn checks_warn_about_swapped_links() {
    let mut two = cluster_state();
    two.links = vec![0, 1, 2];
    two.nodes[0].addresses = (0..)
        .zip(["10.77.0.1", "10.78.0.1", "10.79.0.1"].map(str::to_owned))
        .collect();
    let given = |list: [&str; 3]| {
        let found = ask_with(&two, &Vec::from_iter((0..).zip(list)));
        assert!(found.faults.is_empty(), "{found:?}");
        found.warnings
    };
    let warnings = given(["10.78.0.2", "10.77.0.2", "10.79.0.2"]);
    assert_eq!(
        warnings,
        [
            "links seem to be swapped: 10.78.0.2 of link 0 is in the network of the other nodes' link 1, \
             10.77.0.2 of link 1 is in the network of the other nodes' link 0; did you mean \
             '--link0 10.77.0.2 --link1 10.78.0.2'?"
        ]
    );
    let warnings = given(["10.78.0.2", "10.79.0.2", "10.77.0.2"]);
    warnings[0].assert_ends_with("--link0 10.77.0.2 --link1 10.78.0.2 --link2 10.79.0.2'?");
    // Correct links; links over routers; all links in one network.
    for right in [
        ["10.77.0.2", "10.78.0.2", "10.79.0.2"],
        ["10.77.0.2", "10.78.0.2", "172.16.0.2"],
        ["10.1.0.2", "10.2.0.2", "10.3.0.2"],
    ] {
        assert_eq!(given(right), [""; 0]);
    }
}

#[test]
fn checks_cover_clock_qdevice_and_reachability() {
    let found = ask_if(|cluster_state| cluster_state.ahead = Some(-5));
    assert!(found.faults.is_empty());
    found.warnings[0].assert_contains("5 s behind");
    let early = ask_if(|cluster_state| cluster_state.ahead = Some(3600));
    only(&early, "3600 s ahead of");
    let device = ask_if(|cluster_state| cluster_state.has_device = true);
    only(&device, "'apt install corosync-qdevice'");

    let mut machine = Fake::joining();
    machine.network.reach = Reach::Unreachable("no route to host".to_owned());
    let found = cluster("n1", &cluster_state(), &plan(), &machine);
    let words = "no route from 10.77.0.2 to node 'n1' at 10.77.0.1: no route to host";
    only(&found, words);
    machine.network.reach = Reach::Silent;
    let found = cluster("n1", &cluster_state(), &plan(), &machine);
    assert!(found.faults.is_empty(), "{found:?}");
    found.warnings[0].assert_contains("UDP port 5405");
    // An offline node need not respond.
    let mut off = cluster_state();
    off.nodes[0].online = Some(false);
    assert_eq!(cluster("n1", &off, &plan(), &machine), Faults::default());
}

#[test]
fn join_rejects_cwd_in_etc_pve() {
    let machine = Fake::joining();
    let host = &machine.host;
    check_working_directory(host, &host.paths.at("root")).unwrap();
    for inside in ["", "priv/lock"] {
        let refused = check_working_directory(host, &host.paths.pve(inside));
        assert_eq!(refused.unwrap_err().code(), 2);
    }
}

#[test]
fn checks_warn_about_lost_large_packets() {
    let mut machine = Fake::joining();
    machine.network.too_large = Some(9000);
    let found = cluster("n1", &cluster_state(), &plan(), &machine);
    assert!(found.faults.is_empty());
    let text = found.warnings.join("\n");
    text.assert_contains("link 0: 9000-byte packets");
    text.assert_contains("the same MTU");
}
