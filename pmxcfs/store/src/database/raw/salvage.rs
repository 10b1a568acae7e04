//! Recovers rows from a database with damaged pages.
//!
//! Every page that is not free is searched for rows of the table, whether or not anything links to
//! it: the link, or the list of free pages, may be what is damaged. The rows go to a database in
//! memory, so that all later steps are the same as for an intact database.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    path::Path,
};

use rusqlite::{Connection, params_from_iter, types::ValueRef};

use super::{
    btree::{self, Cells, Field, Kind},
    pages::{MAGIC, Pages, word},
};
use crate::database::{
    files::sidecar,
    rows::{KIND_DIRECTORY, KIND_FILE},
};

/// Rows recovered from a damaged database.
#[derive(Debug)]
pub(crate) struct Salvage {
    /// Holds them as the table `tree`.
    pub(crate) conn: Connection,
    /// Files whose end is lost, by inode, with the number of missing bytes.
    pub(crate) cut: BTreeMap<i64, usize>,
}

/// How much of the write-ahead log to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Log {
    None,
    /// What SQLite applies.
    Valid,
    /// Also the transactions after a damaged part.
    Whole,
}

/// Recovers all readable rows. The file is not changed.
pub(crate) fn salvage(path: &Path, apply: Log) -> io::Result<rusqlite::Result<Salvage>> {
    let mut best = Found::default();
    // The page size is stored on the first page, which may be damaged.
    let guesses = [512, 1024, 2048, 4096, 8192, 16384, 32768, 65536];
    for size in std::iter::once(None).chain(guesses.map(Some)) {
        let file = if path.exists() {
            path
        } else {
            Path::new("/dev/null")
        };
        let Some(mut pages) = Pages::open(file, size)? else {
            continue;
        };
        match File::open(sidecar(path, "-wal")) {
            _ if apply == Log::None => {}
            Ok(log) => pages.add_log(log, apply == Log::Whole)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let found = Found::from_pages(&pages)?;
        if found.rank() > best.rank() {
            best = found;
        }
        // No database of this file system has reserved bytes: their number may be damaged.
        if size.is_none() && !best.rows.is_empty() && !pages.has_reserved() {
            break;
        }
    }
    Ok(best.store())
}

#[derive(Default)]
struct Found {
    rows: BTreeMap<i64, Cells>,
    /// Number of rows that were found where their leaf says, with nothing missing. It is highest if
    /// the layout of the pages is right.
    in_place: usize,
    is_plain: bool,
}

impl Found {
    fn rank(&self) -> (usize, usize, bool) {
        (self.in_place, self.rows.len(), self.is_plain)
    }

    fn from_pages(pages: &Pages) -> io::Result<Self> {
        let roots = roots(pages)?;
        let root = roots.tree.unwrap_or(USUAL_ROOT);
        let (linked, mut is_whole) = linked_leaves(pages, &[root])?;
        let (of_others, _) = linked_leaves(pages, &roots.others)?;
        let free = free_pages(pages)?;
        let is_free = |number| free.as_ref().is_some_and(|free| free.contains(&number));
        let mut found = Self {
            is_plain: !pages.has_reserved(),
            ..Self::default()
        };
        let mut strays = Vec::new();
        let blank = vec![0; 1 << 16];
        for number in 1..=pages.count() {
            let is_linked = linked.contains(&number);
            if !is_linked && (is_free(number) || of_others.contains(&number)) {
                continue;
            }
            let page = pages.page(number)?;
            let rows = match btree::kind(&page, number) {
                Kind::Leaf => found.leaf(pages, &page, number),
                Kind::Interior => continue,
                // Most likely an overflow page of a large file.
                Kind::Other if is_whole => continue,
                Kind::Other if page == blank[..page.len()] => continue,
                Kind::Other => search(pages, &page),
            };
            if is_linked {
                rows.into_iter().for_each(|row| found.add(row));
            } else {
                strays.extend(rows);
            }
        }
        is_whole &= roots.tree.is_some() || found.rows.contains_key(&0);
        // A leaf that is neither linked nor free has lost its link. If it is unknown which pages are
        // free, the leaves that a whole table does not use hold deleted rows.
        if !is_whole || free.is_some() {
            strays.into_iter().for_each(|row| found.add(row));
        }
        Ok(found)
    }

    fn leaf(&mut self, pages: &Pages, page: &[u8], number: u32) -> Vec<Cells> {
        let places = btree::cells(page, number);
        let read = places.iter().filter_map(|at| btree::row(pages, page, *at));
        let rows: Vec<_> = read.collect();
        let is_sound = rows.len() == places.len();
        let mut rows: Vec<_> = rows.into_iter().filter(is_entry).collect();
        self.in_place += rows.iter().filter(|row| row.missing == 0).count();
        if !is_sound {
            rows.extend(search(pages, page));
        }
        rows
    }

    /// Keeps the newest state of each row, and among equal ones the most complete.
    fn add(&mut self, row: Cells) {
        let rank = |row: &Cells| (version(row), std::cmp::Reverse(row.missing));
        let is_newer = self
            .rows
            .get(&row.key)
            .is_none_or(|known| rank(&row) > rank(known));
        if is_newer {
            self.rows.insert(row.key, row);
        }
    }

    fn store(self) -> rusqlite::Result<Salvage> {
        let conn = Connection::open_in_memory()?;
        conn.execute_batch(TABLE)?;
        let mut cut = BTreeMap::new();
        for (key, row) in &self.rows {
            let values = row.fields.iter().skip(1).take(7).map(Field::to_sql);
            let values = std::iter::once(ValueRef::Integer(*key)).chain(values);
            conn.prepare_cached("INSERT INTO tree VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)")?
                .execute(params_from_iter(values))?;
            if row.missing > 0 {
                cut.insert(*key, row.missing);
            }
        }
        Ok(Salvage { conn, cut })
    }
}

fn version(row: &Cells) -> i64 {
    match row.fields.get(2) {
        Some(Field::Integer(version)) => *version,
        _ => 0,
    }
}

/// Whether a row can belong to the table `tree`. No other table has rows of this form.
fn is_entry(row: &Cells) -> bool {
    let [
        Field::Null,
        Field::Integer(_),
        Field::Integer(version),
        Field::Integer(_),
        Field::Integer(_),
        Field::Integer(kind),
        Field::Text(name),
        Field::Null | Field::Blob(_) | Field::Text(_),
        ..,
    ] = row.fields.as_slice()
    else {
        return false;
    };
    let kinds = [KIND_DIRECTORY, KIND_FILE].map(i64::from);
    *version > 0 && kinds.contains(kind) && !name.is_empty()
}

/// Searches every offset of a page whose cell pointers are lost.
fn search(pages: &Pages, page: &[u8]) -> Vec<Cells> {
    let mut rows = Vec::new();
    let mut at = 0;
    while at + SHORTEST_ROW < page.len() {
        // Most offsets are quickly ruled out: a record starts with the length of its header,
        // followed by the type of the key, which is always 0.
        let is_start = |from: usize| {
            page.get(at + from)
                .is_some_and(|head| (9..=24).contains(head))
                && page.get(at + from + 1) == Some(&0)
        };
        let row = (2..=12)
            .any(is_start)
            .then(|| btree::row(pages, page, at))
            .flatten();
        match row.filter(is_entry) {
            Some(row) if (0..=version(&row)).contains(&row.key) => {
                rows.push(row);
                at += SHORTEST_ROW;
            }
            _ => at += 1,
        }
    }
    rows
}

/// Pages on the freelist; `None` if that is damaged or outdated.
fn free_pages(pages: &Pages) -> io::Result<Option<BTreeSet<u32>>> {
    let mut free = BTreeSet::new();
    let header = pages.page(1)?;
    if !header.starts_with(MAGIC) {
        return Ok(None);
    }
    let mut next = u32::from_be_bytes(word(&header, 32));
    while next != 0 && next <= pages.count() && free.insert(next) {
        let trunk = pages.page(next)?;
        let count = u32::from_be_bytes(word(&trunk, 4)) as usize;
        let leaves = trunk.get(8..).unwrap_or_default().as_chunks::<4>().0;
        let leaves = leaves.iter().map(|number| u32::from_be_bytes(*number));
        free.extend(leaves.take(count));
        next = u32::from_be_bytes(word(&trunk, 0));
    }
    let count = u32::from_be_bytes(word(&header, 36)) as usize;
    Ok((free.len() == count).then_some(free))
}

/// Leaves of tables that are linked from their roots, and whether every link there is intact.
fn linked_leaves(pages: &Pages, roots: &[u32]) -> io::Result<(BTreeSet<u32>, bool)> {
    let mut leaves = BTreeSet::new();
    let mut seen = BTreeSet::new();
    let mut is_whole = true;
    let mut waiting = roots.to_vec();
    while let Some(number) = waiting.pop() {
        if number == 0 || number > pages.count() || !seen.insert(number) {
            is_whole = false;
            continue;
        }
        let page = pages.page(number)?;
        match btree::kind(&page, number) {
            Kind::Leaf => {
                leaves.insert(number);
            }
            Kind::Interior => waiting.extend(btree::below(&page, number)),
            Kind::Other => is_whole = false,
        }
    }
    Ok((leaves, is_whole))
}

/// Root pages of the tables, according to the first page of the database.
#[derive(Default)]
struct Roots {
    /// That of the table `tree`.
    tree: Option<u32>,
    others: Vec<u32>,
}

fn roots(pages: &Pages) -> io::Result<Roots> {
    let first = pages.page(1)?;
    let places = match btree::kind(&first, 1) {
        Kind::Leaf => btree::cells(&first, 1),
        Kind::Interior | Kind::Other => Vec::new(),
    };
    let mut roots = Roots::default();
    for row in places
        .into_iter()
        .filter_map(|at| btree::row(pages, &first, at))
    {
        let [
            Field::Text(kind),
            Field::Text(name),
            _,
            Field::Integer(root),
            ..,
        ] = row.fields.as_slice()
        else {
            continue;
        };
        let Some(root) = u32::try_from(*root).ok().filter(|_| kind == b"table") else {
            continue;
        };
        if name.eq_ignore_ascii_case(b"tree") {
            roots.tree = Some(root);
        } else {
            roots.others.push(root);
        }
    }
    Ok(roots)
}

/// Root page of the table `tree`, according to the first page of the database.
pub(crate) fn root_page(pages: &Pages) -> io::Result<Option<u32>> {
    Ok(roots(pages)?.tree)
}

/// Root page of the first table of a database.
const USUAL_ROOT: u32 = 2;
/// Declared without constraints: values are validated later.
const TABLE: &str = "CREATE TABLE tree (inode INTEGER PRIMARY KEY NOT NULL, parent, version, \
    writer, mtime, type, name, data)";
/// Bytes of a row with a name of one letter.
const SHORTEST_ROW: usize = 12;
