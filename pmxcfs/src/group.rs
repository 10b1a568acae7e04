//! Group messaging: the types of the core, and their implementation with Corosync's client
//! libraries, which no other module uses.

pub mod corosync;

pub use pmxcfs_core::group::*;

/// How often to retry sending while Corosync is busy.
pub mod retry {
    pub use pmxcfs_core::group::retry::*;

    /// Waits before the next attempt: a busy daemon does not say when it is free.
    pub fn pause() {
        crate::clock::pause(PAUSE);
    }
}
