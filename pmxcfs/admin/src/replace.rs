//! `pmxcfs replace`: makes the mounted tree equal to a database, by ordinary changes.

use std::{
    ffi::OsStr,
    io::{self, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use corosync_os::text::ShellCommand;
use pmxcfs_client::{clock, mount::Mount, typed_paths::tree_path};
use pmxcfs_core::{
    layout::{BACKUP_REQUEST, RULES},
    memdb::{Tree, inside, printable, split},
    merge::record::Version,
};
use pmxcfs_store::{backups::Need, database};

use super::{
    access,
    rollback::{Files, Plan, Scope},
};
use crate::{
    Consent,
    database::Database,
    history::{database_of, earlier_contents},
};

/// A request to make the mounted tree, or a part of it, equal to a backup.
#[derive(Clone, Copy, Debug)]
pub struct Replace<'a> {
    /// The backup.
    pub file: &'a Path,
    /// Its place in that file, if the user has chosen one.
    pub place: Option<&'a OsStr>,
    /// The file or directory to replace, as the user has typed it; empty for the whole tree.
    pub path: &'a OsStr,
    /// Where the tree is mounted.
    pub mountpoint: &'a Path,
    /// The database of that mount, if it is not this node's.
    pub database: Option<&'a Path>,
    /// Whether the changes are only shown.
    pub is_dry: bool,
    /// Whether no file is deleted, and no guest is moved.
    pub keep_newer: bool,
    /// Whether `corosync.conf` is replaced too.
    pub with_conf: bool,
    /// The risks that the user has accepted.
    pub consent: Consent,
}

impl Replace<'_> {
    fn failed(&self) -> String {
        format!("cannot replace the tree with '{}'", self.file.display())
    }
}

/// The changes that carry out a [`Replace`]. None has been made yet.
#[derive(Debug)]
pub struct Replacement<'a> {
    request: Replace<'a>,
    mount: Mount<'a>,
    plan: Plan,
    /// The path in the tree that is replaced.
    path: Vec<u8>,
    /// Why the changes need a consent that the user has not given.
    refusal: Option<String>,
}

/// Compares the mounted tree with the backup.
///
/// # Errors
/// If the tree is not mounted, or the backup is not whole, lacks the path or would expose secrets.
pub fn plan(request: Replace<'_>) -> Result<Replacement<'_>> {
    let failed = || request.failed();
    let mount = Mount::open(request.mountpoint).with_context(failed)?;
    let need = match !request.keep_newer && tree_path(request.path, "", |_| false).is_empty() {
        true => Need::Whole,
        false => Need::Part,
    };
    let backup = Database::backup(Some(request.file), request.place, need);
    // What a damaged backup lacks would be deleted on all nodes.
    let content = backup.whole_content().with_context(failed)?;
    let exists = |path: &[u8]| content.tree.lookup(path).is_some();
    let path = &tree_path(request.path, &backup.node, exists);
    if !exists(path) {
        bail!(
            "{}: it has no '{}'; 'pmxcfs ls' lists its files",
            failed(),
            printable(path)
        );
    }
    let is_taken = |file: &[u8]| inside(file, path).is_some();
    let has_rules = content.tree.find(RULES.as_bytes()).is_some();
    let replaces_rules = is_taken(RULES.as_bytes()) && (has_rules || !request.keep_newer);
    let rules = access::read(request.mountpoint)?;
    content
        .check_secrets(
            request.consent.any_mode,
            (!replaces_rules).then_some(&rules),
            &mount.groups()?,
            is_taken,
        )
        .with_context(failed)?;
    let history = earlier_contents(database_of(&mount, request.database));
    let scope = Scope {
        path,
        deletes: !request.keep_newer,
        with_conf: request.with_conf,
        with_retired_keys: request.consent.with_retired_keys,
        history: &history,
        knows_rules: content.source.knows_rules(&content.tree),
    };
    let mut plan = Plan::new(&mount, &stored(&content.tree), &scope)?;
    match content.source.is_unpacked() {
        true => plan.notes.extend(content.findings(&backup)),
        // Scripts take all of standard output for the changes.
        false => content.print_findings(&backup, &mut io::stderr())?,
    }
    let choice = plan
        .loss
        .check(&content.source, request.consent.allows_loss);
    if let (true, Err(why)) = (request.is_dry, &choice) {
        plan.notes.push(format!("{why}"));
    }
    Ok(Replacement {
        request,
        mount,
        plan,
        path: path.clone(),
        refusal: choice.err().map(|why| why.to_string()),
    })
}

impl Replacement<'_> {
    /// Writes the changes and their warnings. Returns whether there are any to make.
    ///
    /// # Errors
    /// If they cannot be written; if they are to be made, also if they need the user's consent to a loss, or the tree is
    /// read-only.
    pub fn show(&self, out: &mut dyn Write) -> Result<bool> {
        if !self.plan.show(self.request.is_dry, out)? {
            return Ok(false);
        }
        self.check().map(|()| true)
    }

    fn check(&self) -> Result<()> {
        let failed = self.request.failed();
        match &self.refusal {
            Some(why) => bail!("{failed}: {why}"),
            None => self.mount.check_writable().context(failed),
        }
    }

    /// The number of paths that change.
    #[must_use]
    pub fn count(&self) -> usize {
        self.plan.len()
    }

    /// Has each node keep a copy of its database, and makes the changes. Returns the line that counts them and says how to
    /// go back.
    ///
    /// # Errors
    /// If the changes may not be made, no copy can be kept, or the mount does not take one of them.
    pub fn apply(&self) -> Result<String> {
        let Self {
            request,
            mount,
            plan,
            path,
            ..
        } = self;
        self.check()?;
        let copy = back_up(request, mount).context("cannot keep a copy, so nothing was changed")?;
        let place = mount.guest_elsewhere(path)?;
        let way_back = match copy {
            Some(copy) => {
                undo(request, mount, plan, &copy, place.as_ref().unwrap_or(path)).to_string()
            }
            None => "the newest copy in the backup directory of any node".to_owned(),
        };
        plan.apply(mount, &format!("go back with {way_back}"))
    }
}

/// The command that undoes the replacement of `path`, which is yet to be made. It touches as little else as it can.
fn undo(
    request: &Replace<'_>,
    mount: &Mount<'_>,
    plan: &Plan,
    copy: &Path,
    path: &[u8],
) -> ShellCommand {
    let is_new = |path: &[u8]| !path.is_empty() && !mount.at(path).exists();
    if is_new(path) && !plan.moves_guests {
        return ShellCommand::new("rm -r").arg(mount.at(path));
    }
    let mut path = path;
    while is_new(path) {
        path = split(path).0;
    }
    let command = ShellCommand::new("pmxcfs replace");
    let command = plan.undo_with(command, request.mountpoint, request.database);
    match path {
        [] => command.arg(copy),
        _ => command.arg(copy).arg(mount.at(path)),
    }
}

fn stored(tree: &Tree) -> Files {
    let entries = tree.entries().values();
    entries
        .filter_map(|entry| Some((tree.path_of(entry.inode)?, Version::new(Some(entry)))))
        .collect()
}

/// Has every node keep a copy of its database. Returns this node's, if its database is known.
fn back_up(request: &Replace<'_>, mount: &Mount<'_>) -> Result<Option<PathBuf>> {
    // An interrupted run may have left the lock.
    for version in [Version::Absent, Version::Directory, Version::Absent] {
        mount.put(BACKUP_REQUEST.as_bytes(), &version)?;
    }
    mount.sync()?;
    // Other daemons ignore the lock, and returning nodes push automatic copies out, so this node gets another.
    let Some(database) = database_of(mount, request.database) else {
        return Ok(None);
    };
    let copy = database::new_backup(
        &database::backup_folder(&database.path)?,
        clock::unix_seconds(),
    );
    database::copy(&database.path, &copy)?;
    database::rotate_safety_copies(&copy)?;
    Ok(Some(copy))
}
