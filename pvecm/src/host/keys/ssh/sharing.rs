//! Ends and resumes the sharing of root's keys on this host. Neither revokes a key on another node.

use super::copy::{KeyFiles, record_path, returned_path};
use super::keys::{fingerprints, lost, named};
use super::ledger::Memory;
use super::nodes::{ever_recorded, recorded};
use super::purge::without_other_nodes;
use super::{FORMER_KEYS, PINS, ROOT_KEYS, edits, root};
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::changes::Changes;
use crate::host::files::{self, PUBLIC, SECRET};

/// Whether root's file has followed the cluster's, and [`stop`] has not ended that.
pub(crate) fn was_shared(host: &Host) -> bool {
    record_path(&host.paths).exists()
}

/// What root's file has, and what is left of it without the keys of the nodes' roots.
fn root_file(host: &Host) -> CommandResult<(Vec<u8>, Vec<u8>)> {
    let now = files::read(&host.paths.ssh("authorized_keys"))?.unwrap_or_default();
    let own = fingerprints(&ever_recorded(host, host.name.as_str())?);
    let rest = without_other_nodes(host, now.clone())?;
    let rest = edits::without(&rest, |it| own.contains(&it.key.fingerprint()));
    Ok((now, rest))
}

/// What [`stop`] does to root's keys, one line each.
pub(crate) fn preview_stop(host: &Host) -> CommandResult<Vec<String>> {
    let (now, rest) = root_file(host)?;
    let gone = lost(&now, &rest)
        .map(|keys| format!("these SSH keys lose access as root on this host: {keys}"));
    let staying = named(&rest, &fingerprints(&rest)).map(|keys| {
        format!(
            "warning: these SSH keys still log in as root on this host, whatever the cluster revokes: \
             {keys}; delete those that should not from /root/.ssh/authorized_keys"
        )
    });
    Ok([gone, staying].into_iter().flatten().collect())
}

/// Takes the nodes' keys out of root's file. The host must be plain already, or that would revoke them.
pub(crate) fn stop(changes: &mut Changes<'_>) -> CommandResult {
    let host = changes.host();
    let _lock = super::lock_keys(&host.paths)?;
    let (now, rest) = root_file(host)?;
    if rest != now {
        changes.file(&host.paths.ssh("authorized_keys"), &rest, SECRET)?;
    }
    root::remove_config(changes)?;
    changes.absent(&returned_path(&host.paths))?;
    // Last, so that the next call does the rest after a kill.
    changes.absent(&record_path(&host.paths))
}

/// Tells the cluster that this node neither logs in to others nor lets them in. Its key stays valid on the other
/// nodes, and on record for its removal.
pub(crate) fn withdraw(changes: &mut Changes<'_>) -> CommandResult {
    let host = changes.host();
    let name = host.name.as_str();
    if !recorded(host, name)?.is_empty() {
        let keys = ever_recorded(host, name)?;
        changes.file(&host.paths.node(name, FORMER_KEYS), &keys, PUBLIC)?;
    }
    changes.absent(&host.paths.node(name, ROOT_KEYS))?;
    changes.absent(&host.paths.node(name, PINS))
}

/// Lets the next merge treat root's file like that of a joining node: what it lacks is not revoked, and what the cluster
/// has revoked stays out. The host must still be plain.
pub(crate) fn resume(changes: &mut Changes<'_>) -> CommandResult {
    let paths = &changes.host().paths;
    let _lock = super::lock_keys(paths)?;
    let mut memory = Memory::read(paths)?;
    memory.is_joining = true;
    memory.write(changes)?;
    changes.file(&record_path(paths), b"", SECRET)
}

/// Whether the merge after [`resume`] is still to come.
pub(crate) fn is_resuming(host: &Host) -> CommandResult<bool> {
    Ok(Memory::read(&host.paths)?.is_joining)
}

/// What that merge would do to root's keys, one line each.
pub(crate) fn preview_resume(host: &Host) -> CommandResult<Vec<String>> {
    let mut found = KeyFiles::read(host)?;
    found.memory.is_joining = true;
    super::authorized::notices(host, &found)
}
