//! The conflicts for other programs: what `pmxcfs conflicts` lists, compares and resolves.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use pmxcfs_client::mount::Mount;
use pmxcfs_core::memdb::printable;
use serde_json::Value;

use super::{
    Conflict, Side, Take,
    proposal::{Bases, Proposal},
    read_mount, resolve_sides, select,
};

/// The open conflicts of a mounted tree.
#[derive(Debug)]
pub struct Conflicts {
    mountpoint: PathBuf,
    database: PathBuf,
}

/// How a conflict is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resolution {
    /// One version stands.
    Take(Side),
    /// The file gets the edits of both sides, as [`Comparison::merge`] shows them.
    Merge,
}

/// A conflict, with all that a user must see before resolving it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Comparison {
    /// Its object in [`Conflicts::list`].
    pub conflict: Value,
    /// The files whose content is shown. Those that name a guest are resolved together with it.
    pub paths: Vec<String>,
    /// What taking the offline side would change.
    pub text: String,
    /// What a merge would change, as a unified diff, if one is possible.
    pub merge: Option<String>,
}

impl Conflicts {
    /// The history next to `database` provides the common versions for merges.
    #[must_use]
    pub fn new(mountpoint: &Path, database: &Path) -> Self {
        Self {
            mountpoint: mountpoint.to_owned(),
            database: database.to_owned(),
        }
    }

    /// The objects of `pmxcfs conflicts --json`.
    ///
    /// # Errors
    /// If the tree is not mounted, or cannot be read.
    pub fn list(&self) -> Result<Vec<Value>> {
        let open = read_mount(&Mount::open(&self.mountpoint)?)?;
        open.iter().map(object).collect()
    }

    /// `None` if no open conflict has this ID.
    ///
    /// # Errors
    /// If the tree is not mounted, or cannot be read.
    pub fn compare(&self, id: &str) -> Result<Option<Comparison>> {
        let mount = Mount::open(&self.mountpoint)?;
        let open = read_mount(&mount)?;
        let Some(conflict) = open.iter().find(|conflict| conflict.id == id) else {
            return Ok(None);
        };
        let shown = select(open.clone(), &[id.into()], |_| Ok(true))?;
        let (mut text, mut merge) = (Vec::new(), Vec::new());
        for conflict in &shown {
            conflict.show(&mount, None, &mut text)?;
        }
        if let Ok(proposal) = Proposal::new(conflict, &open, &Bases::new(&self.database), &mount) {
            proposal.show(&mut merge)?;
        }
        let records = shown.iter().filter_map(|other| other.record.as_ref().ok());
        let lossy = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        Ok(Some(Comparison {
            conflict: object(conflict)?,
            paths: records.map(|record| printable(&record.path)).collect(),
            text: lossy(&text),
            merge: (!merge.is_empty()).then(|| lossy(&merge)),
        }))
    }

    /// Resolves a conflict without asking, and returns what the command would print.
    ///
    /// # Errors
    /// If there is no such conflict, it cannot be resolved this way, or the tree is read-only.
    pub fn resolve(&self, id: &str, resolution: Resolution) -> Result<String> {
        let mount = Mount::open(&self.mountpoint)?;
        mount.check_writable()?;
        let open = read_mount(&mount)?;
        let conflict = open.iter().find(|conflict| conflict.id == id);
        let conflict = conflict.context("there is no such conflict")?;
        let Resolution::Take(side) = resolution else {
            let proposal = Proposal::new(conflict, &open, &Bases::new(&self.database), &mount);
            return proposal.context("cannot merge")?.apply(&mount, true);
        };
        let mut done = Vec::new();
        let request = Take {
            names: &[id.into()],
            side,
            is_confirmed: true,
            with_retired_keys: false,
        };
        resolve_sides(request, &mount, &mut done)?;
        Ok(String::from_utf8_lossy(&done).into_owned())
    }
}

fn object(conflict: &Conflict) -> Result<Value> {
    Ok(serde_json::from_str(&conflict.json())?)
}
