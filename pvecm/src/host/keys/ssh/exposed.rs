//! Root keys that members share with a removed node, as clones of one template do.
//!
//! Such a key cannot be revoked while a member logs in with it, so each of those members needs a new one.

use super::edits::extended;
use super::keys::{fingerprints, named};
use super::nodes::{members, recorded};
use super::removed::root_keys as keys;
use super::{authorized, lock_keys, root};
use crate::error::CommandResult;
use crate::host::changes::{Changes, Mode};
use crate::host::lock::{LockGuard, SHARED_FILES};
use crate::host::{Host, pve};

/// The members whose root key a removed node has too.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn exposed_members(host: &Host) -> CommandResult<Vec<String>> {
    let (exposed, mut found) = (keys(host)?, Vec::new());
    for node in members(host) {
        if !fingerprints(&recorded(host, &node)?).is_disjoint(&exposed) {
            found.push(node);
        }
    }
    found.sort();
    Ok(found)
}

/// Whether a removed node has this node's root key too, or the one that the cluster still lists for this node.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn root_key_is_exposed(host: &Host) -> CommandResult<bool> {
    let both = extended(&root::public(host)?, &recorded(host, host.name.as_str())?);
    Ok(!fingerprints(&both).is_disjoint(&keys(host)?))
}

/// Replaces this node's root key if it is exposed, and returns what the admin has to know. The old key is revoked
/// once no member uses it. After a kill at any point, the next call does the rest.
///
/// # Errors
/// If there is no quorum, a lock is not free in time, or a file cannot be read or written.
pub(crate) fn renew_root_key(host: &Host) -> CommandResult<Vec<String>> {
    pve::need_quorum(&host.paths)?;
    if !root_key_is_exposed(host)? {
        return Ok(Vec::new());
    }
    let _own = lock_keys(&host.paths)?;
    let changes = &mut Changes::new(host, Mode::Apply, true);
    root::key(changes, true)?;
    if !fingerprints(&root::public(host)?).is_disjoint(&keys(host)?) {
        root::replace(host)?;
    }
    let _lock = LockGuard::take(&host.paths.locks(), SHARED_FILES)?;
    authorized::merge(changes)?;
    let public = root::public(host)?;
    let new = named(&public, &fingerprints(&public)).unwrap_or_default();
    Ok(vec![
        format!("root on {} has a new SSH key: {new}", host.name),
        format!(
            "on hosts outside the cluster, replace the old key with /root/.ssh/id_rsa.pub; until then, log in to \
             them with /root/.ssh/{}",
            root::REPLACED
        ),
    ])
}
