//! Client of `rrdcached`, which collects updates in memory and writes them together.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::{fd::AsRawFd as _, unix::net::UnixStream},
    path::Path,
    time::Duration,
};

use nix::sys::{
    socket::{
        AddressFamily, SockFlag, SockType, UnixAddr, connect, setsockopt, socket,
        sockopt::SendTimeout,
    },
    time::TimeVal,
};

/// Maximum length of a response line. Those to updates repeat the path.
const LINE_LEN_MAX: u64 = 8192;

/// One update of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Update<'a> {
    /// Absolute path without white space.
    pub(super) file: &'a str,
    /// Time and readings.
    pub(super) values: &'a str,
}

/// A rejected update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejected {
    /// Its position in the request.
    pub(super) at: usize,
    /// What `rrdcached` says about it.
    pub(super) reason: String,
}

/// A connection to `rrdcached`.
#[derive(Debug)]
pub(super) struct Client(BufReader<UnixStream>);

impl Client {
    /// Connects to the socket. This and each later step fails if it takes longer than `timeout`.
    pub(super) fn connect(path: &Path, timeout: Duration) -> io::Result<Self> {
        let socket = socket(
            AddressFamily::Unix,
            SockType::Stream,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;
        // It also limits the time for which a daemon that hangs lets clients wait for a connection.
        let limit = TimeVal::from(libc::timeval {
            tv_sec: timeout.as_secs().try_into().unwrap_or(libc::time_t::MAX),
            tv_usec: timeout.subsec_micros().into(),
        });
        setsockopt(&socket, SendTimeout, &limit)?;
        connect(socket.as_raw_fd(), &UnixAddr::new(path)?)?;
        let stream = UnixStream::from(socket);
        stream.set_read_timeout(Some(timeout))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends updates in one go. After an error, the connection cannot be used any more, and it is
    /// unknown which of them were accepted.
    pub(super) fn update(&mut self, updates: &[Update<'_>]) -> io::Result<Vec<Rejected>> {
        self.0.get_mut().write_all(b"BATCH\n")?;
        if self.status()? != 0 {
            return Err(io::Error::other("it accepts no batches"));
        }
        let mut request = String::new();
        for Update { file, values } in updates {
            request.extend(["UPDATE ", file, " ", values, "\n"]);
        }
        request.push_str(".\n");
        self.0.get_mut().write_all(request.as_bytes())?;
        let rejected = usize::try_from(self.status()?).map_err(io::Error::other)?;
        if rejected > updates.len() {
            return Err(malformed());
        }
        (0..rejected).map(|_| self.rejected()).collect()
    }

    /// The number at the start of a response: of errors or further lines, or below 0 for a failure.
    fn status(&mut self) -> io::Result<i64> {
        let line = self.line()?;
        let number = line.split(' ').next().and_then(|word| word.parse().ok());
        number.ok_or_else(malformed)
    }

    fn rejected(&mut self) -> io::Result<Rejected> {
        let line = self.line()?;
        let (number, reason) = line.split_once(' ').ok_or_else(malformed)?;
        let number: usize = number.parse().map_err(|_| malformed())?;
        Ok(Rejected {
            at: number.checked_sub(1).ok_or_else(malformed)?,
            reason: reason.to_owned(),
        })
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        self.0
            .by_ref()
            .take(LINE_LEN_MAX)
            .read_until(b'\n', &mut line)?;
        if line.pop() != Some(b'\n') {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed response")
}

#[cfg(test)]
mod tests {
    use std::{
        os::unix::net::UnixListener,
        thread::{self, JoinHandle},
    };

    use super::*;

    const UPDATES: [Update<'_>; 3] = [
        update("/db/pve-vm-9.0/100", "9:1:U"),
        update("/db/pve-vm-9.0/101", "9:2:U"),
        update("/db/pve-vm-9.0/102", "9:3:U"),
    ];

    const fn update(file: &'static str, values: &'static str) -> Update<'static> {
        Update { file, values }
    }

    /// Accepts a connection, sends `first`, reads the updates, sends `second`. Returns what it read.
    fn mock(socket: &Path, first: &'static str, second: &'static str) -> JoinHandle<String> {
        let listener = UnixListener::bind(socket).unwrap();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
            let mut read = lines.next().unwrap().unwrap();
            stream.write_all(first.as_bytes()).unwrap();
            for line in lines.map_while(Result::ok) {
                read.extend(["\n", &line]);
                if line == "." {
                    stream.write_all(second.as_bytes()).unwrap();
                    break;
                }
            }
            read
        })
    }

    fn update_with(
        first: &'static str,
        second: &'static str,
    ) -> (io::Result<Vec<Rejected>>, String) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let mock = mock(&socket, first, second);
        let mut client = Client::connect(&socket, Duration::from_secs(60)).unwrap();
        let result = client.update(&UPDATES);
        drop(client);
        (result, mock.join().unwrap())
    }

    const GO_AHEAD: &str = "0 Go ahead.  End with dot '.' on its own line.\n";

    #[test]
    fn updates_travel_together_and_rejections_return() {
        let second = "2 errors\n1 illegal attempt to update\n3 No such file: /db/pve-vm-9.0/102\n";
        let (rejected, read) = update_with(GO_AHEAD, second);
        let [first, last] = &rejected.unwrap()[..] else {
            panic!("two were rejected");
        };
        assert_eq!((first.at, last.at), (0, 2));
        assert_eq!(first.reason, "illegal attempt to update");
        assert_eq!(last.reason, "No such file: /db/pve-vm-9.0/102");
        assert_eq!(
            read,
            "BATCH\nUPDATE /db/pve-vm-9.0/100 9:1:U\nUPDATE /db/pve-vm-9.0/101 9:2:U\n\
             UPDATE /db/pve-vm-9.0/102 9:3:U\n."
        );
    }

    #[test]
    fn malformed_responses_are_errors() {
        for (first, second) in [
            ("-1 Unknown command: BATCH\n", ""),
            ("\n", ""),
            (GO_AHEAD, ""),
            (GO_AHEAD, "0 errors"),
            (GO_AHEAD, "-1 errors\n"),
            (GO_AHEAD, "4 errors\n1 a\n2 b\n3 c\n4 d\n"),
            (GO_AHEAD, "1 errors\n0 a\n"),
            (GO_AHEAD, "1 errors\na\n"),
        ] {
            let (result, _) = update_with(first, second);
            assert!(result.is_err(), "{first:?} {second:?}");
        }
    }

    #[test]
    fn silent_rrdcached_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        // No process accepts connections; some clients wait for that.
        let _listener = UnixListener::bind(&socket).unwrap();
        let mut client = Client::connect(&socket, Duration::from_millis(20)).unwrap();
        let error = client.update(&UPDATES).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }
}
