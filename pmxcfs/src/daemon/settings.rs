//! Options from a file. The unit stays as it is, so the C daemon can take over with it.
//!
//! Invariant: nothing in the file keeps the daemon from starting.

use std::{ffi::OsString, fs, io, path::Path};

use clap::{CommandFactory as _, Parser as _, parser::ValueSource};
use pmxcfs_client::{
    address::group_id,
    settings::{group_in, setting},
};
use pmxcfs_core::access_rules::decode;

use crate::cli::Cli;

/// Options that the file can set.
const NAMES: [&str; 5] = [
    "group",
    "history-days",
    "history-size",
    "metrics",
    "threads",
];

/// Adds the settings of a file to the options that were parsed from `args`, unless they are given
/// there. Returns a warning for each that is ignored.
pub fn add(cli: &mut Cli, args: impl IntoIterator<Item = OsString>, path: &Path) -> Vec<String> {
    let given = Cli::command().try_get_matches_from(args).ok();
    let is_given = |name: &str| {
        let source = given
            .as_ref()
            .map(|it| it.value_source(&name.replace('-', "_")));
        source.flatten() == Some(ValueSource::CommandLine)
    };
    if !is_given("group") {
        cli.group = group_in(path);
    }
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
        Err(error) => return vec![format!("cannot read '{}': {error}", path.display())],
    };
    let mut warnings = Vec::new();
    for (number, line) in (1..).zip(decode(&text).lines()) {
        let line = line.split('#').next().unwrap_or_default().trim();
        let done = match setting(line) {
            _ if line.is_empty() => Ok(()),
            Some((name, _)) if NAMES.contains(&name) && is_given(name) => Ok(()),
            Some((name, value)) if NAMES.contains(&name) => set(cli, name, value),
            _ => Err(format!(
                "use 'NAME = VALUE' with one of {}",
                NAMES.join(", ")
            )),
        };
        if let Err(reason) = done {
            let path = path.display();
            warnings.push(format!("line {number} of '{path}' is ignored: {reason}"));
        }
    }
    warnings
}

fn set(cli: &mut Cli, name: &str, value: &str) -> Result<(), String> {
    let new = Cli::try_parse_from(["pmxcfs", &format!("--{name}={value}")]).map_err(|error| {
        let text = error.to_string();
        let first = text.lines().next().unwrap_or_default();
        first.trim_start_matches("error: ").to_owned()
    })?;
    match name {
        // `group_in` has taken the group; this only says why it is root's.
        "group" => {
            let found = group_id(&new.group);
            found.map_err(|error| format!("{error:#}; only root can read the files"))?;
        }
        "history-days" => cli.history_days = new.history_days,
        "history-size" => cli.history_size = new.history_size,
        "metrics" => cli.metrics = new.metrics,
        _ => cli.threads = new.threads,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(text: impl AsRef<[u8]>, args: &[&str]) -> (Cli, Vec<String>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        let args = || ["pmxcfs"].iter().chain(args).map(OsString::from);
        let mut cli = Cli::parse_from(args());
        let warnings = add(&mut cli, args(), file.path());
        (cli, warnings)
    }

    #[test]
    fn file_sets_what_command_line_does_not() {
        let text = "# all\n\nmetrics=[::1]:9105\n group = root # nobody else\nthreads = 5\n\
                    history-days = 6\nhistory-size = 7\n";
        let (cli, warnings) = with(text, &[]);
        assert_eq!(warnings, [""; 0]);
        assert_eq!(cli.metrics, "[::1]:9105".parse().ok());
        assert_eq!(cli.group, "root");
        assert_eq!((cli.threads, cli.history_days, cli.history_size), (5, 6, 7));
        let (cli, _) = with(text, &["--history-size", "64"]);
        assert_eq!((cli.history_days, cli.history_size), (6, 64));
    }

    #[test]
    fn file_from_another_system_is_read() {
        let wide = "\u{feff}group = root\r\n".encode_utf16();
        for text in [
            "\u{feff}group = root\r\n".into(),
            "# private\rgroup = root\r".into(),
            wide.flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
        ] {
            let (cli, warnings) = with(text, &[]);
            assert_eq!((cli.group.as_str(), warnings), ("root", Vec::new()));
        }
    }

    #[test]
    fn plain_host_lets_only_root_read() {
        let directory = tempfile::tempdir().unwrap();
        let group = |args: &[&str]| {
            let args = || ["pmxcfs"].iter().chain(args).map(OsString::from);
            let mut cli = Cli::parse_from(args());
            add(&mut cli, args(), &directory.path().join("pmxcfs.conf"));
            cli.group
        };
        assert_eq!(group(&[]), "www-data");
        fs::write(directory.path().join("pmxcfs.plain"), "").unwrap();
        assert_eq!(group(&[]), "root");
        assert_eq!(group(&["--group", "adm"]), "adm");
    }

    #[test]
    fn bad_lines_are_warnings() {
        let text = "metrics = 0.0.0.0:9105\nlocal = 1\nthreads\nthreads = 1\ngroup = no-such\n\
                    history-days = 6\n";
        let (cli, warnings) = with(text, &[]);
        assert_eq!(warnings.len(), 5, "{warnings:#?}");
        assert!(
            warnings[0].contains("not a loopback address"),
            "{warnings:#?}"
        );
        assert!(warnings[4].starts_with("line 5 of "), "{warnings:#?}");
        assert_eq!((cli.metrics, cli.local, cli.threads), (None, false, 4));
        assert_eq!((cli.group.as_str(), cli.history_days), ("root", 6));
    }
}
