//! Gathers the facts about this node, Corosync and the other nodes. Changes nothing, and never
//! waits without a time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use corosync_client::status::Status;
use ipnet::IpNet;
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use pmxcfs_client::address::is_connected;
use pmxcfs_client::mount::State as Mounted;
use pmxcfs_core::layout;
use pmxcfs_core::memdb::Tree;

use super::facts::{
    AuthorityKey, ClusterFiles, Database, Facts, Interface, Journal, Lock, Messaging, Mode, Mount,
    Program, QDevice, Text,
};
use super::{access, certificates, damage, servers, services};
use crate::cluster::conf::ClusterConf;
use crate::host::command::{is_installed, program};
use crate::host::corosync::addresses::{self, Resolved};
use crate::host::corosync::state::{self, State};
use crate::host::corosync::{qdevice, running};
use crate::host::health::free_space;
use crate::host::keys::cert::days_left;
use crate::host::lock::NodeLock;
use crate::host::marks::Mark;
use crate::host::network::{interface_mtu, ip, packets, resolve};
use crate::host::pve;
use crate::host::replication::Replication;
use crate::host::undo::journal;
use crate::host::{Host, Paths, files, unix_time, wait};

/// Time after which a mount counts as hung.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for reading the mount, checking the database, and resolving names.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for resolving names at a glance.
const GLANCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the database is checked if it changes during the check.
const LOOKS: usize = 3;
/// The cluster's programs, and their options for showing the version.
const PROGRAMS: [(&str, &str); 3] = [
    ("corosync", "-v"),
    ("corosync-lite", "--version"),
    ("pmxcfs", "--version"),
];

/// Gathers all facts. Also says which storages are missing from them, and why.
pub(super) fn gather(host: &Host) -> (Facts, Vec<String>) {
    let paths = &host.paths;
    let mount = {
        let paths = paths.clone();
        wait::with_timeout(MOUNT_TIMEOUT, move || look_at_mount(&paths))
    };
    let mut facts = Facts {
        messaging: messaging(),
        programs: programs(),
        ..basics(host, mount.unwrap_or(Mount::Hanging), TIMEOUT)
    };
    read_files(paths, &mut facts);
    // A file that was written while the others were read is not from the future.
    facts.now = unix_time();
    if facts.files.is_some() {
        let host = host.clone();
        facts.access = wait::with_timeout(TIMEOUT, move || access::gather(&host)).flatten();
    }
    if let Ok(Messaging {
        state: Some(state),
        status,
        ..
    }) = &mut facts.messaging
    {
        let sleeps = |id| facts.replication.is_marked(id, Mark::Sleeps);
        running::mark_awake(state, &mut status.nodes, sleeps);
    }
    facts.resolved = resolved(&facts, TIMEOUT);
    facts.lost_packets = lost_packets(&facts);
    facts.services = services::query(others(&facts));
    facts.device = facts.conf().and_then(|conf| device(paths, &conf));
    let mut gaps = Vec::new();
    if let Some(files) = &mut facts.files {
        let (paths, own) = (paths.clone(), facts.interfaces.clone());
        match wait::with_timeout(TIMEOUT, move || servers::find(&paths, &own)) {
            Some(found) => (files.storages, gaps) = found,
            None => gaps.push("/etc/pve or the name server does not answer".to_owned()),
        }
    }
    (facts, gaps)
}

/// Gathers only the facts that the checks for risks need. The mount has just answered; the caller sets the time
/// limit.
pub(super) fn glance(
    host: &Host,
    replication: Replication,
    status: Result<Status, String>,
) -> Facts {
    let paths = &host.paths;
    let mut facts = Facts {
        files: Some(ClusterFiles {
            members: pve::members(paths).ok(),
            conf: text(&paths.cluster_conf()),
            certificates: Vec::new(),
            authority_key: AuthorityKey::Good,
            locks: Vec::new(),
            directories: BTreeMap::new(),
            storages: Vec::new(),
            newest: None,
        }),
        messaging: status.map(with_peers),
        database: damage::recall(paths, replication.pid),
        replication,
        // Advice only needs to know whether its tools exist.
        programs: vec![Program {
            name: "corosync".to_owned(),
            version: is_installed("corosync").then(String::new),
            outdated: Vec::new(),
        }],
        ..basics(host, look_at_mount(paths), GLANCE_TIMEOUT)
    };
    read_settings(paths, &mut facts);
    facts.resolved = resolved(&facts, GLANCE_TIMEOUT);
    facts
}

/// The facts before any file is read; `limit` is for the name server.
fn basics(host: &Host, mount: Mount, limit: Duration) -> Facts {
    let name = host.name.as_str();
    Facts {
        node: name.to_owned(),
        now: unix_time(),
        addresses: resolve_within(name, limit),
        interfaces: interfaces(),
        mount,
        files: None,
        replication: Replication::default(),
        local_conf: Text::Absent,
        authkey: None,
        access: None,
        resolved: BTreeMap::new(),
        messaging: Err("not asked".to_owned()),
        lost_packets: BTreeMap::new(),
        hosts: Text::Absent,
        database: Database::Absent,
        disk: free_space(&host.paths),
        backup: None,
        journal: None,
        device: None,
        services: BTreeMap::new(),
        programs: Vec::new(),
        request_limit: None,
    }
}

/// The external vote, as seen by this node.
fn device(paths: &Paths, conf: &ClusterConf) -> Option<QDevice> {
    let device = conf.device()?;
    let cluster = conf.cluster_name().unwrap_or_default();
    let (shown, report) = (
        qdevice::certificate(&device, cluster),
        qdevice::report(paths),
    );
    let apart = shown
        .as_ref()
        .ok()
        .filter(|_| !report.as_ref().is_some_and(qdevice::is_connected));
    Some(QDevice {
        is_installed: is_installed("corosync-qdevice"),
        has_certificate: paths.corosync("qdevice/net/nssdb").exists(),
        report,
        rejection: apart.map(|shown| qdevice::Rejection::of(paths, shown)),
        days_left: shown.map(|shown| days_left(&shown.certificate, unix_time())),
    })
}

/// Reads the local files, and those of the cluster if it is mounted.
pub(super) fn read_files(paths: &Paths, facts: &mut Facts) {
    let files = facts.is_served().then(|| {
        let paths = paths.clone();
        wait::with_timeout(TIMEOUT, move || cluster_files(&paths))
    });
    facts.files = files.flatten();
    facts.replication = Replication::read(paths, facts.files.is_some());
    read_settings(paths, facts);
    let newest;
    (facts.database, newest) = database(&paths.database("config.db"));
    if let Some(files) = &mut facts.files {
        files.newest = newest.map(|(path, time)| (paths.pve(path), time));
    }
    facts.backup = super::backup::newest(&paths.database("config.db"));
    facts.request_limit = request_limit(paths);
}

/// Reads the small local files on which the next start depends.
fn read_settings(paths: &Paths, facts: &mut Facts) {
    facts.local_conf = text(&paths.local_conf());
    facts.authkey = mode(&paths.corosync("authkey"));
    facts.hosts = text(&paths.at("etc/hosts"));
    facts.journal = journal(paths);
}

/// The kernel's default time limit for FUSE requests.
fn request_limit(paths: &Paths) -> Option<Duration> {
    let seconds = |name: &str| {
        let text = fs::read_to_string(paths.at("proc/sys/fs/fuse").join(name)).ok()?;
        text.trim()
            .parse()
            .ok()
            .filter(|seconds: &u64| *seconds != 0)
    };
    let limits = ["default_request_timeout", "max_request_timeout"];
    limits
        .into_iter()
        .filter_map(seconds)
        .min()
        .map(Duration::from_secs)
}

fn look_at_mount(paths: &Paths) -> Mount {
    match fs::symlink_metadata(paths.pve("local")) {
        Err(error) if is_dead(&error) => return Mount::Dead(error.to_string()),
        _ => {}
    }
    match pve::asked_state(paths) {
        Mounted::Writable => Mount::Writable,
        Mounted::ReadOnly => Mount::ReadOnly,
        Mounted::Unmounted => {
            let entries = fs::read_dir(paths.pve("")).into_iter().flatten();
            Mount::Absent(entries.count())
        }
    }
}

/// Whether an error means that the daemon of a mount has exited.
fn is_dead(error: &io::Error) -> bool {
    let code = error.raw_os_error().map(Errno::from_raw);
    matches!(
        code,
        Some(Errno::ENOTCONN | Errno::ECONNABORTED | Errno::EIO)
    )
}

fn text(path: &Path) -> Text {
    match files::read(path) {
        Ok(Some(text)) => Text::Found(text),
        Ok(None) => Text::Absent,
        Err(failure) => Text::Unreadable(failure.to_string()),
    }
}

fn mode(path: &Path) -> Option<Mode> {
    let found = fs::metadata(path).ok()?;
    Some(Mode {
        mode: found.mode() & 0o7777,
        uid: found.uid(),
        size: found.size(),
    })
}

fn cluster_files(paths: &Paths) -> ClusterFiles {
    let directories = directories(paths);
    let now = unix_time();
    let authority_path = paths.pve(layout::CA_CERTIFICATE);
    let authorities = certificates::authorities(&authority_path);
    let mut found = Vec::new();
    found.extend(certificates::read(&authority_path, None, &[], now));
    // Nothing uses or renews the certificates of those.
    let removed = crate::host::clusterconf::removed_nodes(paths);
    for node in directories.keys().filter(|node| !removed.contains(node)) {
        let own = paths.node(node, layout::node::CERTIFICATE);
        found.extend(certificates::read(&own, Some(node), &authorities, now));
        // The administrator's own certificate may have any issuer.
        let custom = paths.node(node, certificates::CUSTOM);
        found.extend(certificates::read(&custom, Some(node), &[], now));
    }
    let key = paths.pve(layout::CA_KEY);
    ClusterFiles {
        authority_key: certificates::authority_key(
            &key,
            &authorities,
            !authorities.is_empty() || !authority_path.exists(),
        ),
        members: pve::members(paths).ok(),
        conf: text(&paths.cluster_conf()),
        certificates: found,
        locks: locks(&paths.locks(), now),
        directories,
        storages: Vec::new(),
        newest: None,
    }
}

/// VMIDs by node directory: guests known to the cluster, and any other file, at any depth, that
/// looks like a guest's configuration.
fn directories(paths: &Paths) -> BTreeMap<String, Vec<u32>> {
    let guests = pve::guests(paths).unwrap_or_default();
    let with_guests = |name: String| {
        let of_node = guests.iter().filter(|(_, guest)| guest.node == name);
        let mut ids: BTreeSet<u32> = of_node.map(|(id, _)| *id).collect();
        each_below(&paths.node(&name, ""), |path| {
            let stem = path.file_stem().and_then(OsStr::to_str);
            let id = stem.filter(|_| path.extension() == Some(OsStr::new("conf")));
            ids.extend(id.and_then(|id| id.parse::<u32>().ok()));
        });
        (name, ids.into_iter().collect())
    };
    let names = pve::node_directories(paths).into_iter();
    names.map(with_guests).collect()
}

fn locks(directory: &Path, now: Duration) -> Vec<Lock> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let lock = |entry: fs::DirEntry| {
        let changed = changed(&entry.metadata().ok()?)?;
        Some(Lock {
            name: entry.file_name().to_string_lossy().into_owned(),
            age: now.saturating_sub(changed),
        })
    };
    // Each waiting `pmxcfs lock` has a directory there, which holds nothing up.
    let is_held = |lock: &Lock| lock.name.rsplit('.').nth(2) != Some("waiting");
    entries.filter_map(lock).filter(is_held).collect()
}

fn changed(found: &fs::Metadata) -> Option<Duration> {
    found.modified().ok()?.duration_since(UNIX_EPOCH).ok()
}

/// The path and time of the last modified file.
type Newest = Option<(PathBuf, Duration)>;

fn newest(tree: &Tree) -> Newest {
    let files = tree.entries().values().filter(|it| !it.is_dir());
    let file = files.max_by_key(|it| it.mtime)?;
    let path = OsString::from_vec(tree.path_of(file.inode)?);
    Some((path.into(), Duration::from_secs(file.mtime.into())))
}

/// Calls `look` for the files in a directory tree.
fn each_below(root: &Path, mut look: impl FnMut(&Path)) {
    let mut waiting = vec![root.to_owned()];
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            // The listing has the type, while each `stat` is a request to the daemon.
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => waiting.push(entry.path()),
                Ok(kind) if kind.is_file() => look(&entry.path()),
                _ => {}
            }
        }
    }
}

fn resolve_within(name: &str, limit: Duration) -> Result<Vec<IpAddr>, String> {
    let owned = name.to_owned();
    let found = wait::with_timeout(limit, move || resolve(&owned));
    let found = found.ok_or_else(|| "the resolver does not answer".to_owned())?;
    found.map_err(|error| error.to_string())
}

/// Resolves the host names in the active configuration.
fn resolved(facts: &Facts, limit: Duration) -> Resolved {
    let found = facts.conf().map(|conf| addresses::resolved(&conf, limit));
    found.unwrap_or_default()
}

/// Addresses of this node's interfaces.
pub(crate) fn interfaces() -> Vec<Interface> {
    let found = getifaddrs().into_iter().flatten();
    let interface = |it: nix::ifaddrs::InterfaceAddress| {
        let address = ip(&it.address?)?;
        let mask = it.netmask.as_ref().and_then(ip);
        Some(Interface {
            address,
            network: mask.and_then(|mask| IpNet::with_netmask(address, mask).ok()),
            mtu: interface_mtu(&it.interface_name),
            is_connected: is_connected(it.flags),
            name: it.interface_name,
        })
    };
    found.filter_map(interface).collect()
}

fn messaging() -> Result<Messaging, String> {
    let mut status = corosync_client::status::ask().map_err(|error| state::described(&error))?;
    status.nodes = state::without_departures(&status.nodes);
    Ok(with_peers(status))
}

fn with_peers(status: Status) -> Messaging {
    let others = status.nodes.iter().map(|node| node.id);
    let others: Vec<u32> = others.filter(|id| *id != status.node).collect();
    Messaging {
        state: State::read(&status).ok(),
        peers: state::query_peers(&others).unwrap_or_default(),
        status,
    }
}

/// Tries whether packets of the interface's size reach the other members. Corosync tries that too,
/// but less often.
fn lost_packets(facts: &Facts) -> BTreeMap<String, usize> {
    let nodes = facts.messaging.iter().flat_map(|it| &it.status.nodes);
    let links = nodes
        .filter(|node| node.member)
        .flat_map(|node| node.links.values());
    let pairs = links.filter_map(|link| Some((link.from.parse().ok()?, link.to.parse().ok()?)));
    let pairs: Vec<(IpAddr, IpAddr)> = pairs.collect();
    let sizes = packets::too_large(&pairs).into_iter();
    let lost = pairs.iter().zip(sizes);
    lost.filter_map(|((_, to), size)| Some((to.to_string(), size?)))
        .collect()
}

/// Checks the database as the daemon does before opening it.
fn database(path: &Path) -> (Database, Newest) {
    if let Ok(false) = path.try_exists() {
        return (Database::Absent, None);
    }
    let owned = path.to_owned();
    let checked = wait::with_timeout(TIMEOUT, move || check(&owned));
    checked.unwrap_or_else(|| {
        (
            Database::Unknown("the check takes too long".to_owned()),
            None,
        )
    })
}

fn check(path: &Path) -> (Database, Newest) {
    let mut last = Database::Absent;
    // Concurrent writes can make a valid database look damaged.
    for _ in 0..LOOKS {
        last = match pmxcfs_store::database::check(path) {
            Ok(report) => {
                let issues = report.issues.iter().map(ToString::to_string);
                let notes = report.notes.iter().map(ToString::to_string);
                let good = Database::Good {
                    version: report.tree.root().version,
                    notes: issues.chain(notes).collect(),
                    mode: mode(path),
                };
                return (good, newest(&report.tree));
            }
            Err(error @ pmxcfs_store::database::StoreError::Refused(_)) => {
                Database::Bad(error.to_string())
            }
            Err(error) => Database::Unknown(error.chain()),
        };
    }
    (last, None)
}

/// An interrupted change, or one in progress.
fn journal(paths: &Paths) -> Option<Journal> {
    let directory = journal::directory(paths);
    // Only root may look, and others can ask for the verdict.
    fs::read_dir(&directory).ok()?;
    let broken = journal::interrupted(&directory);
    let broken = broken.transpose()?.ok();
    let goes_on = NodeLock::is_held(&paths.at("var/lock/pvecm.lock"));
    Some(Journal {
        is_stale: broken.as_ref().is_none_or(|broken| broken.is_stale),
        when: broken
            .as_ref()
            .map(|broken| broken.when.clone())
            .unwrap_or_default(),
        command: broken.map_or_else(|| "(a command)".to_owned(), |broken| broken.command),
        goes_on,
    })
}

fn programs() -> Vec<Program> {
    let of = |(name, option): (&'static str, &'static str)| {
        let said = wait::with_timeout(MOUNT_TIMEOUT, move || program(name, [option]).output());
        let version = said.and_then(Result::ok).and_then(|text| version_of(&text));
        Program {
            name: name.to_owned(),
            version,
            outdated: outdated(name),
        }
    };
    let own = Program {
        name: "pvecm".to_owned(),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        outdated: Vec::new(),
    };
    PROGRAMS.into_iter().map(of).chain([own]).collect()
}

/// The first word that starts with a digit, without quotes.
pub(super) fn version_of(text: &str) -> Option<String> {
    let words = text.split_whitespace();
    let mut bare = words.map(|word| word.trim_matches(|c: char| "'\",;()".contains(c)));
    let found = bare.find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    found.map(str::to_owned)
}

/// Processes of that name whose program was replaced since they started.
pub(super) fn outdated(name: &str) -> Vec<u32> {
    let own = fs::read_link("/proc/self/ns/pid").ok();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_outdated = |pid: &u32| {
        let at = |part: &str| format!("/proc/{pid}/{part}");
        let is_it = fs::read_to_string(at("comm")).is_ok_and(|comm| comm.trim_end() == name);
        is_it
            && fs::read_link(at("ns/pid")).ok() == own
            && fs::read_link(at("exe"))
                .is_ok_and(|exe| exe.to_string_lossy().ends_with(" (deleted)"))
    };
    pids.filter(is_outdated).collect()
}

/// Addresses of the other nodes.
fn others(facts: &Facts) -> BTreeMap<String, IpAddr> {
    let nodes = facts.conf().map(|conf| conf.nodes()).unwrap_or_default();

    let others = nodes.into_iter().filter(|node| node.name != facts.node);
    others
        .filter_map(|node| {
            let told = facts
                .members()
                .and_then(|members| members.address(&node.name));
            let configured = node.addresses.values().find_map(|text| {
                let resolved = facts.resolved.get(text).and_then(|found| found.first());
                text.parse().ok().or(resolved.copied())
            });
            Some((node.name, told.or(configured)?))
        })
        .collect()
}
