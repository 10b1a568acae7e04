//! One UDP socket of a link.
//!
//! The kernel reports late that a router or the peer rejected a datagram. The report waits in the
//! socket's error queue, and the next call on the socket, whatever it is, fails with its error. So
//! after each failure the queue is drained, each report is assigned to its address, and the call is
//! repeated.
//!
//! Consecutive datagrams to one address, all of the same length except for a shorter last one, form
//! a run. The kernel accepts a run as one message and splits it as late as possible, and also
//! returns received runs as one. The packets on the wire are the same. A rejected run is sent again
//! one datagram at a time, so that each gets its own result.

use std::cell::Cell;
use std::io::{self, IoSliceMut};
use std::iter;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};

use corosync_os::net::{set_mtu_probe, socket_address};
use nix::cmsg_space;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, SockaddrIn, SockaddrIn6,
    SockaddrStorage, bind, recvmsg, setsockopt, socket, sockopt,
};

use super::sys::{self, BATCH, Outgoing, RUN_MAX, Received};
use crate::proto::node::{Multicast, SendFailure, SocketId, SocketSpec};

/// Maximum length of a datagram.
const SLOT: usize = 65_536;
/// Kernel buffer size in each direction: what a ring with full windows can have in flight.
const BUFFER: usize = 8 << 20;
/// Above bulk traffic, below routing protocols.
const PRIORITY: i32 = 6;
/// IP type of service: asks routers for low delay.
const LOW_DELAY: i32 = 0x10;
/// Maximum bytes of a run: with headers, the kernel treats it as one IP packet.
const RUN_BYTES_MAX: usize = 65_000;
/// Maximum number of reports per call; the rest waits for the next one.
const REPORTS_MAX: usize = 256;

/// A datagram that was not delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// Its index in this call; `None` if it was sent in an earlier one.
    pub index: Option<usize>,
    /// The destination.
    pub to: SocketAddr,
    /// The kernel's error.
    pub error: Errno,
    /// The same error for the transport.
    pub failure: SendFailure,
}

/// A reusable buffer for received datagrams.
#[derive(Debug)]
pub(crate) struct Inbox {
    space: Box<[u8]>,
    got: Vec<Option<Received>>,
}

impl Default for Inbox {
    fn default() -> Self {
        Self {
            // Pages that no datagram has touched are not allocated.
            space: vec![0; SLOT * BATCH].into_boxed_slice(),
            got: Vec::with_capacity(BATCH),
        }
    }
}

impl Inbox {
    /// Senders and datagrams of the last call.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (SocketAddr, &[u8])> {
        let (slots, _) = self.space.as_chunks::<SLOT>();
        self.got.iter().zip(slots).flat_map(|(got, slot)| {
            let got = got.as_ref();
            let bytes = got.and_then(|got| slot.get(..got.len));
            got.zip(bytes).into_iter().flat_map(|(got, bytes)| {
                // An empty datagram would have no chunk, but none are sent.
                let datagrams = bytes.chunks(got.each.max(1));
                datagrams.map(|datagram| (got.from, datagram))
            })
        })
    }

    pub(super) fn clear(&mut self) {
        self.got.clear();
    }

    /// Whether more datagrams may be pending than fitted.
    pub(crate) fn is_full(&self) -> bool {
        self.got.len() == BATCH
    }
}

/// One socket.
#[derive(Debug)]
pub(crate) struct Socket {
    socket: UdpSocket,
    /// Whether the kernel accepts runs.
    takes_runs: Cell<bool>,
}

impl Socket {
    /// Opens a socket for the node.
    ///
    /// # Errors
    /// `AddrNotAvailable` if the host does not have the address, `AddrInUse` if another program
    /// uses the port.
    pub(crate) fn open(spec: &SocketSpec) -> io::Result<Self> {
        // Several clusters may share a group and port; the node's own port is exclusive.
        let is_group = spec.id == SocketId::Multicast;
        let socket = make(spec.bind.is_ipv4(), is_group)?;
        if spec.dont_fragment {
            set_mtu_probe(socket.as_fd(), spec.bind.is_ipv4())?;
        }
        socket.set_broadcast(spec.broadcast)?;
        bind(socket.as_raw_fd(), &SockaddrStorage::from(spec.bind))?;
        if let Some(group) = &spec.multicast {
            if is_group {
                join(&socket, group)?;
            }
            send_to_group(&socket, group)?;
        }
        // Datagrams that may be fragmented can need it one by one, which runs do not allow.
        let takes_runs = sys::join_runs(socket.as_fd()) && spec.dont_fragment;
        Ok(Self {
            socket,
            takes_runs: Cell::new(takes_runs),
        })
    }

    /// Marks all packets with a code point (RFC 2474).
    pub(super) fn mark(&self, dscp: u8) -> io::Result<()> {
        let class = i32::from(dscp) << 2;
        if self.socket.local_addr()?.is_ipv4() {
            setsockopt(&self.socket, sockopt::Ipv4Tos, &class)?;
        } else {
            setsockopt(&self.socket, sockopt::Ipv6TClass, &class)?;
        }
        // The kernel derives another priority from the type of service.
        setsockopt(&self.socket, sockopt::Priority, &PRIORITY).ok();
        Ok(())
    }

    /// Receives pending datagrams. Never blocks; the inbox is empty afterwards if there were none.
    ///
    /// # Errors
    /// If the socket is unusable.
    pub(crate) fn receive(&self, inbox: &mut Inbox, failures: &mut Vec<Failure>) -> io::Result<()> {
        // Each report makes one call fail, so the number of attempts is bounded.
        for _ in 0..REPORTS_MAX {
            match sys::receive(self.socket.as_fd(), &mut inbox.space, SLOT, &mut inbox.got) {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.take_reports(failures);
                    if is_fatal(&error) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    /// Sends datagrams; returns how many are finished, sent or failed. If some remain, the socket's
    /// buffer or the interface's queue is full. With `each_alone`, no runs are used.
    pub(crate) fn send(
        &self,
        datagrams: &[Outgoing<'_>],
        each_alone: bool,
        failures: &mut Vec<Failure>,
    ) -> usize {
        let mut done = 0;
        let mut again = None;
        // Datagrams before this index are sent individually.
        let mut alone = if each_alone { datagrams.len() } else { 0 };
        while let Some(rest) = datagrams.get(done..).filter(|rest| !rest.is_empty()) {
            let lonely = if self.takes_runs.get() {
                alone.saturating_sub(done)
            } else {
                rest.len()
            };
            match sys::send(self.socket.as_fd(), runs(rest, lonely)) {
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if has_no_room(&error) => return done,
                Err(error) => {
                    let errno = error.raw_os_error().map_or(Errno::EIO, Errno::from_raw);
                    let to = rest.first().map(|datagram| datagram.to);
                    let before = failures.len();
                    // The port is not always reported.
                    let ip = to.map(|to| to.ip());
                    let own = self.take_reports(failures);
                    let own = own.filter(|own| Some(own.to.ip()) == ip);
                    let refused = runs(rest, lonely).next().map_or(1, <[_]>::len);
                    if refused > 1 {
                        alone = done + refused;
                        // The route does not support runs at all.
                        self.takes_runs.set(errno != Errno::EIO);
                        continue;
                    }
                    let is_late = own.is_none() && failures.len() > before;
                    // Errors of earlier datagrams may also arrive without a report.
                    if own.is_none() && again != Some(done) {
                        again = Some(done);
                        continue;
                    }
                    let failure = match own.map(|own| own.failure) {
                        Some(failure) => failure,
                        None => match classify(errno, None) {
                            // The error may belong to another datagram.
                            SendFailure::LinkUnusable if is_late => SendFailure::Other,
                            SendFailure::TooLarge { .. } if is_late => {
                                SendFailure::ReportedTooLarge
                            }
                            failure => failure,
                        },
                    };
                    failures.extend(to.map(|to| Failure {
                        index: Some(done),
                        to,
                        error: errno,
                        failure,
                    }));
                    done += 1;
                }
            }
        }
        done
    }

    /// Drains the error queue: adds the failures of earlier datagrams, and returns the host's own
    /// error for the one that was just rejected.
    pub(crate) fn take_reports(&self, failures: &mut Vec<Failure>) -> Option<Failure> {
        let mut own = None;
        for _ in 0..REPORTS_MAX {
            let Some((report, is_local)) = self.report() else {
                break;
            };
            if is_local {
                own = Some(report);
            } else {
                failures.push(report);
            }
        }
        own
    }

    fn report(&self) -> Option<(Failure, bool)> {
        // The header of the rejected packet is included but not used.
        let mut head = [0; 64];
        let mut parts = [IoSliceMut::new(&mut head)];
        let mut space = cmsg_space!([u8; 128]);
        let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
        let fd = self.socket.as_raw_fd();
        let message = recvmsg::<SockaddrStorage>(fd, &mut parts, Some(&mut space), flags).ok()?;
        let to = message.address.as_ref().and_then(socket_address)?;
        message.cmsgs().ok()?.find_map(|item| {
            let (report, sender) = match item {
                ControlMessageOwned::Ipv4RecvErr(report, sender) => (
                    report,
                    sender.map(|it| IpAddr::V4(SockaddrIn::from(it).ip())),
                ),
                ControlMessageOwned::Ipv6RecvErr(report, sender) => (
                    report,
                    sender.map(|it| IpAddr::V6(SockaddrIn6::from(it).ip())),
                ),
                _ => return None,
            };
            let number = i32::try_from(report.ee_errno).ok()?;
            let error = Errno::from_raw(number);
            let mtu = u16::try_from(report.ee_info).ok().filter(|mtu| *mtu != 0);
            let is_local = report.ee_origin == libc::SO_EE_ORIGIN_LOCAL;
            // Remote reports may be forged: the failure is accepted, but not the MTU.
            let failure = match classify(error, mtu.filter(|_| is_local)) {
                SendFailure::LinkUnusable if !is_local => SendFailure::Reported,
                // A router knows nothing about the programs of the host.
                SendFailure::Refused if sender != Some(to.ip()) => SendFailure::Reported,
                SendFailure::TooLarge { .. } if !is_local => SendFailure::ReportedTooLarge,
                failure => failure,
            };
            Some((
                Failure {
                    index: None,
                    to,
                    error,
                    failure,
                },
                is_local,
            ))
        })
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Splits datagrams into runs; each of the first `lonely` is its own run.
fn runs<'a, 'b>(
    mut rest: &'b [Outgoing<'a>],
    mut lonely: usize,
) -> impl Iterator<Item = &'b [Outgoing<'a>]> {
    iter::from_fn(move || {
        let len = if lonely > 0 { 1 } else { run_len(rest) };
        lonely = lonely.saturating_sub(1);
        let (run, behind) = rest.split_at_checked(len)?;
        rest = behind;
        Some(run)
    })
}

/// Length of the first run, at least 1.
fn run_len(datagrams: &[Outgoing<'_>]) -> usize {
    let Some(first) = datagrams.first() else {
        return 1;
    };
    let each = first.bytes.len().max(1);
    let most = RUN_MAX.min(RUN_BYTES_MAX / each).max(1);
    let alike = |other: &&Outgoing<'_>| other.to == first.to && other.bytes.len() == each;
    let whole = datagrams.iter().take(most).take_while(alike).count().max(1);
    let last = datagrams.get(whole).filter(|last| {
        whole < most && last.to == first.to && (1..each).contains(&last.bytes.len())
    });
    whole + usize::from(last.is_some())
}

fn make(v4: bool, shared: bool) -> io::Result<UdpSocket> {
    let family = if v4 {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let fd = socket(family, SockType::Datagram, flags, None)?;
    if v4 {
        setsockopt(&fd, sockopt::Ipv4RecvErr, &true)?;
        setsockopt(&fd, sockopt::Ipv4Tos, &LOW_DELAY).ok();
    } else {
        setsockopt(&fd, sockopt::Ipv6V6Only, &true)?;
        setsockopt(&fd, sockopt::Ipv6RecvErr, &true)?;
    }
    if shared {
        setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    }
    // Any size that the system grants is enough to work; more is better.
    if setsockopt(&fd, sockopt::RcvBufForce, &BUFFER).is_err() {
        setsockopt(&fd, sockopt::RcvBuf, &BUFFER).ok();
    }
    if setsockopt(&fd, sockopt::SndBufForce, &BUFFER).is_err() {
        setsockopt(&fd, sockopt::SndBuf, &BUFFER).ok();
    }
    setsockopt(&fd, sockopt::Priority, &PRIORITY).ok();
    Ok(UdpSocket::from(fd))
}

fn join(socket: &UdpSocket, group: &Multicast) -> io::Result<()> {
    match (group.group, group.interface) {
        (IpAddr::V4(to), IpAddr::V4(on)) if to.is_multicast() => socket.join_multicast_v4(&to, &on),
        (IpAddr::V6(to), on) if to.is_multicast() => {
            socket.join_multicast_v6(&to, interface_of(on)?)
        }
        _ => Ok(()),
    }
}

/// Multicast leaves through the right interface with the configured TTL and is not looped back: the
/// node delivers its own messages internally.
fn send_to_group(socket: &UdpSocket, group: &Multicast) -> io::Result<()> {
    match group.interface {
        IpAddr::V4(on) => {
            socket.set_multicast_ttl_v4(group.ttl.into())?;
            socket.set_multicast_loop_v4(false)?;
            sys::set_multicast_interface_v4(socket.as_fd(), on)
        }
        on @ IpAddr::V6(_) => {
            setsockopt(socket, sockopt::Ipv6MulticastHops, &group.ttl.into())?;
            socket.set_multicast_loop_v6(false)?;
            sys::set_multicast_interface_v6(socket.as_fd(), interface_of(on)?)
        }
    }
}

/// The index of the interface with this address.
fn interface_of(address: IpAddr) -> io::Result<u32> {
    let mut interfaces = nix::ifaddrs::getifaddrs()?;
    let has = |storage: &SockaddrStorage| {
        socket_address(storage).is_some_and(|found| found.ip() == address)
    };
    let found = interfaces.find(|interface| interface.address.as_ref().is_some_and(has));
    let name = found.ok_or(io::ErrorKind::AddrNotAvailable)?.interface_name;
    Ok(nix::net::if_::if_nametoindex(name.as_str())?)
}

fn classify(error: Errno, mtu: Option<u16>) -> SendFailure {
    match error {
        Errno::EMSGSIZE => SendFailure::TooLarge { mtu },
        Errno::ENETDOWN
        | Errno::ENETUNREACH
        | Errno::EHOSTDOWN
        | Errno::EHOSTUNREACH
        | Errno::EADDRNOTAVAIL
        | Errno::ENODEV
        // The socket is bound to an address that the host has lost.
        | Errno::EINVAL => SendFailure::LinkUnusable,
        Errno::ECONNREFUSED => SendFailure::Refused,
        _ => SendFailure::Other,
    }
}

/// Whether the datagram was rejected only temporarily.
fn has_no_room(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock || error.raw_os_error() == Some(libc::ENOBUFS)
}

/// Whether the error concerns the descriptor rather than a datagram.
fn is_fatal(error: &io::Error) -> bool {
    let number = error.raw_os_error().map(Errno::from_raw);
    matches!(
        number,
        Some(Errno::EBADF | Errno::ENOTSOCK | Errno::EFAULT | Errno::ENOMEM)
    )
}

#[cfg(test)]
pub(super) mod tests;
