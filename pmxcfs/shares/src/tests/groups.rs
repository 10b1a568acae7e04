//! The unit `web` reads two shares: its site in `web`, and the certificate that the site names in `tls`.

use super::{faults::after_each_mishap, nodes::Nodes};
use crate::{
    files::{Listing, rules::Rules},
    view::State,
};

fn two_shares() -> Nodes {
    let mut nodes = Nodes::serving();
    nodes.save("tls/cert", "has-a");
    nodes.share("tls", &["web"]);
    nodes.save("web/conf", "needs-a");
    nodes.settle();
    nodes
}

/// Neither of the new files works beside the old other one.
fn rename_certificate(nodes: &mut Nodes, more: &str) {
    nodes.save("tls/cert", "has-b");
    nodes.save("web/conf", &format!("needs-b{more}"));
}

#[track_caller]
fn assert_all_serve(nodes: &Nodes, text: &str) {
    for id in 0..3 {
        assert_eq!(nodes.serves(id, "web").as_deref(), Some(text));
        assert_eq!([nodes.has(id, "tls"), nodes.has(id, "web")].join(" "), text);
    }
}

#[test]
fn change_of_both_shares_takes_one_reload() {
    let mut nodes = two_shares();
    let count_loads = |nodes: &Nodes| {
        nodes.world().machines[2].programs["web.service"]
            .history
            .len()
    };
    let before = count_loads(&nodes);
    rename_certificate(&mut nodes, "");
    nodes.settle();
    assert_all_serve(&nodes, "has-b needs-b");
    assert_eq!(count_loads(&nodes), before + 1);
    assert_eq!(
        ["tls", "web"].map(|share| nodes.exit_code(share)),
        [Some(0); 2]
    );
}

#[test]
fn node_that_was_off_catches_up() {
    let mut nodes = two_shares();
    nodes.cut_power(2);
    for (path, text) in [
        ("tls/cert", "has-a has-b"),
        ("web/conf", "needs-b"),
        ("tls/cert", "has-b"),
    ] {
        nodes.save(path, text);
        nodes.settle();
    }
    nodes.boot(2);
    nodes.settle();
    assert_all_serve(&nodes, "has-b needs-b");
}

#[test]
fn mistake_in_the_site_blocks_no_renewal() {
    for (mistake, readers) in [("typo", 0), ("wrong", 1), ("crash", 1)] {
        let mut nodes = two_shares();
        nodes.save("web/conf", mistake);
        for renewed in ["has-a second", "has-a third"] {
            nodes.save("tls/cert", renewed);
            nodes.settle();
            assert_all_serve(&nodes, &format!("{renewed} needs-a"));
            assert_eq!(
                ["tls", "web"].map(|share| nodes.exit_code(share)),
                [Some(0), Some(1)]
            );
        }
        assert_eq!(nodes.count_readers(mistake), readers);
    }
}

#[test]
fn change_of_one_share_lets_the_other_try_again() {
    let halves = [("tls/cert", "has-b"), ("web/conf", "needs-b")];
    for (first, second) in [(halves[0], halves[1]), (halves[1], halves[0])] {
        let mut nodes = two_shares();
        nodes.save(first.0, first.1);
        // It fails on another node than the one that is asked first afterwards.
        nodes.settle_on(&[2]);
        assert_eq!(nodes.states(&first.0[..3])[2], State::Failed);
        nodes.save(second.0, second.1);
        nodes.settle();
        assert_all_serve(&nodes, "has-b needs-b");
    }
}

#[test]
fn share_whose_watch_is_stopped_joins_no_turn() {
    let mut nodes = two_shares();
    nodes.stop_watch(0, "tls");
    rename_certificate(&mut nodes, "");
    nodes.settle_on(&[0]);
    assert_eq!(nodes.serves(0, "web").unwrap(), "has-a needs-a");
    // Now each share fails alone, on another node.
    nodes.settle();
    nodes.world().machines[0].unwatched.clear();
    nodes.retry("web");
    nodes.settle();
    assert_all_serve(&nodes, "has-b needs-b");
}

#[test]
fn share_whose_watch_has_just_crashed_joins_the_turn() {
    let mut nodes = two_shares();
    nodes.world().machines[0].are_watches_restarting = true;
    rename_certificate(&mut nodes, "");
    nodes.settle();
    assert_all_serve(&nodes, "has-b needs-b");
}

#[test]
fn no_mishap_mixes_the_shares() {
    let mut nodes = two_shares();
    rename_certificate(&mut nodes, "");
    after_each_mishap(nodes, |nodes| {
        if nodes.exit_code("web") == Some(1) {
            nodes.retry("web");
            nodes.settle();
        }
        assert_all_serve(nodes, "has-b needs-b");
        assert_eq!(
            nodes.count_readers("has-a needs-b") + nodes.count_readers("has-b needs-a"),
            0
        );
    });
}

#[test]
fn shares_that_fail_together_go_back_together() {
    let mut nodes = two_shares();
    rename_certificate(&mut nodes, " wrong");
    nodes.settle();
    assert_all_serve(&nodes, "has-a needs-a");
    assert_eq!(nodes.count_readers("wrong"), 1);
    rename_certificate(&mut nodes, "");
    nodes.settle();
    assert_all_serve(&nodes, "has-b needs-b");
}

#[test]
fn crash_between_the_acceptance_of_two_copies_accepts_both() {
    let mut nodes = two_shares();
    rename_certificate(&mut nodes, "");
    let host = &nodes.hosts[0];
    let copies = ["tls", "web"].map(|name| {
        let copy = host
            .disk
            .copy(name, &host.disk.load(name).unwrap().unwrap())
            .unwrap();
        let shared = host.cluster.shared(name);
        let staged = copy.versions.stage(&Rules::default(), |visit| {
            Listing::read_shared(&shared, visit)
        });
        copy.begin_trial(staged.unwrap(), None).unwrap();
        copy
    });
    copies[0].versions.note_verdict(99).unwrap();
    copies[0].versions.accept(99).unwrap();
    nodes.cut_power(0);
    nodes.boot(0);
    assert_eq!(nodes.serves(0, "web").unwrap(), "has-b needs-b");
}
