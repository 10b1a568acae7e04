//! The programs of a node that read `corosync.conf`.

use std::fmt;

const LONG_NAMES: &str = "long-cipher-names";
const ENFORCES: &str = "enforces-encryption";

/// A release of Corosync.
pub(crate) type Version = [u32; 3];

/// The daemon of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Daemon {
    Lite,
    Corosync(Version),
}

/// What is known about the programs of a node; by default, nothing.
///
/// Nodes tell each other in words, such as `corosync=3.1.9 proxmox-ve=yes`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Programs {
    pub(crate) daemon: Option<Daemon>,
    pub(crate) has_proxmox_ve: Option<bool>,
    /// Both the daemon and `pmxcfs` accept cipher names such as `aes-256-cbc`.
    pub(crate) has_long_names: bool,
    /// The daemon is a build of Corosync that always encrypts.
    pub(crate) enforces_encryption: bool,
}

impl Programs {
    /// Reads what a daemon prints for the option `-v`. For Corosync, the names of the ciphers depend on
    /// the release of knet too.
    pub(crate) fn from_version_text(text: &str) -> Self {
        let has = |word| text.split_whitespace().any(|it| it == word);
        let corosync = || version(text.split_once("version '")?.1).map(Daemon::Corosync);
        Self {
            daemon: has("corosync-lite")
                .then_some(Daemon::Lite)
                .or_else(corosync),
            has_proxmox_ve: None,
            has_long_names: has("aes-256-cbc"),
            enforces_encryption: has("enforce_encryption"),
        }
    }

    /// Whether the daemon always encrypts, if that is known. Proxmox's build does not.
    pub(super) fn is_enforcing(self) -> Option<bool> {
        let is_known = self.daemon.is_some() || self.has_proxmox_ve == Some(true);
        is_known.then_some(self.enforces_encryption)
    }

    /// Reads the words of a node, and skips those of later releases.
    #[must_use]
    pub fn parse(words: &str) -> Self {
        let mut known = Self::default();
        for word in words.split(' ') {
            match word.split_once('=').unwrap_or((word, "")) {
                ("corosync-lite", _) => known.daemon = Some(Daemon::Lite),
                ("corosync", text) => known.daemon = version(text).map(Daemon::Corosync),
                ("proxmox-ve", answer) => known.has_proxmox_ve = Some(answer == "yes"),
                (LONG_NAMES, _) => known.has_long_names = true,
                (ENFORCES, _) => known.enforces_encryption = true,
                _ => {}
            }
        }
        known
    }

    /// Whether the node is known to have no Proxmox VE.
    #[must_use]
    pub fn lacks_proxmox_ve(self) -> bool {
        self.has_proxmox_ve == Some(false)
    }
}

impl fmt::Display for Programs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let daemon = self.daemon.map(|daemon| match daemon {
            Daemon::Lite => "corosync-lite".to_owned(),
            Daemon::Corosync([major, minor, patch]) => format!("corosync={major}.{minor}.{patch}"),
        });
        let answer = |is_there| if is_there { "yes" } else { "no" };
        let proxmox_ve = self
            .has_proxmox_ve
            .map(|it| format!("proxmox-ve={}", answer(it)));
        let mut words: Vec<String> = daemon.into_iter().chain(proxmox_ve).collect();
        words.extend(self.has_long_names.then(|| LONG_NAMES.to_owned()));
        words.extend(self.enforces_encryption.then(|| ENFORCES.to_owned()));
        f.write_str(&words.join(" "))
    }
}

/// The first three numbers of a text such as `3.1.9-pve1`.
fn version(text: &str) -> Option<Version> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next()?.parse().ok();
    Some([next()?, next()?, next()?])
}
