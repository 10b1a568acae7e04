//! The complete check of a configuration: whether daemons start with it, and whether a cluster
//! should use it. All code that writes, validates or starts with a configuration uses this.

use std::collections::BTreeMap;

use super::error::{ConfigError, Problem};
use super::host::{AnyNode, Host};
use super::keys::Keys;
use super::model::{Cipher, Config, Node, Transport};
use super::syntax::Document;
use super::{read, votes};

type Done = Result<(), ConfigError>;

/// Reads a configuration that a daemon can start with.
///
/// # Errors
/// The first problem that prevents daemons from starting, the same one for which Corosync exits.
pub fn check(text: &[u8], host: &dyn Host) -> Result<Config, ConfigError> {
    Config::read(text, host)?.checked()
}

/// Reads a configuration that is safe to share in a cluster.
///
/// # Errors
/// As [`check`], and for settings that daemons accept but that harm the cluster.
pub fn check_shared(text: &[u8], host: &dyn Host) -> Result<Config, ConfigError> {
    let config = check(text, host)?;
    let harm = config.harms().into_iter().next();
    harm.map_or(Ok(config), Err)
}

/// Checks a text that replaces another one. `host` returns the machine for a text.
///
/// # Errors
/// As [`check_shared`], except for a problem that the old text has too: fixing it may take several
/// edits, so it must not block them. Also as [`check_encryption`].
pub fn check_change<H: Host>(new: &[u8], old: Option<&[u8]>, host: impl Fn(&[u8]) -> H) -> Done {
    let faults = |text: &[u8]| check(text, &host(text)).map_or_else(|it| vec![it], |it| it.harms());
    let found = faults(new);
    // Reading a text may look up names.
    let before = old.filter(|_| !found.is_empty()).map(faults);
    let is_old = |error: &ConfigError| {
        before
            .iter()
            .flatten()
            .any(|it| it.problem.is_like(&error.problem))
    };
    found
        .into_iter()
        .find(|it| !is_old(it))
        .map_or(Ok(()), Err)?;
    old.map_or(Ok(()), |old| check_encryption(new, old))
}

/// Checks that a text protects the messages as the `old` one did, or says `secauth: off`. A reload ends the encryption
/// without a sign, and a line is easily lost or misspelt.
///
/// # Errors
/// If messages would no longer be encrypted, or no longer be authenticated.
pub fn check_encryption(new: &[u8], old: &[u8]) -> Done {
    // Only these keys are read, so that a problem which both texts have elsewhere hides nothing.
    let read = |text: &[u8]| {
        let host = AnyNode::default();
        let keys = Keys::read(&Document::parse(text).ok()?, &host).ok()?;
        let cipher = read::crypto(&keys, &host).ok()?.map(|it| it.cipher);
        Some((keys, cipher))
    };
    let (Some((_, Some(before))), Some((keys, after))) = (read(old), read(new)) else {
        return Ok(());
    };
    let ended = match after {
        _ if keys.text("totem.secauth") == Some("off") => return Ok(()),
        None | Some(Cipher::None) if before != Cipher::None => "encrypting",
        None => "authenticating",
        Some(_) => return Ok(()),
    };
    let written = ["totem.crypto_cipher", "totem.crypto_hash", "totem.secauth"];
    let at = written.iter().find_map(|key| keys.place(key));
    Err(ConfigError::new(at, Problem::EndsProtection(ended)))
}

impl Config {
    /// Returns the configuration if it passes all checks that a start makes on settings.
    ///
    /// # Errors
    /// The first problem that prevents a daemon from starting.
    pub fn checked(self) -> Result<Self, ConfigError> {
        self.check_start().map(|()| self)
    }

    /// The first setting of each kind that daemons accept, but that harms the cluster.
    fn harms(&self) -> Vec<ConfigError> {
        let checks = [
            self.check_secrecy(),
            self.check_quorum(),
            self.check_nodes(),
        ];
        checks.into_iter().filter_map(Result::err).collect()
    }

    fn check_start(&self) -> Done {
        let fail = |key: &str, problem| Err(ConfigError::new(self.keys.place(key), problem));
        let priority = self.keys.text("system.priority");
        let is_priority = |text: &str| matches!(text, "max" | "min") || text.parse::<i32>().is_ok();
        if let Some(text) = priority.filter(|text| !is_priority(text)) {
            return fail("system.priority", Problem::Priority(text.to_owned()));
        }
        match votes::check(self) {
            Err(conflict) => fail(conflict.key(), Problem::Votes(conflict)),
            Ok(()) => Ok(()),
        }
    }

    /// Any value but `on` leaves datagrams unencrypted.
    fn check_secrecy(&self) -> Done {
        let is_meant = matches!(self.keys.text("totem.secauth"), None | Some("on" | "off"));
        if is_meant || self.totem.transport != Transport::Knet || self.totem.crypto.is_some() {
            return Ok(());
        }
        let at = self.keys.place("totem.secauth");
        Err(ConfigError::new(at, Problem::Secauth))
    }

    fn check_quorum(&self) -> Done {
        match self.quorum.provider {
            Some(_) => Ok(()),
            None => Err(ConfigError::new(None, Problem::NoProvider)),
        }
    }

    /// Nodes must be reachable and distinguishable.
    fn check_nodes(&self) -> Done {
        let mut seen: BTreeMap<(String, String), usize> = BTreeMap::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let place = |key: &str| self.keys.place(&format!("nodelist.node.{index}.{key}"));
            let fail = |key: &str, problem| Err(ConfigError::new(place(key), problem));
            if let Some(name) = node.name.as_ref().filter(|name| !is_host_name(name)) {
                return fail("name", Problem::NodeName(name.clone()));
            }
            if node.links().next().is_none() {
                let name = node.name.clone().unwrap_or_default();
                let at = place("name").or_else(|| place("nodeid"));
                return Err(ConfigError::new(at, Problem::NoAddress(name)));
            }
            for (key, value) in identity(node) {
                let line = place(&key).map_or(0, |at| at.line);
                if let Some(other) = seen.insert((key.clone(), value.clone()), line) {
                    let problem = Problem::SameNode {
                        key: key.clone(),
                        value,
                        other,
                    };
                    return fail(&key, problem);
                }
            }
        }
        Ok(())
    }
}

/// Values that must be unique to a node, by key.
fn identity(node: &Node) -> impl Iterator<Item = (String, String)> {
    let name = node
        .name
        .iter()
        .map(|name| ("name".to_owned(), name.clone()));
    let addresses = node.addresses.iter();
    name.chain(addresses.map(|(link, address)| (format!("ring{link}_addr"), address.to_string())))
}

fn is_host_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    !name.is_empty() && name.bytes().all(allowed)
}

#[cfg(test)]
mod tests;
