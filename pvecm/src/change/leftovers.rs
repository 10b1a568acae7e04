//! What a removed node leaves in the cluster's files.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::dependents;
use super::mentions::Wanted;
use crate::cluster::value::{NodeName, listed};
use crate::error::CommandResult;
use crate::host::files::{self, failed};
use crate::host::keys::ssh;
use crate::host::{Host, pve, unix_time};

/// How long the mount may be read-only while the ring forms without the node.
pub(super) const READ_ONLY_MAX: Duration = Duration::from_secs(30);

/// The leftovers of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leftovers {
    name: NodeName,
    /// VMIDs of guests whose configuration is in its directory.
    guests: Vec<u32>,
    /// Its directory, if it exists.
    directory: Option<PathBuf>,
    /// Keys and host keys, one line each.
    keys: Vec<String>,
    /// The warning that it has root's key in common with members.
    exposure: Option<String>,
}

impl Leftovers {
    /// Searches for leftovers of a node.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub(crate) fn find(host: &Host, node: &NodeName) -> CommandResult<Self> {
        let name = node.as_str();
        let guests = pve::guests(&host.paths)?;
        let guests = guests.iter().filter(|(_, guest)| guest.node == name);
        let directory = host.paths.pve("nodes").join(name);
        Ok(Self {
            name: node.clone(),
            guests: guests.map(|(id, _)| *id).collect(),
            directory: directory.is_dir().then_some(directory),
            keys: ssh::leftovers(host, node)?,
            exposure: ssh::removed::warning(host, Some(name))?,
        })
    }

    /// Those that a revocation would leave.
    pub(crate) fn after(mut self, revocation: &ssh::Revocation) -> Self {
        let gone = Vec::from_iter(revocation.as_leftovers());
        self.keys.retain(|line| !gone.contains(line));
        self
    }

    /// Describes the leftovers, and the lines of other files that have the node's name. For those, all files are read.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub(crate) fn report(&self, host: &Host) -> CommandResult<Vec<String>> {
        let name = self.name.as_str();
        let mut lines = Vec::new();
        if !self.guests.is_empty() {
            lines.push(format!(
                "guests of '{name}' remain: {}; move their files from nodes/{name} to the node \
                 that will run them",
                listed(&self.guests)
            ));
        }
        if let Some(directory) = &self.directory {
            lines.push(format!("its directory '{}' remains", directory.display()));
        }
        let keys = self.keys.iter();
        lines.extend(keys.map(|key| format!("remains: {key}")));
        lines.extend(self.exposure.clone());
        let wanted = Wanted {
            name: Some(name),
            addresses: &[],
        };
        let mut found = wanted.search(host)?;
        found.retain(|it| !it.file.starts_with(Path::new("nodes").join(name)));
        let (references, others): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|it| it.is_reference);
        let references = references.iter();
        lines.extend(references.map(|it| format!("it is still named in {it}")));
        lines.extend(dependents::namesakes(name, &others));
        Ok(lines)
    }

    /// Whether everything that [`purge`](Self::purge) removes is gone.
    #[must_use]
    pub(crate) fn is_purged(&self) -> bool {
        self.keys.is_empty() && (self.directory.is_none() || !self.guests.is_empty())
    }

    /// Removes the keys, and the directory if it has no guests; a copy of the directory is kept on
    /// this host. Returns what was done.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub(crate) fn purge(&self, host: &Host) -> CommandResult<Vec<String>> {
        let mut done = Vec::new();
        let removed = pve::when_writable(READ_ONLY_MAX, || ssh::purge(host, &self.name))?;
        done.extend(removed.iter().map(|line| format!("removed: {line}")));
        if let Some(directory) = &self.directory
            && self.guests.is_empty()
        {
            let to = format!("backup/node-{}-{}", self.name, unix_time().as_secs());
            let to = host.paths.database(to);
            files::copy_directory(directory, &to)?;
            pve::when_writable(READ_ONLY_MAX, || match fs::remove_dir_all(directory) {
                // The outcome of the attempt before was unknown.
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.map_err(|error| failed("remove", directory, &error)),
            })?;
            done.push(format!(
                "its directory was removed; a copy is in '{}'",
                to.display()
            ));
        }
        Ok(done)
    }
}
