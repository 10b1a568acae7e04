//! Opens any backup as a database file: the one reader of all commands.
//!
//! | module | task |
//! |---|---|
//! | `stream`, `program` | formats by their content; decompression |
//! | `dump_start`, `dump_text` | dumps in UTF-16, or after a greeting |
//! | `members`, `pax` | tar archives |
//! | `zip` | zip archives |
//! | `unpack`, `scratch` | a stream as a database or as members; temporary files |
//! | `evidence` | which directories of an archive are `/etc/pve`, and whether they are all of it |
//! | `search`, `inventory` | the candidates in an archive, and in those within it; what each has |
//! | `choice` | the rule that takes one of them, or none |
//! | `layout` | the tree that a directory makes |
//!
//! Invariants: a backup is read to its end, and an archive as GNU tar would extract it. If a part is
//! missing, `Source::damage` says so; if the content may be wrong, opening fails. Files of an archive
//! become a tree only on evidence that they were one, or if the user names their directory.

mod choice;
mod dump_start;
mod dump_text;
mod evidence;
mod inventory;
mod layout;
mod members;
mod pax;
mod program;
mod scratch;
mod search;
mod stream;
mod unpack;
mod zip;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead as _, Cursor, IsTerminal as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use pmxcfs_client::files::{is_standard_stream, sidecar};
use pmxcfs_core::{
    access_rules::{is_blank, text_of},
    memdb::{Tree, inside, printable},
};

pub use self::{
    choice::{Need, Undecided},
    members::Access,
    unpack::UNKNOWN_FORMAT,
};
use self::{
    inventory::Inventory,
    members::{Body, Collector, Members},
    scratch::Scratch,
    search::{Form, HostFiles},
    stream::{Format, Stream, invalid, recognize},
    unpack::{Archive, DATABASE_MAX, Unpacked},
};
use crate::database::{DB_FILE, StoreError, error::too_large, write_tree};

/// What a command asks of a backup.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Where `local` and the other links of the mount lead, unless an archive shows that.
    pub node: Option<&'a str>,
    /// The place in an archive that the user has named.
    pub place: Option<&'a [u8]>,
    /// How much of a tree the command needs.
    pub need: Need,
}

/// A backup, opened as a database file.
#[derive(Debug)]
pub struct Source {
    /// The database.
    pub database: PathBuf,
    /// Why the backup is not whole; the database has what could be read.
    pub damage: Option<String>,
    /// What was taken from an archive, and where it is there.
    taken: Option<String>,
    /// What else an archive has, one line each.
    pub notes: Vec<String>,
    /// Which part of an archive was taken, if it has others.
    pub part: Option<String>,
    /// Whether it has files that another program has packed, and the user has not accepted them as they are.
    pub may_be_selection: bool,
    /// Whether `pmxcfs export` has packed it.
    is_export: bool,
    /// Who can read the paths of the tree in an archive.
    pub access: BTreeMap<Vec<u8>, Access>,
    /// The files of an archive below `etc`, with their modes.
    pub host_files: HostFiles,
    scratch: Scratch,
}

impl Source {
    /// Opens a backup: a database with its log and journal, a directory that contains one, a dump, or an
    /// archive that has one of these or files of `/etc/pve`. Anything but a plain database is unpacked
    /// into a new directory `scratch`.
    ///
    /// # Errors
    /// [`StoreError`], also for a backup that is not whole.
    pub fn open(path: &Path, scratch: &Path) -> Result<Self, StoreError> {
        let request = Request {
            node: None,
            place: None,
            need: Need::Part,
        };
        let mut source = Self::load(path, request, Scratch::at(scratch))?;
        match source.damage.take() {
            Some(damage) => Err(StoreError::io("read", path)(invalid(damage))),
            None => Ok(source),
        }
    }

    /// Like [`Source::open`], but also for `-`, the standard input, and for a backup that is not whole.
    ///
    /// # Errors
    /// If the backup cannot be read, or has nothing that suits the request.
    pub fn select(path: &Path, request: Request<'_>) -> Result<Self, StoreError> {
        Self::load(path, request, Scratch::default())
    }

    /// Like [`Source::select`], for a backup in the backup directory of `node`.
    ///
    /// # Errors
    /// If the backup cannot be read, or has no whole tree.
    pub fn read(path: &Path, node: &str) -> Result<Self, StoreError> {
        let request = Request {
            node: Some(node),
            place: None,
            need: Need::Part,
        };
        Self::select(path, request)
    }

    /// Whether the database is a temporary file, made from the backup.
    pub fn is_unpacked(&self) -> bool {
        self.scratch.is_used()
    }

    /// Whether a file is a dump, an archive or compressed.
    pub fn is_packed(path: &Path) -> bool {
        let found = File::open(path).and_then(|file| recognize(Box::new(file)));
        found.is_ok_and(|(format, _)| !matches!(format, Format::Database | Format::Unknown))
    }

    /// Whether a file does not start as any backup does. It may still be a database whose first page is damaged.
    pub fn is_unknown(path: &Path) -> bool {
        let found = File::open(path).and_then(|file| recognize(Box::new(file)));
        found.is_ok_and(|(format, _)| format == Format::Unknown)
    }

    /// Whether a file is an archive or compressed, so that its name says little about what it holds.
    pub fn is_archive(content: &Bytes) -> bool {
        let found = recognize(Box::new(Cursor::new(content.clone())));
        found.is_ok_and(|it| matches!(it.0, Format::Tar | Format::Zip | Format::Compressed(_)))
    }

    /// What was found in the backup at `path`, whose content is `tree`.
    pub fn finding(&self, path: &Path, tree: &Tree) -> String {
        let whole = || match is_standard_stream(path) {
            true => "the database on standard input".to_owned(),
            false => format!("the database at '{}'", path.display()),
        };
        let taken = self.taken.clone().unwrap_or_else(whole);
        format!("found {taken}: {}", Inventory::of_tree(tree))
    }

    fn load(path: &Path, request: Request<'_>, scratch: Scratch) -> Result<Self, StoreError> {
        let path = match path.is_dir() && !is_standard_stream(path) {
            true => &path.join(DB_FILE),
            false => path,
        };
        let mut source = Self {
            database: path.to_path_buf(),
            damage: None,
            taken: None,
            notes: Vec::new(),
            part: None,
            may_be_selection: false,
            is_export: false,
            access: BTreeMap::new(),
            host_files: HostFiles::new(),
            scratch,
        };
        let read = source.unpack(path, request);
        let read = read.map_err(|error| match error.kind() {
            kind @ (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => io::Error::new(
                kind,
                "no space is left to unpack it; free some in /tmp, or set TMPDIR to another directory",
            ),
            _ => error,
        });
        read.map_err(StoreError::io("read", path))?;
        Ok(source)
    }

    fn unpack(&mut self, path: &Path, request: Request<'_>) -> io::Result<()> {
        let mut collector = Collector::new(&mut self.scratch);
        let unpacked = match open(path)? {
            None => None,
            Some((format, stream)) => Some(unpack::unpack(format, stream, &mut collector)?),
        };
        match unpacked {
            Some(Unpacked::Archive(archive)) => {
                let candidates = search::candidates(&archive, request, &mut collector)?;
                let choice = choice::choose(candidates, &archive, request);
                self.take(choice.map_err(io::Error::other)?, &archive)
            }
            _ if request.place.is_some() => Err(invalid(
                "it is not a tar or zip archive; leave out --from".to_owned(),
            )),
            Some(Unpacked::Database(database, damage)) => {
                if let Some(log) = packed_log(path)? {
                    unpack::beside(&database, "-wal", log, &mut self.scratch)?;
                }
                (self.database, self.damage) = (database, damage);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Whether a directory without an access rule in `tree`, its content, had none. An archive that another program
    /// has packed may lack the rules.
    pub fn knows_rules(&self, tree: &Tree) -> bool {
        self.access.is_empty() || self.is_export || !is_blank(&text_of(tree))
    }

    fn take(&mut self, choice: choice::Choice, archive: &Archive) -> io::Result<()> {
        let taken = choice.taken;
        self.taken = Some(taken.name());
        self.part = part(&archive.members, taken.directory());
        (self.damage, self.host_files) = (taken.damage, taken.host_files);
        (self.notes, self.may_be_selection) = (choice.notes, choice.may_be_selection);
        match taken.form {
            Form::Database { file, .. } => self.database = file,
            Form::Files {
                files, is_export, ..
            } => {
                self.is_export = is_export;
                self.database = self.scratch.new_database()?;
                let written = write_tree(&self.database, &layout::tree(&files)?);
                written.map_err(|error| io::Error::other(error.chain()))?;
                let files = files.into_iter();
                self.access = files.map(|(path, member)| (path, member.access)).collect();
            }
            Form::Unreadable(why) => return Err(invalid(why)),
        }
        Ok(())
    }
}

/// The content of a backup, unless it is a database that can be read in its place.
fn open(path: &Path) -> io::Result<Option<(Format, Stream)>> {
    if is_standard_stream(path) {
        if io::stdin().is_terminal() {
            let text = "standard input is a terminal; name a file, or pipe the backup in";
            return Err(invalid(text.to_owned()));
        }
        if io::stdin().lock().fill_buf()?.is_empty() {
            let text = "standard input is empty; the program that was to write it may have failed";
            return Err(invalid(text.to_owned()));
        }
        return recognize(Box::new(io::stdin())).map(Some);
    }
    let file = File::open(path)?;
    let meta = file.metadata()?;
    let (format, stream) = recognize(Box::new(file))?;
    match format {
        _ if !meta.is_file() => Ok(Some((format, stream))),
        Format::Unknown if zip::has_prefix(File::open(path)?) => Ok(Some((Format::Zip, stream))),
        Format::Unknown if meta.len() > DATABASE_MAX => {
            Err(too_large("it is not a database, and has", DATABASE_MAX))
        }
        Format::Database | Format::Unknown => Ok(None),
        _ => Ok(Some((format, stream))),
    }
}

/// After `gzip config.db*`, the latest changes are in `config.db-wal.gz`.
fn packed_log(path: &Path) -> io::Result<Option<Stream>> {
    let Some(extension) = path.extension() else {
        return Ok(None);
    };
    let mut log = sidecar(&path.with_extension(""), "-wal.").into_os_string();
    log.push(extension);
    match File::open(log) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => Ok(Some(Box::new(file?))),
    }
}

fn part(members: &Members, dir: &[u8]) -> Option<String> {
    let others = members
        .iter()
        .filter(|(path, member)| inside(path, dir).is_none() && member.body != Body::Directory);
    let (dir, others) = (printable(dir), others.count());
    (others > 0).then(|| format!("the files are those in '{dir}'; the archive has {others} others"))
}
