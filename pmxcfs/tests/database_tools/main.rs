//! The database commands, with and without a running daemon. Needs root and `/dev/fuse`.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test as tests do"
)]

mod archives;
mod backups;
#[path = "../common/mod.rs"]
mod common;
mod conflicts;
mod evidence;
mod forget;
mod history;
mod loss;
mod recorded;
mod shown;
mod streams;
mod undo;

use std::{
    fmt::Debug,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

use common::{
    eventually,
    ops::{built, hex, new_file, stamp},
    require_mounts, succeeded, text,
};
use pmxcfs_client::access::modes::{dir_mode, file_mode};
use pmxcfs_core::memdb::{Tree, TreeEntry};
use pmxcfs_store::database::{self, Store};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

skip::report_as_ignored!();

const BINARY: &str = env!("CARGO_BIN_EXE_pmxcfs");

/// A daemon in local mode with all its files in one directory.
struct Daemon {
    dir: TempDir,
    process: Child,
}

impl Daemon {
    fn start() -> Self {
        // A skipped test would leave the directory behind.
        require_mounts();
        Self::start_in(tempfile::tempdir().unwrap())
    }

    fn start_in(dir: TempDir) -> Self {
        require_mounts();
        let path = |name: &str| dir.path().join(name);
        let process = Command::new(BINARY)
            .args(["-l", "-f", "--mountpoint"])
            .arg(path("mnt"))
            .arg("--database-dir")
            .arg(path("db"))
            .arg("--runtime-dir")
            .arg(path("run"))
            .arg("--corosync-conf")
            .arg(path("none"))
            .stderr(fs::File::create(path("log")).unwrap())
            .spawn()
            .unwrap();
        let version = path("mnt/.version");
        eventually("the mount", || version.exists());
        Self { dir, process }
    }

    /// Starts again with the same files.
    fn restart(&mut self) {
        let dir = std::mem::replace(&mut self.dir, tempfile::tempdir().unwrap());
        *self = Self::start_in(dir);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a script in the directory of the daemon.
    #[track_caller]
    fn sh(&self, script: &str) -> String {
        sh(self.dir.path(), script)
    }

    /// Runs a script in the mount, where `history` and `restore` are the commands for this daemon.
    fn try_in_mount(&self, script: &str) -> Output {
        let (dir, mount) = (self.path("db"), self.path("mnt"));
        let (dir, at) = (dir.display(), mount.display());
        let script = format!(
            "history() {{ $pmxcfs history \"$@\" --database {dir}; }}
             restore() {{ history restore \"$@\" --mountpoint {at}; }}
             {script}"
        );
        shell(&mount, &script)
    }

    #[track_caller]
    fn in_mount(&self, script: &str) -> String {
        succeeded(script, self.try_in_mount(script))
    }

    #[track_caller]
    fn fails_in_mount(&self, script: &str, reason: &str) {
        failed(script, &self.try_in_mount(script), reason);
    }

    fn database(&self) -> PathBuf {
        self.path("db/config.db")
    }

    /// Waits until the daemon has recorded all versions: `pmxcfs history` and the end of the daemon
    /// wait for a slow disk only briefly.
    fn await_history(&self) {
        // Like any reader, it waits for the daemon. Some tests have damaged the log.
        pmxcfs_store::history::versions(&self.database(), b"").unwrap_or_default();
    }

    fn stop(&mut self) {
        self.await_history();
        let pid = nix::unistd::Pid::from_raw(self.process.id().cast_signed());
        nix::sys::signal::kill(pid, nix::sys::signal::SIGTERM).unwrap();
        assert!(self.process.wait().unwrap().success());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.process.try_wait().unwrap().is_none() {
            self.process.kill().unwrap();
            self.process.wait().unwrap();
        }
        let flags = nix::mount::MntFlags::MNT_DETACH;
        // There is only something to unmount if the daemon was killed.
        nix::mount::umount2(&self.path("mnt"), flags).unwrap_or_default();
    }
}

/// Runs a command on the database at `path`.
fn tool(path: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(BINARY);
    let command = command.args(args).arg("--database").arg(path);
    command.stdin(Stdio::null()).output().unwrap()
}

/// Runs a command that must succeed; returns its output.
#[track_caller]
fn good(path: &Path, args: &[&str]) -> String {
    succeeded(args, tool(path, args))
}

/// Runs a command that must fail for that reason.
#[track_caller]
fn bad(path: &Path, args: &[&str], reason: &str) {
    failed(args, &tool(path, args), reason);
}

#[track_caller]
fn failed(what: impl Debug, output: &Output, reason: &str) {
    let text = text(output);
    assert_eq!(output.status.code(), Some(255), "{what:?}: {text}");
    assert!(text.contains(reason), "{what:?}: {text}");
}

/// Runs a script in which `$pmxcfs` is the program.
fn shell(dir: &Path, script: &str) -> Output {
    let mut shell = Command::new("bash");
    shell.args(["-ec", script]).current_dir(dir);
    let shell = shell.env("pmxcfs", BINARY).stdin(Stdio::null());
    shell.output().unwrap()
}

/// The command with which an output says to go back, as a script that asks nothing.
fn undo_of(output: &str) -> String {
    let (_, quoted) = output.trim_end().split_once("go back with ").unwrap();
    let command = &quoted[1..quoted.len() - 1];
    match command.strip_prefix("pmxcfs ") {
        Some(arguments) => format!("$pmxcfs {arguments} --yes"),
        None => command.to_owned(),
    }
}

#[test]
fn relative_paths_count_from_callers_directory() {
    require_mounts();
    let dir = tempfile::tempdir().unwrap();
    // If they counted from the root, they would lead into this directory too.
    let below = dir.path().strip_prefix("/").unwrap().display();
    let script = format!(
        "p={below}; mkdir -p $p
         $pmxcfs -l --mountpoint $p/m --database-dir $p/d --runtime-dir ./$p/r --pid-file $p/pid --corosync-conf none
         trap 'pid=$(cat $p/pid /$p/pid 2>/dev/null || :); kill $pid; tail -f -s 0.02 --pid $pid /dev/null' EXIT
         echo x >$p/m/f; test -d $p/r; $pmxcfs cat f --database $p/d"
    );
    assert_eq!(sh(dir.path(), &script), "x\n");
}

#[track_caller]
fn sh(dir: &Path, script: &str) -> String {
    succeeded(script, shell(dir, script))
}

/// Paths, modes, owners, sizes and times in a directory, according to `stat`.
fn listing(root: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    let mut waiting = vec![root.to_path_buf()];
    while let Some(dir) = waiting.pop() {
        for item in fs::read_dir(dir).unwrap() {
            let path = item.unwrap().path();
            let meta = fs::symlink_metadata(&path).unwrap();
            let name = path.strip_prefix(root).unwrap().to_path_buf();
            if meta.is_symlink() || name.to_string_lossy().starts_with('.') {
                continue;
            }
            if meta.is_dir() {
                waiting.push(path.clone());
            }
            let size = if meta.is_dir() { 0 } else { meta.len() };
            let (mode, owner) = (meta.mode(), (meta.uid(), meta.gid()));
            lines.push(format!(
                "{name:?} {mode:o} {owner:?} {size} {}",
                meta.mtime()
            ));
        }
    }
    lines.sort();
    lines
}

/// A database left by the first release when it was killed, with the last changes in its log, has
/// the content that its mount showed.
#[test]
fn released_database_opens_as_it_was() {
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/vectors/config-db");
    let dir = tempfile::tempdir().unwrap();
    for suffix in ["", "-wal"] {
        let from = vectors.join(format!("released.db{suffix}"));
        fs::copy(from, dir.path().join(format!("config.db{suffix}"))).unwrap();
    }
    assert!(good(dir.path(), &["check"]).contains(" 5 guests"));
    let opened = Store::open(dir.path(), 1).unwrap();
    assert_eq!((opened.issues, opened.notes), (vec![], vec![]));
    let line = |entry: &std::sync::Arc<TreeEntry>| {
        let path = opened.tree.path_of(entry.inode).unwrap();
        let (kind, mode, digest) = if entry.is_dir() {
            ('d', dir_mode(&path, true), "-".to_owned())
        } else {
            let digest = Sha256::digest(entry.data());
            ('f', file_mode(&path, true), hex(&digest))
        };
        let (size, mtime) = (entry.size(), entry.mtime);
        (
            path.clone(),
            format!("{kind} {mode:o} {size} {mtime} {digest} {}\n", hex(&path)),
        )
    };
    let mut lines: Vec<_> = opened.tree.entries().values().map(line).collect();
    lines.sort();
    let listing: String = lines.into_iter().map(|(_, line)| line).collect();
    let wanted = fs::read_to_string(vectors.join("released.listing.txt")).unwrap();
    assert_eq!(listing, wanted);
}

fn fill(mount: &Path) {
    for dir in ["priv", "nodes/n1/qemu-server", "nodes/n1/priv"] {
        fs::create_dir_all(mount.join(dir)).unwrap();
    }
    for (name, data) in [
        ("storage.cfg", "dir: local\n"),
        ("empty", ""),
        ("priv/shadow.cfg", "root:x\n"),
        ("nodes/n1/qemu-server/100.conf", "memory: 512\n"),
        ("nodes/n1/qemu-server/100.mount", "#!/bin/sh\n"),
        ("größe\nx", "odd\n"),
    ] {
        fs::write(mount.join(name), data).unwrap();
    }
    let old = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000);
    let file = fs::File::options()
        .write(true)
        .open(mount.join("storage.cfg"));
    file.unwrap().set_modified(old).unwrap();
}

#[test]
fn tools_work_beside_running_daemon() {
    let mut daemon = Daemon::start();
    let (mount, database) = (daemon.path("mnt"), daemon.database());
    fill(&mount);
    assert!(good(&database, &["check"]).contains("good"));
    let list = good(&database, &["ls"]);
    assert!(
        list.contains("-rw-r-----") && list.contains(r"größe\nx"),
        "{list}"
    );
    assert_eq!(good(&database, &["cat", "priv/shadow.cfg"]), "root:x\n");
    let (archive, backup) = (daemon.path("a.tar"), daemon.path("copy.db"));
    good(&database, &["export", archive.to_str().unwrap()]);
    good(&database, &["backup", backup.to_str().unwrap()]);
    for args in [
        &["repair"][..],
        &["restore", backup.to_str().unwrap()],
        &["import", archive.to_str().unwrap()],
    ] {
        bad(&database, args, "systemctl stop pve-cluster");
    }
    fs::write(mount.join("late"), "x").unwrap();
    let before = listing(&mount);
    daemon.stop();
    assert!(good(&database, &["ls"]).contains(" late\n"));

    // Unpacking the archive gives the same files as in the mount.
    daemon.sh("mkdir unpacked; tar -xpf a.tar -C unpacked");
    let mut exported = listing(&daemon.path("unpacked"));
    let late = before
        .iter()
        .find(|line| line.starts_with("\"late\""))
        .unwrap();
    exported.push(late.clone());
    exported.sort();
    assert_eq!(exported, before);

    // Restoring a backup gives the old state; importing an archive adds the old files to the new
    // ones.
    good(&database, &["restore", backup.to_str().unwrap()]);
    assert!(!good(&database, &["ls"]).contains(" late\n"));
    let restored = good(&database, &["ls", "-r"]);
    fs::remove_file(&database).unwrap();
    let said = good(&database, &["import", archive.to_str().unwrap()]);
    assert_eq!(good(&database, &["ls", "-r"]), restored, "{said}");
    good(&database, &["import", archive.to_str().unwrap()]);
}

#[test]
fn import_takes_all_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (database, root) = (dir.path().join("config.db"), dir.path().join("files"));
    database::write_tree(&database, &Tree::new()).unwrap();
    let sh = |script| sh(dir.path(), script);
    sh(
        "mkdir -p files/etc/pve/priv; cd files/etc/pve; printf a >a; printf s >secret; chmod 600 secret",
    );
    sh("tar -czf secret.tar.gz -C files etc");
    let archive = dir.path().join("secret.tar.gz");
    let archive = archive.to_str().unwrap();
    bad(&database, &["import", archive], "'secret' (mode 0600)");
    assert_eq!(good(&database, &["ls"]), "");
    good(&database, &["import", "--any-mode", archive]);
    assert_eq!(good(&database, &["cat", "secret"]), "s");

    fs::write(root.join("etc/pve/big"), vec![b'x'; (1 << 20) + 1]).unwrap();
    std::os::unix::fs::symlink("a", root.join("etc/pve/link")).unwrap();
    sh("tar -cf big.tar -C files etc/pve/priv etc/pve/big");
    sh("tar -cf link.tar -C files etc/pve/priv etc/pve/link");
    sh("head -c 100000 /dev/urandom >noise.tar");
    let before = good(&database, &["ls", "-r"]);
    for name in ["big.tar", "link.tar", "noise.tar", "missing.tar"] {
        let path = dir.path().join(name);
        bad(
            &database,
            &["import", path.to_str().unwrap()],
            "cannot import",
        );
        assert_eq!(good(&database, &["ls", "-r"]), before, "{name}");
    }
}

#[test]
fn restore_takes_every_kind_of_backup() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let dump = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n\
        CREATE TABLE tree (inode INTEGER PRIMARY KEY NOT NULL, parent INTEGER NOT NULL, version INTEGER \
        NOT NULL, writer INTEGER NOT NULL, mtime INTEGER NOT NULL, type INTEGER NOT NULL, name TEXT NOT \
        NULL, data BLOB);\n\
        INSERT INTO tree VALUES(0,0,9,1,5,8,'__version__',NULL);\n\
        INSERT INTO tree VALUES(2,0,9,1,5,8,'it''s; a\nname',X'6f6e65');\nCOMMIT;\n";
    fs::write(path("dump.sql"), dump).unwrap();
    sh(dir.path(), "gzip -k dump.sql");
    // The three files of a killed daemon; all content is in the log.
    let (running, tree) = (tempfile::tempdir().unwrap(), tree_of(3, 4));
    let mut opened = Store::open(running.path(), 1).unwrap();
    opened.store.replace(&opened.tree, &tree).unwrap();
    fs::create_dir(path("files")).unwrap();
    for name in ["config.db", "config.db-wal", "config.db-shm"] {
        fs::copy(running.path().join(name), path("files").join(name)).unwrap();
    }
    let database = path("config.db");
    for (backup, file, data) in [
        ("dump.sql", "it's; a\nname", "one"),
        ("files", "file3", "3 "),
        ("dump.sql.gz", "it's; a\nname", "one"),
        ("files/config.db", "file3", "3 "),
    ] {
        let said = good(&database, &["restore", path(backup).to_str().unwrap()]);
        let found = good(&database, &["cat", file]);
        assert!(found.starts_with(data), "{backup}: {said}{found}");
        good(&database, &["check"]);
    }
    // An invalid backup changes nothing, nor does an SQL dump that does more than fill a database.
    let before = fs::read(&database).unwrap();
    fs::write(path("empty.db"), "").unwrap();
    fs::write(path("noise.db"), "noise").unwrap();
    let attach = format!("BEGIN;\nATTACH '{}' AS x;\n", path("victim.db").display());
    fs::write(path("attach.sql"), attach).unwrap();
    for backup in ["empty.db", "noise.db", "attach.sql", "missing"] {
        let file = path(backup);
        bad(
            &database,
            &["restore", file.to_str().unwrap()],
            "cannot restore",
        );
        assert!(fs::read(&database).unwrap() == before, "{backup}");
    }
    assert!(!path("victim.db").exists());
}

/// A tree with `files` files whose content starts with the number `set`.
fn tree_of(set: u32, files: u32) -> Tree {
    let data = format!("{set} {}", "x".repeat(800));
    let ops = (0..files).flat_map(|number| new_file(&format!("file{number}"), &data));
    built(stamp(0, 1_700_000_000), &ops.collect::<Vec<_>>())
}

/// Runs a command on fresh databases and kills it a little later each time, until it finishes
/// first. `judge` returns whether the database is the old one.
fn killed_at_each_step(args: &[&str], fill: impl Fn(&Path), judge: impl Fn(&Path) -> bool) {
    let (mut old, mut new) = (0, 0);
    for pause in 0..1000_u32 {
        let dir = tempfile::tempdir().unwrap();
        fill(&dir.path().join("config.db"));
        let mut command = Command::new(BINARY);
        let command = command.args(args).arg("--database").arg(dir.path());
        let mut child = command.stdout(Stdio::null()).spawn().unwrap();
        let pause = nix::poll::PollTimeout::try_from(pause).unwrap();
        nix::poll::poll(&mut [], pause).unwrap();
        child.kill().unwrap();
        let ended = child.wait().unwrap();
        if judge(dir.path()) {
            old += 1;
        } else {
            new += 1;
        }
        if ended.success() {
            break;
        }
    }
    assert!(old > 0 && new > 0, "{old} {new}");
}

#[test]
fn killed_restore_leaves_one_of_both() {
    let (old, new) = (tree_of(1, 300), tree_of(2, 300));
    let source = tempfile::tempdir().unwrap();
    let backup = source.path().join("backup.db");
    database::write_tree(&backup, &new).unwrap();
    let fill = |database: &Path| database::write_tree(database, &old).unwrap();
    killed_at_each_step(&["restore", backup.to_str().unwrap()], fill, |dir| {
        let tree = Store::open(dir, 1).unwrap().tree;
        assert!(tree == old || tree == new);
        tree == old
    });
}

#[test]
fn killed_repair_can_be_run_again() {
    let tree = tree_of(1, 300);
    let fill = |database: &Path| {
        database::write_tree(database, &tree).unwrap();
        let conn = rusqlite::Connection::open(database).unwrap();
        let sql = "UPDATE tree SET name = '' WHERE inode = 2";
        conn.execute(sql, []).unwrap();
    };
    killed_at_each_step(&["repair"], fill, |dir| {
        let is_old = Store::open(dir, 1).is_err();
        good(dir, &["repair"]);
        let repaired = Store::open(dir, 1).unwrap().tree;
        assert_eq!(repaired.entries().len(), tree.entries().len());
        assert_eq!(repaired.total_bytes(), tree.total_bytes());
        is_old
    });
}

#[test]
fn full_disk_leaves_database_untouched() {
    require_mounts();
    let dir = tempfile::tempdir().unwrap();
    let script = format!("mount -t tmpfs -o size=1m tmpfs {}", dir.path().display());
    sh(Path::new("/"), &script);
    let result = std::panic::catch_unwind(|| {
        let database = dir.path().join("config.db");
        let tree = tree_of(1, 600);
        database::write_tree(&database, &tree).unwrap();
        let conn = rusqlite::Connection::open(&database).unwrap();
        conn.execute("UPDATE tree SET type = 5 WHERE inode = 2", [])
            .unwrap();
        drop(conn);
        let before = fs::read(&database).unwrap();
        let source = tempfile::tempdir().unwrap();
        let backup = source.path().join("backup.db");
        database::write_tree(&backup, &tree).unwrap();
        for args in [&["repair"][..], &["restore", backup.to_str().unwrap()]] {
            bad(&database, args, "full");
            assert!(fs::read(&database).unwrap() == before, "{args:?}");
            let left: Vec<_> = fs::read_dir(dir.path()).unwrap().collect();
            assert_eq!(left.len(), 1, "{args:?}: {left:?}");
        }
    });
    // A program that another test has just started may still hold a copy of an open file.
    nix::mount::umount2(dir.path(), nix::mount::MntFlags::MNT_DETACH).unwrap();
    if let Err(panic) = result {
        std::panic::resume_unwind(panic);
    }
}
