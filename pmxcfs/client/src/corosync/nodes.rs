//! The node list and the token timeout, read from the daemon's configuration map (cmap) and watched for changes.

use std::fmt;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use corosync_client::client::Error;
use corosync_client::client::cmap::Map;
use pmxcfs_core::group::{NodeInfo, NodeList};

use super::RESPONSE_TIMEOUT;

/// Nodes after this position are ignored; Corosync supports far fewer.
const NODES_MAX: u32 = 4096;

/// The timeout in effect, which grows with the number of nodes.
const TOKEN: &str = "runtime.config.totem.token";

/// A connection to the map, with trackers on all that is read from it.
pub struct NodeMap(Map);

impl fmt::Debug for NodeMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeMap").finish_non_exhaustive()
    }
}

impl NodeMap {
    /// Opens the map and starts tracking.
    ///
    /// # Errors
    /// If Corosync does not answer.
    pub fn open() -> Result<Self, Error> {
        let mut map = Map::configuration(RESPONSE_TIMEOUT)?;
        map.track("nodelist.node.", true)?;
        for key in ["totem.config_version", "totem.cluster_name", TOKEN] {
            map.track(key, false)?;
        }
        Ok(Self(map))
    }

    /// False if the list has not changed since [`Self::take_changes`].
    #[must_use]
    pub fn may_have_change(&self) -> bool {
        self.0.may_have_change()
    }

    /// Takes all notifications that wait: what changed is found by reading again.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn take_changes(&mut self) -> Result<bool, Error> {
        self.0.take_changes()
    }

    /// Reads the whole list. The daemon changes the map in one step, so it is never half new.
    ///
    /// # Errors
    /// If Corosync is busy, or the connection is lost.
    pub fn read(&mut self) -> Result<NodeList, Error> {
        let mut nodes = Vec::new();
        for position in 0..NODES_MAX {
            let key = |name: &str| format!("nodelist.node.{position}.{name}");
            let id = self.number(&key("nodeid"))?;
            let ring0_addr = self.string(&key("ring0_addr"))?;
            if id.is_none() && ring0_addr.is_none() {
                break;
            }
            let name = self.string(&key("name"))?.or_else(|| ring0_addr.clone());
            let id = id
                .and_then(|id| u32::try_from(id).ok())
                .filter(|id| *id != 0);
            let (Some(id), Some(name)) = (id, name) else {
                continue;
            };
            let votes = self
                .number(&key("quorum_votes"))?
                .and_then(|v| u32::try_from(v).ok());
            nodes.push(NodeInfo {
                id,
                name,
                votes: votes.unwrap_or(1),
                ring0_addr,
            });
        }
        Ok(NodeList {
            cluster_name: self.string("totem.cluster_name")?.unwrap_or_default(),
            config_version: self.number("totem.config_version")?.unwrap_or(0),
            nodes,
        })
    }

    /// The token timeout in effect; zero if the map has none.
    ///
    /// # Errors
    /// If Corosync is busy, or the connection is lost.
    pub fn token_timeout(&mut self) -> Result<Duration, Error> {
        Ok(Duration::from_millis(self.number(TOKEN)?.unwrap_or(0)))
    }

    /// A number, also one that stands there as text.
    fn number(&mut self, key: &str) -> Result<Option<u64>, Error> {
        let raw = self.0.get(key)?;
        Ok(raw.and_then(|raw| {
            let of_text = || raw.as_text()?.trim().parse().ok();
            raw.number().or_else(of_text)
        }))
    }

    fn string(&mut self, key: &str) -> Result<Option<String>, Error> {
        Ok(self.0.text(key)?.filter(|text| !text.is_empty()))
    }
}

impl AsFd for NodeMap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
