//! The numbers that place a change in the history of a cluster. Each has its own type, so that none is taken for another.
//!
//! They are plain integers only in codecs, digests and public signatures.

use std::{
    fmt,
    num::{NonZeroU64, ParseIntError},
    str::FromStr,
};

/// Counts the changes of a tree; a save counts as three. An entry has the version of its last change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TreeVersion(pub(crate) u64);

impl TreeVersion {
    /// Precedes all changes: none are up to it, and all are after it.
    pub(crate) const ZERO: Self = Self(0);
    /// The version of a path without an entry, in the condition of a change.
    pub(crate) const ABSENT: Self = Self(0);

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub(crate) fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// How many changes follow an `earlier` version, up to this one.
    pub(crate) fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for TreeVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for TreeVersion {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

/// Identifies a session, or other changes that were made in one go. The order of two IDs has no meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId(pub(crate) u64);

impl SessionId {
    /// What a lineage records for changes outside any session.
    pub(crate) const OUTSIDE: Self = Self(0);
}

/// Orders the sessions of majorities. As an `Option`, no term is less than any term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term(NonZeroU64);

impl Term {
    pub(crate) const FIRST: Self = Self(NonZeroU64::MIN);

    /// The formats have 0 for no term.
    pub(crate) fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    /// The inverse of [`Self::new`].
    pub(crate) fn number(term: Option<Self>) -> u64 {
        term.map_or(0, |term| term.0.get())
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// `None` for 0, which stands for it in the formats.
pub(crate) fn non_zero<T: Default + PartialEq>(number: T) -> Option<T> {
    (number != T::default()).then_some(number)
}

/// The lower of a number and a limit, if there is one.
pub(crate) fn capped<T: Copy + Ord>(number: T, limit: Option<T>) -> T {
    limit.map_or(number, |limit| number.min(limit))
}
