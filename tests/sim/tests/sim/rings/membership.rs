//! Tests that nodes find each other, leave and rejoin.

use std::time::Duration;

use corosync_lite::proto::node::{Log, Service};
use corosync_lite::service::cpg::{Event, Reason};
use sim::ring::{Cluster, Process, Scenario, options::Transport};

use super::{MS, SECOND, payload};

#[test]
fn encrypted_nodes_form_one_ring() {
    let cluster = Cluster::knet(3);
    let mut net = Scenario::new(&cluster);
    for id in cluster.nodes.clone() {
        // At first each node is in its own ring.
        assert!(net.node(id).is_synchronized());
        assert_eq!(net.node(id).members().len(), 1);
        assert!(!net.node(id).is_quorate());
    }
    let took = net.wait_for_ring(&[1, 2, 3]);
    assert!(took < 6 * SECOND, "{took:?}");
    for id in [1, 2, 3] {
        assert!(net.node(id).is_quorate());
        assert_eq!(net.node(id).votes().votes, 3);
        assert!(net.observed(id).blocked.is_empty());
        assert_eq!(net.stored(id).ring_seq, net.node(id).ring().seq);
    }
    net.run(60 * SECOND);
    assert!(net.is_ring(&[1, 2, 3]));
    let quiet = |log: &Log| matches!(log, Log::TokenLate(_));
    assert!(!net.observed(1).logs.iter().any(quiet));
}

#[test]
fn unencrypted_transports_form_ring() {
    for transport in [Transport::Udpu, Transport::Udp] {
        let mut net = Scenario::formed(&Cluster::plain(transport, 3));
        net.run(20 * SECOND);
        assert!(net.is_ring(&[1, 2, 3]), "{transport:?}");
    }
}

#[test]
fn lost_node_is_removed_and_readmitted() {
    let cluster = Cluster::knet(3);
    let mut net = Scenario::formed(&cluster);
    let [first, second] = [1, 2].map(|id| net.join(id));
    let third = net.join(3);
    net.run(100 * MS);
    net.kill(3);
    let took = net.wait_for_ring(&[1, 2]);
    assert!(took > 2 * SECOND && took < 4 * SECOND, "{took:?}");
    assert!(net.node(1).is_quorate());
    for process in [first, second] {
        assert_eq!(net.views(process).last(), Some(&vec![1, 2]));
    }
    net.boot(&cluster, 3);
    net.wait_for_ring(&[1, 2, 3]);
    assert!(net.node(3).is_quorate());
    let again = net.join(3);
    net.wait_for_view(first, &[1, 2, 3]);
    assert_eq!(net.views(again).last(), Some(&vec![1, 2, 3]));
    assert_eq!(third.id, 3);
}

#[test]
fn ended_daemon_on_running_host_is_missed_quickly() {
    let cluster = Cluster::knet(3);
    for lost in [1, 2, 3] {
        let mut net = Scenario::formed(&cluster);
        net.refuses = true;
        net.run(10 * SECOND);
        net.kill(lost);
        let left: Vec<u32> = [1, 2, 3].into_iter().filter(|id| *id != lost).collect();
        let took = net.wait_for_ring(&left);
        assert!(took < 1000 * MS, "{lost}: {took:?}");
        net.boot(&cluster, lost);
        let took = net.wait_for_ring(&[1, 2, 3]);
        assert!(took < 500 * MS, "{lost} returns: {took:?}");
    }
}

#[test]
fn neighbours_that_fail_in_different_ways_are_missed_in_time() {
    let cluster = Cluster::knet(7);
    for lost in [[5, 6, 7], [7, 1, 2]] {
        for closed_ports in 0..8 {
            let mut net = Scenario::formed(&cluster);
            net.run(SECOND);
            for (at, id) in lost.into_iter().enumerate() {
                net.refuses = closed_ports & (1 << at) != 0;
                net.kill(id);
            }
            let left: Vec<u32> = (1..=7).filter(|id| !lost.contains(id)).collect();
            let took = net.wait_for_ring(&left);
            assert!(took < 4 * SECOND, "{lost:?}, {closed_ports:03b}: {took:?}");
        }
    }
}

#[test]
fn leave_message_avoids_token_timeout() {
    let mut net = Scenario::formed(&Cluster::knet(3));
    net.with(2, |node, now| node.leave(now));
    assert!(net.node(2).is_stopped());
    net.kill(2);
    let took = net.wait_for_ring(&[1, 3]);
    assert!(took < 100 * MS, "{took:?}");
}

#[test]
fn processes_end_before_their_node_leaves() {
    let mut net = Scenario::formed(&Cluster::knet(2));
    let (staying, leaving) = (net.join(1), net.join(2));
    net.wait_for_view(staying, &[1, 2]);
    net.mcast(leaving, &payload(5000, 1));
    net.with(2, |node, now| node.leave(now));
    net.wait("goodbye", |net| net.node(2).is_stopped());
    net.kill(2);
    net.wait_for_ring(&[1]);
    assert_eq!(net.received(staying).len(), 1);
    let left = net.events(staying).flat_map(|event| match event {
        Event::Confchg { left, .. } => left.as_slice(),
        _ => &[],
    });
    let left: Vec<_> = left.map(|gone| (gone.nodeid, gone.reason)).collect();
    assert_eq!(left, [(2, Reason::ProcessDown)]);
}

#[test]
fn leave_message_follows_last_message() {
    let mut cluster = Cluster::knet(4);
    cluster.quorum.push_str("allow_downscale: 1\n");
    let mut net = Scenario::formed(&cluster);
    net.with(4, |node, now| node.leave(now));
    assert!(!net.node(4).is_stopped());
    net.wait("goodbye", |net| net.node(4).is_stopped());
    net.kill(4);
    let took = net.wait_for_ring(&[1, 2, 3]);
    assert!(took < 100 * MS, "{took:?}");
}

#[test]
fn partitions_continue_and_merge() {
    let mut net = Scenario::formed(&Cluster::knet(5));
    let processes = [1, 2, 3, 4, 5].map(|id| net.join(id));
    net.run(100 * MS);
    net.cut(&[1, 2, 3], &[4, 5]);
    net.wait("sides", |net| {
        net.is_ring(&[1, 2, 3]) && net.is_ring(&[4, 5])
    });
    assert!(net.node(1).is_quorate() && !net.node(4).is_quorate());
    assert_eq!(net.views(processes[0]).last(), Some(&vec![1, 2, 3]));
    assert_eq!(net.views(processes[4]).last(), Some(&vec![4, 5]));
    net.heal();
    net.wait_for_ring(&[1, 2, 3, 4, 5]);
    for process in processes {
        assert_eq!(net.views(process).last(), Some(&vec![1, 2, 3, 4, 5]));
        assert!(net.node(process.id).is_quorate());
    }
}

#[test]
fn ring_survives_loss_of_one_link() {
    let mut cluster = Cluster::knet(3);
    cluster.links = 2;
    let mut net = Scenario::formed(&cluster);
    net.run(20 * SECOND);
    let ring = net.node(1).ring();
    net.filter(|_, link, _| link != 0);
    net.wait("link down", |net| {
        net.observed(1)
            .logs
            .iter()
            .any(|log| matches!(log, Log::LinkDown { link: 0, .. }))
    });
    net.run(10 * SECOND);
    assert!(net.is_ring(&[1, 2, 3]));
    assert!(
        net.node(1)
            .links()
            .iter()
            .any(|link| link.link == 1 && link.up)
    );
    // The link timers are short enough for the ring to survive.
    assert_eq!(net.node(1).ring(), ring);
}

#[test]
fn node_with_old_configuration_stops() {
    let old = Cluster::knet(3);
    let new = Cluster {
        version: 2,
        ..old.clone()
    };
    let mut net = Scenario::new(&new);
    net.kill_and_forget(3);
    net.boot(&old, 3);
    net.wait("shutdown", |net| net.observed(3).shutdown.is_some());
    assert!(net.observed(1).shutdown.is_none());
}

#[test]
fn clients_wait_during_synchronization() {
    let cluster = Cluster::knet(2);
    let mut net = Scenario::formed(&cluster);
    net.kill_and_forget(2);
    let mut was_blocked = false;
    net.boot(&cluster, 2);
    for _ in 0..200_000 {
        net.run(MS / 4);
        let blocked = &net.observed(1).blocked;
        was_blocked |= blocked.contains(&Service::Cpg);
        assert!(!blocked.contains(&Service::Cmap));
        if was_blocked && net.is_ring(&[1, 2]) {
            break;
        }
    }
    assert!(was_blocked && net.observed(1).blocked.is_empty());
}

/// Longest time between two of a sender's own messages being delivered, while node 3 sends
/// continuously.
fn longest_pause(net: &mut Scenario, process: Process, time: Duration) -> Duration {
    let (end, mut last, mut longest) = (net.now() + time, net.now(), Duration::ZERO);
    let mut count = net.received(process).len();
    while net.now() < end {
        if !net.observed(process.id).blocked.contains(&Service::Cpg) {
            net.mcast(process, &payload(100, 1));
        }
        net.run(10 * MS);
        let received = net.received(process).len();
        if received != count && net.node(process.id).is_quorate() {
            (count, last) = (received, net.now());
        }
        longest = longest.max(net.now() - last);
    }
    longest
}

#[test]
fn deaf_pair_pauses_writes_briefly() {
    let mut net = Scenario::formed(&Cluster::knet(3));
    let process = net.join(3);
    net.run(20 * SECOND);
    net.cut(&[1], &[2]);
    // Long enough for another attempt to admit the third node.
    let pause = longest_pause(&mut net, process, 90 * SECOND);
    assert!(pause < 4 * SECOND, "{pause:?}");
    net.heal();
    let took = net.wait_for_ring(&[1, 2, 3]);
    assert!(took < 4 * SECOND, "{took:?}");
}

#[test]
fn deaf_pair_in_mixed_ring_pauses_writes_once() {
    let mut net = Scenario::mixed(&Cluster::knet(3), &[1]);
    let process = net.join(3);
    net.run(20 * SECOND);
    net.cut(&[1], &[2]);
    // `token` and `consensus`
    let pause = longest_pause(&mut net, process, 10 * SECOND);
    assert!(pause < 8100 * MS, "{pause:?}");
    let pause = longest_pause(&mut net, process, 20 * SECOND);
    assert!(pause < 100 * MS, "{pause:?}");
}
