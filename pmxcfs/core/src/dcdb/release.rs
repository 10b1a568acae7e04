//! What the members of each release understand.
//!
//! No message names a release. It shows in the fields that each one has added to the hello and the claim.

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
}

impl Release {
    pub(super) const CURRENT: Self = Self::V0_1_5;

    pub(super) fn knows(self, feature: Feature) -> bool {
        let since = match feature {
            Feature::Leases | Feature::DirectNotes | Feature::Proofs | Feature::Receipts => {
                Self::V0_1_1
            }
            Feature::DegradedSessions | Feature::Pieces => Self::V0_1_2,
            Feature::Adjournment | Feature::AtomicRenames => Self::V0_1_3,
            Feature::Recovery => Self::V0_1_4,
            Feature::Voters => Self::V0_1_5,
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
            _ => Self::V0_1_5,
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
