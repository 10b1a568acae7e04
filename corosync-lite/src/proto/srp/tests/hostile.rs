//! Replayed, corrupted and arbitrary datagrams.

use bytes::Bytes;
use proptest::prelude::*;

use super::sim::Sim;
use super::{alone, configurations, drain, join, ms, ring, ring_of, to_itself, token};
use crate::proto::srp::{Config, Discard, Phase, State};
use crate::wire::srp::{CommitToken, Header, NodeId, SeqNo, is_orf_token};

#[test]
fn replayed_ring_changes_nothing() {
    let mut sim = ring_of(3, Config::default());
    for id in sim.ids() {
        sim.submit(id, 50).unwrap();
    }
    sim.crash(NodeId(2));
    sim.run(ms(8000)).unwrap();
    sim.start(NodeId(2)).unwrap();
    sim.run(ms(8000)).unwrap();
    assert!(sim.is_whole());
    let since = sim.now / 1000;
    let recorded = sim.recorded.clone();
    assert!(recorded.iter().any(|datagram| is_orf_token(datagram)));
    for datagram in recorded {
        for id in sim.ids() {
            sim.arrive(id, datagram.clone()).unwrap();
        }
    }
    sim.run(ms(10_000)).unwrap();
    assert!(
        sim.journal.iter().all(|(at, _, _)| *at < since),
        "something happened"
    );
    assert!(sim.is_whole());
}

#[test]
fn replayed_former_member_does_not_break_ring() {
    let mut sim = ring_of(3, Config::default());
    sim.submit(NodeId(3), 50).unwrap();
    sim.run(ms(100)).unwrap();
    sim.leave(NodeId(3)).unwrap();
    sim.run(ms(1000)).unwrap();
    let since = sim.now / 1000;
    for datagram in sim.recorded.clone() {
        for id in [1, 2] {
            sim.arrive(NodeId(id), datagram.clone()).unwrap();
        }
    }
    sim.run(ms(10_000)).unwrap();
    assert!(configurations(&sim, 1, since).is_empty());
    // The real node is admitted, even if it has lost its stored state.
    sim.wipe(NodeId(3));
    sim.is_unchecked = true;
    sim.start(NodeId(3)).unwrap();
    sim.run(ms(15_000)).unwrap();
    assert!(sim.is_whole(), "{}", sim.status());
}

#[test]
fn discards_are_counted_by_reason() {
    let (mut srp, now) = alone(Config::default());
    let commit = CommitToken {
        header: Header::new(NodeId(1), NodeId(1)),
        token_seq: SeqNo(1),
        ring: ring(1, 99),
        retrans_flg: 0,
        memb_index: 1,
        members: vec![(NodeId(1), crate::wire::srp::CommitEntry::default())],
    };
    let token = |ring| token(2, ring, 1000, SeqNo::ZERO).encode();
    let cases = [
        (Bytes::from_static(b"rubbish"), Discard::Malformed),
        (Bytes::from_static(&[0xC0, 0x70, 3, 0]), Discard::ByteOrder),
        (join(1, &[1], &[], 5), Discard::Own),
        (join(2, &[3], &[], 5), Discard::Implausible),
        (join(2, &[2, 0], &[], 5), Discard::Implausible),
        (join(2, &[2], &[], u64::MAX), Discard::Implausible),
        (token(srp.ring()), Discard::Implausible),
        (token(ring(2, 9)), Discard::Foreign),
        (commit.encode(), Discard::Unexpected),
    ];
    for (datagram, reason) in cases {
        let before = *srp.stats().discards.get(&reason).unwrap_or(&0);
        assert_eq!(srp.handle_datagram(now, &datagram), Err(reason));
        assert_eq!(srp.stats().discards[&reason], before + 1);
    }
    assert_eq!(srp.phase(), Phase::Operational);
}

#[test]
fn joins_queued_during_pause_are_dropped() {
    let (mut srp, now) = alone(Config::with_token(ms(60_000)));
    drain(&mut srp);
    let later = now + ms(40_000);
    srp.handle_timeout(later);
    let join = join(2, &[2], &[], 5);
    assert_eq!(srp.handle_datagram(later, &join), Err(Discard::Paused));
    assert_eq!(srp.handle_datagram(later + ms(60), &join), Ok(()));
    assert!(matches!(srp.state, State::Gather));
}

/// Corrupted bytes, as possible without authentication: the order is not guaranteed, but nothing
/// panics, memory stays bounded, and a ring forms again.
#[test]
fn ring_survives_corrupted_bytes() {
    for seed in 0..30 {
        let config = Config {
            fail_recv_const: 30,
            ..Config::with_token(ms(300))
        };
        let mut sim = Sim::new(seed, 4, config);
        sim.mangled = 30;
        sim.is_unchecked = true;
        for id in sim.ids() {
            // Violations reported by the checker do not matter here.
            sim.start(id).ok();
        }
        for _ in 0..300 {
            let id = NodeId(1 + u32::try_from(sim.random.below(4)).unwrap());
            sim.submit(id, 20).ok();
            sim.run(ms(20)).ok();
        }
        assert!(sim.queued_max < 70_000, "seed {seed}: {}", sim.queued_max);
        sim.mangled = 0;
        sim.run(ms(120_000)).ok();
        assert!(sim.is_one_ring(), "seed {seed}: {}", sim.status());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn arbitrary_datagrams_never_panic(
        steps in proptest::collection::vec(
            (0..6u8, any::<[u32; 6]>(), 0..4u64, proptest::collection::vec(any::<u8>(), 0..80)),
            0..60,
        )
    ) {
        let (mut srp, mut now) = alone(Config::default());
        for (kind, numbers, wait, mut tail) in steps {
            // A plausible header, then numbers close to those in use, then arbitrary bytes.
            let mut bytes = vec![0x70, 0xC0, 3, kind, 2];
            for node in [1u32, 1] {
                bytes.extend(node.to_le_bytes());
            }
            for number in numbers {
                let small = if number % 3 == 0 { number } else { number % 4 };
                bytes.extend(small.to_le_bytes());
            }
            let ring = srp.ring();
            let at = match kind { 0 => 29, 1 => 25, 2 | 4 => 17, _ => 13 };
            bytes.truncate(at);
            bytes.extend(ring.rep.0.to_le_bytes());
            bytes.extend(ring.seq.to_le_bytes());
            if kind == 0 {
                bytes.extend([0; 16]);
            }
            bytes.append(&mut tail);
            now += ms(wait * 400);
            srp.handle_timeout(now);
            srp.handle_datagram(now, &Bytes::from(bytes)).ok();
            for datagram in to_itself(&mut srp) {
                srp.handle_datagram(now, &datagram).ok();
            }
            prop_assert!(srp.queued() < 40_000);
        }
    }
}
