//! Tests of link states.

use super::*;

/// What `corosync-cfgtool -s` and `-n` show on two nodes.
#[test]
fn link_states_match_corosync() {
    let mut setup = Setup::new();
    let (mut compared, mut last) = (0, None);
    for frame in frames("ipc/tool-2node.hex") {
        if !frame.note.starts_with("cfg NODESTATUSGET") {
            continue;
        }
        if frame.direction == Direction::Request {
            last = Request::decode(&frame.bytes).ok();
        } else if let Some(request) = last.take() {
            let [Output::Respond(_, response)] = &setup.ask(1, request)[..] else {
                panic!("no answer");
            };
            assert!(frame.matches(&response.encode().to_bytes()));
            compared += 1;
        }
    }
    assert_eq!(compared, 6);
}

/// The status of both links of the local node.
fn states([first, second]: [&str; 2]) -> [(String, String); 2] {
    [("0 10.77.0.1", first), ("1 10.77.1.1", second)]
        .map(|(name, state)| (name.to_owned(), state.to_owned()))
}

#[test]
fn link_status_shows_actual_state() {
    let mut setup = Setup::new();
    let rings = |setup: &mut Setup| match &setup.ask(1, Request::RingStatus)[..] {
        [Output::Respond(_, Response::RingStatus(rings))] => rings.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(rings(&mut setup), states(["n3"; 2]));
    setup.view.up = false;
    assert_eq!(rings(&mut setup), states(["n1"; 2]));
    setup.view.transport = Transport::Udpu;
    assert_eq!(rings(&mut setup), states(["OK"; 2]));
    let status = view::node_status(PEER, &setup.view).unwrap();
    assert!(!status.reachable);
    let link = &status.links[0];
    assert_eq!((link.enabled, link.connected), (true, false));
    assert_eq!(
        (link.source.as_str(), link.destination.as_str()),
        ("10.77.0.2", "")
    );
}

#[test]
fn link_view_combines_configuration_and_transport() {
    let text = "totem {\n version: 2\n transport: T\n}\nnodelist {\n node {\n  nodeid: 2\n  \
        name: n2\n  ring0_addr: 10.77.0.2\n  ring1_addr: 10.77.1.2\n }\n node {\n  nodeid: 1\n  \
        name: n1\n  ring0_addr: 10.77.0.1\n  ring1_addr: 10.77.1.1\n }\n}\n";
    let read = |text: &str, transport| {
        Config::read(text.replace('T', transport).as_bytes(), &TestHost).unwrap()
    };
    let config = read(text, "knet");
    let link = |link, up| knet::LinkStatus {
        up,
        usable: up,
        data_room: 1397,
        ..knet::LinkStatus::of_oneself(PEER, link, [10, 77, 0, 2].into())
    };
    let members = BTreeSet::from([LOCAL]);
    let mut view = FromConfig {
        local: LOCAL,
        config: &config,
        members: &members,
        links: vec![link(0, false), link(1, true)],
        plain_addresses: None,
        shutdown_timeout_ms: None,
    };
    assert_eq!(view::ring_status(&view), states(["n1", "n3"]));
    assert_eq!(view.shutdown_timeout(), TIMEOUT);
    assert!(view.is_reachable(PEER) && !view.is_member(PEER));
    // The transport still uses an address and a link that the file has dropped.
    view.links.push(link(5, true));
    let shown = view::node_status(PEER, &view).unwrap().links;
    assert_eq!(shown[1].destination, "10.77.0.2");
    assert!(shown[5].connected);
    view.links.clear();
    view.shutdown_timeout_ms = Some(70);
    assert!(!view.is_reachable(PEER) && view.is_reachable(LOCAL));
    assert_eq!(view.shutdown_timeout(), Duration::from_millis(70));
    // Without links, only the ring is known.
    let text = text
        .replace("  ring1_addr: 10.77.1.2\n", "")
        .replace("  ring1_addr: 10.77.1.1\n", "");
    let config = read(&text, "udpu");
    view.config = &config;
    let status = view::node_status(PEER, &view).unwrap();
    assert!(!status.reachable && !status.links[0].connected);
    assert_eq!(status.links[0].mtu, 1410);
    assert!(view::node_status(LOCAL, &view).unwrap().reachable);
    let in_use = [(PEER, [10, 77, 0, 9].into())].into();
    view.plain_addresses = Some(&in_use);
    assert_eq!(view.addresses(PEER)[&0], in_use[&PEER]);
}

#[test]
fn link_status_rejects_unknown_nodes_and_versions() {
    let mut setup = Setup::new();
    let status = |nodeid, version| Request::NodeStatus { nodeid, version };
    for (nodeid, version, expected) in [
        (7, 1, Status::FAILED_OPERATION),
        (7, 2, Status::FAILED_OPERATION),
        (2, 2, Status::NOT_SUPPORTED),
    ] {
        let response = Response::NodeStatus(Box::new(Err(expected)));
        assert_eq!(
            setup.ask(1, status(nodeid, version)),
            [respond(1, response)]
        );
    }
    let addresses = setup.ask(1, Request::NodeAddresses { nodeid: 7 });
    let response = Response::NodeAddresses(Err(Status::NOT_EXIST));
    assert_eq!(addresses, [respond(1, response)]);
    let response = Response::RingReenable(Status::NOT_SUPPORTED);
    assert_eq!(setup.ask(1, Request::RingReenable), [respond(1, response)]);
}
