use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::wire::test_values::{bytes, node, ring};
use crate::wire::vectors::{text as vector, unhex};

fn packet(name: &str) -> Bytes {
    let text = vector("srp-packets.txt");
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name}|")))
        .unwrap();
    unhex(line).into()
}

fn ring_of_first(seq: u64) -> RingId {
    let rep = NodeId(1);
    RingId { rep, seq }
}

fn decoded(name: &str) -> Message {
    Message::decode(&packet(name)).unwrap()
}

#[test]
fn captured_packets_round_trip() {
    let text = vector("srp-packets.txt");
    for line in text.lines() {
        let (name, hex) = line.split_once('|').unwrap();
        let bytes = Bytes::from(unhex(hex));
        let message = Message::decode(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(message.encode(), bytes, "{name}");
    }
    for capture in ["form-node1", "form-node2", "knet-recovery-node2"] {
        for line in vector(&format!("srp-{capture}.txt")).lines() {
            let bytes = Bytes::from(unhex(line.rsplit(' ').next().unwrap()));
            let message = Message::decode(&bytes).unwrap();
            assert_eq!(message.encode(), bytes, "{capture}: {line}");
            if let Message::Mcast(outer) = &message
                && outer.header.encapsulated == ENCAPSULATED_OLD
            {
                assert!(matches!(
                    Message::decode(&outer.body),
                    Ok(Message::Mcast(_))
                ));
            }
        }
    }
}

#[test]
fn leave_message_names_sender_outside_header() {
    let Message::MembJoin(leave) = decoded("leave") else {
        panic!()
    };
    assert!(leave.is_leave());
    assert_eq!(leave.system_from, NodeId(2));
    assert_eq!(leave.proc, [NodeId(1), NodeId(3)]);
    assert_eq!(leave.failed, [NodeId(2)]);
    assert_eq!(leave.ring_seq, 30);
}

#[test]
fn token_with_requests_has_known_layout() {
    let Message::OrfToken(token) = decoded("orf_token with retransmit requests") else {
        panic!()
    };
    let ring = ring_of_first(21);
    assert_eq!(token.header, Header::new(NodeId(2), NodeId(3)));
    assert_eq!(
        (token.seq, token.token_seq, token.aru),
        (SeqNo(18), SeqNo(373), SeqNo(16))
    );
    assert_eq!((token.aru_addr, token.ring), (NodeId(2), ring));
    assert_eq!((token.backlog, token.fcc, token.retrans_flg), (0, 1, 0));
    assert_eq!(
        token.rtr,
        [SeqNo(17), SeqNo(18)].map(|seq| Rtr { ring, seq })
    );
    assert!(is_orf_token(&packet("orf_token with retransmit requests")));
    assert!(!is_orf_token(&packet("leave")));
}

#[test]
fn commit_token_pairs_members_with_entries() {
    let Message::CommitToken(token) = decoded("commit_token round 1") else {
        panic!()
    };
    assert_eq!(token.ring, ring_of_first(9));
    assert_eq!((token.token_seq, token.memb_index), (SeqNo(1), 1));
    let first = CommitEntry {
        ring: ring_of_first(5),
        aru: SeqNo(6),
        high_delivered: SeqNo(6),
        received_flg: 1,
    };
    assert_eq!(
        token.members,
        [(NodeId(1), first), (NodeId(2), CommitEntry::default())]
    );
}

#[test]
fn decode_names_faults_of_malformed_datagrams() {
    for (name, at, with, error) in [
        ("orf_token", 0, &[0][..], DecodeError::Magic),
        ("orf_token", 0, &[0xC0, 0x70], DecodeError::ByteOrder),
        ("orf_token", 2, &[2], DecodeError::Version(2)),
        ("orf_token", 3, &[6], DecodeError::Type(6)),
        ("orf_token", 53, &[31], DecodeError::ListLength),
        ("orf_token", 56, &[0x80], DecodeError::ListLength),
        ("mcast cpg join", 4, &[3], DecodeError::Encapsulation(3)),
    ] {
        let mut bytes = packet(name).to_vec();
        bytes[at..at + with.len()].copy_from_slice(with);
        assert_eq!(Message::decode(&Bytes::from(bytes)), Err(error));
    }
    for name in [
        "merge_detect",
        "memb_join",
        "commit_token round 2",
        "orf_token",
        "hold_cancel",
    ] {
        let whole = packet(name);
        for len in 0..whole.len() {
            let decoded = Message::decode(&whole.slice(..len));
            assert_eq!(decoded, Err(DecodeError::Short), "{name}");
        }
    }
}

#[test]
fn sequence_numbers_keep_order_across_wrap() {
    let last = SeqNo(u32::MAX);
    assert!(last.is_before(last.next()));
    assert_eq!(last.next(), SeqNo::ZERO);
    assert!(SeqNo::BEFORE_ZERO.is_before(SeqNo::ZERO));
    assert!(SeqNo(u32::MAX - 5).is_before(SeqNo(9)));
    assert!(!SeqNo(9).is_before(SeqNo(u32::MAX - 5)));
    assert_eq!(SeqNo(9).since(SeqNo(u32::MAX - 5)), 15);
    assert_eq!(SeqNo(9).earlier(last), last);
    assert_eq!(SeqNo(9).later(last), SeqNo(9));
    assert!(SeqNo(7).is_up_to(SeqNo(7)) && !SeqNo(7).is_before(SeqNo(7)));
}

fn seq() -> impl Strategy<Value = SeqNo> {
    any::<u32>().prop_map(SeqNo)
}

prop_compose! {
    fn header()(node in node(), target in node()) -> Header {
        Header::new(node, target)
    }
}

prop_compose! {
    fn orf_token()(
        header in header(), [seq, token_seq, aru] in [seq(), seq(), seq()], aru_addr in node(),
        ring in ring(), [backlog, fcc, retrans_flg] in any::<[u32; 3]>(),
        rtr in vec((ring(), seq()), 0..=RTR_MAX),
    ) -> OrfToken {
        let rtr = rtr.into_iter().map(|(ring, seq)| Rtr { ring, seq }).collect();
        OrfToken { header, seq, token_seq, aru, aru_addr, ring, backlog, fcc, retrans_flg, rtr }
    }
}

prop_compose! {
    fn commit_entry()(
        ring in ring(), aru in seq(), high_delivered in seq(), received_flg in any::<u32>(),
    ) -> CommitEntry {
        CommitEntry { ring, aru, high_delivered, received_flg }
    }
}

prop_compose! {
    fn commit_token()(
        header in header(), token_seq in seq(), ring in ring(),
        (retrans_flg, memb_index) in any::<(u32, i32)>(),
        members in vec((node(), commit_entry()), 0..20),
    ) -> CommitToken {
        CommitToken { header, token_seq, ring, retrans_flg, memb_index, members }
    }
}

prop_compose! {
    fn mcast()(
        header in header(), encapsulated in 1..=2u8, system_from in node(), seq in seq(),
        ring in ring(), (this_seqno, announcement, guarantee) in any::<(i32, u32, i32)>(),
        body in bytes(100),
    ) -> Mcast {
        let header = Header { encapsulated, ..header };
        Mcast { header, system_from, seq, this_seqno, ring, announcement, guarantee, body }
    }
}

prop_compose! {
    fn join()(
        header in header(), system_from in node(), proc in vec(node(), 0..20),
        failed in vec(node(), 0..20), ring_seq in any::<u64>(),
    ) -> MembJoin {
        MembJoin { header, system_from, proc, failed, ring_seq }
    }
}

fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        orf_token().prop_map(Message::OrfToken),
        mcast().prop_map(Message::Mcast),
        (header(), node(), ring()).prop_map(|(header, system_from, ring)| {
            Message::MergeDetect(MergeDetect {
                header,
                system_from,
                ring,
            })
        }),
        join().prop_map(Message::MembJoin),
        commit_token().prop_map(Message::CommitToken),
        (header(), ring())
            .prop_map(|(header, ring)| Message::HoldCancel(HoldCancel { header, ring })),
    ]
}

proptest! {
    #[test]
    fn encode_decode_round_trip(message in message()) {
        prop_assert_eq!(Message::decode(&message.encode()), Ok(message));
    }

    #[test]
    fn decode_never_panics(
        kind in 0..8u8, rest in vec(any::<u8>(), 0..200)
    ) {
        let mut bytes = vec![0x70, 0xC0, 3, kind];
        bytes.extend(rest);
        let bytes = Bytes::from(bytes);
        if let Ok(message) = Message::decode(&bytes) {
            let again = message.encode();
            prop_assert_eq!(&again[..], &bytes[..again.len()]);
        }
    }

    #[test]
    fn nearby_sequence_numbers_order_by_distance(a in any::<u32>(), d in 1..(1u32 << 31)) {
        let (a, b) = (SeqNo(a), SeqNo(a).plus(d));
        prop_assert!(a.is_before(b) && !b.is_before(a));
        prop_assert_eq!((a.earlier(b), a.later(b), b.since(a)), (a, b, d));
    }
}
