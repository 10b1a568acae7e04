//! Keys that only a history knows stay revoked, and a join asks other nodes for theirs only if it must.

use std::fs;

use tests::expect::{assert_contains, await_true};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::join::state;
use crate::joining::{cluster_of_one, serve, with_token};
use crate::support::{await_text, cluster, fails_with, fresh};

const LIST: &str = "/etc/pve/priv/authorized_keys";
pub(crate) const LEDGER: &str = "/etc/pve/priv/authorized_keys.ledger";
pub(crate) const MARK: &str = "# No key is missing";
/// A node with such a history does not answer the others.
const DAMAGE: &str = "mkdir /var/lib/pve-cluster/history/1.log";
const REPAIR: &str = "rmdir /var/lib/pve-cluster/history/1.log";
const CAUSE: &str = "cannot look up revoked SSH keys in the history: it lacks the history of n2";

fn add(nodes: &PveLab, member: usize, id: usize) -> String {
    let link = nodes.host(id).address(0);
    format!("add {} --link0 {link}", with_token(nodes, member, id))
}

fn ledger(nodes: &PveLab) -> String {
    fs::read_to_string(nodes.host(1).path(LEDGER)).unwrap()
}

/// Authorizes a new key and revokes it. Returns its fingerprint.
fn come_and_go(nodes: &PveLab, id: usize, name: &str) -> String {
    let shown = nodes.host(id).run(&format!(
        "ssh-keygen -q -t ed25519 -N '' -C {name} -f /root/{name} && cat /root/{name}.pub >>{LIST} && \
         sed -i '/ {name}$/d' {LIST} && ssh-keygen -l -f /root/{name}.pub | cut -d ' ' -f 2"
    ));
    shown.trim().to_owned()
}

#[test]
fn join_needs_no_other_history_while_the_ledger_is_complete() {
    let nodes = or_skip!(fresh(&[Lite; 3]));
    cluster_of_one(&nodes, 1);
    nodes.pvecm(2, &add(&nodes, 1, 2));
    // The service enters it, although the file has never had it at one of its looks.
    let key = come_and_go(&nodes, 1, "ann");
    await_text(&nodes, &[1], LEDGER, &key);
    await_text(&nodes, &[1], LEDGER, MARK);
    nodes.host(1).run(DAMAGE);
    let own = nodes.host(3).path("/root/.ssh/authorized_keys");
    fs::copy(nodes.host(1).path("/root/ann.pub"), own).unwrap();

    // Of the time before its join, n2 may know nothing.
    serve(&nodes, 2);
    nodes.pvecm(3, &add(&nodes, 2, 3));
    assert!(!nodes.host(3).run(&format!("cat {LIST}")).contains(" ann"));
}

#[test]
fn join_needs_force_while_a_needed_history_cannot_be_read() {
    let nodes = or_skip!(fresh(&[Lite; 3]));
    cluster_of_one(&nodes, 1);
    nodes.pvecm(2, &add(&nodes, 1, 2));
    nodes.host(2).run(DAMAGE);
    // As an earlier release does when it writes the ledger. A search that is under way may put the mark back.
    await_true(SYNC_DEADLINE, "a refusal", || {
        nodes.host(1).run(&format!("sed -i '/^{MARK}/d' {LEDGER}"));
        let asked = nodes.try_pvecm(1, "addnode n3 --dry-run").unwrap();
        asked.stderr.contains(CAUSE)
    });
    let (add, before) = (add(&nodes, 1, 3), state(&nodes, 3));
    fails_with(&nodes, 3, &add, 2, CAUSE);
    fails_with(&nodes, 1, "addnode n3", 2, CAUSE);
    assert_eq!(state(&nodes, 3), before);
    let shown = nodes.pvecm(3, &format!("{add} --force"));
    assert_contains(&shown, "successfully added");
}

/// No service runs on these nodes.
#[test]
fn member_asks_the_others_only_for_changes_of_the_keys_that_it_has_missed() {
    let nodes = or_skip!(cluster(&[Lite; 3], 1));
    let addnode = |id: usize| format!("addnode n{id} --link0 10.77.0.{id} --apiversion 1");
    nodes.host(2).run(DAMAGE);
    let seen = come_and_go(&nodes, 2, "ann");
    assert!(!ledger(&nodes).contains(&seen));
    nodes.pvecm(1, &format!("{} --dry-run", addnode(4)));

    nodes.host(1).run("systemctl stop pve-cluster");
    nodes.host(3).run(DAMAGE);
    nodes.await_writable(2, true).unwrap();
    let missed = come_and_go(&nodes, 2, "bob");
    nodes.host(1).run("systemctl start pve-cluster");
    nodes.await_online(&[1, 2, 3]).unwrap();
    nodes.await_writable(1, true).unwrap();
    fails_with(&nodes, 1, &addnode(4), 2, CAUSE);

    for id in [2, 3] {
        nodes.host(id).run(REPAIR);
    }
    nodes.pvecm(1, &addnode(4));
    for key in [seen, missed] {
        assert_contains(&ledger(&nodes), &key);
    }
}
