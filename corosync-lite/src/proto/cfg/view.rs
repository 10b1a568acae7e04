//! The command service's view of the ring, and the status reports made from it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::config::{Config, Transport};
use crate::proto::{knet, srp};
use crate::service::cfg::{LinkStatus, NodeStatus};
use crate::wire::NodeId;

/// Default time for clients to answer a shutdown request.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// MTU of the node's link to itself.
const OWN_MTU: u32 = 65_535;

/// State of a link to another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkState {
    /// Pongs are arriving.
    pub connected: bool,
    /// Maximum payload in bytes.
    pub mtu: u32,
}

/// The ring as the command service sees it.
pub(crate) trait View {
    /// This node.
    fn local(&self) -> NodeId;
    /// The transport for datagrams.
    fn transport(&self) -> Transport;
    /// All configured nodes, in ascending order.
    fn nodes(&self) -> Vec<NodeId>;
    /// A node's addresses by link; empty for an unknown node.
    fn addresses(&self, node: NodeId) -> BTreeMap<u8, IpAddr>;
    /// Whether the node is in the ring.
    fn is_member(&self, node: NodeId) -> bool;
    /// Whether messages can be sent to a node.
    fn is_reachable(&self, node: NodeId) -> bool;
    /// A link to a node, if the transport has it; `knet` has no link from a node to itself.
    fn link(&self, node: NodeId, link: u8) -> Option<LinkState>;
    /// The addresses of this node and of the other on a link. After a reload, they may still be the old ones.
    fn ends(&self, _node: NodeId, _link: u8) -> Option<(IpAddr, IpAddr)> {
        None
    }
    /// How long clients may take to answer a shutdown request: the key `cfg.shutdown_timeout`.
    fn shutdown_timeout(&self) -> Duration {
        SHUTDOWN_TIMEOUT
    }
}

/// The view of a node with its configuration and transport.
#[derive(Clone, Debug)]
pub(crate) struct FromConfig<'a> {
    /// This node.
    pub local: NodeId,
    /// The active configuration.
    pub config: &'a Config,
    /// Members of the ring.
    pub members: &'a BTreeSet<NodeId>,
    /// All links of the transport; empty for transports without links.
    pub links: Vec<knet::LinkStatus>,
    /// For those transports, the address at which each other node is reached.
    pub plain_addresses: Option<&'a BTreeMap<NodeId, IpAddr>>,
    /// The key `cfg.shutdown_timeout` in milliseconds.
    pub shutdown_timeout_ms: Option<u32>,
}

impl View for FromConfig<'_> {
    fn local(&self) -> NodeId {
        self.local
    }

    fn transport(&self) -> Transport {
        self.config.totem.transport
    }

    fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<_> = self
            .config
            .nodes
            .iter()
            .map(|node| NodeId(node.id))
            .collect();
        nodes.sort_unstable();
        nodes
    }

    fn addresses(&self, node: NodeId) -> BTreeMap<u8, IpAddr> {
        let mut nodes = self.config.nodes.iter();
        let found = nodes.find(|other| other.id == node.0);
        let mut addresses = found.map(|node| node.addresses.clone()).unwrap_or_default();
        if let Some(in_use) = self.plain_addresses.and_then(|all| all.get(&node)) {
            addresses.values_mut().for_each(|it| *it = *in_use);
        }
        addresses
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.members.contains(&node)
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        match self.transport() {
            Transport::Knet => {
                let mut links = self.links.iter();
                node == self.local || links.any(|link| link.host == node && link.usable)
            }
            // These transports know only the ring.
            Transport::Udpu | Transport::Udp => self.is_member(node),
        }
    }

    fn link(&self, node: NodeId, link: u8) -> Option<LinkState> {
        if self.transport() != Transport::Knet {
            return Some(LinkState {
                connected: self.is_member(node),
                mtu: payload(self.config.totem.netmtu),
            });
        }
        let mut links = self.links.iter();
        let found = links.find(|state| state.host == node && state.link == link);
        found.map(|state| LinkState {
            connected: state.up,
            mtu: u32::try_from(state.data_room).unwrap_or(u32::MAX),
        })
    }

    fn ends(&self, node: NodeId, link: u8) -> Option<(IpAddr, IpAddr)> {
        let mut links = self.links.iter();
        let found = links.find(|state| state.host == node && state.link == link);
        found.map(|state| (state.local.ip(), state.remote.ip()))
    }

    fn shutdown_timeout(&self) -> Duration {
        let configured = self.shutdown_timeout_ms;
        configured.map_or(SHUTDOWN_TIMEOUT, |ms| Duration::from_millis(ms.into()))
    }
}

/// The payload of the ring's datagrams, without headers.
fn payload(net_mtu: u32) -> u32 {
    let ring = srp::Config::default().with_net_mtu(usize::try_from(net_mtu).unwrap_or(usize::MAX));
    u32::try_from(ring.frame_len_max).unwrap_or(u32::MAX)
}

/// The name of each local link, with one status character per node.
pub(super) fn ring_status(view: &dyn View) -> Vec<(String, String)> {
    let known: Vec<_> = view.nodes();
    let addresses: BTreeMap<_, _> = known
        .iter()
        .map(|node| (*node, view.addresses(*node)))
        .collect();
    let of_node = |node: NodeId, link: u8| {
        if node == view.local() {
            return 'n';
        }
        let configured = addresses
            .get(&node)
            .is_some_and(|of| of.contains_key(&link));
        match view.link(node, link) {
            Some(state) if configured && state.connected => '3',
            Some(_) if configured => '1',
            None if configured => '?',
            _ => 'd',
        }
    };
    let own = view.addresses(view.local());
    own.iter()
        .map(|(link, address)| {
            let status = match view.transport() {
                Transport::Knet => known.iter().map(|node| of_node(*node, *link)).collect(),
                Transport::Udpu | Transport::Udp => "OK".to_owned(),
            };
            (format!("{link} {address}"), status)
        })
        .collect()
}

/// All links to a node; `None` for an unknown node.
pub(super) fn node_status(node: NodeId, view: &dyn View) -> Option<NodeStatus> {
    let mut addresses = view.addresses(node);
    if addresses.is_empty() {
        return None;
    }
    let mut own = view.addresses(view.local());
    for number in 0..knet::MAX_LINKS {
        if let Some((from, to)) = view.ends(node, number) {
            own.insert(number, from);
            addresses.insert(number, to);
        }
    }
    let mut links = vec![LinkStatus::default(); 1 + usize::from(*addresses.keys().next_back()?)];
    for (number, address) in &addresses {
        if let Some(link) = links.get_mut(usize::from(*number)) {
            *link = link_status(node, *number, *address, &own, view);
        }
    }
    Some(NodeStatus {
        nodeid: node.0,
        reachable: view.is_reachable(node),
        links,
        ..NodeStatus::default()
    })
}

fn link_status(
    node: NodeId,
    number: u8,
    address: IpAddr,
    own: &BTreeMap<u8, IpAddr>,
    view: &dyn View,
) -> LinkStatus {
    let enabled = |connected, mtu, source: IpAddr, destination: Option<IpAddr>| LinkStatus {
        enabled: true,
        connected,
        dynconnected: false,
        mtu,
        source: source.to_string(),
        destination: destination.map_or_else(String::new, |address| address.to_string()),
    };
    let is_own = node == view.local();
    match (view.transport(), view.link(node, number), own.get(&number)) {
        (Transport::Udpu | Transport::Udp, state, _) => {
            // Tools show this address as the node's address.
            let state = state.unwrap_or_default();
            enabled(state.connected, state.mtu, address, None)
        }
        // A node's link to itself is always the first one.
        (Transport::Knet, ..) if is_own && number == 0 => {
            enabled(true, OWN_MTU, address, Some(address))
        }
        (Transport::Knet, Some(state), Some(source)) if !is_own => {
            enabled(state.connected, state.mtu, *source, Some(address))
        }
        (Transport::Knet, ..) => LinkStatus::default(),
    }
}
