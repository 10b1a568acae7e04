//! Tests of synchronization, queues and reactions, with captured traces and small groups.

use std::sync::Arc;

use bytes::Bytes;
use sha2::Digest as _;

use super::*;
use crate::{
    dcdb::{Effect, Replica},
    memdb::{Content, Inode, Name, Op, Root, Tree, TreeEntry},
    test_support::{built, create, hex, reference_tree, stamp},
    wire::{
        index::EntryKind,
        vectors::{self, unhex},
    },
};

const N1: MemberId = MemberId {
    node: 1,
    pid: 15657,
};
const N2: MemberId = MemberId {
    node: 2,
    pid: 15695,
};

/// Builds the tree that a captured table of entries describes.
fn tree_from(table: &str) -> Tree {
    let text = vectors::text(table);
    let mut root = None;
    let mut rows = Vec::new();
    for line in text
        .lines()
        .filter(|line| !line.starts_with("#") && !line.starts_with("inode"))
    {
        let fields: Vec<&str> = line.split('\t').collect();
        let number = |at: usize| fields[at].parse::<u64>().unwrap();
        let short = |at: usize| fields[at].parse::<u32>().unwrap();
        if number(0) == 0 {
            root = Some(Root {
                version: number(2),
                writer: short(3),
                mtime: short(4),
            });
            continue;
        }
        let data = unhex(fields[7]);
        let content = if number(5) == 4 {
            Content::Directory
        } else {
            Content::File(data)
        };
        let name = Name::from(&unhex(fields[6])[..]);
        let (inode, parent) = (Inode(number(0)), Inode(number(1)));
        let entry = TreeEntry::new(inode, parent, number(2), short(3), short(4), name, content);
        rows.push(Arc::new(entry));
    }
    Tree::load(root.unwrap(), rows).unwrap().0
}

fn sent(dfsm: &mut Replicated<Replica>) -> Vec<Bytes> {
    let mut sent = Vec::new();
    while let Some(action) = dfsm.poll_action() {
        if let Action::Send { message, .. } = action {
            sent.push(message);
        }
    }
    sent
}

/// When the outdated node of the captured trace joined.
const JOINED: u64 = 1_795_298_770;

/// Replays the events of that trace. Returns what the node sends, and what the leader sent then.
fn replay_join(dfsm: &mut Replicated<Replica>) -> (Vec<Bytes>, Vec<Bytes>) {
    let (mut got, mut captured) = (Vec::new(), Vec::new());
    for line in vectors::text("trace-join-older.trace").lines() {
        let words: Vec<_> = line.split_ascii_whitespace().collect();
        match words[1] {
            "confchg" => dfsm.handle_membership(JOINED, &[N1, N2], true),
            "send" => captured.push(unhex(words[3])),
            "recv" => {
                let from = if words[2] == "1/15657" { N1 } else { N2 };
                dfsm.handle_message(JOINED, from, &unhex(words[3]));
            }
            other => panic!("{other}"),
        }
        got.extend(sent(dfsm));
    }
    (got, captured)
}

#[test]
fn digests_of_captured_trees_match() {
    let replica = Replica::new(tree_from("memdb-index-entries.tsv"), 0);
    let mut dfsm = Replicated::new(replica, N1);
    assert_eq!(dfsm.app_mut().state(0), vectors::bin("memdb-index.bin"));

    let verify = vectors::message("dcdb-verify.hex");
    let Message::Verify { checksum, .. } = verify else {
        panic!("{verify:?}")
    };
    assert_eq!(tree_from("verify-entries.tsv").checksum(), checksum);
}

#[test]
fn index_of_known_tree_matches() {
    let blob = Replica::new(reference_tree(), 0).state(0);
    assert_eq!(blob.len(), 4072);
    assert_eq!(
        hex(&sha2::Sha256::digest(&blob)),
        "913fd95015af9d93f10dd51ba2a7bb11351bcfe040be21e95fcba834adc3ec10"
    );
}

/// Replays the leader's side of a captured join of an outdated node: everything it sends must match
/// the capture, with the updates in any order.
#[test]
fn leader_sends_captured_messages() {
    let replica = Replica::new(tree_from("memdb-index-entries.tsv"), 0);
    let mut dfsm = Replicated::new(replica, N1);
    dfsm.handle_membership(JOINED, &[N1], true);
    assert_eq!(dfsm.mode(), Mode::Synced);
    assert!(sent(&mut dfsm).is_empty());

    let (mut got, mut expected) = replay_join(&mut dfsm);
    assert_eq!(got.len(), expected.len());
    assert_eq!(got.first(), expected.first(), "the round is opened alike");
    assert_eq!(got.last(), expected.last(), "the updates end alike");
    got.sort();
    expected.sort();
    assert_eq!(got, expected);
    assert_eq!(dfsm.mode(), Mode::Synced);
}

/// Replays the outdated node's side of the same trace.
#[test]
fn older_node_becomes_equal_to_leader() {
    let conf = vectors::update("dcdb-update-file-writer0.hex");
    assert_eq!(conf.kind, EntryKind::File);
    let (name, content) = (Name::from(&conf.name[..]), Content::File(conf.data));
    let (version, writer, mtime) = (3, 0, u32::try_from(JOINED).unwrap());
    let entry = TreeEntry::new(Inode(2), Inode::ROOT, version, writer, mtime, name, content);
    let root = Root {
        version,
        writer,
        mtime,
    };
    let tree = Tree::load(root, vec![Arc::new(entry)]).unwrap().0;
    let mut dfsm = Replicated::new(Replica::new(tree, 0), N2);
    let (states, _) = replay_join(&mut dfsm);
    assert_eq!(states, [vectors::hex("dcdb-state-fresh.hex")]);
    assert_eq!(dfsm.mode(), Mode::Synced);
    assert_eq!(dfsm.app_mut().state(0), vectors::bin("memdb-index.bin"));
    let effects = std::iter::from_fn(|| dfsm.app_mut().poll_effect());
    let replaced =
        effects.filter(|it| matches!(it, Effect::Replaced { diverged, .. } if !diverged));
    assert_eq!(
        replaced.count(),
        1,
        "its own corosync.conf had the same text"
    );
}

/// A group with a total order of messages, without faults.
struct Group {
    nodes: Vec<Replicated<Replica>>,
    now: u64,
}

impl Group {
    fn new(trees: Vec<Tree>) -> Self {
        let node = |(node, tree)| {
            let mut replica = Replica::new(tree, 0);
            replica.set_quorate(true);
            Replicated::new(replica, MemberId { node, pid: 100 })
        };
        Self {
            nodes: (1..).zip(trees).map(node).collect(),
            now: 1000,
        }
    }

    /// A group that has synchronized.
    fn joined(trees: Vec<Tree>) -> Self {
        let mut group = Self::new(trees);
        group.join_all();
        group
    }

    fn members(&self) -> Vec<MemberId> {
        self.nodes.iter().map(Replicated::own).collect()
    }

    fn tick(&mut self, seconds: u64) {
        self.now += seconds;
        for node in &mut self.nodes {
            node.handle_tick(self.now);
        }
    }

    fn join_all(&mut self) {
        let members = self.members();
        for node in &mut self.nodes {
            node.handle_membership(self.now, &members, true);
        }
        self.run();
    }

    /// The message with which a node proposes an operation, and its sender.
    fn propose(&mut self, at: usize, time: u32, op: Op) -> (MemberId, Bytes) {
        let (node, message) = (&mut self.nodes[at], Replica::message_for(op));
        let (_, bytes) = node.make_normal(time, message.subtype(), message.encode());
        (node.own(), bytes)
    }

    fn submit(&mut self, at: usize, op: Op) {
        let (from, bytes) = self.propose(at, 1000, op);
        self.broadcast(from, &bytes);
        self.run();
    }

    fn broadcast(&mut self, from: MemberId, bytes: &Bytes) {
        for node in &mut self.nodes {
            node.handle_message(self.now, from, bytes);
        }
    }

    fn run(&mut self) {
        loop {
            let mut idle = true;
            for at in 0..self.nodes.len() {
                let from = self.nodes[at].own();
                for message in sent(&mut self.nodes[at]) {
                    idle = false;
                    self.broadcast(from, &message);
                }
            }
            if idle {
                break;
            }
        }
    }

    fn modes(&self) -> Vec<Mode> {
        self.nodes.iter().map(Replicated::mode).collect()
    }
}

fn tree_with(paths: &[&str]) -> Tree {
    let ops: Vec<_> = paths.iter().copied().map(create).collect();
    built(stamp(1, 5), &ops)
}

#[test]
fn newest_tree_wins_including_deletions() {
    let trees = vec![tree_with(&["old"]), tree_with(&["a", "b"]), Tree::new()];
    let mut group = Group::joined(trees);
    assert_eq!(group.modes(), [Mode::Synced; 3]);
    for node in &group.nodes {
        assert!(*node.app().tree() == tree_with(&["a", "b"]));
    }
    group.submit(2, create("c"));
    for node in &group.nodes {
        assert_eq!(node.app().tree().find(b"c").unwrap().writer, 3);
    }
}

#[test]
fn lowest_node_leads_on_tie() {
    let group = Group::joined(vec![tree_with(&["x"]), tree_with(&["y"])]);
    for node in &group.nodes {
        assert!(node.app().tree().find(b"x").is_some());
    }
}

#[test]
fn message_without_quorum_makes_receivers_leave() {
    let mut group = Group::joined(vec![Tree::new(), Tree::new()]);
    for node in &mut group.nodes {
        node.app_mut().set_quorate(false);
    }
    group.submit(0, create("a"));
    assert_eq!(group.modes(), [Mode::Leave; 2]);
}

/// Its tree may be all that is left of a majority that has just failed, and the nodes that it meets
/// next may have been offline for long.
#[test]
fn lone_member_without_quorum_refuses_and_stays() {
    let mut group = Group::joined(vec![tree_with(&["new", "newer"])]);
    group.nodes[0].app_mut().set_quorate(false);
    group.submit(0, create("refused"));
    assert_eq!(group.modes(), [Mode::Synced]);
    group.nodes[0].app_mut().set_quorate(true);
    group
        .nodes
        .extend(Group::new(vec![Tree::new(), Tree::new()]).nodes.pop());
    group.join_all();
    assert_eq!(group.modes(), [Mode::Synced; 2]);
    for node in &group.nodes {
        assert!(node.app().tree().find(b"newer").is_some());
        assert!(node.app().tree().find(b"refused").is_none());
    }
}

#[test]
fn queued_messages_are_applied_by_count() {
    let mut group = Group::joined(vec![Tree::new(), Tree::new()]);
    // The second node has sent more messages so far, so its next sequence number is higher.
    for path in ["p", "q"] {
        group.submit(1, create(path));
    }
    let members = group.members();
    for node in &mut group.nodes {
        node.handle_membership(1001, &members, false);
    }
    let late = [(1, "b"), (0, "a")].map(|(at, path)| group.propose(at, 1001, create(path)));
    for (from, message) in &late {
        group.broadcast(*from, message);
    }
    group.run();
    assert_eq!(group.modes(), [Mode::Synced; 2]);
    for node in &group.nodes {
        let tree = node.app().tree();
        let inode = |path: &[u8]| tree.find(path).unwrap().inode;
        assert!(
            inode(b"a") < inode(b"b"),
            "count 1 of node 1 comes before count 3 of node 2"
        );
    }
}

#[test]
fn protocol_violation_makes_node_leave() {
    let synced = || Group::joined(vec![Tree::new(); 2]).nodes.remove(0);
    let other = MemberId { node: 2, pid: 100 };
    let mode_after = |bytes: Bytes| {
        let mut node = synced();
        node.handle_message(1000, other, &bytes);
        node.mode()
    };
    assert_eq!(mode_after(Bytes::from_static(b"short")), Mode::Leave);
    let epoch = synced().dfsm.epoch;
    let complete = Message::UpdateComplete { time: 0, epoch };
    assert_eq!(mode_after(complete.encode(2)), Mode::VersionError);
    assert_eq!(mode_after(complete.encode(0)), Mode::Synced);
    assert_eq!(mode_after(complete.encode(1)), Mode::Synced);
    let normal = |subtype, payload: &'static [u8]| {
        let message = Message::Normal {
            subtype,
            time: 0,
            count: 1,
            payload: payload.into(),
        };
        message.encode(1)
    };
    assert_eq!(mode_after(normal(99, b"")), Mode::Leave);
    assert_eq!(mode_after(normal(1, b"x")), Mode::Leave);
    // A change without path just fails.
    assert_eq!(mode_after(normal(1, &[0; 20])), Mode::Synced);
    assert_eq!(mode_after(normal(4, &[0; 20])), Mode::Leave);
    let verify = Message::Verify {
        time: 0,
        epoch,
        id: 0,
        checksum: [1; 32],
    };
    // Nothing was asked for.
    assert_eq!(mode_after(verify.encode(1)), Mode::Synced);
    let malformed = Bytes::from([&verify.encode(1)[..], b"x"].concat());
    assert_eq!(mode_after(malformed), Mode::Leave);
}

#[test]
fn verification_removes_members_with_different_tree() {
    let mut group = Group::joined(vec![Tree::new(), Tree::new()]);
    group.tick(0);
    group.tick(VERIFY_INTERVAL_SECS);
    let requests = sent(&mut group.nodes[0]);
    assert_eq!(requests.len(), 1, "the lowest node asks");
    assert!(sent(&mut group.nodes[1]).is_empty());
    group.nodes[1].app_mut().reset(tree_with(&["other"]), 0);
    group.broadcast(group.nodes[0].own(), &requests[0]);
    group.run();
    assert_eq!(group.modes(), [Mode::Synced, Mode::Leave]);
}

#[test]
fn leader_verifies_updated_members() {
    let mut group = Group::joined(vec![Tree::new(), tree_with(&["newer"])]);
    // What a C daemon has after it wrote during the update.
    group.nodes[0].app_mut().reset(tree_with(&["other"]), 0);
    group.tick(VERIFY_SETTLE_SECS);
    group.run();
    assert_eq!(group.modes(), [Mode::Leave, Mode::Synced]);
}

#[test]
fn verification_waits_for_the_last_update() {
    let mut group = Group::new(vec![tree_with(&["newer"]), Tree::new()]);
    let members = group.members();
    for node in &mut group.nodes {
        node.handle_membership(0, &members, true);
    }
    let mut updates = Vec::new();
    // The start, the claims and the states.
    for from in [0, 1].repeat(3) {
        for message in sent(&mut group.nodes[from]) {
            if Message::is_update(&message) {
                updates.push(message);
            } else {
                group.broadcast(members[from], &message);
            }
        }
    }
    assert_eq!(group.modes(), [Mode::Synced, Mode::Update]);
    group.tick(VERIFY_SETTLE_SECS);
    assert!(sent(&mut group.nodes[0]).is_empty());
    for message in &updates {
        group.broadcast(members[0], message);
    }
    group.tick(VERIFY_SETTLE_SECS + 1);
    assert_eq!(sent(&mut group.nodes[0]).len(), 1);
}

#[test]
fn member_without_state_is_reported() {
    let mut group = Group::new(vec![Tree::new(), Tree::new()]);
    let members = group.members();
    let node = &mut group.nodes[0];
    node.handle_membership(1000, &members, true);
    for message in sent(node) {
        node.handle_message(1000, members[0], &message);
    }
    for message in sent(node) {
        node.handle_message(1000, members[0], &message);
    }
    node.handle_tick(1000 + SILENT_MEMBER_SECS);
    let Some(Action::Log(text)) = node.poll_action() else {
        panic!("nothing was said")
    };
    assert!(text.contains("2/100"), "{text}");
    node.handle_tick(1010);
    assert_eq!(node.poll_action(), None, "logged once per synchronization");
    node.handle_tick(1000 + STATE_TIMEOUT_SECS);
    assert_eq!(node.mode(), Mode::Leave, "joins again, which all notice");
    // The lowest node may be one that waits forever.
    let node = &mut group.nodes[1];
    node.handle_membership(1000, &members, true);
    let start = Message::SyncStart {
        time: 1000,
        epoch: Epoch::default(),
    };
    node.handle_message(1000, members[0], &start.encode(1));
    node.handle_tick(1000 + STATE_TIMEOUT_SECS);
    assert_eq!(node.mode(), Mode::StartSync);
    node.handle_tick(1000 + 2 * STATE_TIMEOUT_SECS);
    assert_eq!(node.mode(), Mode::Leave);
}

/// Corosync may leave out that a member went away and came back.
#[test]
fn member_without_membership_change_follows_synchronization() {
    let mut group = Group::joined(vec![Tree::new(), tree_with(&["a"]), Tree::new()]);
    let members = group.members();
    for unaware in 0..3 {
        let (before, after) = group.nodes.split_at_mut(unaware);
        for node in before.iter_mut().chain(&mut after[1..]) {
            node.handle_membership(group.now, &members, true);
        }
        group.run();
        if unaware == 0 {
            // No node starts a synchronization. When the next node rejoins, all notice.
            group.tick(STATE_TIMEOUT_SECS);
            assert_eq!(group.modes(), [Mode::Synced, Mode::Leave, Mode::StartSync]);
            group.nodes[1].restart();
            group.join_all();
        }
        assert_eq!(group.modes(), [Mode::Synced; 3], "{unaware}");
    }
    group.submit(1, create("b"));
    for node in &group.nodes {
        assert!(*node.app().tree() == *group.nodes[1].app().tree());
        assert!(node.app().tree().find(b"b").is_some());
    }
}
