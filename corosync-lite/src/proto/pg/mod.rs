//! Packs messages into the frames of the ring, and unpacks them.
//!
//! `Packer` fills frames with messages and fragments those that do not fit. There is one per
//! lane, because the frames of a lane form a sequence that those of the other lane may interrupt.
//! [`Assembler`] reassembles the messages of each sender, separately for each lane.
//!
//! A configuration change can interrupt a fragmented message: its first frames were sent on one
//! ring, and the rest waits for the next. New members would get the end without the beginning. So
//! `Packer::restart` sends such a message again from its first byte, after a frame that makes
//! members discard the beginning they already have. All members of the new configuration get the
//! message in that configuration.
//!
//! Invariants: the frames of one lane, in order, yield the messages that were pushed; a sender's
//! unfinished data is limited by `MESSAGE_LEN_MAX`; no received data causes a panic.

mod assembler;
mod cut;
mod packer;
#[cfg(test)]
mod tests;

pub use assembler::Assembler;
pub(crate) use packer::Packer;

/// Maximum message length, including group names; the same limit as in Corosync.
pub(crate) const MESSAGE_LEN_MAX: usize = (1 << 20) + (1 << 16);
