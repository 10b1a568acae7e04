//! Units that run to their end, with the drop-ins that a watch writes for a check or a probe.

use std::fs;
use std::io::ErrorKind;

use anyhow::{Context as _, Result};

use super::unit::Unit;

/// Binds its first argument to the second, and runs the rest.
const BIND: &str = r#"mount --bind --read-only "$0" "$1" && shift && exec "$@""#;

/// What a unit and its drop-ins below `/run` say.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Oneshot {
    commands: Vec<Vec<String>>,
    /// Each is `NAME=VALUE`.
    variables: Vec<String>,
    /// Each is `SOURCE:TARGET`.
    pub(super) binds: Vec<String>,
}

impl Oneshot {
    pub(super) fn load(unit: &Unit) -> Result<Self> {
        let mut oneshot = Self {
            commands: vec![unit.start.clone()],
            ..Self::default()
        };
        let entries = match fs::read_dir(format!("/run/systemd/system/{}.service.d", unit.name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(oneshot),
            entries => entries?,
        };
        let mut paths = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
        paths.sort();
        for path in paths {
            oneshot.add(&fs::read_to_string(path)?);
        }
        Ok(oneshot)
    }

    fn add(&mut self, drop_in: &str) {
        for (key, value) in drop_in.lines().filter_map(|line| line.split_once('=')) {
            match key {
                // The colon turns off the expansion of variables, which test hosts do not have.
                "ExecStart" => self.commands.push(words(value.trim_start_matches(':'))),
                "Environment" => self.variables.extend(words(value)),
                "BindReadOnlyPaths" => self.binds.extend(words(value)),
                _ => {}
            }
        }
    }

    /// Passes each command line to `run`, until one fails. Only that command sees the mounts.
    pub(super) fn run(&self, run: impl Fn(&[String]) -> Result<()>) -> Result<()> {
        let mut prefix = vec!["unshare", "--mount"];
        for bind in &self.binds {
            let (source, target) = bind.split_once(':').context("a bind without a target")?;
            prefix.extend(["sh", "-c", BIND, source, target]);
        }
        prefix.push("env");
        let prefix = Vec::from_iter(prefix.into_iter().map(str::to_owned));
        let mut commands = self.commands.iter();
        commands.try_for_each(|command| run(&[&prefix[..], &self.variables, command].concat()))
    }
}

/// Splits a value at the spaces outside of double quotes. A backslash protects the next character.
fn words(value: &str) -> Vec<String> {
    let value = value.replace("%%", "%");
    let (mut words, mut word, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut chars = value.chars();
    while let Some(ch) = chars.next() {
        match ch {
            '"' => is_quoted = !is_quoted,
            '\\' => word.extend(chars.next()),
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            _ => word.push(ch),
        }
    }
    words.push(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_in_is_parsed() {
        let mut oneshot = Oneshot::default();
        oneshot.add(
            r#"[Service]
Environment="A=b c"
BindReadOnlyPaths="/a":"/b"
ExecStart=:/bin/sh -c "echo \"100%%\"""#,
        );
        assert_eq!(oneshot.variables, ["A=b c"]);
        assert_eq!(oneshot.binds, ["/a:/b"]);
        assert_eq!(oneshot.commands, [["/bin/sh", "-c", "echo \"100%\""]]);
    }
}
