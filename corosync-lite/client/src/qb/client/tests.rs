use std::os::fd::AsRawFd as _;
use std::sync::mpsc::channel;
use std::thread::JoinHandle;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr};

use super::super::{Event, FlowControl, Options, Server};
use super::*;
use crate::qb::test_client::next_event;
use crate::qb::wire::{RESPONSE_HEADER_LEN, RequestHeader, ResponseHeader, abstract_name};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A request with a head.
fn request(id: i32, data: &[u8]) -> Vec<u8> {
    let size = i32::try_from(16 + data.len()).unwrap();
    [&RequestHeader { id, size }.encode()[..], data].concat()
}

fn call(client: &mut Client, id: i32, data: &[u8]) -> Result<Vec<u8>, ClientError> {
    client.caller.call(&[&request(id, data)], TIMEOUT)
}

fn server_in(directory: &std::path::Path) -> Server {
    let options = Options {
        directory: directory.to_owned(),
        ..Options::default()
    };
    Server::new(options).unwrap()
}

/// A server in a thread: it answers with what it was sent, tells it as an event too for id 1,
/// answers nothing for id 2, holds back what may be refused for id 3 and everything for id 5, and ends
/// for id 4.
fn start(service: &str, refusal: Option<i32>) -> JoinHandle<()> {
    let (listening, ready) = channel();
    let name = service.to_owned();
    let thread = std::thread::spawn(move || {
        let directory = tempfile::tempdir().unwrap();
        let mut server = server_in(directory.path());
        let id = server.listen(&name).unwrap();
        listening.send(()).unwrap();
        loop {
            server.wait(Some(TIMEOUT)).unwrap();
            server.process(clock::now()).unwrap();
            while let Some(event) = next_event(&mut server) {
                match event {
                    Event::Hello { connection, .. } => match refusal {
                        Some(error) => return server.refuse(connection, error),
                        None => server.accept(connection).unwrap(),
                    },
                    Event::Request {
                        connection,
                        request,
                        ..
                    } => {
                        let data = &request.message[16..];
                        match request.id {
                            1 => server.notify(connection, 7, 1, &[data]).unwrap(),
                            2 => continue,
                            3 => server.set_flow_control(id, FlowControl::Soft),
                            5 => server.set_flow_control(id, FlowControl::Off),
                            4 => return,
                            _ => {}
                        }
                        server.respond(connection, request.id, 1, &[data]).unwrap();
                    }
                    Event::Closed { .. } => return,
                }
            }
        }
    });
    ready.recv().unwrap();
    thread
}

fn name(what: &str) -> String {
    format!("test-client-{what}-{}", std::process::id())
}

/// Runs `test` with the only client of a new server.
fn with_client(what: &str, test: impl FnOnce(Client)) {
    let service = name(what);
    let server = start(&service, None);
    test(Client::connect(&service, TIMEOUT).unwrap());
    server.join().unwrap();
}

#[test]
fn client_gets_responses_and_events() {
    with_client("calls", |mut client| {
        for size in [0, 1, 5000, 1 << 19, 700_000] {
            let data = vec![7; size];
            let response = call(&mut client, 0, &data).unwrap();
            let head = ResponseHeader::decode(&response).unwrap();
            assert_eq!((head.id, head.error), (0, 1));
            assert_eq!(&response[RESPONSE_HEADER_LEN..], data);
        }
        assert_eq!(client.listener.take().unwrap(), None);
        call(&mut client, 1, b"hello").unwrap();
        let event = client.listener.wait(clock::now() + TIMEOUT);
        assert_eq!(&event.unwrap().unwrap()[RESPONSE_HEADER_LEN..], b"hello");
        assert_eq!(client.listener.take().unwrap(), None);
    });
}

#[test]
fn events_and_end_keep_descriptor_readable() {
    with_client("readable", |mut client| {
        let count = 100_u32;
        for number in 0..count {
            call(&mut client, 1, &number.to_le_bytes()).unwrap();
        }
        call(&mut client, 4, b"").unwrap_err();
        let mut numbers = Vec::new();
        let end = loop {
            match client.listener.take() {
                Ok(Some(event)) => numbers.push(event[RESPONSE_HEADER_LEN..].to_vec()),
                Ok(None) => {
                    let ready = wait(client.listener.as_fd(), PollFlags::POLLIN, TIMEOUT);
                    assert!(ready.unwrap().contains(PollFlags::POLLIN));
                }
                Err(error) => break error,
            }
        };
        assert!(matches!(end, ClientError::Disconnected), "{end}");
        assert!(numbers.into_iter().eq((0..count).map(u32::to_le_bytes)));
    });
}

#[test]
fn client_detects_silent_or_gone_daemon() {
    skip::own_process!();
    with_client("silent", |mut client| {
        let moment = Duration::from_millis(20);
        let error = client.caller.call(&[&request(2, b"")], moment).unwrap_err();
        assert!(matches!(error, ClientError::TimedOut(_)), "{error}");
    });

    with_client("silent", |mut client| {
        assert!(!client.caller.is_held_back().unwrap());
        call(&mut client, 3, b"").unwrap();
        assert!(client.caller.is_held_back().unwrap());
        let error = client.caller.send(&[&request(0, b"")]).unwrap_err();
        assert!(matches!(error, ClientError::Busy), "{error}");
    });

    with_client("silent", |mut client| {
        call(&mut client, 5, b"").unwrap();
        let error = call(&mut client, 0, b"").unwrap_err();
        assert!(matches!(error, ClientError::Busy), "{error}");
    });

    with_client("silent", |mut client| {
        let error = call(&mut client, 4, b"").unwrap_err();
        assert!(matches!(error, ClientError::Disconnected), "{error}");
        let error = client.listener.wait(clock::now() + TIMEOUT).unwrap_err();
        assert!(matches!(error, ClientError::Disconnected), "{error}");
    });
}

#[test]
fn refusals_are_explained() {
    skip::own_process!();
    let service = name("refuse");
    let error = Client::connect(&service, TIMEOUT).unwrap_err();
    assert!(error.to_string().contains(&service), "{error}");
    for (number, word) in [(-13, "uidgid"), (-11, "not ready"), (-38, "-38")] {
        let server = start(&service, Some(number));
        let error = Client::connect(&service, TIMEOUT).unwrap_err();
        assert!(error.to_string().contains(word), "{error}");
        server.join().unwrap();
    }
}

#[test]
fn send_returns_while_daemon_hangs() {
    let name = format!("qbstill-{}", std::process::id());
    let (done, over) = channel::<()>();
    let (listening, ready) = channel();
    let service = name.clone();
    let thread = std::thread::spawn(move || {
        let directory = tempfile::tempdir().unwrap();
        let mut server = server_in(directory.path());
        server.listen(&service).unwrap();
        listening.send(()).unwrap();
        while server.connections().next().is_none() {
            server.wait(Some(TIMEOUT)).unwrap();
            server.process(clock::now()).unwrap();
            if let Some(Event::Hello { connection, .. }) = server.poll_event() {
                server.accept(connection).unwrap();
            }
        }
        over.recv().unwrap_err();
    });
    ready.recv().unwrap();
    let mut client = Client::connect(&name, TIMEOUT).unwrap();
    let message = request(2, b"");
    let refusal = loop {
        if let Err(error) = client.caller.send(&[&message]) {
            break error;
        }
    };
    assert!(matches!(refusal, ClientError::Busy), "{refusal}");
    drop(done);
    thread.join().unwrap();
}

#[test]
fn full_backlog_ends_in_timeout() {
    let service = format!("hanging-{}", std::process::id());
    let (family, kind) = (AddressFamily::Unix, SockType::Stream);
    let server = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None).unwrap();
    let address = UnixAddr::new_abstract(&abstract_name(&service)).unwrap();
    socket::bind(server.as_raw_fd(), &address).unwrap();
    socket::listen(&server, socket::Backlog::new(1).unwrap()).unwrap();
    for _ in 0..4 {
        let error = Client::connect(&service, Duration::from_millis(10)).err();
        assert!(matches!(error, Some(ClientError::TimedOut(_))), "{error:?}");
    }
}
