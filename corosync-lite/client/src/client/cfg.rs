//! Service `cfg`: links to other nodes, reload, removal of a node.

use std::net::IpAddr;
use std::time::Duration;

use super::{Cause, Connection, Error, because};
use crate::service::Status;
use crate::service::cfg::{NAME, NodeStatus, Request, Response};

/// A connection to the service.
#[derive(Debug)]
pub struct Cfg(Connection);

impl Cfg {
    /// Connects; `timeout` limits the wait for each response.
    ///
    /// # Errors
    /// If the daemon is not running or not ready.
    pub fn connect(timeout: Duration) -> Result<Self, Error> {
        Connection::open(NAME, timeout).map(Self)
    }

    /// Id of this node.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn local_node(&mut self) -> Result<u32, Error> {
        match self.ask(&Request::LocalNode)? {
            Response::LocalNode(id) => Ok(id),
            _ => Err(self.0.unexpected()),
        }
    }

    /// Links to a node.
    ///
    /// # Errors
    /// See [`Error`]; also if there is no such node.
    pub fn node_status(&mut self, nodeid: u32) -> Result<NodeStatus, Error> {
        match self.ask(&Request::NodeStatus { nodeid, version: 1 })? {
            Response::NodeStatus(status) => (*status).map_err(refused),
            _ => Err(self.0.unexpected()),
        }
    }

    /// Addresses of a node, that of its first link first; 0 is this node.
    ///
    /// # Errors
    /// See [`Error`]; also if there is no such node.
    pub fn node_addresses(&mut self, nodeid: u32) -> Result<Vec<IpAddr>, Error> {
        match self.ask(&Request::NodeAddresses { nodeid })? {
            Response::NodeAddresses(addresses) => addresses.map_err(refused),
            _ => Err(self.0.unexpected()),
        }
    }

    /// Removes a node from the ring: its daemon exits.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn kill_node(&mut self, nodeid: u32, reason: &str) -> Result<(), Error> {
        let reason = reason.to_owned();
        match self.ask(&Request::KillNode { nodeid, reason })? {
            Response::KillNode(status) => self.0.done(status),
            _ => Err(self.0.unexpected()),
        }
    }

    /// Makes the daemons of all nodes reload `corosync.conf`. Returns when the local one is done.
    ///
    /// # Errors
    /// See [`Error`]; also if the daemon refuses the file.
    pub fn reload(&mut self) -> Result<(), Error> {
        match self.ask(&Request::Reload)? {
            Response::Reload(status) => self.0.done(status),
            _ => Err(self.0.unexpected()),
        }
    }

    fn ask(&mut self, request: &Request) -> Result<Response, Error> {
        self.0.call(&request.encode(), Response::decode)
    }
}

fn refused(status: Status) -> Error {
    because(NAME)(Cause::Refused(status))
}
