//! The row of the ledger that describes the last session which could accept changes.
//! `commit::up_to_date` says what it is for.
//!
//! # Layout
//!
//! | type | field |
//! |---|---|
//! | u32 | CRC-32 of the row of the lineage. Release 0.1.6 leaves this row as it is when it rewrites that one |
//! | list | only if the node has a record: the u32 IDs of the other nodes |
//! | 2 u64 | from here on, not in a row of release 0.1.7, which ignores the rest: identity and term of the last majority, or 0 |
//! | 3 u64 | optional: the [`Tally`] |

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::{
    group::Tally,
    wire::{
        DecodeError, Reader,
        lineage::{Lineage, Majority, OfflineKind, Trust, decode_nodes, encode_nodes},
    },
};

/// The last session in which this node could accept changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::dcdb) struct Record {
    /// The other members.
    pub(in crate::dcdb) companions: Vec<u32>,
    /// That session, or the last majority before it. `None` if it has relied on legacy members, which keep no terms.
    pub(in crate::dcdb) majority: Option<Majority>,
    /// For a minority's session: that of the messaging daemon, at some time when the ring had quorum.
    pub(in crate::dcdb) tally: Option<Tally>,
}

impl Record {
    /// One that says no more than who the other members were.
    pub(in crate::dcdb) fn naming(companions: Vec<u32>) -> Self {
        Self {
            companions,
            ..Self::default()
        }
    }
}

/// The row that goes with this row of the lineage.
pub(super) fn encode(lineage_row: &[u8], record: Option<&Record>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u32_le(crc32fast::hash(lineage_row));
    if let Some(record) = record {
        encode_nodes(&mut out, &record.companions);
        Majority::encode(record.majority, &mut out);
        let tally = record.tally.iter();
        let numbers = tally.flat_map(|it| [it.daemon, it.ring, it.messages]);
        numbers.for_each(|it| out.put_u64_le(it));
    }
    out.freeze()
}

/// The record that these rows hold.
pub(super) fn decode(lineage_row: &Bytes, row: Option<Bytes>) -> Option<Record> {
    let reader = &mut Reader::new(row.unwrap_or_default());
    if reader.u32().ok() != Some(crc32fast::hash(lineage_row)) {
        return implied_by(Lineage::decode(lineage_row.clone()).ok()?).map(Record::naming);
    }
    Some(Record {
        companions: decode_nodes(reader).ok()?,
        majority: Majority::decode(reader).unwrap_or_default(),
        tally: decode_tally(reader).ok(),
    })
}

fn decode_tally(reader: &mut Reader) -> Result<Tally, DecodeError> {
    Ok(Tally {
        daemon: reader.u64()?,
        ring: reader.u64()?,
        messages: reader.u64()?,
    })
}

/// Release 0.1.6 stores no record. But its lineage shows if its last session was a minority's that accepted changes, and
/// upgrading such a node must not cost it its write bits.
fn implied_by(lineage: Lineage) -> Option<Vec<u32>> {
    let has_worked = match lineage.offline.map(|offline| offline.kind) {
        None => lineage.was_writable,
        Some(OfflineKind::Forced | OfflineKind::Witnessed) => true,
        Some(OfflineKind::Tentative | OfflineKind::Local) => false,
    };
    let has_met_others =
        lineage.promised != lineage.term || lineage.is_shared && lineage.partners.is_empty();
    let is_repaired = matches!(lineage.trust, Trust::Repaired { .. });
    (has_worked && !has_met_others && !is_repaired).then_some(lineage.partners)
}
