//! Import of a joining node's guests.
//!
//! Joining replaces the node's files, including those of its guests, with the cluster's. Guests to
//! import are read before that and written to the node's new directory afterwards. VMIDs are unique
//! in a cluster, so one that is taken stops the join. Guests are never renumbered, because the
//! names of their disks contain the VMID: another guest with that VMID would use the disks as its
//! own.
//!
//! Only configurations and firewall rules are imported. Disks stay where they are, under the same
//! names, and the cluster must know their storages under the same names.
//!
//! Invariant: a guest whose configuration is already in this node's directory of the cluster, with
//! the same content except for a dropped `uid`, counts as imported. An interrupted import can therefore be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::faults::Faults;
use super::uids::{self, Uids};
use crate::cluster::formats::{sections, settings};
use crate::cluster::value::listed;
use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, failed};
use crate::host::remote::peer::{ClusterGuest, Peer, VmidOwner};
use crate::host::{Host, pve, vmid};

/// Directories of guests in a node's directory.
const FOLDERS: [&str; 2] = ["qemu-server", "lxc"];
/// Advice if a VMID is taken.
const FREE: &str = "imported guests keep their VMID, as the names of their disks contain it: back \
    up one of the two guests, and restore it with a free VMID";
/// Settings whose values can look like `STORAGE:VOLUME`, but are none. Any other may be a new kind of disk.
const NO_VOLUMES: [&str; 6] = ["args", "description", "hostpci", "lxc", "nameserver", "usb"];
/// The directories of volumes that are no disks.
const NO_DISKS: [&str; 2] = ["iso/", "snippets/"];

/// A guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Guest {
    /// VMID.
    pub id: u32,
    /// Directory of its kind.
    folder: &'static str,
    conf: Vec<u8>,
    firewall: Option<Vec<u8>>,
}

/// Reads the guests of this node.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn gather(host: &Host) -> CommandResult<Vec<Guest>> {
    let mut guests = Vec::new();
    for folder in FOLDERS {
        let directory = host.paths.node(host.name.as_str(), folder);
        for entry in fs::read_dir(&directory).into_iter().flatten() {
            let path = entry
                .map_err(|error| failed("list", &directory, &error))?
                .path();
            let Some(id) = number_of(&path) else { continue };
            let firewall = host.paths.pve(format!("firewall/{id}.fw"));
            guests.push(Guest {
                id,
                folder,
                conf: fs::read(&path).map_err(|error| failed("read", &path, &error))?,
                firewall: files::read(&firewall)?,
            });
        }
    }
    guests.sort_by_key(|guest| guest.id);
    Ok(guests)
}

fn number_of(path: &Path) -> Option<u32> {
    let name = path.file_name()?.to_str()?;
    let digits = name.strip_suffix(".conf")?;
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit()) && !digits.starts_with('0');
    digits.parse().ok().filter(|_| is_number)
}

/// Guests of this node without a file in its own directory, which cannot be imported.
///
/// # Errors
/// If the list of guests cannot be read.
pub(crate) fn elsewhere(host: &Host, guests: &[Guest]) -> CommandResult<Vec<u32>> {
    let known = pve::guests(&host.paths)?.into_keys();
    Ok(known
        .filter(|id| !guests.iter().any(|guest| guest.id == *id))
        .collect())
}

/// Checks before anything changes whether the guests can be imported.
pub(crate) fn check(guests: &[Guest], own: &str, peer: &mut dyn Peer, found: &mut Faults) {
    if guests.is_empty() {
        return;
    }
    let ids: Vec<u32> = guests.iter().map(|guest| guest.id).collect();
    let taken = match peer.taken(&ids) {
        Ok(taken) => taken,
        Err(failure) => {
            return found.overridable(format!(
                "cannot check which VMIDs are taken in the cluster ({failure}); with --force this \
                 is checked after joining, and the join is rolled back if one is taken"
            ));
        }
    };
    let unknown: Vec<String> = taken
        .iter()
        .filter_map(|(id, taken)| match taken {
            VmidOwner::Guest(_) | VmidOwner::Rejected(_) => None,
            VmidOwner::Unknown(whose) if whose.is_empty() => Some(id.to_string()),
            VmidOwner::Unknown(whose) => Some(format!("{id} ({whose})")),
        })
        .collect();
    if !unknown.is_empty() {
        found.overridable(format!(
            "VMIDs are taken in the cluster: {}; {FREE}. If these are the same guests, of this \
             node, '--use_ssh' detects that; with --force this is checked after joining, and the \
             join is rolled back if they are not",
            unknown.join(", ")
        ));
    }
    let reasons = taken.values().filter_map(|taken| match taken {
        VmidOwner::Rejected(reason) => Some(reason.clone()),
        VmidOwner::Guest(_) | VmidOwner::Unknown(_) => None,
    });
    if let Some(text) = rejection(reasons) {
        found.fatal(text);
    }
    for guest in guests {
        if let Some(VmidOwner::Guest(holder)) = taken.get(&guest.id)
            && !guest.is(holder, own)
        {
            let name = pve::name_of_guest(&holder.conf);
            found.fatal(guest.other(own, &holder.node, &holder.folder, name.as_deref()));
        }
    }
}

/// The error if the cluster's option `next-id` forbids VMIDs for these reasons.
fn rejection(reasons: impl Iterator<Item = String>) -> Option<String> {
    let reasons = listed(reasons);
    (!reasons.is_empty()).then(|| {
        format!(
            "the cluster rejects these VMIDs: {reasons}; turn 'enforce' off in its option 'next-id' for \
             the join, or back up those guests and restore them with VMIDs that 'pvecm nextid' accepts there"
        )
    })
}

impl Guest {
    /// Whether a disk of the guest or of one of its snapshots is on a storage.
    pub(crate) fn has_disk_on(&self, storage: &str) -> bool {
        let text = String::from_utf8_lossy(&self.conf);
        let is_disk = |name: &str| !NO_DISKS.iter().any(|it| name.starts_with(it));
        volumes(&text).any(|(_, place, name)| place == storage && is_disk(name))
    }

    /// Whether the cluster's guest with this VMID is the same one.
    fn is(&self, holder: &ClusterGuest, own: &str) -> bool {
        holder.node == own && holder.folder == self.folder && self.is_imported_as(&holder.conf)
    }

    fn is_imported_as(&self, conf: &[u8]) -> bool {
        conf == self.conf || conf == uids::without(&self.conf)
    }

    /// The error if the cluster has another guest with this VMID.
    fn other(&self, own: &str, node: &str, folder: &str, name: Option<&str>) -> String {
        let (id, here) = (self.id, self.folder);
        let name = name.map_or_else(String::new, |name| format!(" ('{name}')"));
        format!(
            "'nodes/{own}/{here}/{id}.conf' of this node is not what the cluster has as \
             'nodes/{node}/{folder}/{id}.conf'{name}: two different guests have the same VMID; \
             {FREE}"
        )
    }
}

/// Reads the guests again. They may have changed since the checks, but there must be no new ones.
///
/// # Errors
/// If there are new guests, or a file cannot be read.
pub(crate) fn again(host: &Host, seen: &[Guest]) -> CommandResult<Vec<Guest>> {
    let now = gather(host)?;
    let is_new = |guest: &&Guest| {
        let mut seen = seen.iter();
        !seen.any(|seen| seen.id == guest.id && seen.folder == guest.folder)
    };
    let new: Vec<u32> = now.iter().filter(is_new).map(|guest| guest.id).collect();
    if new.is_empty() {
        return Ok(now);
    }
    Err(CommandError::failed(format!(
        "guests were created on this node after the checks: {}; join again",
        listed(new)
    )))
}

/// Writes the guests to this node's directory in the cluster. Each file is added to `made` before
/// it is written. Returns messages for the user.
///
/// # Errors
/// If a VMID is taken or rejected, or a file cannot be written.
pub(crate) fn import(
    host: &Host,
    guests: &[Guest],
    made: &mut Vec<PathBuf>,
) -> CommandResult<Vec<String>> {
    let rules = vmid::Rules::read(&host.paths, pve::datacenter(&host.paths)?.next_id)?;
    let existing = pve::guests(&host.paths)?;
    let new = guests.iter().filter(|it| !existing.contains_key(&it.id));
    if let Some(text) = rejection(new.filter_map(|it| rules.rejection(it.id))) {
        return Err(CommandError::failed(text));
    }
    let mut uids = Uids::lock(host, guests.iter().map(|it| it.conf.as_slice()))?;
    let mut lines = Vec::new();
    for guest in guests {
        let id = guest.id;
        let twin = uids.claim(id, &guest.conf);
        let conf = twin.map(|_| uids::without(&guest.conf));
        let is_new = place(host, guest, conf.as_ref().unwrap_or(&guest.conf), made)?;
        lines.extend(twin.filter(|_| is_new).map(|twin| {
            format!(
                "guest {id} had the same uid as guest {twin}, and gets a new one at its next change"
            )
        }));
        if let Some(rules) = &guest.firewall {
            let path = host.paths.pve(format!("firewall/{id}.fw"));
            files::make_directory(&host.paths.pve("firewall"))?;
            match write_new(&path, rules, made) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    lines.push(format!("'{}' was there already, and stays", path.display()));
                }
                written => written.map_err(|error| failed("write", &path, &error))?,
            }
        }
        lines.push(if is_new {
            format!("guest {id} imported")
        } else {
            format!("guest {id} was imported before")
        });
    }
    let storages = files::read(&host.paths.pve("storage.cfg"))?.unwrap_or_default();
    for (storage, ids) in unknown_storages(&String::from_utf8_lossy(&storages), guests) {
        lines.push(format!(
            "storage '{storage}' of guest {} is not in the cluster's storage.cfg: add it, limited \
             to this node ('nodes {}'), before they start",
            listed(ids),
            host.name
        ));
    }
    Ok(lines)
}

/// Writes a guest's configuration; returns false if it exists already.
fn place(host: &Host, guest: &Guest, conf: &[u8], made: &mut Vec<PathBuf>) -> CommandResult<bool> {
    let own = host.name.as_str();
    let other = |node: &str, folder: &str| {
        let path = host.paths.node(node, format!("{folder}/{}.conf", guest.id));
        let conf = files::read(&path).ok().flatten();
        let name = conf.and_then(|conf| pve::name_of_guest(&conf));
        let text = guest.other(own, node, folder, name.as_deref());
        Err(CommandError::failed(text))
    };
    if let Some(owner) = pve::guests(&host.paths)?.get(&guest.id) {
        let folder = owner.folder();
        if owner.node != own || folder != guest.folder {
            return other(&owner.node, folder);
        }
    }
    let directory = host.paths.node(own, guest.folder);
    files::make_directory(&directory)?;
    let path = directory.join(format!("{}.conf", guest.id));
    match write_new(&path, conf, made) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        written => {
            let written = written.map(|()| true);
            return written.map_err(|error| failed("write", &path, &error));
        }
    }
    match files::read(&path)? {
        Some(there) if guest.is_imported_as(&there) => Ok(false),
        _ => other(own, guest.folder),
    }
}

/// Creates a file that must not exist yet; it is added to `made` first.
fn write_new(path: &Path, content: &[u8], made: &mut Vec<PathBuf>) -> io::Result<()> {
    made.push(path.to_owned());
    let opened = OpenOptions::new().write(true).create_new(true).open(path);
    let mut file = opened.inspect_err(|_| {
        // It was not created, or belongs to another process.
        made.pop();
    })?;
    file.write_all(content)?;
    file.sync_all()
}

/// Removes the written files; returns what could not be removed.
pub(crate) fn remove(made: &[PathBuf]) -> Vec<String> {
    let removed = made.iter().rev().map(|path| files::remove(path));
    removed
        .filter_map(Result::err)
        .map(|failure| failure.to_string())
        .collect()
}

/// Storages that guests use but `storage.cfg` does not define, with those guests.
fn unknown_storages(storages: &str, guests: &[Guest]) -> BTreeMap<String, BTreeSet<u32>> {
    let sections = sections::parse(storages.as_bytes());
    let names = sections.iter().map(|it| it.name);
    // This storage always exists.
    let known: BTreeSet<&str> = names.chain(["local"]).collect();
    let mut unknown: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
    for guest in guests {
        let text = String::from_utf8_lossy(&guest.conf);
        for (property, storage, _) in volumes(&text) {
            // In other properties, a MAC or IPv6 address would look like a volume.
            if matches!(property, None | Some("volume" | "file")) && !known.contains(storage) {
                unknown
                    .entry(storage.to_owned())
                    .or_default()
                    .insert(guest.id);
            }
        }
    }
    unknown
}

/// All that may be a volume in a guest's configuration: the name of the property, the storage, and the name there.
fn volumes(conf: &str) -> impl Iterator<Item = (Option<&str>, &str, &str)> {
    let values = settings::all(conf).filter_map(|(key, value)| {
        let kind = key
            .split(|ch: char| ch.is_ascii_digit() || ch == '.')
            .next()?;
        (!NO_VOLUMES.contains(&kind)).then_some(value)
    });
    values
        .flat_map(settings::parts)
        .filter_map(|(property, value)| {
            let (storage, name) = value.split_once(':')?;
            let is_storage = storage.starts_with(|ch: char| ch.is_ascii_alphabetic());
            is_storage.then_some((property, storage, name))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_storages_are_found() {
        let guest = |id, text: &str| Guest {
            id,
            folder: "qemu-server",
            conf: text.as_bytes().to_vec(),
            firewall: None,
        };
        let first = "scsi0: fast:vm-100-disk-0,size=4G\nide2: none,media=cdrom\nhostpci0: af:00\n";
        let second = "rootfs: local:101/x.raw\nmp0: /mnt/x,mp=/x\nmp1: volume=slow:y\nlxc.mount.auto: proc:rw\n";
        let third = "net0: virtio=BC:24:11:00:00:01\n[snap]\nlater: slow:vm-102-a\nscsi1: lvm:z\n";
        let guests = [guest(100, first), guest(101, second), guest(102, third)];
        let found = unknown_storages("dir: other\n\tpath /x\n\nlvmthin: lvm\n", &guests);
        let expected = [("fast", vec![100]), ("slow", vec![101, 102])];
        let expected = expected.map(|(name, ids)| (name.to_owned(), ids.into_iter().collect()));
        assert_eq!(found, BTreeMap::from(expected));
    }

    #[test]
    fn vmid_is_parsed_from_file_name() {
        assert_eq!(number_of(Path::new("100.conf")), Some(100));
        for name in ["0100.conf", "a.conf", "100.conf.tmp.7"] {
            assert_eq!(number_of(Path::new(name)), None, "{name}");
        }
    }
}
