//! The inputs of the exchange: membership changes, messages, and requests of readers.

use std::{
    collections::BTreeSet,
    os::unix::net::UnixStream,
    sync::{Arc, Mutex},
};

use super::exchange::{Body, Message};
use crate::history::side_group::SideSender;

#[derive(Debug)]
pub(super) enum Input {
    /// This node has joined the group, under this ID.
    Joined(u32, Arc<Mutex<SideSender>>),
    /// The other nodes in the group.
    Others(BTreeSet<u32>),
    /// A message of another node, with the ID of that node and the encoded length.
    Message(u32, Message, usize),
    /// A reader waits for a fetch.
    Reader(UnixStream),
}

impl Input {
    /// Whether another node or a reader waits for it.
    pub(super) fn is_urgent(&self) -> bool {
        match self {
            Self::Message(_, message, _) => !matches!(message.body, Body::Notes(_)),
            _ => true,
        }
    }

    pub(super) fn is_membership(&self) -> bool {
        matches!(self, Self::Joined(..) | Self::Others(_))
    }

    pub(super) fn size(&self) -> usize {
        match self {
            Self::Message(_, _, size) => *size,
            _ => 0,
        }
    }
}
