//! Client of Corosync's local services, like `corosync-quorumtool`.

use std::collections::BTreeMap;
use std::time::Duration;

use corosync_client::client::cfg::Cfg;
use corosync_client::client::cmap::Map;
use corosync_client::client::votequorum::Votequorum;
use corosync_client::client::{Cause, Error};
use corosync_client::qb::client::ClientError;
use corosync_client::service::{Status, cfg, quorum, votequorum};
use corosync_client::status::{self, Node};

use super::summary::DOWNS_MANY;
use super::{RingMember, State, Votes};
use crate::error::CommandError;
use crate::host::network::name_of;
use crate::host::services::{RESTART_MESSAGING, START_MESSAGING};

/// Time limit for a response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The quorum provider that counts votes.
const VOTEQUORUM: &str = "corosync_votequorum";

/// Why the state is unknown. The texts start like those of `corosync-quorumtool`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoState {
    /// A service did not accept the connection.
    #[error("{what}: {}", .error.cause)]
    Connect {
        /// The wording of `corosync-quorumtool`, including its spelling.
        what: &'static str,
        /// The cause.
        error: Error,
    },
    /// A service did not respond, or its response is malformed.
    #[error("no response from the service {}", described(.0))]
    Call(Error),
    /// There is no quorum provider.
    #[error(
        "corosync is not using votequorum: set 'provider: corosync_votequorum' in the section \
         quorum of corosync.conf"
    )]
    NoVotes,
}

impl From<Error> for NoState {
    fn from(error: Error) -> Self {
        use ClientError::{NotAllowed, NotReady, NotRunning, Refused};
        let what = match error.service {
            votequorum::NAME => "Cannot initialise VOTEQUORUM service",
            quorum::NAME => "Cannot initialize QUORUM service",
            cfg::NAME => "Cannot initialise CFG service",
            _ => "Cannot initialize CMAP service",
        };
        match error.cause {
            Cause::Connection(NotRunning(_) | NotAllowed | NotReady | Refused(_)) => {
                Self::Connect { what, error }
            }
            _ => Self::Call(error),
        }
    }
}

impl From<NoState> for CommandError {
    fn from(error: NoState) -> Self {
        let text = error.to_string();
        let is_off = matches!(&error, NoState::Connect { error, .. }
            if matches!(error.cause, Cause::Connection(ClientError::NotRunning(_))));
        if !is_off && !hangs(&text) {
            return Self::failed(text);
        }
        Self::failed(format!(
            "{text}\nRun {}, and see 'journalctl -u corosync -u corosync-lite' if that fails.",
            revival(&text)
        ))
    }
}

/// Ends the text of an error if the daemon has its socket open, but does not serve it.
const HANGS: &str = "; it is running, but hangs";

/// The text of a failed request, which tells a daemon that hangs from one that is stopped.
pub(crate) fn described(error: &Error) -> String {
    match error.cause {
        Cause::Connection(ClientError::TimedOut(_)) => format!("{error}{HANGS}"),
        _ => error.to_string(),
    }
}

/// Whether the text of a [`NoState`], or from [`described`], is that of a daemon that hangs.
pub(crate) fn hangs(why: &str) -> bool {
    why.ends_with(HANGS)
}

/// The commands that bring back a daemon that has failed with this text.
pub(crate) fn revival(why: &str) -> &'static str {
    match hangs(why) {
        true => RESTART_MESSAGING,
        false => START_MESSAGING,
    }
}

/// Name of an error code, as in Corosync's tools.
#[must_use]
pub(super) fn code(status: i32) -> String {
    let name = match Status(status) {
        Status::LIBRARY => "CS_ERR_LIBRARY",
        Status::TIMEOUT => "CS_ERR_TIMEOUT",
        Status::TRY_AGAIN => "CS_ERR_TRY_AGAIN",
        Status::INVALID_PARAM => "CS_ERR_INVALID_PARAM",
        Status::NO_MEMORY => "CS_ERR_NO_MEMORY",
        Status::ACCESS => "CS_ERR_ACCESS",
        Status::NOT_EXIST => "CS_ERR_NOT_EXIST",
        Status::NO_RESOURCES => "CS_ERR_NO_RESOURCES",
        Status::NOT_SUPPORTED => "CS_ERR_NOT_SUPPORTED",
        _ => return format!("error {status}"),
    };
    name.to_owned()
}

/// Queries the local Corosync, once: the state, and all nodes with the links to them.
///
/// # Errors
/// If it is not running, or does not respond in time.
pub(crate) fn query() -> Result<(State, Vec<Node>), NoState> {
    query_all().map(|(state, status)| (state, status.nodes))
}

/// Like [`query`], with all that Corosync reports.
pub(crate) fn query_all() -> Result<(State, status::Status), NoState> {
    let status = status::ask()?;
    Ok((State::read(&status)?, status))
}

/// Says so if this node is alone because its daemon is backing off.
pub(crate) fn back_off(state: &State) -> Option<String> {
    let is_backing_off = || status::ask().is_ok_and(|status| status.is_backing_off());
    (state.members.len() == 1 && is_backing_off()).then(|| status::BACKING_OFF.to_owned())
}

impl State {
    /// Reads the state from a report.
    ///
    /// # Errors
    /// If there is no quorum provider.
    pub(crate) fn read(report: &status::Status) -> Result<Self, NoState> {
        let provider = report.quorum.provider.as_deref();
        let provider = provider.filter(|it| *it == VOTEQUORUM && !report.ring.members.is_empty());
        let provider = provider.ok_or(NoState::NoVotes)?.to_owned();
        let node = |id: u32| report.nodes.iter().find(|node| node.id == id);
        let own = node(report.node).and_then(|own| own.counted.clone());
        let own = own.unwrap_or_default();
        let members = report.ring.members.iter().copied();
        Ok(Self {
            provider,
            node: report.node,
            ring_node: report.ring.members.first().copied().unwrap_or_default(),
            ring_seq: report.ring.seq,
            quorate: report.quorum.quorate,
            votes: Votes {
                expected: own.expected_votes,
                highest_expected: own.highest_expected,
                total: own.total_votes,
                needed: own.quorum,
                flags: own.flags,
            },
            members: members.filter_map(node).map(RingMember::read).collect(),
        })
    }
}

impl RingMember {
    fn read(node: &Node) -> Self {
        let address = node.address.unwrap_or(Err(Status::NOT_EXIST));
        let name = node.name.clone().filter(|name| !name.is_empty());
        let name = name.or_else(|| address.ok().map(name_of));
        Self {
            id: node.id,
            info: node.counted.clone(),
            name: name.unwrap_or_default(),
            address: address.map_err(|status| status.0),
        }
    }
}

/// Changes the expected votes of all nodes, and returns the number that will be in force, which a QDevice can raise.
/// `Ok(Err(_))` means that Corosync refused.
///
/// # Errors
/// If Corosync is not running, or does not respond in time.
pub(crate) fn force_expected(votes: u32) -> Result<Result<u32, String>, NoState> {
    match Votequorum::connect(TIMEOUT)?.force_expected(votes, TIMEOUT) {
        Ok(votes) => Ok(Ok(votes)),
        Err(error) => match error.status() {
            Some(status) => Ok(Err(code(status.0))),
            None => Err(error.into()),
        },
    }
}

/// A copy of the nodes in which each link counts only the failures that its node has outlasted in the ring.
/// A link also goes down whenever the node is shut down, and Corosync does not record why a node left.
pub(crate) fn without_departures(nodes: &[Node]) -> Vec<Node> {
    let mut nodes = nodes.to_vec();
    let mut map = None;
    for node in &mut nodes {
        if node
            .links
            .values()
            .all(|link| link.downs < Some(DOWNS_MANY))
        {
            continue;
        }
        let map = map.get_or_insert_with(|| Map::configuration(TIMEOUT).ok());
        let key = format!("runtime.members.{}.join_count", node.id);
        let joins = map.as_mut().and_then(|map| map.number(&key).ok()?);
        let departures = joins.map(|joins| joins.saturating_sub(node.member.into()));
        for link in node.links.values_mut() {
            let known = link.downs.zip(departures);
            link.downs = known.map(|(downs, departures)| downs.saturating_sub(departures));
        }
    }
    nodes
}

/// What Corosync knows about another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    /// Protocol version in use with it, and the lowest and highest that it supports.
    pub onwire: Option<[u8; 3]>,
    /// Its active configuration version.
    pub config_version: Option<u64>,
}

/// Queries what Corosync knows about these nodes.
///
/// # Errors
/// If it is not running, or does not respond in time.
pub(crate) fn query_peers(ids: &[u32]) -> Result<BTreeMap<u32, Peer>, NoState> {
    let mut map = Map::configuration(TIMEOUT)?;
    let mut links = Cfg::connect(TIMEOUT)?;
    let mut peers = BTreeMap::new();
    for id in ids {
        let onwire = match links.node_status(*id) {
            Ok(status) => Some(status.onwire),
            Err(error) if error.status().is_some() => None,
            Err(error) => return Err(error.into()),
        };
        let key = format!("runtime.members.{id}.config_version");
        let peer = Peer {
            onwire: onwire.filter(|versions| versions.iter().any(|version| *version != 0)),
            config_version: map.number(&key)?,
        };
        peers.insert(*id, peer);
    }
    Ok(peers)
}
