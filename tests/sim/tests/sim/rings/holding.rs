//! Counts what a message costs in rings that hold their token.

use std::time::Duration;

use corosync_lite::wire::srp::Message;
use sim::ring::{Cluster, Process, Scenario, options::Transport};

use super::{MS, SECOND, payload};

/// Datagrams between all nodes.
#[derive(Debug, Default)]
struct Cost {
    tokens: u32,
    requests: u32,
}

fn cost(net: &mut Scenario, work: impl FnOnce(&mut Scenario)) -> Cost {
    let record = net.record();
    work(net);
    let mut cost = Cost::default();
    for datagram in record.try_iter() {
        match Message::decode(&datagram).unwrap() {
            Message::OrfToken(_) => cost.tokens += 1,
            Message::HoldCancel(_) => cost.requests += 1,
            _ => {}
        }
    }
    cost
}

/// A ring at rest with a process on each node. Its datagrams are those of the ring protocol alone.
fn ring(nodes: u32) -> (Scenario, Vec<Process>) {
    let mut net = Scenario::formed(&Cluster::plain(Transport::Udpu, nodes));
    let processes = (1..=nodes).map(|id| net.join(id)).collect();
    net.run(SECOND);
    (net, processes)
}

/// Sends a message and returns how long it took to come back.
fn send(net: &mut Scenario, process: Process) -> Duration {
    let count = net.received(process).len();
    net.mcast(process, &payload(100, 0));
    net.wait("message", |net| net.received(process).len() > count)
}

#[test]
fn members_that_answer_a_message_ask_few_others_for_the_token() {
    for nodes in [8, 16] {
        let (mut net, processes) = ring(nodes);
        send(&mut net, processes[1]);
        let cost = cost(&mut net, |net| {
            for _ in 0..5 {
                send(net, processes[1]);
                for process in &processes {
                    net.mcast(*process, &payload(10, 0));
                }
                net.run(5 * MS);
            }
        });
        assert!(cost.requests <= 5 * 2 * nodes, "{nodes} nodes: {cost:?}");
        assert!(cost.tokens <= 5 * 3 * nodes, "{nodes} nodes: {cost:?}");
    }
}

#[test]
fn lone_message_does_not_wait_for_held_token() {
    let (mut net, processes) = ring(8);
    for writer in [processes[0], processes[4]] {
        for pause in [MS, 10 * MS, 40 * MS, 200 * MS] {
            net.run(pause);
            let took = send(&mut net, writer);
            assert!(took <= MS, "{writer:?} after {pause:?}: {took:?}");
        }
    }
}
