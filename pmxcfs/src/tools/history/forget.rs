//! Asks all nodes to remove a path and its copies from their history, and reports their answers.
//!
//! Invariant: the command succeeds only if the path had versions, and every node has confirmed that no
//! other file has their content.

use std::{collections::BTreeMap, io::Write, os::unix::fs::MetadataExt as _, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail};
use serde_json::Value;

use super::past::Past;
use crate::{
    clock,
    history::forget::{Answer, DETAILED, DIR, Finding, Outcome, is_covered},
    memdb::{join, printable, split},
    merge::{paths::CONF, record::Version},
    tools::mount::{Mount, confirm},
};

/// How long the nodes that are online have to answer. Each of them reads all its backups.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The mount does not report changes of other nodes, so it is polled at this interval.
const INTERVAL: Duration = Duration::from_millis(50);
/// How long an answer is kept, in seconds. A node that returns answers late, and the user sees that answer only by
/// running the command again.
const KEPT_FOR: i64 = 30 * 86_400;

/// Whether a request reaches a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Online,
    Offline,
    /// This node is in local mode. The request is an offline change, and is merged like any other.
    Disconnected,
}

struct Reply {
    node: String,
    presence: Presence,
    answer: Option<Answer>,
}

impl Reply {
    fn is_done(&self) -> bool {
        let outcome = self.answer.as_ref().map(|answer| &answer.outcome);
        outcome == Some(&Outcome::Done)
    }

    fn result(&self) -> String {
        let outcome = self.answer.as_ref().map(|answer| &answer.outcome);
        let text = match (outcome, self.presence) {
            (Some(Outcome::Done), _) => "forgotten",
            (Some(Outcome::PathOnly), _) => {
                "forgotten under this name only: version 0.1.1 does not look for copies, such as \
                 resolved conflicts and temporary files; upgrade it, then run this again"
            }
            (Some(Outcome::Failed(error)), _) => {
                return format!("failed: {error}; run this again afterwards");
            }
            (None, Presence::Online) => {
                "no answer; if it runs an older version or keeps no history, delete \
                 /var/lib/pve-cluster/history there"
            }
            (None, Presence::Offline) => "offline; it forgets the path when it returns",
            (None, Presence::Disconnected) => {
                "not reached in local mode; it is asked when this node returns, so run this again then"
            }
        };
        text.to_owned()
    }
}

pub(super) fn run(
    past: &Past,
    path: &[u8],
    mount: &Mount<'_>,
    yes: bool,
    out: &mut dyn Write,
) -> Result<()> {
    let name = printable(path);
    mount.check_writable()?;
    if !yes {
        confirm(&format!(
            "This deletes all earlier versions of '/etc/pve/{name}' on all nodes, permanently. Continue?"
        ))?;
    }
    let nodes = nodes(past, mount)?;
    let content = Version::File([path, b"\0"].concat().into());
    let id = format!("{:016x}", getrandom::u64()?);
    let request = join(DIR, &[id.as_bytes(), DETAILED].concat());
    let earlier = requests(mount)?;
    mount.put(&request, &content)?;
    let earlier = replace_requests(mount, &earlier, &content, &nodes)?;
    let replies = await_replies(mount, &request, nodes);
    let answers = || replies.iter().filter_map(|reply| reply.answer.as_ref());
    let missing = replies.iter().filter(|reply| !reply.is_done());
    let missing: Vec<_> = missing.map(|reply| reply.node.as_str()).collect();
    // Versions that were made offline are known to their own node only.
    let had_versions = earlier.is_some()
        || past.timeline.lines.keys().any(|had| is_covered(had, path))
        || answers().any(|answer| answer.records > 0);
    if !had_versions || missing.is_empty() {
        remove(mount, &request)?;
    }
    if !had_versions {
        return Err(unknown_path(past, path, &missing));
    }
    for reply in &replies {
        writeln!(out, "{}: {}", reply.node, reply.result())?;
        for backup in reply.answer.iter().flat_map(|answer| &answer.backups) {
            writeln!(out, "{}: still in the backup {backup}", reply.node)?;
        }
    }
    if past.tree.lookup(path).is_some() {
        writeln!(
            out,
            "'{name}' still exists; its present content is kept when it is changed or deleted"
        )?;
    }
    let earlier = earlier.into_iter().flatten();
    let earlier: Vec<_> = earlier.map(|answer| still_true(past, answer)).collect();
    let has_copies = print_findings(answers().chain(&earlier), out)?;
    if !missing.is_empty() {
        bail!(
            "'{name}' may still be in the history of {}",
            missing.join(", ")
        );
    }
    if has_copies {
        bail!(
            "the content of '{name}' may still be in the files named above; delete each one that \
             has the secret, then run 'pmxcfs history forget' for it"
        );
    }
    Ok(())
}

/// Removes the requests that are finished, and those for the same path as the new request, whose `content` is given.
/// Returns the answers to the latter; `None` if there was no such request.
fn replace_requests(
    mount: &Mount<'_>,
    requests: &[Vec<u8>],
    content: &Version,
    nodes: &BTreeMap<String, Presence>,
) -> Result<Option<Vec<Answer>>> {
    let mut replaced: Option<Vec<_>> = None;
    for request in requests {
        let is_same = mount.read(request)? == *content;
        if is_same {
            let answers = nodes.keys().filter_map(|node| answer(mount, request, node));
            replaced.get_or_insert_default().extend(answers);
        }
        if is_same || is_finished(mount, request, nodes) {
            remove(mount, request)?;
        }
    }
    Ok(replaced)
}

/// Drops the findings of an earlier answer that have been dealt with. The others must be carried over: the nodes cannot
/// find them again, because the content to look for is erased.
fn still_true(past: &Past, mut answer: Answer) -> Answer {
    let forgotten = past.forgotten.iter();
    let gone = forgotten.filter(|path| !past.timeline.lines.contains_key(*path));
    let gone: Vec<_> = gone.map(|path| printable(path)).collect();
    let is_left =
        |name: &String, finding: &mut _| *finding != Finding::Conflict && !gone.contains(name);
    answer.findings.retain(is_left);
    answer
}

/// Names what else has the content, on any node. Returns whether there is anything.
fn print_findings<'a>(
    answers: impl Iterator<Item = &'a Answer>,
    out: &mut dyn Write,
) -> Result<bool> {
    let (mut findings, mut omitted) = (BTreeMap::new(), 0);
    for answer in answers {
        omitted = answer.omitted.max(omitted);
        for (name, finding) in &answer.findings {
            let known = findings.entry(name).or_insert(finding);
            *known = finding.max(*known);
        }
    }
    for (name, finding) in &findings {
        match finding {
            Finding::Copy => writeln!(out, "'{name}' has or had the same content")?,
            Finding::Similar => writeln!(out, "'{name}' has or had many of the same lines")?,
            Finding::Conflict => writeln!(
                out,
                "the open conflict {name} has a version of it; resolve that, then run this again"
            )?,
        }
    }
    if omitted > 0 {
        writeln!(out, "and {omitted} more files")?;
    }
    Ok(!findings.is_empty())
}

/// The error for a path without versions. `missing`: the nodes that could not tell.
fn unknown_path(past: &Past, path: &[u8], missing: &[&str]) -> anyhow::Error {
    let mut known = past.timeline.lines.keys();
    let advice = match known.find(|other| split(other).1 == split(path).1) {
        Some(other) => format!("did you mean '{}'?", printable(other)),
        None => "'pmxcfs history /etc/pve' lists all paths".to_owned(),
    };
    let unasked = match missing {
        [] => String::new(),
        nodes => format!(", unless on {}", nodes.join(", ")),
    };
    anyhow!(
        "cannot forget '{}': no version of it is kept{unasked}; {advice}",
        printable(path)
    )
}

/// All nodes by name. In local mode, only `corosync.conf` knows the others.
fn nodes(past: &Past, mount: &Mount<'_>) -> Result<BTreeMap<String, Presence>> {
    let members: Value = serde_json::from_slice(mount.read(b".members")?.data())?;
    let own = members["nodename"]
        .as_str()
        .context("'.members' names no node")?;
    let mut nodes = BTreeMap::new();
    if let Some(list) = members["nodelist"].as_object() {
        let presence = |node: &Value| match node["online"] == 1 {
            true => Presence::Online,
            false => Presence::Offline,
        };
        nodes.extend(
            list.iter()
                .map(|(name, node)| (name.clone(), presence(node))),
        );
    } else if mount.at(CONF).exists() {
        nodes.extend(
            past.members()
                .map(|name| (name.to_owned(), Presence::Disconnected)),
        );
    }
    nodes.insert(own.to_owned(), Presence::Online);
    Ok(nodes)
}

fn await_replies(
    mount: &Mount<'_>,
    request: &[u8],
    nodes: BTreeMap<String, Presence>,
) -> Vec<Reply> {
    let end = clock::monotonic() + TIMEOUT;
    let is_awaited = |(node, presence): (&String, &Presence)| {
        *presence == Presence::Online && answer(mount, request, node).is_none()
    };
    while nodes.iter().any(is_awaited) && clock::monotonic() < end {
        clock::pause(INTERVAL);
    }
    let reply = |(node, presence): (String, Presence)| Reply {
        answer: answer(mount, request, &node),
        node: printable(node.as_bytes()),
        presence,
    };
    nodes.into_iter().map(reply).collect()
}

fn requests(mount: &Mount<'_>) -> Result<Vec<Vec<u8>>> {
    let mut files = mount.list(DIR)?;
    files.retain(|path| !split(path).1.contains(&b'.'));
    Ok(files)
}

/// Whether a request that an earlier run of the command has left behind can be removed.
fn is_finished(mount: &Mount<'_>, request: &[u8], nodes: &BTreeMap<String, Presence>) -> bool {
    let limit = clock::unix_seconds().cast_signed() - KEPT_FOR;
    let is_final = |node: &String| {
        let file = mount.at(&answer_path(request, node)).metadata();
        let is_old = file.is_ok_and(|file| file.mtime() < limit);
        // A node that has not looked for copies does so after its upgrade.
        answer(mount, request, node).is_some_and(|answer| {
            !request.ends_with(DETAILED) || is_old && answer.outcome != Outcome::PathOnly
        })
    };
    nodes.keys().all(is_final)
}

fn answer_path(request: &[u8], node: &str) -> Vec<u8> {
    [request, b".", node.as_bytes()].concat()
}

fn answer(mount: &Mount<'_>, request: &[u8], node: &str) -> Option<Answer> {
    let file = mount.read(&answer_path(request, node)).ok()?;
    Answer::parse(&corosync_os::text::printable(&String::from_utf8_lossy(
        file.data(),
    )))
}

/// Removes a request, and then its answers. In the other order, the nodes would see it unanswered and
/// carry it out again.
fn remove(mount: &Mount<'_>, request: &[u8]) -> Result<()> {
    mount.put(request, &Version::Absent)?;
    for path in mount.list(DIR)? {
        if path.starts_with(request) {
            mount.put(&path, &Version::Absent)?;
        }
    }
    // This fails, as intended, if the directory has other requests.
    drop(std::fs::remove_dir(mount.at(DIR)));
    Ok(())
}
