//! Checks of this node.

use std::net::IpAddr;

use corosync_os::text::ShellCommand;
use pmxcfs_client::address::{Source, choose};
use pmxcfs_core::dcdb::commit::PROPOSE_LIMIT;

use super::facts::{Database, Facts, Mount, Program, Text};
use super::{Check, Finding};
use crate::host::Paths;
use crate::host::health::disk::MAKE_ROOM;
use crate::host::network::hosts;
use crate::host::services::{RESTART_FILE_SYSTEM, START_FILE_SYSTEM};

/// Free bytes below which the database will be at risk soon; covers the tree, its log and a few copies.
const FREE_LOW: u64 = 1 << 30;

/// Checks the cluster file system.
pub(super) fn mount(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("mount", "/etc/pve");

    let finding = match &facts.mount {
        Mount::Writable => check.ok("mounted, writable"),
        Mount::ReadOnly if !facts.replication.waits_for.is_empty() => check.fail(
            format!(
                "mounted, but read-only until this node has synchronized with {}",
                facts.replication.waits_for.join(", ")
            ),
            facts
                .replication
                .read_only_note()
                .map(|note| note.remedy)
                .unwrap_or_default(),
        ),
        Mount::ReadOnly if facts.state().is_some_and(|state| state.quorate) => check.fail(
            "mounted, but read-only, though there is quorum: the node cannot store or agree on \
             changes",
            "'journalctl -u pve-cluster' says why: a full disk, a database that cannot be written, \
             nodes that are still agreeing",
        ),
        Mount::ReadOnly => check.fail(
            "mounted, but read-only: there is no quorum",
            "'pvecm status' shows which nodes are offline and what to do",
        ),
        Mount::Absent(0) => check.fail(
            "the cluster file system is not mounted",
            format!("{START_FILE_SYSTEM}, and see 'journalctl -u pve-cluster' if that fails"),
        ),
        Mount::Absent(entries) => check.fail(
            format!(
                "the cluster file system is not mounted, and its mountpoint has {entries} entries"
            ),
            format!(
                "{START_FILE_SYSTEM}, which moves them to /etc/pve.stray-TIME; see 'journalctl -u \
                 pve-cluster' if that fails"
            ),
        ),
        Mount::Dead(error) => check.fail(
            format!("the mount is stale, its daemon is gone ({error})"),
            format!("'umount -l /etc/pve', {RESTART_FILE_SYSTEM}"),
        ),
        Mount::Hanging => check.fail(
            "the mount does not answer: its daemon is running, but hangs",
            "see 'journalctl -u pve-cluster', then 'systemctl restart pve-cluster'",
        ),
    };
    let mut findings = vec![finding];
    if let Some(limit) = facts.request_limit.filter(|limit| *limit <= PROPOSE_LIMIT) {
        let what = format!(
            "the kernel ends the mount when a request waits for {} s \
             (fs.fuse.default_request_timeout and max_request_timeout), and a change may wait for \
             {} s until the nodes agree",
            limit.as_secs(),
            PROPOSE_LIMIT.as_secs()
        );
        let remedy = "'sysctl -w fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0', the same in \
                      /etc/sysctl.d for the next boot, then 'systemctl restart pve-cluster'";
        findings.push(check.warn(what, remedy));
    }
    findings
}

/// Reports a missing FUSE device, without which the cluster file system does not start.
pub(super) fn fuse(paths: &Paths) -> Option<Finding> {
    let check = Check::new("mount", "/dev/fuse");
    match paths.at("dev/fuse").try_exists() {
        Ok(true) => None,
        Ok(false) => Some(check.fail(
            "not found: pve-cluster cannot start without it",
            "'modprobe fuse'; in a container, have its host pass the device in",
        )),
        Err(error) => Some(check.unknown(error.to_string())),
    }
}

/// Checks the name of the node.
pub(super) fn names(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("name", &facts.node);
    // Advice on /etc/hosts would lead back to the old network.
    if super::moved::moves(facts).is_some() {
        return Vec::new();
    }
    let name = facts.node.as_str();
    let advice = || match (own_address(facts), &facts.hosts) {
        (Some(address), Text::Found(text)) => hosts::advice(text, name, address),
        (Some(address), _) => hosts::advice(b"", name, address),
        (None, _) => "give this node an address that the others reach".to_owned(),
    };
    let resolved = facts.addresses.as_deref().unwrap_or_default();
    let connected = facts.interfaces.iter().filter(|it| it.is_connected);
    let connected: Vec<IpAddr> = connected.map(|it| it.address).collect();
    let conf = facts.conf().map(|conf| conf.text());
    // The same order as in the cluster file system.
    let chosen = choose(name, resolved, &connected, conf.as_deref());
    let Ok((address, source)) = chosen else {
        let what = match &facts.addresses {
            Err(error) => format!("the name does not resolve: {error}"),
            Ok(_) => "the name resolves to a loopback address only".to_owned(),
        };
        return vec![match conf {
            Some(_) => check.fail(what, advice()),
            None => {
                let what = format!(
                    "{what}; a standalone node needs no address, but a member of a cluster does"
                );
                let remedy = format!(
                    "before this node joins a cluster, give its name an address that the other \
                     nodes can reach: {}",
                    advice()
                );
                check.warn(what, remedy)
            }
        }];
    };
    let origin = match source {
        Source::Name => format!("the name resolves to {address}"),
        Source::Only => format!("the only address of this host is {address}"),
        Source::Configuration => format!("its first link is at {address}"),
    };
    if !facts.has_address(address) {
        let what = format!("{origin}, which is not an address of this node");
        return vec![check.fail(what, advice())];
    }
    let known = facts.members().and_then(|members| members.address(name));
    if let Some(known) = known.filter(|known| *known != address) {
        let what = format!("{origin}, but the other nodes know {known}");
        let remedy = format!(
            "if {address} is right, 'systemctl restart pve-cluster' announces it; else first correct the line \
             of '{name}' in /etc/hosts"
        );
        return vec![check.fail(what, remedy)];
    }
    let what = match source {
        Source::Name => format!("resolves to {address}"),
        Source::Only | Source::Configuration => {
            format!("does not resolve to a network address; using {address}")
        }
    };
    vec![check.ok(what)]
}

/// Whether another online node has the cluster's files.
fn has_others(facts: &Facts) -> bool {
    let messaging = facts.messaging.as_ref();
    messaging.is_ok_and(|known| known.status.ring.members.len() > 1)
}

/// An address at which other nodes reach this one: the configured one, or else any that is not
/// loopback or link-local.
fn own_address(facts: &Facts) -> Option<IpAddr> {
    let is_for_others = |at: &IpAddr| match at {
        IpAddr::V4(at) => !at.is_loopback() && !at.is_link_local(),
        IpAddr::V6(at) => !at.is_loopback() && !at.is_unicast_link_local(),
    };
    let connected = facts.interfaces.iter().filter(|it| it.is_connected);
    let here: Vec<IpAddr> = connected
        .map(|it| it.address)
        .filter(is_for_others)
        .collect();
    let conf = facts.conf().and_then(|conf| conf.node(&facts.node));
    let configured = conf
        .into_iter()
        .flat_map(|node| node.addresses.into_values());
    let mut configured = configured.filter_map(|text| text.parse().ok());
    let known = configured.find(|at| here.contains(at));
    known.or_else(|| here.first().copied())
}

/// Checks the database of the cluster file system.
pub(super) fn database(facts: &Facts) -> Vec<Finding> {
    const FILE: &str = "/var/lib/pve-cluster/config.db";
    let check = Check::new("database", FILE);

    match &facts.database {
        Database::Absent if facts.is_served() => vec![check.fail(
            "not found, though the cluster file system runs",
            match has_others(facts) {
                // The daemon rejects a log without its database.
                true => {
                    "to fetch it from the other nodes, run 'systemctl stop pve-cluster', 'rm -f \
                     /var/lib/pve-cluster/config.db-wal /var/lib/pve-cluster/config.db-shm', then \
                     'systemctl start pve-cluster'"
                }
                false => {
                    "'cp -r /etc/pve /root/etc-pve', 'systemctl stop pve-cluster', 'rm -f \
                     /var/lib/pve-cluster/config.db-wal /var/lib/pve-cluster/config.db-shm', then \
                     'systemctl start pve-cluster', which creates an empty database; then copy \
                     your files back"
                }
            },
        )],
        Database::Absent => vec![check.ok("not created yet")],
        Database::Unknown(why) => vec![check.unknown(why.clone())],
        Database::Bad(why) => vec![check.fail(
            why.clone(),
            match has_others(facts) {
                true => format!(
                    "to fetch it from the other nodes, run 'systemctl stop pve-cluster', 'mv \
                     /var/lib/pve-cluster/config.db* /root/', {START_FILE_SYSTEM}"
                ),
                false => format!(
                    "'systemctl stop pve-cluster', 'pmxcfs repair', {START_FILE_SYSTEM}; instead \
                     of repairing it, you can run 'pmxcfs restore FILE' with a backup from \
                     /var/lib/pve-cluster/backup"
                ),
            },
        )],
        Database::Good {
            version,
            notes,
            mode,
        } => {
            let mut findings = Vec::new();
            for note in notes {
                let remedy = "'systemctl stop pve-cluster', 'pmxcfs repair', then 'systemctl start \
                              pve-cluster'; or leave it, the daemon works with it";
                findings.push(check.warn(note.clone(), remedy));
            }
            let readable = mode.filter(|mode| mode.mode & 0o077 != 0);
            if let Some(mode) = readable {
                let what = format!("mode {:04o}: others may read the keys in it", mode.mode);
                findings
                    .push(check.warn(what, ShellCommand::new("chmod 0600").arg(FILE).to_string()));
            }
            let what = format!("passed all checks, version {version}");
            findings.push(check.ok(what));
            findings
        }
    }
}

/// Checks the disk space for the database.
pub(super) fn disk(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("disk", "/var/lib/pve-cluster");
    vec![match facts.disk {
        Ok(disk) if disk.is_nearly_full() => check.fail(disk.described(), MAKE_ROOM),
        Ok(disk) if disk.free < FREE_LOW => check.warn(disk.described(), MAKE_ROOM),
        Ok(disk) => check.ok(disk.described()),
        Err(ref why) => check.unknown(why.clone()),
    }]
}

/// Checks for an interrupted change.
pub(super) fn journal(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("changes", &facts.node);
    match &facts.journal {
        None => vec![check.ok("no interrupted command")],
        Some(journal) if journal.goes_on => {
            vec![check.unknown(format!("'{}' is running", journal.command))]
        }
        Some(journal) => vec![check.fail(
            format!(
                "'{}' was interrupted {}; some of its changes were made",
                journal.command, journal.when
            ),
            if journal.is_stale {
                "'pvecm undo' restores the state before it, over all changes since ('pvecm undo \
                 --dry-run' shows which); 'pvecm undo --forget' keeps the current state"
            } else {
                "run it again, or roll it back with 'pvecm undo' (copies are in \
                 /var/lib/pve-cluster/pvecm-undo)"
            },
        )],
    }
}

fn restart(program: &Program) -> ShellCommand {
    ShellCommand::new(match program.name.as_str() {
        "pmxcfs" => "systemctl restart pve-cluster",
        _ => "systemctl restart corosync",
    })
}

/// Checks the versions of the cluster's programs.
pub(super) fn programs(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("versions", &facts.node);
    let mut findings = Vec::new();
    for program in facts.programs.iter().filter(|it| !it.outdated.is_empty()) {
        let pids: Vec<_> = program.outdated.iter().map(u32::to_string).collect();
        let what = format!(
            "process {} runs an older {} than the one that is installed",
            pids.join(", "),
            program.name
        );
        let remedy = format!("{}, on one node at a time", restart(program));
        findings.push(check.warn(what, remedy));
    }
    let installed = facts.programs.iter().filter_map(|program| {
        let version = program.version.as_ref()?;
        Some(format!("{} {version}", program.name))
    });
    let installed: Vec<_> = installed.collect();
    findings.push(check.ok(installed.join(", ")));
    findings
}
