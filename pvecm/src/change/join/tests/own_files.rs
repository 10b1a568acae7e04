//! A join names the files that the node had.

use super::plan;
use super::steps::FakePeer;
use crate::change::join::{OwnFiles, Plan, join};
use crate::change::tests::fake::Fake;
use crate::host::test_node::TestNode;
use crate::test_support::{AssertResult as _, AssertText as _};

/// All that a join says on a node with these files and `storage.cfg`.
fn said(files: &[&str], is_dry_run: bool) -> String {
    let mut machine = Fake::joining();
    machine.cluster.files = vec![
        ("storage.cfg", "nfs: nas\n".to_owned()),
        ("nginx/same.conf", "own".to_owned()),
    ];
    for file in files {
        machine.host.write(&format!("etc/pve/{file}"), "own");
    }
    let (host, peer) = (&machine.host, &mut FakePeer::new());
    join(host, &mut plan(), peer, &machine, is_dry_run).unwrap();
    let root = host.paths.at("").display().to_string();
    machine.said().replace(&root, "/")
}

#[test]
fn own_files_are_named_with_their_commands() {
    let files = [
        "caddy/Caddyfile",
        "caddy/sites/a",
        "cluster-id",
        "nginx/my site.conf",
        "nginx/same.conf",
        "nodes/n2/lrm_status",
        "nodes/n2/pve-ssl.pem",
        "nodes/old/config",
        "priv/pve-root-ca.key",
        "storage.former-cluster",
        "virtual-guest/used-guest-ids",
    ];
    let named = "':\n  caddy/Caddyfile\n  caddy/sites/a\n  nginx/my site.conf\n  nginx/same.conf\n  \
                 nodes/old/config\n  storage.cfg\nafter the join, 'pmxcfs replace";
    said(&files, true).assert_contains(named);
    let said = said(&files, false);
    said.assert_contains(named);
    let (_, advice) = said.split_once("to all nodes, run:\n").unwrap();
    let (commands, rest) = advice.split_once("the cluster has other versions").unwrap();
    commands
        .assert_starts_with("  pmxcfs replace --keep-newer /var/lib/pve-cluster/backup/config-");
    let places = commands.lines().filter_map(|it| it.split_once(".sql.gz "));
    let wanted = [
        "/etc/pve/caddy",
        "'/etc/pve/nginx/my site.conf'",
        "/etc/pve/nodes/old/config",
    ];
    assert_eq!(Vec::from_iter(places.map(|it| it.1)), wanted);
    rest.assert_contains("had:\n  storage.cfg");
    rest.assert_lacks("same.conf");
}

#[test]
fn long_lists_of_own_files_are_cut() {
    let files = Vec::from_iter((0..30).map(|number| format!("f{number}")));
    let said = said(&Vec::from_iter(files.iter().map(String::as_str)), false);
    said.assert_contains_all(&[
        "  and 11 more",
        "  and 10 more",
        "'pmxcfs ls -r --database ",
    ]);
}

#[test]
fn file_that_is_saved_after_the_checks_stops_the_join() {
    let machine = Fake::joining();
    machine.host.write("etc/pve/late", "own");
    let mut plan = Plan {
        replaces_files: false,
        ..plan()
    };
    join(
        &machine.host,
        &mut plan,
        &mut FakePeer::new(),
        &machine,
        false,
    )
    .assert_fails("(late");
    assert_eq!(machine.host.read("etc/pve/late"), "own");
}

#[test]
fn files_of_proxmox_ve_count_once_they_are_edited() {
    let host = TestNode::mounted(&[]);
    let refusal = || OwnFiles::read(&host.paths, &[]).refusal(&host);
    let files = [
        (
            "datacenter.cfg",
            "keyboard: en-us\n",
            "migration: insecure\n",
        ),
        ("replication.cfg", "", "local: 100-0\n"),
        (
            "storage.cfg",
            "dir: local\n\tpath /var/lib/vz\n\nzfspool: local-zfs\n\tsparse\n",
            "\nnfs: nas\n",
        ),
        (
            "user.cfg",
            "user:root@pam:1:0:::root@example.org::\n\n",
            "user:ann@pve:1:0::::::\n",
        ),
    ];
    for (name, installed, _) in files {
        host.write(&format!("etc/pve/{name}"), installed);
    }
    // No other installation creates them.
    assert!(refusal().is_some());
    host.write("usr/bin/pveproxy", "");
    assert_eq!(refusal(), None);
    for (name, installed, added) in files {
        let path = format!("etc/pve/{name}");
        host.write(&path, [installed, added].concat());
        refusal().unwrap().assert_contains(&format!("({name})"));
        host.write(&path, installed);
    }
}
