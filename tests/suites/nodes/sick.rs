//! A daemon that hangs or stutters does not stop the others, and serves no old file as current.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::ensure;
use tests::expect::{assert_contains, await_ok};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::shape::Shape;
use tests::lab::{available, needs};
use tests::or_skip;
use tests::wait::now;

use crate::support::{log, three_nodes, write};

/// Checks that a node shows this text, unless it shows that it is read-only.
fn assert_current_or_read_only(cluster: &Cluster, id: usize, path: &str, text: &str) {
    let is_writable = || {
        fs::symlink_metadata(cluster.path(id, "local"))
            .unwrap()
            .mode()
            & 0o200
            != 0
    };
    let was_writable = is_writable();
    let found = fs::read_to_string(cluster.path(id, path));
    if was_writable && is_writable() {
        assert_eq!(found.ok().as_deref(), Some(text));
    }
}

fn await_text(cluster: &Cluster, id: usize, path: &str, text: &str) {
    await_ok(SYNC_DEADLINE, &format!("{path} on n{id}"), || {
        ensure!(fs::read_to_string(cluster.path(id, path))? == text);
        Ok(())
    });
}

#[test]
fn one_of_two_nodes_goes_on_while_the_other_hangs() {
    or_skip!(available(&needs::CLUSTER));
    let cluster = Cluster::with_settings(&Shape::Whole(2).settings()).unwrap();
    write(&cluster, 1, "priv/f", "old");
    await_text(&cluster, 2, "priv/f", "old");
    let peer = cluster.pmxcfs(2).unwrap();
    peer.freeze().unwrap();
    files::unshared(|| fs::create_dir_all(cluster.path(1, "priv/lock/l"))).unwrap();
    write(&cluster, 1, "priv/f", "new");
    assert_contains(&log(&cluster, 1), "too few nodes keep up");
    peer.thaw().unwrap();
    assert_current_or_read_only(&cluster, 2, "priv/f", "new");
    await_text(&cluster, 2, "priv/f", "new");
    cluster.await_in_sync().unwrap();
    cluster.await_equal().unwrap();
}

#[test]
fn node_whose_messaging_daemon_hangs_is_read_only_after_token_timeout() {
    let cluster = or_skip!(three_nodes());
    let (daemon, begun) = (cluster.corosync(3).unwrap(), now());
    daemon.freeze().unwrap();
    cluster.await_writable(3, false).unwrap();
    // After 20 s, readers give up in any case.
    assert!(begun.elapsed() < Duration::from_secs(20));
    daemon.thaw().unwrap();
    cluster.await_writable(3, true).unwrap();
}

#[test]
fn stuttering_node_is_named_and_reads_what_was_acknowledged() {
    let cluster = or_skip!(three_nodes());
    let stutter = cluster
        .pmxcfs(3)
        .unwrap()
        .stutter(Duration::from_millis(50));
    let mut count = 0;
    await_ok(SYNC_DEADLINE, "a message about n3", || {
        count += 1;
        write(&cluster, 1, "f", &count.to_string());
        ensure!(log(&cluster, 1).contains("pmxcfs on n3 is slow or hangs"));
        Ok(())
    });
    for text in ["a", "bb"] {
        write(&cluster, 2, "f", text);
        assert_current_or_read_only(&cluster, 3, "f", text);
    }
    drop(stutter);
    let slow = cluster.pmxcfs(3).unwrap();
    await_ok(SYNC_DEADLINE, "the end of its probation", || {
        ensure!(slow.log().contains("this node keeps up again"));
        Ok(())
    });
}

#[test]
fn node_restarts_while_another_one_hangs() {
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = Cluster::start(5).unwrap();
    cluster.pmxcfs(1).unwrap().freeze().unwrap();
    cluster.pmxcfs[4] = None;
    cluster.start_pmxcfs(5, &[]).unwrap();
    write(&cluster, 2, "f", "new");
    await_text(&cluster, 5, "f", "new");
    cluster.pmxcfs(1).unwrap().thaw().unwrap();
    assert_current_or_read_only(&cluster, 1, "f", "new");
    await_text(&cluster, 1, "f", "new");
    cluster.await_in_sync().unwrap();
}

#[test]
fn node_in_a_restart_loop_waits_before_it_joins_and_comes_back() {
    let mut cluster = or_skip!(three_nodes());
    let mut starts = 0;
    while !log(&cluster, 3).contains("before it joins the cluster") {
        starts += 1;
        assert!(starts < 10, "every daemon joins at once");
        cluster.pmxcfs[2] = None;
        cluster.start_pmxcfs(3, &[]).unwrap();
    }
    write(&cluster, 1, "f", "new");
    assert_current_or_read_only(&cluster, 3, "f", "new");
    await_text(&cluster, 3, "f", "new");
    cluster.await_in_sync().unwrap();
}
