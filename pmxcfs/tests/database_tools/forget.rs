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
    !daemon.sh("grep -rl hunter2 db log || true").is_empty()
}

/// Checks that the command fails because of backups, and deletes them as it says.
fn delete_backups(daemon: &Daemon, forget: &str) {
    let output = daemon.try_in_mount(forget);
    let said = text(&output);
    assert!(!output.status.success(), "{said}");
    assert!(
        said.contains("is still in the backups named above"),
        "{said}"
    );
    let advice = said.lines().find(|it| it.starts_with("to delete those"));
    daemon.sh(advice.unwrap().split_once(": ").unwrap().1);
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
    delete_backups(&daemon, &by_text);
    daemon.in_mount("test ! -e priv/forget");
    assert!(!has_secret(&daemon));
    let list = daemon.in_mount("history nodes/n1/lxc/102.conf");
    assert!(list.contains("forgotten") && list.contains(" 13"), "{list}");

    daemon.fails_in_mount(&by_text, "no version, file or backup contains it");
    for slip in ["true", "echo", "echo ' a '"] {
        daemon.fails_in_mount(
            &format!("{slip} | {FORGET} --stdin --yes"),
            "fewer than 4 bytes",
        );
    }
}

/// The restart moves the secret from the log into `config.db`, where it spans many pages.
#[test]
fn secret_leaves_the_files_of_the_database() {
    for forget in [
        "history forget leak",
        "echo hunter2 | history forget --stdin",
    ] {
        let mut daemon = Daemon::start();
        daemon.in_mount("echo kept >other; seq -f 'hunter2 %g' 5000 >leak");
        daemon.stop();
        daemon.restart();
        daemon.in_mount("echo hunter2 >leak; rm leak");
        daemon.sh("grep -q hunter2 db/config.db; grep -q hunter2 db/config.db-wal");
        daemon.in_mount(&format!("{forget} --yes --mountpoint ."));
        assert!(!has_secret(&daemon), "{forget}");

        daemon.in_mount("echo later >>other");
        daemon.sh("$pmxcfs check --database db");
        daemon.stop();
        daemon.restart();
        assert_eq!(daemon.in_mount("cat other"), "kept\nlater\n");
    }
}

/// No file of the replaced database has the secret, but its unused pages do.
#[test]
fn traces_in_a_replaced_database_count_as_a_backup() {
    let mut daemon = Daemon::start();
    daemon.in_mount("echo kept >other");
    let clean = daemon.sh("$pmxcfs backup --database db");
    daemon.in_mount("seq -f 'hunter2 %g' 5000 >leak");
    daemon.stop();
    daemon.restart();
    daemon.in_mount("rm leak");
    daemon.stop();
    daemon.sh(&format!("$pmxcfs restore --database db {clean}"));
    daemon.restart();
    delete_backups(&daemon, &format!("echo hunter2 | {FORGET} --stdin --yes"));
    assert!(!has_secret(&daemon));
    daemon.sh(&format!("test -e {clean}"));
}

#[test]
fn backup_with_only_the_present_version_of_a_path_may_stay() {
    let daemon = Daemon::start();
    daemon.in_mount("echo hunter2 >key; history >/dev/null; echo changed >key");
    daemon.sh("$pmxcfs backup --database db");
    daemon.in_mount(&format!("{FORGET} key --yes"));
    assert!(!has_secret(&daemon));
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
