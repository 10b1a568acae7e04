//! The settings of a configuration, with all defaults filled in.
//!
//! A [`Config`] has passed all checks; nothing needs to be validated after it. Times are in
//! milliseconds unless the name says otherwise, as in the configuration map.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use super::host::IpVersion;
use super::keys::Keys;

/// Links are numbered 0 to 7.
pub(super) const LINK_MAX: u8 = 7;

/// A configuration that a daemon can run with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The `totem` section.
    pub totem: Totem,
    /// Links in use, by number.
    pub links: BTreeMap<u8, Link>,
    /// Nodes in file order. Empty only for `udp` without a node list.
    pub nodes: Vec<Node>,
    /// Position of this node in the list.
    pub local: Option<usize>,
    /// The `quorum` section.
    pub quorum: Quorum,
    /// Settings that have no effect or a doubtful one.
    pub warnings: Vec<Warning>,
    /// All keys as the configuration map shows them.
    pub keys: Keys,
}

/// A warning for the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {text}")]
pub struct Warning {
    /// The key in question.
    pub key: String,
    /// The message.
    pub text: Cow<'static, str>,
}

impl Warning {
    pub(super) fn new(key: &str, text: impl Into<Cow<'static, str>>) -> Self {
        Self {
            key: key.to_owned(),
            text: text.into(),
        }
    }
}

/// The transport for datagrams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// Links with encryption and failover.
    #[default]
    Knet,
    /// Unicast without encryption.
    Udpu,
    /// Multicast without encryption.
    Udp,
}

/// Which links carry traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkMode {
    /// The best link.
    #[default]
    Passive,
    /// All links.
    Active,
    /// One link after another.
    RoundRobin,
}

/// Cipher for datagrams. Keep the order: its number is part of the ID by which nodes compare keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "their own names")]
pub enum Cipher {
    None,
    Aes128,
    Aes192,
    Aes256,
}

impl Cipher {
    /// Parses the cipher's name in the configuration file.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "none" => Self::None,
            "aes128" | "aes-128-cbc" => Self::Aes128,
            "aes192" | "aes-192-cbc" => Self::Aes192,
            "aes256" | "aes-256-cbc" => Self::Aes256,
            _ => return None,
        })
    }
}

/// Hash that authenticates datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "their own names")]
pub enum Hash {
    Md5,
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

/// How datagrams are sealed.
#[derive(Clone, PartialEq, Eq)]
pub struct Crypto {
    /// With `None`, datagrams are authenticated but not encrypted.
    pub cipher: Cipher,
    /// Always set: a cipher without a hash is rejected.
    pub hash: Hash,
    /// 128 to 4096 bytes.
    pub key: Vec<u8>,
}

impl fmt::Debug for Crypto {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The key must never reach a log.
        let mut shown = f.debug_struct("Crypto");
        shown
            .field("cipher", &self.cipher)
            .field("hash", &self.hash)
            .finish_non_exhaustive()
    }
}

/// The `totem` section without its interfaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Totem {
    /// Increases with each change of the file; 0 if absent.
    pub config_version: u64,
    /// Name of the cluster.
    pub cluster_name: Option<String>,
    /// The transport for datagrams.
    pub transport: Transport,
    /// Which addresses names resolve to.
    pub ip_version: IpVersion,
    /// Which links carry traffic.
    pub link_mode: LinkMode,
    /// `None`: datagrams are sent in the clear.
    pub crypto: Option<Crypto>,
    /// Timers and counters of the ring.
    pub timers: Timers,
    /// Largest datagram of the ring, before transport overhead.
    pub netmtu: u32,
    /// IP packet size; 0 for path MTU discovery.
    pub knet_mtu: u32,
    /// Seconds between two runs of path MTU discovery.
    pub knet_pmtud_interval_s: u32,
    /// Compression model, threshold in bytes and level, if enabled.
    pub compression: Option<(String, u32, i32)>,
    /// The on/off settings.
    pub switches: Switches,
}

/// On/off settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Switches {
    /// Drop datagrams from addresses that are not in the node list.
    pub block_unlisted_ips: bool,
    /// Stop holding the token when a message is retransmitted.
    pub cancel_token_hold_on_retransmit: bool,
}

/// Active timers (ms) and counters of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "named as the keys below runtime.config.totem")]
pub struct Timers {
    pub token: u32,
    /// `token` without the addition for each node; not in the map.
    pub token_base: u32,
    pub token_warning: u32,
    pub token_retransmit: u32,
    pub hold: u32,
    pub token_retransmits_before_loss_const: u32,
    pub join: u32,
    pub send_join: u32,
    pub consensus: u32,
    pub merge: u32,
    pub downcheck: u32,
    pub fail_recv_const: u32,
    pub seqno_unchanged_const: u32,
    pub heartbeat_failures_allowed: u32,
    pub max_network_delay: u32,
    pub window_size: u32,
    pub max_messages: u32,
    pub miss_count_const: u32,
}

/// One link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// UDP port.
    pub port: u16,
    /// Used in passive mode; the highest wins.
    pub priority: u8,
    /// Milliseconds between pings.
    pub ping_interval: u32,
    /// Milliseconds without a pong before the link goes down.
    pub ping_timeout: u32,
    /// Averaging window of the latency.
    pub ping_precision: u32,
    /// Pongs required before the link comes up.
    pub pong_count: u32,
    /// Multicast address for `udp`.
    pub multicast: Option<IpAddr>,
    /// Multicast TTL.
    pub ttl: u8,
    /// Network to bind to if there is no node list.
    pub bind_network: Option<IpAddr>,
}

/// A node in the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Node ID, never 0.
    pub id: u32,
    /// The `name` key.
    pub name: Option<String>,
    /// Resolved addresses by link.
    pub addresses: BTreeMap<u8, IpAddr>,
    /// Names without an address yet, by link.
    pub unresolved: BTreeMap<u8, Unresolved>,
    /// Votes of the node.
    pub votes: u32,
}

/// A name to be looked up again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unresolved {
    /// The name as written.
    pub name: String,
    /// The resolver's error.
    pub cause: &'static str,
}

impl Node {
    /// The links on which the node has or will have an address.
    pub(crate) fn links(&self) -> impl Iterator<Item = u8> {
        let all = self.addresses.keys().chain(self.unresolved.keys());
        all.copied()
    }

    /// Whether the node is on this link.
    pub(crate) fn has_link(&self, link: u8) -> bool {
        self.links().any(|other| other == link)
    }
}

/// The `quorum` section as written; the quorum module evaluates it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quorum {
    /// The `provider` key. `None`: quorum is disabled and the node always counts as quorate.
    pub provider: Option<String>,
    /// Total number of possible votes.
    pub expected_votes: Option<u32>,
    /// Votes of this node if there is no node list.
    pub votes: Option<u32>,
    /// One of two nodes is enough for quorum.
    pub two_node: bool,
    /// If absent, follows `two_node`.
    pub wait_for_all: Option<bool>,
    /// Half of the votes can be enough for quorum.
    pub auto_tie_breaker: bool,
    /// Which half wins.
    pub tie_breaker: TieBreaker,
    /// Lowers the quorum as nodes fail one at a time.
    pub last_man_standing: bool,
    /// Milliseconds before the quorum is lowered.
    pub last_man_standing_window: u32,
    /// Lowers the quorum when nodes leave.
    pub allow_downscale: bool,
    /// Remembers the highest expected votes ever seen.
    pub expected_votes_tracking: bool,
    /// The quorum device.
    pub device: Option<Device>,
}

/// The `auto_tie_breaker_node` key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TieBreaker {
    /// The half with the lowest node ID.
    #[default]
    Lowest,
    /// The half with the highest node ID.
    Highest,
    /// The half with the first of these nodes that is present.
    List(Vec<u32>),
}

/// The `quorum.device` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// Never empty.
    pub model: String,
    /// Votes of the device.
    pub votes: Option<u32>,
    /// Milliseconds without a poll before the device counts as dead.
    pub timeout: u32,
    /// The same during synchronization.
    pub sync_timeout: u32,
    /// The node that the device selects is quorate whatever the vote count.
    pub master_wins: bool,
}

impl Config {
    /// This node, if there is a node list.
    pub fn local_node(&self) -> Option<&Node> {
        self.local.and_then(|index| self.nodes.get(index))
    }

    /// The nodes' names in the list on all links, with the address if known.
    pub fn node_names(&self) -> BTreeMap<String, Option<IpAddr>> {
        let positions = self.keys.node_positions();
        let nodes = self.nodes.iter().zip(positions);
        let names = nodes.flat_map(|(node, position)| {
            node.links().filter_map(move |link| {
                let key = format!("nodelist.node.{position}.ring{link}_addr");
                let name = self.keys.entry(&key)?.value.to_text();
                Some((name, node.addresses.get(&link).copied()))
            })
        });
        names.collect()
    }

    /// Names that have no address yet.
    pub fn unresolved(&self) -> impl Iterator<Item = &str> {
        let all = self.nodes.iter().flat_map(|node| node.unresolved.values());
        all.map(|unresolved| unresolved.name.as_str())
    }

    /// The code point that marks all packets; 0 for none.
    pub fn dscp(&self) -> u8 {
        let point = self.keys.number("totem.ip_dscp");
        point.and_then(|it| u8::try_from(it).ok()).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;
