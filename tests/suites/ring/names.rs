//! Nodes that are configured by name, and name servers that start after them.

use std::time::Duration;

use tests::expect::await_true;
use tests::lab::Lab;
use tests::lab::corosync::{Corosync, Messaging};
use tests::or_skip;
use tests::ring::Ring;

use crate::support::{DEADLINE, L, can_run, client, encrypted};

/// Removes node 3 from the hosts files and sets a name server on the host itself, where nothing
/// listens.
const HIDE: &str = "sed -i '/n3/d' /etc/hosts && echo 'nameserver 127.0.0.1' >/etc/resolv.conf";
const SHOW: &str = "printf '10.77.0.3 n3\\n10.78.0.3 n3-1\\n' >>/etc/hosts";

fn on_all(ring: &Ring, command: &str) {
    for id in ring.nodes() {
        ring.host(id).run(command);
    }
}

#[test]
fn nodes_start_while_name_server_is_down() {
    or_skip!(can_run());
    let mut settings = encrypted(3);
    settings.by_name = true;
    let mut ring = Ring::new(&[L, L, L], settings, client()).unwrap();
    on_all(&ring, HIDE);
    for id in [1, 2, 3] {
        ring.start_daemon(id).unwrap();
    }
    ring.await_ring(&[1, 2]).unwrap();
    ring.await_ring(&[3]).unwrap();
    let program = Messaging::Lite.binary().unwrap();
    let status = format!("{} status", program.display());
    for id in [1, 3] {
        let text = ring.host(id).sh(&status).unwrap().stdout;
        assert!(text.contains("cannot resolve 'n3'"), "n{id}: {text}");
    }
    // An unreachable name server is not a configuration error, but a name that does not exist is.
    let test = format!("{} -t", program.display());
    ring.host(1).run(&test);
    let no_server = "sed -i 's/^hosts:.*/hosts: files/' /etc/nsswitch.conf; ";
    let output = ring.host(1).sh(&format!("{no_server}{test}")).unwrap();
    assert_eq!(output.status.code(), Some(8), "{output:?}");

    on_all(&ring, SHOW);
    ring.await_ring(&[1, 2, 3]).unwrap();
    // All nodes restart, as after a power failure, and now they remember the addresses.
    on_all(&ring, HIDE);
    for id in [1, 2, 3] {
        ring.stop_daemon(id).unwrap();
    }
    ring.start_daemons(&[1, 2, 3]).unwrap();
    let text = || ring.host(1).sh_ok(&status).unwrap_or_default();
    await_true(DEADLINE, "both links", || {
        text().matches(" up ").count() == 4
    });
    // Not `finish`, since the daemons are expected to log warnings.
    for id in [1, 2, 3] {
        ring.stop_daemon(id).unwrap();
    }
}

/// Starts the daemon without a name server on a host that is not in the node list. Returns its exit
/// code and its log.
fn start_unlisted(by_name: bool, deadline: Duration) -> (Option<i32>, String) {
    let lab = Lab::new(1).unwrap();
    let mut settings = encrypted(3);
    (settings.nodes, settings.by_name) = (vec![2, 3], by_name);
    settings.install(lab.host(1)).unwrap();
    lab.host(1).run(HIDE);
    let daemon = Corosync::start_program(lab.host(1), &L.binary().unwrap()).unwrap();
    let status = daemon.program().wait(deadline).unwrap();
    (status.code(), daemon.program().log())
}

#[test]
fn unlisted_host_is_rejected_without_name_server() {
    or_skip!(can_run());
    let (code, log) = start_unlisted(false, DEADLINE);
    assert_eq!(code, Some(8), "{log}");
    assert!(
        log.contains("add a node with the name of this host"),
        "{log}"
    );
    assert!(!log.contains("name server"), "{log}");
}

#[test]
#[ignore = "waits for a minute"]
fn wait_for_name_server_ends() {
    or_skip!(can_run());
    let (code, log) = start_unlisted(true, Duration::from_secs(60) + DEADLINE);
    // After this code, systemd starts it again.
    assert_eq!(code, Some(15), "{log}");
    assert!(log.contains("waiting for a name server"), "{log}");
    assert!(log.contains("cannot resolve 'n2'"), "{log}");
}
