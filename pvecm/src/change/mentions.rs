//! Finds the lines in the tree that have a name or an address, and separates references to a node from other uses of its name.
//!
//! A node that is called `pve` shares its name with a realm, a volume group and `/mnt/pve`. In the settings of
//! Proxmox VE, the places that name a host are known. In any other file, the name counts unless it is part of a path.
//!
//! Invariant: nothing of a secret file is shown but its path and the number of the line.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use pmxcfs_client::access::Rules;
use pmxcfs_core::memdb::{GuestPath, OBSERVED_PATHS};

use super::contents;
use crate::cluster::formats::{ceph, sections};
use crate::error::CommandResult;
use crate::host::{Host, pve};

/// Most characters that are shown of a line.
const SHOWN_MAX: usize = 160;
/// What follows one of these is a host in any file.
const BEFORE_HOST: [&str; 3] = ["//", "node=", "nodes/"];

/// A line of a file; shown as `FILE:NUMBER: TEXT`.
#[derive(Debug)]
pub(super) struct Mention {
    pub(super) file: PathBuf,
    number: usize,
    text: String,
    /// Whether it means the node, as far as that can be told.
    pub(super) is_reference: bool,
}

impl fmt::Display for Mention {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}:{}: {}",
            self.file.display(),
            self.number,
            self.text
        )
    }
}

/// The name of a node, its addresses, or both.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) name: Option<&'a str>,
    pub(super) addresses: &'a [IpAddr],
}

impl Wanted<'_> {
    /// Whether a host, given by name or address, is the node.
    pub(super) fn is(self, host: &str) -> bool {
        match host.parse() {
            Ok(address) => self.addresses.contains(&address),
            Err(_) => host.split('.').next() == self.name,
        }
    }

    /// All lines that have the name or an address as a separate word.
    pub(super) fn search(self, host: &Host) -> CommandResult<Vec<Mention>> {
        let has_address = |line: &str| self.addresses.iter().any(|it| has_address(line, *it));
        let (rules, mut found) = (pve::access_rules(&host.paths)?, Vec::new());
        contents::each(&host.paths, |file, content| {
            let text = text_of(content);
            let hosts = self.lines_with_host(file, &text);
            for (line, number) in text.lines().zip(1..) {
                let is_host = |before: &str| {
                    BEFORE_HOST.iter().any(|it| before.ends_with(it))
                        || match &hosts {
                            Some(lines) => lines.contains(&number),
                            None => !before.ends_with('/'),
                        }
                };
                let places = self.name.map(|name| before_name(line, name));
                let places = Vec::from_iter(places.into_iter().flatten().map(is_host));
                let is_reference = has_address(line) || places.contains(&true);
                if is_reference || !places.is_empty() {
                    found.push(Mention {
                        is_reference,
                        ..Mention::new(&rules, file, number, line)
                    });
                }
            }
        })?;
        Ok(found)
    }

    /// The numbers of the lines in which a file of Proxmox VE has the node as a host; `None` for other files.
    fn lines_with_host(self, file: &Path, text: &str) -> Option<BTreeSet<usize>> {
        let path = file.to_str()?;
        if path == "ceph.conf" {
            let mut entries = ceph::parse(text);
            entries.retain(|entry| entry.hosts().iter().any(|host| self.is(host)));
            return Some(entries.into_iter().flat_map(|it| it.lines).collect());
        }
        if GuestPath::parse(path.as_bytes()).is_some() {
            return Some(BTreeSet::new());
        }
        if !OBSERVED_PATHS.contains(&path) || file.extension()? != "cfg" {
            return None;
        }
        let mut has_host = Vec::new();
        for section in sections::parse(text.as_bytes()) {
            let is_its = section.node().is_some_and(|it| self.is(it));
            has_host.extend(section.lines.iter().enumerate().map(|(at, line)| {
                is_its && at == 0
                    || line.nodes().any(|it| self.is(it))
                    || line.servers().any(|it| self.is(&it))
            }));
        }
        let numbered = has_host.into_iter().zip(1..);
        Some(
            numbered
                .filter_map(|(has, number)| has.then_some(number))
                .collect(),
        )
    }
}

impl Mention {
    fn new(rules: &Rules, file: &Path, number: usize, line: &str) -> Self {
        let is_secret = file.iter().any(|part| part == "priv")
            || file.extension() == Some("key".as_ref())
            || rules.is_private(file.as_os_str().as_bytes());
        let line = if is_secret { "(secret)" } else { line.trim() };
        Self {
            file: file.to_owned(),
            number,
            text: line.chars().take(SHOWN_MAX).collect(),
            is_reference: true,
        }
    }
}

/// The text of a file; none if it is binary, a key or a certificate.
fn text_of(content: &[u8]) -> Cow<'_, str> {
    match content.contains(&0) || content.starts_with(b"-----BEGIN") {
        true => Cow::default(),
        false => String::from_utf8_lossy(content),
    }
}

/// What precedes each place at which a line has the name as a separate word, also in the `FABRIC_NODE` of SDN.
fn before_name<'a>(line: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let inner = |ch: char| ch.is_ascii_alphanumeric() || ch == '-';
    line.match_indices(name).filter_map(move |(at, _)| {
        let (before, rest) = line.split_at(at);
        let after = rest.strip_prefix(name)?;
        (!before.ends_with(inner) && !after.starts_with(inner)).then_some(before)
    })
}

/// Whether a line contains the address as a separate word, also with a port or with Ceph's `v2:`.
fn has_address(line: &str, address: IpAddr) -> bool {
    let inner = |ch: char| ch.is_ascii_hexdigit() || ch == '.' || ch == ':' && address.is_ipv6();
    let mut words = line.split(|ch| !inner(ch));
    words.any(|word| word.trim_end_matches(['.', ':']).parse() == Ok(address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::ip;

    fn has_name(line: &str, name: &str) -> bool {
        before_name(line, name).next().is_some()
    }

    #[test]
    fn mentions_match_whole_names() {
        for line in [
            "nodes n2,n3",
            "n2",
            "\tnodes n3:2,n2:1",
            "local/n2 x",
            "[mon.n2]",
            "ospf_node: x_n2",
        ] {
            assert!(has_name(line, "n2"), "{line}");
        }
        for line in ["nodes n22", "an2", "n2-x", ""] {
            assert!(!has_name(line, "n2"), "{line}");
        }
    }

    #[test]
    fn mentions_match_whole_addresses() {
        for line in [
            "server 10.0.0.1",
            "10.0.0.1:/export",
            "a=10.0.0.1,b",
            "[v2:10.0.0.1:3300/0]",
        ] {
            assert!(has_address(line, ip("10.0.0.1")), "{line}");
        }
        for line in ["server 10.0.0.11", "110.0.0.1", ""] {
            assert!(!has_address(line, ip("10.0.0.1")), "{line}");
        }
        assert!(has_address("portal fd00::1 x", ip("fd00::1")));
    }
}
