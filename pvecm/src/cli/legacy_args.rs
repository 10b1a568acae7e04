//! Normalizes options from the forms that users write to those that the parser accepts.
//!
//! Users of Proxmox VE write options with one or two dashes, abbreviate them, and pass values to
//! booleans. Older scripts use names that it no longer has.

use clap::{Arg, ArgAction, Command};
use corosync_os::cli::JSON;

use crate::cluster::value::boolean;

/// A command line with normalized options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LegacyArgs {
    /// In order; a repeated option replaces the first one.
    words: Vec<(Option<String>, String)>,
    /// Words after `--`.
    rest: Vec<String>,
    /// Notes about outdated spellings and options without effect.
    pub(super) warnings: Vec<String>,
}

/// An outdated option, the commands that had it, and its replacement.
struct Old {
    name: &'static str,
    commands: &'static [&'static str],
    now: Option<&'static str>,
    advice: &'static str,
}

const JOINING: [&str; 3] = ["create", "add", "addnode"];
const OLD: [Old; 5] = [
    Old {
        name: "ring0_addr",
        commands: &JOINING,
        now: Some("link0"),
        advice: "use '--link0'",
    },
    Old {
        name: "ring1_addr",
        commands: &JOINING,
        now: Some("link1"),
        advice: "use '--link1'",
    },
    Old {
        name: "bindnet0_addr",
        commands: &["create"],
        now: None,
        advice: "it has no effect: addresses are those of '--link0'",
    },
    Old {
        name: "bindnet1_addr",
        commands: &["create"],
        now: None,
        advice: "it has no effect: addresses are those of '--link1'",
    },
    Old {
        name: "rrp_mode",
        commands: &["create"],
        now: None,
        advice: "it has no effect: the link with the highest priority carries the traffic",
    },
];

impl LegacyArgs {
    /// Parses the words after the name of a command.
    ///
    /// # Errors
    /// A line that names the invalid option.
    pub(super) fn read(command: &Command, given: &[String]) -> Result<Self, String> {
        // An unset variable leaves one, and after a flag such as `--dry-run` it would mean "false".
        let is_empty = |word: &String| {
            let value = option_of(word).and_then(|option| option.split_once('='));
            value.map_or(word.is_empty(), |(_, value)| value.is_empty())
        };
        if given.iter().take_while(|word| *word != "--").any(is_empty) {
            return Err("An argument is empty; check the variables in the command line".to_owned());
        }
        let mut words = Self::default();
        let mut given = given.iter().map(String::as_str).peekable();
        while let Some(word) = given.next() {
            if word == "--" {
                words.rest = given.map(str::to_owned).collect();
                break;
            }
            let Some(option) = option_of(word) else {
                words.words.push((None, word.to_owned()));
                continue;
            };
            let (name, value) = match option.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (option, None),
            };
            let found = find(command, name)?;
            if let Found::Old(old) = &found {
                let advice = old.advice;
                words.warnings.push(format!("'--{name}' is old: {advice}"));
            }
            let takes = match &found {
                Found::Known(arg) if is_flag(arg) => {
                    let next = given.next_if(|word| value.is_none() && boolean(word).is_some());
                    words.flag(arg, name, value.or(next))?;
                    continue;
                }
                Found::Known(arg) => arg.get_long(),
                Found::Old(old) => old.now,
            };
            let value = value.or_else(|| given.next());
            let value = value.ok_or_else(|| format!("Option {name} requires an argument"))?;
            if let Some(long) = takes {
                words.put(long, format!("--{long}={value}"));
            }
        }
        Ok(words)
    }

    /// The words for the parser.
    pub(super) fn spelt_out(&self) -> Vec<String> {
        let mut all: Vec<String> = self.words.iter().map(|(_, word)| word.clone()).collect();
        if !self.rest.is_empty() {
            all.push("--".to_owned());
            all.extend(self.rest.iter().cloned());
        }
        all
    }

    /// Removes an option; returns whether it was present.
    pub(super) fn remove(&mut self, long: &str) -> bool {
        let before = self.words.len();
        let is_it = |name: &Option<String>| name.as_deref() == Some(long);
        self.words.retain(|(name, _)| !is_it(name));
        self.words.len() < before
    }

    fn put(&mut self, long: &str, word: String) {
        self.remove(long);
        self.words.push((Some(long.to_owned()), word));
    }

    fn flag(&mut self, arg: &Arg, name: &str, value: Option<&str>) -> Result<(), String> {
        let long = arg.get_long().unwrap_or_default();
        let on = match value {
            None => true,
            Some(value) => boolean(value)
                .ok_or_else(|| format!("Option {name}: '{value}' is neither true nor false"))?,
        };
        if on && long == JSON {
            // So that the last of the two spellings counts, before or after an action.
            self.put("output-format", "--output-format=json".to_owned());
        } else if on {
            self.put(long, format!("--{long}"));
        } else {
            self.remove(long);
        }
        Ok(())
    }
}

enum Found<'a> {
    Known(&'a Arg),
    Old(&'static Old),
}

/// Finds the option for a name or its abbreviation.
fn find<'a>(command: &'a Command, name: &str) -> Result<Found<'a>, String> {
    let own = command.get_name();
    let mut old = OLD.iter();
    if let Some(old) = old.find(|old| old.name == name && old.commands.contains(&own)) {
        return Ok(Found::Old(old));
    }
    let actions = command.get_subcommands().flat_map(Command::get_arguments);
    let all: Vec<&Arg> = command.get_arguments().chain(actions).collect();
    let names = |arg: &Arg| -> Vec<String> {
        let aliases = arg.get_all_aliases().unwrap_or_default();
        let long = arg.get_long().into_iter();
        long.chain(aliases).map(str::to_owned).collect()
    };
    let exact = all
        .iter()
        .find(|arg| names(arg).iter().any(|it| it == name));
    if let Some(arg) = exact {
        return Ok(Found::Known(arg));
    }
    let mut close: Vec<&Arg> = Vec::new();
    for arg in all {
        let fits = names(arg).iter().any(|it| it.starts_with(name));
        if fits && !close.iter().any(|other| other.get_long() == arg.get_long()) {
            close.push(arg);
        }
    }
    match close.as_slice() {
        [arg] => Ok(Found::Known(arg)),
        [] => Err(format!("Unknown option: {name}")),
        several => {
            let names: Vec<&str> = several.iter().filter_map(|arg| arg.get_long()).collect();
            Err(format!("Option {name} is ambiguous ({})", names.join(", ")))
        }
    }
}

/// The name of an option, without its dashes.
fn option_of(word: &str) -> Option<&str> {
    let option = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    option
        .starts_with(|first: char| first.is_ascii_alphabetic())
        .then_some(option)
}

fn is_flag(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::SetTrue | ArgAction::Help)
}
