//! The kinds of sessions.

use crate::numbers::Term;

/// What the members of a session can vouch for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dcdb) enum Kind {
    /// Members that confirm changes are a majority; with the term of the session.
    Majority(Term),
    /// The members are a majority only if legacy members are counted. Legacy members confirm nothing, so they are
    /// assumed to have a change once a note sent after it has been delivered.
    Mixed,
    /// The members are a majority, but too few of them keep up; with the term of their session before this one.
    Degraded(Term),
    /// What a session with legacy members becomes instead of being degraded, since those cannot merge offline changes.
    /// Their copies count as in [`Self::Mixed`], and are enough even if they make no majority. With the term of the session
    /// before this one, if that had one.
    Fallback(Option<Term>),
    /// The members are no majority, or only with nodes that have lost their databases.
    Minority,
}

impl Kind {
    /// The term that this session begins.
    pub(in crate::dcdb) fn own_term(self) -> Option<Term> {
        match self {
            Self::Majority(term) => Some(term),
            Self::Mixed | Self::Degraded(_) | Self::Fallback(_) | Self::Minority => None,
        }
    }

    /// Whether no majority confirms changes. Those that the members accept anyway are offline changes.
    pub(in crate::dcdb) fn is_offline(self) -> bool {
        matches!(self, Self::Degraded(_) | Self::Minority)
    }

    /// Whether the copies of legacy members count. Such a session has no term.
    pub(in crate::dcdb) fn relies_on_legacy(self) -> bool {
        matches!(self, Self::Mixed | Self::Fallback(_))
    }
}
