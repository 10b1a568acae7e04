//! The index of the log: an SQLite database that says where the edges of a path or of a version are.
//!
//! Invariants: it covers only whole segments that are never appended to again, and holds no content of a file. It is
//! used only while those segments are unchanged, and can be deleted at any time.
//!
//! The daemon builds it again, 4 MiB at a time, if it is missing or if the length or time of a segment differs. So
//! older releases can use the log, and their `forget` leaves no secret in the index. Pruning replaces only the rows of
//! the segments that it rewrites.
//!
//! | table | a row is |
//! |---|---|
//! | `segments` | a segment with its length and time |
//! | `edges` | an edge: its place, the states in which it starts and ends, and whether it is an ancestor. A start, an edge across missed changes and a request to forget also have their `head`: the edge without its records |
//! | `paths`, `records` | a path, and an edge that has records of it |
//! | `mentions` | a version, and an edge of another version that has a record of it, such as a replaced file |
//! | `stretches` | a range of ancestors without missing changes: its last and its first state |
//! | `memo` | when the log was pruned, and how far it was compared with each node |
//!
//! Ancestors are those of the last state which this node has recorded in the indexed segments. In the columns, `mark` is
//! the checksum of a state, `reach` the kind of an edge, and `is_past` says that it is an ancestor.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, OpenOptions},
    io,
    ops::Range,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use pmxcfs_client::clock;
use pmxcfs_core::{memdb::GuestPath, merge::paths::is_status};
use rusqlite::{
    Connection, ErrorCode, OpenFlags, OptionalExtension as _, Params, Result, Row, params,
};

use super::{
    edge::{Checksum, Edge, EdgeKind, Log, Point, Stretch},
    lag::{READ_TIMEOUT, Timeout},
    record::{Entry, Kind},
    retention::{Change, Id, Indexed},
    segments::{FILE_MODE, Stat, if_found, unless_exists},
};

const FILE: &str = "index.db";
const FORMAT: u32 = 2;
/// How long SQLite waits for a lock. Then a reader tries again, and the daemon does so with its next segment.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// The ID of an edge is that of its segment, followed by so many bits of its offset.
const OFFSET_BITS: u32 = 40;
/// The pseudo-offset of all loose records of a segment.
pub(super) const LOOSE: usize = (1 << OFFSET_BITS) - 1;

/// The top of this module explains the tables. A `reach` of 0 is [`EdgeKind::Changes`].
const SCHEMA: &str = "
    CREATE TABLE segments (id INTEGER PRIMARY KEY, number, len, modified, tip, has_old);
    CREATE TABLE edges (id INTEGER PRIMARY KEY, len, reach, since INTEGER, start INTEGER, version INTEGER, mark INTEGER,
                        time, is_idle, is_past INTEGER, head);
    CREATE INDEX edges_by_start ON edges (start, version, since) WHERE reach = 0;
    CREATE INDEX edges_by_end ON edges (mark, is_past, version);
    CREATE INDEX edges_by_version ON edges (version);
    CREATE INDEX edges_with_head ON edges (id) WHERE head NOTNULL;
    CREATE TABLE paths (id INTEGER PRIMARY KEY, path BLOB UNIQUE, guest);
    CREATE INDEX paths_by_guest ON paths (guest) WHERE guest NOTNULL;
    CREATE TABLE records (path INTEGER, version INTEGER, edge INTEGER, size, has_state, is_lasting,
                          PRIMARY KEY (path, version, edge)) WITHOUT ROWID;
    CREATE TABLE mentions (version INTEGER, edge INTEGER, PRIMARY KEY (version, edge)) WITHOUT ROWID;
    CREATE TABLE stretches (top_version, top_mark, floor_version, floor_mark);
    CREATE TABLE memo (id INTEGER PRIMARY KEY, data);";

/// The paths of a file, of the same guest on other nodes, or of all that is in a directory.
const PATHS: &str = "SELECT id FROM paths WHERE path = ?1 \
    UNION SELECT id FROM paths WHERE path >= ?2 AND path < ?3 \
    UNION SELECT id FROM paths WHERE guest = ?4";

/// The changes that led to the tree and end in the state `?1`.
const ENDING: &str =
    "FROM edges INDEXED BY edges_by_end WHERE mark = ?1 AND is_past = 1 AND reach = 0";

/// The edges from version `?1` to `?2` that can have keys in the exchange. A `reach` of 7 is [`EdgeKind::Orphans`].
const OFFERED: &str =
    "FROM edges WHERE version BETWEEN ?1 AND ?2 AND NOT (is_idle AND is_past) AND reach != 7";

/// The changes that make up a stretch.
const OF_STRETCH: &str =
    "FROM edges WHERE version BETWEEN floor_version AND top_version AND is_past AND reach = 0";

/// An open transaction on the index.
#[derive(Debug)]
pub(super) struct Index {
    conn: Connection,
    /// The indexed segments by ID.
    segments: BTreeMap<i64, Stat>,
}

/// SQLite compares signed numbers. No tree reaches the versions that this cuts off.
fn signed(version: u64) -> i64 {
    i64::try_from(version).unwrap_or(i64::MAX)
}

fn unsigned(row: &Row<'_>, column: usize) -> Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

fn point(row: &Row<'_>, column: usize) -> Result<Point> {
    Ok((unsigned(row, column)?, unsigned(row, column + 1)?))
}

/// The parameters of [`PATHS`], and one more.
fn covering(path: &[u8], more: i64) -> impl Params {
    let (first, end) = ([path, b"/"].concat(), [path, b"0"].concat());
    let guest = GuestPath::parse(path).map(|guest| guest.id);
    (path.to_vec(), first, end, guest, more)
}

pub(super) fn is_locked(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
}

pub(super) fn exists(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

pub(super) fn remove(dir: &Path) -> io::Result<()> {
    for name in [FILE, &format!("{FILE}-journal")] {
        if_found(fs::remove_file(dir.join(name)))?;
    }
    Ok(())
}

impl Index {
    /// Waits for a transaction of the daemon, as long as that makes progress.
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let mut timeout = Timeout::new(dir, READ_TIMEOUT);
        loop {
            match Self::try_read(dir) {
                Err(error) if is_locked(&error) && !timeout.has_expired(clock::monotonic()) => {}
                opened => return opened,
            }
        }
    }

    fn try_read(dir: &Path) -> Result<Self> {
        let conn = Connection::open_with_flags(dir.join(FILE), OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        conn.busy_timeout(LOCK_TIMEOUT)?;
        // A question reads few pages twice, so a cache of 256 KiB serves it as well as the usual 2 MB.
        conn.execute_batch("PRAGMA cache_size = -256; PRAGMA temp_store = MEMORY; BEGIN")?;
        Self::new(conn)
    }

    /// Opens or creates the index. Changes last only after [`Index::commit`].
    pub(super) fn write(dir: &Path) -> anyhow::Result<Self> {
        let (path, mut options) = (dir.join(FILE), OpenOptions::new());
        // Closing a descriptor of an existing file would release SQLite's locks.
        options.write(true).create_new(true).mode(FILE_MODE);
        unless_exists(options.open(&path).map(drop))?;
        let conn = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        conn.busy_timeout(LOCK_TIMEOUT)?;
        // A journal that comes and goes would make backup programs complain.
        conn.execute_batch("PRAGMA journal_mode = TRUNCATE; PRAGMA temp_store = MEMORY; BEGIN")?;
        if format(&conn)? == 0 {
            conn.execute_batch(SCHEMA)?;
            conn.pragma_update(None, "user_version", FORMAT)?;
        }
        Ok(Self::new(conn)?)
    }

    fn new(conn: Connection) -> Result<Self> {
        if format(&conn)? != FORMAT {
            return Err(rusqlite::Error::InvalidQuery);
        }
        let segments = BTreeMap::new();
        let mut index = Self { conn, segments };
        let sql = "SELECT id, number, len, modified FROM segments";
        index.segments = index.all(sql, [], |row| {
            let stat = Stat {
                number: unsigned(row, 1)?,
                len: unsigned(row, 2)?,
                modified: row.get(3)?,
            };
            Ok((row.get(0)?, stat))
        })?;
        Ok(index)
    }

    pub(super) fn commit(self) -> Result<()> {
        self.conn.execute_batch("COMMIT")
    }

    fn all<T, C: FromIterator<T>>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<C> {
        let mut statement = self.conn.prepare_cached(sql)?;
        statement.query_map(params, read)?.collect()
    }

    fn first<T>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let mut statement = self.conn.prepare_cached(sql)?;
        statement.query_row(params, read).optional()
    }

    fn run(&self, sql: &str, params: impl Params) -> Result<()> {
        self.conn.prepare_cached(sql)?.execute(params).map(drop)
    }

    fn ids(&self, sql: &str, params: impl Params) -> Result<Vec<Id>> {
        self.all(sql, params, |row| row.get(0))
    }

    /// The segments that it does not cover; `None` if it describes another log than these files.
    pub(super) fn uncovered(&self, files: &[Stat]) -> Option<Vec<Stat>> {
        let mut rest = BTreeSet::from_iter(files.iter().copied());
        let is_intact = self.segments.values().all(|stat| rest.remove(stat));
        is_intact.then(|| Vec::from_iter(rest))
    }

    /// The number of an edge's segment, and its offset in that.
    pub(super) fn place(&self, id: Id) -> Result<(u64, usize)> {
        let segment = self.segments.get(&(id >> OFFSET_BITS));
        let offset = usize::try_from(id).ok().map(|id| id & LOOSE);
        let place = segment.map(|it| it.number).zip(offset);
        place.ok_or(rusqlite::Error::QueryReturnedNoRows)
    }

    /// The bytes of an edge, and whether it led to the tree.
    pub(super) fn edge(&self, id: Id) -> Result<(u64, bool)> {
        let sql = "SELECT len, is_past FROM edges WHERE id = ?1";
        let edge = self.first(sql, [id], |row| Ok((unsigned(row, 0)?, row.get(1)?)));
        edge?.ok_or(rusqlite::Error::QueryReturnedNoRows)
    }

    /// Whether the log has records of a release without edges. Only their order tells what they mean.
    pub(super) fn has_old(&self) -> Result<bool> {
        let old = self.ids("SELECT id FROM segments WHERE has_old", [])?;
        Ok(!old.is_empty())
    }

    /// All starts, bridges and requests to forget without their records, and whether each led to the tree.
    pub(super) fn heads(&self) -> Result<Vec<(Id, Edge, bool)>> {
        let sql = "SELECT id, head, is_past FROM edges WHERE head NOTNULL";
        self.all(sql, [], |row| {
            let mut log = Log::default();
            log.read(row.get::<_, Vec<u8>>(1)?.into());
            let head = log.edges.pop().ok_or(rusqlite::Error::InvalidQuery)?;
            Ok((row.get(0)?, head, row.get(2)?))
        })
    }

    /// The edge to the last state that this node has recorded.
    pub(super) fn tip(&self) -> Result<Option<Id>> {
        let sql = "SELECT tip FROM segments WHERE tip NOTNULL ORDER BY number DESC LIMIT 1";
        Ok(self.ids(sql, [])?.pop())
    }

    /// The version in which the [tip](Self::tip) ends.
    pub(super) fn last_version(&self) -> Result<Option<u64>> {
        let sql = "SELECT version FROM edges WHERE id = ?1";
        self.first(sql, [self.tip()?], |row| unsigned(row, 0))
    }

    /// The stretches of the tree's ancestry, newest first.
    pub(super) fn stretches(&self) -> Result<Vec<Stretch>> {
        self.all("SELECT * FROM stretches", [], |row| {
            let (top, floor) = (point(row, 0)?, point(row, 2)?);
            Ok(Stretch { top, floor })
        })
    }

    /// Whether any edge ends in a state, or a change starts in it.
    pub(super) fn has_state(&self, checksum: Checksum) -> Result<bool> {
        let sql = "SELECT id FROM edges WHERE mark = ?1 \
            UNION ALL SELECT id FROM edges WHERE start = ?1 AND reach = 0";
        let found = self.first(sql, [checksum.cast_signed()], |_| Ok(()));
        Ok(found?.is_some())
    }

    /// The ancestors adjacent to a state: the last ones that end in it up to a version, the first ones that end in
    /// it later, and those that leave it in between.
    pub(super) fn around(&self, (version, checksum): Point) -> Result<Vec<Id>> {
        let (version, checksum) = (signed(version), checksum.cast_signed());
        let nearest = |condition: &str| {
            let sql = format!("SELECT version {ENDING} AND {condition} LIMIT 1");
            self.first(&sql, [checksum, version], |row| row.get(0))
        };
        let low = nearest("version <= ?2 ORDER BY version DESC")?.unwrap_or(0);
        let high = nearest("version > ?2 ORDER BY version")?.unwrap_or(i64::MAX);
        let sql = format!(
            "SELECT id {ENDING} AND version BETWEEN ?2 AND ?3 \
             UNION ALL SELECT id FROM edges INDEXED BY edges_by_start \
             WHERE start = ?1 AND reach = 0 AND version > ?2 AND since < ?3 AND is_past"
        );
        self.ids(&sql, [checksum, low, high])
    }

    /// The notes in a state that are ancestors, and later than the last change that ends in it up to a version.
    pub(super) fn last_notes(&self, (version, checksum): Point) -> Result<Vec<Id>> {
        let sql = format!(
            "SELECT id FROM edges WHERE mark = ?1 AND is_past = 1 AND reach = ?3 AND version <= ?2 \
             AND version > coalesce((SELECT max(version) {ENDING} AND version <= ?2), -1)"
        );
        let note = EdgeKind::Note as u8;
        self.ids(&sql, (checksum.cast_signed(), signed(version), note))
    }

    /// The changes and notes that end in a state, and did not lead to the tree so far.
    pub(super) fn non_ancestors_into(&self, checksum: Checksum) -> Result<Vec<Id>> {
        let sql = "SELECT id FROM edges WHERE mark = ?1 AND is_past = 0 AND reach IN (0, ?2)";
        self.ids(sql, (checksum.cast_signed(), EdgeKind::Note as u8))
    }

    /// The edges since a version, except ancestors that have only samples of status files.
    pub(super) fn edges_since(&self, version: u64) -> Result<Vec<Id>> {
        let sql = "SELECT id FROM edges WHERE version >= ?1 AND NOT (is_idle AND is_past)";
        self.ids(sql, [signed(version)])
    }

    /// The version since which the edges up to `last` have about `most` bytes; `first` if they have fewer.
    pub(super) fn first_within(&self, first: u64, last: u64, most: u64) -> Result<u64> {
        let sql = format!("SELECT version, len {OFFERED} ORDER BY version DESC");
        let mut statement = self.conn.prepare(&sql)?;
        let (mut rows, mut size) = (statement.query([signed(first), signed(last)])?, 0);
        while let Some(row) = rows.next()? {
            size += unsigned(row, 1)?;
            if size >= most {
                return Ok(unsigned(row, 0)?.max(first));
            }
        }
        Ok(first)
    }

    /// The edges of a range of versions that are offered to other nodes, and those with records of such a version.
    pub(super) fn edges_about(&self, first: u64, last: u64) -> Result<Vec<Id>> {
        let sql = format!(
            "SELECT id {OFFERED} UNION ALL SELECT edge FROM mentions WHERE version BETWEEN ?1 AND ?2"
        );
        self.ids(&sql, [signed(first), signed(last)])
    }

    /// The edges since a version with records of a file or directory, and those that may know their authors.
    pub(super) fn edges_of(&self, path: &[u8], since: u64) -> Result<Vec<Id>> {
        let sql = format!(
            "SELECT edges.id FROM records CROSS JOIN edges USING (version) \
             WHERE path IN ({PATHS}) AND records.version >= ?5 \
             AND (edges.id = edge OR is_past AND head ISNULL AND reach NOTNULL)"
        );
        self.ids(&sql, covering(path, signed(since)))
    }

    /// The edges below a version that tell what a path had in that version.
    pub(super) fn edges_before(&self, path: &[u8], version: u64) -> Result<Vec<Id>> {
        let sql = "WITH own AS (SELECT id FROM paths WHERE path = ?1) \
            SELECT edge FROM records WHERE path = (SELECT id FROM own) AND version < ?2 AND version >= coalesce( \
                (SELECT records.version FROM records CROSS JOIN edges ON edges.id = edge \
                 WHERE path = (SELECT id FROM own) AND records.version < ?2 AND has_state AND is_past AND head ISNULL \
                 ORDER BY records.version DESC LIMIT 1), 0)";
        self.ids(sql, (path, signed(version)))
    }

    /// The version since which a directory has `count` edges; 0 if it has fewer.
    pub(super) fn version_back(&self, dir: &[u8], count: u64) -> Result<u64> {
        let (version, count) = (|row: &Row<'_>| unsigned(row, 0), signed(count));
        let found = if dir.is_empty() {
            let sql = "SELECT version FROM edges WHERE NOT is_idle ORDER BY version DESC LIMIT 1 OFFSET ?1";
            self.first(sql, [count], version)
        } else {
            let sql = format!(
                "SELECT version FROM records WHERE path IN ({PATHS}) ORDER BY version DESC LIMIT 1 OFFSET ?5"
            );
            self.first(&sql, covering(dir, count), version)
        };
        Ok(found?.unwrap_or(0))
    }

    /// All edges, by version.
    pub(super) fn edges(&self) -> Result<Vec<Indexed>> {
        let sql = "SELECT version, mark, id, len, time, iif(reach IN (?1, ?2), since, NULL), is_past, \
            iif(reach = 0, since, NULL) FROM edges ORDER BY version, id";
        self.all(sql, [EdgeKind::Jump as u8, EdgeKind::Gap as u8], |row| {
            Ok(Indexed {
                end: point(row, 0)?,
                id: row.get(2)?,
                len: unsigned(row, 3)?,
                time: row.get(4)?,
                missed_since: row.get::<_, Option<i64>>(5)?.map(i64::cast_unsigned),
                is_ancestor: row.get(6)?,
                changes_since: row.get::<_, Option<i64>>(7)?.map(i64::cast_unsigned),
            })
        })
    }

    /// Each path, with the number of edges that have records of it.
    pub(super) fn paths(&self) -> Result<Vec<(Bytes, u64)>> {
        let sql =
            "SELECT path, (SELECT count(*) FROM records WHERE records.path = paths.id) FROM paths";
        self.all(sql, [], |row| {
            Ok((row.get::<_, Vec<u8>>(0)?.into(), unsigned(row, 1)?))
        })
    }

    /// A summary of each edge's records of a path, by version.
    pub(super) fn changes_of(&self, path: &[u8]) -> Result<Vec<Change>> {
        let sql = "SELECT edge, records.version, time, size, is_lasting FROM records CROSS JOIN edges ON edges.id = edge \
            WHERE path = (SELECT id FROM paths WHERE path = ?1) ORDER BY records.version";
        self.all(sql, [path], |row| {
            Ok(Change {
                edge: row.get(0)?,
                version: unsigned(row, 1)?,
                time: row.get(2)?,
                size: unsigned(row, 3)?,
                is_lasting: row.get(4)?,
            })
        })
    }

    /// The encoded state that the daemon keeps across restarts.
    pub(super) fn memo(&self) -> Result<Option<Vec<u8>>> {
        self.first("SELECT data FROM memo", [], |row| row.get(0))
    }

    pub(super) fn set_memo(&self, data: &[u8]) -> Result<()> {
        self.run("REPLACE INTO memo VALUES (1, ?1)", [data])
    }

    /// Adds a piece of a segment, whose pieces come newest first and in one transaction. `edges`: in its order, each with
    /// its bytes and whether it led to the tree.
    pub(super) fn add_piece<'a>(
        &mut self,
        stat: Stat,
        loose: &[Entry],
        edges: impl DoubleEndedIterator<Item = (Range<usize>, &'a Edge, bool)>,
    ) -> Result<()> {
        let last = self.segments.last_key_value();
        let segment = last.map_or(1, |(id, last)| id + i64::from(*last != stat));
        let id = |offset: usize| segment << OFFSET_BITS | signed(offset as u64);
        let records = loose.iter().filter(|it| !it.record.path.is_empty());
        let mut has_old = false;
        if let Some(time) = records.clone().map(|it| it.record.time).max() {
            let len: u64 = records.map(Entry::size).sum();
            let sql = "INSERT INTO edges VALUES (?1, ?2, NULL, 0, 0, 0, 0, ?3, 1, 1, NULL) \
                ON CONFLICT DO UPDATE SET len = len + ?2, time = max(time, ?3)";
            self.run(sql, (id(LOOSE), signed(len), time))?;
            has_old = true;
        }
        // Records that belong to no state have no time, and take that of the next edge.
        let mut time = u32::try_from(stat.modified / 1_000_000_000).unwrap_or(0);
        let mut tip = None;
        for (bytes, edge, is_ancestor) in edges.rev() {
            if edge.kind != EdgeKind::Orphans {
                time = edge.time.max(edge.seen);
            }
            tip = tip.or(edge.is_local_step().then_some(id(bytes.start)));
            has_old |= edge.kind == EdgeKind::Old;
            self.add_edge(id(bytes.start), bytes.len(), edge, time, is_ancestor)?;
        }
        let (number, len) = (stat.number.cast_signed(), signed(stat.len));
        self.segments.insert(segment, stat);
        let sql = "INSERT INTO segments VALUES (?1, ?2, ?3, ?4, ?5, ?6) \
            ON CONFLICT DO UPDATE SET tip = coalesce(tip, ?5), has_old = has_old OR ?6";
        self.run(sql, (segment, number, len, stat.modified, tip, has_old))
    }

    fn add_edge(
        &self,
        id: Id,
        len: usize,
        edge: &Edge,
        time: u32,
        is_ancestor: bool,
    ) -> Result<()> {
        let (version, mut head) = (signed(edge.version), Vec::new());
        if edge.is_bridge() || matches!(edge.kind, EdgeKind::Start | EdgeKind::Forget) {
            let entries = Vec::new();
            Edge {
                entries,
                path: edge.path.clone(),
                ..*edge
            }
            .encode(&mut head);
        }
        let row = params![
            id,
            signed(len as u64),
            edge.kind as u8,
            signed(edge.since),
            edge.before.cast_signed(),
            version,
            edge.after.cast_signed(),
            time,
            edge.is_idle(),
            is_ancestor && edge.kind != EdgeKind::Old,
            Some(head).filter(|head| !head.is_empty()),
        ];
        let sql = "INSERT INTO edges VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11)";
        self.run(sql, row)?;
        for entry in &edge.entries {
            let is_offered = entry.is_shared() && edge.kind != EdgeKind::Orphans;
            if is_offered && entry.record.version != edge.version {
                let sql = "INSERT OR IGNORE INTO mentions VALUES (?1, ?2)";
                self.run(sql, [signed(entry.record.version), id])?;
            }
            let path = &entry.record.path[..];
            let guest = GuestPath::parse(path).map(|guest| guest.id);
            let sql = "INSERT OR IGNORE INTO paths (path, guest) VALUES (?1, ?2)";
            self.run(sql, (path, guest))?;
            // The record of a status file can be pruned as a whole; of any other, only the content.
            let size = match is_status(path) {
                true => entry.size(),
                false => entry.record.event.content().map_or(0, |it| it.len() as u64),
            };
            let is_lasting = entry.is_removal() || entry.kind == Kind::Creation && is_status(path);
            let sql = "INSERT INTO records VALUES ((SELECT id FROM paths WHERE path = ?1), ?2, ?3, ?4, ?5, ?6) \
                ON CONFLICT DO UPDATE SET size = size + ?4, has_state = has_state OR ?5, is_lasting = is_lasting OR ?6";
            let (size, has_state) = (signed(size), entry.kind != Kind::Gap);
            self.run(sql, (path, version, id, size, has_state, is_lasting))?;
        }
        Ok(())
    }

    /// Drops the rows of segments that are about to be rewritten. Until the commit, readers wait: the old index would
    /// not fit the log, so they would read all of that.
    pub(super) fn remove_segments(&mut self, files: &[Stat]) -> Result<()> {
        self.conn.execute_batch("COMMIT; BEGIN EXCLUSIVE")?;
        self.segments.retain(|_, file| !files.contains(file));
        for file in files {
            let sql = "DELETE FROM segments WHERE number = ?1";
            self.run(sql, [file.number.cast_signed()])?;
        }
        let is_gone = format!(">> {OFFSET_BITS} NOT IN (SELECT id FROM segments)");
        self.conn.execute_batch(&format!(
            "DELETE FROM edges WHERE id {is_gone}; DELETE FROM records WHERE edge {is_gone};
             DELETE FROM mentions WHERE edge {is_gone};
             DELETE FROM paths WHERE NOT EXISTS (SELECT 1 FROM records WHERE path = paths.id)"
        ))
    }

    /// Fits the stretches to the changes that pruning has left. Pruning never removes an inner edge that changes the
    /// state, so each stretch still has no hole.
    pub(super) fn shorten_stretches(&self) -> Result<()> {
        self.conn.execute_batch(&format!(
            "UPDATE stretches SET
                (top_version, top_mark) = (SELECT version, mark {OF_STRETCH} ORDER BY version DESC LIMIT 1),
                (floor_version, floor_mark) = (SELECT since, start {OF_STRETCH} ORDER BY since LIMIT 1);
             DELETE FROM stretches WHERE top_version ISNULL"
        ))
    }

    /// Stores whether an edge is an ancestor.
    pub(super) fn set_ancestor(&self, id: Id, is_ancestor: bool) -> Result<()> {
        let sql = "UPDATE edges SET is_past = ?2 WHERE id = ?1 AND is_past != ?2";
        self.run(sql, (id, is_ancestor))
    }

    pub(super) fn set_stretches(&self, stretches: &[Stretch]) -> Result<()> {
        self.run("DELETE FROM stretches", [])?;
        for Stretch { top, floor } in stretches {
            let row = [top.0, top.1, floor.0, floor.1].map(u64::cast_signed);
            self.run("INSERT INTO stretches VALUES (?1, ?2, ?3, ?4)", row)?;
        }
        Ok(())
    }
}

fn format(conn: &Connection) -> Result<u32> {
    conn.pragma_query_value(None, "user_version", |row| row.get(0))
}
