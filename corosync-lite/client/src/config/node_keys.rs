//! The keys of a node in the node list, as written.

use std::collections::BTreeMap;

use super::error::{ConfigError, Problem};
use super::keys::Keys;
use super::model::LINK_MAX;

/// The unprocessed keys of one node.
pub(super) struct NodeKeys {
    /// Its number in the keys.
    position: usize,
    pub(super) prefix: String,
    pub(super) name: Option<String>,
    /// Addresses as written, by link.
    pub(super) addresses: BTreeMap<u8, String>,
}

impl NodeKeys {
    pub(super) fn all(keys: &Keys) -> Result<Vec<Self>, ConfigError> {
        keys.node_positions()
            .into_iter()
            .map(|position| Self::one(keys, position))
            .collect()
    }

    fn one(keys: &Keys, position: usize) -> Result<Self, ConfigError> {
        let prefix = format!("nodelist.node.{position}.");
        let mut addresses = BTreeMap::new();
        for (key, entry) in keys.with_prefix(&prefix) {
            let ring = key
                .strip_prefix(&prefix)
                .and_then(|key| key.strip_prefix("ring"));
            let number = ring.and_then(|ring| ring.strip_suffix("_addr")?.parse::<u32>().ok());
            let Some(number) = number else { continue };
            let Some(link) = u8::try_from(number).ok().filter(|link| *link <= LINK_MAX) else {
                return Err(ConfigError::new(
                    Some(&entry.at),
                    Problem::LinkNumber(number),
                ));
            };
            addresses.insert(link, entry.value.to_text());
        }
        let name = keys.text(&format!("{prefix}name")).map(str::to_owned);
        Ok(Self {
            position,
            prefix,
            name,
            addresses,
        })
    }

    /// The position as a string, which determines the order of the search for the local node.
    pub(super) fn order(&self) -> String {
        self.position.to_string()
    }

    pub(super) fn first_address(&self) -> Option<&str> {
        self.addresses.get(&0).map(String::as_str)
    }
}
