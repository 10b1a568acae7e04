//! Tests of the program that do not depend on the node.

#![expect(
    clippy::unwrap_used,
    reason = "functions that tests share fail the test as tests do"
)]

mod recorded;

use std::fs;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, Stdio};

const PVECM: &str = env!("CARGO_BIN_EXE_pvecm");

/// The reader may close the output before the command writes to it.
#[test]
fn command_with_closed_output_keeps_exit_code() {
    for (args, code) in [
        (&["no-such-command"][..], 64),
        (&["create", "a_b"], 64),
        (&["add", "h", "--ring0_addr", "10.0.0.1,priority=x"], 64),
        (&["keygen", "/dev/null"], 2),
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(PVECM);
        command.args(args).stdin(Stdio::null()).stderr(writer);
        let output = command.output().unwrap();
        assert_eq!(output.status.signal(), None, "{args:?}");
        assert_eq!(output.status.code(), Some(code), "{args:?}");
    }
}

#[test]
fn keygen_writes_only_key_to_standard_output() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(PVECM);
    let output = command.args(["keygen", "-"]).current_dir(&dir).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(output.stdout.len(), 256);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

/// A missing permission is reported first, whatever else is wrong.
#[test]
fn command_requires_root() {
    let other = |program: &str, args: &[&str]| {
        let mut unshare = Command::new("unshare");
        unshare.args(["--user", program]).args(args).output()
    };
    if !other("true", &[]).is_ok_and(|output| output.status.success()) {
        eprintln!("this machine has no other users for a test");
        return;
    }
    for args in [
        &["create", "lab"][..],
        &["expected", "1"],
        &["token"],
        &["token", "list"],
        &["nextid"],
        &["doctor"],
        &["undo"],
        &["undo", "--dry-run"],
        &["quorum", "--force-local"],
    ] {
        let output = other(PVECM, args).unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{args:?}: {said}");
        assert_eq!(said, "please run as root\n", "{args:?}");
    }
}

#[test]
fn token_on_command_line_is_never_shown() {
    let secret = "eyJpZCI6IjAxMjM0NTY3ODlhYmNkZWYi".repeat(10);
    for line in [
        "add --token TOKEN",
        "add --token-file=TOKEN",
        "add --fingerprint TOKEN",
        "readd --info TOKEN",
        "token revoke TOKEN",
        "TOKEN",
    ] {
        let args = line.replace("TOKEN", &format!("PVEJOIN1-{secret}"));
        let output = Command::new(PVECM).args(args.split(' ')).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!said.contains(&secret[..12]), "{line}: {said}");
        assert!(said.contains("--token-file -"), "{line}: {said}");
        assert_eq!(output.status.code(), Some(2), "{line}");
    }
}

#[test]
fn advice_has_name_by_which_program_was_started() {
    let said = |args: &[&str]| {
        let output = Command::new(PVECM)
            .arg0("/usr/bin/pvecm-rs")
            .args(args)
            .output()
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    for args in [&["help"][..], &["help", "readd", "--verbose"], &["link"]] {
        let said = said(args);
        assert!(
            said.contains("pvecm-rs ") && !said.contains("pvecm "),
            "{said}"
        );
    }
    assert!(said(&["--version"]).starts_with("pvecm "));
}

#[test]
fn keygen_leaves_no_partial_key() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("deeper/authkey");
    // Simulates a full disk: no file can grow by a single byte.
    let script = "trap '' XFSZ; ulimit -f 0; exec \"$0\" keygen \"$1\"";
    let args = ["-c", script, PVECM, key.to_str().unwrap()];
    let output = Command::new("bash").args(args).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("cannot write '"), "{said}");
    assert!(!key.exists());
    let again = Command::new(PVECM).arg("keygen").arg(&key).output();
    assert!(again.unwrap().status.success());
    assert_eq!(fs::metadata(&key).unwrap().len(), 256);
}
