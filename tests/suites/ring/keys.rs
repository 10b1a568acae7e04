//! Key changes while a mixed ring is running.

use std::time::Duration;

use tests::expect::await_true;
use tests::lab::corosync::Messaging;
use tests::or_skip;
use tests::ring::Ring;
use tests::ring::load::{await_messages, begin, end};

use crate::reload::{reload, ring_id};
use crate::support::{C, DEADLINE, L, can_run, lasting, start};

/// Message logged by corosync-lite nodes when a key change is complete on all nodes.
const OVER: &str = "keys: all members send with the new ones";

/// Waits until `count` changes are complete. There is room for only two keys, so the next change
/// has to wait.
fn await_changes(ring: &Ring, count: usize) {
    for id in ring.of_kind(L) {
        await_true(DEADLINE, &format!("{count} changes on n{id}"), || {
            ring.host(id).log("corosync").matches(OVER).count() == count
        });
    }
}

/// Each node in turn announces a new key or hash while all of them send.
fn change_keys(kinds: &[Messaging]) {
    let mut ring = start(kinds, lasting(kinds.len()));
    let before = ring_id(&ring, 1);
    begin(&mut ring, 20_000, Duration::from_millis(2)).unwrap();
    for from in 1..=kinds.len() {
        await_messages(&ring, from, 100).unwrap();
        if from == 3 {
            ring.settings.totem.push("crypto_hash: sha512".to_owned());
        } else {
            ring.settings.key.reverse();
            ring.settings.key[0] ^= 1;
        }
        reload(&mut ring, from);
        await_changes(&ring, from);
        assert_eq!(ring_id(&ring, 1), before, "change {from}, {kinds:?}");
    }
    await_messages(&ring, 1, 100).unwrap();
    end(&mut ring).unwrap();
    assert_eq!(ring_id(&ring, 1), before);
    // A node that was offline gets the new key from its files.
    for id in [1, 3] {
        ring.kill_daemon(id);
        ring.start_daemons(&[id]).unwrap();
    }
    ring.await_group(&[1, 2, 3]).unwrap();
    ring.exchange(&[1, 2, 3], &[10]).unwrap();
    ring.finish().unwrap();
}

#[test]
fn key_changes_while_ring_runs() {
    or_skip!(can_run());
    for kinds in [[L, C, C], [C, L, L], [L, L, L]] {
        change_keys(&kinds);
    }
}
