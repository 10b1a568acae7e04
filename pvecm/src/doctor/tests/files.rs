//! Tests of the checks of files.

use pmxcfs_client::members::Cluster;

use super::*;

/// Edits both copies of the configuration.
fn both(from: &'static str, to: &'static str) -> impl FnOnce(&mut Facts) {
    move |facts| set_conf(facts, edited(from, to))
}

/// Replaces both copies of the configuration.
fn cluster_of(ids: RangeInclusive<u32>, quorum: &str) -> impl FnOnce(&mut Facts) {
    move |facts| set_conf(facts, Text::Found(conf_of(ids, quorum).into()))
}

#[test]
fn configuration_drift_is_found() {
    let found = after(|facts| {
        facts.local_conf = edited("config_version: 4", "config_version: 3");
        messaging(facts).status.config_version = Some(3);
        for peer in messaging(facts).peers.values_mut() {
            peer.config_version = Some(3);
        }
    });
    found.assert_one(
        "FAIL configuration /etc/corosync/corosync.conf ... \
         version 3 is older than the cluster's, 4",
    );
    let found = after(|facts| facts.local_conf = edited("config_version: 4", "config_version: 5"));
    found.0[0].assert_contains("version 5 is newer than the cluster's, 4");
    found.0[0].assert_contains("raise its config_version above 5");
    found.0[1].assert_contains("version 5 is on disk, corosync runs 4");
    let found =
        after(|facts| facts.local_conf = edited("secauth: on", "secauth: on\n  token: 3000"));
    found.assert_one("FAIL configuration ... its text is not that of");
    let found = after(|facts| facts.local_conf = Text::Absent);
    found.assert_one("FAIL configuration /etc/corosync/corosync.conf: not found");
    let found = after(|facts| {
        files(facts).conf = Text::Absent;
        files(facts).members.as_mut().unwrap().cluster = Some(Cluster {
            name: "lab".to_owned(),
            version: 4,
            nodes: 3,
            quorate: 1,
        });
    });
    found.0[0].assert_contains("if this node has left the cluster");
    found.0[0].assert_contains("if not: 'cp ");
    let found = after(|facts| {
        files(facts).conf = Text::Absent;
        files(facts).members.as_mut().unwrap().cluster = None;
    });
    found.0[0].assert_contains("if not: fetch the files from the other nodes with");
    found.0[0].assert_contains("'systemctl stop pve-cluster', 'mv ");
    let found = after(|facts| {
        files(facts).conf = edited("config_version", "version_of_config");
        facts.services.clear();
    });
    found.assert_one("FAIL configuration /etc/pve/corosync.conf ... unable to read config version");
}

#[test]
fn configuration_faults_are_found() {
    let found = after(both("secauth: on", "secauth: off"));
    found.assert_one("warn configuration ... authentication/encryption is not");
    let removed = after(cluster_of(2..=3, ""));
    removed.assert_contains("'pvecm leave' here separates it");
    removed.assert_lacks("rm -r");
    removed.assert_lacks("--force-local");
    let found = after(both("ring1_addr: 10.78.0.1", "ring1_addr: ring"));
    found.assert_contains("cannot resolve 'ring', this node's address on link 1");
    let lose_address = |facts: &mut Facts| {
        both("ring1_addr: 10.78.0.1", "ring1_addr: 10.78.0.9")(facts);
        for node in &mut messaging(facts).status.nodes[1..] {
            node.links.get_mut(&1).unwrap().from = "10.78.0.9".to_owned();
        }
    };
    let found = after(lose_address);
    found.assert_contains("address 10.78.0.9 on link 1 is on none of its interfaces");
    // Every interface has a link-local address, too.
    let found = after(|facts| {
        lose_address(facts);
        let mut link_local = interface(1);
        link_local.address = "fe80::1".parse().unwrap();
        link_local.network = Some("fe80::1/64".parse().unwrap());
        facts.interfaces.push(link_local);
    });
    found.assert_contains("'pvecm link set-address 1 n1 10.78.0.1' on a member");
    let found = after(both("    ring1_addr: 10.78.0.3\n", ""));
    found.assert_contains("node 'n3' is missing address for link 1");
    let found = after(|facts| {
        both("ring0_addr: 10.77.0.1", "ring0_addr: n1.lab")(facts);
        let at = vec!["10.77.0.1".parse().unwrap()];
        facts.resolved = BTreeMap::from([("n1.lab".to_owned(), at)]);
    });
    found.assert_one("configuration");
    found.assert_starts_with("warn configuration");
}

#[test]
fn key_problems_are_found() {
    let with = |key| after(|facts| facts.authkey = key);
    with(None).assert_one("FAIL key ... not found");
    with(file(0o644, 256))
        .assert_one("FAIL key ... mode 0644: anyone who can read it ... chmod 0400");
    with(file(0o400, 5)).assert_one("FAIL key ... 5 bytes are not a valid key");
    with(file(0o600, 256)).assert_one("warn key ... mode 0600");
}

#[test]
fn certificate_problems_are_found() {
    let found = after(|facts| content(facts).ends_in = -2 * DAY);
    found.assert_one(
        "FAIL certificates /etc/pve/nodes/n2/pve-ssl.pem ... expired 2 days ago ... \
         on n2: 'pvecm updatecerts --force'",
    );
    let found = after(|facts| content(facts).ends_in = 9 * DAY + 5);
    found.assert_one("warn certificates /etc/pve/nodes/n2/pve-ssl.pem ... expires in 9 days");
    after(|facts| content(facts).starts_in = 60).assert_one("FAIL certificates ... not valid yet");
    let found = after(|facts| {
        files(facts).certificates[1].node = None;
        content(facts).has_key_usage = false;
    });
    found.assert_one("warn certificates ... no key usage ... 'pvecm updatecerts' renews it");
    let found = after(|facts| files(facts).certificates[1].is_signed = Some(false));
    found.assert_one("FAIL certificates ... not issued by the CA");
    let found = after(|facts| content(facts).names.clear());
    found.assert_one("warn certificates ... the name 'n2' is not in it");
    let found = after(|facts| content(facts).addresses.clear());
    found.assert_one("warn certificates ... address 10.77.0.2 is not in it");
    let found = after(|facts| drop(files(facts).certificates.remove(0)));
    found.assert_one("warn certificates ... n1: this node has none ... 'pvecm updatecerts'");
    let found = after(|facts| {
        // The expected certificate is then unknown.
        files(facts).certificates[1].content = Err("garbage".to_owned());
    });
    found.assert_one("FAIL certificates ... garbage");
    let found = after(|facts| service(facts, "n2").fingerprint = "FF".to_owned());
    found.assert_one("warn certificates n2 ... a certificate that the cluster does not know (FF)");
}

#[test]
fn unsuitable_settings_are_found() {
    let quorum = |line, nodes| cluster_of(1..=nodes, line);
    let found = after(quorum("two_node: 1", 3));
    found.assert_one(
        "FAIL configuration ... 'two_node: 1' with 3 nodes ... \
         take 'two_node' out of the section quorum",
    );
    after(quorum("two_node: 1", 1)).assert_contains("'two_node: 1' with one node");
    let found = after(quorum("expected_votes: 2", 3));
    found.assert_one("FAIL configuration ... 'expected_votes: 2' ... have 3 votes");
    let found = after(quorum("expected_votes: 5", 3));
    found.assert_one(
        "warn configuration ... 'expected_votes: 5' ... \
         take 'expected_votes' out of the section quorum",
    );
    for (fits, nodes) in [
        ("two_node: 1", 2),
        ("expected_votes: 3", 3),
        ("expected_votes: 0", 3),
    ] {
        let found = after(quorum(fits, nodes));
        found.assert_lacks("two_node");
        found.assert_lacks("expected_votes");
    }
}

#[test]
fn leftovers_of_others_are_found() {
    let ghost = |guests| after(|it| drop(files(it).directories.insert("old".to_owned(), guests)));
    let found = ghost(vec![]);
    found.assert_one(
        "warn directories /etc/pve/nodes/old ... no node 'old' ... 'pvecm delnode old --purge'",
    );
    ghost(vec![101, 102]).assert_one("FAIL directories ... guests are in it: 101, 102");
    let found = after(|facts| files(facts).locks[0].age = Duration::from_secs(300));
    found.assert_one("warn locks /etc/pve/priv/lock/file-user_cfg ... taken 300 s ago");
}

#[test]
fn lock_of_a_fenced_node_is_no_finding() {
    let found = after(|facts| {
        let lock = &mut files(facts).locks[0];
        (lock.name, lock.age) = ("ha_agent_n2_lock".to_owned(), Duration::from_secs(300));
    });
    found.assert_none();
}

#[test]
fn key_as_proxmox_ve_leaves_it_is_no_failure() {
    for (mode, is_healthy) in [(0o644, true), (0o666, false)] {
        let mut facts = healthy();
        facts.authkey = file(mode, 256);
        let mut found = examine(&facts);
        excuse_key_of_proxmox_ve(&facts, &mut found);
        assert_eq!(Report::new(&facts, found).is_healthy(), is_healthy);
    }
}

#[test]
fn guests_under_old_name_are_found() {
    let alone = |name: &'static str| {
        move |facts: &mut Facts| {
            set_conf(facts, Text::Absent);
            facts.messaging = Err("no daemon".to_owned());
            let directories = [("n1".to_owned(), vec![]), (name.to_owned(), vec![100, 101])];
            files(facts).directories = directories.into();
        }
    };
    let found = after(alone("old"));
    found.assert_one(
        "FAIL directories /etc/pve/nodes/old ... 'n1', does not have: 100, 101 ... \
         'pvecm node rename old n1'",
    );
    after(alone("n1")).assert_none();
    // On a member without its configuration, the guests belong to other nodes.
    let member = after(|facts| {
        alone("n2")(facts);
        facts.local_conf = Text::Found(conf().into());
    });
    member.assert_lacks("rename");
}

#[test]
fn renamed_node_differs_from_removed_node() {
    let found = after(both("name: n1", "name: other"));
    found.assert_contains("this machine is 'other' there -> 'pvecm node rename other n1'");
    // Without Corosync, the node is identified by its addresses.
    let found = after(|facts| {
        both("name: n1", "name: other")(facts);
        facts.messaging = Err("no daemon".to_owned());
    });
    found.assert_contains("'pvecm node rename other n1'");
    after(both("    name: n1\n", "")).assert_contains("add 'name: n1' to the entry of this node");
}
