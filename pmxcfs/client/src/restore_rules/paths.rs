//! The files in which `pvecm` keeps root's SSH keys, and what it has revoked or retired.

/// Root's SSH keys.
pub const AUTHORIZED: &str = "priv/authorized_keys";
/// The fingerprints of all keys that [`AUTHORIZED`] has had, as a [ledger](super::ledger).
pub const EVER_AUTHORIZED: &str = "priv/authorized_keys.ledger";
/// A random number that distinguishes the cluster from others of the same name. It has its own file, since 0.1.3
/// would drop it from the ledger.
pub const IDENTITY: &str = "priv/authorized_keys.cluster";
/// The keys that purged nodes share with members.
pub const EXPOSED: &str = "priv/authorized_keys.exposed";
/// The keys of the nodes that were removed and not purged. Their directories may be deleted by hand.
pub const UNPURGED: &str = "priv/authorized_keys.removed";
/// The paths whose earlier content is retired, as a [ledger](super::ledger).
pub const RETIRED: &str = "priv/retired-keys";
/// Exists while `rotate-keys` is unfinished.
pub const ROTATION: &str = "priv/rotate-keys.unfinished";
/// The directory of join tokens. In [`RETIRED`], it stands for all of them, and `DIRECTORY/ID` for one.
pub const TOKENS: &str = "priv/join-tokens";
/// In [`RETIRED`], this stands for the key of each node that has no line of its own.
pub const NODE_KEYS: &str = "nodes/*/pve-ssl.key";
/// In [`RETIRED`], this stands for the certificate of each node that has no line of its own.
pub const NODE_CERTIFICATES: &str = "nodes/*/pve-ssl.pem";
