//! The extended headers of the pax format, as GNU tar reads them. The library splits them at each newline,
//! and knows neither sparse files nor the lists of directories.

use std::io::{self, Read};

use tar::{EntryType, Header};

use super::stream::{BLOCK, invalid};

/// The keys and values that apply to a member, in order.
#[derive(Debug, Default)]
pub(super) struct Extended(Vec<(Vec<u8>, Vec<u8>)>);

impl Extended {
    /// `blocks`: what an archive has from the end of one member's data to the start of the next one's.
    pub(super) fn in_front(blocks: &[u8]) -> io::Result<Self> {
        let mut rest = &blocks[blocks.len() % BLOCK..];
        while let Some((header, body)) = rest.split_at_checked(BLOCK) {
            let header = Header::from_byte_slice(header);
            let size = usize::try_from(header.entry_size()?).unwrap_or(usize::MAX);
            match header.entry_type() {
                EntryType::XHeader => return Self::parse(body.get(..size).unwrap_or(body)),
                EntryType::GNULongName | EntryType::GNULongLink => {
                    let size = size.checked_next_multiple_of(BLOCK);
                    rest = size.and_then(|size| body.get(size..)).unwrap_or_default();
                }
                _ => break,
            }
        }
        Ok(Self::default())
    }

    /// Each record is `LENGTH KEY=VALUE` and a newline.
    pub(super) fn parse(mut text: &[u8]) -> io::Result<Self> {
        let mut records = Vec::new();
        while text.first().is_some_and(|byte| *byte != 0) {
            let record = || {
                let space = text.iter().position(|byte| *byte == b' ')?;
                let (record, rest) = text.split_at_checked(number(&text[..space])?)?;
                let record = record.get(space + 1..)?.strip_suffix(b"\n")?;
                let equals = record.iter().position(|byte| *byte == b'=')?;
                Some((
                    (record[..equals].to_vec(), record[equals + 1..].to_vec()),
                    rest,
                ))
            };
            let (record, rest) = record().ok_or_else(damaged)?;
            records.push(record);
            text = rest;
        }
        Ok(Self(records))
    }

    /// The last value of a key counts.
    pub(super) fn get(&self, key: &str) -> Option<&[u8]> {
        let found = self.0.iter().rfind(|record| record.0 == key.as_bytes());
        found.map(|record| &record.1[..])
    }

    pub(super) fn path(&self) -> Option<&[u8]> {
        self.get("GNU.sparse.name").or(self.get("path"))
    }

    /// The size of a sparse file, with its holes.
    pub(super) fn sparse_size(&self) -> io::Result<Option<usize>> {
        let size = self
            .get("GNU.sparse.realsize")
            .or(self.get("GNU.sparse.size"));
        size.map(|size| number(size).ok_or_else(damaged))
            .transpose()
    }

    /// The content of a sparse file of that size, from what the archive has of it.
    pub(super) fn fill(&self, stored: &mut dyn Read, size: usize) -> io::Result<Vec<u8>> {
        let map = match (self.get("GNU.sparse.major"), self.get("GNU.sparse.map")) {
            (Some(b"1"), _) => read_map(stored, size)?,
            (None | Some(b"0"), Some(map)) => map.split(|byte| *byte == b',').map(number).collect(),
            (None | Some(b"0"), None) => {
                let keys = [&b"GNU.sparse.offset"[..], b"GNU.sparse.numbytes"];
                let records = self.0.iter().filter(|it| keys.contains(&&it.0[..]));
                records.map(|record| number(&record.1)).collect()
            }
            _ => {
                return Err(invalid(
                    "it has a sparse file of an unknown format".to_owned(),
                ));
            }
        };
        let mut data = vec![0; size];
        for part in map.ok_or_else(damaged)?.chunks(2) {
            let place = match part {
                [offset, len] => data.get_mut(*offset..).and_then(|it| it.get_mut(..*len)),
                _ => None,
            };
            stored.read_exact(place.ok_or_else(damaged)?)?;
        }
        Ok(data)
    }
}

/// In format 1.0, whole blocks in front of the data have a count, and so many offsets and lengths.
fn read_map(stored: &mut dyn Read, size: usize) -> io::Result<Option<Vec<usize>>> {
    let (mut numbers, mut digits, mut block) = (Vec::new(), Vec::new(), [0; BLOCK]);
    loop {
        stored.read_exact(&mut block)?;
        for byte in block {
            if byte != b'\n' && digits.len() < BLOCK {
                digits.push(byte);
                continue;
            }
            numbers.push(number(&std::mem::take(&mut digits)).ok_or_else(damaged)?);
            if numbers[0] > size + 1 {
                return Ok(None);
            } else if numbers.len() > 2 * numbers[0] {
                return Ok(Some(numbers.split_off(1)));
            }
        }
    }
}

pub(super) fn number(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn damaged() -> io::Error {
    invalid("an extended header is damaged; use another backup".to_owned())
}
