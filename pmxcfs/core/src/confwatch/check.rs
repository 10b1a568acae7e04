//! Checks a new `corosync.conf` before the cluster gets it.
//!
//! A mistake in this file stops Corosync on all nodes at once. So the node where it is written
//! rejects a file with which Corosync would not start, before any other node sees it.
//! `corosync_client::config` decides that, as at the start of the daemon. This module adds the rules
//! for replacing a file: the version must not decrease, and this node must stay in the file.

use std::fmt;

use corosync_client::config::{
    self, AnyNode, Cipher, Config, ConfigError, Document, Host, Item, Place, Section,
};
use corosync_client::host::any_node;

use super::version::config_version;

/// Higher versions leave no room for later ones, and overflow in programs that use signed integers.
const VERSION_MAX: u64 = u64::MAX >> 1;
/// How many links a node can have.
const LINKS: u8 = 8;

/// Why a file is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfError {
    /// Position of the problem, if it has one.
    pub at: Option<Place>,
    /// What is wrong.
    pub problem: Problem,
}

impl fmt::Display for ConfError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.at {
            Some(at) => write!(
                f,
                "corosync.conf line {}, column {}: {}",
                at.line, at.column, self.problem
            ),
            None => write!(f, "corosync.conf: {}", self.problem),
        }
    }
}

impl std::error::Error for ConfError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.problem)
    }
}

/// What is wrong with a file, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// Corosync would not start with it, or the cluster would be harmed.
    #[error("{}{}", .0.problem, advice(.0))]
    Config(Box<ConfigError>),
    /// The version is missing.
    #[error("no config_version in section totem; add 'config_version: {wanted}'")]
    MissingVersion {
        /// A valid version.
        wanted: u64,
    },
    /// The version is not a positive number.
    #[error("config_version '{value}' is not a number above 0; set it to {wanted}")]
    BadVersion {
        /// The value as written.
        value: String,
        /// A valid version.
        wanted: u64,
    },
    /// The version is lower than the active one.
    #[error("config_version {new} is below the active version {old}; set it to {wanted}")]
    VersionNotGrown {
        /// Version in the new file.
        new: u64,
        /// Active version.
        old: u64,
        /// A valid version.
        wanted: u64,
    },
    /// A draft does not raise the version.
    #[error(
        "config_version {new} of corosync.conf.new is not above the active version {old}, so the cluster may have \
         changed since you made that copy; copy corosync.conf again, repeat your edit, and set config_version to {wanted}"
    )]
    OutdatedDraft {
        /// Version in the draft.
        new: u64,
        /// Active version.
        old: u64,
        /// A valid version.
        wanted: u64,
    },
    /// The version is too high.
    #[error("config_version {new} leaves no room for later ones; set it to {wanted}")]
    VersionTooHigh {
        /// Version in the new file.
        new: u64,
        /// A valid version.
        wanted: u64,
    },
    /// Nodes would take another number in the file for the version.
    #[error(
        "an earlier 'config_version' with number {found} would be taken for the version {real} of section totem; remove or change the earlier text"
    )]
    MisleadingVersion {
        /// First match in the file.
        found: u64,
        /// Version in section totem.
        real: u64,
    },
    /// There is no node list.
    #[error("no section nodelist; add one with a node section for each node")]
    NoNodeList,
    /// This node is not in the node list.
    #[error(
        "no node with name '{name}' in section nodelist: this node would drop out; add it, or make the change on a node that stays"
    )]
    OwnNodeMissing {
        /// Name of this node.
        name: String,
    },
}

fn advice(error: &ConfigError) -> String {
    let advice = error.advice().map(|advice| format!("; {advice}"));
    advice.unwrap_or_default()
}

impl From<ConfigError> for ConfError {
    fn from(error: ConfigError) -> Self {
        Self {
            at: error.at.clone(),
            problem: Problem::Config(Box::new(error)),
        }
    }
}

/// Checks a new file before it is submitted, using only what every node knows.
///
/// `old` is the active file; `None` or an empty one sets no lower limit for the version. Writing
/// the active file again is not a change and is accepted.
///
/// # Errors
/// The first problem, with its fix.
pub fn check(new: &[u8], old: Option<&[u8]>, own_node_name: &str) -> Result<(), ConfError> {
    check_on(&any_node, new, old, own_node_name)
}

/// Like [`check`], on the host that `host` describes for a file.
///
/// # Errors
/// As for [`check`].
pub fn check_on<H: Host>(
    host: &dyn Fn(&[u8]) -> H,
    new: &[u8],
    old: Option<&[u8]>,
    own_node_name: &str,
) -> Result<(), ConfError> {
    let old = old.filter(|old| !old.is_empty());
    if old == Some(new) {
        return Ok(());
    }
    let document = Document::parse(new)?;
    let root = document.root();
    check_version(root, new, old.map_or(0, version_in_force))?;
    if is_leaving(root, old, own_node_name) {
        return Ok(config::check_change(new, old, any_node)?);
    }
    check_own_node(root, old, own_node_name)?;
    Ok(config::check_change(new, old, host)?)
}

/// Checks that a draft, which is renamed over the `active` file, raises the version. Its author has added one to the
/// version of the copy, and so has whoever has changed the cluster since: only a higher one shows that nothing is undone.
///
/// # Errors
/// If it differs from the active file, and its version is not higher.
pub fn check_draft(draft: &[u8], active: &[u8]) -> Result<(), ConfError> {
    let old = version_in_force(active);
    match config_version(draft) {
        Some(new) if (1..=old).contains(&new) && draft != active => {
            let wanted = old.saturating_add(1);
            let problem = Problem::OutdatedDraft { new, old, wanted };
            Err(ConfError { at: None, problem })
        }
        _ => Ok(()),
    }
}

/// Whether the messages are encrypted with this file; `None` if it cannot be read.
#[must_use]
pub fn is_encrypted(text: &[u8]) -> Option<bool> {
    let config = Config::read(text, &AnyNode::of(text)).ok()?;
    Some(
        config
            .totem
            .crypto
            .is_some_and(|it| it.cipher != Cipher::None),
    )
}

/// Whether a node removes itself. It has given up its votes first, which does not happen by accident.
fn is_leaving(root: &Section, old: Option<&[u8]>, own: &str) -> bool {
    let has_none = |node: &&Section| is_own(node, own) && node.value("quorum_votes") == Some("0");
    let (old, rest) = (old.and_then(|old| Document::parse(old).ok()), nodes(root));
    old.is_some_and(|old| nodes(old.root()).iter().any(has_none))
        && !rest.is_empty()
        && !rest.iter().any(|node| is_own(node, own))
}

fn check_own_node(root: &Section, old: Option<&[u8]>, own: &str) -> Result<(), ConfError> {
    if nodes(root).is_empty() {
        let problem = Problem::NoNodeList;
        return Err(ConfError { at: None, problem });
    }
    let lists = |root: &Section| nodes(root).iter().any(|node| is_own(node, own));
    // Corosync also recognizes a node by its addresses. If the active file does not contain this
    // node's name, later files need not contain it either; otherwise its entry may get another name.
    let stays = |old: Document| {
        let mut entries = nodes(old.root())
            .into_iter()
            .filter(|node| is_own(node, own));
        entries.all(|before| nodes(root).iter().any(|node| is_renamed(before, node)))
    };
    if lists(root)
        || old
            .and_then(|old| Document::parse(old).ok())
            .is_some_and(stays)
    {
        return Ok(());
    }
    let at = root.named("nodelist").next_back().map(Section::open_place);
    let name = own.to_owned();
    let problem = Problem::OwnNodeMissing { name };
    Err(ConfError { at, problem })
}

/// Whether an entry has the ID and all addresses of an earlier one.
fn is_renamed(before: &Section, node: &Section) -> bool {
    let addresses = (0..LINKS).map(|link| format!("ring{link}_addr"));
    let mut keys = addresses.chain(["nodeid".to_owned()]);
    keys.all(|key| {
        before
            .value(&key)
            .is_none_or(|value| node.value(&key) == Some(value))
    })
}

/// The version that a new file must reach, whether it is parsed or found by [`config_version`].
fn version_in_force(old: &[u8]) -> u64 {
    let parsed = Document::parse(old).ok();
    let real = parsed
        .as_ref()
        .and_then(|old| version_item(old.root()))
        .and_then(|item| item.value().parse().ok());
    config_version(old).unwrap_or(0).max(real.unwrap_or(0))
}

fn version_item(root: &Section) -> Option<&Item> {
    // A later section adds to an earlier one, so the last occurrence counts.
    root.named("totem")
        .filter_map(|totem| totem.item("config_version"))
        .next_back()
}

fn check_version(root: &Section, text: &[u8], old: u64) -> Result<(), ConfError> {
    let wanted = old.saturating_add(1);
    let Some(item) = version_item(root) else {
        let at = root.named("totem").next_back().map(Section::open_place);
        return Err(ConfError {
            at,
            problem: Problem::MissingVersion { wanted },
        });
    };
    let at = |problem| {
        Err(ConfError {
            at: Some(item.value_place()),
            problem,
        })
    };
    let digits = !item.value().is_empty() && item.value().bytes().all(|byte| byte.is_ascii_digit());
    let new = match item.value().parse::<u64>() {
        Ok(new) if digits && new > 0 => new,
        _ => {
            return at(Problem::BadVersion {
                value: item.value().to_owned(),
                wanted,
            });
        }
    };
    if new < old {
        return at(Problem::VersionNotGrown { new, old, wanted });
    }
    // If the active version is already too high, later files must still be possible.
    if new > VERSION_MAX && old < VERSION_MAX {
        return at(Problem::VersionTooHigh { new, wanted });
    }
    match config_version(text) {
        Some(found) if found != new => at(Problem::MisleadingVersion { found, real: new }),
        _ => Ok(()),
    }
}

/// Nodes by position: a second list starts again at the first position and replaces those nodes.
fn nodes(root: &Section) -> Vec<&Section> {
    let mut nodes = Vec::new();
    for list in root.named("nodelist") {
        for (position, node) in list.named("node").enumerate() {
            match nodes.get_mut(position) {
                Some(earlier) => *earlier = node,
                None => nodes.push(node),
            }
        }
    }
    nodes
}

/// Name of a node: key `name`, otherwise its address, as in all lists of nodes.
fn name(node: &Section) -> Option<&str> {
    node.value("name")
        .filter(|name| !name.is_empty())
        .or_else(|| node.value("ring0_addr"))
}

/// Whether a node is this one. Names in the file may include a domain; this node's name does not.
fn is_own(node: &Section, own: &str) -> bool {
    let same = |name: &str| {
        let short = name.split_once('.').map_or(name, |(host, _domain)| host);
        name == own || (short == own && name.parse::<std::net::IpAddr>().is_err())
    };
    name(node).is_some_and(same) || node.value("ring0_addr").is_some_and(same)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn conf(version: &str, nodes: &[(&str, &str)]) -> String {
        let mut text = format!(
            "quorum {{\n  provider: corosync_votequorum\n}}\ntotem {{\n  cluster_name: c\n  \
             version: 2\n  {version}\n}}\nnodelist {{\n"
        );
        for (host, (id, name)) in (1..).zip(nodes) {
            text += &format!(
                "  node {{\n    name: {name}\n    nodeid: {id}\n    ring0_addr: 10.0.0.{host}\n  }}\n"
            );
        }
        text + "}\n"
    }

    /// Line and problem of a rejected file.
    fn refused(new: &str, old: Option<&str>) -> (Option<usize>, Problem) {
        let error = check(new.as_bytes(), old.map(str::as_bytes), "n1").unwrap_err();
        (error.at.map(|at| at.line), error.problem)
    }

    fn passes(new: &str, old: Option<&str>) -> bool {
        check(new.as_bytes(), old.map(str::as_bytes), "n1").is_ok()
    }

    const TWO: [(&str, &str); 2] = [("1", "n1"), ("2", "n2")];

    fn at_version(version: u64) -> String {
        conf(&format!("config_version: {version}"), &TWO)
    }

    #[test]
    fn same_or_higher_version_passes() {
        let (old, new) = (at_version(3), at_version(4));
        assert!(passes(&new, Some(&old)));
        assert!(passes(&format!("{old}# edited\n"), Some(&old)));
        assert!(passes(&new, None));
        assert!(passes(&new, Some("")));
        assert!(passes(&old, Some(&old)), "the same text is not a change");
    }

    #[test]
    fn version_must_not_decrease() {
        let old = at_version(3);
        for new in [1, 2] {
            let text = conf(&format!("config_version: {new}"), &TWO[..1]);
            let problem = Problem::VersionNotGrown {
                new,
                old: 3,
                wanted: 4,
            };
            assert_eq!(refused(&text, Some(&old)), (Some(7), problem));
        }
    }

    #[test]
    fn version_must_be_number() {
        let missing = Problem::MissingVersion { wanted: 1 };
        assert_eq!(
            refused(&conf("token: 3000", &TWO), None),
            (Some(4), missing.clone())
        );
        assert_eq!(refused("config_version: 3\n", None), (None, missing));
        for value in ["", "x", "-1", "+2", "0", "3 # x", "99999999999999999999"] {
            let problem = Problem::BadVersion {
                value: value.into(),
                wanted: 1,
            };
            let text = conf(&format!("config_version: {value}"), &TWO);
            assert_eq!(refused(&text, None), (Some(7), problem));
        }
    }

    #[test]
    fn version_leaves_room_for_later_versions() {
        let (old, new) = (at_version(3), VERSION_MAX + 1);
        assert!(passes(&at_version(VERSION_MAX), Some(&old)));
        let problem = Problem::VersionTooHigh { new, wanted: 4 };
        assert_eq!(refused(&at_version(new), Some(&old)), (Some(7), problem));
        assert!(passes(&at_version(new + 1), Some(&at_version(new))));
    }

    #[test]
    fn comment_hiding_version_is_rejected() {
        let text = format!("# config_version: 77\n{}", at_version(4));
        let problem = Problem::MisleadingVersion { found: 77, real: 4 };
        assert_eq!(refused(&text, None), (Some(8), problem));
        let problem = Problem::VersionNotGrown {
            new: 5,
            old: 77,
            wanted: 78,
        };
        assert_eq!(refused(&at_version(5), Some(&text)), (Some(7), problem));
    }

    #[test]
    fn advised_version_passes() {
        let old = at_version(3);
        let too_high = format!("config_version: {}", VERSION_MAX + 1);
        for slip in [
            "",
            "config_version: x",
            "config_version: 2",
            too_high.as_str(),
        ] {
            let new = conf(slip, &TWO[..1]);
            let error = check(new.as_bytes(), Some(old.as_bytes()), "n1").unwrap_err();
            let said = error.to_string();
            let advised = said.rsplit([' ', '\'']).find(|word| !word.is_empty());
            let fixed = conf(&format!("config_version: {}", advised.unwrap()), &TWO[..1]);
            assert!(passes(&fixed, Some(&old)), "{said}");
        }
    }

    #[test]
    fn broken_active_text_can_be_corrected() {
        let broken = "totem {\n config_version: 3\n";
        assert!(passes(&at_version(4), Some(broken)));
        assert!(!passes(&at_version(2), Some(broken)));
    }

    #[test]
    fn own_node_without_votes_may_go() {
        let old = conf("config_version: 3", &[("1", "n1"), ("2", "n2")]);
        let new = conf("config_version: 4", &[("2", "n2")]);
        let without_votes = |name| old.replace(name, &format!("{name}\nquorum_votes: 0"));
        assert!(passes(&new, Some(&without_votes("name: n1"))));
        assert!(!passes(&new, Some(&without_votes("name: n2"))));
    }

    #[test]
    fn own_node_must_stay() {
        let missing = Problem::OwnNodeMissing { name: "n1".into() };
        let text = conf("config_version: 4", &[("2", "n2")]);
        assert_eq!(refused(&text, None), (Some(9), missing.clone()));
        assert_eq!(
            refused("totem {\nconfig_version: 1\n}\n", None),
            (None, Problem::NoNodeList)
        );
        let named = |name| conf("config_version: 4", &[("1", name)]);
        assert!(passes(&named("n1.example.com"), None));
        assert!(!passes(&named("n10"), None));
        let by_address = named("n1")
            .replace("    name: n1\n", "")
            .replace("10.0.0.1", "n1");
        assert!(passes(&by_address, None));
        // If the active file has no such name either, nodes are identified by address.
        let unnamed = |version| conf(version, &TWO).replace("name: n", "name: m");
        let new = unnamed("config_version: 4");
        assert!(passes(&new, Some(&unnamed("config_version: 3"))));
        let old = at_version(3);
        assert!(passes(&new, Some(&old)), "its ID and address stay");
        for (from, to) in [("nodeid: 1", "nodeid: 3"), ("10.0.0.1", "10.0.0.3")] {
            let other = new.replace(from, to);
            assert_eq!(refused(&other, Some(&old)), (Some(9), missing.clone()));
        }
    }

    #[test]
    fn unusable_text_is_rejected_with_position() {
        let text = at_version(4);
        let said = |from: &str, to: &str| {
            let new = text.replace(from, to);
            check(new.as_bytes(), None, "n1").unwrap_err().to_string()
        };
        assert_eq!(
            said("version: 2", "version: 2\n  link_mode: passiv"),
            "corosync.conf line 7, column 14: The Knet link mode \"passiv\" specified is invalid.  \
             It must be active, passive or rr."
        );
        assert_eq!(
            said("10.0.0.2", "\u{a0}10.0.0.2"),
            "corosync.conf line 18, column 17: failed to parse node address '\u{a0}10.0.0.2'; column \
             17 holds a no-break space (U+00A0): type the line again"
        );
        assert_eq!(
            said("corosync_votequorum", "corosync_votequorum # x"),
            "corosync.conf line 2, column 13: Service engine 'corosync_quorum' failed to load for \
             reason 'Invalid quorum provider'; comments need a separate line"
        );
    }

    #[test]
    fn old_problem_does_not_block_changes() {
        let text = |version, address: &str| at_version(version).replace("10.0.0.2", address);
        assert!(!passes(&text(4, "10.0.0.256"), None));
        assert!(!passes(&text(5, "10.0.0.256"), Some(&text(4, "10.0.0.2"))));
        assert!(passes(&text(5, "10.0.0.256"), Some(&text(4, "10.0.0.256"))));
    }

    proptest! {
        #[test]
        fn check_never_panics(new in proptest::collection::vec(any::<u8>(), 0..200), old in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..100))) {
            drop(check(&new, old.as_deref(), "n1"));
        }

        #[test]
        fn check_rejects_only_lower_versions(old in 1u64..50, new in 1u64..50) {
            let text = |version, nodes| conf(&format!("config_version: {version}"), nodes);
            prop_assert_eq!(passes(&text(new, &TWO), Some(&text(old, &TWO[..1]))), new >= old);
        }
    }
}
