//! Finds an SQL dump in what a shell has saved: PowerShell writes UTF-16, and a login can print a greeting first.

use crate::database::dump::BYTE_ORDER_MARK;

/// The first line that `sqlite3` and `pvecm` write.
const FIRST_LINE: &[u8] = b"PRAGMA foreign_keys=OFF;";

/// The byte order of a text in UTF-16.
#[derive(Clone, Copy)]
pub(super) enum Utf16 {
    LittleEndian,
    BigEndian,
}

impl Utf16 {
    /// Recognizes a byte order mark, or two ASCII characters.
    pub(super) fn detect(start: &[u8]) -> Option<Self> {
        match start {
            [0xff, 0xfe, ..] | [1..0x80, 0, 1..0x80, 0, ..] => Some(Self::LittleEndian),
            [0xfe, 0xff, ..] | [0, 1..0x80, 0, 1..0x80, ..] => Some(Self::BigEndian),
            _ => None,
        }
    }
}

/// The start of a text in UTF-8, without a greeting before a dump.
pub(super) fn plain_start(start: &[u8]) -> Vec<u8> {
    let units = start.as_chunks::<2>().0.as_flattened();
    let text = match Utf16::detect(start) {
        Some(Utf16::LittleEndian) => String::from_utf16le_lossy(units),
        Some(Utf16::BigEndian) => String::from_utf16be_lossy(units),
        None => return without_greeting(start).to_vec(),
    };
    without_greeting(text.as_bytes()).to_vec()
}

pub(super) fn without_greeting(text: &[u8]) -> &[u8] {
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
    let mut rest = text;
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        if line.trim_ascii() == FIRST_LINE {
            return rest;
        }
        // This is no greeting: a dump has begun in another way, or the file is not text.
        if line.starts_with(b"CREATE TABLE") || line.contains(&0) {
            break;
        }
        rest = &rest[line.len()..];
    }
    text
}
