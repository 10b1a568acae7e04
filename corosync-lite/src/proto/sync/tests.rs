use super::*;
use crate::proto::srp::Lane;

const SERVICES: [u16; 4] = [0, 2, 3, 5];

fn ring(seq: u64) -> RingId {
    let rep = NodeId(1);
    RingId { rep, seq }
}

fn nodes(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn drain(sync: &mut Sync) -> Vec<Output> {
    std::iter::from_fn(|| sync.poll_output()).collect()
}

fn barrier(seq: u64) -> Message {
    Message::Barrier { ring: ring(seq) }
}

fn build(seq: u64, services: &[u32]) -> Message {
    let services = services.to_vec();
    let ring = ring(seq);
    Message::Build { ring, services }
}

/// The first outputs in a new ring, of a member that has all services.
fn start(seq: u64, members: &[u32], transitional: &[u32]) -> Vec<Output> {
    let init = Output::Init {
        ring: ring(seq),
        members: nodes(members),
        transitional: nodes(transitional),
    };
    vec![init, Output::Mcast(build(seq, &[0, 2, 3, 5]))]
}

/// Members of one ring: every message reaches all of them in the same order.
struct Ring {
    members: Vec<(NodeId, Sync, Vec<Output>)>,
    order: VecDeque<(NodeId, Message)>,
}

impl Ring {
    fn new(members: &[(u32, &[u16])]) -> Self {
        let ids: Vec<_> = members.iter().map(|(id, _)| NodeId(*id)).collect();
        let mut all = Self {
            members: Vec::new(),
            order: VecDeque::new(),
        };
        for (id, services) in members {
            let mut sync = Sync::new(services.to_vec());
            sync.handle_regular(ring(4), &ids);
            all.members.push((NodeId(*id), sync, Vec::new()));
        }
        all.settle();
        all
    }

    fn settle(&mut self) {
        for (id, sync, seen) in &mut self.members {
            while let Some(output) = sync.poll_output() {
                match &output {
                    Output::Mcast(message) => self.order.push_back((*id, message.clone())),
                    Output::Process(_) => sync.processed(),
                    _ => {}
                }
                seen.push(output);
            }
        }
    }

    fn deliver(&mut self) -> bool {
        let Some((sender, message)) = self.order.pop_front() else {
            return false;
        };
        for (_, sync, _) in &mut self.members {
            sync.handle_message(sender, &message);
        }
        self.settle();
        true
    }
}

#[test]
fn services_synchronize_in_order_with_barriers() {
    let mut ring4 = Ring::new(&[(1, &SERVICES), (2, &[5, 2]), (7, &[])]);
    while ring4.deliver() {}
    for (_, sync, _) in &ring4.members {
        assert!(sync.is_done());
        assert_eq!(sync.lane(), Lane::Ordinary);
    }
    let mut expected = start(4, &[1, 2, 7], &[]);
    for service in SERVICES {
        expected.extend([
            Output::Process(service),
            Output::Mcast(barrier(4)),
            Output::Activate(service),
        ]);
    }
    expected.push(Output::Done(ring(4)));
    assert_eq!(ring4.members[0].2, expected);
    expected.retain(|output| match output {
        Output::Process(service) | Output::Activate(service) => [2, 5].contains(service),
        _ => true,
    });
    expected[1] = Output::Mcast(build(4, &[2, 5]));
    assert_eq!(ring4.members[1].2, expected);
    let barriers = |output: &&Output| **output == Output::Mcast(barrier(4));
    assert_eq!(ring4.members[2].2.iter().filter(barriers).count(), 4);
}

/// At any point, the current phase is aborted and the next configuration starts from scratch.
#[test]
fn newer_configuration_aborts_every_phase() {
    for moment in 0..30 {
        let mut old = Ring::new(&[(1, &SERVICES), (2, &SERVICES)]);
        let delivered = (0..moment).take_while(|_| old.deliver()).count();
        let (_, mut sync, seen) = old.members.remove(0);
        let was_done = sync.is_done();
        assert_eq!(was_done, delivered == 10);
        sync.handle_transitional(&nodes(&[1, 2]));
        assert!(!sync.is_done());
        let is_left = |service: &u16| !seen.contains(&Output::Activate(*service));
        let aborted = SERVICES.into_iter().filter(is_left).map(Output::Abort);
        assert_eq!(drain(&mut sync), aborted.collect::<Vec<_>>());
        // Remaining messages of the old ring are counted but have no effect.
        for (sender, message) in &old.order {
            sync.handle_message(*sender, message);
        }
        assert!(drain(&mut sync).is_empty());
        sync.handle_regular(ring(8), &nodes(&[2, 1, 3]));
        assert_eq!(sync.lane(), Lane::Sync);
        assert_eq!(drain(&mut sync), start(8, &[1, 2, 3], &[1, 2]));
        // Messages of the old ring and of other nodes have no effect.
        for node in nodes(&[1, 2, 3, 9]) {
            sync.handle_message(node, &build(4, &[0]));
        }
        sync.handle_message(NodeId(9), &build(8, &[0]));
        assert!(drain(&mut sync).is_empty());
        for node in nodes(&[1, 2, 3]) {
            sync.handle_message(node, &build(8, &[0]));
        }
        assert_eq!(drain(&mut sync)[0], Output::Process(0));
    }
}

#[test]
fn queue_keeps_order_after_abort() {
    let mut both = Ring::new(&[(1, &SERVICES), (2, &SERVICES)]);
    while both.order.len() > 1 || !both.members[0].1.is_done() {
        // Stop before the last barrier.
        let is_last = both.order.len() == 1
            && matches!(&both.members[0].1.state, State::Running { left } if left.len() == 1);
        if is_last {
            break;
        }
        both.deliver();
    }
    let (sender, last) = both.order.pop_front().unwrap();
    let sync = &mut both.members[0].1;
    sync.handle_transitional(&nodes(&[1, 2]));
    assert_eq!(drain(sync), [Output::Abort(5)]);
    assert_eq!(sync.lane(), Lane::Sync);
    sync.handle_message(sender, &last);
    assert_eq!(sync.lane(), Lane::Ordinary);
    assert!(drain(sync).is_empty() && !sync.is_done());
}

#[test]
fn slow_service_holds_all_members() {
    let mut both = Ring::new(&[(1, &[2]), (2, &[])]);
    let slow = &mut both.members[0].1;
    assert_eq!(slow.lane(), Lane::Sync);
    for node in nodes(&[1, 2]) {
        slow.handle_message(node, &build(4, &[2]));
    }
    assert_eq!(drain(slow), [Output::Process(2)]);
    slow.handle_message(NodeId(2), &barrier(4));
    assert!(drain(slow).is_empty() && slow.is_processing());
    slow.processed();
    slow.processed();
    assert_eq!(drain(slow), [Output::Mcast(barrier(4))]);
    slow.handle_message(NodeId(1), &barrier(4));
    assert_eq!(drain(slow), [Output::Activate(2), Output::Done(ring(4))]);
}

#[test]
fn synchronization_without_services_ends_immediately() {
    let mut alone = Ring::new(&[(1, &[])]);
    while alone.deliver() {}
    assert_eq!(alone.members[0].2.last(), Some(&Output::Done(ring(4))));
}
