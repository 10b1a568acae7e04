//! The command line: parsing and dispatch.
//!
//! | module | owns |
//! |---|---|
//! | `tree` | all commands |
//! | `args` | the options of `commands`, and the actions of `link`, `node` and `qdevice` |
//! | `dispatch` | which code runs each command |
//! | `commands` | the commands that change nothing of the node |
//! | `legacy_args` | spellings accepted for compatibility with Proxmox VE and its older versions |
//! | `usage` | help and error messages |

mod args;
pub(crate) mod commands;
mod dispatch;
mod legacy_args;
#[cfg(test)]
mod tests;
mod tree;
mod usage;

use clap::Parser as _;
use clap::error::ErrorKind;

pub(crate) use args::*;
pub use tree::Cli;
pub(crate) use tree::Command;

use self::legacy_args::LegacyArgs;
use self::usage::Fault;
use crate::error::code;
use crate::host::keys::token::JoinToken;
use crate::host::terminal::output::{fatal, notice, prompt, show};

const TOKEN_AS_ARGUMENT: &str = "\
a join token does not belong on the command line, which all users of this host can see: run
'pvecm add --token-file -' and paste it there. To revoke it, give its ID
from 'pvecm token list'.
";

/// A parsed command line.
#[derive(Debug)]
pub(crate) struct Parsed {
    /// The command and its options.
    pub command: Command,
    /// Notes about outdated spellings.
    pub warnings: Vec<String>,
}

/// Ends the program with a message, such as the help or an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stop {
    /// Exit code.
    pub code: u8,
    /// Printed to standard output if the code is 0, or else to standard error.
    pub text: String,
}

impl Stop {
    fn usage(text: impl Into<String>) -> Self {
        let (code, text) = (code::USAGE, text.into());
        Self { code, text }
    }

    fn answer(text: impl Into<String>) -> Self {
        let (code, text) = (code::OK, text.into());
        Self { code, text }
    }
}

/// Runs a command line without the program name, and prints its messages. Returns the exit code.
#[must_use]
pub fn main(args: &[String]) -> u8 {
    let Parsed { command, warnings } = match parse(args) {
        Ok(parsed) => parsed,
        Err(stop) => {
            // If this fails, there is no way to report it.
            match stop.code {
                code::OK => drop(show(&stop.text)),
                _ => prompt(&stop.text),
            }
            return stop.code;
        }
    };
    for warning in &warnings {
        notice(warning);
    }
    let Err(failure) = dispatch::run(command) else {
        return code::OK;
    };
    let text = failure.to_string();
    if !text.is_empty() {
        fatal(&text);
    }
    failure.code()
}

/// Parses a command line without the program name.
///
/// # Errors
/// If it requests help, or is invalid.
pub(crate) fn parse(args: &[String]) -> Result<Parsed, Stop> {
    // Wherever it stands, it would be quoted in a message or sent to a name server.
    if args.iter().any(|word| JoinToken::is_in(word)) {
        let (code, text) = (code::REFUSED, TOKEN_AS_ARGUMENT.to_owned());
        return Err(Stop { code, text });
    }
    let all = usage::built();
    let Some((word, given)) = args.split_first() else {
        let list = usage::list(&all);
        return Err(Stop::usage(format!("ERROR: no command specified\n{list}")));
    };
    match word.as_str() {
        "help" => return Err(help(&all, given)),
        "-h" | "--help" => return Err(Stop::answer(usage::overview(&all))),
        "-V" | "--version" => return Err(Stop::answer(all.render_version())),
        _ => {}
    }
    let Some(command) = usage::command_of(&all, word) else {
        return Err(Stop::usage(usage::unknown(&all, word)));
    };
    let words = LegacyArgs::read(command, given).map_err(|reason| {
        let text = usage::complaint("400 unable to parse option", &[], command);
        Stop::usage(format!("{reason}\n{text}"))
    })?;
    let warnings = words.warnings.clone();
    let command = understand(command, words).map_err(|mut stop| {
        // The word is short for 'join-info'.
        if word == "join" && stop.code == code::USAGE {
            stop.text += "To join a cluster, run 'pvecm add ADDRESS' on the new \
                          node, with the address of a member.\n";
        }
        stop
    })?;
    Ok(Parsed { command, warnings })
}

/// Runs the parser again without each option that it rejects, so that all errors are reported at
/// once.
fn understand(command: &clap::Command, mut words: LegacyArgs) -> Result<Command, Stop> {
    let mut faults = Vec::new();
    let name = command.get_name();
    loop {
        let spelt = words.spelt_out();
        let line = ["pvecm", name]
            .into_iter()
            .chain(spelt.iter().map(String::as_str));
        let error = match Cli::try_parse_from(line) {
            Ok(cli) if faults.is_empty() => return Ok(cli.command),
            Ok(_) => break,
            Err(error) => error,
        };
        if matches!(
            error.kind(),
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
        ) {
            return Err(Stop::answer(error.to_string()));
        }
        match usage::fault_of(&error, command) {
            Fault::Other(text) if faults.is_empty() => {
                return Err(Stop::usage(usage::complaint(&text, &[], command)));
            }
            Fault::Other(_) => break,
            Fault::Value { name, reason } => {
                faults.push(format!("{name}: {reason}"));
                if !words.remove(&name) {
                    break;
                }
            }
        }
    }
    let first = "400 Parameter verification failed.";
    Err(Stop::usage(usage::complaint(first, &faults, command)))
}

/// `help [COMMAND [ACTION]] [--verbose]`.
fn help(all: &clap::Command, given: &[String]) -> Stop {
    let is_option = |word: &&String| word.starts_with('-');
    let verbose = given.iter().filter(is_option).any(|word| {
        let name = word.trim_start_matches('-');
        !name.is_empty() && "verbose".starts_with(name)
    });
    let mut names = given.iter().filter(|word| !is_option(word));
    let Some(word) = names.next() else {
        let mut text = usage::overview(all);
        if verbose {
            for command in all.get_subcommands() {
                text += &format!("\n{}", command.clone().render_long_help());
            }
        }
        return Stop::answer(text);
    };
    let Some(command) = usage::command_of(all, word) else {
        return Stop::usage(usage::unknown(all, word));
    };
    let (lines, mut command) = match names.next().and_then(|it| command.find_subcommand(it)) {
        Some(action) => (vec![usage::line_of_action(command, action)], action.clone()),
        None => (usage::lines(command), command.clone()),
    };
    Stop::answer(match verbose {
        true => command.render_long_help().to_string(),
        false => format!(
            "USAGE: {}\n\n{}",
            lines.join("\n       "),
            command.render_long_help()
        ),
    })
}
