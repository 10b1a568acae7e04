//! The two spellings of the option for JSON, empty arguments, and suggestions after a typo.

use clap::{Arg, ArgAction, ArgMatches, Command, Error, error::ErrorKind, parser::ValueSource};

/// Name and ID of the option `--json`.
pub const JSON: &str = "json";
/// ID of the option `--output-format`.
const FORMAT: &str = "output_format";

/// The option `--json`.
#[must_use]
pub(crate) fn json_option() -> Arg {
    let option = Arg::new(JSON).long(JSON).action(ArgAction::SetTrue);
    option.help("Print JSON")
}

/// Gives a command, and those below it, `--output-format` where it has `--json`, and the other way
/// round. The added option sets the one that the command has.
#[must_use]
pub fn with_both_spellings(command: Command) -> Command {
    let is_global = |id: &str| {
        let found = command.get_arguments().find(|arg| arg.get_id() == id);
        found.map(Arg::is_global_set)
    };
    let command = match (is_global(JSON), is_global(FORMAT)) {
        (Some(is_global), None) => {
            let format = Arg::new(FORMAT)
                .long("output-format")
                .value_name("OUTPUT_FORMAT")
                .value_parser(["text", JSON])
                .global(is_global)
                .help("Output format");
            let set = |json: Arg| json.default_value_if(FORMAT, JSON, "true");
            command.arg(format).mut_arg(JSON, set)
        }
        (None, Some(is_global)) => {
            let json = json_option().global(is_global);
            let set = |format: Arg| format.default_value_if(JSON, "true", JSON);
            let json = json.help("Same as --output-format json");
            command.arg(json).mut_arg(FORMAT, set)
        }
        _ => command,
    };
    command.mut_subcommands(with_both_spellings)
}

/// Rejects an empty argument, which is what an unset variable leaves, and could mean "everything". The words after
/// `--` are for another program.
///
/// # Errors
/// For the first one in `matches`, which `command` has parsed.
pub fn reject_empty(command: &Command, matches: &ArgMatches) -> Result<(), Error> {
    let is_empty = |arg: &&Arg| {
        let id = arg.get_id().as_str();
        let mut values = matches.try_get_raw(id).ok().flatten().into_iter().flatten();
        values.any(|value| value.is_empty())
            && matches.value_source(id) == Some(ValueSource::CommandLine)
    };
    let mut own = command.get_arguments().filter(|arg| !arg.is_last_set());
    if let Some(arg) = own.find(is_empty) {
        let what = match arg.get_long() {
            Some(long) => format!("the value of --{long}"),
            None => "an argument".to_owned(),
        };
        let text = format!("{what} is empty; check the variables in the command line\n");
        return Err(Error::raw(ErrorKind::ValueValidation, text));
    }
    let below = matches.subcommand();
    let below = below.and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    below.map_or(Ok(()), |(command, matches)| reject_empty(command, matches))
}

/// The name that a mistyped word was most likely meant to be; the first of equally near ones.
#[must_use]
pub fn nearest<'a>(word: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let most = word.len().div_ceil(3).min(2);
    let distances = names
        .into_iter()
        .map(|name| (strsim::osa_distance(word, name), name));
    let near = distances.filter(|(distance, _)| (1..=most).contains(distance));
    Some(near.min_by_key(|(distance, _)| *distance)?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_lead_to_nearest_name() {
        let near = |word| nearest(word, ["status", "nodes", "node", "add"]);
        assert_eq!(near("stauts"), Some("status"));
        assert_eq!(near("ndoe"), Some("node"));
        assert_eq!([near("x"), near("foo"), near("add")], [None; 3]);
    }
}
