//! A readable record of what the nodes of a [`Cluster`] send and do, for the [examples](super::examples).

use std::{collections::BTreeMap, fmt::Write as _, net::IpAddr};

use super::*;
use crate::{
    numbers::{Term, TreeVersion},
    wire::{
        control::{Called, Control, LeaseState},
        direct::{DirectNote, Envelope},
        fuse_msg::FuseMessage,
        lineage::Claim,
        note::{Aside, Note, Route},
        piece::Piece,
    },
};

/// One thing that a node has done: where it has sent something, if it has, and what.
#[derive(Clone, PartialEq)]
struct Act {
    to: Option<String>,
    what: String,
}

/// What the mount of a node is told.
#[derive(Clone, Copy, PartialEq)]
struct Status {
    writable: Result<(), i32>,
    reads: Reads,
}

impl Status {
    fn of(core: &Committer) -> Self {
        Self {
            writable: core.writable().map_err(|error| error.errno()),
            reads: core.reads(),
        }
    }
}

pub(super) struct Transcript {
    pub(super) text: String,
    /// Probes are repeated many times, so most examples leave them out. All leave out pings.
    pub(super) has_probes: bool,
    start: Instant,
    /// The time of the last line.
    last: Option<Instant>,
    /// By node, what it has done in this round.
    turns: BTreeMap<u32, Vec<Act>>,
    statuses: BTreeMap<u32, Status>,
    /// By node, the barrier for which a reader waits.
    readers: BTreeMap<u32, u64>,
}

impl Transcript {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let statuses = cluster.nodes.iter().map(|it| (it.id, Status::of(&it.core)));
        Self {
            text: String::new(),
            has_probes: false,
            start: cluster.now.at,
            last: None,
            turns: BTreeMap::new(),
            statuses: statuses.collect(),
            readers: BTreeMap::new(),
        }
    }

    /// Adds a step of the example.
    pub(super) fn step(&mut self, step: &str) {
        writeln!(self.text, "* {step}").unwrap();
    }

    /// Adds something that a node has done without sending it.
    pub(super) fn act(&mut self, node: u32, what: impl Into<String>) {
        let (to, what) = (None, what.into());
        self.turns.entry(node).or_default().push(Act { to, what });
    }

    /// A reader on this node waits for that barrier.
    pub(super) fn await_barrier(&mut self, node: u32, barrier: u64) {
        self.readers.insert(node, barrier);
    }

    /// Adds the turn of a node: the messages that it has sent to the ring, its new outputs, and how its status has changed.
    pub(super) fn turn(&mut self, node: &Node, sent: &[(MemberId, Bytes)], outputs: &[Output]) {
        for (_, message) in sent.iter().filter(|(from, _)| from.node == node.id) {
            let (to, what) = (Some("ring".into()), describe_message(message));
            if self.has_probes || !what.starts_with("probe") {
                let turn = self.turns.entry(node.id).or_default();
                turn.push(Act { to, what });
            }
        }
        for output in outputs {
            self.act(node.id, describe_output(output));
        }
        let status = Status::of(&node.core);
        let before = self.statuses.insert(node.id, status).unwrap_or(status);
        match status.writable {
            _ if status.writable == before.writable => {}
            Ok(()) => self.act(node.id, "writable"),
            Err(errno) => self.act(node.id, format!("read-only: {}", errno_name(errno))),
        }
        match status.reads {
            _ if status.reads == before.reads => {}
            Reads::Direct => self.act(node.id, "readers do not wait"),
            Reads::AfterBarrier => self.act(node.id, "readers wait for a barrier"),
        }
        let barrier = self.readers.get(&node.id);
        if barrier.is_some_and(|it| node.core.has_passed(*it)) {
            self.readers.remove(&node.id);
            self.act(node.id, "answer the reader");
        }
    }

    /// Ends a round in which each node has had a turn, and these datagrams were sent.
    pub(super) fn end_round(&mut self, now: Instant, datagrams: &[Datagram], blocked: Option<u32>) {
        let sent = datagrams.iter().filter_map(|datagram| {
            let Envelope { from, note, .. } = Envelope::decode(datagram.bytes.clone()).unwrap();
            let IpAddr::V4(to) = datagram.to.ip() else {
                panic!("{datagram:?}");
            };
            let is_ping = matches!(note, DirectNote::Ping(_) | DirectNote::Pong(_));
            let is_lost = blocked == Some(to.into());
            let what = describe_direct(note) + if is_lost { " (lost)" } else { "" };
            (!is_ping).then_some((to.into(), (from.node, what)))
        });
        // A member that finds many pings in its queue repeats its report for each.
        let mut sent = Vec::from_iter(sent);
        sent.dedup();
        for (receivers, (from, what)) in group(sent) {
            let to = Some(receivers);
            self.turns.entry(from).or_default().push(Act { to, what });
        }
        for (nodes, acts) in group(std::mem::take(&mut self.turns)) {
            for Act { to, what } in acts {
                let who = to.map_or_else(|| nodes.clone(), |to| format!("{nodes} > {to}"));
                let time = self.time(now);
                writeln!(self.text, "{time:>8}  {who:<16} {what}").unwrap();
            }
        }
    }

    /// The time since the start, unless the last line has it too.
    fn time(&mut self, now: Instant) -> String {
        match self.last.replace(now) == Some(now) {
            true => String::new(),
            false => format!("{} ms", (now - self.start).as_millis()),
        }
    }
}

/// Each distinct item, in the order of its first occurrence, with the names of the nodes that have it.
fn group<T: PartialEq>(items: impl IntoIterator<Item = (u32, T)>) -> Vec<(String, T)> {
    let mut groups: Vec<(String, T)> = Vec::new();
    for (node, item) in items {
        match groups.iter_mut().find(|(_, other)| *other == item) {
            Some((names, _)) => write!(names, " n{node}").unwrap(),
            None => groups.push((format!("n{node}"), item)),
        }
    }
    groups
}

fn errno_name(errno: i32) -> String {
    format!("{:?}", nix::Error::from_raw(errno))
}

/// The names whose flags are set, each after a comma.
fn flags<const N: usize>(flags: [(bool, &str); N]) -> String {
    let set = flags.into_iter().filter(|(is_set, _)| *is_set);
    set.flat_map(|(_, name)| [", ", name]).collect()
}

/// The versions that are not zero, each after its name.
fn versions<const N: usize>(versions: [(&str, TreeVersion); N]) -> Vec<String> {
    let known = versions.into_iter().filter(|it| it.1 > TreeVersion::ZERO);
    known.map(|(name, it)| format!("{name} {it}")).collect()
}

fn describe_output(output: &Output) -> String {
    match output {
        Output::Publish(it) if it.changes.is_some() => format!("show {}", it.tree.version()),
        Output::Publish(it) => format!("show a new tree at {}", it.tree.version()),
        Output::Answer(_, Ok(_)) => "answer: ok".into(),
        Output::Answer(_, Err(error)) => format!("answer: {}", errno_name(error.errno())),
        Output::Store(job) => {
            let what = if job.old.generation() != job.new.generation() {
                format!("a new tree at {}", job.new.version())
            } else if job.old.version() != job.new.version() {
                job.new.version().to_string()
            } else {
                "the ledger".into()
            };
            let first = flags([
                (job.probes, "after a test of the disk"),
                (job.keeps_copy, "after a backup"),
            ]);
            format!("store {what}{first}")
        }
        Output::Sync => "sync the disk".into(),
        Output::Conf(_, reload) => {
            format!("write corosync.conf{}", flags([(*reload, "and reload it")]))
        }
        Output::Leave(None) => "leave the group".into(),
        Output::Leave(Some(last)) => format!("leave the group, after {}", describe_message(last)),
        Output::Synchronized => "synchronized".into(),
        Output::Log(_, text) => format!("log: {}", text.trim_end()),
    }
}

fn describe_direct(note: DirectNote) -> String {
    match note {
        DirectNote::Ping(_) => "ping".into(),
        DirectNote::Pong(_) => "pong".into(),
        DirectNote::Report(it) => {
            let progress = versions([
                ("applied", it.applied.version),
                ("stored", it.stored),
                ("shown", it.shown),
                ("synced", it.synced),
            ]);
            format!("report: {}", progress.join(", "))
        }
        DirectNote::Commit(version) => format!("commit {version}"),
        DirectNote::Sync(version) => format!("sync {version}"),
    }
}

fn describe_message(bytes: &Bytes) -> String {
    if let Some(piece) = Piece::of(Participant::PROTOCOL, bytes) {
        return match piece.is_head {
            true => format!("head of the message, after {} bytes", piece.offset),
            false => format!("piece: {} bytes at {}", piece.data.len(), piece.offset),
        };
    }
    let message = Message::decode(Participant::PROTOCOL, bytes.clone()).unwrap();
    match (Aside::of(&message), message) {
        (Some(Aside::Claim(_, claim)), _) => describe_claim(&Claim::decode(claim).unwrap()),
        (Some(Aside::Note(note)), _) => describe_note(&Note::decode(note).unwrap()),
        (
            None,
            Message::Normal {
                subtype, payload, ..
            },
        ) => {
            let route = flags([(Route::of(bytes) == Route::Direct, "with direct notes")]);
            describe_change(FuseMessage::decode(subtype, payload).unwrap()) + &route
        }
        (None, Message::SyncStart { .. }) => "start a synchronization".into(),
        (None, Message::State { .. }) => "index".into(),
        (None, Message::Update { .. }) => "update".into(),
        (None, Message::UpdateComplete { .. }) => "end of the updates".into(),
        (None, Message::VerifyRequest { .. }) => "request a verification".into(),
        (None, Message::Verify { .. }) => "checksum of the tree".into(),
        (None, other) => panic!("{other:?}"),
    }
}

fn describe_change(change: FuseMessage) -> String {
    match change {
        FuseMessage::Mkdir { path } => format!("mkdir {}", path.escape_ascii()),
        FuseMessage::Create { path } => format!("create {}", path.escape_ascii()),
        FuseMessage::Write { path, data, .. } => {
            format!("write {} bytes to {}", data.len(), path.escape_ascii())
        }
        other => format!("{other:?}"),
    }
}

fn describe_claim(claim: &Claim) -> String {
    let known = versions([
        ("version", claim.version),
        ("committed", claim.committed),
        ("proven", claim.proven.unwrap_or_default()),
    ]);
    let flags = flags([
        (claim.lineage.offline.is_some(), "offline changes"),
        (claim.activity.is_serving, "writable"),
        (claim.activity.is_merging, "merging"),
        (claim.activity.is_withholding, "withholding"),
        (claim.knowledge.is_up_to_date, "up to date"),
        (claim.is_slow, "slow"),
    ]);
    let term = Term::number(claim.lineage.term);
    format!("claim: term {term}, {}{flags}", known.join(", "))
}

fn describe_note(note: &Note) -> String {
    match note {
        Note::Ack { progress, .. } => {
            let mut parts = Vec::from_iter(progress.has_promised.then(|| "promised".into()));
            parts.extend(versions([
                ("stored", progress.stored),
                ("shown", progress.shown),
                ("synced", progress.synced),
                ("wants synced", progress.wanted),
            ]));
            format!("progress: {}", parts.join(", "))
        }
        Note::Refused => "refused".into(),
        Note::Control(control) => describe_control(*control),
        Note::Contact { .. } => "address for direct notes".into(),
        Note::Poll { version, .. } => format!("poll {version}"),
        Note::Switch { degrades: true, .. } => "degrade the session".into(),
        Note::Switch { .. } => "restore the session".into(),
    }
}

fn describe_control(control: Control) -> String {
    match control {
        Control::Hello { lease, lacks_past } => {
            let lease = match lease {
                LeaseState::Held => "holds a lease",
                LeaseState::Arriving => "has no lease yet",
                LeaseState::Lost => "has lost its lease",
            };
            format!("hello: {lease}{}", flags([(lacks_past, "has no history")]))
        }
        Control::Probe { resumes: true, .. } => "take a lease".into(),
        Control::Probe { called, .. } => {
            format!("probe{}", flags([(called != Called::NONE, "roll call")]))
        }
        Control::Revoke { member, .. } => format!("revoke the lease of n{}", member.node),
        Control::Expire { member, .. } => format!("the lease of n{} has expired", member.node),
        Control::Exclude { member, .. } => format!("exclude n{}", member.node),
        Control::Away => "back soon".into(),
        Control::Disk { has_failed: true } => "disk has failed".into(),
        Control::Disk { has_failed: false } => "disk works again".into(),
        Control::Merged { version } => format!("merged up to {version}"),
        Control::Merging => "merging, without a lease".into(),
    }
}
