use std::process::{Command, Stdio};
use std::time::Duration;

use proptest::prelude::*;

use super::super::layout::Message;
use super::*;
use crate::qb::{self, Options, Server};
use crate::testing::vectors::{Direction, frames};

fn ask(map: &mut Map, client: ClientId, request: Request) -> Response {
    map.handle_request(client, request).response
}

fn iterate(map: &mut Map, client: ClientId, prefix: &str) -> Result<u64, Status> {
    let prefix = prefix.to_owned();
    match ask(map, client, Request::IterInit { prefix }) {
        Response::IterInit(result) => result,
        other => panic!("{other:?}"),
    }
}

/// Replaying the captured conversation of a client that tries every request yields the same
/// responses.
#[test]
fn map_responses_match_corosync() {
    let mut map = Map::default();
    map.set("totem.version", Raw::u32(2));
    map.set("totem.cluster_name", Raw::text("testcluster"));
    map.set("runtime.members.1.status", Raw::text("joined"));
    map.set_statistic("stats.srp.mcast_tx", Raw::u64(14));
    // Our handle for each one in the capture.
    let mut handles: BTreeMap<u64, u64> = BTreeMap::new();
    let (mut client, mut last) = (0, None);
    let (mut compared, mut events) = (0, VecDeque::new());
    for frame in frames("ipc/cs-cmap.hex") {
        match frame.direction {
            Direction::Request => {
                let mut request = Request::decode(&frame.bytes).unwrap();
                if let Request::IterNext { handle }
                | Request::IterFinalize { handle }
                | Request::TrackDelete { handle } = &mut request
                {
                    *handle = handles.get(handle).copied().unwrap_or(u64::MAX);
                }
                if matches!(request, Request::SetCurrentMap { .. }) {
                    // Each of them has its own connection.
                    map.client_gone(ClientId(client));
                    client += 1;
                }
                last = Some(ask(&mut map, ClientId(client), request));
                events.extend(std::iter::from_fn(|| map.poll_event()));
            }
            Direction::Response => {
                let mut ours = last.take().unwrap();
                let theirs = Response::decode(&frame.bytes).unwrap();
                match (&mut ours, &theirs) {
                    (Response::IterInit(Ok(ours)), Response::IterInit(Ok(theirs)))
                    | (Response::TrackAdd(Ok(ours)), Response::TrackAdd(Ok(theirs))) => {
                        handles.insert(*theirs, *ours);
                        *ours = *theirs;
                    }
                    _ => {}
                }
                let ours = ours.encode().to_bytes();
                assert!(frame.matches(&ours), "{}: {:?}", frame.note, theirs);
                compared += 1;
            }
            Direction::Event => {
                let (_, event) = events.pop_front().unwrap();
                let ours = event.encode().to_bytes();
                assert!(frame.matches(&ours), "{}: {event:?}", frame.note);
                compared += 1;
            }
            Direction::OneWay => unreachable!("cmap has none"),
        }
    }
    assert_eq!(compared, 33);
}

#[test]
fn keys_per_client_are_limited() {
    let mut map = Map::default();
    let set = |map: &mut Map, number: usize| {
        let key = format!("my.key.{number}");
        let value = Raw::u8(1);
        ask(map, ClientId(1), Request::Set { key, value })
    };
    for number in 0..KEYS_MAX {
        assert_eq!(set(&mut map, number), Response::Set(Status::OK));
    }
    let full = Response::Set(Status::NO_RESOURCES);
    assert_eq!(set(&mut map, KEYS_MAX), full);
    assert_eq!(set(&mut map, 0), Response::Set(Status::OK));
    let key = "my.key.0".to_owned();
    map.handle_request(ClientId(1), Request::Delete { key });
    assert_eq!(set(&mut map, KEYS_MAX), Response::Set(Status::OK));
}

#[test]
fn texts_are_stored_with_single_nul() {
    let raw = |kind, bytes: &[u8]| {
        checked(Raw {
            kind,
            bytes: bytes.to_vec(),
        })
    };
    let text = |bytes: &[u8]| raw(kind::TEXT, bytes);
    for bytes in [&b"hello"[..], b"hello\0"] {
        assert_eq!(text(bytes), Some(Raw::text("hello")));
    }
    assert_eq!(text(b""), Some(Raw::text("")));
    assert_eq!(text(b"hello\0\0"), None);
    assert_eq!(text(b"he\0llo"), None);
    assert_eq!(text(&[b'x'; VALUE_MAX + 1]), None);
    assert_eq!(raw(kind::U32, &[0; 8]), None);
    assert_eq!(raw(13, &[0]), None);
}

#[test]
fn iteration_survives_changes() {
    let mut map = Map::default();
    for key in ["a.1", "a.2", "a.3", "b.1"] {
        map.set(key, Raw::u8(1));
    }
    let handle = iterate(&mut map, ClientId(1), "a.").unwrap();
    let next = |map: &mut Map| match ask(map, ClientId(1), Request::IterNext { handle }) {
        Response::IterNext(result) => result.map(|(key, ..)| key),
        other => panic!("{other:?}"),
    };
    assert_eq!(next(&mut map).as_deref(), Ok("a.1"));
    map.remove("a.1");
    map.remove("a.2");
    map.set("a.11", Raw::u8(2));
    assert_eq!(next(&mut map).as_deref(), Ok("a.11"));
    assert_eq!(next(&mut map).as_deref(), Ok("a.3"));
    assert_eq!(next(&mut map), Err(Status::NO_SECTIONS));
}

#[test]
fn handles_are_limited_and_private() {
    let mut map = Map::default();
    for _ in 0..HANDLES_MAX {
        iterate(&mut map, ClientId(1), "").unwrap();
    }
    assert_eq!(
        iterate(&mut map, ClientId(1), ""),
        Err(Status::NO_RESOURCES)
    );
    let handle = iterate(&mut map, ClientId(2), "").unwrap();
    let stolen = ask(&mut map, ClientId(1), Request::IterNext { handle });
    assert_eq!(stolen, Response::IterNext(Err(Status::BAD_HANDLE)));
    let room = Request::Get {
        key: "a.b".into(),
        room: u64::MAX,
    };
    map.set("a.b", Raw::u8(1));
    assert_eq!(
        ask(&mut map, ClientId(1), room),
        Response::NotGot(Status::INVALID_PARAM)
    );
}

#[test]
fn reload_removes_missing_keys() {
    let keys = crate::testing::keys;
    let mut map = Map::default();
    map.set("runtime.x", Raw::u8(1));
    map.load(&keys("totem {\n version: 2\n token: 5\n}\n"));
    map.set("nodelist.local_node_pos", Raw::u32(0));
    map.load(&keys(
        "totem {\n version: 2\n}\nnodelist {\n node {\n nodeid: 4\n }\n}\n",
    ));
    let all: Vec<_> = map.iter().map(|(key, _)| key).collect();
    assert_eq!(
        all,
        [
            "nodelist.local_node_pos",
            "nodelist.node.0.nodeid",
            "runtime.x",
            "totem.version"
        ]
    );
}

/// Serves the map during one run of the tool; returns its output if it succeeded.
fn cmapctl(server: &mut Server, map: &mut Map, arguments: &[&str]) -> Option<String> {
    let mut tool = Command::new("corosync-cmapctl");
    let tool = tool
        .args(arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut child = tool.spawn().unwrap();
    let start = corosync_os::clock::now();
    let mut open = true;
    while open {
        let before = child.try_wait().unwrap().is_some();
        server.wait(Some(Duration::from_secs(20))).unwrap();
        server.process(start).unwrap();
        let mut idle = true;
        while let Some(event) = server.poll_event() {
            idle = false;
            match event {
                qb::Event::Hello { connection, .. } => server.accept(connection).unwrap(),
                qb::Event::Closed { connection, .. } => {
                    map.client_gone(ClientId(connection.number()));
                    open = false;
                }
                qb::Event::Request {
                    connection,
                    request,
                    ..
                } => {
                    let client = ClientId(connection.number());
                    let answer = match Request::decode(&request.message) {
                        Ok(request) => ask(map, client, request).encode(),
                        Err(error) => Message::rejected(error),
                    };
                    let parts = answer.parts();
                    server
                        .respond(connection, answer.id, answer.status.0, &parts)
                        .unwrap();
                }
            }
        }
        assert!(!(before && idle), "the tool did not connect");
    }
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    output.status.success().then_some(text)
}

/// Runs the unmodified tool in its own network namespace, as the name of the service is fixed.
#[test]
fn corosync_cmapctl_works() {
    let own = nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).is_ok();
    let there = Command::new("corosync-cmapctl")
        .arg("-h")
        .stdout(Stdio::null())
        .status()
        .is_ok();
    if !own || !there {
        return skip::report("this needs root and corosync-cmapctl");
    }
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let options = Options {
        directory: directory.path().to_owned(),
        ..Options::default()
    };
    let mut server = Server::new(options).unwrap();
    server.listen(super::super::cmap::NAME).unwrap();
    let mut map = Map::default();
    map.set("totem.version", Raw::u32(2));
    map.set("totem.cluster_name", Raw::text("c"));
    map.set_statistic("stats.srp.mtu", Raw::u32(9));
    let mut run = |map: &mut Map, arguments: &[&str]| cmapctl(&mut server, map, arguments);
    let all = "totem.cluster_name (str) = c\ntotem.version (u32) = 2\n";
    assert_eq!(run(&mut map, &[]).unwrap(), all);
    run(&mut map, &["-s", "test.key", "str", "some value"]).unwrap();
    assert_eq!(map.value("test.key"), Some(&Raw::text("some value")));
    let value = run(&mut map, &["-g", "test.key"]).unwrap();
    assert_eq!(value, "test.key (str) = some value\n");
    assert_eq!(run(&mut map, &["-s", "totem.version", "u32", "3"]), None);
    run(&mut map, &["-d", "test.key"]).unwrap();
    assert_eq!(run(&mut map, &["-g", "test.key"]), None);
    let statistics = run(&mut map, &["-m", "stats"]).unwrap();
    assert_eq!(statistics, "stats.srp.mtu (u32) = 9\n");
}

fn keys() -> impl Strategy<Value = String> {
    "[abc]\\.[abc]\\.[ab]"
}

proptest! {
    /// A tracker that applies all events has an identical map.
    #[test]
    fn tracker_reports_all_changes(
        changes in proptest::collection::vec((keys(), proptest::option::of(0u8..3)), 0..60),
    ) {
        let mut map = Map::default();
        let kinds = track::ADD | track::MODIFY | track::DELETE | track::PREFIX;
        let add = Request::TrackAdd { key: "a.".into(), kinds, client_handle: 5 };
        map.handle_request(ClientId(1), add);
        let mut copy = BTreeMap::new();
        for (key, value) in changes {
            match value {
                Some(value) => map.set(&key, Raw::u8(value)),
                None => map.remove(&key),
            }
            while let Some((client, event)) = map.poll_event() {
                prop_assert_eq!((client, event.client_handle), (ClientId(1), 5));
                prop_assert_eq!(copy.get(&event.key), event.old.as_ref());
                match event.new {
                    Some(new) => copy.insert(event.key, new),
                    None => copy.remove(&event.key),
                };
            }
        }
        let ours: BTreeMap<_, _> =
            map.iter().filter(|(key, _)| key.starts_with("a.")).map(|(k, v)| (k.to_owned(), v.clone())).collect();
        prop_assert_eq!(copy, ours);
    }

    #[test]
    fn numbers_wrap_at_their_width(number: u16, step: i32) {
        let sum = adjusted(&Raw::u16(number), step).unwrap();
        let expected = i64::from(number) + i64::from(step);
        let low = expected.rem_euclid(1 << 16);
        prop_assert_eq!(sum, Raw::u16(u16::try_from(low).unwrap()));
    }
}

#[test]
fn counters_are_tracked_and_cleared_individually() {
    let mut map = Map::default();
    let client = ClientId(1);
    map.handle_request(client, Request::SetCurrentMap { map: 1 });
    let track = |map: &mut Map, key: &str, kinds: u32| {
        let request = Request::TrackAdd {
            key: key.to_owned(),
            kinds,
            client_handle: 5,
        };
        ask(map, client, request)
    };
    let all = track::ADD | track::DELETE | track::MODIFY;
    let refused = track(&mut map, "stats.", track::PREFIX | track::MODIFY);
    assert_eq!(refused, Response::TrackAdd(Err(Status::NOT_SUPPORTED)));
    track(&mut map, "stats.srp.", track::PREFIX | all);
    track(&mut map, "stats.srp.mcast_tx", track::MODIFY);
    let told = |map: &mut Map, value| {
        map.set_statistic("stats.srp.mcast_tx", Raw::u64(value));
        std::iter::from_fn(|| map.poll_event())
            .map(|(_, event)| event.change)
            .collect::<Vec<_>>()
    };
    assert_eq!(told(&mut map, 1), [track::ADD]);
    assert_eq!(told(&mut map, 2), [track::MODIFY]);
    for (key, status) in [
        ("stats.clear.all", Status::OK),
        ("stats.clear.everything", Status::NOT_SUPPORTED),
        ("stats.srp.mcast_tx", Status::ACCESS),
    ] {
        let request = Request::Set {
            key: key.to_owned(),
            value: Raw::u32(1),
        };
        let outcome = map.handle_request(client, request);
        assert_eq!(outcome.response, Response::Set(status), "{key}");
    }
}
