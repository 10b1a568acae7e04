//! `mtunnel`: the remote end of a migration over SSH. Reports the address for it, keeps a tunnel
//! open, or pipes data from a port to a command.
//!
//! The other side parses the output line by line: these texts are part of the protocol.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::Duration;

use ipnet::IpNet;
use nix::net::if_::InterfaceFlags;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use pmxcfs_client::mount::State;

use crate::cli::Mtunnel;
use crate::error::{CommandError, CommandResult};
use crate::host::network::{interface_addresses, ports};
use crate::host::{Host, command, pve};

/// How long the other side may take to connect.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Serves a request of the other side.
///
/// # Errors
/// If there is no suitable address, no connection arrives, or the command fails.
pub(crate) fn run(host: &Host, args: &Mtunnel) -> CommandResult {
    let mut input = io::stdin().lock();
    tunnel(host, args, &mut input, &mut io::stdout())
}

fn tunnel(
    host: &Host,
    args: &Mtunnel,
    input: &mut dyn BufRead,
    output: &mut dyn Write,
) -> CommandResult {
    if pve::state(&host.paths) != State::Writable {
        // Not an error: the other side parses this line.
        return send(output, "no quorum\n");
    }
    if args.get_migration_ip {
        if args.run_command {
            return Err(CommandError::refused(
                "cannot use --run-command with --get_migration_ip",
            ));
        }
        return match migration_address(host, args.migration_network)? {
            Some(ip) => send(output, &format!("ip: '{ip}'\n")),
            None => send(output, "no ip\n"),
        };
    }
    if args.run_command {
        let (program, rest) = args
            .extra_args
            .split_first()
            .ok_or_else(|| CommandError::refused("missing command"))?;
        let ip = match migration_address(host, args.migration_network)? {
            Some(ip) => ip,
            None => host.address()?,
        };
        let stream = accept(host, ip, output)?;
        let mut command = Command::new(program);
        command.args(rest).env("PATH", command::PATH);
        return run_with(command, program, stream);
    }
    send(output, "tunnel online\n")?;
    wait_for_quit(input)
}

/// The address for migrations: this node's address in the given or the configured network.
fn migration_address(host: &Host, given: Option<IpNet>) -> CommandResult<Option<IpAddr>> {
    let network = match given {
        Some(network) => Some(network),
        None => pve::datacenter(&host.paths)?.migration_network,
    };
    let Some(network) = network else {
        return Ok(None);
    };
    let addresses = interface_addresses(InterfaceFlags::IFF_UP).map_err(|error| {
        CommandError::failed(format!("cannot list this node's addresses: {error}"))
    })?;
    only_address(network, addresses)
        .map(Some)
        .map_err(|failure| failure.context("could not get migration ip"))
}

fn only_address(network: IpNet, addresses: Vec<IpAddr>) -> CommandResult<IpAddr> {
    let inside = addresses.into_iter().filter(|ip| network.contains(ip));
    let inside: BTreeSet<IpAddr> = inside.collect();
    let mut inside = inside.into_iter();
    match (inside.next(), inside.next()) {
        (Some(ip), None) => Ok(ip),
        (None, _) => Err(CommandError::failed(format!(
            "no IP address configured on local node for network '{network}'"
        ))),
        (Some(_), Some(_)) => Err(CommandError::failed(format!(
            "multiple, different, IP address configured for network '{network}'"
        ))),
    }
}

/// Reports the port to the other side, and waits for its connection.
fn accept(host: &Host, ip: IpAddr, output: &mut dyn Write) -> CommandResult<TcpStream> {
    let listener = ports::listen(&host.paths, ip)?;
    let port = listener.local_addr().map_err(no_connection)?.port();
    send(output, &format!("{ip}\n{port}\n"))?;
    accept_within(&listener, TIMEOUT)
}

fn accept_within(listener: &TcpListener, limit: Duration) -> CommandResult<TcpStream> {
    let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
    let mut waiting = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
    let ready = poll(&mut waiting, timeout);
    match ready.map_err(io::Error::from).map_err(no_connection)? {
        0 => Err(CommandError::failed(format!(
            "timed out waiting for client: no connection within {} seconds; check for a firewall \
             between the nodes",
            limit.as_secs()
        ))),
        _ => Ok(listener.accept().map_err(no_connection)?.0),
    }
}

fn no_connection(error: impl std::fmt::Display) -> CommandError {
    CommandError::failed(format!("cannot accept the connection: {error}"))
}

/// Runs a command with a connection as its standard input.
fn run_with(mut command: Command, shown: &str, stream: TcpStream) -> CommandResult {
    command.stdin(OwnedFd::from(stream));
    let child = command.spawn();
    // Only the command holds the connection, so it closes when the command exits.
    let mut child = child.map_err(|error| CommandError::failed(format!("'{shown}': {error}")))?;
    drop(command);
    let status = child.wait();
    let status = status.map_err(|error| CommandError::failed(format!("'{shown}': {error}")))?;
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(CommandError::failed(format!("'{shown}': exit code {code}"))),
        (None, signal) => Err(CommandError::failed(format!(
            "'{shown}': got signal {}",
            signal.unwrap_or_default()
        ))),
    }
}

/// Reads until the other side sends `quit` or disconnects.
fn wait_for_quit(input: &mut dyn BufRead) -> CommandResult {
    for line in input.split(b'\n') {
        match line {
            Ok(line) if line != b"quit" => {}
            Ok(_) => break,
            Err(error) => {
                return Err(CommandError::failed(format!(
                    "cannot read the input: {error}"
                )));
            }
        }
    }
    Ok(())
}

fn send(output: &mut dyn Write, text: &str) -> CommandResult {
    let written = output
        .write_all(text.as_bytes())
        .and_then(|()| output.flush());
    written.map_err(|error| CommandError::failed(format!("cannot write the result: {error}")))
}

#[cfg(test)]
mod tests;
