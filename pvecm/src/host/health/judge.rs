//! Judges what a node sees of its cluster.

use corosync_client::status::Node;
use serde::Serialize;

use super::disk::{Disk, MAKE_ROOM};
use super::guests;
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::host::corosync::state::{State, flags, hangs, revival, summary};
use crate::host::marks::Mark;
use crate::host::pve::Response;
use crate::host::replication::{Daemon, MAY_BE_OUTDATED, Note, Replication};
use crate::host::services::RESTART_FILE_SYSTEM;

/// What the verdict rests on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen<'a> {
    /// Name of this node.
    pub node: &'a str,
    /// None on a standalone node.
    pub conf: Option<&'a ClusterConf>,
    pub mount: Response,
    /// The quorum and all nodes, or why Corosync does not tell.
    pub ring: Result<(&'a State, &'a [Node]), &'a str>,
    pub replication: &'a Replication,
    /// The space for the database, if it is known.
    pub disk: Option<Disk>,
    /// What the checks of `doctor` have found, of the kinds [`Kind::Risk`] and [`Kind::Service`].
    pub risks: &'a [Problem],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Ok,
    /// This node works, but something is missing.
    Warn,
    /// This node does not work as a member, or a guest is in danger.
    Fail,
}

/// What a problem is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "&str")]
pub(crate) enum Kind {
    Replication,
    Messaging,
    Mount,
    Quorum,
    /// Runs on a node that does not have its file.
    Guest,
    Node,
    Qdevice,
    /// The rollout of its files has stopped, or it is down.
    Service,
    /// Costs a node or quorum at the next restart or partition.
    Risk,
    Link,
    Disk,
}

impl From<Kind> for &str {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Replication => "replication",
            Kind::Messaging => "messaging",
            Kind::Mount => "mount",
            Kind::Quorum => "quorum",
            Kind::Guest => "guest",
            Kind::Node => "node",
            Kind::Qdevice => "qdevice",
            Kind::Service => "service",
            Kind::Risk => "risk",
            Kind::Link => "link",
            Kind::Disk => "disk",
        }
    }
}

/// Something that is wrong. Kind, node and title stay the same for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Problem {
    pub kind: Kind,
    pub node: String,
    #[serde(flatten)]
    pub note: Note,
    /// Tells a link that loses packets from one that is only slow, which has the same title.
    #[serde(skip)]
    pub is_lossy: bool,
    /// Whether it also appears for a moment when all goes well, as between a change and its reload.
    #[serde(skip)]
    pub may_pass: bool,
}

impl Problem {
    pub(crate) fn new(kind: Kind, node: &str, note: Note) -> Self {
        Self {
            kind,
            node: node.to_owned(),
            note,
            is_lossy: false,
            may_pass: kind == Kind::Risk,
        }
    }
}

/// The verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Health {
    pub level: Level,
    /// A few words on the first problem.
    pub title: String,
    pub sentence: String,
    /// The most urgent first.
    pub problems: Vec<Problem>,
    /// The file system of each node.
    pub nodes: Vec<Daemon>,
    /// IDs of the nodes that are off as expected.
    pub asleep: Vec<u32>,
    /// The votes that can be lost; none without quorum.
    pub spare_votes: Option<u32>,
}

pub(crate) fn judge(seen: Seen<'_>) -> Health {
    let notes = seen.replication.notes().into_iter();
    let mut problems: Vec<Problem> = notes
        .map(|note| Problem::new(Kind::Replication, seen.node, note))
        .collect();
    problems.extend(of_this_node(seen));
    let misplaced = guests::misplaced(&seen.replication.nodes).into_iter();
    problems.extend(misplaced.map(|(node, note)| Problem::new(Kind::Guest, node, note)));
    problems.extend(of_disk(seen));
    problems.extend_from_slice(seen.risks);
    let (mut asleep, mut spare_votes) = (Vec::new(), None);
    if let (Some(conf), Ok((state, nodes))) = (seen.conf, seen.ring) {
        let (sleeping, offline): (Vec<&Node>, _) = summary::offline(state, nodes, seen.conf)
            .into_iter()
            .partition(|node| is_safe(state, conf) && sleeps(seen, node));
        asleep = sleeping;
        spare_votes = state
            .quorate
            .then(|| summary::spare_votes(state, seen.conf));
        problems.extend(of_nodes(seen, state, &offline));
        problems.extend(of_device(seen, state));
        problems.extend(of_links(nodes));
    }
    // A Corosync that hangs is the cause of what the file system reports. Notes that are not failures, such as
    // conflicts, can wait longest.
    let is_hung = seen.ring.is_err_and(hangs);
    problems.sort_by_key(|it| match (it.note.is_failure, it.kind) {
        (true, Kind::Messaging) if is_hung => (-1, it.kind),
        (true, kind) => (0, kind),
        (false, Kind::Replication) => (3, it.kind),
        (false, Kind::Node) => (1, it.kind),
        // It is why the other daemons are still synchronizing.
        (false, Kind::Mount) if it.note.title == HANGS => (1, it.kind),
        (false, kind) => (2, kind),
    });
    let (title, mut sentence) = headline(seen, &problems);
    if let (true, Some(spare)) = (problems.is_empty(), spare_votes) {
        sentence = with_absences(seen, &asleep, spare).unwrap_or(sentence);
    }
    Health {
        level: problems
            .first()
            .map_or(Level::Ok, |it| match it.note.is_failure {
                true => Level::Fail,
                false => Level::Warn,
            }),
        title,
        sentence,
        problems,
        nodes: seen.replication.nodes.clone(),
        asleep: asleep.iter().map(|node| node.id).collect(),
        spare_votes,
    }
}

/// Whether the quorum is the configured one. A forced one excuses no node.
fn is_safe(state: &State, conf: &ClusterConf) -> bool {
    let is_majority = 2 * u64::from(state.votes.total) > NodeEntry::votes_of(&conf.nodes());
    state.quorate && (is_majority || state.votes.flags & flags::TWO_NODE != 0)
}

/// A node whose host answers is awake, and belongs in the ring.
fn sleeps(seen: Seen<'_>, node: &Node) -> bool {
    seen.replication.is_marked(node.id, Mark::Sleeps) && node.reachable != Some(true)
}

/// The sentence for a healthy cluster in which something is absent as expected.
fn with_absences(seen: Seen<'_>, asleep: &[&Node], spare: u32) -> Option<String> {
    let absence = |daemon: &Daemon| {
        let what = match asleep.iter().any(|node| node.id == daemon.id) {
            true => "sleeps",
            false if !daemon.mounted && daemon.marks.contains(&Mark::OnlyVotes) => "only votes",
            false => return None,
        };
        Some(format!("{} {what}", daemon.name))
    };
    let absences: Vec<String> = seen.replication.nodes.iter().filter_map(absence).collect();
    let copies = match seen.replication.offline {
        true => ", and changes reach no majority of the nodes",
        false => "",
    };
    (!absences.is_empty()).then(|| {
        format!(
            "{} is healthy while {}: {}{copies}",
            name_of_cluster(seen),
            absences.join(" and "),
            summary::to_spare(spare.into())
        )
    })
}

fn name_of_cluster(seen: Seen<'_>) -> &str {
    let name = seen.conf.and_then(ClusterConf::cluster_name);
    name.unwrap_or("the cluster")
}

fn warning(kind: Kind, node: &str, title: &str, what: String, remedy: &str) -> Problem {
    Problem::new(kind, node, Note::new(false, title, &what, remedy))
}

fn of_this_node(seen: Seen<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut fail = |kind, title, what: &str, remedy: &str| {
        let note = Note::new(true, title, what, remedy);
        problems.push(Problem::new(kind, seen.node, note));
    };
    let trouble = match seen.mount {
        Response::Answers => None,
        Response::Stopped => Some(("Not mounted", "is not mounted")),
        Response::Hangs => Some(("Mount hangs", "hangs")),
    };
    if let Some((title, state)) = trouble {
        let what = format!("/etc/pve {state} on {}", seen.node);
        fail(Kind::Mount, title, &what, RESTART_FILE_SYSTEM);
    }
    match seen.ring {
        _ if seen.conf.is_none() || seen.replication.is_local() => {}
        Err(why) => fail(Kind::Messaging, "No messaging", why, revival(why)),
        Ok((state, nodes)) if !state.quorate => {
            let is_isolated = nodes.len() > 1 && state.members.len() == 1;
            let title = if is_isolated { ISOLATED } else { "Read-only" };
            let summary = summary::summarize(state, nodes, seen.conf);
            fail(
                Kind::Quorum,
                title,
                &summary.quorum,
                &summary.possible.join("; "),
            );
        }
        Ok(_) => {}
    }
    problems
}

fn of_disk(seen: Seen<'_>) -> Option<Problem> {
    let free = seen.disk.filter(|disk| disk.is_nearly_full())?.described();
    let what = format!(
        "the disk of the database on {} is nearly full: {free}",
        seen.node
    );
    Some(warning(
        Kind::Disk,
        seen.node,
        "Disk nearly full",
        what,
        MAKE_ROOM,
    ))
}

/// The title for a node that is marked as one that sleeps, but runs.
pub(crate) const AWAKE: &str = "Awake";
/// The title for risks that are unknown.
pub(crate) const UNCHECKED: &str = "Its checks time out";
const ISOLATED: &str = "Isolated";
const HANGS: &str = "Node hangs";

/// The name of a node in verdicts and metrics.
pub(crate) fn name_of(node: &Node) -> String {
    node.name
        .clone()
        .unwrap_or_else(|| format!("node {}", node.id))
}

fn of_nodes(seen: Seen<'_>, state: &State, offline: &[&Node]) -> Vec<Problem> {
    let offline = offline.iter().map(|node| {
        let name = name_of(node);
        if seen.replication.is_marked(node.id, Mark::Sleeps) && !sleeps(seen, node) {
            let what = format!("{name} is awake, but not in the ring");
            return Problem {
                // It is in that state whenever it boots or shuts down.
                may_pass: true,
                ..warning(
                    Kind::Node,
                    &name,
                    AWAKE,
                    what,
                    "run 'pvecm doctor' on that node",
                )
            };
        }
        let what = format!("{name} is offline");
        warning(
            Kind::Node,
            &name,
            "Offline",
            what,
            "start it, or repair its links",
        )
    });
    // Without quorum, all are read-only for that reason.
    let is_member = |it: &&Daemon| state.has_member(it.id);
    let is_expected = |it: &&Daemon| it.mounted || !it.marks.contains(&Mark::OnlyVotes);
    let daemons = seen.replication.nodes.iter().filter(|_| state.quorate);
    let of_daemons = daemons
        .filter(is_member)
        .filter(|it| is_expected(it) || it.id == state.node)
        .filter_map(|it| of_daemon(it, it.id == state.node));
    offline.chain(of_daemons).collect()
}

fn of_daemon(daemon: &Daemon, is_own: bool) -> Option<Problem> {
    const SEE_LOG: &str = "see 'journalctl -u pve-cluster' on that node";
    let name = &daemon.name;
    let (title, what, remedy) = if daemon.awaited {
        (
            HANGS,
            format!("all changes wait for pmxcfs on {name}, which does not answer"),
            "if that lasts, run 'systemctl restart pve-cluster' on that node, or switch it off",
        )
    } else if !daemon.waits_for.is_empty() && !is_own {
        // That daemon's own text is for an admin on its node.
        let names = daemon.waits_for.join(", ");
        (
            "Node read-only",
            format!(
                "{name} may have missed changes, and is read-only until it has synchronized with {names}"
            ),
            "'pvecm status' on that node says what to do",
        )
    } else if let Some(why) = &daemon.read_only {
        // `Replication::notes` already reports that this node is read-only.
        (!is_own).then(|| {
            (
                "Node read-only",
                format!("/etc/pve is read-only on {name}: {why}"),
                SEE_LOG,
            )
        })?
    } else if !daemon.mounted && !is_own {
        let what = format!("pve-cluster is not running on {name}");
        (
            "Node not mounted",
            what,
            "on that node: 'systemctl reset-failed pve-cluster', then 'systemctl restart pve-cluster'",
        )
    } else if daemon.left_behind {
        (
            "Node behind",
            format!("{name} does not keep up with the changes"),
            SEE_LOG,
        )
    } else if is_own
        && (!daemon.mounted || [daemon.in_sync, daemon.writable].contains(&Some(false)))
    {
        let remedy = "if that lasts, 'journalctl -u pve-cluster' names the node that it waits for";
        (
            "Synchronizing",
            format!("{name} is synchronizing, and changes wait"),
            remedy,
        )
    } else {
        return None;
    };
    Some(warning(Kind::Mount, name, title, what, remedy))
}

fn of_device(seen: Seen<'_>, state: &State) -> Vec<Problem> {
    let entries = seen.conf.map(ClusterConf::nodes).unwrap_or_default();
    let problem = |id: u32| {
        let entry = entries.iter().find(|entry| entry.id == Some(id));
        let name = entry.map_or_else(|| format!("node {id}"), |entry| entry.name.clone());
        let what = format!("{name} does not have the vote of the QDevice");
        let remedy = "on that node, 'pvecm qdevice status' shows why";
        warning(Kind::Qdevice, &name, "No QDevice vote", what, remedy)
    };
    summary::without_device_vote(state, seen.conf)
        .map(problem)
        .collect()
}

/// Links to offline nodes are not reported separately.
fn of_links(nodes: &[Node]) -> Vec<Problem> {
    let members = nodes.iter().filter(|node| node.member);
    let links = members.flat_map(|node| node.links.iter().map(move |link| (node, link)));
    links
        .filter_map(|(node, (number, link))| {
            // The count never drops, and health is about the present.
            let mut faults = summary::LinkFault::find(link).into_iter();
            let worst = faults.find(|it| !matches!(it, summary::LinkFault::Flapping(_)))?;
            let what = summary::link_problem(node, *number, link, worst);
            let title = format!("Link {number} {}", if link.up { "poor" } else { "down" });
            let remedy = "'pvecm doctor' says what to check";
            Some(Problem {
                is_lossy: link.up && link.loss_percent.is_some(),
                ..warning(Kind::Link, &name_of(node), &title, what, remedy)
            })
        })
        .collect()
}

/// Title and sentence of the verdict.
fn headline(seen: Seen<'_>, problems: &[Problem]) -> (String, String) {
    let node = seen.node;
    let cluster = name_of_cluster(seen);
    let Some(Problem { kind, note, .. }) = problems.first() else {
        let (title, sentence) = match seen.conf.map(|conf| conf.nodes().len()) {
            None => ("Standalone", format!("{node} is not in a cluster")),
            Some(1) => ("Healthy", format!("The only node of {cluster} is online")),
            Some(count) => ("Healthy", format!("All {count} nodes of {cluster} online")),
        };
        return (title.to_owned(), sentence);
    };
    let alike = problems.iter().filter(|it| it.kind == *kind);
    let names: Vec<&str> = alike.map(|it| it.node.as_str()).collect();
    let title = match (kind, names.len()) {
        (Kind::Node, 1) => "1 node offline".to_owned(),
        (Kind::Node, count) => format!("{count} nodes offline"),
        (Kind::Risk, _) => "At risk".to_owned(),
        (Kind::Link, _) => "Link problem".to_owned(),
        _ => note.title.clone(),
    };
    let sentence = match kind {
        Kind::Replication if title == MAY_BE_OUTDATED => {
            let names = seen.replication.waits_for.join(", ");
            format!("{node} is read-only until it has synchronized with {names}")
        }
        Kind::Replication if note.is_failure => format!("{node}: {}", title.to_lowercase()),
        Kind::Replication => format!("{cluster}: {}", title.to_lowercase()),
        Kind::Messaging if seen.ring.is_err_and(hangs) => format!("Corosync hangs on {node}"),
        Kind::Messaging => format!("Corosync does not answer on {node}"),
        Kind::Mount => note.what.split(": ").next().unwrap_or_default().to_owned(),
        Kind::Quorum if title == ISOLATED => format!("{node} is isolated and read-only"),
        Kind::Quorum => format!("{cluster} has no quorum and is read-only"),
        Kind::Guest => title.clone(),
        Kind::Node => format!("{cluster} continues without {}", names.join(", ")),
        Kind::Qdevice => format!("The QDevice gives no vote to {}", names.join(", ")),
        Kind::Service => note.title.clone(),
        Kind::Risk => format!("{node} is at risk: {}", note.title.to_lowercase()),
        Kind::Link => format!("{cluster} has a link problem"),
        Kind::Disk => format!("The disk of {node} is nearly full"),
    };
    (title, sentence)
}
