//! Reads `ceph.conf`.
//!
//! `#` and `;` begin a comment anywhere, a backslash continues a line, and a key may have blanks in place of `_`.

use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::{host_of, list};

/// Keys whose values are the names or addresses of hosts.
const HOSTS: [&str; 5] = [
    "cluster_addr",
    "host",
    "mon_addr",
    "mon_host",
    "public_addr",
];

/// A setting, or a heading, which has no key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) section: String,
    pub(crate) key: String,
    pub(crate) value: String,
    /// The numbers of its lines, from 1.
    pub(crate) lines: RangeInclusive<usize>,
}

/// The entries of the file, without settings that a later one overrides.
pub(crate) fn parse(file: &str) -> Vec<Entry> {
    let (mut entries, mut section) = (Vec::<Entry>::new(), String::new());
    let (mut text, mut first) = (String::new(), 1);
    for (line, number) in file.lines().chain([""]).zip(1..) {
        let line = without_comment(line);
        if let Some(start) = line.strip_suffix('\\') {
            text += start;
            continue;
        }
        let whole = std::mem::take(&mut text) + line;
        let lines = std::mem::replace(&mut first, number + 1)..=number;
        let (key, value) = match (whole.trim().strip_prefix('['), whole.split_once('=')) {
            (Some(heading), _) => {
                heading.trim_end_matches(']').clone_into(&mut section);
                ("", "")
            }
            (None, Some(setting)) => setting,
            (None, None) => continue,
        };
        let words = Vec::from_iter(key.split_whitespace());
        entries.push(Entry {
            section: section.clone(),
            key: words.join("_").replace('-', "_"),
            value: value.trim().trim_matches(['"', '\'']).to_owned(),
            lines,
        });
    }
    let mut seen = std::collections::BTreeSet::new();
    entries.reverse();
    entries.retain(|it| it.key.is_empty() || seen.insert((it.section.clone(), it.key.clone())));
    entries.reverse();
    entries
}

fn without_comment(line: &str) -> &str {
    let starts = line.match_indices(['#', ';']);
    let mut before = starts.map(|(at, _)| line.split_at(at).0);
    before.find(|text| !text.ends_with('\\')).unwrap_or(line)
}

impl Entry {
    /// The hosts that it names. Proxmox VE names the section of a daemon after its node.
    pub(crate) fn hosts(&self) -> Vec<String> {
        match (self.key.as_str(), self.section.split_once('.')) {
            ("", Some(("mon" | "mgr" | "mds", name))) => vec![name.to_owned()],
            (key, _) if HOSTS.contains(&key) => list(&self.value).map(host_of).collect(),
            _ => Vec::new(),
        }
    }

    /// The value as a list of networks.
    pub(crate) fn networks(&self) -> impl Iterator<Item = IpNet> {
        list(&self.value).filter_map(|word| word.parse().ok())
    }
}
