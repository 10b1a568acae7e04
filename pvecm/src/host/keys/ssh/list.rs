//! The cluster's file of keys. Every change that `pvecm` makes to it is a [`Decision`].
//!
//! Invariants: a revoked key enters only if this node knew of the revocation when the key was added here, or if a member
//! logs in with it. A key is in the ledger before it is removed. Every key whose access changes is named.

use super::copy::{KeyFiles, SHARED};
use super::edits::{extended, without};
use super::keys::{Entry, Keys, exceeding, fingerprints, gained, lost, named};
use crate::error::{CommandError, CommandResult};
use crate::host::changes::Changes;
use crate::host::files::{self, SECRET};

/// How often a change starts, if admins edit the file at the same time. They take no lock.
const ATTEMPTS: usize = 3;

/// The inputs for a new version of the file.
#[derive(Debug, Default)]
pub(super) struct Offer {
    /// The file with the edits of this node.
    pub(super) edited: Vec<u8>,
    /// A file from outside of the cluster, such as that of a joining node.
    pub(super) foreign: Vec<u8>,
    /// The keys with which the members log in to each other.
    pub(super) of_members: Vec<u8>,
    /// Keys that this node's root does not have any more.
    pub(super) retired: Keys,
}

/// A new version of the file.
#[derive(Debug)]
pub(super) struct Decision {
    list: Vec<u8>,
    notices: Vec<String>,
}

impl Decision {
    pub(super) fn new(found: &KeyFiles, offer: &Offer) -> Self {
        let listed = fingerprints(found.shared.as_deref().unwrap_or_default());
        let edited = without(&offer.edited, |it| {
            let key = it.key.fingerprint();
            !listed.contains(&key) && found.ledger.is_ahead(&found.memory.ledger, &key)
        });
        let refused = refused(found, offer, &edited, &listed);
        let admitted = without(&offer.foreign, |it| refused.contains(&it.key.fingerprint()));
        let is_retired = |it: &Entry<'_>| offer.retired.contains(&it.key.fingerprint());
        let list = without(&extended(&edited, &admitted), is_retired);

        // If a member's key is restricted by options, that is intentional.
        let kept = fingerprints(&list);
        let missing = without(&offer.of_members, |it| kept.contains(&it.key.fingerprint()));
        let mut back = fingerprints(&missing);
        back.retain(|key| {
            !found.memory.is_joining && (listed.contains(key) || found.ledger.has(key))
        });
        let list = extended(&list, &missing);
        let notices = notices(found, offer, &list, &back);
        Self { list, notices }
    }

    pub(super) fn list(&self) -> &[u8] {
        &self.list
    }

    /// What it means for the admin, one line each.
    pub(super) fn notices(&self) -> &[String] {
        &self.notices
    }

    /// Writes the file. Returns false, and leaves it as it is, if it was modified since it was `found`.
    pub(super) fn write(&self, changes: &mut Changes<'_>, found: &KeyFiles) -> CommandResult<bool> {
        let old = found.shared.as_deref();
        let removed = &fingerprints(old.unwrap_or_default()) - &fingerprints(&self.list);
        if !removed.is_empty() {
            found.note(changes, &removed)?;
        }
        let path = changes.host().paths.pve(SHARED);
        let replace = || files::replace_unless_changed(&path, old, &self.list, SECRET);
        changes.swap(&path, old, &self.list, SECRET, replace)
    }
}

/// Repeats a change until it finds the file as it has read it.
pub(super) fn until_written<T>(
    changes: &mut Changes<'_>,
    mut attempt: impl FnMut(&mut Changes<'_>, KeyFiles) -> CommandResult<Option<T>>,
) -> CommandResult<T> {
    let host = changes.host();
    for _ in 0..ATTEMPTS {
        if let Some(done) = attempt(changes, KeyFiles::read(host)?)? {
            return Ok(done);
        }
    }
    Err(CommandError::failed(format!(
        "'{}' is being modified by another process; run the command again",
        host.paths.pve(SHARED).display()
    )))
}

/// The foreign keys whose lines stay out.
fn refused(found: &KeyFiles, offer: &Offer, edited: &[u8], listed: &Keys) -> Keys {
    let (kept, mut refused) = (fingerprints(edited), fingerprints(&offer.foreign));
    let wider = exceeding(&offer.foreign, edited).into_iter();
    let wider: Keys = wider.map(|(it, _)| it.key.fingerprint()).collect();
    let had = found.keys_of_cluster(&fingerprints(&offer.of_members));
    refused.retain(|key| match kept.contains(key) {
        // The cluster's options hold.
        true => found.memory.is_joining || wider.contains(key),
        false => found.ledger.has(key) || listed.contains(key) || had.contains(key),
    });
    refused
}

/// Compares the new `list` with what the cluster had, and with what this node had if that is another file.
fn notices(found: &KeyFiles, offer: &Offer, list: &[u8], back: &Keys) -> Vec<String> {
    let old = found.shared.as_deref().unwrap_or_default();
    let is_joining = found.memory.is_joining;
    let mut lines = vec![
        gained(old, list).map(|keys| match is_joining {
            true => format!(
                "this node brings these SSH keys, which log in as root on all nodes: {keys}"
            ),
            false => format!("these SSH keys get access as root on all nodes: {keys}"),
        }),
        lost(old, list)
            .map(|keys| format!("these SSH keys lose access as root on all nodes: {keys}")),
        named(list, back).map(|keys| {
            format!(
                "warning: the nodes log in to each other with these keys, so they are back: \
                 {keys}; 'pvecm delnode' revokes that of a node"
            )
        }),
    ];
    let foreign = without(&offer.foreign, |it| {
        offer.retired.contains(&it.key.fingerprint())
    });
    lines.push(lost(&foreign, list).map(|keys| {
        format!(
            "warning: these SSH keys of this node are dropped, as the cluster has revoked them: \
             {keys}; to authorize one again, add it to /etc/pve/priv/authorized_keys"
        )
    }));
    if is_joining || !found.is_copy() && !found.is_link {
        let arriving = gained(&offer.foreign, &offer.edited);
        lines.push(arriving.map(|keys| {
            format!("these SSH keys of the cluster get access as root on this node: {keys}")
        }));
    }
    if is_joining {
        let mut again = &(&fingerprints(old) - &fingerprints(&offer.foreign))
            - &fingerprints(&offer.of_members);
        again.retain(|key| found.memory.ledger.has(key));
        lines.push(named(list, &again).map(|keys| {
            format!(
                "warning: the cluster authorizes SSH keys that were revoked on this node: {keys}; \
                 {}",
                super::copy::REVOKE
            )
        }));
    }
    lines.into_iter().flatten().collect()
}
