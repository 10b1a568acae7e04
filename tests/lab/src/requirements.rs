//! Requirements for labs, and checks for them.

use std::fmt;
use std::path::Path;

use anyhow::{Result, bail};

/// Something that tests with real daemons require.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Root privileges, for namespaces and mounts.
    Root,
    /// `/dev/fuse`.
    Fuse,
    /// The programs `ip`, `nft`, `mount` and `bash`.
    Network,
    /// Corosync 3 and its tools.
    Corosync,
    /// Corosync's quorum device, client and server, and BusyBox for a small server.
    Qdevice,
    /// The cluster resource manager Pacemaker and its tools.
    Pacemaker,
    /// OpenSSH, client and server.
    Ssh,
    /// Chromium and Node.js.
    Browser,
    /// nginx and curl.
    Nginx,
}

impl Requirement {
    fn is_met(self) -> bool {
        match self {
            Self::Root => skip::machine::allows_hosts(),
            Self::Fuse => skip::machine::has_fuse(),
            Self::Network => ["ip", "nft", "mount", "bash"].into_iter().all(is_installed),
            Self::Corosync => ["corosync", "corosync-quorumtool"]
                .into_iter()
                .all(is_installed),
            Self::Qdevice => ["corosync-qdevice", "corosync-qnetd", "busybox"]
                .into_iter()
                .all(is_installed),
            Self::Pacemaker => ["pacemakerd", "crm_mon", "crm_node", "crm_resource"]
                .into_iter()
                .all(is_installed),
            Self::Browser => ["chromium", "node"].into_iter().all(is_installed),
            Self::Nginx => ["nginx", "curl"].into_iter().all(is_installed),
            Self::Ssh => ["sshd", "ssh", "ssh-keygen", "openssl"]
                .into_iter()
                .all(is_installed),
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Root => "root with permission to create test hosts",
            Self::Fuse => "access to /dev/fuse (kernel module 'fuse')",
            Self::Network => {
                "the programs ip, nft, mount and bash (packages iproute2, nftables, mount, bash)"
            }
            Self::Corosync => "corosync and corosync-quorumtool (package corosync)",
            Self::Qdevice => {
                "corosync-qdevice, corosync-qnetd and busybox (packages of the same names)"
            }
            Self::Pacemaker => {
                "pacemakerd, crm_mon, crm_node and crm_resource (packages pacemaker, \
                 pacemaker-cli-utils)"
            }
            Self::Browser => "the programs chromium and node (packages chromium, nodejs)",
            Self::Nginx => "the programs nginx and curl (packages nginx-light, curl)",
            Self::Ssh => {
                "the programs sshd, ssh, ssh-keygen and openssl (packages openssh-server, \
                 openssh-client, openssl)"
            }
        })
    }
}

/// Whether a test can run here; if not, prints what is missing to stderr.
///
/// With `PMXCFS_TEST_ALL=1` in the environment, no test may be skipped, so that a machine that is
/// supposed to run all tests cannot pass without them.
///
/// # Panics
/// If a requirement is missing and `PMXCFS_TEST_ALL` is set.
#[must_use]
pub fn available(requirements: &[Requirement]) -> bool {
    let Some(text) = missing(requirements) else {
        return true;
    };
    skip::report(&text);
    false
}

/// Describes the missing requirements.
fn missing(requirements: &[Requirement]) -> Option<String> {
    let lacks: Vec<_> = requirements
        .iter()
        .filter(|it| !it.is_met())
        .map(ToString::to_string)
        .collect();
    (!lacks.is_empty()).then(|| format!("this needs {}", lacks.join(", and ")))
}

/// Checks requirements.
///
/// # Errors
/// What is missing.
pub fn require(requirements: &[Requirement]) -> Result<()> {
    missing(requirements).map_or(Ok(()), |text| bail!("{text}"))
}

/// Directories of programs, including those that are not in an ordinary user's `PATH`.
pub(super) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

fn is_installed(program: &str) -> bool {
    PATH.split(':')
        .any(|dir| Path::new(dir).join(program).exists())
}
