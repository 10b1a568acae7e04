//! The recovery recipes of the manual and of Proxmox VE's documentation.

use std::fs;

use tests::expect::await_true;
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::daemon::{Pmxcfs, binary};
use tests::lab::{Lab, available, needs};
use tests::or_skip;
use tests::sample::{sample_tree, write_sample_tree};

use crate::support::{
    NODES, force_quorum, guest, has_everywhere, in_local_mode, merged, sh, stop, three_nodes,
    write, write_often,
};

fn has_sample_tree(cluster: &Cluster) {
    for (path, text) in sample_tree() {
        has_everywhere(cluster, path, &text);
    }
}

/// Stops both daemons of a node.
fn shut_down(cluster: &mut Cluster, id: usize) {
    stop(cluster, id);
    cluster.corosync[id - 1].take().unwrap().stop().unwrap();
}

#[test]
fn locally_repaired_configuration_reaches_cluster() {
    let mut cluster = or_skip!(three_nodes());
    let mut settings = Settings::new(3);
    settings.config_version += 1;
    settings.totem = vec!["token_retransmits_before_loss_const: 6".to_owned()];
    let text = settings.render();
    in_local_mode(&mut cluster, 3, |cluster| {
        write(cluster, 3, "corosync.conf", &text);
        write_often(cluster, 1, "f", "text");
    });
    assert_eq!(merged(&mut cluster), []);
    has_everywhere(&cluster, "corosync.conf", &text);
    has_everywhere(&cluster, "f", "text");
    for host in cluster.lab.hosts() {
        let file = host.path("/etc/corosync/corosync.conf");
        let is_new = || fs::read_to_string(&file).is_ok_and(|found| found == text);
        await_true(SYNC_DEADLINE, "the file of Corosync", is_new);
    }
}

/// No other node has changed anything, so the tree of this one leads.
#[test]
fn forced_quorum_does_not_endorse_local_deletions() {
    let mut cluster = or_skip!(three_nodes());
    write_sample_tree(&cluster.path(1, "")).unwrap();
    cluster.lab.partition(&[&[1], &[2], &[3]]).unwrap();
    cluster.await_writable(3, false).unwrap();
    [1, 2]
        .into_iter()
        .for_each(|id| shut_down(&mut cluster, id));
    in_local_mode(&mut cluster, 3, |cluster| {
        sh(cluster, 3, "rm -r /etc/pve/nodes/n1");
        // As vim saves a file.
        sh(
            cluster,
            3,
            "cd /etc/pve; mv corosync.conf old; cp old corosync.conf",
        );
    });
    cluster.start_pmxcfs(3, &[]).unwrap();
    force_quorum(&cluster, 3);
    write(&cluster, 3, "f", "forced");
    cluster.lab.heal().unwrap();
    cluster.start_node(2).unwrap();
    cluster.await_writable(2, true).unwrap();
    let conflicts = merged(&mut cluster);
    assert!(conflicts.iter().any(|it| it.path.starts_with("nodes/n1")));
    has_sample_tree(&cluster);
    has_everywhere(&cluster, "f", "forced");
}

#[test]
fn separated_node_is_standalone() {
    let mut cluster = or_skip!(three_nodes());
    write_sample_tree(&cluster.path(1, "")).unwrap();
    shut_down(&mut cluster, 3);
    in_local_mode(&mut cluster, 3, |cluster| {
        sh(
            cluster,
            3,
            "rm /etc/pve/corosync.conf; rm -r /etc/corosync/*",
        );
    });
    cluster.start_pmxcfs(3, &[]).unwrap();
    sh(&cluster, 3, "rm -r /etc/pve/nodes/n[12]");
    write(&cluster, 3, "f", "alone");
    write(&cluster, 1, "f", "cluster");
    stop(&mut cluster, 3);
    cluster.start_pmxcfs(3, &[]).unwrap();
    assert_eq!(
        sh(&cluster, 3, "cat /etc/pve/f; ls /etc/pve/nodes"),
        "alonen3\n"
    );
    assert!(guest(&cluster, 3, 3, 104).exists());
    assert!(guest(&cluster, 2, 1, 100).exists());
    write(&cluster, 3, "f", "still writable");
}

#[test]
fn guests_moved_from_dead_nodes_stay_moved() {
    let mut cluster = or_skip!(three_nodes());
    write_sample_tree(&cluster.path(1, "")).unwrap();
    for index in [0, 1] {
        (cluster.corosync[index], cluster.pmxcfs[index]) = (None, None);
    }
    force_quorum(&cluster, 3);
    let moved = [(1, 100), (2, 102)];
    for (node, vmid) in moved {
        fs::rename(guest(&cluster, 3, node, vmid), guest(&cluster, 3, 3, vmid)).unwrap();
    }
    // The dead nodes find each other first, and their services write.
    cluster.lab.isolate(3).unwrap();
    for id in [1, 2] {
        cluster.start_node(id).unwrap();
    }
    cluster.await_writable(1, true).unwrap();
    write_often(&cluster, 1, "nodes/n1/lrm_status", "active");
    cluster.lab.heal().unwrap();
    assert_eq!(merged(&mut cluster), []);
    for (on, (node, vmid)) in NODES.into_iter().flat_map(|on| moved.map(|it| (on, it))) {
        assert!(guest(&cluster, on, 3, vmid).exists(), "{vmid} on n{on}");
        assert!(!guest(&cluster, on, node, vmid).exists(), "{vmid} on n{on}");
    }
}

#[test]
fn backup_restores_cluster_after_total_loss() {
    let mut cluster = or_skip!(three_nodes());
    write_sample_tree(&cluster.path(1, "")).unwrap();
    sh(&cluster, 1, "pmxcfs backup /root/pve.db");
    for id in NODES {
        shut_down(&mut cluster, id);
        sh(
            &cluster,
            id,
            "rm -r /var/lib/pve-cluster/* /var/lib/corosync/*",
        );
    }
    sh(&cluster, 1, "pmxcfs restore /root/pve.db");
    cluster.start_node(1).unwrap();
    force_quorum(&cluster, 1);
    write(&cluster, 1, "f", "restored");
    assert_eq!(merged(&mut cluster), []);
    has_sample_tree(&cluster);
    has_everywhere(&cluster, "f", "restored");
}

/// A socket among the files makes them fail or complain.
#[test]
fn common_tools_copy_database_directory() {
    let cluster = or_skip!(three_nodes());
    let dir = "/var/lib/pve-cluster";
    // The files of a paused daemon do not change while they are read.
    cluster.pmxcfs(1).unwrap().freeze().unwrap();
    let copy = format!(
        "set -e; cd /root; exec 2>&1; zip -qr a.zip {dir}; tar -cPf a.tar {dir}
         python3 -c \"import shutil; shutil.copytree('{dir}', 'copy')\""
    );
    assert_eq!(sh(&cluster, 1, &copy), "");
}

/// A standalone node gets a `corosync.conf`. New nodes start after it, or are a majority before.
#[test]
fn first_cluster_keeps_standalone_tree() {
    or_skip!(available(&needs::CLUSTER));
    for is_first in [true, false] {
        let (lab, settings) = (Lab::new(NODES.len()).unwrap(), Settings::new(NODES.len()));
        let standalone = Pmxcfs::start(lab.host(1), &[]).unwrap();
        write_sample_tree(standalone.root()).unwrap();
        let text = settings.render();
        files::replace(&standalone.path("corosync.conf"), text.as_bytes()).unwrap();
        standalone.stop().unwrap();
        let corosync = Corosync::start_cluster(&lab, &settings).unwrap();
        let mut cluster = Cluster::without_pmxcfs(lab, corosync, &NODES.map(|_| binary().unwrap()));
        let early: &[usize] = if is_first { &[1] } else { &[2, 3] };
        for id in early {
            cluster.start_pmxcfs(*id, &[]).unwrap();
        }
        if is_first {
            // It cannot know whether the other two have worked without it.
            sh(&cluster, 1, "pmxcfs stop-waiting");
        }
        cluster.await_writable(early[0], true).unwrap();
        assert_eq!(merged(&mut cluster), []);
        has_sample_tree(&cluster);
    }
}
