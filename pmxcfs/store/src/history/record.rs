//! The records of the log, and how they are found in damaged files.
//!
//! Each record starts with a magic number, its length and a CRC-32. After a damaged record, reading resumes at
//! the next magic number that starts an intact one.
//!
//! # Layout
//!
//! ```text
//!  0  4     magic: f1 68 76, then 31 for a record or 32 for an edge
//!  4  u32   length of the payload
//!  8  u32   CRC-32 of the payload
//! 12        payload
//! ```
//!
//! The payload of a record:
//!
//! | type | field |
//! |---|---|
//! | u8 | flags: 1 removed, 2 moved, 4 author known, 8 newly created, 16 part of the next edge |
//! | u64 | version of the tree after the change |
//! | u32 | time |
//! | u32 | ID of the node that made it; 0 without a cluster |
//! | u32, text | only with flag 4: user ID; name of the program, or type of a task, a zero byte and its user |
//! | text | path |
//! | text | only with flag 2: the old path; with flag 1, the new one |
//! | rest | content; empty with flag 1 |
//!
//! A text is a u32 length followed by its bytes. Three kinds of path cannot name a file, so readers that do not know
//! them skip their records. One that ends in `/` creates or removes a directory. A zero byte and a path marks the first
//! of the versions that were left out. A zero byte alone says that changes of any file may be missing up to that time.

use bytes::{Buf as _, BufMut as _, Bytes};
use pmxcfs_core::{
    dcdb::Author,
    memdb::{MAX_FILE_SIZE, TreeEntry},
    merge::paths::is_status,
    wire::{DecodeError, Reader, length_field, size_of_field},
};

/// First bytes of each frame. The next one says what it holds.
const MAGIC: [u8; 3] = *b"\xf1hv";
const RECORD: u8 = b'1';
/// The frame of an edge. Older readers skip it as damage.
pub(super) const EDGE: u8 = b'2';
const REMOVED: u8 = 1;
const MOVED: u8 = 2;
const AUTHOR: u8 = 4;
const CREATED: u8 = 8;
/// The record is part of the edge that follows it.
const OF_EDGE: u8 = 16;
/// The path of a gap starts with this byte. No file's path does, so older readers ignore the record.
const GAP: &[u8] = b"\0";
/// A gap that is "moved" to one of these stands for a version that was forgotten. No file has such a path.
const ERASED: &[u8] = b"\0";
const ERASED_CREATION: &[u8] = b"\0new";
/// The maximum size of a record without the content of the file: two paths, each as long as a tree of
/// usual depth allows.
const HEAD_MAX: usize = 1 << 20;
/// Reading a file stops after this many bytes of frames with a wrong checksum. File content that looks like records
/// must not keep a reader busy.
const DAMAGED_MAX: usize = 256 << 20;
/// The maximum length of a list.
const LIST_MAX: usize = 1 << 15;
/// The approximate size of a record without its path and content.
const OVERHEAD: usize = 48;

/// What happened to a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// It has this content from now on.
    Written {
        /// The content.
        data: Bytes,
        /// Where it was moved from.
        from: Option<Bytes>,
    },
    /// It is not at this path any more.
    Removed {
        /// Where it was moved to.
        to: Option<Bytes>,
    },
}

impl Event {
    /// The content; `None` if the file was removed.
    #[must_use]
    pub fn content(&self) -> Option<&Bytes> {
        match self {
            Self::Written { data, .. } => Some(data),
            Self::Removed { .. } => None,
        }
    }
}

/// One version of a file, or its removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Path of the file in the tree.
    pub path: Bytes,
    /// Version of the tree that the change made.
    pub version: u64,
    /// When it was made, in seconds since 1970, by the clock of the node that made it.
    pub time: u32,
    /// ID of that node; 0 outside a cluster.
    pub node: u32,
    /// Who made it, if that was a process of this node.
    pub author: Option<Author>,
    /// What happened.
    pub event: Event,
}

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A version that has replaced another, or a removal.
    Version,
    /// A version before which the path had no file.
    Creation,
    /// The first of one or more versions that were left out. With an empty path: changes of any file
    /// may be missing up to this time.
    Gap,
}

/// A record in the log. The path of a directory ends in a slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The version itself.
    pub record: Record,
    /// How it is related to the versions before it.
    pub kind: Kind,
    /// The last version of the tree that is known to have this content. For a gap: the last one left out.
    pub until: u64,
}

impl Entry {
    pub(crate) fn new(record: Record, kind: Kind) -> Self {
        let until = record.version;
        Self {
            record,
            kind,
            until,
        }
    }

    /// A gap in place of this record: the same path and version, without content or author.
    pub(super) fn omitted(mut self) -> Self {
        self.record.author = None;
        (self.kind, self.record.event) = (Kind::Gap, Event::Removed { to: None });
        self
    }

    /// Replaces a version with a gap that says it was forgotten.
    pub(super) fn erase(&mut self) {
        let marker = match self.kind {
            Kind::Creation => ERASED_CREATION,
            Kind::Version | Kind::Gap => ERASED,
        };
        let to = Some(Bytes::from_static(marker));
        (self.kind, self.record.event) = (Kind::Gap, Event::Removed { to });
    }

    /// Whether it stands for a version that was forgotten.
    pub fn is_erased(&self) -> bool {
        matches!(&self.record.event, Event::Removed { to: Some(to) } if to.starts_with(ERASED))
    }

    /// Whether it stands for a forgotten version before which the path had no file.
    pub(super) fn is_erased_creation(&self) -> bool {
        matches!(&self.record.event, Event::Removed { to: Some(to) } if to == ERASED_CREATION)
    }

    /// Whether the path had nothing afterwards.
    pub fn is_removal(&self) -> bool {
        self.kind != Kind::Gap && self.record.event.content().is_none()
    }

    /// Whether it is the record of a directory.
    pub fn is_directory(&self) -> bool {
        self.record.path.ends_with(b"/")
    }

    /// Whether it counts when nodes compare their logs. Each node keeps its own samples of a status file, so only the
    /// creation and removal of such a file count.
    pub(super) fn is_shared(&self) -> bool {
        !is_status(&self.record.path) || self.is_removal() || self.kind == Kind::Creation
    }

    /// About how many bytes of the log it takes.
    pub(super) fn size(&self) -> u64 {
        let content = self.record.event.content().map_or(0, Bytes::len);
        (OVERHEAD + self.record.path.len() + content) as u64
    }

    /// Appends the record to `out`.
    pub(crate) fn encode(&self, is_of_edge: bool, out: &mut Vec<u8>) {
        let flags = if is_of_edge { OF_EDGE } else { 0 };
        put_frame(out, RECORD, |out| self.record.encode(self.kind, flags, out));
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let is_creation = bytes.first().is_some_and(|flags| flags & CREATED != 0);
        let mut record = Record::decode(bytes)?;
        let kind = if record.path.starts_with(GAP) {
            record.path.advance(GAP.len());
            Kind::Gap
        } else if is_creation {
            Kind::Creation
        } else {
            Kind::Version
        };
        Ok(Self::new(record, kind))
    }
}

impl Record {
    /// The record of a file whose author is unknown.
    pub(super) fn new(path: &Bytes, entry: &TreeEntry) -> Self {
        Self {
            path: path.clone(),
            version: entry.version,
            time: entry.mtime,
            node: entry.writer,
            author: None,
            event: Event::Written {
                data: entry.data(),
                from: None,
            },
        }
    }

    fn encode(&self, kind: Kind, flags: u8, out: &mut Vec<u8>) {
        let (moved, data, removed) = match &self.event {
            Event::Written { data, from } => (from, &data[..], 0),
            Event::Removed { to } => (to, &[][..], REMOVED),
        };
        let flag = |is_set: bool, flag| if is_set { flag } else { 0 };
        out.put_u8(
            flags
                | removed
                | flag(moved.is_some(), MOVED)
                | flag(self.author.is_some(), AUTHOR)
                | flag(kind == Kind::Creation, CREATED),
        );
        out.put_u64_le(self.version);
        out.put_u32_le(self.time);
        out.put_u32_le(self.node);
        if let Some(author) = &self.author {
            out.put_u32_le(author.uid);
            put_field(out, author.stored());
        }
        match kind {
            Kind::Gap => put_field(out, &[GAP, &self.path].concat()),
            _ => put_field(out, &self.path),
        }
        if let Some(moved) = moved {
            put_field(out, moved);
        }
        out.put_slice(data);
    }

    /// Length and CRC-32 of the content; `None` if the file was removed.
    pub(super) fn fingerprint(&self) -> Option<Fingerprint> {
        self.event.content().map(fingerprint)
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let flags = reader.u8()?;
        let (version, time, node) = (reader.u64()?, reader.u32()?, reader.u32()?);
        let author = match flags & AUTHOR {
            0 => None,
            _ => Some(Author::from_stored(reader.u32()?, &field(&mut reader)?)),
        };
        let path = field(&mut reader)?;
        let moved = match flags & MOVED {
            0 => None,
            _ => Some(field(&mut reader)?),
        };
        let event = match flags & REMOVED {
            0 => Event::Written {
                data: reader.rest(),
                from: moved,
            },
            _ => Event::Removed { to: moved },
        };
        Ok(Self {
            path,
            version,
            time,
            node,
            author,
            event,
        })
    }
}

/// Length and CRC-32 of a content.
pub(super) type Fingerprint = (usize, u32);

pub(super) fn fingerprint(data: &Bytes) -> Fingerprint {
    (data.len(), crc32fast::hash(data))
}

/// Appends what `fill` writes, with its magic number, length and checksum.
pub(super) fn put_frame(out: &mut Vec<u8>, format: u8, fill: impl FnOnce(&mut Vec<u8>)) {
    out.put_slice(&MAGIC);
    out.put_u8(format);
    let head = out.len();
    out.put_u64_le(0);
    let start = out.len();
    fill(out);
    let (len, sum) = (out.len() - start, crc32fast::hash(&out[start..]));
    out[head..head + 4].copy_from_slice(&length_field(len).to_le_bytes());
    out[head + 4..start].copy_from_slice(&sum.to_le_bytes());
}

/// The magic number, length and checksum of a frame.
pub(super) type Head = [u8; 12];

/// The length of the payload after a head, and whether it is that of an edge.
pub(super) fn frame_after(head: &Head) -> Option<(u32, bool)> {
    let [format, a, b, c, d, ..] = *head.strip_prefix(&MAGIC)? else {
        return None;
    };
    Some((u32::from_le_bytes([a, b, c, d]), format == EDGE))
}

pub(super) fn put_field(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(length_field(bytes.len()));
    out.put_slice(bytes);
}

pub(super) fn field(reader: &mut Reader) -> Result<Bytes, DecodeError> {
    let len = reader.u32()?;
    reader.take(size_of_field(len))
}

pub(super) fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    let items = &items[..items.len().min(LIST_MAX)];
    out.put_u32_le(length_field(items.len()));
    items.iter().for_each(|item| put(out, item));
}

pub(super) fn list<T>(
    reader: &mut Reader,
    item: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    match size_of_field(reader.u32()?) {
        count @ ..=LIST_MAX => (0..count).map(|_| item(reader)).collect(),
        _ => Err(DecodeError::Malformed("length of a list")),
    }
}

/// A part of the log.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// A record that stands alone, as in the log of an earlier release.
    Loose(Entry),
    /// A record of the next edge.
    Part(Entry),
    Edge(Bytes),
    /// Bytes that cannot be read.
    Damage,
}

/// The frames in the content of a log file, in order.
#[derive(Debug)]
pub(super) struct Frames {
    rest: Bytes,
    damaged: usize,
}

impl Frames {
    pub(super) fn new(content: Bytes) -> Self {
        Self {
            rest: content,
            damaged: 0,
        }
    }

    /// How many bytes follow the frames that were read.
    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// The frame at the current position, and its length.
    fn first(&mut self) -> Option<(Frame, usize)> {
        let mut reader = Reader::new(self.rest.clone());
        let format = reader.array::<4>().ok().filter(|it| it[..3] == MAGIC)?[3];
        let (len, sum) = (size_of_field(reader.u32().ok()?), reader.u32().ok()?);
        let is_possible = len <= HEAD_MAX + size_of_field(MAX_FILE_SIZE);
        let bytes = is_possible.then(|| reader.take(len).ok()).flatten()?;
        if crc32fast::hash(&bytes) != sum {
            self.damaged += len;
            return None;
        }
        let frame = match format {
            RECORD if bytes.first()? & OF_EDGE == 0 => Frame::Loose(Entry::decode(bytes).ok()?),
            RECORD => Frame::Part(Entry::decode(bytes).ok()?),
            EDGE => Frame::Edge(bytes),
            _ => return None,
        };
        Some((frame, self.rest.len() - reader.remaining()))
    }
}

impl Iterator for Frames {
    type Item = Frame;

    fn next(&mut self) -> Option<Frame> {
        if self.rest.is_empty() || self.damaged >= DAMAGED_MAX {
            return None;
        }
        let (frame, len) = self.first().unwrap_or_else(|| {
            let mut starts = self.rest[1..].windows(MAGIC.len());
            let start = starts.position(|bytes| bytes == MAGIC);
            (Frame::Damage, start.map_or(self.rest.len(), |at| at + 1))
        });
        self.rest.advance(len);
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, option, prelude::*};

    use super::*;

    fn bytes(most: usize) -> impl Strategy<Value = Bytes> {
        vec(any::<u8>(), 0..most).prop_map(Bytes::from)
    }

    fn record() -> impl Strategy<Value = Entry> {
        let event = prop_oneof![
            (bytes(300), option::of(bytes(9)))
                .prop_map(|(data, from)| Event::Written { data, from }),
            option::of(bytes(9)).prop_map(|to| Event::Removed { to }),
        ];
        let author = (any::<u32>(), "[a-z]{0,15}");
        let author =
            option::of(author).prop_map(|it| it.map(|it| Author::new(it.0, it.1.as_bytes())));
        let kind = prop_oneof![Just(Kind::Version), Just(Kind::Creation), Just(Kind::Gap)];
        let path = vec(1u8.., 0..20).prop_map(Bytes::from);
        (path, any::<(u64, u32, u32)>(), author, event, kind).prop_map(
            |(path, (version, time, node), author, event, kind)| {
                let record = Record {
                    path,
                    version,
                    time,
                    node,
                    author,
                    event,
                };
                Entry::new(record, kind)
            },
        )
    }

    fn read(content: Vec<u8>) -> Vec<Entry> {
        let loose = Frames::new(content.into()).filter_map(|frame| match frame {
            Frame::Loose(entry) => Some(entry),
            _ => None,
        });
        loose.collect()
    }

    proptest! {
        #[test]
        fn damage_costs_only_damaged_records(
            records in vec(record(), 1..6),
            at: prop::sample::Index,
            change in 1u8..,
            torn in 0usize..40,
        ) {
            let (mut content, mut ends) = (Vec::new(), Vec::new());
            for record in &records {
                record.encode(false, &mut content);
                ends.push(content.len());
            }
            let whole = read(content.clone());
            prop_assert_eq!(&whole, &records);

            let at = at.index(content.len());
            content[at] ^= change;
            let hit = ends.partition_point(|end| *end <= at);
            let left = content.len().saturating_sub(torn);
            let is_left = |index: &usize| *index != hit && ends[*index] <= left;
            let wanted: Vec<_> = (0..records.len()).filter(is_left).map(|it| records[it].clone()).collect();
            content.truncate(left);
            prop_assert_eq!(read(content), wanted);
        }

        #[test]
        fn reader_takes_any_bytes(content in vec(prop_oneof![Just(0xf1), Just(b'h'), any::<u8>()], 0..2000)) {
            prop_assert!(read(content).len() < 2000);
        }
    }

    #[test]
    fn content_like_records_costs_limited_time() {
        // Each mark announces a record of half a megabyte.
        let len = (1u32 << 19).to_le_bytes();
        let head = [&MAGIC[..], &[RECORD], &len, &[0; 4]].concat();
        let mut records = Frames::new(head.repeat(1 << 20).into());
        assert!(records.all(|frame| frame == Frame::Damage));
        assert!(records.damaged < DAMAGED_MAX + (1 << 20));
    }
}
