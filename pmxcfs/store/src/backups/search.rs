//! Finds all that may be a backup of `/etc/pve` in an archive, and in the archives within it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Cursor, Read as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use pmxcfs_core::{
    cluster_id::has_nothing_else,
    memdb::{inside, join, printable, split},
};

use super::{
    Request,
    evidence::{self, Extent},
    inventory::Inventory,
    layout,
    members::{Body, Collector, Members, below, plain},
    stream::{Format, SCHEMA_WITHIN, Stream, has_schema, invalid, recognize},
    unpack::{self, Archive, Unpacked},
};
use crate::database::{self, DB_FILE, Note, StoreError, files::write_new};

/// How deep archives may be within each other.
const DEPTH_MAX: usize = 3;
/// Most databases and archives that are opened within one backup.
const OPENED_MAX: usize = 100;
const USUAL_DATABASE: &[u8] = b"var/lib/pve-cluster/config.db";

/// Contents and modes by path, without the leading slash.
pub(super) type HostFiles = BTreeMap<Vec<u8>, (Bytes, u32)>;

pub(super) enum Form {
    Database {
        /// A temporary copy.
        file: PathBuf,
        has_log: bool,
        /// Why the daemon would not have all its files.
        flaw: Option<String>,
    },
    Files {
        files: Members,
        /// Databases and repositories among the files, each with the reason.
        left_out: BTreeSet<(Vec<u8>, &'static str)>,
        extent: Extent,
        is_mount: bool,
        is_export: bool,
    },
    /// A member that cannot be opened, with the cause.
    Unreadable(String),
}

pub(super) struct Candidate {
    /// Its path, in which an archive counts as a directory.
    pub(super) place: Vec<u8>,
    pub(super) form: Form,
    /// Why some of it is missing in the backup.
    pub(super) damage: Option<String>,
    /// Whether it lies elsewhere on a host whose `etc/pve` is empty, as an old backup does.
    pub(super) is_aside: bool,
    pub(super) inventory: Inventory,
    pub(super) host_files: HostFiles,
}

impl Candidate {
    fn new(place: &[u8], form: Form, inventory: Inventory) -> Self {
        Self {
            place: place.to_vec(),
            form,
            damage: None,
            is_aside: false,
            inventory,
            host_files: HostFiles::new(),
        }
    }

    pub(super) fn is_database(&self) -> bool {
        matches!(self.form, Form::Database { .. })
    }

    /// Whether it is known to be all of `/etc/pve`.
    pub(super) fn is_whole(&self) -> bool {
        self.damage.is_none()
            && match &self.form {
                Form::Database { flaw, .. } => flaw.is_none(),
                Form::Files { extent, .. } => *extent == Extent::Whole,
                Form::Unreadable(_) => false,
            }
    }

    /// Whether it is where a running node has it, if `scope` is the root of that node.
    fn is_live(&self, scope: &[u8]) -> bool {
        let host = self
            .host()
            .map(|host| host.strip_suffix(b"/").unwrap_or(host));
        host == Some(scope)
    }

    /// The directory that stands for `/` of its host.
    fn host(&self) -> Option<&[u8]> {
        let usual = match self.form {
            Form::Files { .. } => b"etc/pve",
            _ => USUAL_DATABASE,
        };
        let host = self.place.strip_suffix(usual)?;
        (host.is_empty() || host.ends_with(b"/")).then_some(host)
    }

    pub(super) fn directory(&self) -> &[u8] {
        match self.form {
            Form::Files { .. } => &self.place,
            _ => split(&self.place).0,
        }
    }

    pub(super) fn name(&self) -> String {
        let place = printable(&self.place);
        match self.form {
            Form::Database { .. } => format!("the database at '{place}'"),
            Form::Files { .. } if place.is_empty() => {
                "the files at the top of the archive".to_owned()
            }
            Form::Files { .. } => format!("the files in '{place}'"),
            Form::Unreadable(_) => format!("'{place}'"),
        }
    }
}

/// The candidates at the place that was named, or in the whole archive.
pub(super) fn candidates(
    archive: &Archive,
    request: Request<'_>,
    collector: &mut Collector<'_>,
) -> io::Result<Vec<Candidate>> {
    let mut search = Search {
        collector,
        node: request.node,
        depth: 0,
        opened: 0,
    };
    let Some(typed) = request.place else {
        return search.within(archive, b"");
    };
    let is_literal = split(typed).1 == b".";
    let found = search.at(archive, &plain(typed)?, is_literal)?;
    if found.is_empty() {
        return Err(invalid(format!(
            "it has no directory, database or archive '{}'; 'tar -tf' and 'unzip -l' list its members",
            printable(typed)
        )));
    }
    Ok(found)
}

/// The files of a directory, whatever they are.
pub(super) fn directory(
    archive: &Archive,
    dir: &[u8],
    node: Option<&str>,
    extent: impl FnOnce(&Inventory) -> Extent,
) -> io::Result<Candidate> {
    let mut files = layout::files(&archive.members, dir, node)?;
    let listed = files.len();
    files.retain(|_, member| member.body != Body::Omitted);
    let omitted = listed - files.len();
    let (mut left_out, is_export) = (BTreeSet::new(), evidence::is_export(&archive.members));
    let rules = super::members::rules(&files);
    files.retain(|path, member| {
        // The rule says who may read it, and the check for secrets compares that with its mode.
        let has_rule = rules.grant(path, false).group.is_some();
        let unwanted = match layout::repository(path, member).filter(|_| !is_export) {
            Some(dir) => (dir, "version control has copies of secrets"),
            None if !has_rule && !is_export && layout::is_stray_database(path, member) => {
                (&path[..], "a database has secrets")
            }
            None => return true,
        };
        left_out.insert((unwanted.0.to_vec(), unwanted.1));
        false
    });
    let inventory = Inventory::of_files(&files);
    let form = Form::Files {
        files,
        left_out,
        is_export,
        extent: extent(&inventory),
        is_mount: evidence::is_mount(&archive.members, dir),
    };
    let mut candidate = Candidate::new(dir, form, inventory);
    candidate.damage = incremental(omitted);
    Ok(of_archive(candidate, archive))
}

/// Adds what a candidate has from the archive around it.
fn of_archive(mut candidate: Candidate, archive: &Archive) -> Candidate {
    candidate.damage = archive.damage.clone().or(candidate.damage);
    let host = candidate.host().unwrap_or_default().to_vec();
    let etc = [&host[..], b"etc"].concat();
    let files = below(&archive.members, &etc).filter_map(|(path, member)| match &member.body {
        Body::File(data) => Some((
            path[host.len()..].to_vec(),
            (data.clone(), member.access.mode),
        )),
        _ => None,
    });
    let is_in_tree = !candidate.is_database() && inside(&etc, &candidate.place).is_some();
    if candidate.host_files.is_empty() && !is_in_tree {
        candidate.host_files = files.collect();
    }
    candidate
}

pub(super) fn incremental(omitted: usize) -> Option<String> {
    (omitted > 0)
        .then(|| format!("it is an incremental archive, without {omitted} unchanged files"))
}

struct Search<'a, 'b> {
    collector: &'a mut Collector<'b>,
    node: Option<&'a str>,
    depth: usize,
    opened: usize,
}

impl Search<'_, '_> {
    /// `is_literal`: whether the place is to be taken as the tree, whatever is in it.
    fn at(
        &mut self,
        archive: &Archive,
        place: &[u8],
        is_literal: bool,
    ) -> io::Result<Vec<Candidate>> {
        let mut files = archive.members.iter().filter(|(_, it)| it.body.is_file());
        let on_way = files.find_map(|(path, _)| Some((path, inside(place, path)?)));
        if let Some((path, rest)) = on_way {
            let wanted = (is_literal || !rest.is_empty()).then_some((rest, is_literal));
            return self.member(archive, path, wanted);
        }
        let found = match is_literal {
            true => Vec::new(),
            false => self.within(archive, place)?,
        };
        let is_readable = |it: &Candidate| !matches!(it.form, Form::Unreadable(_));
        if found.iter().any(is_readable) || below(&archive.members, place).next().is_none() {
            return Ok(found);
        }
        let unknown = |_: &Inventory| Extent::Unknown("it was named".to_owned());
        Ok(vec![directory(archive, place, self.node, unknown)?])
    }

    fn within(&mut self, archive: &Archive, scope: &[u8]) -> io::Result<Vec<Candidate>> {
        let members = &archive.members;
        if scope.is_empty() && evidence::is_export(members) {
            return Ok(vec![directory(archive, scope, self.node, |_| {
                Extent::Whole
            })?]);
        }
        let mut found: Vec<Candidate> = Vec::new();
        let mut roots = Vec::from_iter(evidence::roots(members, scope));
        roots.sort_by_key(|root| root.len());
        for root in roots {
            if found.iter().any(|it| hides(it, root)) {
                continue;
            }
            self.count()?;
            let extent = |inventory: &Inventory| evidence::extent(members, scope, root, inventory);
            let tree = directory(archive, root, self.node, extent)?;
            if tree.is_whole() || !found.iter().any(|it| inside(root, &it.place).is_some()) {
                found.push(tree);
            }
        }
        self.add_members(archive, scope, &mut found)?;
        for mount in evidence::empty_mounts(members) {
            let host = split(split(mount).0).0;
            for candidate in &mut found {
                candidate.is_aside |=
                    inside(&candidate.place, host).is_some() && !candidate.is_live(host);
            }
        }
        Ok(found)
    }

    /// Adds the databases in `scope`, and what its archives have, to its trees.
    fn add_members(
        &mut self,
        archive: &Archive,
        scope: &[u8],
        found: &mut Vec<Candidate>,
    ) -> io::Result<()> {
        let files = below(&archive.members, scope).filter(|(_, member)| member.body.is_file());
        let mut files: Vec<_> = files.collect();
        // A database comes before the copies that are kept next to it.
        files.sort_by_key(|(path, _)| {
            (!path.ends_with(USUAL_DATABASE), !is_named(path), path.len())
        });
        // The backup of a whole host has older copies too, for example in /root.
        let is_live = |it: &Candidate| it.is_live(scope) && it.is_whole();
        for (path, member) in files {
            let is_hidden = |it: &Candidate| match it.form {
                Form::Database { .. } => is_live(it) || hides(it, path),
                Form::Files { is_export, .. }
                    if is_export || member.access.has_group_of_mount() =>
                {
                    inside(path, &it.place).is_some()
                }
                Form::Files { is_mount: true, .. } if is_live(it) && !is_named(path) => true,
                // People put the database next to the files that they have copied.
                Form::Files { .. } => split(path).0 != it.place && hides(it, path),
                Form::Unreadable(_) => false,
            };
            if !found.iter().any(is_hidden) {
                found.extend(self.member(archive, path, None)?);
            }
        }
        let is_copy_of_node = |it: &Candidate| {
            is_live(it)
                && !matches!(
                    it.form,
                    Form::Files {
                        is_mount: false,
                        ..
                    }
                )
        };
        if found.iter().any(is_copy_of_node) {
            found.retain(|it| it.is_live(scope) || it.is_database());
        }
        Ok(())
    }

    fn count(&mut self) -> io::Result<()> {
        self.opened += 1;
        if self.opened > OPENED_MAX {
            return Err(io::Error::new(
                io::ErrorKind::ArgumentListTooLong,
                format!(
                    "it has more than {OPENED_MAX} databases, archives or copies of /etc/pve; name \
                     one with --from"
                ),
            ));
        }
        Ok(())
    }

    /// The candidates in a member that is a file. `wanted`: the arguments for [`Search::at`] in it.
    fn member(
        &mut self,
        archive: &Archive,
        path: &[u8],
        wanted: Option<(&[u8], bool)>,
    ) -> io::Result<Vec<Candidate>> {
        let memory = self.collector.memory;
        let found = match self.open(archive, path, wanted) {
            // With a full disk or too many candidates, the right one may be among those that are missed.
            Err(error) if error.raw_os_error().is_some() => return Err(error),
            Err(error) if error.kind() == io::ErrorKind::ArgumentListTooLong => return Err(error),
            Err(error) => {
                let form = Form::Unreadable(error.to_string());
                vec![Candidate::new(path, form, Inventory::default())]
            }
            Ok(found) => found,
        };
        if !found.iter().any(|it| matches!(it.form, Form::Files { .. })) {
            self.collector.memory = memory;
        }
        Ok(found
            .into_iter()
            .map(|it| of_archive(it, archive))
            .collect())
    }

    fn open(
        &mut self,
        archive: &Archive,
        path: &[u8],
        wanted: Option<(&[u8], bool)>,
    ) -> io::Result<Vec<Candidate>> {
        let Some(stream) = content(&archive.members, path)? else {
            return Ok(Vec::new());
        };
        let (format, stream) = recognize(stream)?;
        let (format, mut stream) = unpack::unwrap(format, stream, self.collector.scratch)?;
        let mut start = Vec::new();
        stream
            .by_ref()
            .take(SCHEMA_WITHIN as u64)
            .read_to_end(&mut start)?;
        let format = match format {
            // It may be damaged, or have all its content in its log.
            Format::Database | Format::Unknown if is_named(path) => Format::Database,
            Format::Database if is_named(without_extension(path).0) => format,
            Format::Database | Format::Dump if has_schema(&start) => format,
            Format::Tar | Format::Zip if self.depth < DEPTH_MAX => format,
            Format::Other(_) => format,
            _ => return Ok(Vec::new()),
        };
        self.count()?;
        let stream = Box::new(Cursor::new(start).chain(stream));
        match unpack::unpack(format, stream, self.collector)? {
            Unpacked::Database(..) if wanted.is_some() => Ok(Vec::new()),
            Unpacked::Database(file, damage) => {
                let mut database = self.database(&archive.members, path, file)?;
                database.damage = damage.or(database.damage);
                Ok(vec![database])
            }
            Unpacked::Archive(inner) => {
                self.depth += 1;
                let found = match wanted {
                    Some((place, is_literal)) => self.at(&inner, place, is_literal),
                    None => self.within(&inner, b""),
                };
                self.depth -= 1;
                let mut found = found?;
                if let (true, Some(damage)) = (found.is_empty(), inner.damage) {
                    return Err(invalid(damage));
                }
                for candidate in &mut found {
                    candidate.place = plain(&join(path, &candidate.place))?;
                }
                Ok(found)
            }
        }
    }

    /// Adds the files that belong to the database at `path` to its copy, and checks it.
    fn database(&mut self, members: &Members, path: &[u8], file: PathBuf) -> io::Result<Candidate> {
        let (stem, extension) = without_extension(path);
        let (mut has_log, mut omitted) = (false, 0);
        for suffix in ["-wal", "-journal"] {
            let end = suffix.as_bytes();
            let names = [[path, end].concat(), [stem, end, extension].concat()];
            let Some(name) = names.iter().find(|name| members.contains_key(*name)) else {
                continue;
            };
            match content(members, name)? {
                Some(log) => unpack::beside(&file, suffix, log, self.collector.scratch)?,
                None if members[name].body == Body::Omitted => omitted += 1,
                None => return Err(invalid(format!("'{}' is not a file", printable(name)))),
            }
            has_log = true;
        }
        let (dir, name) = split(path);
        if let Some(mut record) = content(members, &join(dir, &[b".", name, b"-state"].concat()))? {
            write_new(&file.with_file_name(".config.db-state"), &mut record)?;
        }
        let (inventory, flaw) = inspect(&file)?;
        let form = Form::Database {
            file,
            has_log,
            flaw: flaw.map(str::to_owned),
        };
        let mut candidate = Candidate::new(path, form, inventory);
        candidate.damage = incremental(omitted);
        Ok(candidate)
    }
}

/// Whether what is at `path` belongs to a candidate: it is a file of that tree, or one of the older
/// copies next to that database.
fn hides(candidate: &Candidate, path: &[u8]) -> bool {
    let can_hide = !candidate.is_database() || is_named(&candidate.place);
    candidate.is_whole() && can_hide && inside(path, candidate.directory()).is_some()
}

/// Whether a file has the name that the daemon gives to its database.
pub(super) fn is_named(path: &[u8]) -> bool {
    split(path).1 == DB_FILE.as_bytes()
}

/// The extension has its dot.
fn without_extension(path: &[u8]) -> (&[u8], &[u8]) {
    let name = split(path).1;
    let dot = name.iter().rposition(|byte| *byte == b'.');
    path.split_at(path.len() - dot.map_or(0, |dot| name.len() - dot))
}

fn content(members: &Members, path: &[u8]) -> io::Result<Option<Stream>> {
    members.get(path).map_or(Ok(None), |it| it.body.content())
}

/// What a database has, and what is wrong with it.
fn inspect(file: &Path) -> io::Result<(Inventory, Option<&'static str>)> {
    match database::check(file) {
        Ok(report) => {
            let flaw = if report.notes.contains(&Note::DamagedLog) {
                Some("its log is damaged")
            } else {
                let is_empty = has_nothing_else(&report.tree);
                is_empty.then_some("it holds no entries")
            };
            Ok((Inventory::of_tree(&report.tree), flaw))
        }
        Err(StoreError::Refused(_)) => Ok((Inventory::default(), Some("it is damaged"))),
        Err(error) if error.is_no_space() => Err(nix::errno::Errno::ENOSPC.into()),
        Err(error) => Err(io::Error::other(error.chain())),
    }
}
