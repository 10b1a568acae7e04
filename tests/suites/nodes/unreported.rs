//! Corosync reports no change of membership if two rings in a row break before their services have synchronized.

use std::fs;

use nix::errno::Errno;
use tests::expect::await_true;
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::{FORM_DEADLINE, Settings, Transport};
use tests::lab::daemon::{binary, needed_peer};
use tests::lab::{available, needs};
use tests::or_skip;

use crate::support::{NODES, log, settle, there_on_all};

/// Packets by their type, and for messages by the next byte too: those that recover an old ring still pass.
const TOKENS: &str = "@th,88,8 0";
const MESSAGES: &str = "@th,88,16 0x0102";
const JOINS: &str = "@th,88,8 3";

const LOCK: &str = "priv/lock/job";

/// Makes these nodes drop these packets when they arrive, and no others.
fn drop_packets(cluster: &Cluster, nodes: &[usize], kinds: &[&str]) {
    let rule = |kind: &&str| format!("udp dport 5405 {kind} drop\n");
    let rules = String::from_iter(kinds.iter().map(rule));
    let chain = format!("chain input {{\ntype filter hook input priority 0\n{rules}}}");
    let script = format!("table ip t\ndelete table ip t\ntable ip t {{\n{chain}\n}}");
    for id in nodes {
        cluster
            .lab
            .host(*id)
            .run(&format!("echo '{script}' | nft -f -"));
    }
}

/// Does something, and waits until the Corosync of each of these nodes has logged that text once more.
fn await_logged(cluster: &Cluster, nodes: &[usize], text: &str, cause: impl FnOnce()) {
    let count = |id: &usize| cluster.corosync(*id).unwrap().log().matches(text).count();
    let before = Vec::from_iter(nodes.iter().map(count));
    cause();
    await_true(FORM_DEADLINE, text, || {
        nodes
            .iter()
            .zip(&before)
            .all(|(id, before)| count(id) > *before)
    });
}

/// Three nodes on Corosync without encryption, so that the type of a packet shows.
fn start(binaries: [std::path::PathBuf; 3]) -> Cluster {
    let mut settings = Settings::new(3).with_messaging("corosync");
    (settings.transport, settings.links, settings.encrypted) = (Transport::Udpu, 1, false);
    // A node that gets no messages must stay in the ring, and its 30 requests for them must leave room for new ones.
    let totem = [
        "fail_recv_const: 100000000",
        "max_messages: 50",
        "window_size: 200",
    ];
    settings.totem.extend(totem.map(String::from));
    let cluster = Cluster::start_with(&settings, &binaries).unwrap();
    fs::create_dir_all(cluster.path(1, "priv/lock")).unwrap();
    there_on_all(&cluster, "priv/lock");
    cluster
}

/// n1 grants the lock, n3 misses that, and no member is told of the break that follows.
fn grant_and_break(cluster: &Cluster) {
    const FORMED: &str = "A new membership";
    let changes = || {
        NODES.map(|id| {
            log(cluster, id)
                .matches("members of the group changed")
                .count()
        })
    };
    let before = changes();
    drop_packets(cluster, &[3], &[MESSAGES]);
    files::unshared(|| fs::create_dir(cluster.path(1, LOCK))).unwrap();
    drop_packets(cluster, &[1, 2], &[MESSAGES]);
    let third = cluster.corosync(3).unwrap();
    await_logged(cluster, &[1, 2], FORMED, || {
        // If n3 read that the others have given it up, it would form a ring alone, and report that.
        drop_packets(cluster, &[3], &[MESSAGES, JOINS]);
        third.freeze().unwrap();
    });
    drop_packets(cluster, &[3], &[MESSAGES]);
    await_logged(cluster, &NODES, FORMED, || third.thaw().unwrap());
    await_logged(cluster, &NODES, FORMED, || {
        await_logged(cluster, &[1], "A processor failed", || {
            drop_packets(cluster, &[1], &[MESSAGES, TOKENS]);
        });
        drop_packets(cluster, &[1], &[MESSAGES]);
    });
    await_logged(cluster, &NODES, "Completed service", || {
        drop_packets(cluster, &NODES, &[]);
    });
    assert_eq!(changes(), before, "Corosync has reported the break");
}

#[test]
fn lock_that_a_node_has_missed_is_not_granted_again() {
    or_skip!(available(&needs::CLUSTER));
    let cluster = start(NODES.map(|_| binary().unwrap()));
    grant_and_break(&cluster);
    let take = || files::errno(files::unshared(|| fs::create_dir(cluster.path(3, LOCK))));
    // If n3 has sent the call before the synchronization replaces its tree, it cannot know the outcome.
    let during = take();
    assert!(matches!(during, Errno::EEXIST | Errno::EBUSY), "{during}");
    settle(&cluster);
    assert_eq!(take(), Errno::EEXIST);
}

#[test]
fn node_of_a_mixed_cluster_gets_the_lock_that_it_has_missed() {
    let peer = or_skip!(needed_peer());
    or_skip!(available(&needs::CLUSTER));
    let cluster = start([peer.clone(), binary().unwrap(), peer]);
    grant_and_break(&cluster);
    await_true(SYNC_DEADLINE, "the lock on n3", || {
        cluster.path(3, LOCK).exists()
    });
    cluster.await_equal().unwrap();
}
