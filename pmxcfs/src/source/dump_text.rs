//! Finds an SQL dump in what a shell has saved: PowerShell writes UTF-16, and a login can print a greeting first.

use std::io::{self, Cursor, Read as _};

use super::stream::{SCHEMA_WITHIN, Stream, invalid};
use crate::store::dump::BYTE_ORDER_MARK;

/// The first line that `sqlite3` and `pvecm` write.
const FIRST_LINE: &[u8] = b"PRAGMA foreign_keys=OFF;";

type Unit = fn([u8; 2]) -> u16;

/// How to read a text that starts like this, if it is in UTF-16.
fn wide(start: &[u8]) -> Option<Unit> {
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

fn without_greeting(text: &[u8]) -> &[u8] {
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

/// The statements of a dump, in UTF-8.
pub(super) fn statements(mut stream: Stream) -> io::Result<Stream> {
    let mut start = read_part(&mut stream)?;
    if let Some(unit) = wide(&start) {
        stream = Box::new(Narrowed {
            stream: Box::new(Cursor::new(start).chain(stream)),
            unit,
            half: None,
            text: Cursor::default(),
        });
        start = read_part(&mut stream)?;
    }
    let start = without_greeting(&start).to_vec();
    Ok(Box::new(Cursor::new(start).chain(stream)))
}

fn read_part(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let mut part = Vec::new();
    stream.take(SCHEMA_WITHIN as u64).read_to_end(&mut part)?;
    Ok(part)
}

/// Converts UTF-16 to UTF-8.
struct Narrowed {
    stream: Stream,
    unit: Unit,
    /// The first of two units of a character, if a part ended with it.
    half: Option<u16>,
    text: Cursor<Vec<u8>>,
}

impl io::Read for Narrowed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.text.position() == self.text.get_ref().len() as u64 {
            let part = read_part(&mut self.stream)?;
            let units = part.as_chunks().0.iter().copied().map(self.unit);
            let mut units = Vec::from_iter(self.half.take().into_iter().chain(units));
            self.half = units.pop_if(|last| (0xd800..0xdc00).contains(last));
            let text = String::from_utf16(&units);
            let text = text.map_err(|_| invalid("it is not valid UTF-16".to_owned()))?;
            self.text = Cursor::new(text.into_bytes());
        }
        self.text.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn character_may_span_two_parts() {
        for shift in ["", "x"] {
            let text = format!("-- {shift}{}", "\u{1f511}".repeat(SCHEMA_WITHIN));
            let saved = Vec::from_iter(text.encode_utf16().flat_map(u16::to_be_bytes));
            let read = statements(Box::new(Cursor::new(saved))).and_then(io::read_to_string);
            assert!(read.unwrap() == text);
        }
    }
}
