//! Status that the nodes exchange: keys, addresses, RRD lines and the cluster log.
//!
//! [`Status`] is the content of the second group. It is plain data: the caller passes in the time,
//! sends the returned messages, and is responsible for threads and locks. Nothing here is
//! persistent.
//!
//! The state machine of the group drives it as an [`App`](crate::dfsm::App): [`Status::confchg`] at
//! every membership change, [`Status::build_state`] when a synchronization starts,
//! [`Status::evaluate`] when all members have sent their state, [`Status::announce`] when the mode
//! becomes synced, and [`Status::deliver`] for each normal message. No message of a member can make
//! another one leave this group.
//!
//! Invariant: every message to others was stored here first, and rejected values are never sent.
//!
//! These details differ from the C daemon on purpose:
//!
//! - After the clock is set back, the log time is frozen until the clock catches up. The C daemon's
//!   entries are dropped then.
//! - An RRD value ends at an embedded NUL.
//! - A sample of another version is sent whole; only the stored one is truncated.

mod app;
pub mod clusterlog;
pub mod json;
pub mod kvstore;
mod render;
mod saved;
pub mod versions;

use bytes::Bytes;

pub(crate) use self::clusterlog::DUMP_ENTRIES;
use self::{
    clusterlog::ClusterLog,
    kvstore::{ADDRESS_KEY, KvStore, Owner, Stored},
};
pub use self::{clusterlog::LogRequest, kvstore::SetError, render::VersionCounters};
use crate::{
    samples::Samples,
    wire::{
        DecodeError, MemberId, bundle,
        clusterlog::{self as wire_log, LogEntry},
        kv::{self, KvUpdate},
    },
};

/// Number of the message that has a bundle of keys.
const BUNDLE_SUBTYPE: u16 = 0x8001;

/// A message for the group: number and payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// Message number.
    pub subtype: u16,
    /// Payload.
    pub payload: Bytes,
}

/// A node in the cluster configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// Node ID, not 0.
    pub id: u32,
    /// Name, not empty.
    pub name: String,
    /// Number of votes, if configured.
    pub votes: Option<u32>,
}

/// The cluster configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Name of the cluster.
    pub name: String,
    /// Low 32 bits of the configuration version.
    pub version: u32,
    /// The configured nodes.
    pub nodes: Vec<NodeInfo>,
}

/// Why a message was ignored. Only for logs and counters: the group continues in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Discard {
    /// Sent by this process, which has already stored it.
    #[error("own message")]
    Own,
    /// The sender is not in the configured node list.
    #[error("node {0} is not in the cluster configuration")]
    UnknownNode(u32),
    /// The message cannot be decoded.
    #[error("{0}")]
    Undecodable(#[from] DecodeError),
    /// The value is not valid for its key.
    #[error("{0}")]
    Refused(#[from] SetError),
    /// The log entry is not newer than the last one of its node.
    #[error("log entry was seen before")]
    OldLogEntry,
}

/// State of the status group on this node.
#[derive(Debug)]
pub struct Status {
    own: MemberId,
    node_name: String,
    start_time: u32,
    cluster: Option<ClusterConfig>,
    /// Current members of the group; without Corosync, only this process.
    members: Vec<MemberId>,
    /// Counts changes of the data in `.members`.
    clinfo: u32,
    /// Value of `nodeip` to announce.
    own_address: Option<Bytes>,
    kv: KvStore,
    log: ClusterLog,
    /// The state whose digest this member has claimed, until the others have answered.
    claimed: Bytes,
    /// Whether all members have made a claim, and so understand bundles of keys.
    takes_bundles: bool,
}

impl Status {
    /// Status of a process that starts at `now`, in seconds since 1970; logs the start.
    ///
    /// `address` is announced to other nodes until a client sets another one.
    #[must_use]
    pub fn new(now: u32, own: MemberId, node_name: &str, address: Option<&str>) -> Self {
        let mut log = ClusterLog::new(node_name);
        let text = b"starting cluster log";
        let pid = own.pid;
        log.log(
            now,
            &LogRequest {
                pid,
                priority: 6,
                ident: b"root",
                tag: b"cluster",
                text,
            },
        );
        Self {
            own,
            node_name: node_name.to_owned(),
            start_time: now,
            cluster: None,
            members: Vec::new(),
            clinfo: 0,
            own_address: address.map(|address| format!("{address}\0").into()),
            kv: KvStore::default(),
            log,
            claimed: Bytes::new(),
            takes_bundles: false,
        }
    }

    /// Name of this node.
    #[must_use]
    pub fn node_name(&self) -> &str {
        &self.node_name
    }

    /// Counts changes of the cluster configuration, membership and addresses.
    #[must_use]
    pub fn clinfo(&self) -> u32 {
        self.clinfo
    }

    /// The cluster configuration; `None` in local mode or before the first connection to Corosync.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterConfig> {
        self.cluster.as_ref()
    }

    /// Whether a node has a process in the group.
    #[must_use]
    pub fn is_online(&self, node_id: u32) -> bool {
        self.members.iter().any(|member| member.node == node_id)
    }

    /// Sets the node ID, which is only known once Corosync is connected.
    pub fn set_node_id(&mut self, node_id: u32) {
        self.own.node = node_id;
    }

    /// Updates the cluster configuration. Nodes without an ID or a name are ignored; the keys of
    /// nodes that are no longer listed are dropped.
    pub fn set_cluster(&mut self, mut config: ClusterConfig) {
        config
            .nodes
            .retain(|node| node.id != 0 && !node.name.is_empty());
        self.kv
            .retain_peers(|id| config.nodes.iter().any(|node| node.id == id));
        self.cluster = Some(config);
        self.bump_clinfo();
    }

    /// Updates the members of the group.
    pub fn confchg(&mut self, members: &[MemberId]) {
        self.members = members.to_vec();
        self.kv.note_members(members);
        self.drop_outdated_stand_ins();
        if self.cluster.is_some() {
            self.bump_clinfo();
        }
    }

    /// The connection to Corosync is lost: only this node is known to be online.
    pub fn disconnected(&mut self) {
        let alone: Vec<MemberId> = self
            .members
            .iter()
            .copied()
            .filter(|member| *member == self.own)
            .collect();
        if alone != self.members {
            self.members = alone;
            self.bump_clinfo();
        }
    }

    /// The state to send when a synchronization starts.
    pub fn build_state(&mut self) -> Bytes {
        self.log.state()
    }

    /// Merges the states of all members, in member order with this node's at index `own`; returns
    /// this node's keys, to be sent right afterwards.
    pub fn evaluate(&mut self, states: &[Bytes], own: usize) -> Vec<Outgoing> {
        self.log.merge(states, own);
        self.own_keys()
    }

    fn own_keys(&self) -> Vec<Outgoing> {
        let rows = self.kv.own().rows();
        rows.map(|(key, row)| key_message(key, row.value.clone()))
            .collect()
    }

    /// Called when the mode becomes synced: returns the announcement of this node's address.
    pub(crate) fn announce(&mut self, now: u32) -> Option<Outgoing> {
        let address = self.own_address.clone()?;
        // The address was checked when it was set; one from the resolver is short enough.
        self.store_own(now, ADDRESS_KEY, &address).ok()?;
        Some(key_message(ADDRESS_KEY, address))
    }

    /// Applies a normal message of the group.
    ///
    /// # Errors
    ///
    /// Why the message was ignored; no action is needed.
    pub fn deliver(
        &mut self,
        now: u32,
        from: MemberId,
        subtype: u16,
        payload: Bytes,
    ) -> Result<(), Discard> {
        if from == self.own {
            return Err(Discard::Own);
        }
        match subtype {
            kv::SUBTYPE => self.deliver_key(now, from.node, &KvUpdate::decode(payload)?),
            BUNDLE_SUBTYPE => {
                // A key that is refused does not keep out the others.
                let mut result = Ok(());
                for key in bundle::decode(payload)? {
                    result = result.and(self.deliver(now, from, kv::SUBTYPE, key));
                }
                result
            }
            wire_log::SUBTYPE => {
                let entry = LogEntry::decode(payload)?;
                if self.log.insert(&entry) {
                    Ok(())
                } else {
                    Err(Discard::OldLogEntry)
                }
            }
            other => Err(DecodeError::UnknownSubtype(other).into()),
        }
    }

    fn deliver_key(&mut self, now: u32, node_id: u32, update: &KvUpdate) -> Result<(), Discard> {
        let nodes = self.cluster.iter().flat_map(|cluster| &cluster.nodes);
        let Some(node) = nodes.into_iter().find(|node| node.id == node_id) else {
            return Err(Discard::UnknownNode(node_id));
        };
        let owner = Owner::Peer {
            node_id,
            name: &node.name,
        };
        let stored = self.kv.set(now, owner, &update.key, &update.value)?;
        self.note(stored);
        Ok(())
    }

    /// Sets a key of this node; returns the message for the others. A key ends at its first NUL and
    /// is truncated to 255 bytes; an empty value removes it.
    ///
    /// # Errors
    ///
    /// If the value is not valid for its key. Nothing is stored or sent then.
    pub fn set(&mut self, now: u32, key: &[u8], value: Bytes) -> Result<Outgoing, SetError> {
        let key = crate::wire::slice_until_nul(key);
        let key = key.get(..kv::KEY_FIELD_LEN - 1).unwrap_or(key);
        self.store_own(now, key, &value)?;
        if key == ADDRESS_KEY {
            self.own_address = Some(value.clone());
        }
        Ok(key_message(key, value))
    }

    fn store_own(&mut self, now: u32, key: &[u8], value: &[u8]) -> Result<(), SetError> {
        let stored = self.kv.set(
            now,
            Owner::Own {
                name: &self.node_name,
            },
            key,
            value,
        )?;
        self.note(stored);
        Ok(())
    }

    /// The value of a key; `node` is the node's name, empty for this node.
    #[must_use]
    pub fn value(&self, node: &str, key: &[u8]) -> Option<Bytes> {
        let table = if node.is_empty() || node == self.node_name {
            self.kv.own()
        } else {
            let nodes = &self.cluster.as_ref()?.nodes;
            self.kv
                .peer(nodes.iter().find(|info| info.name == node)?.id)?
        };
        table.row(key).map(|row| row.value.clone())
    }

    /// Logs an entry for a local process; returns the message for the others, if any.
    pub fn log(&mut self, now: u32, request: &LogRequest<'_>) -> Option<Outgoing> {
        let entry = self.log.log(now, request)?;
        Some(Outgoing {
            subtype: wire_log::SUBTYPE,
            payload: entry.encode(),
        })
    }

    /// The newest log entries as JSON; `max` 0 means [`DUMP_ENTRIES`]. With `user`, only entries of
    /// that user.
    #[must_use]
    pub fn log_text(&self, max: usize, user: Option<&[u8]>) -> String {
        self.log
            .dump(if max == 0 { DUMP_ENTRIES } else { max }, user)
    }

    /// Passes on all RRD lines from now on.
    pub fn archive_rrd(&mut self, archive: Samples) {
        self.kv.archive = Some(archive);
    }

    /// The text of `.rrd`. Drops lines that have not been updated for a while.
    pub fn rrd_text(&mut self, now: u32) -> Vec<u8> {
        self.kv.dump_rrd(now)
    }

    /// The same, without a copy.
    pub fn shared_rrd_text(&mut self, now: u32) -> Bytes {
        self.kv.shared_dump(now)
    }

    fn note(&mut self, stored: Stored) {
        if stored == Stored::NewAddress {
            self.bump_clinfo();
        }
    }

    fn bump_clinfo(&mut self) {
        self.clinfo = self.clinfo.wrapping_add(1);
    }
}

fn key_message(key: &[u8], value: Bytes) -> Outgoing {
    let update = KvUpdate {
        key: Bytes::copy_from_slice(key),
        value,
    };
    Outgoing {
        subtype: kv::SUBTYPE,
        payload: update.encode(),
    }
}

#[cfg(test)]
mod tests;
