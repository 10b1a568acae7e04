//! Long answers, between this version and 0.1.1.

use std::sync::Arc;

use pmxcfs_client::clock;

use super::*;
use crate::{
    history::{
        changes::{Published, SeenChange, Transition},
        fuzzing::Memory,
        recorder::Recorder,
    },
    test_support::{create, put, stamp},
};

const LARGE: usize = 500_000;

/// Node 1 has recorded a large file. Node 2 has the same tree, and no log.
struct Pair {
    nodes: [(Exchange, Memory); 2],
    now: Instant,
    /// How long the link takes for a byte; at first that is 0.5 Mbit/s.
    per_byte: Duration,
    /// The length of the longest message so far.
    longest: usize,
    /// For how long the link has carried messages.
    busy: Duration,
    silent: Option<Vec<u32>>,
}

impl Pair {
    fn new() -> Self {
        let mut giver = Memory::default();
        let mut recorder = Recorder::new(&giver.log, Arc::default(), 1000);
        let mut tree = (*giver.tree).clone();
        let made = [create("large"), put("large", "x".repeat(LARGE))].map(|op| SeenChange {
            change: tree.apply(&op, stamp(1, 1001)).change.unwrap(),
            author: None,
            seen: 1001,
        });
        let (new, between) = (Arc::new(tree), Transition::Changes(made.into()));
        let old = std::mem::replace(&mut giver.tree, Arc::clone(&new));
        recorder.follow(Published { old, new, between }, 0, 1001);
        giver.log.edges = recorder.close().edges;
        let mut taker = Memory {
            tree: Arc::clone(&giver.tree),
            ..Memory::default()
        };
        taker.log.edges = Recorder::new(&taker.log, Arc::clone(&taker.tree), 1002)
            .close()
            .edges;
        let mut nodes = [giver, taker].map(|log| (Exchange::default(), log));
        nodes[1].0.set_others([1].into());
        Self {
            nodes,
            now: clock::monotonic(),
            per_byte: Duration::from_micros(16),
            longest: 0,
            busy: Duration::ZERO,
            silent: None,
        }
    }

    /// Carries one request and its answer over the link. `edit` sees each message.
    fn step(&mut self, edit: impl Fn(&mut Body)) {
        let (exchange, log) = &mut self.nodes[1];
        exchange.advance(Some(log), self.now);
        self.now += Duration::from_millis(2);
        for (from, id) in [(1, 2), (0, 1)] {
            for output in self.nodes[from].0.take_outputs() {
                match output {
                    Output::Send(mut message) => {
                        edit(&mut message.body);
                        let encoded = message.encode();
                        self.longest = self.longest.max(encoded.len());
                        let time = self.per_byte * u32::try_from(encoded.len()).unwrap();
                        (self.now, self.busy) = (self.now + time, self.busy + time);
                        let message = Message::decode(encoded.into()).unwrap();
                        let (exchange, log) = &mut self.nodes[1 - from];
                        exchange.receive(id, message, Some(log), self.now);
                    }
                    Output::Ended(silent) => self.silent = Some(silent),
                    Output::Begun => {}
                }
            }
        }
    }

    /// Returns whether the file has arrived, and the nodes that did not answer.
    fn finish(&mut self, edit: impl Fn(&mut Body)) -> (bool, Vec<u32>) {
        while self.silent.is_none() {
            self.step(&edit);
        }
        let records = self.nodes[1].1.log.entries();
        let mut contents = records.filter_map(|entry| entry.record.event.content());
        let has_file = contents.any(|data| data.len() == LARGE);
        (has_file, self.silent.take().unwrap())
    }
}

#[test]
fn large_version_arrives_in_parts_that_a_slow_link_carries_in_a_moment() {
    let mut pair = Pair::new();
    assert_eq!(pair.finish(|_| {}), (true, Vec::new()));
    assert!(pair.longest < 16 << 10, "{}", pair.longest);
}

#[test]
fn parts_grow_on_a_fast_link_only_for_a_reader() {
    for has_reader in [false, true] {
        let mut pair = Pair::new();
        pair.per_byte = Duration::ZERO;
        if has_reader {
            pair.nodes[1].0.fetch_now();
        }
        assert_eq!(pair.finish(|_| {}), (true, Vec::new()));
        assert_eq!(pair.longest > 17 << 10, has_reader, "{}", pair.longest);
    }
}

#[test]
fn fetch_leaves_the_link_to_changes_unless_a_reader_waits() {
    let share = |reader_after: Option<usize>| {
        let mut pair = Pair::new();
        let begun = pair.now;
        if let Some(steps) = reader_after {
            (0..steps).for_each(|_| pair.step(|_| {}));
            pair.nodes[1].0.fetch_now();
        }
        assert_eq!(pair.finish(|_| {}), (true, Vec::new()));
        pair.busy.div_duration_f64(pair.now - begun)
    };
    let shares = [None, Some(0), Some(50)].map(share);
    assert!(
        shares[0] < 0.3 && shares[1] > 0.9 && shares[2] > 0.9,
        "{shares:?}"
    );
}

#[test]
fn rest_of_an_answer_is_not_given_after_records_were_erased() {
    let mut pair = Pair::new();
    (0..5).for_each(|_| pair.step(|_| {}));
    assert!(!pair.nodes[0].0.unsent.is_empty());
    pair.nodes[0].0.interrupt();
    assert_eq!(pair.finish(|_| {}), (false, vec![1]));
}

#[test]
fn fetch_that_starts_over_is_urgent_only_for_a_reader() {
    for has_reader in [false, true] {
        let mut pair = Pair::new();
        pair.per_byte = Duration::ZERO;
        if has_reader {
            pair.nodes[1].0.fetch_now();
        }
        (0..2).for_each(|_| pair.step(|_| {}));
        pair.nodes[1].0.interrupt();
        assert_eq!(pair.finish(|_| {}), (true, Vec::new()));
        assert_eq!(pair.longest > 17 << 10, has_reader, "{}", pair.longest);
    }
}

#[test]
fn only_a_reader_asks_all_nodes_of_a_large_cluster() {
    for (nodes, has_reader, asked) in [
        (7, false, &[0][..]),
        (40, false, &[1, 11, 21, 31]),
        (40, true, &[0]),
    ] {
        let mut exchange = Exchange::default();
        exchange.set_others((1..=nodes).collect());
        if has_reader {
            exchange.fetch_now();
        }
        exchange.advance(Some(&mut Memory::default()), clock::monotonic());
        let to = |output| match output {
            Output::Send(message) => Some(message.to),
            _ => None,
        };
        assert_eq!(
            Vec::from_iter(exchange.take_outputs().into_iter().filter_map(to)),
            asked
        );
    }
}

#[test]
fn busy_node_is_awaited() {
    for (is_busy, silent) in [(true, None), (false, Some(vec![1]))] {
        let mut pair = Pair::new();
        let (exchange, log) = &mut pair.nodes[1];
        exchange.fetch_now();
        for second in 0..60 {
            let now = pair.now + Duration::from_secs(second);
            exchange.advance(Some(log), now);
            if is_busy {
                let (to, number, body) = (0, 0, Body::Busy);
                exchange.receive(1, Message { to, number, body }, Some(log), now);
            }
        }
        let last = exchange.take_outputs().pop();
        assert_eq!(
            last.filter(|it| matches!(it, Output::Ended(_))),
            silent.map(Output::Ended)
        );
    }
}

#[test]
fn node_that_is_left_out_is_named_but_not_awaited() {
    let mut pair = Pair::new();
    let (exchange, log) = &mut pair.nodes[1];
    exchange.fetch_now();
    exchange.advance(Some(log), pair.now);
    exchange.skip_nodes(&[1]);
    exchange.advance(Some(log), pair.now);
    assert_eq!(exchange.take_outputs().pop(), Some(Output::Ended(vec![1])));
}

#[test]
fn comparison_is_repeated_for_older_gains() {
    let mut pair = Pair::new();
    let earlier = Extent {
        start: 50,
        holes: Vec::new(),
        indexed_until: 100,
    };
    pair.nodes[1].1.compared.insert(1, earlier);
    assert_eq!(pair.finish(|_| {}), (true, Vec::new()));
}
