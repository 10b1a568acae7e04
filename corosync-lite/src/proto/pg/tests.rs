use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::proto::srp::Lane;
use crate::wire::NodeId;
use crate::wire::pg::{Frame, Group, Message};
use crate::wire::srp::{ENCAPSULATED_NOT, Message as SrpMessage};
use crate::wire::vectors;

const SENDER: NodeId = NodeId(1);

fn taken(packer: &mut Packer) -> Vec<Bytes> {
    std::iter::from_fn(|| packer.poll_frame()).collect()
}

fn joined(assembler: &mut Assembler, frames: &[Bytes]) -> Vec<Bytes> {
    let mut messages = Vec::new();
    for frame in frames {
        let complete = assembler.handle_frame(Lane::Ordinary, SENDER, frame);
        messages.extend(complete.unwrap());
    }
    messages
}

fn message(len: usize, seed: usize) -> Bytes {
    (0..len)
        .map(|at| u8::try_from((at + seed) % 251).unwrap())
        .collect()
}

fn push(packer: &mut Packer, message: &Bytes) {
    packer.push(|out| out.extend_from_slice(message));
}

/// The messages that a member gets from these frames, except those without groups.
fn with_groups(assembler: &mut Assembler, frames: &[Bytes]) -> Vec<Bytes> {
    let mut messages = joined(assembler, frames);
    messages.retain(|message| message[..] != [0, 0]);
    messages
}

fn at_newcomer(frames: &[Bytes]) -> Vec<Bytes> {
    with_groups(&mut Assembler::default(), frames)
}

/// All frames, including the one that is not full.
fn flushed(packer: &mut Packer) -> Vec<Bytes> {
    packer.flush();
    taken(packer)
}

fn frame(continuation: u8, fragmented: u8, lens: &[usize]) -> Bytes {
    let pieces = lens.iter().map(|len| message(*len, 0)).collect();
    let mut out = Vec::new();
    let frame = Frame {
        fragmented,
        continuation,
        pieces,
    };
    frame.encode(&mut out).unwrap();
    Bytes::from(out)
}

proptest! {
    #[test]
    fn joined_frames_carry_the_same_messages(
        (short, long) in (20..60_usize, 120..400_usize),
        lens in prop::collection::vec(3..700_usize, 1..20),
        sent in 0..10_usize,
        is_restarted: bool,
    ) {
        let mut packer = Packer::new(short);
        let messages: Vec<_> = lens.iter().enumerate()
            .map(|(seed, len)| message(*len, seed)).collect();
        messages.iter().for_each(|message| push(&mut packer, message));
        let mut frames = flushed(&mut packer);
        let mut unsent = VecDeque::from(frames.split_off(sent.min(frames.len())));
        if is_restarted {
            packer.restart(&unsent);
            unsent = taken(&mut packer).into();
        }
        packer.set_frame_len_max(long);
        packer.join_unsent(&unsent);
        let rest = taken(&mut packer);
        prop_assert!(rest.iter().all(|frame| frame.len() <= long));
        prop_assert!(rest.len() <= unsent.len() / 2 + 2);
        frames.extend(rest);
        prop_assert_eq!(at_newcomer(&frames), messages);
    }

    #[test]
    fn pack_unpack_round_trip(
        frame_len_max in 20..200_usize,
        lens in prop::collection::vec((1..700_usize, any::<bool>()), 1..40),
    ) {
        let mut packer = Packer::new(frame_len_max);
        let mut frames = Vec::new();
        let messages: Vec<_> = lens.iter().enumerate()
            .map(|(seed, (len, _))| message(*len, seed)).collect();
        for (message, (_, flush)) in messages.iter().zip(&lens) {
            push(&mut packer, message);
            if *flush {
                packer.flush();
            }
            frames.extend(taken(&mut packer));
        }
        frames.extend(flushed(&mut packer));
        prop_assert!(packer.is_empty());
        prop_assert!(frames.iter().all(|frame| frame.len() <= frame_len_max));
        prop_assert_eq!(joined(&mut Assembler::default(), &frames), messages);
    }

    /// From a restart on, new and old members get the same messages: the interrupted one and all
    /// that follow.
    #[test]
    fn members_unpack_same_messages_after_restart(
        lens in prop::collection::vec(1..300_usize, 1..30),
        sent in 0..40_usize,
        more in 0..10_usize,
    ) {
        let mut packer = Packer::new(64);
        let messages: Vec<_> = lens.iter().enumerate()
            .map(|(seed, len)| message(*len + 2, seed)).collect();
        let (first, second) = messages.split_at(messages.len().saturating_sub(more));
        first.iter().for_each(|message| push(&mut packer, message));
        let mut frames = taken(&mut packer);
        let unsent: VecDeque<Bytes> = frames.split_off(sent.min(frames.len())).into();
        packer.forget_sent(unsent.len());
        let mut old = Assembler::default();
        let before = joined(&mut old, &frames);
        packer.restart(&unsent);
        second.iter().for_each(|message| push(&mut packer, message));
        let frames = flushed(&mut packer);
        let after = with_groups(&mut old, &frames);
        prop_assert_eq!(&after, &at_newcomer(&frames));
        prop_assert_eq!([before, after].concat(), messages);
    }

    /// Split frames yield the same messages, also for nodes that join the ring at that point.
    #[test]
    fn shortened_frames_unpack_identically(
        lens in prop::collection::vec(1..300_usize, 1..30),
        sent in 0..40_usize,
        frame_len_max in 14..100_usize,
        restarts: bool,
    ) {
        let mut packer = Packer::new(200);
        let messages: Vec<_> = lens.iter().enumerate()
            .map(|(seed, len)| message(*len + 2, seed)).collect();
        messages.iter().for_each(|message| push(&mut packer, message));
        let mut frames = taken(&mut packer);
        let unsent: VecDeque<Bytes> = frames.split_off(sent.min(frames.len())).into();
        packer.set_frame_len_max(frame_len_max);
        packer.cut_unsent(&unsent);
        if restarts {
            packer.restart(&VecDeque::new());
        }
        let mut old = Assembler::default();
        let before = joined(&mut old, &frames);
        let frames = flushed(&mut packer);
        prop_assert!(restarts || frames.iter().all(|frame| frame.len() <= frame_len_max));
        let after = with_groups(&mut old, &frames);
        if restarts {
            prop_assert_eq!(&after, &at_newcomer(&frames));
        }
        prop_assert_eq!([before, after].concat(), messages);
    }

    /// After unsent frames are discarded, the lane continues to work for all members.
    #[test]
    fn queue_continues_after_dropped_frames(
        lens in prop::collection::vec(3..300_usize, 1..20),
        sent in 0..30_usize,
        again in prop::collection::vec(any::<bool>(), 0..3),
    ) {
        let mut packer = Packer::new(64);
        lens.iter().enumerate().for_each(|(seed, len)| push(&mut packer, &message(*len, seed)));
        let mut frames = taken(&mut packer);
        let unsent: VecDeque<Bytes> = frames.split_off(sent.min(frames.len())).into();
        let mut old = Assembler::default();
        joined(&mut old, &frames);
        packer.discard(&unsent);
        // Another configuration may follow before anything is sent in this one.
        for taken_before in again {
            let unsent = if taken_before { taken(&mut packer).into() } else { VecDeque::new() };
            packer.discard(&unsent);
        }
        let next = message(100, 99);
        push(&mut packer, &next);
        let frames = flushed(&mut packer);
        let at_member = joined(&mut old, &frames);
        prop_assert_eq!(at_member.last(), Some(&next));
        prop_assert_eq!(at_newcomer(&frames), [next]);
    }

    #[test]
    fn unpack_never_panics(frames in prop::collection::vec(
        (any::<bool>(), 0..4_u8, 0..4_u8, prop::collection::vec(0..50_usize, 0..4)), 0..20)) {
        let mut assembler = Assembler::default();
        for (sync, fragmented, continuation, lens) in frames {
            let frame = frame(continuation, fragmented, &lens);
            let lane = if sync { Lane::Sync } else { Lane::Ordinary };
            std::hint::black_box(assembler.handle_frame(lane, SENDER, &frame).is_ok());
        }
    }
}

#[test]
fn frame_memory_is_freed_after_message() {
    let mut packer = Packer::new(64);
    for seed in 0..100 {
        push(&mut packer, &message(500, seed));
        taken(&mut packer);
        packer.forget_sent(3);
        assert!(packer.taken.len() < 3 + 12, "{}", packer.taken.len());
    }
}

#[test]
fn oversized_message_alone_is_dropped() {
    let mut packer = Packer::new(65_446);
    push(&mut packer, &message(MESSAGE_LEN_MAX + 1, 0));
    push(&mut packer, &message(10, 1));
    push(&mut packer, &message(MESSAGE_LEN_MAX, 2));
    let frames = flushed(&mut packer);
    let mut assembler = Assembler::default();
    let messages = joined(&mut assembler, &frames);
    assert_eq!(messages, [message(10, 1), message(MESSAGE_LEN_MAX, 2)]);
    assert_eq!(assembler.lost(), 1);
}

/// Real Corosync behaves this way, and members that disagree would diverge.
#[test]
fn unmatched_end_drops_until_complete_frame() {
    let sent = [
        frame(3, 4, &[40]),
        // Ends that message, contains a whole one, and begins another.
        frame(4, 1, &[10, 20, 30]),
        frame(1, 2, &[40]),
        frame(2, 1, &[10, 21, 30]),
        frame(1, 0, &[10, 22]),
        frame(0, 1, &[23, 10]),
        frame(1, 0, &[14]),
    ];
    let lens = |assembler: &mut Assembler| -> Vec<_> {
        joined(assembler, &sent).iter().map(Bytes::len).collect()
    };
    let mut assembler = Assembler::default();
    assert_eq!(lens(&mut assembler), [23, 24]);
    assert_eq!(assembler.lost(), 6);
    // Without gaps nothing is dropped.
    let mut assembler = Assembler::default();
    joined(&mut assembler, &[frame(0, 3, &[5])]);
    assert_eq!(lens(&mut assembler), [55, 20, 80, 21, 40, 22, 23, 24]);
    assert_eq!(assembler.lost(), 0);
}

#[test]
fn fragment_numbers_skip_zero() {
    let mut packer = Packer::new(20);
    push(&mut packer, &message(5000, 0));
    let frames = flushed(&mut packer);
    let decoded: Vec<_> = frames.iter().map(|f| Frame::decode(f).unwrap()).collect();
    assert_eq!(decoded[254].fragmented, 255);
    assert_eq!(
        (decoded[255].continuation, decoded[255].fragmented),
        (255, 1)
    );
}

/// Captured frames by sender, in ring order.
fn captured(name: &str) -> BTreeMap<NodeId, BTreeMap<(u64, u32), Bytes>> {
    let mut senders: BTreeMap<NodeId, BTreeMap<(u64, u32), Bytes>> = BTreeMap::new();
    for datagram in vectors::capture(&format!("{name}.pcap.gz")) {
        let payload = Bytes::from(datagram.payload);
        if let Ok(SrpMessage::Mcast(mcast)) = SrpMessage::decode(&payload)
            && mcast.header.encapsulated == ENCAPSULATED_NOT
        {
            let frames = senders.entry(mcast.header.node).or_default();
            frames.insert((mcast.ring.seq, mcast.seq.0), mcast.body);
        }
    }
    senders
}

/// The frames of real nodes are reassembled completely, and this packer creates identical frames
/// except where they fragmented a message (real nodes also fragment at their buffer boundaries).
#[test]
fn captured_frames_unpack_and_pack_identically() {
    let (mut longest, mut frames_packed) = (0, 0);
    for name in ["udpu-form", "udpu-cpg10", "udpu-cpg1m", "udpu-leave"] {
        for (sender, frames) in captured(name) {
            let mut assembler = Assembler::default();
            for frame in frames.values() {
                let messages = assembler
                    .handle_frame(Lane::Ordinary, sender, frame)
                    .unwrap();
                for message in &messages {
                    longest = longest.max(message.len());
                    let groups = Message::decode(message).unwrap().groups;
                    assert!(matches!(groups[..], [Group::Executive | Group::Sync]));
                }
                let decoded = Frame::decode(frame).unwrap();
                if decoded.continuation == 0 && decoded.fragmented == 0 {
                    let mut packer = Packer::new(1410);
                    messages
                        .iter()
                        .for_each(|message| push(&mut packer, message));
                    let again = flushed(&mut packer);
                    assert_eq!(again, std::slice::from_ref(frame), "{name}");
                    frames_packed += 1;
                }
            }
            assert_eq!(assembler.lost(), 0, "{name} {sender}");
        }
    }
    assert!(longest > 1_000_000, "{longest}");
    assert!(frames_packed > 50, "{frames_packed}");
}
