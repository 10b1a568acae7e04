//! The storages that several nodes use. No lock or VMID protects them from a node that has left the cluster.

use super::{Host, files};
use crate::error::CommandResult;
use crate::host::files::PUBLIC;

const FILE: &str = "storage.cfg";
/// In the tree of a node that has left, which a join replaces: the storages that it shared, one in each line.
pub(crate) const OF_FORMER_CLUSTER: &str = "storage.former-cluster";
/// The types that are always on a server.
const REMOTE: [&str; 10] = [
    "cephfs",
    "cifs",
    "drbd",
    "esxi",
    "glusterfs",
    "iscsi",
    "iscsidirect",
    "nfs",
    "pbs",
    "rbd",
];

fn read(host: &Host, file: &str) -> CommandResult<Vec<u8>> {
    Ok(files::read(&host.paths.pve(file))?.unwrap_or_default())
}

/// Type and name, if the line begins a storage.
fn head(line: &str) -> Option<(&str, &str)> {
    let (kind, name) = line.split_once(':')?;
    (!line.starts_with([' ', '\t', '#'])).then_some((kind, name.trim()))
}

/// The shared storages that are enabled on this node.
pub(crate) fn shared(host: &Host) -> CommandResult<Vec<String>> {
    let text = read(host, FILE)?;
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let storage = |lines: &[&str]| {
        let (kind, name) = head(lines.first()?)?;
        let value = |key: &str| {
            let mut properties = lines.iter().map(|line| {
                line.trim()
                    .split_once([' ', '\t'])
                    .unwrap_or((line.trim(), "1"))
            });
            properties
                .find(|(it, _)| *it == key)
                .map(|(_, value)| value.trim())
        };
        let is_set = |key: &str| value(key).is_some_and(|value| value != "0");
        let is_here = value("nodes")
            .is_none_or(|nodes| nodes.split(',').any(|it| it.trim() == host.name.as_str()));
        // The type `zfs` is ZFS over iSCSI.
        let is_shared = REMOTE.contains(&kind) || kind == "zfs" || is_set("shared");
        (is_shared && is_here && !is_set("disable")).then(|| name.to_owned())
    };
    Ok(lines
        .chunk_by(|_, next| head(next).is_none())
        .filter_map(storage)
        .collect())
}

/// Notes the shared storages in the tree of a node that leaves, and disables them if asked to.
pub(crate) fn separate(host: &Host, disables: bool) -> CommandResult {
    let names = shared(host)?;
    if names.is_empty() {
        return Ok(());
    }
    let list = names.join("\n") + "\n";
    files::replace(&host.paths.pve(OF_FORMER_CLUSTER), list.as_bytes(), PUBLIC)?;
    if !disables {
        return Ok(());
    }
    let (mut text, mut is_shared) = (Vec::new(), false);
    for line in read(host, FILE)?.split_inclusive(|byte| *byte == b'\n') {
        let words = String::from_utf8_lossy(line);
        let begins = head(&words).map(|(_, name)| names.iter().any(|it| it == name));
        is_shared = begins.unwrap_or(is_shared);
        if begins == Some(true) {
            text.extend([line.trim_ascii_end(), b"\n\tdisable\n"].concat());
        } else if !is_shared || words.split_whitespace().next() != Some("disable") {
            text.extend(line);
        }
    }
    files::replace(&host.paths.pve(FILE), &text, PUBLIC)
}

/// Those of the former cluster that are enabled on this node.
pub(crate) fn of_former_cluster(host: &Host) -> CommandResult<Vec<String>> {
    let former = read(host, OF_FORMER_CLUSTER)?;
    let mut names = shared(host)?;
    names.retain(|name| {
        String::from_utf8_lossy(&former)
            .lines()
            .any(|it| it == name)
    });
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn only_shared_storages_of_this_node_are_disabled() {
        let host = TestNode::mounted(&[]);
        let text = |disable: &str, old: &str| {
            format!(
                "dir: local\n\tshared 0\n\nrbd: ceph\n{disable}{old}\tpool a\n\nlvm: san\n{disable}\tshared 1\n\n\
                 nfs: far\n\tnodes n2,n11\n\nnfs: off\n\tdisable\n"
            )
        };
        host.write("etc/pve/storage.cfg", text("", "\tdisable 0\n"));
        assert_eq!(of_former_cluster(&host).unwrap(), [""; 0]);
        separate(&host, false).unwrap();
        assert_eq!(of_former_cluster(&host).unwrap(), ["ceph", "san"]);
        separate(&host, true).unwrap();
        assert_eq!(host.read("etc/pve/storage.cfg"), text("\tdisable\n", ""));
        assert_eq!(of_former_cluster(&host).unwrap(), [""; 0]);
    }
}
