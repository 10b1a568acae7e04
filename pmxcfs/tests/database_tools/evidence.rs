//! An archive counts as a backup of `/etc/pve` only on evidence, in the same way for all commands.

use super::{
    Daemon,
    backups::{Files, files, node},
    failed, shell, text,
};

const RESTORE: &str = "rm -rf new; mkdir new; $pmxcfs restore --database new";
const REPLACE: &str = "$pmxcfs replace --yes --mountpoint mnt";
/// `host` gets the database of a stopped node, and copies of two files.
const HOST: &str = "mkdir -p host/etc/pve host/var/lib/pve-cluster
    $pmxcfs backup --database db host/var/lib/pve-cluster/config.db >/dev/null
    echo 'user: x' >host/etc/pve/user.cfg; cp mnt/storage.cfg host/etc/pve";

/// Writes the archive `a` with a script.
fn pack(daemon: &Daemon, script: &str) {
    daemon.sh(&format!("rm -rf a a.zip w; mkdir w; ({script}) >a"));
}

/// The files after a restore of `a`, and what the command said.
#[track_caller]
fn restored(daemon: &Daemon, options: &str) -> (Files, String) {
    let said = daemon.sh(&format!("{RESTORE} a {options}"));
    (files(&daemon.path("new/config.db")), said)
}

/// All commands that replace a tree refuse `a` for that reason, and change nothing. Returns what `check` said.
#[track_caller]
fn refused(daemon: &Daemon, options: &str, reason: &str) -> String {
    let before = files(&daemon.database());
    // It sees no database of this machine, and no systemctl, which it would run before any change.
    let on_host = r#"unshare --mount sh -ec 'mount -t tmpfs tmpfs /var/lib; PATH=/none exec "$@"' \
        sh $pmxcfs restore-host"#;
    for command in [RESTORE, REPLACE, on_host] {
        let script = format!("{command} a {options}");
        failed(&script, &shell(daemon.dir.path(), &script), reason);
    }
    assert!(!daemon.path("new/config.db").exists());
    assert_eq!(files(&daemon.database()), before);
    let checked = shell(daemon.dir.path(), "$pmxcfs check a");
    let said = text(&checked);
    assert_eq!(checked.status.code(), Some(3), "{said}");
    assert!(said.contains(reason), "{said}");
    said
}

#[track_caller]
fn import_is_refused(daemon: &Daemon, options: &str, reason: &str) {
    let script = format!("rm -rf new; mkdir new; $pmxcfs import --database new a {options}");
    failed(&script, &shell(daemon.dir.path(), &script), reason);
}

#[test]
fn empty_file_is_no_backup() {
    let daemon = node();
    pack(&daemon, "true");
    refused(&daemon, "", "it holds no entries");
    import_is_refused(&daemon, "", "it holds no entries");
    // A new node has no files either.
    Daemon::start().sh("$pmxcfs check db/config.db");
}

#[test]
fn archives_without_a_tree_are_refused() {
    let daemon = node();
    let sorted = "mkdir w/{vms,storage}; cp mnt/qemu-server/* w/vms";
    for (script, reason) in [
        (
            "mkdir -p w/etc/pve; cp etc/hosts w/etc; tar -C w -c etc",
            "'etc/pve' is empty: it was not mounted",
        ),
        (
            "tar --one-file-system -c --transform s,mnt,etc/pve, --no-recursion mnt etc/hosts",
            "'etc/pve' is empty",
        ),
        (&format!("{sorted}; tar -c w"), "at its top are 'w'"),
        (
            &format!("{sorted}; cp mnt/storage.cfg w/storage; tar -c w"),
            "'w/vms/100.conf' would not be a guest",
        ),
        (
            &format!("{sorted}; cp mnt/storage.cfg w; cd w; zip -qr - ."),
            "'vms/100.conf' would not be a guest",
        ),
        ("zip -qrjy - mnt/.[mv]* mnt/nodes", "would not be a guest"),
        (
            "tar -cf w/etc.tar etc/hosts; tar -cz w",
            "neither a database nor files of /etc/pve",
        ),
        (
            "tar -c etc | head -c 1024 >w/etc.tar; tar -cz w",
            "'w/etc.tar': the archive is cut short",
        ),
        ("zip -qr -P secret w/etc.zip etc; tar -c w", "is encrypted"),
    ] {
        pack(&daemon, script);
        refused(&daemon, "", reason);
        import_is_refused(&daemon, "", reason);
    }
}

#[test]
fn part_of_a_tree_is_only_added() {
    let daemon = node();
    for (script, reason) in [
        ("tar -C mnt -c storage.cfg", "no file in 'nodes'"),
        // Only the links, without the guests behind them.
        (
            "tar -c etc/pve/{storage.cfg,qemu-server,lxc,local}",
            "no file in 'nodes'",
        ),
        ("tar -c etc/pve/nodes", "neither 'storage.cfg' nor"),
        (
            "tar -c --exclude '13?.conf' mnt",
            "it lacks 10 guests of its '.vmlist'",
        ),
        (
            "cp -a mnt w/pve; cd w/pve; touch -hd 2001-01-01 $(find .)
             touch storage.cfg nodes/other/lxc/*; tar -c --newer-mtime 2002-01-01 .",
            "files were left out",
        ),
    ] {
        pack(&daemon, script);
        refused(&daemon, "", reason);
        let said = daemon.sh("$pmxcfs import --database new a");
        assert!(said.contains("only a part of /etc/pve"), "{said}");
        daemon.sh(&format!("{REPLACE} a --keep-newer"));
    }
}

#[test]
fn database_is_found_and_taken_over_loose_copies() {
    let daemon = node();
    let wanted = files(&daemon.database());
    daemon.sh(HOST);
    let (database, loose) = ("host/var/lib/pve-cluster/config.db", "host/etc/pve/*");
    for (script, place) in [
        ("tar -C host -c etc var", "var/lib/pve-cluster/config.db"),
        ("tar -c host", database),
        (
            &format!("cp {database} {loose} w; tar -C w -c ."),
            "config.db",
        ),
        (
            &format!("cp {database} {loose} w; zip -qr - w"),
            "w/config.db",
        ),
        (
            &format!("cp {database} w/pve-2026.bak; cp {loose} w; tar -c w"),
            "w/pve-2026.bak",
        ),
        (
            &format!("sqlite3 {database} .dump | gzip >w/pve.sql.gz; cp {loose} w; tar -c w"),
            "w/pve.sql.gz",
        ),
        (
            "cp db/config.db db/config.db-wal w; gzip w/*; tar -c w",
            "w/config.db.gz",
        ),
        ("tar -c etc db", "db/config.db"),
        (
            "tar -c etc/pve/{storage.cfg,nodes/other} -C db .",
            "config.db",
        ),
        // As the best-known script does it.
        (
            "tar -cf w/etc.tar etc; tar -C db -cf w/pve.tar .; tar -cf w/cron.tar etc/hosts
             echo list >w/packages; tar -cz w",
            "w/pve.tar/config.db",
        ),
        (
            "head -c 2M /dev/urandom >noise; tar -c noise db | zip -q w/in.zip -; zip -qr - w",
            "w/in.zip/-/db/config.db",
        ),
    ] {
        pack(&daemon, script);
        let found = format!("found the database at '{place}': 41 guests of 2 nodes\n");
        let (after, said) = restored(&daemon, "");
        assert_eq!(after, wanted, "{script}");
        let import = "$pmxcfs import --database new";
        let others = ["$pmxcfs check", import, REPLACE].map(|it| daemon.sh(&format!("{it} a")));
        for said in others.iter().chain([&said]) {
            assert!(said.contains(&found), "{script}: {said}");
        }
        assert_eq!(files(&daemon.database()), wanted, "{script}");
    }
}

#[test]
fn mount_is_taken_over_database_without_its_log() {
    let daemon = node();
    daemon.sh(HOST);
    daemon.sh(
        "echo 'name: late' >mnt/qemu-server/300.conf; rm -r host/etc/pve; cp -a mnt host/etc/pve",
    );
    pack(&daemon, "tar -C host -c .");
    let (after, said) = restored(&daemon, "");
    assert_eq!(after, files(&daemon.database()));
    assert!(said.contains("files in 'etc/pve': 42 guests"), "{said}");
    assert!(said.contains("not used: the database at"), "{said}");
}

#[test]
fn older_copies_in_a_backup_do_not_count() {
    let daemon = node();
    daemon.sh(
        "mkdir -p root var/lib; $pmxcfs backup --database db; tar -cf root/old.tar etc; cp -a mnt root
         $pmxcfs export --database db mnt/priv/old.tar; echo 'name: late' >mnt/qemu-server/300.conf
         rm -r etc/pve; cp -a mnt etc/pve; cp -a db var/lib/pve-cluster",
    );
    for script in [
        "tar -c db",
        "tar -c mnt",
        "tar -c root etc",
        "tar -c root var",
    ] {
        pack(&daemon, script);
        assert_eq!(
            restored(&daemon, "").0,
            files(&daemon.database()),
            "{script}"
        );
    }
}

#[test]
fn old_backup_does_not_stand_in_for_empty_mount() {
    let daemon = node();
    let wanted = files(&daemon.database());
    daemon.sh(&format!(
        "{HOST}; rm host/etc/pve/*; mkdir host/root; cp -a db host/root/old"
    ));
    for (script, place) in [
        ("tar -C host -c etc root", "root"),
        ("tar -c host/{etc,root}", "host"),
    ] {
        pack(&daemon, script);
        let said = refused(&daemon, "", "its 'etc/pve' is empty");
        assert!(said.contains(&format!("--from {place}/")), "{said}");
        import_is_refused(&daemon, "", "its 'etc/pve' is empty");
        assert_eq!(restored(&daemon, &format!("--from {place}")).0, wanted);
    }
    pack(&daemon, "tar -c host");
    assert!(
        restored(&daemon, "")
            .1
            .contains("'host/var/lib/pve-cluster/config.db'")
    );
}

#[test]
fn version_control_is_left_out() {
    let daemon = node();
    let copy =
        "cp -r mnt w/pve; cd w/pve; git init -q; git add .; mkdir -p ha/.svn; echo x >ha/.svn/y";
    pack(&daemon, &format!("{copy}; tar -c ."));
    let (after, said) = restored(&daemon, "");
    assert_eq!(after, files(&daemon.database()));
    assert_eq!(said.matches("left out").count(), 2, "{said}");
    assert!(
        said.contains("left out: '.git', since version control"),
        "{said}"
    );
    // An export has only what was in the tree.
    daemon.in_mount("mkdir .git; echo x >.git/HEAD");
    pack(&daemon, "$pmxcfs export --database db -");
    assert_eq!(restored(&daemon, "").0, files(&daemon.database()));
}

#[test]
fn other_file_is_not_to_be_repaired() {
    let daemon = node();
    for script in ["seq 9000", "echo Welcome; tar -cz etc"] {
        pack(&daemon, script);
        let said = refused(&daemon, "", "it is neither a database, an SQL dump nor");
        assert!(!said.contains("repair"), "{said}");
    }
}

#[test]
fn each_offered_choice_works() {
    let daemon = node();
    let old = files(&daemon.database());
    daemon.sh(
        "$pmxcfs backup --database db old.db; tar -cf old.tar etc; tar -C etc/pve -cf top.tar .
         echo 'name: late' >mnt/qemu-server/300.conf; rm -r etc/pve; cp -a mnt etc/pve",
    );
    let new = files(&daemon.database());
    for script in [
        "cp old.tar w/monday.tar; tar -cf w/tuesday.tar etc; tar -c w",
        "cp top.tar 'w/it is.tar'; cp -a db w/z; tar -c w",
        "cp old.db w/-a.db; cp -a mnt w/z; tar -C w -c .",
        "mkdir w/{a,b}; cp old.db w/a/config.db; cp db/config.db* w/b; zip -qr - w",
    ] {
        pack(&daemon, script);
        let said = refused(&daemon, "", "several backups of /etc/pve that differ");
        let options = said.lines().map(str::trim);
        let options = options.filter(|line| line.starts_with("--from "));
        let mut found: Vec<_> = options.map(|it| restored(&daemon, it).0).collect();
        found.sort_by_key(Files::len);
        assert!(found == [old.clone(), new.clone()], "{script}: {said}");
    }
    let script = format!("{RESTORE} a --from w/c");
    let output = shell(daemon.dir.path(), &script);
    failed(script, &output, "no directory, database or archive 'w/c'");
    // An older copy does not stand in for a damaged database.
    pack(
        &daemon,
        "mkdir w/backup; cp old.db w/backup/config-1.db; head -c 5000 old.db >w/config.db; tar -c w",
    );
    refused(&daemon, "", "other databases may be older");
    assert_eq!(restored(&daemon, "--from w/backup").0, old);
}

#[test]
fn tree_of_other_files_needs_own_backup_or_choice() {
    let daemon = Daemon::start();
    daemon.in_mount("mkdir app; echo 1 >app/settings; echo 2 >motd");
    let wanted = files(&daemon.database());
    for script in [
        "$pmxcfs export --database db -",
        "$pmxcfs backup --database db -",
        "$pmxcfs backup --database db --full -",
        "tar -c mnt",
    ] {
        pack(&daemon, script);
        assert_eq!(restored(&daemon, "").0, wanted, "{script}");
    }
    for (script, option) in [
        ("tar -C mnt -c app cluster-id motd", "--from ."),
        (
            "cp -r mnt/{app,cluster-id,motd} w; zip -qr - w",
            "--from w/",
        ),
    ] {
        pack(&daemon, script);
        refused(&daemon, "", "--from DIR");
        assert!(daemon.sh("$pmxcfs ls -r --database a").contains("motd\n"));
        assert_eq!(restored(&daemon, option).0, wanted, "{script}");
    }
}

/// As `Compress-Archive` of Windows PowerShell 5.1: made on MS-DOS, with backslashes and without modes.
fn zip_with_backslashes(system: u8) -> String {
    format!(
        r#"python3 -c 'import os, zipfile
with zipfile.ZipFile("a.zip", "w", zipfile.ZIP_DEFLATED) as archive:
    for top, dirs, names in os.walk("mnt", followlinks=True):
        for name in names if dirs or names else [""]:
            path = os.path.join(top, name)
            member = zipfile.ZipInfo(path[4:].replace("/", "\\"))
            member.create_system, member.external_attr = {system}, 0x20
            archive.writestr(member, open(path, "rb").read() if name else b"")'; cat a.zip"#
    )
}

#[test]
fn zip_from_windows_has_directories() {
    let daemon = node();
    daemon.in_mount("echo root:x >priv/shadow.cfg");
    let wanted = files(&daemon.database());
    pack(&daemon, &zip_with_backslashes(0));
    daemon.sh(&format!("rm mnt/qemu-server/100.conf; {REPLACE} a"));
    assert_eq!(files(&daemon.database()), wanted);
    // On Unix, a backslash is a part of a name.
    pack(&daemon, &zip_with_backslashes(3));
    refused(&daemon, "", "it lacks 41 guests");
    import_is_refused(&daemon, "--any-mode", r"the secret 'priv\shadow.cfg'");
}

#[test]
fn no_secret_leaves_priv() {
    let daemon = node();
    let key = "printf -- '-----BEGIN PRIVATE KEY-----\\nx\\n'";
    let copy = "cp -r mnt w/pve; cd w/pve";
    for name in ["shadow.cfg", "authkey", "old/tfa.cfg.bak", "shadow"] {
        let add = format!("mkdir old; echo x >{name}; chmod 644 {name}");
        pack(&daemon, &format!("{copy}; {add}; tar -c ."));
        let reason = format!("the secret '{name}'");
        refused(&daemon, "--any-mode", &reason);
        import_is_refused(&daemon, "--any-mode", &reason);
        let output = shell(daemon.dir.path(), "$pmxcfs export --database a x.tar");
        failed(name, &output, &reason);
    }
    for (add, reason) in [
        (&*format!("{key} >site.pem"), "(a private key)"),
        (
            "mkdir old; cp -r priv old; chmod -R a+rX old",
            "another 'priv'",
        ),
        ("tar -czf keys.tgz priv", "(an archive)"),
    ] {
        pack(&daemon, &format!("{copy}; {add}; zip -qry - ."));
        import_is_refused(&daemon, "", reason);
        let checked = shell(daemon.dir.path(), "$pmxcfs check a");
        assert_eq!(checked.status.code(), Some(2), "{}", text(&checked));
        restored(&daemon, "--any-mode");
    }
    pack(
        &daemon,
        "$pmxcfs backup --database db w/config.db >&2; sqlite3 w/config.db .dump >w/dump
         cp mnt/storage.cfg w; chmod 644 w/*; tar -C w -c .",
    );
    let (after, said) = restored(&daemon, "--from . --any-mode");
    assert_eq!(Vec::from_iter(after.keys()), ["storage.cfg"]);
    assert!(said.contains("left out: 'config.db'"), "{said}");
    for command in ["backup x.db", "backup local/x.tar.gz", "export x.tar"] {
        let script = format!("$pmxcfs {command} --database ../db");
        daemon.fails_in_mount(&script, "the web server can read that directory");
    }
    // What the web server could read before gets no new readers.
    daemon.in_mount(&format!("{key} | tee site.pem >authkey"));
    for script in ["tar -c mnt", "tar --numeric-owner -c mnt", "zip -qry - mnt"] {
        pack(&daemon, script);
        assert_eq!(restored(&daemon, "").0, files(&daemon.database()));
    }
}
