//! What this node remembers of its database, in a file next to it: `.config.db-state`.
//!
//! It answers two questions that the database cannot:
//! - did this node have a database, if there is none now, or an empty one?
//! - does the write-ahead log belong to it? SQLite applies any log that is whole. A log left by a
//!   crash would undo a backup that was copied over the database, or be mixed with it.
//!
//! For the second question, the record holds digests of two pages as they were in the database when
//! the log was started: the first page, with the header, and the leaf with the version row. While
//! the log is in use, SQLite changes pages of the database only to states that are in the log. The
//! record is a hint: without it, or with the record of another log, nothing is rejected. Nor does a
//! damaged sector make the log another database's.
//!
//! # Layout
//!
//! The file is text, and other lines are ignored. Salts and digests are in hex. A page has a digest for each 512 bytes:
//! the first 8 bytes of their SHA-256.
//!
//! ```text
//! version VERSION_OF_THE_TREE
//! log SALT
//! page NUMBER DIGEST...
//! ```

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use corosync_os::file::{self, Durability};
use sha2::{Digest as _, Sha256};

use super::{
    files::{FILE_MODE, hidden, sidecar},
    raw::{
        btree::{self, Kind},
        pages::{Pages, log_salt, read_at, word},
        salvage::root_page,
    },
};

/// A torn write leaves units of this size whole.
const SECTOR: usize = 512;
/// Offsets of the change counter in the first page, and of its value when the version of SQLite was
/// written next to it: at each change.
const COUNTER: usize = 24;
const COUNTER_COPY: usize = 92;
/// Start of a rollback journal.
const JOURNAL_MAGIC: &[u8] = b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7";
const JOURNAL_HEADER: usize = 28;
/// Maximum depth of a table.
const DEEPEST: usize = 20;

/// The record of one database.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// Tree version when the record was written.
    pub(super) version: u64,
    /// Salt of the log that was started then.
    salt: Option<u64>,
    /// Number and digests of each recorded page.
    pages: Vec<(u32, Vec<u64>)>,
}

/// Path of the record of a database.
pub(super) fn path_of(database: &Path) -> PathBuf {
    hidden(database, "-state")
}

impl Record {
    /// Reads the record of a database; `None` if there is none.
    pub(super) fn read(database: &Path) -> io::Result<Option<Self>> {
        let text = match fs::read(path_of(database)) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut record = Self::default();
        for line in String::from_utf8_lossy(&text).lines() {
            let mut words = line.split(' ');
            let hex = |word: &str| u64::from_str_radix(word, 16).ok();
            match words.next() {
                Some("version") => {
                    let version = words.next().and_then(|word| word.parse().ok());
                    record.version = version.unwrap_or(0);
                }
                Some("log") => record.salt = words.next().and_then(hex),
                Some("page") => {
                    let number = words.next().and_then(|word| word.parse().ok());
                    let digests = words.filter_map(hex).collect();
                    record.pages.extend(number.map(|number| (number, digests)));
                }
                _ => {}
            }
        }
        Ok(Some(record))
    }

    fn write(&self, database: &Path) -> io::Result<()> {
        let mut text = format!("{HEAD}version {}\n", self.version);
        if let Some(salt) = self.salt {
            writeln!(text, "log {salt:x}").map_err(io::Error::other)?;
        }
        for (number, digests) in &self.pages {
            write!(text, "page {number}").map_err(io::Error::other)?;
            for digest in digests {
                write!(text, " {digest:x}").map_err(io::Error::other)?;
            }
            text.push('\n');
        }
        let path = path_of(database);
        let new = sidecar(&path, ".new");
        let fill = |file: &mut File| file.write_all(text.as_bytes());
        file::replace(&path, &new, FILE_MODE, Durability::Cached, fill)
    }
}

/// Keeps the record of the open database up to date.
#[derive(Debug)]
pub(super) struct Recorder {
    database: PathBuf,
    /// Opened once, for as long as the connection: closing any descriptor of the database drops
    /// SQLite's locks on it.
    file: Arc<File>,
    record: Record,
    /// Current version of the tree.
    version: u64,
}

impl Recorder {
    /// Starts with a database that was just opened and found valid.
    pub(super) fn begin(database: &Path, log: &File, version: u64) -> io::Result<Self> {
        let record = Record::read(database)?.unwrap_or_default();
        let mut recorder = Self {
            database: database.to_path_buf(),
            file: Arc::new(File::open(database)?),
            record,
            version,
        };
        // From here on, the file must stay open, even if there is no space for the record.
        super::warn_on_error(database, recorder.continue_log(log));
        Ok(recorder)
    }

    /// A log that is continued keeps its record: the database may be halfway to one of its states.
    fn continue_log(&mut self, log: &File) -> io::Result<()> {
        let salt = log_salt(log)?;
        if salt.is_none() || salt != self.record.salt {
            self.renew(salt)?;
        }
        Ok(())
    }

    pub(super) fn set_version(&mut self, version: u64) {
        self.version = version;
    }

    /// Whether the record is for the log with this salt.
    pub(super) fn has_salt(&self, salt: u64) -> bool {
        self.record.salt == Some(salt)
    }

    /// To be called after a commit: writes a new record if the log was restarted.
    pub(super) fn follow(&mut self, log: &File) -> io::Result<()> {
        let salt = log_salt(log)?;
        if salt == self.record.salt {
            return Ok(());
        }
        self.renew(salt)
    }

    fn renew(&mut self, salt: Option<u64>) -> io::Result<()> {
        self.record = Record {
            version: self.version,
            salt,
            pages: Vec::new(),
        };
        if let Some(pages) = Pages::over(Arc::clone(&self.file), None)? {
            for number in marked_pages(&pages)? {
                let digests = digests(&pages.page_in_file(number)?);
                self.record.pages.push((number, digests));
            }
        }
        self.record.write(&self.database)
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        if self.record.version != self.version {
            self.record.version = self.version;
            super::warn_on_error(&self.database, self.record.write(&self.database));
        }
    }
}

/// What is known about the log next to a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogState {
    /// Nothing speaks against applying it.
    Usable,
    /// It belongs to another database.
    Foreign,
    /// The same, for a rollback journal instead of a log.
    ForeignJournal,
    /// Its last transactions follow a damaged part, so SQLite ignores them.
    Damaged,
}

impl LogState {
    /// Whether the database must be read without it.
    pub(super) fn is_foreign(self) -> bool {
        matches!(self, Self::Foreign | Self::ForeignJournal)
    }
}

/// Compares a database with the log next to it.
pub(super) fn log_state(database: &Path, log: &Path) -> io::Result<LogState> {
    let log = File::open(log)?;
    let salt = log_salt(&log)?;
    let Some(mut pages) = Pages::open(database, None)? else {
        return Ok(LogState::Usable);
    };
    pages.add_log(log, false)?;
    let Some(log) = &pages.log else {
        // Its pages have another size.
        return Ok(LogState::Usable);
    };
    let record = Record::read(database)?;
    let record = record.filter(|record| record.salt.is_some() && record.salt == salt);
    // This includes a database that has all changes of a damaged log: the intact part would revert
    // some of its pages.
    let is_foreign = !log.is_empty()
        && match record {
            Some(record) => has_other_pages(&pages, &record)?,
            None => has_other_count(&pages)?,
        };
    Ok(if is_foreign {
        LogState::Foreign
    } else if log.is_damaged() {
        LogState::Damaged
    } else {
        LogState::Usable
    })
}

/// Whether the recorded pages have states that they never had while this log was in use.
fn has_other_pages(pages: &Pages, record: &Record) -> io::Result<bool> {
    for (number, known) in &record.pages {
        let logged = pages.logged(*number)?;
        let states: Vec<_> = logged.iter().map(|page| digests(page)).collect();
        let found = pages.page_in_file(*number)?;
        for (at, sector) in found.chunks(SECTOR).enumerate() {
            let states = states.iter().chain([known]);
            let known: Vec<_> = states.filter_map(|state| state.get(at).copied()).collect();
            if !known.contains(&digest(sector)) && !is_damaged(sector, &known) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether a sector was damaged rather than replaced: it is lost, or a single bit has changed. In
/// another database, at least one sector differs by more than that.
fn is_damaged(sector: &[u8], known: &[u64]) -> bool {
    let mut changed = sector.to_vec();
    let is_changed_bit = |bit: usize| {
        let (at, bit) = (bit / 8, 1 << (bit % 8));
        changed[at] ^= bit;
        let is_known = known.contains(&digest(&changed));
        changed[at] ^= bit;
        is_known
    };
    sector.iter().all(|byte| *byte == 0) || (0..8 * sector.len()).any(is_changed_bit)
}

/// Compares the change counters of the first page, for a log without a record: one written by
/// another program or an older release. Each new state of that page increments the counter.
fn has_other_count(pages: &Pages) -> io::Result<bool> {
    let counter = |page: &[u8]| u32::from_be_bytes(word(page, COUNTER));
    let logged = pages.logged(1)?;
    let (Some(first), Some(last)) = (logged.first(), logged.last()) else {
        return Ok(false);
    };
    let (first, last) = (counter(first), counter(last));
    let page = pages.page_in_file(1)?;
    // The header has the counter twice; one of them may be damaged.
    let found = [COUNTER, COUNTER_COPY].map(|at| u32::from_be_bytes(word(&page, at)));
    let is_known = |found: &u32| (first.saturating_sub(1)..=last).contains(found);
    Ok(last >= first && !found.iter().any(is_known))
}

/// Whether a rollback journal belongs to another database. It has the first page as it was before the
/// transaction, which increments the change counter.
pub(super) fn is_journal_foreign(database: &Path, journal: &Path) -> io::Result<bool> {
    let Some(pages) = Pages::open(database, None)? else {
        return Ok(false);
    };
    let Some(before) = first_page_in_journal(&File::open(journal)?)? else {
        return Ok(false);
    };
    let counter = |page: &[u8]| u32::from_be_bytes(word(page, COUNTER));
    let added = counter(&pages.page_in_file(1)?).wrapping_sub(counter(&before));
    Ok(added > 1)
}

/// The first page as it is in a journal, if it is there.
fn first_page_in_journal(journal: &File) -> io::Result<Option<Vec<u8>>> {
    let mut header = read_at(journal, 0, JOURNAL_HEADER)?;
    let number = |header: &[u8], at| u32::from_be_bytes(word(header, at));
    let (sector, size) = (number(&header, 20), number(&header, 24) as usize);
    if !(32..=65536).contains(&sector) || !(512..=65536).contains(&size) {
        return Ok(None);
    }
    let (sector, len) = (u64::from(sector), journal.metadata()?.len());
    // Each page comes after its number and before a checksum.
    let step = size as u64 + 8;
    let mut at = 0;
    // Each time the journal is synced, another header follows.
    while header.starts_with(JOURNAL_MAGIC) {
        at += sector;
        for _ in 0..number(&header, 8) {
            if at + step > len {
                return Ok(None);
            }
            if read_at(journal, at, 4)? == [0, 0, 0, 1] {
                return read_at(journal, at + 4, size).map(Some);
            }
            at += step;
        }
        at = at.next_multiple_of(sector);
        header = read_at(journal, at, JOURNAL_HEADER)?;
    }
    Ok(None)
}

/// The first page, and the leaf of the table with the lowest keys.
fn marked_pages(pages: &Pages) -> io::Result<BTreeSet<u32>> {
    let mut marked = BTreeSet::from([1]);
    let mut next = root_page(pages)?;
    for _ in 0..DEEPEST {
        let Some(number) = next.filter(|number| *number <= pages.count()) else {
            break;
        };
        let page = pages.page(number)?;
        match btree::kind(&page, number) {
            Kind::Interior => next = btree::below(&page, number).first().copied(),
            Kind::Leaf => {
                marked.insert(number);
                break;
            }
            Kind::Other => break,
        }
    }
    Ok(marked)
}

fn digests(page: &[u8]) -> Vec<u64> {
    page.chunks(SECTOR).map(digest).collect()
}

fn digest(sector: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(sector));
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

const HEAD: &str =
    "# What pmxcfs remembers of the database next to this file. It can be deleted.\n";
