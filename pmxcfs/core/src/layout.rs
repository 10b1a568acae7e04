//! The cluster's own files: where each is in the tree, and what it is.
//!
//! This module decides nothing about a file. The merge, the restores, `pvecm` and others each have their own `match` on
//! its [`Role`], or on the [`ClusterKey`], without a wildcard. So a new variant does not compile until all of them have
//! decided about it.
//!
//! A new file needs a constant, a row in one of the three tables, and a line in `tests/vectors/paths/paths.txt`.
//! Give it an existing role only if it is to be treated like the other files of that role everywhere.

/// The members of the cluster, and their links.
pub const CONF: &str = "corosync.conf";
/// The ID of the installation, which only a daemon writes.
pub const CLUSTER_ID: &str = "cluster-id";
/// While this file exists, no node waits for the changes that it may have missed.
pub(crate) const PREFER_AVAILABILITY: &str = "priv/prefer-availability";
/// The access rules.
pub const RULES: &str = "priv/pmxcfs-access.conf";
/// What [`RULES`] had before it was last deleted or emptied.
pub const LAST_RULES: &str = "priv/.pmxcfs-access.last";
/// The shared storages that a node has had in common with the cluster that it has left, one in each line.
pub const FORMER_STORAGES: &str = "storage.former-cluster";
/// The VMIDs that guests have had, which Proxmox VE can be told never to give out again.
pub const USED_IDS: &str = "virtual-guest/used-guest-ids";

/// The directory of the cluster-wide locks.
pub const LOCKS: &str = "priv/lock";
/// The lock of HA's manager.
pub(crate) const HA_LOCK: &str = "priv/lock/ha_manager_lock";
/// The lock under which [`USED_IDS`] is changed.
pub const USED_IDS_LOCK: &str = "priv/lock/file-virtual-guest_used-guest-ids";
/// Whoever creates this lock asks all nodes to back up their databases.
pub const BACKUP_REQUEST: &str = "priv/lock/pmxcfs-backup";
/// The state of HA's manager.
pub const HA_STATUS: &str = "ha/manager_status";
/// The requests that wait for HA's manager.
pub const HA_COMMANDS: &str = "ha/crm_commands";

/// The receipts of merges.
pub const RECEIPTS: &str = "priv/.merged";
/// The directory of the offline changes that a merge could not apply.
pub const CONFLICTS: &str = "priv/conflicts";
/// The directory of the requests to erase something from the history, and of the nodes' answers.
pub const FORGET_REQUESTS: &str = "priv/forget";
/// The directory in which periodic jobs note their last runs.
pub const JOB_RUNS: &str = "priv/pmxcfs-runs";
/// The directory in which the nodes note how far the rollouts of shared services have come.
pub const ROLLOUTS: &str = "priv/pmxcfs-rollouts";
/// The directory with the revisions that `pmxcfs deploy` has stored.
pub const REVISIONS: &str = "priv/pmxcfs-revisions";
/// Exists while `pvecm rotate-keys` is unfinished.
pub const ROTATION: &str = "priv/rotate-keys.unfinished";

/// The key that signs login tickets.
pub const TICKET_KEY: &str = "priv/authkey.key";
/// The public key that verifies login tickets.
pub const TICKET_PUBLIC_KEY: &str = "authkey.pub";
/// The public key that verifies the login tickets from before the last change of [`TICKET_KEY`].
pub const OLD_TICKET_PUBLIC_KEY: &str = "authkey.pub.old";
/// The secret behind the CSRF tokens of the web page.
pub const CSRF_KEY: &str = "pve-www.key";
/// The certificates of the cluster's CA.
pub const CA_CERTIFICATE: &str = "pve-root-ca.pem";
/// The key of the cluster's CA.
pub const CA_KEY: &str = "priv/pve-root-ca.key";
/// The key that replaces [`CA_KEY`] at the end of a rollover.
pub const NEXT_CA_KEY: &str = "priv/pve-root-ca-next.key";
/// The last serial number that the cluster's CA has used.
pub const CA_SERIAL: &str = "priv/pve-root-ca.srl";
/// The organization in the name of each CA that a cluster has created for itself.
pub const CA_ORGANIZATION: &str = "PVE Cluster Manager CA";
/// The directory of join tokens. In [`RETIRED`], it stands for all of them, and `DIRECTORY/ID` for one.
pub const TOKENS: &str = "priv/join-tokens";

/// A ledger of the paths whose earlier content is retired.
pub const RETIRED: &str = "priv/retired-keys";
/// In [`RETIRED`], this stands for the key of each node that has no line of its own.
pub const NODE_KEYS: &str = "nodes/*/pve-ssl.key";
/// In [`RETIRED`], this stands for the certificate of each node that has no line of its own.
pub const NODE_CERTIFICATES: &str = "nodes/*/pve-ssl.pem";

/// Root's SSH keys.
pub const AUTHORIZED: &str = "priv/authorized_keys";
/// A ledger with the fingerprints of all keys that [`AUTHORIZED`] has had.
pub const EVER_AUTHORIZED: &str = "priv/authorized_keys.ledger";
/// A random number that distinguishes the cluster from others of the same name.
pub const IDENTITY: &str = "priv/authorized_keys.cluster";
/// The SSH keys that purged nodes share with members.
pub const EXPOSED: &str = "priv/authorized_keys.exposed";
/// The SSH keys of the nodes that were removed and not purged. Their directories may be deleted by hand.
pub const UNPURGED: &str = "priv/authorized_keys.removed";
/// The SSH host keys of all nodes, as older releases of Proxmox VE keep them.
pub const KNOWN_HOSTS: &str = "priv/known_hosts";

/// The names of the files in `nodes/NODE`.
pub mod node {
    /// The state of HA's local resource manager.
    pub const LRM_STATUS: &str = "lrm_status";
    /// Exists if the node is a plain host, so that only root reads its files without a rule.
    pub const PLAIN: &str = "plain";
    /// Words that say whether the node sleeps, or only votes.
    pub const MARKS: &str = "marks";
    /// The node's key for TLS.
    pub const KEY: &str = "pve-ssl.key";
    /// The node's certificate for TLS.
    pub const CERTIFICATE: &str = "pve-ssl.pem";
    /// The node's SSH host keys.
    pub const HOST_KEYS: &str = "ssh_known_hosts";
    /// The SSH keys of the node's root.
    pub const ROOT_KEYS: &str = "ssh_root_keys";
    /// The SSH keys that the node's root had before.
    pub const FORMER_ROOT_KEYS: &str = "ssh_root_keys.former";
}

/// What a file or directory is to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The data of the admin or of Proxmox VE: all that has no other role.
    Data,
    /// A choice of the admin that the cluster's programs read.
    Setting,
    /// `corosync.conf`.
    Members,
    /// The ID of the installation.
    ClusterId,
    /// The list of the VMIDs that guests have had.
    UsedIds,
    /// The access rules.
    AccessRules,
    /// The daemon's copy of the last access rules.
    LastAccessRules,
    /// The note on the storages of a former cluster.
    FormerStorages,
    /// The directory of the locks.
    LockDirectory,
    /// A lock, or anything else in the directory of the locks.
    Lock,
    /// The state of HA's manager.
    HaStatus,
    /// The requests that wait for HA's manager.
    HaCommands,
    /// The state of HA on one node.
    LrmStatus,
    /// The receipts of merges.
    Receipts,
    /// A record of work that is under way, or its directory: conflicts, requests to forget, jobs, rollouts and a
    /// rotation of the keys.
    Progress,
    /// What a node says about itself: its kind, its SSH host keys, and the former SSH keys of its root.
    NodeRecord,
    /// The SSH keys of one node's root.
    NodeRootKeys,
    /// A node's key or certificate for TLS.
    NodeKey,
    /// A key or certificate that all nodes share.
    ClusterKey(ClusterKey),
    /// What the cluster cannot work out again: its identity, its CA's last serial number, old SSH host keys, and the
    /// revisions of deploys.
    ClusterRecord,
    /// The ledger of retired keys.
    RetiredKeys,
    /// The directory of join tokens.
    TokenDirectory,
    /// A join token, or the note of its use.
    Token,
    /// The SSH keys with which root logs in on all nodes.
    RootKeys,
    /// A record of the SSH keys that root has had, or that were those of removed nodes.
    RootKeyRecord,
}

/// A key or certificate that all nodes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterKey {
    /// The key that signs login tickets.
    Ticket,
    /// The public key that verifies login tickets.
    TicketPublic,
    /// The public key that verifies older login tickets.
    OldTicketPublic,
    /// The secret behind CSRF tokens.
    Csrf,
    /// The certificates of the CA.
    CaCertificate,
    /// The key of the CA.
    Ca,
    /// The key that the CA has after a rollover.
    NextCa,
}

/// The paths outside of the nodes' directories.
const OF_CLUSTER: &[(&str, Role)] = &[
    (CONF, Role::Members),
    (CLUSTER_ID, Role::ClusterId),
    (USED_IDS, Role::UsedIds),
    (PREFER_AVAILABILITY, Role::Setting),
    (RULES, Role::AccessRules),
    (LAST_RULES, Role::LastAccessRules),
    (FORMER_STORAGES, Role::FormerStorages),
    (LOCKS, Role::LockDirectory),
    (HA_STATUS, Role::HaStatus),
    (HA_COMMANDS, Role::HaCommands),
    (RECEIPTS, Role::Receipts),
    (ROTATION, Role::Progress),
    (TICKET_KEY, Role::ClusterKey(ClusterKey::Ticket)),
    (
        TICKET_PUBLIC_KEY,
        Role::ClusterKey(ClusterKey::TicketPublic),
    ),
    (
        OLD_TICKET_PUBLIC_KEY,
        Role::ClusterKey(ClusterKey::OldTicketPublic),
    ),
    (CSRF_KEY, Role::ClusterKey(ClusterKey::Csrf)),
    (CA_CERTIFICATE, Role::ClusterKey(ClusterKey::CaCertificate)),
    (CA_KEY, Role::ClusterKey(ClusterKey::Ca)),
    (NEXT_CA_KEY, Role::ClusterKey(ClusterKey::NextCa)),
    (CA_SERIAL, Role::ClusterRecord),
    (TOKENS, Role::TokenDirectory),
    (RETIRED, Role::RetiredKeys),
    (AUTHORIZED, Role::RootKeys),
    (EVER_AUTHORIZED, Role::RootKeyRecord),
    (EXPOSED, Role::RootKeyRecord),
    (UNPURGED, Role::RootKeyRecord),
    (IDENTITY, Role::ClusterRecord),
    (KNOWN_HOSTS, Role::ClusterRecord),
];

/// The names in the directory of each node.
const OF_NODE: &[(&str, Role)] = &[
    (node::LRM_STATUS, Role::LrmStatus),
    (node::PLAIN, Role::NodeRecord),
    (node::MARKS, Role::Setting),
    (node::KEY, Role::NodeKey),
    (node::CERTIFICATE, Role::NodeKey),
    (node::HOST_KEYS, Role::NodeRecord),
    (node::ROOT_KEYS, Role::NodeRootKeys),
    (node::FORMER_ROOT_KEYS, Role::NodeRecord),
];

/// Directories that have a role with all that is in them. A row of [`OF_CLUSTER`] comes first.
const DIRECTORIES: &[(&str, Role)] = &[
    (LOCKS, Role::Lock),
    (CONFLICTS, Role::Progress),
    (FORGET_REQUESTS, Role::Progress),
    (JOB_RUNS, Role::Progress),
    (ROLLOUTS, Role::Progress),
    (REVISIONS, Role::ClusterRecord),
];

/// What is at a path, which must be spelled as the tree does: without a leading, trailing or doubled slash.
///
/// This runs for each stored change, so it allocates nothing.
#[must_use]
pub fn role(path: &[u8]) -> Role {
    let found = match in_node(path) {
        Some(name) => look_up(OF_NODE, name),
        None => look_up(OF_CLUSTER, path).or_else(|| by_directory(path)),
    };
    found.unwrap_or(Role::Data)
}

/// The keys that all nodes share, each with its path.
pub fn cluster_keys() -> impl Iterator<Item = (&'static str, ClusterKey)> {
    OF_CLUSTER.iter().filter_map(|(path, role)| {
        let Role::ClusterKey(key) = role else {
            return None;
        };
        Some((*path, *key))
    })
}

/// The rest of a path after `nodes/NODE/`.
#[must_use]
pub fn in_node(path: &[u8]) -> Option<&[u8]> {
    let rest = path.strip_prefix(b"nodes/")?;
    let slash = rest.iter().position(|byte| *byte == b'/')?;
    Some(&rest[slash + 1..])
}

fn look_up(table: &[(&str, Role)], path: &[u8]) -> Option<Role> {
    let row = table.iter().find(|(known, _)| known.as_bytes() == path);
    row.map(|(_, role)| *role)
}

fn by_directory(path: &[u8]) -> Option<Role> {
    let rest_after = |dir: &str| path.strip_prefix(dir.as_bytes());
    if let Some([b'/', name @ ..]) = rest_after(TOKENS) {
        return (!name.contains(&b'/')).then_some(Role::Token);
    }
    let mut rows = DIRECTORIES.iter();
    let row = rows.find(|(dir, _)| matches!(rest_after(dir), Some([] | [b'/', ..])));
    row.map(|(_, role)| *role)
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::{answers::check_paths, vectors};

    use super::*;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("roles", |path| match role(path.as_bytes()) {
            Role::Data => String::new(),
            role => format!("{role:?}"),
        });
    }

    #[test]
    fn each_row_has_a_path_in_the_recordings() {
        let recorded = vectors::text("paths/paths.txt");
        let of_cluster = OF_CLUSTER.iter().chain(DIRECTORIES);
        let of_cluster = of_cluster.map(|(path, _)| (*path).to_owned());
        let of_node = OF_NODE.iter().map(|(name, _)| format!("nodes/n1/{name}"));
        for path in of_cluster.chain(of_node) {
            assert!(recorded.lines().any(|line| line == path), "{path}");
        }
    }

    #[test]
    fn longer_paths_agree_with_their_parts() {
        for lock in [HA_LOCK, USED_IDS_LOCK, BACKUP_REQUEST] {
            assert_eq!(role(lock.as_bytes()), Role::Lock);
        }
        assert_eq!(NODE_KEYS, format!("nodes/*/{}", node::KEY));
        assert_eq!(NODE_CERTIFICATES, format!("nodes/*/{}", node::CERTIFICATE));
    }
}
