//! Backups as people make them: each is read whole, or not at all.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use pmxcfs_store::database::{self, Store};

use super::{BINARY, Daemon, bad, built, failed, good, new_file, sh, shell, stamp, text, tool};

/// Contents by path.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// The files of a database.
pub(crate) fn files(database: &Path) -> Files {
    let tree = database::check(database).unwrap().tree;
    let files = tree.entries().values().filter(|entry| !entry.is_dir());
    let path = |inode| String::from_utf8(tree.path_of(inode).unwrap()).unwrap();
    files.map(|it| (path(it.inode), it.data().into())).collect()
}

/// A node with 40 guests. Its directory has `etc/pve`, `etc/hosts` and `db`, as a host does.
pub(crate) fn node() -> Daemon {
    let daemon = Daemon::start();
    daemon.sh(
        "mkdir -p mnt/priv mnt/$(readlink mnt/local)/{qemu-server,lxc,openvz} mnt/nodes/other/lxc
         for id in {100..139}; do echo \"name: vm$id $RANDOM\" >mnt/qemu-server/$id.conf; done
         echo 'dir: local' >mnt/storage.cfg; echo secret >mnt/priv/key
         echo 'rootfs: x' >mnt/nodes/other/lxc/200.conf
         mkdir etc; cp -a mnt etc/pve; echo '::1 host' >etc/hosts",
    );
    daemon
}

/// A new directory for a database.
fn place(daemon: &Daemon) -> PathBuf {
    let dir = tempfile::tempdir_in(daemon.dir.path()).unwrap().keep();
    dir.join("config.db")
}

/// The files of a new database after `restore` or `import` of a backup.
fn files_after(command: &str, backup: &Path) -> Files {
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("config.db");
    good(&database, &[command, backup.to_str().unwrap()]);
    files(&database)
}

const DUMP: &str = "sqlite3 db/config.db .dump";

#[test]
fn every_command_reads_every_format() {
    let daemon = node();
    let wanted = files(&daemon.database());
    assert_eq!(wanted.len(), 44);
    let backup = daemon.path("backup");
    for (number, script) in [
        "tar -c etc/pve".to_owned(),
        "tar -C etc -c pve".into(),
        "tar -C etc -c .".into(),
        "tar -c etc db".into(),
        "tar -C mnt -c .".into(),
        "tar -c mnt".into(),
        "tar -hc mnt".into(),
        "tar -hc --hard-dereference --exclude '.*' etc/pve".into(),
        "tar -g snapshot -c etc".into(),
        "tar --format=gnu --label=monday -c etc".into(),
        format!("{DUMP} | sed 's/$/\\r/' | iconv -t UTF-16"),
        format!("echo '----- Welcome; n1 -----'; seq 500; {DUMP}"),
        format!("(echo Welcome; {DUMP}) | iconv -t UTF-16BE | gzip"),
        "tar --format=posix -V label -c etc".into(),
        "find etc/pve -type f -not -name '.*' | tar -cT -".into(),
        "cp -a mnt git; cd git; git init -q; git add .
         git -c user.name=a -c user.email=a@example.com commit -qm a; git archive HEAD"
            .into(),
        "tar -c db".into(),
        "tar -C db -cz .".into(),
        "tar -c etc | zstd".into(),
        "tar -cf t etc; head -c 9000 t | zstd; tail -c +9001 t | zstd".into(),
        "tar -c etc | xz".into(),
        "tar -c etc | bzip2".into(),
        "$pmxcfs backup --database db c.db >&2; gzip <c.db".into(),
        "$pmxcfs backup --database db c.db.gz >&2; gzip -t c.db.gz; cat c.db.gz".into(),
        "$pmxcfs export --database db x.tar.gz >&2; gzip -t x.tar.gz; cat x.tar.gz".into(),
        format!("{DUMP} | gzip"),
        format!("printf '\\xef\\xbb\\xbf'; {DUMP}"),
    ]
    .iter()
    .enumerate()
    {
        daemon.sh(&format!("({script}) >backup"));
        assert!(good(&backup, &["check"]).contains(" 41 guests"), "{script}");
        assert_eq!(files_after("restore", &backup), wanted, "{script}");
        // They share the reader with these two.
        if number % 7 == 0 {
            assert_eq!(good(&backup, &["cat", "priv/key"]), "secret\n", "{script}");
            assert!(good(&backup, &["ls", "-r"]).contains("/139.conf\n"));
            let imported = place(&daemon);
            let into = imported.display();
            daemon.sh(&format!(
                "$pmxcfs export --database backup - | $pmxcfs import --database {into} -"
            ));
            assert_eq!(files(&imported), wanted, "{script}");
        }
    }
    // All content of a young database is in its log.
    daemon.sh("mkdir gz; cp db/config.db db/config.db-wal gz; gzip gz/*");
    assert!(good(&daemon.path("gz/config.db.gz"), &["check"]).contains(" 41 guests"));
}

#[test]
fn guests_behind_the_links_of_the_mount_are_imported() {
    let daemon = node();
    let mut wanted = files(&daemon.database());
    wanted.retain(|path, _| path.contains("qemu-server") || path == "storage.cfg");
    daemon.sh("tar -cf a.tar etc/pve/storage.cfg etc/pve/qemu-server/*.conf");
    assert_eq!(files_after("import", &daemon.path("a.tar")), wanted);
}

#[test]
fn exit_code_does_not_depend_on_a_reader_of_the_output() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("config.db");
    fs::write(&path, [b'x'; 8192]).unwrap();
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    let check = || {
        let mut command = Command::new(BINARY);
        command.arg("check").arg(&path);
        command
    };
    let code = check().output().unwrap().status.code();
    assert_ne!(code, Some(0));
    assert_eq!(check().stdout(writer).status().unwrap().code(), code);
}

#[test]
fn part_of_a_backup_is_an_error() {
    let daemon = node();
    let (database, backup) = (place(&daemon), daemon.path("backup"));
    let name = backup.to_str().unwrap();
    for (script, reason) in [
        (&*format!("{DUMP} | head -n 25"), "the dump is cut short"),
        (
            &format!("{DUMP} | sed 's/^COMMIT;/ROLLBACK; -- due to errors/'"),
            "damaged database",
        ),
        (
            "head -c 20480 <(tar -c etc/pve/nodes)",
            "the archive is cut short",
        ),
        (
            "head -c 20490 <(tar -c etc/pve/nodes)",
            "the archive is cut short",
        ),
        (
            "tar -c etc/pve/priv; tar -c etc/pve/nodes",
            "data follows the end",
        ),
        (
            "tar -g s -cf t etc; echo new >etc/pve/new; tar -g s -c etc",
            "incremental",
        ),
    ] {
        daemon.sh(&format!("({script}) >backup; rm -f rest.tar"));
        let rest = daemon.path("rest.tar");
        bad(&database, &["restore", name], reason);
        bad(&database, &["import", name], reason);
        bad(&backup, &["ls"], reason);
        bad(&backup, &["export", rest.to_str().unwrap()], reason);
        let output = tool(&backup, &["check"]);
        assert_eq!(output.status.code(), Some(3), "{script}");
        assert!(text(&output).contains(reason), "{}", text(&output));
        assert!(!database.exists(), "{script}");
        // The advice works.
        files_after("restore", &rest);
    }
}

#[test]
fn flipped_bit_never_gives_other_content() {
    let daemon = node();
    let wanted = files(&daemon.database());
    let (backup, scratch) = (daemon.path("backup"), daemon.path("scratch"));
    for program in ["gzip", "zstd", "xz", "bzip2"] {
        daemon.sh(&format!("tar -c etc/pve | {program} >backup"));
        let whole = fs::read(&backup).unwrap();
        let mut refused = 0;
        for step in 0..40 {
            let mut bytes = whole.clone();
            bytes[16 + (whole.len() - 17) * step / 39] ^= 1 << (step % 8);
            fs::write(&backup, bytes).unwrap();
            match pmxcfs_store::backups::Source::open(&backup, &scratch) {
                Ok(source) => assert_eq!(files(&source.database), wanted, "{program} {step}"),
                Err(_) => refused += 1,
            }
        }
        assert!(refused > 30, "{program}: {refused}");
        fs::write(&backup, &whole[..whole.len() - 1]).unwrap();
        pmxcfs_store::backups::Source::open(&backup, &scratch).expect_err(program);
    }
}

#[test]
fn wrong_names_are_errors() {
    let dir = tempfile::tempdir().unwrap();
    database::write_tree(&dir.path().join("config.db"), &super::tree_of(1, 3)).unwrap();
    sh(
        dir.path(),
        "$pmxcfs backup --database .; tar -cf db.tar config.db; cp db.tar before",
    );
    for (command, reason) in [
        ("repair typo.db", "there is no such file"),
        ("repair typo/config.db", "there is no such file"),
        ("repair db.tar", "it is a dump, an archive or compressed"),
        ("export --database . x.tar.zst", "only gzip is written"),
        ("backup --database . x.db.xz", "only gzip is written"),
    ] {
        let output = shell(dir.path(), &format!("$pmxcfs {command}"));
        failed(command, &output, reason);
    }
    sh(
        dir.path(),
        "cmp db.tar before; test -z \"$(compgen -G 'x.*')\"",
    );
}

#[test]
fn reading_stops_at_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let script = "ulimit -v 400000; exec $0 import --database config.db -";
    let mut import = Command::new("bash");
    import.args(["-c", script, BINARY]).current_dir(&dir);
    let import = import.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut import = import.spawn().unwrap();
    let mut archive = tar::Builder::new(import.stdin.take().unwrap());
    let data = vec![b'x'; 1 << 20];
    let sent = (0..1280).map(|number| {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(1 << 20);
        archive.append_data(&mut header, format!("f{number}"), &data[..])
    });
    let sent = sent.take_while(io::Result::is_ok).count();
    archive.get_mut().flush().unwrap();
    drop(archive);
    let output = import.wait_with_output().unwrap();
    failed("import", &output, "more than 128 MiB");
    assert!((128..170).contains(&sent), "{sent}");

    let output = shell(dir.path(), "truncate -s 1G zeros; $pmxcfs check zeros");
    failed("check", &output, "more than 512 MiB");
}

/// Made by release fcf0c29 from one tree.
#[test]
fn released_backups_open_whole() {
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/vectors/backups");
    let wanted = files(&vectors.join("backup.db"));
    assert_eq!(wanted.len(), 5);
    for name in ["backup.db", "export.tar"] {
        let restored = files_after("restore", &vectors.join(name));
        assert_eq!(restored, wanted, "{name}");
    }
}

#[test]
fn full_disk_can_be_read_and_backed_up() {
    let daemon = node();
    // As after a crash: all content is in the log, and its index has to be built.
    let script = "mkdir full; mount -t tmpfs -o size=2m tmpfs full
        cp db/config.db db/config.db-wal full; sqlite3 db/config.db .dump | gzip >full/dump.gz
        cat /dev/zero >full/rest || true
        export TMPDIR=$PWD/full
        $pmxcfs cat --database full priv/key
        $pmxcfs cat --database full/dump.gz priv/key
        $pmxcfs backup --database full copy.db
        cmp db/config.db-wal full/config.db-wal
        rm full/rest full/config.db-shm; mount -o remount,ro full
        $pmxcfs cat --database full priv/key";
    fs::write(daemon.path("script"), script).unwrap();
    let said = daemon.sh("unshare --mount bash -e script");
    assert_eq!(said, "secret\nsecret\ncopy.db\nsecret\n");
    assert_eq!(files(&daemon.path("copy.db")), files(&daemon.database()));
}

#[test]
fn timer_keeps_a_bounded_number_of_full_backups() {
    let daemon = node();
    let unit = include_str!("../../../systemd/pve-cluster-backup.service");
    let command = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart=/usr/bin/"));
    let script = format!(
        "mount -t tmpfs tmpfs /etc/corosync; echo key >/etc/corosync/authkey
         mkdir db/backup; touch db/backup/config-{{10..29}}-auto.tar.gz db/backup/config-1.tar.gz
         new=$(${} --database db)
         stat -c %a $new; tar -xOf $new etc/corosync/authkey; cp $new full",
        command.unwrap()
    );
    fs::write(daemon.path("script"), script).unwrap();
    assert_eq!(daemon.sh("unshare --mount bash -e script"), "600\nkey\n");
    let names = fs::read_dir(daemon.path("db/backup")).unwrap().count();
    assert_eq!(names, 14 + 1, "the one without '-auto' stays");
    assert!(daemon.path("db/backup/config-17-auto.tar.gz").exists());
    let restored = files_after("restore", &daemon.path("full"));
    assert_eq!(restored, files(&daemon.database()));
}

#[test]
fn printed_commands_restore_database() {
    const NOW: u32 = 1_700_000_000;
    for verb in ["repair", "restore"] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(database::DB_FILE);
        let tree = built(stamp(1, NOW), &new_file("user.cfg", "user:ann\n"));
        database::write_tree(&path, &tree).unwrap();
        good(&path, &["backup"]);
        fs::write(&path, "").unwrap();
        let refusal = Store::open(dir.path(), NOW).err().unwrap().to_string();
        let start = format!("pmxcfs {verb} ");
        let mut lines = refusal.lines().map(str::trim);
        let command = lines.find(|line| line.starts_with(&start)).unwrap();
        sh(dir.path(), &format!("${command}"));
        assert_eq!(Store::open(dir.path(), NOW).unwrap().tree, tree);
    }
}
