//! Tests that each quorum option works as documented.

use std::time::Duration;

use super::super::votes::{State, Votes};
use super::super::{Log, Quorum};
use super::net::Net;
use super::{Setup, node_info};
use crate::config::Conflict;
use crate::proto::srp::Lane;
use crate::service::cmap::Raw;
use crate::service::votequorum::{Event, Request, Response};
use crate::service::{ClientId, Status, TRACK_CHANGES};
use crate::wire::NodeId;
use crate::wire::srp::NODES_MAX;
use crate::wire::votequorum::{Message, NodeFlags, Parameter};

const WINDOW: Duration = Duration::from_secs(10);

fn expect(votes: u32) -> Request {
    Request::SetExpected { votes }
}

fn refused(setup: &Setup) -> Conflict {
    Quorum::new(NodeId(1), &setup.config(1), 0).expect_err("a conflict")
}

#[test]
fn quorum_needs_majority_of_votes() {
    let mut net = Net::together(Setup::new(3, &[]));
    assert!(net.peer(1).core.has_votequorum());
    let status = net.status(1);
    assert_eq!((status.votes, status.expected, status.quorum), (3, 3, 2));
    net.form(&[1, 2]);
    assert!(net.quorate(1) && net.quorate(2));
    net.form(&[1]);
    assert!(!net.quorate(1));
    let status = net.status(1);
    assert_eq!(
        (status.short, status.missing),
        (1, vec![NodeId(2), NodeId(3)])
    );
    assert!(matches!(net.peer(1).logs.last(), Some(Log::Changed(now)) if !now.quorate));
    net.form(&[1]);
    assert!(matches!(
        net.peer(1).logs.last(),
        Some(Log::StillInquorate(_))
    ));
}

#[test]
fn votes_per_node_are_counted() {
    let mut net = Net::together(Setup::weighted(&[3, 1, 1], &[]));
    assert_eq!(net.status(1).quorum, 3);
    net.form(&[1]);
    assert!(net.quorate(1));
    net.form(&[2, 3]);
    assert!(!net.quorate(2));
}

#[test]
fn vote_counts_exceed_eight_bits() {
    let mut net = Net::together(Setup::weighted(&[200, 200, 200], &[]));
    assert_eq!(net.status(1).quorum, 301);
    net.form(&[1]);
    assert!(!net.quorate(1));
}

#[test]
fn expected_votes_rise_with_more_nodes() {
    let mut net = Net::up(Setup::new(3, &["expected_votes: 5"]));
    net.form(&[1, 2, 3]);
    let status = net.status(1);
    assert_eq!((status.expected, status.quorum), (5, 3));
    let mut net = Net::together(Setup::new(3, &["expected_votes: 2"]));
    assert_eq!(net.status(2).expected, 3);
    assert!(net.quorate(2));
    net.form(&[2]);
    assert!(!net.quorate(2));
}

#[test]
fn two_node_needs_both_nodes_once() {
    let mut net = Net::up(Setup::new(2, &["two_node: 1"]));
    net.form(&[1]);
    net.reload(&[1], &net.setup.clone());
    assert!(!net.quorate(1));
    assert!(net.status(1).waiting_for_all);
    assert_eq!(net.status(1).short, 1);
    net.form(&[1, 2]);
    assert!(net.quorate(1) && net.quorate(2));
    net.form(&[1]);
    assert!(net.quorate(1));
    net.restart(2);
    net.form(&[2]);
    assert!(!net.quorate(2));
    net.form(&[1, 2]);
    assert!(net.quorate(1) && net.quorate(2));
    let key = "runtime.votequorum.wait_for_all_status";
    assert_eq!(net.peer(2).keys[key], Raw::u8(0));
    assert!(!net.status(2).waiting_for_all);
    for (votes, status) in [(2, Status::OK), (3, Status::INVALID_PARAM)] {
        net.ask(1, Request::SetVotes { nodeid: 2, votes }, status);
    }
}

#[test]
fn two_node_without_waiting_is_quorate_alone() {
    let mut net = Net::up(Setup::new(2, &["two_node: 1", "wait_for_all: 0"]));
    net.form(&[1]);
    assert!(net.quorate(1));
}

#[test]
fn wait_for_all_applies_once() {
    let mut net = Net::up(Setup::new(3, &["wait_for_all: 1"]));
    net.form(&[1, 2]);
    assert!(!net.quorate(1));
    assert_eq!(net.status(1).short, 1);
    net.form(&[1, 2, 3]);
    assert!(net.quorate(1));
    net.form(&[1, 2]);
    assert!(net.quorate(1));
    // A restarted node learns from the others that they are not waiting.
    net.restart(3);
    net.form(&[1, 2, 3]);
    assert!(net.quorate(3));
}

#[test]
fn quorate_node_ends_wait_for_all() {
    let mut net = Net::up(Setup::new(5, &["wait_for_all: 1"]));
    net.form(&[1, 2, 3, 4, 5]);
    net.form(&[1, 2, 3]);
    [4, 5].into_iter().for_each(|id| net.restart(id));
    // Nodes 2 and 3 leave at the same moment as the others arrive.
    for seed in 0..20 {
        net.seed(seed);
        net.form(&[1, 4, 5]);
        assert!([1, 4, 5].into_iter().all(|id| net.quorate(id)), "{seed}");
    }
}

#[test]
fn member_that_becomes_quorate_is_followed() {
    let mut net = Net::up(Setup::new(5, &["wait_for_all: 1"]));
    net.form(&[1, 2, 3]);
    // What node 2 says, and then whether node 1 is quorate, and its quorum.
    for (expected, flags, state) in [
        (5, NodeFlags::default(), (false, 3)),
        (5, NodeFlags::QUORATE | NodeFlags::WAIT_FOR_ALL, (false, 3)),
        (5, NodeFlags::QUORATE, (true, 3)),
        (7, NodeFlags::QUORATE, (false, 4)),
    ] {
        let message = node_info(2, 1, expected, flags);
        net.peer(1).core.handle_message(NodeId(2), message);
        assert_eq!((net.status(1).quorate, net.status(1).quorum), state);
    }
}

#[test]
fn wait_for_all_returns_after_quorum_loss() {
    let mut net = Net::together(Setup::new(5, &["wait_for_all: 1"]));
    net.form(&[1, 2]);
    net.form(&[1, 2, 3]);
    assert!(net.quorate(3) && net.quorate(1));
    net.form(&[1, 2]);
    net.restart(3);
    net.form(&[1, 2, 3]);
    assert!(!net.quorate(1) && net.status(1).waiting_for_all);
    net.peer(2).core.cancel_wait_for_all();
    net.peer(2).drain();
    net.run(&[1, 2, 3]);
    assert!([1, 2, 3].into_iter().all(|id| net.quorate(id)));
    assert!(
        net.peer(1)
            .logs
            .contains(&Log::WaitForAllCancelled(NodeId(2)))
    );
}

#[test]
fn aborted_synchronization_keeps_wait_for_all() {
    let mut net = Net::up(Setup::new(3, &["wait_for_all: 1"]));
    (1..=3).for_each(|id| net.form(&[id]));
    net.ask(2, expect(1), Status::OK);
    assert!(net.quorate(2));
    let attempt = [2, 3];
    net.begin(&attempt);
    net.process(&attempt);
    while net.deliver_one(&attempt, Lane::Sync) {}
    net.peer(3).core.sync_abort();
    net.form(&[1, 3]);
    assert!(!net.quorate(1) && !net.quorate(3));
    assert_eq!(net.status(3).expected, 3);
    net.form(&[2, 3]);
    assert!(net.quorate(3));
}

#[test]
fn auto_tie_breaker_keeps_preferred_half() {
    for (node, winners) in [
        ("lowest", [1, 2]),
        ("highest", [3, 4]),
        ("3 1", [3, 4]),
        ("9 2 3", [1, 2]),
    ] {
        let line = format!("auto_tie_breaker_node: {node}");
        let mut net = Net::together(Setup::new(4, &["auto_tie_breaker: 1", &line]));
        net.form(&[1, 2]);
        net.form(&[3, 4]);
        for id in 1..=4 {
            assert_eq!(net.quorate(id), winners.contains(&id), "{node} {id}");
        }
    }
}

#[test]
fn auto_tie_breaker_needs_previous_quorum() {
    let mut net = Net::together(Setup::new(4, &["auto_tie_breaker: 1"]));
    net.form(&[1]);
    net.form(&[2, 3, 4]);
    net.form(&[2, 3]);
    assert!(net.quorate(2), "lowest of the last quorate partition");
    net.form(&[1, 4]);
    assert!(!net.quorate(1) && !net.quorate(4));
}

#[test]
fn auto_tie_breaker_does_not_help_half_that_has_merged() {
    let mut net = Net::together(Setup::new(4, &["auto_tie_breaker: 1"]));
    net.restart(2);
    net.form(&[1, 2]);
    assert!(!net.quorate(1));
}

#[test]
fn auto_tie_breaker_does_not_help_minority_of_odd_cluster() {
    let mut net = Net::together(Setup::new(3, &["auto_tie_breaker: 1", "wait_for_all: 1"]));
    net.form(&[1]);
    assert!(!net.quorate(1));
}

#[test]
fn may_suffice_predicts_quorum() {
    let four = |option| Setup::new(4, &[option]);
    for setup in [
        four(""),
        four("auto_tie_breaker: 1"),
        Setup::without_provider(4),
    ] {
        for ids in [&[1, 2, 3][..], &[1, 2], &[3, 4], &[1]] {
            let mut net = Net::together(setup.clone());
            let nodes = ids.iter().copied().map(NodeId).collect();
            let predicted = net.peer(1).core.may_suffice(&nodes);
            net.form(ids);
            assert_eq!(predicted, net.quorate(ids[0]), "{ids:?} {setup:?}");
        }
    }
}

#[test]
fn last_man_standing_needs_loss_or_won_tie() {
    let mut net = Net::up(Setup::new(5, &["last_man_standing: 1"]));
    net.form(&[1, 2, 3]);
    net.form(&[1, 2, 3]);
    net.sleep(WINDOW);
    assert_eq!(net.status(1).expected, 5);
    let options = ["last_man_standing: 1", "auto_tie_breaker: 1"];
    let mut net = Net::together(Setup::new(4, &options));
    net.sleep(WINDOW);
    net.form(&[1, 2]);
    net.sleep(WINDOW);
    assert_eq!(net.status(1).expected, 2);
}

#[test]
fn last_man_standing_lowers_quorum() {
    let mut net = Net::together(Setup::new(5, &["last_man_standing: 1", "wait_for_all: 1"]));
    net.form(&[1, 2, 3]);
    assert_eq!(net.status(1).expected, 5);
    net.sleep(WINDOW - Duration::from_millis(1));
    assert_eq!(net.status(1).expected, 5);
    net.sleep(Duration::from_millis(1));
    assert_eq!((net.status(1).expected, net.status(1).quorum), (3, 2));
    net.form(&[1, 2]);
    assert!(net.quorate(1));
    net.sleep(WINDOW);
    net.form(&[1]);
    assert!(!net.quorate(1), "the last step needs a tie breaker");
}

#[test]
fn last_man_standing_still_expects_device() {
    let mut net = Net::together(Setup::new(4, &["last_man_standing: 1"]));
    let (nodeid, votes) = (NodeId::NONE.0, 1);
    net.ask(1, Request::SetVotes { nodeid, votes }, Status::OK);
    net.form(&[1, 2, 3]);
    net.sleep(WINDOW);
    assert_eq!((net.status(1).expected, net.status(1).quorum), (4, 3));
}

#[test]
fn last_man_standing_needs_tie_breaker() {
    let options = [
        "last_man_standing: 1",
        "auto_tie_breaker: 1",
        "wait_for_all: 1",
    ];
    let mut net = Net::together(Setup::new(4, &options));
    for group in [vec![1, 2, 3], vec![1, 2], vec![1]] {
        net.form(&group);
        assert!(net.quorate(1), "{group:?}");
        net.sleep(WINDOW);
    }
    // Returning nodes adopt the last man's expected votes.
    net.form(&[1, 2]);
    assert!(net.quorate(2));
    assert_eq!((net.status(1).expected, net.status(2).expected), (2, 2));
}

#[test]
fn last_man_standing_ends_with_multiple_votes() {
    let mut net = Net::together(Setup::weighted(&[1, 2, 1], &["last_man_standing: 1"]));
    assert!(
        net.peer(1)
            .logs
            .contains(&Log::LastManStandingOff(NodeId(2)))
    );
    net.form(&[1, 2]);
    net.sleep(WINDOW);
    assert_eq!(net.status(1).expected, 4);
}

#[test]
fn leaving_lowers_expected_votes_to_configured() {
    let setup = Setup::new(5, &["allow_downscale: 1", "expected_votes: 3"]);
    let mut net = Net::together(setup);
    assert_eq!((net.status(1).expected, net.peer(1).tracked), (5, 5));
    for (left, expected) in [(5, 4), (4, 3), (3, 3)] {
        net.peer(left).core.leave();
        net.peer(left).drain();
        let all: Vec<u32> = (1..=left).collect();
        net.run(&all);
        net.kill(left);
        net.form(&all[..all.len() - 1]);
        assert_eq!(net.status(1).expected, expected, "{left}");
        assert!(net.quorate(1));
    }
    assert_eq!(net.status(1).quorum, 2);
}

#[test]
fn leave_message_requires_downscale() {
    let mut net = Net::together(Setup::new(3, &[]));
    net.peer(3).core.leave();
    assert_eq!(net.peer(3).core.poll_output(), None);
}

#[test]
fn highest_expected_votes_survive_restart() {
    let setup = Setup::new(3, &["expected_votes_tracking: 1"]);
    let mut net = Net::together(setup);
    net.ask(1, expect(7), Status::INVALID_PARAM);
    net.ask(1, expect(5), Status::OK);
    assert_eq!(net.peer(2).tracked, 5);
    [1, 2, 3].into_iter().for_each(|id| net.restart(id));
    net.form(&[1, 2]);
    assert_eq!((net.status(1).expected, net.quorate(1)), (5, false));
    net.form(&[1, 2, 3]);
    assert!(net.quorate(1));
}

#[test]
fn lowered_expected_votes_reach_new_members() {
    let mut net = Net::together(Setup::new(4, &[]));
    net.form(&[1]);
    net.form(&[2]);
    assert!(!net.quorate(1));
    let (context, flags) = (7, TRACK_CHANGES);
    net.ask(1, Request::TrackStart { context, flags }, Status::OK);
    net.ask(1, expect(1), Status::OK);
    assert!(net.quorate(1));
    let told = Event::ExpectedVotes {
        context,
        expected_votes: 1,
    };
    assert!(net.peer(1).events.contains(&(ClientId(1), told)));
    // Only a completed synchronization passes them on.
    net.begin(&[1, 2]);
    net.process(&[1, 2]);
    while net.deliver_one(&[1, 2], Lane::Sync) {}
    net.peer(2).core.sync_abort();
    let info = net.call(2, Request::GetInfo { nodeid: 1 });
    assert!(matches!(info, Response::Info(Ok(info)) if info.expected_votes == 4));
    net.form(&[1, 2]);
    assert!(net.quorate(1) && net.quorate(2));
    assert_eq!((net.status(1).expected, net.status(2).expected), (2, 2));
}

#[test]
fn message_that_expects_no_votes_is_ignored() {
    let mut net = Net::together(Setup::new(2, &[]));
    let (context, flags) = (7, TRACK_CHANGES);
    net.ask(1, Request::TrackStart { context, flags }, Status::OK);
    let message = Message::Reconfigure {
        node: NodeId(2),
        value: 0,
        parameter: Parameter::ExpectedVotes,
    };
    net.peer(1).core.handle_message(NodeId(2), message);
    assert_eq!(net.peer(1).core.poll_output(), None);
}

#[test]
fn commands_that_cost_quorum_are_rejected() {
    let mut net = Net::together(Setup::new(3, &[]));
    for (votes, status) in [
        (2, Status::INVALID_PARAM),
        (6, Status::INVALID_PARAM),
        (0, Status::INVALID_PARAM),
        (5, Status::OK),
    ] {
        net.ask(2, expect(votes), status);
    }
    assert_eq!((net.status(1).expected, net.status(3).quorum), (5, 3));
    let votes = |nodeid, votes| Request::SetVotes { nodeid, votes };
    net.ask(1, votes(9, 1), Status::NAME_NOT_FOUND);
    net.ask(1, votes(2, 0), Status::INVALID_PARAM);
    assert_eq!(net.status(1).votes, 3, "a refused order changes nothing");
    net.ask(1, votes(2, 2), Status::OK);
    assert_eq!((net.status(3).votes, net.status(1).quorum), (4, 3));
}

#[test]
fn node_that_is_removed_while_it_runs_is_not_expected() {
    let mut net = Net::together(Setup::new(2, &[]));
    // The token visits this node once more.
    net.reload(&[1], &Setup::new(1, &[]));
    net.kill(2);
    net.form(&[1]);
    assert_eq!((net.status(1).expected, net.quorate(1)), (1, true));
}

#[test]
fn removed_node_counts_until_it_is_gone() {
    let mut net = Net::together(Setup::new(3, &[]));
    for _ in 0..2 {
        net.reload(&[1, 2], &Setup::new(2, &["two_node: 1"]));
        net.form(&[1, 2, 3]);
        assert_eq!(net.status(1).quorum, 2);
    }
    net.form(&[1, 2]);
    assert_eq!(net.status(1).expected, 2);
}

#[test]
fn removal_does_not_lower_fixed_or_tracked_expected_votes() {
    for option in ["expected_votes: 2", "expected_votes_tracking: 1"] {
        let mut net = Net::together(Setup::new(3, &[option]));
        net.reload(&[1, 2], &Setup::new(2, &[option]));
        net.sent.clear();
        net.form(&[1, 2]);
        assert_eq!((net.status(1).expected, net.sent.len()), (3, 0), "{option}");
    }
}

#[test]
fn reload_keeps_expected_votes_that_command_lowered() {
    for (option, expected) in [("", 1), ("last_man_standing: 1", 3)] {
        let mut net = Net::up(Setup::new(3, &[option]));
        net.form(&[1]);
        net.ask(1, expect(1), Status::OK);
        net.sent.clear();
        net.reload(&[1], &net.setup.clone());
        assert_eq!(net.status(1).expected, expected);
        // The node, its device, and what has changed.
        assert_eq!(net.sent.len(), 2 + usize::from(expected != 1));
    }
}

#[test]
fn records_of_dead_nodes_are_limited() {
    let mut votes = Votes::new(NodeId(1), 0);
    let mut dead = votes.own();
    dead.state = State::Dead;
    (2..500).for_each(|id| votes.insert(NodeId(id), dead));
    assert_eq!(votes.records().count(), NODES_MAX + 1);
    assert!(votes.is_counted(NodeId(1)));
}

#[test]
fn changed_configuration_is_applied() {
    let mut net = Net::together(Setup::new(3, &[]));
    let wider = Setup::weighted(&[2, 1, 1, 1], &[]);
    net.reload(&[1, 2, 3], &wider);
    for id in 1..=3 {
        let status = net.status(id);
        assert_eq!((status.votes, status.expected, status.quorum), (4, 5, 3));
        assert_eq!(status.missing, [NodeId(4)]);
    }
    net.setup = wider;
    net.start(4);
    net.form(&[1, 2, 3, 4]);
    assert_eq!(net.status(4).votes, 5);
    let smaller = Setup::new(2, &["two_node: 1"]);
    net.form(&[1, 2]);
    net.reload(&[1, 2], &smaller);
    let keys = &net.peer(1).keys;
    assert_eq!(keys["runtime.votequorum.two_node"], Raw::u8(1));
    // As in Corosync, this key exists from the first reload on.
    assert_eq!(keys["runtime.votequorum.atb_type"], Raw::u32(0));
    net.form(&[1]);
    assert!(net.quorate(1));
}

#[test]
fn invalid_change_keeps_running_settings() {
    let mut net = Net::together(Setup::new(3, &["device {\nmodel: net\n}"]));
    let conflicts = |net: &mut Net| {
        let logs = std::mem::take(&mut net.peer(1).logs);
        let conflict = |log| match log {
            Log::Conflict(conflict) => Some(conflict),
            _ => None,
        };
        logs.into_iter().filter_map(conflict).collect::<Vec<_>>()
    };
    let both = Setup::new(3, &["two_node: 1", "device {\nmodel: net\n}"]).config(1);
    net.peer(1).core.reload(&both);
    net.peer(1).drain();
    assert_eq!(conflicts(&mut net), [Conflict::TwoNodeWithDevice]);
    let register = Request::DeviceRegister {
        name: "Q".to_owned(),
    };
    net.ask(1, register, Status::ACCESS);
    let mut config = Setup::new(1, &["expected_votes: 0"]).config(1);
    config.local = None;
    net.peer(1).core.reload(&config);
    net.peer(1).drain();
    assert_eq!(conflicts(&mut net), [Conflict::NoVotes]);
}

#[test]
fn conflicting_options_are_rejected_at_start() {
    let device = "device {\nmodel: net\n}";
    let with_votes = "device {\nmodel: net\nvotes: 3\n}";
    let with = |votes: &[u32], options: [&str; 2]| refused(&Setup::weighted(votes, &options));
    for (option, conflict) in [
        ("two_node: 1", Conflict::TwoNodeWithDevice),
        ("auto_tie_breaker: 1", Conflict::DeviceWithTieBreaker),
        ("allow_downscale: 1", Conflict::DeviceWithDownscale),
        ("expected_votes: 3", Conflict::DeviceVotesWithExpected),
    ] {
        assert_eq!(with(&[1, 1], [option, device]), conflict);
    }
    assert_eq!(with(&[2, 1], ["", device]), Conflict::DeviceVotesUneven);
    let too_high = with(&[1, 1], ["expected_votes: 4", with_votes]);
    assert_eq!(too_high, Conflict::DeviceVotesTooHigh);
    for (option, conflict) in [
        (device, Conflict::DeviceWithLastMan),
        ("auto_tie_breaker: 1", Conflict::OddTieBreakerWithLastMan),
    ] {
        assert_eq!(with(&[1, 1, 1], ["last_man_standing: 1", option]), conflict);
    }
    let mut setup = Setup::new(2, &[]);
    setup.quorum = "provider: corosync_ykd\n".to_owned();
    assert_eq!(
        refused(&setup),
        Conflict::Provider("corosync_ykd".to_owned())
    );
}

#[test]
fn overridden_options_are_named() {
    let cases: &[(usize, &[&str], Conflict)] = &[
        (
            2,
            &["two_node: 1", "auto_tie_breaker: 1"],
            Conflict::TwoNodeWithTieBreaker,
        ),
        (3, &["auto_tie_breaker: 1"], Conflict::OddTieBreaker),
        (
            2,
            &["auto_tie_breaker: 1", "auto_tie_breaker_node: x"],
            Conflict::TieBreakerNode,
        ),
    ];
    for (nodes, options, conflict) in cases {
        let mut net = Net::up(Setup::new(*nodes, options));
        let log = Log::Conflict(conflict.clone());
        assert!(net.peer(1).logs.contains(&log), "{conflict}");
    }
}

#[test]
fn missing_provider_makes_everything_quorate() {
    let mut net = Net::up(Setup::without_provider(3));
    assert!(!net.peer(1).core.has_votequorum());
    net.form(&[1]);
    let said = net.peer(1).said.clone().expect("an announcement");
    assert_eq!((said.0, said.1), (true, vec![NodeId(1)]));
    assert!(net.status(1).quorate);
    assert_eq!(net.peer(1).announcements, 1);
    assert!(!net.deliver_one(&[1], Lane::Sync));
}
