//! Timers, windows and limits of the ring protocol, with the defaults shared by all nodes.
//!
//! This is plain data; `Srp::reconfigure` applies it to a running ring.

use std::time::Duration;

/// Bytes per datagram used by the headers of recovery and packing.
const FRAME_OVERHEAD: usize = 90;
/// Size of one send queue, which determines its number of frames.
const SEND_QUEUE_BYTES: usize = 4 << 20;
/// Rotations without a message after which Corosync holds the token.
pub(super) const IDLE_ROTATIONS: u32 = 30;
/// Largest datagram of any transport.
pub(crate) const DATAGRAM_LEN_MAX: usize = 65_536;

/// When a message is delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Delivery {
    /// As soon as all messages before it have arrived: the default for all nodes of a ring.
    #[default]
    Agreed,
    /// Once every member has received it. A local setting, invisible to others.
    Safe,
}

/// Parameters of the ring protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Token timeout: without a token for this long, the ring is broken.
    pub token: Duration,
    /// Percentage of `token` after which a late token is reported; 0 disables this.
    pub token_warning_percent: u32,
    /// Without a token for this long, the last one is retransmitted.
    pub token_retransmit: Duration,
    /// How long the representative holds the token of an idle ring.
    pub hold: Duration,
    /// Interval of join messages while the nodes agree on a membership.
    pub join: Duration,
    /// Maximum random delay before the first join message, for very large rings.
    pub send_join: Duration,
    /// How long to wait for consensus before silent nodes count as failed.
    pub consensus: Duration,
    /// Delay before an idle ring looks for others.
    pub merge: Duration,
    /// Interval of interface checks, for transports that need them.
    pub downcheck: Duration,
    /// Rotations without receiving what others have received before a node considers itself failed.
    pub fail_recv_const: u32,
    /// Rotations without messages before the token is held.
    pub seqno_unchanged_const: u32,
    /// Number of tokens that may be missed before the ring counts as broken; 0 to use only `token`.
    pub heartbeat_failures_allowed: u32,
    /// Expected network delay, for the heartbeat.
    pub max_network_delay: Duration,
    /// Maximum messages per rotation of all nodes together.
    pub window_size: u32,
    /// Maximum messages per token visit.
    pub max_messages: u32,
    /// Token visits before a missing message is requested.
    pub miss_count_const: u32,
    /// Whether a retransmission request ends the holding of the token.
    pub cancel_token_hold_on_retransmit: bool,
    /// Maximum length of a frame passed to `mcast`.
    pub frame_len_max: usize,
    /// Maximum number of frames in each send queue.
    pub send_queue_len_max: usize,
    /// Maximum bytes of out-of-order messages; further ones are dropped and requested again later.
    pub reorder_bytes_max: usize,
    /// When messages are delivered.
    pub delivery: Delivery,
}

impl Default for Config {
    fn default() -> Self {
        Self::with_token(Duration::from_millis(3000))
    }
}

impl Config {
    /// The defaults for a token timeout, including the timers derived from it.
    #[must_use]
    pub fn with_token(token: Duration) -> Self {
        let token_ms = u64::try_from(token.as_millis()).unwrap_or(u64::MAX / 10);
        // A division by 4.2 with integers, so that all nodes compute the same value.
        let retransmit_ms = token_ms.saturating_mul(10) / 42;
        let hold_ms = (retransmit_ms.saturating_mul(8) / 10)
            .saturating_sub(10)
            .max(1);
        Self {
            token,
            token_warning_percent: 75,
            token_retransmit: ms(retransmit_ms),
            hold: ms(hold_ms),
            join: ms(50),
            send_join: Duration::ZERO,
            consensus: ms(token_ms.saturating_mul(6) / 5),
            merge: ms(200),
            downcheck: ms(1000),
            fail_recv_const: 2500,
            seqno_unchanged_const: IDLE_ROTATIONS,
            heartbeat_failures_allowed: 0,
            max_network_delay: ms(50),
            window_size: 50,
            max_messages: 17,
            miss_count_const: 5,
            cancel_token_hold_on_retransmit: false,
            frame_len_max: DATAGRAM_LEN_MAX - FRAME_OVERHEAD,
            send_queue_len_max: SEND_QUEUE_BYTES / (DATAGRAM_LEN_MAX - FRAME_OVERHEAD) - 2,
            reorder_bytes_max: 64 << 20,
            delivery: Delivery::Agreed,
        }
    }

    /// Limits the frame length to the transport's datagrams.
    #[must_use]
    pub fn with_net_mtu(mut self, net_mtu: usize) -> Self {
        self.frame_len_max = net_mtu.saturating_sub(FRAME_OVERHEAD).max(1);
        self.send_queue_len_max = (SEND_QUEUE_BYTES / self.frame_len_max)
            .saturating_sub(2)
            .max(1);
        self
    }

    /// With heartbeats enabled, how long after a token the ring counts as broken.
    #[must_use]
    pub(crate) fn heartbeat(&self) -> Option<Duration> {
        (self.heartbeat_failures_allowed > 0).then(|| {
            self.token_retransmit * self.heartbeat_failures_allowed + self.max_network_delay
        })
    }
}

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_token_timeout() {
        for (token, retransmit, hold, consensus) in [
            (126, 30, 14, 151),
            (3000, 714, 561, 3600),
            (3650, 869, 685, 4380),
        ] {
            let config = Config::with_token(ms(token));
            assert_eq!(config.token_retransmit, ms(retransmit));
            assert_eq!(config.hold, ms(hold));
            assert_eq!(config.consensus, ms(consensus));
        }
    }

    #[test]
    fn frame_length_leaves_room_for_headers() {
        let knet = Config::default();
        assert_eq!((knet.frame_len_max, knet.send_queue_len_max), (65_446, 62));
        let udp = Config::default().with_net_mtu(1500);
        assert_eq!((udp.frame_len_max, udp.send_queue_len_max), (1410, 2972));
    }
}
