//! The summary of the cluster's state: which nodes are offline, which links are down, and what to
//! do.

use corosync_client::status::{Link, Node};
use corosync_os::text::counted;
use serde::Serialize;

use super::{RingMember, State, display_name, expected, flags};
use crate::cluster::conf::{ClusterConf, NodeEntry};

/// Latency above which a cluster starts to suffer, in milliseconds.
pub(crate) const LATENCY_WARN_MS: f64 = 5.0;
/// Latency above which only very small clusters work, in milliseconds.
pub(crate) const LATENCY_BAD_MS: f64 = 10.0;

/// Number of failures after which a link is reported as unreliable.
pub(crate) const DOWNS_MANY: u64 = 5;

/// The summary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Summary {
    /// Whether this node is quorate, and why.
    pub quorum: String,
    /// Configured nodes that are offline.
    pub missing: Vec<String>,
    /// Links that are down or slow.
    pub links: Vec<String>,
    /// Next steps.
    pub possible: Vec<String>,
}

/// Summarizes the state. `nodes` are all nodes known to Corosync, with the links to them; `conf` is
/// the cluster's configuration, if known.
#[must_use]
pub(crate) fn summarize(state: &State, nodes: &[Node], conf: Option<&ClusterConf>) -> Summary {
    let missing = offline(state, nodes, conf);
    let links = nodes.iter().flat_map(|node| {
        node.links.iter().flat_map(move |(number, link)| {
            let faults = LinkFault::find(link).into_iter();
            faults.map(move |fault| link_problem(node, *number, link, fault))
        })
    });
    Summary {
        quorum: quorum(state),
        missing: missing.iter().map(|node| display_name(node)).collect(),
        links: links.collect(),
        possible: next_steps(state, nodes, &missing, conf),
    }
}

/// The configured nodes that are not in the ring.
pub(crate) fn offline<'a>(
    state: &State,
    nodes: &'a [Node],
    conf: Option<&ClusterConf>,
) -> Vec<&'a Node> {
    // Corosync may still know a node that was just removed.
    let entries = conf.map(ClusterConf::nodes).unwrap_or_default();
    let is_other = |entry: &NodeEntry, node: &Node| entry.id.is_some_and(|id| id != node.id);
    let is_removed =
        |node: &Node| !entries.is_empty() && entries.iter().all(|entry| is_other(entry, node));
    let missing = nodes.iter();
    missing
        .filter(|node| !state.has_member(node.id) && !is_removed(node))
        .collect()
}

impl Summary {
    /// Formats it like the other blocks, after an empty line. The line on the votes to `spare` is no step, so it gets
    /// its own label here, although it is among the steps in JSON.
    #[must_use]
    pub(crate) fn block(mut self, spare: Option<String>) -> String {
        let spare = spare.filter(|line| self.possible.contains(line));
        self.possible.retain(|line| Some(line) != spare.as_ref());
        let mut text = "\nSummary\n-------\n".to_owned();
        text += &labelled("Quorum:", std::slice::from_ref(&self.quorum));
        let missing = match self.missing.is_empty() {
            true => "none".to_owned(),
            false => self.missing.join(", "),
        };
        text += &labelled("Missing nodes:", &[missing]);
        text += &labelled("Links:", &self.links);
        text += &labelled("Next steps:", &self.possible);
        text + &labelled("Redundancy:", spare.as_slice())
    }
}

/// Lines of the summary; the first one has the label.
pub(crate) fn labelled(label: &str, values: &[String]) -> String {
    let mut out = String::new();
    for (position, value) in values.iter().enumerate() {
        let label = if position == 0 { label } else { "" };
        out += &format!("{label:<17} {value}\n");
    }
    out
}

/// Whether this node is quorate, and why.
#[must_use]
pub(crate) fn quorum(state: &State) -> String {
    let counted = &state.votes;
    let (total, expected, needed) = (counted.total, counted.expected, counted.needed);
    let mut text = format!("{total} of {expected} votes present, {needed} required");
    if state.quorate {
        text += ": quorate";
    } else if total >= needed && is_waiting(state) {
        text += ", but not quorate: wait_for_all is set, so all nodes must have been online together once \
                 since the start";
    } else {
        text += ": not quorate, /etc/pve is read-only";
    }
    text
}

/// Whether quorum is blocked by `wait_for_all`: there are enough votes, but not all nodes have been
/// online since the start.
fn is_waiting(state: &State) -> bool {
    state.votes.flags & flags::WAIT_FOR_ALL != 0
}

/// What is wrong with a link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum LinkFault {
    Down,
    /// It loses this percentage of its pings.
    Lossy(u64),
    /// Its latency in milliseconds.
    Slow(f64),
    /// It went down this often while the node stayed in the ring.
    Flapping(u64),
}

impl LinkFault {
    /// The faults of a link, the worst first. One that is down has no others.
    pub(crate) fn find(link: &Link) -> Vec<Self> {
        if !link.up {
            return vec![Self::Down];
        }
        let latency = link.latency_ms.filter(|ms| *ms >= LATENCY_WARN_MS);
        let downs = link.downs.filter(|downs| *downs >= DOWNS_MANY);
        let faults = [
            link.loss_percent.map(Self::Lossy),
            latency.map(Self::Slow),
            downs.map(Self::Flapping),
        ];
        faults.into_iter().flatten().collect()
    }
}

/// Describes a fault of a link.
pub(crate) fn link_problem(node: &Node, number: u8, link: &Link, fault: LinkFault) -> String {
    let what = match fault {
        LinkFault::Down if node.links.values().any(|link| link.up) => {
            "is down; another link to it works".to_owned()
        }
        LinkFault::Down if node.links.len() > 1 => "is down; no link to it works".to_owned(),
        LinkFault::Down => "is down".to_owned(),
        LinkFault::Lossy(percent) => format!("loses {percent} % of its pings"),
        LinkFault::Slow(ms) => {
            format!("has a latency of {ms:.1} ms; a cluster needs less than {LATENCY_WARN_MS} ms")
        }
        LinkFault::Flapping(downs) => format!(
            "went down {downs} times while the node stayed in the ring: check cables and switch ports"
        ),
    };
    let to = display_name(node);
    format!("link {number} to {to} at {} {what}", link.to)
}

/// Whether this node was removed from the cluster while it was running.
#[must_use]
pub(crate) fn is_removed(state: &State, conf: &ClusterConf) -> bool {
    let nodes = conf.nodes();
    !nodes.is_empty()
        && nodes
            .iter()
            .all(|node| node.id.is_some_and(|id| id != state.node))
}

fn next_steps(
    state: &State,
    nodes: &[Node],
    missing: &[&Node],
    conf: Option<&ClusterConf>,
) -> Vec<String> {
    if conf.is_some_and(|conf| is_removed(state, conf)) {
        return vec![
            "this node was removed from the cluster and must not act on its own: 'pvecm leave' \
             separates it"
                .to_owned(),
        ];
    }
    let mut lines = Vec::from_iter(silent_device(state, conf));
    if state.quorate {
        lines.extend(spare(state, nodes, conf));
        let risk = fragile_pair(state, nodes, conf);
        lines.extend(risk.map(|(risk, remedy)| format!("{risk}: {remedy}")));
    } else if missing.is_empty() {
        lines
            .push("all nodes are online: see 'journalctl -u corosync -u corosync-lite'".to_owned());
    } else {
        lines.extend(steps_to_quorum(state, nodes, missing));
    }
    lines
}

fn has_device(state: &State, conf: Option<&ClusterConf>) -> bool {
    let is_registered = state.votes.flags & flags::DEVICE_REGISTERED != 0;
    is_registered || conf.is_some_and(ClusterConf::has_device)
}

/// IDs of the members to which a configured QDevice gives no vote.
pub(crate) fn without_device_vote(
    state: &State,
    conf: Option<&ClusterConf>,
) -> impl Iterator<Item = u32> {
    let has_device = has_device(state, conf);
    let lacks_vote = move |member: &&RingMember| {
        let info = member.info.as_ref();
        has_device && info.is_some_and(|info| info.flags & flags::DEVICE_CAST_VOTE == 0)
    };
    state
        .members
        .iter()
        .filter(lacks_vote)
        .map(|member| member.id)
}

/// Advice for a QDevice whose vote this node does not have.
#[must_use]
pub(crate) fn silent_device(state: &State, conf: Option<&ClusterConf>) -> Option<String> {
    (has_device(state, conf) && !state.has_device_vote()).then(|| {
        "the QDevice gives no vote to this node: 'pvecm qdevice status' shows why".to_owned()
    })
}

/// The risk of a cluster of two nodes that loses quorum when one of them fails, and its remedy.
#[must_use]
pub(crate) fn fragile_pair(
    state: &State,
    nodes: &[Node],
    conf: Option<&ClusterConf>,
) -> Option<(&'static str, &'static str)> {
    let is_two_node = state.votes.flags & flags::TWO_NODE != 0;
    (nodes.len() == 2 && !is_two_node && !has_device(state, conf)).then_some((
        "with two nodes, each loses quorum when the other fails",
        "add a third node, or the vote of a server with 'pvecm qdevice setup', or set 'two_node: \
         1' in the section quorum of corosync.conf, which needs both online once after each start",
    ))
}

/// How to regain quorum when nodes are offline.
fn steps_to_quorum(state: &State, nodes: &[Node], missing: &[&Node]) -> Vec<String> {
    let names = |nodes: &[&Node]| {
        let names: Vec<_> = nodes.iter().map(|node| display_name(node)).collect();
        names.join(", ")
    };
    let total = state.votes.total;
    let lacking = state.votes.needed.saturating_sub(total);
    let enough = if lacking == 0 {
        "all of them are required".to_owned()
    } else {
        format!("{} missing for quorum", counted(lacking, "vote"))
    };
    let mut lines = vec![format!(
        "start {} or repair their links: {enough}",
        names(missing)
    )];
    let is_alive = |node: &&&Node| node.reachable == Some(true);
    let alive: Vec<&Node> = missing.iter().filter(is_alive).copied().collect();
    if !alive.is_empty() {
        lines.push(format!(
            "still running, but not in the ring: {}; see 'journalctl -u corosync -u corosync-lite' \
             there",
            names(&alive)
        ));
        if alive
            .iter()
            .all(|node| node.links.values().all(|it| !it.up))
        {
            lines.push(
                "if 'pvecm nodes' there does not list this node, it was removed while it was off: \
                 'pvecm readd' lets it join again"
                    .to_owned(),
            );
        }
        return lines;
    }
    let forced = expected::preview(state, nodes, total);
    if forced.quorate && forced.refusal.is_none() {
        lines.push(
            "if all of them are powered off: 'pvecm quorum --force-local' gives this node quorum \
             without them, until they are back online"
                .to_owned(),
        );
    }
    lines
}

/// The votes that can be lost without losing quorum.
pub(crate) fn spare_votes(state: &State, conf: Option<&ClusterConf>) -> u32 {
    let counted = &state.votes;
    // The vote of a QDevice is of no use if the node that lacks it is the one that is left.
    let present = match without_device_vote(state, conf).next() {
        Some(_) => state
            .members
            .iter()
            .flat_map(|it| &it.info)
            .map(|it| it.votes)
            .fold(0, u32::saturating_add),
        None => counted.total,
    };
    present.saturating_sub(counted.needed)
}

/// That number in a few words.
pub(crate) fn to_spare(count: u64) -> String {
    match count {
        0 => "no vote to spare".to_owned(),
        1 => "1 vote can be lost".to_owned(),
        count => format!("{count} votes can be lost"),
    }
}

/// How many further failures the cluster survives.
pub(crate) fn spare(state: &State, nodes: &[Node], conf: Option<&ClusterConf>) -> Option<String> {
    let spare = spare_votes(state, conf);
    let words = to_spare(spare.into());
    if nodes.len() <= 1 {
        None
    } else if state.votes.flags & flags::TWO_NODE != 0 {
        Some(
            "two_node is set: either node may fail; if only the links fail, both continue \
             (split-brain)"
                .to_owned(),
        )
    } else if spare == 0 {
        Some(format!(
            "{words}: if one more is lost, /etc/pve becomes read-only"
        ))
    } else {
        Some(format!("{words} without losing quorum"))
    }
}
