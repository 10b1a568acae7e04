//! Edges: the records of one step from one state of the tree to the next.
//!
//! A state is identified by its [`Checksum`], which is the same on every node. So edges from different logs fit
//! together, a missing edge leaves a visible break, and the edges of another tree connect to nothing.
//!
//! A node that rejoins records the difference between its old and its new tree. That edge counts only for the part of
//! its absence of which no other edges are known.
//!
//! # Layout
//!
//! An edge is framed like a record, and a text is a u32 length followed by its bytes. The payload:
//!
//! | type | field |
//! |---|---|
//! | u8 | kind: 0 all changes, 1 only the difference, 2 unknown changes, 3 start, 4 author or time of a change, 5 record from before edges, 6 forgotten path, 7 records of no known state |
//! | u8 | flags: 1 fetched from another node, 2 author known |
//! | 4 u64 | versions before and after; states before and after |
//! | 2 u32 | time by the clock of the writer, and of the node that recorded it |
//! | u32, text | only with flag 2: the author, as in a record |
//! | text | the forgotten path; in kind 4, empty or the u32 ID of the node that recorded the second time |
//! | u32, u64 each | number of its records; the last version in which each is known to hold |

use std::ops::Range;

use bytes::{BufMut as _, Bytes};
use pmxcfs_core::{
    dcdb::Author,
    layout::{FORGET_REQUESTS, REVISIONS},
    memdb::{Tree, TreeEntry, inside, is_lock_path},
    merge::paths::is_status,
    wire::{DecodeError, Reader, length_field},
};
use sha2::{Digest as _, Sha256};

use super::{
    coverage::Covered,
    record::{EDGE, Entry, Frame, Frames, Kind, field, put_field, put_frame},
};

/// The maximum number of records in an edge. Its frame has eight bytes for each.
pub(super) const ENTRIES_MAX: usize = 1 << 17;
/// Clocks that differ by no more than this many seconds agree.
const CLOCK_ERROR: u32 = 2;

pub(super) fn clocks_agree(one: u32, other: u32) -> bool {
    one.abs_diff(other) <= CLOCK_ERROR
}

/// The identity of a state of the tree: the sum of the hashes of its entries, so a change can update it incrementally.
pub(super) type Checksum = u64;

/// A state of the tree, and a version in which the tree had it.
pub(super) type Point = (u64, Checksum);

pub(super) fn checksum_of(tree: &Tree) -> Checksum {
    let hashes = tree.entries().values();
    let hashes = hashes.filter_map(|entry| Some(entry_hash(&path_in(tree, entry)?, entry)));
    hashes.fold(0, u64::wrapping_add)
}

/// Whether a tree descends from these records: `false` if it lacks one of their changes, otherwise
/// `true` if it has one, and `None` if there is no evidence either way.
pub(super) fn descends_from<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    tree: &Tree,
) -> Option<bool> {
    let mut agrees = None;
    for Entry { record, .. } in entries.filter(|it| it.kind != Kind::Gap && !it.is_directory()) {
        let found = tree.find(&record.path).filter(|it| !it.is_dir());
        let Some(found) = found.filter(|it| it.version <= record.version) else {
            continue;
        };
        if found.version < record.version || record.event.content() != Some(&found.data()) {
            return Some(false);
        }
        agrees = agrees.or((found.size() > 0 && found.mtime == record.time).then_some(true));
    }
    agrees
}

/// The path of an entry in the history, where that of a directory ends in a slash; `None` if it has no
/// history.
pub(super) fn path_in(tree: &Tree, entry: &TreeEntry) -> Option<Bytes> {
    let mut path = tree.path_of(entry.inode)?;
    if entry.is_dir() && is_lock_path(&path) || !has_history(&path) {
        return None;
    }
    path.extend(entry.is_dir().then_some(b'/'));
    Some(path.into())
}

/// Whether the versions of a file are recorded.
pub(super) fn has_history(path: &[u8]) -> bool {
    // One revision of a deploy can be larger than all that the history keeps.
    let mut left_out = [FORGET_REQUESTS, REVISIONS].into_iter();
    left_out.all(|dir| inside(path, dir.as_bytes()).is_none())
}

/// An entry's term in the [`Checksum`]. Status files add nothing, so an idle cluster records no edges.
pub(super) fn entry_hash(path: &[u8], entry: &TreeEntry) -> u64 {
    if is_status(path) {
        return 0;
    }
    // Only 16 bits of the CRC: checksums stay in the log after a secret is forgotten, and must not
    // confirm a guess of it.
    let content = crc32fast::hash(&entry.data()) & 0xffff;
    let stamp = [entry.writer, entry.mtime, content].map(u64::from);
    hash(path, &[entry.version, stamp[0], stamp[1], stamp[2]])
}

pub(super) fn hash(bytes: &[u8], numbers: &[u64]) -> u64 {
    let mut hasher = Sha256::new_with_prefix(bytes);
    for number in numbers {
        hasher.update(number.to_le_bytes());
    }
    let digest = hasher.finalize();
    u64::from_le_bytes(std::array::from_fn(|at| digest[at]))
}

/// The kind of an edge, which says how much is known about the changes between its states. The numbers are stored in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum EdgeKind {
    /// Every change between the two states has a record.
    #[default]
    Changes = 0,
    /// The records are the difference of the two states; those between them are unknown.
    Jump = 1,
    /// One state led to the other, through unknown changes.
    Gap = 2,
    /// The tree had this state at this time; where it came from is unknown.
    Start = 3,
    /// Adds the author, or the time by another clock, to the change that led to this state.
    Note = 4,
    /// A record that an earlier release wrote before this state. If `since` is lower than `version`, it records a
    /// change; otherwise it records a version that was about to be replaced.
    Old = 5,
    /// A request to forget `path`: its versions that were already replaced or removed in version
    /// `since` must not be kept. Nor must any file's, if a log has them as erased.
    Forget = 6,
    /// Records that belong to no known state.
    Orphans = 7,
}

impl EdgeKind {
    const ALL: [Self; 8] = [
        Self::Changes,
        Self::Jump,
        Self::Gap,
        Self::Start,
        Self::Note,
        Self::Old,
        Self::Forget,
        Self::Orphans,
    ];
}

/// A step from one state of the tree to another, with the records of the files that it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Edge {
    pub(super) kind: EdgeKind,
    /// Versions of the tree before and after it.
    pub(super) since: u64,
    pub(super) version: u64,
    pub(super) before: Checksum,
    pub(super) after: Checksum,
    /// Time of the last change, by the clock of its writer and by that of the node that recorded it.
    pub(super) time: u32,
    pub(super) seen: u32,
    /// Whether it came from another node.
    pub(super) is_copy: bool,
    /// Whether it is an edge of changes that the index lists as an ancestor of the tip. The log does not store this.
    pub(super) is_indexed_ancestor: bool,
    pub(super) author: Option<Author>,
    /// The forgotten path; in a note, the ID of its [witness](Edge::witness).
    pub(super) path: Bytes,
    pub(super) entries: Vec<Entry>,
}

impl Edge {
    /// An edge that begins and ends in the same state, such as a note.
    pub(super) fn at(kind: EdgeKind, version: u64, checksum: Checksum, time: u32) -> Self {
        Self {
            kind,
            since: version,
            version,
            before: checksum,
            after: checksum,
            time,
            seen: time,
            ..Self::default()
        }
    }

    /// Whether this node has recorded it, and was in the state in which it ends.
    pub(super) fn is_local_step(&self) -> bool {
        use EdgeKind::{Changes, Gap, Jump, Start};
        !self.is_copy && matches!(self.kind, Changes | Jump | Gap | Start)
    }

    /// Whether it is a *bridge*: an edge that spans changes which its node has missed.
    pub(super) fn is_bridge(&self) -> bool {
        matches!(self.kind, EdgeKind::Jump | EdgeKind::Gap)
    }

    /// Whether it has nothing but samples of status files.
    pub(super) fn is_idle(&self) -> bool {
        let is_step = self.before != self.after || self.entries.iter().any(Entry::is_shared);
        self.kind == EdgeKind::Changes && !is_step
    }

    pub(super) fn start(&self) -> Point {
        (self.since, self.before)
    }

    pub(super) fn end(&self) -> Point {
        (self.version, self.after)
    }

    pub(super) fn clocks_differ(&self) -> bool {
        !clocks_agree(self.time, self.seen)
    }

    /// The node whose clock read `time`, if a record shows it.
    pub(super) fn writer(&self) -> Option<u32> {
        let mut records = self.entries.iter().map(|entry| &entry.record);
        let last = records.find(|last| (last.version, last.time) == (self.version, self.time));
        let is_change = matches!(self.kind, EdgeKind::Changes | EdgeKind::Old);
        Some(last?.node).filter(|node| is_change && *node != 0)
    }

    /// The node whose clock read `seen`, if this is a note that names it.
    pub(super) fn witness(&self) -> Option<u32> {
        let node = u32::from_le_bytes(self.path[..].try_into().ok()?);
        (self.kind == EdgeKind::Note).then_some(node)
    }

    /// Appends its records and its own frame to `out`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for entry in &self.entries {
            entry.encode(true, out);
        }
        put_frame(out, EDGE, |out| {
            out.put_u8(self.kind as u8);
            out.put_u8(u8::from(self.is_copy) | u8::from(self.author.is_some()) << 1);
            for number in [self.since, self.version, self.before, self.after] {
                out.put_u64_le(number);
            }
            out.put_u32_le(self.time);
            out.put_u32_le(self.seen);
            if let Some(author) = &self.author {
                out.put_u32_le(author.uid);
                put_field(out, author.stored());
            }
            put_field(out, &self.path);
            out.put_u32_le(length_field(self.entries.len()));
            for entry in &self.entries {
                out.put_u64_le(entry.until);
            }
        });
    }

    /// Decodes the frame of an edge. Its records precede it in the log, so they are taken from the end of `parts`.
    fn decode(bytes: Bytes, parts: &mut Vec<Entry>) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let kind = EdgeKind::ALL.get(usize::from(reader.u8()?));
        let flags = reader.u8()?;
        let mut edge = Self {
            kind: *kind.ok_or(DecodeError::Malformed("kind of an edge"))?,
            since: reader.u64()?,
            version: reader.u64()?,
            before: reader.u64()?,
            after: reader.u64()?,
            time: reader.u32()?,
            seen: reader.u32()?,
            is_copy: flags & 1 != 0,
            is_indexed_ancestor: false,
            author: match flags & 2 {
                0 => None,
                _ => Some(Author::from_stored(reader.u32()?, &field(&mut reader)?)),
            },
            path: field(&mut reader)?,
            entries: Vec::new(),
        };
        let first = parts.len().checked_sub(reader.u32()? as usize);
        let first = first.ok_or(DecodeError::Malformed("records of an edge"))?;
        for entry in &mut parts[first..] {
            entry.until = reader.u64()?;
        }
        edge.entries = parts.split_off(first);
        Ok(edge)
    }
}

/// A contiguous range of the tree's ancestry, in which every change is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stretch {
    /// Its newest and its oldest state.
    pub(super) top: Point,
    pub(super) floor: Point,
}

/// The content of a log, or an excerpt of it, in its order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// Records of earlier releases.
    pub(super) loose: Vec<Entry>,
    pub(super) edges: Vec<Edge>,
    /// The first version for which it has the requested changes; 0 if it has all.
    pub since: u64,
    /// In an excerpt: the stretches of indexed ancestors, newest first. Only some of their edges were loaded.
    pub(super) skipped: Option<Vec<Stretch>>,
    /// The versions in which the tree had the state of the tip, as the daemon announced them before the log was read.
    pub(super) covered: Option<Covered>,
}

impl Log {
    /// Whether parts of the log were skipped when it was read.
    pub fn is_excerpt(&self) -> bool {
        self.skipped.is_some()
    }

    /// Adds the content of a log file. The surviving records of a damaged edge go into edges of the kind `Orphans`.
    pub(crate) fn read(&mut self, content: Bytes) {
        self.read_placed(content);
    }

    /// Like [`Log::read`]. Returns the byte range of each new edge within `content`.
    pub(super) fn read_placed(&mut self, content: Bytes) -> Vec<Range<usize>> {
        let (len, mut frames) = (content.len(), Frames::new(content));
        let (mut parts, mut starts, mut places) = (Vec::new(), Vec::new(), Vec::new());
        let mut has_more = true;
        while has_more {
            starts.push(len - frames.remaining());
            let frame = frames.next();
            has_more = frame.is_some();
            let edge = match frame {
                Some(Frame::Part(entry)) => {
                    parts.push(entry);
                    continue;
                }
                Some(Frame::Loose(entry)) => {
                    self.loose.push(entry);
                    None
                }
                Some(Frame::Edge(bytes)) => Edge::decode(bytes, &mut parts).ok(),
                Some(Frame::Damage) | None => None,
            };
            let (left, firsts) = (parts.len(), (0..parts.len()).step_by(ENTRIES_MAX));
            places.extend(firsts.map(|at| starts[at]..starts[left.min(at + ENTRIES_MAX)]));
            places.extend(
                edge.is_some()
                    .then(|| starts[left]..len - frames.remaining()),
            );
            self.edges.extend(orphan_edges(std::mem::take(&mut parts)));
            self.edges.extend(edge);
            starts.clear();
        }
        places
    }

    /// About how many bytes its records take.
    pub(super) fn size(&self) -> u64 {
        self.entries().map(Entry::size).sum()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for entry in &self.loose {
            entry.encode(false, &mut out);
        }
        for edge in &self.edges {
            edge.encode(&mut out);
        }
        out
    }

    /// All records, whether or not an edge has them.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        let of_edges = self.edges.iter().flat_map(|edge| &edge.entries);
        self.loose.iter().chain(of_edges)
    }

    /// Whether it has no record.
    pub fn is_empty(&self) -> bool {
        self.entries().next().is_none()
    }

    /// The edge to the last state that this node has recorded.
    pub(super) fn tip(&self) -> Option<&Edge> {
        self.edges.iter().rfind(|edge| edge.is_local_step())
    }

    /// Whether the daemon had not yet recorded this version of its tree.
    pub fn ends_before(&self, version: u64) -> bool {
        self.covered.as_ref().is_some_and(|it| *it.end() < version)
    }

    /// The index of the edge that leads to or across a `version` of the daemon's tree. `None` if the whole tree is needed to
    /// find it: the log may be behind, or have records of release 0.1.0.
    pub(super) fn step_to(&self, version: u64) -> Option<usize> {
        let (first, last) = self.covered.clone()?.into_inner();
        let has_old =
            !self.loose.is_empty() || self.edges.iter().any(|it| it.kind == EdgeKind::Old);
        let leads = |it: &Edge| it.is_local_step() && (it.since < version || it.version <= version);
        let is_covered = self.tip()?.version >= first && version <= last && !has_old;
        self.edges.iter().rposition(leads).filter(|_| is_covered)
    }
}

/// Edges for records that belong to no state.
pub(super) fn orphan_edges(entries: Vec<Entry>) -> Vec<Edge> {
    let edge = |entries: &[Entry]| Edge {
        kind: EdgeKind::Orphans,
        entries: entries.to_vec(),
        ..Edge::default()
    };
    entries.chunks(ENTRIES_MAX).map(edge).collect()
}
