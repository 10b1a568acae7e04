//! Writes one earlier version of a file back.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use pmxcfs_client::{mount::Mount, root_keys};
use pmxcfs_core::{
    memdb::printable,
    merge::{paths::CONF, record::Version},
};

use crate::{
    amend::{self, Asked},
    effects::Effects,
};

/// A version that is ready to be written back. Nothing has been changed yet.
#[derive(Debug)]
pub struct FilePlan<'a> {
    pub(super) mount: Mount<'a>,
    pub(super) mountpoint: &'a Path,
    /// The path that was asked for, for messages.
    pub(super) name: String,
    /// The path that is written: a guest stays on its node.
    pub(super) path: Vec<u8>,
    /// The number of the version.
    pub(super) number: String,
    pub(super) wanted: Version,
    /// The access rules of its time.
    pub(super) rules: Vec<u8>,
}

impl FilePlan<'_> {
    /// The lines that say what [`FilePlan::apply`] would do.
    ///
    /// # Errors
    /// If the mount cannot be read, or the cluster would not accept this `corosync.conf`.
    pub fn preview(&self) -> Result<String> {
        let Self {
            mount,
            name,
            path,
            wanted,
            ..
        } = self;
        if path == CONF {
            let checked = mount.next_conf(wanted);
            checked.with_context(|| format!("cannot restore '{name}'"))?;
        }
        let asked = Asked {
            named: &[path],
            ..Asked::default()
        };
        let (old, new) = (mount.in_force(path)?, wanted.data());
        let amendments = asked.check_file(mount, path, wanted, &self.rules)?;
        let mut lines = Vec::from_iter(amendments.iter().filter_map(amend::note));
        let mut own = amendments.iter().filter(|it| it.path == *path);
        if own.any(|it| it.instead.is_none()) {
            lines.push("nothing to change\n".to_owned());
            return Ok(lines.join("\n"));
        }
        lines.extend(root_keys::warning(path, &old, new));
        lines.extend(Effects::of_file(path, &old, new).warnings());
        lines.push(format!("write   {}", printable(path)));
        lines.push("changes: 1; none was made\n".to_owned());
        Ok(lines.join("\n"))
    }

    /// Writes the file. Returns the line that says what was done.
    ///
    /// # Errors
    /// If the mount does not take it.
    pub fn apply(&self) -> Result<String> {
        let Self {
            mount,
            name,
            path,
            number,
            ..
        } = self;
        if mount.check_writable().is_err() {
            bail!(
                "cannot restore '{name}': this node has no quorum, so '{}' is read-only; restore \
                 it on a node with quorum, or when a majority of the nodes is connected again",
                self.mountpoint.display()
            );
        }
        let asked = Asked {
            named: &[path],
            ..Asked::default()
        };
        Ok(match asked.put(mount, path, &self.wanted, &self.rules)? {
            Some(amendment) if amendment.instead.is_none() => "nothing was changed".to_owned(),
            _ => format!("restored '{}' to version {number}", printable(path)),
        })
    }
}
