//! The copy of a shared service, on one node. A script stands in for systemd, so whatever depends on real units is in
//! `tests/packages/shares.sh`.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use anyhow::ensure;
use tests::expect::{assert_contains, await_log, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::daemon::{Pmxcfs, binary};
use tests::lab::{Host, Lab, Program, available, needs};
use tests::or_skip;

use crate::support::sh_on;

/// All units are up, and all checks pass. The probe fails while `/run/broken` exists.
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in
show*) printf 'LoadState=loaded\nActiveState=active\nBindReadOnlyPaths=staged\n' ;;
restart*probe*) ! cat /run/broken >/run/pmxcfs-probe@app.log 2>/dev/null ;;
esac
"#;
/// Gives a directory a default ACL with all rights for the user 999, as `setfacl -d -m u:999:rwx` does.
const SET_ACL: &str = r#"python3 -c 'import os, struct, sys
entries = [(1, 7, -1), (2, 7, 999), (4, 5, -1), (16, 7, -1), (32, 5, -1)]
acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
os.setxattr(sys.argv[1], "system.posix_acl_default", acl)'"#;
const USER: &str = "setpriv --reuid 999 --regid 999 --clear-groups";

struct Node {
    _daemon: Pmxcfs,
    lab: Lab,
}

impl Node {
    /// It shares `app`, with the settings that 0.1.6 stores. The copy is `/var/lib/app/conf`.
    fn new() -> Option<Self> {
        let lab = available(&needs::MOUNTS).then(|| Lab::new(1).unwrap())?;
        let host = lab.host(1);
        let daemon = Pmxcfs::start(host, &[]).unwrap();
        let settings = r#"{"directory": "/var/lib/app/conf", "units": [], "check": null, "probe": "true",
                           "restart": false, "timeout": null}"#;
        host.run(&format!(
            "set -e; umask 022; mkdir -p /etc/pve/app /etc/pmxcfs-shares /var/lib/app /var/lib/mock
             echo one >/etc/pve/app/file; echo '{settings}' >/etc/pmxcfs-shares/app.json
             cat >/var/lib/mock/systemctl <<'END'\n{SYSTEMCTL}END\nchmod +x /var/lib/mock/systemctl"
        ));
        Some(Self {
            _daemon: daemon,
            lab,
        })
    }

    fn host(&self) -> &Host {
        self.lab.host(1)
    }

    fn sh(&self, script: &str) -> String {
        sh_on(self.host(), &format!("PATH=/var/lib/mock:$PATH; {script}"))
    }

    fn watch(&self) -> Program {
        let script = r#"PATH=/var/lib/mock:$PATH NOTIFY_SOCKET=/run/notify exec "$0" rollout app"#;
        let program = binary().unwrap();
        let args = ["-c", script, program.to_str().unwrap()];
        let started = self.host().start("watch", Path::new("/bin/sh"), &args);
        started.unwrap()
    }

    /// Waits until the node is blocked, or has the current files. Returns what `pmxcfs shares` says then.
    fn settled(&self) -> String {
        await_ok(SYNC_DEADLINE, "the end of the turn", || {
            let view = self.sh("pmxcfs shares");
            let has_ended = view.contains("current") || view.contains("blocked");
            ensure!(has_ended, "{view}\n{}", self.host().log("watch"));
            Ok(view)
        })
    }

    fn user_can(&self, command: &str) -> bool {
        let script = format!("cd /var/lib/app; {USER} sh -c '{command}'");
        self.host().sh(&script).unwrap().status.success()
    }
}

#[test]
fn place_that_a_user_can_replace_is_left_alone() {
    let node = or_skip!(Node::new());
    let _watch = node.watch();
    assert_contains(&node.settled(), "current");
    node.sh("mkdir -m 700 /var/lib/roots; echo own >/var/lib/roots/own; chown 999 /var/lib/app");
    assert!(node.user_can("mv conf moved && ln -s /var/lib/roots conf"));
    node.sh("echo two >/etc/pve/app/file");
    let view = node.settled();
    let roots = node.sh("cd /var/lib/roots; stat -c %a .; ls -A");
    assert_eq!(roots, "700\nown\n");
    assert_contains(&view, "can replace '/var/lib/app/conf'");
    let said = node.sh("! pmxcfs share other /var/lib/app/new --no-unit 2>&1");
    assert_contains(&said, "can replace '/var/lib/app/new'");

    let said =
        node.sh("chown root /var/lib/app; ! pmxcfs share app /var/lib/app/conf --no-unit 2>&1");
    assert_contains(&said, "a user other than root has made");

    node.sh("rm /var/lib/app/conf");
    node.sh("pmxcfs shares wait --timeout 60 app; grep two /var/lib/app/conf/file");
}

#[test]
fn stored_share_in_such_a_place_waits_and_can_be_ended() {
    let node = or_skip!(Node::new());
    node.sh("chmod g+w /var/lib/app; mkdir -p /var/lib/pmxcfs-shares/app/{good,trial}");
    let watch = node.watch();
    assert_contains(&node.settled(), "can replace '/var/lib/app/conf'");
    watch.stop(SYNC_DEADLINE).unwrap();
    node.sh("pmxcfs unshare app; test ! -e /var/lib/app/conf -a ! -e /etc/pmxcfs-shares");
}

#[test]
fn acl_gives_no_access_to_the_copy() {
    let node = or_skip!(Node::new());
    // The copy and its file have inherited the ACL, as under 0.1.6.
    node.sh(&format!(
        "{SET_ACL} /var/lib/app; mkdir /var/lib/app/conf /etc/pve/app/more; echo new >/etc/pve/app/more/new
         cd /var/lib/app/conf; cp /etc/pve/app/file .; chgrp www-data . file; chmod 440 file"
    ));
    assert!(node.user_can("cat conf/file"));
    let _watch = node.watch();
    assert_contains(&node.settled(), "current");
    // Even a directory that all can enter shows no file.
    node.sh("chmod o+rx /var/lib/app/conf /var/lib/app/conf/more");
    for command in ["cat conf/file", "cat conf/more/new", "touch conf/own"] {
        assert!(!node.user_can(command), "{command}");
    }
}

#[test]
fn copy_is_taken_from_its_owner() {
    let node = or_skip!(Node::new());
    node.sh("cp -r /etc/pve/app /var/lib/app/conf; chown -R 999 /var/lib/app/conf");
    let _watch = node.watch();
    assert_contains(&node.settled(), "current");
    let found = node.sh("cd /var/lib/app/conf; stat -c %u . file; cat file");
    assert_eq!(found, "0\n0\none\n");
}

#[test]
fn status_lacks_the_output_of_a_probe() {
    let node = or_skip!(Node::new());
    let systemd = UnixDatagram::bind(node.host().path("/run/notify")).unwrap();
    systemd.set_read_timeout(Some(SYNC_DEADLINE)).unwrap();
    let watch = node.watch();
    assert_contains(&node.settled(), "current");
    await_log(SYNC_DEADLINE, &watch, "runs with the current files");
    // As after a turn that could not go back at once.
    node.sh("echo password=hunter2 >/run/broken; mkdir /var/lib/pmxcfs-shares/app/trial");
    let mut status = [0; 4096];
    let length = systemd.recv(&mut status).unwrap();
    let status = String::from_utf8_lossy(&status[..length]);
    assert!(status.trim_end().ends_with("the probe failed"), "{status}");
    await_log(SYNC_DEADLINE, &watch, "the probe failed: password=hunter2");
}

#[test]
fn file_with_the_name_of_vims_probe_is_copied() {
    let node = or_skip!(Node::new());
    let _watch = node.watch();
    for text in ["one", "two"] {
        node.sh(&format!("echo {text} >/etc/pve/app/4913"));
        assert_contains(&node.settled(), "current");
        assert_eq!(node.sh("cat /var/lib/app/conf/4913").trim(), text);
    }
}

#[test]
fn misspelt_setting_blocks_the_turn() {
    let node = or_skip!(Node::new());
    node.sh(r#"sed -i 's/"check": null/"chekc": "false"/' /etc/pmxcfs-shares/app.json"#);
    let _watch = node.watch();
    assert_contains(&node.settled(), r#"unknown key "chekc""#);
    assert!(!fs::exists(node.host().path("/var/lib/app/conf/file")).unwrap());
}
