//! `pmxcfs export` and `pmxcfs import`: the tree as a tar archive.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    io::{self, Write},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use pmxcfs_client::{
    access::{Rules, find_group},
    clock,
    files::is_standard_stream,
    restore_rules::{self, Restore, Way, guests_in, in_tree},
    root_keys, settings,
};
use pmxcfs_core::{
    access_rules::{Grant, USUAL_GROUP},
    cluster_id::has_nothing_else,
    dcdb::guard,
    layout::RULES,
    memdb::{Inode, Stamp, Tree, TreeEntry, join, printable},
    merge::record::Version,
};
use pmxcfs_store::database::{self, Store};
use tar::{Builder, EntryType, Header};

use super::{
    amend,
    content::Content,
    effects::Effects,
    offline::{commit, operations},
    output, secrets,
};
use crate::{Consent, database::Database};

/// ID of the usual group in Debian, for hosts where it does not exist.
const USUAL_GROUP_ID: u32 = 33;

/// Writes all files of a database into a tar archive; the file `-` is `out`.
///
/// # Errors
/// If the database cannot be read, or the archive cannot be created.
pub fn export(database: &Database, file: &Path, out: &mut dyn Write) -> Result<()> {
    let failed = || format!("cannot export '{}'", database.path.display());
    let content = database.content().with_context(failed)?;
    content
        .check_secrets(true, None, &secrets::groups_for(&content.tree), |_| true)
        .with_context(failed)?;
    content.warn(database);
    let tree = &content.tree;
    if tree.entries().is_empty() && content.source.is_unpacked() {
        bail!("{}: it holds no entries", failed());
    }
    output::create(file, out, |archive| write(tree, archive))?;
    if !is_standard_stream(file) {
        let entries = tree.entry_count() - 1;
        writeln!(out, "exported {entries} entries to '{}'", file.display())?;
    }
    content.check_whole(database)
}

/// All entries with their paths. The entries of a directory follow it directly: then `tar` sets its
/// time after extracting them.
fn walk(tree: &Tree) -> impl Iterator<Item = (Vec<u8>, &TreeEntry)> {
    let mut waiting = vec![(Inode::ROOT, Vec::new())];
    let all = std::iter::from_fn(move || {
        let (inode, path) = waiting.pop()?;
        let children = tree.children(inode).into_iter().flatten().rev();
        waiting.extend(children.map(|(name, child)| (*child, join(&path, name))));
        Some(tree.get(inode).map(|entry| (path, &**entry)))
    });
    all.flatten()
}

fn write(tree: &Tree, out: &mut dyn Write) -> Result<()> {
    let (rules, mut ids) = (Rules::of(tree), BTreeMap::new());
    let (mut archive, mount_group) = (Builder::new(out), settings::group());
    for (path, entry) in walk(tree) {
        let grant = rules.grant(&path, entry.is_dir()).on(&mount_group);
        let name = grant.group_name();
        // Where the name is unknown too, `tar` uses the number. That of root lets no other user in.
        let unknown = if name == USUAL_GROUP {
            USUAL_GROUP_ID
        } else {
            0
        };
        let find = || find_group(name).ok().flatten().unwrap_or(unknown);
        let gid = *ids.entry(name).or_insert_with(find);
        append(&mut archive, entry, &path, grant, gid)?;
    }
    Ok(archive.finish()?)
}

fn append(
    archive: &mut Builder<&mut dyn Write>,
    entry: &TreeEntry,
    path: &[u8],
    grant: Grant<'_>,
    gid: u32,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    let kind = if entry.is_dir() {
        EntryType::Directory
    } else {
        EntryType::Regular
    };
    header.set_entry_type(kind);
    header.set_mode(grant.mode.into());
    header.set_uid(0);
    header.set_gid(gid.into());
    header.set_username("root")?;
    header.set_groupname(grant.group_name())?;
    header.set_mtime(entry.mtime.into());
    header.set_size(entry.size().into());
    let data = if entry.is_dir() {
        Bytes::new()
    } else {
        entry.data()
    };
    archive.append_data(&mut header, OsStr::from_bytes(path), &*data)
}

/// Adds the files of a backup to a database: all of them, or none.
///
/// # Errors
/// If the daemon is running, the backup is not whole or would expose secrets, or the tree does not take a file.
pub fn import(
    database: &Database,
    backup: &Database,
    consent: Consent,
    out: &mut dyn Write,
) -> Result<()> {
    let _lock = database.lock_anywhere("import into")?;
    let from = backup.path.display();
    let failed = || format!("cannot import '{from}'");
    let content = backup.whole_content().with_context(failed)?;
    // A database that cannot be read is rejected below.
    let present = database.path.exists().then(|| database.content().ok());
    let present = present.flatten().map_or_else(Tree::new, |it| it.tree);
    let (rules, groups) = (Rules::of(&present), secrets::groups_for(&present));
    let has_rules = content.tree.find(RULES.as_bytes()).is_some();
    content
        .check_secrets(
            consent.any_mode,
            (!has_rules).then_some(&rules),
            &groups,
            |_| true,
        )
        .with_context(failed)?;
    content.print_findings(backup, out)?;
    if database.path.file_name() != Some(OsStr::new(database::DB_FILE)) {
        bail!(
            "cannot import into '{}': it must be named config.db",
            database.path.display()
        );
    }
    let opened = Store::open(database.dir(), clock::unix_seconds_u32())?;
    let (store, mut tree) = (opened.store, opened.tree);
    let before = tree.clone();
    let mut changes = Vec::new();
    for (path, (version, mtime)) in amended(database, &before, &content, consent, out)? {
        for op in operations(&tree, &path, &version, mtime) {
            let path = || format!("cannot import '{from}': '{}'", printable(&path));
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
        let backups = database::backup_folder(&database.path)?;
        let kept = store.backup(&backups, clock::unix_seconds(), None)?;
        database::rotate_safety_copies(&kept)?;
        commit(database, store, &before, &changes)?;
        root_keys::warn(&before.file(root_keys::PATH).unwrap_or_default(), &tree);
        let exists = |dir: &[u8]| before.find(dir).is_some();
        let opened = amend::access_warnings(&rules, &Rules::of(&tree), &groups, exists);
        for line in opened
            .into_iter()
            .chain(Effects::of_trees(&before, &tree).warnings())
        {
            eprintln!("{line}");
        }
        writeln!(out, "the database as it was is in '{}'", kept.display())?;
    }
    let (count, path) = (content.tree.entries().len(), database.path.display());
    Ok(writeln!(out, "imported {count} entries into '{path}'")?)
}

/// What an import writes, each with its time.
fn amended(
    database: &Database,
    current: &Tree,
    source: &Content,
    consent: Consent,
    out: &mut dyn Write,
) -> Result<BTreeMap<Bytes, (Version, u32)>> {
    let (at_present, mut all, mut changes) = (in_tree(current), BTreeMap::new(), Vec::new());
    for (path, entry) in walk(&source.tree) {
        let (path, version) = (Bytes::from(path), Version::new(Some(entry)));
        if at_present(&path)? != version {
            changes.push((path.clone(), version.clone()));
        }
        all.insert(path, (version, entry.mtime));
    }
    let restore = Restore {
        way: if has_nothing_else(current) {
            Way::Whole
        } else {
            Way::Import
        },
        current: &at_present,
        guests: &|| Ok(guests_in(current)),
        source: &in_tree(&source.tree),
        history: &crate::history::earlier_contents(Some(Database::new(Some(&database.path)))),
        knows_rules: source.source.knows_rules(&source.tree),
        groups: &secrets::groups_for(current),
        own_node: &database.node,
        named: &[],
        with_retired_keys: consent.with_retired_keys,
    };
    for amendment in restore_rules::check(&restore, &changes)? {
        amend::note(&amendment).map_or(Ok(()), |line| writeln!(out, "{line}"))?;
        match amendment.instead {
            Some(instead) => all.insert(amendment.path, (instead, clock::unix_seconds_u32())),
            None => all.remove(&amendment.path),
        };
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, OpenOptions},
        thread,
    };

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
        let tree = database.content().unwrap().tree;
        tree.find(path.as_bytes()).map(|entry| entry.data())
    }

    #[test]
    fn second_import_does_not_run_beside_first() {
        let dir = tempfile::tempdir().unwrap();
        let database = || Database::new(Some(&dir.path().join("config.db")));
        let (slow, quick) = (dir.path().join("slow.tar"), dir.path().join("quick.tar"));
        mkfifo(&slow, Mode::S_IRWXU).unwrap();
        fs::write(&quick, tar(&[("etc/pve/quick", "2")])).unwrap();
        thread::scope(|scope| {
            let first = scope.spawn(|| {
                import(
                    &database(),
                    &Database::new(Some(&slow)),
                    Consent::default(),
                    &mut Vec::new(),
                )
            });
            // This waits for the first import to read.
            let mut pipe = OpenOptions::new().write(true).open(&slow).unwrap();
            let second = import(
                &database(),
                &Database::new(Some(&quick)),
                Consent::default(),
                &mut Vec::new(),
            );
            pipe.write_all(&tar(&[("etc/pve/slow", "1")])).unwrap();
            drop(pipe);
            first.join().unwrap().unwrap();
            let error = second.unwrap_err().to_string();
            assert!(error.contains("is using it"), "{error}");
        });
        import(
            &database(),
            &Database::new(Some(&quick)),
            Consent::default(),
            &mut Vec::new(),
        )
        .unwrap();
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
            import(
                &database,
                &Database::new(Some(&archive)),
                Consent::default(),
                &mut Vec::new(),
            )
            .unwrap();
            assert_eq!(content(&database, "datacenter.cfg").unwrap(), wanted);
            assert_eq!(
                content(&database, "etc/pve/datacenter.cfg").unwrap(),
                "other"
            );
        }
    }
}
