//! Requests that [`Command`](super::Command) cannot express: other programs match on it, so it gets no
//! new variants.

use clap::{ArgMatches, Args as _, Command, Error, FromArgMatches as _};
use corosync_os::cli::with_both_spellings;

use super::{Cli, Show, commands};
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::terminal::output::Format;

/// What a command line asks for.
#[derive(Debug)]
pub(super) enum Request {
    Command(Box<Cli>),
    /// `link list`.
    Links(Format),
    /// `metrics --json`.
    MetricsAsJson,
}

/// Adds these requests to the definition of a command, and `--json` where it has `--output-format`.
pub(super) fn complete(command: Command) -> Command {
    with_both_spellings(match command.get_name() {
        "link" => {
            let list = Show::augment_args(Command::new("list")).display_order(0);
            command
                .subcommand(list.about("List the links, with the address and state of each node"))
        }
        "metrics" => {
            let about = command.get_about().cloned().unwrap_or_default();
            let command = Show::augment_args(command).about(about);
            command.mut_arg("output_format", |format| format.conflicts_with("listen"))
        }
        _ => command,
    })
}

impl Request {
    pub(super) fn new(matches: &ArgMatches) -> Result<Self, Error> {
        let format = |matches| Show::from_arg_matches(matches).map(|it| it.output_format);
        match matches.subcommand() {
            Some(("link", link)) => {
                if let Some(list) = link.subcommand_matches("list") {
                    return format(list).map(Self::Links);
                }
            }
            Some(("metrics", metrics)) if format(metrics)? == Format::Json => {
                return Ok(Self::MetricsAsJson);
            }
            _ => {}
        }
        Cli::from_arg_matches(matches).map(|cli| Self::Command(Box::new(cli)))
    }

    pub(super) fn run(&self) -> CommandResult {
        match self {
            Self::Command(cli) => super::run(cli),
            Self::Links(format) => commands::links::run(&Host::this()?, *format),
            Self::MetricsAsJson => commands::metrics::as_json(&Host::this()?),
        }
    }
}
