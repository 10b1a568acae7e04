//! `pmxcfs conflicts merge`: proposes a file with the edits of both sides, and applies it on request.
//!
//! A conflict names the version that both sides have edited by its digest. The history has its content.

use std::{cell::OnceCell, ffi::OsString, io::Write, path::Path};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use pmxcfs_client::mount::{Mount, confirm};
use pmxcfs_core::{
    confwatch,
    memdb::{GuestPath, printable},
    merge::{
        companions::guests_of,
        paths::CONF,
        record::{Record, Version, base_digest},
    },
};
use pmxcfs_store::history::{self, Changes};

use super::{Conflict, read_mount, select, three_way};
use crate::{amend::Asked, database::Database, diff};

/// Finds the versions that both sides of a conflict have started from.
pub(super) struct Bases<'a> {
    database: &'a Path,
    /// Is set once the daemon has fetched the history of the other nodes.
    fetched: OnceCell<()>,
}

impl<'a> Bases<'a> {
    pub(super) fn new(database: &'a Path) -> Self {
        let fetched = OnceCell::new();
        Self { database, fetched }
    }

    fn find(&self, record: &Record) -> Result<Option<Bytes>> {
        let Some(digest) = &record.base else {
            return Ok(None);
        };
        let search = || {
            let log = history::read(self.database, &[&record.path], Changes::None);
            let log = log.context("cannot read the history")?;
            let own = log
                .entries()
                .filter(|entry| entry.record.path == record.path);
            let mut contents = own.filter_map(|entry| entry.record.event.content());
            Ok(contents.find(|data| base_digest(data) == *digest).cloned())
        };
        match search()? {
            None if self.fetched.set(()).is_ok() => {
                history::fetch(self.database).context("the history does not answer")?;
                search()
            }
            found => Ok(found),
        }
    }
}

/// A file with the edits of both sides.
pub(super) struct Proposal<'a> {
    conflict: &'a Conflict,
    path: &'a [u8],
    /// What the cluster had when this was proposed.
    cluster: Bytes,
    merged: Bytes,
}

impl<'a> Proposal<'a> {
    /// Fails with the reason why there is none. `open`: all open conflicts.
    pub(super) fn new(
        conflict: &'a Conflict,
        open: &[Conflict],
        bases: &Bases<'_>,
        mount: &Mount<'_>,
    ) -> Result<Self> {
        let record = conflict.record.as_ref().ok();
        let record = record.context("the conflict is unreadable")?;
        let (Version::File(cluster), Version::File(offline)) =
            (mount.read(&record.path)?, &record.kept)
        else {
            bail!("only one side has a file at this path");
        };
        let others = open.iter().filter_map(|other| other.record.as_ref().ok());
        let mut guests = others.filter_map(|other| GuestPath::parse(&other.path));
        let awaited = guests_of(record);
        if let Some(guest) = guests.find(|guest| awaited.contains(&guest.id)) {
            bail!("it waits for the conflict of guest {}", guest.id);
        }
        ensure!(
            !cluster.contains(&0) && !offline.contains(&0),
            "it is not text"
        );
        let base = bases.find(record)?;
        let base = base.context("the version that both sides have edited is unknown")?;
        let merged = match record.path == CONF {
            true => merge_conf([&base, &cluster, offline], mount)?,
            false => three_way::merge(&record.path, [&base, &cluster, offline])?,
        };
        ensure!(
            merged != cluster,
            "the cluster has the offline edit already"
        );
        ensure!(merged != *offline, "the offline version has both edits");
        Ok(Self {
            conflict,
            path: &record.path,
            cluster,
            merged: merged.into(),
        })
    }

    /// Prints what it would change in the cluster.
    pub(super) fn show(&self, out: &mut dyn Write) -> Result<()> {
        let [old, new] =
            ["cluster", "merged"].map(|side| format!("{}\t{side}", printable(self.path)));
        let (old, new) = ((&*old, &*self.cluster), (&*new, &*self.merged));
        match [old.1, new.1].map(|text| three_way::section_names(self.path, text)) {
            [Some(before), Some(after)] => diff::print_by_section(old, new, [&before, &after], out),
            _ => diff::print(old, new, out),
        }
    }

    /// Returns the line that says what was done.
    pub(super) fn apply(&self, mount: &Mount<'_>, is_named: bool) -> Result<String> {
        let path = printable(self.path);
        ensure!(
            mount.read(self.path)? == Version::File(self.cluster.clone()),
            "cannot merge '{path}': it was changed after the merge was shown; run the command again"
        );
        let asked = Asked {
            named: if is_named { &[self.path] } else { &[] },
            ..Asked::default()
        };
        let record = self.conflict.record.as_ref().ok();
        let rule = record.and_then(|it| it.rule.as_deref()).unwrap_or_default();
        let merged = Version::File(self.merged.clone());
        let amendment = asked.put(mount, self.path, &merged, rule.as_bytes())?;
        if amendment.is_some_and(|it| it.why.is_some()) {
            return Ok(format!("{}: '{path}' stays a conflict\n", self.conflict.id));
        }
        self.conflict.remove(mount)?;
        let id = &self.conflict.id;
        Ok(format!("{id}: merged both sides of '{path}'\n"))
    }
}

/// Every edit of `corosync.conf` raises its `config_version`, which is no reason for a conflict.
fn merge_conf(texts: [&[u8]; 3], mount: &Mount<'_>) -> Result<Vec<u8>> {
    let version = confwatch::config_version(texts[2]).unwrap_or(0);
    let [base, cluster, offline] = texts.map(|text| confwatch::with_version(text, version));
    let merged = three_way::merge(CONF, [&base, &cluster, &offline])?;
    mount.next_conf(&Version::File(merged.into()))
}

/// A request to combine both sides of conflicts.
#[derive(Clone, Copy, Debug)]
pub struct Merge<'a> {
    /// IDs, or paths as the user has typed them.
    pub names: &'a [OsString],
    /// Where the tree is mounted.
    pub mountpoint: &'a Path,
    /// The database whose history has the common versions, if it is not this node's.
    pub database: Option<&'a Path>,
    /// Whether the changes are only shown.
    pub is_dry: bool,
    /// Whether they are made without a question.
    pub is_confirmed: bool,
}

/// Merges all of the named conflicts, or none.
///
/// # Errors
/// If one of them cannot be merged, the tree is not writable, or the user declines.
pub fn merge(request: Merge<'_>, out: &mut dyn Write) -> Result<()> {
    let mount = Mount::open(request.mountpoint).context("cannot merge conflicts")?;
    let (database, open) = (Database::new(request.database), read_mount(&mount)?);
    let selected = select(open.clone(), request.names, |_| Ok(false))?;
    let (bases, mut proposals) = (Bases::new(&database.path), Vec::<Proposal<'_>>::new());
    for conflict in &selected {
        let [.., path, _] = conflict.row();
        let proposal = match Proposal::new(conflict, &open, &bases, &mount) {
            Ok(proposal) => proposal,
            Err(why) => bail!(
                "cannot merge conflict {} of '{path}': {why:#}; take one side, or edit the file and \
                 then take the cluster's",
                conflict.id
            ),
        };
        ensure!(
            proposals.iter().all(|other| other.path != proposal.path),
            "cannot merge '{path}': it has several offline versions; name one by its ID"
        );
        proposals.push(proposal);
    }
    for proposal in &proposals {
        proposal.show(out)?;
    }
    out.flush()?;
    if request.is_dry {
        // Otherwise the keys are named when the file is written.
        let warning =
            |it: &Proposal<'_>| pmxcfs_client::root_keys::warning(it.path, &it.cluster, &it.merged);
        for warning in proposals.iter().filter_map(warning) {
            writeln!(out, "{warning}")?;
        }
        return Ok(());
    }
    mount.check_writable().context("cannot merge conflicts")?;
    if !request.is_confirmed {
        confirm("This makes the changes above on all nodes. Continue?")?;
    }
    for proposal in &proposals {
        let is_named = proposal.conflict.is_named(request.names)?;
        out.write_all(proposal.apply(&mount, is_named)?.as_bytes())?;
    }
    Ok(())
}
