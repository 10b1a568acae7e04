//! The statistics map, computed from the components' counters when it is read.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::proto::{knet, srp};
use crate::service::cmap::{Raw, kind};

/// Maximum number of pauses shown, newest first.
const PAUSES_MAX: usize = 10;
/// More consecutive failures to form a membership indicate a blocked network.
const GATHERS_IN_VAIN_MAX: u32 = 3;

/// Counters of all components.
#[derive(Clone, Debug, Default)]
pub struct Statistics {
    /// Free frames in the send queue.
    pub queue_room: u32,
    /// Queued frames.
    pub queued: u32,
    /// The ring.
    pub ring: srp::Stats,
    /// All links of the transport, including the node's link to itself; empty for transports
    /// without links.
    pub links: Vec<knet::LinkStatus>,
    /// The transport as a whole, if it has links.
    pub transport: Option<knet::Stats>,
    /// Local clients.
    pub connections: Vec<Connection>,
    /// Connections closed since startup.
    pub closed: u64,
    /// Times when the daemon was not scheduled, newest first.
    pub pauses: Vec<Pause>,
    /// Datagrams dropped by the transport, by reason.
    pub dropped: BTreeMap<&'static str, u64>,
}

/// A client's connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connection {
    /// ID of the service.
    pub service: u16,
    /// Process ID of the client.
    pub pid: u32,
    /// Distinguishes connections of the same process.
    pub id: u64,
    /// Name of the process.
    pub process: String,
    /// Requests received.
    pub requests: u64,
    /// Responses sent.
    pub responses: u64,
    /// Events sent.
    pub events: u64,
    /// Events queued because the client does not read them.
    pub queued: u32,
    /// Invalid requests.
    pub invalid: u64,
    /// Whether reading of requests is paused.
    pub flow_control: bool,
    /// How often it was paused.
    pub flow_control_count: u64,
}

/// A time when the daemon was not scheduled.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pause {
    /// When it was detected, in milliseconds since the epoch.
    pub at_ms: u64,
    /// Its length.
    pub length_ms: f32,
}

impl Connection {
    /// Its keys and values.
    pub(crate) fn values(&self) -> impl Iterator<Item = (String, Raw)> {
        let Self {
            service, pid, id, ..
        } = self;
        let prefix = format!("stats.ipcs.service{service}.{pid}.{id:#x}");
        let values = of_connection(self).into_iter();
        values.map(move |(name, value)| (format!("{prefix}.{name}"), value))
    }
}

impl Statistics {
    /// All keys and values.
    pub(crate) fn values(&self, now: Instant) -> BTreeMap<String, Raw> {
        let mut values = BTreeMap::new();
        let mut put = |key: String, value: Raw| {
            values.insert(key, value);
        };
        put(
            "stats.pg.msg_queue_avail".to_owned(),
            Raw::u32(self.queue_room),
        );
        put("stats.pg.msg_reserved".to_owned(), Raw::u32(self.queued));
        for (name, value) in of_ring(&self.ring, now) {
            put(format!("stats.srp.{name}"), value);
        }
        for (name, value) in self.transport.iter().flat_map(of_transport) {
            put(format!("stats.knet.handle.{name}"), value);
        }
        for link in &self.links {
            for (name, value) in of_link(link) {
                let key = format!("stats.knet.node{}.link{}.{name}", link.host, link.link);
                put(key, value);
            }
        }
        let active = u64::try_from(self.connections.len()).unwrap_or(u64::MAX);
        put("stats.ipcs.global.active".to_owned(), Raw::u64(active));
        put("stats.ipcs.global.closed".to_owned(), Raw::u64(self.closed));
        for (key, value) in self.connections.iter().flat_map(Connection::values) {
            put(key, value);
        }
        for (index, pause) in self.pauses.iter().take(PAUSES_MAX).enumerate() {
            let key = format!("stats.schedmiss.{index}");
            put(format!("{key}.timestamp"), Raw::u64(pause.at_ms));
            let delay = Raw {
                kind: kind::F32,
                bytes: pause.length_ms.to_le_bytes().to_vec(),
            };
            put(format!("{key}.delay"), delay);
        }
        for (reason, count) in &self.dropped {
            let key = format!("stats.knet.handle.dropped.{reason}");
            put(key, Raw::u64(*count));
        }
        values
    }
}

/// Counters of the ring protocol.
fn of_ring(stats: &srp::Stats, now: Instant) -> [(&'static str, Raw); 31] {
    use srp::GatherReason::{
        CommitTokenMissing, ConsensusTimeout, TokenLost, TokenLostInCommit, TokenLostInRecovery,
    };
    let gathers = |reason| Raw::u64(stats.gathers.get(&reason).copied().unwrap_or(0));
    let silence = stats
        .tokens
        .last()
        .map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
    let failing = stats.gathers_in_vain > GATHERS_IN_VAIN_MAX;
    [
        ("orf_token_tx", Raw::u64(stats.tokens_sent)),
        ("orf_token_rx", Raw::u64(stats.tokens_accepted)),
        ("token_retx", Raw::u64(stats.tokens_resent)),
        ("memb_merge_detect_tx", Raw::u64(stats.merge_detects.sent)),
        (
            "memb_merge_detect_rx",
            Raw::u64(stats.merge_detects.received),
        ),
        ("memb_join_tx", Raw::u64(stats.joins.sent)),
        ("memb_join_rx", Raw::u64(stats.joins.received)),
        ("mcast_tx", Raw::u64(stats.messages_sent)),
        ("mcast_retx", Raw::u64(stats.messages_resent)),
        ("mcast_rx", Raw::u64(stats.messages_received)),
        ("memb_commit_token_tx", Raw::u64(stats.commit_tokens.sent)),
        (
            "memb_commit_token_rx",
            Raw::u64(stats.commit_tokens.received),
        ),
        ("token_hold_cancel_tx", Raw::u64(stats.hold_cancels.sent)),
        (
            "token_hold_cancel_rx",
            Raw::u64(stats.hold_cancels.received),
        ),
        ("operational_entered", Raw::u64(stats.rings_installed)),
        ("operational_token_lost", gathers(TokenLost)),
        ("gather_entered", Raw::u64(stats.gathers.values().sum())),
        ("gather_token_lost", gathers(CommitTokenMissing)),
        ("commit_entered", Raw::u64(stats.commits)),
        ("commit_token_lost", gathers(TokenLostInCommit)),
        ("recovery_entered", Raw::u64(stats.recoveries)),
        ("recovery_token_lost", gathers(TokenLostInRecovery)),
        ("consensus_timeouts", gathers(ConsensusTimeout)),
        ("rx_msg_dropped", Raw::u64(stats.discards.values().sum())),
        (
            "time_since_token_last_received",
            Raw::u64(u64::try_from(silence.as_millis()).unwrap_or(u64::MAX)),
        ),
        ("continuous_gather", Raw::u32(stats.gathers_in_vain)),
        // Failures are counted per link.
        ("continuous_sendmsg_failures", Raw::u32(0)),
        ("firewall_enabled_or_nic_failure", Raw::u8(failing.into())),
        ("mtt_rx_token", millis(stats.tokens.mean_interval())),
        // The token is passed on in the same loop iteration in which it was received.
        ("avg_token_workload", Raw::u32(0)),
        ("avg_backlog_calc", Raw::u32(stats.tokens.mean_backlog())),
    ]
}

fn count(number: u64) -> Raw {
    Raw::u32(u32::try_from(number).unwrap_or(u32::MAX))
}

fn millis(time: Duration) -> Raw {
    Raw::u32(u32::try_from(time.as_millis()).unwrap_or(u32::MAX))
}

fn micros(time: Option<Duration>, none: u32) -> Raw {
    Raw::u32(time.map_or(none, |time| {
        u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
    }))
}

fn of_link(link: &knet::LinkStatus) -> Vec<(String, Raw)> {
    let mtu = u32::try_from(link.data_room).unwrap_or(u32::MAX);
    let traffic = &link.traffic;
    let total = traffic.total();
    let mut values = vec![
        ("enabled".to_owned(), Raw::u8(1)),
        ("connected".to_owned(), Raw::u8(link.up.into())),
        ("mtu".to_owned(), Raw::u32(mtu)),
        ("latency_ave".to_owned(), micros(link.latency, 0)),
        (
            "latency_min".to_owned(),
            micros(link.latencies.shortest, u32::MAX),
        ),
        ("latency_max".to_owned(), micros(link.latencies.longest, 0)),
        ("latency_samples".to_owned(), count(link.latencies.count)),
        ("up_count".to_owned(), count(link.ups)),
        ("down_count".to_owned(), count(link.downs)),
        ("tx_total_errors".to_owned(), Raw::u64(total.refused)),
        // Waiting for the socket does not count as a retry.
        ("rx_total_retries".to_owned(), Raw::u64(0)),
    ];
    values.extend(
        link.loss_percent
            .map(|percent| ("ping_loss".to_owned(), Raw::u8(percent))),
    );
    let kinds = [
        ("data", &traffic.data),
        ("ping", &traffic.ping),
        ("pong", &traffic.pong),
        ("pmtu", &traffic.pmtud),
        ("total", &total),
    ];
    for (name, amount) in kinds {
        values.extend([
            (format!("tx_{name}_packets"), Raw::u64(amount.sent)),
            (format!("tx_{name}_bytes"), Raw::u64(amount.sent_bytes)),
            (format!("rx_{name}_packets"), Raw::u64(amount.received)),
            (format!("rx_{name}_bytes"), Raw::u64(amount.received_bytes)),
        ]);
        if name != "total" {
            values.push((format!("tx_{name}_errors"), count(amount.refused)));
            values.push((format!("tx_{name}_retries"), Raw::u32(0)));
        }
    }
    values
}

/// Counters of the transport as a whole. Compression and per-datagram timing are not measured, so
/// their values are those of a daemon that has measured nothing.
fn of_transport(stats: &knet::Stats) -> Vec<(String, Raw)> {
    let mut values = vec![
        ("tx_uncompressed_packets".to_owned(), Raw::u64(0)),
        ("tx_crypt_packets".to_owned(), Raw::u64(stats.sealed)),
        (
            "tx_crypt_byte_overhead".to_owned(),
            Raw::u64(stats.sealed_extra),
        ),
        ("rx_crypt_packets".to_owned(), Raw::u64(stats.opened)),
    ];
    for way in ["tx", "rx"] {
        for name in ["packets", "original_bytes", "size_bytes"] {
            values.push((format!("{way}_compressed_{name}"), Raw::u64(0)));
        }
        for what in ["compress", "crypt"] {
            for (name, time) in [("min", u64::MAX), ("max", 0), ("ave", 0)] {
                values.push((format!("{way}_{what}_time_{name}"), Raw::u64(time)));
            }
        }
    }
    values
}

fn of_connection(one: &Connection) -> [(&'static str, Raw); 13] {
    [
        ("queueing", Raw::i32((one.queued > 0).into())),
        ("queued", Raw::u32(one.queued)),
        ("invalid_request", Raw::u64(one.invalid)),
        ("overload", Raw::u64(0)),
        ("sent", Raw::u32(0)),
        ("procname", Raw::text(&one.process)),
        ("requests", Raw::u64(one.requests)),
        ("responses", Raw::u64(one.responses)),
        ("dispatched", Raw::u64(one.events)),
        ("send_retries", Raw::u64(0)),
        ("recv_retries", Raw::u64(0)),
        ("flow_control", Raw::u32(one.flow_control.into())),
        ("flow_control_count", Raw::u64(one.flow_control_count)),
    ]
}
