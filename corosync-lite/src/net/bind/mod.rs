//! Opens and closes the sockets of the node.
//!
//! A link is bound to one address of this host. The address may appear after the daemon has started
//! (on a slow network) and disappear while it runs. [`AddressWatch`] reports when addresses may
//! have changed; `Sockets::refresh` then closes the sockets whose address is gone, so that
//! sending there fails at once, and opens those whose address has appeared.
//!
//! Invariant: an open socket matches its [`SocketSpec`].

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

pub use corosync_os::net::{AddressWatch, addresses};
use nix::errno::Errno;

use super::sys::Outgoing;
use super::udp::{Failure, Inbox, Socket};
use crate::proto::node::{SendFailure, SocketId, SocketSpec};

/// A change of a socket's state.
#[derive(Debug)]
pub(crate) enum Change {
    /// It is open.
    Bound(SocketId, SocketAddr),
    /// It is closed: the host has lost its address.
    Lost(SocketId, SocketAddr),
    /// It cannot be opened now and will be retried.
    Failed(SocketId, SocketAddr, io::Error),
}

/// The sockets of the node, open or not.
#[derive(Debug, Default)]
pub struct Sockets {
    entries: BTreeMap<SocketId, Entry>,
    /// Number of sockets opened so far.
    opened: u64,
    /// The code point that marks their packets; 0 for none.
    dscp: u8,
}

#[derive(Debug)]
struct Entry {
    spec: SocketSpec,
    socket: Option<Socket>,
    /// Unique number of the socket, see [`Sockets::open`].
    number: u64,
    /// Error of the last attempt, so that it is reported only once.
    error: Option<String>,
}

impl Entry {
    /// The address that the host must have.
    fn own_address(&self) -> IpAddr {
        self.spec
            .multicast
            .map_or(self.spec.bind.ip(), |group| group.interface)
    }
}

impl Sockets {
    /// No sockets yet. Their packets will be marked with this code point, unless it is 0.
    pub(crate) fn marking(dscp: u8) -> Self {
        Self {
            dscp,
            ..Self::default()
        }
    }

    /// Sets the sockets that the node wants. Unchanged sockets stay open; [`Sockets::refresh`] does
    /// the rest.
    pub(crate) fn set(&mut self, wanted: Vec<SocketSpec>) {
        let mut before = std::mem::take(&mut self.entries);
        for spec in wanted {
            let same = before.remove(&spec.id).filter(|entry| entry.spec == spec);
            let entry = same.unwrap_or_else(|| Entry {
                spec: spec.clone(),
                socket: None,
                number: 0,
                error: None,
            });
            self.entries.insert(spec.id, entry);
        }
    }

    /// Opens and closes sockets to match the addresses of the host.
    pub(crate) fn refresh(&mut self, present: &[IpAddr]) -> Vec<Change> {
        let mut changes = Vec::new();
        for (id, entry) in &mut self.entries {
            let own = entry.own_address();
            let is_there = own.is_unspecified() || present.contains(&own);
            let bind = entry.spec.bind;
            if entry.socket.is_some() && !is_there {
                entry.socket = None;
                changes.push(Change::Lost(*id, bind));
            } else if entry.socket.is_none() {
                let marked = |socket: Socket| match self.dscp {
                    0 => Ok(socket),
                    dscp => socket.mark(dscp).map(|()| socket),
                };
                match Socket::open(&entry.spec).and_then(marked) {
                    Ok(socket) => {
                        self.opened += 1;
                        entry.socket = Some(socket);
                        entry.number = self.opened;
                        entry.error = None;
                        changes.push(Change::Bound(*id, bind));
                    }
                    Err(error) => {
                        let text = Some(error.to_string());
                        if entry.error != text {
                            entry.error = text;
                            changes.push(Change::Failed(*id, bind, error));
                        }
                    }
                }
            }
        }
        changes
    }

    /// Whether a socket is waiting for its address.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.entries.values().any(|entry| entry.socket.is_none())
    }

    /// All open sockets, in the order in which to read them. Each has a number that is never
    /// reused, which distinguishes a reopened socket from its predecessor.
    pub(crate) fn open(&self) -> impl Iterator<Item = (SocketId, u64, &Socket)> {
        self.entries
            .iter()
            .filter_map(|(id, entry)| Some((*id, entry.number, entry.socket.as_ref()?)))
    }

    /// A socket, if it is open.
    pub(crate) fn get(&self, id: SocketId) -> Option<&Socket> {
        self.entries.get(&id)?.socket.as_ref()
    }

    /// Sends datagrams; returns how many are finished, as [`Socket::send`] does. Without a socket,
    /// all of them fail.
    pub(crate) fn send(
        &self,
        id: SocketId,
        datagrams: &[Outgoing<'_>],
        each_alone: bool,
        failures: &mut Vec<Failure>,
    ) -> usize {
        if let Some(socket) = self.get(id) {
            return socket.send(datagrams, each_alone, failures);
        }
        let failed = |(index, datagram): (usize, &Outgoing<'_>)| Failure {
            index: Some(index),
            to: datagram.to,
            error: Errno::EADDRNOTAVAIL,
            failure: SendFailure::LinkUnusable,
        };
        failures.extend(datagrams.iter().enumerate().map(failed));
        datagrams.len()
    }

    /// Receives pending datagrams.
    ///
    /// # Errors
    /// If the socket is unusable. It is then closed, and the next [`Sockets::refresh`] reopens it.
    pub(crate) fn receive(
        &mut self,
        id: SocketId,
        inbox: &mut Inbox,
        failures: &mut Vec<Failure>,
    ) -> io::Result<()> {
        inbox.clear();
        let Some(socket) = self.get(id) else {
            return Ok(());
        };
        let result = socket.receive(inbox, failures);
        if result.is_err()
            && let Some(entry) = self.entries.get_mut(&id)
        {
            entry.socket = None;
        }
        result
    }
}

#[cfg(test)]
mod tests;
