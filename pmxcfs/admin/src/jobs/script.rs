//! Has a shell read a script in the mount as a whole.
//!
//! Shells read a script while they run it. A restart of the daemon breaks their descriptor, which they take for the end
//! of the script, so they may even exit with 0. Perl and Python read a script at once. A copy would change `$0`.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use nix::unistd::{AccessFlags, access};

/// For `sh -c`. In dash, `.` reads piece by piece too.
const FOR_SH: &str = r#"pmxcfs_script=$(command -p cat <"$0") || exit 126; eval "unset pmxcfs_script; $pmxcfs_script""#;

/// For `bash -c`. Unlike `eval`, this sets `BASH_SOURCE`.
const FOR_BASH: &str = r#". "$0""#;

/// Programs that run the command after their options, numbers and variables.
const WRAPPERS: [&str; 6] = ["env", "ionice", "nice", "nohup", "setsid", "timeout"];

/// Options of the shells that mean the same with `-c`.
const FLAGS: &[u8] = b"aefuxCET";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// A command with the same effect.
    Run(Vec<OsString>),
    /// This script would notice the difference.
    Exposed(OsString),
}

/// A test for whether a path leads into the mount.
pub(super) fn in_mount(mountpoint: &Path) -> impl Fn(&Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    move |path| device(path).is_some_and(|found| Some(found) == device(mountpoint))
}

/// `None` unless the command is known to run a shared script with `sh` or `bash`.
pub(super) fn plan(command: &[OsString], is_shared: impl Fn(&Path) -> bool) -> Option<Plan> {
    let mut words = command.to_vec();
    let mut at = after_wrappers(&words)?;
    let program = find(&words[at])?;
    if is_shared(&program) {
        let mut started = interpreter(&fs::read(&program).ok()?)?;
        started.push(program.into());
        words.splice(at..=at, started);
        at = after_wrappers(&words)?;
    }
    let options = at + 1..at + 1 + option_count(&words[at + 1..]);
    let has_dashes = words
        .get(options.end)
        .is_some_and(|it| it == "-" || it == "--");
    let operand = options.end + usize::from(has_dashes);
    let script = words.get(operand)?.clone();
    if script.as_bytes().starts_with(b"-") || !is_shared(script.as_ref()) {
        return None;
    }
    let is_bash = match Path::new(&words[at]).file_name()?.as_bytes() {
        b"bash" => true,
        b"sh" | b"dash" => false,
        _ => return None,
    };
    if is_bash && asks_if_sourced(&fs::read(&script).ok()?) {
        return Some(Plan::Exposed(script));
    }
    // Unlike `bash NAME`, `. NAME` prefers a file in `PATH`.
    if is_bash && !script.as_bytes().contains(&b'/') && in_path(&script).any(|it| it.is_file()) {
        words[operand] = Path::new(".").join(script).into();
    }
    let reader = if is_bash { FOR_BASH } else { FOR_SH };
    words.splice(options.end..operand, ["-c".into(), reader.into()]);
    if is_bash {
        // Under sshd, `bash -c` would read `.bashrc`.
        words.insert(options.start, "--norc".into());
    }
    Some(Plan::Run(words))
}

/// The position of the program that does the work.
fn after_wrappers(words: &[OsString]) -> Option<usize> {
    let is_wrapper = |word: &OsString| {
        let name = Path::new(word).file_name().and_then(OsStr::to_str);
        name.is_some_and(|name| WRAPPERS.contains(&name))
    };
    let is_setting = |word: &[u8]| matches!(word, [b'-' | b'0'..=b'9', ..]) || word.contains(&b'=');
    let is_program = |word: &OsString| !is_wrapper(word) && !is_setting(word.as_bytes());
    match is_wrapper(words.first()?) {
        true => words.iter().position(is_program),
        false => Some(0),
    }
}

fn in_path(name: &OsStr) -> impl Iterator<Item = PathBuf> {
    let path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let dirs = Vec::from_iter(env::split_paths(&path));
    dirs.into_iter().map(move |dir| dir.join(name))
}

/// The file that `execvp` would run.
fn find(program: &OsStr) -> Option<PathBuf> {
    let can_run = |path: &PathBuf| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
    match program.as_bytes().contains(&b'/') {
        true => Some(program.into()).filter(can_run),
        false => in_path(program).find(can_run),
    }
}

/// The words that `execvp` and the kernel put before the name of a script.
fn interpreter(text: &[u8]) -> Option<Vec<OsString>> {
    let first = text.split(|byte| *byte == b'\n').next()?;
    let Some(line) = first.strip_prefix(b"#!") else {
        return (!first.contains(&0)).then(|| vec!["/bin/sh".into()]);
    };
    let blanks = [' ', '\t'];
    let line = str::from_utf8(line).ok()?.trim_matches(blanks);
    let (program, argument) = line.split_once(blanks).unwrap_or((line, ""));
    let mut words = vec![program];
    match argument.trim_matches(blanks) {
        // `env` splits this, and has a syntax of its own.
        list if list.starts_with("-S ") && !list.contains(['"', '\'', '\\', '$', '#']) => {
            words.extend(list.split(blanks).skip(1));
        }
        argument => words.push(argument),
    }
    words.retain(|word| !word.is_empty());
    find(program.as_ref()).map(|_| words.into_iter().map(OsString::from).collect())
}

/// How many words are options such as `-eu` and `-o pipefail`.
fn option_count(words: &[OsString]) -> usize {
    let mut count = 0;
    while let Some([b'-', flags @ .., last]) = words.get(count).map(|word| word.as_bytes()) {
        count += match (flags.iter().all(|flag| FLAGS.contains(flag)), last) {
            (true, b'o') => 2,
            (true, last) if FLAGS.contains(last) => 1,
            _ => break,
        };
    }
    count
}

/// Whether a script tries `return` outside a function, as in `(return 0 2>/dev/null) || main`.
fn asks_if_sourced(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    text.match_indices("return").any(|(at, word)| {
        let is_skipped = |ch: char| ch == ' ' || ch == '&' || ch.is_ascii_digit();
        let rest = text[at + word.len()..].trim_start_matches(is_skipped);
        rest.starts_with('>') || rest.starts_with(')') && text[..at].trim_end().ends_with('(')
    })
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::PermissionsExt as _, process::Command};

    use super::*;

    /// Writes a script, and returns a command line with its path for `JOB`.
    fn command(dir: &Path, text: &str, line: &str) -> Vec<OsString> {
        let job = dir.join("my job");
        fs::write(&job, text).unwrap();
        fs::set_permissions(&job, fs::Permissions::from_mode(0o755)).unwrap();
        let word = |word| match word {
            "JOB" => job.clone().into(),
            word => OsString::from(word),
        };
        line.split(' ').map(word).collect()
    }

    #[test]
    fn script_behaves_as_if_started_directly() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let body = "echo \"$0|$#|$*|$BASH_SOURCE|${pmxcfs_script-}\"; (exit 3) | :; echo $?; false; exit 7";
        let run = |words: &[OsString]| {
            let mut command = Command::new("env");
            let output = command.args(words).env("BASH_ENV", "").output().unwrap();
            (output.status, String::from_utf8(output.stdout).unwrap())
        };
        for (first, line) in [
            ("#!/bin/sh", "JOB a -b"),
            ("#! /bin/sh -e ", "JOB"),
            ("#!/bin/sh -", "nice -n 5 timeout 60 JOB a"),
            ("# none", "JOB a"),
            ("#!/bin/bash", "env A=b JOB a"),
            ("#!/usr/bin/env bash", "JOB a"),
            ("#!/usr/bin/env -S bash -eo pipefail", "JOB a"),
            ("#!/bin/bash", "sh -e JOB -x"),
            ("", "timeout 60 bash -o pipefail -- JOB a"),
        ] {
            let words = command(dir.path(), &format!("{first}\n{body}"), line);
            let Some(Plan::Run(whole)) = plan(&words, |path| path.starts_with(&dir)) else {
                panic!("{first}: {line}");
            };
            assert!(run(&words).1.contains("my job|"), "{first}: {line}");
            assert_eq!(run(&whole), run(&words), "{first}: {line}");
        }
    }

    #[test]
    fn other_commands_stay_as_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let planned =
            |text, line| plan(&command(dir.path(), text, line), |it| it.starts_with(&dir));
        for (text, line) in [
            ("#!/bin/sh", "cp JOB /tmp"),
            ("#!/bin/sh", "timeout 60 cat JOB"),
            ("#!/bin/sh", "sh -n JOB"),
            ("#!/bin/sh", "sh -c JOB"),
            ("#!/bin/sh", "sh /etc/profile JOB"),
            ("#!/bin/sh", "bash -o"),
            ("#!/bin/sh", "timeout 60"),
            ("#!/bin/sh\r\n", "JOB"),
            ("#!/bin/cat", "JOB"),
            ("#!", "JOB"),
            ("\x7fELF\0", "JOB"),
        ] {
            assert_eq!(planned(text, line), None, "{text}: {line}");
        }
        for text in ["(return 0 2>/dev/null) || main", "( return ) || main"] {
            assert!(matches!(planned(text, "bash JOB"), Some(Plan::Exposed(_))));
        }
        let ordinary = planned("f() { return 1; }", "bash JOB");
        assert!(matches!(ordinary, Some(Plan::Run(_))));
    }
}
