//! Replication, loss of the majority and crashes. These tests run on each messaging daemon.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use tests::expect::{assert_contains, await_ok, await_true};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::daemon::binary;
use tests::lab::pve2::Service;
use tests::lab::{available, needs};
use tests::or_skip;
use tests::sample::write_sample_tree;
use tests::threads::in_parallel;

#[test]
fn parallel_writers_leave_equal_nodes() {
    or_skip!(available(&needs::CLUSTER));
    let cluster = Cluster::start(3).unwrap();
    write_sample_tree(&cluster.path(1, "")).unwrap();
    in_parallel(1..=3, |id| write_files(&cluster.path(id, ""), id));
    cluster.await_equal().unwrap();
    for id in 1..=3 {
        let count = fs::read_dir(cluster.path(1, format!("writer-{id}")))
            .unwrap()
            .count();
        assert_eq!(count, 40, "files of n{id}");
    }
    cluster.stop().unwrap();
}

/// On n2, the test acts as `pvestatd`.
#[test]
fn host_without_proxmox_ve_repeats_version() {
    const KEY: &str = "kv/version-info";
    or_skip!(available(&needs::CLUSTER));
    let cluster = Cluster::start(2).unwrap();
    let mut service = Service::on(cluster.lab.host(2)).unwrap();
    assert!(service.status("n1", KEY).is_err());
    for version in ["9.2.28", "9.3.1"] {
        let property = format!(r#""version":"{version}""#);
        service.set_status(KEY, &format!("{{{property}}}")).unwrap();
        await_true(SYNC_DEADLINE, "the version of n1", || {
            let value = service.status("n1", KEY).unwrap_or_default();
            String::from_utf8_lossy(&value).contains(&property)
        });
    }
    let path = cluster
        .lab
        .host(2)
        .path("/run/pve-cluster/replication.json");
    await_true(SYNC_DEADLINE, "only n2 to count as Proxmox VE", || {
        let report: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        [0, 1].map(|at| report["nodes"][at]["proxmox_ve"].as_str()) == [None, Some("9.3.1")]
    });
    cluster.stop().unwrap();
}

#[test]
fn minority_is_read_only_and_catches_up() {
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = Cluster::start(3).unwrap();
    fs::write(cluster.path(1, "a.cfg"), "before").unwrap();
    cluster.await_equal().unwrap();

    cluster.lab.isolate(2).unwrap();
    cluster.await_writable(2, false).unwrap();
    cluster.await_online(1, 2).unwrap();
    assert_eq!(
        fs::read_to_string(cluster.path(2, "a.cfg")).unwrap(),
        "before"
    );
    let error = fs::write(cluster.path(2, "b.cfg"), "lost").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    let script = format!(
        "h='{} history'; $h restore a.cfg $($h a.cfg | awk 'END {{ print $1 }}')",
        binary().unwrap().display()
    );
    let message = cluster.lab.host(2).sh(&script).unwrap().stderr;
    assert_contains(&message, "this node has no quorum");
    fs::write(cluster.path(1, "a.cfg"), "meanwhile").unwrap();

    cluster.lab.heal().unwrap();
    cluster.await_writable(2, true).unwrap();
    cluster.await_in_sync().unwrap();
    cluster.await_equal().unwrap();
    assert_eq!(
        fs::read_to_string(cluster.path(2, "a.cfg")).unwrap(),
        "meanwhile"
    );
}

#[test]
fn powered_off_node_returns_with_all_changes() {
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = Cluster::start(3).unwrap();
    fs::write(cluster.path(3, "a.cfg"), "before").unwrap();
    cluster.await_equal().unwrap();

    cluster.power_off(3);
    cluster.await_online(1, 2).unwrap();
    fs::write(cluster.path(1, "a.cfg"), "meanwhile").unwrap();
    fs::write(cluster.path(2, "b.cfg"), "new").unwrap();

    cluster.start_node(3).unwrap();
    cluster.await_in_sync().unwrap();
    cluster.await_equal().unwrap();
    assert_eq!(fs::read_to_string(cluster.path(3, "b.cfg")).unwrap(), "new");
}

#[test]
fn killed_daemon_is_replaced_by_next_start() {
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = Cluster::start(3).unwrap();
    cluster.pmxcfs[0].take().unwrap().kill();
    assert_eq!(
        fs::metadata(cluster.path(1, "local")).unwrap_err().kind(),
        ErrorKind::NotConnected
    );
    fs::write(cluster.path(2, "a.cfg"), "meanwhile").unwrap();
    cluster.start_pmxcfs(1, &[]).unwrap();
    await_ok(SYNC_DEADLINE, "the change on n1", || {
        Ok(fs::read_to_string(cluster.path(1, "a.cfg"))?)
    });
    cluster.await_in_sync().unwrap();
    cluster.await_equal().unwrap();
}

/// Writes forty files and replaces every other one once.
fn write_files(root: &Path, id: usize) {
    let dir = root.join(format!("writer-{id}"));
    fs::create_dir(&dir).unwrap();
    for i in 0..40 {
        let path = dir.join(format!("{i}.cfg"));
        fs::write(&path, format!("{id} {i}\n")).unwrap();
        if i % 2 == 0 {
            let tmp = dir.join("tmp");
            fs::write(&tmp, format!("{id} {i} again\n")).unwrap();
            fs::rename(&tmp, &path).unwrap();
        }
    }
}

/// In a large cluster, reading it on each node would cost more than the synchronization.
#[test]
fn node_list_is_not_read_again_for_a_new_ring() {
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = Cluster::start(3).unwrap();
    // Of the daemon's connections to the configuration map, the one for the node list has made the most requests.
    let requests = |cluster: &Cluster| {
        let script = r#"corosync-cmapctl -m stats stats.ipcs.service0. | awk -F '[. ]' '
            $6 == "procname" { name[$5] = $NF }
            $6 == "requests" && name[$5] == "pmxcfs" && $NF > most { most = $NF }
            END { print most }'"#;
        let most = cluster.lab.host(1).sh_ok(script).unwrap();
        most.trim().parse::<u32>().unwrap()
    };
    let before = requests(&cluster);
    cluster.power_off(3);
    cluster.await_online(1, 2).unwrap();
    cluster.start_node(3).unwrap();
    cluster.await_in_sync().unwrap();
    assert_eq!(requests(&cluster), before);
}
