//! Settings that corosync-lite starts with, but that stop another program which reads the file: a release
//! of Corosync, or Proxmox VE. Whether they matter depends on what the nodes of a cluster run.

mod encryption;
mod perl;
mod programs;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::Path;

pub(crate) use self::programs::Daemon;
pub use self::programs::Programs;
use self::programs::Version;
use super::error::{ConfigError, Place, Problem};
use super::host::AnyNode;
use super::keys::Keys;
use super::model::{Config, Transport};
use super::syntax::{Document, Item, Section};

/// The resolution of knet's timers in milliseconds; it rejects a shorter timeout.
const PING_TIMEOUT_MIN: u32 = 200;
/// Earlier releases of Corosync only log it if knet rejects the settings of a link.
const STRICT_LINKS: Version = [3, 1, 8];
/// It knows `ip_dscp`, and treats nested sections differently.
const NEW_PARSER: Version = [3, 1, 10];

/// Which nodes a setting stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victims {
    CorosyncFrom(Version),
    CorosyncBefore(Version),
    /// Those with Corosync that lack a directory, as this machine does.
    CorosyncWithoutDirectory,
    /// Those with corosync-lite next to Corosync, and those whose Corosync was built without SCTP.
    WithoutSctp,
    /// Those with a program that rejects cipher names such as `aes-256-cbc`.
    WithoutLongNames,
    /// Those with a Corosync that accepts such names, but does not apply them.
    IgnoringLongNames,
    /// Those whose Corosync was built with `enforce_encryption`.
    Enforcing,
    /// The same, unless all nodes have such a build.
    EnforcingAmongOthers,
    ProxmoxVe,
}

/// A setting that stops some program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hazard {
    line: Option<usize>,
    victims: Victims,
    what: String,
    advice: String,
}

/// What a hazard means for one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether a node is known to be affected; otherwise one may be.
    pub is_certain: bool,
    /// Whether a file that adds the hazard is rejected: if it is certain, or if a wrong guess could
    /// silently end the encryption.
    pub is_blocking: bool,
    /// The line, the effect and the nodes.
    pub what: String,
    /// How to fix it.
    pub advice: String,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.advice)
    }
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        f.write_str(&self.what)
    }
}

impl Hazard {
    fn new(at: Option<&Place>, victims: Victims, what: String, advice: &str) -> Self {
        Self {
            line: at.map(|at| at.line),
            victims,
            what,
            advice: advice.to_owned(),
        }
    }

    /// Whether this is the same hazard, wherever in the text it is.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        self.what == other.what
    }

    /// How to fix it.
    #[must_use]
    pub fn advice(&self) -> &str {
        &self.advice
    }

    /// Judges it for these nodes, of which `own` is this machine. `None` if it stops none of them.
    #[must_use]
    pub fn judge(&self, own: &str, nodes: &[(String, Programs)]) -> Option<Verdict> {
        let is_corosync = |it: &Programs| matches!(it.daemon, Some(Daemon::Corosync(_)));
        let has_corosync = nodes.iter().any(|(_, programs)| is_corosync(programs));
        let enforcing = || nodes.iter().map(|(_, it)| it.is_enforcing());
        let is_mixed = match enforcing().any(|it| it == Some(false)) {
            true => Some(true),
            false => enforcing().all(|it| it.is_some()).then_some(false),
        };
        let stops = |name: &str, programs: &Programs| match (self.victims, programs.daemon) {
            (Victims::ProxmoxVe, _) => programs.has_proxmox_ve,
            (Victims::EnforcingAmongOthers, _) if programs.enforces_encryption => is_mixed,
            (Victims::Enforcing | Victims::EnforcingAmongOthers, _) => programs.is_enforcing(),
            (Victims::WithoutLongNames, Some(_)) => Some(!programs.has_long_names),
            (Victims::WithoutSctp, Some(Daemon::Lite)) => has_corosync.then_some(true),
            (Victims::WithoutSctp, _) | (_, None) => None,
            (_, Some(Daemon::Lite)) => Some(false),
            (Victims::IgnoringLongNames, _) => Some(programs.has_long_names),
            (Victims::CorosyncFrom(first), Some(Daemon::Corosync(it))) => Some(it >= first),
            (Victims::CorosyncBefore(end), Some(Daemon::Corosync(it))) => Some(it < end),
            (Victims::CorosyncWithoutDirectory, _) => (name == own).then_some(true),
        };
        [(Some(true), "affects"), (None, "may affect")]
            .into_iter()
            .find_map(|(answer, verb)| {
                let hit = nodes.iter().filter(|(name, it)| stops(name, it) == answer);
                let names: Vec<&str> = hit.map(|(name, _)| name.as_str()).collect();
                (!names.is_empty()).then(|| Verdict {
                    is_certain: answer.is_some(),
                    is_blocking: answer.is_some() || self.victims == Victims::IgnoringLongNames,
                    what: format!("{self}, which {verb} {}", names.join(", ")),
                    advice: self.advice.clone(),
                })
            })
    }
}

/// Finds the hazards in a text; none if it is invalid anyway. `is_directory` asks this machine, which
/// may not know.
pub fn hazards(text: &[u8], is_directory: &dyn Fn(&Path) -> Option<bool>) -> Vec<Hazard> {
    let (Ok(document), Ok(config)) = (
        Document::parse(text),
        Config::read(text, &AnyNode::of(text)),
    ) else {
        return Vec::new();
    };
    let mut found = Vec::from_iter(config.links.keys().filter_map(|link| pings(&config, *link)));
    found.extend(sctp(&config).map(|at| {
        let what = "corosync-lite lacks SCTP links, and Corosync has deprecated them".to_owned();
        Hazard::new(
            Some(at),
            Victims::WithoutSctp,
            what,
            "remove knet_transport",
        )
    }));
    found.extend(config.encryption_hazards());
    found.extend(encryption::unknown_name(&config.keys));
    found.extend(code_points(document.root()));
    found.extend(nested_sections(document.root()));
    found.extend(directories(&config.keys, is_directory));
    found.extend(
        perl::fault(&String::from_utf8_lossy(text)).map(|(at, advice)| {
            let what = "Proxmox VE's firewall, API and tools cannot read the file".to_owned();
            Hazard::new(Some(&at), Victims::ProxmoxVe, what, advice)
        }),
    );
    found
}

impl Config {
    /// Checks that corosync-lite would reach nodes that run Corosync with this configuration. A start
    /// does not: nodes that all run corosync-lite agree on UDP.
    ///
    /// # Errors
    /// If a link uses SCTP.
    pub fn check_links(&self) -> Result<(), ConfigError> {
        let unsupported = |at| {
            Err(ConfigError::new(
                Some(at),
                Problem::Unsupported("SCTP links"),
            ))
        };
        sctp(self).map_or(Ok(()), unsupported)
    }
}

fn sctp(config: &Config) -> Option<&Place> {
    let links = config.links.keys();
    let mut keys = links.map(|link| format!("totem.interface.{link}.knet_transport"));
    let key = keys.find(|key| config.keys.text(key) == Some("sctp"));
    let key = key.filter(|_| config.totem.transport == Transport::Knet)?;
    config.keys.place(&key)
}

fn corosync_from([major, minor, patch]: Version) -> String {
    format!("Corosync {major}.{minor}.{patch} and later do not start")
}

/// Settings of a link that knet rejects.
fn pings(config: &Config, number: u8) -> Option<Hazard> {
    let (keys, link) = (&config.keys, config.links.get(&number)?);
    let key = |name: &str| format!("totem.interface.{number}.{name}");
    let is_set = |name| keys.number(&key(name)).is_some_and(|value| value != 0);
    // If the interval that Corosync computes is 0, it passes nothing on to knet.
    let has_interval =
        is_set("knet_ping_interval") || config.totem.timers.token / 2 >= link.pong_count;
    if config.totem.transport != Transport::Knet || !has_interval {
        return None;
    }
    let count_at = keys.place(&key("knet_pong_count"));
    let (at, setting, advice) = if link.ping_timeout < PING_TIMEOUT_MIN {
        let written = keys.place(&key("knet_ping_timeout"));
        (
            written.or(keys.place("totem.token")).or(count_at),
            format!("a ping timeout below {PING_TIMEOUT_MIN} ms"),
            "raise knet_ping_timeout; its default is token / knet_pong_count",
        )
    } else if link.pong_count.is_multiple_of(256) {
        // knet has one byte for it.
        (
            count_at,
            "this knet_pong_count".to_owned(),
            "use at most 255",
        )
    } else {
        return None;
    };
    let what = format!(
        "{} with {setting} on link {number}",
        corosync_from(STRICT_LINKS)
    );
    Some(Hazard::new(
        at,
        Victims::CorosyncFrom(STRICT_LINKS),
        what,
        advice,
    ))
}

fn code_points(root: &Section) -> impl Iterator<Item = Hazard> {
    // Corosync reads the number with `strtol`, which also takes a sign, or nothing.
    let is_valid = |text: &str| match text.split_at_checked(1) {
        None => text.is_empty(),
        Some(("+", rest)) if rest.starts_with(char::is_numeric) => {
            super::dscp::parse(rest).is_some()
        }
        Some(("-", rest)) => rest == "0",
        Some(_) => super::dscp::parse(text).is_some(),
    };
    let items = root.named("totem").flat_map(Section::items);
    let bad = items.filter(move |item| item.key() == "ip_dscp" && !is_valid(item.value()));
    bad.map(|item| {
        Hazard::new(
            Some(&item.value_place()),
            Victims::CorosyncFrom(NEW_PARSER),
            format!("{} with this ip_dscp", corosync_from(NEW_PARSER)),
            "write a number up to 63 (a TOS value divided by 4), or a name such as af41 or ef",
        )
    })
}

fn nested_sections(root: &Section) -> Vec<Hazard> {
    const ADVICE: &str = "remove the inner section";
    let interfaces = root
        .named("totem")
        .flat_map(|totem| totem.named("interface"));
    let flat = root
        .named("uidgid")
        .chain(interfaces.flat_map(|it| it.named("member")));
    let in_flat = flat.filter_map(|outer| {
        let at = outer.sections().next()?.open_place();
        let what = format!(
            "{} with a section in {}",
            corosync_from(NEW_PARSER),
            outer.name()
        );
        Some(Hazard::new(
            Some(&at),
            Victims::CorosyncFrom(NEW_PARSER),
            what,
            ADVICE,
        ))
    });
    // Its end counts as that of the node, so later keys go to the next one.
    let nodes = root.named("nodelist").flat_map(|list| list.named("node"));
    let in_nodes = nodes.filter_map(|node| {
        let last = node.items().next_back().map(Item::line)?;
        let at = node.sections().find(|it| it.line() < last)?.open_place();
        let what = "Corosync before 3.1.10 misreads a node with a section in it".to_owned();
        Some(Hazard::new(
            Some(&at),
            Victims::CorosyncBefore(NEW_PARSER),
            what,
            ADVICE,
        ))
    });
    in_flat.chain(in_nodes).collect()
}

/// Corosync opens a `logfile` even without `to_logfile`, and creates no directory.
fn directories(keys: &Keys, is_directory: &dyn Fn(&Path) -> Option<bool>) -> Vec<Hazard> {
    const CREATE: &str = "create that directory on each node, or remove the line";
    let hazard = |key: &str| {
        // A service starts in the root directory.
        let path = Path::new("/").join(keys.text(key)?);
        let is_log = key.starts_with("logging.")
            && key.ends_with(".logfile")
            && !key.starts_with("logging.logging_daemon.");
        let (fault, advice) = if is_log && is_directory(&path)? {
            ("with a directory as its logfile".to_owned(), "name a file")
        } else {
            let needed = match key {
                "system.state_dir" => Some(path.as_path()),
                _ => path.parent().filter(|_| is_log),
            };
            let missing = needed.filter(|needed| is_directory(needed) == Some(false))?;
            (
                format!("without the directory '{}'", missing.display()),
                CREATE,
            )
        };
        let what = format!("Corosync does not start {fault}");
        Some(Hazard::new(
            keys.place(key),
            Victims::CorosyncWithoutDirectory,
            what,
            advice,
        ))
    };
    keys.iter().filter_map(|(key, _)| hazard(key)).collect()
}
