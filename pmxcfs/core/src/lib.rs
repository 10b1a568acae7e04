//! The replication core of `pmxcfs`: state machines and formats, without files, sockets or clocks.
//!
//! [`dcdb`] proposes and commits operations, [`dfsm`] orders them, [`memdb`] applies them, and [`wire`]
//! encodes them. The daemon and the simulator each give them their own network, disk and time.
//!
//! Other programs use these modules through `pmxcfs`, which exports them. What is hidden from the
//! documentation is public for that crate only.

#![allow(
    rustdoc::private_intra_doc_links,
    reason = "the hidden modules are read with their private items"
)]

/// Returns from a `validate` method with the invariant that does not hold.
macro_rules! ensure {
    ($holds:expr, $invariant:literal) => {
        if !$holds {
            return Err($invariant);
        }
    };
}

pub mod access_rules;
pub mod cluster_id;
pub mod confwatch;
pub mod dcdb;
pub mod dfsm;
#[cfg(feature = "testing")]
pub mod fuzzing;
pub mod group;
pub mod guest_identity;
pub mod layout;
pub mod memdb;
pub mod merge;
mod numbers;
pub mod samples;
pub mod status;
#[cfg(test)]
mod test_support;
pub mod tested;
pub mod timing;
pub mod used_ids;
pub mod wire;
