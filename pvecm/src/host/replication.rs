//! How the cluster file system replicates: what its daemon reports, and the open conflicts.

use std::collections::BTreeSet;
use std::time::Duration;

use corosync_os::text::{counted, one_line};
use pmxcfs_client::members::ListedNode;
use pmxcfs_client::report::{Node, Problem, Problems, Report, RunningGuest};
use pmxcfs_core::wire::level::OLDEST_RELEASE;
use serde::Serialize;

use super::marks::{self, Mark};
use super::{Paths, daemon_report, pve, wait};

/// Time limit for counting the conflicts.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What local mode is, and how it ends.
pub(crate) const LOCAL_MODE: &str =
    "this node is in local mode ('pmxcfs -l'): changes stay here, and are merged when it returns";
pub(crate) const LEAVE_LOCAL_MODE: &str = "to return, 'kill $(cat /run/pve-cluster.pid)', \
     then 'systemctl start corosync pve-cluster'; with a QDevice, start corosync-qdevice too";
/// The title for a node that waits for the changes that it may have missed.
pub(crate) const MAY_BE_OUTDATED: &str = "May be outdated";
const MIXED: &str = "Mixed versions";
const SEE_LOG: &str = "see 'journalctl -u pve-cluster'";

/// The state of replication on this node, as `pvecm` judges and prints it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Replication {
    #[serde(skip_serializing)]
    pub(crate) pid: u32,
    /// `cluster`, `local` or `standalone`; none if no running daemon reports.
    pub(crate) mode: Option<String>,
    /// Members with the daemon of Proxmox VE, or an older one.
    pub(crate) limited_by: Vec<String>,
    /// The nodes whose daemons are too old to be members together with this one.
    pub(crate) too_old: Vec<String>,
    /// Whether this node has left the cluster to those daemons.
    #[serde(skip_serializing)]
    pub(crate) stays_out: bool,
    /// Whether changes are made without a majority of the copies.
    pub(crate) offline: bool,
    /// Offline changes that wait on this node.
    pub(crate) unmerged: usize,
    /// Why the cluster does not accept this node's database.
    pub(crate) refused: Option<String>,
    /// Why this node accepts no changes.
    pub(crate) read_only: Option<String>,
    /// The nodes that may have changes which this one has missed. It is read-only until it has synchronized with them.
    pub(crate) waits_for: Vec<String>,
    /// Why changes are confirmed in the ring instead of directly.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ring_only: Option<String>,
    /// `refused`, `read_only` and `ring_only` in their parts.
    #[serde(skip_serializing)]
    pub(crate) problems: Problems,
    /// The daemons of all nodes.
    #[serde(skip_serializing)]
    pub(crate) nodes: Vec<Daemon>,
    /// Open conflicts; none if they cannot be read.
    pub(crate) conflicts: Option<usize>,
}

/// The daemon of a node, as that of this node sees it. Older ones and that of Proxmox VE tell nothing
/// about themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Daemon {
    pub name: String,
    pub id: u32,
    /// Whether it runs and is connected to this one.
    pub mounted: bool,
    pub writable: Option<bool>,
    pub in_sync: Option<bool>,
    /// Whether changes do not wait for it any longer.
    pub left_behind: bool,
    /// Whether it is silent, and all changes wait for it.
    #[serde(skip_serializing)]
    pub awaited: bool,
    /// Why it accepts no changes, if not for lack of quorum.
    pub read_only: Option<String>,
    /// See [`Replication::waits_for`].
    pub waits_for: Vec<String>,
    pub version: Option<String>,
    /// When it was last connected, in seconds since 1970; none while it is.
    pub last_seen: Option<u64>,
    /// Those on its node that read `corosync.conf`.
    #[serde(skip_serializing)]
    pub programs: String,
    /// What the admin expects of its node.
    pub marks: BTreeSet<Mark>,
    /// Those that run on its node, and are misplaced there or on another node.
    #[serde(skip_serializing)]
    pub guests: Vec<RunningGuest>,
}

impl From<Report> for Replication {
    fn from(report: Report) -> Self {
        Self {
            pid: report.pid,
            mode: report.mode,
            limited_by: report.limited_by,
            too_old: report.too_old,
            stays_out: report.stays_out,
            offline: report.offline,
            unmerged: report.unmerged,
            refused: report.refused,
            read_only: report.read_only,
            waits_for: report.waits_for,
            ring_only: report.ring_only,
            problems: report.problems,
            nodes: report.nodes.into_iter().map(Daemon::from).collect(),
            conflicts: None,
        }
    }
}

impl From<Node> for Daemon {
    fn from(node: Node) -> Self {
        Self {
            name: node.name,
            id: node.id,
            mounted: node.mounted,
            writable: node.writable,
            in_sync: node.in_sync,
            left_behind: node.left_behind,
            awaited: node.awaited,
            read_only: node.read_only,
            waits_for: node.waits_for,
            version: node.version,
            last_seen: node.last_seen,
            programs: node.programs,
            marks: BTreeSet::new(),
            guests: node.guests,
        }
    }
}

/// Something that the admin should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Note {
    /// A few words.
    pub title: String,
    /// Whether this node does not work as a member, or a guest is in danger.
    pub is_failure: bool,
    pub what: String,
    pub remedy: String,
}

impl Note {
    pub(crate) fn new(is_failure: bool, title: &str, what: &str, remedy: &str) -> Self {
        Self {
            title: title.to_owned(),
            is_failure,
            what: one_line(what).into_owned(),
            remedy: one_line(remedy).into_owned(),
        }
    }
}

impl Replication {
    /// Reads the daemon's report, and the conflicts and marks if the file system is mounted.
    pub(crate) fn read(paths: &Paths, is_mounted: bool) -> Self {
        let mut report = Self::from(daemon_report::read(paths).unwrap_or_default());
        let paths = paths.clone();
        let read = move || {
            let conflicts = pmxcfs_admin::conflicts::count(&paths.pve(""));
            let members = pve::members(&paths).unwrap_or_default();
            let of_node = |name: &String| (name.clone(), marks::read(&paths, name));
            let marks: Vec<_> = members.nodelist.keys().map(of_node).collect();
            (conflicts.ok(), members, marks)
        };
        let found = is_mounted.then(|| wait::with_timeout(TIMEOUT, read));
        let (conflicts, members, marks) = found.flatten().unwrap_or_default();
        report.conflicts = conflicts;
        if report.nodes.is_empty() {
            let daemon = |(name, member): (String, ListedNode)| Daemon {
                name,
                id: member.id,
                mounted: member.online == 1,
                ..Daemon::default()
            };
            report.nodes = members.nodelist.into_iter().map(daemon).collect();
        }
        for (name, marks) in marks {
            if let Some(daemon) = report.nodes.iter_mut().find(|it| it.name == name) {
                daemon.marks = marks;
            }
        }
        report
    }

    /// Whether the admin has given a node this mark.
    pub(crate) fn is_marked(&self, id: u32, mark: Mark) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|it| it.id == id && it.marks.contains(&mark))
    }

    /// Whether daemons are missing, but only those of marked nodes.
    fn misses_only_marked(&self) -> bool {
        let mut missing = self.nodes.iter().filter(|it| !it.mounted).peekable();
        missing.peek().is_some() && missing.all(|it| !it.marks.is_empty())
    }

    /// Whether the daemons of most nodes work, so that counting them does not explain offline changes.
    fn seems_to_have_majority(&self) -> bool {
        let works = |it: &&Daemon| it.mounted && !it.left_behind && it.read_only.is_none();
        2 * self.nodes.iter().filter(works).count() > self.nodes.len()
    }

    pub(crate) fn is_local(&self) -> bool {
        self.mode.as_deref() == Some("local")
    }

    /// How the members with the oldest daemons limit the guarantees.
    fn limit(&self) -> Option<String> {
        (!self.limited_by.is_empty()).then(|| {
            format!(
                "the guarantees are limited by {}, with Proxmox VE's or an older pmxcfs: a failure can \
                 lose the last changes, and a node that has missed changes can accept new ones",
                self.limited_by.join(", ")
            )
        })
    }

    /// Why this node accepts no changes, unless it is refused or lacks quorum.
    pub(crate) fn read_only_note(&self) -> Option<Note> {
        let (what, remedy) = explain(&self.problems.read_only, &self.read_only)?;
        if self.waits_for.is_empty() {
            let what = format!("/etc/pve is read-only: {what}");
            return Some(Note::new(true, "Read-only", &what, remedy));
        }
        Some(Note::new(true, MAY_BE_OUTDATED, what, remedy))
    }

    /// The most urgent first.
    pub(crate) fn notes(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        let mut add = |is_failure, title: &str, what: &str, remedy: &str| {
            notes.push(Note::new(is_failure, title, what, remedy));
        };
        if self.is_local() {
            add(true, "Local mode", LOCAL_MODE, LEAVE_LOCAL_MODE);
        }
        if let Some((what, remedy)) = explain(&self.problems.refused, &self.refused) {
            add(true, "Other cluster", what, remedy);
        }
        if let Some(note) = self.read_only_note() {
            add(note.is_failure, &note.title, &note.what, &note.remedy);
        }
        if !self.too_old.is_empty() && !self.stays_out {
            let names = self.too_old.join(", ");
            let what =
                format!("pmxcfs on {names} is older than {OLDEST_RELEASE}, and is turned away");
            let remedy = "upgrade it there, or stop pve-cluster there until you can";
            add(false, "Too old", &what, remedy);
        }
        if let Some(count) = self.conflicts.filter(|count| *count > 0) {
            let title = counted(count, "open conflict");
            let what = format!("{title}: offline changes that were not applied");
            let remedy = "list them with 'pmxcfs conflicts', and choose which version of each file \
                          to keep; if the wrong side has won, 'pmxcfs conflicts take offline --all' \
                          takes them all back";
            add(false, &title, &what, remedy);
        }
        if self.offline && !self.is_local() && !self.misses_only_marked() {
            let what = match self.seems_to_have_majority() {
                true => {
                    "changes are made without a majority of the copies, and are merged when the missing nodes \
                     return: a node that has lost its database does not count until then, so the files may be outdated"
                }
                false => {
                    "changes are made without a majority of the nodes, and are merged when those return"
                }
            };
            let remedy = "start pve-cluster on the other nodes, or remove those that are gone";
            add(false, "No majority", what, remedy);
        }
        if self.unmerged > 0 {
            let title = counted(self.unmerged, "unmerged change");
            let what = format!("{title} on this node, waiting for the cluster");
            let remedy = "they need quorum; if they stay, see 'journalctl -u pve-cluster'";
            add(false, &title, &what, remedy);
        }
        if let Some(what) = self.limit() {
            let remedy = concat!("install pmxcfs ", env!("CARGO_PKG_VERSION"), " there");
            add(false, MIXED, &what, remedy);
        }
        if let Some((why, remedy)) = explain(&self.problems.ring_only, &self.ring_only) {
            let what =
                format!("changes are confirmed in the ring, which is safe but slower: {why}");
            add(false, "Slow confirmations", &what, remedy);
        }
        notes
    }
}

/// The cause of a problem, and its remedy. A daemon that has not been restarted since the upgrade from 0.1.7 reports
/// only the `message`.
fn explain<'a>(
    problem: &'a Option<Problem>,
    message: &'a Option<String>,
) -> Option<(&'a str, &'a str)> {
    match problem {
        Some(Problem { cause, remedy }) => Some((cause, remedy.as_deref().unwrap_or(SEE_LOG))),
        None => Some((message.as_deref()?, SEE_LOG)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;
    use crate::host::daemon_report::FILE;
    use crate::host::test_node::TestNode;

    fn notes(report: serde_json::Value) -> Vec<String> {
        let report: Report = serde_json::from_value(report).unwrap();
        let notes = Replication::from(report).notes().into_iter();
        notes
            .map(|it| format!("{}|{}|{}", it.title, it.what, it.remedy))
            .collect()
    }

    #[test]
    fn notes_come_from_typed_fields() {
        let problems = json!({
            "refused": {"cause": "a; b", "remedy": "c"},
            "read_only": {"cause": "d"},
        });
        let report = json!({"refused": "x", "read_only": "y", "problems": problems});
        let read_only = format!("Read-only|/etc/pve is read-only: d|{SEE_LOG}");
        assert_eq!(notes(report), ["Other cluster|a; b|c", &read_only]);
    }

    #[test]
    fn message_of_older_daemon_is_shown_whole() {
        let expected = format!("Other cluster|a; b|{SEE_LOG}");
        assert_eq!(notes(json!({"refused": "a; b"})), [expected]);
    }

    #[test]
    fn node_that_stays_out_turns_nobody_away() {
        let turned_away = notes(json!({"too_old": ["n2"]}));
        assert!(turned_away[0].starts_with("Too old|pmxcfs on n2 is older"));
        assert!(notes(json!({"too_old": ["n2"], "stays_out": true})).is_empty());
    }

    #[test]
    fn report_counts_only_while_daemon_runs() {
        let dirs = ["run/pve-cluster", "proc/7", "etc/pve/priv/conflicts"];
        let host = TestNode::new("n1", &dirs);
        let paths = &host.paths;
        let titles = |report: &str| {
            fs::write(paths.at(FILE), report).unwrap();
            let notes = Replication::read(paths, true).notes();
            notes.into_iter().map(|it| it.title).collect::<Vec<_>>()
        };
        let local = r#"{"pid":7,"mode":"local","offline":true,"refused":null,"later":1}"#;
        assert_eq!(titles(local), ["Local mode"]);
        assert!(titles(&local.replace('7', "8")).is_empty());
        assert!(titles("{").is_empty());

        // Only a written description is a conflict.
        for (name, text) in [
            ("0123456789abcdef", "x"),
            ("0123456789abcdef.data", "x"),
            ("1123456789abcdef", ""),
        ] {
            fs::write(paths.pve("priv/conflicts").join(name), text).unwrap();
        }
        assert_eq!(titles(""), ["1 open conflict"]);
        let all = r#"{"pid":7,"mode":"cluster","limited_by":["n2"],"offline":true,"unmerged":2,
                      "refused":"a","read_only":"b","ring_only":"c; d"}"#;
        assert_eq!(
            titles(all).join(", "),
            "Other cluster, Read-only, 1 open conflict, No majority, 2 unmerged changes, Mixed versions, \
             Slow confirmations"
        );
    }
}
