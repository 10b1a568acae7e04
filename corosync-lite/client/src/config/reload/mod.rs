//! Reloads as a whole: turns the text of a new file, or a key written by a client, into the
//! resulting configuration and the lines for the log.
//!
//! Nothing is read or applied here.
//!
//! Invariant: a rejected reload leaves the running configuration unchanged.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use super::error::ConfigError;
use super::host::Host;
use super::keys::{Keys, Value};
use super::model::{Config, Warning};
use super::plan::{Change, CutOff, Refused, ReloadPlan, compare, plan};
use super::syntax::Document;

/// A reload that can be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reload {
    /// The changes to apply and the resulting configuration.
    pub plan: ReloadPlan,
    /// Lines for the log, in this order.
    pub notes: Vec<Note>,
}

/// A log line about a reload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// Nothing has changed.
    Unchanged,
    /// The configuration version has changed.
    Version {
        /// The old version.
        from: u64,
        /// The new version.
        to: u64,
    },
    /// A change that is applied.
    Changed(Change),
    /// A change that needs a restart.
    Refused(Refused),
    /// A new warning.
    Warning(Warning),
}

/// Why a reload is rejected. The running configuration stays unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The file cannot be read.
    #[error("{0}; the running configuration stays active")]
    Unreadable(String),
    /// The file or the resulting configuration is invalid.
    #[error("{0}; the running configuration stays active; correct the file and reload again")]
    Invalid(ConfigError),
    /// A daemon could not start with it.
    #[error("{0} is not supported: remove it on all nodes; the running configuration stays active")]
    Unsupported(&'static str),
    /// This node could not continue with it.
    #[error("{0}; the running configuration stays active")]
    CutOff(CutOff),
    /// The file is older than the running configuration.
    #[error(
        "totem.config_version {wanted} of the file is lower than {running}, the running version: \
         the file seems outdated; if not, set a version above {running} and reload again"
    )]
    OlderVersion {
        /// The running version.
        running: u64,
        /// The version in the file; 0 if it has none.
        wanted: u64,
    },
}

impl Refusal {
    /// Formats the error as several lines for a person. `file` is the name under which the reader
    /// knows the text.
    #[cfg(test)]
    pub(crate) fn render(&self, file: &str) -> String {
        match self {
            Self::Invalid(error) | Self::CutOff(CutOff::Invalid(error)) => error.render(file),
            other => format!("{file}: {other}\n"),
        }
    }
}

impl Reload {
    /// Reads a new file and those of the `uidgid.d` directory.
    ///
    /// # Errors
    /// If nothing of it can be applied.
    pub fn of_file<'a>(
        running: &Config,
        text: &[u8],
        uidgid: impl IntoIterator<Item = &'a [u8]>,
        host: &dyn Host,
    ) -> Result<Self, Refusal> {
        let read = || {
            let mut keys = Keys::read(&Document::parse(text)?, host)?;
            for text in uidgid {
                keys.read_uidgid(&Document::parse(text)?, host)?;
            }
            Ok(keys)
        };
        let keys = read().map_err(Refusal::Invalid)?;
        let running_version = running.totem.config_version;
        let wanted = match keys.entry("totem.config_version").map(|entry| &entry.value) {
            Some(Value::U64(version)) => *version,
            _ => 0,
        };
        if wanted < running_version {
            return Err(Refusal::OlderVersion {
                running: running_version,
                wanted,
            });
        }
        Self::new(running, keys, host)
    }

    /// Plans the change of one key that was set or removed at run time. Does not query the machine:
    /// names keep their current addresses.
    ///
    /// # Errors
    /// If the resulting configuration would be invalid.
    pub fn of_key(running: &Config, key: &str, value: Option<Value>) -> Result<Self, Refusal> {
        let mut keys = running.keys.clone();
        keys.change(key, value);
        Self::new(running, keys, &AsBefore::new(running))
    }

    /// Plans the effect of new resolver results for names in the running configuration. Names
    /// missing from `found` keep their addresses. Returns `None` if nothing changes.
    pub fn of_names(running: &Config, found: &BTreeMap<String, Vec<IpAddr>>) -> Option<Self> {
        let mut host = AsBefore::new(running);
        for (name, addresses) in found {
            if let Some(known) = host.names.get_mut(name) {
                known.clone_from(addresses);
            }
        }
        let plan = compare(running, running.keys.clone(), &host).ok()?;
        let changes = !plan.changes.is_empty();
        changes.then(|| Self {
            notes: notes(running, &plan),
            plan,
        })
    }

    fn new(running: &Config, keys: Keys, host: &dyn Host) -> Result<Self, Refusal> {
        let plan = plan(running, keys, host).map_err(|cut_off| match cut_off {
            CutOff::Invalid(error) => Refusal::Invalid(error),
            other => Refusal::CutOff(other),
        })?;
        let notes = notes(running, &plan);
        Ok(Self { plan, notes })
    }

    /// Whether the transport needs a new key, cipher or hash.
    pub fn keys_changed(&self) -> bool {
        self.plan.changes.contains(&Change::Crypto)
    }
}

fn notes(running: &Config, plan: &ReloadPlan) -> Vec<Note> {
    let mut notes = Vec::new();
    let (from, to) = (
        running.totem.config_version,
        plan.config.totem.config_version,
    );
    if from != to {
        notes.push(Note::Version { from, to });
    }
    let changes = plan
        .changes
        .iter()
        .filter(|change| **change != Change::Keys);
    notes.extend(changes.cloned().map(Note::Changed));
    notes.extend(plan.refused.iter().cloned().map(Note::Refused));
    let new = |warning: &&Warning| !running.warnings.contains(warning);
    let warnings = plan.config.warnings.iter().filter(new);
    notes.extend(warnings.cloned().map(Note::Warning));
    if notes.is_empty() {
        notes.push(Note::Unchanged);
    }
    notes
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unchanged => f.write_str("the configuration is unchanged"),
            Self::Version { from, to } => write!(f, "configuration version {from} becomes {to}"),
            Self::Changed(change) => change.fmt(f),
            Self::Refused(refused) => refused.fmt(f),
            Self::Warning(warning) => warning.fmt(f),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LinkAdded(link) => write!(f, "link {link} is added"),
            Self::NodeAdded(node) => write!(f, "node {node} is added"),
            Self::AddressFound {
                node,
                link,
                address,
            } => write!(
                f,
                "the name of node {node} on link {link} resolves to {address}"
            ),
            Self::AddressChanged {
                node,
                link,
                from,
                to,
            } => write!(f, "node {node} moves from {from} to {to} on link {link}"),
            Self::NodeRemoved(node) => write!(f, "node {node} is removed"),
            Self::LinkRemoved(link) => write!(f, "link {link} is removed"),
            Self::LinkSettings(link) => write!(f, "settings of link {link} change"),
            Self::Timers => f.write_str("timers of the ring change"),
            Self::TransportSettings => f.write_str("settings of the transport change"),
            Self::Crypto => f.write_str("key, cipher or hash change"),
            Self::Quorum => f.write_str("votes change"),
            Self::Access => f.write_str("access to local services changes"),
            Self::Logging => f.write_str("logging changes"),
            Self::Keys => f.write_str("keys of other programs change"),
        }
    }
}

/// A machine that answers as it did for the running configuration.
struct AsBefore<'a> {
    running: &'a Config,
    /// The addresses of the names in the node list.
    names: BTreeMap<String, Vec<IpAddr>>,
}

impl<'a> AsBefore<'a> {
    fn new(running: &'a Config) -> Self {
        let names = running.node_names().into_iter();
        Self {
            running,
            names: names
                .map(|(name, address)| (name, Vec::from_iter(address)))
                .collect(),
        }
    }
}

impl Host for AsBefore<'_> {
    fn name(&self) -> String {
        let own = self.running.local_node();
        let named = own.and_then(|node| node.name.clone());
        let listed = || {
            let position = self.running.keys.node_positions();
            let position = position.into_iter().nth(self.running.local?)?;
            let key = format!("nodelist.node.{position}.ring0_addr");
            Some(self.running.keys.entry(&key)?.value.to_text())
        };
        named.or_else(listed).unwrap_or_default()
    }

    fn addresses(&self) -> Vec<IpAddr> {
        let bound = self.running.links.values();
        let bound = bound.filter_map(|link| link.bind_network);
        let own = self.running.local_node().into_iter();
        own.flat_map(|node| node.addresses.values().copied())
            .chain(bound)
            .collect()
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        let known = self.names.get(name).cloned();
        known.unwrap_or_else(|| name.parse().into_iter().collect())
    }

    fn unresolved(&self, name: &str) -> Option<&'static str> {
        let nodes = self.running.nodes.iter();
        let mut all = nodes.flat_map(|node| node.unresolved.values());
        let known = all.find(|unresolved| unresolved.name == name);
        known.map(|unresolved| unresolved.cause)
    }

    fn read_key(&self, path: &str) -> Result<Vec<u8>, String> {
        let crypto = self.running.totem.crypto.as_ref();
        let key = crypto.map(|crypto| crypto.key.clone());
        key.ok_or_else(|| format!("{path} was not read when the daemon started"))
    }
}

#[cfg(test)]
mod tests;
