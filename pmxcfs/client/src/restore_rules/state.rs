//! The files that are the cluster's or a node's own state, and what each way of restoring does with them.
//!
//! All other files are the admin's data, and are [`Written`]. There are two exceptions, for an admin who asks:
//! a file that is named is written, unless it is [`Fixed`] or [`Growing`], though access rules still open nothing and
//! `corosync.conf` is still checked; and `--with-retired-keys` writes retired keys and tokens.
//!
//! The web page changes none of these files, except `corosync.conf`.
//!
//! `pvecm undo` does not ask here: it takes back only the changes of one interrupted command.

use pmxcfs_core::{
    layout::{Role, role},
    memdb::components,
};

use self::Treatment::{
    Fixed, Growing, Joined, Kept, Key, Needed, NodeRecord, OnRequest, RootKeys, Skipped, Stricter,
    Token, Written,
};

/// How old content comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// `replace`, `history restore` and `conflicts`: changes in a tree that is in service.
    Undo,
    /// `import` into a database that has files.
    Import,
    /// The edits of a node that was away. The merge has its own rules for locks, status files, `corosync.conf`, the
    /// cluster's ID and the used VMIDs.
    Merge,
    /// `restore`, `restore-host`, and `import` into an empty database. These are for a lost tree, and write everything.
    /// An import only leaves an ID that the daemon has made already.
    Whole,
}

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// It is written or deleted, unless the ledger of retired keys names it.
    Written,
    /// It is neither written nor deleted.
    Skipped,
    /// The same, even if it is named.
    Fixed,
    /// It comes back if it is missing, and goes only with its directory.
    Needed,
    /// It comes back if it is missing or empty, and is never replaced or deleted.
    Kept,
    /// That of a member is [`Kept`], but does not come back if the node has changed its kind since. That of another
    /// node is written, unless it has revoked SSH keys.
    NodeRecord,
    /// It gets the lines of both versions.
    Joined,
    /// It gets the VMIDs of both versions, even if it is named.
    Growing,
    /// It is written only if the file has lost it, and it was not replaced or retired since. That of a member is not deleted.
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

/// The treatment of a role in an undo, an import and a merge; `None` for the admin's data.
fn treatments(role: Role) -> Option<[Treatment; 3]> {
    Some(match role {
        Role::Data | Role::Setting | Role::FormerStorages | Role::TokenDirectory => return None,
        Role::Members => [OnRequest, Written, Written],
        Role::ClusterId => [Fixed, Fixed, Written],
        Role::UsedIds => [Growing, Growing, Written],
        // These describe what runs now.
        Role::LockDirectory | Role::LrmStatus => [Needed, Needed, Written],
        Role::Lock | Role::HaStatus | Role::HaCommands | Role::Receipts | Role::Progress => {
            [Skipped, Skipped, Written]
        }
        Role::NodeRecord => [NodeRecord, NodeRecord, Written],
        Role::NodeRootKeys => [NodeRecord, NodeRecord, RootKeys],
        Role::ClusterRecord => [Kept, Kept, Written],
        Role::ClusterKey(_) | Role::NodeKey => [Key, Key, Written],
        Role::Token => [Token, Token, Token],
        Role::RootKeys => [RootKeys, RootKeys, RootKeys],
        Role::RetiredKeys => [Joined, Joined, Joined],
        // A node that was away has meant its edits of these records.
        Role::RootKeyRecord => [Joined, Joined, Written],
        Role::AccessRules | Role::LastAccessRules => [Stricter, Stricter, Stricter],
    })
}

/// Whether a path is the cluster's or a node's own state, rather than the admin's data.
#[must_use]
pub fn is_own_state(path: &[u8]) -> bool {
    row(path).is_some()
}

fn row(path: &[u8]) -> Option<[Treatment; 3]> {
    // An extra slash must not take a file's protection away.
    let path = Vec::from_iter(components(path)).join(&b'/');
    treatments(role(&path))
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

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::check_paths;

    use super::*;

    #[test]
    fn extra_slashes_do_not_matter() {
        for path in ["/authkey.pub", "priv//authkey.key", "nodes/n1/pve-ssl.key/"] {
            assert_eq!(treatment(path.as_bytes(), Way::Undo), Key, "{path}");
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
