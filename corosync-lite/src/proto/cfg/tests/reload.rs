//! Tests of reloads.

use super::*;

const APPLIED: Reloaded = Reloaded::Applied {
    keys_changed: false,
};

impl Setup {
    fn done(&mut self, result: Reloaded) -> Vec<Output> {
        self.cfg.reload_done(result);
        self.drain()
    }
}

fn answer(client: u64, status: Status) -> Output {
    respond(client, Response::Reload(status))
}

#[test]
fn reload_reaches_all_nodes() {
    let mut setup = Setup::new();
    assert_eq!(setup.ask(1, Request::Reload), [mcast(own_reload(1))]);
    assert_eq!(setup.deliver(LOCAL, &own_reload(1)), [Output::Reload]);
    assert_eq!(setup.done(APPLIED), [answer(1, Status::OK)]);
    // The same client ID on another node is a different client.
    let theirs = Message::Reload(Source {
        node: PEER,
        connection: 1,
    });
    assert_eq!(setup.deliver(PEER, &theirs), [Output::Reload]);
    assert_eq!(setup.done(Reloaded::Refused), []);
    setup.ask(2, Request::Reload);
    assert_eq!(setup.deliver(LOCAL, &own_reload(2)), [Output::Reload]);
    let refused = answer(2, Status::INVALID_PARAM);
    assert_eq!(setup.done(Reloaded::Refused), [refused]);
}

#[test]
fn concurrent_reloads_are_merged() {
    let mut setup = Setup::new();
    for client in 1..=3 {
        setup.ask(client, Request::Reload);
    }
    let again = answer(3, Status::TRY_AGAIN);
    assert_eq!(setup.ask(3, Request::Reload), [again]);
    assert_eq!(setup.deliver(LOCAL, &own_reload(1)), [Output::Reload]);
    assert_eq!(setup.deliver(LOCAL, &own_reload(2)), []);
    assert_eq!(setup.deliver(LOCAL, &own_reload(3)), []);
    setup.cfg.client_gone(ClientId(2));
    let ok = |client| answer(client, Status::OK);
    assert_eq!(setup.done(APPLIED), [ok(1), Output::Reload]);
    assert_eq!(setup.done(APPLIED), [ok(3)]);
    assert_eq!(setup.done(APPLIED), []);
}

/// Members that run another version wait for both messages.
#[test]
fn steps_of_key_change_are_announced() {
    let mut setup = Setup::new();
    setup.deliver(PEER, &Message::Reload(Source::default()));
    let outputs = setup.done(Reloaded::Applied { keys_changed: true });
    let phase = |phase| [mcast(Message::CryptoReconfig(phase))];
    assert_eq!(outputs, phase(CryptoPhase::Activate));
    setup.cfg.keys_used();
    assert_eq!(setup.drain(), phase(CryptoPhase::Cleanup));
}
