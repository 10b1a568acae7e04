//! Requests that [`Command`](super::Command) cannot express: other programs match on it, so it gets no
//! new variants, and their options no new fields.

use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, Error, FromArgMatches as _};
use corosync_os::cli::with_both_spellings;

use super::{Cli, Show, commands};
use crate::change::add::{Add, Joining};
use crate::change::create::{self, Create};
use crate::change::leave::{self, Leave};
use crate::change::mark::{self, Marked, Marking};
use crate::change::qdevice::On;
use crate::change::readd::{self, Readd};
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::terminal::output::Format;

const KEEP_SSHD_CONFIG: &str = "keep-sshd-config";
const DISABLE_STORAGE: &str = "separate-storage";
const MARK: &str = "Mark a node as one that sleeps, or only votes";
const MARK_EFFECT: &str = "\
While the cluster has quorum, 'status', 'doctor', 'watch', the metrics and the web page then do not report that \
the node is off, or that it does not run pve-cluster. Its votes count as before. Run it on any member.";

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
    /// With `--separate-storage`.
    Leave(Leave),
    QdeviceOn(On),
    /// `node mark`; `node unmark` has no marks.
    Mark {
        args: Marking,
        dry_run: bool,
    },
}

/// Adds these requests to the definition of a command, and `--json` where it has `--output-format`.
pub(super) fn complete(command: Command) -> Command {
    with_both_spellings(match command.get_name() {
        "link" => {
            let list = Show::augment_args(Command::new("list")).display_order(0);
            command
                .subcommand(list.about("List the links, with the address and state of each node"))
        }
        "node" => {
            let mark = Marking::augment_args(Command::new("mark")).about(MARK);
            let unmark = Marked::augment_args(Command::new("unmark"));
            command
                .subcommand(mark.long_about(format!("{MARK}.\n\n{MARK_EFFECT}")))
                .subcommand(unmark.about("Remove the marks of a node"))
        }
        "qdevice" => command.subcommand(On::augment_args(Command::new("on")).hide(true)),
        "leave" => command.arg(
            Arg::new(DISABLE_STORAGE)
                .long(DISABLE_STORAGE)
                .action(ArgAction::SetTrue)
                .help("Disable the storages that this node shares with the cluster, on this node only"),
        ),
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
            Some(("node", node)) => {
                if let Some((action @ ("mark" | "unmark"), given)) = node.subcommand() {
                    let args = match action {
                        "mark" => Marking::from_arg_matches(given)?,
                        _ => Marking {
                            marked: Marked::from_arg_matches(given)?,
                            marks: Vec::new(),
                        },
                    };
                    let dry_run = given.get_flag("dry_run");
                    return Ok(Self::Mark { args, dry_run });
                }
            }
            Some(("qdevice", qdevice)) => {
                if let Some(on) = qdevice.subcommand_matches("on") {
                    return On::from_arg_matches(on).map(Self::QdeviceOn);
                }
            }
            Some(("leave", given)) if given.get_flag(DISABLE_STORAGE) => {
                return Leave::from_arg_matches(given).map(Self::Leave);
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
            Self::Mark { args, dry_run } => mark::run(&Host::this()?, args, *dry_run),
            Self::QdeviceOn(args) => args.run(&Host::this()?),
            Self::Leave(args) => leave::run_disabling(&Host::this()?, args, true),
            Self::MetricsAsJson => commands::metrics::as_json(&Host::this()?),
            Self::Create(args) => create::run_keeping(&Host::this()?, args, true),
            Self::Add(args) => Joining::new(&Host::this()?, args, true).first(),
            Self::Readd(args) => readd::run_keeping(&Host::this()?, args, true),
        }
    }
}
