//! Checks the manual: its page of commands matches the help, and none of its links is broken.
//!
//! With `PMXCFS_RECORD=1`, the page of commands is written again.

use std::path::{Path, PathBuf};
use std::{env, fs};

use clap::{Arg, Command};

const INTRODUCTION: &str = "\
<!-- Generated from the help: PMXCFS_RECORD=1 tests/all.sh --unit pages -->
# Commands

This page lists all commands with their options. A command's `--help` and man page also describe each option.

| program | use it for |
|---|---|
| [`pmxcfs`](#pmxcfs) | the files: deploys, history, backups, locks and conflicts |
| [`pvecm`](#pvecm) | the cluster: health, nodes, links, quorum and keys |
| [`corosync-lite`](#corosync-lite) | the network between the nodes |
";

/// Width of the lines of a synopsis.
const WIDTH: usize = 100;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

/// A command and all below it, in alphabetical order.
fn commands(command: &Command) -> Vec<&Command> {
    let mut below = Vec::from_iter(command.get_subcommands().filter(|it| !it.is_hide_set()));
    below.sort_by_key(|it| it.get_name());
    let below = below.into_iter().flat_map(commands);
    [command].into_iter().chain(below).collect()
}

/// Help text as Markdown.
fn paragraphs(text: &str) -> String {
    let paragraph = |text: &str| match text.contains(":\n") {
        true => format!("\n```\n{text}\n```\n"),
        false => {
            let text = text.replace('<', "\\<").replace('*', "\\*");
            format!("\n{}.\n", text.trim_end_matches('.'))
        }
    };
    // The page about the host lists the files.
    let parts = text.split("\n\n").filter(|it| !it.starts_with("Files:"));
    parts.map(paragraph).collect()
}

/// An argument as it stands in a synopsis.
fn usage(arg: &Arg) -> String {
    match arg {
        _ if arg.is_last_set() => format!("-- {arg}"),
        _ if arg.is_positional() || arg.is_required_set() => arg.to_string(),
        _ => format!("[{arg}]"),
    }
}

fn synopsis(name: &str, command: &Command) -> String {
    // '--json' stands for '--output-format json'.
    let is_listed = |arg: &&Arg| {
        !arg.is_hide_set() && !matches!(arg.get_long(), Some("help" | "output-format"))
    };
    let mut arguments = Vec::from_iter(command.get_arguments().filter(is_listed));
    arguments.sort_by_key(|arg| (arg.is_last_set(), !arg.is_positional()));
    let (mut text, mut line) = (String::new(), format!("    {name}"));
    for word in arguments.into_iter().map(usage) {
        if line.len() + word.len() >= WIDTH {
            text += &format!("{line}\n");
            line = " ".repeat(7);
        }
        line += &format!(" {word}");
    }
    format!("{text}{line}\n")
}

fn section(command: &Command) -> String {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    let level = if name.contains(' ') { "###" } else { "##" };
    let mut text = format!("\n{level} {name}\n");
    if !command.is_subcommand_required_set() {
        text += &format!("\n{}", synopsis(name, command));
    }
    let about = command.get_long_about().or(command.get_about());
    let help = about.into_iter().chain(command.get_after_long_help());
    text.extend(help.map(|help| paragraphs(&help.to_string())));
    text
}

fn chapter(program: Command) -> String {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    commands(&program).into_iter().map(section).collect()
}

#[test]
fn page_of_commands_matches_help() {
    let chapters = super::programs().into_iter().map(|it| it.command);
    let mut chapters = Vec::from_iter(chapters);
    // Readers need the messaging daemon least.
    chapters.rotate_left(1);
    let page = INTRODUCTION.to_owned() + &String::from_iter(chapters.into_iter().map(chapter));
    let path = root().join("docs/reference/commands.md");
    if env::var_os("PMXCFS_RECORD").is_some() {
        // The test of the links may be reading the page.
        let new = path.with_extension("new");
        fs::write(&new, page).unwrap();
        return fs::rename(new, path).unwrap();
    }
    let recorded = fs::read_to_string(path).unwrap();
    let difference = page.lines().zip(recorded.lines()).find(|(a, b)| a != b);
    assert!(
        page == recorded,
        "run 'PMXCFS_RECORD=1 tests/all.sh --unit pages'; the first difference: {difference:?}"
    );
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches(['#', ' ']).to_lowercase();
        let is_dropped = |ch: char| !ch.is_alphanumeric() && !" -_".contains(ch);
        title.replace(is_dropped, "").replace(' ', "-")
    };
    headings.map(anchor).collect()
}

#[test]
fn links_lead_to_files_and_headings() {
    let folders = ["", "docs", "docs/reference", "docs/internals", "tests"];
    let files = folders.map(|it| fs::read_dir(root().join(it)).unwrap());
    let files = files.into_iter().flatten().map(|it| it.unwrap().path());
    let mut broken = Vec::new();
    for path in files.filter(|path| path.extension().is_some_and(|it| it == "md")) {
        let page = fs::read_to_string(&path).unwrap();
        let links = page.split("](").skip(1);
        let links = links.filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => path.clone(),
                file => path.with_file_name(file),
            };
            let has_anchor = |page: String| anchors(&page).iter().any(|it| it == anchor);
            let is_valid = match anchor {
                "" => target.is_file(),
                _ => fs::read_to_string(target).is_ok_and(has_anchor),
            };
            broken.extend((!is_valid).then(|| format!("{}: {link}", path.display())));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
