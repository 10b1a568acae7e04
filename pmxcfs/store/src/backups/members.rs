//! Reads the members of a tar archive, and notices if some are missing.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs::File,
    io::{self, Cursor, Read},
    path::PathBuf,
};

use bytes::Bytes;
use pmxcfs_client::access::Rules;
use pmxcfs_core::{
    access_rules::text_among,
    memdb::{
        MAX_ENTRIES, MAX_FILE_SIZE, MAX_TOTAL_BYTES, components, inside, join, printable, split,
    },
};
use tar::{Archive, Entry, EntryType, Header};

use super::{
    pax::{Extended, number},
    scratch::Scratch,
    stream::{BLOCK, Format, HEAD, Stream, UNPACKED_MAX, format, has_data, invalid},
};
use crate::database::{DB_FILE, error::too_large, files::write_new};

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

/// The group of the files that have no access rule on a drop-in, and its ID in Debian.
const GROUP: &[u8] = b"www-data";
const GROUP_ID: u64 = 33;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    Directory,
    File(Bytes),
    /// A file that no tree can hold; where it was saved, if it may be or hold a database.
    Large(Option<PathBuf>),
    /// A symbolic link, with its target.
    Link(Vec<u8>),
    Special,
    /// A file that an incremental archive lists, but does not contain.
    Omitted,
}

impl Body {
    pub(super) fn is_file(&self) -> bool {
        matches!(self, Self::File(_) | Self::Large(_))
    }

    pub(super) fn content(&self) -> io::Result<Option<Stream>> {
        Ok(match self {
            Self::File(data) => Some(Box::new(Cursor::new(data.clone()))),
            Self::Large(Some(saved)) => Some(Box::new(File::open(saved)?)),
            _ => None,
        })
    }
}

/// Who can read a member.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Its permission bits.
    pub mode: u32,
    /// The name of its group; empty if that is unknown.
    group: Box<[u8]>,
}

impl Access {
    /// `name` is empty if the archive has only the `id` of the group.
    pub(super) fn new(mode: u32, name: &[u8], id: Option<u64>) -> Self {
        let group = match (name, id) {
            ([], Some(0)) => b"root",
            ([], Some(GROUP_ID)) => GROUP,
            _ => name,
        };
        let group = group.into();
        Self { mode, group }
    }

    /// Whether it has the group that the mount has on a drop-in.
    pub(super) fn has_group_of_mount(&self) -> bool {
        *self.group == *GROUP
    }

    /// Whether the web server could read it where it was packed, as it can outside of `priv` on a drop-in.
    pub(super) fn is_shared(&self) -> bool {
        self.has_group_of_mount() && self.mode & 0o040 != 0
    }

    /// Whether it belongs to this group, which could read it where it was packed.
    pub fn is_read_by(&self, group: &str) -> bool {
        *self.group == *group.as_bytes() && self.mode & 0o040 != 0
    }

    /// Whether its group is root's, and other users could not read it.
    pub fn is_for_root(&self) -> bool {
        *self.group == *b"root" && self.mode & 0o004 == 0
    }
}

/// An entry of a tar or zip archive.
#[derive(Clone, Debug)]
pub(super) struct ArchiveMember {
    pub(super) body: Body,
    pub(super) access: Access,
    pub(super) mtime: u32,
    /// Whether its header has the form that `pmxcfs export` writes.
    pub(super) is_exported: bool,
}

pub(super) type Members = BTreeMap<Vec<u8>, ArchiveMember>;

/// The access rules among the files of a tree.
pub(super) fn rules(files: &Members) -> Rules {
    let read = |path: &str| match files.get(path.as_bytes()).map(|member| &member.body) {
        Some(Body::File(text)) => text.clone(),
        _ => Bytes::new(),
    };
    Rules::parse(&text_among(read))
}

/// A directory and all members in it.
pub(super) fn below<'a>(
    members: &'a Members,
    dir: &[u8],
) -> impl Iterator<Item = (&'a Vec<u8>, &'a ArchiveMember)> {
    let from = members.range(dir.to_vec()..);
    let alike = from.take_while(move |(path, _)| path.starts_with(dir));
    alike.filter(move |(path, _)| inside(path, dir).is_some())
}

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

/// The members of any archive. Archives within each other share the limits.
pub(super) struct Collector<'a> {
    pub(super) members: Members,
    count: u64,
    pub(super) memory: u64,
    /// Bytes of sparse files, and of large files that were saved.
    holes: u64,
    saved: u64,
    pub(super) scratch: &'a mut Scratch,
}

/// Collects the members of a tar archive. Returns why they are not all, if so.
pub(super) fn read(stream: Stream, reader: &mut Collector<'_>) -> io::Result<Option<String>> {
    let (is_in_member, headers) = (Cell::new(false), RefCell::default());
    let mut archive = Archive::new(Watched {
        stream: without_label(stream)?,
        is_in_member: &is_in_member,
        headers: &headers,
        is_at_end: false,
    });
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
        return Ok(Some("the archive is cut short".to_owned()));
    }
    read?;
    // This also makes a decoder verify its checksum.
    let damage = "data follows the end of the archive: it is damaged, or several in one";
    Ok(has_data(&mut rest.stream)?.then(|| damage.to_owned()))
}

/// The label that GNU tar puts first has blank numbers, which the library rejects.
fn without_label(mut stream: Stream) -> io::Result<Stream> {
    let mut first = Vec::new();
    stream.by_ref().take(BLOCK as u64).read_to_end(&mut first)?;
    let header = (first.len() == BLOCK).then(|| Header::from_byte_slice(&first));
    if header.is_some_and(|it| it.entry_type() == VOLUME_LABEL && it.as_old().size == [0; 12]) {
        first.clear();
    }
    Ok(Box::new(Cursor::new(first).chain(stream)))
}

/// Exports have no mark, but their headers are unlike those of other programs: the checksum has seven
/// digits. GNU tar, libarchive, Python and Go write six, and git has another format.
fn is_exported(header: &Header) -> bool {
    header
        .as_gnu()
        .is_some_and(|it| it.cksum[6].is_ascii_digit())
        && header
            .groupname_bytes()
            .is_some_and(|name| !name.is_empty())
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
    pub(super) fn new(scratch: &'a mut Scratch) -> Self {
        Self {
            members: Members::new(),
            count: 0,
            memory: 0,
            holes: 0,
            saved: 0,
            scratch,
        }
    }

    /// The members of the archive that was read last.
    pub(super) fn take(&mut self) -> Members {
        self.count = 0;
        std::mem::take(&mut self.members)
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
        self.note_unchanged(&path, extended.get("GNU.dumpdir").unwrap_or_default())?;
        let body = match entry.header().entry_type() {
            EntryType::Directory => Body::Directory,
            LISTED_DIRECTORY => {
                let mut list = Vec::new();
                entry.take(HEADERS_MAX).read_to_end(&mut list)?;
                self.note_unchanged(&path, &list)?;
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
        let group = header.groupname_bytes().unwrap_or_default();
        let member = ArchiveMember {
            body,
            access: Access::new(header.mode()?, group, header.gid().ok()),
            mtime: u32::try_from(header.mtime()?).unwrap_or(u32::MAX),
            is_exported: is_exported(header),
        };
        self.members.insert(path, member);
        Ok(())
    }

    /// `list`: the entries of a directory, each after a letter that says whether the archive has it.
    fn note_unchanged(&mut self, dir: &[u8], list: &[u8]) -> io::Result<()> {
        let names = list.split(|byte| *byte == 0);
        for name in names.filter_map(|name| name.strip_prefix(b"N")) {
            let path = plain(&join(dir, name))?;
            self.begin(&path, &[])?;
            self.members.entry(path).or_insert(ArchiveMember {
                body: Body::Omitted,
                access: Access::default(),
                mtime: 0,
                is_exported: false,
            });
        }
        Ok(())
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
        entry: &mut dyn Read,
        size: u64,
        path: &[u8],
    ) -> io::Result<Body> {
        let (body, read) = if size <= MAX_FILE_SIZE.into() {
            self.reserve(size)?;
            let mut data = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
            let read = entry.read_to_end(&mut data)?;
            (Body::File(data.into()), read as u64)
        } else {
            let mut start = Vec::new();
            entry.take(HEAD as u64).read_to_end(&mut start)?;
            let name = split(path).1;
            let is_of_database = name.starts_with(DB_FILE.as_bytes())
                || name.ends_with(b"-wal")
                || name.ends_with(b"-journal");
            if !is_of_database && format(&start) == Format::Unknown {
                return Ok(Body::Large(None));
            }
            self.saved += size;
            if self.saved > UNPACKED_MAX {
                return Err(too_large("it holds", UNPACKED_MAX));
            }
            let copy = self.scratch.new_file()?;
            let read = write_new(&copy, &mut start.chain(entry))?;
            (Body::Large(Some(copy)), read)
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
