//! `pmxcfs export` and `pmxcfs import`: the tree as a tar archive.

use std::{
    ffi::OsStr,
    fs::{self, File, OpenOptions},
    io::{self, BufReader, BufWriter, Read, Write},
    os::unix::{ffi::OsStrExt as _, fs::OpenOptionsExt as _},
    path::Path,
};

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use tar::{Archive, Builder, EntryType, Header};

use super::{Database, inspect};
use crate::{
    clock,
    daemon::group_id,
    dcdb::guard,
    fs::{dir_mode, file_mode},
    memdb::{
        Inode, MAX_FILE_SIZE, Op, Stamp, Tree, TreeEntry, VIRTUAL_NAMES, components, is_lock_path,
        join, printable,
    },
    store::{self, Store},
};

const GROUP: &str = "www-data";
/// ID of the group in Debian, for hosts where it does not exist.
const USUAL_GROUP_ID: u32 = 33;

pub(super) fn export(database: &Database, file: &Path, out: &mut dyn Write) -> Result<()> {
    let tree = inspect::tree(database)?;
    if file == Path::new("-") {
        return write(&tree, out);
    }
    let to = file.display();
    // The archive contains keys.
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let archive = options
        .open(file)
        .with_context(|| format!("cannot create '{to}'"))?;
    let mut archive = BufWriter::new(archive);
    let written = write(&tree, &mut archive).and_then(|()| {
        let archive = archive
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        Ok(archive.sync_all()?)
    });
    if let Err(error) = written {
        // A partial archive is worse than none.
        fs::remove_file(file)?;
        return Err(error).with_context(|| format!("cannot write '{to}'"));
    }
    let entries = tree.entry_count() - 1;
    Ok(writeln!(out, "exported {entries} entries to '{to}'")?)
}

fn write(tree: &Tree, out: &mut dyn Write) -> Result<()> {
    let gid = group_id(GROUP).map_or(USUAL_GROUP_ID, nix::unistd::Gid::as_raw);
    let mut archive = Builder::new(out);
    // All entries of a directory must follow it directly: then `tar` sets its time after extracting
    // them.
    let mut waiting = vec![(Inode::ROOT, Vec::new())];
    while let Some((inode, path)) = waiting.pop() {
        if let Some(entry) = tree.get(inode) {
            append(&mut archive, entry, &path, gid)?;
        }
        let children = tree.children(inode).into_iter().flatten().rev();
        waiting.extend(children.map(|(name, child)| (*child, join(&path, name))));
    }
    Ok(archive.finish()?)
}

fn append(
    archive: &mut Builder<&mut dyn Write>,
    entry: &TreeEntry,
    path: &[u8],
    gid: u32,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    let (kind, mode) = if entry.is_dir() {
        (EntryType::Directory, dir_mode(path, true))
    } else {
        (EntryType::Regular, file_mode(path, true))
    };
    header.set_entry_type(kind);
    header.set_mode(mode.into());
    header.set_uid(0);
    header.set_gid(gid.into());
    header.set_username("root")?;
    header.set_groupname(GROUP)?;
    header.set_mtime(entry.mtime.into());
    header.set_size(entry.size().into());
    let data = if entry.is_dir() {
        Bytes::new()
    } else {
        entry.data()
    };
    archive.append_data(&mut header, OsStr::from_bytes(path), &*data)
}

/// A file or directory of an archive.
struct Member {
    path: Vec<u8>,
    /// `None` for a directory.
    data: Option<Bytes>,
    mode: u32,
    mtime: u32,
}

pub(super) fn import(
    database: &Database,
    file: &Path,
    any_mode: bool,
    out: &mut dyn Write,
) -> Result<()> {
    let _lock = database.lock_anywhere("import into")?;
    let from = file.display();
    let members = if file == Path::new("-") {
        read(io::stdin().lock())
    } else {
        File::open(file).map_err(Into::into).and_then(read)
    };
    let members = members.with_context(|| format!("cannot import '{from}'"))?;
    if !any_mode {
        check_modes(&members).with_context(|| format!("cannot import '{from}'"))?;
    }
    if database.path.file_name() != Some(OsStr::new(store::DB_FILE)) {
        bail!(
            "cannot import into '{}': it must be named config.db",
            database.path.display()
        );
    }
    let opened = Store::open(database.dir(), clock::unix_seconds_u32())?;
    let (store, mut tree) = (opened.store, opened.tree);
    let before = tree.clone();
    let mut changes = Vec::new();
    for member in &members {
        for op in operations(&tree, member) {
            let path = || format!("cannot import '{from}': '{}'", printable(&member.path));
            let op = guard::checked(&tree, op).with_context(path)?;
            let outcome = tree.apply(
                &op,
                Stamp {
                    writer: 0,
                    mtime: clock::unix_seconds_u32(),
                },
            );
            outcome.result.with_context(path)?;
            changes.extend(outcome.change);
        }
    }
    if changes.is_empty() {
        store.close()?;
    } else {
        let backups = store::backup_folder(&database.path)?;
        let kept = store.backup(&backups, clock::unix_seconds(), None)?;
        // On a member, these are offline changes.
        let storage = Box::new(store::SqliteStorage::new(store, backups));
        let mut storage = crate::dcdb::offline_storage(&before, storage, getrandom::u64()?)?;
        storage.commit(&changes)?;
        storage.syncer().sync()?;
        writeln!(out, "the database as it was is in '{}'", kept.display())?;
    }
    let (count, path) = (members.len(), database.path.display());
    Ok(writeln!(out, "imported {count} entries into '{path}'")?)
}

/// Operations that make an entry of the tree match a member of the archive.
fn operations(tree: &Tree, member: &Member) -> Vec<Op> {
    let path = Bytes::copy_from_slice(&member.path);
    let known = tree.find(&path);
    let is_same = known.is_some_and(|entry| match &member.data {
        None => entry.is_dir(),
        Some(data) => !entry.is_dir() && entry.data() == data,
    });
    let mut ops = Vec::new();
    match &member.data {
        None if known.is_none() => ops.push(Op::Mkdir { path: path.clone() }),
        Some(data) if !is_same => {
            if known.is_none() {
                ops.push(Op::Create { path: path.clone() });
            }
            if known.is_some() || !data.is_empty() {
                ops.push(Op::Write {
                    path: path.clone(),
                    offset: 0,
                    data: data.clone(),
                    truncate: true,
                });
            }
        }
        // The operation itself rejects a file in place of a directory.
        None if !is_same => ops.push(Op::Mkdir { path: path.clone() }),
        _ => {}
    }
    let is_on_time = known.is_some_and(|entry| entry.mtime == member.mtime);
    // The time of a lock shows its age, so it is not overwritten.
    if !(is_same && is_on_time || is_lock_path(&path)) {
        let mtime = member.mtime;
        ops.push(Op::Mtime { path, mtime });
    }
    ops
}

/// Reads an archive, compressed or not.
fn read(mut source: impl Read) -> Result<Vec<Member>> {
    let mut start = Vec::new();
    source.by_ref().take(2).read_to_end(&mut start)?;
    let is_compressed = start == b"\x1f\x8b";
    let source = start.as_slice().chain(source);
    if is_compressed {
        read_members(MultiGzDecoder::new(BufReader::new(source)))
    } else {
        read_members(source)
    }
}

fn read_members(source: impl Read) -> Result<Vec<Member>> {
    let mut archive = Archive::new(source);
    let mut found = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry.context("this is no tar archive, or a damaged one")?;
        let path = plain(&entry.path_bytes())?;
        let data = match entry.header().entry_type() {
            EntryType::Directory => Ok(None),
            EntryType::Regular | EntryType::Continuous => {
                if entry.size() > MAX_FILE_SIZE.into() {
                    Err(format!("has more than {MAX_FILE_SIZE} bytes"))
                } else {
                    let mut data = Vec::new();
                    entry.read_to_end(&mut data)?;
                    Ok(Some(data.into()))
                }
            }
            _ => Err("is neither a file nor a directory".to_owned()),
        };
        let mode = entry.header().mode()?;
        let mtime = u32::try_from(entry.header().mtime()?).unwrap_or(u32::MAX);
        found.push((path, data, mode, mtime));
    }
    // In an archive of a host, all paths begin like this. A tree can have such a directory as well.
    let is_of_host = found
        .iter()
        .all(|(path, ..)| path == b"etc" || path == b"etc/pve" || path.starts_with(MOUNT));
    let mut members = Vec::new();
    for (mut path, data, mode, mtime) in found {
        if is_of_host {
            path.drain(..MOUNT.len().min(path.len()));
        }
        if path.is_empty() || is_virtual(&path) {
            continue;
        }
        let data = data.map_err(|what| anyhow!("'{}' {what}", printable(&path)))?;
        members.push(Member {
            path,
            data,
            mode,
            mtime,
        });
    }
    if members.is_empty() {
        bail!("it has no files");
    }
    Ok(members)
}

/// A path of an archive without odd parts.
fn plain(path: &[u8]) -> Result<Vec<u8>> {
    let parts: Vec<_> = components(path).filter(|part| *part != b".").collect();
    if parts.contains(&&b".."[..]) {
        bail!("'{}' leads out of the archive", printable(path));
    }
    Ok(parts.join(&b'/'))
}

/// Whether the mount provides that path itself; archives of a mount contain such paths.
fn is_virtual(path: &[u8]) -> bool {
    let first = components(path).next().unwrap_or_default();
    VIRTUAL_NAMES.contains(&first)
}

/// Rejects files that would become more accessible than in the archive: in the tree, the path
/// determines the mode.
fn check_modes(members: &[Member]) -> Result<()> {
    let is_exposed = |member: &&Member| {
        let given = match member.data {
            None => dir_mode(&member.path, true),
            Some(_) => file_mode(&member.path, true),
        };
        u32::from(given) & !member.mode & 0o044 != 0
    };
    let exposed: Vec<_> = members.iter().filter(is_exposed).collect();
    let Some(first) = exposed.first() else {
        return Ok(());
    };
    bail!(
        "'{}' (mode {:04o}) and {} more would become readable by the group {GROUP}; put them into a \
         'priv' directory, or add --any-mode",
        printable(&first.path),
        first.mode & 0o7777,
        exposed.len() - 1
    )
}

/// How paths of the mount begin in an archive of a host.
const MOUNT: &[u8] = b"etc/pve/";

#[cfg(test)]
mod tests {
    use std::thread;

    use nix::{sys::stat::Mode, unistd::mkfifo};

    use super::*;

    fn tar(files: &[(&str, &str)]) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        for (path, data) in files {
            let mut header = Header::new_gnu();
            let is_dir = path.ends_with('/');
            header.set_entry_type(if is_dir {
                EntryType::Directory
            } else {
                EntryType::Regular
            });
            header.set_mode(0o755);
            header.set_size(data.len() as u64);
            let data = data.as_bytes();
            archive.append_data(&mut header, path, data).unwrap();
        }
        archive.into_inner().unwrap()
    }

    fn content(database: &Database, path: &str) -> Option<Bytes> {
        let tree = inspect::tree(database).unwrap();
        tree.find(path.as_bytes()).map(|entry| entry.data())
    }

    #[test]
    fn second_import_does_not_run_beside_first() {
        let dir = tempfile::tempdir().unwrap();
        let database = || Database::new(Some(&dir.path().join("config.db")));
        let (slow, quick) = (dir.path().join("slow.tar"), dir.path().join("quick.tar"));
        mkfifo(&slow, Mode::S_IRWXU).unwrap();
        fs::write(&quick, tar(&[("quick", "2")])).unwrap();
        thread::scope(|scope| {
            let first = scope.spawn(|| import(&database(), &slow, false, &mut Vec::new()));
            // This waits for the first import to read.
            let mut pipe = OpenOptions::new().write(true).open(&slow).unwrap();
            let second = import(&database(), &quick, false, &mut Vec::new());
            pipe.write_all(&tar(&[("slow", "1")])).unwrap();
            drop(pipe);
            first.join().unwrap().unwrap();
            let error = second.unwrap_err().to_string();
            assert!(error.contains("is using it"), "{error}");
        });
        import(&database(), &quick, false, &mut Vec::new()).unwrap();
        for path in ["slow", "quick"] {
            assert!(content(&database(), path).is_some(), "{path}");
        }
    }

    #[test]
    fn etc_in_tree_stays_where_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::new(Some(&dir.path().join("config.db")));
        let archive = dir.path().join("a.tar");
        let in_tree = [
            ("datacenter.cfg", "real"),
            ("etc/", ""),
            ("etc/apt/", ""),
            ("etc/pve/", ""),
            ("etc/pve/datacenter.cfg", "other"),
        ];
        let of_host = [("etc/pve/", ""), ("etc/pve/datacenter.cfg", "host")];
        for (files, wanted) in [(&in_tree[..], "real"), (&of_host, "host")] {
            fs::write(&archive, tar(files)).unwrap();
            import(&database, &archive, false, &mut Vec::new()).unwrap();
            assert_eq!(content(&database, "datacenter.cfg").unwrap(), wanted);
            assert_eq!(
                content(&database, "etc/pve/datacenter.cfg").unwrap(),
                "other"
            );
        }
    }
}
