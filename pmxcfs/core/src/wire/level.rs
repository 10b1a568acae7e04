//! The levels of the protocol. The level rises only when members must decide something differently.
//!
//! A release works with its own level and the previous one. All members must decide alike, so they act at the lowest level
//! among them. A member with an older level is turned away (`dcdb::commit::too_old`). So when level 3 is added, the
//! branches for level 1 go.
//!
//! A member's level shows in its claim. A legacy daemon makes no claims, and has no level.

/// The level of a member that this release works with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Release 0.1.6. A minority never waits for changes that it may have missed.
    ///
    /// These members *hold* each other's changes: they make the readers wait, and the writer answers before they show the
    /// change. Writers of the next level decline that (`DirectNote::Release`).
    One = 1,
    /// Members record who has worked last, and a minority that may have missed changes waits.
    Two = 2,
}

impl Level {
    pub(crate) const OWN: Self = Self::Two;
}

/// The first release with the lowest [`Level`], for messages.
pub(crate) const OLDEST_RELEASE: &str = "0.1.6";
