//! Diagnosis of a node and its cluster, with a fix for each problem.
//!
//! | module | owns |
//! |---|---|
//! | [`facts`] | the gathered facts |
//! | `gather` | gathering them from files, Corosync and other nodes |
//! | `risks`, `damage` | the failures that count for the verdict; the note on a damaged database |
//! | `verdict`, `monitor`, `metrics` | the verdict without the slow checks: once, repeatedly, and for Prometheus |
//! | `services` | queries to the API services of other nodes |
//! | `certificates` | reading and checking certificates |
//! | `access` | finding and checking who has access besides root |
//! | `plain` | naming the members that are not plain |
//! | `root_login` | checking the setting of sshd that this program makes |
//! | `rotation` | reporting a replacement of the keys that has not ended |
//! | `strays` | reporting files that were written while nothing was mounted |
//! | `tested` | reporting a Proxmox VE that is newer than the tested one |
//! | `units` | asking systemd for the services of `pvecm`, and checking them |
//! | `watches` | checking the services that reload others, and reporting the problems of shared services |
//! | `ha` | checking what HA makes of members without Proxmox VE |
//! | `hazards` | checking `corosync.conf` against the programs of each node |
//! | `in_force` | comparing `corosync.conf` with what runs |
//! | `servers`, `networks` | locating storages; checking that the cluster has a network without them |
//! | `skipped` | naming the checks that could not look |
//! | `needed` | finding and reporting missing files of the cluster |
//! | `moved`, `node`, `cluster`, `files`, `guests`, `qdevice`, `replication` | the other checks |
//!
//! Invariants: checks are pure functions of the facts; only that note is written; every wait has a time
//! limit; what could not be checked is reported as unknown, never as good.

mod access;
mod backup;
mod certificates;
mod cluster;
mod damage;
pub(crate) mod facts;
mod files;
mod gather;
mod guests;
mod ha;
mod hazards;
mod in_force;
pub(crate) mod metrics;
pub(crate) mod monitor;
mod moved;
mod needed;
mod networks;
mod node;
mod plain;
mod qdevice;
mod replication;
mod risks;
mod root_login;
mod rotation;
mod servers;
mod services;
mod skipped;
mod storage;
mod strays;
mod tested;
mod units;
pub(crate) mod verdict;
mod watches;

#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;

use corosync_os::text::{counted, one_line};
use serde::Serialize;
use serde_json::{Value, json};

pub(crate) use facts::Facts;
use files::excuse_key_of_proxmox_ve;
pub(crate) use gather::interfaces;
use needed::add_missing_files;

use crate::error::{CommandError, CommandResult};
use crate::host::health::Health;
use crate::host::terminal::output::notice;
use crate::host::{Host, advice};

/// Severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    /// No problem.
    Ok,
    /// The check was not possible.
    Unknown,
    /// A problem that should be fixed soon.
    Warn,
    /// A failure.
    Fail,
}

impl Level {
    fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unknown => "unknown",
            Self::Warn => "warn",
            Self::Fail => "FAIL",
        }
    }
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    /// Severity.
    pub level: Level,
    /// The check.
    pub check: &'static str,
    /// The node or file concerned.
    pub subject: String,
    /// What was found.
    pub what: String,
    /// Suggested fix.
    pub remedy: Option<String>,
}

/// Separates the steps towards quorum in a remedy.
const NEXT_STEP: &str = ";\n";

impl Finding {
    /// The lines of the remedy. In those of other checks, a line break belongs to the name of a file.
    fn steps(&self) -> impl Iterator<Item = &str> {
        let most = if self.check == "quorum" {
            usize::MAX
        } else {
            1
        };
        (self.remedy.iter()).flat_map(move |remedy| remedy.splitn(most, NEXT_STEP))
    }
}

/// A check, and the node or file that it examines.
#[derive(Clone, Copy)]
struct Check<'a> {
    name: &'static str,
    subject: &'a str,
}

impl<'a> Check<'a> {
    const fn new(name: &'static str, subject: &'a str) -> Self {
        Self { name, subject }
    }

    fn ok(self, what: impl Into<String>) -> Finding {
        self.finding(Level::Ok, what.into(), None)
    }

    fn unknown(self, what: impl Into<String>) -> Finding {
        self.finding(Level::Unknown, what.into(), None)
    }

    fn warn(self, what: impl Into<String>, remedy: impl Into<String>) -> Finding {
        self.finding(Level::Warn, what.into(), Some(remedy.into()))
    }

    fn fail(self, what: impl Into<String>, remedy: impl Into<String>) -> Finding {
        self.finding(Level::Fail, what.into(), Some(remedy.into()))
    }

    fn finding(self, level: Level, what: String, remedy: Option<String>) -> Finding {
        Finding {
            level,
            check: self.name,
            subject: self.subject.to_owned(),
            what,
            remedy,
        }
    }
}

/// Rejects addresses of this node that are all on a storage network, where heavy traffic would
/// delay Corosync's packets.
///
/// # Errors
/// If they are; names the storage and the fix.
pub(crate) fn refuse_storage_network(host: &Host, addresses: &[IpAddr]) -> CommandResult {
    let interfaces = interfaces();
    let is_used = |it: &&facts::Interface| addresses.contains(&it.address);
    let used: Vec<&facts::Interface> = interfaces.iter().filter(is_used).collect();
    let storages = servers::by_address(&host.paths);
    match storages.iter().find(|it| networks::is_on_all(it, &used)) {
        None => Ok(()),
        Some(storage) => Err(CommandError::refused(format!(
            "the cluster would have no link but on the network of storage '{}' ({}), whose traffic keeps \
             nodes from hearing each other: give it a link on another network, or use \
             --allow-storage-network",
            storage.name, storage.address
        ))),
    }
}

/// Runs all checks.
#[must_use]
pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let checks: [fn(&Facts) -> Vec<Finding>; 26] = [
        moved::check,
        node::mount,
        replication::check,
        guests::check,
        node::names,
        node::database,
        node::disk,
        backup::check,
        node::journal,
        node::programs,
        files::configuration,
        in_force::check,
        files::authkey,
        access::check,
        certificates::check,
        files::directories,
        files::locks,
        cluster::quorum,
        qdevice::check,
        cluster::members,
        replication::daemons,
        cluster::links,
        cluster::packets,
        networks::check,
        cluster::clocks,
        skipped::check,
    ];
    checks.iter().flat_map(|check| check(facts)).collect()
}

/// All findings of a node, for output.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    node: String,
    cluster: Option<String>,
    health: Health,
    findings: Vec<Finding>,
}

impl Report {
    /// Creates a report from the facts and findings.
    #[must_use]
    pub(crate) fn new(facts: &Facts, findings: Vec<Finding>) -> Self {
        let conf = facts.conf();
        Self {
            node: facts.node.clone(),
            cluster: conf.and_then(|conf| conf.cluster_name().map(str::to_owned)),
            health: facts.health_with(&risks::find(facts, &[])),
            findings,
        }
    }

    /// Runs all checks on a node.
    pub(crate) fn of_host(host: &Host) -> Self {
        let (facts, gaps) = gather::gather(host);
        if let Err(failure) = damage::remember(&host.paths, &facts) {
            notice(&format!(
                "warning: 'pvecm status' will not know the state of the database: {failure}"
            ));
        }
        // These come first: they explain why a daemon has not started.
        let mut findings = risks::of_machine(host, &facts);
        let mut problems = risks::find(&facts, &findings);
        let of_services = watches::problems(host, &facts);
        problems.extend(of_services.iter().map(watches::problem));
        let health = facts.health_with(&problems);
        findings.extend(examine(&facts));
        networks::admit_gaps(&gaps, &mut findings);
        if host.may_listen() {
            add_missing_files(host, &facts, &mut findings);
        } else {
            findings.retain(|it| it.check != certificates::CHECK);
        }
        if host.has_proxmox_ve() {
            excuse_key_of_proxmox_ve(&facts, &mut findings);
        }
        findings.extend(ha::check(host, &facts));
        findings.extend(access::rules(host, &facts));
        if host.is_plain() {
            findings.push(plain::check(host, &facts));
        } else {
            findings.extend(access::root_keys(host, &facts));
            findings.extend(root_login::check(host, &facts));
        }
        findings.extend(rotation::check(host));
        findings.extend(rotation::retired(host));
        findings.extend(storage::check(host, &facts));
        findings.extend(strays::check(host));
        findings.extend(tested::check(host));
        findings.extend(units::check(host, &facts));
        findings.extend(watches::check(host, &of_services));
        Self {
            health,
            ..Self::new(&facts, findings)
        }
    }

    /// Whether there are no failures.
    #[must_use]
    pub(crate) fn is_healthy(&self) -> bool {
        self.count(Level::Fail) == 0
    }

    fn count(&self, level: Level) -> usize {
        let of_level = self.findings.iter().filter(|it| it.level == level);
        of_level.count()
    }

    /// The report as JSON.
    #[must_use]
    pub(crate) fn document(&self) -> Value {
        let mut document = json!({
            "node": self.node,
            "cluster": self.cluster,
            "healthy": self.is_healthy(),
            "health": self.health,
            "summary": {
                "ok": self.count(Level::Ok),
                "warn": self.count(Level::Warn),
                "fail": self.count(Level::Fail),
                "unknown": self.count(Level::Unknown),
            },
            "findings": self.findings,
        });
        advice::add_to_each(&mut document["findings"]);
        advice::add_to_each(&mut document["health"]["problems"]);
        document
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cluster = self.cluster.as_deref();
        let cluster = cluster.map_or_else(
            || ", not in a cluster".to_owned(),
            |name| format!(" of cluster {name}"),
        );
        writeln!(f, "Node {}{cluster}\n", self.node)?;
        for finding in &self.findings {
            let (level, check) = (finding.level.word(), finding.check);
            let (subject, what) = (one_line(&finding.subject), one_line(&finding.what));
            writeln!(f, "{level:<8} {check:<13} {subject}: {what}")?;
            for step in finding.steps() {
                writeln!(f, "{:<8} {:<13} -> {}", "", "", one_line(step))?;
            }
        }
        writeln!(f, "\nHealth: {}", one_line(&self.health.sentence))?;
        writeln!(
            f,
            "{} ok, {}, {}, {} not checked",
            self.count(Level::Ok),
            counted(self.count(Level::Warn), "warning"),
            counted(self.count(Level::Fail), "failure"),
            self.count(Level::Unknown)
        )
    }
}
