//! The threads that wait for the disk, so that no other one does.

use std::{
    sync::mpsc::{Receiver, SendError, channel},
    thread,
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::{
    dcdb::{Storage, commit::Job},
    group::GroupError,
};

use super::{
    Shared,
    sockets::{self, SocketState},
};
use crate::{
    confwatch::{self, Outcome, Reload},
    group::corosync::link_addresses,
};

/// Work for the thread that syncs.
pub(super) enum SyncJob {
    Sync,
    Conf {
        content: Bytes,
        reload: bool,
    },
    /// The links of Corosync may have changed.
    OpenSockets,
    /// Corosync has started or reloaded, maybe as another release.
    FindPrograms,
}

/// Body of the thread that stores.
pub(super) fn store(shared: &Shared, mut storage: Box<dyn Storage>, jobs: &Receiver<Box<Job>>) {
    for job in jobs {
        let result = job.run(&mut *storage);
        shared.drive(|core, now| core.committer.handle_stored(now, result));
    }
}

/// Body of the thread that syncs. It passes the other jobs on, so that neither kind waits for the syncs
/// of the other.
pub(super) fn sync(shared: &Shared, sync_jobs: &Receiver<SyncJob>) {
    thread::scope(|scope| {
        let [syncs, others] = ["sync-database", "sync-conf"].map(|name| {
            let (sender, jobs) = channel();
            let body = move || jobs.into_iter().for_each(|job| run(shared, job));
            let thread = thread::Builder::new().name(name.to_owned());
            if let Err(error) = thread.spawn_scoped(scope, body) {
                tracing::warn!("cannot start the thread '{name}': {error}");
            }
            sender
        });
        for job in sync_jobs {
            let worker = if matches!(job, SyncJob::Sync) {
                &syncs
            } else {
                &others
            };
            if let Err(SendError(job)) = worker.send(job) {
                run(shared, job);
            }
        }
    });
}

fn run(shared: &Shared, job: SyncJob) {
    match job {
        SyncJob::Sync => {
            let result = shared.syncer.sync();
            shared.drive(|core, now| core.committer.handle_synced(now, result));
        }
        SyncJob::Conf { content, reload } => {
            if shared.sockets.make_way(&content) {
                let state = &mut shared.lock_core().sockets;
                *state = SocketState::Outdated.min(*state);
            }
            update_host_conf(shared, &content, reload);
        }
        SyncJob::OpenSockets => open_sockets(shared),
        SyncJob::FindPrograms => {
            let found = corosync_client::host::programs();
            *shared.programs.lock().unpoisoned() = found;
        }
    }
}

fn open_sockets(shared: &Shared) {
    let mut core = shared.lock_core();
    if core.sockets != SocketState::Outdated {
        return;
    }
    let nodes = std::mem::take(&mut core.outdated_peers);
    drop(core);
    let (addresses, peers) = match link_addresses(&nodes) {
        Ok(found) => found,
        Err(GroupError::Busy { .. } | GroupError::Unavailable { .. }) => {
            return shared.lock_core().outdated_peers.extend(nodes);
        }
        Err(error) => {
            tracing::debug!("the addresses of this node are unknown: {error}");
            Default::default()
        }
    };
    shared.sockets.set_peers(&nodes, peers);
    let conf = std::fs::read(&shared.options.host_conf).unwrap_or_default();
    let wanted = sockets::endpoints(&addresses, &conf);
    shared.drive(|core, _| {
        if core.sockets == SocketState::Closed {
            return;
        }
        shared.sockets.open(&wanted);
        let endpoints = shared.sockets.endpoints();
        // A daemon that was killed may still hold the ports.
        if (wanted.is_empty() || !endpoints.is_empty()) && core.outdated_peers.is_empty() {
            core.sockets = SocketState::Open;
        }
        core.committer.handle_endpoints(shared.secret, endpoints);
    });
}

pub(super) fn update_host_conf(shared: &Shared, content: &[u8], reload: bool) {
    match confwatch::sync_host_file(content, &shared.options.host_conf) {
        Ok(outcome) => {
            match &outcome {
                Outcome::Empty | Outcome::Unchanged => {}
                Outcome::NoVersion => tracing::error!(
                    "corosync.conf in the cluster has no config_version, this host keeps its own"
                ),
                Outcome::HostNewer { tree, host } => tracing::error!(
                    "this host's corosync.conf is newer (version {host}) than the cluster's \
                     ({tree}) and stays"
                ),
                Outcome::Unusable(error) => tracing::error!(
                    "corosync does not start with the corosync.conf of the cluster, this host keeps \
                     its own: {error}; correct /etc/pve/corosync.conf"
                ),
                Outcome::Written { version, .. } => tracing::info!(
                    "wrote new corosync config '{}' (version = {version})",
                    shared.options.host_conf.display()
                ),
            }
            // Without a previous version, Corosync could not have been running with the file.
            if let Outcome::Written {
                version,
                before: before @ 1..,
            } = outcome
            {
                if version == before {
                    tracing::warn!(
                        "corosync.conf was changed, but still has config_version {version}; raise it, so that \
                         a node that is offline notices the change"
                    );
                }
                // Only the version shows whether Corosync has missed a reload.
                shared.reload_corosync(if reload || version == before {
                    Reload::Always
                } else {
                    Reload::IfMissed(version)
                });
            }
            if matches!(outcome, Outcome::Written { .. }) {
                shared.warn_of_hazards(content);
            }
        }
        Err(error) => tracing::error!("{error}"),
    }
}
