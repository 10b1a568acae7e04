//! Changes the address of a node without interrupting the ring.
//!
//! Corosync cannot change the address of an active link: the link must be removed and added again,
//! and at any time another link must work. If there is no other link, a temporary one is used, with
//! the same addresses of the other nodes but another port.
//!
//! Invariant: two consecutive configurations share at least one identical link, and no link has a
//! different address in them.

use std::collections::BTreeMap;

use super::{ClusterConf, EditError};
use crate::cluster::value::LINK_MAX;

impl ClusterConf {
    /// The configurations, in order, that lead from this one to the new address of a node on these
    /// links.
    ///
    /// # Errors
    /// If there is no such node or link, or no link number is free for the temporary link.
    pub(crate) fn address_change_steps(
        &self,
        node: &str,
        links: &[u8],
        address: &str,
    ) -> Result<Vec<Self>, EditError> {
        let mut wanted = self.clone();
        for link in links {
            wanted.set_address(node, *link, address)?;
        }
        let mut steps = Vec::new();
        let mut last = self.clone();
        let mut put = |mut step: Self| {
            step.set_version(last.version().saturating_add(1));
            last = step.clone();
            steps.push(step);
        };
        if self.links().iter().any(|link| !links.contains(link)) {
            put(without(self, links)?);
            put(wanted);
            return Ok(steps);
        }
        let (bridge, addresses) = self.bridge(node, address, links)?;
        let bridged = |conf: &Self| {
            let mut conf = conf.clone();
            conf.add_link(bridge, &addresses, 0).map(|()| conf)
        };
        put(bridged(self)?);
        put(without(&bridged(self)?, links)?);
        put(bridged(&wanted)?);
        put(wanted);
        Ok(steps)
    }

    /// Whether Corosync can switch from another configuration to this one: at least one link stays,
    /// and all links that stay keep their addresses.
    fn can_follow(&self, before: &Self) -> bool {
        let (links, nodes) = (self.links(), before.nodes());
        let both = before
            .links()
            .into_iter()
            .filter(|link| links.contains(link));
        let is_same = |link: &u8| {
            let mut own = self.nodes().into_iter();
            own.all(|node| {
                let same = nodes.iter().find(|it| it.id == node.id && it.id.is_some());
                same.is_none_or(|it| it.addresses.get(link) == node.addresses.get(link))
            })
        };
        let mut both = both.peekable();
        both.peek().is_some() && both.all(|link| is_same(&link))
    }

    /// The configurations that lead back from this one to the `old` one: directly, or in reverse
    /// through those of `between`. Each has a higher version than the one before.
    #[must_use]
    pub(crate) fn rollback_steps(&self, between: &[Self], old: &Self) -> Vec<Self> {
        let between = if old.can_follow(self) { &[] } else { between };
        let mut way: Vec<Self> = Vec::new();
        for step in between.iter().rev().chain([old]) {
            let mut step = step.clone();
            step.raise_above(way.last().unwrap_or(self));
            way.push(step);
        }
        way
    }

    /// The number of the temporary link, and its addresses.
    fn bridge(
        &self,
        node: &str,
        address: &str,
        links: &[u8],
    ) -> Result<(u8, BTreeMap<String, String>), EditError> {
        let used = self.links();
        let mut free = (0..=LINK_MAX).filter(|link| !used.contains(link));
        let bridge = free.next().ok_or(EditError::NoSpareLink)?;
        let first = links.first().copied().unwrap_or_default();
        let mut addresses = BTreeMap::new();
        for other in self.nodes() {
            let at = if other.name == node {
                address.to_owned()
            } else {
                let missing = EditError::MissingAddress {
                    link: first,
                    node: other.name.clone(),
                };
                other.addresses.get(&first).cloned().ok_or(missing)?
            };
            addresses.insert(other.name, at);
        }
        Ok((bridge, addresses))
    }
}

fn without(conf: &ClusterConf, links: &[u8]) -> Result<ClusterConf, EditError> {
    let mut conf = conf.clone();
    for link in links {
        conf.remove_link(*link)?;
    }
    Ok(conf)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::conf::verify;

    fn conf(links: &[u8], with_sections: bool) -> ClusterConf {
        let section = |link: &u8| format!("  interface {{\n    linknumber: {link}\n  }}\n");
        let described = links.iter().filter(|_| with_sections);
        let sections: String = described.map(section).collect();
        let mut text = format!(
            "totem {{\n  cluster_name: c\n  config_version: 7\n{sections}}}\nnodelist {{\n"
        );
        for node in 1..=3 {
            text += &format!("  node {{\n    name: n{node}\n    nodeid: {node}\n");
            for link in links {
                text += &format!("    ring{link}_addr: 10.7{link}.0.{node}\n");
            }
            text += "  }\n";
        }
        ClusterConf::parse((text + "}\n").as_bytes()).unwrap()
    }

    /// Checks the invariant for two consecutive configurations.
    fn check(before: &ClusterConf, after: &ClusterConf) {
        assert_eq!(after.version(), before.version() + 1);
        assert_eq!(verify(after, |_| BTreeMap::new()).errors, [""; 0]);
        let both = before.links().into_iter();
        let both: Vec<u8> = both.filter(|link| after.links().contains(link)).collect();
        assert!(!both.is_empty(), "no link stays");
        for link in both {
            for (one, other) in before.nodes().iter().zip(after.nodes()) {
                assert_eq!(one.addresses[&link], other.addresses[&link], "link {link}");
            }
        }
    }

    #[test]
    fn moves_keep_one_unchanged_link() {
        for with_sections in [false, true] {
            for (links, moved, count) in [
                (&[0, 1][..], &[0][..], 2),
                (&[0, 1, 2], &[0, 2], 2),
                (&[0], &[0], 4),
                (&[1, 3], &[1, 3], 4),
            ] {
                let start = conf(links, with_sections);
                let steps = start
                    .address_change_steps("n2", moved, "10.99.0.2")
                    .unwrap();
                assert_eq!(steps.len(), count);
                let mut before = start.clone();
                for step in &steps {
                    check(&before, step);
                    before = step.clone();
                }
                // The way back, from each of the steps.
                for (number, from) in steps.iter().enumerate() {
                    let mut before = from.clone();
                    for step in from.rollback_steps(&steps[..number], &start) {
                        check(&before, &step);
                        before = step;
                    }
                    let mut wanted = start.clone();
                    wanted.set_version(before.version());
                    assert_eq!(before, wanted);
                }
                let mut wanted = start.clone();
                for link in moved {
                    wanted.set_address("n2", *link, "10.99.0.2").unwrap();
                }
                wanted.set_version(steps.last().unwrap().version());
                assert_eq!(*steps.last().unwrap(), wanted, "nothing else has changed");
            }
        }
    }

    #[test]
    fn impossible_move_is_explained() {
        let all: Vec<u8> = (0..=LINK_MAX).collect();
        let refusal = |present: &[u8], node, links: &[u8]| {
            let steps = conf(present, true).address_change_steps(node, links, "10.99.0.2");
            steps.unwrap_err()
        };
        let unknown = EditError::UnknownNode("n9".to_owned());
        assert_eq!(refusal(&[0], "n9", &[0]), unknown);
        assert_eq!(refusal(&[0], "n1", &[1]), EditError::UnknownLink(1));
        assert_eq!(refusal(&all, "n1", &all), EditError::NoSpareLink);
    }
}
