//! Channels over datagram sockets, as a client uses them: what servers offer if their configuration says
//! `qb_ipc_type: socket`.
//!
//! A message is a datagram. A small file holds the word of flow control. Whether the server lives is
//! told by the stream of the handshake alone.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixStream};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{MsgFlags, recv, setsockopt, sockopt};

use super::wire::abstract_name;

/// Where the word of flow control is in the file.
const FLOW_CONTROL: u64 = 4;

/// Requests out, responses in.
#[derive(Debug)]
pub(super) struct Datagrams {
    socket: UnixDatagram,
    control: File,
}

impl Datagrams {
    /// Opens what the server made: `control` is a path, `base` begins the names of the sockets.
    pub(super) fn open(control: &str, base: &str, longest: usize) -> io::Result<Self> {
        Ok(Self {
            control: File::open(control)?,
            socket: connect(
                &format!("{base}-response"),
                &format!("{base}-request"),
                longest,
            )?,
        })
    }

    pub(super) fn flow_control(&self) -> io::Result<u32> {
        let mut word = [0; 4];
        self.control.read_exact_at(&mut word, FLOW_CONTROL)?;
        Ok(u32::from_ne_bytes(word))
    }

    /// Sends one message; false when there is no room for it now.
    pub(super) fn put(&self, parts: &[&[u8]]) -> io::Result<bool> {
        match self.socket.send(&parts.concat()) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(super) fn take(&self, message: &mut Vec<u8>) -> io::Result<bool> {
        receive(&self.socket, message)
    }

    /// Sleeps until there is a message to take, or for `timeout`.
    pub(super) fn wait(&self, timeout: Duration) {
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        // Whoever waits looks again in any case.
        poll(
            &mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)],
            timeout,
        )
        .ok();
    }
}

/// Events in.
#[derive(Debug)]
pub(super) struct EventSocket {
    socket: UnixDatagram,
    /// Readable when there is an event, or when the server closed its stream.
    both: Epoll,
}

impl EventSocket {
    pub(super) fn open(base: &str, stream: &UnixStream, longest: usize) -> io::Result<Self> {
        let socket = connect(
            &format!("{base}-event"),
            &format!("{base}-event-tx"),
            longest,
        )?;
        let both = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        both.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
        both.add(stream, EpollEvent::new(EpollFlags::EPOLLRDHUP, 1))?;
        Ok(Self { socket, both })
    }

    pub(super) fn take(&self, message: &mut Vec<u8>) -> io::Result<bool> {
        receive(&self.socket, message)
    }
}

impl AsFd for EventSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.both.0.as_fd()
    }
}

/// A socket under a name of the client's, from which only the server is heard.
fn connect(own: &str, server: &str, longest: usize) -> io::Result<UnixDatagram> {
    let address = |name: &str| SocketAddr::from_abstract_name(abstract_name(name));
    let socket = UnixDatagram::bind_addr(&address(own)?)?;
    socket.connect_addr(&address(server)?)?;
    socket.set_nonblocking(true)?;
    // The system may allow less; a message that is too long is refused when it is sent.
    setsockopt(&socket, sockopt::SndBuf, &longest).ok();
    setsockopt(&socket, sockopt::RcvBuf, &longest).ok();
    Ok(socket)
}

/// Takes the next datagram into `message`; false when there is none.
fn receive(socket: &UnixDatagram, message: &mut Vec<u8>) -> io::Result<bool> {
    let length = match recv(
        socket.as_raw_fd(),
        &mut [],
        MsgFlags::MSG_PEEK | MsgFlags::MSG_TRUNC,
    ) {
        Ok(length) => length,
        Err(Errno::EAGAIN) => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    message.resize(length, 0);
    let length = socket.recv(message)?;
    message.truncate(length);
    Ok(true)
}
