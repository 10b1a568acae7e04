//! Scripted changes of the membership.

use bytes::Bytes;

use super::{alone, configurations, drain, join, ms, ring, ring_of};
use crate::proto::srp::{Config, Discard, Event, GatherReason, Output, Phase, Srp};
use crate::wire::srp::{Message, NodeId};

#[test]
fn ring_id_is_stored_before_use() {
    let now = crate::clock::now();
    let mut srp = Srp::new(Config::default(), NodeId(3), 8, 0);
    assert_eq!(
        srp.handle_datagram(now, &Bytes::new()),
        Err(Discard::Stopped)
    );
    srp.start(now);
    let outputs = drain(&mut srp);
    let persist = outputs.iter().position(|it| *it == Output::Persist(13));
    let is_commit = |datagram| matches!(Message::decode(datagram), Ok(Message::CommitToken(_)));
    let used = outputs
        .iter()
        .position(|it| matches!(it, Output::Transmit(it) if is_commit(&it.datagram)));
    assert_eq!(used, Some(persist.unwrap() + 2), "{outputs:?}");
    assert_eq!(srp.ring(), ring(3, 13));
}

#[test]
fn leave_message_avoids_timeout() {
    let mut sim = ring_of(3, Config::default());
    let since = sim.now / 1000;
    sim.leave(NodeId(2)).unwrap();
    sim.run(ms(50)).unwrap();
    for node in [1, 3] {
        let seen = configurations(&sim, node, since);
        assert_eq!(seen.len(), 1);
        assert_eq!(seen[0].1, [1, 3]);
    }
}

#[test]
fn silent_node_fails_after_both_timeouts() {
    let mut sim = ring_of(3, Config::default());
    let since = sim.now / 1000;
    sim.crash(NodeId(1));
    sim.run(ms(10_000)).unwrap();
    let seen = configurations(&sim, 2, since);
    assert_eq!(seen.len(), 1, "{seen:?}");
    assert_eq!(seen[0].1, [2, 3]);
    assert!((6_000_000..6_700_000).contains(&seen[0].0), "{seen:?}");
}

#[test]
fn partitions_continue_and_merge() {
    let mut sim = ring_of(5, Config::default());
    let since = sim.now / 1000;
    for node in [1, 2] {
        sim.side.insert(NodeId(node), 1);
    }
    sim.run(ms(10_000)).unwrap();
    assert_eq!(configurations(&sim, 2, since)[0].1, [1, 2]);
    assert_eq!(configurations(&sim, 5, since)[0].1, [3, 4, 5]);
    sim.submit(NodeId(1), 1).unwrap();
    sim.submit(NodeId(5), 1).unwrap();
    sim.run(ms(1000)).unwrap();
    let since = sim.now / 1000;
    sim.side.values_mut().for_each(|side| *side = 0);
    sim.run(ms(2000)).unwrap();
    assert!(sim.is_whole(), "{}", sim.status());
    let together = |(at, id, event): &(u64, NodeId, Event)| match event {
        Event::Transitional { members, .. } if *at >= since => Some((id.0, members.len())),
        _ => None,
    };
    let mut together: Vec<_> = sim.journal.iter().filter_map(together).collect();
    together.sort_unstable();
    // One configuration change each, with the members of its own partition.
    assert_eq!(together, [(1, 2), (2, 2), (3, 3), (4, 3), (5, 3)]);
    sim.checker.finish(&[]).unwrap();
}

#[test]
fn deaf_node_fails_itself_and_returns() {
    let config = Config {
        fail_recv_const: 20,
        ..Config::default()
    };
    let mut sim = ring_of(3, config);
    sim.filter = Some(|_, to, datagram| to == NodeId(3) && datagram.get(3) == Some(&1));
    let since = sim.now / 1000;
    sim.submit(NodeId(1), 100).unwrap();
    sim.run(ms(30_000)).unwrap();
    for (node, members) in [(3, vec![3]), (1, vec![1, 2])] {
        let seen = configurations(&sim, node, since);
        assert!(seen.iter().any(|(_, seen)| *seen == members), "{seen:?}");
    }
    let gathers = &sim.stats(3).gathers;
    assert!(gathers.contains_key(&GatherReason::FailedToReceive));
    sim.filter = None;
    sim.run(ms(10_000)).unwrap();
    assert!(sim.is_whole(), "{}", sim.status());
    sim.checker.finish(&[]).unwrap();
}

#[test]
fn node_fails_members_that_fail_it() {
    let (mut srp, now) = alone(Config::default());
    let join = |failed| join(2, &[1, 2, 3], failed, 0);
    srp.handle_datagram(now, &join(&[])).unwrap();
    assert_eq!(srp.phase(), Phase::Gather);
    srp.handle_datagram(now, &join(&[1])).unwrap();
    assert!(srp.membership.failed.is_empty());
    srp.installed_members.insert(NodeId(2));
    srp.handle_datagram(now, &join(&[1])).unwrap();
    assert_eq!(
        srp.membership.failed.iter().copied().collect::<Vec<_>>(),
        [NodeId(2)]
    );
}

#[test]
fn commit_waits_for_dissenting_node() {
    let (mut srp, now) = alone(Config::default());
    let other = join(2, &[1, 2, 3], &[1], 0);
    let join = |from, failed| join(from, &[1, 2, 3], failed, 0);
    srp.handle_datagram(now, &join(2, &[])).unwrap();
    srp.handle_datagram(now, &other).unwrap();
    srp.handle_datagram(now, &join(3, &[])).unwrap();
    assert_eq!(srp.phase(), Phase::Gather);
    // Without further messages from it this node starts over, and fails it only if it then stays
    // silent.
    let later = now + Config::default().consensus;
    while let Some(due) = srp.poll_timeout().filter(|due| *due <= later) {
        srp.handle_timeout(due);
    }
    assert_eq!(srp.phase(), Phase::Gather);
    assert!(srp.membership.failed.is_empty());
    srp.handle_datagram(later, &join(3, &[])).unwrap();
    srp.handle_datagram(later, &join(2, &[])).unwrap();
    assert_eq!(srp.phase(), Phase::Commit);
}

#[test]
fn failed_node_rejoins_once() {
    let (mut srp, mut now) = alone(Config::default());
    let join = |ring_seq| join(2, &[1, 2, 3], &[], ring_seq);
    let mut given_up = Vec::new();
    for _ in 0..2 {
        srp.handle_datagram(now, &join(1)).unwrap();
    }
    srp.membership.proc.insert(NodeId(4));
    for ring_seq in [5, 5, 9, 13] {
        srp.membership.failed.insert(NodeId(2));
        now += ms(1);
        srp.handle_datagram(now, &join(ring_seq)).unwrap();
        given_up.push(srp.membership.failed.contains(&NodeId(2)));
    }
    assert_eq!(given_up, [false, true, true, true]);
    assert_eq!(srp.phase(), Phase::Gather);
}

#[test]
fn extended_proposal_ends_commit() {
    let (mut srp, now) = alone(Config::default());
    let join = |proc, ring_seq| join(2, proc, &[], ring_seq);
    srp.handle_datagram(now, &join(&[1, 2], 1)).unwrap();
    assert_eq!(srp.phase(), Phase::Commit);
    for (proc, ring_seq) in [(&[2][..], 1), (&[1, 2], 1), (&[1, 2, 3], 0)] {
        let join = join(proc, ring_seq);
        assert_eq!(srp.handle_datagram(now, &join), Err(Discard::Stale));
    }
    assert_eq!(srp.phase(), Phase::Commit);
    srp.handle_datagram(now, &join(&[1, 2, 3], 1)).unwrap();
    assert_eq!(srp.phase(), Phase::Gather);
    assert!(srp.membership.proc.contains(&NodeId(3)));
}

#[test]
fn delayed_join_is_sent_before_a_node_goes_on_alone() {
    let config = Config {
        send_join: ms(30),
        ..Config::default()
    };
    let consensus = config.consensus;
    let (mut srp, start) = alone(config);
    srp.handle_datagram(start, &join(2, &[2], &[], 100))
        .unwrap();
    assert!(srp.consensus_timeout(start + consensus));
    assert_eq!(srp.phase(), Phase::Commit);
    let fails_it = |output: Output| match output {
        Output::Transmit(sent) => matches!(
            Message::decode(&sent.datagram),
            Ok(Message::MembJoin(join)) if join.failed == [NodeId(2)]
        ),
        _ => false,
    };
    assert!(drain(&mut srp).into_iter().any(fails_it));
}
