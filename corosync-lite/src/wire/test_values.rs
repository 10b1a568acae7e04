//! Arbitrary values of the fields that many messages have, for property tests.

use bytes::Bytes;
use proptest::prelude::*;

use super::fields::Source;
use super::{NodeId, RingId, exec};

/// Up to `max` bytes.
pub(super) fn bytes(max: usize) -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..=max).prop_map(Bytes::from)
}

pub(super) fn node() -> impl Strategy<Value = NodeId> {
    any::<u32>().prop_map(NodeId)
}

pub(super) fn ring() -> impl Strategy<Value = RingId> {
    (node(), any::<u64>()).prop_map(|(rep, seq)| RingId { rep, seq })
}

pub(super) fn source() -> impl Strategy<Value = Source> {
    (node(), any::<u64>()).prop_map(|(node, connection)| Source { node, connection })
}

pub(super) fn assert_round_trip(message: exec::Message) {
    let mut out = Vec::new();
    message.encode(&mut out);
    assert_eq!(exec::Message::decode(&Bytes::from(out)), Ok(message));
}
