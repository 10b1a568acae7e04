//! Tests of the checks of a single node.

use super::*;
use crate::error::code;
use crate::host::test_node::TestNode;
use crate::test_support::assert_error;

#[test]
fn mount_problems_are_found() {
    let all = |mount| after(|facts| (facts.mount, facts.files) = (mount, None));
    all(Mount::Absent(0))
        .assert_contains("FAIL mount /etc/pve: the cluster file system is not mounted ->");
    all(Mount::Absent(3)).assert_contains("its mountpoint has 3 entries");
    all(Mount::Dead("gone".to_owned())).assert_contains("-> 'umount -l /etc/pve'");
    all(Mount::Hanging).assert_contains("does not answer");
    all(Mount::Hanging).assert_contains(
        "unknown configuration /etc/corosync/corosync.conf: version 4; not compared",
    );
    let found = after(|facts| facts.mount = Mount::ReadOnly);
    found.assert_one("FAIL mount ... though there is quorum ... full disk");
    all(Mount::ReadOnly).assert_contains("though there is quorum");
    let alone = after(|facts: &mut Facts| {
        facts.mount = Mount::ReadOnly;
        facts.messaging = Err("gone".to_owned());
    });
    alone.assert_contains("there is no quorum -> 'pvecm status'");
}

#[test]
fn name_problems_are_found() {
    let at = |text: &str| Ok(vec![text.parse().unwrap()]);
    // The node's address is that of its first link.
    after(|facts| facts.addresses = at("127.0.1.1")).assert_none();
    // Without a cluster, it is unclear which of two addresses counts.
    let alone = |facts: &mut Facts| set_conf(facts, Text::Absent);
    let found = after(|facts| {
        alone(facts);
        facts.addresses = at("127.0.1.1");
    });
    found.assert_contains("warn name n1: the name resolves to a loopback address only");
    let found = after(|facts| {
        alone(facts);
        facts.addresses = Err("gone".to_owned());
    });
    found.assert_contains("reach: add the line '10.77.0.1 n1' to /etc/hosts");
    // A bridge without a port has an address that no other node reaches.
    let found = after(|facts| {
        alone(facts);
        facts.addresses = at("127.0.1.1");
        facts.interfaces[1].is_connected = false;
    });
    found.assert_lacks(" name ");
    let found = after(|facts| facts.addresses = at("10.9.9.9"));
    found.assert_one("FAIL name n1 ... 10.9.9.9, which is not an address of this node");
    let found = after(|facts| facts.addresses = at("10.78.0.1"));
    found.assert_one("FAIL name n1 ... the other nodes know 10.77.0.1");
}

#[test]
fn database_and_disk_problems_are_found() {
    let found = after(|facts| facts.database = Database::Absent);
    found.assert_one("FAIL database ... not found, though");
    let found = after(|facts| facts.database = Database::Bad("page 7".to_owned()));
    found.assert_one("FAIL database ... page 7 ... fetch it from the other nodes");
    let found = after(|facts| facts.database = Database::Unknown("busy".to_owned()));
    found.assert_one("unknown database");
    let odd = |mode| Database::Good {
        version: 1,
        notes: vec!["odd".to_owned()],
        mode: file(mode, 1),
    };
    after(|facts| facts.database = odd(0o600)).assert_one("warn database ... odd");
    let found = after(|facts| facts.database = odd(0o644));
    found.0[1].assert_contains("mode 0644: others may read");
    let size = 1 << 40;
    let disk = |free, files| Ok(Disk { free, size, files });
    after(|facts| facts.disk = disk(5 << 20, None)).assert_one("FAIL disk ... 5 MiB of");
    after(|facts| facts.disk = disk(500 << 20, None)).assert_one("warn disk ... 500 MiB of");
    after(|facts| facts.disk = disk(1 << 39, Some(3))).assert_one("FAIL disk ... room for 3 files");
    after(|facts| facts.disk = Err("?".to_owned())).assert_one("unknown disk");
}

#[test]
fn interrupted_changes_and_programs_are_found() {
    let journal = |is_stale, goes_on| {
        Some(Journal {
            command: "pvecm create lab".to_owned(),
            when: "on a day".to_owned(),
            is_stale,
            goes_on,
        })
    };
    let what = "FAIL changes ... 'pvecm create lab' was interrupted on a day";
    let found = after(|facts| facts.journal = journal(false, false));
    found.assert_one(&format!("{what} ... run it again"));
    let found = after(|facts| facts.journal = journal(true, false));
    found.assert_one(&format!("{what} ... 'pvecm undo --forget'"));
    let found = after(|facts| facts.journal = journal(true, true));
    found.assert_one("unknown changes ... 'pvecm create lab' is running");
    let found = after(|facts| facts.programs[0].outdated = vec![7, 9]);
    found.assert_one(
        "warn versions ... process 7, 9 runs an older corosync ... 'systemctl restart corosync'",
    );
}

#[test]
fn links_only_on_storage_network_are_refused() {
    let host = TestNode::new("n1", &["etc/pve"]);
    let here = ["127.0.0.1".parse().unwrap()];
    assert_eq!(refuse_storage_network(&host, &here), Ok(()));
    let storage = "nfs: slow\n\tserver 127.0.0.9\n\texport /x\n";
    std::fs::write(host.paths.pve("storage.cfg"), storage).unwrap();
    let refused = refuse_storage_network(&host, &here).unwrap_err();
    assert_error(&refused, code::REFUSED, "storage 'slow' (127.0.0.9)");
    assert_eq!(refuse_storage_network(&host, &[]), Ok(()));
}

#[test]
fn replication_names_conflicts_and_limiting_nodes() {
    let found = after(|facts| facts.replication.conflicts = Some(2));
    found.assert_one("warn replication ... 2 open conflicts ... 'pmxcfs conflicts'");
    let found =
        after(|facts| facts.replication.limited_by = vec!["n2".to_owned(), "n3".to_owned()]);
    found.assert_one("warn replication ... limited by n2, n3");
    after(|facts| facts.replication.conflicts = None).assert_one("unknown replication");
}

#[test]
fn local_mode_replaces_advice_on_corosync() {
    let found = after(|facts| {
        facts.replication.mode = Some("local".to_owned());
        facts.messaging = Err("enter its network namespace".to_owned());
    });
    found.0[0].assert_starts_with("FAIL replication n1: this node is in local mode");
    found.assert_lacks("namespace");
}

#[test]
fn web_server_and_stale_keys_are_reported() {
    let with = |group: &str, readers: &[&str], has_other_keys| {
        let access = Access {
            group: group.to_owned(),
            readers: readers.iter().map(|name| (*name).to_owned()).collect(),
            has_other_keys,
        };
        move |facts: &mut Facts| facts.access = Some(access)
    };

    let found = after(with("www-data", &["nginx"], false));
    found.assert_one("warn access ... TLS keys ... nginx ... group = root");
    after(with("www-data", &[], false)).assert_none();
    after(with("backup", &["restic"], false)).assert_none();
    after(with("root", &[], true)).assert_one("pvecm-ssh-keys");
}

#[test]
fn old_backup_is_found() {
    use super::super::{backup::newest, facts::Backup};
    let day = Duration::from_secs(86_400);
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("backup");
    std::fs::create_dir_all(folder.join("replaced-9")).unwrap();
    let path = folder.join("config-7-auto.tar.gz");
    std::fs::write(&path, "x").unwrap();
    let found = |facts: &mut Facts, days| {
        let time = std::time::UNIX_EPOCH + facts.now - day * days;
        let file = std::fs::File::open(&path).unwrap();
        file.set_modified(time).unwrap();
        facts.backup = newest(&dir.path().join("config.db"));
    };
    after(|facts| found(facts, 2)).assert_none();
    after(|facts| found(facts, 3)).assert_one("warn backup ... 3 days old");
    let found = after(|facts| facts.backup = Some(Backup::NoneSince(facts.now - day * 3)));
    found.assert_one("warn backup ... no backup yet");
}
