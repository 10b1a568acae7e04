//! What the members of each release understand.
//!
//! No message names a release. It shows in the fields that each one has added to the hello and the claim.
//!
//! All members must decide alike, so the oldest release among them sets the rules. This is what
//! differs while a member runs one of these:
//!
//! - 0.1.6 or older: A minority never waits for changes that it may have missed.
//!   Members of 0.1.6 *hold* each other's changes: they make the readers wait, and the writer answers
//!   before they show the change. Later writers decline that (`DirectNote::Release`).
//! - 0.1.5 or older: No session falls back on legacy members. So next to one, changes wait for a
//!   silent member that the majority needs.
//!   A tree that has grown from an empty database without a majority is always doubtful.
//!   The forced changes of a tree from before the switch count against a majority's work.
//! - 0.1.4 or older: Forced changes do not count when versions are compared. A tree loses its term
//!   only if it has started over, and its version is at most 1,000. A node that only votes counts
//!   as absent.
//! - 0.1.3: That member waits up to 20 s for a daemon that has died, and says so in its claim.
//!   Unless another node is writable, the session is then *adjourned*: the members promise and
//!   change nothing, until that member starts the next synchronization (`Election::is_adjourned`).
//! - 0.1.2 or older: Every member sends its complete state, and that member answers every roll
//!   call. No session is adjourned, and no node waits for that member's merge. The winner of an
//!   election does not hand the lead over, but among members of 0.1.2 and later, a continuation
//!   leads within one term. A tree counts as having a term that it has missed only if it has forced
//!   changes. A rename that fails because its source directory has just been filled removes its
//!   empty target, as in the C daemon.
//! - 0.1.1 or older: Nothing is sent in pieces, and the leader always sends the updates. No session
//!   is degraded: changes wait for a silent member that the majority needs. A member whose slow
//!   disk holds up the others for 12 s leaves the group. Release 0.1.1 itself excludes members
//!   outside a synchronization too, and the others follow its note.
//! - 0.1.0: No member is excluded. A member of that release that has not shown a committed change
//!   after 3 s is skipped until it catches up. There are no polls and no receipts, so if several
//!   members return with the same tree, only one keeps its changes. The trees' times decide whether
//!   a tree without a term has left the majority's history (`has_branched_off`).
//! - A legacy daemon: The same as with 0.1.0, and that member confirms nothing. It breaks a tie
//!   between two trees by their time.

use crate::wire::lineage::Claim;

/// The release that a member is known to run at least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Release {
    #[default]
    V0_1_0,
    V0_1_1,
    V0_1_2,
    V0_1_3,
    V0_1_4,
    V0_1_5,
    V0_1_6,
    V0_1_7,
}

/// A part of the protocol that older members lack.
#[derive(Clone, Copy, Debug)]
pub(super) enum Feature {
    /// Read leases, roll calls and exclusions.
    Leases,
    DirectNotes,
    /// Members record which versions are proven.
    Proofs,
    /// Merges leave receipts.
    Receipts,
    DegradedSessions,
    /// Long messages are sent in pieces.
    Pieces,
    /// A majority begins no term if a claim asks for that. Only those of release 0.1.3 do.
    Adjournment,
    /// A rename that fails leaves its target in place.
    AtomicRenames,
    /// A node that has lost its database counts towards no majority.
    Recovery,
    /// Claims list the ring, which shows the nodes that only vote.
    Voters,
    FallbackSessions,
    /// Members record who has worked last, and a minority that may have missed changes waits.
    Records,
}

impl Release {
    pub(super) const CURRENT: Self = Self::V0_1_7;

    pub(super) fn knows(self, feature: Feature) -> bool {
        let since = match feature {
            Feature::Leases | Feature::DirectNotes | Feature::Proofs | Feature::Receipts => {
                Self::V0_1_1
            }
            Feature::DegradedSessions | Feature::Pieces => Self::V0_1_2,
            Feature::Adjournment | Feature::AtomicRenames => Self::V0_1_3,
            Feature::Recovery => Self::V0_1_4,
            Feature::Voters => Self::V0_1_5,
            Feature::FallbackSessions => Self::V0_1_6,
            Feature::Records => Self::V0_1_7,
        };
        self >= since
    }

    pub(super) fn from_claim(claim: &Claim) -> Self {
        match claim {
            Claim { recent: None, .. } => Self::V0_1_0,
            Claim { is_slow: None, .. } => Self::V0_1_1,
            Claim { activity: None, .. } => Self::V0_1_2,
            Claim { running: None, .. } => Self::V0_1_3,
            Claim { ring: None, .. } => Self::V0_1_4,
            Claim {
                knows_fallback: false,
                ..
            } => Self::V0_1_5,
            Claim {
                knowledge: None, ..
            } => Self::V0_1_6,
            _ => Self::V0_1_7,
        }
    }

    /// Release 0.1.0 sends no hello, and those after 0.1.2 send the same as that one.
    pub(super) fn from_hello(is_current: bool) -> Self {
        if is_current {
            Self::V0_1_2
        } else {
            Self::V0_1_1
        }
    }
}
