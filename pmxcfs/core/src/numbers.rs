//! The numbers that place a change in the history of a cluster. Each has its own type, so that none is taken for another.
//!
//! They are plain integers only in codecs, digests and public signatures.

/// Identifies a session, or other changes that were made in one go. The order of two IDs has no meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId(pub(crate) u64);

impl SessionId {
    /// What a lineage records for changes outside any session.
    pub(crate) const OUTSIDE: Self = Self(0);
}
