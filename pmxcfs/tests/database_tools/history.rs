//! `pmxcfs history`, with and without the daemon.

use std::{fs, os::unix::fs::PermissionsExt as _};

use pmxcfs_admin::history::{HistoryError, PathHistory};

use super::{Daemon, bad, eventually, good};

/// A line of the list, without the time.
#[derive(Debug, PartialEq, Eq)]
struct Line {
    version: String,
    /// User, command, size and note.
    rest: String,
}

/// Lists the versions of a file.
fn list(daemon: &Daemon, path: &str) -> Vec<Line> {
    daemon.await_history();
    let list = good(&daemon.database(), &["history", path]);
    let lines = list.lines().skip(1).map(|line| {
        let words: Vec<_> = line.split_whitespace().collect();
        Line {
            version: words[0].to_owned(),
            rest: words[4..].join(" "),
        }
    });
    lines.collect()
}

/// By this thread.
fn bytes_read() -> u64 {
    let counts = fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn rest(lines: &[Line]) -> Vec<&str> {
    lines.iter().map(|line| line.rest.as_str()).collect()
}

#[test]
fn history_lists_compares_and_restores() {
    let mut daemon = Daemon::start();
    let (mount, database) = (daemon.path("mnt"), daemon.database());
    daemon.in_mount(
        "echo one >motd; cat >motd <<<two; cp motd copy; echo three | tee motd >/dev/null; rm copy",
    );
    let lines = list(&daemon, "motd");
    assert_eq!(
        rest(&lines),
        ["root bash 4", "root cat 4", "root tee 6 current"]
    );
    assert_eq!(
        rest(&list(&daemon, "/etc/pve/copy")),
        ["root cp 4", "root rm - removed"]
    );
    let first = lines[0].version.as_str();
    assert_eq!(
        good(&database, &["history", "show", "motd", first]),
        "one\n"
    );
    let diff = good(&database, &["history", "diff", "motd"]);
    assert!(diff.ends_with("@@ -1 +1 @@\n-two\n+three\n"), "{diff}");
    let diff = good(&database, &["history", "diff", "motd", first]);
    assert!(diff.ends_with("@@ -1 +1 @@\n-one\n+three\n"), "{diff}");

    let to = ["--mountpoint", mount.to_str().unwrap()];
    let restore = ["history", "restore", "motd", first, to[0], to[1]];
    good(&database, &restore);
    assert_eq!(fs::read_to_string(mount.join("motd")).unwrap(), "one\n");
    let restored = list(&daemon, "motd");
    assert_eq!(restored.len(), 4);
    assert_eq!(restored[3].rest, "root pmxcfs 4 current");
    let removed = list(&daemon, "copy").remove(1).version;
    let show = ["history", "show", "copy", &removed];
    bad(&database, &show, "choose the one before");

    daemon.stop();
    assert_eq!(list(&daemon, "motd"), restored);
    bad(&database, &restore, "the daemon is not running");
    let nothing = ["history", "nothing"];
    bad(&database, &nothing, "no version of it is kept");
    let show = ["history", "show", "motd", "7000"];
    bad(&database, &show, "there is no version '7000'");
    let directory = database.with_file_name("history");
    let files = fs::read_dir(&directory)
        .unwrap()
        .map(|file| file.unwrap().path());
    for path in files.chain([directory]) {
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
}

#[test]
fn task_of_proxmox_ve_is_listed_with_type_and_user() {
    let daemon = Daemon::start();
    // Proxmox VE sets its titles the same way.
    daemon.in_mount(
        r#"for title in 'task UPID:n1:0000A1B2:00C3D4E5:6745A1B2:qmclone:100:alice@pve!ci:' \
                        'pvedaemon worker' 'task UPID:n1:broken'; do
             perl -e '$0 = shift; open F, ">>f"; print F "x"; close F' "$title"
           done"#,
    );
    let wanted = [
        "alice@pve!ci qmclone 1",
        "root pvedaemon worker 2",
        "root task UPID:n1:br 3 current",
    ];
    assert_eq!(rest(&list(&daemon, "f")), wanted);
    let json = good(&daemon.database(), &["history", "f", "--json"]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json[0]["user"], "root");
    assert_eq!(json[0]["task_user"], "alice@pve!ci");
}

#[test]
fn history_survives_replaced_database() {
    let mut daemon = Daemon::start();
    let (database, backup) = (daemon.database(), daemon.path("backup.db"));
    let backup = backup.to_str().unwrap();
    daemon.in_mount("echo 1 >f");
    good(&database, &["backup", backup]);
    daemon.in_mount("echo 22 >f; echo 333 >new");
    daemon.stop();
    good(&database, &["restore", backup]);
    let restored = ["root bash 2 current", "root bash 3"];
    assert_eq!(rest(&list(&daemon, "f")), restored);
    assert_eq!(rest(&list(&daemon, "new")), ["root bash 4"]);

    // The older tree uses the numbers of its versions again.
    daemon.restart();
    assert_eq!(rest(&list(&daemon, "f")), restored);
    daemon.in_mount("echo 4444 >f");
    let lines = list(&daemon, "f");
    assert_eq!(
        rest(&lines),
        ["root bash 2", "root bash 3", "root bash 5 current"]
    );
    assert_eq!(lines[2].version, format!("{}.2", lines[1].version));
    assert_eq!(
        good(&database, &["history", "show", "f", &lines[1].version]),
        "22\n"
    );

    // Without the database, everything recorded is still there.
    daemon.stop();
    for suffix in ["", "-wal", "-shm"] {
        let file = daemon.path(&format!("db/config.db{suffix}"));
        fs::remove_file(file).unwrap_or_default();
    }
    let old = ["root bash 2", "root bash 3", "root bash 5"];
    assert_eq!(rest(&list(&daemon, "f")), old);
    // A new database continues the same history.
    daemon.restart();
    daemon.in_mount("echo 55555 >f");
    let all = [&old[..], &["root bash 6 current"]].concat();
    assert_eq!(rest(&list(&daemon, "f")), all);
}

#[test]
fn small_answer_about_directory_reads_little_of_its_history() {
    const SIZE: u64 = 100 * 100_000;
    let daemon = Daemon::start();
    daemon.in_mount(
        "mkdir gone here; for n in $(seq 100); do for d in gone here; do head -c 100000 /dev/urandom >$d/$n; done; done
         rm -r gone/*; for n in $(seq 50); do echo $n >gone/$n; done; rm -r gone",
    );
    daemon.await_history();
    let is_cheap = |path: &str, ask: &dyn Fn(&PathHistory)| {
        let history = PathHistory::read(&daemon.database(), path).unwrap();
        let before = bytes_read();
        ask(&history);
        bytes_read() - before < SIZE / 2
    };
    // No answer is cheap before the daemon has written the index.
    let list = |it: &PathHistory| assert_eq!(it.changes(3).unwrap().len(), 3);
    eventually("the index", || is_cheap("gone", &list));
    let refused = |error: HistoryError| assert!(error.to_string().contains("is a directory"));
    assert!(is_cheap("here", &|it| refused(it.diff(None).unwrap_err())));
    let mount = daemon.path("mnt");
    let restore = |it: &PathHistory| refused(it.plan("1", &mount).unwrap_err());
    assert!(is_cheap("here", &restore));
}

#[test]
fn question_about_removed_file_reads_no_other_content() {
    const OTHERS: u64 = 20 * 1_000_000;
    let daemon = Daemon::start();
    daemon.in_mount(
        "echo one >gone; rm gone
         for n in $(seq 20); do head -c 1000000 /dev/urandom >other$n; done
         for n in $(seq 300); do echo $n >small$n; done",
    );
    let (first, mount) = (&list(&daemon, "gone")[0].version, daemon.path("mnt"));
    eventually("the index", || {
        let before = bytes_read();
        let read = |path| PathHistory::read(&daemon.database(), path).unwrap();
        assert_eq!(read("gone").changes(9).unwrap().len(), 2);
        read("gone").plan(first, &mount).unwrap();
        assert!(read("never").contents().is_empty());
        bytes_read() - before < OTHERS / 2
    });
}

#[test]
fn command_reads_no_content_that_it_does_not_need() {
    const OTHERS: u64 = 20 * 1_000_000;
    let daemon = Daemon::start();
    daemon.in_mount(
        "echo one >f; echo two >f; cp f gone; rm gone; mkdir -p priv/lock/job
         for n in $(seq 20); do head -c 1000000 /dev/urandom >other$n; done
         for n in $(seq 300); do echo $n >small$n; done
         mkdir d; echo one >late; for n in $(seq 100); do echo $n >d/$n; cp d/$n copy$n; done; echo two >late",
    );
    let first = &list(&daemon, "f")[0].version;
    let late = &list(&daemon, "d/100")[0].version;
    let mount = daemon.path("mnt");
    let database = format!("--database {}", daemon.database().display());
    let at = format!("--mountpoint {} {database}", mount.display());
    for (command, shown) in [
        ("history f", "current"),
        ("history gone", "removed"),
        ("history diff f", "+two"),
        (&format!("restore f {first} --dry-run"), "write   f"),
        ("history", "d/100"),
        ("history d", "d/100"),
        (
            &format!("restore late --before {late} --dry-run"),
            "write   late",
        ),
        (
            &format!("restore d --before {late} --delete --dry-run"),
            "delete  d/100",
        ),
        (
            "restore f --at \"$(date -u '+%F %T UTC')\" --dry-run",
            "nothing to change",
        ),
        (&format!("$pmxcfs locks {at}"), "job"),
        (&format!("$pmxcfs cat f {database}"), "two"),
        (&format!("$pmxcfs ls f {database}"), " 4 "),
        (&format!("$pmxcfs ls priv {database}"), "drwx------"),
    ] {
        // The count of a shell includes the children that have ended.
        let script = format!("{command}; grep rchar /proc/$$/io");
        eventually(command, || {
            let output = daemon.in_mount(&script);
            assert!(output.contains(shown), "{output}");
            let read = output.split_whitespace().next_back().unwrap();
            read.parse::<u64>().unwrap() < OTHERS / 4
        });
    }
}

#[test]
fn file_has_the_same_list_with_and_without_the_daemon() {
    let mut daemon = Daemon::start();
    daemon.in_mount(
        "mkdir -p nodes/{a,b}/lxc d; echo 1 >nodes/a/lxc/100.conf; mv nodes/{a,b}/lxc/100.conf
         echo 1 >touched; touch -d @7 touched; echo 1 >d/f; rm -r d; echo 1 >new; mv new moved
         echo 1 >again; rm again; echo 2 >again; for n in $(seq 300); do echo $n >busy; done",
    );
    let lists = |daemon: &Daemon| {
        let guest = "nodes/a/lxc/100.conf";
        [guest, "touched", "d", "d/f", "moved", "again", "busy"].map(|it| list(daemon, it))
    };
    let served = lists(&daemon);
    daemon.stop();
    assert_eq!(served, lists(&daemon));
}

#[test]
fn lists_and_restores_are_the_same_with_a_part_of_the_tree_and_with_all() {
    // With and without an index.
    for filler in [0, 6] {
        let mut daemon = Daemon::start();
        daemon.in_mount(&format!(
            "mkdir -p nodes/{{a,b}}/{{lxc,qemu-server}} d e priv; echo 1 >nodes/a/lxc/100.conf; echo 1 >nodes/b/lxc/101.conf
             for n in $(seq {filler}); do head -c 1000000 /dev/urandom >other$n; done
             for n in $(seq 60); do echo $n >d/$n; cp d/$n e/$n; done; echo 1 >nodes/a/lrm_status"
        ));
        let before = [list(&daemon, "d/30"), list(&daemon, "e/60")].map(|it| it[0].version.clone());
        daemon.stop();
        daemon.restart();
        daemon.in_mount(
            "mv nodes/{a,b}/lxc/100.conf; touch -d @7 d/1; mv d/2 e/moved; mv e/3 d/3~; rm d/3~; rm -r e
             echo 2 >nodes/a/lrm_status; for n in $(seq 30); do echo $n >busy; cp busy d/4; done",
        );
        let paths = [
            ".",
            "d",
            "e",
            "nodes/a",
            "nodes/b",
            "nodes/a/lxc/100.conf",
            "nodes/a/qemu-server/101.conf",
            "d/1",
        ];
        let mut script = "history; history --json; ".to_owned();
        for path in paths {
            script += &format!("history {path} 2>&1 || true; ");
            for version in &before {
                script +=
                    &format!("restore {path} --before {version} --delete --dry-run 2>&1 || true; ");
            }
        }
        let part = daemon.in_mount(&script);
        assert!(part.contains("move    nodes/b/lxc/100.conf to"), "{part}");
        // Without this file, the daemon cannot say which state its tree is in.
        fs::remove_file(daemon.database().with_file_name(".pmxcfs.lockfile")).unwrap();
        assert_eq!(part, daemon.in_mount(&script));
    }
}

#[test]
fn earlier_version_is_withheld_if_a_secret_has_its_content() {
    let daemon = Daemon::start();
    // The later changes push the secret's record out of the part of the log that every question reads.
    daemon.in_mount(
        "mkdir priv; echo hidden >f; cp f priv/key; rm f; echo one >f; echo two >f
         for n in $(seq 5); do head -c 1000000 /dev/urandom >other$n; done; touch last",
    );
    let first = &list(&daemon, "f")[0].version;
    let read = || PathHistory::read(&daemon.database(), "f").unwrap();
    assert!(read().diff(Some(first)).unwrap().contains("-hidden"));
    let history = read().hiding(|path| path.starts_with(b"priv/"));
    let diff = history.diff(Some(first));
    assert!(matches!(diff, Err(HistoryError::Secret(_))), "{diff:?}");
    assert!(history.diff(None).unwrap().ends_with("-one\n+two\n"));
}
