//! The row of the ledger that names the other members of the last session which could accept changes.
//! `commit::up_to_date` says what it is for.
//!
//! # Layout
//!
//! | type | field |
//! |---|---|
//! | u32 | CRC-32 of the row of the lineage. Release 0.1.6 leaves this row as it is when it rewrites that one |
//! | list | only if the node has a record: the u32 IDs of the other nodes |

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::wire::{
    Reader,
    lineage::{Lineage, OfflineKind, Trust, decode_nodes, encode_nodes},
};

/// The row that goes with this row of the lineage.
pub(super) fn encode(lineage_row: &[u8], companions: Option<&[u32]>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u32_le(crc32fast::hash(lineage_row));
    companions.inspect(|nodes| encode_nodes(&mut out, nodes));
    out.freeze()
}

/// The record that these rows hold.
pub(super) fn decode(lineage_row: &Bytes, row: Option<Bytes>) -> Option<Vec<u32>> {
    let reader = &mut Reader::new(row.unwrap_or_default());
    match reader.u32() {
        Ok(sum) if sum == crc32fast::hash(lineage_row) => decode_nodes(reader).ok(),
        _ => implied_by(Lineage::decode(lineage_row.clone()).ok()?),
    }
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
