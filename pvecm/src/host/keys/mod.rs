//! The keys and certificates of the node and its cluster.
//!
//! | module | owns |
//! |---|---|
//! | [`cert`], [`ssh`], [`token`] | certificates, SSH keys, join tokens |
//! | `login_link` | the secrets of links to the web page |
//! | `retired` | the record of keys that must not come back |
//! | `rotation` | the note that the keys are being replaced |
//! | `updatecerts` | creating and repairing the files that a node needs in a cluster |

pub mod cert;
pub(crate) mod login_link;
pub(crate) mod retired;
pub(crate) mod rotated;
pub(crate) mod rotation;
pub mod ssh;
pub mod token;
pub(crate) mod updatecerts;
