//! The move of a whole cluster to other addresses.
//!
//! Invariant: no new address is an old one, so to apply a move twice changes nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;

use super::conf::{ClusterConf, EditError};

/// `OLD=NEW`: two addresses, or two networks in which each host keeps its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    old: IpNet,
    new: IpNet,
}

impl FromStr for Move {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let network = |text: &str| {
            text.parse()
                .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
                .ok()
        };
        let both = text
            .split_once('=')
            .and_then(|(old, new)| network(old).zip(network(new)));
        let (old, new): (IpNet, IpNet) =
            both.ok_or("write OLD=NEW, with two addresses or two networks")?;
        if (old.prefix_len(), old.max_prefix_len()) != (new.prefix_len(), new.max_prefix_len()) {
            return Err("both must have the same family and size; or name each address".to_owned());
        }
        let (old, new) = (old.trunc(), new.trunc());
        Ok(Self { old, new })
    }
}

/// Moves that do not overlap.
#[derive(Clone, Debug)]
pub(crate) struct Renumbering(Vec<Move>);

impl Renumbering {
    /// Fails with the reason if a new network overlaps an old one.
    pub(crate) fn new(moves: &[Move]) -> Result<Self, String> {
        let overlaps = |new: &IpNet| {
            moves
                .iter()
                .any(|it| it.old.contains(new) || new.contains(&it.old))
        };
        match moves.iter().map(|it| it.new).find(overlaps) {
            Some(new) => Err(format!(
                "{new} is both old and new: go by way of an unused address"
            )),
            None => Ok(Self(moves.to_vec())),
        }
    }

    /// The new address, if this one moves.
    pub(crate) fn moved(&self, address: IpAddr) -> Option<IpAddr> {
        let found = self.0.iter().find(|it| it.old.contains(&address))?;
        with_number_of(found.new, address)
    }

    pub(crate) fn is_new(&self, address: IpAddr) -> bool {
        self.0.iter().any(|it| it.new.contains(&address))
    }

    /// The configuration with the new addresses; its version is the next one if any has moved.
    pub(crate) fn conf(&self, old: &ClusterConf) -> Result<ClusterConf, EditError> {
        let mut new = old.clone();
        for node in old.nodes() {
            for (link, text) in &node.addresses {
                if let Some(address) = text.parse().ok().and_then(|it| self.moved(it)) {
                    new.set_address(&node.name, *link, &address.to_string())?;
                    new.set_version(old.version().saturating_add(1));
                }
            }
        }
        Ok(new)
    }

    /// `/etc/hosts` with the new addresses; everything else stays as it is.
    pub(crate) fn hosts(&self, text: &[u8]) -> Vec<u8> {
        let moved = |line: &[u8]| {
            let rest = line.trim_ascii_start();
            let (word, after) = rest.split_at(rest.iter().position(u8::is_ascii_whitespace)?);
            let address = self.moved(str::from_utf8(word).ok()?.parse().ok()?)?;
            Some(
                [
                    line.strip_suffix(rest)?,
                    address.to_string().as_bytes(),
                    after,
                ]
                .concat(),
            )
        };
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        lines
            .flat_map(|line| moved(line).unwrap_or_else(|| line.to_vec()))
            .collect()
    }
}

/// The address in `network` that has the same host number as `address`.
pub(crate) fn with_number_of(network: IpNet, address: IpAddr) -> Option<IpAddr> {
    match (network, address) {
        (IpNet::V4(net), IpAddr::V4(at)) => {
            let number = at.to_bits() & net.hostmask().to_bits();
            Some(Ipv4Addr::from_bits(net.network().to_bits() | number).into())
        }
        (IpNet::V6(net), IpAddr::V6(at)) => {
            let number = at.to_bits() & net.hostmask().to_bits();
            Some(Ipv6Addr::from_bits(net.network().to_bits() | number).into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::conf;

    fn renumbering(moves: &str) -> Result<Renumbering, String> {
        let moves: Result<Vec<Move>, _> = moves.split(' ').map(str::parse).collect();
        Renumbering::new(&moves?)
    }

    #[test]
    fn hosts_keep_their_numbers_and_the_rest_of_their_line() {
        let it = renumbering("10.0.0.0/24=10.1.0.0/24 fd00::5=fd01::7").unwrap();
        let old = b" 10.0.0.1\tn1 # 10.0.0.1 \xff\r\n#10.0.0.2 n2\n10.0.1.3 n3\nfd00::5 n1";
        let new = b" 10.1.0.1\tn1 # 10.0.0.1 \xff\r\n#10.0.0.2 n2\n10.0.1.3 n3\nfd01::7 n1";
        assert_eq!(it.hosts(old), new);
        assert_eq!(it.hosts(new), new);
    }

    #[test]
    fn version_is_raised_once() {
        let it = renumbering("10.0.0.0/24=10.1.0.0/24").unwrap();
        let new = it.conf(&conf(1..=2, "")).unwrap();
        assert_eq!(new.version(), 5);
        assert_eq!(new.nodes()[1].addresses[&0], "10.1.0.2");
        assert_eq!(it.conf(&new).unwrap(), new);
    }

    #[test]
    fn unclear_moves_are_refused() {
        for moves in [
            "10.0.0.1",
            "n1=10.0.0.2",
            "10.0.0.0/24=10.1.0.0/16",
            "10.0.0.0/32=fd00::/32",
            "10.0.0.1=10.0.0.2 10.0.0.2=10.0.0.1",
        ] {
            assert!(renumbering(moves).is_err(), "{moves}");
        }
    }
}
