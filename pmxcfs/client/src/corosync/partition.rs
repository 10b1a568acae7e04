//! This node's partition, as the running daemon sees it.

use corosync_client::client::Error;
use corosync_client::client::quorum::Quorum;
use corosync_client::client::votequorum::Votequorum;
use corosync_client::service::votequorum::flags;
use pmxcfs_core::confwatch::Partition;

use super::NodeMap;
use super::RESPONSE_TIMEOUT;

/// Asks who is connected, and whether an administrator has lowered the expected votes. Needs no connection.
pub(crate) fn partition() -> Result<Partition, Error> {
    let ring = Quorum::connect(RESPONSE_TIMEOUT)?.partition()?;
    let own = Votequorum::connect(RESPONSE_TIMEOUT)?.info(0)?;
    let nodes = NodeMap::open()?.read()?.nodes;
    let listed: u64 = nodes.iter().map(|node| u64::from(node.votes)).sum();
    let shrinks = flags::LAST_MAN_STANDING | flags::ALLOW_DOWNSCALE;
    Ok(Partition {
        connected: ring.into_iter().flat_map(|it| it.members).collect(),
        is_forced: own
            .is_some_and(|it| it.flags & shrinks == 0 && u64::from(it.expected_votes) < listed),
    })
}
