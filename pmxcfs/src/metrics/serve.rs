//! Answers Prometheus, on a socket in the run-time directory and, if wanted, on a port.

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    os::unix::net::UnixListener,
    path::Path,
    thread,
};

use corosync_os::scrapes::answer_scrapes;

use super::METRICS;

/// Starts to answer, in a thread. What cannot be opened is logged: the daemon has more important
/// tasks.
pub(crate) fn serve(socket: &Path, port: Option<SocketAddr>) {
    // Left by the last daemon; there is only one for a run-time directory.
    fs::remove_file(socket).ok();
    let local =
        UnixListener::bind(socket).map_err(|error| format!("on '{}': {error}", socket.display()));
    let port = port.map(|port| {
        TcpListener::bind(port)
            .map_err(|error| format!("on '{port}': {error}; choose another port"))
    });
    let log = |error: &String| tracing::error!("cannot serve metrics {error}");
    let local = local.inspect_err(log).ok();
    let port = port.and_then(|port| port.inspect_err(log).ok());
    let run = move || {
        let text = &mut || METRICS.text(written_bytes());
        let Err(error) = answer_scrapes(local.as_ref(), port.as_ref(), text);
        tracing::error!("cannot serve metrics any longer: {error}");
    };
    if let Err(error) = thread::Builder::new().name("metrics".into()).spawn(run) {
        log(&error.to_string());
    }
}

/// Bytes that this process has caused to be written to disk.
fn written_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/io").ok()?;
    let mut lines = text.lines();
    lines.find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        net::TcpStream,
        os::unix::net::UnixStream,
    };

    use super::*;

    fn ask(mut stream: impl Read + Write, request: &str) -> String {
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    #[test]
    fn socket_and_port_answer_alike() {
        skip::own_process!();
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("metrics.sock");
        let free = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        serve(&socket, Some(free));
        let get = "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n";
        let connect = |_| UnixStream::connect(&socket).unwrap();
        let mut silent: Vec<_> = (0..100).map(connect).collect();
        for answer in [
            ask(UnixStream::connect(&socket).unwrap(), get),
            ask(TcpStream::connect(free).unwrap(), get),
        ] {
            let (head, text) = answer.split_once("\r\n\r\n").unwrap();
            assert!(head.starts_with("HTTP/1.1 200 OK"), "{head}");
            assert!(
                head.contains(&format!("Content-Length: {}\r\n", text.len())),
                "{head}"
            );
            assert!(text.contains("pmxcfs_quorate "), "{text}");
        }
        // The later clients did not have to wait until it was given up.
        assert!(ask(silent.pop().unwrap(), get).starts_with("HTTP/1.1 200 OK"));
        let refused = ask(
            UnixStream::connect(&socket).unwrap(),
            "POST / HTTP/1.1\r\n\r\n",
        );
        assert!(refused.starts_with("HTTP/1.1 405"), "{refused}");
    }
}
