//! What reading a configuration needs to know about the machine.

use std::net::{IpAddr, Ipv4Addr};

use super::syntax::Document;

/// The address families that a name resolves to, in order of preference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IpVersion {
    /// IPv4 only.
    V4,
    /// IPv6 only.
    V6,
    /// IPv4, falling back to IPv6.
    V4Then6,
    /// IPv6, falling back to IPv4.
    #[default]
    V6Then4,
}

impl IpVersion {
    /// The first address of the most preferred family.
    pub fn choose(self, addresses: &[IpAddr]) -> Option<IpAddr> {
        let first = |v4: bool| {
            addresses
                .iter()
                .copied()
                .find(|address| address.is_ipv4() == v4)
        };
        match self {
            Self::V4 => first(true),
            Self::V6 => first(false),
            Self::V4Then6 => first(true).or_else(|| first(false)),
            Self::V6Then4 => first(false).or_else(|| first(true)),
        }
    }
}

/// The machine, as far as reading a configuration is concerned. Reading itself does no I/O.
///
/// The default methods describe a machine without name service and users: addresses resolve to
/// themselves.
pub trait Host {
    /// Its name, as reported by `uname`.
    fn name(&self) -> String;
    /// The addresses of its interfaces.
    fn addresses(&self) -> Vec<IpAddr>;
    /// The name of an address, if the resolver knows one.
    fn name_of(&self, _address: IpAddr) -> Option<String> {
        None
    }
    /// All addresses of a name; an address resolves to itself.
    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        name.parse().into_iter().collect()
    }
    /// Why a name has no address yet, if it may get one later: the node is then accepted without an
    /// address, and the name is looked up again. `None` if it never will.
    fn unresolved(&self, _name: &str) -> Option<&'static str> {
        None
    }
    /// The ID of a user.
    fn user_id(&self, _name: &str) -> Option<u32> {
        None
    }
    /// The ID of a group.
    fn group_id(&self, _name: &str) -> Option<u32> {
        None
    }
    /// Whether corosync-lite may run with the text, and not only Corosync, which has more features.
    fn has_corosync_lite(&self) -> bool {
        true
    }
    /// The first bytes of a key file, at most 4096.
    ///
    /// # Errors
    /// The reason as text.
    fn read_key(&self, path: &str) -> Result<Vec<u8>, String>;
}

/// Represents whichever cluster node a text is meant for. What only that machine can know (names,
/// users, key files) is assumed to be correct.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnyNode {
    name: String,
    /// All nodes run Corosync.
    pub is_corosync: bool,
}

impl AnyNode {
    /// The first node in the text's node list.
    pub fn of(text: &[u8]) -> Self {
        let document = Document::parse(text).unwrap_or_default();
        let lists = document.root().named("nodelist");
        let first = lists.rev().find_map(|list| list.named("node").next());
        let named = |key| first.and_then(|node| node.value(key));
        let name = named("name").or_else(|| named("ring0_addr"));
        Self {
            name: name.unwrap_or_default().to_owned(),
            is_corosync: false,
        }
    }
}

impl Host for AnyNode {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn has_corosync_lite(&self) -> bool {
        !self.is_corosync
    }

    fn addresses(&self) -> Vec<IpAddr> {
        Vec::new()
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        // A link-local address names its interface.
        let address = name.split_once('%').map_or(name, |(address, _)| address);
        if let Ok(address) = address.parse() {
            return vec![address];
        }
        let last = name.rsplit('.').next().unwrap_or_default();
        if last.starts_with(|c: char| c.is_ascii_digit()) {
            return short_address(name).into_iter().map(IpAddr::V4).collect();
        }
        Vec::new()
    }

    fn unresolved(&self, name: &str) -> Option<&'static str> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let last = name.rsplit('.').next().unwrap_or_default();
        let is_name = last.starts_with(|c: char| !c.is_ascii_digit()) && name.bytes().all(allowed);
        is_name.then_some("only the node itself may know it")
    }

    fn user_id(&self, _name: &str) -> Option<u32> {
        Some(0)
    }

    fn group_id(&self, _name: &str) -> Option<u32> {
        Some(0)
    }

    fn read_key(&self, _path: &str) -> Result<Vec<u8>, String> {
        Ok(vec![0; 128])
    }
}

/// Parses a short address as resolvers accept it: up to four numbers, octal after a leading 0,
/// where the last number fills the remaining bytes.
pub(crate) fn short_address(text: &str) -> Option<Ipv4Addr> {
    let number = |part: &str| match part.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None if part.starts_with('0') => u32::from_str_radix(part, 8).ok(),
        None => part.parse().ok(),
    };
    let numbers: Vec<u32> = text.split('.').map(number).collect::<Option<_>>()?;
    let (last, first) = numbers.split_last()?;
    let room = 32_usize
        .checked_sub(first.len() * 8)
        .filter(|bits| *bits > 0)?;
    let fits = room == 32 || *last < 1 << room;
    let start = (0_u32..).zip(first).try_fold(0, |sum, (at, part)| {
        (*part < 256).then_some(sum | part << (24 - 8 * at))
    })?;
    fits.then(|| Ipv4Addr::from(start | last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_node_distinguishes_names_from_invalid_addresses() {
        let found = |name: &str| AnyNode::default().resolve(name);
        let is = |name: &str, address: &str| {
            assert_eq!(found(name), [address.parse::<IpAddr>().unwrap()], "{name}");
        };
        is("10.0.0.2", "10.0.0.2");
        is("10.77.2", "10.77.0.2");
        is("10.77.000.010", "10.77.0.8");
        is("1", "0.0.0.1");
        is("fe80::2%eth0", "fe80::2");
        assert!(found("n2.example.com").is_empty());
        let is_name = |name: &str| AnyNode::default().unresolved(name).is_some();
        assert!(is_name("n2.example.com"));
        for bad in [
            "",
            "10.0.0.256",
            "10.0.0.1.2",
            "10.0.0.1:5405",
            "10.0.0.2/24",
            "10.0.0.08",
            "fd00::x",
            "n2 # x",
        ] {
            assert!(found(bad).is_empty() && !is_name(bad), "{bad}");
        }
    }
}
