//! The settings of Proxmox VE that name a node, when it is renamed.

use std::fs;
use std::path::PathBuf;

use crate::cluster::formats::sections::{self, Line};
use crate::cluster::formats::{SEPARATORS, settings};
use crate::cluster::value::{NodeName, listed};
use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, PUBLIC};
use crate::host::lock::LockGuard;
use crate::host::{Host, pve};

/// Files whose lists of nodes follow the name. Any other file at the top may be the user's, and is only reported.
const FILES: [&str; 3] = ["storage.cfg", "multipath.cfg", "jobs.cfg"];
/// Directories of Proxmox VE in which all settings follow it.
const DIRECTORIES: [&str; 2] = ["ha", "mapping"];
/// The directories in `/var/lib/ceph` that have other directories than those of daemons.
const NO_DAEMONS: [&str; 2] = ["crash", "tmp"];

/// The paths of the files `*.cfg` in a directory of the tree.
fn settings_in(host: &Host, directory: &str) -> CommandResult<Vec<String>> {
    let path = host.paths.pve(directory);
    if !path.is_dir() {
        return Ok(Vec::new());
    }
    let names = files::names(&path)?.into_iter();
    let names = names.filter_map(|name| name.into_string().ok());
    let names = names.filter(|name| name.ends_with(".cfg") && path.join(name).is_file());
    let mut found = Vec::from_iter(names.map(|name| format!("{directory}/{name}")));
    found.sort();
    Ok(found)
}

/// Puts the new name in place of the old one; returns the files that had it.
pub(super) fn follow(host: &Host, old: &str, new: &str) -> CommandResult<Vec<String>> {
    let mut all = Vec::from(FILES.map(str::to_owned));
    for directory in DIRECTORIES {
        all.extend(settings_in(host, directory)?);
    }
    let mut changed = Vec::new();
    for file in all {
        let edited = || {
            let text = files::read(&host.paths.pve(&file))?.unwrap_or_default();
            let renamed = renamed(&text, old, new);
            CommandResult::Ok((renamed != text).then_some(renamed))
        };
        if edited()?.is_none() {
            continue;
        }
        let _lock = LockGuard::for_file(&host.paths.locks(), &file)?;
        if let Some(text) = edited()? {
            files::replace(&host.paths.pve(&file), &text, PUBLIC)?;
            changed.push(file);
        }
    }
    Ok(changed)
}

/// Renames the node in properties like `nodes n1:2,n2`, `node n1` and `map node=n1,path=/x`.
fn renamed(text: &[u8], old: &str, new: &str) -> Vec<u8> {
    let of_line = |line: &Line<'_>| {
        let prefix = match line.key {
            "node" | "nodes" => "",
            "map" => "node=",
            _ => return line.bytes.to_vec(),
        };
        let of_item = |item: &str| {
            let rest = item
                .strip_prefix(prefix)
                .and_then(|it| it.strip_prefix(old));
            match rest {
                Some(rest) if rest.trim_matches(SEPARATORS).is_empty() || rest.starts_with(':') => {
                    format!("{prefix}{new}{rest}")
                }
                _ => item.to_owned(),
            }
        };
        let items = line.value.split_inclusive(SEPARATORS);
        line.with_value(&String::from_iter(items.map(of_item)))
    };
    let sections = sections::parse(text);
    let lines = sections.iter().flat_map(|it| &it.lines);
    lines.flat_map(of_line).collect()
}

/// Rejects a rename while something has the old name that cannot follow.
pub(super) fn refuse_bound(host: &Host, old: &NodeName) -> CommandResult {
    let read = |file: &str| {
        let text = files::read(&host.paths.pve(file))?.unwrap_or_default();
        CommandResult::Ok(String::from_utf8_lossy(&text).into_owned())
    };
    let names_old = |file: &str| CommandResult::Ok(names(&read(file)?, old.as_str()));
    let mut reasons = Vec::new();
    if names_old("replication.cfg")? {
        reasons.push(format!(
            "replication jobs from or to '{old}' keep their state under that name: remove them \
             ('pvesr list', 'pvesr delete ID')"
        ));
    }
    for file in settings_in(host, "sdn")? {
        if names_old(&file)? {
            reasons.push(format!(
                "'{file}' names '{old}', and SDN has to apply a change itself: take the node out \
                 there"
            ));
        }
    }
    if has_ceph_daemon(host) {
        reasons.push(
            "Ceph knows the daemons and disks of this node by its name: remove them from it"
                .to_owned(),
        );
    }
    let mut guests = pve::guests(&host.paths)?;
    guests.retain(|_, guest| guest.node == old.as_str());
    let options = read(&format!("nodes/{old}/host.fw"))?;
    if !guests.is_empty() && settings::all(&options).any(|it| it == ("nftables", "1")) {
        reasons.push(
            "the firewall with 'nftables: 1' would drop the rules of the guests for a while: \
             migrate them, or turn that option off"
                .to_owned(),
        );
    }
    let mut busy = Vec::new();
    for (id, guest) in &guests {
        if is_busy(&read(&guest.path(*id))?) {
            busy.push(id);
        }
    }
    if !busy.is_empty() {
        reasons.push(format!(
            "guests are locked by tasks that would look for them under the old name: {}; wait for \
             those",
            listed(busy)
        ));
    }
    match reasons.is_empty() {
        true => Ok(()),
        false => Err(CommandError::refused(format!(
            "this node cannot be renamed yet:\n* {}",
            reasons.join("\n* ")
        ))),
    }
}

/// Whether a file of sections names a node.
fn names(text: &str, node: &str) -> bool {
    sections::parse(text.as_bytes()).iter().any(|section| {
        let listed = section.lines.iter().flat_map(Line::nodes);
        listed.chain(section.node()).any(|it| it == node)
    })
}

/// Whether this node has a daemon of any kind. Each has a directory `/var/lib/ceph/KIND/CLUSTER-ID`.
fn has_ceph_daemon(host: &Host) -> bool {
    let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    entries(host.paths.at("var/lib/ceph"))
        .filter(|kind| !NO_DAEMONS.iter().any(|name| kind.file_name() == *name))
        .flat_map(|kind| entries(kind.path()))
        .any(|it| it.path().is_dir() && it.file_name().as_encoded_bytes().contains(&b'-'))
}

/// Whether a guest's configuration has the lock of a task; the sections are snapshots.
fn is_busy(conf: &str) -> bool {
    settings::value(conf, "lock").is_some_and(|lock| lock != "suspended")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;
    use crate::test_support::{AssertResult as _, proxmox_file};

    #[test]
    fn files_of_proxmox_ve_follow_or_refuse() {
        let host = TestNode::mounted(&["etc/pve/priv/lock"]);
        host.write_proxmox_files();
        host.write("etc/pve/.vmlist", "{}");
        let mut changed = Vec::new();
        for file in follow(&host, "pve", "m1").unwrap() {
            let (old, new) = (
                proxmox_file(&format!("tree/{file}")),
                host.read(&format!("etc/pve/{file}")),
            );
            let lines = new.lines().zip(old.lines()).filter(|(new, old)| new != old);
            changed.extend(lines.map(|(new, _)| format!("{file} {}", new.trim())));
        }
        let wanted = [
            "storage.cfg nodes m1,n3,n2",
            "jobs.cfg node m1",
            "ha/groups.cfg nodes n2:1,n3,m1:2",
            "ha/rules.cfg nodes n2,m1:2",
            "mapping/pci.cfg map node=m1,path=0000:01:00.0,id=10de:2204,iommugroup=1",
        ];
        assert_eq!(changed, wanted);
        for reason in ["replication jobs", "'sdn/zones.cfg' names 'pve'"] {
            refuse_bound(&host, &"pve".parse().unwrap()).assert_fails(reason);
        }
    }

    #[test]
    fn only_lists_of_nodes_are_renamed() {
        for (line, wanted) in [
            ("\tnodes n2,n1\n", "\tnodes n2,m1\n"),
            ("\tnodes n1:2,n11:1", "\tnodes m1:2,n11:1"),
            ("\tnodes n2; n1 n3\n", "\tnodes n2; m1 n3\n"),
            ("  node n1 \r\n", "  node m1 \r\n"),
            (
                "\tmap id=n1,node=n1,path=n1\n",
                "\tmap id=n1,node=m1,path=n1\n",
            ),
        ] {
            let [text, wanted] = [line, wanted].map(|line| format!("dir: a\n{line}").into_bytes());
            assert_eq!(renamed(&text, "n1", "m1"), wanted);
        }
        let others = b"dir: n1\n\tserver n1\n\tcomment nodes n1 \xff\nnodes n1\n\tnodes\n";
        assert_eq!(renamed(others, "n1", "m1"), others);
    }

    #[test]
    fn leftovers_of_ceph_are_no_daemons() {
        let host = TestNode::new(
            "n1",
            &["var/lib/ceph/mon", "var/lib/ceph/crash/2026-01-01_a"],
        );
        host.write("var/lib/ceph/bootstrap-osd/ceph.keyring", "");
        assert!(!has_ceph_daemon(&host));
    }
}
