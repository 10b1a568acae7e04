//! Reads the members of a tar archive, and notices if some are missing.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io::{self, Read},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use tar::{Archive, Entry, EntryType};

use super::{
    pax::{Extended, number},
    stream::{Stream, UNPACKED_MAX, has_data, invalid},
};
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
/// The rest of a file whose start is in another volume.
const CONTINUED: EntryType = EntryType::__Nonexhaustive(b'M');
/// An extended header of Solaris, which the library takes for a file.
const OLD_EXTENDED: EntryType = EntryType::__Nonexhaustive(b'X');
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

/// Keeps the headers that the library reads.
struct Watched<'a> {
    stream: Stream,
    is_in_member: &'a Cell<bool>,
    headers: &'a RefCell<Vec<u8>>,
    is_at_end: bool,
}

impl Read for Watched<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.stream.read(buffer)?;
        self.is_at_end |= read == 0 && !buffer.is_empty();
        let mut headers = self.headers.borrow_mut();
        if !self.is_in_member.get() {
            headers.extend(&buffer[..read]);
        }
        if headers.len() as u64 > HEADERS_MAX {
            return Err(too_large("a header has", HEADERS_MAX));
        }
        Ok(read)
    }
}

/// The members of any archive, within the limits.
pub(super) struct Collector<'a> {
    pub(super) members: Members,
    pub(super) count: u64,
    memory: u64,
    /// Bytes of sparse files.
    holes: u64,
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
    let (is_in_member, headers) = (Cell::new(false), RefCell::default());
    let mut archive = Archive::new(Watched {
        stream,
        is_in_member: &is_in_member,
        headers: &headers,
        is_at_end: false,
    });
    let mut reader = Collector::new(scratch);
    let read = archive.entries()?.try_for_each(|entry| {
        let mut entry = entry?;
        if entry.size() > UNPACKED_MAX {
            return Err(too_large("it holds", UNPACKED_MAX));
        }
        is_in_member.set(true);
        reader.add(&mut entry, &Extended::in_front(&headers.take())?)?;
        io::copy(&mut entry, &mut io::sink())?;
        is_in_member.set(false);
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

/// Refuses a member that GNU tar would read differently. Returns whether it is a file or directory at all.
fn check(entry: &mut Entry<'_, impl Read>, extended: &Extended) -> io::Result<bool> {
    const VOLUME: &str = "it is a later volume of an archive; unpack all volumes with 'tar -M'";
    let refuse = |what: &str| Err(invalid(what.to_owned()));
    let size = extended
        .get("size")
        .map(|size| number(size).map(|it| it as u64));
    match entry.header().entry_type() {
        VOLUME_LABEL => Ok(false),
        CONTINUED => refuse(VOLUME),
        OLD_EXTENDED => refuse("it has extended headers of Solaris; pack it again with GNU tar"),
        EntryType::XGlobalHeader => {
            let mut text = Vec::new();
            entry.take(HEADERS_MAX).read_to_end(&mut text)?;
            let global = Extended::parse(&text)?;
            if global.get("GNU.volume.filename").is_some() {
                refuse(VOLUME)
            } else if ["path", "linkpath", "size"].map(|it| global.get(it)) != [None; 3] {
                refuse("a global header sets the name or size of all members")
            } else {
                Ok(false)
            }
        }
        EntryType::Directory | EntryType::Link if entry.size() > 0 => {
            refuse("a directory or hard link has data, which programs read differently")
        }
        _ if size.is_some_and(|size| size != Some(entry.size())) => {
            refuse("the headers of a member disagree on its size")
        }
        _ => Ok(true),
    }
}

impl<'a> Collector<'a> {
    pub(super) fn new(scratch: &'a mut dyn FnMut() -> io::Result<PathBuf>) -> Self {
        Self {
            members: Members::new(),
            count: 0,
            memory: 0,
            holes: 0,
            unchanged: 0,
            scratch,
        }
    }

    /// Counts a member, with the target of its link.
    pub(super) fn begin(&mut self, path: &[u8], target: &[u8]) -> io::Result<()> {
        self.count += 1;
        if self.count > MEMBERS_MAX {
            return Err(invalid(format!("it has more than {MEMBERS_MAX} members")));
        }
        // Each directory on the way may get an entry of its own.
        self.reserve(((path.len() + target.len()) * components(path).count().div_ceil(8)) as u64)
    }

    fn add(&mut self, entry: &mut Entry<'_, impl Read>, extended: &Extended) -> io::Result<()> {
        if !check(entry, extended)? {
            return self.begin(&[], &[]);
        }
        let name = extended
            .path()
            .map_or_else(|| entry.path_bytes().into_owned(), Vec::from);
        let path = plain(&name)?;
        let target = entry.link_name_bytes().unwrap_or_default();
        let target = extended.get("linkpath").unwrap_or(&target).to_vec();
        self.begin(&path, &target)?;
        self.note_unchanged(extended.get("GNU.dumpdir").unwrap_or_default());
        let body = match entry.header().entry_type() {
            EntryType::Directory => Body::Directory,
            LISTED_DIRECTORY => {
                let mut list = Vec::new();
                entry.take(HEADERS_MAX).read_to_end(&mut list)?;
                self.note_unchanged(&list);
                Body::Directory
            }
            // The oldest format has no type for them.
            EntryType::Regular | EntryType::Continuous if name.ends_with(b"/") => Body::Directory,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.member_file(entry, extended, &path)?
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

    fn note_unchanged(&mut self, list: &[u8]) {
        let names = list.split(|byte| *byte == 0);
        self.unchanged += names.filter(|name| name.starts_with(b"N")).count();
    }

    fn member_file(
        &mut self,
        entry: &mut Entry<'_, impl Read>,
        extended: &Extended,
        path: &[u8],
    ) -> io::Result<Body> {
        match (extended.sparse_size()?, entry.size()) {
            (None, size) => self.file(entry, size, path),
            (Some(size), _) if size as u64 > MEMORY_MAX => Ok(Body::Large(None)),
            (Some(size), _) => {
                // Holes cost no bytes of the archive, but time.
                self.holes += size as u64;
                if self.holes > UNPACKED_MAX {
                    return Err(too_large("it holds", UNPACKED_MAX));
                }
                self.file(&mut &extended.fill(entry, size)?[..], size as u64, path)
            }
        }
    }

    pub(super) fn file(
        &mut self,
        mut entry: &mut dyn Read,
        size: u64,
        path: &[u8],
    ) -> io::Result<Body> {
        let is_of_database = |name: &&str| name.as_bytes() == split(path).1;
        let (body, read) = if size <= MAX_FILE_SIZE.into() {
            self.reserve(size)?;
            let mut data = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
            let read = entry.read_to_end(&mut data)?;
            (Body::File(data.into()), read as u64)
        } else if DATABASE_FILES.iter().any(is_of_database) {
            let copy = Path::join(&(self.scratch)()?, self.count.to_string());
            let read = write_new(&copy, &mut entry)?;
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
pub(super) fn plain(path: &[u8]) -> io::Result<Vec<u8>> {
    let parts: Vec<_> = components(path).filter(|part| *part != b".").collect();
    if parts.contains(&&b".."[..]) {
        let path = printable(path);
        return Err(invalid(format!("'{path}' leads out of the archive")));
    }
    Ok(parts.join(&b'/'))
}
