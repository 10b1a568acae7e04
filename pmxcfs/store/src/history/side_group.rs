//! A process group in addition to the two of the replication protocol, with its own connection. Other daemons never see it.

use std::os::fd::{AsFd, BorrowedFd};

use bytes::Bytes;
use corosync_client::client::cpg;
use pmxcfs_client::corosync::{self, RESPONSE_TIMEOUT};
use pmxcfs_core::group::GroupError;

/// How often sending is tried while Corosync is busy.
const ATTEMPTS: u32 = 10;

#[derive(Debug)]
pub(crate) struct SideSender(cpg::Sender);

#[derive(Debug)]
pub(crate) struct SideReceiver(cpg::Receiver);

#[derive(Debug)]
pub(crate) enum SideEvent {
    /// With the ID of its sender, which may be this node.
    Message(u32, Bytes),
    /// The IDs of all nodes in the group.
    Members(Vec<u32>),
}

/// Joins a group. Returns the ID of this node too.
pub(crate) fn join(name: &str) -> Result<(u32, SideSender, SideReceiver), GroupError> {
    let node = cpg::local_node(RESPONSE_TIMEOUT)?;
    let (sender, receiver) = cpg::join(name.as_bytes(), RESPONSE_TIMEOUT)?;
    Ok((node, SideSender(sender), SideReceiver(receiver)))
}

impl SideSender {
    pub(crate) fn mcast(&mut self, message: &[u8]) -> Result<(), GroupError> {
        for _ in 1..ATTEMPTS {
            match self.0.mcast(message) {
                Err(error) if error.is_busy() => corosync::pause(),
                sent => return Ok(sent?),
            }
        }
        Ok(self.0.mcast(message)?)
    }
}

impl SideReceiver {
    /// The next event, if one is waiting.
    pub(crate) fn take(&mut self) -> Result<Option<SideEvent>, GroupError> {
        Ok(self.0.take()?.map(|event| match event {
            cpg::Event::Deliver { nodeid, data, .. } => SideEvent::Message(nodeid, data),
            cpg::Event::Confchg { members, .. } => {
                SideEvent::Members(members.iter().map(|it| it.nodeid).collect())
            }
        }))
    }
}

impl AsFd for SideReceiver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
