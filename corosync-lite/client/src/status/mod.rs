//! Status of the daemon on this host, for people and programs.
//!
//! All data comes from the local services, so it also works with Corosync, as far as its services
//! provide the data.
//!
//! | module | does |
//! |---|---|
//! | `ask` | queries the services |
//! | `render` | formats the status as text |

mod ask;
mod render;

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Serialize;

use crate::service::{Status as Code, votequorum};

pub use ask::ask;

/// The status report.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Status {
    /// The ID of this node.
    pub node: u32,
    /// Name of the cluster.
    pub cluster: Option<String>,
    /// Version of the active configuration.
    pub config_version: Option<u64>,
    /// The transport for datagrams.
    pub transport: String,
    /// The membership.
    pub ring: Ring,
    /// The quorum state and its reason.
    pub quorum: Quorum,
    /// All nodes in the configuration, and members that are missing from it.
    pub nodes: Vec<Node>,
    /// Active timers (in milliseconds) and counters, as under `runtime.config.totem`.
    pub settings: BTreeMap<String, u32>,
    /// Counters of the ring, as under `stats.srp`.
    pub counters: BTreeMap<String, u64>,
    /// Dropped datagrams by reason.
    pub dropped: BTreeMap<String, u64>,
}

impl Status {
    /// Whether the daemon stays alone at present, because it has tried in vain to form a ring.
    #[must_use]
    pub fn is_backing_off(&self) -> bool {
        self.counters
            .get("backing_off")
            .is_some_and(|flag| *flag != 0)
    }

    /// How often it has done so since its start.
    #[must_use]
    pub fn back_offs(&self) -> u64 {
        self.counters.get("back_offs").copied().unwrap_or(0)
    }
}

/// What [`Status::is_backing_off`] means.
pub const BACKING_OFF: &str = "backing off: no ring formed for a long time, so this node stays alone for a moment to let the others form one";

/// The membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Ring {
    /// The ring ID, as in the log.
    pub id: String,
    /// Its sequence number.
    #[serde(skip)]
    pub seq: u64,
    /// Its members.
    pub members: Vec<u32>,
}

/// The quorum state and its reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Quorum {
    /// Whether this partition is quorate.
    pub quorate: bool,
    /// The quorum provider; if `None`, every partition is quorate.
    pub provider: Option<String>,
    /// The vote count, if votes are counted.
    pub votes: Option<Votes>,
    /// The same as text.
    pub words: String,
}

/// The vote count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Votes {
    /// Expected votes of all nodes and the device.
    pub expected: u32,
    /// Votes present.
    pub present: u32,
    /// Votes required.
    pub needed: u32,
    /// Active options.
    pub options: Vec<&'static str>,
    /// Name and votes of the quorum device.
    pub device: Option<(String, u32)>,
}

/// A node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Node {
    /// Its ID.
    pub id: u32,
    /// Its name.
    pub name: Option<String>,
    /// Its votes, if counted and known.
    pub votes: Option<u32>,
    /// Everything known about its votes.
    #[serde(skip)]
    pub counted: Option<votequorum::Info>,
    /// Its address on the first link, or the daemon's error code.
    #[serde(skip)]
    pub address: Option<Result<IpAddr, Code>>,
    /// Whether it is in the ring.
    pub member: bool,
    /// Whether a link to it works; `None` for this node, and for transports that do not monitor
    /// links.
    pub reachable: Option<bool>,
    /// Links to it by number.
    pub links: BTreeMap<u8, Link>,
    /// Names that could not be resolved to addresses yet, by link.
    pub unresolved: BTreeMap<u8, String>,
}

/// A link to a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Link {
    /// Whether the link is up.
    pub up: bool,
    /// Local address.
    pub from: String,
    /// Address of the node.
    pub to: String,
    /// Payload per datagram.
    pub mtu: u32,
    /// Average round-trip time in milliseconds.
    pub latency_ms: Option<f64>,
    /// Number of times the link came up.
    pub ups: Option<u64>,
    /// Number of times the link went down.
    pub downs: Option<u64>,
    /// Share of the recent pings that were lost, if that happens again and again. Corosync does not
    /// measure it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss_percent: Option<u64>,
}
