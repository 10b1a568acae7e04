//! Real clients over the socket.

use std::{
    io::{Read as _, Write as _},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixStream},
    },
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use corosync_client::qb::{
    client::{Client, ClientError},
    wire::{Hello, RequestHeader, ResponseHeader, WELCOME_LEN, Welcome},
};
use nix::unistd::getgid;
use pmxcfs_core::dcdb::Backend as _;

use super::{files, service};
use crate::{
    cluster::StatusService,
    fs::{
        Fs, FsConfig,
        testing::{FixedStatus, MemBackend},
        vmlist,
    },
    service::{Listening, Options, Service},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A service that this process may use, whoever runs the test.
struct Running {
    service: Service,
    name: String,
    _directory: tempfile::TempDir,
}

impl Running {
    fn new() -> Self {
        Self::with(service(None), files())
    }

    fn with(status: Arc<StatusService>, files: Arc<MemBackend>) -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("pve2-test-{}-{number}", std::process::id());
        Self::named(&name, status, files)
    }

    fn named(name: &str, status: Arc<StatusService>, files: Arc<MemBackend>) -> Self {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let options = Options {
            name: name.to_owned(),
            readers: getgid().as_raw(),
            directory: directory.path().to_owned(),
        };
        let fs = Arc::new(Fs::new(FsConfig {
            backend: Arc::clone(&files) as _,
            status: Arc::new(FixedStatus::default()),
            node: "n1".to_owned(),
            gid: options.readers,
            clock: || 0,
        }));
        files.observe(&fs);
        let listening = Listening::beside(options, status, fs).unwrap();
        Self {
            service: listening.serve().unwrap(),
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

/// Asks as clients do since pve-cluster 9.1.7, without their fallback. `between` runs after each piece.
fn call_in_pieces(
    client: &mut Client,
    id: i32,
    body: &[u8],
    mut between: impl FnMut(),
) -> (i32, Vec<u8>) {
    let (mut id, mut body, mut whole) = (id, body.to_vec(), Vec::new());
    for number in 0_u32.. {
        let (error, rest) = call(client, id | 1 << 30, &body).unwrap();
        let (header, data) = rest.split_at(16);
        assert_eq!(header[8..12], number.to_le_bytes());
        whole.extend_from_slice(data);
        if header[0] == 4 {
            return (error, whole);
        }
        assert_eq!((error, header[0], data.len()), (0, 2, 1_048_536));
        between();
        (id, body) = (1 << 16, (number + 1).to_le_bytes().to_vec());
    }
    unreachable!("too many pieces")
}

#[test]
fn answers_about_20_000_guests_are_exact() {
    let (status, files) = (service(None), files());
    let meta = "creation-qemu=10.1.2,ctime=1799496659,rtime=1799496659351,uid=wbpe6zwmorkg4g5th4gh";
    let line = "8640000:web:running:0:1732616626:4:0.0123456789012345:8589934592:4294967296\0";
    for vmid in 1000..21_000 {
        let path = format!("nodes/n1/qemu-server/{vmid}.conf");
        files.remote_write(&path, format!("meta: {meta}\n").as_bytes());
        let key = format!("rrd/pve-vm-9.0/{vmid}");
        status.set(key.as_bytes(), line.into()).unwrap();
    }
    let running = Running::with(Arc::clone(&status), Arc::clone(&files));
    let client = &mut running.connect();
    let list = vmlist(files.snapshot().guests()).into_bytes();
    assert!(call_in_pieces(client, 3, b"", || ()) == (0, list));
    // A change does not reach an answer that has begun.
    let dump = status.shared_rrd_text().to_vec();
    let change = || status.set(b"rrd/a", "1\0".into()).unwrap();
    assert!(call_in_pieces(client, 10, b"", change) == (0, dump));
    let query = b"\0\0\0\0\x01meta\0";
    let (_, found) = call_in_pieces(client, 13, query, || ());
    let found: serde_json::Value = serde_json::from_slice(&found).unwrap();
    assert!((1000..21_000).all(|vmid| found[vmid.to_string()]["meta"] == meta));

    // An older client still gets all guests, in a shorter list.
    let (_, list) = call(client, 3, b"").unwrap();
    assert_eq!(pmxcfs_client::guests::parse(&list).unwrap().len(), 20_003);
    assert_eq!(call(client, 13, query).unwrap(), (-90, Vec::new()));
}

#[test]
fn largest_file_needs_pieces() {
    let (files, content) = (files(), Vec::from_iter((0..=250).cycle().take(1 << 20)));
    files.remote_write("large", &content);
    let running = Running::with(service(None), files);
    let client = &mut running.connect();
    assert!(call_in_pieces(client, 6, b"large\0", || ()) == (0, content));
    assert_eq!(call(client, 6, b"large\0").unwrap(), (-90, Vec::new()));
    assert_eq!(
        call_in_pieces(client, 6, b"none\0", || ()),
        (-2, Vec::new())
    );
    assert_eq!(call_in_pieces(client, 14, b"", || ()), (-44, Vec::new()));
    assert_eq!(
        call(client, 1 << 16, &[1, 0, 0, 0]).unwrap(),
        (-44, Vec::new())
    );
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
    let second = Running::named(&first.name, service(None), files());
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
