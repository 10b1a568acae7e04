//! Warnings about settings that a daemon accepts but that have no effect, or probably not the
//! intended one.
//!
//! Corosync accepts every key into its map and ignores those that it does not use, so typos go
//! unnoticed. Unknown sections belong to other programs, unless their name is close to a known one.

use std::collections::BTreeMap;

use super::keys::{INTERFACE_NUMBERS, Keys, QUORUM_FLAGS, QUORUM_NUMBERS, TOTEM_NUMBERS};
use super::model::{Node, Totem, Transport, Unresolved, Warning};

/// Reports obsolete, unknown and dangerous settings.
pub(super) fn warnings(keys: &Keys, totem: &Totem, nodes: &[Node]) -> Vec<Warning> {
    let mut warnings = Vec::new();
    old_keys(keys, totem, nodes, &mut warnings);
    ignored_sections(keys, &mut warnings);
    unknown_keys(keys, &mut warnings);
    doubles(nodes, &mut warnings);
    unresolved(nodes, &mut warnings);
    if matches!(keys.text("logging.to_logfile"), Some("yes" | "on"))
        && keys.text("logging.logfile").is_none()
    {
        let text = "no effect: 'logfile' is not set";
        warnings.push(Warning::new("logging.to_logfile", text));
    }
    match totem.transport {
        Transport::Knet if totem.crypto.is_none() => warnings.push(Warning::new(
            "totem.secauth",
            "off: everybody on the network can read and forge messages",
        )),
        Transport::Knet => {}
        Transport::Udpu | Transport::Udp => warnings.push(Warning::new(
            "totem.transport",
            "without encryption: everybody on the network can read and forge messages; use knet",
        )),
    }
    warnings
}

fn old_keys(keys: &Keys, totem: &Totem, nodes: &[Node], warnings: &mut Vec<Warning>) {
    let mut warn = |key: &str, text: &'static str| warnings.push(Warning::new(key, text));
    for (key, _) in keys.with_prefix("totem.") {
        let last = key.rsplit('.').next().unwrap_or_default();
        match key {
            "totem.rrp_mode" => warn(key, "ignored: use link_mode for redundancy"),
            "totem.threads" => warn(key, "ignored: no threads are used"),
            "totem.nodeid" => warn(key, "ignored: the node id is that of the nodelist"),
            "totem.vsftype" => warn(key, "ignored: there is one kind of membership"),
            "totem.knet_compression_model" => {
                warn(
                    key,
                    "this daemon reads compressed messages, but does not compress its own",
                );
            }
            "totem.ip_dscp" if keys.number(key).is_none() => {
                warn(
                    key,
                    "ignored: write a number up to 63, or a name such as af41 or ef",
                );
            }
            "totem.block_unlisted_ips"
                if totem.transport == Transport::Knet && !totem.switches.block_unlisted_ips =>
            {
                warn(
                    key,
                    "ignored: with knet, unlisted addresses are always blocked",
                );
            }
            "totem.interface.ringnumber" => {
                warn(
                    key,
                    "ignored: without linknumber the section is about link 0",
                );
            }
            _ if last.starts_with("rrp_") => warn(key, "ignored: it belonged to rrp_mode"),
            _ if last == "bindnetaddr" && !nodes.is_empty() => {
                warn(key, "ignored: addresses are those of the nodelist");
            }
            _ if matches!(last, "mcastaddr" | "broadcast") && totem.transport != Transport::Udp => {
                warn(key, "ignored: only transport udp sends to all at once");
            }
            _ if last == "knet_transport" && keys.text(key) == Some("sctp") => {
                warn(
                    key,
                    "not supported: the link uses udp, and reaches no node that runs Corosync",
                );
            }
            _ => {}
        }
    }
}

/// Sections for features of Corosync that this daemon lacks.
fn ignored_sections(keys: &Keys, warnings: &mut Vec<Warning>) {
    for (section, text) in [
        (
            "resources",
            "ignored: this daemon feeds no watchdog and monitors no resources",
        ),
        ("nozzle", "ignored: this daemon creates no network device"),
    ] {
        let prefix = format!("{section}.");
        // Distributions switch the watchdog off in their files.
        let is_off = |key| key == "resources.watchdog_device" && keys.text(key) == Some("off");
        if keys.with_prefix(&prefix).any(|(key, _)| !is_off(key)) {
            warnings.push(Warning::new(section, text));
        }
    }
}

/// Names and addresses that two nodes share: the ring accepts both nodes, but neither works.
fn doubles(nodes: &[Node], warnings: &mut Vec<Warning>) {
    let mut names = BTreeMap::new();
    let mut addresses = BTreeMap::new();
    for (index, node) in nodes.iter().enumerate() {
        let mut warn = |key: String, what: &str, other: u32| {
            let text = format!("node {other} has the same {what}: one of them is wrong");
            warnings.push(Warning::new(&format!("nodelist.node.{index}.{key}"), text));
        };
        if let Some(name) = &node.name
            && let Some(other) = names.insert(name, node.id)
        {
            warn("name".to_owned(), "name", other);
        }
        for (link, address) in &node.addresses {
            if let Some(other) = addresses.insert((link, address), node.id) {
                warn(format!("ring{link}_addr"), "address", other);
            }
        }
    }
}

/// Names that may get an address later.
fn unresolved(nodes: &[Node], warnings: &mut Vec<Warning>) {
    for (index, node) in nodes.iter().enumerate() {
        for (link, Unresolved { name, cause }) in &node.unresolved {
            let key = format!("nodelist.node.{index}.ring{link}_addr");
            let text = format!(
                "cannot resolve '{name}': {cause}; node {} is not on link {link} until it resolves",
                node.id
            );
            warnings.push(Warning::new(&key, text));
        }
    }
}

const SECTIONS: &[&str] = &["totem", "nodelist", "quorum", "logging", "system", "uidgid"];

/// Keys of the `totem` section besides [`TOTEM_NUMBERS`], including those in [`old_keys`].
const TOTEM: &[&str] = &[
    "block_unlisted_ips",
    "cancel_token_hold_on_retransmit",
    "clear_node_high_bit",
    "cluster_name",
    "config_version",
    "crypto_cipher",
    "crypto_hash",
    "crypto_model",
    "crypto_type",
    "ip_dscp",
    "ip_version",
    "key",
    "keyfile",
    "knet_compression_level",
    "knet_compression_model",
    "link_mode",
    "rrp_mode",
    "secauth",
    "transport",
    "vsftype",
];
const INTERFACE: &[&str] = &[
    "bindnetaddr",
    "broadcast",
    "knet_link_priority",
    "knet_transport",
    "linknumber",
    "mcastaddr",
    "mcastport",
    "member",
    "ringnumber",
    "ttl",
];
const NODE: &[&str] = &[
    "name",
    "nodeid",
    "quorum_votes",
    "ring0_addr",
    "ring1_addr",
    "ring2_addr",
    "ring3_addr",
    "ring4_addr",
    "ring5_addr",
    "ring6_addr",
    "ring7_addr",
];
const QUORUM: &[&str] = &["auto_tie_breaker_node", "provider"];
const LOGGING: &[&str] = &[
    "blackbox",
    "debug",
    "fileline",
    "format",
    "function_name",
    "logfile",
    "logfile_mode",
    "logfile_priority",
    "name",
    "subsys",
    "syslog_facility",
    "syslog_level",
    "syslog_priority",
    "tags",
    "timestamp",
    "to_file",
    "to_logfile",
    "to_stderr",
    "to_syslog",
];
const SYSTEM: &[&str] = &[
    "allow_knet_handle_fallback",
    "move_to_root_cgroup",
    "priority",
    "qb_ipc_type",
    "run_dir",
    "sched_rr",
    "state_dir",
];

/// Maximum number of unknown keys reported. A file with more was not written by hand.
const UNKNOWN_MAX: usize = 100;

fn unknown_keys(keys: &Keys, warnings: &mut Vec<Warning>) {
    let most = warnings.len() + UNKNOWN_MAX;
    let mut sections: Vec<&str> = Vec::new();
    for (key, _) in keys.iter() {
        if warnings.len() == most {
            let text = "no effect: there are more unknown keys after this one";
            warnings.push(Warning::new(key, text));
            return;
        }
        let Some((section, rest)) = key.split_once('.') else {
            let text = "no effect: not in a section";
            warnings.push(Warning::new(key, text));
            continue;
        };
        let Some(known) = known_in(section, rest) else {
            if sections.last() != Some(&section) {
                sections.push(section);
            }
            continue;
        };
        let last = key.rsplit('.').next().unwrap_or_default();
        if known.contains(&last) {
            continue;
        }
        let text = match nearest(last, &known) {
            Some(other) => format!("no effect: unknown key; did you mean '{other}'?"),
            None => "no effect: unknown key".to_owned(),
        };
        warnings.push(Warning::new(key, text));
    }
    for section in sections {
        if SECTIONS.contains(&section) {
            continue;
        }
        if let Some(other) = nearest(section, SECTIONS) {
            let text = format!("no effect: unknown section; did you mean '{other}'?");
            warnings.push(Warning::new(section, text));
        }
    }
}

/// Keys that the section may contain; `None` if it belongs to another program.
fn known_in(section: &str, rest: &str) -> Option<Vec<&'static str>> {
    let inner: Vec<&str> = rest.split('.').collect();
    let names: &[&[&str]] = match (section, inner.as_slice()) {
        ("totem", [_]) => &[TOTEM, TOTEM_NUMBERS],
        ("totem", ["interface", _] | ["interface", _, _]) => &[INTERFACE, INTERFACE_NUMBERS],
        ("nodelist", ["node", _, _]) => &[NODE],
        ("quorum", [_]) => &[QUORUM, QUORUM_FLAGS, QUORUM_NUMBERS],
        ("logging", [_] | ["logger_subsys", _, _]) => &[LOGGING],
        ("system", [_]) => &[SYSTEM],
        _ => return None,
    };
    Some(names.concat())
}

/// The known name that differs from this one by one or two typos.
fn nearest(name: &str, known: &[&'static str]) -> Option<&'static str> {
    let most = if name.len() < 5 { 1 } else { 2 };
    known
        .iter()
        .map(|other| (strsim::osa_distance(name, other), *other))
        .min()
        .filter(|(distance, _)| *distance <= most)
        .map(|(_, other)| other)
}
