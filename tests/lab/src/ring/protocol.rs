//! Protocol between the controller and the clients on hosts: lines of JSON on a Unix socket.
//!
//! Times are those of the monotonic clock, which all processes on the machine share; as numbers,
//! they are nanoseconds.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Converts a time to nanoseconds, as used in messages and events.
pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// What a client does with delivered messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Reports each one. For [`Order::Send`] and [`Order::Load`].
    Report,
    /// Only reads and counts their headers. For the orders of measurements.
    Count,
}

/// From the controller to one client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Join the group as soon as the daemon is ready, and rejoin after the daemon was gone.
    Join(Mode),
    /// Send one message of each of these sizes, as fast as the daemon accepts them.
    Send {
        /// Length of each message.
        sizes: Vec<usize>,
    },
    /// Send messages of random sizes until [`Order::Quiet`].
    Load {
        /// Maximum length of a message in bytes.
        longest: usize,
        /// Pause after each message.
        pause: Duration,
    },
    /// Stop the load.
    Quiet,
    /// Send messages one at a time, each after the previous one was delivered.
    Ping {
        /// Number of this measurement, higher than all previous ones.
        run: u32,
        /// Number of messages.
        count: u64,
        /// Message size in bytes.
        size: usize,
        /// Pause before each message.
        pause: Duration,
    },
    /// Send as fast as flow control allows.
    Flood {
        /// Number of this measurement, higher than all previous ones.
        run: u32,
        /// Message size in bytes.
        size: usize,
        /// When to stop sending.
        ends_at: Duration,
    },
    /// Send messages at an interval, each after the previous one was delivered.
    Write {
        /// Message sizes in bytes, used in rotation.
        sizes: Vec<usize>,
        /// Minimum interval between messages.
        every: Duration,
        /// When to stop sending.
        ends_at: Duration,
    },
    /// Report when this many messages of the run have been delivered.
    Expect {
        /// Number of the measurement.
        run: u32,
        /// Number of messages of all senders.
        total: u64,
    },
}

/// Identifies a message by its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint {
    /// Length in bytes.
    pub len: usize,
    /// Hash of the bytes.
    pub hash: u64,
}

impl Fingerprint {
    /// Fingerprint of a message.
    #[must_use]
    pub(crate) fn of(message: &[u8]) -> Self {
        let step = |hash: u64, word: &[u8]| {
            let mut bytes = [0; 8];
            bytes[..word.len()].copy_from_slice(word);
            (hash ^ u64::from_le_bytes(bytes))
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .rotate_left(29)
        };
        Self {
            len: message.len(),
            hash: message.chunks(8).fold(0xcbf2_9ce4_8422_2325, step),
        }
    }
}

/// A process in a membership change: its node, and the reason for joining or leaving.
pub type Process = (u32, u8);

/// From a client to the controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The client is connected to the daemon and has joined the group.
    Joined,
    /// The daemon is gone.
    Ended,
    /// The membership of the group changed.
    View {
        /// Node IDs of the members.
        members: Vec<u32>,
        /// Members that left, with reasons.
        left: Vec<Process>,
        /// Members that joined, with reasons.
        joined: Vec<Process>,
        /// Time of the delivery.
        at: u64,
    },
    /// A message was delivered.
    Message {
        /// Node of the sender.
        from: u32,
        /// Fingerprint of the message.
        print: Fingerprint,
    },
    /// The daemon has accepted a message.
    Sent(Fingerprint),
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
    /// The client finished a flood.
    Flooded {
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
    /// The client or its connection to the daemon has failed.
    Failed {
        /// The error.
        text: String,
    },
}
