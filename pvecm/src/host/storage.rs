//! The storages that several nodes use. No lock or VMID protects them from a node that has left the cluster.

use pmxcfs_core::layout::FORMER_STORAGES;

use super::{Host, files};
use crate::cluster::formats::list;
use crate::cluster::formats::sections::{self, Section};
use crate::error::CommandResult;
use crate::host::files::PUBLIC;

const FILE: &str = "storage.cfg";
/// The types that are on a node's own disks, unless they are marked as shared. Any other type may be on a server.
const LOCAL: [&str; 5] = ["btrfs", "dir", "lvm", "lvmthin", "zfspool"];

fn read(host: &Host, file: &str) -> CommandResult<Vec<u8>> {
    Ok(files::read(&host.paths.pve(file))?.unwrap_or_default())
}

/// The storages that are enabled on this node, and that other nodes may use too.
pub(crate) fn shared(host: &Host) -> CommandResult<Vec<String>> {
    let text = read(host, FILE)?;
    let is_shared = |it: &Section<'_>| {
        let is_own = |node: &str| node == host.name.as_str();
        let is_here_and_elsewhere = it
            .value("nodes")
            .is_none_or(|nodes| list(nodes).any(is_own) && !list(nodes).all(is_own));
        let is_remote = !it.kind.is_empty() && !LOCAL.contains(&&*it.kind);
        let is_shared = is_remote || it.is_set("shared");
        is_shared && is_here_and_elsewhere && !it.is_set("disable")
    };
    let shared = sections::parse(&text).into_iter().filter(is_shared);
    Ok(shared.map(|it| it.name.to_owned()).collect())
}

/// Notes the shared storages in the tree of a node that leaves, and disables them if asked to.
pub(crate) fn separate(host: &Host, disables: bool) -> CommandResult {
    let names = shared(host)?;
    if names.is_empty() {
        return Ok(());
    }
    let lines = names.join("\n") + "\n";
    files::replace(&host.paths.pve(FORMER_STORAGES), lines.as_bytes(), PUBLIC)?;
    if !disables {
        return Ok(());
    }
    let (old, mut text) = (read(host, FILE)?, Vec::new());
    for storage in sections::parse(&old) {
        text.extend(match names.iter().any(|name| name == storage.name) {
            true => storage.with_property("disable"),
            false => storage.bytes(),
        });
    }
    files::replace(&host.paths.pve(FILE), &text, PUBLIC)
}

/// Those of the former cluster that are enabled on this node.
pub(crate) fn of_former_cluster(host: &Host) -> CommandResult<Vec<String>> {
    let former = read(host, FORMER_STORAGES)?;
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
    fn storages_of_proxmox_ve_are_told_apart() {
        for (node, wanted) in [("pve", "nas ceph"), ("n2", "nas ceph san")] {
            let host = TestNode::new(node, &[]);
            host.write_proxmox_files();
            assert_eq!(shared(&host).unwrap().join(" "), wanted);
        }
    }

    #[test]
    fn only_shared_storages_of_this_node_are_disabled() {
        let host = TestNode::mounted(&[]);
        let text = |disable: &str, old: &str| {
            format!(
                "dir: local\n\tshared 0\n\nrbd: ceph\n{disable}{old}\tpool a\n\nlvm: san\n{disable}\tshared 1\n\n\
                 nfs: far\n\tnodes n2,n11\n\nnfs: own\n\tnodes n1\n\nnfs: off\n\tdisable\n"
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
