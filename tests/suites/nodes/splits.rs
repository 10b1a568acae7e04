//! Saves of `corosync.conf` that could split the cluster or isolate a node, on both messaging daemons.

use std::fs;
use std::time::Duration;

use nix::errno::Errno;
use serde_json::Value;
use tests::expect::{assert_contains, await_key, await_log, await_ok, await_true, await_view};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::daemon::{binary, built};
use tests::lab::quorum::QuorumView;
use tests::lab::tenants::{device, device_section, device_server};
use tests::lab::{Lab, Program, Requirement, available, needs};
use tests::or_skip;

use crate::conf::install;
use crate::support::{NODES, settle, sh, three_nodes_with};

const COROSYNC: &str = "corosync";
const LITE: &str = "corosync-lite";
const LOCK: &str = "priv/lock/job";

/// The next version of the file, with only these nodes and no options for quorum.
fn with_nodes(settings: &mut Settings, nodes: &[usize]) -> String {
    settings.config_version += 1;
    settings.nodes = nodes.to_vec();
    settings.quorum.clear();
    settings.render()
}

/// Waits until `pvecm status` has a problem with this cause. Returns its remedy.
fn await_remedy(cluster: &Cluster, id: usize, cause: &str) -> String {
    let pvecm = built("pvecm", "PVECM_BIN").unwrap();
    let status = format!("'{}' status --output-format json", pvecm.display());
    await_ok(SYNC_DEADLINE, cause, || {
        let said = cluster.lab.host(id).sh(&status)?.stdout;
        let status: Value = serde_json::from_str(&said)?;
        let mut problems = status["health"]["problems"]
            .as_array()
            .into_iter()
            .flatten();
        let found = problems.find(|it| it["what"].as_str().is_some_and(|it| it.contains(cause)));
        let remedy = found.and_then(|it| it["remedy"].as_str());
        remedy.map(str::to_owned).ok_or(anyhow::anyhow!("{said}"))
    })
}

/// n2 and n3 would have quorum when n3 boots.
fn node_that_is_off_counts(messaging: &str) {
    let mut settings = Settings::new(3).with_messaging(messaging);
    let mut cluster = or_skip!(three_nodes_with(&settings));
    cluster.power_off(3);
    cluster.await_online(1, 2).unwrap();
    let renumbered = with_nodes(&mut settings, &NODES).replace("nodeid: 2", "nodeid: 7");
    let alone = with_nodes(&mut settings, &[1]);
    fs::write(cluster.lab.host(1).path("/root/corosync.conf"), &alone).unwrap();
    let restore =
        "tar -cC /root corosync.conf | pmxcfs replace --yes --any-mode --from . - corosync.conf";
    let said = sh(&cluster, 1, &format!("if {restore} 2>&1; then exit 1; fi"));
    assert_contains(&said, "it drops n2, n3, which could have quorum together");
    for (text, advice) in [
        (alone, "remove one node at a time"),
        (renumbered, "stop Corosync on n2 first"),
    ] {
        let refused = install(&cluster, 1, text.as_bytes());
        assert_eq!(files::errno(refused), Errno::EINVAL);
        assert_contains(&cluster.pmxcfs(1).unwrap().log(), advice);
    }
    cluster.start_node(3).unwrap();
    settle(&cluster);
}

#[test]
fn node_that_is_off_counts_on_corosync() {
    node_that_is_off_counts(COROSYNC);
}

#[test]
fn node_that_is_off_counts_on_lite() {
    node_that_is_off_counts(LITE);
}

/// Two nodes, each of which can have quorum alone, and the programs of their QDevice if they have one.
fn pair(messaging: &str, has_device: bool) -> Option<(Cluster, Settings, Vec<Program>)> {
    if !available(&needs::CLUSTER) || has_device && !available(&[Requirement::Qdevice]) {
        return None;
    }
    let mut settings = Settings::new(2).with_messaging(messaging);
    settings.quorum.push(match has_device {
        true => device_section(2),
        false => "two_node: 1".to_owned(),
    });
    let lab = Lab::new(2).unwrap();
    let corosync = Corosync::start_cluster(&lab, &settings).unwrap();
    let mut programs = Vec::new();
    if has_device {
        programs.push(device_server(lab.host(2)).unwrap());
        programs.extend(lab.hosts().iter().map(|host| device(host).unwrap()));
        for host in lab.hosts() {
            await_view(SYNC_DEADLINE, host, |view| view.total == 3);
        }
    }
    let binaries = [binary().unwrap(), binary().unwrap()];
    let cluster = Cluster::over(lab, corosync, &binaries).unwrap();
    Some((cluster, settings, programs))
}

/// n1 saves a file for itself alone.
fn dropped_node_is_read_only(messaging: &str, has_device: bool) {
    let (mut cluster, mut settings, _programs) = or_skip!(pair(messaging, has_device));
    fs::create_dir_all(cluster.path(1, "priv/lock")).unwrap();
    install(&cluster, 1, with_nodes(&mut settings, &[1]).as_bytes()).unwrap();
    // Corosync applies a file that lacks its own node, so its quorum there is not defined.
    for id in [1, 2]
        .into_iter()
        .filter(|id| *id == 1 || messaging == LITE)
    {
        let is_alone = |view: &QuorumView| view.members == [id] && view.quorate;
        await_view(SYNC_DEADLINE, cluster.lab.host(id), is_alone);
    }
    cluster.await_writable(1, true).unwrap();
    fs::create_dir(cluster.path(1, LOCK)).unwrap();
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.pmxcfs[1].take().unwrap().stop().unwrap();
            cluster.start_pmxcfs(2, &[]).unwrap();
        }
        let granted = fs::create_dir(cluster.path(2, LOCK));
        assert_eq!(files::errno(granted), Errno::EACCES);
        let cause = "corosync.conf does not list this node";
        await_log(SYNC_DEADLINE, cluster.pmxcfs(2).unwrap(), cause);
        assert_contains(&await_remedy(&cluster, 2, cause), "'pvecm readd'");
        cluster.await_writable(2, false).unwrap();
        assert_contains(&sh(&cluster, 2, "cat /etc/pve/.members"), "\"quorate\": 0");
    }
    if messaging == LITE && !has_device {
        // It was a mistake.
        install(&cluster, 1, with_nodes(&mut settings, &[1, 2]).as_bytes()).unwrap();
        settle(&cluster);
        fs::remove_dir(cluster.path(2, LOCK)).unwrap();
        fs::create_dir(cluster.path(2, LOCK)).unwrap();
    } else {
        cluster.pmxcfs[1].take().unwrap().stop().unwrap();
        cluster.start_pmxcfs(2, &["-l"]).unwrap();
        fs::write(cluster.path(2, "note"), "local mode is exempt").unwrap();
    }
}

#[test]
fn dropped_node_with_two_node_is_read_only_on_corosync() {
    dropped_node_is_read_only(COROSYNC, false);
}

#[test]
fn dropped_node_with_two_node_is_read_only_on_lite() {
    dropped_node_is_read_only(LITE, false);
}

#[test]
fn dropped_node_with_qdevice_is_read_only_on_corosync() {
    dropped_node_is_read_only(COROSYNC, true);
}

#[test]
fn dropped_node_with_qdevice_is_read_only_on_lite() {
    dropped_node_is_read_only(LITE, true);
}

/// Saves the next version of the file with these edits, and has all nodes reload it.
fn save(cluster: &Cluster, settings: &mut Settings, edits: &[(&str, &str)]) {
    let edit = |text: String, (old, new): &(&str, &str)| text.replace(old, new);
    let text = edits.iter().fold(with_nodes(settings, &NODES), edit);
    install(cluster, 1, text.as_bytes()).unwrap();
    let version = format!("config_version: {}$", settings.config_version);
    for host in cluster.lab.hosts() {
        await_ok(SYNC_DEADLINE, "the host's file", || {
            host.sh_ok(&format!("grep '{version}' /etc/corosync/corosync.conf"))
        });
    }
    // A node may write its file after the reload that the save requests. Corosync rejects some of these files.
    cluster.lab.host(2).sh("corosync-cfgtool -R").unwrap();
}

/// Checks that a change passes from n3 to n1 in this ring.
fn assert_member(cluster: &Cluster, ring: &str, note: &str) {
    fs::write(cluster.path(3, "note"), note).unwrap();
    assert_eq!(sh(cluster, 1, "cat /etc/pve/note"), note);
    assert_eq!(ring_of(cluster), ring, "{note}");
}

fn ring_of(cluster: &Cluster) -> String {
    QuorumView::of(cluster.lab.host(3)).unwrap().ring
}

/// Waits until all links of n3 but so many are up.
fn await_links_down(cluster: &Cluster, count: usize) {
    await_true(SYNC_DEADLINE, "the links of n3", || {
        let links = cluster.lab.host(3).run("corosync-cfgtool -n");
        links.matches("enabled connected").count() == 4 - count
    });
}

const FIRST: (&str, &str) = ("10.77.0.3\n", "10.77.0.33\n");
const SECOND: (&str, &str) = ("10.78.0.3\n", "10.78.0.33\n");
const WITHOUT_FIRST: [(&str, &str); 2] = [
    ("ring0_addr", "# ring0_addr"),
    ("  interface {\n    linknumber: 0\n  }\n", ""),
];

/// n3 is given addresses that its host lacks. Returns the cluster with the old ones, and with n3's second link dead.
fn wrong_addresses_isolate_no_node(settings: &mut Settings) -> Option<Cluster> {
    // The ring must last, also when this machine pauses for a second.
    settings.token = Duration::from_secs(2);
    let cluster = three_nodes_with(settings)?;
    await_links_down(&cluster, 0);
    let ring = ring_of(&cluster);
    save(&cluster, settings, &[FIRST]);
    save(&cluster, settings, &[FIRST, SECOND]);
    assert_member(&cluster, &ring, "one save for each link");
    save(&cluster, settings, &[]);
    await_links_down(&cluster, 0);
    cluster.lab.set_cable(3, 1, false).unwrap();
    await_links_down(&cluster, 2);
    save(&cluster, settings, &[FIRST]);
    assert_member(&cluster, &ring, "the other link is dead");
    save(&cluster, settings, &[]);
    Some(cluster)
}

#[test]
fn no_edit_of_links_isolates_a_node_on_lite() {
    let mut settings = Settings::new(3).with_messaging(LITE);
    let cluster = or_skip!(wrong_addresses_isolate_no_node(&mut settings));
    let ring = ring_of(&cluster);
    save(&cluster, &mut settings, &WITHOUT_FIRST);
    let daemon = cluster.corosync(1).unwrap();
    await_log(SYNC_DEADLINE, daemon, "link 0 to node 3 stays in use");
    assert_member(&cluster, &ring, "the working link is dropped");
    cluster.lab.set_cable(3, 1, true).unwrap();
    await_log(
        SYNC_DEADLINE,
        daemon,
        "from 10.77.0.1 to 10.77.0.3 is closed",
    );
    cluster.lab.set_cable(3, 0, false).unwrap();
    assert_member(&cluster, &ring, "the other link has taken over");
}

#[test]
#[ignore = "shows what Corosync does with the same edits"]
fn only_a_dropped_link_isolates_a_node_on_corosync() {
    let mut settings = Settings::new(3).with_messaging(COROSYNC);
    let cluster = or_skip!(wrong_addresses_isolate_no_node(&mut settings));
    save(&cluster, &mut settings, &WITHOUT_FIRST);
    cluster.await_writable(3, false).unwrap();
}

#[test]
#[ignore = "the other tests of these edits cover each daemon"]
fn wrong_addresses_isolate_no_node_in_a_mixed_ring() {
    let mut settings = Settings::new(3).with_messaging("corosync-lite:corosync");
    or_skip!(wrong_addresses_isolate_no_node(&mut settings));
}

/// The only address of n3 is edited before n3 has the new one, and its network fails for a while. Then it gets the
/// address, and these nodes restart their daemons.
fn new_address_waits_for_its_node(messaging: &str, restarting: &[usize]) {
    const NEW: &str = "10.77.0.33";
    let mut settings = Settings::new(3).with_messaging(messaging);
    settings.links = 1;
    let mut cluster = or_skip!(three_nodes_with(&settings));
    let old = cluster.lab.host(3).address(0);
    save(&cluster, &mut settings, &[FIRST]);
    cluster.lab.isolate(3).unwrap();
    cluster.await_online(1, 2).unwrap();
    cluster.await_writable(3, false).unwrap();
    cluster.lab.heal().unwrap();
    settle(&cluster);
    let remedy = await_remedy(&cluster, 1, &format!("{old} for n3 on link 0"));
    assert_contains(
        &remedy,
        "give n3 the new address and restart Corosync there",
    );

    let interface = format!("$(ip -o address show to {old} | cut -d' ' -f2)");
    let add = format!("ip address add {NEW}/24 dev {interface}");
    cluster.lab.host(3).run(&add);
    for &id in restarting {
        cluster.corosync[id - 1].take().unwrap().stop().unwrap();
    }
    for &id in restarting {
        cluster.start_corosync(id).unwrap();
    }
    for host in cluster.lab.hosts() {
        await_key(SYNC_DEADLINE, host, "nodelist.node.2.ring0_addr", NEW);
        await_view(SYNC_DEADLINE, host, |view| view.members == NODES);
        await_true(SYNC_DEADLINE, "links with the new address", || {
            let links = host.run("corosync-cfgtool -n");
            let is_old = |word: &str| word == old;
            !links.split(['(', '-', '>', ')']).any(is_old)
        });
    }
    settle(&cluster);
}

#[test]
fn new_address_waits_for_its_node_on_corosync() {
    new_address_waits_for_its_node(COROSYNC, &NODES);
}

#[test]
fn new_address_waits_for_its_node_on_lite() {
    new_address_waits_for_its_node(LITE, &[]);
}

#[test]
fn new_address_waits_for_its_node_in_a_mixed_ring() {
    new_address_waits_for_its_node("corosync-lite:corosync", &[2, 3]);
}
