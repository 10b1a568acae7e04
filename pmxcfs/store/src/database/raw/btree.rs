//! Decodes rows from the pages of a table without SQLite. See [`super::pages`].

use rusqlite::types::ValueRef;

use super::pages::{DATABASE_HEADER, Pages, word};

const LEAF: u8 = 0x0d;
const INTERIOR: u8 = 0x05;

/// One value of a row.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Field {
    Null,
    Integer(i64),
    Real(f64),
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl Field {
    pub(crate) fn to_sql(&self) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(value) => ValueRef::Integer(*value),
            Self::Real(value) => ValueRef::Real(*value),
            Self::Text(bytes) => ValueRef::Text(bytes),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        }
    }
}

/// A row of a table.
#[derive(Clone, Debug)]
pub(crate) struct Cells {
    pub(crate) key: i64,
    pub(crate) fields: Vec<Field>,
    /// Bytes at the end that could not be read.
    pub(crate) missing: usize,
}

/// Type of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Leaf,
    Interior,
    Other,
}

fn head(number: u32) -> usize {
    if number == 1 { DATABASE_HEADER } else { 0 }
}

pub(crate) fn kind(page: &[u8], number: u32) -> Kind {
    match page.get(head(number)) {
        Some(&LEAF) => Kind::Leaf,
        Some(&INTERIOR) => Kind::Interior,
        _ => Kind::Other,
    }
}

/// Offsets of the cells of a page.
pub(crate) fn cells(page: &[u8], number: u32) -> Vec<usize> {
    let head = head(number);
    let start = head
        + if kind(page, number) == Kind::Interior {
            12
        } else {
            8
        };
    let count = usize::from(u16::from_be_bytes(word(page, head + 3)));
    let places = page.get(start..).unwrap_or_default().as_chunks::<2>().0;
    let places = places.iter().take(count);
    places
        .map(|at| usize::from(u16::from_be_bytes(*at)))
        .collect()
}

/// Child pages of an interior page, in order.
pub(crate) fn below(page: &[u8], number: u32) -> Vec<u32> {
    let mut pages: Vec<_> = cells(page, number)
        .into_iter()
        .map(|at| u32::from_be_bytes(word(page, at)))
        .collect();
    pages.push(u32::from_be_bytes(word(page, head(number) + 8)));
    pages
}

/// Decodes a varint; returns the value and its length, one to nine bytes.
fn varint(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut value = 0_u64;
    for (i, &byte) in bytes.iter().take(9).enumerate() {
        if i == 8 {
            return Some((value << 8 | u64::from(byte), 9));
        }
        value = value << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some((value, i + 1));
        }
    }
    None
}

/// The row whose cell begins at offset `at` of a leaf; `None` if there is no valid one.
pub(crate) fn row(pages: &Pages, page: &[u8], at: usize) -> Option<Cells> {
    let page = page.get(..pages.usable())?;
    let rest = page.get(at..)?;
    let (len, used) = varint(rest)?;
    let rest = rest.get(used..)?;
    let (key, used) = varint(rest)?;
    let rest = rest.get(used..)?;
    let len = usize::try_from(len).ok().filter(|len| *len <= MAX_ROW)?;
    let usable = pages.usable();
    let local = local_part(len, usable);
    let mut record = rest.get(..local)?.to_vec();
    if local < len {
        let first = u32::from_be_bytes(*rest.get(local..)?.first_chunk()?);
        follow(pages, first, len, &mut record);
    }
    let (fields, missing) = fields(&record, len)?;
    Some(Cells {
        key: key.cast_signed(),
        fields,
        missing,
    })
}

/// Bytes of a row that are stored in the leaf itself.
fn local_part(len: usize, usable: usize) -> usize {
    let most = usable - 35;
    if len <= most {
        return len;
    }
    let least = (usable - 12) * 32 / 255 - 23;
    let part = least + (len - least) % (usable - 4);
    if part <= most { part } else { least }
}

/// Appends the overflow pages, as far as they can be read.
fn follow(pages: &Pages, first: u32, len: usize, record: &mut Vec<u8>) {
    let mut next = first;
    while record.len() < len && next != 0 && next <= pages.count() {
        let Ok(page) = pages.page(next) else { return };
        let part = page.get(4..pages.usable()).unwrap_or_default();
        record.extend(part.iter().take(len - record.len()));
        next = u32::from_be_bytes(word(&page, 0));
    }
}

/// Splits a record of `len` bytes into fields; bytes may be missing at its end.
fn fields(record: &[u8], len: usize) -> Option<(Vec<Field>, usize)> {
    let (head, mut at) = varint(record)?;
    let head = usize::try_from(head).ok()?;
    let mut rest = record.get(head..)?;
    let mut fields = Vec::new();
    let mut total = head;
    while at < head {
        let (kind, used) = varint(record.get(at..head)?)?;
        at += used;
        let size = match kind {
            0 | 8 | 9 => 0,
            1..=4 => usize::try_from(kind).ok()?,
            5 => 6,
            6 | 7 => 8,
            10 | 11 => return None,
            _ => usize::try_from((kind - 12) / 2).ok()?,
        };
        let part = rest.get(..size.min(rest.len()))?;
        rest = rest.get(part.len()..)?;
        if part.len() < size && kind < 12 {
            return None;
        }
        total = total.checked_add(size)?;
        fields.push(match kind {
            0 => Field::Null,
            7 => Field::Real(f64::from_be_bytes(*part.first_chunk()?)),
            8 => Field::Integer(0),
            9 => Field::Integer(1),
            1..=6 => Field::Integer(integer(part)),
            _ if kind % 2 == 0 => Field::Blob(part.to_vec()),
            _ => Field::Text(part.to_vec()),
        });
    }
    // A record ends where its last field does.
    (at == head && total == len).then_some((fields, len - record.len()))
}

fn integer(bytes: &[u8]) -> i64 {
    let is_negative = bytes.first().is_some_and(|byte| *byte >= 0x80);
    let start = if is_negative { -1 } else { 0 };
    let add = |value: i64, byte: &u8| value << 8 | i64::from(*byte);
    bytes.iter().fold(start, add)
}

/// More than any row that this file system writes, and small enough to allocate.
const MAX_ROW: usize = 64 << 20;
