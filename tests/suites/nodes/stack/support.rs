//! Runs Perl programs on test hosts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use tests::lab::{Host, Program, Requirement, available};

/// Directories of Proxmox VE's Perl modules, separated by `:`.
const MODULES: &str = "PMXCFS_PVE_PERL";
const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/nodes/stack/programs");

/// Whether the programs can run here; if not, prints what is missing to stderr.
pub(crate) fn is_runnable(requirements: &[Requirement]) -> bool {
    let found = std::env::var_os(MODULES).is_some();
    if !found {
        eprintln!("skipped: this needs the Perl modules of Proxmox VE, set by {MODULES}");
    }
    found && available(requirements)
}

/// The arguments of `env` that start a program with these arguments.
fn arguments(program: &str, args: &[&str]) -> Vec<String> {
    let modules = std::env::var(MODULES).unwrap();
    let mut all = vec![
        format!("PERL5LIB={PROGRAMS}:{modules}"),
        "perl".to_owned(),
        format!("{PROGRAMS}/{program}.pl"),
    ];
    all.extend(args.iter().map(|arg| (*arg).to_owned()));
    all
}

/// Runs a program and returns what it prints.
pub(crate) fn run(host: &Host, program: &str, args: &[&str]) -> String {
    let command = arguments(program, args).join(" ");
    host.run(&format!("exec env {command}"))
}

/// Starts a program in the background.
pub(crate) fn start(host: &Host, program: &str, args: &[&str]) -> Program {
    let all = arguments(program, args);
    let all: Vec<_> = all.iter().map(String::as_str).collect();
    host.start(program, Path::new("env"), &all).unwrap()
}

/// Prepares a new node as the installation of Proxmox VE does.
pub(crate) fn install(host: &Host) {
    host.run("mkdir -p /var/lib/rrdcached/db /var/lib/rrdcached/journal");
    run(host, "node", &[]);
}

/// Major version of Proxmox VE that the modules belong to.
static RELEASE: LazyLock<String> = LazyLock::new(|| {
    let output = Command::new("perl")
        .env("PERL5LIB", std::env::var(MODULES).unwrap())
        .args(["-MPVE::pvecfg", "-e", "print int(PVE::pvecfg::release())"])
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
});

/// The file with the expected output of a program, which some releases have for themselves.
fn expected_file(name: &str) -> PathBuf {
    let directory = Path::new(PROGRAMS).with_file_name("expected");
    let own = directory.join(&*RELEASE).join(name).with_extension("txt");
    match own.exists() {
        true => own,
        false => directory.join(name).with_extension("txt"),
    }
}

/// Runs a program and compares what it prints with the expected.
pub(crate) fn check(host: &Host, program: &str, args: &[&str]) {
    compare(&host.name(), program, &run(host, program, args)).unwrap();
}

/// Compares printed lines with the expected ones.
pub(crate) fn compare(node: &str, name: &str, printed: &str) -> Result<()> {
    let file = expected_file(name);
    let expected = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    let differing: Vec<_> = differences(&expected, printed).collect();
    ensure!(
        differing.is_empty(),
        "{name} on {node}:\n{}",
        differing.join("\n")
    );
    Ok(())
}

/// Lists the lines that only one of the texts has at their place.
fn differences<'a>(expected: &'a str, printed: &'a str) -> impl Iterator<Item = String> + 'a {
    let count = expected.lines().count().max(printed.lines().count());
    let line = |text: &'a str, at| text.lines().nth(at).unwrap_or("(nothing)");
    (0..count)
        .map(move |at| (line(expected, at), line(printed, at)))
        .filter(|(expected, printed)| expected != printed)
        .map(|(expected, printed)| format!("  expected {expected}\n  printed  {printed}"))
}
