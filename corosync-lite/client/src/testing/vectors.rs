//! Reads captured conversations of Corosync and libqb programs, for tests.
//!
//! One frame per line: a direction (`>` request, `*` one-way request, `<` response, `!` event), its
//! length, and tokens: hexadecimal bytes, `NxHH` for a repeated byte, `Nx..` for arbitrary bytes.
//! Lines that start with `#` or `@` are notes.

use std::path::{Path, PathBuf};

/// The direction of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client, which waits for a response.
    Request,
    /// From the client, without a response.
    OneWay,
    /// From the server, to a request.
    Response,
    /// From the server, at any time.
    Event,
}

/// One captured message.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The last note before the frame.
    pub note: String,
    /// Who sent it.
    pub direction: Direction,
    /// Arbitrary bytes are zero here.
    pub bytes: Vec<u8>,
    /// False for arbitrary bytes.
    fixed: Vec<bool>,
}

impl Frame {
    /// Whether `other` equals this frame, except for arbitrary bytes.
    pub fn matches(&self, other: &[u8]) -> bool {
        let same = |index: usize| !self.fixed[index] || self.bytes[index] == other[index];
        other.len() == self.bytes.len() && (0..other.len()).all(same)
    }
}

/// The path of a capture file.
pub fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/vectors")
        .join(name)
}

/// The text of a capture file.
pub fn text(name: &str) -> String {
    std::fs::read_to_string(path(name)).expect(name)
}

/// All frames in a file.
pub fn frames(name: &str) -> Vec<Frame> {
    let (mut note, mut frames) = (String::new(), Vec::new());
    for line in text(name).lines() {
        let mut tokens = line.split_ascii_whitespace();
        let direction = match tokens.next() {
            Some(">") => Direction::Request,
            Some("*") => Direction::OneWay,
            Some("<") => Direction::Response,
            Some("!") => Direction::Event,
            Some("#") => {
                note = line[1..].trim().to_owned();
                continue;
            }
            _ => continue,
        };
        let length: usize = tokens
            .next()
            .and_then(|token| token.parse().ok())
            .expect(line);
        let (mut bytes, mut fixed) = (Vec::new(), Vec::new());
        for token in tokens {
            let (count, hex) = match token.split_once('x') {
                Some((count, hex)) => (count.parse().expect(line), hex),
                None => (1, token),
            };
            let (unit, known) = match hex {
                ".." => (vec![0], false),
                _ => (unhex(hex), true),
            };
            for _ in 0..count {
                bytes.extend(&unit);
            }
            fixed.resize(bytes.len(), known);
        }
        assert_eq!(bytes.len(), length, "{line}");
        frames.push(Frame {
            note: note.clone(),
            direction,
            bytes,
            fixed,
        });
    }
    frames
}

/// Parses hexadecimal text.
pub fn unhex(text: &str) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).expect("a hexadecimal digit");
    let pairs = text.trim().as_bytes().chunks(2);
    pairs
        .map(|pair| u8::try_from(digit(pair[0]) * 16 + digit(pair[1])).expect("two digits"))
        .collect()
}
