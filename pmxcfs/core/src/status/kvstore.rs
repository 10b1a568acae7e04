//! Status keys of all nodes, their addresses and their newest RRD lines.
//!
//! Each node owns its keys; other members only keep copies. Values are copied on arrival, so that
//! they do not keep receive buffers alive.
//!
//! Limits: [`VALUE_LEN_MAX`] for a value, [`RRD_VALUE_LEN_MAX`] for an RRD line,
//! [`ADDRESS_LEN_MAX`] for an address, the last two including the NUL.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    samples::Samples,
    wire::{MemberId, until_nul},
};

/// Maximum length of a value.
pub const VALUE_LEN_MAX: usize = 32_768;
/// Maximum length of an RRD line, including the NUL.
pub(crate) const RRD_VALUE_LEN_MAX: usize = 4095;
/// Maximum length of an address, including the NUL.
pub(crate) const ADDRESS_LEN_MAX: usize = 255;
/// Age in seconds above which an RRD line is dropped.
pub(crate) const RRD_AGE_MAX: u32 = 300;

/// The key under which a node announces its address.
pub(crate) const ADDRESS_KEY: &[u8] = b"nodeip";
/// The key under which a daemon announces its state.
pub const STATE_KEY: &[u8] = b"pmxcfs-state";

/// Why a value was rejected; it is neither stored nor sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    /// Reported as `EFBIG`.
    #[error("status value of {len} bytes exceeds the limit of {VALUE_LEN_MAX}")]
    TooLarge {
        /// Length of the value.
        len: usize,
    },
    /// Reported as `ENOMEM`, which clients expect.
    #[error("node address must be a text of 1 to {ADDRESS_LEN_MAX} bytes that ends in NUL")]
    BadAddress,
    /// Reported as `ENOMEM`, which clients expect.
    #[error("RRD line must be a text of 1 to {RRD_VALUE_LEN_MAX} bytes that ends in NUL")]
    BadRrdLine,
}

/// Side effect of storing a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stored {
    /// Nothing.
    Quietly,
    /// The address of the node has changed.
    NewAddress,
}

/// Owner of a key.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Owner<'a> {
    /// This process.
    Own { name: &'a str },
    /// Another node.
    Peer { node_id: u32, name: &'a str },
}

/// Everything that the nodes have announced.
#[derive(Debug, Default)]
pub(crate) struct KvStore {
    own: KeyTable,
    peers: BTreeMap<u32, PeerTable>,
    /// By node name. Kept after the node has left.
    addresses: BTreeMap<String, Bytes>,
    rrd: BTreeMap<Bytes, RrdLine>,
    /// Their text and the time of the oldest one, until a line changes. A node sends its lines in one burst every 10 s.
    dump: Option<(Bytes, u32)>,
    /// Where RRD lines are archived, if they are.
    pub(super) archive: Option<Samples>,
}

impl KvStore {
    /// Stores a value in the table that the key belongs to.
    pub(crate) fn set(
        &mut self,
        now: u32,
        owner: Owner<'_>,
        key: &[u8],
        value: &[u8],
    ) -> Result<Stored, SetError> {
        if value.len() > VALUE_LEN_MAX {
            return Err(SetError::TooLarge { len: value.len() });
        }
        if key == ADDRESS_KEY {
            let (Owner::Own { name } | Owner::Peer { name, .. }) = owner;
            return self.set_address(name, value);
        }
        if let Some(key) = key.strip_prefix(b"rrd/") {
            let data = text_value(value, RRD_VALUE_LEN_MAX).ok_or(SetError::BadRrdLine)?;
            let key = Bytes::copy_from_slice(key);
            if let Some(archive) = &self.archive {
                archive.push(key.clone(), data.clone());
            }
            self.rrd.insert(key, RrdLine { time: now, data });
            self.dump = None;
            return Ok(Stored::Quietly);
        }
        match owner {
            Owner::Own { .. } => self.own.set(key, value),
            Owner::Peer { node_id, .. } => {
                self.peers.entry(node_id).or_default().keys.set(key, value);
            }
        }
        Ok(Stored::Quietly)
    }

    fn set_address(&mut self, name: &str, value: &[u8]) -> Result<Stored, SetError> {
        let address = text_value(value, ADDRESS_LEN_MAX).ok_or(SetError::BadAddress)?;
        if self.addresses.get(name) == Some(&address) {
            return Ok(Stored::Quietly);
        }
        self.addresses.insert(name.to_owned(), address);
        Ok(Stored::NewAddress)
    }

    /// Last address announced for the node with this name.
    #[must_use]
    pub(crate) fn address(&self, name: &str) -> Option<&Bytes> {
        self.addresses.get(name)
    }

    /// Keys of this node.
    #[must_use]
    pub(crate) fn own(&self) -> &KeyTable {
        &self.own
    }

    /// Keys of another node, if any were received.
    #[must_use]
    pub(crate) fn peer(&self, node_id: u32) -> Option<&KeyTable> {
        self.peers.get(&node_id).map(|peer| &peer.keys)
    }

    /// Records the processes in the group. If a process was replaced by another one on its node,
    /// its keys are dropped: the new process announces its own.
    pub(crate) fn note_members(&mut self, members: &[MemberId]) {
        let mut pids: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
        for member in members {
            pids.entry(member.node).or_default().insert(member.pid);
        }
        for (node_id, pids) in pids {
            let peer = self.peers.entry(node_id).or_default();
            if !peer.pids.is_empty() && !pids.is_subset(&peer.pids) {
                peer.keys.retire();
            }
            peer.pids = pids;
        }
    }

    /// Drops one key of another node.
    pub(super) fn remove_of_peer(&mut self, node_id: u32, key: &[u8]) {
        if let Some(peer) = self.peers.get_mut(&node_id) {
            peer.keys.set(key, b"");
        }
    }

    /// Drops the keys of all nodes that `keep` rejects.
    pub(crate) fn retain_peers(&mut self, keep: impl Fn(u32) -> bool) {
        self.peers.retain(|node_id, _| keep(*node_id));
    }

    /// Drops old RRD lines and returns the others, one `KEY:DATA` per line.
    pub(crate) fn dump_rrd(&mut self, now: u32) -> Vec<u8> {
        self.shared_dump(now).into()
    }

    /// The same, without a copy.
    pub(super) fn shared_dump(&mut self, now: u32) -> Bytes {
        let is_recent = |time| now.saturating_sub(time) <= RRD_AGE_MAX;
        if let Some((text, _)) = self.dump.as_ref().filter(|(_, oldest)| is_recent(*oldest)) {
            return text.clone();
        }
        self.rrd.retain(|_, line| is_recent(line.time));
        let oldest = self.rrd.values().map(|line| line.time).min();
        let text = Bytes::from(self.join_lines());
        self.dump = oldest.map(|oldest| (text.clone(), oldest));
        text
    }

    fn join_lines(&self) -> Vec<u8> {
        let lines = self.rrd.iter();
        let mut out = Vec::with_capacity(
            lines
                .map(|(key, line)| key.len() + line.data.len() + 2)
                .sum(),
        );
        for (key, line) in &self.rrd {
            let ends_line = line.data.ends_with(b"\n");
            let data = line.data.strip_suffix(b"\n").unwrap_or(&line.data);
            let start = out.len();
            out.extend_from_slice(key);
            out.push(b':');
            out.extend_from_slice(data);
            // A break within the name of a guest would start a line that nobody has sent.
            if out[start..].contains(&b'\n') {
                let breaks = out.iter_mut().skip(start).filter(|byte| **byte == b'\n');
                breaks.for_each(|byte| *byte = b' ');
            }
            out.extend(ends_line.then_some(b'\n'));
            out.push(b'\n');
        }
        out
    }
}

/// Keys of one node, sorted by name.
#[derive(Debug, Default)]
pub(crate) struct KeyTable {
    rows: BTreeMap<Bytes, KeyRow>,
    /// Versions of keys whose process is gone. Readers only compare versions, so a key that
    /// reappears must not restart at a version they already know.
    retired: BTreeMap<Bytes, u32>,
}

/// A value and its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyRow {
    /// 0 when first set, then incremented each time, even if the value is the same.
    pub version: u32,
    /// Opaque bytes.
    pub value: Bytes,
}

impl KeyTable {
    /// Looks up a key.
    #[must_use]
    pub(crate) fn row(&self, key: &[u8]) -> Option<&KeyRow> {
        self.rows.get(key)
    }

    /// All keys in order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&Bytes, &KeyRow)> {
        self.rows.iter()
    }

    /// The keys that clients have set.
    pub(super) fn client_rows(&self) -> impl Iterator<Item = (&Bytes, &KeyRow)> {
        self.rows().filter(|(key, _)| **key != STATE_KEY)
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        let retired = self.retired.remove(key);
        if value.is_empty() {
            self.rows.remove(key);
            return;
        }
        let value = Bytes::copy_from_slice(value);
        if let Some(row) = self.rows.get_mut(key) {
            *row = KeyRow {
                version: row.version.wrapping_add(1),
                value,
            };
        } else {
            let version = retired.map_or(0, |version| version.wrapping_add(1));
            self.rows
                .insert(Bytes::copy_from_slice(key), KeyRow { version, value });
        }
    }

    fn retire(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        self.retired
            .extend(rows.into_iter().map(|(key, row)| (key, row.version)));
    }
}

#[derive(Debug, Default)]
struct PeerTable {
    keys: KeyTable,
    /// Processes of the node when it was last in the group.
    pids: BTreeSet<u32>,
}

#[derive(Debug)]
struct RrdLine {
    time: u32,
    data: Bytes,
}

/// Copies a text of at most `max` bytes that ends in NUL, up to its first NUL.
fn text_value(value: &[u8], max: usize) -> Option<Bytes> {
    let fits = value.len() <= max && value.last() == Some(&0);
    fits.then(|| until_nul(&Bytes::copy_from_slice(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Owner<'_> = Owner::Own { name: "n1" };
    const PEER: Owner<'_> = Owner::Peer {
        node_id: 2,
        name: "n2",
    };

    #[test]
    fn rrd_line_stays_one_line() {
        let mut store = KvStore::default();
        store.set(1, OWN, b"rrd/a\nb", b"1:c\nd:2\0").unwrap();
        assert_eq!(store.dump_rrd(1), b"a b:1:c d:2\n");
    }

    #[test]
    fn dump_is_shared_until_a_line_changes() {
        let mut store = KvStore::default();
        store.set(1, OWN, b"rrd/a", b"1\0").unwrap();
        let first = store.shared_dump(1);
        assert_eq!(store.shared_dump(2).as_ptr(), first.as_ptr());
        store.set(2, PEER, b"rrd/a", b"2\0").unwrap();
        assert_eq!(store.shared_dump(2), "a:2\n");
    }

    fn versions(table: &KeyTable) -> Vec<(&[u8], u32)> {
        table
            .rows()
            .map(|(key, row)| (&key[..], row.version))
            .collect()
    }

    #[test]
    fn versions_count_every_set() {
        let mut store = KvStore::default();
        for (key, value) in [
            ("a", "1"),
            ("b", "1"),
            ("a", "1"),
            ("a", "2"),
            ("b", ""),
            ("c", ""),
        ] {
            store.set(0, OWN, key.as_bytes(), value.as_bytes()).unwrap();
        }
        assert_eq!(versions(store.own()), [(&b"a"[..], 2)]);
        assert_eq!(store.own().row(b"a").unwrap().value, "2");
        store.set(0, OWN, b"b", b"again").unwrap();
        assert_eq!(store.own().row(b"b").unwrap().version, 0);
        assert!(store.peer(2).is_none());
    }

    #[test]
    fn values_are_limited() {
        let mut store = KvStore::default();
        let value = vec![b'k'; VALUE_LEN_MAX + 1];
        assert_eq!(store.set(0, OWN, b"k", &value[1..]), Ok(Stored::Quietly));
        assert_eq!(
            store.set(0, OWN, b"k", &value),
            Err(SetError::TooLarge { len: 32_769 })
        );
        assert_eq!(store.own().row(b"k").unwrap().version, 0);
    }

    #[test]
    fn addresses_are_validated_and_belong_to_names() {
        let mut store = KvStore::default();
        let mut set = |owner, address: &[u8]| store.set(0, owner, b"nodeip", address);
        for bad in [&b""[..], b"10.0.0.1", &[0; 256]] {
            assert_eq!(set(PEER, bad), Err(SetError::BadAddress));
        }
        assert_eq!(set(PEER, b"10.0.0.2\0"), Ok(Stored::NewAddress));
        assert_eq!(set(PEER, b"10.0.0.2\0"), Ok(Stored::Quietly));
        assert_eq!(set(OWN, b"10.0.0.2\0"), Ok(Stored::NewAddress));
        assert_eq!(store.address("n2").unwrap(), "10.0.0.2");
        assert!(store.own().row(b"nodeip").is_none());
    }

    #[test]
    fn rrd_lines_end_at_nul_and_expire() {
        let mut store = KvStore::default();
        for bad in [&b""[..], b"1:2", &[0; 4096]] {
            assert_eq!(store.set(0, OWN, b"rrd/x", bad), Err(SetError::BadRrdLine));
        }
        store
            .set(100, OWN, b"rrd/pve-node-9.0/n1", b"100:12345:U:1\0")
            .unwrap();
        store
            .set(101, PEER, b"rrd/pve2-vm/100", b"1:2\0cut\0")
            .unwrap();
        let both: &[u8] = b"pve-node-9.0/n1:100:12345:U:1\npve2-vm/100:1:2\n";
        assert_eq!(store.dump_rrd(50), both);
        assert_eq!(store.dump_rrd(400), both);
        assert_eq!(store.dump_rrd(401), b"pve2-vm/100:1:2\n");
        assert_eq!(store.dump_rrd(402), b"");
        assert_eq!(store.dump_rrd(101), b"");
    }

    #[test]
    fn new_process_drops_keys_but_keeps_versions() {
        let member = |node, pid| MemberId { node, pid };
        let mut store = KvStore::default();
        store.note_members(&[member(1, 7), member(2, 20)]);
        store.set(0, PEER, b"a", b"1").unwrap();
        store.set(0, PEER, b"a", b"2").unwrap();
        // The same process left and rejoined, as after a network partition.
        store.note_members(&[member(1, 7)]);
        store.note_members(&[member(1, 7), member(2, 20)]);
        assert_eq!(versions(store.peer(2).unwrap()), [(&b"a"[..], 1)]);
        store.note_members(&[member(1, 7)]);
        store.note_members(&[member(1, 7), member(2, 21)]);
        assert_eq!(versions(store.peer(2).unwrap()), []);
        store.set(0, PEER, b"a", b"3").unwrap();
        assert_eq!(versions(store.peer(2).unwrap()), [(&b"a"[..], 2)]);
        store.retain_peers(|node_id| node_id != 2);
        assert!(store.peer(2).is_none());
    }
}
