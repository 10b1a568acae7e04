//! Where the files of a share come from: a directory in the mount, or the revision that a file in its place names.
//!
//! A first deploy has to delete that directory, which takes many steps. So it begins by saving its pointer among the
//! records, where it counts at once. Whoever holds the share's lock next can finish the job.

pub(crate) mod checkout;
pub(crate) mod guards;
pub(crate) mod revision;

use std::path::{Path, PathBuf};

use anyhow::{Error, Result, anyhow, bail};
use corosync_os::text::ShellCommand;

use self::revision::{Revision, store::Store};
use crate::{
    cluster::Cluster,
    files::{Digest, Listing, Visit, rules::Rules},
    records::{Records, history::History, last_deploy::LastDeploy, pointer::Pointer},
    say,
};

/// Where the files of a share come from, and whether a host has a copy of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The service reads the mount.
    Uncopied,
    /// It reads a copy of a directory in the mount.
    Copied,
    /// It reads a copy of a revision.
    Deployed,
}

impl Kind {
    /// That of a share with these files.
    pub(crate) fn new(files: &Digest, has_copy: bool) -> Self {
        Self::choose(files.is_revision(), has_copy)
    }

    /// That of the share at this path in the mount.
    pub(crate) fn find(shared: &Path, has_copy: bool) -> Self {
        Self::choose(shared.is_file(), has_copy)
    }

    fn choose(is_pointer: bool, has_copy: bool) -> Self {
        match (is_pointer, has_copy) {
            (_, false) => Self::Uncopied,
            (false, true) => Self::Copied,
            (true, true) => Self::Deployed,
        }
    }

    /// What to do with a change that somebody has made in a copy.
    pub(crate) fn how_to_change(self, shared: &Path) -> String {
        match self {
            Self::Deployed => "deploy that change".to_owned(),
            Self::Uncopied | Self::Copied => format!("make that change in '{}'", shared.display()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// It need not exist.
    Directory(PathBuf),
    Deployed(Pointer),
    /// A file that is no pointer, and why not. Only a service without a copy can follow it.
    OtherFile(PathBuf, String),
}

impl Source {
    pub(crate) fn find(cluster: &dyn Cluster, name: &str) -> Result<Self> {
        let shared = cluster.shared(name);
        let mut text = cluster.read(&Records::new(name).first_pointer())?;
        if text.is_empty() {
            if !shared.is_file() {
                return Ok(Self::Directory(shared));
            }
            text = cluster.read(name.as_bytes())?;
        }
        Ok(Pointer::parse(&text).map_or_else(
            |why| Self::OtherFile(shared, why.to_string()),
            Self::Deployed,
        ))
    }

    pub(crate) fn pointer(&self) -> Option<&Pointer> {
        match self {
            Self::Deployed(pointer) => Some(pointer),
            Self::Directory(_) | Self::OtherFile(..) => None,
        }
    }

    /// What records and reports call these files. For a directory, this reads all of them.
    pub(crate) fn digest(&self, name: &str) -> Result<Digest> {
        Ok(match self {
            Self::Directory(shared) | Self::OtherFile(shared, _) => {
                Listing::read(shared)?.digest(name)
            }
            Self::Deployed(pointer) => pointer.digest(),
        })
    }

    pub(crate) fn load(&self, cluster: &dyn Cluster, name: &str) -> Result<Loaded> {
        match self {
            Self::Directory(shared) => Ok(Loaded::Directory(shared.clone())),
            Self::Deployed(pointer) => {
                Ok(Loaded::Revision(Store::new(cluster, name).load(pointer)?.0))
            }
            Self::OtherFile(path, why) => Err(unusable(path, why)),
        }
    }

    /// Fails if no copy can be made of these files until the admin has done something.
    pub(crate) fn check_usable(&self, cluster: &dyn Cluster, name: &str) -> Result<()> {
        match self {
            Self::Directory(shared) if shared.is_dir() => Ok(()),
            Self::Directory(shared) => bail!(
                "there is no directory '{}', so the copy stays as it is",
                shared.display()
            ),
            Self::Deployed(pointer) => Store::new(cluster, name).check_present(pointer),
            Self::OtherFile(path, why) => Err(unusable(path, why)),
        }
    }
}

/// Files that are ready to be copied.
pub(crate) enum Loaded {
    Directory(PathBuf),
    Revision(Revision),
}

impl Loaded {
    pub(crate) fn rules(&self) -> Result<Rules> {
        match self {
            Self::Directory(_) => Ok(Rules::default()),
            Self::Revision(revision) => revision.rules(),
        }
    }

    /// Lists the files as a copy on this host will have them.
    pub(crate) fn list(&self, visit: Visit<'_>) -> Result<Listing> {
        match self {
            Self::Directory(shared) => Listing::read_shared(shared, visit),
            Self::Revision(revision) => revision.list(visit),
        }
    }
}

/// The deploys of a share until now.
pub(crate) fn history(cluster: &dyn Cluster, name: &str) -> Result<History> {
    Ok(stored_and_present_history(cluster, name)?.1)
}

/// Whether the stored list lacks something of that.
pub(crate) fn is_history_behind(cluster: &dyn Cluster, name: &str) -> Result<bool> {
    stored_and_present_history(cluster, name).map(|(stored, present)| stored != present)
}

/// Stores that list, since the record of the last deploy may be replaced. The caller has the share's lock.
pub(crate) fn save_history(cluster: &dyn Cluster, name: &str) {
    let saved =
        stored_and_present_history(cluster, name).and_then(|(stored, present)| {
            match stored == present {
                true => Ok(()),
                false => Records::new(name).save_history(cluster, &present),
            }
        });
    // The rollout matters more, and must also end in a tree that is full.
    if let Err(error) = saved {
        say(&format!(
            "warning: cannot update the list of deploys: {error:#}"
        ));
    }
}

fn stored_and_present_history(cluster: &dyn Cluster, name: &str) -> Result<(History, History)> {
    let stored = Records::new(name)
        .history()
        .read(cluster)?
        .unwrap_or_default();
    // In this order, a deploy that is just beginning does not look as if it had worked.
    let source = Source::find(cluster, name)?;
    let mut present = stored.clone();
    present.catch_up(source.pointer(), LastDeploy::read(cluster, name)?.as_ref());
    Ok((stored, present))
}

/// Removes the record of a deploy that has worked, or whose files the share no longer has. The caller has the lock.
pub(crate) fn forget_last_deploy(cluster: &dyn Cluster, name: &str) -> Result<()> {
    save_history(cluster, name);
    Records::new(name).last_deploy().remove(cluster)?;
    save_history(cluster, name);
    Ok(())
}

fn unusable(path: &Path, why: &str) -> Error {
    let list = ShellCommand::new("pmxcfs history").arg(path);
    anyhow!(
        "'{}' is a file, but {why}; restore a version that {list} lists",
        path.display()
    )
}

/// The digest of the current files of a share.
pub(crate) fn digest(cluster: &dyn Cluster, name: &str) -> Result<Digest> {
    Source::find(cluster, name)?.digest(name)
}

/// Makes this the pointer of a share, in one step. The caller has its lock.
pub(crate) fn point_to(cluster: &dyn Cluster, name: &str, pointer: &Pointer) -> Result<()> {
    let records = Records::new(name);
    finish_first_deploy(cluster, name)?;
    cluster.write(&records.draft(), pointer.text()?)?;
    if !cluster.shared(name).is_dir() {
        return cluster.rename(&records.draft(), name.as_bytes());
    }
    cluster.rename(&records.draft(), &records.first_pointer())?;
    finish_first_deploy(cluster, name)
}

/// Puts the pointer of a first deploy in place of the directory, if that is left to do. The caller has the lock.
pub(crate) fn finish_first_deploy(cluster: &dyn Cluster, name: &str) -> Result<()> {
    let first = Records::new(name).first_pointer();
    if cluster.read(&first)?.is_empty() {
        return Ok(());
    }
    remove_all(cluster, name.as_bytes())?;
    cluster.rename(&first, name.as_bytes())
}

fn remove_all(cluster: &dyn Cluster, path: &[u8]) -> Result<()> {
    for below in cluster.list(path)? {
        remove_all(cluster, &below)?;
    }
    cluster.remove(path)
}
