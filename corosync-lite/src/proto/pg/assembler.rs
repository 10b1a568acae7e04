//! Unpacking and reassembly of received messages.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::MESSAGE_LEN_MAX;
use crate::proto::srp::Lane;
use crate::wire::pg::Frame;
use crate::wire::{DecodeError, NodeId};

/// Reassembles fragmented messages.
///
/// Members must also agree on the messages that they lose. When Corosync gets the end of a message
/// without its beginning, it drops that frame and all following ones, with all messages in them,
/// until one ends on a message boundary; so does this. Senders that use `Packer`
/// never cause it.
#[derive(Debug, Default)]
pub struct Assembler {
    open: BTreeMap<(Lane, NodeId), Open>,
    /// Number of dropped messages.
    lost: u64,
}

/// An unfinished message at the end of a sender's last frame.
#[derive(Debug, Default)]
struct Open {
    /// The continuation number expected in the next frame.
    number: u8,
    /// Data received so far; `None` if the message is too long.
    data: Option<Vec<u8>>,
    /// Whether frames are being dropped.
    drops: bool,
}

impl Open {
    /// Whether a frame continues where the last accepted one ended.
    fn takes(&mut self, frame: &Frame) -> bool {
        if self.drops {
            self.drops = frame.fragmented > 1;
            return false;
        }
        self.drops = frame.continuation != self.number;
        if !self.drops {
            self.number = frame.fragmented;
        }
        !self.drops
    }

    fn append(&mut self, piece: &Bytes) {
        if let Some(data) = &mut self.data {
            if data.len() + piece.len() <= MESSAGE_LEN_MAX {
                data.extend_from_slice(piece);
            } else {
                self.data = None;
            }
        }
    }
}

impl Assembler {
    /// Processes the next frame of a sender; returns the messages that it completes, in order.
    ///
    /// # Errors
    /// If the frame is malformed, in which case no member can use it.
    pub fn handle_frame(
        &mut self,
        lane: Lane,
        sender: NodeId,
        frame: &Bytes,
    ) -> Result<Vec<Bytes>, DecodeError> {
        let mut frame = Frame::decode(frame)?;
        if frame.pieces.is_empty() {
            return Err(DecodeError::Malformed("frame without pieces"));
        }
        let key = (lane, sender);
        let goes_on = frame.fragmented != 0;
        let is_inner = frame.pieces.len() == 1 && goes_on && frame.continuation != 0;
        let mut open = self.open.remove(&key).unwrap_or_default();
        let is_taken = open.takes(&frame);
        if is_inner && is_taken {
            open.append(&frame.pieces[0]);
            self.open.insert(key, open);
            return Ok(Vec::new());
        }
        let rest = if goes_on { frame.pieces.pop() } else { None };
        if !is_taken {
            self.lost += u64::try_from(frame.pieces.len()).unwrap_or(u64::MAX);
            frame.pieces.clear();
        } else if frame.continuation != 0
            && let Some(piece) = frame.pieces.first_mut()
        {
            open.append(piece);
            match open.data.take() {
                Some(data) => *piece = Bytes::from(data),
                None => {
                    frame.pieces.remove(0);
                    self.lost += 1;
                }
            }
        }
        if let Some(piece) = rest {
            open.data = Some(piece.to_vec());
            self.open.insert(key, open);
        }
        Ok(frame.pieces)
    }

    /// Discards a node's unfinished messages, because it has left or just joined.
    pub(crate) fn forget(&mut self, node: NodeId) {
        for lane in [Lane::Ordinary, Lane::Sync] {
            self.open.remove(&(lane, node));
        }
    }

    /// Number of messages dropped because their beginning was missing or they were too long.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn lost(&self) -> u64 {
        self.lost
    }
}
