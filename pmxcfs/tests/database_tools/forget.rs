//! `pmxcfs history forget` on one node; `tests/suites/nodes/forget.rs` has clusters.

use super::{Daemon, text};

const FORGET: &str = "history forget --mountpoint .";

/// Guest 100 has had a password, and so has a clone that is gone. Guest 101 is clean.
fn guests() -> Daemon {
    let daemon = Daemon::start();
    daemon.in_mount(
        "mkdir -p nodes/n1/lxc; cd nodes/n1/lxc
         save() { printf \"$2\" >$1.conf; history >/dev/null; }
         for id in 100 101 102; do save $id 'lock: create\\n'; done
         save 100 'name: a\\ncipassword: hunter2\\n'; save 101 'name: b\\n'
         save 102 'name: c\\ncipassword: hunter2\\n'; rm 102.conf",
    );
    daemon
}

fn has_secret(daemon: &Daemon) -> bool {
    daemon.await_history();
    !daemon
        .sh("grep -rl hunter2 db/history log || true")
        .is_empty()
}

#[test]
fn text_goes_from_every_file() {
    let daemon = guests();
    let backup = daemon.sh("$pmxcfs backup --database db");
    let by_text = format!("echo hunter2 | {FORGET} --stdin");
    daemon.fails_in_mount(&by_text, "--yes");
    let said = daemon.in_mount(&format!("{by_text} --dry-run"));
    for words in [
        "would remove 1 version of 'nodes/n1/lxc/102.conf' on ",
        "'nodes/n1/lxc/100.conf' still contains the text\n",
        &backup,
    ] {
        assert!(said.contains(words) && !said.contains("101.conf"), "{said}");
    }
    assert_eq!(daemon.in_mount(&format!("{by_text} --dry-run")), said);

    let by_text = format!("{by_text} --yes");
    daemon.fails_in_mount(&by_text, "the text is still in the files named above");
    daemon.in_mount("sed -i /cipassword/d nodes/n1/lxc/100.conf");
    assert!(has_secret(&daemon));
    daemon.in_mount(&format!("{by_text}; test ! -e priv/forget"));
    assert!(!has_secret(&daemon));
    let list = daemon.in_mount("history nodes/n1/lxc/102.conf");
    assert!(list.contains("forgotten") && list.contains(" 13"), "{list}");

    daemon.sh(&format!("rm {backup}"));
    daemon.fails_in_mount(&by_text, "no version, file or backup contains it");
    for slip in ["true", "echo", "echo ' a '"] {
        daemon.fails_in_mount(
            &format!("{slip} | {FORGET} --stdin --yes"),
            "fewer than 4 bytes",
        );
    }
}

#[test]
fn path_says_what_went_without_false_alarm() {
    let daemon = guests();
    let by_path = format!("{FORGET} nodes/n1/lxc/102.conf");
    let dry = daemon.in_mount(&format!("{by_path} --dry-run"));
    assert!(dry.contains("would remove 2 versions of"), "{dry}");
    let said = daemon.in_mount(&format!("{by_path} --yes 2>&1"));
    assert!(
        said.contains("removed 2 versions of 'nodes/n1/lxc/102.conf'"),
        "{said}"
    );
    assert!(
        said.contains("--stdin") && said.lines().count() == 3,
        "{said}"
    );
}

#[test]
fn empty_or_missing_path_erases_nothing() {
    let daemon = guests();
    let before = daemon.in_mount("history");
    for arguments in ["''", "", "--stdin nodes"] {
        let output = daemon.try_in_mount(&format!("{FORGET} --yes {arguments}"));
        assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    }
    assert_eq!(daemon.in_mount("history"), before);
}
