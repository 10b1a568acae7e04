//! The protocol between the controller and the clients, and the messages that clients multicast.
//!
//! Orders and events are lines of JSON on a Unix socket. Times are nanoseconds of the monotonic
//! clock, which all processes on the machine share.

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

/// An order from the controller to a client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Send messages one at a time, each after the previous one was delivered.
    Ping {
        /// Number of this measurement, higher than all previous ones.
        run: u32,
        /// Number of messages.
        count: u64,
        /// Message size in bytes.
        size: usize,
        /// Pause before each message.
        pause_ms: u64,
    },
    /// Send as fast as flow control allows.
    Flood {
        /// Number of this measurement, higher than all previous ones.
        run: u32,
        /// Message size in bytes.
        size: usize,
        /// When to stop sending.
        ends_at: u64,
    },
    /// Send messages at an interval, each after the previous one was delivered.
    Write {
        /// Message sizes in bytes, used in rotation.
        sizes: Vec<usize>,
        /// Minimum interval between messages.
        every_ms: u64,
        /// When to stop sending.
        ends_at: u64,
    },
    /// Report when this many messages of the run have been delivered.
    Expect {
        /// Number of the measurement.
        run: u32,
        /// Number of messages of all senders.
        total: u64,
    },
}

/// An event from a client to the controller.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Event {
    /// The first event on a connection.
    Hello {
        /// Number of the client's host.
        id: usize,
    },
    /// The membership of the group changed.
    Members {
        /// New number of members.
        count: usize,
        /// Time of the delivery.
        at: u64,
    },
    /// The daemon is gone.
    Lost,
    /// All pings were sent and delivered here.
    Pinged {
        /// Number of the measurement.
        run: u32,
        /// For each ping, the time from sending to delivery at the sender.
        delays: Vec<u64>,
    },
    /// The client finished writing.
    Wrote {
        /// For each message, the time from when it was due to its delivery at the sender.
        delays: Vec<u64>,
        /// Whether another message was sent but never delivered.
        hangs: bool,
    },
    /// The client finished sending.
    Sent {
        /// Number of the measurement.
        run: u32,
        /// Number of messages sent.
        count: u64,
    },
    /// All expected messages were delivered.
    Complete {
        /// Number of the measurement.
        run: u32,
        /// Time at which the last one was delivered.
        at: u64,
        /// Hash of the senders and sequence numbers of all messages, in delivery order.
        digest: u64,
        /// For each ping, the time from sending to delivery here.
        delays: Vec<u64>,
    },
    /// The daemon or the client failed.
    Failed {
        /// Description of the failure.
        text: String,
    },
}

/// Size of [`Header`] in bytes, and the minimum size of a message.
pub const HEADER_LEN: usize = 32;
const MAGIC: u32 = 0x7269_6e67;

/// The header of each message; the rest is padding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Whether receivers record the latency.
    pub timed: bool,
    /// Number of the measurement.
    pub run: u32,
    /// Length of the message in bytes.
    pub size: u32,
    /// Sequence number of the message, starting at 0 for each sender and run.
    pub seq: u64,
    /// Time of sending.
    pub sent: u64,
}

impl Header {
    /// Writes the header to the start of `message`.
    ///
    /// # Panics
    /// If `message` is shorter than [`HEADER_LEN`].
    pub fn write(&self, message: &mut [u8]) {
        let head = [MAGIC, u32::from(self.timed), self.run, self.size].map(u32::to_le_bytes);
        message[..16].copy_from_slice(head.as_flattened());
        let tail = [self.seq, self.sent].map(u64::to_le_bytes);
        message[16..HEADER_LEN].copy_from_slice(tail.as_flattened());
    }

    /// Reads the header of a delivered message.
    ///
    /// # Errors
    /// If the message was not sent by this benchmark, or is truncated.
    pub fn read(message: &[u8]) -> Result<Self> {
        let words: Vec<u32> = message
            .chunks_exact(4)
            .take(HEADER_LEN / 4)
            .filter_map(|word| word.try_into().ok().map(u32::from_le_bytes))
            .collect();
        let [
            magic,
            timed,
            run,
            size,
            seq_low,
            seq_high,
            sent_low,
            sent_high,
        ] = words[..]
        else {
            anyhow::bail!("a message of {} bytes was delivered", message.len());
        };
        ensure!(magic == MAGIC, "a message of unknown type was delivered");
        let len = u32::try_from(message.len()).context("a very long message was delivered")?;
        ensure!(
            len == size,
            "a message of {size} bytes was delivered with {len} bytes"
        );
        Ok(Self {
            timed: timed != 0,
            run,
            size,
            seq: u64::from(seq_high) << 32 | u64::from(seq_low),
            sent: u64::from(sent_high) << 32 | u64::from(sent_low),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_and_truncation_is_detected() {
        let header = Header {
            timed: true,
            run: 7,
            size: 64,
            seq: (3 << 32) + 9,
            sent: u64::MAX - 5,
        };
        let mut message = vec![0; 64];
        header.write(&mut message);
        assert_eq!(Header::read(&message).unwrap(), header);
        assert!(Header::read(&message[..63]).is_err());
        assert!(Header::read(&message[..5]).is_err());
        message[0] ^= 1;
        assert!(Header::read(&message).is_err());
    }
}
