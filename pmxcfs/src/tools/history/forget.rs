//! Asks all nodes to remove a path from their history, and reports their answers.

use std::{collections::BTreeMap, io::Write, time::Duration};

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

use super::past::Past;
use crate::{
    clock,
    history::forget::{DIR, DONE},
    memdb::{join, printable, split},
    merge::record::Version,
    tools::mount::{Mount, confirm},
};

/// How long the nodes that are online have to answer. Each of them reads all its backups.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The mount does not report changes of other nodes, so it is asked at this interval.
const INTERVAL: Duration = Duration::from_millis(50);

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
    let nodes = nodes(mount)?;
    let content = Version::File([path, b"\0"].concat().into());
    // This request takes the place of earlier ones.
    for earlier in requests(mount)? {
        let is_answered = |node: &String| answer(mount, &earlier, node).is_some();
        if mount.read(&earlier)? == content || nodes.keys().all(is_answered) {
            remove(mount, &earlier)?;
        }
    }
    let request = join(DIR, format!("{:016x}", getrandom::u64()?).as_bytes());
    mount.put(&request, &content)?;
    let end = clock::monotonic() + TIMEOUT;
    let is_awaited =
        |(node, is_online): (&String, &bool)| *is_online && answer(mount, &request, node).is_none();
    while nodes.iter().any(is_awaited) && clock::monotonic() < end {
        clock::pause(INTERVAL);
    }
    let mut missing = Vec::new();
    for (node, is_online) in &nodes {
        let answer = answer(mount, &request, node).unwrap_or_default();
        let mut lines = answer.lines().map(|line| printable(line.as_bytes()));
        let (result, node) = (lines.next(), printable(node.as_bytes()));
        match result.as_deref() {
            Some(DONE) => writeln!(out, "{node}: forgotten")?,
            Some(error) => writeln!(out, "{node}: failed: {error}; run this again afterwards")?,
            None if *is_online => writeln!(
                out,
                "{node}: no answer; if it runs an older version or keeps no history, delete \
                 /var/lib/pve-cluster/history there"
            )?,
            None => writeln!(out, "{node}: offline; it forgets the path when it returns")?,
        }
        for backup in lines {
            writeln!(out, "{node}: still in the backup {backup}")?;
        }
        missing.extend((result.as_deref() != Some(DONE)).then_some(node));
    }
    if past.tree.lookup(path).is_some() {
        writeln!(
            out,
            "'{name}' still exists; its present content is kept when it is changed or deleted"
        )?;
    }
    if !missing.is_empty() {
        bail!(
            "'{name}' may still be in the history of {}",
            missing.join(", ")
        );
    }
    remove(mount, &request)
}

/// All nodes, and whether each is online.
fn nodes(mount: &Mount<'_>) -> Result<BTreeMap<String, bool>> {
    let members: Value = serde_json::from_slice(mount.read(b".members")?.data())?;
    let own = members["nodename"]
        .as_str()
        .context("'.members' names no node")?;
    let others = members["nodelist"].as_object().into_iter().flatten();
    let others = others.map(|(name, node)| (name.clone(), node["online"] == 1));
    Ok(others.chain([(own.to_owned(), true)]).collect())
}

fn requests(mount: &Mount<'_>) -> Result<Vec<Vec<u8>>> {
    let mut files = mount.list(DIR)?;
    files.retain(|path| !split(path).1.contains(&b'.'));
    Ok(files)
}

fn answer(mount: &Mount<'_>, request: &[u8], node: &str) -> Option<String> {
    let answer = mount
        .read(&[request, b".", node.as_bytes()].concat())
        .ok()?;
    let text = String::from_utf8_lossy(answer.data()).into_owned();
    Some(text).filter(|text| !text.is_empty())
}

/// Removes a request, and then its answers: without them, it would be carried out again.
fn remove(mount: &Mount<'_>, request: &[u8]) -> Result<()> {
    mount.put(request, &Version::Absent)?;
    for path in mount.list(DIR)?.iter().filter(|it| it.starts_with(request)) {
        mount.put(path, &Version::Absent)?;
    }
    // It stays if it has other requests.
    drop(std::fs::remove_dir(mount.at(DIR)));
    Ok(())
}
