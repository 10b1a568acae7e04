//! Sets a directory of the mounted tree back to files from a backup or from the history, by ordinary
//! changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    path::Path,
};

use anyhow::{Context as _, Result, anyhow};
use corosync_os::text::ShellCommand;
use pmxcfs_client::{
    access::Rules,
    mount::{Mount, USUAL, is_virtual, order},
    restore_rules::{Earlier, Treatment, Way, treatment},
};
use pmxcfs_core::{
    confwatch::with_version,
    layout::RULES,
    memdb::{GuestPath, inside, printable},
    merge::{
        paths::{CONF, is_status},
        record::Version,
    },
};
use pmxcfs_store::history::forget;

use super::{
    amend::{self, Asked},
    effects::Effects,
    loss::{Holdings, Loss},
};

pub(super) type Files = BTreeMap<Vec<u8>, Version>;

/// What may be changed.
pub(super) struct Scope<'a> {
    /// A file or directory; empty for the whole tree.
    pub(super) path: &'a [u8],
    /// Whether other files are deleted, and guests are moved.
    pub(super) deletes: bool,
    pub(super) with_conf: bool,
    pub(super) with_retired_keys: bool,
    /// The history of the mounted tree.
    pub(super) history: Earlier<'a>,
    /// Whether a directory without a rule in the wanted tree had none.
    pub(super) knows_rules: bool,
}

#[derive(Debug)]
struct Change {
    path: Vec<u8>,
    wanted: Version,
    /// For the list of changes.
    line: String,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    changes: Vec<Change>,
    /// What stays different, one line each.
    pub(super) notes: Vec<String>,
    /// Whether something stays because it is unknown what it should be.
    pub(super) is_partial: bool,
    pub(super) loss: Loss,
    pub(super) moves_guests: bool,
    /// Whether `--with-corosync-conf` has that file replaced.
    replaces_conf: bool,
    /// Whether `--with-retired-keys` has keys replaced, which are then retired in their turn.
    replaces_keys: bool,
    /// A warning of the SSH keys that it lets in.
    new_keys: Option<String>,
}

/// Whether a path is left as it is, on either side.
fn is_exempt(path: &[u8]) -> bool {
    use Treatment::{Fixed, Needed, OnRequest, Skipped};
    is_virtual(path)
        || matches!(
            treatment(path, Way::Undo),
            OnRequest | Skipped | Fixed | Needed
        )
}

/// Whether going back can change the content of a file.
pub(super) fn is_restored(path: &[u8]) -> bool {
    !is_status(path) && (path == CONF || !is_exempt(path))
}

/// Whether a path that is never replaced comes back if it is missing: the directory of the locks, and
/// the status file that every node must have.
pub(super) fn is_needed(path: &[u8]) -> bool {
    treatment(path, Way::Undo) == Treatment::Needed
}

fn is_replaced(path: &[u8], version: &Version) -> bool {
    let is_kept = match version {
        Version::Directory => path.is_empty(),
        Version::File(_) => is_status(path),
        Version::Absent => true,
    };
    !is_kept && !is_exempt(path)
}

fn mounted(mount: &Mount<'_>, dir: &[u8]) -> Result<Files> {
    let mut files = Files::new();
    let mut waiting = vec![dir.to_vec()];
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

/// A path, and whether it is a directory.
fn with_kind<'a>((path, version): (&'a Vec<u8>, &Version)) -> (&'a Vec<u8>, bool) {
    (path, *version == Version::Directory)
}

impl Plan {
    /// `wanted` is the whole tree: a guest may have come from outside of the scope.
    pub(super) fn new(mount: &Mount<'_>, wanted: &Files, scope: &Scope<'_>) -> Result<Self> {
        let mut plan = Self::compare(mount, wanted, scope)?;
        let is_key = |it: &Change| treatment(&it.path, Way::Undo) == Treatment::Key;
        plan.replaces_keys = scope.with_retired_keys && plan.changes.iter().any(is_key);
        let mut changes = plan.changes.iter();
        if let Some(new) = changes.find(|it| it.path == pmxcfs_client::root_keys::PATH) {
            let old = mount.read(&new.path)?;
            plan.new_keys =
                pmxcfs_client::root_keys::warning(&new.path, old.data(), new.wanted.data());
        }
        if let Some(new) = plan.changes.iter().find(|it| it.path == RULES.as_bytes()) {
            let old = super::access::read(&mount.at(b""))?;
            let new = Rules::parse(new.wanted.data());
            let is_deleted = |dir: &[u8]| {
                let mut changes = plan.changes.iter();
                changes.any(|it| it.path == dir && it.wanted == Version::Absent)
            };
            let stays = |dir: &[u8]| mount.at(dir).is_dir() && !is_deleted(dir);
            let warnings = amend::access_warnings(&old, &new, &mount.groups()?, stays);
            plan.notes.extend(warnings);
        }
        let mut effects = Effects::default();
        for Change { path, wanted, .. } in &plan.changes {
            effects.add(path, &mount.in_force(path)?, wanted.data());
        }
        plan.notes.extend(effects.warnings());
        Ok(plan)
    }

    fn compare(mount: &Mount<'_>, wanted: &Files, scope: &Scope<'_>) -> Result<Self> {
        let (current, guests) = (mounted(mount, scope.path)?, mount.guests()?);
        let is_inside = |path: &[u8]| inside(path, scope.path).is_some();
        let (mut plan, mut moved) = (Self::default(), BTreeSet::new());
        for (path, version) in wanted.iter().filter(|(path, it)| is_replaced(path, it)) {
            let guest = GuestPath::parse(path);
            let from = guest
                .and_then(|it| guests.get(&it.id))
                .filter(|it| *it != path);
            if !is_inside(path) && !from.is_some_and(|from| is_inside(from)) {
                continue;
            }
            let name = printable(path);
            let Some(from) = from else {
                match current.get(path) {
                    Some(found) if found == version => {}
                    None if *version != Version::Directory => {
                        plan.add(path, version, format!("create  {name}"))
                    }
                    _ => plan.add(path, version, format!("{:7} {name}", version.verb())),
                }
                continue;
            };
            moved.insert(from);
            let (place, is_same) = (printable(from), current.get(from) == Some(version));
            if scope.deletes {
                let more = if is_same { "" } else { ", and write it" };
                plan.moves_guests = true;
                plan.add(path, version, format!("move    {place} to {name}{more}"));
                continue;
            }
            // It may be running there.
            plan.notes
                .push(format!("{place} stays in its place; it was {name}"));
            if !is_same && is_inside(from) && forget::is_covered(from, path) {
                plan.add(from, version, format!("write   {place}"));
            }
        }
        // `priv` holds locks and conflicts.
        let is_extra = |path: &&Vec<u8>| {
            !wanted.contains_key(*path) && !moved.contains(path) && *path != b"priv"
        };
        let extra: Vec<_> = current.keys().filter(is_extra).collect();
        if scope.deletes {
            for path in extra {
                plan.add(
                    path,
                    &Version::Absent,
                    format!("delete  {}", printable(path)),
                );
            }
        } else if !extra.is_empty() {
            plan.notes.push(format!(
                "newer files and directories that stay: {}",
                extra.len()
            ));
        }
        plan.add_needed(mount, wanted, scope);
        if is_inside(CONF) {
            plan.add_conf(mount, wanted.get(CONF).unwrap_or(&Version::Absent), scope)?;
        }
        if treatment(scope.path, Way::Undo) == Treatment::Fixed {
            // The check takes it out again, and tells the admin who has named it why.
            plan.add(scope.path, &Version::Absent, String::new());
        }
        plan.amend(mount, wanted, scope)?;
        if scope.deletes {
            let guests = guests.values().map(|path| (path, false));
            plan.find_loss(mount, current.iter().map(with_kind).chain(guests))?;
        }
        plan.changes
            .sort_by_cached_key(|it| order(&it.path, &it.wanted));
        Ok(plan)
    }

    /// Keeps closed what the admin has closed.
    fn amend(&mut self, mount: &Mount<'_>, wanted: &Files, scope: &Scope<'_>) -> Result<()> {
        let asked = Asked {
            named: &[scope.path],
            with_retired_keys: scope.with_retired_keys,
            history: Some(scope.history),
        };
        let source = |path: &[u8]| Ok(wanted.get(path).cloned().unwrap_or(Version::Absent));
        let changes = self.changes.iter();
        let changes = Vec::from_iter(changes.map(|it| (it.path.clone().into(), it.wanted.clone())));
        for amendment in asked.check(mount, &source, scope.knows_rules, &changes)? {
            let path = &amendment.path;
            let planned = self.changes.iter().position(|it| it.path == *path);
            let planned = planned.map(|at| self.changes.remove(at));
            if let Some(instead) = &amendment.instead {
                // A guest is still created or moved.
                let line = match planned.filter(|_| GuestPath::parse(path).is_some()) {
                    Some(planned) => planned.line,
                    None => format!("{:7} {}", instead.verb(), printable(path)),
                };
                self.add(path, instead, line);
            }
            self.notes.extend(amend::note(&amendment));
        }
        Ok(())
    }

    fn add_needed(&mut self, mount: &Mount<'_>, wanted: &Files, scope: &Scope<'_>) {
        let is_missing = |path: &[u8]| {
            is_needed(path) && inside(path, scope.path).is_some() && !mount.at(path).exists()
        };
        for (path, version) in wanted.iter().filter(|(path, _)| is_missing(path)) {
            let line = format!("{:7} {}", version.verb(), printable(path));
            self.add(path, version, line);
        }
    }

    /// What these changes take from the whole tree. `files`: those in the scope, and the guests.
    fn find_loss<'a>(
        &mut self,
        mount: &Mount<'_>,
        files: impl Iterator<Item = (&'a Vec<u8>, bool)>,
    ) -> Result<()> {
        let private = mounted(mount, b"priv")?;
        let mut paths = BTreeMap::from_iter(files);
        paths.extend(private.iter().map(with_kind));
        let present = Holdings::new(paths.clone());
        // A guest that is written takes its VMID from where that was.
        let files = self
            .changes
            .iter()
            .filter(|it| it.wanted != Version::Absent);
        let written: BTreeSet<_> = files
            .filter_map(|it| Some(GuestPath::parse(&it.path)?.id))
            .collect();
        paths.retain(|path, _| GuestPath::parse(path).is_none_or(|it| !written.contains(&it.id)));
        for Change { path, wanted, .. } in &self.changes {
            match wanted {
                Version::Absent => paths.remove(path),
                _ => paths.insert(path, *wanted == Version::Directory),
            };
        }
        self.loss = Loss::new(&present, &Holdings::new(paths));
        Ok(())
    }

    fn add(&mut self, path: &[u8], wanted: &Version, line: String) {
        let (path, wanted) = (path.to_vec(), wanted.clone());
        self.changes.push(Change { path, wanted, line });
    }

    fn add_conf(&mut self, mount: &Mount<'_>, conf: &Version, scope: &Scope<'_>) -> Result<()> {
        let is_like = |other: &[u8]| with_version(conf.data(), 0) == with_version(other, 0);
        let current = mount.read(CONF)?;
        if is_like(current.data()) {
            return Ok(());
        }
        self.replaces_conf = scope.with_conf && current != Version::Absent;
        // If the file was deleted, the cluster still runs with it.
        if scope.with_conf
            || scope.path == CONF
            || *conf != Version::Absent && is_like(&mount.active_conf()?)
        {
            mount
                .next_conf(conf)
                .context("cannot replace corosync.conf")?;
            self.add(CONF, conf, "write   corosync.conf".to_owned());
        } else if *conf == Version::Absent {
            self.notes
                .push("corosync.conf stays: the files are those of a standalone node".to_owned());
        } else {
            self.notes.push(
                "corosync.conf differs and stays; --with-corosync-conf replaces it too".to_owned(),
            );
        }
        Ok(())
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Adds the options with which a command undoes all of these changes, in the same tree.
    pub(super) fn undo_with(
        &self,
        mut command: ShellCommand,
        mountpoint: &Path,
        database: Option<&Path>,
    ) -> ShellCommand {
        if self.replaces_conf {
            command = command.words("--with-corosync-conf");
        }
        if self.replaces_keys {
            command = command.words("--with-retired-keys");
        }
        if mountpoint != Path::new(USUAL) {
            command = command.words("--mountpoint").arg(mountpoint);
        }
        match database {
            Some(database) => command.words("--database").arg(database),
            None => command,
        }
    }

    /// Prints the changes. Returns whether there are any to make.
    pub(super) fn show(&self, is_dry: bool, out: &mut dyn Write) -> Result<bool> {
        let lines = self.changes.iter().map(|it| &it.line).chain(&self.notes);
        let warnings = Vec::from_iter(self.loss.warnings());
        let lines = lines.chain(&warnings);
        let text: String = lines.flat_map(|line| [line, "\n"]).collect();
        // A closed pipe must not look like success if there is work to do.
        let printed = out.write_all(text.as_bytes()).and_then(|()| out.flush());
        if self.changes.is_empty() && self.is_partial {
            writeln!(out, "nothing was changed")?;
        } else if self.changes.is_empty() {
            writeln!(out, "nothing to change")?;
        } else if is_dry {
            // Otherwise they are named when the file is written.
            self.new_keys
                .iter()
                .try_for_each(|line| writeln!(out, "{line}"))?;
            writeln!(out, "changes: {}; none was made", self.len())?;
        } else {
            printed
                .map_err(|error| anyhow!("cannot print the changes, so none was made: {error}"))?;
        }
        Ok(!self.changes.is_empty() && !is_dry)
    }

    /// Makes the changes; durable on return. Returns the line that counts them, with `undo`, the advice on how to go back.
    pub(super) fn apply(&self, mount: &Mount<'_>, undo: &str) -> Result<String> {
        let all = self.len();
        for (done, change) in self.changes.iter().enumerate() {
            amend::write(mount, &change.path, &change.wanted).map_err(|error| {
                anyhow!(
                    "{error:#}\n{done} of {all} changes were made; run the command again, or {undo}"
                )
            })?;
        }
        mount
            .sync()
            .context("the changes were made, but could not be synced; run the command again")?;
        Ok(format!("changes made: {all}; {undo}"))
    }
}
