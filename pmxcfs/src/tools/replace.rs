//! `pmxcfs replace`: makes the mounted tree equal to a database, by ordinary changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    path::Path,
};

use anyhow::{Context as _, Result, anyhow};
use corosync_lite::text::ShellCommand;

use super::{
    Database,
    mount::{Mount, confirm, is_virtual, order},
};
use crate::{
    clock,
    confwatch::with_version,
    daemon::Replace,
    memdb::{GuestPath, Tree, printable},
    merge::{
        paths::{CONF, is_lock, is_status},
        record::{DIR, Version},
    },
    store,
};

/// When this lock is taken, the daemon of each node keeps a copy of its database.
const BACKUP_LOCK: &[u8] = b"priv/lock/pmxcfs-backup";

type Files = BTreeMap<Vec<u8>, Version>;

/// One step of the replacement.
struct Change {
    path: Vec<u8>,
    wanted: Version,
    /// For the list of changes.
    line: String,
}

pub(super) fn run(args: &Replace, out: &mut dyn Write) -> Result<()> {
    let from = args.file.display();
    let failed = || format!("cannot replace the tree with '{from}'");
    let mount = Mount::open(&args.mount.mountpoint).with_context(failed)?;
    let source = load(args).with_context(failed)?;
    let mut changes = plan(&mounted(&mount)?, &stored(&source));
    let conf = Version::new(source.find(CONF).map(|entry| &**entry));
    let is_other_conf = with_version(conf.data(), 0) != with_version(mount.read(CONF)?.data(), 0);
    if is_other_conf && args.with_corosync_conf {
        mount
            .next_conf(&conf)
            .context("cannot replace corosync.conf")?;
        changes.push(Change {
            path: CONF.to_vec(),
            wanted: conf.clone(),
            line: "write   corosync.conf".to_owned(),
        });
    }
    let mut text: String = changes.iter().flat_map(|it| [&*it.line, "\n"]).collect();
    if is_other_conf && conf == Version::Absent {
        text += &format!("corosync.conf stays: '{from}' has none, it is from a standalone node\n");
    } else if is_other_conf && !args.with_corosync_conf {
        text += "corosync.conf differs and stays; --with-corosync-conf replaces it too\n";
    }
    // A closed pipe must not look like success if there is work to do.
    let printed = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    if changes.is_empty() {
        return Ok(writeln!(out, "nothing to change")?);
    }
    if args.dry_run {
        return Ok(writeln!(out, "changes: {}; none was made", changes.len())?);
    }
    printed.map_err(|error| anyhow!("cannot print the changes, so none was made: {error}"))?;
    mount.check_writable().with_context(failed)?;
    if !args.yes {
        confirm(&format!(
            "This overwrites or deletes what the cluster has at {} paths, on all nodes. Continue?",
            changes.len()
        ))?;
    }
    let undo = back_up(args, &mount).context("cannot keep a copy, so nothing was changed")?;
    for (done, change) in changes.iter().enumerate() {
        mount.put(&change.path, &change.wanted).map_err(|error| {
            let all = changes.len();
            anyhow!(
                "{error:#}\n{done} of {all} changes were made; run the command again, or {undo}"
            )
        })?;
    }
    mount
        .sync()
        .context("the changes were made, but could not be synced; run the command again")?;
    Ok(writeln!(out, "changes made: {}; {undo}", changes.len())?)
}

fn load(args: &Replace) -> Result<Tree> {
    // What a damaged backup lacks would be deleted on all nodes.
    let content = Database::new(Some(&args.file)).whole_content()?;
    content.check_modes(|_| !args.any_mode)?;
    Ok(content.tree)
}

/// Whether a path is left as it is, on either side.
fn is_exempt(path: &[u8]) -> bool {
    let in_conflicts = path.strip_prefix(DIR.as_bytes());
    path == CONF
        || is_lock(path)
        || is_virtual(path)
        || in_conflicts.is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
}

fn is_replaced(path: &[u8], version: &Version) -> bool {
    // `priv` holds locks and conflicts.
    let is_kept = match version {
        Version::Directory => path == b"priv",
        Version::File(_) => is_status(path),
        Version::Absent => true,
    };
    !is_kept && !is_exempt(path)
}

fn stored(tree: &Tree) -> Files {
    let entries = tree.entries().values();
    entries
        .filter_map(|entry| Some((tree.path_of(entry.inode)?, Version::new(Some(entry)))))
        .filter(|(path, version)| is_replaced(path, version))
        .collect()
}

fn mounted(mount: &Mount<'_>) -> Result<Files> {
    let mut files = Files::new();
    let mut waiting = mount.list(b"")?;
    while let Some(path) = waiting.pop() {
        let version = mount.read(&path)?;
        if version == Version::Directory && !is_exempt(&path) {
            waiting.extend(mount.list(&path)?);
        }
        if is_replaced(&path, &version) {
            files.insert(path, version);
        }
    }
    Ok(files)
}

fn plan(current: &Files, wanted: &Files) -> Vec<Change> {
    let vmid = |path: &[u8]| GuestPath::parse(path).map(|guest| guest.id);
    let guests = current.keys().filter_map(|path| Some((vmid(path)?, path)));
    let guests: BTreeMap<_, _> = guests.collect();
    let (mut changes, mut moved) = (Vec::new(), BTreeSet::new());
    for (path, version) in wanted {
        let name = printable(path);
        let from = vmid(path).and_then(|id| guests.get(&id).copied());
        let line = match (current.get(path), from) {
            (Some(found), _) if found == version => continue,
            (None, Some(from)) => {
                moved.insert(from);
                let more = if current.get(from) == Some(version) {
                    ""
                } else {
                    ", and write it"
                };
                format!("move    {} to {name}{more}", printable(from))
            }
            (None, None) if *version != Version::Directory => format!("create  {name}"),
            _ => format!("{:7} {name}", version.verb()),
        };
        let (path, wanted) = (path.clone(), version.clone());
        changes.push(Change { path, wanted, line });
    }
    let extra = current
        .keys()
        .filter(|path| !wanted.contains_key(*path) && !moved.contains(path));
    changes.extend(extra.map(|path| Change {
        path: path.clone(),
        wanted: Version::Absent,
        line: format!("delete  {}", printable(path)),
    }));
    changes.sort_by_cached_key(|change| order(&change.path, &change.wanted));
    changes
}

/// Has every node keep a copy of its database. Returns the advice on how to go back.
fn back_up(args: &Replace, mount: &Mount<'_>) -> Result<String> {
    // An interrupted run may have left the lock.
    for version in [Version::Absent, Version::Directory, Version::Absent] {
        mount.put(BACKUP_LOCK, &version)?;
    }
    mount.sync()?;
    // Other daemons ignore the lock, and automatic copies are pruned, so this node gets a named one.
    if args.database.path().is_none() && args.mount.mountpoint != Path::new("/etc/pve") {
        return Ok("go back with the newest copy in the backup directory of any node".to_owned());
    }
    let database = Database::new(args.database.path());
    let copy = store::new_backup(
        &store::backup_folder(&database.path)?,
        clock::unix_seconds(),
    );
    store::copy(&database.path, &copy)?;
    Ok(format!(
        "go back with {}",
        ShellCommand::new("pmxcfs replace").arg(copy)
    ))
}
