//! `pmxcfs conflicts`: lists, compares and resolves the offline changes that were not merged.

mod api;
mod obstacles;
mod proposal;
mod three_way;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    io::{self, Write},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::Path,
};

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use corosync_os::text;
use pmxcfs_client::{
    clock,
    mount::{Mount, confirm, is_absent, order},
    typed_paths::tree_path,
};
use pmxcfs_core::{
    layout::{CONFLICTS, USED_IDS},
    memdb::{GuestPath, printable, split},
    merge::{
        companions::{guests_of, has_other_changes},
        record::{DATA_SUFFIX, Record, Version, is_id, is_part},
    },
    status::json::escape,
};

use self::proposal::{Bases, Proposal};
pub use self::{
    api::{Comparison, Conflicts, Resolution},
    proposal::{Merge, merge},
};
use super::{
    amend::Asked,
    diff,
    history::{database_of, earlier_contents},
    inspect::tree,
    time::utc,
};
use crate::database::Database;

/// After this many seconds, no node is still writing the description for a file with content.
const ORPHAN_AGE: u64 = 3600;

/// A side of a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// What the cluster has.
    Cluster,
    /// The change that was made offline.
    Offline,
}

/// A request to resolve conflicts by taking one side.
#[derive(Clone, Copy, Debug)]
pub struct Take<'a> {
    /// IDs, or paths as the user has typed them; none means all conflicts.
    pub names: &'a [OsString],
    /// The version that stands.
    pub side: Side,
    /// Whether guests are deleted and later changes undone without a question.
    pub is_confirmed: bool,
    /// Whether retired keys may come back.
    pub with_retired_keys: bool,
}

/// An open conflict.
#[derive(Clone, Debug)]
pub struct Conflict {
    id: String,
    /// What it says, or why it cannot be read.
    record: Result<Record, String>,
}

/// Number of open conflicts in the tree that is mounted at `mountpoint`.
///
/// # Errors
/// If their directory cannot be read; only root can.
pub fn count(mountpoint: &Path) -> io::Result<usize> {
    let entries = match fs::read_dir(mountpoint.join(CONFLICTS)) {
        Err(error) if is_absent(&error) => return Ok(0),
        entries => entries?,
    };
    let mut count = 0;
    for entry in entries {
        let entry = entry?;
        let is_written = || {
            entry
                .metadata()
                .is_ok_and(|file| file.is_file() && file.len() > 0)
        };
        count += usize::from(is_id(entry.file_name().as_bytes()) && is_written());
    }
    Ok(count)
}

/// The conflicts among the names in their directory, by path.
fn read<'a>(
    names: impl Iterator<Item = &'a [u8]>,
    file: impl Fn(&[u8]) -> Result<Option<Bytes>>,
) -> Result<Vec<Conflict>> {
    let mut conflicts = Vec::new();
    for id in names.filter(|name| is_id(name)).map(printable) {
        let description = file(format!("{CONFLICTS}/{id}").as_bytes())?.unwrap_or_default();
        if !description.is_empty() {
            let data = file(format!("{CONFLICTS}/{id}{DATA_SUFFIX}").as_bytes())?;
            let record = Record::parse(&id, &description, data);
            conflicts.push(Conflict { id, record });
        }
    }
    conflicts.sort_by_cached_key(|conflict| {
        let record = conflict.record.as_ref().ok();
        (
            record.map(|it| (it.path.clone(), it.time)),
            conflict.id.clone(),
        )
    });
    Ok(conflicts)
}

fn read_mount(mount: &Mount<'_>) -> Result<Vec<Conflict>> {
    let paths = mount.list(CONFLICTS.as_bytes())?;
    read(paths.iter().map(|path| split(path).1), |path| {
        Ok(match mount.read(path)? {
            Version::File(data) => Some(data),
            Version::Absent | Version::Directory => None,
        })
    })
}

/// The open conflicts of a database if one is named, otherwise those of the mount.
///
/// # Errors
/// If the database cannot be read, or the tree is not mounted.
pub fn list(mountpoint: &Path, database: Option<&Path>) -> Result<Vec<Conflict>> {
    let conflicts = if database.is_some() {
        let tree = tree(&Database::new(database))?;
        let names = tree
            .find(CONFLICTS.as_bytes())
            .and_then(|dir| tree.children(dir.inode));
        let names = names.into_iter().flatten().map(|(name, _)| &**name);
        read(names, |path| Ok(tree.file(path)))?
    } else {
        let mount = Mount::open(mountpoint)
            .map_err(|error| anyhow!("cannot list conflicts: {error}, or use --database"))?;
        read_mount(&mount)?
    };
    Ok(conflicts)
}

/// Writes what the offline side of the named conflicts would change; of all, if there is no name.
///
/// # Errors
/// If the tree is not mounted, or a name is that of no conflict.
pub fn show(mountpoint: &Path, names: &[OsString], out: &mut dyn Write) -> Result<()> {
    let mount = Mount::open(mountpoint).context("cannot show conflicts")?;
    let (open, database) = (read_mount(&mount)?, Database::new(None));
    let bases = Bases::new(&database.path);
    for conflict in select(open.clone(), names, |_| Ok(true))? {
        let id = &conflict.id;
        let offer = Proposal::new(&conflict, &open, &bases, &mount).map(|_| {
            format!("the edits do not clash: 'pmxcfs conflicts merge {id}' combines them")
        });
        conflict.show(&mount, offer.ok().as_deref(), out)?;
    }
    Ok(())
}

/// Resolves conflicts, and writes a line for each.
///
/// # Errors
/// If the tree is not writable, or a conflict stays open.
pub fn take(mountpoint: &Path, request: Take<'_>, out: &mut dyn Write) -> Result<()> {
    let mount = Mount::open(mountpoint)
        .and_then(|mount| mount.check_writable().map(|()| mount))
        .context("cannot resolve conflicts")?;
    resolve_sides(request, &mount, out)
}

/// Takes one side of the named conflicts, and of those that wait for them.
fn resolve_sides(request: Take<'_>, mount: &Mount<'_>, out: &mut dyn Write) -> Result<()> {
    let Take {
        names,
        side,
        is_confirmed,
        with_retired_keys,
    } = request;
    let follows = |record: &Record| Ok(side == Side::Offline || may_discard(record, mount)?);
    let mut selected = select(read_mount(mount)?, names, follows)?;
    if side == Side::Offline {
        prepare_offline(&mut selected, mount, is_confirmed)?;
    }
    let mut named = Vec::new();
    for conflict in &selected {
        if let (Ok(record), true) = (&conflict.record, conflict.is_named(names)?) {
            named.push(&record.path[..]);
        }
    }
    let history = earlier_contents(database_of(mount, None));
    let asked = Asked {
        named: &named,
        history: Some(&history),
        with_retired_keys,
    };
    take_each(&selected, side, asked, mount, out)
}

/// The conflicts with these IDs, or at or below these paths; all if there are none. A guest brings
/// the conflicts that wait for it, if `follows` agrees.
fn select(
    conflicts: Vec<Conflict>,
    names: &[OsString],
    follows: impl Fn(&Record) -> Result<bool>,
) -> Result<Vec<Conflict>> {
    let node = pmxcfs_client::address::node_name()?;
    let exists = |name: &[u8]| conflicts.iter().any(|conflict| conflict.matches(name));
    let names: Vec<_> = names
        .iter()
        .map(|name| tree_path(name, &node, exists))
        .collect();
    for name in &names {
        if !exists(name) {
            bail!(
                "there is no conflict '{}'; 'pmxcfs conflicts' lists them",
                printable(name)
            );
        }
    }
    let is_named = |it: &Conflict| names.is_empty() || names.iter().any(|name| it.matches(name));
    let named = conflicts.iter().filter(|it| is_named(it));
    let guests: BTreeSet<(u32, String)> = named
        .filter_map(|it| it.record.as_ref().ok())
        .filter_map(|record| Some((GuestPath::parse(&record.path)?.id, record.node.clone())))
        .collect();
    let goes_along = |record: &Record| {
        let awaited = guests_of(record);
        let is_taken = |guest: &u32| guests.contains(&(*guest, record.node.clone()));
        !awaited.is_empty() && awaited.iter().all(is_taken)
    };
    let mut selected = Vec::new();
    for conflict in conflicts {
        let waiting = conflict.record.as_ref().ok().filter(|it| goes_along(it));
        if is_named(&conflict) || waiting.map_or(Ok(false), &follows)? {
            selected.push(conflict);
        }
    }
    Ok(selected)
}

/// Whether a conflict can be discarded with its guest. If not, says so.
fn may_discard(record: &Record, mount: &Mount<'_>) -> Result<bool> {
    if !has_other_changes(record, mount.read(&record.path)?.data()) {
        return Ok(true);
    }
    let path = printable(&record.path);
    let note = format!(
        "'{path}' has other changes too, and stays a conflict; 'pmxcfs conflicts show {path}' compares\n"
    );
    text::write(&mut io::stderr(), &note)?;
    Ok(false)
}

/// Checks that the offline changes can be applied together, and puts them in order.
fn prepare_offline(
    conflicts: &mut [Conflict],
    mount: &Mount<'_>,
    is_confirmed: bool,
) -> Result<()> {
    let (mut subjects, mut deleted) = (BTreeSet::new(), 0);
    let records = Vec::from_iter(conflicts.iter().filter_map(|it| it.record.as_ref().ok()));
    let swapped = obstacles::swapped(&records, mount);
    for record in &records {
        let guest = GuestPath::parse(&record.path).map(|guest| guest.id);
        let makes_room = record.kept == Version::Absent && swapped.contains(&record.path[..]);
        if !makes_room && !subjects.insert(guest.ok_or(&record.path)) {
            bail!(
                "cannot take the offline side: '{}' has several offline versions; name one by its ID",
                printable(&record.path)
            );
        }
        let is_deleted = record.kept == Version::Absent && mount.at(&record.path).exists();
        deleted += usize::from(guest.is_some() && is_deleted);
    }
    check_deletions(conflicts, mount)?;
    let mut edited = 0;
    for conflict in conflicts.iter() {
        if let Some(warning) = conflict.edit_warning(mount)? {
            text::write(&mut io::stderr(), &warning)?;
            edited += 1;
        }
    }
    let files = obstacles::unlisted_files(&records, mount);
    for file in &files {
        let file = printable(file);
        let warning =
            format!("'{file}' is a file in the cluster, but a directory on the offline side\n");
        text::write(&mut io::stderr(), &warning)?;
    }
    if !files.is_empty() && !is_confirmed {
        confirm(&format!(
            "This replaces files with directories: {}. Continue?",
            files.len()
        ))?;
    }
    if edited > 0 && !is_confirmed {
        confirm(&format!(
            "This discards the later changes of files: {edited}. Continue?"
        ))?;
    }
    if deleted > 0 && !is_confirmed {
        confirm(&format!(
            "This deletes guest configurations on all nodes: {deleted}. Continue?"
        ))?;
    }
    conflicts.sort_by_cached_key(|it| it.record.as_ref().ok().map(|r| order(&r.path, &r.kept)));
    Ok(())
}

/// Deleting a guest that has moved since does nothing, so the files that name it must not lose it either.
fn check_deletions(conflicts: &[Conflict], mount: &Mount<'_>) -> Result<()> {
    let records = || conflicts.iter().filter_map(|it| it.record.as_ref().ok());
    let named = records().flat_map(|it| guests_of(it).into_iter().map(|id| (id, &it.path)));
    let named = BTreeMap::from_iter(named);
    for record in records().filter(|it| it.kept == Version::Absent) {
        let file = GuestPath::parse(&record.path).and_then(|guest| named.get(&guest.id));
        if let Some(file) = file
            && let Some(place) = mount.guest_elsewhere(&record.path)?
        {
            bail!(
                "cannot take the offline side: the guest would stay at '{}', but lose its part of '{}'; \
                 delete it there first, or take the cluster's side",
                printable(&place),
                printable(file)
            );
        }
    }
    Ok(())
}

/// A conflict that cannot be resolved stays open, and does not hold up the others.
fn take_each(
    conflicts: &[Conflict],
    side: Side,
    asked: Asked<'_>,
    mount: &Mount<'_>,
    out: &mut dyn Write,
) -> Result<()> {
    let (mut lines, mut failed) = (String::new(), 0);
    for conflict in conflicts {
        match conflict.resolve(side, asked, mount) {
            Ok(line) => lines += &format!("{}: {line}\n", conflict.id),
            Err(error) => {
                failed += 1;
                text::write(&mut io::stderr(), &format!("{}: {error:#}\n", conflict.id)).ok();
            }
        }
    }
    if conflicts.is_empty() {
        lines += "no conflicts\n";
    }
    // Printed at the end, so that a closed pipe cannot stop the work halfway.
    let printed = out.write_all(lines.as_bytes());
    if failed > 0 {
        bail!("{failed} of {} conflicts stay open", conflicts.len());
    }
    remove_orphans(mount)?;
    Ok(printed?)
}

/// Removes contents whose conflict was resolved by a command that was interrupted.
fn remove_orphans(mount: &Mount<'_>) -> Result<()> {
    for path in mount.list(CONFLICTS.as_bytes())? {
        let Some(description) = path.strip_suffix(DATA_SUFFIX.as_bytes()) else {
            continue;
        };
        let limit = clock::unix_seconds()
            .saturating_sub(ORPHAN_AGE)
            .cast_signed();
        let is_old = || {
            mount
                .at(&path)
                .metadata()
                .is_ok_and(|file| file.mtime() < limit)
        };
        if is_part(&path) && !mount.at(description).exists() && is_old() {
            mount.put(&path, &Version::Absent)?;
        }
    }
    Ok(())
}

impl Conflict {
    fn matches(&self, name: &[u8]) -> bool {
        let rest = self
            .record
            .as_ref()
            .ok()
            .and_then(|it| it.path.strip_prefix(name));
        self.id.as_bytes() == name || rest.is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
    }

    /// Whether one of these names is its ID or its path, and not only a directory above that.
    fn is_named(&self, names: &[OsString]) -> Result<bool> {
        let node = pmxcfs_client::address::node_name()?;
        let is_own = |name: &[u8]| {
            self.id.as_bytes() == name || self.record.as_ref().is_ok_and(|it| it.path == name)
        };
        Ok(names.iter().any(|it| is_own(&tree_path(it, &node, is_own))))
    }

    /// A line that says so, if the cluster's side has changed since the conflict was listed, and would
    /// be lost by taking the offline side.
    fn edit_warning(&self, mount: &Mount<'_>) -> Result<Option<String>> {
        let Ok(record) = &self.record else {
            return Ok(None);
        };
        let place = mount.guest_elsewhere(&record.path)?;
        let place = place.unwrap_or_else(|| record.path.to_vec());
        let current = mount.read(&place)?;
        let mtime = |path: &[u8]| mount.at(path).metadata().map(|file| file.mtime()).ok();
        let is_edited = match &record.cluster {
            Some(listed) => *listed != current.fingerprint(),
            // Earlier versions have recorded nothing better than the times.
            None => mtime(&place) > mtime(format!("{CONFLICTS}/{}", self.id).as_bytes()),
        };
        let done = match current {
            Version::Absent => "deleted",
            Version::File(_) | Version::Directory => "changed",
        };
        let place = printable(&place);
        Ok((is_edited && current != record.kept)
            .then(|| format!("'{place}' was {done} after its conflict arose\n")))
    }

    /// Its ID, time, node, change, path and reason, as a list shows them.
    #[must_use]
    pub fn row(&self) -> [String; 6] {
        let id = self.id.clone();
        match &self.record {
            Ok(record) => [
                id,
                // An upper bound: the node returned then.
                format!(
                    "{}{}",
                    if record.is_timed { "" } else { "<" },
                    utc(record.time)
                ),
                printable(record.node.as_bytes()),
                record.kept.verb().to_owned(),
                printable(&record.path),
                printable(record.reason.as_bytes()),
            ],
            Err(why) => {
                let none = || "-".to_owned();
                [
                    id,
                    none(),
                    none(),
                    none(),
                    none(),
                    format!("unreadable: {why}"),
                ]
            }
        }
    }

    /// The JSON object that describes it.
    #[must_use]
    pub fn json(&self) -> String {
        let id = &self.id;
        match &self.record {
            Ok(record) => format!(
                r#"{{"id":"{id}","path":"{}","change":"{}","node":"{}","time":{},"timed":{},"reason":"{}"}}"#,
                match str::from_utf8(&record.path) {
                    Ok(path) => escape(path.as_bytes()),
                    Err(_) => escape(printable(&record.path).as_bytes()),
                },
                record.kept.verb(),
                escape(record.node.as_bytes()),
                record.time,
                record.is_timed,
                escape(record.reason.as_bytes())
            ),
            Err(why) => format!(r#"{{"id":"{id}","error":"{}"}}"#, escape(why.as_bytes())),
        }
    }

    /// `offer`: a line about a possible merge.
    fn show(&self, mount: &Mount<'_>, offer: Option<&str>, out: &mut dyn Write) -> Result<()> {
        let [id, time, node, change, path, reason] = self.row();
        let time = time.replace('<', "before ");
        let Ok(record) = &self.record else {
            return Ok(writeln!(out, "conflict {id}: {reason}")?);
        };
        writeln!(
            out,
            "conflict {id}, {time} on {node}: {change} '{path}': {reason}"
        )?;
        write!(out, "{}", self.edit_warning(mount)?.unwrap_or_default())?;
        if let Some(offer) = offer {
            writeln!(out, "{offer}")?;
        }
        let moved = mount.guest_elsewhere(&record.path)?;
        let place = moved.as_deref().unwrap_or(&record.path);
        let (cluster, offline) = (mount.read(place)?, &record.kept);
        match (&moved, offline) {
            (None, _) => {}
            (Some(_), Version::File(_)) => {
                writeln!(out, "the guest would move here from '{}'", printable(place))?;
            }
            (Some(_), _) => return Ok(writeln!(out, "the guest stays at '{}'", printable(place))?),
        }
        let (old, new) = (cluster.data(), offline.data());
        if old == new || old.contains(&0) || new.contains(&0) {
            let describe = |version: &Version| match version {
                Version::Absent => "nothing".to_owned(),
                Version::Directory => "a directory".to_owned(),
                Version::File(data) => format!("a file of {} bytes", data.len()),
            };
            let note = if cluster == *offline {
                "; they are equal"
            } else {
                ""
            };
            let (cluster, offline) = (describe(&cluster), describe(offline));
            return Ok(writeln!(
                out,
                "cluster: {cluster}; offline: {offline}{note}"
            )?);
        }
        let name = |version: &Version, path: &[u8], side: &str| match version {
            Version::File(_) => format!("{}\t{side}", printable(path)),
            Version::Absent | Version::Directory => format!("/dev/null\t{side}"),
        };
        let names = (
            name(&cluster, place, "cluster"),
            name(offline, &record.path, "offline"),
        );
        diff::print((&names.0, old), (&names.1, new), out)
    }

    /// Returns what was done.
    fn resolve(&self, side: Side, asked: Asked<'_>, mount: &Mount<'_>) -> Result<String> {
        let line = match (&self.record, side) {
            // Whichever side is taken, the VMIDs of both have been used.
            (Ok(record), _) if record.path == USED_IDS => {
                asked.put(mount, &record.path, &record.kept, b"")?;
                format!("merged both sides of '{USED_IDS}'")
            }
            (Ok(record), Side::Offline) => {
                let rule = record.rule.as_deref().unwrap_or_default().as_bytes();
                for path in obstacles::to_delete(record, mount)? {
                    asked.put(mount, &path, &Version::Absent, b"")?;
                }
                let amendment = asked.put(mount, &record.path, &record.kept, rule)?;
                if amendment.is_some_and(|it| it.why.is_some()) {
                    return Ok(format!("'{}' stays a conflict", printable(&record.path)));
                }
                format!("took the offline side of '{}'", printable(&record.path))
            }
            (Ok(record), Side::Cluster) => {
                format!("kept the cluster's side of '{}'", printable(&record.path))
            }
            (Err(why), Side::Offline) => {
                bail!(
                    "cannot read it: {why}; see its files in '{CONFLICTS}', then take the cluster's side"
                )
            }
            (Err(_), Side::Cluster) => "removed".to_owned(),
        };
        self.remove(mount)?;
        Ok(line)
    }

    fn remove(&self, mount: &Mount<'_>) -> Result<()> {
        for suffix in ["", DATA_SUFFIX] {
            mount.put(
                format!("{CONFLICTS}/{}{suffix}", self.id).as_bytes(),
                &Version::Absent,
            )?;
        }
        Ok(())
    }
}
