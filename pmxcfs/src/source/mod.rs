//! Opens any backup as a database file: the one reader of all commands.
//!
//! | module | task |
//! |---|---|
//! | `stream` | formats by their content; decompression |
//! | `members`, `pax` | tar archives |
//! | `zip` | zip archives |
//! | `layout` | where in an archive the tree or the database is |
//!
//! Invariant: a backup is read to its end, and an archive as GNU tar would extract it. If a part is missing, `Source::damage` says so; if the
//! content may be wrong, opening fails.

mod layout;
mod members;
mod pax;
mod stream;
mod zip;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufReader},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use self::{
    layout::Layout,
    members::{Body, DATABASE_FILES, Members},
    stream::{Format, Stream, UNPACKED_MAX, decompress, invalid, limited, recognize},
};
use crate::files::sidecar;
use crate::memdb::{inside, printable};
use crate::store::{
    DB_FILE, StoreError, dump,
    error::too_large,
    files::{new_scratch, write_new},
    write_tree,
};

/// Most bytes of a database that is unpacked, or that has to be searched for rows.
const DATABASE_MAX: u64 = 512 << 20;
/// How often a backup may have been compressed.
const LAYERS_MAX: usize = 3;

/// A backup, opened as a database file.
#[derive(Debug)]
pub struct Source {
    /// The database.
    pub database: PathBuf,
    /// Why the backup is not whole; the database has what could be read.
    pub(crate) damage: Option<String>,
    /// Which part of an archive was taken, if it has others.
    pub(crate) part: Option<String>,
    /// Whether nothing in an archive shows that its files are those of `/etc/pve` itself.
    pub(crate) is_root_guessed: bool,
    /// The modes that an archive gives to paths of the tree.
    pub(crate) modes: BTreeMap<Vec<u8>, u32>,
    /// The files of an archive below `etc`, with their modes.
    pub(crate) host_files: BTreeMap<Vec<u8>, (Bytes, u32)>,
    scratch: Scratch,
}

/// A private directory that is created when it is needed, and removed with its content.
#[derive(Debug, Default)]
struct Scratch {
    wanted: Option<PathBuf>,
    made: Option<PathBuf>,
}

impl Scratch {
    fn dir(&mut self) -> io::Result<PathBuf> {
        let dir = match (self.made.take(), self.wanted.take()) {
            (Some(dir), _) => dir,
            (None, Some(dir)) => fs::DirBuilder::new()
                .mode(0o700)
                .create(&dir)
                .map(|()| dir)?,
            (None, None) => new_scratch()?.keep(),
        };
        Ok(self.made.insert(dir).clone())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Some(dir) = &self.made
            && let Err(error) = fs::remove_dir_all(dir)
        {
            tracing::warn!("cannot remove '{}': {error}", dir.display());
        }
    }
}

impl Source {
    /// Opens a backup: a database with its log and journal, a directory that contains one, a dump or a
    /// tar archive. Anything but a plain database is unpacked into a new directory `scratch`.
    ///
    /// # Errors
    /// [`StoreError`], also for a backup that is not whole.
    pub fn open(path: &Path, scratch: &Path) -> Result<Self, StoreError> {
        let mut source = Self::load(path, None, Some(scratch))?;
        match source.damage.take() {
            Some(damage) => Err(StoreError::io("read", path)(invalid(damage))),
            None => Ok(source),
        }
    }

    /// Like [`Source::open`], but also for `-`, the standard input, and for a backup that is not whole.
    /// `node`: where `local` and the other links of the mount lead, unless an archive shows that.
    pub(crate) fn read(path: &Path, node: &str) -> Result<Self, StoreError> {
        Self::load(path, Some(node), None)
    }

    /// Whether the database is a temporary file, made from the backup.
    pub(crate) fn is_unpacked(&self) -> bool {
        self.scratch.made.is_some()
    }

    /// Whether a file is a dump, an archive or compressed.
    pub(crate) fn is_packed(path: &Path) -> bool {
        let found = File::open(path).and_then(|file| recognize(Box::new(file)));
        found.is_ok_and(|(format, _)| !matches!(format, Format::Database | Format::Unknown))
    }

    fn load(path: &Path, node: Option<&str>, scratch: Option<&Path>) -> Result<Self, StoreError> {
        let path = match path.is_dir() {
            true => &path.join(DB_FILE),
            false => path,
        };
        let mut source = Self {
            database: path.to_path_buf(),
            damage: None,
            part: None,
            is_root_guessed: false,
            modes: BTreeMap::new(),
            host_files: BTreeMap::new(),
            scratch: Scratch {
                wanted: scratch.map(Path::to_path_buf),
                made: None,
            },
        };
        let read = source.unpack(path, node);
        read.map_err(StoreError::io("read", path))?;
        Ok(source)
    }

    fn unpack(&mut self, path: &Path, node: Option<&str>) -> io::Result<()> {
        let (stream, size): (Stream, _) = if path == Path::new("-") {
            (Box::new(io::stdin()), None)
        } else {
            let file = File::open(path)?;
            let meta = file.metadata()?;
            (Box::new(file), meta.is_file().then_some(meta.len()))
        };
        let (format, stream) = recognize(stream)?;
        match (format, size) {
            (Format::Unknown, Some(size)) if size > DATABASE_MAX => {
                return Err(too_large("it is not a database, and has", DATABASE_MAX));
            }
            (Format::Database | Format::Unknown, Some(_)) => return Ok(()),
            _ => {}
        }
        self.database = self.scratch.dir()?.join(DB_FILE);
        let stream = limited(Box::new(BufReader::new(stream)), UNPACKED_MAX);
        match unwrap(format, stream)? {
            (Format::Dump, stream) => self.damage = dump::load(stream, &self.database)?,
            (Format::Tar, stream) => {
                let members;
                (members, self.damage) = members::read(stream, &mut || self.scratch.dir())?;
                self.unpack_archive(members, node)?;
            }
            (Format::Zip, mut stream) => {
                // Its list of members is at its end.
                let copy = self.database.with_file_name("zip");
                write_new(&copy, &mut stream)?;
                let members = zip::read(File::open(copy)?, &mut || self.scratch.dir())?;
                self.unpack_archive(members, node)?;
            }
            (Format::Other(what), _) => {
                return Err(invalid(format!(
                    "it is {what}; unpack it first: tar, zip, gzip, zstd, xz and bzip2 are read"
                )));
            }
            (Format::Database, stream) => {
                write_new(&self.database, &mut limited(stream, DATABASE_MAX))?;
                self.unpack_log(path)?;
            }
            _ => {
                let text = "it is neither a database, an SQL dump nor a tar or zip archive";
                return Err(invalid(text.to_owned()));
            }
        }
        Ok(())
    }

    /// After `gzip config.db*`, the latest changes are in `config.db-wal.gz`.
    fn unpack_log(&self, path: &Path) -> io::Result<()> {
        let Some(extension) = path.extension() else {
            return Ok(());
        };
        let mut log = sidecar(&path.with_extension(""), "-wal.").into_os_string();
        log.push(extension);
        let file = match File::open(log) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let (format, stream) = recognize(Box::new(file))?;
        let mut stream = limited(unwrap(format, stream)?.1, DATABASE_MAX);
        write_new(&sidecar(&self.database, "-wal"), &mut stream).map(drop)
    }

    fn unpack_archive(&mut self, members: Members, node: Option<&str>) -> io::Result<()> {
        let dir = match layout::layout(&members)? {
            Layout::Database(dir) => {
                self.unpack_database(&members, &dir)?;
                dir
            }
            Layout::Tree(root) => {
                self.is_root_guessed = !layout::is_whole_tree(&members, &root);
                let files = layout::files(&members, &root, node)?;
                let tree = layout::tree(&files)?;
                let written = write_tree(&self.database, &tree);
                written.map_err(|error| io::Error::other(error.chain()))?;
                self.modes = files
                    .into_iter()
                    .map(|(path, it)| (path, it.mode))
                    .collect();
                root
            }
        };
        let mut others = 0;
        for (path, member) in members {
            if inside(&path, &dir).is_some() || member.body == Body::Directory {
                continue;
            }
            others += 1;
            if let (true, Body::File(data)) = (path.starts_with(b"etc/"), member.body) {
                self.host_files.insert(path, (data, member.mode));
            }
        }
        self.part = (others > 0).then(|| {
            let dir = printable(&dir);
            format!("the files are those in '{dir}'; the archive has {others} others")
        });
        Ok(())
    }

    fn unpack_database(&self, members: &Members, dir: &[u8]) -> io::Result<()> {
        for name in DATABASE_FILES {
            let target = self.database.with_file_name(name);
            match layout::member(members, dir, name).map(|member| &member.body) {
                None => {}
                Some(Body::File(data)) => drop(write_new(&target, &mut &data[..])?),
                Some(Body::Large(Some(saved))) => fs::rename(saved, target)?,
                Some(_) => return Err(invalid(format!("its '{name}' is not a file"))),
            }
        }
        Ok(())
    }
}

/// Removes all compression from a stream.
fn unwrap(mut format: Format, mut stream: Stream) -> io::Result<(Format, Stream)> {
    for _ in 0..LAYERS_MAX {
        if let Format::Compressed(compression) = format {
            (format, stream) = recognize(decompress(stream, compression))?;
        }
    }
    Ok((format, stream))
}
