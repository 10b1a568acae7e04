//! A shared SSH connection to another host, so that users with a password or passphrase are asked
//! only once.
//!
//! The first login starts an OpenSSH master process, and later commands use its socket. If that is
//! not possible, or the master has exited, each command logs in by itself.
//!
//! Invariant: only root can access the socket. The master exits with the [`Connection`], even if
//! the join fails or is interrupted; after a kill, it exits when it was idle for the idle time.

use std::fmt;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::command::{Program, program};
use crate::host::files::failed;
use crate::host::terminal::output::waiting;

/// Runs a program until it exits, and returns its output.
pub(crate) type Run<'a> = &'a dyn Fn(&str, &[String]) -> CommandResult<String>;

/// Creates the command line of ssh or a program like it. If that may prompt for a password, it
/// starts with its own signals instead of the ones that this command blocks, so that Ctrl-C ends it.
/// Others finish: it must be known what they have changed.
pub(crate) fn ssh_program(name: &str, args: &[String]) -> Program {
    let plain = program(name, args);
    if args.iter().any(|arg| arg == SILENT) {
        return plain;
    }
    let words = ["--default-signal=HUP,INT,TERM".to_owned(), name.to_owned()];
    program("env", words.iter().chain(args)).shown_as(plain.shown())
}

/// Option of ssh without user input.
const SILENT: &str = "BatchMode=yes";
/// Time limit for a login in seconds, without the user's input.
const LOGIN: u8 = 10;
/// Keepalive interval in seconds. A dead member is detected after three intervals; the socket does
/// not show it.
const ALIVE: u8 = 5;
/// Errors of ssh that a retry would not fix. The last one means that ssh was killed by a signal.
const FINAL: [&str; 4] = [
    "Permission denied",
    "Host key verification failed",
    "ssh: ",
    "signal: ",
];

/// A connection as root to a member.
pub(crate) struct Connection<'a> {
    member: String,
    directory: PathBuf,
    idle: Duration,
    /// Whether a master runs with its socket in the directory.
    is_shared: bool,
    run: Run<'a>,
}

impl fmt::Debug for Connection<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut connection = f.debug_struct("Connection");
        let member = connection.field("member", &self.member);
        member.finish_non_exhaustive()
    }
}

impl<'a> Connection<'a> {
    /// Creates the connection without logging in. Pauses between commands are never longer than
    /// `idle`.
    pub(crate) fn new(host: &Host, member: &str, idle: Duration, run: Run<'a>) -> Self {
        let directory = format!("run/pvecm-ssh.{}", std::process::id());
        Self {
            member: member.to_owned(),
            directory: host.paths.at(directory),
            idle,
            is_shared: false,
            run,
        }
    }

    /// Whether root of this node can log in without user input.
    pub(crate) fn login_silently(&mut self) -> bool {
        if self.is_shared && self.remote(&["true"]).is_ok() {
            return true;
        }
        match self.start(true) {
            Ok(()) => true,
            Err(failure) => !is_final(&failure) && self.remote(&["true"]).is_ok(),
        }
    }

    /// Logs in; ssh may prompt on the terminal. Returns whether later commands can share the
    /// connection.
    ///
    /// # Errors
    /// If the member rejects the login.
    pub(crate) fn login_with_prompt(&mut self) -> CommandResult<bool> {
        match self.start(false) {
            Ok(()) => Ok(true),
            Err(failure) if is_final(&failure) => Err(failure),
            Err(_) => Ok(false),
        }
    }

    /// Runs a command on the member.
    ///
    /// # Errors
    /// If it fails, or the member is unreachable.
    pub(crate) fn remote(&self, command: &[&str]) -> CommandResult<String> {
        self.run_through("ssh", &[], command)
    }

    /// Runs a script that reads and writes any bytes. Input and output are in Base64, which only this node converts.
    /// Other users can see the input.
    ///
    /// # Errors
    /// If it fails, or the host is unreachable.
    pub(crate) fn remote_binary(&self, script: &str, input: &str) -> CommandResult<String> {
        let convert = r#"set -o pipefail; base64 -d <<<"$0" | ssh "$@" | base64 -w 0"#;
        self.run_through("bash", &["-c", convert, input], &[script])
    }

    /// Runs a program that takes the arguments of ssh after its `own` ones.
    fn run_through(&self, name: &str, own: &[&str], command: &[&str]) -> CommandResult<String> {
        let mut args = Vec::from_iter(own.iter().map(|&word| word.to_owned()));
        args.extend(self.options());
        args.extend(["-l", "root", &self.member, "--"].map(str::to_owned));
        args.extend(command.iter().map(|&word| word.to_owned()));
        let _waiting = waiting(&format!("a response from '{}' over SSH", self.member));
        (self.run)(name, &args)
    }

    /// Options for ssh without user input.
    pub(crate) fn options(&self) -> Vec<String> {
        let mut options = [SILENT.to_owned(), format!("ConnectTimeout={LOGIN}")].to_vec();
        options.extend(self.sharing());
        given(&options)
    }

    /// The option that makes ssh use the master, if there is one.
    pub(crate) fn sharing(&self) -> Option<String> {
        let socket = self.directory.join("master");
        let option = format!("ControlPath={}", socket.display());
        self.is_shared.then_some(option)
    }

    /// Starts the master.
    fn start(&mut self, is_silent: bool) -> CommandResult {
        self.end();
        let made = DirBuilder::new().mode(0o700).create(&self.directory);
        made.map_err(|error| failed("make directory", &self.directory, &error))?;
        self.is_shared = true;
        let mut options = vec![
            format!("ConnectTimeout={LOGIN}"),
            format!("ServerAliveInterval={ALIVE}"),
            "ControlMaster=yes".to_owned(),
            format!("ControlPersist={}", self.idle.as_secs()),
        ];
        options.extend(self.sharing());
        if is_silent {
            options.push(SILENT.to_owned());
        }
        let mut args = given(&options);
        args.extend(["-l", "root", &self.member, "--", "true"].map(str::to_owned));
        let started = (self.run)("ssh", &args).map(drop);
        started.inspect_err(|_: &CommandError| self.end())
    }

    /// Stops the master, if there is one, and removes the files of a killed command with the same
    /// PID.
    fn end(&mut self) {
        if self.is_shared {
            let mut args = given(&self.sharing().into_iter().collect::<Vec<_>>());
            args.extend(["-O", "exit", &self.member].map(str::to_owned));
            // If this fails, it has exited already, or will when idle.
            drop((self.run)("ssh", &args));
        }
        self.is_shared = false;
        drop(fs::remove_dir_all(&self.directory));
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

fn is_final(failure: &CommandError) -> bool {
    FINAL.iter().any(|text| failure.text().contains(text))
}

/// Converts options to arguments.
fn given(options: &[String]) -> Vec<String> {
    let each = options.iter();
    each.flat_map(|option| ["-o".to_owned(), option.clone()])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::stop::Signals;
    use crate::test_support::AssertText as _;

    #[test]
    fn signal_ends_only_programs_with_prompt() {
        let _signals = Signals::block().unwrap();
        let run = |option: &str| {
            let args = ["-c", "kill -INT $$; echo done", option].map(str::to_owned);
            ssh_program("sh", &args).output()
        };
        let failure = run("ConnectTimeout=10").unwrap_err().to_string();
        failure.assert_contains("signal: 2");
        failure.assert_lacks("env");
        assert_eq!(run(SILENT).unwrap(), "done\n");
    }
}
