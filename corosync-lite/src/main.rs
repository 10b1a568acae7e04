//! The `corosync-lite` daemon.

use std::io::Write as _;
use std::process::{ExitCode, exit};
use std::time::Duration;

use corosync_lite::client::cfg::Cfg;
use corosync_lite::daemon::cli::{self, Command, code};
use corosync_lite::daemon::run;
use corosync_lite::{status, text};
use corosync_os::cli::{Waiting, colour};

fn main() -> ExitCode {
    let cli = match cli::parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(stop) => {
            let written = match stop.code {
                0 => text::write(&mut std::io::stdout(), &stop.text),
                _ => text::write(&mut std::io::stderr(), &stop.text),
            };
            return written.map_or(code::USAGE, |()| stop.code).into();
        }
    };
    match cli.command {
        Some(Command::Status { json }) => return show_status(json).into(),
        Some(Command::Reload) => return reload().into(),
        None => {}
    }
    // A thread that still waits for the resolver must not block the exit.
    exit(run(&cli).into())
}

fn reload() -> u8 {
    /// Names in the configuration may have to be resolved.
    const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
    let waiting = Waiting::begin("the daemon to reload", |line| complain(&line));
    let reloaded = Cfg::connect(RELOAD_TIMEOUT).and_then(|mut service| service.reload());
    drop(waiting);
    let Err(error) = reloaded else { return 0 };
    if error.status().is_some() && !error.is_busy() {
        complain(&"cannot reload the configuration: the daemon rejected it; see its log");
    } else {
        complain(&format!("cannot reload the configuration: {error}"));
    }
    code::USAGE
}

/// Reports why a command failed; a missing reader is ignored.
fn complain(error: &dyn std::fmt::Display) {
    text::write(&mut std::io::stderr(), &format!("corosync-lite: {error}\n")).ok();
}

fn show_status(json: bool) -> u8 {
    let waiting = Waiting::begin("the daemon", |line| complain(&line));
    let asked = status::ask();
    drop(waiting);
    let status = match asked {
        Ok(status) => status,
        Err(error) => {
            complain(&error);
            return code::USAGE;
        }
    };
    let mut output = std::io::stdout();
    let written = if json {
        let written = serde_json::to_writer_pretty(&mut output, &status);
        written
            .map_err(std::io::Error::from)
            .and_then(|()| writeln!(output))
    } else {
        output.write_all(colour::for_stdout(&status.to_string(), stressed).as_bytes())
    };
    match written {
        Ok(()) if status.quorum.quorate => 0,
        Ok(()) => code::NO_QUORUM,
        // The reader has gone.
        Err(_) => code::USAGE,
    }
}

/// The colour of a line of the status.
fn stressed(line: &str) -> colour::Part {
    match line.starts_with("Quorum:") {
        true if line.starts_with("Quorum:  yes") => colour::word(line, "yes", colour::GOOD),
        true => colour::word(line, "NO", colour::BAD),
        false => colour::word(line, "down (", colour::BAD)
            .map(|(at, style)| (at.start..at.end - 2, style)),
    }
}
