//! Tests of the checks of files.

use super::*;

#[test]
fn configuration_drift_is_found() {
    one(
        &[
            "FAIL configuration /etc/corosync/corosync.conf",
            "version 3 is older than the cluster's, 4",
        ],
        |facts| {
            facts.local_conf = edited("config_version: 4", "config_version: 3");
            facts.messaging.as_mut().unwrap().status.config_version = Some(3);
            for peer in facts.messaging.as_mut().unwrap().peers.values_mut() {
                peer.config_version = Some(3);
            }
        },
    );
    let found = after(|facts| facts.local_conf = edited("config_version: 4", "config_version: 5"));
    assert!(
        found[0].contains("version 5 is newer than the cluster's, 4"),
        "{found:?}"
    );
    assert!(
        found[0].contains("raise its config_version above 5"),
        "{found:?}"
    );
    assert!(
        found[1].contains("version 5 is on disk, corosync runs 4"),
        "{found:?}"
    );
    one(
        &["FAIL configuration", "its text is not that of"],
        |facts| {
            facts.local_conf = edited("secauth: on", "secauth: on\n  token: 3000");
        },
    );
    one(
        &["FAIL configuration /etc/corosync/corosync.conf: not found"],
        |facts| facts.local_conf = Text::Absent,
    );
    let found = after(|facts| files(facts).conf = Text::Absent);
    assert!(
        found[0].contains("if this node has left the cluster"),
        "{found:?}"
    );
    one(
        &[
            "FAIL configuration /etc/pve/corosync.conf",
            "unable to read config version",
        ],
        |facts| {
            files(facts).conf = edited("config_version", "version_of_config");
            facts.services.clear();
        },
    );
}

#[test]
fn configuration_faults_are_found() {
    let both = |from: &'static str, to: &'static str| {
        move |facts: &mut Facts| {
            facts.local_conf = edited(from, to);
            files(facts).conf = edited(from, to);
        }
    };
    one(
        &["warn configuration", "authentication/encryption is not"],
        both("secauth: on", "secauth: off"),
    );
    let removed = after(|facts| {
        let node = CONF.find("  node {\n    name: n1\n").unwrap();
        let end = node + CONF[node..].find("  }\n").unwrap() + 4;
        let text = CONF.replace(&CONF[node..end], "");
        facts.local_conf = Text::Found(text.clone().into());
        files(facts).conf = Text::Found(text.into());
    });
    let removed = removed.join("\n");
    assert!(
        removed.contains("'pvecm leave' here separates it"),
        "{removed}"
    );
    assert!(
        !removed.contains("rm -r") && !removed.contains("--force-local"),
        "{removed}"
    );
    some(
        "address 10.78.0.9 on link 1 is on none of its interfaces",
        both("ring1_addr: 10.78.0.1", "ring1_addr: 10.78.0.9"),
    );
    // Every interface has a link-local address, too.
    some(
        "'pvecm link set-address 1 n1 10.78.0.1' on a member",
        |facts| {
            both("ring1_addr: 10.78.0.1", "ring1_addr: 10.78.0.9")(facts);
            let address = "fe80::1".parse().unwrap();
            let network = Some("fe80::1/64".parse().unwrap());
            let link_local = Interface {
                address,
                network,
                ..interface(1)
            };
            facts.interfaces.push(link_local);
        },
    );
    some(
        "node 'n3' is missing address for link 1",
        both("    ring1_addr: 10.78.0.3\n", ""),
    );
    let found = after(|facts| {
        both("ring0_addr: 10.77.0.1", "ring0_addr: n1.lab")(facts);
        let at = vec!["10.77.0.1".parse().unwrap()];
        facts.resolved = BTreeMap::from([("n1.lab".to_owned(), at)]);
    });
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].starts_with("warn configuration"), "{found:?}");
}

#[test]
fn key_problems_are_found() {
    let key = |mode, size| Some(Mode { mode, uid: 0, size });
    one(&["FAIL key", "not found"], |facts| facts.authkey = None);
    one(
        &["FAIL key", "mode 0644: who reads it", "chmod 0400"],
        |facts| facts.authkey = key(0o644, 256),
    );
    one(&["FAIL key", "5 bytes are no key"], |facts| {
        facts.authkey = key(0o400, 5)
    });
    one(&["warn key", "mode 0600"], |facts| {
        facts.authkey = key(0o600, 256)
    });
}

#[test]
fn certificate_problems_are_found() {
    const FILE: &str = "/etc/pve/nodes/n2/pve-ssl.pem";
    one(
        &[
            "FAIL certificates",
            FILE,
            "expired 2 days ago",
            "on n2: 'pvecm updatecerts --force'",
        ],
        |facts| content(facts).ends_in = -2 * DAY,
    );
    one(&["warn certificates", FILE, "expires in 9 days"], |facts| {
        content(facts).ends_in = 9 * DAY + 5
    });
    one(&["FAIL certificates", "not valid yet"], |facts| {
        content(facts).starts_in = 60
    });
    one(&["FAIL certificates", "not issued by the CA"], |facts| {
        files(facts).certificates[1].is_signed = Some(false)
    });
    one(
        &["warn certificates", "the name 'n2' is not in it"],
        |facts| content(facts).names.clear(),
    );
    one(
        &["warn certificates", "address 10.77.0.2 is not in it"],
        |facts| content(facts).addresses.clear(),
    );
    one(
        &[
            "warn certificates",
            "n1: this node has none",
            "'pvecm updatecerts'",
        ],
        |facts| drop(files(facts).certificates.remove(0)),
    );
    one(&["FAIL certificates", "garbage"], |facts| {
        // The expected certificate is then unknown.
        files(facts).certificates[1].content = Err("garbage".to_owned());
    });
    one(
        &[
            "warn certificates n2",
            "a certificate that the cluster does not know (FF)",
        ],
        |facts| {
            facts
                .services
                .get_mut("n2")
                .unwrap()
                .as_mut()
                .unwrap()
                .fingerprint = "FF".to_owned();
        },
    );
}

#[test]
fn unsuitable_settings_are_found() {
    let quorum = |line: &'static str, nodes: usize| {
        move |facts: &mut Facts| {
            let provider = "  provider: corosync_votequorum\n";
            let mut text = CONF.replace(provider, &format!("{provider}  {line}\n"));
            for gone in nodes + 1..=3 {
                let begin = text
                    .find(&format!("  node {{\n    name: n{gone}\n"))
                    .unwrap();
                let end = begin + text[begin..].find("  }\n").unwrap() + 4;
                text.replace_range(begin..end, "");
            }
            facts.local_conf = Text::Found(text.clone().into_bytes());
            files(facts).conf = Text::Found(text.into_bytes());
        }
    };
    one(
        &[
            "FAIL configuration",
            "'two_node: 1' with 3 nodes",
            "take 'two_node' out of the section quorum",
        ],
        quorum("two_node: 1", 3),
    );
    some("'two_node: 1' with one node", quorum("two_node: 1", 1));
    one(
        &["FAIL configuration", "'expected_votes: 2'", "have 3 votes"],
        quorum("expected_votes: 2", 3),
    );
    one(
        &[
            "warn configuration",
            "'expected_votes: 5'",
            "take 'expected_votes' out of the section quorum",
        ],
        quorum("expected_votes: 5", 3),
    );
    for (fits, nodes) in [
        ("two_node: 1", 2),
        ("expected_votes: 3", 3),
        ("expected_votes: 0", 3),
    ] {
        let found = after(quorum(fits, nodes)).join("\n");
        assert!(
            !found.contains("two_node") && !found.contains("expected_votes"),
            "{found}"
        );
    }
}

#[test]
fn leftovers_of_others_are_found() {
    let ghost = |guests: &[u32]| {
        let guests = guests.to_vec();
        move |facts: &mut Facts| drop(files(facts).directories.insert("old".to_owned(), guests))
    };
    one(
        &[
            "warn directories /etc/pve/nodes/old",
            "no node 'old'",
            "'pvecm delnode old --purge'",
        ],
        ghost(&[]),
    );
    one(
        &["FAIL directories", "guests are in it: 101, 102"],
        ghost(&[101, 102]),
    );
    one(
        &[
            "warn locks /etc/pve/priv/lock/file-user_cfg",
            "taken 300 s ago",
        ],
        |facts| {
            files(facts).locks[0].age = Duration::from_secs(300);
        },
    );
}

#[test]
fn guests_under_old_name_are_found() {
    let alone = |name: &'static str| {
        move |facts: &mut Facts| {
            files(facts).conf = Text::Absent;
            facts.local_conf = Text::Absent;
            facts.messaging = Err("no daemon".to_owned());
            let directories = [("n1".to_owned(), vec![]), (name.to_owned(), vec![100, 101])];
            files(facts).directories = directories.into();
        }
    };
    one(
        &[
            "FAIL directories /etc/pve/nodes/old",
            "'n1', does not have: 100, 101",
            "'pvecm node rename old n1'",
        ],
        alone("old"),
    );
    assert_eq!(after(alone("n1")), Vec::<String>::new());
    // On a member without its configuration, the guests belong to other nodes.
    let member = after(|facts| {
        alone("n2")(facts);
        facts.local_conf = Text::Found(CONF.into());
    });
    assert!(!member.join("\n").contains("rename"), "{member:?}");
}

#[test]
fn renamed_node_differs_from_removed_node() {
    let both = |from: &'static str, to: &'static str| {
        move |facts: &mut Facts| {
            facts.local_conf = edited(from, to);
            files(facts).conf = edited(from, to);
        }
    };
    some(
        "this machine is 'other' there -> 'pvecm node rename other n1'",
        both("name: n1", "name: other"),
    );
    // Without Corosync, the node is identified by its addresses.
    some("'pvecm node rename other n1'", |facts| {
        both("name: n1", "name: other")(facts);
        facts.messaging = Err("no daemon".to_owned());
    });
    some(
        "add 'name: n1' to the entry of this node",
        both("    name: n1\n", ""),
    );
}
