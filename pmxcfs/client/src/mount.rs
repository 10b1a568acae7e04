//! Reads and changes the mounted tree, with the calls that any program would use.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, bail};
use nix::{
    sys::statfs::{FUSE_SUPER_MAGIC, statfs},
    unistd::{Gid, Group, close, geteuid},
};
use pmxcfs_core::{
    access_rules::MountGroups,
    confwatch,
    layout::{self, RULES},
    memdb::{GuestKind, GuestPath, MAX_ENTRIES, VIRTUAL_NAMES, components, join, printable},
    merge::{
        paths::{CONF, is_status},
        record::Version,
    },
};

use crate::{
    address::node_name,
    conf_check::{self, HOST_FILE},
    guests,
    members::Members,
};

/// The default mount point.
pub const USUAL: &str = "/etc/pve";

/// Whether a directory is in a FUSE file system.
pub fn is_mounted(mountpoint: &Path) -> bool {
    statfs(mountpoint).is_ok_and(|mounted| mounted.filesystem_type() == FUSE_SUPER_MAGIC)
}

/// Whether a directory is in the cluster file system, and not in another one that uses FUSE.
pub fn is_in_tree(directory: &Path) -> bool {
    statfs(directory)
        .is_ok_and(|it| it.filesystem_type() == FUSE_SUPER_MAGIC && it.files() == MAX_ENTRIES)
}

fn unmounted(mountpoint: &Path) -> anyhow::Error {
    let mount = mountpoint.display();
    anyhow!("the daemon has not mounted '{mount}'; run 'systemctl start pve-cluster'")
}

/// Writes a file as one change. The file system reports some errors only when it is closed.
fn write(path: &Path, data: &[u8]) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let mut file = File::create(path)?;
    file.write_all(data)?;
    Ok(close(file)?)
}

/// Asks on the terminal; only `yes` continues.
///
/// # Errors
/// For any other answer, and without a terminal.
pub fn confirm(question: &str) -> Result<()> {
    match corosync_os::cli::ask(&format!("{question} (yes/no) "))? {
        Some(true) => Ok(()),
        Some(false) => bail!("nothing was changed"),
        None => {
            bail!("cannot ask for confirmation without a terminal: {question} Use --yes to confirm")
        }
    }
}

/// Sort key under which [`Mount::put`] can apply several changes: guests move before their
/// directories are removed, and directories are emptied before they are removed or replaced. The access
/// rules change after the deletions and before the files that they are for. The cluster configuration is last, because it can cost the quorum.
pub fn order(path: &[u8], version: &Version) -> impl Ord + use<> {
    let (rank, depth) = match version {
        _ if path == CONF => (3, 0),
        _ if path == RULES.as_bytes() => (2, 1),
        Version::Absent => (1, components(path).count()),
        _ if GuestPath::parse(path).is_some() => (0, 0),
        _ => (2, 0),
    };
    (rank, Reverse(depth), path.to_vec())
}

/// Whether files can be read and written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The cluster file system is not mounted.
    Unmounted,
    /// Mounted, read-only.
    ReadOnly,
    /// Mounted, writable.
    Writable,
}

impl State {
    /// The state of a mount, as the mode of its link `local` shows it.
    #[must_use]
    pub fn of(mountpoint: &Path) -> Self {
        match mountpoint.join("local").symlink_metadata() {
            Ok(link) if !link.is_symlink() => Self::Unmounted,
            Ok(link) if link.mode() & 0o200 != 0 => Self::Writable,
            Ok(_) => Self::ReadOnly,
            Err(_) => Self::Unmounted,
        }
    }
}

/// The mounted tree. Paths are those of the tree.
#[derive(Debug)]
pub struct Mount<'a>(&'a Path);

impl<'a> Mount<'a> {
    /// Checks that the tree can be used.
    ///
    /// # Errors
    /// If the caller is not root, or no daemon has mounted the tree.
    pub fn open(mountpoint: &'a Path) -> Result<Self> {
        let mount = mountpoint.display();
        if !geteuid().is_root() {
            bail!("only root can read all of '{mount}': use sudo");
        }
        if !is_mounted(mountpoint) || !mountpoint.join(".members").exists() {
            return Err(unmounted(mountpoint));
        }
        Ok(Self(mountpoint))
    }

    /// Checks that this node accepts changes.
    ///
    /// # Errors
    /// If it is read-only, or its daemon has stopped.
    pub fn check_writable(&self) -> Result<()> {
        match State::of(self.0) {
            State::Writable => Ok(()),
            State::ReadOnly => bail!(
                "'{}' is read-only; 'pvecm status' says why, and any node with quorum will do",
                self.0.display()
            ),
            State::Unmounted => Err(unmounted(self.0)),
        }
    }

    /// Waits until all changes so far are on disk.
    ///
    /// # Errors
    /// If the daemon cannot confirm that.
    pub fn sync(&self) -> io::Result<()> {
        File::open(self.0)?.sync_all()
    }

    /// The path on this host for one of the tree.
    pub fn at(&self, path: &[u8]) -> PathBuf {
        self.0.join(OsStr::from_bytes(path))
    }

    /// What is at a path.
    ///
    /// # Errors
    /// If the mount does not answer.
    pub fn read(&self, path: &[u8]) -> Result<Version> {
        match fs::read(self.at(path)) {
            Ok(data) => Ok(Version::File(data.into())),
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => Ok(Version::Directory),
            Err(error) if is_absent(&error) => Ok(Version::Absent),
            Err(error) => Err(error).with_context(|| format!("cannot read '{}'", printable(path))),
        }
    }

    /// The paths in a directory, without virtual files; none if there is no such directory.
    ///
    /// # Errors
    /// If the mount does not answer.
    pub fn list(&self, dir: &[u8]) -> Result<Vec<Vec<u8>>> {
        let listed = fs::read_dir(self.at(dir)).and_then(|entries| {
            let paths = entries.map(|entry| Ok(join(dir, entry?.file_name().as_bytes())));
            paths.collect::<io::Result<Vec<_>>>()
        });
        match listed {
            Ok(mut paths) => {
                paths.retain(|path| !is_virtual(path));
                Ok(paths)
            }
            Err(error) if is_absent(&error) => Ok(Vec::new()),
            Err(error) => Err(error).with_context(|| format!("cannot list '{}'", printable(dir))),
        }
    }

    /// Who reads the files without a rule, on this host and on the other nodes.
    ///
    /// # Errors
    /// If the mount does not answer, or the host has no name.
    pub fn groups(&self) -> Result<MountGroups> {
        let id = self.0.metadata()?.gid();
        let group = Group::from_gid(Gid::from_raw(id)).ok().flatten();
        let group = group.map_or(id.to_string(), |group| group.name);
        let own = join(b"nodes", node_name()?.as_bytes());
        let others = self.list(b"nodes")?.into_iter().filter(|dir| *dir != own);
        let are_plain = others.map(|dir| self.at(&dir).join(layout::node::PLAIN).exists());
        Ok(MountGroups::new(&group, are_plain))
    }

    /// The paths of all guests, by VMID.
    ///
    /// # Errors
    /// If `.vmlist` cannot be read.
    pub fn guests(&self) -> Result<BTreeMap<u32, Vec<u8>>> {
        let guests = guests::parse(self.read(b".vmlist")?.data())?.into_iter();
        Ok(guests
            .map(|(id, guest)| (id, guest.path(id).into_bytes()))
            .collect())
    }

    /// Where the guest that `path` configures is, if that is another path.
    ///
    /// # Errors
    /// If the mount does not answer.
    pub fn guest_elsewhere(&self, path: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(guest) = GuestPath::parse(path).filter(|_| !self.at(path).exists()) else {
            return Ok(None);
        };
        let names = GuestKind::ALL.map(|kind| format!("{}/{}.conf", kind.folder(), guest.id));
        let nodes = self.list(b"nodes")?;
        let mut places = nodes
            .iter()
            .flat_map(|node| names.iter().map(|name| join(node, name.as_bytes())));
        Ok(places.find(|place| GuestPath::parse(place).is_some() && self.at(place).is_file()))
    }

    /// Makes `path` that version. A guest is moved there, so that its VMID is never free.
    ///
    /// # Errors
    /// If the mount does not take the change; the message says what to do.
    pub fn put(&self, path: &[u8], version: &Version) -> Result<()> {
        let done = match version {
            _ if is_virtual(path) => Err(anyhow!("the name is that of a virtual file")),
            _ if path == CONF => self.next_conf(version).and_then(|text| {
                Ok(conf_check::with_reason(self.0, || {
                    write(&self.at(path), &text)
                })?)
            }),
            _ => self.change(path, version),
        };
        done.map_err(|error| {
            let advice = match error.downcast_ref().map(io::Error::kind) {
                Some(io::ErrorKind::DirectoryNotEmpty) => "; move or delete what is in it first",
                Some(io::ErrorKind::InvalidInput) if path == CONF => "",
                Some(_) => "; see 'pvecm status' and 'journalctl -u pve-cluster'",
                None => "",
            };
            let (verb, path) = (version.verb(), printable(path));
            anyhow!("cannot {verb} '{path}': {error:#}{advice}")
        })
    }

    fn change(&self, path: &[u8], version: &Version) -> Result<()> {
        let target = self.at(path);
        if let Version::File(_) = version
            && let Some(from) = self.guest_elsewhere(path)?
        {
            fs::create_dir_all(target.parent().unwrap_or(&target))?;
            fs::rename(self.at(&from), &target)?;
        }
        let found = self.read(path)?;
        let warning = super::root_keys::warning(path, found.data(), version.data());
        match (found, version) {
            (found, version) if found == *version => return Ok(()),
            (Version::Directory, _) => {
                let left = self.list(path)?;
                if left.iter().all(|path| is_status(path)) {
                    left.iter()
                        .try_for_each(|path| fs::remove_file(self.at(path)))?;
                }
                fs::remove_dir(&target)?;
            }
            (Version::File(_), Version::Absent | Version::Directory) => fs::remove_file(&target)?,
            _ => {}
        }
        match version {
            Version::Absent => {}
            Version::Directory => fs::create_dir_all(&target)?,
            Version::File(data) => write(&target, data)?,
        }
        warning.inspect(|line| eprintln!("{line}"));
        Ok(())
    }

    /// The `corosync.conf` of the tree; if that was deleted, the one of the host.
    ///
    /// # Errors
    /// If the mount does not answer.
    pub fn active_conf(&self) -> Result<Vec<u8>> {
        Ok(match self.read(CONF)? {
            Version::Absent if self.0 == Path::new(USUAL) => {
                fs::read(HOST_FILE).unwrap_or_default()
            }
            conf => conf.data().to_vec(),
        })
    }

    /// The content of a file that a restore would replace.
    ///
    /// # Errors
    /// If the mount does not answer.
    pub fn in_force(&self, path: &[u8]) -> Result<Vec<u8>> {
        if path == CONF {
            return self.active_conf();
        }
        Ok(self.read(path)?.data().to_vec())
    }

    /// The nodes that the daemon knows.
    ///
    /// # Errors
    /// If `.members` cannot be read.
    pub fn members(&self) -> Result<Members> {
        serde_json::from_slice(self.read(b".members")?.data()).context("cannot read '.members'")
    }

    /// A `corosync.conf` as the cluster can take it: with a version above the active one.
    ///
    /// # Errors
    /// If the version is no file, or the daemon would refuse it.
    pub fn next_conf(&self, version: &Version) -> Result<Vec<u8>> {
        let Version::File(text) = version else {
            bail!("the cluster needs it; 'pvecm leave' separates a node");
        };
        let active = &self.active_conf()?[..];
        let [old, new] = [active, text].map(|text| confwatch::config_version(text).unwrap_or(0));
        if confwatch::with_version(text, old) == active {
            return Ok(active.to_vec());
        }
        let text = confwatch::with_version(text, new.max(old.saturating_add(1)));
        // The daemon would refuse it too, but only after all other files were written.
        self.check_conf(&text, active)?;
        Ok(text)
    }

    /// Checks beforehand whether `text` may replace the `active` configuration.
    ///
    /// # Errors
    /// Why the daemon would refuse it.
    pub fn check_conf(&self, text: &[u8], active: &[u8]) -> Result<()> {
        confwatch::check(text, Some(active), &node_name()?).map_err(|error| anyhow!("{error}"))?;
        if self.members()?.is_clustered() {
            conf_check::check_split(text, active)?;
        }
        Ok(())
    }
}

/// Whether the mount hides a path of the tree behind a virtual file or link.
pub fn is_virtual(path: &[u8]) -> bool {
    components(path)
        .next()
        .is_some_and(|name| VIRTUAL_NAMES.contains(&name))
}

/// Whether an error means that nothing is at the path.
pub fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}
