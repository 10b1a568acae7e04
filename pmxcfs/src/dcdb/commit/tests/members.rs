//! Members that are slow, come and go, or do not belong.

use super::*;

#[test]
fn slow_member_is_skipped_and_read_only_until_it_has_caught_up() {
    let mut c = Cluster::new(3);
    c.node(3).has_slow_readers = true;
    c.mkdir(1, "a")
        .expect(5, "3000: n1 Warning, n1 done; 4000: n3 ro, n3 Error");
    assert_eq!(c.node(1).core.summary().left_behind, [3]);
    assert!(c.node(3).core.is_catching_up() && c.node(3).core.summary().read_only.is_some());
    c.mkdir(1, "b")
        .mkdir(3, "c")
        .expect(1, "0: n3 EIO, n1 done");
    c.node(3).has_slow_readers = false;
    c.expect(1, "0: n3 rw");
    assert!(!c.node(3).core.is_catching_up() && c.node(3).core.summary().is_synced);
}

#[test]
fn paused_member_is_catching_up_until_its_note_returns() {
    let mut c = Cluster::new(3);
    c.node(1).core.handle_pause();
    // The return of quorum may overtake the end of the session, so it counts as a pause.
    c.form(&[2], &[2]).form(&[1, 2, 3], &[1, 2, 3]);
    for (is_dropping, events) in [(true, "0: n2 ro"), (false, "2000: n2 rw")] {
        c.is_dropping = is_dropping;
        c.expect(2, events);
        assert_eq!(c.node(1).core.is_catching_up(), is_dropping);
    }
}

#[test]
fn term_needs_promises_of_majority() {
    let mut c = Cluster::new(3);
    c.node(2).syncs_left = 0;
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]);
    c.mkdir(1, "a").wait(1);
    assert!(c.node(1).core.tree().find(b"a").is_none());
    c.node(2).syncs_left = 1;
    c.expect(1, "0: n1 done");
    c.node(2).has_slow_readers = true;
    c.mkdir(1, "b").wait(1);
    c.form(&[1], &[1])
        .expect(0, "0: n1 ro, n1 EBUSY, n1 session");
}

#[test]
fn new_votes_start_one_session() {
    for (nodes, events) in [
        (1, "0: n1 session"),
        (3, "0: n1 session, n2 session, n3 session"),
    ] {
        let mut c = Cluster::new(nodes);
        for node in &mut c.nodes {
            node.core.handle_nodes(c.now, node_list(nodes + 1));
        }
        c.expect(3, events);
    }
}

#[test]
fn corosync_conf_reaches_hosts_and_keeps_other_cluster_out() {
    let mut other = Cluster::new(1);
    other.mkdir(1, "x").mkdir(1, "y").wait(1);
    let mut c = Cluster::new(3);
    let path = Bytes::from_static(b"corosync.conf");
    let create = Op::Create { path: path.clone() };
    c.ask(1, Request::Change(create, 0)).wait(2);
    let conf = "quorum {\nprovider: corosync_votequorum\n}\ntotem {\ncluster_name: c\nversion: 2\n\
                config_version: 1\n}\nnodelist {\nnode {\nname: n1\nnodeid: 1\nring0_addr: 10.0.0.1\n}\n}\n";
    let write = |text: &str| Op::Write {
        path: path.clone(),
        offset: 0,
        data: text.to_owned().into(),
        truncate: true,
    };
    let generation = c.node(1).core.tree().generation();
    for (text, seen, events) in [
        ("totem {", generation, "0: n1 Warning, n1 EINVAL"),
        (conf, generation + 1, "0: n1 EBUSY"),
        (conf, generation, "0: n2 conf, n3 conf, n1 reload, n1 done"),
    ] {
        c.ask(1, Request::Change(write(text), seen))
            .expect(1, events);
    }
    assert_eq!(c.node(2).core.conf_at_start(true), Some(conf.into()));
    // A version that is not committed goes only to a host that has none.
    (c.node(1).disk, c.node(3).disk) = (None, None);
    let newer = write(&conf.replace("n: 1", "n: 2"));
    c.ask(1, Request::Change(newer, generation)).wait(0);
    assert!(c.node(2).core.conf_at_start(false).is_some());
    assert_eq!(c.node(2).core.conf_at_start(true), None);
    c.expect(1, "");
    (c.node(1).disk, c.node(3).disk) = (Some(Ok(())), Some(Ok(())));
    assert!(c.wait(1).contains("n2 reload"));
    c.form(&[2, 3], &[2, 3]).mkdir(2, "a").wait(1);
    c.nodes[0] = other.nodes.remove(0);
    c.form(&[1, 2, 3], &[1, 2, 3]).expect(60, "0: n1 ro, n1 Error, n1 leaves, n2 session, n3 session; 60000: n1 leaves, n2 session, n3 session");
    assert!(c.node(1).core.summary().refused.is_some());
}
