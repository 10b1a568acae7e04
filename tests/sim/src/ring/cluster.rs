//! The configuration files of the nodes, and the hosts on which they are read.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use corosync_lite::config::{Config, Host};

use super::options::{Options, Transport, Votes};

/// The contents of the configuration file.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The `config_version` setting.
    pub version: u64,
    /// The IDs in the node list.
    pub nodes: Vec<u32>,
    /// The addresses that differ from those with which the hosts begin, by node and link.
    pub moved: BTreeMap<(u32, u8), IpAddr>,
    /// Number of links.
    pub links: u8,
    /// Those of them that the file leaves out.
    pub dropped: BTreeSet<u8>,
    /// Token timeout in milliseconds.
    pub token_ms: u64,
    /// Number of the current key, a single digit.
    pub key: u8,
    /// The transport protocol.
    pub transport: Transport,
    /// The `link_mode` setting.
    pub link_mode: &'static str,
    /// Cipher and hash, if the traffic is encrypted or authenticated.
    pub crypto: Option<(&'static str, &'static str)>,
    /// Additional lines of the `totem` section.
    pub totem: String,
    /// The lines of the `quorum` section.
    pub quorum: String,
}

impl Cluster {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            links: options.links,
            token_ms: options.token_ms,
            link_mode: options.link_mode,
            crypto: options.crypto,
            totem: options.totem.clone(),
            quorum: quorum_section(options.votes).to_owned(),
            ..Self::plain(options.transport, options.nodes)
        }
    }

    /// This many nodes on one unencrypted link, with default timers.
    #[must_use]
    pub fn plain(transport: Transport, nodes: u32) -> Self {
        Self {
            version: 1,
            nodes: (1..=nodes).collect(),
            moved: BTreeMap::new(),
            links: 1,
            dropped: BTreeSet::new(),
            token_ms: 3000,
            key: 1,
            transport,
            link_mode: "passive",
            crypto: None,
            totem: String::new(),
            quorum: quorum_section(Votes::Majority).to_owned(),
        }
    }

    /// As [`Self::plain`], but encrypted.
    #[must_use]
    pub fn knet(nodes: u32) -> Self {
        Self {
            crypto: Some(("aes256", "sha256")),
            ..Self::plain(Transport::Knet, nodes)
        }
    }

    /// Returns whether the traffic is encrypted or authenticated.
    pub(super) fn is_sealed(&self) -> bool {
        self.crypto.is_some()
    }

    /// Returns the address of a node on a link, even if the link is dropped.
    pub(super) fn address(&self, node: u32, link: u8) -> IpAddr {
        let moved = self.moved.get(&(node, link)).copied();
        moved.unwrap_or_else(|| address(node, link))
    }

    /// Returns the listed addresses of a node, by link.
    pub(super) fn addresses(&self, node: u32) -> BTreeMap<u8, IpAddr> {
        let links = (0..self.links).filter(|link| !self.dropped.contains(link));
        links.map(|link| (link, self.address(node, link))).collect()
    }

    /// Returns whether a node has the address of another host on this link.
    pub(super) fn is_swapped(&self, link: u8) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|node| place(self.address(*node, link)).0 != *node)
    }

    /// Returns the text of the file.
    pub(super) fn text(&self) -> String {
        let Self {
            version,
            token_ms,
            totem,
            ..
        } = self;
        let transport = match self.transport {
            Transport::Knet => "knet",
            Transport::Udpu => "udpu",
            Transport::Udp => "udp",
        };
        let mut text = format!(
            "totem {{\nversion: 2\ncluster_name: sim\nconfig_version: {version}\n\
             transport: {transport}\ntoken: {token_ms}\n{totem}"
        );
        if self.transport == Transport::Knet {
            text.push_str(&format!("link_mode: {}\n", self.link_mode));
        }
        if let Some((cipher, hash)) = self.crypto {
            text.push_str(&format!(
                "crypto_cipher: {cipher}\ncrypto_hash: {hash}\nkeyfile: key{}\n",
                self.key
            ));
        }
        text.push_str("}\nnodelist {\n");
        for &id in &self.nodes {
            text.push_str(&format!("node {{\nnodeid: {id}\nname: n{id}\n"));
            for (link, address) in self.addresses(id) {
                text.push_str(&format!("ring{link}_addr: {address}\n"));
            }
            text.push_str("}\n");
        }
        text + &format!("}}\nquorum {{\n{}}}\n", self.quorum)
    }

    /// Parses the file as the given node does.
    ///
    /// # Panics
    /// If the simulator generated an invalid file.
    #[must_use]
    pub fn config(&self, node: u32) -> Config {
        match Config::read(self.text().as_bytes(), &Machine(node)) {
            Ok(config) => config,
            Err(error) => panic!("{error}\n{}", self.text()),
        }
    }
}

fn quorum_section(votes: Votes) -> &'static str {
    match votes {
        Votes::NoProvider => "",
        Votes::Majority => "provider: corosync_votequorum\n",
        Votes::WaitForAll => "provider: corosync_votequorum\nwait_for_all: 1\n",
        Votes::TieBreaker => "provider: corosync_votequorum\nauto_tie_breaker: 1\n",
        Votes::TwoNode => "provider: corosync_votequorum\ntwo_node: 1\n",
        Votes::LastManStanding => {
            "provider: corosync_votequorum\nlast_man_standing: 1\n\
             last_man_standing_window: 2000\n"
        }
    }
}

/// The host of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Machine(pub(super) u32);

impl Host for Machine {
    fn name(&self) -> String {
        format!("n{}", self.0)
    }

    fn addresses(&self) -> Vec<IpAddr> {
        (0..8).map(|link| address(self.0, link)).collect()
    }

    fn read_key(&self, path: &str) -> Result<Vec<u8>, String> {
        Ok(vec![path.bytes().last().unwrap_or(0); 256])
    }
}

/// Returns the address with which a node begins on a link.
pub(super) fn address(node: u32, link: u8) -> IpAddr {
    other_address(node, link, 0)
}

/// Returns one of the addresses that a node can have on a link.
pub(super) fn other_address(node: u32, link: u8, number: u8) -> IpAddr {
    let last = u8::try_from(node).unwrap_or(u8::MAX);
    IpAddr::V4(Ipv4Addr::new(10, number, link, last))
}

/// Returns the node and the link of an address.
pub(super) fn place(address: IpAddr) -> (u32, u8) {
    match address {
        IpAddr::V4(ip) => (u32::from(ip.octets()[3]), ip.octets()[2]),
        IpAddr::V6(_) => (0, 0),
    }
}
