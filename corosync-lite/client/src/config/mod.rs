//! Parser, checks and reload planning for `corosync.conf`.
//!
//! | module | owns |
//! |---|---|
//! | `syntax` | the text, lossless and editable |
//! | `keys` | the keys of the configuration map, typed |
//! | `model` | [`Config`]: the settings, with all defaults filled in |
//! | `node_keys` | the keys of a node in the node list |
//! | `read` | conversion of keys to settings |
//! | `check` | checks before a daemon starts |
//! | `votes` | quorum options |
//! | `conflict` | quorum options that exclude each other |
//! | `odd` | lookalike and invisible characters |
//! | `start` | the complete check, for daemons and for changes to a cluster's configuration |
//! | [`hazard`] | settings that stop other programs which read the file |
//! | `warn` | warnings about settings that are valid but probably not intended |
//! | `plan` | what a new configuration changes in a running daemon |
//! | `reload` | the plan and log lines for a new file or for a key written at run time |
//!
//! Accepts both the rings of Corosync 2 and the links of Corosync 3. [`Config::warnings`] lists
//! obsolete and unknown keys.
//!
//! Does no I/O; questions about the machine go through [`Host`].
//!
//! These details differ from Corosync on purpose:
//!
//! - `ip_dscp` also applies to IPv6. An invalid value only warns, because Corosync accepted any before 3.1.10.
//! - Byte 0xA0 next to a key or value is part of the text. Since 3.1.8, Corosync takes it for white space.
//! - Nodes without a `nodeid` count once for `token_coefficient`, as documented. Corosync counts them twice at the start.

mod check;
mod conflict;
mod dscp;
mod error;
pub mod hazard;
mod host;
mod keys;
mod model;
mod node_keys;
mod odd;
mod plan;
mod read;
mod reload;
mod start;
mod syntax;
pub mod votes;
mod warn;

pub(crate) use check::short;
#[cfg(any(test, feature = "testing"))]
pub(crate) use host::short_address;

pub use conflict::Conflict;
pub use error::{ConfigError, Place, Problem};
pub use host::{AnyNode, Host, IpVersion};
pub use keys::{Entry, Keys, Value};
pub use model::{
    Cipher, Config, Crypto, Device, Hash, Link, LinkMode, Node, Quorum, Switches, TieBreaker,
    Timers, Totem, Transport, Unresolved, Warning,
};
pub use plan::{Change, CutOff, Refused, ReloadPlan, check_ids, plan};
pub use reload::{Note, Refusal, Reload};
pub use start::{check, check_change, check_encryption, check_shared};
pub use syntax::{Document, Item, Line, Section};
