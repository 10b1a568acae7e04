use std::fs;
use std::io::Read as _;
use std::net::Ipv4Addr;
use std::thread;

use super::*;
use crate::cli::Command;
use crate::error::code;
use crate::host::test_node::TestNode;
use crate::test_support::{AssertText as _, command};

/// A node with quorum.
fn node(datacenter: &str) -> TestNode {
    let node = TestNode::mounted(&["var/lock", "var/tmp"]);
    node.write("etc/pve/datacenter.cfg", datacenter);
    node
}

fn said(node: &Host, args: &Mtunnel, input: &str) -> CommandResult<String> {
    let mut output = Vec::new();
    tunnel(node, args, &mut input.as_bytes(), &mut output)?;
    Ok(String::from_utf8(output).unwrap())
}

fn args(options: &str) -> Mtunnel {
    match command(&format!("mtunnel {options}")) {
        Command::Mtunnel(args) => args,
        other => panic!("{other:?}"),
    }
}

#[test]
fn mtunnel_reports_missing_quorum_and_succeeds() {
    let node = node("");
    fs::remove_file(node.paths.pve("local")).unwrap();
    assert_eq!(said(&node, &args(""), ""), Ok("no quorum\n".to_owned()));
}

#[test]
fn migration_address_is_in_network() {
    let ask = |option: &str, datacenter: &str| {
        let args = args(&format!("--get_migration_ip {option}"));
        said(&node(datacenter), &args, "")
    };
    let loopback = "ip: '127.0.0.1'\n".to_owned();
    let given = ask("--migration_network 127.0.0.0/8", "");
    assert_eq!(given, Ok(loopback.clone()));
    assert_eq!(ask("", "migration: network=127.0.0.0/8"), Ok(loopback));
    assert_eq!(ask("", "migration: insecure"), Ok("no ip\n".to_owned()));
    assert_eq!(ask("", ""), Ok("no ip\n".to_owned()));
    let none = ask("--migration_network 203.0.113.0/24", "").unwrap_err();
    none.assert_is(
        "could not get migration ip: no IP address configured on local node for network \
         '203.0.113.0/24'",
    );
}

#[test]
fn migration_address_must_be_unique() {
    let network = "10.0.0.0/8".parse().unwrap();
    let ip = |last| IpAddr::from(Ipv4Addr::new(10, 0, 0, last));
    assert_eq!(only_address(network, vec![ip(1), ip(1)]), Ok(ip(1)));
    let two = only_address(network, vec![ip(1), ip(2)]).unwrap_err();
    two.assert_is("multiple, different, IP address configured for network '10.0.0.0/8'");
}

#[test]
fn mtunnel_modes_exclude_each_other() {
    let refused = |options| said(&node(""), &args(options), "").unwrap_err();
    let both = refused("--get_migration_ip --run-command");
    assert_eq!(both.code(), code::REFUSED);
    both.assert_is("cannot use --run-command with --get_migration_ip");
    refused("--run-command").assert_is("missing command");
}

#[test]
fn tunnel_ends_with_quit_or_input() {
    let node = node("");
    let online = Ok("tunnel online\n".to_owned());
    assert_eq!(said(&node, &args(""), "ping\nquit\n"), online);
    assert_eq!(said(&node, &args(""), ""), online);
    let mut rest: &[u8] = b"\xff\nquit\nmore";
    tunnel(&node, &args(""), &mut rest, &mut Vec::new()).unwrap();
    assert_eq!(rest, b"more");
}

/// Forwards the output as soon as both lines are complete.
struct Lines(std::sync::mpsc::Sender<String>);

impl Write for Lines {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let lines = String::from_utf8(text.to_vec()).unwrap();
        self.0.send(lines).unwrap();
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn command_receives_data_from_port() {
    let node = node("");
    let copy = node.paths.at("copy");
    let script = |end: &str| Mtunnel {
        extra_args: ["sh", "-c", &format!("cat >'{}'; {end}", copy.display())]
            .map(str::to_owned)
            .into(),
        ..args("--run-command --migration_network 127.0.0.0/8")
    };
    for (end, expected) in [
        ("exit 0", Ok(())),
        ("exit 3", Err("'sh': exit code 3")),
        ("kill -9 $$", Err("'sh': got signal 9")),
    ] {
        let (sender, lines) = std::sync::mpsc::channel();
        let sending = thread::spawn(move || {
            let lines: String = lines.recv().unwrap();
            let (ip, port) = lines.trim_end().split_once('\n').unwrap();
            let port: u16 = port.parse().unwrap();
            assert!((60000..60050).contains(&port), "{port}");
            let mut stream = TcpStream::connect((ip, port)).unwrap();
            stream.write_all(b"a disk").unwrap();
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            // Nothing is sent back: the command's output does not go to the connection.
            assert_eq!(stream.read(&mut [0]).unwrap(), 0);
        });
        let ended = tunnel(&node, &script(end), &mut io::empty(), &mut Lines(sender));
        let ended = ended.map_err(|failure| failure.to_string());
        assert_eq!(ended, expected.map_err(str::to_owned));
        sending.join().unwrap();
        assert_eq!(fs::read(&copy).unwrap(), b"a disk");
    }
}

#[test]
fn accept_has_time_limit() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let failure = accept_within(&listener, Duration::from_millis(10)).unwrap_err();
    failure.assert_starts_with("timed out waiting for client");
}
