//! `-` is standard input or output, and an interrupted command leaves no secrets behind.

use std::{
    fs,
    io::Write as _,
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};

use super::{
    BINARY,
    backups::{files, node},
    eventually, failed, shell,
};

#[test]
fn dash_is_never_a_file() {
    let daemon = node();
    let wanted = files(&daemon.database());
    for (writer, reader) in [
        ("backup -", "restore - --database new"),
        ("backup --full -", "import - --database new"),
        ("export -", "backup --database - new/config.db"),
    ] {
        daemon.sh(&format!(
            "set -o pipefail; rm -rf new; mkdir new; $pmxcfs {writer} --database db | $pmxcfs {reader}
             test ! -e ./-"
        ));
        assert_eq!(files(&daemon.path("new/config.db")), wanted, "{writer}");
    }
    daemon.sh(
        "mkdir ./-; $pmxcfs backup - --database db >copy; rm mnt/storage.cfg
         $pmxcfs check - <copy; $pmxcfs replace - --yes --mountpoint mnt <copy; rmdir ./-",
    );
    assert_eq!(files(&daemon.database()), wanted);
    for command in [
        "restore copy --database -",
        "import copy --database -",
        "repair -",
        "backup --database -",
        "history --database -",
        "replace copy --yes --mountpoint mnt --database -",
    ] {
        let output = shell(daemon.dir.path(), &format!("$pmxcfs {command} <copy"));
        failed(command, &output, "cannot use '-' as the database");
    }
    assert!(!daemon.path("-").exists());
}

#[test]
fn backup_that_does_not_arrive_fails() {
    let daemon = node();
    // More than a pipe holds.
    daemon.in_mount("head -c 900K /dev/urandom >large");
    for command in ["backup", "export"] {
        let command = format!("$pmxcfs {command} - --database db");
        for (script, reason) in [
            (format!("{command} | true; exit $PIPESTATUS"), "Broken pipe"),
            (format!("{command} >/dev/full"), "No space left"),
            (format!("script -qec \"{command}\" /dev/null"), "terminal"),
        ] {
            failed(&script, &shell(daemon.dir.path(), &script), reason);
        }
    }
}

#[test]
fn full_disk_gets_no_partial_files() {
    let daemon = node();
    daemon.in_mount("head -c 900K /dev/urandom >large");
    let script = "mkdir small; mount -t tmpfs -o size=64k tmpfs small
        for command in 'backup small/x.db --database db' 'backup small/x.tgz --database db' \\
            'restore db --database small'; do
            $pmxcfs $command 2>&1 | grep -c 'disk is full\\|No space left'; ls -A small
        done";
    fs::write(daemon.path("script"), script).unwrap();
    assert_eq!(daemon.sh("unshare --mount bash -e script"), "1\n1\n1\n");
}

#[test]
fn interrupted_command_leaves_no_temporary_files() {
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let mut check = Command::new(BINARY);
        check.args(["check", "-"]).process_group(0);
        let mut check = check.stdin(Stdio::piped()).spawn().unwrap();
        let start = [&b"SQLite format 3\0"[..], &[0; 1000]].concat();
        let mut input = check.stdin.take().unwrap();
        input.write_all(&start).unwrap();
        let copy = || {
            let open = fs::read_dir(format!("/proc/{}/fd", check.id())).unwrap();
            let mut open = open.filter_map(|item| fs::read_link(item.ok()?.path()).ok());
            open.find(|path| path.ends_with("config.db"))
        };
        eventually("a temporary copy", || copy().is_some());
        let copy = copy().unwrap();
        killpg(Pid::from_raw(check.id().cast_signed()), signal).unwrap();
        check.wait().unwrap();
        eventually("its removal", || !copy.exists());
    }
}
