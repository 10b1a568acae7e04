//! Finds an SQL dump in what a shell has saved: PowerShell writes UTF-16, and a login can print a greeting first.

use crate::database::dump::BYTE_ORDER_MARK;

/// The first line that `sqlite3` and `pvecm` write.
const FIRST_LINE: &[u8] = b"PRAGMA foreign_keys=OFF;";

pub(super) type Unit = fn([u8; 2]) -> u16;

/// How to read a text that starts like this, if it is in UTF-16.
pub(super) fn wide(start: &[u8]) -> Option<Unit> {
    match start {
        [0xff, 0xfe, ..] | [1..0x80, 0, 1..0x80, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..0x80, 0, 1..0x80, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

/// The start of a text in UTF-8, without a greeting before a dump.
pub(super) fn plain_start(start: &[u8]) -> Vec<u8> {
    let Some(unit) = wide(start) else {
        return without_greeting(start).to_vec();
    };
    let units = Vec::from_iter(start.as_chunks().0.iter().copied().map(unit));
    without_greeting(String::from_utf16_lossy(&units).as_bytes()).to_vec()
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
