//! Validated values: names of nodes and clusters, links, fingerprints.
//!
//! Invariant: a parsed value is safe to use in a configuration or a path.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use clap::Args;
use ipnet::IpNet;

/// Highest link number.
pub(crate) const LINK_MAX: u8 = 7;
/// Maximum length of a cluster name; certificates and other tools have no room for more.
const CLUSTER_NAME_MAX: usize = 15;
/// Maximum length of a label in a host name.
const NODE_NAME_MAX: usize = 63;

/// Why a value is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// Not a valid node name.
    #[error(
        "'{0}' is not a valid node name: use 1 to {NODE_NAME_MAX} letters, digits and '-', not '-' at the ends"
    )]
    Name(String),
    /// Not a valid cluster name.
    #[error(
        "'{0}' is not a valid cluster name: use 1 to {CLUSTER_NAME_MAX} letters, digits and '-', not '-' at the ends"
    )]
    ClusterName(String),
    /// Neither an address nor a host name.
    #[error("'{0}' is neither an IP address nor a host name")]
    Address(String),
    /// Not an integer from 0 to 255.
    #[error("priority '{0}' is not a number from 0 to 255")]
    Priority(String),
    /// An unknown part of a link.
    #[error("unknown part '{0}': use [address=]ADDRESS[,priority=0..255]")]
    LinkPart(String),
    /// A part of a link that is missing or repeated.
    #[error("a link needs one address and at most one priority")]
    LinkParts,
    /// Not a valid fingerprint.
    #[error(
        "'{0}' is not a valid fingerprint: use 32 pairs of hexadecimal digits, separated by \
        colons"
    )]
    Fingerprint(String),
}

/// Name of a node: a single label of a host name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeName(String);

/// Name of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterName(String);

/// The value of `--linkN`: the address of a node on that link, and the link's priority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// IP address or host name.
    pub address: String,
    /// The link with the highest priority carries the traffic.
    pub priority: Option<u8>,
}

/// Addresses of a node by link.
#[derive(Args, Clone, Debug, Default)]
pub struct Links {
    /// Address on link 0: [address=]IP[,priority=0..255]; the highest priority is preferred
    #[arg(long, value_name = "LINK")]
    pub link0: Option<Link>,
    /// Address on link 1, as --link0
    #[arg(long, value_name = "LINK")]
    pub link1: Option<Link>,
    /// Address on link 2, as --link0
    #[arg(long, value_name = "LINK")]
    pub link2: Option<Link>,
    /// Address on link 3, as --link0
    #[arg(long, value_name = "LINK")]
    pub link3: Option<Link>,
    /// Address on link 4, as --link0
    #[arg(long, value_name = "LINK")]
    pub link4: Option<Link>,
    /// Address on link 5, as --link0
    #[arg(long, value_name = "LINK")]
    pub link5: Option<Link>,
    /// Address on link 6, as --link0
    #[arg(long, value_name = "LINK")]
    pub link6: Option<Link>,
    /// Address on link 7, as --link0
    #[arg(long, value_name = "LINK")]
    pub link7: Option<Link>,
}

impl Links {
    /// The given links, by number.
    #[must_use]
    pub(crate) fn given(&self) -> BTreeMap<u8, Link> {
        let all = [
            &self.link0,
            &self.link1,
            &self.link2,
            &self.link3,
            &self.link4,
            &self.link5,
            &self.link6,
            &self.link7,
        ];
        (0..)
            .zip(all)
            .filter_map(|(number, link)| Some((number, link.clone()?)))
            .collect()
    }
}

/// SHA-256 fingerprint of a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl NodeName {
    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text.len() <= NODE_NAME_MAX && is_label(text) {
            Ok(Self(text.to_owned()))
        } else {
            Err(ValueError::Name(text.to_owned()))
        }
    }
}

impl AsRef<OsStr> for NodeName {
    fn as_ref(&self) -> &OsStr {
        self.0.as_ref()
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl ClusterName {}

impl FromStr for ClusterName {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if is_label(text) && text.len() <= CLUSTER_NAME_MAX {
            Ok(Self(text.to_owned()))
        } else {
            Err(ValueError::ClusterName(text.to_owned()))
        }
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Link {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let (mut address, mut priority) = (None, None);
        for (position, part) in text.split(',').enumerate() {
            match part.split_once('=') {
                Some(("address", value)) if address.is_none() => address = Some(value),
                Some(("priority", value)) if priority.is_none() => {
                    let number = value.parse();
                    priority = Some(number.map_err(|_| ValueError::Priority(value.to_owned()))?);
                }
                None if position == 0 => address = Some(part),
                Some(("address" | "priority", _)) => return Err(ValueError::LinkParts),
                _ => return Err(ValueError::LinkPart(part.to_owned())),
            }
        }
        let address = address.ok_or(ValueError::LinkParts)?;
        if !is_address(address) {
            return Err(ValueError::Address(address.to_owned()));
        }
        Ok(Self {
            address: address.to_owned(),
            priority,
        })
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.priority {
            Some(priority) => write!(f, "address={},priority={priority}", self.address),
            None => write!(f, "address={}", self.address),
        }
    }
}

impl Fingerprint {
    /// Wraps a hash.
    #[must_use]
    pub(crate) fn new(hash: [u8; 32]) -> Self {
        Self(hash)
    }
}

impl FromStr for Fingerprint {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let refused = || ValueError::Fingerprint(text.to_owned());
        let mut hash = [0; 32];
        let mut pairs = text.split(':');
        for byte in &mut hash {
            let pair = pairs
                .next()
                .filter(|pair| pair.len() == 2)
                .ok_or_else(refused)?;
            if !pair.bytes().all(|digit| digit.is_ascii_hexdigit()) {
                return Err(refused());
            }
            *byte = u8::from_str_radix(pair, 16).map_err(|_| refused())?;
        }
        match pairs.next() {
            Some(_) => Err(refused()),
            None => Ok(Self(hash)),
        }
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, byte) in self.0.iter().enumerate() {
            let colon = if position == 0 { "" } else { ":" };
            write!(f, "{colon}{byte:02X}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({self})")
    }
}

/// Whether a text consists of letters, digits, and dashes between them.
fn is_label(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    !text.is_empty() && text.bytes().all(inner) && !text.starts_with('-') && !text.ends_with('-')
}

/// Parses an IP address. Link-local ones may include their interface, as in `fe80::1%eth0`.
#[must_use]
pub(crate) fn ip(text: &str) -> Option<IpAddr> {
    let Some((address, zone)) = text.split_once('%') else {
        return text.parse().ok();
    };
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_zone = !zone.is_empty() && zone.bytes().all(allowed);
    let address: Ipv6Addr = address.parse().ok().filter(|_| is_zone)?;
    address.is_unicast_link_local().then_some(address.into())
}

/// Whether a text is an IP address or a valid DNS name.
#[must_use]
pub(crate) fn is_address(text: &str) -> bool {
    ip(text).is_some()
        || (text.len() <= 253
            && text.bytes().any(|byte| byte.is_ascii_alphabetic())
            && text
                .split('.')
                .all(|label| label.len() <= NODE_NAME_MAX && is_label(label)))
}

/// Parses a boolean as Proxmox VE does.
pub(crate) fn boolean(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "1" | "on" | "yes" | "true" => Some(true),
        "0" | "off" | "no" | "false" => Some(false),
        _ => None,
    }
}

/// Formats items as a list with commas.
pub(crate) fn listed(items: impl IntoIterator<Item: ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(", ")
}

/// Parses an option that takes a network.
///
/// # Errors
/// If it is not a network.
pub(crate) fn network(text: &str) -> Result<IpNet, &'static str> {
    text.parse()
        .map_err(|_| "not a network in CIDR notation, such as 10.0.0.0/24")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertText as _;

    #[test]
    fn links_have_address_and_optional_priority() {
        let link = |text: &str| text.parse::<Link>();
        let plain = Link {
            address: "10.0.0.1".to_owned(),
            priority: None,
        };
        assert_eq!(link("10.0.0.1"), Ok(plain.clone()));
        assert_eq!(link("address=10.0.0.1"), Ok(plain.clone()));
        let wanted = Link {
            priority: Some(255),
            ..plain
        };
        assert_eq!(link("10.0.0.1,priority=255"), Ok(wanted.clone()));
        assert_eq!(link("priority=255,address=10.0.0.1"), Ok(wanted.clone()));
        assert_eq!(link(&wanted.to_string()), Ok(wanted));
        assert!(link("fd00::1").is_ok());
        assert!(link("fe80::1%eth0.5").is_ok());
        assert!(link("node-1.example.com").is_ok());
        for refused in [
            "",
            "10.0.0.256",
            "10.0.0.1,priority=256",
            "10.0.0.1,priority=",
            "a_b",
            "-a",
            "priority=1",
            "address=a,address=b",
            "a,b",
            "a,mtu=9",
            "a,priority=1,priority=2",
            "a b",
            "a\nb",
            "a{",
            "fe80::1%",
            "fd00::1%eth0",
            "10.0.0.1%eth0",
        ] {
            assert!(link(refused).is_err(), "{refused:?}");
        }
    }

    #[test]
    fn names_are_labels() {
        for name in ["n", "N1", "pve-01", "1"] {
            assert_eq!(name.parse::<NodeName>().unwrap().as_str(), name);
        }
        for refused in ["", "-", "a-", "a.b", "a_b", "a/b", "..", "\u{e4}"] {
            assert!(refused.parse::<NodeName>().is_err(), "{refused:?}");
        }
        assert!("a".repeat(64).parse::<NodeName>().is_err());
        assert!("a".repeat(15).parse::<ClusterName>().is_ok());
        let long = "a".repeat(16).parse::<ClusterName>();
        assert_eq!(long, Err(ValueError::ClusterName("a".repeat(16))));
        let refused = "a b".parse::<ClusterName>().unwrap_err().to_string();
        refused.assert_contains("use 1 to 15 letters");
    }

    #[test]
    fn fingerprints_ignore_case() {
        let text = ["AB"; 32].join(":");
        let read: Fingerprint = text.to_lowercase().parse().unwrap();
        assert_eq!(read.to_string(), text);
        assert_eq!(read, Fingerprint::new([0xab; 32]));
        let [short, long] = [31, 33].map(|pairs| vec!["AB"; pairs].join(":"));
        for refused in ["", "AB", &short, &long, &["+1"; 32].join(":")] {
            assert!(refused.parse::<Fingerprint>().is_err(), "{refused:?}");
        }
    }
}
