//! Creating a cluster.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use tests::expect::assert_contains;
use tests::lab::corosync::Messaging::{Corosync, Lite};
use tests::lab::quorum::QuorumView;
use tests::or_skip;

use crate::support::{fails_with, fresh};

#[test]
fn create_works_with_either_messaging_daemon() {
    let nodes = or_skip!(fresh(&[Corosync, Lite]));
    for id in [1, 2] {
        let host = nodes.host(id);
        let args = format!(
            "create lab{id} --two-node --link0 {} --link1 n{id}-1,priority=7",
            host.address(0)
        );
        let plan = nodes.pvecm(id, &format!("{args} --dry-run"));
        assert_contains(&plan, "would write");
        assert_contains(&plan, "  two_node: 1\n");
        assert!(!nodes.path(id, "corosync.conf").exists());

        // The command must also succeed if its output is not read.
        let unread = format!("set -o pipefail; pvecm {args} | true");
        nodes.host(id).run(&unread);
        nodes.await_online(&[id]).unwrap();
        // The directory may contain older logs of the machine.
        let last = format!(
            "tail -n 1 \"$(ls -t /var/log/pve/tasks/*/UPID:n{id}:*:clustercreate:lab{id}:root@pam: | head -n 1)\""
        );
        assert_eq!(host.run(&last), "TASK OK\n");
        let state = QuorumView::of(host).unwrap();
        assert!(state.quorate && state.total == 1, "{state:?}");
        let conf = fs::read_to_string(nodes.path(id, "corosync.conf")).unwrap();
        let address = format!("ring1_addr: {}\n", host.address(1));
        assert_contains(&conf, &address);
        assert_contains(&conf, "knet_link_priority: 7\n");
        let on_host = fs::read_to_string(host.path("/etc/corosync/corosync.conf")).unwrap();
        assert_eq!(on_host, conf);
        let key = fs::metadata(host.path("/etc/corosync/authkey")).unwrap();
        assert_eq!((key.mode() & 0o7777, key.len()), (0o400, 256));
        assert!(!host.path("/var/lib/pve-cluster/pvecm-undo").exists());

        fails_with(&nodes, id, &args, 2, "corosync.conf' already exists");
    }
}

#[test]
fn failed_create_restores_node() {
    let nodes = or_skip!(fresh(&[Corosync]));
    fs::write(nodes.path(1, "storage.cfg"), "dir: local\n").unwrap();
    // The daemon fails, or it is slow to start until the user presses Ctrl-C.
    let interrupted = "pvecm create lab >/run/create 2>&1 & creates=$!; \
         timeout 300 grep -q -m 1 'Restart corosync' \
             <(tail --pid=$creates -n +1 -F /run/create 2>&1); \
         kill -INT $creates; wait $creates; code=$?; cat /run/create >&2; exit $code";
    for (program, create) in [
        ("/bin/false", "pvecm create lab"),
        ("/bin/sleep 6", interrupted),
    ] {
        let broken = format!(
            "ConditionPathExists=/etc/corosync/corosync.conf\nType=notify\nExecStart={program}\n"
        );
        nodes.install_unit(1, "corosync", &broken).unwrap();
        let failed = nodes.host(1).sh(create).unwrap();
        let said = failed.stderr;
        assert_eq!(failed.status.code(), Some(1), "{said}");
        assert_contains(&said, "this node was restored to its previous state");
        nodes.await_writable(1, true).unwrap();
        let host = nodes.host(1);
        assert!(!nodes.path(1, "corosync.conf").exists());
        assert!(!host.path("/etc/corosync/authkey").exists());
        assert!(!host.path("/etc/corosync/corosync.conf").exists());
        assert!(!host.path("/var/lib/pve-cluster/pvecm-undo").exists());
        let kept = fs::read_to_string(nodes.path(1, "storage.cfg")).unwrap();
        assert_eq!(kept, "dir: local\n");
    }
}

#[test]
fn create_rejects_addresses_of_other_hosts() {
    let nodes = or_skip!(fresh(&[Lite]));
    let create = "create lab --link0 10.77.0.2";
    fails_with(&nodes, 1, create, 2, "not found on local node!");
    assert!(!nodes.path(1, "corosync.conf").exists());
    // As in Proxmox VE, the task starts before the addresses are checked.
    let last = "tail -n 1 \"$(ls -t /var/log/pve/tasks/*/UPID:n1:*:clustercreate:lab:root@pam: | head -n 1)\"";
    let last = nodes.host(1).run(last);
    let why = "TASK ERROR: link0: cannot use IP '10.77.0.2', not found on local node!\n";
    assert_eq!(last, why);
}

#[test]
fn sshd_is_changed_only_on_request_and_until_leave() {
    const DEFAULT: &str = "Include /etc/ssh/sshd_config.d/*.conf\n";
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    let [main, drop_in] =
        ["sshd_config", "sshd_config.d/hardening.conf"].map(|it| host.path("/etc/ssh").join(it));
    fs::write(&main, DEFAULT).unwrap();
    // Trouble with the server fails no change.
    let unit = "[Service]\nExecStart=/bin/sleep 1h\nExecReload=/bin/false\n";
    nodes.install_unit(1, "ssh", unit).unwrap();
    host.run("systemctl start ssh");
    for (own, option, in_force, notice) in [
        ("", "", "password", ""),
        (
            "PermitRootLogin no\n",
            "--permit-root-login",
            "no",
            "hardening.conf, line 1, stays as it is",
        ),
        (
            "",
            "--permit-root-login",
            "yes",
            "adding 'PermitRootLogin yes'",
        ),
    ] {
        fs::write(&drop_in, own).unwrap();
        let said = host.run(&format!("pvecm create lab {option} 2>&1"));
        assert_contains(&said, notice);
        assert_eq!(
            said.contains("PermitRootLogin"),
            !notice.is_empty(),
            "{said}"
        );
        assert_eq!(
            said.contains("has not read its new settings"),
            in_force == "yes"
        );
        let setting = host.run("mkdir -p /run/sshd && sshd -T | grep permitrootlogin");
        assert!(setting.trim_end().ends_with(in_force), "{setting}");
        let report = host.run("pvecm doctor || true");
        assert_eq!(
            report.contains("pvecm has added"),
            in_force == "yes",
            "{report}"
        );
        nodes.pvecm(1, "leave --yes");
        let after = [&main, &drop_in].map(|it| fs::read_to_string(it).unwrap());
        assert_eq!(after, [DEFAULT, own]);
    }
}

#[test]
#[ignore = "takes minutes"]
fn sshd_config_that_cannot_be_replaced_fails_no_change() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    let file = "/etc/ssh/sshd_config";
    let own = "# Added by pvecm, for joins with --use_ssh and a password.\nPermitRootLogin yes\n";
    host.run(&format!("mount --bind {file} {file}"));
    for (text, command) in [("", "create lab --permit-root-login"), (own, "leave --yes")] {
        fs::write(host.path(file), text).unwrap();
        let said = host.run(&format!("pvecm {command} 2>&1"));
        assert_contains(&said, "the settings of sshd stay as they are");
    }
}

#[test]
fn example_of_debian_is_to_be_moved_away() {
    const EXAMPLE: &str = "totem {\n\tversion: 2\n\tcluster_name: debian\n\tcrypto_cipher: none\n\tcrypto_hash: none\n}\n\
                           quorum {\n\tprovider: corosync_votequorum\n}\n\
                           nodelist {\n\tnode {\n\t\tname: node1\n\t\tnodeid: 1\n\t\tring0_addr: 127.0.0.1\n\t}\n}\n";
    const MOVE: &str = "mv /etc/corosync/corosync.conf /root/";
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    fs::write(host.path("/etc/corosync/corosync.conf"), EXAMPLE).unwrap();
    // With files in the tree, the daemon starts; with a new database, it does not.
    for before in ["true", "rm /var/lib/pve-cluster/config.db*"] {
        host.run(&format!(
            "systemctl stop pve-cluster; {before}; : >/var/lib/lab/pve-cluster.log; systemctl start pve-cluster; true"
        ));
        for said in [
            host.run("cat /var/lib/lab/pve-cluster.log"),
            host.run("! pvecm doctor"),
        ] {
            assert!(
                said.contains(MOVE) && !said.contains("config_version"),
                "{said}"
            );
        }
    }
    host.run(&format!(
        "systemctl stop corosync; {MOVE} && systemctl start pve-cluster"
    ));
}
