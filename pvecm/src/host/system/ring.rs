//! The ring of a machine's Corosync.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pmxcfs_client::mount::State;

use super::ThisMachine;
use crate::cluster::conf::ClusterConf;
use crate::cluster::quorum;
use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::corosync::ring;
use crate::host::corosync::state::{self, RingMember};
use crate::host::pve;

/// Queries and changes the running ring.
pub(crate) trait Ring {
    /// Whether Corosync is running.
    fn corosync_runs(&self) -> bool;

    /// Whether a node is a member of this node's ring.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn is_joined(&self, id: u32) -> CommandResult<bool>;

    /// Node ID of this node.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn own_id(&self) -> CommandResult<u32>;

    /// Active configuration version of this node's Corosync, if known.
    fn active_version(&self) -> Option<u64>;

    /// Active configuration version of each node in `ids`, where known.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn versions(&self, ids: &[u32]) -> CommandResult<BTreeMap<u32, u64>>;

    /// Those of `links` on which a node is unreachable at its address.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn links_down(&self, id: u32, links: &BTreeMap<u8, String>) -> CommandResult<Vec<u8>>;

    /// This node's address on each of `links` to another node, as far as known.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn own_addresses(
        &self,
        id: u32,
        links: &BTreeMap<u8, String>,
    ) -> CommandResult<BTreeMap<u8, IpAddr>>;

    /// Node IDs of the members that have the vote of the QDevice.
    fn with_device_vote(&self) -> Vec<u32>;

    /// Removes a member from the ring.
    ///
    /// # Errors
    /// If Corosync does not do it.
    fn kill(&self, id: u32) -> CommandResult;

    /// Lowers the expected votes of the running ring to `new` if they are still `old`.
    ///
    /// # Errors
    /// Any error of Corosync.
    fn lower_expected(&self, _old: u64, _new: u64) -> CommandResult {
        Ok(())
    }

    /// Makes the running ring count the votes of a node before its configuration does.
    ///
    /// # Errors
    /// Any error of Corosync.
    fn give_votes(&self, id: u32, votes: u32) -> CommandResult;

    /// Whether the cluster file system is writable as part of a quorate cluster.
    fn is_quorate(&self, host: &Host) -> bool;

    /// Reasons for missing quorum.
    fn diagnosis(&self, host: &Host, conf: &ClusterConf) -> Vec<String>;
}

impl Ring for ThisMachine {
    fn corosync_runs(&self) -> bool {
        ring::is_running()
    }

    fn is_joined(&self, id: u32) -> CommandResult<bool> {
        ring::is_joined(id)
    }

    fn own_id(&self) -> CommandResult<u32> {
        ring::own_id()
    }

    fn active_version(&self) -> Option<u64> {
        ring::number("totem.config_version").ok().flatten()
    }

    fn versions(&self, ids: &[u32]) -> CommandResult<BTreeMap<u32, u64>> {
        ring::versions(ids)
    }

    fn links_down(&self, id: u32, links: &BTreeMap<u8, String>) -> CommandResult<Vec<u8>> {
        ring::links_down(id, links)
    }

    fn own_addresses(
        &self,
        id: u32,
        links: &BTreeMap<u8, String>,
    ) -> CommandResult<BTreeMap<u8, IpAddr>> {
        ring::own_addresses(id, links)
    }

    fn with_device_vote(&self) -> Vec<u32> {
        let members = state::query()
            .into_iter()
            .flat_map(|(state, _)| state.members);
        let voting = members.filter(RingMember::has_device_vote);
        voting.map(|member| member.id).collect()
    }

    fn kill(&self, id: u32) -> CommandResult {
        ring::kill(id)
    }

    fn lower_expected(&self, old: u64, new: u64) -> CommandResult {
        let (state, _) = state::query().map_err(CommandError::failed)?;
        if u64::from(state.votes.expected) != old {
            return Ok(());
        }
        let new = u32::try_from(new).map_err(CommandError::failed)?;
        let set = state::force_expected(new).map_err(CommandError::failed)?;
        set.map(drop).map_err(|code| {
            CommandError::failed(format!(
                "corosync still expects {old} votes ({code}): run 'pvecm expected {new}'"
            ))
        })
    }

    fn give_votes(&self, id: u32, votes: u32) -> CommandResult {
        ring::give_votes(id, votes)
    }

    fn is_quorate(&self, host: &Host) -> bool {
        pve::is_quorate(&host.paths)
    }

    fn diagnosis(&self, host: &Host, conf: &ClusterConf) -> Vec<String> {
        let own = host.name.as_str();
        let mounted = pve::state(&host.paths) != State::Unmounted;
        let connected = ring::connected_links(conf, own);
        quorum::diagnosis(conf, own, self.corosync_runs(), mounted, &connected)
    }
}
