//! Tests of the checks that involve other nodes.

use super::*;

#[test]
fn missing_quorum_is_found() {
    let found = after(|facts| facts.messaging = Err("no daemon offers".to_owned()));
    found.0[0].assert_contains(
        "FAIL quorum n1: no daemon offers -> 'systemctl reset-failed corosync', then 'systemctl \
         start corosync'",
    );
    let found = after(|facts| {
        facts.mount = Mount::ReadOnly;
        let messaging = messaging(facts);
        let state = messaging.state.as_mut().unwrap();
        state.quorate = false;
        state.votes.total = 1;
        state.members.truncate(1);
        for node in &mut messaging.status.nodes[1..] {
            node.member = false;
            node.reachable = Some(false);
        }
        messaging.peers.clear();
    });
    found.assert_contains("FAIL quorum n1: 1 of 3 votes present, 2 required: not quorate");
    found.assert_contains(
        "for quorum -> if all of them are powered off: 'pvecm quorum --force-local'",
    );
    found.assert_contains(
        "FAIL members n2 (node 2): is not in the ring, and no link to it works (10.77.0.2, \
         10.78.0.2)",
    );
    found.assert_lacks("another key");
    // Links to offline nodes are not reported separately.
    found.assert_lacks("FAIL links");
}

#[test]
fn different_key_is_suspected() {
    let found = after(|facts| {
        let messaging = messaging(facts);
        messaging.status.dropped = [("unauthentic".to_owned(), 7)].into();
        messaging.status.nodes[2].member = false;
        messaging.status.nodes[2].reachable = Some(false);
        messaging.status.ring.members.retain(|id| *id != 3);
        messaging.peers.get_mut(&3).unwrap().config_version = Some(1);
    });
    found.assert_contains("encrypted with a different key");
    // The active version of an offline node is unknown.
    found.assert_lacks("runs version 1");
}

#[test]
fn differing_members_are_found() {
    let found = after(|facts| messaging(facts).status.nodes[1].member = false);
    found.assert_one("FAIL members n2 (node 2) ... is reachable, but not in the ring");
    let found = after(|facts| peer(facts, 3).config_version = Some(3));
    found.assert_one(
        "FAIL members n3 (node 3) ... runs version 3 of corosync.conf, this node version 4",
    );
    let found = after(|facts| peer(facts, 3).onwire = Some([1, 2, 1]));
    found.assert_one("warn members cluster ... different protocol versions: 1, 2");
}

#[test]
fn back_off_is_found() {
    let with = |counter: &'static str| {
        after(|facts| {
            _ = messaging(facts)
                .status
                .counters
                .insert(counter.to_owned(), 1)
        })
    };
    with("backing_off").assert_one("FAIL members ... backing off: no ring formed ... journalctl");
    with("back_offs").assert_one("warn members ... has backed off once");
}

#[test]
fn link_problems_are_found() {
    let found = after(|facts| link(facts).up = false);
    found.assert_one(
        "FAIL links n2 (node 2) ... link 1 from 10.78.0.1 to 10.78.0.2 is down ... \
         'ping 10.78.0.2'",
    );
    let found = after(|facts| link(facts).latency_ms = Some(5.0));
    found.assert_one("warn links ... link 1 has a latency of 5.0 ms, the limit is 5 ms");
    let found = after(|facts| link(facts).latency_ms = Some(10.4));
    found.assert_one("FAIL links ... link 1 has a latency of 10.4 ms, the limit is 10 ms");
    let found = after(|facts| link(facts).loss_percent = Some(60));
    found.assert_one("warn links ... loses 60 % of its pings");
    after(|facts| link(facts).downs = Some(5)).assert_one("warn links ... went down 5 times");
    let found = after(|facts| (link(facts).latency_ms, link(facts).downs) = (Some(10.4), Some(5)));
    found.assert_contains("link 1 has a latency of 10.4 ms");
    found.assert_contains("link 1 went down 5 times");
    let found = after(|facts| {
        let nodes = messaging(facts).status.nodes.iter_mut();
        let links = nodes.flat_map(|node| node.links.values_mut());
        links.for_each(|link| link.latency_ms = None);
    });
    found.assert_one("unknown links ... not measure");
    let found = after(|facts| {
        for node in &mut messaging(facts).status.nodes {
            node.links.remove(&1);
        }
    });
    found.assert_one("warn links n2 (node 2), n3 ... only one network link");
}

#[test]
fn mtu_problems_are_found() {
    let found = after(|facts| {
        facts.interfaces[1].mtu = Some(9000);
        let third = &mut messaging(facts).status.nodes[2];
        third.links.get_mut(&1).unwrap().mtu = 8885;
    });
    found.assert_one(
        "warn mtu n2 (node 2) ... \
         link 1: packets above 1397 bytes are lost, though the MTU of interface eth1 is 9000",
    );
    // Corosync has not noticed that yet.
    let found = after(|facts| {
        facts.lost_packets.insert("10.78.0.3".to_owned(), 1500);
    });
    found.assert_one("warn mtu n3 (node 3) ... link 1: packets of 1500 bytes are lost");
}

#[test]
fn storage_on_only_network_is_found() {
    let storage = || Storage {
        name: "nas".to_owned(),
        address: "10.77.0.200".parse().unwrap(),
    };
    after(|facts| files(facts).storages.push(storage())).assert_none();
    let found = after(|facts| {
        files(facts).storages.push(storage());
        set_conf(facts, edited("ring1_addr", "# ring1_addr"));
    });
    found.assert_one("warn networks n1 ... storage 'nas' is on the only network");
}

#[test]
fn clock_differences_are_found() {
    let ahead = |seconds| move |facts: &mut Facts| service(facts, "n3").ahead = seconds;
    let found = after(ahead(Some(7.0)));
    found.assert_one("warn time n3 ... its clock is 7.0 s ahead of this one's ... chrony");
    let found = after(ahead(Some(-3600.0)));
    found.assert_one("FAIL time n3 ... its clock is 3600.0 s behind this one's");
    after(ahead(None)).assert_one("unknown time n3 ... does not report the time");
    let found = after(|facts| {
        *facts.services.get_mut("n3").unwrap() = Err("no service".to_owned());
    });
    found.assert_one("unknown time n3 ... unknown: no service");
    let found = after(|facts| {
        let time = facts.now + Duration::from_secs(90);
        files(facts).newest = Some((PathBuf::from("/etc/pve/x"), time));
    });
    found.assert_one("FAIL time /etc/pve/x ... changed 90 s in the future");
}

#[test]
fn own_ceph_counts_as_storage() {
    let host = crate::host::test_node::TestNode::new("n1", &["etc/pve"]);
    for (line, wanted) in [
        ("public_network = 10.77.0.2/24", "10.77.0.1"),
        (
            "cluster network = fd00::/64, 10.0.0.0/8 # wide",
            "10.77.0.1",
        ),
        ("public_network = 10.1.0.0/24\n# mon_host = 10.77.0.1", ""),
        (
            "mon_host = [v2:10.1.0.2:3300/0,v1:[fd00::2]:6789] fd00::3",
            "10.1.0.2 fd00::2 fd00::3",
        ),
    ] {
        host.write("etc/pve/ceph.conf", format!("[global]\n\t{line}\n"));
        let (found, gaps) = servers::find(&host.paths, &[interface(0)]);
        Vec::from_iter(found.iter().map(|it| it.address.to_string()))
            .join(" ")
            .assert_is(wanted);
        assert_eq!(gaps, [""; 0]);
    }
}
