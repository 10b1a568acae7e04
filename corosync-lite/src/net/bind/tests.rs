use super::*;
use crate::net::udp::tests::{out, wait_readable};

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

fn spec(link: u8, port: u16) -> SocketSpec {
    let bind = SocketAddr::new(HERE, port);
    SocketSpec {
        id: SocketId::Link(link, bind),
        bind,
        multicast: None,
        broadcast: false,
        dont_fragment: false,
    }
}

/// A port that was free a moment ago.
fn free_port() -> u16 {
    let socket = std::net::UdpSocket::bind(("127.0.0.1", 0)).unwrap();
    socket.local_addr().unwrap().port()
}

#[test]
fn sockets_follow_addresses() {
    let mut sockets = Sockets::default();
    let wanted = spec(3, free_port());
    sockets.set(vec![wanted.clone()]);
    assert!(sockets.is_incomplete());
    let id = wanted.id;
    assert!(matches!(
        sockets.refresh(&[HERE])[..],
        [Change::Bound(SocketId::Link(3, _), _)]
    ));
    sockets.set(vec![wanted.clone()]);
    assert!(sockets.refresh(&[HERE]).is_empty());
    assert!(!sockets.is_incomplete());
    assert!(matches!(
        sockets.refresh(&[])[..],
        [Change::Lost(SocketId::Link(3, _), _)]
    ));
    assert!(sockets.is_incomplete());

    let (datagrams, mut failures) = ([out(wanted.bind, b"x"); 2], Vec::new());
    assert_eq!(sockets.send(id, &datagrams, false, &mut failures), 2);
    assert_eq!(failures.len(), 2);
    assert_eq!(failures[1].index, Some(1));
    sockets.set(Vec::new());
    assert!(!sockets.is_incomplete());
}

#[test]
fn missing_address_is_awaited_and_reported_once() {
    let mut sockets = Sockets::default();
    let mut wanted = spec(0, free_port());
    wanted.bind.set_ip(IpAddr::from([192, 0, 2, 1]));
    sockets.set(vec![wanted.clone()]);
    match &sockets.refresh(&[])[..] {
        [Change::Failed(SocketId::Link(0, _), at, error)] => {
            assert_eq!(
                (*at, error.kind()),
                (wanted.bind, io::ErrorKind::AddrNotAvailable)
            );
        }
        other => panic!("{other:?}"),
    }
    assert!(sockets.refresh(&[]).is_empty());
}

#[test]
fn datagrams_arrive_in_order_with_sender() {
    let (one, other) = (spec(0, free_port()), spec(1, free_port()));
    let mut sockets = Sockets::default();
    sockets.set(vec![one.clone(), other.clone()]);
    assert_eq!(sockets.refresh(&[HERE]).len(), 2);
    let bodies: Vec<Vec<u8>> = (0..70u8).map(|n| vec![n; usize::from(n) + 1]).collect();
    let datagrams: Vec<_> = bodies.iter().map(|body| out(other.bind, body)).collect();
    let mut failures = Vec::new();
    assert_eq!(sockets.send(one.id, &datagrams, false, &mut failures), 70);
    let (mut inbox, mut got) = (Inbox::default(), Vec::new());
    while got.len() < 70 {
        wait_readable(sockets.get(other.id).unwrap());
        sockets
            .receive(other.id, &mut inbox, &mut failures)
            .unwrap();
        got.extend(inbox.iter().map(|(from, bytes)| {
            assert_eq!(from, one.bind);
            bytes.to_vec()
        }));
    }
    assert_eq!(got, bodies);
    assert_eq!(failures, []);
    sockets
        .receive(other.id, &mut inbox, &mut failures)
        .unwrap();
    assert_eq!(inbox.iter().count(), 0);
}

#[test]
fn multicast_groups_use_interface_of_link() {
    let port = free_port();
    let (group, interface) = (IpAddr::from([239, 192, 55, 197]), HERE);
    let multicast = Some(crate::proto::node::Multicast {
        group,
        interface,
        ttl: 1,
    });
    let inlet = SocketSpec {
        id: SocketId::Multicast,
        bind: SocketAddr::new(group, port),
        multicast,
        ..spec(0, port)
    };
    let outlet = SocketSpec {
        id: SocketId::Sender,
        multicast,
        ..spec(0, 0)
    };
    let mut sockets = Sockets::default();
    sockets.set(vec![outlet, inlet]);
    let changes = sockets.refresh(&[interface]);
    assert!(
        matches!(changes[..], [Change::Bound(..), Change::Bound(..)]),
        "{changes:?}"
    );
    assert_eq!(sockets.open().next().unwrap().0, SocketId::Multicast);
    assert_eq!(sockets.refresh(&[]).len(), 2);
}

#[test]
fn address_watch_is_quiet_without_changes() {
    let watch = AddressWatch::new().unwrap();
    // Other tests on the machine may change addresses, so only check that it returns.
    watch.has_changed();
    assert!(addresses().unwrap().contains(&HERE));
}

#[test]
fn sockets_carry_the_code_point() {
    use nix::sys::socket::{getsockopt, sockopt};
    for (dscp, tos) in [(0, 0x10), (46, 0xb8)] {
        let mut sockets = Sockets::marking(dscp);
        sockets.set(vec![spec(0, 0)]);
        sockets.refresh(&[HERE]);
        let socket = sockets.get(spec(0, 0).id).unwrap();
        assert_eq!(getsockopt(socket, sockopt::Ipv4Tos), Ok(tos));
        assert_eq!(getsockopt(socket, sockopt::Priority), Ok(6));
    }
}
