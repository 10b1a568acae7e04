//! Advice as data: its text, and the commands in it as they are to be typed.
//!
//! Sentences, also those of the daemons, quote a command as `ShellCommand` does: in quotes that do not occur in it.
//! This is the one place that reads them. What it cannot take apart with certainty stays text, with its quotes.

use serde::Serialize;
use serde_json::{Value, json};

/// The programs that advice names. Quotes also surround names and settings.
const PROGRAMS: &str = "apt chmod chown chronyc corosync-cfgtool corosync-lite cp dpkg-reconfigure find ha-manager \
                        journalctl kill lxc-stop modprobe mv ping pmxcfs pvecm pvesm rm rmdir sed sha256sum sshd sysctl \
                        systemctl touch umount";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part<'a> {
    Text(&'a str),
    Command(&'a str),
}

/// The parts of a sentence, in their order.
pub(crate) fn parts(mut text: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    while let Some((before, command, after)) = first_command(text) {
        parts.extend([Part::Text(before), Part::Command(command)]);
        text = after;
    }
    parts.push(Part::Text(text));
    parts.retain(|part| *part != Part::Text(""));
    parts
}

/// Gives each object of a list the parts of its `remedy`, as `advice`.
pub(crate) fn add_to_each(list: &mut Value) {
    list.as_array_mut().into_iter().flatten().for_each(add_to);
}

/// The same for one object.
pub(crate) fn add_to(object: &mut Value) {
    object["advice"] = json!(parts(object["remedy"].as_str().unwrap_or_default()));
}

fn first_command(text: &str) -> Option<(&str, &str, &str)> {
    let (before, quote, rest) = text
        .match_indices(['\'', '"', '`'])
        .find_map(|(at, quote)| {
            let (before, rest) = (&text[..at], &text[at + 1..]);
            let (program, _) = rest.split_once(' ')?;
            let opens = before.is_empty() || before.ends_with([' ', '(']);
            (opens && PROGRAMS.split(' ').any(|it| it == program)).then_some((before, quote, rest))
        })?;
    let (command, after) = rest.split_once(quote)?;
    // A command with all three kinds of quotes is put in single ones, so this one may belong to an argument.
    let is_cut = quote == "'" && (command.ends_with([' ', '$', '\\']) || command.contains('"'));
    (!is_cut).then_some((before, command, after))
}

#[cfg(test)]
mod tests {
    use corosync_os::text::ShellCommand;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn commands_keep_their_quotes() {
        let text = r#""sed -i '/a b/d' f", then n1's 'two_node: 1' ('pvecm status')"#;
        let wanted = json!([
            {"command": "sed -i '/a b/d' f"},
            {"text": ", then n1's 'two_node: 1' ("},
            {"command": "pvecm status"},
            {"text": ")"},
        ]);
        assert_eq!(json!(parts(text)), wanted);
    }

    proptest! {
        #[test]
        fn command_is_whole_or_stays_text(names in proptest::collection::vec("(rm |[ä '\"`$\\\\\n]){0,5}", 1..3)) {
            let command = names.iter().fold(ShellCommand::new("rm -r"), ShellCommand::arg);
            let (text, line) = (format!("run {command}"), command.as_str());
            match "'\"`".chars().all(|quote| line.contains(quote)) {
                true => assert_eq!(parts(&text), [Part::Text(&text)]),
                false => assert_eq!(parts(&text), [Part::Text("run "), Part::Command(line)]),
            }
        }
    }
}
