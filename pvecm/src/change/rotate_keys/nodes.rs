//! The tasks of a key rotation, and how they get to the nodes: through their API, to this one like the others.
//!
//! Invariants: every task can be repeated. A task and its input go only to a server that has proved before that it
//! is the right node.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use clap::ValueEnum;
use corosync_os::locks::Unpoisoned as _;
use hyper::Method;
use serde::{Deserialize, Serialize};

use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::network::{API_PORT, PAGE_PORT, resolve};
use crate::host::remote::member::{Answer, MemberClient, REJECTED, SharedKey};
use crate::host::{Host, parallel, pve};

const PATH: &str = "/pvecm/member/rotate-keys";
/// How long a port may take to accept a connection.
const PROBE: Duration = Duration::from_secs(3);

/// Work on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Task {
    /// Returns the node's [`KeyState`].
    Inspect,
    /// Waits for earlier tasks, and fails if a command runs on the node, unless the input is its name.
    Idle,
    /// Fails if the node could not do its part. Returns its name if it needs `RootKey`.
    Check,
    /// Notes in the tree that a rotation has begun.
    Begin,
    /// Removes the SSH keys of removed nodes.
    Purge,
    /// Replaces root's SSH key if a removed node has it too.
    RootKey,
    /// Revokes all join tokens, and replaces the keys of tickets and CSRF tokens.
    Logins,
    /// Stores the input, in Base64, as the next key of Corosync.
    Stage,
    /// Has all nodes install and load the key whose digest is the input.
    Switch,
    /// Makes the stored key whose digest is the input the one that Corosync reads.
    Install,
    /// Has all members of the node's ring read their key.
    Reload,
    /// Deletes the stored keys.
    Discard,
    /// Creates a new CA, which signs at once. The old one is still trusted.
    Authority,
    /// Replaces the node's TLS key and certificate, and has its services load all new keys.
    Certify,
    /// Drops the old CA, and the note of `Begin`.
    Finish,
}

impl Task {
    /// Whether it is quick and takes no lock. `Switch` needs these tasks of its own node while it runs.
    pub(super) fn is_quick(self) -> bool {
        matches!(self, Self::Inspect | Self::Install | Self::Reload)
    }
}

impl std::str::FromStr for Task {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        <Self as ValueEnum>::from_str(text, false).map_err(|_| "not a task of rotate-keys")
    }
}

/// The output of a task, or why it has failed. The proof of the answer covers both.
pub(super) type Outcome = Result<String, String>;

/// What a node says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyState {
    pub(super) name: String,
    /// Digest of the key file that Corosync reads.
    pub(super) key: Option<String>,
    /// Digest of the next key, if one is stored.
    pub(super) next_key: Option<String>,
    /// How many steps of key changes its Corosync has announced since it started.
    pub(super) key_steps: Option<u64>,
    /// Whether it runs corosync-lite.
    pub(super) is_lite: bool,
    /// Whether it has quorum, and sees all nodes online.
    pub(super) sees_all: bool,
    /// The fingerprints of its root's SSH key.
    pub(super) root_keys: Vec<String>,
}

/// All nodes of the cluster.
pub(super) struct Nodes<'a> {
    pub(super) host: &'a Host,
    all: Vec<Peer>,
}

struct Peer {
    name: String,
    addresses: Vec<IpAddr>,
    /// Its server, once that has proved itself.
    member: Mutex<Option<MemberClient>>,
}

impl<'a> Nodes<'a> {
    pub(super) fn new(host: &'a Host, conf: &ClusterConf) -> Self {
        let members = pve::members(&host.paths).unwrap_or_default();
        let mut all = Vec::new();
        for node in conf.nodes() {
            let announced = members.address(&node.name);
            let links = node.addresses.values();
            let links = links.flat_map(|text| resolve(text).unwrap_or_default());
            let links = links.filter(|it| Some(*it) != announced);
            all.push(Peer {
                addresses: announced.into_iter().chain(links).collect(),
                name: node.name,
                member: Mutex::default(),
            });
        }
        Self { host, all }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.all.iter().map(|peer| peer.name.as_str())
    }

    /// Runs a task on one node; returns its output.
    pub(super) fn on(&self, name: &str, task: Task, input: &str) -> CommandResult<String> {
        let peer = self.all.iter().find(|peer| peer.name == name);
        let peer = peer.ok_or_else(|| CommandError::failed("it is not in corosync.conf"));
        let output = peer.and_then(|peer| peer.run(self.host, task, input));
        output.map_err(|failure| failure.context(format!("node '{name}'")))
    }

    /// Runs a task on all nodes at once; returns their outputs, or a line for each node that has failed.
    pub(super) fn on_all(&self, task: Task, input: &str) -> CommandResult<Vec<String>> {
        let (mut outputs, mut failures) = (Vec::new(), Vec::new());
        for result in parallel::map(&self.all, |peer| self.on(&peer.name, task, input)) {
            match result {
                Some(Ok(output)) => outputs.push(output),
                Some(Err(failure)) => failures.push(failure.to_string()),
                None => failures.push("a node could not be asked".to_owned()),
            }
        }
        match failures.is_empty() {
            true => Ok(outputs),
            false => Err(CommandError::failed(failures.join("\n"))),
        }
    }

    pub(super) fn inspect(&self) -> CommandResult<Vec<KeyState>> {
        let outputs = self.on_all(Task::Inspect, "")?;
        outputs.iter().map(|text| parsed(text)).collect()
    }
}

impl Peer {
    fn run(&self, host: &Host, task: Task, input: &str) -> CommandResult<String> {
        let form = form(task, input);
        let call = |member: MemberClient| {
            let member = if task.is_quick() {
                member
            } else {
                member.patient()
            };
            member.call(host, (&Method::POST, PATH, &form))
        };
        let known = *self.member.lock().unpoisoned();
        let first = known.map_or_else(|| self.reach(host), Ok).and_then(call);
        // This run, or the last task of a killed one, may just have changed the server's certificate or the key
        // of the proofs.
        output_of(&first.or_else(|_| call(self.reach(host)?))?)
    }

    fn reach(&self, host: &Host) -> CommandResult<MemberClient> {
        let (form, mut failures) = (form(Task::Inspect, ""), Vec::new());
        let at = |address| {
            let request = (&Method::POST, PATH, &form[..]);
            let (member, answer) = MemberClient::reach(host, address, SharedKey::Login, request)?;
            let KeyState { name, .. } = parsed(&output_of(&answer)?)?;
            match name == self.name {
                true => Ok(member),
                false => Err(CommandError::failed(format!("that is node '{name}'"))),
            }
        };
        for address in &self.addresses {
            match at(*address) {
                Ok(member) => return Ok(*self.member.lock().unpoisoned().insert(member)),
                Err(failure) => failures.push(format!("{address}: {failure}")),
            }
        }
        let is_online = pve::members(&host.paths).is_ok_and(|it| it.is_online(&self.name));
        let connect = |port| {
            let address = self.addresses.first().ok_or(ErrorKind::NotFound)?;
            let stream = TcpStream::connect_timeout(&(*address, port).into(), PROBE);
            stream.map(drop).map_err(|error| error.kind())
        };
        let is_rejected = failures.first().is_some_and(|it| it.ends_with(REJECTED));
        Err(CommandError::failed(format!(
            "its API does not take part ({}); {}",
            failures.join("; "),
            reason(is_online, is_rejected, connect)
        )))
    }
}

/// Why a node does not answer, and what to do. `is_rejected`: whether its API has refused the proof, as Proxmox VE's does.
pub(super) fn reason(
    is_online: bool,
    is_rejected: bool,
    connect: impl Fn(u16) -> Result<(), ErrorKind>,
) -> String {
    let (port, service) = match is_rejected {
        true => (PAGE_PORT, "pvecm-rs-page"),
        false => (API_PORT, "pvecm-serve (on Proxmox VE, pveproxy)"),
    };
    match connect(port) {
        Err(ErrorKind::NotFound) => "it has no address that resolves".to_owned(),
        Err(ErrorKind::ConnectionRefused) if is_rejected => format!(
            "on Proxmox VE, {service} is not running, or TCP port {port} is closed: run 'systemctl start {service}' \
             there; on other hosts, see 'pvecm doctor'"
        ),
        Err(ErrorKind::ConnectionRefused) => {
            format!("{service} is not running there, or TCP port {port} is closed")
        }
        Err(_) if is_online => format!("TCP port {port} is closed: open it for the other nodes"),
        Err(_) => "the node is off or disconnected: start it, or remove it with 'pvecm delnode'"
            .to_owned(),
        Ok(()) => format!("restart {service} there"),
    }
}

fn form(task: Task, input: &str) -> [(String, String); 2] {
    let name = task.to_possible_value().map(|it| it.get_name().to_owned());
    [
        ("task".to_owned(), name.unwrap_or_default()),
        ("input".to_owned(), input.to_owned()),
    ]
}

fn output_of(answer: &Answer) -> CommandResult<String> {
    parsed::<Outcome>(&answer.text)?.map_err(CommandError::failed)
}

fn parsed<T: serde::de::DeserializeOwned>(text: &str) -> CommandResult<T> {
    serde_json::from_str(text)
        .map_err(|error| CommandError::failed(format!("invalid answer: {error}")))
}
