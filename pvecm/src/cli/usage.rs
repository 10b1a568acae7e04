//! Help and usage errors, in the wording of Proxmox VE.

use clap::error::{ContextKind, ErrorKind};
use clap::{Command, CommandFactory as _, Error};
use corosync_os::cli::nearest;
use pmxcfs_client::commands::OF_PMXCFS;

use super::Cli;
use super::tree::AFTER_HELP;

/// The commands by task, the everyday ones first.
const TASKS: [(&str, &str); 6] = [
    (
        "Check the cluster",
        "status doctor nodes watch metrics login",
    ),
    (
        "Add and remove nodes",
        "create add token join-info delnode leave readd",
    ),
    ("Change the cluster", "link node qdevice renumber"),
    ("Recover", "quorum expected undo catch-up"),
    (
        "Keys and certificates",
        "certs ca updatecerts ssh-keys keygen rotate-keys plain",
    ),
    (
        "For scripts and services",
        "nextid wait-quorum serve addnode apiver mtunnel",
    ),
];

/// The commands that Proxmox VE's `pvecm` has too.
const OF_PROXMOX_VE: &str =
    "add addnode apiver ca create delnode expected keygen mtunnel nodes qdevice status updatecerts";
const HELP: &str = "\
'pvecm help COMMAND' shows its arguments and options. Commands that show something have --json,
those that change something --dry-run.
";

/// All commands, fully built: the parser adds some parts only when it runs.
pub(super) fn built() -> Command {
    let mut all = Cli::command();
    all.build();
    all
}

/// The command for a word, which may be an unambiguous abbreviation. Commands of Proxmox VE take
/// precedence, so that its abbreviations keep their meaning.
pub(super) fn command_of<'a>(all: &'a Command, word: &str) -> Option<&'a Command> {
    if let Some(exact) = all.find_subcommand(word) {
        return Some(exact);
    }
    let only = |names: &mut dyn Iterator<Item = &'static str>| {
        let mut fitting = names.filter(|name| name.starts_with(word));
        fitting.next().filter(|_| fitting.next().is_none())
    };
    let name = only(&mut OF_PROXMOX_VE.split(' ')).or_else(|| only(&mut names()))?;
    all.find_subcommand(name)
}

/// The names of all commands.
fn names() -> impl Iterator<Item = &'static str> {
    TASKS.iter().flat_map(|(_, names)| names.split(' '))
}

/// The list of commands.
pub(super) fn list(all: &Command) -> String {
    let mut text = "USAGE: pvecm <COMMAND> [ARGS] [OPTIONS]\n\n".to_owned();
    for (task, names) in TASKS {
        text += &format!("{task}:\n");
        for command in names
            .split(' ')
            .filter_map(|name| all.find_subcommand(name))
        {
            let about = command.get_about().cloned().unwrap_or_default();
            text += &format!("  {:<13}{about}\n", command.get_name());
        }
        text += "\n";
    }
    text + HELP
}

/// The help of the program: its commands and exit codes.
pub(super) fn overview(all: &Command) -> String {
    format!("{}\n{AFTER_HELP}\n", list(all))
}

/// The error for a word that is not a command.
pub(super) fn unknown(all: &Command, word: &str) -> String {
    // A single letter is near to every short name.
    let near = nearest(word, names().chain(["help"])).filter(|_| word.len() > 1);
    let rest = match near {
        _ if OF_PMXCFS.contains(&word) => {
            format!(
                "Did you mean 'pmxcfs {word}'? That program has the commands for files and backups.\n"
            )
        }
        Some(name) => format!("Did you mean 'pvecm {name}'? 'pvecm help' lists all commands.\n"),
        None => list(all),
    };
    format!("ERROR: unknown command 'pvecm {word}'\n{rest}")
}

/// The usage of a command, with one line for each of its forms.
pub(super) fn lines(command: &Command) -> Vec<String> {
    let mut lines: Vec<String> = command
        .get_subcommands()
        .filter(|action| !action.is_hide_set())
        .map(|action| line_of_action(command, action))
        .collect();
    if !command.is_subcommand_required_set() {
        lines.insert(0, line(command.get_name(), command));
    }
    lines
}

/// The usage of one action of a command.
pub(super) fn line_of_action(command: &Command, action: &Command) -> String {
    line(
        &format!("{} {}", command.get_name(), action.get_name()),
        action,
    )
}

fn line(name: &str, command: &Command) -> String {
    let positional = command.get_positionals().map(|arg| {
        let name = arg.get_id().as_str().replace('_', "-");
        let forms = arg.get_value_names().unwrap_or_default();
        if let Some(form) = forms.iter().find(|form| form.contains('=')) {
            format!("{form}...")
        } else if arg.is_required_set() {
            format!("<{name}>")
        } else {
            format!("[<{name}>]")
        }
    });
    let positional: Vec<String> = positional.collect();
    let mut options = command.get_opts();
    let has_flags = command
        .get_arguments()
        .any(|arg| !arg.is_positional() && arg.get_long() != Some("help"));
    let more = if options.next().is_some() || has_flags {
        " [OPTIONS]"
    } else {
        ""
    };
    format!("pvecm {name} {}{more}", positional.join(" "))
}

/// A usage error: a first line in the wording of Proxmox VE, lines with reasons, and the usage.
pub(super) fn complaint(first: &str, reasons: &[String], command: &Command) -> String {
    let mut text = format!("{first}\n");
    for reason in reasons {
        text += &format!("{reason}\n");
    }
    for line in lines(command) {
        text += &format!("{line}\n");
    }
    text
}

/// What is wrong with a command line, as far as the parser reports it.
pub(super) enum Fault {
    /// An invalid value of an option or argument, with the reason.
    Value { name: String, reason: String },
    /// Anything else, in the wording of Proxmox VE.
    Other(String),
}

/// Converts an error of the parser.
pub(super) fn fault_of(error: &Error, command: &Command) -> Fault {
    let context = |kind| error.get(kind).map(ToString::to_string);
    let about = context(ContextKind::InvalidArg).unwrap_or_default();
    match error.kind() {
        ErrorKind::MissingRequiredArgument if about.starts_with('-') => Fault::Other(format!(
            "Option {} is needed\n400 not enough arguments",
            name_of(&about)
        )),
        ErrorKind::MissingRequiredArgument => Fault::Other("400 not enough arguments".to_owned()),
        ErrorKind::UnknownArgument if about.starts_with('-') => Fault::Other(format!(
            "Unknown option: {about}\n400 unable to parse option"
        )),
        ErrorKind::UnknownArgument | ErrorKind::TooManyValues => {
            Fault::Other("400 too many arguments".to_owned())
        }
        ErrorKind::InvalidSubcommand if command.is_subcommand_required_set() => {
            let word = context(ContextKind::InvalidSubcommand).unwrap_or_default();
            let name = command.get_name();
            let near = nearest(&word, command.get_subcommands().map(Command::get_name));
            let near = near.map(|action| format!("\nDid you mean 'pvecm {name} {action}'?"));
            let near = near.unwrap_or_default();
            Fault::Other(format!(
                "ERROR: unknown command 'pvecm {name} {word}'{near}"
            ))
        }
        ErrorKind::InvalidSubcommand => Fault::Other("400 too many arguments".to_owned()),
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            Fault::Other(format!(
                "ERROR: incomplete command 'pvecm {}'",
                command.get_name()
            ))
        }
        _ => Fault::Value {
            name: name_of(&about),
            reason: reason_of(error),
        },
    }
}

/// The name in the parser's form of an option or argument, `--votes <VOTES>` or `<NODE>`.
fn name_of(about: &str) -> String {
    let word = about.split_whitespace().next().unwrap_or_default();
    let word = word.split(['=', '[']).next().unwrap_or_default();
    word.trim_start_matches('-')
        .trim_matches(['<', '>'])
        .trim_end_matches("...")
        .to_ascii_lowercase()
}

fn reason_of(error: &Error) -> String {
    if let Some(source) = std::error::Error::source(error) {
        let value = error.get(ContextKind::InvalidValue);
        let value = value.map(ToString::to_string).unwrap_or_default();
        let text = source.to_string();
        // Standard error texts are written for programmers.
        if source.is::<std::num::ParseIntError>() {
            return format!("'{value}' is not a valid integer");
        }
        return match text
            .split_once(" is not in ")
            .and_then(|(_, range)| range.split_once("..="))
        {
            Some((least, most)) => format!("'{value}' is not a number from {least} to {most}"),
            None => text,
        };
    }
    let text = error.to_string();
    let first = text.lines().next().unwrap_or_default();
    let reason = first.trim_start_matches("error: ");
    match error.get(ContextKind::ValidValue) {
        Some(valid) if error.kind() == ErrorKind::InvalidValue => {
            format!("{reason}: use one of {valid}")
        }
        _ => reason.to_owned(),
    }
}
