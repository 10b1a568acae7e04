//! Compares nodes: trees as users see them, and databases row by row.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags};

use crate::Host;
use crate::daemon::MOUNT_POINT;
use crate::wait::eventually_ok;

/// Names in the root that are not replicated or differ between nodes.
const OWN: [&str; 10] = [
    ".version",
    ".members",
    ".vmlist",
    ".rrd",
    ".clusterlog",
    ".debug",
    "local",
    "qemu-server",
    "openvz",
    "lxc",
];
/// Maximum number of differences listed in an error.
const SHOWN: usize = 10;

/// A file, directory or link, without attributes that may differ between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Type bits of the mode.
    pub kind: u32,
    /// Size in bytes.
    pub size: u64,
    /// Time of the last change, in seconds.
    pub mtime: i64,
    /// Content of a file, target of a link, empty for a directory.
    pub content: Vec<u8>,
}

/// Everything in a directory, by path.
pub type Tree = BTreeMap<String, Entry>;
/// All rows of a database by inode; each row maps columns to values.
pub type Rows = BTreeMap<i64, BTreeMap<String, Value>>;

/// Reads the tree in `root`, without the virtual entries of pmxcfs.
///
/// # Errors
/// If an entry cannot be read or disappears.
pub fn read_tree(root: &Path) -> Result<Tree> {
    let mut tree = Tree::new();
    let mut pending = vec![(String::new(), root.to_owned())];
    while let Some((prefix, dir)) = pending.pop() {
        for found in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
            let path = found?.path();
            let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
                bail!("the name of {} is not valid UTF-8", path.display());
            };
            if prefix.is_empty() && OWN.contains(&name) {
                continue;
            }
            let entry =
                read_entry(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let relative = format!("{prefix}{name}");
            if path.is_dir() {
                pending.push((format!("{relative}/"), path));
            }
            tree.insert(relative, entry);
        }
    }
    Ok(tree)
}

fn read_entry(path: &Path) -> Result<Entry> {
    let meta = fs::symlink_metadata(path)?;
    let content = if meta.is_file() {
        fs::read(path)?
    } else if meta.is_symlink() {
        fs::read_link(path)?.into_os_string().into_encoded_bytes()
    } else {
        Vec::new()
    };
    let kind = meta.mode() & libc::S_IFMT;
    Ok(Entry {
        kind,
        size: meta.size(),
        mtime: meta.mtime(),
        content,
    })
}

/// Compares the trees in all these directories.
///
/// # Errors
/// The first differences, or what cannot be read.
pub fn equal_trees<P: AsRef<Path>>(roots: &[P]) -> Result<()> {
    let trees = roots.iter().map(|root| {
        let root = root.as_ref();
        Ok((root.display().to_string(), read_tree(root)?))
    });
    equal(trees.collect::<Result<_>>()?)
}

/// Reads a pmxcfs database, which a daemon may have open.
///
/// For inode 0, types 4 and 8 mean the same; in all rows, so do missing and empty data.
///
/// # Errors
/// If the file cannot be read.
pub fn read_database(path: &Path) -> Result<Rows> {
    let read = || -> rusqlite::Result<Rows> {
        let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        let mut statement = database.prepare("SELECT * FROM tree")?;
        let names: Vec<_> = statement.column_names().map(str::to_owned).collect();
        let mut found = statement.query([])?;
        let mut rows = Rows::new();
        while let Some(row) = found.next()? {
            let inode = row.get("inode")?;
            let mut values = BTreeMap::new();
            for (index, name) in names.iter().enumerate() {
                values.insert(name.clone(), normal(inode, name, row.get(index)?));
            }
            rows.insert(inode, values);
        }
        Ok(rows)
    };
    read().with_context(|| format!("cannot read the database {}", path.display()))
}

fn normal(inode: i64, column: &str, value: Value) -> Value {
    match (column, value) {
        ("data", Value::Blob(data)) if data.is_empty() => Value::Null,
        ("type", Value::Integer(8)) if inode == 0 => Value::Integer(4),
        (_, value) => value,
    }
}

/// Waits until trees and databases of all these hosts are equal.
///
/// # Errors
/// The first differences, if there still are any after `deadline`.
pub fn await_equal<'a>(
    deadline: Duration,
    hosts: impl IntoIterator<Item = &'a Host>,
) -> Result<()> {
    let hosts: Vec<_> = hosts.into_iter().collect();
    let roots: Vec<_> = hosts.iter().map(|host| host.path(MOUNT_POINT)).collect();
    let rows = |host: &&Host| Ok((host.name(), read_database(&host.database())?));
    eventually_ok(deadline, "equal nodes", || {
        equal_trees(&roots)?;
        equal(hosts.iter().map(rows).collect::<Result<_>>()?)
    })
}

/// Compares each map with the first.
///
/// # Errors
/// The first differences.
pub fn equal<K: Ord + Debug, V: PartialEq + Debug>(
    all: Vec<(String, BTreeMap<K, V>)>,
) -> Result<()> {
    let Some(((first, expected), others)) = all.split_first() else {
        return Ok(());
    };
    for (name, found) in others {
        let keys = expected
            .keys()
            .chain(found.keys().filter(|key| !expected.contains_key(key)));
        let lines: Vec<_> = keys
            .filter(|key| expected.get(key) != found.get(key))
            .take(SHOWN)
            .map(|key| {
                let (a, b) = (brief(expected.get(key)), brief(found.get(key)));
                format!("  {key:?}\n    {first}: {a}\n    {name}: {b}")
            })
            .collect();
        if !lines.is_empty() {
            bail!("{first} and {name} differ:\n{}", lines.join("\n"));
        }
    }
    Ok(())
}

/// The start of a value: contents are long lists of numbers.
fn brief<V: Debug>(value: Option<&V>) -> String {
    value.map_or_else(
        || "absent".to_owned(),
        |value| format!("{value:?}").chars().take(300).collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trees_differ_by_single_byte() {
        let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for dir in [&a, &b] {
            fs::create_dir(dir.path().join("nodes")).unwrap();
            fs::write(dir.path().join("nodes/x"), "one").unwrap();
            fs::write(dir.path().join(".version"), dir.path().to_str().unwrap()).unwrap();
        }
        equal_trees(&[a.path(), b.path()]).unwrap();
        fs::write(b.path().join("nodes/x"), "two").unwrap();
        let error = equal_trees(&[a.path(), b.path()]).unwrap_err().to_string();
        assert!(error.contains("nodes/x"), "{error}");
    }

    #[test]
    fn databases_are_compared_by_meaning() {
        let dir = tempfile::tempdir().unwrap();
        let make = |name: &str, kind: u8, data: &str| {
            let path = dir.path().join(name);
            let database = Connection::open(&path).unwrap();
            let script = format!(
                "CREATE TABLE tree (inode INTEGER PRIMARY KEY, type INTEGER, data BLOB);
                 INSERT INTO tree VALUES (0, {kind}, NULL), (1, 8, {data});"
            );
            database.execute_batch(&script).unwrap();
            read_database(&path).unwrap()
        };
        let first = make("a", 4, "x''");
        assert_eq!(first, make("b", 8, "NULL"));
        assert_ne!(first, make("c", 8, "x'00'"));
    }
}
