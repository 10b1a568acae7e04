//! The address that this node announces to the others.
//!
//! A member can start before its network does, or with a `corosync.conf` that still has its former address. It
//! starts anyway, and chooses again until it has one of its link addresses.

use std::{net::IpAddr, os::fd::AsFd as _, sync::Arc, thread};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use corosync_os::net::AddressWatch;
use nix::poll::{PollFd, PollFlags, poll};
use pmxcfs_client::address::{self, NoAddress, Source};
use pmxcfs_core::{dcdb::Backend, layout::CONF, wire::MemberId};

use crate::cluster::StatusService;

/// How often `corosync.conf` is read again, in milliseconds. A new address of the host is noticed at once.
const INTERVAL: u16 = 2000;

/// The choice at the start of the daemon.
pub(super) struct OwnAddress {
    name: String,
    chosen: Option<IpAddr>,
    is_final: bool,
}

impl OwnAddress {
    /// `conf`: the cluster configuration, if this node is in a cluster.
    pub(super) fn choose(name: &str, conf: Option<&[u8]>) -> Result<Self, NoAddress> {
        let found = match address::address(name, conf) {
            Ok(found) => Some(found),
            // Neither the first start of a node nor recovery needs a network.
            Err(error) if conf.is_none() || error.may_pass() => {
                tracing::warn!("{error}");
                None
            }
            Err(error) => return Err(error),
        };
        found.inspect(|found| log(name, *found));
        let is_final = conf.is_none() || found.is_some_and(is_final);
        if !is_final {
            tracing::warn!("this host does not have the address of any of its links yet");
        }
        Ok(Self {
            name: name.to_owned(),
            chosen: found.map(|(address, _)| address),
            is_final,
        })
    }

    /// The status of a daemon that started at this time, which announces the address.
    pub(super) fn status(&self, start: u32) -> StatusService {
        let own = MemberId {
            node: 0,
            pid: std::process::id(),
        };
        let address = self.chosen.map(|address| address.to_string());
        StatusService::new(start, own, &self.name, address.as_deref())
    }

    /// Starts a thread that announces a better address, unless the choice is final.
    pub(super) fn follow(
        self,
        status: Arc<StatusService>,
        backend: &Arc<dyn Backend>,
    ) -> Result<()> {
        if self.is_final {
            return Ok(());
        }
        let (changes, backend) = (AddressWatch::new().ok(), Arc::downgrade(backend));
        let conf = move || {
            let tree = backend.upgrade()?.snapshot();
            tree.file(CONF.as_bytes())
        };
        let follow = move || {
            while let Some(conf) = conf() {
                let found = address::address(&self.name, Some(&conf));
                if let Some(found) = found.ok().filter(|found| is_final(*found)) {
                    return self.announce(found, &status);
                }
                await_change(changes.as_ref());
            }
        };
        let thread = thread::Builder::new().name("own-address".to_owned());
        let started = thread.spawn(follow).map(drop);
        started.context("cannot start the thread that waits for the node's address")
    }

    fn announce(&self, found: (IpAddr, Source), status: &StatusService) {
        let (address, _) = found;
        if self.chosen == Some(address) {
            return tracing::info!("this host has its address {address}");
        }
        match status.set(b"nodeip", Bytes::from(format!("{address}\0"))) {
            Ok(()) => log(&self.name, found),
            Err(error) => tracing::error!("cannot announce the address {address}: {error}"),
        }
    }
}

fn is_final((address, source): (IpAddr, Source)) -> bool {
    source != Source::Configuration || address::host_addresses().contains(&address)
}

/// Returns when the host's addresses may have changed, or after [`INTERVAL`].
fn await_change(changes: Option<&AddressWatch>) {
    let watched = changes.map(|it| PollFd::new(it.as_fd(), PollFlags::POLLIN));
    // The result does not matter: the next look decides.
    poll(&mut Vec::from_iter(watched), INTERVAL).ok();
    if let Some(changes) = changes {
        changes.has_changed();
    }
}

fn log(name: &str, (address, source): (IpAddr, Source)) {
    match source {
        Source::Name => {}
        Source::Only => {
            tracing::info!(
                "'{name}' does not resolve to a network address; using this host's only \
                            address"
            );
        }
        Source::Configuration => tracing::info!(
            "'{name}' does not resolve to a network address; using the address of its first link"
        ),
    }
    tracing::info!("resolved node name '{name}' to '{address}' for default node IP");
}
