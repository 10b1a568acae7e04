//! Tests that group messages arrive complete, in one order, and in the configuration that all
//! senders agree on.

use std::time::Duration;

use corosync_lite::proto::node::{Log, Service};
use corosync_lite::service::cpg::{Event, MESSAGE_MAX};
use sim::ring::{Cluster, Process, Scenario, options::Transport};

use super::{MS, SECOND, payload};

fn all_received(net: &Scenario, processes: &[Process], count: usize) -> bool {
    processes.iter().all(|it| net.received(*it).len() == count)
}

/// Number of its own messages that a process has received.
fn own_received(net: &Scenario, process: Process) -> usize {
    let received = net.received(process).into_iter();
    received.filter(|(from, _)| *from == process.id).count()
}

/// Sender and first byte of the messages that a process has received since these members were
/// last reported to it.
fn marks_since(net: &Scenario, process: Process, view: &[u32]) -> Vec<(u32, u8)> {
    let mut marks = Vec::new();
    for event in net.events(process) {
        match event {
            Event::Confchg { members, .. } if members.iter().map(|it| &it.nodeid).eq(view) => {
                marks.clear();
            }
            Event::Deliver { nodeid, data, .. } => marks.push((*nodeid, data[0])),
            _ => {}
        }
    }
    marks
}

#[test]
fn messages_reach_all_members_in_order() {
    for cluster in [
        Cluster::knet(3),
        Cluster::plain(Transport::Udpu, 3),
        Cluster::plain(Transport::Udp, 3),
    ] {
        let mut net = Scenario::formed(&cluster);
        let processes = [1, 2, 3].map(|id| net.join(id));
        let alone = net.join_group(2, 1);
        for round in 0..40 {
            for (index, process) in processes.iter().enumerate() {
                net.mcast(*process, &payload(round * 97, round * 3 + index));
            }
            net.run(MS / 10);
        }
        net.wait("messages", |net| all_received(net, &processes, 120));
        let order = net.received(processes[0]);
        for process in &processes[1..] {
            assert_eq!(net.received(*process), order);
        }
        for id in [1, 2, 3] {
            let own: Vec<_> = order.iter().filter(|(from, _)| *from == id).collect();
            assert_eq!(own.len(), 40);
            assert!((0..40).all(|round| own[round].1.len() == round * 97));
        }
        assert!(net.received(alone).is_empty());
    }
}

#[test]
fn long_messages_survive_bad_network() {
    for cluster in [Cluster::knet(3), Cluster::plain(Transport::Udpu, 3)] {
        let mut net = Scenario::formed(&cluster);
        let processes = [1, 2, 3].map(|id| net.join(id));
        net.lose_every(101);
        let long = payload(MESSAGE_MAX, 1);
        for process in &processes {
            net.mcast(*process, &long);
            net.mcast(*process, &payload(5, 2));
        }
        net.wait("messages", |net| all_received(net, &processes, 6));
        for process in &processes {
            let received = net.received(*process);
            let longs = received.iter().filter(|(_, data)| **data == long);
            assert_eq!(longs.count(), 3);
        }
    }
}

#[test]
fn own_message_takes_one_token_rotation() {
    let mut net = Scenario::formed(&Cluster::knet(3));
    let process = net.join(2);
    net.run(5 * SECOND);
    // An idle ring holds the token, and a message releases it.
    net.mcast(process, &payload(100, 0));
    let took = net.wait("message", |net| !net.received(process).is_empty());
    assert!(took < MS, "{took:?}");
    let busy = Duration::from_micros(700);
    for count in 2..30 {
        net.mcast(process, &payload(100, 0));
        let took = net.wait("message", |net| net.received(process).len() == count);
        assert!(took < busy, "{took:?}");
    }
}

#[test]
fn flow_control_loses_no_messages() {
    let mut net = Scenario::formed(&Cluster::knet(3));
    let processes = [1, 2, 3].map(|id| net.join(id));
    let message = payload(100_000, 3);
    let (mut sent, mut was_blocked) = (0, 0);
    while sent < 300 {
        if net.observed(1).blocked.contains(&Service::Cpg) {
            was_blocked += 1;
            net.run(MS / 10);
        } else {
            net.mcast(processes[0], &message);
            sent += 1;
        }
        assert!(net.node(1).queued() < 1000);
    }
    assert!(was_blocked > 0);
    net.wait("messages", |net| all_received(net, &processes, 300));
    assert!(net.observed(1).blocked.is_empty());
}

/// Messages interrupted by configuration changes, with continuous senders in all partitions:
/// members of a partition get the same messages, and after the merge all nodes do.
#[test]
fn messages_during_partition_are_delivered_identically() {
    for moment in [0, 3, 5] {
        // With small frames, a message takes several token rotations.
        let mut cluster = Cluster::plain(Transport::Udpu, 3);
        cluster.token_ms = 400;
        cluster.totem.push_str("token_coefficient: 0\n");
        let mut net = Scenario::formed(&cluster);
        net.set_delay(MS * 3);
        let processes = [1, 2, 3].map(|id| net.join(id));
        let mut sent = [0; 3];
        net.run(50 * MS);
        // Each sender always has some messages in flight.
        let mut keep_sending = |net: &mut Scenario, time: Duration| {
            let end = net.now() + time;
            while net.now() < end {
                for (process, sent) in processes.iter().zip(&mut sent) {
                    if *sent < own_received(net, *process) + 3 {
                        net.mcast(*process, &payload(100_000, *sent * 3 + index(*process)));
                        *sent += 1;
                    }
                }
                net.run(20 * MS);
            }
        };
        keep_sending(&mut net, 50 * MS + MS * moment * 3);
        net.cut(&[1, 2], &[3]);
        keep_sending(&mut net, MS * 1500);
        assert!(net.is_ring(&[1, 2]) && net.is_ring(&[3]));
        net.heal();
        keep_sending(&mut net, MS * 1500 + MS * moment * 3);
        assert!(net.is_ring(&[1, 2, 3]));
        net.wait("the rest", |net| {
            let mut pairs = processes.iter().zip(&sent);
            pairs.all(|(process, sent)| own_received(net, *process) == *sent)
        });
        net.run(MS * 100);
        let after_merge = |at: usize| marks_since(&net, processes[at], &[1, 2, 3]);
        assert!(after_merge(0).len() > 10);
        assert_eq!(after_merge(0), after_merge(1), "moment {moment}");
        assert_eq!(after_merge(0), after_merge(2), "moment {moment}");
        let apart = |at: usize| marks_since(&net, processes[at], &[1, 2]);
        assert_eq!(apart(0), apart(1), "moment {moment}");
    }
}

fn index(process: Process) -> usize {
    usize::try_from(process.id).unwrap() - 1
}

#[test]
fn clients_wait_at_three_quarters_of_queue() {
    let mut net = Scenario::formed(&Cluster::knet(2));
    let process = net.join(1);
    let part = payload(MESSAGE_MAX, 0);
    let is_blocked = |net: &Scenario| net.observed(1).blocked.contains(&Service::Cpg);
    // Like the fragments of one long message: no token arrives in between.
    for count in 1..=2 {
        net.mcast(process, &part);
        assert!(!is_blocked(&net), "{count} MiB of 4");
    }
    net.mcast(process, &payload(MESSAGE_MAX / 2, 0));
    assert!(!is_blocked(&net), "2.5 MiB of 4");
    net.mcast(process, &part);
    assert!(is_blocked(&net));
    net.wait("room", |net| !is_blocked(net));
}

#[test]
fn narrowed_path_delays_large_messages_by_seconds() {
    let mut net = Scenario::formed(&Cluster::knet(3));
    let processes = [1, 2, 3].map(|id| net.join(id));
    let large = payload(60_000, 0);
    net.limit_length(9000 - 28);
    // The membership search that starts after half a minute has ended by then.
    net.run(50 * SECOND);
    net.mcast(processes[0], &large);
    net.wait("message", |net| all_received(net, &processes, 1));
    let is_narrowed = |log: &Log| matches!(log, Log::PathNarrowed { to: ..=1520, .. });
    assert!(!net.observed(1).logs.iter().any(is_narrowed));
    net.limit_length(1500 - 28);
    net.mcast(processes[0], &large);
    let took = net.wait("message", |net| all_received(net, &processes, 2));
    assert!(took < 2 * SECOND, "{took:?}");
    net.wait("log line", |net| {
        net.observed(1).logs.iter().any(is_narrowed)
    });
}

#[test]
fn messages_move_to_the_clean_link_and_back() {
    for mode in ["passive", "rr"] {
        let mut cluster = Cluster::knet(3);
        cluster.links = 2;
        cluster.link_mode = mode;
        let mut net = Scenario::formed(&cluster);
        let process = net.join(1);
        net.run(10 * SECOND);
        let ring = net.node(1).ring();
        net.lose_on_link(0, 500);
        net.run(15 * SECOND);
        for count in 1..=100 {
            net.mcast(process, &payload(2500, count));
            let took = net.wait("message", |net| own_received(net, process) == count);
            assert!(took < 10 * MS, "{mode}, message {count}: {took:?}");
            net.run(100 * MS);
        }
        assert_eq!(net.node(1).ring(), ring);
        assert_eq!(net.observed(1).logged("node 2 link 0 loses"), 1);
        assert_eq!(net.observed(1).logged("link 1 loses"), 0);
        net.remove_filter();
        net.run(40 * SECOND);
        assert_eq!(net.observed(1).logged("link 0 has stopped losing"), 2);
        let sent = |net: &Scenario| net.node(1).links()[0].traffic.data.sent;
        let before = sent(&net);
        net.mcast(process, &payload(5000, 0));
        net.run(100 * MS);
        assert!(sent(&net) > before);
    }
}
