//! The in-memory tree: the authoritative state of a running node.
//!
//! Owns the entries with their (version, writer, mtime) stamps, the guest list, the counters of
//! observed files, and the digests that nodes compare. Does no I/O, reads no clock and starts no
//! thread: [`Tree::apply`] gives the same result for the same operation on every node.
//!
//! Invariant: a [`Tree`] is a persistent data structure. A clone costs a few reference counts and
//! never sees later changes of the original, so readers keep a consistent snapshot while operations
//! are applied to another copy. File contents are shared, never duplicated.

mod apply;
mod entry;
mod guests;
mod index;
mod limits;
mod load;
mod lock;
mod observed;
mod op;
mod path;
mod reserve;
mod tree;

pub use entry::{Content, Digest, Inode, Name, TreeEntry, TreeHasher};
pub use guests::{Guest, GuestKind, GuestPath, Guests, is_valid_node_name};
pub use limits::VMID_MIN;
pub use limits::{MAX_ENTRIES, MAX_FILE_SIZE, MAX_TOTAL_BYTES};
pub use load::{LoadIssue, LoadProblem, RowRef, VIRTUAL_NAMES};
pub(crate) use lock::lock_name;
pub use lock::{LOCK_LIFETIME_SECS, LockTable, is_lock_path};
pub use observed::{OBSERVED_PATHS, ObservedCounters};
pub use op::{Change, LockEffect, Op, OpError, Outcome, Stamp};
pub use path::{components, join, printable, split};
pub use path::{inside, through_links};
pub(crate) use tree::path_in;
pub use tree::{Root, Tree};

#[cfg(test)]
mod tests;
