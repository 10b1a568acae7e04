//! The level of the protocol, which rises only when members must decide something differently.
//!
//! A release works with the one before it. A release that raises the level must therefore act at the lowest level among
//! the members, since all must decide alike, and the next release drops the older rules. A member with an older level is
//! turned away (`dcdb::commit::too_old`).
//!
//! A member's level shows in its claim. A legacy daemon makes no claims, and has no level.

/// The level of this release. It adds two ways to know that nobody has worked since a record (`dcdb::commit::up_to_date`),
/// and the operation that saves a file (`memdb::Op::Save`). These apply only if no member has level 2.
pub(crate) const LEVEL: u8 = 3;

/// The release with the level before, and so the oldest one that can share a cluster with this one.
pub const OLDEST_RELEASE: &str = "0.1.7";
