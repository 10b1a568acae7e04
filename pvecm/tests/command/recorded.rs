//! The help of every command, and the answers of a host without a cluster, are those in
//! `tests/vectors/recorded/pvecm.txt`. With `PMXCFS_RECORD=1`, they are recorded again.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::{env, fs};

use clap::CommandFactory as _;
use pvecm::cli::Cli;
use similar::TextDiff;

const RECORDING: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../tests/vectors/recorded/pvecm.txt"
);

/// Turns new namespaces into a host `n1` with no files, services or network, and runs its arguments there.
const EMPTY_HOST: &str = "hostname n1 && for it in /etc /root /run /var; do \
                          mount -t tmpfs none $it || exit; done && mkdir /var/lock && exec \"$@\"";

/// Command lines that the parser answers.
const USAGE: &[&str] = &[
    "",
    "help",
    "--help",
    "help nothing",
    "help cre --verbose",
    "nothing",
    "stauts",
    "backup",
    "a",
    "join 192.0.2.1",
    "link",
    "link lsit",
    "link add 1",
    "link remove 8",
    "node",
    "node mark n1",
    "node mark n1 tired",
    "node rename n1",
    "qdevice",
    "qdevice setup",
    "qdevice on 192.0.2.1 nothing",
    "quorum",
    "expected 0",
    "expected x",
    "addnode",
    "addnode a b",
    "addnode n_1",
    "addnode a --colour red",
    "addnode a --link 192.0.2.1",
    "addnode a --votes",
    "add h --force=perhaps",
    "add h --fingerprint=",
    "create c --votes 0 --nodeid x --link0 192.0.2.1,priority=300",
    "delnode n2 --ring0_addr 192.0.2.1",
    "certs rollover now",
    "metrics --json --listen 127.0.0.1:9106",
    "nextid --dry-run",
    "status --output-format yaml",
    "token --minutes 0",
];

/// Command lines that reach the code of a command. `create` and `doctor` are missing, since they quote other programs.
const COMMANDS: &[&str] = &[
    "apiver",
    "apiver --json",
    "status",
    "status --json",
    "nodes",
    "nodes --json",
    "metrics",
    "metrics --json",
    "join-info",
    "join-info --json",
    "certs",
    "certs --json",
    "token",
    "token list",
    "token list --json",
    "token revoke 0123456789abcdef",
    "nextid",
    "nextid --json",
    "wait-quorum --timeout 0",
    "link list",
    "link list --json",
    "link add 1 n1=192.0.2.1",
    "link --dry-run remove 1",
    "link set-address 0 n1 192.0.2.1",
    "link set-priority 0 5 --dry-run",
    "node set-address n1 192.0.2.1",
    "node rename n1 m1 --dry-run",
    "node mark n2 sleeps",
    "node unmark n2 --dry-run",
    "qdevice status",
    "qdevice status --json",
    "qdevice setup 192.0.2.9 --dry-run",
    "qdevice remove --dry-run",
    "qdevice repair --dry-run",
    "addnode n2 --dry-run",
    "addnode n2 --ring0_addr 192.0.2.1 --dry-run",
    "delnode n2",
    "delnode n2 --purge --dry-run",
    "leave --dry-run",
    "expected 1",
    "quorum --force-local --yes",
    "renumber 192.0.2.0/24=198.51.100.0/24 --dry-run",
    "catch-up --dry-run",
    "rotate-keys --dry-run",
    "updatecerts --dry-run",
    "undo",
    "undo --dry-run",
    "keygen /dev/null",
    "keygen /etc/corosync/authkey --dry-run",
];

/// The program under test. `PVECM_BIN` names another one, such as a release.
fn program() -> PathBuf {
    let path = env::var_os("PVECM_BIN").map_or(super::PVECM.into(), PathBuf::from);
    path.canonicalize().unwrap()
}

/// Runs a command on an empty host. The mounts there can hide `directory`, so it is entered first.
fn on_empty_host(directory: &Path, command: &[&str]) -> std::io::Result<Output> {
    Command::new("unshare")
        .args(["--map-root-user", "--mount", "--net", "--uts"])
        .args(["sh", "-c", EMPTY_HOST, "-"])
        .args(command)
        .current_dir(directory)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .stdin(Stdio::null())
        .output()
}

/// The command line, its output, its errors (each line after a `!`) and its exit code.
fn transcript(program: &Path, line: &str) -> String {
    let name = format!("./{}", program.file_name().unwrap().display());
    let words = Vec::from_iter([name.as_str()].into_iter().chain(line.split_whitespace()));
    let output = on_empty_host(program.parent().unwrap(), &words).unwrap();
    let mut text = format!("$ {}\n", ["pvecm", line].join(" ").trim_end());
    text += &String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    for error in errors.split_inclusive('\n') {
        text += &format!("! {error}");
    }
    text + &format!("[exit code {}]\n\n", output.status.code().unwrap())
}

/// The requests for the short and the long help of each command or action below `command`, whose words are `above`.
fn requests_for_help(command: &clap::Command, above: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for below in command.get_subcommands() {
        let words = format!("{above}{} ", below.get_name());
        lines.push(format!("help {words}"));
        lines.push(format!("{words}--help"));
        lines.extend(requests_for_help(below, &words));
    }
    lines
}

#[test]
fn commands_answer_as_recorded() {
    if !on_empty_host(Path::new("/"), &["true"]).is_ok_and(|it| it.status.success()) {
        return skip::report("cannot create the namespaces of an empty host");
    }
    let program = program();
    let help = requests_for_help(&Cli::command(), "");
    let lines = help.iter().map(String::as_str);
    let lines = lines.chain([USAGE, COMMANDS].concat());
    let answers: String = lines.map(|line| transcript(&program, line)).collect();
    if env::var_os("PMXCFS_RECORD").is_some() {
        return fs::write(RECORDING, answers).unwrap();
    }
    let recorded = fs::read_to_string(RECORDING).unwrap();
    assert!(
        answers == recorded,
        "if this is intended, run 'PMXCFS_RECORD=1 tests/all.sh --test command':\n{}",
        TextDiff::from_lines(&recorded, &answers).unified_diff()
    );
}
