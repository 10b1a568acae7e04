//! The files that are the cluster's or a node's own state, and what each way of restoring does with them.
//!
//! All other files are the admin's data, and are [`Written`]. The table has two exceptions, for an admin who asks:
//! a file that is named is written, though access rules still open nothing and `corosync.conf` is still checked; and
//! `--with-retired-keys` writes retired keys and tokens.
//!
//! The web page changes none of these files, except `corosync.conf`.
//!
//! `pvecm undo` is not in the table: it takes back only the changes of one interrupted command.

use pmxcfs_core::{
    access_rules::{LAST_RULES, RULES},
    memdb::components,
};

use self::Treatment::{
    Joined, Kept, Key, Needed, NodeRecord, OnRequest, RootKeys, Skipped, Stricter, Token, Written,
};
use super::paths::{
    AUTHORIZED, EVER_AUTHORIZED, EXPOSED, IDENTITY, NODE_CERTIFICATES, NODE_KEYS, RETIRED,
    ROTATION, UNPURGED,
};

/// How old content comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// `replace`, `history restore` and `conflicts`: changes in a tree that is in service.
    Undo,
    /// `import` into a database that has files.
    Import,
    /// The edits of a node that was away. The merge has its own rules for locks, status files and `corosync.conf`.
    Merge,
    /// `restore`, `restore-host`, and `import` into an empty database. These are for a lost tree, and write everything.
    Whole,
}

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// It is written or deleted, unless [`RETIRED`] names it.
    Written,
    /// It is neither written nor deleted.
    Skipped,
    /// It comes back if it is missing, and goes only with its directory.
    Needed,
    /// It comes back if it is missing or empty, and is never replaced or deleted.
    Kept,
    /// That of a member is [`Kept`], but does not come back if the node has changed its kind since. That of another
    /// node is written, unless it has revoked SSH keys.
    NodeRecord,
    /// It gets the lines of both versions.
    Joined,
    /// It is written unless it was retired since, and the command names it. That of a member is not deleted.
    Key,
    /// A token is written unless it was used or revoked since. The note of its use stays.
    Token,
    /// It is written without the SSH keys that were revoked since.
    RootKeys,
    /// Each directory gets the stricter of its two rules.
    Stricter,
    /// It is written with the next `config_version`: if the admin asks for it, or if it was deleted.
    OnRequest,
}

/// Paths, in which `*` is any name and `**` a directory with all that is in it, and their treatment in an undo, an
/// import and a merge. The first row that has a path applies.
#[rustfmt::skip]
const TABLE: &[(&[&str], [Treatment; 3])] = &[
    // The members.
    (&["corosync.conf"],                                     [OnRequest,  Written,    Written]),
    // What runs now: locks, HA, merges, requests to forget, jobs, rollouts, and a rotation of the keys.
    (&["priv/lock", "nodes/*/lrm_status"],                   [Needed,     Needed,     Written]),
    (&["priv/lock/**"],                                      [Skipped,    Skipped,    Written]),
    (&["ha/manager_status", "ha/crm_commands"],              [Skipped,    Skipped,    Written]),
    (&["priv/.merged", "priv/conflicts/**"],                 [Skipped,    Skipped,    Written]),
    (&["priv/forget/**"],                                    [Skipped,    Skipped,    Written]),
    (&["priv/pmxcfs-runs/**", "priv/pmxcfs-rollouts/**"],    [Skipped,    Skipped,    Written]),
    (&[ROTATION],                                            [Skipped,    Skipped,    Written]),
    // What a node says about itself: its kind, and its SSH keys.
    (&["nodes/*/plain", "nodes/*/ssh_known_hosts"],          [NodeRecord, NodeRecord, Written]),
    (&["nodes/*/ssh_root_keys.former"],                      [NodeRecord, NodeRecord, Written]),
    (&["nodes/*/ssh_root_keys"],                             [NodeRecord, NodeRecord, RootKeys]),
    // The identity of the cluster, the last serial number of its CA, and the host keys of an old cluster.
    (&[IDENTITY, "priv/pve-root-ca.srl", "priv/known_hosts"], [Kept,      Kept,       Written]),
    // Keys and certificates.
    (&["pve-root-ca.pem", "priv/pve-root-ca.key"],           [Key,        Key,        Written]),
    (&["priv/pve-root-ca-next.key", "pve-www.key"],          [Key,        Key,        Written]),
    (&["priv/authkey.key", "authkey.pub", "authkey.pub.old"], [Key,       Key,        Written]),
    (&[NODE_KEYS, NODE_CERTIFICATES],                        [Key,        Key,        Written]),
    (&["priv/join-tokens/*"],                                [Token,      Token,      Token]),
    (&[AUTHORIZED],                                          [RootKeys,   RootKeys,   RootKeys]),
    // What was closed. A node that was away has meant its edits of the records of SSH keys.
    (&[RETIRED],                                             [Joined,     Joined,     Joined]),
    (&[EVER_AUTHORIZED, EXPOSED, UNPURGED],                  [Joined,     Joined,     Written]),
    (&[RULES, LAST_RULES],                                   [Stricter,   Stricter,   Stricter]),
];

/// Whether a path is the cluster's or a node's own state, rather than the admin's data.
#[must_use]
pub fn is_own_state(path: &[u8]) -> bool {
    row(path).is_some()
}

fn row(path: &[u8]) -> Option<[Treatment; 3]> {
    let mut rows = TABLE.iter();
    let row = rows.find(|(patterns, _)| patterns.iter().any(|pattern| matches(pattern, path)));
    row.map(|(_, treatments)| *treatments)
}

/// What a way of restoring does with a path that the admin has not named.
pub fn treatment(path: &[u8], way: Way) -> Treatment {
    let [undo, import, merge] = row(path).unwrap_or([Written; 3]);
    match way {
        Way::Undo => undo,
        Way::Import => import,
        Way::Merge => merge,
        Way::Whole => Written,
    }
}

fn matches(pattern: &str, path: &[u8]) -> bool {
    let mut names = components(path);
    for wanted in pattern.split('/') {
        if wanted == "**" {
            return true;
        }
        if !names
            .next()
            .is_some_and(|name| wanted == "*" || name == wanted.as_bytes())
        {
            return false;
        }
    }
    names.next().is_none()
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::check_paths;

    use super::*;
    use pmxcfs_core::merge::record;

    #[test]
    fn patterns_match_whole_names() {
        for (path, wanted) in [
            (&b"priv/lock"[..], Needed),
            (b"priv/lock/a", Skipped),
            (b"priv/locks", Written),
            (record::DIR.as_bytes(), Skipped),
            (b"priv/forget", Skipped),
            (b"priv/pmxcfs-rollouts/nginx/n1", Skipped),
            (b"nodes/n1/plain", NodeRecord),
            (b"nodes/n1/sub/plain", Written),
            (b"nodes/n1", Written),
            (b"priv", Written),
        ] {
            assert_eq!(
                treatment(path, Way::Undo),
                wanted,
                "{}",
                path.escape_ascii()
            );
        }
    }

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("restore", |path| {
            let ways = [Way::Undo, Way::Import, Way::Merge, Way::Whole];
            let treatments = ways.map(|way| treatment(path.as_bytes(), way));
            match is_own_state(path.as_bytes()) {
                true => format!("{treatments:?}"),
                false if treatments == [Written; 4] => String::new(),
                false => panic!("{path} is the admin's data, and gets {treatments:?}"),
            }
        });
    }
}
