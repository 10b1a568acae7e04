//! Names the files that a joining node has in its own tree, which the cluster's replaces.
//!
//! Guests are left out: they have [their own check](super::guests), and must not be restored over another guest
//! with the same VMID.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use corosync_os::text::{ShellCommand, printable};
use pmxcfs_core::layout;
use pmxcfs_core::memdb::GuestPath;

use super::guests::Guest;
use crate::change::contents;
use crate::cluster::formats::{schedule, sections};
use crate::cluster::value::listed;
use crate::host::{Host, Paths, files};

/// The most entries of a list.
const SHOWN_MAX: usize = 20;
/// The most files that an error names.
const NAMED_MAX: usize = 5;
/// The storages that Proxmox VE's installer defines, depending on the file system.
const LOCAL_STORAGES: [&str; 4] = ["local", "local-btrfs", "local-lvm", "local-zfs"];
/// The HA services write these again. Only their names are compared.
const STATUS: [&str; 3] = [
    layout::HA_COMMANDS,
    layout::HA_STATUS,
    layout::node::LRM_STATUS,
];

/// The files by their paths within the tree, each with its content if that is readable.
#[derive(Debug, Default)]
pub(crate) struct OwnFiles(BTreeMap<PathBuf, Option<Vec<u8>>>);

impl OwnFiles {
    /// `imported`: the guests whose firewall rules come along.
    pub(crate) fn read(paths: &Paths, imported: &[Guest]) -> Self {
        let mut own = BTreeMap::new();
        for path in contents::list(paths) {
            let has_name_of = |file: &&str| Path::new(file).file_name() == path.file_name();
            let content = files::read(&paths.pve(&path)).ok().flatten();
            if GuestPath::parse(path.as_os_str().as_encoded_bytes()).is_none()
                && !STATUS.iter().any(has_name_of)
                // Every node of Proxmox VE that has had a guest has this list.
                && path != Path::new(layout::USED_IDS)
                && !content.as_deref().is_some_and(schedule::is_initial)
            {
                own.insert(path, content);
            }
        }
        for guest in imported {
            own.remove(Path::new(&format!("firewall/{}.fw", guest.id)));
        }
        Self(own)
    }

    /// Why the join needs the user's consent; nothing if the installation has created all files.
    pub(crate) fn refusal(&self, host: &Host) -> Option<String> {
        let is_installed = |path: &Path, content: Option<&[u8]>| {
            host.has_proxmox_ve() && content.is_some_and(|it| is_of_installer(path, it))
        };
        let files = self.0.iter();
        let saved = files.filter(|(path, content)| !is_installed(path, content.as_deref()));
        let saved = Vec::from_iter(saved.map(|(path, _)| shown(path)));
        let more = (saved.len() > NAMED_MAX).then(|| "...".to_owned());
        let names = listed(saved.into_iter().take(NAMED_MAX).chain(more));
        (!names.is_empty()).then(|| {
            format!(
                "the cluster's files would replace those that were saved in /etc/pve on this node ({names}): \
                 to keep them only in a backup, join with --replace-files"
            )
        })
    }

    /// What to say before the files are replaced.
    pub(crate) fn warning(&self, paths: &Paths) -> Vec<String> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let heading = format!(
            "warning: the cluster's files replace those in /etc/pve on this node. These are kept only in a \
             backup in '{}':",
            paths.database("backup").display()
        );
        let mut lines = list(heading, self.0.keys().map(|path| shown(path)).collect());
        let restore = "pmxcfs replace --keep-newer BACKUP PATH";
        lines.push(format!(
            "after the join, '{restore}' copies a file or directory to the cluster"
        ));
        lines
    }

    /// What to say once the tree is the cluster's.
    pub(super) fn advice(&self, paths: &Paths, backup: &Path) -> Vec<String> {
        let (mut missing, mut different) = (Vec::new(), Vec::new());
        for (path, content) in &self.0 {
            // Another node's directory may have guests, so files in it are restored one by one.
            let levels = if path.starts_with("nodes") {
                1
            } else {
                usize::MAX
            };
            let lacking = path.ancestors().take(levels);
            match lacking.take_while(|it| !paths.pve(it).exists()).last() {
                Some(place) => missing.push(place),
                None if files::read(&paths.pve(path)).ok().flatten() == *content => {}
                None => different.push(shown(path)),
            }
        }
        missing.dedup();
        let restore = |place| {
            let command = ShellCommand::new("pmxcfs replace --keep-newer").arg(backup);
            command.arg(paths.pve(place)).as_str().to_owned()
        };
        let is_cut = missing.len().max(different.len()) > SHOWN_MAX;
        let heading = "the cluster lacks files that this node had; to copy them to all nodes, run:";
        let mut lines = list(
            heading.to_owned(),
            missing.into_iter().map(restore).collect(),
        );
        let of_backup = |command| ShellCommand::new(command).arg(backup);
        let heading = format!(
            "the cluster has other versions of these files; {} prints the one that this node had:",
            of_backup("pmxcfs cat --database").words("PATH")
        );
        lines.extend(list(heading, different));
        if is_cut {
            let all = of_backup("pmxcfs ls -r --database");
            lines.push(format!("{all} lists all files that this node had"));
        }
        lines
    }
}

/// Whether a file has no more than Proxmox VE's installer and services put there.
fn is_of_installer(path: &Path, content: &[u8]) -> bool {
    let has_only = |start: &str| {
        let text = String::from_utf8_lossy(content);
        text.lines()
            .all(|line| line.trim().is_empty() || line.starts_with(start))
    };
    match path.to_str() {
        Some("datacenter.cfg") => has_only("keyboard:"),
        Some(schedule::FILE) => !schedule::has_job(content),
        Some("user.cfg") => has_only("user:root@pam:"),
        Some("storage.cfg") => sections::parse(content)
            .iter()
            .all(|it| LOCAL_STORAGES.contains(&it.name)),
        _ => content.is_empty() && path.extension().is_some_and(|it| it == "cfg"),
    }
}

fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy()).into_owned()
}

/// A heading and the first entries; nothing if there are none.
fn list(heading: String, entries: Vec<String>) -> Vec<String> {
    let more = entries.len().saturating_sub(SHOWN_MAX);
    let mut lines = Vec::from_iter((!entries.is_empty()).then_some(heading));
    lines.extend(
        entries
            .into_iter()
            .take(SHOWN_MAX)
            .map(|it| format!("  {it}")),
    );
    lines.extend((more > 0).then(|| format!("  and {more} more")));
    lines
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn schedule_counts_as_saved_only_with_a_job() {
        let (path, empty) = (Path::new("vzdump.cron"), "# generated\n\nPATH=\"/bin\"\n\n");
        assert!(is_of_installer(path, empty.as_bytes()));
        let with_job = format!("{empty}0 1 * * * root vzdump --all\n");
        assert!(!is_of_installer(path, with_job.as_bytes()));
    }

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("join", |path| {
            let node = TestNode::new("n1", &[]);
            node.write(&format!("etc/pve/{path}"), "text");
            let is_named = !OwnFiles::read(&node.paths, &[]).0.is_empty();
            let is_listed = !contents::list(&node.paths).is_empty();
            words(&[("not-named", is_listed && !is_named)])
        });
    }
}
