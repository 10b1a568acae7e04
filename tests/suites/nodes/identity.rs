//! The cluster's ID, the list of used VMIDs and the guests' `uid`s, with real daemons and commands.

use std::fs;

use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::daemon::{Pmxcfs, binary, needed_peer};
use tests::lab::{Lab, available, needs};
use tests::or_skip;

use crate::support::{
    has_everywhere, holds_on_all, in_local_mode, merged, sh, sh_on, three_nodes, write,
};

const ID: &str = "cluster-id";
const USED: &str = "virtual-guest/used-guest-ids";

#[track_caller]
fn assert_valid(id: &str) {
    let is_digit = |it: char| matches!(it, 'a'..='z' | '2'..='7');
    let digits = id.strip_suffix('\n').unwrap_or_default();
    assert!(digits.len() == 20 && digits.chars().all(is_digit), "{id:?}");
}

/// Waits until all nodes have the same ID, and returns it.
fn await_id(cluster: &Cluster) -> String {
    let id = await_ok(SYNC_DEADLINE, "an ID", || {
        let id = fs::read_to_string(cluster.path(1, ID))?;
        anyhow::ensure!(!id.is_empty(), "it is empty");
        Ok(id)
    });
    assert_valid(&id);
    holds_on_all(cluster, ID, id.as_bytes());
    id
}

#[test]
fn standalone_id_goes_only_in_local_mode() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let run = |args: &[&str], script: &str| {
        let daemon = Pmxcfs::start(host, args).unwrap();
        let id = fs::read_to_string(daemon.path(ID)).unwrap();
        sh_on(host, &format!("cd /etc/pve; {script}"));
        daemon.stop_ok().unwrap();
        assert_valid(&id);
        id
    };
    let first = run(&[], "touch other; ! rm -f cluster-id 2>/dev/null");
    assert_eq!(
        run(&["-l"], "! mv -f other cluster-id && rm cluster-id"),
        first
    );
    let second = run(&["-l"], "mv cluster-id old");
    let third = run(&[], "pmxcfs backup /root/own.db");
    run(&[], &format!("mkdir virtual-guest; echo 100 >{USED}"));
    assert!(first != second && second != third && first != third);

    // Only the restore of a whole database takes the ID of a backup.
    run(&["-l"], "rm cluster-id");
    let fourth = run(&[], "pmxcfs replace --yes /root/own.db");
    assert_contains(&sh_on(host, "pmxcfs import /root/own.db"), "never changes");
    assert!(fourth != third && run(&[], ":") == fourth);
    sh_on(host, "pmxcfs restore /root/own.db");
    assert_eq!(run(&[], &format!("grep -x 100 {USED}")), third);
}

#[test]
fn node_with_only_an_id_imports_its_configuration() {
    or_skip!(available(&needs::CLUSTER));
    let lab = Lab::new(3).unwrap();
    let own = lab.hosts().iter().map(|host| {
        let daemon = Pmxcfs::start(host, &[]).unwrap();
        let id = fs::read_to_string(daemon.path(ID)).unwrap();
        daemon.stop_ok().unwrap();
        id
    });
    let own = Vec::from_iter(own);
    let corosync = Corosync::start_cluster(&lab, &Settings::new(3)).unwrap();
    let cluster = Cluster::over(lab, corosync, &vec![binary().unwrap(); 3]).unwrap();
    assert!(!own.contains(&await_id(&cluster)));
}

#[test]
fn lowest_member_makes_the_id_next_to_a_peer() {
    let peer = or_skip!(needed_peer());
    or_skip!(available(&needs::CLUSTER));
    let binaries = [binary().unwrap(), peer.clone(), peer];
    await_id(&Cluster::start_with(&Settings::new(3), &binaries).unwrap());
}

#[test]
fn merge_and_undo_keep_all_identities() {
    let mut cluster = or_skip!(three_nodes());
    let (id, guest) = (await_id(&cluster), "nodes/n1/lxc/100.conf");
    write(&cluster, 1, guest, "cores: 1\n");
    write(&cluster, 1, USED, "100\n");
    sh(&cluster, 1, "pmxcfs backup /root/old.db");
    holds_on_all(&cluster, USED, b"100\n");
    in_local_mode(&mut cluster, 1, |cluster| {
        fs::remove_file(cluster.path(1, ID)).unwrap();
        write(cluster, 1, USED, "100-101\n");
        cluster.await_writable(2, true).unwrap();
        write(cluster, 2, USED, "100\n200\n");
        write(cluster, 2, guest, "cores: 2\nmeta: rtime=5,uid=a\n");
    });
    assert!(merged(&mut cluster).is_empty());
    has_everywhere(&cluster, USED, "100-101\n200\n");

    let replace = |path: &str| {
        sh(
            &cluster,
            1,
            &format!("pmxcfs replace --yes /root/old.db {path}"),
        )
    };
    replace("");
    assert_eq!(replace(""), "nothing to change\n");
    assert_eq!(replace(USED), "nothing to change\n");
    assert_contains(&replace(ID), "never changes\nnothing to change");
    has_everywhere(&cluster, ID, &id);
    has_everywhere(&cluster, USED, "100-101\n200\n");
    has_everywhere(&cluster, guest, "cores: 1\nmeta: rtime=5,uid=a\n");

    // An admin has shortened the list by hand.
    write(&cluster, 1, USED, "300\n");
    replace("");
    has_everywhere(&cluster, USED, "100\n300\n");
}
