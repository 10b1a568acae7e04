//! Requests that [`Command`](super::Command) cannot express: other programs match on it, so it gets no
//! new variants, and their options no new fields.

use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, Error, FromArgMatches as _};
use corosync_os::cli::with_both_spellings;

use super::{Cli, Show, commands};
use crate::change::add::{Add, Joining};
use crate::change::create::{self, Create};
use crate::change::readd::{self, Readd};
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::terminal::output::Format;

const KEEP_SSHD_CONFIG: &str = "keep-sshd-config";

/// What a command line asks for.
#[derive(Debug)]
pub(super) enum Request {
    Command(Box<Cli>),
    /// `link list`.
    Links(Format),
    /// `metrics --json`.
    MetricsAsJson,
    /// These three with `--keep-sshd-config`.
    Create(Box<Create>),
    Add(Box<Add>),
    Readd(Box<Readd>),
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
        "create" | "add" | "readd" => command.arg(
            Arg::new(KEEP_SSHD_CONFIG)
                .long(KEEP_SSHD_CONFIG)
                .action(ArgAction::SetTrue)
                .help("Do not add 'PermitRootLogin yes' to an SSH server that runs on its default"),
        ),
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
            Some((name @ ("create" | "add" | "readd"), given))
                if given.get_flag(KEEP_SSHD_CONFIG) =>
            {
                return Ok(match name {
                    "create" => Self::Create(Create::from_arg_matches(given)?.into()),
                    "add" => Self::Add(Add::from_arg_matches(given)?.into()),
                    _ => Self::Readd(Readd::from_arg_matches(given)?.into()),
                });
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
            Self::Create(args) => create::run_keeping(&Host::this()?, args, true),
            Self::Add(args) => Joining::new(&Host::this()?, args, true).first(),
            Self::Readd(args) => readd::run_keeping(&Host::this()?, args, true),
        }
    }
}
