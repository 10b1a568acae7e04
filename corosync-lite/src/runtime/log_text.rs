//! The text of log lines. Where Corosync logs the same event, its text is used, as people and
//! scripts search for it.

use crate::proto::node::log_text::list;
use crate::proto::node::{Level, Log, Node, SocketId};

/// Logs an event.
pub(super) fn log(log: &Log) {
    match log {
        Log::LinkUp { node, link } => {
            tracing::info!(target: "KNET", "link: host: {node} link: {link} is up");
        }
        Log::LinkDown { node, link, .. } => {
            let text = log.to_string();
            let why = text.rsplit(": ").next().unwrap_or_default();
            tracing::warn!(target: "KNET", "link: host: {node} link: {link} is down: {why}");
        }
        Log::PathNarrowed { .. } => tracing::warn!(target: "KNET", "{log}"),
        Log::NodeReachable(node) => {
            tracing::info!(target: "KNET", "host: host: {node} can be reached");
        }
        Log::NodeUnreachable(node) => {
            tracing::warn!(target: "KNET", "host: host: {node} has no active links");
        }
        Log::Ring { .. } => tracing::debug!(target: "TOTEM", "{log}"),
        Log::TokenLate(after) => tracing::warn!(
            target: "TOTEM",
            "Token has not been received in {} ms: this host, another one or the network is \
             overloaded",
            after.as_millis()
        ),
        Log::Membership {
            ring,
            members,
            joined,
            left,
        } => {
            let mut change = String::new();
            for (word, nodes) in [(" joined: ", joined), (" left: ", left)] {
                if !nodes.is_empty() {
                    change += word;
                    change += &list(nodes);
                }
            }
            tracing::info!(
                target: "TOTEM",
                "A new membership ({ring}) was formed. Members{change}"
            );
            tracing::info!(target: "QUORUM", "Members[{}]: {}", members.len(), list(members));
        }
        Log::Synchronized(_) => tracing::info!(
            target: "MAIN",
            "Completed service synchronization, ready to provide service."
        ),
        Log::Quorate(is) => quorate(*is),
        Log::Service { level, text } => service(*level, text),
    }
}

/// Logs a change of the quorum state.
fn quorate(is: bool) {
    if is {
        tracing::info!(
            target: "QUORUM",
            "This node is within the primary component and will provide service."
        );
    } else {
        tracing::warn!(
            target: "QUORUM",
            "This node is within the non-primary component and will NOT provide any services."
        );
    }
}

/// Logs a message of a service, whose prefix identifies it.
fn service(level: Level, text: &str) {
    macro_rules! to {
        ($target:literal, $text:expr) => {
            match level {
                Level::Debug => tracing::debug!(target: $target, "{}", $text),
                Level::Info => tracing::info!(target: $target, "{}", $text),
                Level::Warn => tracing::warn!(target: $target, "{}", $text),
                Level::Error => tracing::error!(target: $target, "{}", $text),
            }
        };
    }
    match text.split_once(": ") {
        Some(("quorum", text)) => to!("QUORUM", text),
        Some(("reload", _)) => to!("CFG", text),
        Some(("state", _)) => to!("MAIN", text),
        _ => to!("SERV", text),
    }
}

/// The name of a socket in the log.
pub(super) fn socket(id: SocketId) -> String {
    match id {
        SocketId::Link(number, _) => format!("link {number}"),
        SocketId::Plain => "link 0".to_owned(),
        SocketId::Multicast => "multicast".to_owned(),
        SocketId::Sender => "sending".to_owned(),
    }
}

/// Logs the current state.
pub(super) fn state(node: &Node, clients: usize) {
    let members = node.members();
    tracing::info!(
        target: "MAIN",
        "node {}, ring {}, members: {}",
        node.id(),
        node.ring(),
        list(&members)
    );
    let quorum = if node.is_quorate() {
        "this node has quorum"
    } else {
        "this node has no quorum"
    };
    let services = if node.is_synchronized() {
        "services are ready"
    } else {
        "services are synchronizing"
    };
    tracing::info!(target: "MAIN", "{quorum}, {services}, {clients} local clients");
}
