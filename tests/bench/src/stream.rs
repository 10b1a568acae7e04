//! A TCP stream that uses all remaining bandwidth, as a backup does.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use lab::wait::eventually;
use lab::{Host, Program};

/// First argument that makes the program run as one end of a stream.
pub const STREAM_OPTION: &str = "--stream";
/// Port of the first stream.
const FIRST_PORT: usize = 20_000;
/// Time limit for the start of each end.
const START_DEADLINE: Duration = Duration::from_secs(30);

/// Starts both ends of a stream over the first link. `program` calls [`run_stream`] if asked to.
pub(super) fn start(program: &Path, index: usize, from: &Host, to: &Host) -> Result<[Program; 2]> {
    let port = (FIRST_PORT + index).to_string();
    let start = |host: &Host, peer: &str, state: &str| {
        let end = host.start("stream", program, &[STREAM_OPTION, &port, peer])?;
        let list = format!("ss -Htn state {state} '( sport = {port} or dport = {port} )'");
        let is_listed = || host.sh_ok(&list).is_ok_and(|found| !found.is_empty());
        let what = format!("a socket that is {state}");
        eventually(START_DEADLINE, &what, is_listed).map(|()| end)
    };
    let receiver = start(to, "", "listening")?;
    Ok([receiver, start(from, &to.address(0), "established")?])
}

/// Runs one end of a stream until the program is killed: sends if `to` is an address, receives if
/// it is empty.
///
/// # Errors
/// If the connection fails.
pub fn run_stream(port: usize, to: &Path) -> Result<()> {
    let mut buffer = vec![0x5a; 64 << 10];
    let port = u16::try_from(port)?;
    let to = to.to_str().context("the address is not valid UTF-8")?;
    if to.is_empty() {
        let (mut stream, _) = TcpListener::bind(("0.0.0.0", port))?.accept()?;
        while stream.read(&mut buffer)? > 0 {}
        return Ok(());
    }
    let mut stream = TcpStream::connect((to, port))?;
    loop {
        stream.write_all(&buffer)?;
    }
}
