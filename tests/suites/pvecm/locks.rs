//! An unprivileged user can hold no lock of the three programs, and root's other programs still can. Stale locks
//! do not keep a node from leaving.

use tests::expect::{assert_contains, await_ok, await_path};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::or_skip;

use crate::support::{cluster, create, fresh};

const AS_NOBODY: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups";

#[test]
fn only_root_holds_locks() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    let hold = |user: &str, name: &str, path: &str| {
        let held = format!("/run/lock/held-{name}");
        let script = format!("exec {user} flock {path} sh -c ': >{held}; exec sleep 600'");
        let program = host
            .start(name, "/bin/sh".as_ref(), &["-c", &script])
            .unwrap();
        await_path(SYNC_DEADLINE, &host.path(&held));
        program
    };
    // As on Proxmox VE, or after an earlier release. The other files are the user's own.
    host.run(
        "systemctl stop pve-cluster && chmod 1777 /run/lock && chmod 755 /var/lib/pve-cluster && umask 022 && \
         mkdir -p /etc/corosync && rm -f /var/lock/pve* && touch /var/lock/pvecm.lock /var/lock/pvefw.lck",
    );
    let paths = [
        "/var/lock/pvecm.lock",
        "/var/lock/pvecm-updatecerts.lock",
        "/var/lock/pvefw.lck",
        "/var/lib/pve-cluster",
        "/etc/corosync",
    ];
    let holders = paths.iter().enumerate();
    let _holders =
        Vec::from_iter(holders.map(|(at, path)| hold(AS_NOBODY, &format!("nobody{at}"), path)));
    host.run("systemctl start pve-cluster");
    nodes.await_writable(1, true).unwrap();
    create(&nodes, 1, "lab", 1);
    nodes.pvecm(1, "ssh-keys");
    crate::joining::serve(&nodes, 1);
    nodes.pvecm(1, &format!("qdevice on {} look", host.address(0)));

    for path in paths[..3].iter().chain(&[
        "/run/pvecm-qdevice.lock",
        "/run/pvecm-locks.lock",
        "/run/corosync.pid",
        "/var/lib/corosync/corosync-lite.lock",
        "/var/lib/pve-cluster/.pmxcfs.lockfile",
        "/var/lib/pve-cluster/config.db",
        "/var/lib/pve-cluster/history",
        "/etc/pve/priv/lock",
    ]) {
        host.run(&format!(
            "test -e {path} && ! {AS_NOBODY} test -r {path} -o -w {path}"
        ));
    }

    // Proxmox VE and earlier releases create the file for all to read.
    host.run("chmod 644 /var/lock/pvecm.lock");
    let root = hold("", "root", "/var/lock/pvecm.lock");
    let before = host.run("stat -c %i /var/lock/pvecm.lock");
    host.run("pvecm undo >/run/said 2>&1 &");
    await_ok(SYNC_DEADLINE, "a wait", || {
        host.sh_ok("grep 'trying to acquire lock' /run/said")
    });
    assert_contains(&host.run("stat -c %i /var/lock/pvecm.lock"), &before);
    drop(root);
}

#[test]
fn node_that_lost_contact_leaves_despite_locks_of_others() {
    let nodes = or_skip!(cluster(&[Lite; 2], 1));
    let locks = ["authkey", "file-corosync_conf", "updatecerts"];
    for lock in locks.map(|name| format!("priv/lock/{name}")) {
        nodes.host(1).run(&format!("mkdir -p /etc/pve/{lock}"));
        await_path(SYNC_DEADLINE, &nodes.path(2, &lock));
    }
    let host = nodes.host(2);
    host.run("systemctl stop corosync && pvecm leave --yes");
    host.run("test ! -e /etc/pve/corosync.conf && test -s /etc/pve/local/pve-ssl.pem");
}

/// The service for keys can take the lock just before local mode ends. A wrapper of `systemctl` leaves the same state.
#[test]
fn node_leaves_despite_lock_that_outlasts_local_mode() {
    let nodes = or_skip!(cluster(&[Lite; 2], 1));
    let host = nodes.host(2);
    let lock = "/etc/pve/priv/lock/updatecerts";
    host.run(&format!(
        r#"cat >/root/wrapper <<'END'
#!/bin/sh -e
/root/systemctl "$@"
case "$*" in *start*pve-cluster*) mkdir -p {lock}; touch /root/locked ;; esac
END"#
    ));
    host.run("cp $(command -v systemctl) /root && chmod +x /root/wrapper");
    host.run("mount --bind /root/wrapper $(command -v systemctl)");
    host.run("systemctl stop corosync && pvecm leave --yes");
    host.run("test -e /root/locked && test -s /etc/pve/local/pve-ssl.pem");
}

#[test]
fn command_waits_for_service_that_generates_keys_slowly() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    for (name, command) in [("create", "create lab"), ("update", "updatecerts")] {
        // From the moment that the command waits, longer than it would for another command.
        let slow = format!(
            "touch /run/{name}; until grep -q 'trying to acquire lock' /run/{name}; do sleep 0.1; done; sleep 12"
        );
        let args = ["/var/lock/pvecm-updatecerts.lock", "sh", "-c", &slow];
        let _service = host.start(name, "flock".as_ref(), &args).unwrap();
        await_path(SYNC_DEADLINE, &host.path(format!("/run/{name}")));
        host.run(&format!(
            "pvecm {command} >>/run/{name} 2>&1 || ! cat /run/{name}"
        ));
        assert_contains(
            &host.run(&format!("cat /run/{name}")),
            "trying to acquire lock",
        );
    }
}

#[test]
fn slow_key_generation_does_not_shorten_wait_for_quorum() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    create(&nodes, 1, "lab", 1);
    host.run("systemctl stop corosync && rm /root/.ssh/id_rsa*");
    nodes.await_writable(1, false).unwrap();
    host.run(
        r#"cat >/root/wrapper <<'END'
#!/bin/sh
sleep 4 && /root/ssh-keygen "$@" && date +%s >/root/generated
END"#,
    );
    host.run("cp /usr/bin/ssh-keygen /root && chmod +x /root/wrapper");
    host.run("mount --bind /root/wrapper /usr/bin/ssh-keygen");
    let waited = host.run(
        "pvecm updatecerts --silent --timeout 4 >&2 \
         && echo $(($(date +%s) - $(cat /root/generated)))",
    );
    assert!(waited.trim().parse::<u64>().unwrap() >= 4, "{waited}");
}
