//! `pmxcfs conflicts` and `pmxcfs replace` on a mount.

use std::{
    collections::BTreeMap,
    fs,
    process::{Command, Output, Stdio},
    time::{Duration, UNIX_EPOCH},
};

use sha2::{Digest as _, Sha256};

use super::{BINARY, Daemon, common::ops::hex, failed, good, succeeded, undo_of};

const GUEST: &str = "nodes/n1/lxc/100.conf";
const MOVED: &str = "nodes/n2/qemu-server/100.conf";

fn start(files: &[(&str, &str)]) -> Daemon {
    let daemon = Daemon::start();
    files
        .iter()
        .for_each(|(path, data)| put(&daemon, path, data));
    daemon
}

fn put(daemon: &Daemon, path: &str, data: &str) {
    let path = daemon.path("mnt").join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, data).unwrap();
}

fn get(daemon: &Daemon, path: &str) -> Option<String> {
    fs::read_to_string(daemon.path("mnt").join(path)).ok()
}

/// Writes a conflict in the documented format; returns its ID.
fn conflict(daemon: &Daemon, change: &str, path: impl AsRef<[u8]>, data: &str) -> String {
    let path = path.as_ref();
    let digest = Sha256::digest([path, b"\0", change.as_bytes(), data.as_bytes()].concat());
    let id = hex(&digest[..8]);
    if change == "write" {
        put(daemon, &format!("priv/conflicts/{id}.data"), data);
    }
    let escaped = path.iter().map(|&byte| match byte {
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    let path: String = escaped.collect();
    let description = format!(
        "pmxcfs conflict 1\npath: {path}\nchange: {change}\nreason: why\nnode: n3\ntime: 9\n"
    );
    put(daemon, &format!("priv/conflicts/{id}"), &description);
    id
}

/// Runs a command on the mount; spaces separate its arguments.
fn run(daemon: &Daemon, args: &str) -> Output {
    let mut command = Command::new(BINARY);
    command.args(args.split(' '));
    command.arg("--mountpoint").arg(daemon.path("mnt"));
    command.stdin(Stdio::null()).output().unwrap()
}

fn succeeds(daemon: &Daemon, args: &str) -> String {
    succeeded(args, run(daemon, args))
}

#[track_caller]
fn fails(daemon: &Daemon, args: &str, words: &str) {
    failed(args, &run(daemon, args), words);
}

pub(crate) fn conf(version: u32, token: u32) -> String {
    let host = nix::unistd::gethostname().unwrap().into_string().unwrap();
    format!(
        "quorum {{\n provider: corosync_votequorum\n}}\ntotem {{\n cluster_name: c\n version: 2\n \
         config_version: {version}\n token: {token}\n}}\nnodelist {{\n node {{\n name: {host}\n \
         nodeid: 1\n ring0_addr: 10.0.0.1\n }}\n}}\n"
    )
}

#[test]
fn conflicts_are_listed_shown_and_taken() {
    let daemon = start(&[
        ("motd", "cluster\n"),
        ("other", "cluster\n"),
        (GUEST, "a\n"),
    ]);
    assert_eq!(succeeds(&daemon, "conflicts"), "no conflicts\n");
    assert_eq!(succeeds(&daemon, "conflicts --json"), "[]\n");
    let motd = conflict(&daemon, "write", "motd", "offline\n");
    let older = conflict(&daemon, "write", "motd", "older\n");
    conflict(&daemon, "write", MOVED, "b\n");
    conflict(&daemon, "write", "odd\"\nname", "x");
    conflict(&daemon, "delete", "other", "");

    let list = succeeds(&daemon, "conflicts");
    assert_eq!(list.lines().count(), 6, "{list}");
    assert_eq!(good(&daemon.database(), &["conflicts"]), list);
    let json = succeeds(&daemon, "conflicts --json");
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json[3]["path"], "odd\"\nname");
    assert_eq!(json[4]["change"], "delete");
    let diff = succeeds(&daemon, &format!("conflicts show {motd}"));
    assert!(
        diff.ends_with("@@ -1 +1 @@\n-cluster\n+offline\n"),
        "{diff}"
    );
    let diff = succeeds(&daemon, "conflicts show /etc/pve/nodes");
    assert!(diff.contains(GUEST) && diff.ends_with("-a\n+b\n"), "{diff}");

    fails(&daemon, "conflicts take cluster mot", "no conflict 'mot'");
    fails(
        &daemon,
        "conflicts take offline --all",
        "several offline versions",
    );
    succeeds(&daemon, &format!("conflicts take cluster {older} other"));
    assert_eq!(get(&daemon, "motd").unwrap(), "cluster\n");
    succeeds(&daemon, "conflicts take offline --all");
    let texts = ["motd", "other", MOVED].map(|path| get(&daemon, path).unwrap());
    assert_eq!(texts, ["offline\n", "cluster\n", "b\n"]);
    assert_eq!(get(&daemon, GUEST), None);
    assert_eq!(
        fs::read_dir(daemon.path("mnt/priv/conflicts"))
            .unwrap()
            .count(),
        0
    );
}

#[test]
fn offline_side_is_taken_where_a_file_and_a_directory_have_changed_places() {
    let daemon = start(&[
        ("was-file", "cluster"),
        ("was-dir/sub/f", "cluster"),
        ("both", "cluster"),
        ("in-use/sub/later", "cluster"),
    ]);
    conflict(&daemon, "write", "was-file/sub/f", "offline");
    conflict(&daemon, "write", "was-dir", "offline");
    conflict(&daemon, "delete", "was-dir/sub/f", "");
    conflict(&daemon, "delete", "both", "");
    conflict(&daemon, "mkdir", "both", "");
    let take = "conflicts take offline --all";
    fails(&daemon, take, "'was-file' is a file in the cluster");
    assert_eq!(get(&daemon, "was-file").unwrap(), "cluster");
    succeeds(&daemon, &format!("{take} --yes"));
    for path in ["was-file/sub/f", "was-dir"] {
        assert_eq!(get(&daemon, path).unwrap(), "offline");
    }
    assert!(daemon.path("mnt/both").is_dir());
    assert_eq!(succeeds(&daemon, "conflicts"), "no conflicts\n");

    conflict(&daemon, "write", "in-use", "offline");
    fails(&daemon, take, "move or delete what is in it first");
    assert_eq!(get(&daemon, "in-use/sub/later").unwrap(), "cluster");
}

#[test]
fn dangerous_and_damaged_conflicts_are_guarded() {
    let active = conf(7, 3000);
    let daemon = start(&[
        ("corosync.conf", &active),
        (GUEST, "a"),
        ("nodes/n1/lrm_status", "x"),
    ]);
    for path in ["corosync.conf", "nodes/n1", "nodes/n1/lxc", GUEST] {
        conflict(&daemon, "delete", path, "");
    }
    conflict(&daemon, "write", "../outside", "x");
    let modified = conflict(&daemon, "write", "motd", "x");
    put(&daemon, &format!("priv/conflicts/{modified}.data"), "y");
    assert_eq!(
        succeeds(&daemon, "conflicts").matches("unreadable").count(),
        2
    );

    fails(&daemon, "conflicts take offline --all", "--yes");
    assert!(get(&daemon, GUEST).is_some());
    fails(
        &daemon,
        "conflicts take offline --all --yes",
        "3 of 6 conflicts stay",
    );
    assert!(!daemon.path("mnt/nodes/n1").exists() && !daemon.path("outside").exists());
    assert_eq!(get(&daemon, "corosync.conf").unwrap(), active);
    succeeds(&daemon, "conflicts take cluster --all");

    conflict(&daemon, "write", "corosync.conf", &conf(3, 5000));
    succeeds(&daemon, "conflicts take offline corosync.conf");
    assert_eq!(get(&daemon, "corosync.conf").unwrap(), conf(8, 5000));
}

#[test]
fn edit_after_conflict_of_earlier_version_is_noticed_by_its_time() {
    let daemon = start(&[("motd", "edited\n")]);
    let id = conflict(&daemon, "write", "motd", "offline\n");
    let description = fs::File::open(daemon.path("mnt/priv/conflicts").join(id)).unwrap();
    let long_ago = UNIX_EPOCH + Duration::from_secs(9);
    description.set_modified(long_ago).unwrap();
    let warning = "'motd' was changed after its conflict arose";
    assert!(succeeds(&daemon, "conflicts show motd").contains(warning));
    fails(&daemon, "conflicts take offline motd", warning);
    assert_eq!(get(&daemon, "motd").unwrap(), "edited\n");
    succeeds(&daemon, "conflicts take offline motd --yes");
    assert_eq!(get(&daemon, "motd").unwrap(), "offline\n");
}

#[test]
fn file_that_was_deleted_after_its_conflict_comes_back_only_on_request() {
    let daemon = start(&[]);
    let id = conflict(&daemon, "write", "motd", "offline\n");
    let listed = hex(&Sha256::digest("writecluster\n")[..8]);
    daemon.in_mount(&format!("echo 'cluster: {listed}' >>priv/conflicts/{id}"));
    let warning = "'motd' was deleted after its conflict arose";
    fails(&daemon, "conflicts take offline --all", warning);
    assert_eq!(get(&daemon, "motd"), None);
    succeeds(&daemon, "conflicts take offline --all --yes");
    assert_eq!(get(&daemon, "motd").unwrap(), "offline\n");
}

#[test]
fn guest_that_has_moved_since_its_deletion_keeps_its_firewall() {
    let daemon = start(&[(MOVED, "guest"), ("firewall/100.fw", "rules")]);
    conflict(&daemon, "delete", GUEST, "");
    conflict(&daemon, "delete", "firewall/100.fw", "");
    let shown = succeeds(&daemon, &format!("conflicts show {GUEST}"));
    assert!(shown.contains(&format!("stays at '{MOVED}'")), "{shown}");
    let take = format!("conflicts take offline {GUEST} --yes");
    fails(&daemon, &take, "delete it there first");
    assert!(get(&daemon, "firewall/100.fw").is_some());
    daemon.in_mount(&format!("rm {MOVED}"));
    succeeds(&daemon, &take);
    assert_eq!(get(&daemon, "firewall/100.fw"), None);
}

/// Gives a file its common version, and then those of both sides. Returns the ID of the conflict.
fn edit_both(daemon: &Daemon, path: &str, [base, cluster, offline]: [&str; 3]) -> String {
    put(daemon, path, base);
    put(daemon, path, cluster);
    let id = conflict(daemon, "write", path, offline);
    let base = hex(&Sha256::digest(base)[..8]);
    daemon.in_mount(&format!("echo 'base: {base}' >>priv/conflicts/{id}"));
    daemon.await_history();
    id
}

#[test]
fn merge_is_shown_and_applied_only_on_request() {
    let daemon = start(&[]);
    let database = daemon.database();
    let merge = |words: &str| format!("conflicts merge --database {} {words}", database.display());
    edit_both(&daemon, "f", ["a\n=\nb\n", "A\n=\nb\n", "a\n=\nB\n"]);
    let shown = succeeds(&daemon, &merge("f --dry-run"));
    assert!(shown.ends_with(" =\n-b\n+B\n"), "{shown}");
    fails(&daemon, &merge("f"), "--yes");

    edit_both(&daemon, "same", ["a\n", "b\n", "c\n"]);
    fails(&daemon, &merge("f same --yes"), "changed the same lines");
    put(&daemon, "released", "A\nb\n");
    conflict(&daemon, "write", "released", "a\nB\n");
    fails(&daemon, &merge("released --yes"), "have edited is unknown");
    edit_both(&daemon, "firewall/100.fw", ["a\nb\n", "A\nb\n", "a\nB\n"]);
    conflict(&daemon, "write", GUEST, "another guest\n");
    fails(&daemon, &merge("firewall --yes"), "conflict of guest 100");
    assert_eq!(get(&daemon, "f").unwrap(), "A\n=\nb\n");

    // A later edit in the cluster is kept as well.
    put(&daemon, "f", "first\nA\n=\nb\n");
    succeeds(&daemon, &merge("f --yes"));
    assert_eq!(get(&daemon, "f").unwrap(), "first\nA\n=\nB\n");
    fails(&daemon, &merge("f --yes"), "no conflict 'f'");

    let renamed = |version, token| conf(version, token).replace("10.0.0.1\n", "10.0.0.1\n x: y\n");
    let texts = [conf(1, 3000), conf(5, 5000), renamed(2, 3000)];
    edit_both(
        &daemon,
        "corosync.conf",
        texts.each_ref().map(String::as_str),
    );
    succeeds(&daemon, &merge("corosync.conf --yes"));
    assert_eq!(get(&daemon, "corosync.conf").unwrap(), renamed(6, 5000));
}

#[test]
fn merge_keeps_edit_out_of_snapshot() {
    let daemon = start(&[]);
    let base = "cores: 2\nmemory: 2048\nname: a\n";
    let snapshot = format!("parent: s\n\n[s]\n{base}snaptime: 1\n");
    let cluster = base.replace("cores: 2", "cores: 4") + &snapshot;
    let offline = base.replace("2048", "4096") + "\n[PENDING]\nsockets: 2\n";
    edit_both(&daemon, GUEST, [base, &cluster, &offline]);
    let database = daemon.database();
    let merge = format!("conflicts merge --database {} --yes", database.display());
    let said = succeeds(&daemon, &format!("{merge} {GUEST}"));
    let hunks = "@@ -1,4 +1,4 @@ main section\n cores: 4\n-memory: 2048\n+memory: 4096\n name: a\n \
                 parent: s\n@@ -10,0 +11,3 @@ [PENDING]\n+\n+[PENDING]\n+sockets: 2\n";
    assert!(said.contains(hunks), "{said}");
    let wanted = cluster.replacen("2048", "4096", 1) + "\n[PENDING]\nsockets: 2\n";
    assert_eq!(get(&daemon, GUEST).unwrap(), wanted);
}

/// Paths and contents of a mount, by way of its database.
fn content(daemon: &Daemon) -> BTreeMap<String, Option<String>> {
    let listing = good(&daemon.database(), &["ls", "-r"]);
    let paths = listing.lines().map(|line| line.rsplit(' ').next().unwrap());
    paths
        .map(|path| (path.to_owned(), get(daemon, path)))
        .collect()
}

#[test]
fn replace_makes_trees_equal_and_can_be_undone() {
    let source = start(&[
        ("corosync.conf", &conf(2, 5000)),
        (MOVED, "moved"),
        ("was-dir", "file"),
        ("was-file/in", "new"),
        ("same", "same"),
        ("priv/key", "new"),
        ("priv/lock/theirs/x", ""),
    ]);
    let daemon = start(&[
        ("corosync.conf", &conf(7, 3000)),
        (GUEST, "guest"),
        ("nodes/n1/lrm_status", "idle"),
        ("was-dir/deep/in", "old"),
        ("was-file", "old"),
        ("same", "same"),
        ("priv/lock/ours/x", ""),
    ]);
    let (file, database) = (source.database(), daemon.database());
    let replace = format!(
        "replace {} --database {}",
        file.display(),
        database.display()
    );
    let with = |more: &str| format!("{replace} {more}");
    let mut before = content(&daemon);

    let plan = succeeds(&daemon, &with("--dry-run"));
    assert!(
        plan.contains(&format!("move    {GUEST} to {MOVED}, and write it")),
        "{plan}"
    );
    assert!(
        plan.contains("corosync.conf differs and stays") && !plan.contains("same"),
        "{plan}"
    );
    fails(&daemon, &replace, "--yes");
    let from_log = format!("replace {} --yes", daemon.path("log").display());
    fails(&daemon, &from_log, "cannot replace");
    assert_eq!(content(&daemon), before);

    let done = succeeds(&daemon, &with("--yes --with-corosync-conf"));
    let (mut wanted, mut found) = (content(&source), content(&daemon));
    assert!(found.contains_key("priv/lock/ours") && !found.contains_key("priv/lock/theirs"));
    wanted.insert("corosync.conf".to_owned(), Some(conf(8, 5000)));
    wanted.insert("cluster-id".to_owned(), before["cluster-id"].clone());
    for files in [&mut wanted, &mut found] {
        files.retain(|path, _| !path.starts_with("priv/lock/"));
    }
    assert_eq!(found, wanted);
    assert_eq!(
        succeeds(&daemon, &with("--with-corosync-conf")),
        "nothing to change\n"
    );

    daemon.sh(&undo_of(&done));
    before.insert("corosync.conf".to_owned(), Some(conf(9, 3000)));
    assert_eq!(content(&daemon), before);
}

#[test]
fn json_tells_names_apart_that_are_not_utf8() {
    let daemon = start(&[]);
    for path in [b"m\xe4r", b"m\xf6r"] {
        conflict(&daemon, "delete", path, "");
    }
    let json = succeeds(&daemon, "conflicts --json");
    assert!(
        json.contains(r"m\\xe4r") && json.contains(r"m\\xf6r"),
        "{json}"
    );
}
