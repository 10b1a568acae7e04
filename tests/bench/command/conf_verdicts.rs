//! Starts Corosync on a test host with each configuration in `tests/vectors/totem/conf-slips.json`,
//! and records the result there.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tests::lab::corosync::Settings;
use tests::lab::{Host, Lab, needs, require};
use tests::wait::eventually;

const VECTORS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../vectors/totem/conf-slips.json"
);
/// A start, successful or not, takes less than a second.
const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Vectors {
    bases: BTreeMap<String, String>,
    cases: Vec<Case>,
}

/// A configuration: a base with some parts replaced.
#[derive(Deserialize, Serialize)]
struct Case {
    name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base: Option<String>,
    change: Vec<(String, String)>,
    /// Exit status of the daemon; 0 if it runs.
    #[serde(default)]
    exit: i32,
    /// Its last error message.
    #[serde(default)]
    message: String,
}

pub(crate) fn record() -> Result<()> {
    require(&needs::RING)?;
    let mut vectors: Vectors = serde_json::from_slice(&fs::read(VECTORS)?)?;
    let lab = Lab::new(1)?;
    let host = lab.host(1);
    Settings::new(1).install(host)?;
    for (number, case) in vectors.cases.iter_mut().enumerate() {
        let base = case.base.as_deref().unwrap_or("knet");
        let base = vectors.bases.get(base).context("no such base")?.clone();
        let text = case
            .change
            .iter()
            .fold(base, |text, (from, to)| text.replace(from, to));
        fs::write(host.disk("etc/corosync/corosync.conf"), text)?;
        (case.exit, case.message) =
            verdict(host, number).with_context(|| format!("case '{}'", case.name))?;
        println!(
            "{:>3}  {}  {}",
            case.exit,
            case.name.escape_debug(),
            case.message
        );
    }
    Ok(fs::write(VECTORS, render(&vectors)?)?)
}

/// Prints one line per case, so that a diff shows which case changed.
fn render(vectors: &Vectors) -> Result<String> {
    let cases: Vec<String> = vectors
        .cases
        .iter()
        .map(serde_json::to_string)
        .collect::<Result<_, _>>()?;
    let bases = serde_json::to_string_pretty(&vectors.bases)?;
    Ok(format!(
        "{{\"bases\": {bases},\n\"cases\": [\n{}\n]}}\n",
        cases.join(",\n")
    ))
}

fn verdict(host: &Host, number: usize) -> Result<(i32, String)> {
    let program = host.start(
        &format!("corosync-{number}"),
        Path::new("corosync"),
        &["-f"],
    )?;
    let mut ended = None;
    eventually(START_TIMEOUT, "a start or its failure", || {
        ended = program.exit_status().ok().flatten();
        let runs = || {
            host.sh("corosync-cmapctl -g totem.version")
                .is_ok_and(|it| it.status.success())
        };
        ended.is_some() || runs()
    })?;
    program.kill();
    host.sh_ok("rm -rf /dev/shm/* /run/corosync* /var/lib/corosync/*")?;
    let Some(status) = ended else {
        return Ok((0, String::new()));
    };
    let signal = || status.signal().map_or(-1, |signal| 128 + signal);
    let complaint = program
        .log()
        .lines()
        .rev()
        .find_map(complaint)
        .unwrap_or_default();
    Ok((status.code().unwrap_or_else(signal), complaint))
}

/// The error message in a log line: a line with such a level, or without one, printed before
/// logging starts.
fn complaint(line: &str) -> Option<String> {
    let Some((head, text)) = line.split_once("] ").filter(|(head, _)| head.contains('[')) else {
        return Some(line.trim().to_owned()).filter(|line| !line.is_empty());
    };
    let level = head.split('[').next()?.split_whitespace().last()?;
    let is_bad = ["error", "crit", "alert", "emerg"].contains(&level);
    let is_end = text.starts_with("Corosync Cluster Engine exiting");
    (is_bad && !is_end).then(|| text.to_owned())
}
