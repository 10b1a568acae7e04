//! Log lines of the services.

use super::Node;
use super::log::Level;
use crate::config::Note;
use crate::proto::cpg::Log as CpgLog;
use crate::proto::knet::{KeyStep, Path};
use crate::proto::quorum::{Log as QuorumLog, Status};
use crate::proto::srp::BackOffNews;
use crate::proto::{cfg, cmap};
use crate::wire::NodeId;

type Line = (Level, String);

pub(super) fn of_kept_path(node: NodeId, path: Path) -> Line {
    let (link, from, to) = (path.link, path.local.ip(), path.remote.ip());
    let text = format!(
        "reload: link {link} to node {node} stays in use from {from} to {to}, as the node does not answer where the \
         file lists it; a node that restarts may be isolated, so correct the file or the network"
    );
    (Level::Warn, text)
}

pub(super) fn of_closed_path(node: NodeId, path: Path) -> Line {
    let (link, from, to) = (path.link, path.local.ip(), path.remote.ip());
    let text = format!(
        "reload: node {node} answers where the file lists it; link {link} from {from} to {to} is closed"
    );
    (Level::Info, text)
}

pub(super) fn of_cpg(log: &CpgLog) -> Line {
    let text = match log {
        CpgLog::UnknownSender { group, node, pid } => format!(
            "message to group {group:?} from process {pid} of node {node} dropped: no process of \
             that node is in the group"
        ),
        CpgLog::StrayPart { group, node, pid } => format!(
            "fragment of a message to group {group:?} from process {pid} of node {node} dropped: it \
             does not continue the previous one"
        ),
        CpgLog::TooManyProcesses { group, node, pid } => format!(
            "process {pid} of node {node} not taken into group {group:?}: its node has too many"
        ),
    };
    (Level::Warn, text)
}

pub(super) fn of_quorum(log: &QuorumLog) -> Line {
    match log {
        QuorumLog::Changed(status) if status.quorate => {
            let Status {
                votes, expected, ..
            } = status;
            let text = format!("quorum: {votes} of {expected} votes");
            (Level::Info, text)
        }
        QuorumLog::Changed(status) => (Level::Warn, format!("quorum: {}", inquorate(status))),
        // Every node is alone when it starts.
        QuorumLog::StillInquorate(status) => {
            (Level::Info, format!("quorum: {}", inquorate(status)))
        }
        // The ring has already logged this.
        QuorumLog::Members { members, .. } => {
            (Level::Debug, format!("quorum: members {}", list(members)))
        }
        QuorumLog::Conflict(conflict) => (Level::Error, format!("quorum: {conflict}")),
        QuorumLog::WaitForAllCancelled(by) => (
            Level::Info,
            format!("quorum: node {by} has cancelled the wait for nodes never seen"),
        ),
        QuorumLog::LastManStandingOff(node) => (
            Level::Warn,
            format!(
                "quorum: last_man_standing is off: node {node} has more than one vote; give each \
                 node one vote and restart"
            ),
        ),
        QuorumLog::DeviceLost { name } => (
            Level::Warn,
            format!("quorum: device {name} does not answer in time, its votes do not count"),
        ),
        QuorumLog::DeviceAwaited { name, limit } => (
            Level::Info,
            format!(
                "quorum: waiting for device {name}, {} ms at most",
                limit.as_millis()
            ),
        ),
        QuorumLog::DeviceRefused { known, refused } => (
            Level::Warn,
            format!("quorum: device {refused} refused, {known} is registered"),
        ),
        QuorumLog::DeviceExcluded => (
            Level::Warn,
            "quorum: device refused, the configuration has options that exclude it".to_owned(),
        ),
        QuorumLog::Strange(node) => (
            Level::Warn,
            format!("quorum: node {node} sent a malformed message"),
        ),
    }
}

fn inquorate(status: &Status) -> String {
    let Status {
        votes,
        expected,
        short,
        ..
    } = status;
    let mut text = format!("{votes} of {expected} votes");
    if status.waiting_for_all {
        text.push_str(", waiting until all nodes have been seen once");
    } else if *short > 0 {
        text.push_str(&format!(", {short} missing"));
    }
    if !status.missing.is_empty() {
        text.push_str(&format!(", absent: {}", list(&status.missing)));
    }
    if status.device_withheld > 0 {
        text.push_str(&format!(
            ", the device keeps its {}",
            status.device_withheld
        ));
    }
    text
}

pub(super) fn of_cmap(log: &cmap::Log) -> Line {
    let text = match log {
        cmap::Log::OtherVersion { node, version, own } => format!(
            "node {node} has configuration version {version}, this node has {own}: bring the \
             files to the same state and reload"
        ),
        cmap::Log::NotUsed { key, refusal } => {
            format!("the value that {key} was set to is not used: {refusal}")
        }
    };
    (Level::Warn, text)
}

pub(super) fn of_loss(node: NodeId, link: u8, percent: Option<u8>) -> Line {
    match percent {
        Some(percent) => (
            Level::Warn,
            format!(
                "node {node} link {link} loses {percent} % of its pings; better links are preferred"
            ),
        ),
        None => (
            Level::Info,
            format!("node {node} link {link} has stopped losing pings"),
        ),
    }
}

pub(super) fn of_back_off(news: &BackOffNews) -> Line {
    match news {
        BackOffNews::Began {
            nodes,
            tried_for,
            pause,
        } => (
            Level::Warn,
            format!(
                "backing off: no ring has formed with nodes {} in {} s, so this node stays alone for {} s \
                 to let them form one. Check the links, their MTU and the load of all nodes",
                list(nodes),
                tried_for.as_secs(),
                pause.as_secs()
            ),
        ),
        BackOffNews::Ended => (Level::Info, "looking for the other nodes again".to_owned()),
    }
}

pub(super) fn of_keys(step: &KeyStep) -> Line {
    match step {
        KeyStep::Used { follows: false } => (
            Level::Info,
            "keys: all members accept the new ones, which are now used for sending".to_owned(),
        ),
        KeyStep::Used { follows: true } => (
            Level::Info,
            "keys: the new ones are now used for sending, as on other nodes".to_owned(),
        ),
        KeyStep::Over => (
            Level::Info,
            "keys: all members send with the new ones, the old ones are no longer accepted"
                .to_owned(),
        ),
        KeyStep::HeldUp(nodes) => (
            Level::Warn,
            format!(
                "keys: the old ones stay in use, because these nodes have not loaded the new ones: \
                 {}. Copy the key file to them, then reload",
                list(nodes)
            ),
        ),
    }
}

pub(super) fn of_cfg(log: &cfg::Log) -> Line {
    let text = match log {
        cfg::Log::ReloadAsked { by } => format!("node {by} asks all nodes to reload"),
        cfg::Log::KillAsked { node, by } => format!("node {by} wants node {node} to stop"),
        cfg::Log::ShutDown { node } => format!("node {node} is shut down"),
        cfg::Log::ShutdownVote {
            stops,
            yes,
            no,
            silent,
        } => {
            let outcome = if *stops { "stops" } else { "continues" };
            format!(
                "vote on the shutdown: this node {outcome}, {yes} clients agreed, {no} did not, \
                 {silent} did not answer"
            )
        }
    };
    (Level::Info, text)
}

pub(super) fn of_reload(note: &Note) -> Line {
    let level = match note {
        Note::Refused(_) | Note::Warning(_) => Level::Warn,
        _ => Level::Info,
    };
    (level, format!("reload: {note}"))
}

/// The node's state, logged on request.
pub(super) fn of_state(node: &Node) -> String {
    let votes = node.votes();
    let stats = node.ring_stats();
    format!(
        "state: ring {} {:?}, members {}, synchronized {}, quorate {} ({} of {} votes), {} \
         connections, {} messages kept, {} tokens accepted, {} messages delivered, {} malformed",
        node.ring(),
        node.phase(),
        list(&node.members()),
        node.is_synchronized(),
        votes.quorate,
        votes.votes,
        votes.expected,
        node.connections.len(),
        node.queued(),
        stats.tokens_accepted,
        stats.messages_delivered,
        node.malformed,
    )
}

/// The IDs with spaces between them.
pub(crate) fn list(nodes: &[NodeId]) -> String {
    let texts: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
    texts.join(" ")
}
