//! Corosync's quorum device: `corosync-qdevice` on the nodes, and `corosync-qnetd` as the
//! arbitrator.

use tests::expect::{await_true, await_view};
use tests::lab::tenants::{device, device_section, device_server};
use tests::lab::{Requirement, available};
use tests::or_skip;
use tests::ring::Ring;

use crate::support::{C, DEADLINE, L, can_run, encrypted, start};

fn await_votes(ring: &Ring, ids: &[usize], total: usize) {
    for id in ids {
        await_view(DEADLINE, ring.host(*id), |view| view.total == total);
    }
}

/// Returns the vote and membership lines that `corosync-quorumtool` prints on a node.
fn votes(ring: &Ring, id: usize) -> Vec<String> {
    let text = ring.host(id).run("corosync-quorumtool -s");
    let lines = text
        .lines()
        .skip_while(|line| !line.starts_with("Expected"));
    lines.map(|line| line.replace(" (local)", "")).collect()
}

/// Sets and clears a device's extra information on each node. The tool can do that since Corosync 3.2.0.
fn exchange_extra_info(ring: &Ring) {
    let help = ring.host(1).sh("corosync-quorumtool -h").unwrap();
    if !help.stdout.contains("-X <string>") {
        return;
    }
    for id in [1, 2] {
        for (option, is_set) in [("-X rack-7", true), ("-C", false), ("-X rack-7", true)] {
            ring.host(id).run(&format!("corosync-quorumtool {option}"));
            let shown = format!("n{id} [rack-7]");
            await_true(DEADLINE, option, || {
                [1, 2].iter().all(|on| {
                    let lines = votes(ring, *on);
                    lines.iter().any(|line| line.contains(&shown)) == is_set
                })
            });
        }
    }
}

#[test]
fn qdevice_keeps_remaining_node_quorate() {
    or_skip!(can_run() && available(&[Requirement::Qdevice]));
    let mut settings = encrypted(2);
    settings.quorum.push(device_section(1));
    let mut ring = start(&[L, C], settings);
    // The server keeps running when the daemon of its host dies.
    let qnetd = device_server(ring.host(1)).unwrap();
    let mut devices = [1, 2].map(|id| device(ring.host(id)).unwrap());
    await_votes(&ring, &[1, 2], 3);
    await_true(DEADLINE, "the same votes on both", || {
        votes(&ring, 1) == votes(&ring, 2)
    });
    exchange_extra_info(&ring);
    crate::tools::show_the_same_settings(&ring);
    // The server's information about the nodes comes from the daemons.
    let known = ring.host(1).run("corosync-qnetd-tool -l");
    assert_eq!(
        known.matches("Membership node list:\t1, 2").count(),
        2,
        "{known}"
    );

    for (gone, left) in [(1, 2), (2, 1)] {
        ring.kill_daemon(gone);
        // The device exits with the daemon, and only one can run on a host.
        devices[gone - 1].wait(DEADLINE).unwrap();
        await_view(DEADLINE, ring.host(left), |view| {
            view.members == [left] && view.total == 2 && view.quorate
        });
        ring.start_daemons(&[gone]).unwrap();
        devices[gone - 1] = device(ring.host(gone)).unwrap();
        await_votes(&ring, &[1, 2], 3);
    }
    qnetd.kill();
    await_votes(&ring, &[1, 2], 2);
    await_true(DEADLINE, "the same votes without the server", || {
        votes(&ring, 1) == votes(&ring, 2)
    });
    drop(devices);
    ring.finish().unwrap();
}
