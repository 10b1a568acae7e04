//! One offline change, and the row in which it is saved.
//!
//! # Layout
//!
//! | type | field |
//! |---|---|
//! | u8 | format: 1 or 2 |
//! | u8 | flags: 1 made by a quorate cluster whose tree was replaced, 2 part of deleting a node's directory, 4 timed, 8 deletes a guest on its owner's behalf, 16 a lock of local mode, 32 takes the lock of the HA manager or replaces its status, whatever the cluster has done since, 64 sets the time of that lock 30 s ahead, 128 its content is access rules, and the cluster's are made as strict as those |
//! | u32 | time at which it was made, with flag 4; otherwise, found |
//! | bytes | path |
//! | bytes | for a moved guest, its path in the cluster; otherwise empty |
//! | u8, ... | what the cluster must have, or in a conflict, what both sides had: 0 nothing; 1 a directory; 2 a file, then the SHA-256 of its content |
//! | u8, ... | the result: 0 nothing; 1 a directory; 2 a file, then bytes with its content |
//! | u8, ... | 0 not submitted; 1 the empty file may be created, then u64 tree version; 2 may be applied, then u64 entry version and u64 tree version; 3 a conflict, then bytes with the reason; 4 changed and changed back |
//! | 3 u64 | only in format 2: the fork, and the change's session and version |
//! | u32 | CRC-32 of all preceding bytes |
//!
//! Here, "bytes" is a u64 length followed by the data. A row that cannot be decoded is kept and reported.

use bytes::{Buf, BufMut, Bytes};
use sha2::{Digest as _, Sha256};

use super::paths::{find, is_lock, is_status};
use super::reason::Reason;
use super::record::{self, Version};
use crate::layout::USED_IDS;
use crate::memdb::{Digest, Op, Tree, TreeEntry};
use crate::numbers::{SessionId, TreeVersion};

/// First byte of a row without an origin, and of one with it.
const FORMAT: u8 = 1;
const WITH_ORIGIN: u8 = 2;

/// What is at a path, without the content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Absent,
    Directory,
    File(Digest),
}

impl State {
    pub(super) fn new(entry: Option<&TreeEntry>) -> Self {
        match entry {
            None => Self::Absent,
            Some(entry) if entry.is_dir() => Self::Directory,
            Some(entry) => Self::File(Sha256::digest(entry.data()).into()),
        }
    }
}

/// How far a change has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// Nothing was submitted.
    #[default]
    Pending,
    /// The empty file may have been created, after that version of the tree; the content was not
    /// submitted.
    Creating { since: TreeVersion },
    /// The change may have been applied to the entry of version `seen` (or `ABSENT`), after version
    /// `since` of the tree.
    Attempted {
        seen: TreeVersion,
        since: TreeVersion,
    },
    /// It will not be applied, for this reason.
    Conflict(Reason),
    /// It restores the content from before the fork, so there is nothing to apply.
    Reverted,
}

/// Names a change on every node that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    /// The last version that its tree had in common with the cluster's.
    pub fork: TreeVersion,
    pub session: SessionId,
    /// The version that it made; for a deletion, the last one that it may have made.
    pub version: TreeVersion,
}

/// A change of one path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OfflineChange {
    pub path: Bytes,
    /// For a guest that was moved: where the cluster has it.
    pub from: Option<Bytes>,
    /// What the cluster must have, at `from` or else at `path`, for the change to apply. In a conflict: what both
    /// sides have started from, if that is known.
    pub expected: State,
    /// What the change leaves at `path`.
    pub wanted: Version,
    pub phase: Phase,
    /// When it was made if `is_timed`, or else when it was found; seconds since 1970.
    pub time: u32,
    pub is_timed: bool,
    /// A quorate cluster made it, so other nodes may be submitting it too.
    pub is_takeover: bool,
    /// It is part of the deletion of a node's whole directory.
    pub is_with_node: bool,
    /// It deletes a guest, and the node that had the guest by then has made it.
    pub is_by_owner: bool,
    /// It takes a lock that was granted in local mode.
    pub is_local: bool,
    /// It takes the lock of the HA manager, or replaces its status, even if the cluster changes them meanwhile.
    pub is_unconditional: bool,
    /// It keeps the HA manager on this node from refreshing its lock for a while.
    pub is_suspension: bool,
    /// It wants no content, but access rules that are at least as strict as these.
    pub is_guard: bool,
    pub origin: Option<Origin>,
}

impl OfflineChange {
    pub(super) fn deletion(path: Bytes, time: u32) -> Self {
        Self {
            path,
            time,
            ..Self::default()
        }
    }

    /// The change that leaves this entry at a path.
    pub(super) fn leaving(path: &Bytes, entry: Option<&TreeEntry>, now: u32) -> Self {
        Self {
            wanted: Version::new(entry),
            is_timed: entry.is_some(),
            // A deletion leaves no entry that would have its time.
            ..Self::deletion(path.clone(), entry.map_or(now, |it| it.mtime))
        }
    }

    /// The change that gives a path what it has in this tree, whatever the cluster has done with it since the fork.
    pub(super) fn overruling(tree: &Tree, path: &Bytes, now: u32) -> Self {
        Self {
            is_takeover: true,
            ..Self::leaving(path, find(tree, path), now)
        }
    }

    /// The path of the entry that it replaces in the cluster's tree.
    pub(super) fn place(&self) -> &Bytes {
        self.from.as_ref().unwrap_or(&self.path)
    }

    pub(super) fn as_conflict(&self, reason: impl Into<Reason>) -> Self {
        Self {
            phase: Phase::Conflict(reason.into()),
            ..self.clone()
        }
    }

    /// The [`record::base_digest`] of the content that was edited, if that is known.
    pub(super) fn base(&self) -> Option<String> {
        match (&self.expected, &self.wanted) {
            // A takeover expects the content that it overrules.
            (State::File(digest), Version::File(_)) if !self.is_takeover => {
                Some(record::abridged(digest))
            }
            _ => None,
        }
    }

    /// Whether it is applied even if the cluster may have had it, and undone it. Such a change is never listed, and a lock,
    /// status or used VMID that comes back does less harm than one that is lost.
    pub(super) fn is_repeatable(&self) -> bool {
        is_lock(&self.path)
            || (is_status(&self.path) || self.path == USED_IDS) && self.wanted != Version::Absent
    }

    pub(super) fn is_conflict(&self) -> bool {
        matches!(self.phase, Phase::Conflict(_))
    }

    /// Whether it keeps the cluster's version of a guest that this merge is about to take back. That is listed first, so
    /// that it is never just gone.
    pub(super) fn is_listed_first(&self) -> bool {
        self.is_takeover
            && matches!(
                self.phase,
                Phase::Conflict(Reason::Running(_) | Reason::Managed)
            )
    }

    /// Whether an entry of this version (or `ABSENT`), which the change expects, is the empty file that was created for it.
    pub(super) fn has_created(&self, version: TreeVersion) -> bool {
        match self.phase {
            Phase::Creating { .. } => version != TreeVersion::ABSENT,
            // The content was about to be submitted when a rival's receipt or a restart came first.
            Phase::Attempted { seen, .. } => {
                let is_empty = self.expected == State::File(Sha256::digest([]).into());
                let has_content = !self.wanted.data().is_empty();
                seen == version && is_empty && has_content && !self.is_untouched(version)
            }
            Phase::Pending | Phase::Conflict(_) | Phase::Reverted => false,
        }
    }

    /// Whether an entry of this version (or `ABSENT`) is from before the fork, and so cannot have had the change.
    pub(super) fn is_untouched(&self, version: TreeVersion) -> bool {
        version != TreeVersion::ABSENT && self.origin.is_some_and(|origin| version <= origin.fork)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut row = vec![self.origin.map_or(FORMAT, |_| WITH_ORIGIN)];
        let flags = [
            self.is_takeover,
            self.is_with_node,
            self.is_timed,
            self.is_by_owner,
            self.is_local,
            self.is_unconditional,
            self.is_suspension,
            self.is_guard,
        ];
        row.put_u8(
            flags
                .iter()
                .rfold(0, |bits, flag| bits << 1 | u8::from(*flag)),
        );
        row.put_u32_le(self.time);
        put_bytes(&mut row, &self.path);
        put_bytes(&mut row, self.from.as_deref().unwrap_or_default());
        match &self.expected {
            State::Absent => row.put_u8(0),
            State::Directory => row.put_u8(1),
            State::File(digest) => {
                row.put_u8(2);
                row.put_slice(digest);
            }
        }
        match &self.wanted {
            Version::Absent => row.put_u8(0),
            Version::Directory => row.put_u8(1),
            Version::File(data) => {
                row.put_u8(2);
                put_bytes(&mut row, data);
            }
        }
        match &self.phase {
            Phase::Pending => row.put_u8(0),
            Phase::Creating { since } => {
                row.put_u8(1);
                row.put_u64_le(since.0);
            }
            Phase::Attempted { seen, since } => {
                row.put_u8(2);
                row.put_u64_le(seen.0);
                row.put_u64_le(since.0);
            }
            Phase::Conflict(reason) => {
                row.put_u8(3);
                put_bytes(&mut row, reason.to_string().as_bytes());
            }
            Phase::Reverted => row.put_u8(4),
        }
        if let Some(origin) = self.origin {
            row.put_u64_le(origin.fork.0);
            row.put_u64_le(origin.session.0);
            row.put_u64_le(origin.version.0);
        }
        seal(row)
    }

    /// `None` for a damaged row, or one of another format.
    pub(super) fn decode(row: Bytes) -> Option<Self> {
        let mut row = unseal(row)?;
        let format = row.try_get_u8().ok()?;
        let flags = row.try_get_u8().ok()?;
        let time = row.try_get_u32_le().ok()?;
        let path = take_bytes(&mut row)?;
        let from = Some(take_bytes(&mut row)?).filter(|from| !from.is_empty());
        let expected = match row.try_get_u8().ok()? {
            0 => State::Absent,
            1 => State::Directory,
            2 => {
                let mut digest = Digest::default();
                row.try_copy_to_slice(&mut digest).ok()?;
                State::File(digest)
            }
            _ => return None,
        };
        let wanted = match row.try_get_u8().ok()? {
            0 => Version::Absent,
            1 => Version::Directory,
            2 => Version::File(take_bytes(&mut row)?),
            _ => return None,
        };
        let phase = match row.try_get_u8().ok()? {
            0 => Phase::Pending,
            1 => Phase::Creating {
                since: TreeVersion(row.try_get_u64_le().ok()?),
            },
            2 => Phase::Attempted {
                seen: TreeVersion(row.try_get_u64_le().ok()?),
                since: TreeVersion(row.try_get_u64_le().ok()?),
            },
            3 => Phase::Conflict(String::from_utf8(take_bytes(&mut row)?.into()).ok()?.into()),
            4 => Phase::Reverted,
            _ => return None,
        };
        let origin = match format {
            FORMAT => None,
            WITH_ORIGIN => Some(Origin {
                fork: TreeVersion(row.try_get_u64_le().ok()?),
                session: SessionId(row.try_get_u64_le().ok()?),
                version: TreeVersion(row.try_get_u64_le().ok()?),
            }),
            _ => return None,
        };
        (row.is_empty() && !path.is_empty()).then_some(Self {
            path,
            from,
            expected,
            wanted,
            phase,
            time,
            is_timed: flags & 4 != 0,
            is_takeover: flags & 1 != 0,
            is_with_node: flags & 2 != 0,
            is_by_owner: flags & 8 != 0,
            is_local: flags & 16 != 0,
            is_unconditional: flags & 32 != 0,
            is_suspension: flags & 64 != 0,
            is_guard: flags & 128 != 0,
            origin,
        })
    }
}

/// The operation that replaces the content of a file.
pub(super) fn write(path: Bytes, data: Bytes) -> Op {
    Op::Write {
        path,
        offset: 0,
        data,
        truncate: true,
    }
}

/// Ends a row with its checksum.
pub(super) fn seal(mut row: Vec<u8>) -> Bytes {
    row.put_u32_le(crc32fast::hash(&row));
    row.into()
}

/// A row without its checksum; `None` if it is damaged.
pub(super) fn unseal(mut row: Bytes) -> Option<Bytes> {
    let checksum = row.split_off(row.len().checked_sub(4)?).get_u32_le();
    (checksum == crc32fast::hash(&row)).then_some(row)
}

fn put_bytes(row: &mut Vec<u8>, bytes: &[u8]) {
    row.put_u64_le(bytes.len() as u64);
    row.put_slice(bytes);
}

fn take_bytes(row: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(row.try_get_u64_le().ok()?).ok()?;
    (len <= row.len()).then(|| row.split_to(len))
}
