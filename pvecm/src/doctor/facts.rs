//! The facts about a node and its cluster. They are gathered once; the checks use nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use corosync_client::status::Status;
use pmxcfs_client::members::Members;

use ipnet::IpNet;

use crate::host::corosync::qdevice::{Rejection, Report};
use crate::host::corosync::state::{Peer, State};
pub(crate) use crate::host::health::disk::Disk;
use crate::host::replication::Replication;

/// All facts.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    /// This node.
    pub node: String,
    /// Time since 1970.
    pub now: Duration,
    /// What its name resolves to.
    pub addresses: Result<Vec<IpAddr>, String>,
    /// Interfaces with their addresses.
    pub interfaces: Vec<Interface>,
    /// State of the cluster file system.
    pub mount: Mount,
    /// Its content, if it responds.
    pub files: Option<ClusterFiles>,
    /// How it replicates.
    pub replication: Replication,
    /// `/etc/corosync/corosync.conf`.
    pub local_conf: Text,
    /// Owner and mode of `/etc/corosync/authkey`.
    pub authkey: Option<Mode>,
    /// Who has access besides root; none without the mount, and on Proxmox VE.
    pub access: Option<Access>,
    /// Addresses of the host names in the configuration.
    pub resolved: BTreeMap<String, Vec<IpAddr>>,
    /// The state of Corosync, or why it is unknown.
    pub messaging: Result<Messaging, String>,
    /// Sizes of packets that are lost although the interface sends them, by address of the other
    /// node.
    pub lost_packets: BTreeMap<String, usize>,
    /// `/etc/hosts`.
    pub hosts: Text,
    /// The database of the cluster file system.
    pub database: Database,
    /// Disk space for the database, or why it is unknown.
    pub disk: Result<Disk, String>,
    /// The last backup of the database; none if that is unknown.
    pub backup: Option<Backup>,
    /// An interrupted change.
    pub journal: Option<Journal>,
    /// The external vote, if there is one.
    pub device: Option<QDevice>,
    /// The API services of other nodes, or why they are unavailable.
    pub services: BTreeMap<String, Result<Seen, String>>,
    /// The cluster's programs.
    pub programs: Vec<Program>,
    /// The kernel's time limit for FUSE requests, after which it aborts the mount; none without a
    /// limit.
    pub request_limit: Option<Duration>,
}

impl Facts {
    /// The content of `.members`, if it could be read.
    pub(super) fn members(&self) -> Option<&Members> {
        self.files.as_ref()?.members.as_ref()
    }

    /// The vote counts, if Corosync reports them.
    pub(super) fn state(&self) -> Option<&State> {
        self.messaging.as_ref().ok()?.state.as_ref()
    }

    /// Whether there is no `corosync.conf` of a cluster, not even an unreadable one.
    pub(super) fn is_standalone(&self) -> bool {
        self.local_conf == Text::Absent && self.lacks_shared_conf() || self.has_only_example()
    }

    /// Whether the only `corosync.conf` is the one that Debian's package installs.
    pub(super) fn has_only_example(&self) -> bool {
        matches!(&self.local_conf, Text::Found(text) if pmxcfs_client::conf_check::is_example(text))
            && self.lacks_shared_conf()
    }

    fn lacks_shared_conf(&self) -> bool {
        self.files.iter().all(|files| files.conf == Text::Absent)
    }

    /// Whether the mount responds.
    pub(super) fn is_served(&self) -> bool {
        matches!(self.mount, Mount::ReadOnly | Mount::Writable)
    }

    /// Whether an address is on one of this node's interfaces.
    pub(super) fn has_address(&self, address: IpAddr) -> bool {
        self.interfaces.iter().any(|it| it.address == address)
    }
}

/// The backups of the database; times are since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Backup {
    /// When the last one was made, and in which directory.
    Made(Duration, String),
    /// There is none; when the database was created.
    NoneSince(Duration),
}

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interface {
    /// Name of the interface.
    pub name: String,
    /// The address.
    pub address: IpAddr,
    /// Its network, if known.
    pub network: Option<IpNet>,
    /// Its MTU.
    pub mtu: Option<u32>,
    /// Whether other hosts can reach it.
    pub is_connected: bool,
}

/// The mount at `/etc/pve`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mount {
    /// Nothing is mounted; the number of entries in the directory.
    Absent(usize),
    /// A stale mount: its daemon has exited.
    Dead(String),
    /// Mounted, but not responding.
    Hanging,
    /// Mounted, read-only.
    ReadOnly,
    /// Mounted, writable.
    Writable,
}

/// Content of a text file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Text {
    /// The file does not exist.
    Absent,
    /// The file cannot be read.
    Unreadable(String),
    /// The content.
    Found(Vec<u8>),
}

/// Who has access besides root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Access {
    /// The group of `/etc/pve`.
    pub group: String,
    /// Programs that run in it, and not as root.
    pub readers: BTreeSet<String>,
    /// Whether root's authorized keys differ from the cluster's.
    pub has_other_keys: bool,
}

/// Owner, mode and size of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mode {
    /// Permission bits.
    pub mode: u32,
    /// Its owner.
    pub uid: u32,
    /// Its size in bytes.
    pub size: u64,
}

/// Content of `/etc/pve`.
#[derive(Clone, Debug)]
pub(crate) struct ClusterFiles {
    /// `.members`, if readable.
    pub members: Option<Members>,
    /// `corosync.conf`.
    pub conf: Text,
    /// Certificates of the cluster CA and all nodes.
    pub certificates: Vec<Certificate>,
    /// The key of the cluster CA.
    pub authority_key: AuthorityKey,
    /// Current locks.
    pub locks: Vec<Lock>,
    /// VMIDs by node directory.
    pub directories: BTreeMap<String, Vec<u32>>,
    /// Storages on a server.
    pub storages: Vec<Storage>,
    /// The last modified file and its time, since 1970.
    pub newest: Option<(PathBuf, Duration)>,
}

/// A certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// Path of the file.
    pub path: PathBuf,
    /// The node that it belongs to; none for the cluster CA.
    pub node: Option<String>,
    /// Whether it is the administrator's own certificate.
    pub is_custom: bool,
    /// Whether the cluster CA signed it, which node certificates require.
    pub is_signed: Option<bool>,
    /// The content, or why it cannot be read.
    pub content: Result<CertificateContent, String>,
}

/// The key with which the cluster CA signs node certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthorityKey {
    /// It matches the certificate, or belongs to an administrator's CA and is kept elsewhere.
    Good,
    /// The file does not exist.
    Absent,
    /// It does not match the certificate.
    Other,
    /// It cannot be read.
    Unusable,
}

/// Content of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CertificateContent {
    /// Seconds until its validity starts; negative if it has started.
    pub starts_in: i64,
    /// Seconds until it expires.
    pub ends_in: i64,
    /// Host names.
    pub names: Vec<String>,
    /// Addresses.
    pub addresses: Vec<IpAddr>,
    /// SHA-256 fingerprint.
    pub fingerprint: String,
    /// Whether it says what its key may be used for.
    pub has_key_usage: bool,
    /// Whether it is a CA that a cluster has created for itself.
    pub is_cluster_ca: bool,
}

/// A lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lock {
    /// Its name.
    pub name: String,
    /// Time since it was taken or renewed.
    pub age: Duration,
}

/// A storage on a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Storage {
    /// Its name.
    pub name: String,
    /// Address of the server.
    pub address: IpAddr,
}

/// The state of Corosync.
#[derive(Clone, Debug, Default)]
pub(crate) struct Messaging {
    /// Nodes, links and quorum.
    pub status: Status,
    /// Vote counts, if there is a quorum provider.
    pub state: Option<State>,
    /// What it knows about the other nodes.
    pub peers: BTreeMap<u32, Peer>,
}

/// State of the database on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Database {
    /// The file does not exist.
    Absent,
    /// It passed all checks.
    Good {
        /// Version of the tree.
        version: u64,
        /// Irregularities that are not errors.
        notes: Vec<String>,
        /// Owner and mode of the file.
        mode: Option<Mode>,
    },
    /// It failed a check.
    Bad(String),
    /// It could not be checked.
    Unknown(String),
}

/// An interrupted change, or one in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Journal {
    /// The command that made it.
    pub command: String,
    /// When it was interrupted.
    pub when: String,
    /// Whether it is too old to be rolled back automatically.
    pub is_stale: bool,
    /// Whether a `pvecm` is running.
    pub goes_on: bool,
}

/// The external vote, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QDevice {
    /// Whether `corosync-qdevice` is installed.
    pub is_installed: bool,
    /// Whether this node has the certificate of the cluster.
    pub has_certificate: bool,
    /// What its service reports, if that is running.
    pub report: Option<Report>,
    /// Days until the certificate of the server expires, or why that is unknown.
    pub days_left: Result<i64, String>,
    /// Why this node is not connected, if the server responds.
    pub rejection: Option<Rejection>,
}

/// The API service of a node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Seen {
    /// How far its clock is ahead of this node's, in seconds; negative if behind.
    pub ahead: Option<f64>,
    /// Fingerprint of its certificate.
    pub fingerprint: String,
}

/// A program of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    /// Its name.
    pub name: String,
    /// Its version, if it is installed.
    pub version: Option<String>,
    /// PIDs of processes that still run a replaced version.
    pub outdated: Vec<u32>,
}
