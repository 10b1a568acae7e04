//! Interprets bytes as input: the steps of a history, and the shape of an outcome.

use std::fmt::{self, Write as _};
use std::hash::{DefaultHasher, Hasher as _};

/// Maximum number of letters that are part of a shape.
const SHAPE_LEN: usize = 120;

/// A step of a history: an operation and its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// The operation; targets use it modulo the number of their operations.
    pub op: u8,
    /// Data of the operation.
    pub bytes: Vec<u8>,
}

impl Step {
    /// Creates a step.
    #[must_use]
    pub(crate) fn new(op: u8, bytes: impl Into<Vec<u8>>) -> Self {
        Self {
            op,
            bytes: bytes.into(),
        }
    }
}

/// Decodes steps: the operation, a length in two bytes, and the data. The last step may be
/// truncated.
#[must_use]
pub(crate) fn steps(mut input: &[u8]) -> Vec<Step> {
    let mut steps = Vec::new();
    while let [op, low, high, rest @ ..] = input {
        let len = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
        let (bytes, next) = rest.split_at(len);
        steps.push(Step::new(*op, bytes));
        input = next;
    }
    steps
}

/// Encodes steps; data of more than 65,535 bytes is truncated.
#[must_use]
pub(crate) fn join(steps: &[Step]) -> Vec<u8> {
    let mut out = Vec::new();
    for step in steps {
        let len = u16::try_from(step.bytes.len()).unwrap_or(u16::MAX);
        out.push(step.op);
        out.extend(len.to_le_bytes());
        out.extend(&step.bytes[..usize::from(len)]);
    }
    out
}

/// Encodes one step for each item, with the operation 0.
pub(super) fn join_all(items: Vec<impl Into<Vec<u8>>>) -> Vec<u8> {
    let steps = items.into_iter().map(|bytes| Step::new(0, bytes));
    join(&steps.collect::<Vec<_>>())
}

/// Reads numbers and slices from the start of a step's data; zeros at the end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    /// One byte.
    pub(crate) fn byte(&mut self) -> u8 {
        let [first, rest @ ..] = self.0 else {
            return 0;
        };
        self.0 = rest;
        *first
    }

    /// Two bytes.
    pub(crate) fn short(&mut self) -> u16 {
        u16::from_le_bytes([self.byte(), self.byte()])
    }

    /// An index for a slice of that length; 0 if it is empty.
    pub(crate) fn index(&mut self, len: usize) -> usize {
        usize::from(self.short()).checked_rem(len).unwrap_or(0)
    }

    /// All remaining data.
    #[must_use]
    pub(crate) fn rest(self) -> &'a [u8] {
        self.0
    }

    /// Changes `bytes`: the data consists of offsets in two bytes, each followed by a new value.
    pub(crate) fn patch(mut self, bytes: &mut [u8]) {
        while self.0.len() >= 3 {
            let at = self.index(bytes.len());
            let value = self.byte();
            if let Some(byte) = bytes.get_mut(at) {
                *byte = value;
            }
        }
    }
}

/// The shape of an outcome, which distinguishes kinds of outcomes: inputs with a new shape are
/// worth mutating further.
#[derive(Debug, Default)]
pub(crate) struct Shape(DefaultHasher);

impl Shape {
    /// Adds the letters of the debug output of `value`, without numbers.
    pub(crate) fn note(&mut self, value: &impl fmt::Debug) {
        let mut letters = Letters {
            hasher: &mut self.0,
            left: SHAPE_LEN,
        };
        let is_whole = write!(letters, "{value:?}").is_ok();
        self.0.write_u8(is_whole.into());
    }

    /// Returns the shape as a number.
    #[must_use]
    pub(crate) fn finish(&self) -> u64 {
        self.0.finish()
    }
}

/// The shape of one value.
#[must_use]
pub fn shape(value: &impl fmt::Debug) -> u64 {
    let mut shape = Shape::default();
    shape.note(value);
    shape.finish()
}

struct Letters<'a> {
    hasher: &'a mut DefaultHasher,
    left: usize,
}

impl fmt::Write for Letters<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes().filter(u8::is_ascii_alphabetic) {
            self.left = self.left.checked_sub(1).ok_or(fmt::Error)?;
            self.hasher.write_u8(byte);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_round_trip_and_ignore_rest() {
        let all = vec![
            Step::new(3, *b"abc"),
            Step::new(200, []),
            Step::new(0, *b"x"),
        ];
        let bytes = join(&all);
        assert_eq!(steps(&bytes), all);
        assert_eq!(steps(&bytes[..5])[0], Step::new(3, *b"ab"));
        assert_eq!(steps(&[1, 2]), []);
    }

    #[test]
    fn shapes_ignore_numbers() {
        assert_eq!(shape(&Some(1)), shape(&Some(2)));
        assert_ne!(shape(&Some(1)), shape(&None::<u8>));
    }
}
