//! Makes the ID of a standalone node. In a cluster, the commit rules decide who makes it.

use pmxcfs_core::{
    cluster_id::ClusterId,
    dcdb::{Backend, ProposeError},
    layout::CLUSTER_ID,
};

/// A new ID.
pub(crate) fn random() -> Result<ClusterId, getrandom::Error> {
    let mut bytes = [0; _];
    getrandom::fill(&mut bytes)?;
    Ok(ClusterId::new(bytes))
}

/// Gives the tree an ID, unless it has one. Files are served without it, too.
pub(crate) fn ensure(database: &dyn Backend) {
    if ClusterId::of(&database.snapshot()).is_some() {
        return;
    }
    let stored = random().map_err(|error| ProposeError::Storage(error.to_string()));
    let stored = stored.and_then(|id| {
        while let Some(op) = id.next_step(&database.snapshot()) {
            database.propose(op)?;
        }
        database.sync()
    });
    match (stored, ClusterId::of(&database.snapshot())) {
        (Ok(()), Some(id)) => tracing::info!("generated cluster ID {id}"),
        (Ok(()), None) => tracing::warn!(
            "cannot generate a cluster ID: '{CLUSTER_ID}' is a directory; remove it, and restart pve-cluster"
        ),
        (Err(error), _) => tracing::error!("cannot store a cluster ID: {error}"),
    }
}
