use corosync_client::status::Node;
use pmxcfs_client::report::RunningGuest;

use super::*;
use crate::doctor::metrics::GAUGES;
use crate::host::corosync::state::tests::{nodes, state};
use crate::host::corosync::state::{State, flags, summary};
use crate::host::marks::Mark;
use crate::host::replication::{Daemon, Replication};
use crate::test_support::{AssertText as _, conf};

struct Cluster {
    state: State,
    nodes: Vec<Node>,
    replication: Replication,
    disk: Option<disk::Disk>,
}

/// Node 1 of three, with these members.
fn cluster(members: &[u32]) -> Cluster {
    let daemon = |id| Daemon {
        name: format!("n{id}"),
        id,
        mounted: members.contains(&id),
        ..Daemon::default()
    };
    let down: Vec<u32> = (1..=3).filter(|id| !members.contains(id)).collect();

    Cluster {
        state: state(3, members, members.len() > 1),
        nodes: nodes(3, &down),
        disk: None,
        replication: Replication {
            nodes: [1, 2, 3].map(daemon).into(),
            ..Replication::default()
        },
    }
}

impl Cluster {
    fn health(&self) -> Health {
        judge(Seen {
            node: "n1",
            disk: self.disk,
            risks: &[],
            conf: Some(&conf(1..=3, "")),
            mount: crate::host::pve::Response::Answers,
            ring: Ok((&self.state, &self.nodes)),
            replication: &self.replication,
        })
    }

    fn verdict(&self) -> (Level, String, usize) {
        let health = self.health();
        (health.level, health.sentence, health.problems.len())
    }
}

#[test]
fn missing_nodes_are_one_problem_each() {
    for (members, level, sentence, count) in [
        (&[1, 2, 3][..], Level::Ok, "All 3 nodes of lab online", 0),
        (&[1, 2], Level::Warn, "lab continues without n3", 1),
        (&[1], Level::Fail, "n1 is isolated and read-only", 3),
    ] {
        let expected = (level, sentence.to_owned(), count);
        assert_eq!(cluster(members).verdict(), expected);
    }
}

fn marked(members: &[u32], mark: Mark) -> Cluster {
    let mut it = cluster(members);
    it.replication.nodes[2].marks = [mark].into();
    it
}

#[test]
fn sleep_is_healthy_while_quorum_is_safe() {
    let healthy = |sentence: &str| (Level::Ok, sentence.to_owned(), 0);
    let awake = marked(&[1, 2, 3], Mark::Sleeps);
    assert_eq!(awake.verdict(), healthy("All 3 nodes of lab online"));
    let mut it = marked(&[1, 2], Mark::Sleeps);
    let sentence = "lab is healthy while n3 sleeps: no vote to spare";
    assert_eq!(it.verdict(), healthy(sentence));

    it.nodes[2].reachable = Some(true);
    assert_eq!(it.verdict().1, "lab continues without n3");
    it.health().problems[0]
        .note
        .what
        .assert_is("n3 is awake, but not in the ring");
    let mut awake = marked(&[1, 2, 3], Mark::Sleeps);
    awake.replication.nodes[2].mounted = false;
    assert_eq!(awake.verdict().1, "pve-cluster is not running on n3");
    let mut alone = marked(&[1], Mark::Sleeps);
    assert_eq!(alone.verdict(), cluster(&[1]).verdict());
    alone.state.quorate = true;
    assert_eq!(alone.verdict().1, "lab continues without n2, n3");
}

#[test]
fn node_that_only_votes_must_vote() {
    let mut it = marked(&[1, 2, 3], Mark::OnlyVotes);
    it.replication.nodes[2].mounted = false;
    let sentence = "lab is healthy while n3 only votes: 1 vote can be lost";
    assert_eq!(it.verdict(), (Level::Ok, sentence.to_owned(), 0));
    let off = marked(&[1, 2], Mark::OnlyVotes);
    assert_eq!(off.verdict().1, "lab continues without n3");
}

#[test]
fn expected_minority_is_named_but_healthy() {
    let mut it = marked(&[1, 2], Mark::Sleeps);
    it.replication.offline = true;
    it.replication.nodes[1].mounted = false;
    assert_eq!(it.verdict().2, 2);
    it.replication.nodes[1].marks = [Mark::OnlyVotes].into();
    let (level, sentence, _) = it.verdict();
    assert_eq!(level, Level::Ok);
    sentence.assert_ends_with("no vote to spare, and changes reach no majority of the nodes");
}

#[test]
fn slow_link_that_begins_to_lose_packets_has_another_problem() {
    let problem = |loss_percent| {
        let mut it = cluster(&[1, 2, 3]);
        let link = it.nodes[1].links.get_mut(&1).unwrap();
        (link.latency_ms, link.loss_percent) = (Some(50.0), loss_percent);
        let problem = it.health().problems.remove(0);
        assert_eq!(problem.note.title, "Link 1 poor");
        problem
    };
    assert!(!problem(None).is_lossy && problem(Some(30)).is_lossy);
}

#[test]
fn most_urgent_problem_is_the_headline() {
    let mut it = cluster(&[1, 2, 3]);
    it.replication.conflicts = Some(2);
    assert_eq!(it.verdict().1, "lab: 2 open conflicts");
    it.nodes[1].links.get_mut(&1).unwrap().loss_percent = Some(40);
    assert_eq!(it.verdict().1, "lab has a link problem");
    it.replication.nodes[2].left_behind = true;
    assert_eq!(it.verdict().1, "n3 does not keep up with the changes");
    it.replication.nodes[1].mounted = false;
    let sentence = "pve-cluster is not running on n2".to_owned();
    assert_eq!(it.verdict(), (Level::Warn, sentence, 4));
    it.replication.read_only = Some("disk full".to_owned());
    it.replication.nodes[0].read_only = it.replication.read_only.clone();
    assert_eq!(it.verdict(), (Level::Fail, "n1: read-only".to_owned(), 5));
}

#[test]
fn advice_for_a_node_that_waits_is_given_only_there() {
    let mut it = cluster(&[1, 2, 3]);
    let other = &mut it.replication.nodes[1];
    other.waits_for = vec!["n3".to_owned()];
    other.read_only = Some("it waits; run 'pmxcfs stop-waiting' here".to_owned());
    let note = it.health().problems.remove(0).note;
    assert!(
        note.what.ends_with("until it has synchronized with n3"),
        "{note:?}"
    );
    assert_eq!(note.remedy, "'pvecm status' on that node says what to do");
}

#[test]
fn node_that_holds_up_all_changes_is_the_headline() {
    let mut it = cluster(&[1, 2, 3]);
    it.replication.nodes[0].in_sync = Some(false);
    let hung = &mut it.replication.nodes[2];
    (hung.left_behind, hung.awaited) = (true, true);
    let sentence = "all changes wait for pmxcfs on n3, which does not answer";
    assert_eq!(it.verdict().1, sentence);
}

#[test]
fn vote_that_one_node_lacks_is_none_to_spare() {
    let mut it = cluster(&[1, 2]);
    it.nodes.pop();
    it.state.votes.total = 3;
    it.state.votes.flags |= flags::DEVICE_REGISTERED;
    it.state.members[0].info.as_mut().unwrap().flags |= flags::DEVICE_CAST_VOTE;
    assert_eq!(it.verdict().1, "The QDevice gives no vote to n2");
    let steps = summary::summarize(&it.state, &it.nodes, None).possible;
    assert!(steps[0].starts_with("no vote to spare"), "{steps:?}");
}

/// Has a node announce a guest that runs there.
fn run_guest(cluster: &mut Cluster, node: usize, id: u32, kind: &str, file: Option<&str>) {
    let (kind, file) = (kind.to_owned(), file.map(str::to_owned));
    let guests = &mut cluster.replication.nodes[node - 1].guests;
    guests.push(RunningGuest { id, kind, file });
}

#[test]
fn misplaced_guest_fails_every_node() {
    let failed = |sentence: &str, count| (Level::Fail, sentence.to_owned(), count);
    let mut it = cluster(&[1, 2, 3]);
    let file = Some("nodes/n3/lxc/101.conf");
    // Alone, the announcement of the node with the file is merely late.
    run_guest(&mut it, 3, 101, "lxc", file);
    assert_eq!(it.verdict().0, Level::Ok);
    run_guest(&mut it, 2, 100, "qemu", None);
    let sentence = "Guest 100 runs without a configuration file";
    assert_eq!(it.verdict(), failed(sentence, 1));
    let remedy = |it: &Cluster| it.health().problems.remove(0).note.remedy;
    remedy(&it).assert_contains("'pmxcfs history /etc/pve/nodes/n2/qemu-server/100.conf'");

    run_guest(&mut it, 2, 101, "lxc", file);
    assert_eq!(it.verdict(), failed("Guest 101 runs twice", 2));
    remedy(&it).assert_contains("on n2, which does not have its configuration file: run 'lxc-stop");

    it.replication.nodes[1].guests.remove(0);
    it.replication.nodes[2].guests.clear();
    assert_eq!(it.verdict(), failed("Guest 101 runs on the wrong node", 1));
    remedy(&it)
        .assert_ends_with("'mv /etc/pve/nodes/n3/lxc/101.conf /etc/pve/nodes/n2/lxc/101.conf'");
}

#[test]
fn alerts_and_manual_use_existing_metrics() {
    let is_known = |name: &str| GAUGES.iter().any(|it| it.0 == name);
    let manual = include_str!("../../../../docs/monitoring.md");
    let both = [manual, include_str!("../../../../docs/alerts.yml")].concat();
    let words = both.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    for name in words.filter_map(|it| it.strip_prefix("pvecm_")) {
        assert!(is_known(name), "{name}");
    }
    for (name, _) in GAUGES {
        manual.assert_contains(&format!("`pvecm_{name}`"));
    }
}

#[test]
fn disk_that_fails_doctor_is_not_healthy() {
    let mut cluster = cluster(&[1, 2, 3]);
    for (free, level) in [(1 << 30, Level::Ok), (100 << 20, Level::Warn)] {
        let (size, files) = (1 << 31, None);
        cluster.disk = Some(disk::Disk { free, size, files });
        assert_eq!(cluster.verdict().0, level);
    }
}
