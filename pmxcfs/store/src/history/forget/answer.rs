//! The format of a node's answer to a request to forget.
//!
//! After a success, the answer is:
//!
//! ```text
//! done 2
//! database cleared
//! records 12
//! omitted 0
//! unlisted 0
//! removed 3 token
//! current token~
//! conflict 7404df6876003fd8
//! backup /var/lib/pve-cluster/backup/config-1798031491.db
//! ```
//!
//! `records` counts what was erased, and `removed` the versions of one file; `unlisted` files did not fit. `current`
//! and `conflict` name what is left in the tree, and `omitted` counts those beyond the first 200. Unknown lines are
//! ignored. After an error, the answer is a line with the error, and one with each backup.

use std::collections::BTreeMap;

/// First line of an answer after a success.
const DONE: &str = "done 2";
/// Its second line, without which the command of release 0.1.7 reports traces in the database.
const CLEARED: &str = "database cleared";
/// The maximum number of findings in an answer, which must fit into a file.
const FINDINGS_MAX: usize = 200;
/// The maximum total size of the listed names of files that have lost versions.
const REMOVED_MAX: usize = 128 << 10;

/// The result of a request on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has removed the path and its copies.
    Done,
    /// It could not carry out the request, for this reason.
    Failed(String),
}

/// Why a file of the tree is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    /// It has the text, or is a working copy of the path.
    Current,
    /// It is an open conflict with the text, or with an offline version of the path.
    Conflict,
}

impl Finding {
    const ALL: [Self; 2] = [Self::Current, Self::Conflict];

    fn word(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Conflict => "conflict",
        }
    }
}

/// The answer of one node. All names are printable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Whether the node has carried out the request.
    pub outcome: Outcome,
    /// How many records it has erased.
    pub records: usize,
    /// How many versions of each file those were, and how many more files there were.
    pub removed: BTreeMap<String, usize>,
    /// How many files with erased versions are not in `removed`.
    pub unlisted: usize,
    /// What still has the content: paths, or the IDs of conflicts.
    pub findings: BTreeMap<String, Finding>,
    /// How many more findings there were.
    pub omitted: usize,
    /// The node's backups that have the content.
    pub backups: Vec<String>,
}

impl Answer {
    pub(crate) fn new(outcome: Outcome) -> Self {
        Self {
            outcome,
            records: 0,
            removed: BTreeMap::new(),
            unlisted: 0,
            findings: BTreeMap::new(),
            omitted: 0,
            backups: Vec::new(),
        }
    }

    pub(super) fn encode(&self) -> String {
        if let Outcome::Failed(error) = &self.outcome {
            let lines = [error].into_iter().chain(&self.backups);
            return lines.map(|line| format!("{line}\n")).collect();
        }
        let mut findings = Vec::from_iter(&self.findings);
        findings.sort_by_key(|(_, finding)| std::cmp::Reverse(**finding));
        let omitted = findings.len().saturating_sub(FINDINGS_MAX);
        let findings = findings.into_iter().take(FINDINGS_MAX);
        let mut size = 0;
        let removed = Vec::from_iter(self.removed.iter().take_while(|(name, _)| {
            size += name.len();
            size <= REMOVED_MAX
        }));
        let head = [
            DONE.to_owned(),
            CLEARED.to_owned(),
            format!("records {}", self.records),
            format!("omitted {omitted}"),
            format!("unlisted {}", self.removed.len() - removed.len()),
        ];
        let lines = head
            .into_iter()
            .chain(
                removed
                    .iter()
                    .map(|(name, count)| format!("removed {count} {name}")),
            )
            .chain(findings.map(|(name, finding)| format!("{} {name}", finding.word())))
            .chain(self.backups.iter().map(|name| format!("backup {name}")));
        lines.map(|line| line + "\n").collect()
    }

    /// `None` if there is no answer yet. Unknown lines are ignored.
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut answer = Self::new(match lines.next()? {
            DONE => Outcome::Done,
            error => Outcome::Failed(error.to_owned()),
        });
        if let Outcome::Failed(_) = answer.outcome {
            answer.backups.extend(lines.map(str::to_owned));
            return Some(answer);
        }
        for (word, rest) in lines.filter_map(|line| line.split_once(' ')) {
            match word {
                "records" => answer.records = rest.parse().unwrap_or(0),
                "omitted" => answer.omitted = rest.parse().unwrap_or(0),
                "unlisted" => answer.unlisted = rest.parse().unwrap_or(0),
                "removed" => {
                    let file =
                        |(count, name): (&str, &str)| Some((name.to_owned(), count.parse().ok()?));
                    answer.removed.extend(rest.split_once(' ').and_then(file));
                }
                "backup" => answer.backups.push(rest.to_owned()),
                _ => {
                    let finding = Finding::ALL.into_iter().find(|known| known.word() == word);
                    let named = finding.map(|finding| (rest.to_owned(), finding));
                    answer.findings.extend(named);
                }
            }
        }
        Some(answer)
    }
}
