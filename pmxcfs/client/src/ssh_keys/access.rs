//! What the options of a line permit. Where two lines cannot be compared, each permits something that the other does not.

use std::collections::{BTreeMap, BTreeSet};

use super::split_unquoted;

/// What `restrict` turns off. `NAME` turns one on, and `no-NAME` off; the last option counts.
const FEATURES: [&str; 5] = [
    "agent-forwarding",
    "port-forwarding",
    "pty",
    "user-rc",
    "x11-forwarding",
];
/// Options that limit what a session can do.
const LIMITS: [&str; 4] = ["command", "permitlisten", "permitopen", "tunnel"];
/// Options that limit who can log in.
const CONDITIONS: [&str; 4] = ["expiry-time", "from", "principals", "verify-required"];

#[derive(Debug)]
pub(super) struct Access<'a> {
    features: BTreeSet<&'static str>,
    /// The values of all other options, by name.
    others: BTreeMap<String, BTreeSet<&'a [u8]>>,
}

impl<'a> Access<'a> {
    pub(super) fn new(mut options: &'a [u8]) -> Self {
        let (mut features, mut others) = (BTreeSet::from(FEATURES), BTreeMap::new());
        while !options.is_empty() {
            let (option, rest) = split_unquoted(options, b",");
            let (name, value) = split_unquoted(option, b"=");
            let name = String::from_utf8_lossy(name).to_ascii_lowercase();
            let negated = name.strip_prefix("no-");
            match FEATURES
                .into_iter()
                .find(|it| *it == negated.unwrap_or(&name))
            {
                Some(feature) if negated.is_some() => drop(features.remove(feature)),
                Some(feature) => drop(features.insert(feature)),
                None if name == "restrict" => features.clear(),
                None => drop(
                    others
                        .entry(name)
                        .or_insert_with(BTreeSet::new)
                        .insert(value),
                ),
            }
            options = rest;
        }
        Self { features, others }
    }

    /// Whether sshd may skip this line, and go on to the next one with the same key.
    pub(super) fn is_conditional(&self) -> bool {
        self.others
            .keys()
            .any(|name| !LIMITS.contains(&name.as_str()))
    }

    /// Whether this permits all that `other` does.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let is_kept = |(name, values)| other.others.get(name) == Some(values);
        let restricts = |name: &str| LIMITS.contains(&name) || CONDITIONS.contains(&name);
        let mut added = other
            .others
            .keys()
            .filter(|name| !self.others.contains_key(*name));
        other.features.is_subset(&self.features)
            && self.others.iter().all(is_kept)
            && added.all(|name| restricts(name))
    }
}
