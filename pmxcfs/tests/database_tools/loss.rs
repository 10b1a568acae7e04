//! All commands that replace a tree compare it with the present one.

use super::{
    Daemon,
    backups::{files, node},
    failed, shell, text,
};

/// Runs a script on a host whose database is a copy of the daemon's, and whose services do nothing.
fn on_host(daemon: &Daemon, script: &str) -> (Option<i32>, String) {
    let script = format!(
        "mkdir -p bin; ln -sf /bin/true bin/systemctl
         PATH=$PWD/bin:$PATH unshare --mount bash -ec 'mount -t tmpfs tmpfs /var/lib; mkdir /var/lib/pve-cluster
             $pmxcfs backup --database db /var/lib/pve-cluster/config.db &>/dev/null; {script}'"
    );
    let output = shell(daemon.dir.path(), &script);
    (output.status.code(), text(&output))
}

#[test]
fn archive_without_whole_kind_needs_choice() {
    let daemon = node();
    daemon.in_mount("echo x | tee pve-root-ca.pem local/pve-ssl.pem");
    let (before, replace) = (
        files(&daemon.database()),
        "$pmxcfs replace a --mountpoint mnt",
    );
    for (pack, kinds, lost) in [
        (
            "--exclude=mnt/priv mnt",
            "keys in 'priv', which",
            "the cluster's keys: priv/key\n",
        ),
        (
            "mnt/{storage.cfg,priv,nodes/*/qemu-server}",
            "containers, which",
            "the nodes: other\n",
        ),
        (
            "mnt/{pve-root-ca.pem,nodes/*/pve-ssl.pem}",
            "keys in 'priv', VMs, containers",
            "41 of the 41 guests: 100, 101, ",
        ),
    ] {
        daemon.sh(&format!("tar -cf a {pack}"));
        let (reason, warning) = (
            format!("none of the present {kinds}"),
            format!("this deletes {lost}"),
        );
        for (command, code, words) in [
            ("check a", 2, &[&reason, &format!("it lacks {lost}")][..]),
            ("restore a", 255, &[&reason, &warning]),
            ("restore a --allow-loss", 0, &[&warning]),
            ("restore a --from mnt/.", 0, &[&warning]),
        ] {
            let (exit, said) = on_host(&daemon, &format!("$pmxcfs {command}"));
            assert_eq!(exit, Some(code), "{command}: {said}");
            assert!(
                words.iter().all(|it| said.contains(*it)),
                "{command}: {said}"
            );
        }
        let said = daemon.sh(&format!("{replace} --dry-run"));
        assert!(said.contains(&reason) && said.contains(&warning), "{said}");
        failed(
            pack,
            &shell(daemon.dir.path(), &format!("{replace} --yes")),
            &reason,
        );
        assert_eq!(files(&daemon.database()), before);
    }
    let said = daemon.sh("unshare --mount sh -c 'mount -t tmpfs tmpfs /var/lib; $pmxcfs check a'");
    assert!(
        said.contains("it has no keys in 'priv', no VMs, no containers\n"),
        "{said}"
    );
    daemon.sh(&format!("{replace} --yes --allow-loss"));
    // The cluster's ID stays next to the two files of the archive.
    assert_eq!(files(&daemon.database()).len(), 3);
}

#[test]
fn files_that_always_stay_do_not_count_as_keys() {
    let daemon = node();
    let staying = "retired-keys authorized_keys.ledger join-tokens/a.used pmxcfs-runs/job pmxcfs-rollouts/web";
    daemon.in_mount(&format!(
        "cd priv; mkdir join-tokens pmxcfs-runs pmxcfs-rollouts; echo 'a 1' | tee {staying}"
    ));
    daemon.sh("tar -cf a --exclude=mnt/priv mnt");
    let replace = "$pmxcfs replace a --mountpoint mnt --yes";
    let refused = shell(daemon.dir.path(), replace);
    failed(replace, &refused, "none of the present keys in 'priv'");
    daemon.sh(&format!("{replace} --allow-loss"));
    daemon.in_mount(&format!("cd priv; test ! -e key; cat {staying}"));
}

#[test]
fn own_backup_only_warns() {
    let daemon = Daemon::start();
    daemon.in_mount("mkdir -p priv nodes/n1; echo x | tee storage.cfg nodes/n1/config");
    daemon.sh("$pmxcfs backup --database db a.db; $pmxcfs export --database db a.tar; tar -cf home.tar mnt");
    daemon.in_mount("echo x >priv/authkey.key");
    for backup in ["a.db", "a.tar", "home.tar --allow-loss"] {
        for command in [
            "restore",
            "restore-host",
            "replace --dry-run --mountpoint mnt",
        ] {
            let (exit, said) = on_host(&daemon, &format!("$pmxcfs {command} {backup}"));
            let is_warned = said.contains("this deletes the cluster's keys: priv/authkey.key\n");
            assert!(exit == Some(0) && is_warned, "{command} {backup}: {said}");
        }
    }
    assert_eq!(
        on_host(&daemon, "$pmxcfs restore-host home.tar").0,
        Some(255)
    );
    assert_eq!(on_host(&daemon, "$pmxcfs check a.db").0, Some(0));
}
