//! The rollback of a change, from its journal.
//!
//! Each change leaves the journal as soon as it is rolled back, so only the failed ones are
//! retried.
//!
//! The cluster configuration is restored as a newer version, and only if it is still the one that
//! the command wrote: later changes by others are kept.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use corosync_os::text::ShellCommand;

use super::journal::{self, Journal, Undo, forget};
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::command::program_line;
use crate::host::corosync::{conf_file, ring};
use crate::host::files::{self, failed};
use crate::host::services::Verb;
use crate::host::terminal::output::waiting;
use crate::host::{Host, wait};

/// How long nodes may take to apply a configuration when several are restored one at a time.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Who rolls the changes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    /// The command itself, which holds the lock.
    Command,
    /// The next command.
    Next,
}

/// Runs a command of the service manager: the verb and the units.
pub(crate) type Control<'a> = &'a dyn Fn(&str, &[&str]) -> CommandResult;

/// An interrupted change, and what could not be rolled back.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Recovered {
    /// The interrupted command.
    pub command: String,
    /// Errors during the rollback.
    pub failures: Vec<String>,
}

/// Rolls back the changes of a command that was killed. `control` is the service manager.
///
/// # Errors
/// If the journal cannot be read.
pub(crate) fn recover(directory: &Path, control: Control<'_>) -> CommandResult<Option<Recovered>> {
    let Some(mut journal) = Journal::read(directory)? else {
        return Ok(None);
    };
    // They may have been started since, by an incomplete rollback or by the user.
    let stopped = journal.stopped();
    let units: Vec<&str> = stopped.iter().map(String::as_str).collect();
    let ready = match units.is_empty() {
        true => Ok(()),
        false => control(Verb::Stop.word(), &units),
    };
    let failures = match ready {
        Ok(()) => roll_back(directory, &mut journal, control, By::Next, &mut |_| {}),
        Err(failure) => {
            // Some of them may have stopped.
            control(Verb::Start.word(), &units).ok();
            vec![failure.to_string()]
        }
    };
    Ok(Some(Recovered {
        command: journal.command,
        failures,
    }))
}

/// Rolls back, the last change first. Each change leaves the journal on disk before the next one
/// starts. Services and directories stay in it as long as files do: restoring files may need
/// services stopped, and directories can only be removed when empty.
pub(super) fn roll_back(
    directory: &Path,
    journal: &mut Journal,
    control: Control<'_>,
    by: By,
    before: &mut dyn FnMut(usize),
) -> Vec<String> {
    let mut failures = Vec::new();
    let mut done = Vec::new();
    for number in (0..journal.undo.len()).rev() {
        before(number + 1);
        let Some(undo) = journal.undo.get(number) else {
            continue;
        };
        if let Err(failure) = undo.apply(directory, control, by) {
            failures.push(failure.to_string());
            continue;
        }
        if undo.is_for_others() {
            done.push(undo.clone());
            continue;
        }
        journal.undo.remove(number);
        // If the disk was full, there is room again after the rollback.
        drop(journal.write(directory));
    }
    before(0);
    // If something could not be restored, its copy is kept for the user.
    let ended = if failures.is_empty() {
        forget(directory)
    } else {
        journal.tidy(&done);
        journal.write(directory)
    };
    failures.extend(ended.err().map(|failure| failure.to_string()));
    failures
}

/// Describes what could not be rolled back, and what to do about it.
#[must_use]
pub(crate) fn incomplete(host: &Host, left: &[String]) -> String {
    format!(
        "some changes could not be rolled back: {}; 'pvecm undo' retries that, as does the next \
         command that changes something within 15 minutes; the saved copies are in '{}'",
        left.join("; "),
        journal::directory(&host.paths).display()
    )
}

/// Removes temporary files that a killed command left next to a file.
fn sweep(path: &Path) {
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return;
    };
    let temporary = |found: &str| {
        let rest = found.strip_prefix(&*name.to_string_lossy());
        let number = rest.and_then(|rest| rest.strip_prefix(".tmp."));
        number.is_some_and(|number| number.bytes().all(|digit| digit.is_ascii_digit()))
    };
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if temporary(&entry.file_name().to_string_lossy()) {
            // Harmless if it stays.
            drop(fs::remove_file(entry.path()));
        }
    }
}

/// Writes the old cluster configuration as the newest version, if the changed one is still active.
fn restore_conf(
    conf: &Path,
    old: &Path,
    new: &[PathBuf],
    lock: Option<u64>,
    by: By,
) -> CommandResult {
    // This link only exists while the cluster file system is mounted.
    if conf.with_file_name("local").symlink_metadata().is_err() {
        return Err(CommandError::failed(format!(
            "cannot restore '{}' while the cluster file system is not mounted: start it with \
             'systemctl start pve-cluster'",
            conf.display()
        )));
    }
    let lock = lock.filter(|_| by == By::Next);
    let inherited = match lock {
        Some(number) => conf_file::inherited(conf, number)?,
        None => None,
    };
    let new: Vec<Vec<u8>> = new.iter().flat_map(fs::read).collect();
    if by == By::Next {
        let temporary = conf_file::temporary(conf);
        let begun = files::read(&temporary)?;
        // Only if it is ours: other nodes use the same temporary name.
        if begun.is_some_and(|begun| new.iter().any(|text| text.starts_with(&begun))) {
            files::remove(&temporary)?;
        }
    }
    let changed = || -> CommandResult<Option<Vec<u8>>> {
        let current = files::read(conf)?;
        Ok(current.filter(|current| new.contains(current)))
    };
    if changed()?.is_none() {
        return Ok(());
    }
    let _lock = match (inherited, lock) {
        (None, Some(_)) => Some(conf_file::take(conf)?),
        (inherited, _) => inherited,
    };
    let Some(current) = changed()? else {
        return Ok(());
    };
    let parse = |path: &Path, text: &[u8]| {
        ClusterConf::parse(text).map_err(|error| failed("use", path, &io::Error::other(error)))
    };
    let text = fs::read(old).map_err(|error| failed("read", old, &error))?;
    let old = parse(old, &text)?;
    let reached = new.iter().position(|text| *text == current);
    let between = new.iter().take(reached.unwrap_or(0));
    let between: Vec<ClusterConf> = between.flat_map(|text| ClusterConf::parse(text)).collect();
    let way = parse(conf, &current)?.rollback_steps(&between, &old);
    for (number, step) in way.iter().enumerate() {
        conf_file::write(conf, &step.text())?;
        if number + 1 < way.len() {
            await_taken(step);
            // An edit that was made during the wait stays.
            if files::read(conf)? != Some(step.text()) {
                break;
            }
        }
    }
    Ok(())
}

/// Gives the nodes time to apply a configuration before the next one.
fn await_taken(conf: &ClusterConf) {
    let ids: Vec<u32> = conf.nodes().iter().filter_map(|node| node.id).collect();
    let _waiting = waiting(&format!("all nodes to apply version {}", conf.version()));
    // If the daemon does not respond, it does not apply anything either.
    wait::until(STEP_TIMEOUT, || {
        let versions = ring::versions(&ids).unwrap_or_default();
        let mut behind = versions
            .values()
            .filter(|version| **version < conf.version());
        behind.next().is_none().then_some(())
    });
}

/// Anything that is left in the directory was created by others.
fn remove_if_empty(path: &Path) -> CommandResult {
    use io::ErrorKind::{DirectoryNotEmpty, NotFound};
    match fs::remove_dir(path) {
        Err(error) if !matches!(error.kind(), NotFound | DirectoryNotEmpty) => {
            Err(failed("remove", path, &error))
        }
        _ => Ok(()),
    }
}

impl Undo {
    fn apply(&self, directory: &Path, control: Control<'_>, by: By) -> CommandResult {
        match self {
            Self::Conf {
                path,
                old,
                new,
                lock,
            } => {
                let new: Vec<PathBuf> = new.iter().map(|copy| directory.join(copy)).collect();
                restore_conf(path, &directory.join(old), &new, *lock, by)
            }
            Self::Absent { path } => {
                sweep(path);
                files::remove(path)
            }
            Self::File {
                path,
                copy,
                mode,
                owner,
            } => {
                sweep(path);
                let copy = directory.join(copy);
                let content = fs::read(&copy).map_err(|error| failed("read", &copy, &error))?;
                // A file that could not be changed cannot be replaced either.
                let is_same = |found: fs::Metadata| {
                    found.is_file()
                        && found.mode() & 0o7777 == *mode
                        && owner.is_none_or(|it| it == (found.uid(), found.gid()))
                        && fs::read(path).is_ok_and(|it| it == content)
                };
                if path.symlink_metadata().is_ok_and(is_same) {
                    return Ok(());
                }
                if let Some(above) = path.parent() {
                    files::make_directory(above)?;
                }
                files::replace_as(path, &content, *mode, *owner)
            }
            Self::Link { path, target } => {
                files::remove(path)?;
                symlink(target, path).map_err(|error| failed("link", path, &error))
            }
            Self::Services { verb, units } => {
                let units: Vec<&str> = units.iter().map(String::as_str).collect();
                control(verb, &units)
            }
            Self::Command { says, line } => {
                let shown = ShellCommand::program(line.first().map_or("", String::as_str));
                let ended = program_line(line).shown_as(shown).apart().output();
                ended
                    .map(drop)
                    .map_err(|failure| failure.context(format!("cannot {says}")))
            }
            // Not moved yet, or moved back already.
            Self::Moved { to, .. } if to.symlink_metadata().is_err() => Ok(()),
            Self::Moved { from, to } => {
                fs::rename(to, from).map_err(|error| failed("move back", from, &error))
            }
            Self::Copy { path } if path.symlink_metadata().is_err() => Ok(()),
            Self::Copy { path } => {
                fs::remove_dir_all(path).map_err(|error| failed("remove", path, &error))
            }
            Self::NoDirectory { path } => remove_if_empty(path),
        }
    }
}
