//! Fuzz tests for all code that reads data from others.
//!
//! A target is a function that takes bytes. It panics if something is wrong, and returns the shape
//! of the outcome, which campaigns use to select inputs for further mutation. Three programs run
//! the targets:
//!
//! - tests: captured traffic, the inputs saved in `tests/fuzz/corpus`, and a few mutations of them;
//! - the command `fuzz`: limited campaigns with mutations that know the structure of inputs;
//! - the programs in `tests/fuzz/guided`, for cargo-fuzz: mutations guided by coverage.
//!
//! Invariant: a target depends only on its input.

pub mod campaign;
mod clock;
mod codecs;
pub mod input;
mod map;
pub mod mutate;
mod node;
mod replication;
mod ring;
pub mod seeds;
mod server;
mod storage;
mod transport;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pmxcfs::fuzzing;

use input::{Step, join, join_all, shape};
use mutate::Form;

/// Code that processes hostile input.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Name, also that of its directory in `tests/fuzz/corpus`.
    pub name: &'static str,
    /// Structure of its inputs.
    pub form: Form,
    /// Runs an input; panics if something is wrong.
    pub run: fn(&[u8]) -> u64,
    /// Initial inputs of a campaign.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: [Target; 29] = [
    target(
        "transport",
        Form::Message,
        codecs::transport,
        seeds::datagrams,
    ),
    target(
        "transport-sealed",
        Form::Steps,
        transport::sealed,
        transport_seeds,
    ),
    target(
        "transport-open",
        Form::Steps,
        transport::open,
        transport_seeds,
    ),
    target("seals", Form::Message, codecs::seals, seeds::datagrams),
    target("ring", Form::Message, codecs::ring, seeds::ring_messages),
    target("ring-history", Form::Steps, ring::run, ring_seeds),
    target("node", Form::Steps, node::run, node::seeds),
    target("frames", Form::Message, codecs::frames, bodies),
    target("services", Form::Message, codecs::services, service_seeds),
    target("barriers", Form::Message, codecs::barriers, service_seeds),
    target("requests", Form::Message, codecs::requests, request_seeds),
    target("answers", Form::Message, codecs::answers, answer_seeds),
    target("server", Form::Steps, server::run, server::seeds),
    target("map", Form::Steps, map::run, map_seeds),
    target(
        "conf",
        Form::Text,
        codecs::configuration,
        seeds::configurations,
    ),
    target(
        "messages",
        Form::Message,
        replication::messages,
        seeds::replication_messages,
    ),
    target(
        "payloads",
        Form::Message,
        replication::payloads,
        payload_seeds,
    ),
    target(
        "conf-of-tree",
        Form::Text,
        replication::configuration,
        seeds::configurations,
    ),
    target("status", Form::Steps, replication::status, status_seeds),
    target(
        "notes",
        Form::Message,
        |input| shape(&pmxcfs_core::fuzzing::notes(input.to_vec().into())),
        || {
            pmxcfs_core::fuzzing::note_seeds()
                .into_iter()
                .map(Vec::from)
                .collect()
        },
    ),
    target("pve2", Form::Steps, replication::pve2, pve2_seeds),
    target(
        "watch",
        Form::Message,
        |input| shape(&fuzzing::watch(input)),
        fuzzing::watch_seeds,
    ),
    target(
        "conflict",
        Form::Text,
        |input| shape(&pmxcfs_core::fuzzing::conflict(input)),
        || vec![pmxcfs_core::fuzzing::conflict_seed().into()],
    ),
    target(
        "backup",
        Form::Message,
        storage::backup,
        storage::backup_seeds,
    ),
    target(
        "database",
        Form::Steps,
        storage::database,
        storage::database_seeds,
    ),
    target(
        "ledger",
        Form::Steps,
        storage::ledger,
        storage::ledger_seeds,
    ),
    target(
        "history",
        Form::Steps,
        storage::history,
        storage::history_seeds,
    ),
    target(
        "history-exchange",
        Form::Steps,
        storage::history_exchange,
        storage::history_exchange_seeds,
    ),
    target("merge", Form::Steps, storage::merge, storage::merge_seeds),
];

/// A target with these fields.
#[must_use]
pub const fn target(
    name: &'static str,
    form: Form,
    run: fn(&[u8]) -> u64,
    seeds: fn() -> Vec<Vec<u8>>,
) -> Target {
    Target {
        name,
        form,
        run,
        seeds,
    }
}

/// Finds a target by name.
///
/// # Errors
/// If there is none; the message lists all names.
pub fn find(name: &str) -> Result<&'static Target> {
    let names = || TARGETS.map(|target| target.name).join(", ");
    TARGETS
        .iter()
        .find(|target| target.name == name)
        .with_context(|| format!("unknown target '{name}'; the targets are {}", names()))
}

impl Target {
    /// Directory of the saved inputs.
    #[must_use]
    pub(crate) fn folder(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("corpus")
            .join(self.name)
    }

    /// The saved inputs with their paths.
    ///
    /// # Errors
    /// If one cannot be read.
    pub fn corpus(&self) -> Result<Vec<(PathBuf, Vec<u8>)>> {
        let entries = fs::read_dir(self.folder()).into_iter().flatten();
        let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        let read = |path: PathBuf| {
            let bytes = fs::read(&path).with_context(|| path.display().to_string())?;
            Ok((path, bytes))
        };
        paths.into_iter().map(read).collect()
    }
}

fn wrap(op: u8, inputs: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    inputs
        .into_iter()
        .map(|input| join(&[Step::new(op, input)]))
        .collect()
}

/// Each captured datagram separately, and a history of normal operation.
fn transport_seeds() -> Vec<Vec<u8>> {
    let everyday = [
        Step::new(4, *b"hello hello hello"),
        Step::new(5, vec![1; 3000]),
        Step::new(3, 2000_u16.to_le_bytes()),
        Step::new(6, [3, 0, 5, 0, 1]),
        Step::new(7, [5, 0, 8, 0, 1]),
        Step::new(8, [0]),
        Step::new(8, [2, 220, 5]),
    ];
    let mut seeds = wrap(0, seeds::datagrams());
    seeds.push(join(&everyday));
    seeds
}

fn ring_seeds() -> Vec<Vec<u8>> {
    let messages = seeds::ring_messages();
    let everyday = [
        Step::new(4, []),
        Step::new(3, [0, 0, 7, 7]),
        Step::new(2, 100_u16.to_le_bytes()),
        Step::new(7, []),
        Step::new(2, 2500_u16.to_le_bytes()),
        Step::new(7, []),
        Step::new(8, []),
        Step::new(5, [9, 0, 30, 0, 1]),
        Step::new(6, [3, 0]),
    ];
    let mut seeds = wrap(0, messages.clone());
    seeds.extend(wrap(1, messages));
    seeds.push(join(&everyday));
    seeds
}

/// Content of ordered ring messages, and everything after their headers.
fn bodies() -> Vec<Vec<u8>> {
    let mut bodies: Vec<Vec<u8>> = Vec::new();
    for message in seeds::datagrams() {
        // The frame of an ordered message starts at byte 45, in packets of the transport 14 bytes
        // later.
        for head in [0, 8, 45, 59] {
            bodies.extend(message.get(head..).map(<[u8]>::to_vec));
        }
    }
    bodies
}

/// Messages in frames, after the name of their group.
fn service_seeds() -> Vec<Vec<u8>> {
    let mut pieces = bodies();
    for message in seeds::datagrams() {
        for at in (45..message.len()).step_by(1).take(64) {
            if let Some([1, 0, len, 0]) = message.get(at..at + 4) {
                let from = at + 4 + usize::from(*len);
                pieces.extend(message.get(from..).map(<[u8]>::to_vec));
            }
        }
    }
    pieces
}

fn request_seeds() -> Vec<Vec<u8>> {
    seeds::local_messages(&[">", "*"])
}

fn answer_seeds() -> Vec<Vec<u8>> {
    seeds::local_messages(&["<", "!"])
}

fn map_seeds() -> Vec<Vec<u8>> {
    let requests: Vec<Step> = request_seeds()
        .into_iter()
        .filter(|message| message[0] == 1)
        .map(|message| Step::new(0, &message[1..]))
        .collect();
    let mut seeds: Vec<_> = requests
        .iter()
        .map(|step| join(std::slice::from_ref(step)))
        .collect();
    seeds.push(join(&requests));
    seeds
}

/// Everything after the headers of messages of both versions, as each kind of change.
fn payload_seeds() -> Vec<Vec<u8>> {
    let mut payloads = Vec::new();
    for message in seeds::replication_messages() {
        for head in [8, 16, 24, 32] {
            let number = message.get(2).copied().unwrap_or(0);
            payloads.extend(message.get(head..).map(|rest| [&[number], rest].concat()));
        }
    }
    payloads.extend(
        seeds::replication_states()
            .into_iter()
            .map(|state| [&[0], &state[..]].concat()),
    );
    payloads
}

fn status_seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for payload in payload_seeds() {
        let delivered = Step::new(payload[0] % 3, &payload[1..]);
        seeds.push(join(std::slice::from_ref(&delivered)));
    }
    let states: Vec<Step> = seeds::replication_states()
        .into_iter()
        .map(|state| Step::new(3, state))
        .collect();
    seeds.push(join(&[states, vec![Step::new(4, [])]].concat()));
    seeds
}

/// Captured requests, a few at a time; and each as a client of pieces sends it, which then asks for the next piece.
fn pve2_seeds() -> Vec<Vec<u8>> {
    let requests = seeds::local_frames(&seeds::vectors("ipc/pve2-ops.hex"), &[">"]);
    let next = [0x4001_0000, 0, 20, 0, 1].map(u32::to_le_bytes).concat();
    let in_pieces = |request: &Vec<u8>| {
        let mut request = request.clone();
        request[3] |= 0x40;
        [request, next.clone()]
    };
    let pairs = Vec::from_iter(requests.iter().flat_map(in_pieces));
    let groups = requests.chunks(8).chain(pairs.chunks(8));
    groups.map(|some| join_all(some.to_vec())).collect()
}
