//! What a node answers to a request to forget a path: see `docs/internals/formats.md`.

use std::collections::BTreeMap;

/// First line of a brief answer, the only kind that version 0.1.1 knows.
const DONE: &str = "done";
/// First line of a detailed answer.
const DONE_WITH_COPIES: &str = "done 2";
/// The maximum number of findings in an answer, which must fit into a file.
const FINDINGS_MAX: usize = 200;

/// How far a node got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It has removed the path and its copies.
    Done,
    /// It has removed the path, but may not have looked for copies.
    PathOnly,
    Failed(String),
}

/// Why another file is reported, in rising order of certainty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Finding {
    /// It has many lines in common with a forgotten version.
    Similar,
    /// It has, or had, the same content as one.
    Copy,
    /// It is an open conflict with an offline version of the path.
    Conflict,
}

impl Finding {
    const ALL: [Self; 3] = [Self::Similar, Self::Copy, Self::Conflict];

    fn word(self) -> &'static str {
        match self {
            Self::Similar => "similar",
            Self::Copy => "copy",
            Self::Conflict => "conflict",
        }
    }
}

/// The answer of one node. All names are printable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) outcome: Outcome,
    /// How many records it had of the path and its copies.
    pub(crate) records: usize,
    /// What still has the content: paths, or the IDs of conflicts.
    pub(crate) findings: BTreeMap<String, Finding>,
    /// How many more findings there were.
    pub(crate) omitted: usize,
    pub(crate) backups: Vec<String>,
}

impl Answer {
    pub(crate) fn new(outcome: Outcome) -> Self {
        Self {
            outcome,
            records: 0,
            findings: BTreeMap::new(),
            omitted: 0,
            backups: Vec::new(),
        }
    }

    pub(super) fn detailed(&self) -> String {
        if self.outcome != Outcome::Done {
            return self.brief();
        }
        let mut findings = Vec::from_iter(&self.findings);
        findings.sort_by_key(|(_, finding)| std::cmp::Reverse(**finding));
        let omitted = findings.len().saturating_sub(FINDINGS_MAX);
        let findings = findings.into_iter().take(FINDINGS_MAX);
        let head = [
            DONE_WITH_COPIES.to_owned(),
            format!("records {}", self.records),
            format!("omitted {omitted}"),
        ];
        let lines = head
            .into_iter()
            .chain(findings.map(|(name, finding)| format!("{} {name}", finding.word())))
            .chain(self.backups.iter().map(|name| format!("backup {name}")));
        lines.map(|line| line + "\n").collect()
    }

    /// The answer in the form that the command of version 0.1.1 reads. That command takes any first line but [`DONE`]
    /// for an error, and all further lines for backups. It must not report success while another file has the
    /// content.
    pub(super) fn brief(&self) -> String {
        let first = match (&self.outcome, self.findings.keys().next()) {
            (Outcome::Failed(error), _) => error.clone(),
            (_, Some(name)) => format!("the path is forgotten, but '{name}' may have its content"),
            (_, None) => DONE.to_owned(),
        };
        let lines = [&first].into_iter().chain(&self.backups);
        lines.map(|line| format!("{line}\n")).collect()
    }

    /// Reads either kind; `None` if there is no answer yet. Unknown lines are ignored.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut answer = Self::new(match lines.next()? {
            DONE_WITH_COPIES => Outcome::Done,
            DONE => Outcome::PathOnly,
            error => Outcome::Failed(error.to_owned()),
        });
        if answer.outcome != Outcome::Done {
            answer.backups.extend(lines.map(str::to_owned));
            return Some(answer);
        }
        for (word, rest) in lines.filter_map(|line| line.split_once(' ')) {
            match word {
                "records" => answer.records = rest.parse().unwrap_or(0),
                "omitted" => answer.omitted = rest.parse().unwrap_or(0),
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
