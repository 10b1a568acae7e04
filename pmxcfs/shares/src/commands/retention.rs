//! Which revisions the tree keeps: those that fit into one limit for all shares, until an admin has them forgotten.
//!
//! Invariant: the revision of a pointer stays, and so does the one to which an open deploy would return.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    io::Write,
    path::Path,
};

use anyhow::{Result, ensure};
use corosync_os::text::{ShellCommand, counted};
use pmxcfs_client::{address::node_name, mount::confirm, typed_paths::tree_path};

use crate::{
    cluster::{Cluster, Mounted, take_lock},
    files::SIZE_MAX,
    records::last_deploy::LastDeploy,
    source::{
        Source,
        revision::{
            packed::Packed,
            store::{Store, Stored, shares_with_revisions},
        },
    },
};

/// This leaves one share of any size room for its previous revision.
const LIMIT: u64 = 2 * SIZE_MAX as u64;
/// A revision that adds less counts as this much, which limits their number.
const WEIGHT_MIN: u64 = 64 << 10;

fn in_use(cluster: &dyn Cluster, name: &str) -> Result<BTreeSet<String>> {
    let open = LastDeploy::read(cluster, name)?.filter(|last| !last.is_ended);
    let of_open = open
        .into_iter()
        .flat_map(|open| open.before.into_iter().chain([open.pointer]));
    let pointers = of_open.chain(Source::find(cluster, name)?.pointer().cloned());
    Ok(pointers.map(|pointer| pointer.revision).collect())
}

/// What a revision adds to the files that are `kept`.
fn weight(stored: &Stored, kept: &BTreeMap<Vec<u8>, u64>) -> u64 {
    let added = stored.files.iter().filter(|it| !kept.contains_key(it.0));
    added.map(|(_, size)| size).sum::<u64>().max(WEIGHT_MIN)
}

/// Removes revisions so that the `next` one of the share `own` fits. The caller has no lock.
pub(super) fn make_room(cluster: &dyn Cluster, own: &str, next: &Packed) -> Result<()> {
    // By path, so that a chunk counts once, however many revisions have it.
    let (mut kept, mut spare) = (BTreeMap::from_iter(next.files()), Vec::new());
    for name in shares_with_revisions(cluster)? {
        let (needed, mut revisions) = (
            in_use(cluster, &name)?,
            Store::new(cluster, &name).revisions()?,
        );
        revisions.retain(|stored| name != own || stored.hash != next.hash);
        let (used, unused): (Vec<_>, Vec<_>) = revisions
            .into_iter()
            .partition(|it| needed.contains(&it.hash));
        kept.extend(used.into_iter().flat_map(|stored| stored.files));
        let aged = unused.into_iter().enumerate();
        spare.extend(aged.map(|(age, stored)| (age, name.clone(), stored)));
    }
    // Each share keeps its last revision before any keeps two, so that a busy one takes no other's undo away.
    spare.sort_by_cached_key(|(age, _, stored)| (*age, weight(stored, &kept)));
    let mut total = kept.values().sum::<u64>();
    let mut obsolete = BTreeMap::<_, BTreeSet<_>>::new();
    for (_, name, stored) in spare {
        let weight = weight(&stored, &kept);
        if total + weight <= LIMIT {
            total += weight;
            kept.extend(stored.files);
        } else {
            obsolete.entry(name).or_default().insert(stored.hash);
        }
    }
    for (name, hashes) in obsolete {
        // This deploy does not wait for the rollout of another share.
        if name == own || !cluster.is_locked(&name) {
            let _locks = take_lock(cluster, &name)?;
            let needed = in_use(cluster, &name)?;
            Store::new(cluster, &name)
                .remove_if(|hash| hashes.contains(hash) && !needed.contains(hash))?;
        }
    }
    Ok(())
}

/// For `pmxcfs history forget PATH`: deletes the earlier revisions of the deploys at that path. It asks unless
/// `is_confirmed`, and returns whether the admin has confirmed the whole command by now.
///
/// # Errors
/// If the admin declines, a deploy is open, or the tree cannot be changed.
pub fn forget_revisions(
    mountpoint: &Path,
    typed: &OsStr,
    is_dry: bool,
    is_confirmed: bool,
    out: &mut dyn Write,
) -> Result<bool> {
    let cluster = &Mounted::new(mountpoint);
    // The rest of the command reports these mistakes.
    if typed.is_empty() || cluster.check_writable().is_err() {
        return Ok(is_confirmed);
    }
    let mut names = Vec::from_iter(shares_with_revisions(cluster)?);
    let path = tree_path(typed, &node_name()?, |path| {
        names.iter().any(|name| name.as_bytes() == path)
    });
    names.retain(|name| path.is_empty() || name.as_bytes() == path);
    let must_ask = !names.is_empty() && !is_dry && !is_confirmed;
    if must_ask {
        confirm(&format!(
            "This deletes all earlier versions of '{}' on all nodes, and the files of the earlier deploys of {}, \
             permanently. Continue?",
            typed.display(),
            names.join(", ")
        ))?;
    }
    for name in &names {
        let count = counted(forget(cluster, name, is_dry)?, "earlier revision");
        writeln!(
            out,
            "{name}: {count} {}",
            if is_dry {
                "would be deleted"
            } else {
                "deleted"
            }
        )?;
    }
    Ok(is_confirmed || must_ask)
}

/// Returns the number of revisions.
pub(crate) fn forget(cluster: &dyn Cluster, name: &str, is_dry: bool) -> Result<usize> {
    let (_locks, store) = (take_lock(cluster, name)?, Store::new(cluster, name));
    let needed = in_use(cluster, name)?;
    ensure!(
        needed.len() <= 1,
        "cannot forget: a deploy of {name} may still return to earlier files; {} waits for its end",
        ShellCommand::new("pmxcfs shares wait").arg(name)
    );
    let count = store.hashes()?.difference(&needed).count();
    if !is_dry {
        store.remove_if(|hash| !needed.contains(hash))?;
    }
    Ok(count)
}
