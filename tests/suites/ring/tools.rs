//! Corosync's tools print the same on nodes of both kinds.

use std::collections::BTreeSet;

use tests::expect::{await_true, await_view};
use tests::lab::corosync::Messaging;
use tests::lab::quorum::QuorumView;
use tests::or_skip;
use tests::ring::Ring;

use crate::support::{C, DEADLINE, L, can_run, ring};

/// Returns the output of a tool on one node of each kind.
fn on_both(ring: &Ring, command: &str) -> [String; 2] {
    [Messaging::Corosync, Messaging::Lite].map(|kind| {
        let id = ring.of_kind(kind)[0];
        ring.host(id).run(command)
    })
}

/// Returns the map of one node of each kind. corosync-lite shows the ports of the links, as Corosync
/// does since 3.1.10, so they are left out next to an older one.
fn maps(ring: &Ring) -> [String; 2] {
    let [corosync, lite] = on_both(ring, "corosync-cmapctl");
    let is_port = |line: &str| line.starts_with("runtime.config.") && line.contains(".mcastport ");
    let has_ports = corosync.lines().any(is_port);
    let kept: Vec<_> = lite
        .lines()
        .filter(|it| has_ports || !is_port(it))
        .collect();
    [corosync, kept.join("\n")]
}

/// Masks numbers and addresses, so that only the format remains.
fn form(text: &str) -> String {
    let digit = |c: char| if c.is_ascii_digit() { '0' } else { c };
    let words = text.replace("localhost", "connected");
    words.chars().map(digit).collect()
}

/// Returns the keys and types of the statistics, without those that only one of the daemons has.
/// The counters of a connection are the same for all clients.
fn counters(text: &str) -> BTreeSet<String> {
    let own = [
        "stats.knet.handle.dropped.",
        "stats.srp.token_retx ",
        "stats.srp.back_offs ",
        "stats.srp.backing_off ",
        "stats.schedmiss.",
    ];
    let keys = text.lines().filter_map(|line| line.split(" = ").next());
    keys.filter(|key| !own.iter().any(|own| key.starts_with(own)))
        .map(|key| match key.strip_prefix("stats.ipcs.service") {
            Some(of_client) => of_client.rsplit('.').next().unwrap_or(of_client).to_owned(),
            None => form(key),
        })
        .collect()
}

/// Returns the keys of a cmap, with numbers masked and without services that only Corosync has.
fn keys(text: &str) -> BTreeSet<String> {
    let others = [
        "internal_configuration.service.",
        "runtime.services.mon.",
        "runtime.services.pload.",
        "runtime.services.wd.",
        "resources.",
    ];
    let keys = text.lines().filter_map(|line| line.split(" = ").next());
    keys.filter(|key| !others.iter().any(|other| key.starts_with(other)))
        .map(form)
        .collect()
}

/// Compares the settings and votes in the cmap, including their values.
pub(crate) fn show_the_same_settings(ring: &Ring) {
    let sections = [
        "totem.",
        "nodelist.node.",
        "quorum.",
        "runtime.config.",
        "runtime.votequorum.",
    ];
    let of_node = ["bindnetaddr", "this_node_id"];
    let settings = |text: &str| -> BTreeSet<String> {
        let lines = text.lines().filter(|line| {
            let is_in = sections.iter().any(|section| line.starts_with(section));
            is_in && !of_node.iter().any(|key| line.contains(key))
        });
        lines.map(str::to_owned).collect()
    };
    let [corosync, lite] = maps(ring).map(|text| settings(&text));
    assert_eq!(corosync, lite, "settings in the map");
}

/// Compares the transport status, for any transport.
pub(crate) fn print_the_same_of_links(ring: &Ring) {
    let mtus = |text: &str| -> BTreeSet<String> {
        let parts = text.split("mtu: ").skip(1);
        parts
            .filter_map(|part| part.lines().next().map(str::to_owned))
            .collect()
    };
    await_true(DEADLINE, "the same MTU", || {
        let [corosync, lite] = on_both(ring, "corosync-cfgtool -n").map(|text| mtus(&text));
        corosync == lite
    });
    for command in ["corosync-cfgtool -s", "corosync-cfgtool -n"] {
        // At first, links may have the same MTU, but not be up yet.
        await_true(DEADLINE, command, || {
            let [corosync, lite] = on_both(ring, command).map(|text| form(&text));
            corosync == lite
        });
    }
    let [corosync, lite] = maps(ring).map(|text| keys(&text));
    assert_eq!(corosync, lite, "keys of the map");
}

#[test]
fn tools_print_same_output_on_both() {
    or_skip!(can_run());
    let ring = ring(&[L, C, C]);
    let views: Vec<_> = ring
        .nodes()
        .iter()
        .map(|id| QuorumView::of(ring.host(*id)).unwrap())
        .collect();
    assert!(views.iter().all(|view| *view == views[0]), "{views:?}");
    assert_eq!(views[0].members, [1, 2, 3]);
    assert_eq!(
        (views[0].expected, views[0].total, views[0].quorum),
        (3, 3, 2)
    );

    // Both links of all nodes are up, and their MTU is known.
    await_true(DEADLINE, "links", || {
        on_both(&ring, "corosync-cfgtool -n")
            .iter()
            .all(|text| text.matches("connected mtu: 1397").count() == 4)
    });
    for command in [
        "corosync-cfgtool -s",
        "corosync-cfgtool -n",
        "corosync-quorumtool -s",
        "corosync-quorumtool -l",
    ] {
        let [corosync, lite] =
            on_both(&ring, command).map(|text| form(&text.replace(" (local)", "")));
        assert_eq!(corosync, lite, "{command}");
    }
    // Members are listed in the order in which they joined, which differs between nodes after a
    // merge.
    let groups = on_both(&ring, "corosync-cpgtool -e");
    let [corosync, lite] =
        groups.map(|text| text.lines().map(str::to_owned).collect::<BTreeSet<_>>());
    assert_eq!(corosync, lite, "members of groups");
    let [corosync, lite] = maps(&ring).map(|text| keys(&text));
    assert_eq!(corosync, lite, "keys of the map");
    show_the_same_settings(&ring);
    let [corosync, lite] = on_both(&ring, "corosync-cmapctl -m stats").map(|text| counters(&text));
    assert_eq!(corosync, lite, "keys of the statistics");
    for text in on_both(&ring, "corosync-cmapctl -m stats stats.") {
        let line = |key: &str| text.lines().find(|line| line.starts_with(key));
        for key in [
            "stats.srp.memb_join_rx ",
            "stats.srp.commit_entered ",
            "stats.knet.node3.link0.rx_pong_packets ",
        ] {
            let line = line(key).unwrap();
            assert!(!line.ends_with(" = 0"), "{line}");
        }
        assert!(
            text.contains("(str) = corosync-cmapct"),
            "name of the process"
        );
    }
    let cleared = "corosync-cmapctl -C all && corosync-cmapctl -m stats stats.srp.commit_entered";
    for text in on_both(&ring, cleared) {
        assert!(text.ends_with(" = 0\n"), "{text}");
    }
    ring.finish().unwrap();
}

#[test]
fn expected_votes_work_from_either_implementation() {
    or_skip!(can_run());
    let mut ring = ring(&[L, C, C]);
    // An expected-votes value below the number of nodes is rejected everywhere.
    for id in [1, 2] {
        let output = ring.host(id).sh("corosync-quorumtool -e 1").unwrap();
        assert!(!output.status.success());
    }
    for (from, expected) in [(1, 5), (2, 4)] {
        ring.host(from)
            .run(&format!("corosync-quorumtool -e {expected}"));
        for id in ring.nodes() {
            await_view(DEADLINE, ring.host(id), |view| {
                view.expected == expected && view.quorum == expected / 2 + 1
            });
        }
    }
    for (from, of, votes) in [(1, 2, 2), (2, 1, 3)] {
        ring.host(from)
            .run(&format!("corosync-quorumtool -v {votes} -n {of}"));
        let total = if of == 2 { 4 } else { 6 };
        for id in ring.nodes() {
            await_view(DEADLINE, ring.host(id), |view| view.total == total);
        }
    }
    ring.exchange(&[1, 2, 3], &[10]).unwrap();
    ring.finish().unwrap();
}

#[test]
fn nodes_of_either_implementation_stop_on_request() {
    or_skip!(can_run());
    let mut ring = ring(&[L, C, L, C]);
    // From Corosync to corosync-lite, and vice versa.
    ring.host(2).run("corosync-cfgtool -k 3");
    ring.await_end(3).unwrap();
    ring.await_ring(&[1, 2, 4]).unwrap();
    ring.host(1).run("corosync-cfgtool -k 4");
    ring.await_end(4).unwrap();
    ring.start_daemons(&[3, 4]).unwrap();
    for id in [1, 2] {
        ring.host(id).run("corosync-cfgtool -H");
        let status = ring.await_end(id).unwrap();
        assert!(status.success(), "n{id}: {status}");
    }
    ring.await_ring(&[3, 4]).unwrap();
    ring.await_group(&[3, 4]).unwrap();
    ring.exchange(&[3, 4], &[10]).unwrap();
    ring.finish().unwrap();
}
