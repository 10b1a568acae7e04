//! Names that earlier releases had, for programs written against them. Nothing else uses them.
//!
//! A module `in_x` holds what `x` has lost, and `x` exports it again. The compiler warns only of
//! what is defined here: it ignores `deprecated` on a `use`.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use crate::confwatch::Outcome;
use crate::fs::{Fs, FsError, InvalidationQueue};
use crate::history::History;
use crate::metrics::{Latency, Metrics};

pub(crate) mod in_corosync {
    #[deprecated = "no longer used"]
    pub const THREAD_STACK_BYTES: usize = 4 << 20;
}

pub(crate) mod in_daemon {
    pub mod node {
        pub use crate::address::{
            NoAddress, Source, address, choose, group_id, is_connected, node_name as name,
        };
    }
}

pub(crate) mod in_fs {
    pub use crate::fs::{
        Invalidation as Stale, InvalidationQueue as Notes, PendingWrites as Session,
    };
}

pub(crate) mod in_store {
    pub use crate::source::Source;
    pub use crate::store::SqliteStorage as Keeper;
}

#[doc(hidden)]
impl Fs {
    #[deprecated = "renamed to `invalidations`"]
    pub fn notes(&self) -> &Arc<InvalidationQueue> {
        self.invalidations()
    }

    #[deprecated = "renamed to `commit_submitted`"]
    pub fn settle(&self) {
        self.commit_submitted();
    }
}

#[doc(hidden)]
#[expect(non_upper_case_globals, reason = "they were variants")]
impl FsError {
    #[deprecated = "renamed to `Immutable`"]
    pub const Fixed: Self = Self::Immutable;
    #[deprecated = "renamed to `VirtualFile`"]
    pub const Computed: Self = Self::VirtualFile;
}

#[doc(hidden)]
impl Outcome {
    #[deprecated = "match on `Written`"]
    pub fn wants_reload(&self) -> bool {
        matches!(self, Self::Written { before: 1.., .. })
    }
}

// Only its own thread calls the backend that it refers to.
impl UnwindSafe for History {}
impl RefUnwindSafe for History {}

// Their locks guard plain numbers.
impl UnwindSafe for Metrics {}
impl RefUnwindSafe for Metrics {}
impl UnwindSafe for Latency {}
impl RefUnwindSafe for Latency {}
