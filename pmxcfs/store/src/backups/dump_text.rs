//! Reads an SQL dump as a shell has saved it.

use std::io::{self, Cursor, Read as _};

use super::{
    dump_start::{Unit, wide, without_greeting},
    stream::{SCHEMA_WITHIN, Stream, invalid},
};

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
