//! Reads the members of a tar archive, and notices if some are missing.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io::{self, Read},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use tar::{Archive, Entry, EntryType};

use super::stream::{Stream, UNPACKED_MAX};
use crate::{
    memdb::{MAX_ENTRIES, MAX_FILE_SIZE, MAX_TOTAL_BYTES, components, printable, split},
    store::{error::too_large, files::write_new},
};

/// Most bytes of names and files that are kept in memory: a full tree, with room for its names.
const MEMORY_MAX: u64 = MAX_TOTAL_BYTES + (32 << 20);
/// `tar -h` has the files of this node up to three times.
const MEMBERS_MAX: u64 = 3 * MAX_ENTRIES;
/// Most bytes of headers in front of one member; the library keeps them in memory.
const HEADERS_MAX: u64 = 8 << 20;
/// Type of a directory in an archive made with `tar -g`. Its content lists its entries.
const LISTED_DIRECTORY: EntryType = EntryType::__Nonexhaustive(b'D');
const VOLUME_LABEL: EntryType = EntryType::__Nonexhaustive(b'V');

/// Files of a database that are needed to read it.
pub(super) const DATABASE_FILES: [&str; 4] = [
    "config.db",
    "config.db-wal",
    "config.db-journal",
    ".config.db-state",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    Directory,
    File(Bytes),
    /// A file that no tree can hold; where it was saved, if it is one of a database.
    Large(Option<PathBuf>),
    /// A symbolic link, with its target.
    Link(Vec<u8>),
    Special,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) body: Body,
    pub(super) mode: u32,
    pub(super) mtime: u32,
    /// Whether it has the group that `pmxcfs export` gives to all members.
    pub(super) has_group_of_mount: bool,
}

pub(super) type Members = BTreeMap<Vec<u8>, Member>;

/// Counts what the library reads.
struct Watched<'a> {
    stream: Stream,
    allowed: &'a Cell<u64>,
    is_at_end: bool,
}

impl Read for Watched<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.stream.read(buffer)?;
        self.is_at_end |= read == 0 && !buffer.is_empty();
        let left = self.allowed.get().checked_sub(read as u64);
        self.allowed
            .set(left.ok_or_else(|| too_large("a header has", HEADERS_MAX))?);
        Ok(read)
    }
}

struct Reader<'a> {
    members: Members,
    memory: u64,
    /// Files that an incremental archive lists, but does not contain.
    unchanged: usize,
    scratch: &'a mut dyn FnMut() -> io::Result<PathBuf>,
}

/// Returns the members, and why they are not all, if so. Large files of a database are saved in the
/// directory that `scratch` returns.
pub(super) fn read(
    stream: Stream,
    scratch: &mut dyn FnMut() -> io::Result<PathBuf>,
) -> io::Result<(Members, Option<String>)> {
    let allowed = Cell::new(HEADERS_MAX);
    let mut archive = Archive::new(Watched {
        stream,
        allowed: &allowed,
        is_at_end: false,
    });
    let mut reader = Reader {
        members: Members::new(),
        memory: 0,
        unchanged: 0,
        scratch,
    };
    let read = (0..)
        .zip(archive.entries()?)
        .try_for_each(|(number, entry)| {
            let mut entry = entry?;
            if number >= MEMBERS_MAX || entry.size() > UNPACKED_MAX {
                return Err(match number {
                    MEMBERS_MAX => invalid(format!("it has more than {MEMBERS_MAX} members")),
                    _ => too_large("it holds", UNPACKED_MAX),
                });
            }
            allowed.set(u64::MAX);
            reader.add(&mut entry, number)?;
            io::copy(&mut entry, &mut io::sink())?;
            allowed.set(HEADERS_MAX);
            Ok(())
        });
    let mut rest = archive.into_inner();
    if rest.is_at_end {
        let damage = "the archive is cut short".to_owned();
        return Ok((reader.members, Some(damage)));
    }
    read?;
    // This also makes a decoder verify its checksum.
    let damage = if has_data(&mut rest.stream)? {
        Some("data follows the end of the archive: it is damaged, or several in one".to_owned())
    } else {
        let count = reader.unchanged;
        (count > 0)
            .then(|| format!("it is an incremental archive, without {count} unchanged files"))
    };
    Ok((reader.members, damage))
}

/// Reads a stream to its end; whether there is more than zeros.
fn has_data(stream: &mut Stream) -> io::Result<bool> {
    let (mut buffer, zeros, mut found) = (vec![0; 1 << 16], vec![0; 1 << 16], false);
    loop {
        match stream.read(&mut buffer)? {
            0 => return Ok(found),
            read => found |= buffer[..read] != zeros[..read],
        }
    }
}

impl Reader<'_> {
    fn add(&mut self, entry: &mut Entry<'_, impl Read>, number: u64) -> io::Result<()> {
        let kind = entry.header().entry_type();
        if matches!(kind, EntryType::XGlobalHeader | VOLUME_LABEL) {
            return Ok(());
        }
        let path = plain(&entry.path_bytes())?;
        let target = entry.link_name_bytes().unwrap_or_default().into_owned();
        // Each directory on the way may get an entry of its own.
        self.reserve(((path.len() + target.len()) * components(&path).count().div_ceil(8)) as u64)?;
        let body = match kind {
            EntryType::Directory => Body::Directory,
            LISTED_DIRECTORY => {
                let mut list = Vec::new();
                entry.take(HEADERS_MAX).read_to_end(&mut list)?;
                let names = list.split(|byte| *byte == 0);
                self.unchanged += names.filter(|name| name.starts_with(b"N")).count();
                Body::Directory
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.file(entry, &path, number)?
            }
            EntryType::Link => {
                let first = self.members.get(&plain(&target)?);
                first.map_or(Body::Special, |first| first.body.clone())
            }
            EntryType::Symlink => Body::Link(target),
            _ => Body::Special,
        };
        let header = entry.header();
        let member = Member {
            body,
            mode: header.mode()?,
            mtime: u32::try_from(header.mtime()?).unwrap_or(u32::MAX),
            has_group_of_mount: header.groupname_bytes() == Some(b"www-data"),
        };
        self.members.insert(path, member);
        Ok(())
    }

    fn file(
        &mut self,
        entry: &mut Entry<'_, impl Read>,
        path: &[u8],
        number: u64,
    ) -> io::Result<Body> {
        let size = entry.size();
        let is_of_database = |name: &&str| name.as_bytes() == split(path).1;
        let (body, read) = if size <= MAX_FILE_SIZE.into() {
            self.reserve(size)?;
            let mut data = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
            let read = entry.read_to_end(&mut data)?;
            (Body::File(data.into()), read as u64)
        } else if DATABASE_FILES.iter().any(is_of_database) {
            let copy = Path::join(&(self.scratch)()?, number.to_string());
            let read = write_new(&copy, entry)?;
            (Body::Large(Some(copy)), read)
        } else {
            return Ok(Body::Large(None));
        };
        if read < size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(body)
    }

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        self.memory += bytes;
        if self.memory > MEMORY_MAX {
            return Err(too_large("its files have", MAX_TOTAL_BYTES));
        }
        Ok(())
    }
}

/// A path of an archive without odd parts.
fn plain(path: &[u8]) -> io::Result<Vec<u8>> {
    let parts: Vec<_> = components(path).filter(|part| *part != b".").collect();
    if parts.contains(&&b".."[..]) {
        let path = printable(path);
        return Err(invalid(format!("'{path}' leads out of the archive")));
    }
    Ok(parts.join(&b'/'))
}

pub(super) fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
