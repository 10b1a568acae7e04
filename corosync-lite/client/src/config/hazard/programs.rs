//! The programs of a node that read `corosync.conf`.

use std::fmt;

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
}

impl Programs {
    /// Reads the words of a node, and skips those of later releases.
    #[must_use]
    pub fn parse(words: &str) -> Self {
        let mut known = Self::default();
        for word in words.split(' ') {
            match word.split_once('=').unwrap_or((word, "")) {
                ("corosync-lite", _) => known.daemon = Some(Daemon::Lite),
                ("corosync", text) => known.daemon = version(text).map(Daemon::Corosync),
                ("proxmox-ve", answer) => known.has_proxmox_ve = Some(answer == "yes"),
                _ => {}
            }
        }
        known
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
        let words: Vec<String> = daemon.into_iter().chain(proxmox_ve).collect();
        f.write_str(&words.join(" "))
    }
}

/// The first three numbers of a text such as `3.1.9-pve1`.
pub(crate) fn version(text: &str) -> Option<Version> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next()?.parse().ok();
    Some([next()?, next()?, next()?])
}
