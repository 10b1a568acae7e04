//! Calls of clients and their answers.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use nix::errno::Errno;
use serde::{Deserialize, Serialize};

/// Times of the machine's clock.
pub(super) type Span = RangeInclusive<Duration>;

/// What clients work on. Each round has its own, and each is judged separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Object {
    /// A file that is opened with `O_TRUNC` and written.
    Overwritten,
    /// A file that is replaced by rename.
    Replaced,
    /// A file to which lines are appended.
    Appended,
    /// A directory in `priv/lock`.
    Lock,
    /// A name that is created with `O_EXCL`.
    Exclusive,
    /// A VMID.
    Guest,
}

impl Object {
    pub(super) const ALL: [Self; 6] = [
        Self::Overwritten,
        Self::Replaced,
        Self::Appended,
        Self::Lock,
        Self::Exclusive,
        Self::Guest,
    ];

    /// Whether it has content. The others are in one place or in none: a guest on a node, a lock or
    /// a name in place 1.
    pub(super) fn is_file(self) -> bool {
        matches!(self, Self::Overwritten | Self::Replaced | Self::Appended)
    }
}

/// Where a client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Source {
    Mount,
    Pve2,
}

/// A call. Each number is written once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Request {
    Write(u32),
    Append(u32),
    /// Content of a file, or the node of a guest in the guest list.
    Read(Source),
    /// `stat` of a file.
    Size,
    Create(u32),
    Remove(u32),
    Move(u32, u32),
    /// `stat` of a place.
    Stat(u32),
    /// Listing of the directory of a place.
    List(u32),
}

impl Request {
    pub(super) fn is_change(self) -> bool {
        !matches!(
            self,
            Self::Read(_) | Self::Size | Self::Stat(_) | Self::List(_)
        )
    }
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Answer {
    Done,
    /// Done, and `fsync` has succeeded.
    Synced,
    /// The change may have been made, or may still be made; with the errno, or 0 if the call never
    /// returned.
    Unknown(i32),
    /// Nothing has happened; with the errno.
    Failed(i32),
    /// The numbers in a file, or the node of a guest.
    Value(Vec<u32>),
    Size(u64),
    /// Whether the object is in the place; also `EEXIST` (in any place) and `ENOENT` of a change.
    Present(bool),
    /// Content that was never written.
    Torn(String),
}

/// A call with its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Call {
    pub(super) node: usize,
    pub(super) object: Object,
    pub(super) request: Request,
    pub(super) answer: Answer,
    /// Times of the machine's clock.
    pub(super) begun: Duration,
    pub(super) ended: Duration,
    /// Its longest system call.
    pub(super) longest: Span,
    /// Whether the node showed write bits in the answer to this read, or just before it.
    pub(super) is_writable: bool,
}

impl Call {
    /// A call that consists of one system call.
    pub(super) fn new(
        node: usize,
        object: Object,
        request: Request,
        answer: Answer,
        time: Span,
    ) -> Self {
        Self {
            node,
            object,
            request,
            answer,
            begun: *time.start(),
            ended: *time.end(),
            longest: time,
            is_writable: false,
        }
    }

    /// Whether it is an acknowledged change.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.answer, Answer::Done | Answer::Synced)
    }

    /// Whether it has changed the object, or may have.
    pub(super) fn may_change(&self) -> bool {
        self.is_done() || self.request.is_change() && matches!(self.answer, Answer::Unknown(_))
    }

    pub(super) fn overlaps(&self, from: Duration, to: Duration) -> bool {
        self.begun <= to && from <= self.ended
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (begun, node) = (self.begun.as_secs_f64(), self.node);
        write!(f, "{begun:.4} ")?;
        match self.ended {
            Duration::MAX => write!(f, "never returned")?,
            ended => write!(f, "+{:.4}", ended.as_secs_f64() - begun)?,
        }
        write!(f, " n{node} {:?} {:?}: ", self.object, self.request)?;
        if self.is_writable {
            write!(f, "writable, ")?;
        }
        match &self.answer {
            Answer::Unknown(0) => write!(f, "unknown"),
            Answer::Unknown(errno) => write!(f, "unknown, {:?}", Errno::from_raw(*errno)),
            Answer::Failed(errno) => write!(f, "{:?}", Errno::from_raw(*errno)),
            answer => write!(f, "{answer:?}"),
        }
    }
}

/// Length of the line of a number.
pub(super) const LINE: u64 = 11;

/// The line of a number.
pub(super) fn line(number: u32) -> String {
    format!("{number:010}\n")
}

/// How often a file that is written as a whole repeats its line: up to three pages.
pub(super) fn repeats(number: u32) -> u64 {
    1 + u64::from(number.wrapping_mul(2_654_435_761) >> 22)
}

/// What a file says.
pub(super) fn parse(object: Object, data: &[u8]) -> Answer {
    let text = String::from_utf8_lossy(data);
    let mut numbers: Vec<u32> = text.lines().filter_map(|it| it.parse().ok()).collect();
    let mut is_whole = numbers.iter().map(|it| line(*it)).collect::<String>() == text;
    if object != Object::Appended {
        let count = numbers.len() as u64;
        numbers.dedup();
        is_whole &= numbers.len() <= 1 && numbers.iter().all(|it| repeats(*it) == count);
    }
    if is_whole {
        return Answer::Value(numbers);
    }
    numbers.drain(..numbers.len().saturating_sub(4));
    Answer::Torn(format!("{} bytes, ending with {numbers:?}", data.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_and_mixtures_are_torn() {
        let whole = |number| line(number).repeat(repeats(number).try_into().unwrap());
        let read = |text: &str| parse(Object::Replaced, text.as_bytes());
        assert_eq!(read(&whole(7)), Answer::Value(vec![7]));
        assert_eq!(read(""), Answer::Value(vec![]));
        for torn in [whole(7) + &line(8), whole(7) + "0", line(7)] {
            assert!(matches!(read(&torn), Answer::Torn(_)), "{torn}");
        }
        let lines = (line(7) + &line(8)).into_bytes();
        assert_eq!(parse(Object::Appended, &lines), Answer::Value(vec![7, 8]));
        let cut = parse(Object::Appended, &lines[1..]);
        assert!(matches!(cut, Answer::Torn(_)));
    }
}
