//! What the admin sees of local mode and its conflicts, and how a tree is replaced on purpose.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};
use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::support::{await_text, cluster, create, join};

/// Both outputs of a command.
fn said(nodes: &PveLab, id: usize, script: &str) -> String {
    nodes.host(id).sh(script).unwrap().text()
}

/// Waits until `pvecm status` has notes with exactly these titles on each of the nodes.
fn await_notes(nodes: &PveLab, ids: &[usize], titles: &[&str]) {
    for id in ids {
        await_ok(SYNC_DEADLINE, &format!("{titles:?} on n{id}"), || {
            let output = nodes.try_pvecm(*id, "status --output-format json")?;
            let status: Value = serde_json::from_str(&output.stdout)?;
            let notes = status["replication"]["notes"].as_array().unwrap();
            let found: Vec<_> = notes.iter().map(|note| &note["title"]).collect();
            ensure!(json!(found) == json!(titles), "{notes:?}");
            Ok(())
        });
    }
}

fn backups(nodes: &PveLab, id: usize) -> usize {
    let directory = nodes.host(id).path("/var/lib/pve-cluster/backup");
    fs::read_dir(directory).map_or(0, Iterator::count)
}

#[test]
fn conflict_shows_and_is_resolved_everywhere() {
    const ALL: [usize; 3] = [1, 2, 3];
    let nodes = or_skip!(cluster(&[Lite, Lite, Lite], 1));
    fs::write(nodes.path(1, "motd"), "base\n").unwrap();
    await_text(&nodes, &ALL, "/etc/pve/motd", "base");
    await_notes(&nodes, &ALL, &[]);

    let start = said(
        &nodes,
        3,
        "systemctl stop pve-cluster corosync && pmxcfs -l",
    );
    assert_contains(&start, "are merged then");
    await_notes(&nodes, &[3], &["Local mode"]);
    for command in ["pvecm status", "pvecm doctor"] {
        let text = said(&nodes, 3, command);
        assert!(
            text.contains("in local mode") && !text.contains("namespace"),
            "{text}"
        );
    }
    fs::write(nodes.path(3, "motd"), "offline\n").unwrap();
    nodes.await_online(&[1, 2]).unwrap();
    fs::write(nodes.path(1, "motd"), "cluster\n").unwrap();
    fs::write(nodes.path(1, "later"), "cluster\n").unwrap();
    let back = "pmxcfs backup /root/n3.db && kill $(cat /run/pve-cluster.pid) && \
                systemctl start corosync pve-cluster";
    nodes.host(3).run(back);

    await_notes(&nodes, &ALL, &["1 open conflict"]);
    for command in ["pvecm status", "pvecm doctor", "cat /etc/pve/.clusterlog"] {
        await_ok(SYNC_DEADLINE, command, || {
            let text = said(&nodes, 2, command);
            ensure!(text.contains("pmxcfs conflicts"), "{text}");
            Ok(())
        });
    }
    nodes.host(2).run("pmxcfs conflicts take offline motd");
    await_text(&nodes, &ALL, "/etc/pve/motd", "offline");
    await_notes(&nodes, &ALL, &[]);

    let before = [1, 2].map(|id| backups(&nodes, id));
    nodes.host(3).run("pmxcfs replace --yes /root/n3.db");
    for (id, before) in [1, 2].into_iter().zip(before) {
        await_ok(SYNC_DEADLINE, &format!("replacement on n{id}"), || {
            ensure!(!nodes.path(id, "later").exists(), "the file is still there");
            ensure!(backups(&nodes, id) > before, "no copy");
            Ok(())
        });
        let kept = "pmxcfs cat --database $(ls /var/lib/pve-cluster/backup/*.db | tail -n 1) later";
        assert_eq!(said(&nodes, id, kept), "cluster\n");
    }
}

/// `pvecm leave` deletes the other nodes in local mode. That must not return as an offline change.
#[test]
fn separated_node_founds_cluster_without_conflicts() {
    let nodes = or_skip!(cluster(&[Lite, Lite], 1));
    let left = nodes.try_pvecm(2, "leave --yes").unwrap();
    let said = left.stderr;
    assert!(left.status.success() && !said.contains("merged"), "{said}");
    create(&nodes, 2, "second", 1);
    await_notes(&nodes, &[2], &[]);
    fs::write(nodes.path(2, "motd"), "second\n").unwrap();
    join(&nodes, 2, 1, 1);
    nodes.await_online(&[1, 2]).unwrap();
    await_text(&nodes, &[1, 2], "/etc/pve/motd", "second");
    await_notes(&nodes, &[1, 2], &[]);
}
