//! Values of properties in the configurations of guests.
//!
//! The web interface asks for the same few properties of all guests every few seconds. So what was
//! found in each configuration is kept with the guest's version, which changes with its file, and a
//! configuration is only read again after a change.

use std::collections::VecDeque;

use pmxcfs_core::{
    memdb::{Guest, Tree},
    status::json,
    wire::slice_until_nul,
};

/// Number of different queries to remember. Services use three.
const QUERIES_MAX: usize = 8;

/// Answers to queries over all guests.
#[derive(Debug, Default)]
pub(super) struct PropertyCache {
    /// Last used first.
    queries: VecDeque<Query>,
}

#[derive(Debug)]
struct Query {
    /// The property names, joined by NUL.
    names: Vec<u8>,
    /// By ascending VMID.
    guests: Vec<Known>,
}

/// What a query has found in one configuration.
#[derive(Debug)]
struct Known {
    vmid: u32,
    version: u32,
    /// As in the answer.
    found: Option<Box<str>>,
}

impl PropertyCache {
    /// The properties of all guests as JSON.
    pub(super) fn all(&mut self, tree: &Tree, names: &[&[u8]]) -> String {
        let joined = names.join(&0);
        let at = self.queries.iter().position(|query| query.names == joined);
        let known = at.and_then(|at| self.queries.remove(at));
        let mut known = known
            .map(|query| query.guests)
            .unwrap_or_default()
            .into_iter()
            .peekable();
        let mut guests = Vec::new();
        for (vmid, guest) in tree.guests().iter() {
            while known.next_if(|row| row.vmid < vmid).is_some() {}
            let row = known.next_if(|row| row.vmid == vmid && row.version == guest.version);
            guests.push(row.unwrap_or_else(|| {
                Known {
                    vmid,
                    version: guest.version,
                    found: read(tree, vmid, guest)
                        .and_then(|config| found(vmid, &config, names))
                        .map(String::into_boxed_str),
                }
            }));
        }
        let text = json_object(guests.iter().filter_map(|row| row.found.as_deref()));
        self.queries.push_front(Query {
            names: joined,
            guests,
        });
        self.queries.truncate(QUERIES_MAX);
        text
    }
}

/// The properties of one guest as JSON; `None` if its configuration is missing or empty.
pub(super) fn of_guest(tree: &Tree, vmid: u32, guest: &Guest, names: &[&[u8]]) -> Option<String> {
    let config = read(tree, vmid, guest)?;
    Some(json_object(
        found(vmid, &config, names).as_deref().into_iter(),
    ))
}

fn read(tree: &Tree, vmid: u32, guest: &Guest) -> Option<bytes::Bytes> {
    let path = format!("nodes/{}/{}/{vmid}.conf", guest.node, guest.kind.folder());
    tree.file(path.as_bytes())
        .filter(|config| !config.is_empty())
}

fn json_object<'a>(guests: impl Iterator<Item = &'a str>) -> String {
    let mut text = String::from("{\n");
    let mut separator = "";
    for guest in guests {
        text.push_str(separator);
        text.push_str(guest);
        separator = ",\n";
    }
    text.push_str("\n}\n");
    text
}

/// The part of the answer for one guest, if it has any of the properties.
fn found(vmid: u32, config: &[u8], names: &[&[u8]]) -> Option<String> {
    let mut text = String::new();
    for (name, value) in names.iter().zip(values(config, names)) {
        let Some(value) = value else {
            continue;
        };
        if text.is_empty() {
            text = format!("\"{vmid}\":{{");
        } else {
            text.push(',');
        }
        text.push('"');
        text.push_str(&json::escape(name));
        text.push_str("\": \"");
        text.push_str(&json::escape(value));
        text.push('"');
    }
    (!text.is_empty()).then(|| text + "}")
}

/// The last value of each property before the first section, which is where snapshots begin. A value
/// ends at a NUL.
fn values<'a>(config: &'a [u8], names: &[&[u8]]) -> Vec<Option<&'a [u8]>> {
    let mut values = vec![None; names.len()];
    let lines = config.split(|byte| *byte == b'\n');
    for line in lines.take_while(|line| line.first() != Some(&b'[')) {
        for (name, value) in names.iter().zip(&mut values) {
            if let Some([b':', rest @ ..]) = line.strip_prefix(*name) {
                let found = slice_until_nul(trim(rest));
                if !found.is_empty() {
                    *value = Some(found);
                }
            }
        }
    }
    values
}

/// Without white space at both ends, including the vertical tab. Of a blank value, the last byte stays, as in
/// Proxmox VE's parser.
fn trim(mut value: &[u8]) -> &[u8] {
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | 0x0b | 0x0c);
    while let [first, rest @ ..] = value
        && is_space(first)
        && !rest.is_empty()
    {
        value = rest;
    }
    while let [rest @ .., last] = value
        && is_space(last)
        && !rest.is_empty()
    {
        value = rest;
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fs::testing::MemBackend,
        test_support::{delete, mkdir, rename},
    };
    use pmxcfs_core::dcdb::Backend as _;

    fn value(config: &str) -> Option<String> {
        let values = values(config.as_bytes(), &[b"lock"]);
        values[0].map(|value| String::from_utf8(value.to_vec()).unwrap())
    }

    #[test]
    fn lines_match_from_their_first_column() {
        for (config, expected) in [
            ("lock: backup", Some("backup")),
            ("lock:backup\n", Some("backup")),
            ("name: x\nlock:  \t a b \r\n", Some("a b")),
            ("lock:\n", None),
            ("lock:  \n", Some(" ")),
            ("lock: a \0b \n", Some("a ")),
            ("lock: a\nlock: \0b\n", Some("a")),
            (" lock: x\n#lock: x\nLOCK: x\nlock : x\nlockx: x\n", None),
            ("lock: 1\nlock: 2\nlock: 3\nlock: 4\n", Some("4")),
            ("[snap]\nlock: x\n", None),
            ("lock: a\n[snap]\nlock: x\n", Some("a")),
        ] {
            assert_eq!(value(config).as_deref(), expected, "{config:?}");
        }
    }

    #[test]
    fn responses_are_valid_json_for_any_configuration() {
        let config = b"a: \"q\" \\ \x01 \xff\nb:2\n";
        let text = found(100, config, &[b"a", b"x", b"b", b"a"]).unwrap();
        assert_eq!(
            text,
            "\"100\":{\"a\": \"\\\"q\\\" \\\\ \\u0001 \u{fffd}\",\"b\": \"2\",\
             \"a\": \"\\\"q\\\" \\\\ \\u0001 \u{fffd}\"}"
        );
        assert!(
            serde_json::from_str::<serde_json::Value>(&json_object([&*text].into_iter())).is_ok()
        );
    }

    #[test]
    fn cached_responses_follow_changes() {
        let backend = MemBackend::new();
        for dir in ["nodes", "nodes/a", "nodes/a/lxc", "nodes/b", "nodes/b/lxc"] {
            backend.remote(mkdir(dir));
        }
        let mut cache = PropertyCache::default();
        let mut check = |expected: &str| {
            let tree = backend.snapshot();
            let names: [&[u8]; 1] = [b"lock"];
            let text = cache.all(&tree, &names);
            assert_eq!(text, PropertyCache::default().all(&tree, &names));
            assert_eq!(text.split_whitespace().collect::<String>(), expected);
        };
        check("{}");
        backend.remote_write("nodes/a/lxc/100.conf", b"lock: x\n");
        backend.remote_write("nodes/a/lxc/102.conf", b"lock: y\n");
        backend.remote_write("nodes/a/lxc/103.conf", b"");
        check(r#"{"100":{"lock":"x"},"102":{"lock":"y"}}"#);
        backend.remote_write("nodes/a/lxc/101.conf", b"lock: z\n");
        backend.remote_write("nodes/a/lxc/100.conf", b"name: x\n");
        check(r#"{"101":{"lock":"z"},"102":{"lock":"y"}}"#);
        backend.remote(rename("nodes/a/lxc/102.conf", "nodes/b/lxc/102.conf"));
        backend.remote(delete("nodes/a/lxc/101.conf"));
        check(r#"{"102":{"lock":"y"}}"#);
    }

    #[test]
    fn old_queries_are_forgotten() {
        let mut cache = PropertyCache::default();
        for name in 0..100_u32 {
            cache.all(&Tree::new(), &[name.to_string().as_bytes()]);
        }
        assert_eq!(cache.queries.len(), QUERIES_MAX);
    }
}
