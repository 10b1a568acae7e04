//! Key changes, with partitions, restarts, and nodes that lack the new key.

use rand_core::Rng;

use super::super::suite::{Cipher, Hash, Suite};
use super::super::*;
use super::net::{Net, keyed, message};
use super::{MS, SECOND};

/// The suite after `number` changes.
fn suite(number: u8) -> Suite {
    if number == 0 {
        return keyed();
    }
    Suite::new(Cipher::Aes128, Hash::Sha512, &[number; 200]).unwrap()
}

fn load(net: &mut Net, node: u32, number: u8) {
    let now = net.now;
    net.knet(node).load_keys(now, suite(number));
}

/// Whether the node uses this suite and accepts no other.
fn has_only(net: &mut Net, node: u32, number: u8) -> bool {
    let knet = net.knet(node);
    !knet.is_changing_keys() && knet.outbox.seal.current() == suite(number).id()
}

/// Every node sends a message, which all receive.
fn exchange(net: &mut Net, nodes: u32) {
    for node in 1..=nodes {
        net.delivered(node);
        net.broadcast(node, 3000);
    }
    net.run(10 * MS);
    for node in 1..=nodes {
        assert_eq!(net.delivered(node).len(), nodes as usize, "to {node}");
    }
}

#[test]
fn keys_change_while_messages_flow() {
    let mut net = Net::after(5 * SECOND, 3, 2);
    for node in [2, 1, 3] {
        load(&mut net, node, 1);
        exchange(&mut net, 3);
    }
    for _ in 0..400 {
        exchange(&mut net, 3);
    }
    let used = KeyStep::Used { follows: false };
    for node in 1..=3 {
        assert!(has_only(&mut net, node, 1));
        let steps = net.key_steps.iter().filter(|(of, _)| *of == node);
        let steps: Vec<_> = steps.map(|(_, step)| step).collect();
        assert_eq!(steps, [&used, &KeyStep::Over]);
        assert_eq!(net.knet(node).stats().drops.of(Discard::Unauthentic), 0);
    }
}

#[test]
fn member_without_key_holds_up_change() {
    let mut net = Net::after(5 * SECOND, 3, 1);
    load(&mut net, 1, 1);
    load(&mut net, 2, 1);
    net.run(60 * SECOND);
    let held_up = KeyStep::HeldUp(vec![NodeId(3)]);
    assert_eq!(net.key_steps, [(1, held_up.clone()), (2, held_up)]);
    // A node that is isolated for a while must not go ahead.
    net.cut(1, 2, 0);
    net.cut(1, 3, 0);
    net.run(400 * SECOND);
    net.heal();
    net.run(5 * SECOND);
    exchange(&mut net, 3);
    load(&mut net, 3, 1);
    net.run(5 * SECOND);
    exchange(&mut net, 3);
    assert!((1..=3).all(|node| has_only(&mut net, node, 1)));
}

#[test]
fn returning_node_follows_the_others() {
    let mut net = Net::after(5 * SECOND, 3, 1);
    for node in 1..=3 {
        load(&mut net, node, 1);
    }
    net.cut(3, 1, 0);
    net.cut(3, 2, 0);
    net.run(60 * SECOND);
    let is_used = |(_, step): &(u32, KeyStep)| matches!(step, KeyStep::Used { .. });
    assert!(!net.key_steps.iter().any(is_used), "it may come back");
    net.run(300 * SECOND);
    assert!(has_only(&mut net, 1, 1) && has_only(&mut net, 2, 1));
    assert!(!has_only(&mut net, 3, 1));
    net.heal();
    net.run(5 * SECOND);
    exchange(&mut net, 3);
    assert!(has_only(&mut net, 3, 1));
}

#[test]
fn lone_node_of_two_waits_for_the_other() {
    let mut net = Net::after(5 * SECOND, 2, 1);
    net.cut(1, 2, 0);
    net.run(400 * SECOND);
    load(&mut net, 1, 1);
    net.run(20 * SECOND);
    assert_eq!(net.key_steps, [(1, KeyStep::HeldUp(vec![NodeId(2)]))]);
    net.restart(2, suite(1));
    net.heal();
    net.run(5 * SECOND);
    exchange(&mut net, 2);
    assert!(has_only(&mut net, 1, 1));
}

/// Two nodes have only the old key and two only the new one, so the fifth makes either pair a majority.
#[test]
fn node_between_two_halves_stays_with_the_new_key() {
    let mut net = Net::after(5 * SECOND, 5, 1);
    load(&mut net, 5, 1);
    let now = net.now;
    let knet = net.knet(5);
    for (node, number) in [(1, 0), (2, 0), (3, 1), (4, 1)] {
        let keys = &mut knet.hosts.get_mut(&NodeId(node)).unwrap().keys;
        keys.note_held(now, suite(number).id());
        keys.used = Some((suite(number).id(), now));
    }
    let ring = Ring {
        members: &[NodeId(5)].into(),
        votes: &(1..=5).map(|node| (NodeId(node), 1)).collect(),
    };
    let steps = std::iter::from_fn(|| knet.change_keys(now, &ring)).take(3);
    assert_eq!(Vec::from_iter(steps), [KeyStep::Used { follows: true }]);
    assert_eq!(knet.outbox.seal.current(), suite(1).id());
}

#[test]
fn half_of_the_nodes_follow_a_restarted_one() {
    let mut net = Net::after(5 * SECOND, 4, 1);
    net.kill(3);
    net.kill(4);
    net.run(5 * SECOND);
    load(&mut net, 1, 1);
    load(&mut net, 2, 1);
    net.run(20 * SECOND);
    net.restart(2, suite(1));
    net.run(10 * SECOND);
    exchange(&mut net, 2);
    // The other half returns without the new key. Only with them is there a majority.
    net.restart(3, suite(0));
    net.restart(4, suite(0));
    net.run(20 * SECOND);
    assert!((3..=4).all(|id| net.knet(1).is_reachable(NodeId(id))));
    load(&mut net, 3, 1);
    load(&mut net, 4, 1);
    net.run(60 * SECOND);
    exchange(&mut net, 4);
    assert!((1..=4).all(|node| has_only(&mut net, node, 1)));
}

#[test]
fn change_can_be_rolled_back() {
    let mut net = Net::after(5 * SECOND, 3, 1);
    load(&mut net, 1, 1);
    load(&mut net, 2, 1);
    net.run(5 * SECOND);
    for node in 1..=3 {
        load(&mut net, node, 0);
    }
    net.run(60 * SECOND);
    assert!((1..=3).all(|node| has_only(&mut net, node, 0)));
    exchange(&mut net, 3);
}

/// With the same hash and key, either suite authenticates what the other has sealed.
#[test]
fn cipher_alone_can_change() {
    let key = [7; 256];
    let suite = |cipher| Suite::new(cipher, Hash::Sha256, &key).unwrap();
    let mut net = Net::new(3, 1, || suite(Cipher::None));
    net.run(5 * SECOND);
    for cipher in [Cipher::Aes128, Cipher::Aes256, Cipher::None] {
        for node in 1..=3 {
            let now = net.now;
            net.knet(node).load_keys(now, suite(cipher));
        }
        for _ in 0..400 {
            exchange(&mut net, 3);
        }
        for node in 1..=3 {
            assert!(!net.knet(node).is_changing_keys());
            let drops = net.knet(node).stats().drops;
            assert_eq!(drops.of(Discard::Malformed), 0);
            assert_eq!(drops.of(Discard::Unauthentic), 0);
        }
    }
}

#[test]
fn early_datagrams_are_decrypted_with_new_key() {
    let mut net = Net::after(5 * SECOND, 2, 2);
    net.forget_events();
    // Like Corosync, which waits for no other node.
    load(&mut net, 2, 1);
    let now = net.now;
    net.knet(2).use_keys(now, suite(1).id(), false);
    let payload = message(0, 5000);
    net.send(2, Target::All, &payload).unwrap();
    net.run(10 * MS);
    assert!(net.delivered(1).is_empty());
    load(&mut net, 1, 1);
    net.run(MS);
    assert!(net.delivered(1) == [(NodeId(2), payload.clone())]);
    assert_eq!(net.events(1), [Event::NextKeysUsed(NodeId(2))]);
    // Reported once, and only by the node that is behind.
    net.send(2, Target::All, &payload).unwrap();
    net.send(1, Target::All, &payload).unwrap();
    net.run(10 * MS);
    assert_eq!(net.delivered(1).len(), 2);
    assert_eq!(net.delivered(2).len(), 3);
    assert_eq!(net.events(1).len(), 1);
    assert_eq!(net.events(2), []);
}

/// Files are copied to some nodes only, nodes restart and are isolated. When all have loaded the
/// latest file, they find each other. If each node uses another key, one of them has to restart.
#[test]
fn keys_agree_after_any_history() {
    const NODES: u32 = 4;
    for seed in 0..60 {
        // On failure, the captured output ends with the seed.
        println!("seed {seed}");
        let mut net = Net::new(NODES, 1, keyed);
        net.reseed(seed);
        net.run(3 * SECOND);
        let (mut latest, mut files) = (0, [0_u8; NODES as usize + 1]);
        for _ in 0..30 {
            let node = 1 + net.rng.next_u32() % NODES;
            let other = 1 + node % NODES;
            match net.rng.next_u32() % 8 {
                0 => {
                    latest += 1;
                    for file in &mut files {
                        if !net.rng.next_u32().is_multiple_of(4) {
                            *file = latest;
                        }
                    }
                }
                1 | 2 => {
                    for id in 1..=NODES {
                        if net.knet(node).is_reachable(NodeId(id)) {
                            load(&mut net, id, files[id as usize]);
                        }
                    }
                }
                3 => net.restart(node, suite(files[node as usize])),
                4 => net.cut(node, other, 0),
                5 => net.heal(),
                _ => {}
            }
            let time = MS * (net.rng.next_u32() % 4000);
            net.run(time);
        }
        net.heal();
        for node in 1..=NODES {
            load(&mut net, node, latest);
        }
        let node = 1 + net.rng.next_u32() % NODES;
        net.restart(node, suite(latest));
        net.run(60 * SECOND);
        for node in 1..=NODES {
            assert!(has_only(&mut net, node, latest), "{node}");
        }
        exchange(&mut net, NODES);
    }
}
