//! What the client on a host keeps of what its daemon delivers: headers only.

use anyhow::Result;
use corosync_lite::client::cpg;

use super::protocol::Header;
use crate::ring::member::{Member, Told};

/// The client's connection to the daemon.
pub type Client = Member<Delivery>;

/// What was delivered.
#[derive(Debug)]
pub enum Delivery {
    /// A message.
    Message {
        /// The node ID of the sender.
        node: u32,
        /// The header, or why the message is invalid.
        header: Result<Header>,
    },
    /// A membership change, with the new number of members.
    Members(usize),
}

impl Told for Delivery {
    const GROUP: &'static str = "ringbench\0";
}

impl From<cpg::Event> for Delivery {
    fn from(event: cpg::Event) -> Self {
        match event {
            cpg::Event::Deliver { nodeid, data, .. } => Self::Message {
                node: nodeid,
                header: Header::read(&data),
            },
            cpg::Event::Confchg { members, .. } => Self::Members(members.len()),
        }
    }
}
