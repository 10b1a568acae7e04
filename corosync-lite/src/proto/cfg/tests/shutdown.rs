//! Tests of shutdown and kill.

use super::*;

/// The outputs when a shutdown that this client asked for is agreed.
fn stops(client: u64) -> [Output; 2] {
    let agreed = respond(client, Response::TryShutdown(Status::OK));
    [agreed, mcast(Message::Shutdown)]
}

#[test]
fn killed_member_reports_reason() {
    let mut setup = Setup::new();
    let kill = |nodeid, reason: &str| {
        let reason = reason.to_owned();
        Request::KillNode { nodeid, reason }
    };
    let gone = [respond(1, Response::KillNode(Status::NOT_EXIST))];
    assert_eq!(setup.ask(1, kill(3, "by\nhand")), gone);
    let message = |node| Message::KillNode {
        node,
        reason: Bytes::from_static(b"by\nhand\0"),
    };
    let sent = [
        mcast(message(PEER)),
        respond(1, Response::KillNode(Status::OK)),
    ];
    assert_eq!(setup.ask(1, kill(2, "by\nhand")), sent);
    assert_eq!(setup.deliver(LOCAL, &message(PEER)), []);
    let killed = Output::Killed {
        by: PEER,
        reason: "by?hand".to_owned(),
    };
    assert_eq!(setup.deliver(PEER, &message(LOCAL)), [killed]);
    let sent = setup.ask(1, kill(2, &"x".repeat(5000)));
    assert!(
        matches!(&sent[0], Output::Mcast { message: Message::KillNode { reason, .. }, .. } if reason.len() == 256)
    );
}

#[test]
fn shutdown_is_announced_to_all_clients() {
    let mut setup = Setup::new();
    for flags in 0..3 {
        assert_eq!(setup.ask(1, Request::TryShutdown { flags }), stops(1));
    }
    assert_eq!(setup.deliver(PEER, &Message::Shutdown), []);
    assert_eq!(setup.deliver(LOCAL, &Message::Shutdown), [Output::Shutdown]);
}

#[test]
fn trackers_vote_on_shutdown() {
    let mut setup = Setup::new();
    setup.ask(1, Request::TrackStart);
    setup.ask(2, Request::TrackStart);
    setup.ask(3, Request::TrackStart);
    // The requesting client is not asked.
    let asked = [1, 2].map(|client| event(client, Status::OK, 0));
    assert_eq!(setup.ask(3, ASK), asked);
    let busy = respond(4, Response::TryShutdown(Status::EXIST));
    assert_eq!(setup.ask(4, ASK), [busy]);
    let taken = |client| respond(client, Response::ReplyToShutdown(Status::OK));
    assert_eq!(setup.ask(1, NO), [taken(1)]);
    // Clients that were not asked have no vote; a client may change its reply.
    let refused = respond(4, Response::ReplyToShutdown(Status::ACCESS));
    assert_eq!(setup.ask(4, YES), [refused]);
    assert_eq!(setup.ask(1, YES), [taken(1)]);
    // A new client is asked too, before it gets its response.
    let tracked = respond(5, Response::TrackStart(Status::OK));
    let newcomer = [event(5, Status::OK, 0), tracked];
    assert_eq!(setup.ask(5, Request::TrackStart), newcomer);
    assert_eq!(setup.ask(2, YES), [taken(2)]);
    // A client that disconnects agrees.
    setup.cfg.client_gone(ClientId(5));
    assert_eq!(setup.drain(), stops(3));
    assert_eq!(setup.cfg.poll_timeout(), None);
}

#[test]
fn missing_vote_rejects_shutdown() {
    let mut setup = Setup::new();
    setup.ask(1, Request::TrackStart);
    setup.ask(2, ASK);
    let deadline = setup.now + TIMEOUT;
    assert_eq!(setup.cfg.poll_timeout(), Some(deadline));
    setup
        .cfg
        .handle_timeout(deadline - Duration::from_millis(1));
    assert_eq!(setup.drain(), []);
    setup.cfg.handle_timeout(deadline);
    let ended = [
        respond(2, Response::TryShutdown(Status::BUSY)),
        event(1, Status::TIMEOUT, 0),
    ];
    assert_eq!(setup.drain(), ended);
    assert_eq!(setup.cfg.poll_timeout(), None);
    let late = respond(1, Response::ReplyToShutdown(Status::ACCESS));
    assert_eq!(setup.ask(1, YES), [late]);
}

#[test]
fn forced_shutdown_waits_but_happens() {
    for answers in [true, false] {
        let mut setup = Setup::new();
        setup.ask(1, Request::TrackStart);
        setup.ask(2, Request::TryShutdown { flags: 1 });
        let outputs = if answers {
            setup.ask(1, NO)
        } else {
            setup.cfg.handle_timeout(setup.now + TIMEOUT);
            setup.drain()
        };
        assert_eq!(outputs[..2], stops(2));
    }
}

#[test]
fn vote_ends_with_requesting_client() {
    let mut setup = Setup::new();
    setup.ask(1, Request::TrackStart);
    setup.ask(2, ASK);
    setup.cfg.client_gone(ClientId(2));
    assert_eq!(setup.drain(), []);
    assert_eq!(setup.cfg.poll_timeout(), None);
    let late = respond(1, Response::ReplyToShutdown(Status::ACCESS));
    assert_eq!(setup.ask(1, YES), [late]);
}
