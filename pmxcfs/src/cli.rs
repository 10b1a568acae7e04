//! Runs the subcommand of a command line.

use std::{
    ffi::OsStr,
    io::{self, Write as _},
};

use anyhow::{Result, anyhow};
use pmxcfs_admin::{
    access, commands::Command, conflicts, execute, jobs, shown, stop_waiting, streams,
};
use pmxcfs_client::messages::fail;
use pmxcfs_store::sweeper::Sweeper;

use crate::daemon::{
    AccessAction, MountCommand, SharesAction,
    cli::{self, Cli},
};

/// Runs the command of a command line, if it has one; returns the exit code of the program.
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
        MountCommand::Lock(options) => return jobs::run(&options.request()),
        MountCommand::Locks {
            json,
            mount,
            database,
        } => jobs::list(&mount.mountpoint, database.as_deref(), *json, out),
        MountCommand::Access {
            json,
            mount,
            action,
        } => match action {
            None => access::list(&mount.mountpoint, *json, out),
            Some(AccessAction::Set {
                directory,
                group,
                mode,
                force,
                mount,
            }) => access::set(&mount.mountpoint, directory, group, mode, *force),
            Some(AccessAction::Remove { directory, mount }) => {
                access::remove(&mount.mountpoint, directory)
            }
        },
        MountCommand::Rollout(options) => pmxcfs_shares::run(&options.request()),
        MountCommand::Share(options) => pmxcfs_shares::share(&options.request(), out),
        MountCommand::Shares {
            json,
            mount,
            action,
        } => {
            return pmxcfs_shares::shares(
                &mount.mountpoint,
                *json,
                action.as_ref().map(SharesAction::request).as_ref(),
                out,
            );
        }
        MountCommand::StopWaiting { mount, runtime_dir } => {
            stop_waiting::run(&mount.mountpoint, runtime_dir, out)
        }
        MountCommand::Unshare { name, mount } => {
            pmxcfs_shares::unshare(&mount.mountpoint, name, out)
        }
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

/// Whether the reader of the output has closed the pipe.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let cause = error.root_cause().downcast_ref::<io::Error>();
    cause.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
