//! Tests of the extra information of quorum devices.

use bytes::Bytes;

use super::Setup;
use super::net::Net;
use crate::service::votequorum::{Event, Request, Response, flags};
use crate::service::{ClientId, Status, TRACK_CHANGES};
use crate::wire::votequorum::Message;

const NAME: &str = "Qdevice";
const DEVICE: &str = "device {\nmodel: net\n}";

fn set(text: &'static str) -> Request {
    Request::SetExtraInfo { info: text.into() }
}

fn unregister() -> Request {
    Request::DeviceUnregister { name: NAME.into() }
}

/// Two nodes, of which the first has a device.
fn pair() -> Net {
    let mut net = Net::together(Setup::new(2, &[DEVICE]));
    net.ask(1, Request::DeviceRegister { name: NAME.into() }, Status::OK);
    net
}

/// Checks what a node shows of the first one.
#[track_caller]
fn assert_shown(net: &mut Net, id: u32, text: &'static str) {
    let found = net.call(id, Request::GetExtraInfo { nodeid: 1 });
    assert_eq!(found, Response::ExtraInfo(Ok(text.into())));
    let Response::Info(Ok(info)) = net.call(id, Request::GetInfo { nodeid: 1 }) else {
        panic!("node 1 is known");
    };
    let is_flagged = info.flags & flags::DEVICE_HAS_EXTRA_INFO != 0;
    assert_eq!(is_flagged, !text.is_empty());
}

fn sent(net: &Net) -> Vec<Bytes> {
    let info = |(_, message): &(u32, Message)| match message {
        Message::ExtraInfo { info, .. } => Some(info.clone()),
        _ => None,
    };
    net.sent.iter().filter_map(info).collect()
}

#[test]
fn extra_info_reaches_members_until_cleared() {
    for clear in [set(""), unregister()] {
        let mut net = pair();
        net.ask(1, set("a"), Status::OK);
        for id in [1, 2] {
            assert_shown(&mut net, id, "a");
        }
        net.ask(1, clear, Status::OK);
        for id in [1, 2] {
            assert_shown(&mut net, id, "");
        }
    }
}

#[test]
fn extra_info_follows_restarts() {
    let mut net = pair();
    net.ask(1, set("a"), Status::OK);
    net.restart(2);
    net.form(&[1, 2]);
    assert_shown(&mut net, 2, "a");
    net.restart(1);
    net.form(&[1, 2]);
    assert_shown(&mut net, 2, "");
}

#[test]
fn extra_info_needs_device_and_node() {
    let mut net = pair();
    net.ask(2, set("a"), Status::NOT_EXIST);
    let found = net.call(1, Request::GetExtraInfo { nodeid: 3 });
    assert_eq!(found, Response::ExtraInfo(Err(Status::NOT_EXIST)));
    net.reload(&[1], &Setup::new(2, &["last_man_standing: 1", DEVICE]));
    net.ask(1, set("a"), Status::ACCESS);
    let found = net.call(1, Request::GetExtraInfo { nodeid: 1 });
    assert_eq!(found, Response::ExtraInfo(Err(Status::ACCESS)));
}

#[test]
fn only_first_and_last_change_are_sent() {
    let mut net = pair();
    let now = net.now;
    for text in ["a", "b", "c"] {
        let peer = net.peer(1);
        peer.core
            .handle_votequorum_request(now, ClientId(1), set(text));
        peer.drain();
    }
    net.run(&[1, 2]);
    net.ask(1, set("c"), Status::OK);
    assert_eq!(sent(&net), ["a", "c"]);

    let mut net = pair();
    net.ask(1, unregister(), Status::OK);
    assert_eq!(sent(&net), [""; 0]);
}

#[test]
fn events_spare_clients_of_older_libraries() {
    let told = |net: &mut Net| -> Vec<Bytes> {
        let info = |(_, event): &(ClientId, Event)| match event {
            Event::ExtraInfo { info, .. } => Some(info.clone()),
            _ => None,
        };
        net.peer(2).events.iter().filter_map(info).collect()
    };
    let mut net = pair();
    let (context, flags) = (7, TRACK_CHANGES);
    net.ask(2, Request::TrackStart { context, flags }, Status::OK);
    net.ask(1, set("a"), Status::OK);
    assert_eq!(told(&mut net), [""; 0]);
    assert_shown(&mut net, 2, "a");
    net.ask(1, set("b"), Status::OK);
    net.ask(1, unregister(), Status::OK);
    assert_eq!(told(&mut net), ["a", "b", ""]);
}
