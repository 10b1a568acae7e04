//! A TCP stream that uses all remaining bandwidth, as a backup does.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use anyhow::{Context, Result};

/// First argument that makes the program run as one end of a stream.
pub const STREAM_OPTION: &str = "--stream";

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
