//! Protocol between the controller and the clients on hosts: lines of JSON on a Unix socket.

use serde::{Deserialize, Serialize};

/// From the controller to one client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Join the group as soon as the daemon is ready, and rejoin after the daemon was gone.
    Join,
    /// Leave the group and close the connection.
    Leave,
    /// Send one message of each of these sizes, as fast as the daemon accepts them.
    Send {
        /// Length of each message.
        sizes: Vec<usize>,
    },
    /// Send messages of random sizes until [`Order::Quiet`].
    Load {
        /// Maximum length of a message in bytes.
        longest: usize,
        /// Pause after each message in microseconds.
        pause_us: u64,
    },
    /// Stop the load.
    Quiet,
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
    pub fn of(message: &[u8]) -> Self {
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
    /// The first line.
    Hello {
        /// Number of the host.
        id: usize,
    },
    /// The client is connected to the daemon and has joined the group.
    Joined,
    /// The connection has ended: the daemon is gone, or the client was ordered to leave.
    Ended,
    /// The membership of the group changed.
    View {
        /// Node IDs of the members.
        members: Vec<u32>,
        /// Members that left, with reasons.
        left: Vec<Process>,
        /// Members that joined, with reasons.
        joined: Vec<Process>,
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
    /// The client or its connection to the daemon has failed.
    Failed {
        /// The error.
        text: String,
    },
}
