//! Describes the guests that run on a node which does not have their configuration file.

use corosync_os::text::ShellCommand;
use pmxcfs_client::report::RunningGuest;
use pmxcfs_core::memdb::{GuestKind, GuestPath};

use crate::host::replication::{Daemon, Note};

/// A failure for each such guest, with the node on which it runs. Guests that run twice come first.
pub(super) fn misplaced(nodes: &[Daemon]) -> Vec<(&str, Note)> {
    let mut found = Vec::new();
    for node in nodes {
        for guest in &node.guests {
            let file = guest.file.as_deref();
            let file = file.and_then(|path| GuestPath::parse(path.as_bytes()));
            if file.as_ref().is_some_and(|file| *file.node == node.name) {
                continue;
            }
            let runs_it = |other: &&Daemon| other.guests.iter().any(|it| it.id == guest.id);
            let hosts = Vec::from_iter(nodes.iter().filter(runs_it).map(|it| it.name.as_str()));
            let note = match (&hosts[..], file) {
                ([_], Some(file)) => away(&node.name, &file),
                ([_], None) => without_file(&node.name, guest),
                _ => twice(&node.name, guest, &hosts),
            };
            found.push((hosts.len() == 1, node.name.as_str(), note));
        }
    }
    found.sort_by_key(|(runs_once, ..)| *runs_once);
    let with_node = |(_, node, note)| (node, note);
    found.into_iter().map(with_node).collect()
}

fn kind_of(guest: &RunningGuest) -> GuestKind {
    match guest.kind == GuestKind::Lxc.label() {
        true => GuestKind::Lxc,
        false => GuestKind::Qemu,
    }
}

fn path(node: &str, kind: GuestKind, id: u32) -> String {
    format!("/etc/pve/nodes/{node}/{}/{id}.conf", kind.folder())
}

fn twice(node: &str, guest: &RunningGuest, hosts: &[&str]) -> Note {
    let (id, hosts) = (guest.id, hosts.join(" and "));
    // Proxmox VE's own commands refuse a guest whose file is elsewhere.
    let stop = match kind_of(guest) {
        GuestKind::Lxc => format!("lxc-stop --kill --name {id}"),
        _ => format!("kill $(cat /run/qemu-server/{id}.pid)"),
    };
    Note::new(
        true,
        &format!("Guest {id} runs twice"),
        &format!("guest {id} runs on {hosts} at the same time, which can destroy its disks"),
        &format!(
            "stop it at once on {node}, which does not have its configuration file: run '{stop}' there, and then \
             check the guest's disks"
        ),
    )
}

fn away(node: &str, file: &GuestPath) -> Note {
    let (id, owner) = (file.id, &file.node);
    let [from, to] = [&**owner, node].map(|node| path(node, file.kind, id));
    let move_back = ShellCommand::new("mv").arg(&from).arg(&to);
    Note::new(
        true,
        &format!("Guest {id} runs on the wrong node"),
        &format!(
            "guest {id} runs on {node}, but its configuration file is on {owner}, which can start it a second time"
        ),
        &format!(
            "shut the guest down from inside, or make sure that it does not run on {owner} and move the file back \
             with {move_back}"
        ),
    )
}

fn without_file(node: &str, guest: &RunningGuest) -> Note {
    let id = guest.id;
    let history = ShellCommand::new("pmxcfs history").arg(path(node, kind_of(guest), id));
    Note::new(
        true,
        &format!("Guest {id} runs without a configuration file"),
        &format!("guest {id} runs on {node}, but has no configuration file"),
        &format!(
            "shut the guest down from inside, or restore one of the versions of its file that {history} lists"
        ),
    )
}
