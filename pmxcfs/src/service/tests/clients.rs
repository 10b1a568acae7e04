//! Real clients over the socket.

use std::{
    io::{Read as _, Write as _},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixStream},
    },
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use corosync_client::qb::{
    client::{Client, ClientError},
    wire::{Hello, RequestHeader, ResponseHeader, WELCOME_LEN, Welcome},
};
use nix::unistd::getgid;

use super::{files, service};
use crate::service::{Options, Service};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A service that this process may use, whoever runs the test.
struct Running {
    service: Service,
    name: String,
    _directory: tempfile::TempDir,
}

impl Running {
    fn new() -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        Self::named(&format!("pve2-test-{}-{number}", std::process::id()))
    }

    fn named(name: &str) -> Self {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let options = Options {
            name: name.to_owned(),
            readers: getgid().as_raw(),
            directory: directory.path().to_owned(),
        };
        Self {
            service: Service::start(options, service(None), files()).unwrap(),
            name: name.to_owned(),
            _directory: directory,
        }
    }

    fn connect(&self) -> Client {
        Client::connect(&self.name, TIMEOUT).unwrap()
    }

    /// Connects without the protocol, and sends these bytes.
    fn send(&self, bytes: &[u8]) -> UnixStream {
        let mut name = self.name.clone().into_bytes();
        name.resize(107, 0);
        let address = SocketAddr::from_abstract_name(name).unwrap();
        let mut stream = UnixStream::connect_addr(&address).unwrap();
        // The service may have closed the connection already.
        stream.write_all(bytes).ok();
        stream
    }
}

fn call(client: &mut Client, id: i32, body: &[u8]) -> Result<(i32, Vec<u8>), ClientError> {
    let size = i32::try_from(16 + body.len()).unwrap();
    let header = RequestHeader { id, size }.encode();
    let answer = client.caller.call(&[&header, body], TIMEOUT)?;
    let header = ResponseHeader::decode(&answer).unwrap();
    Ok((header.error, answer[24..].to_vec()))
}

#[test]
fn silent_and_hostile_clients_affect_no_others() {
    let running = Running::new();
    let mut good = running.connect();
    let mut rude: Vec<Client> = (0..8).map(|_| running.connect()).collect();
    let silent: Vec<UnixStream> = (0..40)
        .map(|number: u8| running.send(&vec![number; number.into()]))
        .collect();
    for (number, client) in rude.iter_mut().enumerate() {
        // Some state a wrong size, the others never read an answer.
        let size = if number % 2 == 0 { i32::MAX } else { 16 };
        let header = RequestHeader { id: 1, size }.encode();
        for _ in 0..50 {
            client.caller.send(&[&header]).ok();
        }
    }
    for _ in 0..50 {
        let (error, text) = call(&mut good, 6, b"user.cfg\0").unwrap();
        assert_eq!((error, &text[..]), (0, &b"user:root@pam:1:0:::::\n"[..]));
    }
    drop((silent, rude));
    assert_eq!(
        call(&mut running.connect(), 14, b"").unwrap(),
        (-44, Vec::new())
    );
}

#[test]
fn clients_are_served_in_parallel() {
    let running = Running::new();
    let mut first = running.connect();
    // The least that a client can ask for, so that the test needs little memory.
    let hello = Hello {
        max_message: 12_328,
    };
    let mut others: Vec<UnixStream> = (0..500).map(|_| running.send(&hello.encode())).collect();
    assert_eq!(call(&mut first, 2, b"").unwrap().0, 0);
    for stream in &mut others {
        let mut answer = vec![0; WELCOME_LEN];
        stream.read_exact(&mut answer).unwrap();
        assert!(matches!(Welcome::decode(&answer), Ok(Welcome::Accepted(_))));
    }
    assert_eq!(call(&mut running.connect(), 2, b"").unwrap().0, 0);
}

#[test]
fn socket_name_is_taken_over_when_free() {
    skip::own_process!();
    let first = Running::new();
    let second = Running::named(&first.name);
    assert_eq!(call(&mut first.connect(), 2, b"").unwrap().0, 0);
    let mut client = first.connect();
    first.service.stop();
    let gone = call(&mut client, 2, b"").unwrap_err();
    assert!(matches!(gone, ClientError::Disconnected), "{gone}");
    let mut client = loop {
        match Client::connect(&second.name, TIMEOUT) {
            Ok(client) => break client,
            Err(ClientError::NotRunning(_)) => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    };
    assert_eq!(call(&mut client, 2, b"").unwrap().0, 0);
}
