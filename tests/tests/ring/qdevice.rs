//! Corosync's quorum device: `corosync-qdevice` on the nodes, and `corosync-qnetd` as the
//! arbitrator.

use tests::lab::quorum::QuorumView;
use tests::lab::tenants::{device, device_section, device_server};
use tests::lab::{Requirement, available};
use tests::ring::Ring;
use tests::wait::eventually;

use crate::support::{C, DEADLINE, L, can_run, encrypted, start};

fn await_votes(ring: &Ring, ids: &[usize], total: usize) {
    for id in ids {
        eventually(DEADLINE, &format!("{total} votes on n{id}"), || {
            QuorumView::of(ring.host(*id)).is_ok_and(|view| view.total == total)
        })
        .unwrap();
    }
}

/// Returns the vote and membership lines that `corosync-quorumtool` prints on a node.
fn votes(ring: &Ring, id: usize) -> Vec<String> {
    let text = ring.host(id).sh_ok("corosync-quorumtool -s").unwrap();
    let lines = text
        .lines()
        .skip_while(|line| !line.starts_with("Expected"));
    lines.map(|line| line.replace(" (local)", "")).collect()
}

#[test]
fn qdevice_keeps_remaining_node_quorate() {
    let there = available(&[Requirement::Qdevice]);
    if !can_run() || !there {
        return;
    }
    let mut settings = encrypted(2);
    settings.quorum.push(device_section(1));
    let mut ring = start(&[L, C], settings);
    // The server keeps running when the daemon of its host dies.
    let qnetd = device_server(ring.host(1)).unwrap();
    let mut devices = [1, 2].map(|id| device(ring.host(id)).unwrap());
    await_votes(&ring, &[1, 2], 3);
    eventually(DEADLINE, "the same votes on both", || {
        votes(&ring, 1) == votes(&ring, 2)
    })
    .unwrap();
    crate::tools::show_the_same_settings(&ring);
    // The server's information about the nodes comes from the daemons.
    let known = ring.host(1).sh_ok("corosync-qnetd-tool -l").unwrap();
    assert_eq!(
        known.matches("Membership node list:\t1, 2").count(),
        2,
        "{known}"
    );

    for (gone, left) in [(1, 2), (2, 1)] {
        ring.kill_daemon(gone);
        // The device exits with the daemon, and only one can run on a host.
        devices[gone - 1].wait(DEADLINE).unwrap();
        eventually(DEADLINE, "quorum with the device", || {
            QuorumView::of(ring.host(left))
                .is_ok_and(|view| view.members == [left] && view.total == 2 && view.quorate)
        })
        .unwrap();
        ring.start_daemon(gone).unwrap();
        ring.await_ring(&[1, 2]).unwrap();
        devices[gone - 1] = device(ring.host(gone)).unwrap();
        await_votes(&ring, &[1, 2], 3);
    }
    qnetd.kill();
    await_votes(&ring, &[1, 2], 2);
    eventually(DEADLINE, "the same votes without the server", || {
        votes(&ring, 1) == votes(&ring, 2)
    })
    .unwrap();
    drop(devices);
    ring.finish().unwrap();
}
