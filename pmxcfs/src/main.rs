//! The `pmxcfs` daemon.

use std::process::{ExitCode, exit};

use corosync_os::{
    background::{self, Parent, Side},
    text,
};
use pmxcfs::{
    cli::{self, Cli},
    daemon::{logging, run, settings},
};
use pmxcfs_client::messages::EXIT_FAILURE;

fn main() -> ExitCode {
    let cli = match cli::parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(stop) => {
            let written = match stop.code {
                0 => text::write(&mut std::io::stdout(), &stop.text),
                _ => text::write(&mut std::io::stderr(), &stop.text),
            };
            return if written.is_ok() {
                stop.code.into()
            } else {
                EXIT_FAILURE.into()
            };
        }
    };
    if let Some(code) = cli.run_command() {
        return code.into();
    }
    let parent = if cli.foreground {
        Parent::none()
    } else {
        match background::detach(EXIT_FAILURE) {
            Ok(Side::Parent(code)) => return code.into(),
            Ok(Side::Daemon(parent)) => parent,
            Err(error) => {
                eprintln!("pmxcfs: cannot go to the background: {error}");
                return EXIT_FAILURE.into();
            }
        }
    };
    let code = serve(cli, parent);
    // Threads that wait for the kernel or for other nodes must not keep the process alive:
    // everything that must be stored has been stored by now.
    exit(i32::from(code))
}

fn serve(mut cli: Cli, parent: Parent) -> u8 {
    let log = match logging::start(cli.foreground, cli.debug) {
        Ok(log) => log,
        Err(error) => {
            eprintln!("pmxcfs: cannot start logging: {error}");
            return EXIT_FAILURE;
        }
    };
    for warning in settings::add(
        &mut cli,
        std::env::args_os(),
        pmxcfs_client::settings::PATH.as_ref(),
    ) {
        tracing::warn!("{warning}");
    }
    match run(&cli, log, parent) {
        Ok(()) => 0,
        Err(error) => {
            // Some errors span several lines: a list of problems and how to fix them.
            for line in format!("{error:#}").lines() {
                tracing::error!("{line}");
            }
            EXIT_FAILURE
        }
    }
}
