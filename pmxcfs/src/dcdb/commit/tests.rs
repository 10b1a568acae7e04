//! Scripted scenarios for what the simulator does not check: time limits, which error a caller
//! gets, and what the shell and the administrator are told.

use super::*;
use crate::{dcdb::StorageError, group::NodeInfo, memdb::Op};

/// A committer with its shell.
struct Node {
    id: u32,
    core: Committer,
    /// The nodes whose daemons it reaches, and the members that it was last told of.
    reaches: Vec<u32>,
    members: Vec<MemberId>,
    /// The result of jobs and syncs; `None` while the disk hangs.
    disk: Option<Result<(), StorageError>>,
    /// After this many more syncs, they hang.
    syncs_left: u32,
    has_slow_readers: bool,
    /// Outputs that wait for the disk or the readers.
    held: Vec<Output>,
    was_writable: bool,
}

impl Node {
    /// Carries out the outputs, and adds those of interest to `events`. False if there were none.
    fn serve(&mut self, now: Now, events: &mut Vec<String>) -> bool {
        let (mut outputs, core) = (std::mem::take(&mut self.held), &mut self.core);
        outputs.extend(std::iter::from_fn(|| core.poll()));
        let count = outputs.len();
        let mut note = |text: &str| events.push(format!("n{} {text}", self.id));
        if std::mem::replace(&mut self.was_writable, core.writable().is_ok()) != self.was_writable {
            note(if self.was_writable { "rw" } else { "ro" });
        }
        for output in outputs {
            match (output, self.disk.clone()) {
                (Output::Publish(it), _) if !self.has_slow_readers => {
                    core.handle_seen(it.tree.generation(), it.tree.root().version);
                }
                (Output::Store(job), Some(result)) => {
                    job.keeps_copy.then(|| note("copy"));
                    core.handle_stored(now, result);
                }
                (Output::Sync, Some(result)) if self.syncs_left > 0 => {
                    self.syncs_left -= 1;
                    core.handle_synced(now, result);
                }
                (Output::Answer(_, Ok(_)), _) => note("done"),
                (Output::Answer(_, Err(error)), _) => {
                    note(&format!("{:?}", nix::Error::from_raw(error.errno())));
                }
                (Output::Conf(_, reload), _) => note(if reload { "reload" } else { "conf" }),
                (Output::Leave(_), _) => note("leaves"),
                (Output::Synchronized, _) => note("session"),
                (Output::Log(Severity::Detail, _), _) => {}
                (Output::Log(severity, _), _) => note(&format!("{severity:?}")),
                (output, _) => self.held.push(output),
            }
        }
        self.held.len() < count
    }
}

/// Nodes on a network without delay.
struct Cluster {
    nodes: Vec<Node>,
    now: Now,
    /// What the messaging daemons answer to a message, and whether they then drop it.
    sending: Result<(), McastError>,
    is_dropping: bool,
    messages: usize,
}

fn member(node: u32) -> MemberId {
    MemberId { node, pid: 1 }
}

fn node_list(count: u32) -> NodeList {
    let node = |id| NodeInfo {
        id,
        name: format!("n{id}"),
        votes: 1,
        ring0_addr: None,
    };
    NodeList {
        config_version: count.into(),
        nodes: (1..=count).map(node).collect(),
        ..NodeList::default()
    }
}

impl Cluster {
    /// Nodes 1 to `count`, synchronized.
    fn new(count: u32) -> Self {
        let now = Now {
            at: crate::clock::monotonic(),
            steady: 0,
            unix: 1,
        };
        let node = |id: u32| {
            let (name, seed) = (format!("n{id}"), u64::from(count * id));
            let mut core = Committer::new(now, &name, Tree::new(), &[], seed);
            core.handle_connected(now, member(id));
            core.handle_nodes(now, node_list(count));
            Node {
                id,
                core,
                reaches: Vec::new(),
                members: Vec::new(),
                disk: Some(Ok(())),
                syncs_left: u32::MAX,
                has_slow_readers: false,
                held: Vec::new(),
                was_writable: false,
            }
        };
        let nodes = (1..=count).map(node).collect();
        let mut cluster = Self {
            nodes,
            now,
            sending: Ok(()),
            is_dropping: false,
            messages: 0,
        };
        let all: Vec<u32> = (1..=count).collect();
        cluster.form(&all, &all).wait(1);
        cluster
    }

    fn node(&mut self, id: u32) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }

    /// The daemons of `ids` meet, on the hosts of `ring`.
    fn form(&mut self, ids: &[u32], ring: &[u32]) -> &mut Self {
        let quorum = QuorumState {
            is_quorate: 2 * ring.len() > self.nodes.len(),
            is_forced: false,
            ring: ring.to_vec(),
        };
        for node in self.nodes.iter_mut().filter(|it| ids.contains(&it.id)) {
            node.reaches = ids.to_vec();
            node.core.handle_quorum(self.now, quorum.clone());
        }
        self
    }

    fn ask(&mut self, id: u32, request: Request) -> &mut Self {
        let now = self.now;
        self.node(id).core.handle_request(now, 0, request);
        self
    }

    fn mkdir(&mut self, id: u32, path: &'static str) -> &mut Self {
        self.ask(id, Request::Change(Op::Mkdir { path: path.into() }, 0))
    }

    /// Gives each node a turn, and delivers what was sent. False if nothing has happened.
    fn step(&mut self, events: &mut Vec<String>) -> bool {
        let joined = self.nodes.iter().filter(|it| it.core.link.is_joined);
        let joined: Vec<MemberId> = joined.map(|it| member(it.id)).collect();
        let (now, mut sent, mut has_moved) = (self.now, Vec::new(), false);
        for node in &mut self.nodes {
            let mut members = joined.clone();
            members.retain(|it| node.core.link.is_joined && node.reaches.contains(&it.node));
            if members != node.members {
                let mut new = members.clone();
                new.retain(|it| !node.members.contains(it));
                node.core.handle_membership(now, &members, &new);
                node.members = members;
            }
            node.core.advance(now, &mut |message| {
                sent.extend(
                    self.sending
                        .is_ok()
                        .then(|| (member(node.id), message.clone())),
                );
                self.sending.clone()
            });
            has_moved |= node.serve(now, events);
            if node.core.wants_join(now) {
                node.core.handle_join(now, true);
                has_moved = true;
            }
        }
        self.messages += sent.len();
        for (from, message) in sent.iter().filter(|_| !self.is_dropping) {
            for node in self.nodes.iter_mut().filter(|it| it.members.contains(from)) {
                node.core.handle_message(now, *from, message);
            }
        }
        has_moved || !sent.is_empty()
    }

    /// Runs for some seconds. Returns what has happened, and after how many milliseconds.
    fn wait(&mut self, seconds: u64) -> String {
        let (start, steady, mut lines) = (self.now.at, self.now.steady, Vec::new());
        let end = start + Duration::from_secs(seconds);
        self.messages = 0;
        loop {
            let (elapsed, mut events) = (self.now.at - start, Vec::new());
            self.now.steady = steady + elapsed.as_secs();
            while self.step(&mut events) {}
            if !events.is_empty() {
                lines.push(format!("{}: {}", elapsed.as_millis(), events.join(", ")));
            }
            if self.now.at == end {
                return lines.join("; ");
            }
            let deadlines = self.nodes.iter().map(|it| it.core.deadline(self.now));
            self.now.at = deadlines.fold(end, Instant::min);
        }
    }

    #[track_caller]
    fn expect(&mut self, seconds: u64, events: &str) {
        assert_eq!(self.wait(seconds), events);
    }
}

const FULL: Option<Result<(), StorageError>> = Some(Err(StorageError::NoSpace(String::new())));

#[test]
fn only_needed_notes_are_sent() {
    for (nodes, notes) in [(1, [0, 0]), (3, [3, 4]), (5, [9, 6])] {
        let mut c = Cluster::new(nodes);
        c.mkdir(1, "a").expect(5, "0: n1 done");
        assert_eq!(c.messages, 1 + notes[0]);
        c.ask(1, Request::Sync).expect(5, "0: n1 done");
        assert_eq!(c.messages, notes[1]);
    }
}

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
fn dropped_change_is_sent_again_or_given_up() {
    let mut c = Cluster::new(3);
    c.is_dropping = true;
    c.mkdir(1, "a").wait(0);
    c.is_dropping = false;
    c.expect(3, "2000: n1 done");
    c.is_dropping = true;
    c.mkdir(1, "b").expect(61, "60000: n1 EBUSY");
}

#[test]
fn change_waits_for_busy_corosync_with_limit() {
    let mut c = Cluster::new(3);
    c.sending = Err(McastError::Backpressure);
    c.mkdir(1, "a").expect(1, "");
    c.sending = Ok(());
    c.expect(1, "100: n1 done");
    c.sending = Err(McastError::Backpressure);
    c.mkdir(1, "b").expect(11, "10020: n1 EBUSY");
}

#[test]
fn majority_goes_on_without_hanging_disk() {
    let mut c = Cluster::new(3);
    c.node(1).disk = None;
    c.mkdir(1, "a").expect(1, "");
    c.ask(1, Request::Sync)
        .expect(9, "2000: n1 ro, n1 Error, n1 done, n1 done");
    assert!(!c.node(1).core.is_stored());
    c.node(1).disk = Some(Ok(()));
    c.expect(1, "0: n1 rw, n1 Notice");
    c.mkdir(1, "b").wait(1);
    c.node(1).disk = None;
    c.ask(1, Request::Sync)
        .expect(11, "3000: n1 done; 10000: n1 ro, n1 Error");
}

#[test]
fn member_leaves_if_others_wait_for_its_disk() {
    let mut c = Cluster::new(2);
    c.node(2).disk = FULL;
    c.mkdir(1, "a")
        .expect(4, "0: n2 ro, n2 Error; 3000: n2 leaves, n1 session");
    assert!(c.node(2).core.is_stored());
    c.node(2).disk = Some(Ok(()));
    c.expect(
        5,
        "2000: n2 Notice; 4000: n1 Warning, n1 session, n2 session, n2 rw, n1 done",
    );
}

#[test]
fn only_member_rolls_back_what_it_cannot_store() {
    let mut c = Cluster::new(1);
    c.node(1).disk = FULL;
    c.mkdir(1, "a").expect(1, "0: n1 ENOSPC");
    assert!(c.node(1).core.is_idle());
    c.node(1).disk = Some(Ok(()));
    c.mkdir(1, "a").expect(1, "0: n1 done");
    c.node(1).disk = FULL;
    c.ask(1, Request::Sync)
        .expect(1, "0: n1 ro, n1 ENOSPC, n1 Error");
    c.node(1).disk = Some(Ok(()));
    c.expect(2, "1000: n1 rw, n1 Notice");
}

#[test]
fn fsync_without_quorum_fails_if_others_may_not_have_synced() {
    for (pause, answer) in [(9, "0: n1 EBUSY"), (10, "0: n1 done")] {
        let mut c = Cluster::new(3);
        c.mkdir(1, "a").wait(pause);
        assert!(c.node(1).core.is_quorate());
        c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(1);
        assert!(!c.node(1).core.is_quorate());
        c.ask(1, Request::Sync).expect(1, answer);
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
fn stop_answers_all_callers_and_stores_last_confirmation() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "a").wait(1);
    c.is_dropping = true;
    c.mkdir(1, "b").wait(1);
    c.node(1).core.stop();
    assert_eq!(c.node(1).core.unstored(), 1);
    c.mkdir(1, "c")
        .ask(1, Request::Sync)
        .expect(1, "0: n1 ro, n1 EBUSY, n1 EBUSY, n1 EBUSY");
    assert!(c.node(1).core.is_stored() && c.node(1).core.unstored() == 0);
}

#[test]
fn special_paths_have_their_effects() {
    let mut c = Cluster::new(2);
    c.mkdir(1, "priv").mkdir(1, "priv/lock").wait(1);
    c.mkdir(1, "priv/lock/pmxcfs-backup")
        .expect(121, "0: n1 copy, n2 copy, n1 done");
    let (now, lock) = (c.now, Bytes::from_static(BACKUP_REQUEST));
    c.node(2).core.request_unlock(now, &lock).unwrap();
    c.wait(1);
    assert!(c.node(1).core.tree().find(&lock).is_none());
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
fn too_few_daemons_accept_changes_after_grace_and_merge_them() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).wait(0);
    c.mkdir(1, "a")
        .mkdir(2, "b")
        .expect(6, "0: n2 done; 5000: n1 Warning, n1 done");
    assert!(c.node(1).core.summary().is_offline && !c.node(2).core.summary().is_offline);
    // The copy of the old tree is made at each attempt to replace it.
    c.node(1).disk = FULL;
    assert!(c.form(&[1, 2, 3], &[1, 2, 3]).wait(1).contains("n1 copy"));
    // One sync is for the promise. Nothing is submitted before the next one, and callers wait.
    (c.node(1).disk, c.node(1).syncs_left) = (Some(Ok(())), 1);
    c.expect(2, "1000: n1 copy, n1 rw, n1 Notice");
    c.mkdir(1, "a").expect(1, "");
    assert!(c.node(3).core.tree().find(b"a").is_none());
    c.node(1).syncs_left = u32::MAX;
    c.expect(1, "0: n1 Notice, n1 EEXIST");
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

#[test]
fn minority_shows_committed_tree_and_writes_at_once_if_forced() {
    let mut c = Cluster::new(5);
    c.form(&[1, 2, 3], &[1, 2, 3]).form(&[4, 5], &[4, 5]);
    c.mkdir(1, "a").wait(1);
    c.form(&[2, 3, 5], &[2, 3, 5]).form(&[1, 4], &[1, 4]);
    c.wait(1);
    assert!(c.node(4).core.publisher.is_empty() && c.node(4).core.tree().find(b"a").is_some());
    for node in c.nodes.iter_mut().filter(|it| it.reaches == [1, 4]) {
        let mut quorum = node.core.quorum.clone();
        (quorum.is_quorate, quorum.is_forced) = (true, true);
        node.core.handle_quorum(c.now, quorum);
    }
    assert!(c.mkdir(1, "b").wait(0).ends_with("n1 done"));
    assert_eq!(c.node(1).core.dfsm.app().offline_kind, OfflineKind::Forced);
}
