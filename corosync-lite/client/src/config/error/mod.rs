//! Configuration errors: the problem, its location and the fix.

use std::fmt;

use super::conflict::Conflict;
use super::odd;

/// Maximum file size: twice what the largest ring with all links needs.
pub(super) const TEXT_MAX: usize = 256 << 10;

/// An invalid configuration: the first problem and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The location, if a single line is at fault.
    pub at: Option<Place>,
    /// What is wrong.
    pub problem: Problem,
}

/// A location in the text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Counted from 1.
    pub line: usize,
    /// Byte offset in the line, counted from 1.
    pub column: usize,
    /// The line itself, without its line ending.
    pub text: String,
}

impl ConfigError {
    pub(super) fn new(at: Option<&Place>, problem: Problem) -> Self {
        // Text that was not read from a file has no location.
        let at = at.filter(|at| at.line > 0);
        Self {
            at: at.cloned(),
            problem,
        }
    }

    /// Formats the error as several lines for a person: the message, the line with a caret under
    /// the error, and the fix. `file` is the name under which the reader knows the text.
    pub fn render(&self, file: &str) -> String {
        let mut text = match &self.at {
            Some(at) => format!("{file}:{}:{}: {}\n", at.line, at.column, self.problem),
            None => format!("{file}: {}\n", self.problem),
        };
        if let Some(at) = &self.at {
            // A rejected line may be too long to print in full.
            let mut shown: String = at.text.chars().take(160).collect();
            let (name, value) = at.text.split_once(':').unwrap_or((&at.text, ""));
            if name.trim() == "key" && !value.is_empty() {
                // A service's standard error ends up in the journal.
                shown = format!("{name}: (not shown)");
            }
            let column = at.column.saturating_sub(1);
            let before = at.text.as_bytes().get(..column).unwrap_or_default();
            let before = String::from_utf8_lossy(before);
            let indent: String = before
                .chars()
                .map(|c| if c == '\t' { '\t' } else { ' ' })
                .take(160)
                .collect();
            text += &format!("  {shown}\n  {indent}^\n");
        }
        if let Some(advice) = self.advice() {
            text += &format!("  {advice}\n");
        }
        // The file's contents must not send control sequences to the terminal.
        let is_control = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
        text.replace(is_control, "?")
    }

    /// How to fix the problem. Names characters that look like others or are invisible, as they
    /// cannot be spotted in the line.
    pub fn advice(&self) -> Option<String> {
        let hint = || self.problem.hint().map(str::to_owned);
        let Some(at) = &self.at else { return hint() };
        let behind = at.text.as_bytes().get(at.column.saturating_sub(1)..);
        if let Some(found) = odd::find(&at.text) {
            Some(format!("{found}: type the line again"))
        } else if behind.is_some_and(|text| text.contains(&b'#')) {
            Some("comments need a separate line".to_owned())
        } else {
            hint()
        }
    }

    /// The one-line message that Corosync prints for the same problem.
    pub fn original_message(&self, file: &str) -> String {
        match (self.problem.stage(), &self.at) {
            (Stage::Parser, Some(at)) => {
                format!("parser error: {file}:{}: {}", at.line, self.problem)
            }
            (Stage::Parser, None) => format!("parser error: {file}: {}", self.problem),
            (Stage::Checked, _) => format!("parse error in config: {}", self.problem),
            (Stage::Read, _) => self.problem.to_string(),
        }
    }

    /// Exit status of a daemon started with this configuration.
    pub fn exit_status(&self) -> u8 {
        match self.problem {
            Problem::UnknownLogValue(_) | Problem::UnknownLogName(_) => 7,
            Problem::Votes(_) => 20,
            _ => 8,
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.at {
            Some(at) => write!(
                f,
                "line {}, column {}: {}",
                at.line, at.column, self.problem
            ),
            None => self.problem.fmt(f),
        }
    }
}

impl std::error::Error for ConfigError {}

/// The part of Corosync that detects a problem; each has its own message format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Parser,
    Read,
    Checked,
}

/// What is wrong. The texts are Corosync's, so existing knowledge and search results apply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum Problem {
    #[error("File is larger than {} KiB", TEXT_MAX >> 10)]
    TooLarge,
    #[error("Line too long")]
    LineTooLong,
    #[error("Line holds a NUL byte")]
    NulByte,
    #[error("File starts with a byte order mark")]
    ByteOrderMark,
    #[error("Missing section name before opening bracket '{{'")]
    MissingSectionName,
    #[error("Extra characters after opening bracket '{{'")]
    TextAfterOpen,
    #[error("Extra characters before or after closing bracket '}}'")]
    TextBesideClose,
    #[error("Unexpected closing brace")]
    UnexpectedClose,
    #[error("Line is not opening or closing section or key value")]
    NotASetting,
    #[error("Missing closing brace")]
    MissingClose,
    #[error("Start of section makes total cmap path too long")]
    SectionPathTooLong,
    #[error("New key makes total cmap path too long")]
    KeyPathTooLong,
    #[error("Can't store key \"{key}\" into icmap, returned error is CS_ERR_NAME_TOO_LONG")]
    BadKey { key: String },
    #[error(
        "Value of key \"{key}\" is expected to be integer in range ({min}..{max}), but \"{value}\" was given"
    )]
    NotANumber {
        key: String,
        min: i64,
        max: u64,
        value: String,
    },
    #[error("{0}")]
    BadChoice(&'static str),
    #[error("uidgid: Only uid and gid are allowed items")]
    UidgidItem,
    #[error("The '{name}' {kind} is not found in {file}, please read the documentation.")]
    UnknownAccount {
        kind: &'static str,
        file: &'static str,
        name: String,
    },
    #[error("Only memberaddr is allowed in member section")]
    MemberItem,
    #[error("No subsys key in logger_subsys directive")]
    NoSubsys,
    #[error("No name key in logging_daemon directive")]
    NoDaemonName,

    #[error("unknown value for {0}.")]
    UnknownLogValue(&'static str),
    #[error("unknown {0} specified.")]
    UnknownLogName(&'static str),

    #[error("Invalid transport type. Should be udpu, udp or knet")]
    Transport,
    #[error("totem.link_mode is too long")]
    LinkModeTooLong,
    #[error("crypto_cipher requires crypto_hash with value other than none")]
    CipherWithoutHash,
    #[error("Could not open {path}: {reason}")]
    KeyUnreadable { path: String, reason: String },
    #[error("Could only read {bits} bits of minimum 1024 bits from {path}.")]
    KeyFileTooShort { path: String, bits: usize },
    #[error("key is too short")]
    KeyTooShort,
    #[error("key is too long")]
    KeyTooLong,
    #[error("Unrecognised knet_transport. expected 'udp' or 'sctp'")]
    KnetTransport,
    #[error("Knet requires an explicit nodeid for the local node")]
    NoLocalNodeId,
    #[error("Knet requires an explicit nodeid to be specified for address '{0}'.")]
    NoNodeId(String),
    #[error("Knet requires nodeid to be less than 65536 for address '{0}'.")]
    NodeIdTooLarge(String),
    #[error("An IPV6 network requires that a node ID be specified for address '{0}'.")]
    Ipv6NeedsNodeId(String),
    #[error("Nodeid {0} appears twice in corosync.conf")]
    DuplicateNodeId(u32),
    #[error("failed to parse node address '{0}'")]
    BadAddress(String),

    #[error("This totem parser can only parse version 2 configurations.")]
    Version,
    #[error("interface ring number {0} is bigger than allowed maximum 7")]
    LinkNumber(u32),
    #[error("crypto_cipher & crypto_hash are only valid for the Knet transport.")]
    CryptoWithoutKnet,
    #[error("The {what} parameter ({value} ms) may not be less than ({least} ms).")]
    TooSmall {
        what: &'static str,
        value: u32,
        least: u32,
    },
    #[error("The token warning parameter ({0}%) must be between 0 (disabled) and 100.")]
    TokenWarning(u32),
    #[error("Not appropriate token or token_retransmits_before_loss_const value set")]
    TokenTooShort,
    #[error(
        "The consensus timeout parameter ({consensus} ms) may not be less than join timeout ({join} ms)."
    )]
    ConsensusBelowJoin { consensus: u32, join: u32 },
    #[error("window_size {0} is too large")]
    WindowSize(u32),
    #[error("The Knet link mode \"{0}\" specified is invalid.  It must be active, passive or rr.")]
    LinkMode(String),
    #[error("{0} is too many configured interfaces for non-Knet transport.")]
    TooManyLinks(usize),
    #[error("for a multi-link configuration, all nodes must have a 'name' attribute")]
    NamesNeeded,
    #[error("Not all nodes have the same number of links")]
    UnevenLinks,
    #[error("Nodes for link {link} have different IP families (compared {one} with {other})")]
    MixedFamilies {
        link: u8,
        one: String,
        other: String,
    },
    #[error("No valid name found for local host")]
    NoLocalNode,
    #[error("No interfaces defined")]
    NoInterfaces,
    #[error("Can only set ttl on multicast transport types for interface {0}")]
    TtlWithoutMulticast(u8),
    #[error("Can only set link priority on knet transport type for interface {0}")]
    PriorityWithoutKnet(u8),
    #[error("No multicast address specified for interface {0}")]
    NoMulticastAddress(u8),
    #[error("Multicast address family does not match bind address family for interface {0}")]
    MulticastFamily(u8),
    #[error("mcastaddr is not a correct multicast address for interface {0}")]
    BadMulticastAddress(u8),

    #[error("Priority value {0} is invalid")]
    Priority(String),
    #[error("Service engine 'corosync_quorum' failed to load for reason '{0}'")]
    Votes(Conflict),
    #[error("corosync-lite does not support {0}")]
    Unsupported(&'static str),

    #[error("secauth is neither 'on' nor 'off': messages would be open to everybody")]
    Secauth,
    #[error("the cluster would stop {0} its messages")]
    EndsProtection(&'static str),
    #[error("no quorum provider: each node would act without the others")]
    NoProvider,
    #[error("'{0}' is not a valid host name")]
    NodeName(String),
    #[error("node '{0}' has no address")]
    NoAddress(String),
    #[error("{key} {value} is also that of the node section in line {other}")]
    SameNode {
        key: String,
        value: String,
        other: usize,
    },
}

impl Problem {
    /// Whether this is the same problem, wherever in the text it is.
    pub(super) fn is_like(&self, that: &Self) -> bool {
        match (self, that) {
            (
                Self::SameNode { key, value, .. },
                Self::SameNode {
                    key: its_key,
                    value: its_value,
                    ..
                },
            ) => (key, value) == (its_key, its_value),
            _ => self == that,
        }
    }

    fn stage(&self) -> Stage {
        match self {
            Self::TooLarge
            | Self::LineTooLong
            | Self::NulByte
            | Self::ByteOrderMark
            | Self::MissingSectionName
            | Self::TextAfterOpen
            | Self::TextBesideClose
            | Self::UnexpectedClose
            | Self::NotASetting
            | Self::MissingClose
            | Self::SectionPathTooLong
            | Self::KeyPathTooLong
            | Self::BadKey { .. }
            | Self::NotANumber { .. }
            | Self::BadChoice(_)
            | Self::UidgidItem
            | Self::UnknownAccount { .. }
            | Self::MemberItem
            | Self::NoSubsys
            | Self::NoDaemonName => Stage::Parser,
            Self::Transport
            | Self::LinkModeTooLong
            | Self::CipherWithoutHash
            | Self::KeyUnreadable { .. }
            | Self::KeyFileTooShort { .. }
            | Self::KeyTooShort
            | Self::KeyTooLong
            | Self::KnetTransport
            | Self::NoLocalNodeId
            | Self::NoNodeId(_)
            | Self::NodeIdTooLarge(_)
            | Self::Ipv6NeedsNodeId(_)
            | Self::DuplicateNodeId(_)
            | Self::BadAddress(_)
            | Self::Priority(_)
            | Self::Votes(_)
            | Self::Unsupported(_) => Stage::Read,
            _ => Stage::Checked,
        }
    }

    /// How to fix the problem, if the message does not say so.
    pub(crate) fn hint(&self) -> Option<&'static str> {
        Some(match self {
            Self::TooLarge => "remove everything that is not a setting",
            Self::LineTooLong => "shorten the line to 510 bytes, comments too",
            Self::NulByte => "save the file as plain text",
            Self::ByteOrderMark => {
                "save the file as UTF-8 without a byte order mark (its first three bytes)"
            }
            Self::MissingSectionName => "put the name before '{' on the same line",
            Self::TextAfterOpen => {
                "put each setting on a separate line; '{' cannot be part of a value"
            }
            Self::TextBesideClose => "put '}' on a separate line",
            Self::UnexpectedClose => "remove the line, or add the '{' that it closes",
            Self::NotASetting => "write 'name {', 'key: value' or '}'; comments start with '#'",
            Self::MissingClose => "add '}' on a separate line where this section ends",
            Self::BadKey { .. } => {
                "use 3 to 255 letters, digits and . _ - / for the section and key together"
            }
            Self::NotANumber { .. } => "use digits only",
            Self::CipherWithoutHash => "add crypto_hash, for example sha256",
            Self::KeyUnreadable { .. } | Self::KeyFileTooShort { .. } => {
                "copy the authkey from another node, or create one with corosync-keygen or pvecm keygen"
            }
            Self::CryptoWithoutKnet => "remove transport to use knet, or disable encryption",
            Self::NoLocalNodeId | Self::NoNodeId(_) => "add a nodeid to each node, from 1 to 65535",
            Self::UnevenLinks => {
                "give each node the same ringN_addr keys, and remove interface sections of other links"
            }
            Self::NoLocalNode => {
                "add a node with the name of this host, or with one of its addresses as ring0_addr"
            }
            Self::Version => "add 'version: 2' to section totem",
            Self::NoInterfaces => {
                "section nodelist needs a 'node { ... }' with 'ring0_addr: ADDRESS' for each node"
            }
            Self::DuplicateNodeId(_) => "give each node a unique nodeid",
            Self::MixedFamilies { .. } => {
                "use either IPv4 or IPv6 addresses on all nodes of the link"
            }
            Self::NamesNeeded => "add 'name: HOST' to each node, with its host name",
            Self::UnknownLogValue("debug") => "write on, off or trace",
            Self::UnknownLogValue("timestamp") => "write on, off or hires",
            Self::UnknownLogValue("fileline" | "function_name" | "blackbox") => "write on or off",
            Self::UnknownLogValue(_) => "write yes, no, on or off",
            Self::WindowSize(_) => "remove it: 50 suits any network",
            Self::Priority(_) => "write max, min or a number",
            Self::Votes(conflict) => conflict.hint(),
            Self::Unsupported(_) => "remove the key on all nodes",
            Self::Secauth => "write 'secauth: on'",
            Self::EndsProtection(_) => {
                "keep secauth, crypto_cipher and crypto_hash as they were, and check their spelling; if you mean it, write 'secauth: off'"
            }
            Self::NoProvider => "add 'provider: corosync_votequorum' to section quorum",
            Self::NodeName(_) => "use letters, digits, '-' and '.'",
            Self::NoAddress(_) => "add ring0_addr",
            Self::SameNode { .. } => "give each node its own",
            Self::BadAddress(_) => "use an IP address, or add the name to DNS or /etc/hosts",
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests;
