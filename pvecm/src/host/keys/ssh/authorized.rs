//! Merges the authorized keys of all nodes into one file, of which root's own file is a copy or a link.
//!
//! Existing lines are kept in order; missing ones are appended. The same key with another type,
//! comment or position is a duplicate. The same key with other options is not, as it has another
//! meaning.

use std::collections::BTreeSet;

use super::ROOT_KEYS;
use super::copy::{BACKUP, KeyFiles, SHARED};
use super::keys::{Entry, Key, entries, lines};
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::changes::Changes;
use crate::host::corosync::conf_file;
use crate::host::files::{self, PUBLIC, SECRET};

/// Merges the keys, and updates the copy or creates the link.
pub(super) fn merge(changes: &mut Changes<'_>) -> CommandResult {
    let host = changes.host();
    let (own, record) = (own_key(changes)?, own_record(host)?);
    let shared = host.paths.pve(SHARED);
    let (local, backup) = (host.paths.ssh("authorized_keys"), host.paths.ssh(BACKUP));
    let found = KeyFiles::read(host)?;
    let mut add = Vec::new();
    let present = match files::read(&shared)? {
        Some(present) if found.is_copy() => found.edited(&present),
        present => {
            // A dangling link has no keys.
            add.extend(files::read(&local)?);
            present.unwrap_or_default()
        }
    };
    add.extend(files::read(&backup)?);

    let mut needed = own.clone().unwrap_or_default();
    let mut of_others = BTreeSet::new();
    for node in members(host).filter(|node| *node != host.name.as_str()) {
        let text = files::read(&host.paths.node(&node, ROOT_KEYS))?.unwrap_or_default();
        of_others.extend(entries(&text).map(|entry| entry.key));
        needed.push(b'\n');
        needed.extend(text);
    }
    let mut gone = BTreeSet::new();
    if let Some(own) = &own {
        let present: BTreeSet<Key> = entries(own).map(|entry| entry.key).collect();
        let recorded = entries(&record).map(|entry| entry.key);
        gone.extend(recorded.filter(|key| !present.contains(key) && !of_others.contains(key)));
    }

    let merged = merged(&present, &add, &needed, &gone);
    changes.file(&shared, &merged, SECRET)?;
    if let Some(own) = own {
        // Written last: until the old key is removed from the shared file, it stays in this one.
        let path = host.paths.node(host.name.as_str(), ROOT_KEYS);
        changes.file(&path, &own, PUBLIC)?;
    }
    if found.is_copy() {
        found.store(changes, &merged, &merged)?;
    } else {
        changes.directory(&host.paths.ssh(""), super::root::DIRECTORY)?;
        changes.link(&local, &shared)?;
    }
    changes.absent(&backup)
}

/// Saves the currently authorized keys before a join, which replaces the files of this node. They
/// are merged afterwards.
///
/// # Errors
/// If a file cannot be read or written.
pub fn carry_over(host: &Host) -> CommandResult {
    let backup = host.paths.ssh(BACKUP);
    let old = files::read(&backup)?.unwrap_or_default();
    let now = files::read(&host.paths.ssh("authorized_keys"))?.unwrap_or_default();
    let shared = files::read(&host.paths.pve(SHARED))?.unwrap_or_default();
    let kept = merged(&old, &[now, shared], b"", &BTreeSet::new());
    if kept.is_empty() || kept == old {
        return Ok(());
    }
    files::replace(&backup, &kept, SECRET)
}

/// The new content of the shared file.
fn merged(present: &[u8], add: &[Vec<u8>], needed: &[u8], gone: &BTreeSet<Key>) -> Vec<u8> {
    let mut out = Vec::new();
    let mut seen = BTreeSet::new();
    let mut others = BTreeSet::new();
    let mut put = |line: &[u8]| {
        out.extend(line);
        out.push(b'\n');
    };
    let mut keys = BTreeSet::new();
    let foreign = add
        .iter()
        .flat_map(|text| lines(text))
        .map(|line| (line, false));
    for (line, is_present) in lines(present).map(|line| (line, true)).chain(foreign) {
        let line = line.trim_ascii_end();
        match Entry::parse(line) {
            Some(entry) if gone.contains(&entry.key) => {}
            Some(entry) => {
                if seen.insert((entry.options.to_vec(), entry.key.clone())) {
                    put(line);
                }
                keys.insert(entry.key);
            }
            // Comments and unrecognized lines: keeps all that exist, and adds new ones once.
            None => {
                let is_new = others.insert(line.to_vec());
                if is_present || (is_new && !line.is_empty()) {
                    put(line);
                }
            }
        }
    }
    for line in lines(needed) {
        // If a node's key is restricted by options, that is intentional.
        if Entry::parse(line).is_some_and(|entry| keys.insert(entry.key)) {
            put(line.trim_ascii_end());
        }
    }
    out
}

/// The public key of this node's root, as a line.
fn own_key(changes: &mut Changes<'_>) -> CommandResult<Option<Vec<u8>>> {
    let path = changes.host().paths.ssh("id_rsa.pub");
    let text = files::read(&path)?.unwrap_or_default();
    let line = lines(&text).find(|line| Entry::parse(line).is_some());
    let own = line.map(|line| [line.trim_ascii_end(), b"\n"].concat());
    if own.is_none() && !text.is_empty() {
        changes.warn(format!("'{}' holds no public key", path.display()));
    }
    Ok(own)
}

fn own_record(host: &Host) -> CommandResult<Vec<u8>> {
    let path = host.paths.node(host.name.as_str(), ROOT_KEYS);
    Ok(files::read(&path)?.unwrap_or_default())
}

/// Names of the configured nodes; none if this node is not in a cluster.
fn members(host: &Host) -> impl Iterator<Item = String> {
    let conf = conf_file::read(&host.paths.cluster_conf()).ok().flatten();
    let nodes = conf.map(|conf| conf.nodes()).unwrap_or_default();
    // The names come from a file edited by hand, and are used in paths.
    let names = nodes.into_iter().map(|node| node.name);
    names.filter(|name| name.parse::<crate::cluster::value::NodeName>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::super::keys::tests::line;
    use super::*;

    fn merge(present: &str, add: &[&str], needed: &str) -> String {
        let add: Vec<_> = add.iter().map(|text| text.as_bytes().to_vec()).collect();
        let (present, needed) = (present.as_bytes(), needed.as_bytes());
        String::from_utf8(merged(present, &add, needed, &BTreeSet::new())).unwrap()
    }

    #[test]
    fn merge_loses_and_duplicates_nothing() {
        let (a, b) = (line("ssh-rsa", 1, "root@n1"), line("ssh-ed25519", 2, ""));
        let c = "from=\"10.0.0.0/8\" ".to_owned() + &line("ecdsa-sha2-nistp256", 3, "x");
        let present = format!("# by hand\n\n{a}\n{c}\nno key at all\n{a}\n");
        let twice = line("ssh-rsa", 1, "another comment");
        let added = format!("{b}\n\n# by hand\n# more\n{c}\n{twice}");
        let merged = merge(&present, &[&added], &a);
        let expected = format!("# by hand\n\n{a}\n{c}\nno key at all\n{b}\n# more\n");
        assert_eq!(merged, expected);
        let again = merge(&merged, &[], &a);
        assert_eq!(again, merged, "a second time changes nothing");
    }

    #[test]
    fn merge_keeps_same_key_with_other_options() {
        let a = line("ssh-rsa", 1, "x");
        let limited = format!("restrict {a}");
        assert_eq!(merge(&limited, &[&a], ""), format!("{limited}\n{a}\n"));
        assert_eq!(merge(&limited, &[], &a), format!("{limited}\n"));
    }

    #[test]
    fn merge_into_empty_file_starts_with_key() {
        let a = line("ssh-rsa", 1, "x");
        assert_eq!(merge("", &[], &a), format!("{a}\n"));
    }

    #[test]
    fn merge_keeps_non_text_bytes() {
        let mut present = line("ssh-rsa", 1, "caf").into_bytes();
        present.extend(b"\xe9\n\xff\n");
        assert_eq!(merged(&present, &[], b"", &BTreeSet::new()), present);
    }
}
