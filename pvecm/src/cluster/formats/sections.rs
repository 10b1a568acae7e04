//! Reads files of typed sections, such as `storage.cfg`.
//!
//! A section is a heading, `TYPE: NAME` or in a mapping only `NAME`, with indented `KEY VALUE` up to an empty line.
//! Unlike Proxmox VE, this also takes `TYPE: NAME` for a heading if that empty line is missing, so that no check
//! overlooks a section.
//!
//! Invariant: the lines of all sections together are the file, byte for byte.

use std::net::IpAddr;

use super::{host_of, list};

/// Keys whose values are nodes, in HA with a priority: `n1:2,n2`.
const NODES: [&str; 6] = [
    "exitnodes",
    "exitnodes-primary",
    "node",
    "nodes",
    "source",
    "target",
];
/// Keys whose values can be the names of servers. An address is a server under any key.
const SERVERS: [&str; 6] = [
    "monhost", "portal", "portals", "server", "server1", "server2",
];

/// A heading, and all lines up to the next one. What precedes the first heading is a section without a name.
#[derive(Debug, Default)]
pub(crate) struct Section<'a> {
    /// The type, in lower case.
    pub(crate) kind: String,
    pub(crate) name: &'a str,
    pub(crate) lines: Vec<Line<'a>>,
}

/// A line. Only a property has a key.
#[derive(Debug, Default)]
pub(crate) struct Line<'a> {
    /// With its line break.
    pub(crate) bytes: &'a [u8],
    pub(crate) key: &'a str,
    pub(crate) value: &'a str,
    /// Where the value ends in `bytes`.
    end: usize,
}

/// Splits a file into its sections.
pub(crate) fn parse(file: &[u8]) -> Vec<Section<'_>> {
    let (mut sections, mut section, mut is_open) = (Vec::new(), Section::default(), false);
    for bytes in file.split_inclusive(|byte| *byte == b'\n') {
        let text = bytes.utf8_chunks().next().map_or("", |it| it.valid());
        let text = text.trim_ascii_end();
        let mut line = Line {
            bytes,
            end: text.len(),
            ..Line::default()
        };
        match text.trim_ascii_start() {
            "" => is_open &= bytes != b"\n",
            comment if comment.starts_with('#') => {}
            property if property.len() < text.len() => {
                if is_open {
                    let (key, value) = property.split_once([' ', '\t']).unwrap_or((property, ""));
                    (line.key, line.value) = (key, value.trim_ascii_start());
                }
            }
            _ => {
                if let Some(next) = heading(text, is_open) {
                    sections.push(std::mem::replace(&mut section, next));
                    is_open = true;
                }
            }
        }
        section.lines.push(line);
    }
    sections.push(section);
    sections.retain(|section| !section.lines.is_empty());
    sections
}

fn heading(text: &str, is_open: bool) -> Option<Section<'_>> {
    let (kind, name) = text.split_once(':').or((!is_open).then_some(("", text)))?;
    let name = name.trim_ascii_start();
    let is_word = |text: &str| !text.contains([' ', '\t']);
    (is_word(kind) && is_word(name) && !name.is_empty()).then(|| Section {
        kind: kind.to_ascii_lowercase(),
        name,
        lines: Vec::new(),
    })
}

impl<'a> Section<'a> {
    /// The value of a key; the first one counts.
    pub(crate) fn value(&self, key: &str) -> Option<&'a str> {
        let line = self.lines.iter().find(|line| line.key == key)?;
        Some(line.value)
    }

    /// Whether a flag is set, as in `disable` or `shared 1`.
    pub(crate) fn is_set(&self, key: &str) -> bool {
        self.value(key).is_some_and(|value| value != "0")
    }

    /// The node of a section `PROTOCOL_node: FABRIC_NODE` of SDN.
    pub(crate) fn node(&self) -> Option<&'a str> {
        let (_, node) = self.name.rsplit_once('_')?;
        self.kind.ends_with("_node").then_some(node)
    }

    /// The section as it is in the file.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        self.lines.iter().flat_map(|it| it.bytes).copied().collect()
    }

    /// The section with a property such as `state ignored`, in place of those with the same key.
    pub(crate) fn with_property(&self, property: &str) -> Vec<u8> {
        let key = property.split_once(' ').map_or(property, |(key, _)| key);
        let mut lines = self.lines.iter().filter(|it| it.key != key);
        let heading = lines.next().map(|it| it.bytes.trim_ascii_end());
        let mut text = heading.unwrap_or_default().to_vec();
        text.extend(format!("\n\t{property}\n").bytes());
        text.extend(lines.flat_map(|it| it.bytes));
        text
    }
}

impl<'a> Line<'a> {
    /// The nodes that a property names.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let key = self.key;
        list(self.value).filter_map(move |item| match key {
            "map" => item.strip_prefix("node="),
            _ => item.split(':').next().filter(|_| NODES.contains(&key)),
        })
    }

    /// The servers that a property names.
    pub(crate) fn servers(&self) -> impl Iterator<Item = String> + use<'a> {
        let has_servers = SERVERS.contains(&self.key);
        let hosts = list(self.value).map(host_of);
        hosts.filter(move |host| has_servers || host.parse::<IpAddr>().is_ok())
    }

    /// The line with another value, and otherwise as it is.
    pub(crate) fn with_value(&self, value: &str) -> Vec<u8> {
        let (head, tail) = self.bytes.split_at(self.end);
        let (head, _) = head.split_at(self.end - self.value.len());
        [head, value.as_bytes(), tail].concat()
    }
}
