//! Reads an SQL dump as a shell has saved it.

use std::io::{self, Cursor, Read as _};

use super::{
    dump_start::{Utf16, without_greeting},
    stream::{SCHEMA_WITHIN, Stream, invalid},
};

/// The statements of a dump, in UTF-8.
pub(super) fn statements(mut stream: Stream) -> io::Result<Stream> {
    let mut start = read_part(&mut stream)?;
    if let Some(order) = Utf16::detect(&start) {
        stream = Box::new(Utf16Reader {
            stream: Box::new(Cursor::new(start).chain(stream)),
            order,
            surrogate: None,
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

/// A reader that converts UTF-16 to UTF-8.
struct Utf16Reader {
    stream: Stream,
    order: Utf16,
    /// The high surrogate with which the last part ended, if any.
    surrogate: Option<[u8; 2]>,
    text: Cursor<Vec<u8>>,
}

impl io::Read for Utf16Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.text.position() == self.text.get_ref().len() as u64 {
            let part = read_part(&mut self.stream)?;
            let mut units = Vec::from_iter(self.surrogate.take());
            units.extend_from_slice(part.as_chunks().0);
            self.surrogate = units.pop_if(|last| {
                matches!(
                    (self.order, *last),
                    (Utf16::LittleEndian, [_, 0xd8..0xdc]) | (Utf16::BigEndian, [0xd8..0xdc, _])
                )
            });
            let text = match self.order {
                Utf16::LittleEndian => String::from_utf16le(units.as_flattened()),
                Utf16::BigEndian => String::from_utf16be(units.as_flattened()),
            };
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
        let orders = [u16::to_be_bytes, u16::to_le_bytes];
        for (shift, order) in orders.into_iter().flat_map(|it| [("", it), ("x", it)]) {
            let text = format!("-- {shift}{}", "\u{1f511}".repeat(SCHEMA_WITHIN));
            let saved = Vec::from_iter(text.encode_utf16().flat_map(order));
            let read = statements(Box::new(Cursor::new(saved))).and_then(io::read_to_string);
            assert!(read.unwrap() == text);
        }
    }
}
