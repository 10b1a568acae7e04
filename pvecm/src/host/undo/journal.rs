//! The journal of a change: how to roll it back, on this node's disk.
//!
//! It is written before each change is made, and removed when all of them count. What a change
//! replaces is copied to the journal's directory. Journals of earlier versions are read as well.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use openssl::asn1::Asn1Time;
use serde::{Deserialize, Serialize};

use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, Owner, SECRET, failed};
use crate::host::public_keys::{gained, lost};
use crate::host::services::Verb;
use crate::host::{Paths, unix_time};

/// After this time, the user decides what happens to an interrupted change.
const RECENT: Duration = Duration::from_secs(900);
/// The journal inside the directory.
const JOURNAL: &str = "journal.json";

/// The journal.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Journal {
    /// The user's command, for messages.
    pub(super) command: String,
    /// ID of the boot during which the changes were made.
    #[serde(default)]
    boot: String,
    /// Time of the last write, in seconds since 1970.
    #[serde(default)]
    pub(super) at: u64,
    pub(super) undo: Vec<Undo>,
    /// Root's file of keys with its text at the start, if it is a link into the tree.
    #[serde(default)]
    pub(super) linked_keys: Option<(PathBuf, String)>,
}

/// How to roll back one change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Undo {
    /// Nothing existed at this path.
    Absent { path: PathBuf },
    /// There was a file; its content is in the journal's directory.
    File {
        path: PathBuf,
        copy: String,
        mode: u32,
        #[serde(default)]
        owner: Option<Owner>,
    },
    /// There was a symbolic link.
    Link { path: PathBuf, target: PathBuf },
    /// Runs a command of the service manager on these units.
    Services { verb: String, units: Vec<String> },
    /// Runs a program, such as ssh with a script for another node. `says` completes the sentence
    /// "this would ...".
    Command { says: String, line: Vec<String> },
    /// A file was moved away as a whole.
    Moved { from: PathBuf, to: PathBuf },
    /// There was no directory.
    NoDirectory { path: PathBuf },
    /// There was no directory, and all that is in it now is a copy.
    Copy { path: PathBuf },
    /// The cluster had another configuration. The old one and all that replaced it are in the
    /// journal's directory.
    Conf {
        path: PathBuf,
        old: String,
        new: Vec<String>,
        lock: Option<u64>,
    },
}

/// Directory of the journal.
#[must_use]
pub(crate) fn directory(paths: &Paths) -> PathBuf {
    paths.database("pvecm-undo")
}

/// An interrupted change that was not rolled back yet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InterruptedCommand {
    /// The command.
    pub command: String,
    /// When it was interrupted, for messages.
    pub when: String,
    /// Rolling back might undo newer changes.
    pub is_stale: bool,
    /// The steps that roll it back.
    pub steps: Vec<String>,
}

impl Journal {
    /// An empty one for a command.
    pub(super) fn new(command: &str) -> Self {
        Self {
            command: command.to_owned(),
            boot: boot(),
            at: 0,
            undo: Vec::new(),
            linked_keys: None,
        }
    }

    pub(super) fn exists(directory: &Path) -> bool {
        directory.join(JOURNAL).exists()
    }

    pub(super) fn read(directory: &Path) -> CommandResult<Option<Self>> {
        let path = directory.join(JOURNAL);
        let Some(text) = files::read(&path)? else {
            return Ok(None);
        };
        let journal = serde_json::from_slice(&text);
        journal.map_err(|error| failed("read", &path, &io::Error::other(error)))
    }

    pub(super) fn write(&self, directory: &Path) -> CommandResult {
        let text = serde_json::to_vec(self).map_err(|error| {
            CommandError::failed(format!("cannot record how to undo this command: {error}"))
        })?;
        files::replace(&directory.join(JOURNAL), &text, SECRET)
    }

    /// The keys that `compare` finds between root's file and its saved version.
    fn changed_keys(
        &self,
        directory: &Path,
        compare: fn(&[u8], &[u8]) -> Option<String>,
    ) -> Option<String> {
        let saved = self.undo.iter().filter_map(|undo| match undo {
            Undo::File { path, copy, .. } if path.ends_with(".ssh/authorized_keys") => {
                Some((path, files::read(&directory.join(copy)).ok()??))
            }
            Undo::File { path, .. } if path.ends_with("config.db") => {
                let (link, text) = self.linked_keys.as_ref()?;
                Some((link, text.clone().into_bytes()))
            }
            _ => None,
        });
        // It may be a link into a mount that is gone.
        let mut changed =
            saved.filter_map(|(path, text)| compare(&files::read(path).ok()??, &text));
        changed.next()
    }

    /// The services that were stopped when files were changed: these files can only be restored
    /// while the services do not run.
    pub(super) fn stopped(&self) -> Vec<String> {
        let is_file = |undo: &Undo| {
            matches!(
                undo,
                Undo::Absent { .. } | Undo::File { .. } | Undo::Link { .. } | Undo::Moved { .. }
            )
        };
        let last = self.undo.iter().rposition(is_file).unwrap_or(0);
        let mut stopped = Vec::new();
        for (number, undo) in self.undo.iter().enumerate() {
            if let Undo::Services { verb, units } = undo {
                stopped.retain(|unit| !units.contains(unit));
                if *verb == Verb::Start.word() && number < last {
                    stopped.extend(units.iter().cloned());
                }
            }
        }
        stopped
    }

    /// Removes finished entries that only served other changes, once no other changes are left.
    /// Services that are to be stopped again must also be started again.
    pub(super) fn tidy(&mut self, done: &[Undo]) {
        if !self.undo.iter().all(Undo::is_for_others) {
            return;
        }
        let is = |undo: &Undo, verb: Verb| matches!(undo, Undo::Services { verb: it, .. } if *it == verb.word());
        let is_left = |undo: &Undo| !done.contains(undo);
        let stops = self.undo.iter().any(|it| is_left(it) && is(it, Verb::Stop));
        self.undo
            .retain(|undo| is_left(undo) || stops && is(undo, Verb::Start));
    }
}

/// ID of the current boot; empty if unknown.
fn boot() -> String {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    id.map(|id| id.trim().to_owned()).unwrap_or_default()
}

/// Whether the command of a journal is a join. What its cluster has revoked does not count after the rollback.
pub(crate) fn is_join(command: &str) -> bool {
    command.starts_with("pvecm add ")
}

/// The interrupted change, if there is one.
///
/// # Errors
/// If the journal cannot be read.
pub(crate) fn interrupted(directory: &Path) -> CommandResult<Option<InterruptedCommand>> {
    let Some(journal) = Journal::read(directory)? else {
        return Ok(None);
    };
    let at = Duration::from_secs(journal.at);
    let is_of_now = !journal.boot.is_empty() && journal.boot == boot();
    let is_recent = is_of_now && unix_time().abs_diff(at) <= RECENT;
    let time = libc::time_t::try_from(journal.at).ok().filter(|at| *at > 0);
    let time = time.and_then(|at| Asn1Time::from_unix(at).ok());
    let mut when = time.map_or_else(
        || "at an unknown time".to_owned(),
        |at| format!("on {}", *at),
    );
    if !is_of_now {
        when += ", before this system started";
    }
    let mut steps: Vec<String> = journal.undo.iter().rev().map(Undo::words).collect();
    let dropped = journal.changed_keys(directory, lost);
    steps
        .extend(dropped.map(|keys| format!("take root's access away from these SSH keys: {keys}")));
    // Only the user may let revoked keys in again.
    let keys = journal.changed_keys(directory, gained);
    let unless = match is_join(&journal.command) {
        true => "",
        false => ", unless they were revoked",
    };
    steps.extend(
        keys.iter()
            .map(|keys| format!("let these SSH keys log in as root again{unless}: {keys}")),
    );
    Ok(Some(InterruptedCommand {
        command: journal.command,
        when,
        is_stale: keys.is_some() || !is_recent && journal.undo.iter().any(Undo::replaces),
        steps,
    }))
}

/// Keeps the current state, and removes the journal with all copies.
///
/// # Errors
/// If the journal cannot be removed.
pub(crate) fn forget(directory: &Path) -> CommandResult {
    files::remove(&directory.join(JOURNAL))?;
    fs::remove_dir_all(directory).map_err(|error| failed("remove", directory, &error))
}

impl Undo {
    /// Whether it overwrites what exists now.
    fn replaces(&self) -> bool {
        match self {
            Self::Services { verb, .. } => verb == Verb::Stop.word(),
            Self::NoDirectory { .. } => false,
            _ => true,
        }
    }

    /// Whether it only serves other changes, and can be repeated with them.
    pub(super) fn is_for_others(&self) -> bool {
        matches!(self, Self::Services { .. } | Self::NoDirectory { .. })
    }

    fn words(&self) -> String {
        match self {
            Self::Absent { path } | Self::Copy { path } => format!("remove '{}'", path.display()),
            Self::NoDirectory { path } => format!("remove '{}' if it is empty", path.display()),
            Self::Services { verb, units } => format!("{verb} {}", units.join(" ")),
            Self::Command { says, .. } => says.clone(),
            Self::Conf { path, .. } => {
                format!("restore '{}', unless it was modified since", path.display())
            }
            Self::File { path, .. } | Self::Link { path, .. } | Self::Moved { from: path, .. } => {
                format!("restore '{}'", path.display())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_that_cannot_be_recorded_leaves_the_journal_as_it_is() {
        use std::os::unix::ffi::OsStringExt as _;

        let (directory, mut journal) = (tempfile::tempdir().unwrap(), Journal::new("pvecm create"));
        journal.write(directory.path()).unwrap();
        let path = std::ffi::OsString::from_vec(b"/\xff".to_vec()).into();
        journal.undo.push(Undo::Absent { path });
        assert!(journal.write(directory.path()).is_err());
        assert!(Journal::read(directory.path()).unwrap().is_some());
    }

    #[test]
    fn retried_stop_keeps_its_start() {
        let services = |verb: &str| Undo::Services {
            verb: verb.to_owned(),
            units: vec!["pve-cluster".to_owned()],
        };
        let directory = Undo::NoDirectory { path: "/a".into() };
        let (start, stop) = (services("start"), services("stop"));
        let mut journal = Journal::new("pvecm create");
        journal.undo = vec![start.clone(), directory.clone(), stop.clone()];
        journal.tidy(&[directory.clone(), start.clone()]);
        assert_eq!(journal.undo, [start.clone(), stop.clone()]);
        journal.undo = vec![directory.clone(), start.clone()];
        journal.tidy(&[start]);
        assert_eq!(journal.undo, [directory]);
    }
}
