//! Decoders of pmxcfs, and its status with arbitrary messages.

use bytes::Bytes;
use pmxcfs::fuzzing;
use pmxcfs_core::{
    confwatch,
    status::{ClusterConfig, NodeInfo, Status},
    wire::{
        MemberId,
        clusterlog::LogEntry,
        dfsm::Message,
        fuse_msg::FuseMessage,
        index::{MemdbIndex, UpdateEntry},
        kv::KvUpdate,
        ring::walk_blob,
    },
};

use super::input::{Fields, Shape, shape, steps};

/// A whole message of either group, including its payload.
pub(super) fn messages(input: &[u8]) -> u64 {
    let mut outcome = Shape::default();
    for version in [0, 1] {
        let decoded = Message::decode(version, Bytes::copy_from_slice(input));
        outcome.note(&decoded);
        let Ok(message) = decoded else {
            continue;
        };
        let again = Message::decode(version, message.encode(version));
        assert_eq!(again.as_ref(), Ok(&message));
        if let Message::Normal {
            subtype, payload, ..
        } = message
        {
            outcome.note(&payload_of(subtype, &payload));
        }
    }
    outcome.finish()
}

/// Payloads of all kinds; the first byte is the message number.
pub(super) fn payloads(input: &[u8]) -> u64 {
    let Some((subtype, payload)) = input.split_first() else {
        return 0;
    };
    payload_of((*subtype).into(), &Bytes::copy_from_slice(payload))
}

fn payload_of(subtype: u16, payload: &Bytes) -> u64 {
    let mut outcome = Shape::default();
    let change = FuseMessage::decode(subtype, payload.clone());
    if let Ok(change) = &change {
        let again = FuseMessage::decode(change.subtype(), change.encode());
        assert_eq!(again.as_ref(), Ok(change));
    }
    outcome.note(&change);
    let index = MemdbIndex::decode(payload.clone());
    if let Ok(index) = &index {
        assert_eq!(MemdbIndex::decode(index.encode()).as_ref(), Ok(index));
    }
    outcome.note(&index);
    let update = UpdateEntry::decode(payload.clone());
    if let Ok(update) = &update {
        assert_eq!(UpdateEntry::decode(update.encode()).as_ref(), Ok(update));
    }
    outcome.note(&update);
    let value = KvUpdate::decode(payload.clone());
    if let Ok(value) = &value {
        assert_eq!(KvUpdate::decode(value.encode()).as_ref(), Ok(value));
    }
    outcome.note(&value.is_ok());
    let entry = LogEntry::decode(payload.clone());
    if let Ok(entry) = &entry {
        assert_eq!(LogEntry::decode(entry.encode()).as_ref(), Ok(entry));
        outcome.note(&[entry.node(), entry.ident(), entry.tag(), entry.text()].map(<[u8]>::len));
    }
    outcome.note(&entry.is_ok());
    outcome.note(&walk_blob(payload).map(|walk| walk.count() > 1));
    outcome.finish()
}

/// Delivers messages and states of other nodes to the status of a node. All user-visible output
/// must still be printable, and valid JSON where expected.
pub(super) fn status(input: &[u8]) -> u64 {
    let own = MemberId { node: 1, pid: 100 };
    let mut status = Status::new(1_700_000_000, own, "n1", Some("10.0.0.1"));
    status.set_cluster(ClusterConfig {
        name: "t".to_owned(),
        version: 1,
        nodes: (1..=4)
            .map(|id| NodeInfo {
                id,
                name: format!("n{id}"),
                votes: Some(1),
            })
            .collect(),
    });
    let mut states: Vec<Bytes> = Vec::new();
    let mut outcome = Shape::default();
    let mut now = 1_700_000_000_u32;
    for step in steps(input) {
        let payload = Bytes::copy_from_slice(&step.bytes);
        let from = MemberId {
            node: 2 + u32::from(step.op >> 4),
            pid: 7,
        };
        match step.op % 6 {
            kind @ 0..=2 => outcome.note(&status.deliver(now, from, kind.into(), payload)),
            3 => states.push(payload),
            4 => {
                let own = states.len();
                states.push(status.build_state());
                outcome.note(&status.evaluate(&std::mem::take(&mut states), own).len());
            }
            _ => now = now.wrapping_add(Fields(&step.bytes).short().into()),
        }
    }
    let log = status.log_text(100, None);
    let parsed: Result<serde_json::Value, _> = serde_json::from_str(&log);
    assert!(parsed.is_ok(), "the log is not JSON: {log:?}");
    let members: Result<serde_json::Value, _> = serde_json::from_str(&status.members_text(true));
    assert!(members.is_ok(), "the list of members is not JSON");
    outcome.note(&status.rrd_text(now).is_empty());
    outcome.finish()
}

/// `corosync.conf` as checked for the tree, first as a new file and then as a replacement.
pub(super) fn configuration(input: &[u8]) -> u64 {
    let alone = confwatch::check(input, None, "n1");
    let after = confwatch::check(input, Some(input), "n1");
    let version = confwatch::config_version(input);
    shape(&(
        alone.map_err(|error| error.to_string()),
        after.is_ok(),
        version,
    ))
}

/// Requests to the service `pve2`; an odd operation is that of a client that may only read.
pub(super) fn pve2(input: &[u8]) -> u64 {
    /// Requests for versions, members, guests, the log, and properties of guests.
    const WITH_JSON: [i32; 6] = [1, 2, 3, 8, 11, 13];
    const IN_PIECES: i32 = 1 << 30;
    const NEXT_PIECE: i32 = IN_PIECES | 1 << 16;
    let (mut answer, mut outcome) = (fuzzing::service(), Shape::default());
    // For each of the two clients, its last operation and what has arrived of the answer.
    let mut received = [(0, Vec::new()), (0, Vec::new())];
    for step in steps(input) {
        let id = step
            .bytes
            .first_chunk()
            .copied()
            .map_or(0, i32::from_le_bytes);
        let (operation, text) = &mut received[usize::from(step.op % 2)];
        if id != NEXT_PIECE {
            (*operation, *text) = (id & !IN_PIECES, Vec::new());
        }
        let (header, data) = answer(id, &step.bytes, step.op % 2 == 1);
        let is_last = header.first() != Some(&2);
        text.extend_from_slice(data.as_deref().unwrap_or_default());
        if data.is_ok() && is_last && WITH_JSON.contains(operation) {
            let parsed = serde_json::from_slice::<serde_json::Value>(text);
            assert!(parsed.is_ok(), "the answer is not JSON: {text:?}");
        }
        outcome.note(&(is_last, data.map(|data| data.is_empty())));
    }
    outcome.finish()
}
