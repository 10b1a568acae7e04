//! The subcommands of `pmxcfs`, on a database or on the mount: `check`, `repair`, `backup` and others.
//!
//! Read-only commands work while the daemon runs. The others take the lock of the daemon first, and
//! keep the files that they replace; or they make ordinary changes in the mounted tree.

mod access;
mod amend;
mod archive;
mod conflicts;
mod content;
mod copies;
mod dependents;
mod diff;
mod effects;
mod history;
mod host;
mod host_setup;
mod inspect;
mod lock;
mod loss;
mod members;
mod mount;
mod output;
mod paths;
mod repair;
mod replace;
mod rollback;
mod rollout;
mod root_keys;
mod secrets;
mod shown;
mod stop_waiting;
mod streams;
mod time;
mod watch;

use std::{
    ffi::{OsStr, OsString},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use anyhow::{Result, anyhow};
use corosync_os::{cli::Waiting, text};

use self::copies::Extent;
pub use self::{
    conflicts::{Comparison, Conflicts, Resolution, count as count_conflicts},
    dependents::Dependents,
    history::{HistoryError, PathHistory},
    rollout::{
        ServiceProblem, StoppedRollout, service_problems, shared_services, stopped_rollouts,
    },
    watch::run_with_input,
};
use crate::{
    address::node_name,
    daemon::{
        Command, MountCommand, Reading,
        cli::{self, Cli, EXIT_FAILURE},
    },
    files,
    memdb::Tree,
    source::Need,
    store::{self, CommandLock, DB_FILE, InstanceLock, LockError, Report, StoreError},
    sweeper::Sweeper,
};

/// Default database of a node.
const OWN_DATABASE: &str = "/var/lib/pve-cluster/config.db";
/// Exit code of `check` for a database that works, but should be repaired.
pub const EXIT_ODD: u8 = 2;
/// Exit code of `check` for a database that the daemon rejects.
pub const EXIT_REFUSED: u8 = 3;

/// The database that a command works on.
#[derive(Debug)]
struct Database {
    path: PathBuf,
    /// Whether it is the default database of this node.
    is_own: bool,
    /// Name of this node.
    node: String,
    /// If it is an archive: the place in it that the user has named, and what the command needs.
    place: Option<OsString>,
    need: Need,
}

impl Database {
    fn new(named: Option<&Path>) -> Self {
        let path = match named {
            Some(path) if path.is_dir() && !files::is_standard_stream(path) => path.join(DB_FILE),
            Some(path) => path.to_path_buf(),
            None => OWN_DATABASE.into(),
        };
        Self {
            is_own: path == Path::new(OWN_DATABASE),
            path,
            node: node_name().unwrap_or_else(|_| "localhost".to_owned()),
            place: None,
            need: Need::Anything,
        }
    }

    /// A database or backup to read from.
    fn backup(named: Option<&Path>, reading: &Reading, need: Need) -> Self {
        Self {
            place: reading.from.clone(),
            need,
            ..Self::new(named)
        }
    }

    fn check(&self) -> Result<Report, StoreError> {
        let host_conf = self.is_own.then_some(Path::new(mount::HOST_CONF));
        store::check_on(&self.path, host_conf)
    }

    fn is_in_directory_of_a_daemon(&self) -> bool {
        self.is_own || self.dir().join(InstanceLock::FILE).exists() || store::is_served(self.dir())
    }

    /// Whether a daemon starts with this file. Any other is a backup.
    fn is_of_a_daemon(&self) -> bool {
        self.path.ends_with(DB_FILE) && self.is_in_directory_of_a_daemon()
    }

    /// Locks the database, so that no daemon uses it. `action` is a verb for the error message.
    fn lock(&self, action: &str) -> Result<Option<CommandLock>> {
        // No lock file is created for a copy elsewhere: no daemon serves it.
        if !self.is_in_directory_of_a_daemon() {
            return Ok(None);
        }
        self.lock_anywhere(action).map(Some)
    }

    /// Like [`Database::lock`], for commands that add to a database: two at once would lose changes.
    fn lock_anywhere(&self, action: &str) -> Result<CommandLock> {
        CommandLock::acquire(self.dir()).map_err(|error| match error {
            LockError::Held { holder, .. } => {
                let by = holder.map_or("another process".to_owned(), |pid| format!("process {pid}"));
                anyhow!(
                    "cannot {action} '{}': {by} is using it; if that is the daemon, run 'systemctl stop \
                     pve-cluster' first",
                    self.path.display()
                )
            }
            error @ LockError::Io { .. } => error.into(),
        })
    }

    fn dir(&self) -> &Path {
        files::directory_of(&self.path)
    }
}

/// The tree in a database or backup; if it is damaged, the tree that a repair would produce.
pub(crate) fn readable_tree(path: &Path) -> Result<Tree> {
    Ok(Database::new(Some(path)).content()?.tree)
}

/// Runs a command; returns the exit code of the program.
#[must_use]
pub fn run(command: &Command) -> u8 {
    run_with(command, |out| {
        shown::execute(command, &Reading::default(), false, out)
    })
}

/// Like [`run`], for the command of a command line, if it has one, in the format that it asks for.
#[must_use]
pub fn run_line(cli: &Cli) -> Option<u8> {
    if let Some(command) = &cli.on_mount {
        let mut out = Output {
            stdout: io::stdout().lock(),
            needs_reader: false,
        };
        return Some(execute_on_mount(command, &mut out).unwrap_or_else(|error| fail(&error)));
    }
    let command = cli.command.as_ref()?;
    Some(run_with(command, |out| execute_line(cli, command, out)))
}

fn execute_on_mount(command: &MountCommand, out: &mut dyn io::Write) -> Result<u8> {
    let done = match command {
        MountCommand::Lock(options) => return lock::run(options),
        MountCommand::Locks {
            json,
            mount,
            database,
        } => lock::list(&mount.mountpoint, database.as_deref(), *json, out),
        MountCommand::Access {
            json,
            mount,
            action,
        } => match action {
            None => access::list(&mount.mountpoint, *json, out),
            Some(action) => access::run(action),
        },
        MountCommand::Rollout(options) => rollout::run(options),
        MountCommand::Share(options) => rollout::share(options, out),
        MountCommand::Shares {
            json,
            mount,
            action,
        } => {
            return rollout::shares(&mount.mountpoint, *json, action.as_ref(), out);
        }
        MountCommand::StopWaiting { mount, runtime_dir } => {
            stop_waiting::run(&mount.mountpoint, runtime_dir, out)
        }
        MountCommand::Unshare { name, mount } => rollout::unshare(&mount.mountpoint, name, out),
    };
    done.map(|()| 0)
}

fn execute_line(cli: &Cli, command: &Command, out: &mut dyn io::Write) -> Result<u8> {
    match cli.merge() {
        Some(args) => conflicts::proposal::run(args, out).map(|()| 0),
        None => shown::execute(command, &cli.reading, cli.is_json(), out),
    }
}

/// Runs a command line, given without the program name, in this process. Returns what it prints.
///
/// # Errors
/// If the line is not a command, or the command fails.
pub fn output_of(words: &[&OsStr]) -> Result<String> {
    let line = [OsStr::new("pmxcfs")]
        .into_iter()
        .chain(words.iter().copied());
    let cli = cli::parse(line.map(OsStr::to_owned)).map_err(|stop| anyhow!(stop.text))?;
    let command = cli.command.as_ref().ok_or_else(|| anyhow!("no command"))?;
    let mut out = Vec::new();
    match cli.merge() {
        Some(args) => conflicts::proposal::run(args, &mut out)?,
        None => drop(execute(command, &cli.reading, &mut out)?),
    }
    Ok(String::from_utf8_lossy(&out).into_owned())
}

/// Standard output. If its reader leaves early, as `head` does, the command still finishes, and its exit
/// code tells the result.
struct Output {
    stdout: io::StdoutLock<'static>,
    /// Whether the command ends with its reader.
    needs_reader: bool,
}

impl Output {
    fn or_discarded<T>(&self, result: io::Result<T>, discarded: T) -> io::Result<T> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe && !self.needs_reader => {
                Ok(discarded)
            }
            result => result,
        }
    }
}

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.stdout.write(bytes);
        self.or_discarded(written, bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.stdout.flush();
        self.or_discarded(flushed, ())
    }
}

fn run_with(command: &Command, execute: impl FnOnce(&mut Output) -> Result<u8>) -> u8 {
    let _sweeper = Sweeper::start();
    // A backup that was not read to its end is none.
    let is_backup = streams::is_output(command);
    let mut out = Output {
        stdout: io::stdout().lock(),
        needs_reader: is_backup || matches!(command, Command::Watch(_)),
    };
    let done = streams::check(command).and_then(|()| execute(&mut out));
    match done.and_then(|code| Ok(out.flush().map(|()| code)?)) {
        Ok(code) => code,
        Err(error) if is_broken_pipe(&error) && !is_backup => 0,
        Err(error) => fail(&error),
    }
}

/// Reports an error, and returns its exit code.
fn fail(error: &anyhow::Error) -> u8 {
    // If standard error cannot be written, there is no other place to report it.
    text::write(&mut io::stderr(), &format!("pmxcfs: {error:#}\n")).ok();
    EXIT_FAILURE
}

fn execute(command: &Command, reading: &Reading, out: &mut dyn io::Write) -> Result<u8> {
    let backup = |named, need| Database::backup(named, reading, need);
    let part = |named| backup(named, Need::Part);
    let done = match command {
        Command::Check { target } => {
            return inspect::check(&backup(target.path(), Need::Whole), out);
        }
        Command::Repair { target } => repair::run(&Database::new(target.path()), out),
        Command::Backup {
            file,
            full,
            keep,
            database,
        } => {
            let extent = Extent::new(*full, *keep);
            let database = backup(database.path(), Need::Whole);
            copies::backup(&database, file.as_deref(), extent, out)
        }
        Command::RestoreHost { file } => {
            host::restore(&backup(Some(file), Need::Whole), reading, out)
        }
        Command::Restore {
            file,
            any_mode,
            database,
        } => {
            let database = Database::new(database.path());
            let backup = backup(Some(file), Need::Whole);
            copies::restore(&database, &backup, *any_mode, reading.allows_loss, out)
        }
        Command::Ls {
            path,
            recursive,
            database,
        } => {
            let database = backup(database.path(), Need::Anything);
            inspect::list(&database, path, *recursive, &mut |entry| {
                Ok(writeln!(out, "{entry}")?)
            })
        }
        Command::Cat { path, database } => {
            inspect::print(&backup(database.path(), Need::Anything), path, out)
        }
        Command::History {
            path,
            database,
            action,
        } => history::run(path.as_deref(), database, action.as_ref(), reading, out),
        Command::Export { file, database } => archive::export(&part(database.path()), file, out),
        Command::Import {
            file,
            any_mode,
            database,
        } => {
            let to = Database::new(database.path());
            archive::import(&to, &part(Some(file)), *any_mode, reading, out)
        }
        Command::Conflicts {
            json,
            database,
            mount,
            action,
        } => match action {
            None => conflicts::list(&mount.mountpoint, database.as_deref(), *json, out),
            Some(action) => conflicts::run(action, reading, out),
        },
        Command::Replace(args) => replace::run(args, reading, out),
        Command::Watch(options) => watch::run(options, out),
    };
    done.map(|()| 0)
}

/// Prints "waiting for `what`..." on standard error, unless the result is dropped within two seconds.
fn waiting(what: &str) -> Waiting {
    Waiting::begin(what, |line| {
        text::write(&mut io::stderr(), &format!("pmxcfs: {line}\n")).ok();
    })
}

/// Whether the reader of the output has closed the pipe.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let cause = error.root_cause().downcast_ref::<io::Error>();
    cause.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
