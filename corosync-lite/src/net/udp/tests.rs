use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::*;

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn knet(bind: SocketAddr) -> io::Result<Socket> {
    let id = SocketId::Link(0, bind);
    Socket::open(&SocketSpec {
        id,
        bind,
        multicast: None,
        broadcast: false,
        dont_fragment: true,
    })
}

fn open() -> Socket {
    knet(local()).unwrap()
}

pub(crate) fn out(to: SocketAddr, bytes: &[u8]) -> Outgoing<'_> {
    Outgoing { to, bytes }
}

fn at(socket: &Socket) -> SocketAddr {
    socket.socket.local_addr().unwrap()
}

fn wait_for(socket: &Socket, events: PollFlags) {
    let mut fds = [PollFd::new(socket.as_fd(), events)];
    assert_eq!(poll(&mut fds, 5000u16), Ok(1), "nothing came");
}

pub(crate) fn wait_readable(socket: &Socket) {
    wait_for(socket, PollFlags::POLLIN);
}

/// Waits until the error queue holds something.
fn wait_for_report(socket: &Socket) {
    wait_for(socket, PollFlags::empty());
}

/// Sends all datagrams, and returns the failures.
fn send(socket: &Socket, datagrams: &[Outgoing<'_>]) -> Vec<Failure> {
    let mut failures = Vec::new();
    let count = socket.send(datagrams, false, &mut failures);
    assert_eq!(count, datagrams.len());
    failures
}

#[test]
fn oversized_datagram_reports_fitting_size() {
    let (socket, other) = (open(), open());
    let to = at(&other);
    let failures = send(&socket, &[out(to, &vec![0; 65_507 + 1]), out(to, b"small")]);
    let own: Vec<_> = failures.iter().filter(|it| it.index.is_some()).collect();
    assert_eq!(own.len(), 1, "{failures:?}");
    assert_eq!((own[0].index, own[0].to), (Some(0), to));
    // The MTU of the loopback interface is one more than an IP packet can have. Newer kernels reject
    // the datagram in the call and name the size that fits. Older ones build the packet, and then
    // report it like a router, whose size is not trusted.
    let kinds: Vec<_> = failures.iter().map(|failure| failure.failure).collect();
    let by_host = [SendFailure::TooLarge { mtu: Some(65_535) }];
    let is_reported = |kind: &SendFailure| *kind == SendFailure::ReportedTooLarge;
    assert!(
        kinds == by_host || kinds.iter().all(is_reported),
        "{failures:?}"
    );
    assert_eq!(take(&other, 1), [b"small"]);
}

#[test]
fn unreachable_peer_is_reported_per_datagram() {
    let socket = open();
    let there = open();
    let gone = at(&open());
    assert_eq!(send(&socket, &[out(gone, b"1")]), []);
    wait_for_report(&socket);
    // The next call, which concerns another peer, returns the report and still does its work.
    let failures = send(&socket, &[out(at(&there), b"2")]);
    assert_eq!(failures.len(), 1);
    let failure = failures[0];
    assert_eq!((failure.index, failure.to), (None, gone));
    assert_eq!(failure.failure, SendFailure::Refused);
    assert_eq!(take(&there, 1), [b"2"]);
}

#[test]
fn receive_clears_error_queue() {
    let socket = open();
    let gone = at(&open());
    let mut failures = send(&socket, &[out(gone, b"1")]);
    wait_for_report(&socket);
    let mut inbox = Inbox::default();
    socket.receive(&mut inbox, &mut failures).unwrap();
    assert_eq!(inbox.iter().count(), 0);
    assert_eq!(failures.len(), 1);
    let mut fds = [PollFd::new(socket.as_fd(), PollFlags::empty())];
    assert_eq!(poll(&mut fds, PollTimeout::ZERO).unwrap(), 0);
}

#[test]
fn ipv6_works_alike() {
    let local = SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, 0));
    let Ok(socket) = knet(local) else {
        // This machine has no IPv6.
        return;
    };
    let other = knet(local).unwrap();
    let large = vec![0; 65_536];
    let datagrams = [out(at(&other), &large), out(at(&other), b"six")];
    let mut failures = send(&socket, &datagrams);
    assert!(matches!(failures[..], [Failure { index: Some(0), .. }]));
    let mut inbox = Inbox::default();
    wait_readable(&other);
    other.receive(&mut inbox, &mut failures).unwrap();
    let got: Vec<_> = inbox.iter().collect();
    assert_eq!(got, [(at(&socket), &b"six"[..])]);
}

/// Receives until `count` datagrams have arrived.
fn take(socket: &Socket, count: usize) -> Vec<Vec<u8>> {
    let (mut inbox, mut failures, mut got) = (Inbox::default(), Vec::new(), Vec::new());
    while got.len() < count {
        wait_readable(socket);
        inbox.clear();
        socket.receive(&mut inbox, &mut failures).unwrap();
        got.extend(inbox.iter().map(|(_, datagram)| datagram.to_vec()));
    }
    assert_eq!(failures, []);
    got
}

#[test]
fn batches_are_split_and_joined() {
    let (socket, one, two) = (open(), open(), open());
    let bytes = |number: usize| {
        let len = if number % 70 == 69 { 3 } else { 1400 };
        vec![u8::try_from(number % 251).unwrap(); len]
    };
    let sent: Vec<Vec<u8>> = (0..300).map(bytes).collect();
    let to = |to| sent.iter().map(move |bytes| Outgoing { to, bytes });
    let mut mixed: Vec<_> = to(at(&one)).zip(to(at(&two))).collect();
    let alternating = mixed.split_off(200);
    let in_a_row = mixed
        .iter()
        .map(|(one, _)| *one)
        .chain(mixed.iter().map(|(_, two)| *two));
    let datagrams: Vec<_> = in_a_row
        .chain(alternating.iter().flat_map(|(one, two)| [*one, *two]))
        .collect();
    assert_eq!(send(&socket, &datagrams), []);
    assert_eq!(take(&one, sent.len()), sent);
    assert_eq!(take(&two, sent.len()), sent);
}

#[test]
fn rejected_batch_has_result_per_datagram() {
    let socket = open();
    let there = open();
    // Not the loopback address.
    let elsewhere = SocketAddr::from(([192, 0, 2, 1], 5405));
    let to = |to| Outgoing { to, bytes: b"four" };
    let datagrams = [to(elsewhere), to(elsewhere), to(at(&there)), to(at(&there))];
    let mut failures = Vec::new();
    assert_eq!(socket.send(&datagrams, false, &mut failures), 4);
    let unusable = |it: &Failure| it.failure == SendFailure::LinkUnusable;
    assert!(failures.iter().all(unusable), "{failures:?}");
    let failed: Vec<_> = failures.iter().map(|it| (it.index, it.to)).collect();
    assert_eq!(failed, [(Some(0), elsewhere), (Some(1), elsewhere)]);
    assert_eq!(take(&there, 2), [b"four", b"four"]);
}

#[test]
fn batches_end_where_kernel_cannot_split() {
    let (one, two) = (local(), SocketAddr::from(([127, 0, 0, 2], 1)));
    let lens = |datagrams: &[(SocketAddr, usize)]| -> Vec<usize> {
        let bytes = vec![0; 65_000];
        let outgoing = |(to, len): &(SocketAddr, usize)| out(*to, &bytes[..*len]);
        let outgoing: Vec<_> = datagrams.iter().map(outgoing).collect();
        runs(&outgoing, 0).map(<[_]>::len).collect()
    };
    assert_eq!(lens(&[]), [0; 0]);
    assert_eq!(lens(&[(one, 9), (one, 9), (one, 4), (one, 4)]), [3, 1]);
    assert_eq!(lens(&[(one, 9), (one, 10), (one, 10)]), [1, 2]);
    assert_eq!(lens(&[(one, 9), (two, 9), (two, 3)]), [1, 2]);
    assert_eq!(
        lens(&[(one, 0), (one, 0), (one, 1), (one, 0)]),
        [1, 1, 1, 1]
    );
    assert_eq!(lens(&[(one, 20); 130]), [64, 64, 2]);
    assert_eq!(lens(&[(one, 30_000); 3]), [2, 1]);
    assert_eq!(lens(&[(one, 65_000); 2]), [1, 1]);
}
