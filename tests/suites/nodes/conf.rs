//! Edits of `corosync.conf` in a running cluster.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::ensure;
use nix::errno::Errno;
use serde_json::Value;
use tests::expect::{assert_contains, await_ok, await_true};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE, await_writable};
use tests::lab::compare::await_equal;
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::daemon::Pmxcfs;
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;
use tests::wait::now;

use crate::support::{NODES, holds_on_all, in_local_mode, merged, settle, sh, stop, three_nodes};

const HOST_FILE: &str = "/etc/corosync/corosync.conf";

#[test]
fn edited_configuration_applies_to_all_or_none() {
    let mut cluster = or_skip!(three_nodes());
    let mut settings = Settings::new(3);
    for id in NODES {
        settings.config_version += 1;
        settings.totem = vec![format!("token_retransmits_before_loss_const: {}", 4 + id)];
        let text = settings.render();
        install(&cluster, id, text.as_bytes()).unwrap();
        in_force(&cluster, &settings);

        for (what, bad) in bad_ones(&settings, id) {
            let refused = install(&cluster, id, bad.as_bytes());
            assert_eq!(files::errno(refused), Errno::EINVAL, "{what}");
            let refused = files::rewrite(&cluster.path(id, "corosync.conf"), bad.as_bytes());
            assert_eq!(files::errno(refused), Errno::EINVAL, "{what}, in place");
            let log = cluster.pmxcfs(id).unwrap().log();
            assert!(log.contains("the new corosync.conf was rejected"), "{what}");
        }
        in_force(&cluster, &settings);
    }
    // An editor was open on a copy while the last of those changes was made.
    let outdated = settings.render() + "# edited\n";
    let refused = install(&cluster, 1, outdated.as_bytes());
    assert_eq!(files::errno(refused), Errno::EINVAL);
    assert_contains(
        &cluster.pmxcfs(1).unwrap().log(),
        "copy corosync.conf again",
    );

    // An edit in place becomes one change when the file is closed.
    settings.config_version += 1;
    files::rewrite(
        &cluster.path(2, "corosync.conf"),
        settings.render().as_bytes(),
    )
    .unwrap();
    in_force(&cluster, &settings);

    // While a node is away, its Corosync reads the old file. It follows when the node returns.
    cluster.pmxcfs[2].take().unwrap().stop().unwrap();
    settings.config_version += 1;
    install(&cluster, 1, settings.render().as_bytes()).unwrap();
    in_force_on(&cluster, &NODES[..2], &settings);
    cluster.start_pmxcfs(3, &[]).unwrap();
    in_force(&cluster, &settings);
    settle(&cluster);
}

#[test]
fn no_save_splits_the_cluster() {
    let mut cluster = or_skip!(three_nodes());
    let with_nodes = |count, config_version| {
        let mut settings = Settings::new(count);
        settings.config_version = config_version;
        settings.render()
    };
    // The history gets a version for one node, as that of every cluster has.
    let history = "pmxcfs history --json corosync.conf";
    in_local_mode(&mut cluster, 1, |cluster| {
        let active = sh(cluster, 1, "cat /etc/pve/corosync.conf");
        install(cluster, 1, with_nodes(1, 2).as_bytes()).unwrap();
        sh(cluster, 1, "pmxcfs backup /root/one.db");
        install(cluster, 1, active.as_bytes()).unwrap();
    });
    merged(&mut cluster);
    let versions: Vec<Value> =
        serde_json::from_str(&sh(&cluster, 1, &format!("{history} --all"))).unwrap();
    let one = versions
        .iter()
        .find(|it| it["size"] == with_nodes(1, 2).len());
    let one = one.unwrap()["version"].as_str().unwrap();

    sh(&cluster, 1, "echo later >/etc/pve/note");
    for restore in [
        &format!("history restore corosync.conf {one}"),
        &format!("history restore corosync.conf {one} --dry-run"),
        "replace --yes --with-corosync-conf /root/one.db",
    ] {
        let said = sh(
            &cluster,
            1,
            &format!("if pmxcfs {restore} 2>&1; then exit 1; fi"),
        );
        assert_contains(&said, "it drops n2, n3, which could have quorum together");
    }
    assert_eq!(sh(&cluster, 1, "cat /etc/pve/note"), "later\n");
    let refused = install(&cluster, 1, with_nodes(1, 2).as_bytes());
    assert_eq!(files::errno(refused), Errno::EINVAL);
    // As vim does.
    let path = cluster.path(1, "corosync.conf");
    fs::rename(&path, cluster.path(1, "corosync.conf~")).unwrap();
    fs::File::create(&path).unwrap();
    let refused = files::rewrite(&path, with_nodes(1, 2).as_bytes());
    assert_eq!(files::errno(refused), Errno::EINVAL);
    assert_contains(&cluster.pmxcfs(1).unwrap().log(), "the cluster would split");
    install(&cluster, 1, with_nodes(3, 2).as_bytes()).unwrap();

    // One at a time is allowed, however quickly.
    sh(&cluster, 1, "pmxcfs backup /root/three.db");
    for (count, version) in [(2, 3), (1, 4)] {
        install(&cluster, 1, with_nodes(count, version).as_bytes()).unwrap();
    }
    for (id, is_writable) in [(2, false), (3, false), (1, true)] {
        await_writable(cluster.lab.host(id), is_writable).unwrap();
    }
    let said = sh(
        &cluster,
        1,
        "pmxcfs replace --dry-run --with-corosync-conf /root/three.db",
    );
    assert_contains(&said, "warning: this adds nodes to the cluster: n2, n3\n");
}

#[test]
fn nodes_that_are_off_are_dropped_and_named() {
    let mut cluster = or_skip!(three_nodes());
    let mut settings = Settings::new(1);
    settings.config_version += 1;
    fs::write(
        cluster.lab.host(1).path("/root/corosync.conf"),
        settings.render(),
    )
    .unwrap();
    for id in [2, 3] {
        cluster.lab.power_off(id);
    }
    await_writable(cluster.lab.host(1), false).unwrap();
    let force = || cluster.lab.host(1).sh_ok("corosync-quorumtool -e 1");
    await_ok(SYNC_DEADLINE, "forced quorum", force);
    await_writable(cluster.lab.host(1), true).unwrap();
    let restore =
        "tar -cC /root corosync.conf | pmxcfs replace --yes --any-mode --from . - corosync.conf";
    let said = sh(&cluster, 1, restore);
    assert_contains(
        &said,
        "warning: this drops nodes from the cluster: n2, n3\n",
    );
    assert_eq!(
        sh(&cluster, 1, "cat /etc/pve/corosync.conf"),
        settings.render()
    );
}

#[test]
fn edit_with_same_version_is_applied() {
    let mut cluster = or_skip!(three_nodes());
    let key = "token_retransmits_before_loss_const";
    let runs_with = |cluster: &Cluster, nodes: &[usize], value: u32| {
        for host in nodes.iter().map(|id| cluster.lab.host(*id)) {
            await_ok(SYNC_DEADLINE, key, || {
                let shown =
                    host.sh_ok(&format!("corosync-cmapctl -g runtime.config.totem.{key}"))?;
                ensure!(shown.trim().ends_with(&format!("= {value}")), "{shown}");
                Ok(())
            });
        }
    };
    let edit = |cluster: &Cluster, script: &str| sh(cluster, 1, &format!("cd /etc/pve; {script}"));
    let log = |cluster: &Cluster| cluster.pmxcfs(1).unwrap().log();
    stop(&mut cluster, 3);
    edit(
        &cluster,
        &format!("sed -i '/config_version/a {key}: 7' corosync.conf"),
    );
    runs_with(&cluster, &[1, 2], 7);
    assert_contains(&log(&cluster), "still has config_version 1; raise it");
    cluster.start_pmxcfs(3, &[]).unwrap();
    runs_with(&cluster, &NODES, 7);

    // As a client that deletes the file and renames its upload; then a script that raises the version afterwards.
    edit(
        &cluster,
        &format!(
            "sed 's/{key}: 7/{key}: 8/' corosync.conf >upload; rm corosync.conf; cp upload corosync.conf.bak
             mv upload corosync.conf; sed -i 's/{key}: 8/{key}: 9/' corosync.conf
             sed -i 's/config_version: 1/config_version: 2/' corosync.conf"
        ),
    );
    runs_with(&cluster, &NODES, 9);

    edit(
        &cluster,
        "if cp corosync.conf.bak corosync.conf; then exit 1; fi",
    );
    let said = log(&cluster);
    let (_, advice) = said
        .split_once("To go back to an older file, run: ")
        .unwrap();
    edit(&cluster, advice.lines().next().unwrap());
    runs_with(&cluster, &NODES, 8);

    edit(
        &cluster,
        &format!("sed -i 's/name: n1$/name: first/; s/{key}: 8/{key}: 6/' corosync.conf"),
    );
    runs_with(&cluster, &NODES, 6);
    assert_contains(&edit(&cluster, "cat corosync.conf"), "name: first");
    settle(&cluster);
}

#[test]
fn configuration_stays_in_force_without_its_file() {
    let mut cluster = or_skip!(three_nodes());
    let mut settings = Settings::new(3);
    let path = cluster.path(1, "corosync.conf");
    settings.config_version += 1;
    install(&cluster, 1, settings.render().as_bytes()).unwrap();
    in_force(&cluster, &settings);
    // As vim does.
    fs::rename(&path, cluster.path(1, "corosync.conf~")).unwrap();
    fs::File::create(&path).unwrap();
    let edited = Settings::new(3).render();
    assert_eq!(
        files::errno(files::rewrite(&path, edited.as_bytes())),
        Errno::EINVAL
    );

    fs::remove_file(&path).unwrap();
    cluster.pmxcfs[2].take().unwrap().stop().unwrap();
    cluster.start_pmxcfs(3, &[]).unwrap();
    cluster.await_in_sync().unwrap();
    let log = cluster.pmxcfs(3).unwrap().log();
    assert_contains(&log, "this node stays a member");
    settings.config_version += 1;
    install(&cluster, 3, settings.render().as_bytes()).unwrap();
    in_force(&cluster, &settings);
}

/// A node that writes its file after the reload has it read later.
#[test]
fn late_nodes_follow() {
    let cluster = or_skip!(three_nodes());
    let late = cluster.pmxcfs(3).unwrap();
    late.freeze().unwrap();
    let mut settings = Settings::new(3);
    settings.config_version += 1;
    install(&cluster, 1, settings.render().as_bytes()).unwrap();
    in_force_on(&cluster, &NODES[..2], &settings);
    late.thaw().unwrap();
    in_force(&cluster, &settings);
}

/// Removing a node stops its Corosync, maybe before its pmxcfs has taken the last changes.
#[test]
fn removed_node_gets_last_configuration() {
    let cluster = or_skip!(three_nodes());
    let removed = cluster.pmxcfs(3).unwrap();
    removed.freeze().unwrap();
    let mut settings = Settings::new(3);
    settings.config_version += 1;
    settings.nodes.pop();
    let text = settings.render();
    install(&cluster, 1, text.as_bytes()).unwrap();
    // Once it has reloaded the file, no message would reach the removed node.
    let writer = cluster.pmxcfs(1).unwrap();
    writer.freeze().unwrap();
    // All Corosyncs get this after the new configuration.
    let host = cluster.lab.host(1);
    host.run("corosync-cfgtool -k 3");
    let killed = cluster.corosync(3).unwrap();
    killed.wait(SYNC_DEADLINE).unwrap();
    writer.thaw().unwrap();
    removed.thaw().unwrap();
    let file = cluster.lab.host(3).path(HOST_FILE);
    await_ok(SYNC_DEADLINE, "the last file", || {
        ensure!(fs::read_to_string(&file)? == text, "an older file");
        Ok(())
    });
}

/// At its first start, each node imports `corosync.conf` from its host, at a different time.
#[test]
fn equal_configurations_form_new_cluster() {
    or_skip!(available(&needs::CLUSTER));
    let lab = Lab::new(NODES.len()).unwrap();
    let _corosync = Corosync::start_cluster(&lab, &Settings::new(NODES.len())).unwrap();
    let start = |host: &Host| {
        let begin = now();
        let daemon = Pmxcfs::start(host, &[]).unwrap();
        // The next node must get a different time.
        let second = Duration::from_secs(1);
        await_true(SYNC_DEADLINE, "another second", || begin.elapsed() > second);
        daemon
    };
    let daemons: Vec<_> = lab.hosts().iter().map(start).collect();
    await_equal(SYNC_DEADLINE, lab.hosts()).unwrap();
    for (host, daemon) in lab.hosts().iter().zip(daemons) {
        let log = daemon.program().log();
        assert_contains(&log, "imported '");
        assert!(
            !log.contains("changes that the cluster does not have"),
            "{log}"
        );
        let copies = host.disk("var/lib/pve-cluster").join("backup");
        assert!(!copies.exists(), "{}", host.name());
    }
}

/// Replaces the file as administrators do: write a new file, then rename it.
pub(crate) fn install(cluster: &Cluster, id: usize, text: &[u8]) -> std::io::Result<()> {
    let new = cluster.path(id, "corosync.conf.new");
    files::replace(&new, text)?;
    fs::rename(new, cluster.path(id, "corosync.conf"))
}

fn bad_ones(settings: &Settings, id: usize) -> Vec<(&'static str, String)> {
    let mut newer = settings.clone();
    newer.config_version += 1;
    let text = newer.render();
    let mut without = newer.clone();
    without.nodes.retain(|node| *node != id);
    let mut older = settings.clone();
    older.config_version -= 1;
    vec![
        (
            "an unclosed section",
            text.trim_end().trim_end_matches('}').to_owned(),
        ),
        ("an older version", older.render()),
        ("without its own node", without.render()),
        (
            "a value misspelt",
            text.replace("link_mode: passive", "link_mode: passiv"),
        ),
        (
            "an invalid address",
            text.replacen("10.77.0.", "10.77.300.", 1),
        ),
        (
            "no version",
            text.replace("config_version", "version_of_config"),
        ),
        (
            "encryption that ends by mistake",
            text.replace("crypto_cipher", "crypto_cypher"),
        ),
        ("no text at all", "hello\n".to_owned()),
    ]
}

/// Waits until the tree, the host's file and Corosync have these settings on all nodes.
fn in_force(cluster: &Cluster, settings: &Settings) {
    holds_on_all(cluster, "corosync.conf", settings.render().as_bytes());
    in_force_on(cluster, &NODES, settings);
}

/// Waits until the host's file and Corosync have these settings on some nodes.
fn in_force_on(cluster: &Cluster, nodes: &[usize], settings: &Settings) {
    let (text, version) = (settings.render(), settings.config_version);
    for &id in nodes {
        let host = cluster.lab.host(id);
        let what = format!("version {version} on n{id}");
        await_ok(SYNC_DEADLINE, &what, || {
            ensure!(
                fs::read_to_string(host.path(HOST_FILE))? == text,
                "the file"
            );
            let meta = fs::metadata(host.path(HOST_FILE))?;
            ensure!(meta.mode() & 0o7777 == 0o644, "mode {:o}", meta.mode());
            ensure!((meta.uid(), meta.gid()) == (0, 0), "its owner");
            let key = host.sh_ok("corosync-cmapctl -g totem.config_version")?;
            ensure!(key.trim().ends_with(&format!("= {version}")), "{key}");
            let members = fs::read_to_string(cluster.path(id, ".members"))?;
            let shown = format!("\"version\": {version}, \"nodes\": 3");
            ensure!(members.contains(&shown), "{members}");
            Ok(())
        });
    }
}

#[test]
fn long_cipher_name_is_saved() {
    let mut settings = Settings::new(1).with_messaging("corosync-lite");
    or_skip!(available(&needs::CLUSTER));
    let cluster = Cluster::with_settings(&settings).unwrap();
    settings.config_version += 1;
    let name = "crypto_cipher: aes-256-cbc";
    settings.totem = vec!["secauth: on".to_owned(), name.to_owned()];
    install(&cluster, 1, settings.render().as_bytes()).unwrap();
    await_true(SYNC_DEADLINE, "the reload", || {
        let map = cluster.lab.host(1).run("corosync-cmapctl totem.");
        map.contains("crypto_cipher (str) = aes-256-cbc")
    });
}

#[test]
fn encryption_ends_only_on_purpose() {
    let mut settings = Settings::new(1).with_messaging("corosync-lite");
    or_skip!(available(&needs::CLUSTER));
    let cluster = Cluster::with_settings(&settings).unwrap();
    let restore = |settings: &Settings| {
        let host = cluster.lab.host(1);
        fs::write(host.path("/root/corosync.conf"), settings.render()).unwrap();
        let replace = "pmxcfs replace --yes --any-mode --from . - corosync.conf";
        sh(
            &cluster,
            1,
            &format!("tar -cC /root corosync.conf | {replace} 2>&1 && echo exit 0 || :"),
        )
    };
    settings.encrypted = false;
    let said = restore(&settings);
    assert_contains(&said, "would stop encrypting its messages");
    assert!(!said.contains("exit 0"), "{said}");
    settings.totem = vec!["secauth: off".to_owned()];
    let said = restore(&settings);
    assert_contains(&said, "warning: this ends the encryption");
    assert_contains(&said, "exit 0");
    // From then on, the line is not needed.
    settings.totem.clear();
    assert_contains(&restore(&settings), "exit 0");
}

/// n1 runs corosync-lite; n2 runs Corosync, and has Proxmox VE.
#[test]
fn file_that_stops_a_program_on_any_node_is_rejected() {
    let mut settings = Settings::new(2).with_messaging("corosync-lite:corosync");
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = Cluster::with_settings(&settings).unwrap();
    let await_programs = |cluster: &Cluster, words: &str| {
        let path = cluster
            .lab
            .host(1)
            .path("/run/pve-cluster/replication.json");
        await_true(SYNC_DEADLINE, words, || {
            let report: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            let programs = report["nodes"][1]["programs"].as_str().unwrap_or_default();
            programs.starts_with("corosync=") && programs.contains(words)
        });
    };
    let write = |cluster: &Cluster, id, settings: &mut Settings| {
        settings.config_version += 1;
        install(cluster, id, settings.render().as_bytes())
    };
    let log = |cluster: &Cluster, id| cluster.pmxcfs(id).unwrap().log();
    let perl = "mount -t tmpfs none /usr/share/perl5 && cd /usr/share/perl5 && mkdir PVE";
    cluster
        .lab
        .host(2)
        .run(&format!("{perl} && touch PVE/Corosync.pm"));
    cluster.pmxcfs[1].take().unwrap().stop().unwrap();
    cluster.start_pmxcfs(2, &[]).unwrap();
    cluster.await_in_sync().unwrap();

    await_programs(&cluster, "proxmox-ve=yes");
    settings.totem = vec!["join:60".to_owned()];
    assert_eq!(
        files::errno(write(&cluster, 1, &mut settings)),
        Errno::EINVAL
    );
    assert_contains(&log(&cluster, 1), "cannot read the file, which affects n2");
    // Only the daemon knows that, and a restore passes its reason on.
    fs::write(
        cluster.lab.host(1).path("/root/corosync.conf"),
        settings.render(),
    )
    .unwrap();
    let restore =
        "tar -cC /root corosync.conf | pmxcfs replace --yes --any-mode --from . - corosync.conf";
    let said = sh(&cluster, 1, &format!("if {restore} 2>&1; then exit 1; fi"));
    assert_contains(&said, "cannot read the file, which affects n2");
    assert!(!said.contains("os error"), "{said}");
    // Corosync 3.1 rejects this name, and 3.2.0 uses another cipher.
    settings.totem = vec!["crypto_cipher: aes-128-cbc".to_owned()];
    assert_eq!(
        files::errno(write(&cluster, 1, &mut settings)),
        Errno::EINVAL
    );
    assert_contains(&log(&cluster, 1), "which affects n2; write 'aes128'");
    settings.totem.clear();

    // Only n2 can tell that it lacks the directory.
    settings.logging = vec!["logfile: /var/lib/missing/corosync.log".to_owned()];
    assert_eq!(
        files::errno(write(&cluster, 2, &mut settings)),
        Errno::EINVAL
    );
    write(&cluster, 1, &mut settings).unwrap();
    for (id, words) in [
        (1, "missing', which may affect n2"),
        (2, "missing', which affects n2"),
    ] {
        await_true(SYNC_DEADLINE, words, || log(&cluster, id).contains(words));
    }
    // What is active blocks no other change.
    write(&cluster, 2, &mut settings).unwrap();
}
