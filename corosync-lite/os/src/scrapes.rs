//! As much of HTTP as a scrape needs. No client waits for another one.

use std::{
    collections::VecDeque,
    convert::Infallible,
    io::{self, ErrorKind, Read, Write},
    net::TcpListener,
    os::{fd::AsFd, unix::net::UnixListener},
};

use bytes::{Buf as _, Bytes};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
};

/// Most connections; a further one closes the oldest.
const CLIENTS_MAX: usize = 64;
/// Longest request in bytes.
const REQUEST_MAX: usize = 16 << 10;

trait Stream: Read + Write + AsFd {}

impl<T: Read + Write + AsFd> Stream for T {}

struct Client {
    stream: Box<dyn Stream>,
    request: Vec<u8>,
    /// What is left to send, once the request is complete.
    response: Option<Bytes>,
}

/// Answers each GET on these listeners with `text`, whatever its path.
///
/// # Errors
/// If the listeners cannot be waited for.
pub fn answer_scrapes(
    local: Option<&UnixListener>,
    port: Option<&TcpListener>,
    text: &mut dyn FnMut() -> String,
) -> io::Result<Infallible> {
    local.map(|it| it.set_nonblocking(true)).transpose()?;
    port.map(|it| it.set_nonblocking(true)).transpose()?;
    let mut clients = VecDeque::new();
    loop {
        let listeners = local
            .map(AsFd::as_fd)
            .into_iter()
            .chain(port.map(AsFd::as_fd));
        let listeners = listeners.map(|it| PollFd::new(it, PollFlags::POLLIN));
        let mut waiting: Vec<_> = listeners
            .chain(clients.iter().map(Client::interest))
            .collect();
        match poll(&mut waiting, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        drop(waiting);
        if let Some(Ok((stream, _))) = local.map(UnixListener::accept)
            && stream.set_nonblocking(true).is_ok()
        {
            clients.push_back(Client::new(Box::new(stream)));
        }
        if let Some(Ok((stream, _))) = port.map(TcpListener::accept)
            && stream.set_nonblocking(true).is_ok()
        {
            clients.push_back(Client::new(Box::new(stream)));
        }
        let is_waiting = |error: io::Error| error.kind() == ErrorKind::WouldBlock;
        clients.retain_mut(|client| client.advance(text).is_err_and(is_waiting));
        clients.drain(..clients.len().saturating_sub(CLIENTS_MAX));
    }
}

impl Client {
    fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            request: Vec::new(),
            response: None,
        }
    }

    fn interest(&self) -> PollFd<'_> {
        let event = match self.response {
            None => PollFlags::POLLIN,
            Some(_) => PollFlags::POLLOUT,
        };
        PollFd::new(self.stream.as_fd(), event)
    }

    /// Succeeds when the whole response is sent.
    fn advance(&mut self, text: &mut dyn FnMut() -> String) -> io::Result<()> {
        while self.response.is_none() {
            let mut part = [0; 2048];
            let count = self.stream.read(&mut part)?;
            if count == 0 || self.request.len() > REQUEST_MAX {
                return Err(ErrorKind::InvalidData.into());
            }
            self.request.extend_from_slice(&part[..count]);
            if self.request.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
                self.response = Some(response(&self.request, text).into());
            }
        }
        while let Some(rest) = self.response.as_mut().filter(|rest| !rest.is_empty()) {
            let count = self.stream.write(rest)?;
            rest.advance(count);
        }
        Ok(())
    }
}

fn response(request: &[u8], text: &mut dyn FnMut() -> String) -> String {
    let (status, text) = if request.starts_with(b"GET ") {
        ("200 OK", text())
    } else {
        ("405 Method Not Allowed\r\nAllow: GET", String::new())
    };
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{text}",
        text.len()
    )
}
