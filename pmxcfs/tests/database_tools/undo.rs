//! Mistakes in a mounted tree, and the commands that show and undo them.

use std::{fs, path::Path};

use super::{
    Daemon,
    backups::{self, files},
    common::eventually,
    conflicts::conf,
    good, undo_of,
};

/// The first version in a list whose line has these words.
fn version(list: &str, words: &str) -> String {
    let line = list.lines().find(|line| line.contains(words));
    let line = line.unwrap_or_else(|| panic!("{words}: {list}"));
    line.split_whitespace().next().unwrap().to_owned()
}

fn start() -> Daemon {
    let daemon = Daemon::start();
    daemon.in_mount(
        "mkdir -p priv/lock $(readlink qemu-server) nodes/n2/{qemu-server,lxc,priv}
         echo 1 >qemu-server/100.conf; echo key >nodes/n2/priv/key; touch nodes/n2/empty
         for id in {200..219}; do echo \"name: vm$id\" >nodes/n2/qemu-server/$id.conf; done",
    );
    daemon
}

/// All names in the mount, and all contents.
fn state(daemon: &Daemon) -> (String, backups::Files) {
    (daemon.in_mount("find . | sort"), files(&daemon.database()))
}

#[test]
fn paths_are_resolved_as_in_the_mount() {
    let daemon = start();
    daemon.in_mount("echo 22 >qemu-server/100.conf");
    let wanted = daemon.in_mount("history $(readlink qemu-server)/100.conf");
    assert_eq!(wanted.lines().count(), 3, "{wanted}");
    for script in [
        "history /etc/pve/qemu-server/100.conf",
        "history $PWD/local/qemu-server/100.conf",
        "cd qemu-server; history 100.conf",
        "cd priv; history ../qemu-server/100.conf",
        "cd priv; history qemu-server/100.conf",
        "cd ..; history mnt/qemu-server/100.conf",
    ] {
        assert_eq!(daemon.in_mount(script), wanted, "{script}");
    }
    let script = "db=$PWD/../db; cd qemu-server; $pmxcfs cat --database $db 100.conf";
    assert_eq!(daemon.in_mount(script), "22\n");
}

#[test]
fn removed_directory_is_listed_and_restored() {
    let daemon = start();
    let before = state(&daemon);
    daemon.in_mount("rm -r nodes/n2");
    let list = daemon.in_mount("history nodes/n2");
    for name in ["qemu-server/219.conf", "lxc/", "empty"] {
        assert!(
            list.contains(&format!("nodes/n2/{name}, removed")),
            "{list}"
        );
    }
    let recent = daemon.in_mount("history");
    assert!(
        recent.contains(" more)") && !recent.contains("210.conf, removed"),
        "{recent}"
    );
    let first = version(&recent, "removed");
    assert_eq!(first, version(&list, "removed"));

    daemon.in_mount("mkdir -p nodes/n2/new; echo new >nodes/n2/new/file; echo x >outside");
    let broken = state(&daemon);
    let restore = format!("restore nodes/n2 --before {first}");
    let plan = daemon.in_mount(&format!("{restore} --dry-run"));
    assert!(plan.contains("create  nodes/n2/priv/key\n"), "{plan}");
    assert_eq!(state(&daemon), broken);
    daemon.in_mount(&restore);
    assert_eq!(daemon.in_mount("cat nodes/n2/new/file"), "new\n");
    daemon.fails_in_mount(&format!("{restore} --delete"), "--yes");
    let done = daemon.in_mount(&format!("{restore} --delete --yes"));

    // That can be undone as well.
    daemon.await_history();
    daemon.sh(&undo_of(&done));
    daemon.in_mount("test -s nodes/n2/new/file");
    daemon.in_mount(&format!("{restore} --delete --yes; rm outside"));
    assert_eq!(state(&daemon), before);
    daemon.fails_in_mount("restore nodes/n2", "--at TIME");
    daemon.fails_in_mount("restore nodes/n3 --at now", "no such file");
}

#[test]
fn whole_tree_goes_back_to_a_local_time() {
    let daemon = start();
    let before = state(&daemon);
    let now = || daemon.in_mount("TZ=XYZ-5:30 date '+%F %T'");
    let time = now();
    eventually("the next second", || now() != time);
    // The last file pretends to be old.
    daemon.in_mount(
        "sed -i s/vm/oops/ nodes/*/qemu-server/*; rm -r priv; echo 2 >../f
         touch -d 2001-01-01 ../f; cp --preserve=timestamps ../f qemu-server/100.conf",
    );
    daemon.in_mount(&format!("TZ=XYZ-5:30 restore . --at '{}'", time.trim()));
    assert_eq!(state(&daemon), before);
}

#[test]
fn state_before_a_mistake_is_kept_and_gaps_are_shown() {
    let daemon = start();
    daemon.in_mount("history; for n in {1..30}; do echo $n >f; done; sed -i d f");
    let list = daemon.in_mount("history f");
    let (_, after_gap) = list
        .rsplit_once("versions from here on were not kept\n")
        .expect(&list);
    assert!(daemon.in_mount("history diff f").ends_with("\n-30\n"));
    let (mistake, last) = (version(&list, "sed"), version(after_gap, ""));
    daemon.fails_in_mount(&format!("restore f --before {last}"), "was not kept");
    assert_eq!(
        daemon.in_mount(&format!("restore . --before {mistake} >&2; cat f")),
        "30\n"
    );
}

#[test]
fn nothing_is_undone_to_before_the_history_of_this_tree() {
    let mut daemon = start();
    // The same changes in the same second would give both trees a common past.
    let second = daemon.in_mount("date +%s");
    eventually("the next second", || daemon.in_mount("date +%s") != second);
    let other = start();
    other.in_mount("for n in {1..9}; do echo $n >priv/key; done; echo other >qemu-server/100.conf");
    let backup = good(&other.database(), &["backup"]);
    // As a new host has its own keys before it gets a backup.
    daemon.in_mount("echo own >priv/key");
    let now = || other.in_mount("date +@%s");
    let time = now();
    eventually("the next second", || now() != time);
    daemon.stop();
    good(&daemon.database(), &["restore", backup.trim()]);
    daemon.restart();
    let before = state(&daemon);
    for point in ["--at '1 hour ago'", &format!("--at {}", time.trim())] {
        let restore = format!("restore . {point} --delete --yes");
        daemon.fails_in_mount(&restore, "the history of this tree begins at");
    }
    daemon.fails_in_mount(
        "restore . --before 3 --delete --yes",
        "the history begins with",
    );
    daemon.fails_in_mount("restore priv/key --before 9", "is unknown");
    assert_eq!(state(&daemon), before);
}

#[test]
fn database_that_is_behind_the_mount_undoes_nothing() {
    let daemon = start();
    daemon.in_mount("history; cp -a ../db ../behind; echo later >qemu-server/100.conf");
    let before = state(&daemon);
    let restore = "$pmxcfs history restore . --at now --database ../behind --mountpoint $PWD";
    daemon.fails_in_mount(restore, "the history does not have yet");
    assert_eq!(state(&daemon), before);
}

#[test]
fn status_file_of_a_removed_node_comes_back() {
    let daemon = start();
    daemon.in_mount("echo maintenance >nodes/n2/lrm_status");
    let before = state(&daemon);
    let list = daemon.in_mount("rm nodes/n2/lrm_status; rm -r nodes/n2; history");
    daemon.in_mount(&format!(
        "restore nodes/n2 --before {}",
        version(&list, "removed")
    ));
    assert_eq!(state(&daemon), before);
}

#[test]
fn lists_are_printed_as_json() {
    let daemon = start();
    let list = daemon.in_mount("rm nodes/n2/priv/key; history nodes/n2/priv/key");
    for options in [
        "--json",
        "--output-format json",
        "nodes --json",
        "nodes/n2/priv/key --json",
    ] {
        let text = daemon.in_mount(&format!("history {options}"));
        let changes: Vec<serde_json::Value> = serde_json::from_str(&text).unwrap();
        let last = changes.last().unwrap();
        assert_eq!(last["version"], version(&list, "removed"), "{text}");
        assert_eq!(last["before"].to_string(), version(&list, "removed"));
        assert_eq!(
            (&last["command"], &last["size"]),
            (&"rm".into(), &().into())
        );
    }
}

#[test]
fn history_follows_a_guest() {
    let daemon = start();
    let (old, new) = ("qemu-server/100.conf", "nodes/n2/qemu-server/100.conf");
    daemon.in_mount(&format!("echo 22 >{old}; mv {old} {new}; echo 333 >{new}"));
    let list = daemon.in_mount(&format!("history {new}"));
    assert_eq!(list.lines().count(), 5, "{list}");
    let numbers = list.lines().skip(1).map(|line| version(line, ""));
    let numbers: Vec<_> = numbers.collect();
    for (path, number, wanted) in [(old, &numbers[0], "1\n"), (new, &numbers[1], "22\n")] {
        let script = format!("restore {path} {number} >&2; test ! -e {old}; cat {new}");
        assert_eq!(daemon.in_mount(&script), wanted);
    }
    let restore = format!("restore nodes/n2 --before {}", numbers[1]);
    let said = daemon.in_mount(&format!("{restore}; cat {new}"));
    assert!(
        said.contains("stays in its place") && said.ends_with("\n1\n"),
        "{said}"
    );
    // It was not there then, but is not newer.
    let script = format!("{restore} --delete --yes >&2; cat {old}");
    assert_eq!(daemon.in_mount(&script), "1\n");
}

#[test]
fn diff_sees_through_the_save_of_an_editor() {
    let daemon = start();
    // As vim does it.
    daemon.in_mount(
        r#"echo old >f
           perl -e 'open F, ">4913"; close F; unlink "4913"; rename "f", "f~";
                    open F, ">f"; print F "new\n"; close F; unlink "f~"'"#,
    );
    let diff = daemon.in_mount("history diff f");
    assert!(diff.ends_with("@@ -1 +1 @@\n-old\n+new\n"), "{diff}");
    let recent = daemon.in_mount("history");
    assert!(
        !recent.contains("f~") && !recent.contains("4913"),
        "{recent}"
    );
}

#[test]
fn files_named_like_those_of_editors_are_restored() {
    let daemon = start();
    daemon.in_mount("mkdir d; for f in 4913 f~ .f.swp; do echo 1 >d/$f; done");
    let before = state(&daemon);
    let list = daemon.in_mount("rm -r d; history d");
    assert_eq!(list.matches("removed").count(), 4, "{list}");
    let first = version(&list, "removed");
    daemon.in_mount(&format!("restore d --before {first}"));
    assert_eq!(state(&daemon), before);
}

#[test]
fn corosync_conf_gets_the_next_version() {
    let daemon = start();
    let path = daemon.path("mnt/corosync.conf");
    fs::write(&path, conf(1, 3000)).unwrap();
    fs::write(&path, conf(2, 5000)).unwrap();
    let first = version(&daemon.in_mount("history corosync.conf"), "root");
    daemon.in_mount(&format!("restore corosync.conf {first}"));
    assert_eq!(fs::read_to_string(path).unwrap(), conf(3, 3000));
}

#[test]
fn forgotten_secret_leaves_the_history() {
    let daemon = start();
    let database = daemon.database();
    let without = good(&database, &["backup"]);
    let leak = "echo hunter2 >draft; history >&2; mv draft priv/leak; echo hunter22 >priv/leak";
    daemon.in_mount(leak);
    let with = good(&database, &["backup"]);
    daemon.in_mount("rm priv/leak; history >&2; grep -rq hunter2 ../db/history");
    let forget = "history forget priv/leak --mountpoint $PWD";
    daemon.fails_in_mount(forget, "--yes");
    let said = daemon.in_mount(&format!("! {forget} --yes"));
    assert!(
        said.contains(": forgotten\n") && said.contains(&with),
        "{said}"
    );
    assert!(!said.contains(&without), "{said}");
    daemon.in_mount("test -z \"$(grep -rl hunter2 ../db/history)\"; test ! -e priv/forget");
    daemon.fails_in_mount("history priv/leak", "no version of it is kept");
    // The rest of the history goes on.
    let list = daemon.in_mount("echo 2 >qemu-server/100.conf; history qemu-server/100.conf");
    assert_eq!(list.lines().count(), 3, "{list}");
}

#[test]
fn advice_of_replace_undoes_only_its_own_changes() {
    let daemon = start();
    daemon.in_mount("tar -cf ../a.tar .");
    for (path, mistake) in [
        ("nodes/n2", "echo 2 >nodes/n2/priv/key"),
        ("nodes/n2/priv", "rm -r nodes/n2/priv"),
        (
            "nodes/n2/qemu-server/201.conf",
            "mv nodes/n2/qemu-server/201.conf qemu-server/",
        ),
        (
            "nodes/n2",
            "mv nodes/n2/qemu-server/200.conf qemu-server/; rm -r nodes/n2",
        ),
    ] {
        daemon.in_mount(mistake);
        let before = state(&daemon);
        let done = daemon.sh(&format!(
            "$pmxcfs replace a.tar {path} --yes --mountpoint $PWD/mnt --database db"
        ));
        assert_ne!(state(&daemon), before);
        let later = match path {
            "nodes/n2" => "outside",
            _ => "nodes/n2/qemu-server/300.conf",
        };
        daemon.in_mount(&format!("echo later >{later}"));
        daemon.sh(&undo_of(&done));
        daemon.in_mount(&format!("rm {later}"));
        assert_eq!(state(&daemon), before, "{done}");
    }
}

#[test]
fn directory_is_replaced_from_an_archive() {
    let daemon = start();
    let before = state(&daemon);
    let replace = "$pmxcfs replace ../a.tar.zst --yes --mountpoint $PWD";
    daemon.in_mount(
        "tar -c . | zstd >../a.tar.zst; rm -r nodes/n2/*; echo x | tee outside >nodes/n2/new",
    );
    daemon.in_mount(&format!(
        "{replace} nodes/n2 --keep-newer; test -e nodes/n2/new"
    ));
    daemon.in_mount(&format!("{replace} nodes/n2; rm outside"));
    assert_eq!(state(&daemon), before);
    daemon.fails_in_mount(&format!("{replace} nodes/n3"), "it has no 'nodes/n3'");
}

#[test]
fn released_history_opens_whole() {
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/vectors/backups");
    let database = vectors.join("backup.db");
    for (path, version, wanted) in [
        ("motd", "11", "one\n"),
        ("motd", "20", "two\n"),
        ("old", "19", "gone\n"),
        ("nodes/n2/qemu-server/100.conf", "17", "memory: 1\n"),
        ("nodes/n2/qemu-server/100.conf", "21", "memory: 2\n"),
    ] {
        assert_eq!(good(&database, &["history", "show", path, version]), wanted);
    }
    let list = good(&database, &["history", "/"]);
    assert!(
        list.contains("2026-12-25 22:00:18Z") && list.contains("old, removed"),
        "{list}"
    );
    let versions = list.lines().skip(1).map(|line| version(line, ""));
    assert!(
        versions.is_sorted_by_key(|it| it.parse::<u64>().unwrap()),
        "{list}"
    );
}

/// A record of the log: a version of a file, or its removal.
fn record(path: &str, version: u64, time: u32, data: Option<&str>) -> Vec<u8> {
    let len = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap().to_le_bytes();
    let payload = [
        &[u8::from(data.is_none())][..],
        &version.to_le_bytes(),
        &time.to_le_bytes(),
        &[0; 4],
        &len(path.as_bytes()),
        path.as_bytes(),
        data.unwrap_or_default().as_bytes(),
    ]
    .concat();
    let sum = crc32fast::hash(&payload).to_le_bytes();
    [&b"\xf1hv1"[..], &len(&payload), &sum, &payload].concat()
}

/// With a cost that grows faster than the number of files, this would take hours.
#[test]
fn removal_of_100_000_guests_is_listed_and_planned() {
    const COUNT: u64 = 100_000;
    let (daemon, now) = (Daemon::start(), pmxcfs_client::clock::unix_seconds_u32());
    let records = (100..100 + COUNT).flat_map(|id| {
        let path = format!("nodes/n2/qemu-server/{id}.conf");
        let removal = record(&path, COUNT + id, now, None);
        [record(&path, id, now, Some("memory: 512\n")), removal].concat()
    });
    fs::write(daemon.path("db/history/1.log"), records.collect::<Vec<_>>()).unwrap();
    let recent = daemon.in_mount("history");
    assert_eq!(recent.matches("(99994 more)").count(), 2, "{recent}");
    let first = version(&recent, "removed");
    let plan = daemon.in_mount(&format!("restore nodes --before {first} --dry-run"));
    assert!(plan.ends_with("changes: 100003; none was made\n"));
}
