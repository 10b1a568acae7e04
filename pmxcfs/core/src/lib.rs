//! The replication core of `pmxcfs`: state machines and formats, without files, sockets or clocks.
//!
//! | module | has |
//! |---|---|
//! | [`memdb`] | the tree, and the operations on it |
//! | [`dfsm`] | the state machine of a group, which synchronizes the members and delivers their messages in order |
//! | [`dcdb`] | a node's replica of the tree, its sessions and elections |
//! | [`dcdb::commit`] | the path of a change, from its caller to the answer. A shell drives all of the above through this |
//! | [`merge`] | the merge of offline changes |
//! | [`status`] | the status group: the cluster log, and each node's keys |
//! | [`wire`] | the formats of all messages |
//!
//! The daemon and the simulators are the *shells*: each supplies its own network, disk and time.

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
