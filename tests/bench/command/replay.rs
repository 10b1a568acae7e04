//! Plays scripts of events in many labs at once.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;

use tests::lab::daemon::{binary, peer_binary};
use tests::lab::{needs, require};
use tests::replay::{Options, Script, Stage, parse};
use tests::threads::in_parallel;
use tests::wait::now;

/// Play scripts of events on real daemons, and print where the results differ from those in the scripts.
/// Fails if they do for the daemon under test. Requires root.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Number of clusters that run at once
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u8).range(1..))]
    labs: u8,
    /// Also play each script on the daemon in PMXCFS_PEER_BIN
    #[arg(long)]
    compare: bool,
    /// Token timeout of the rings, in milliseconds
    #[arg(long, default_value_t = 1000, value_name = "MS")]
    token: u64,
    /// Files with scripts
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    require(&needs::MOUNTS)?;
    let mut scripts = Vec::new();
    for file in &arguments.files {
        let name = || file.display().to_string();
        let parsed = parse(&fs::read_to_string(file).with_context(name)?).with_context(name)?;
        let named = |script: Script| (format!("{}:{}", name(), script.number), script);
        scripts.extend(parsed.into_iter().map(named));
    }
    let side = |binary, is_peer| Options {
        binary,
        is_peer,
        token: Duration::from_millis(arguments.token),
        has_slow_disks: false,
    };
    let mut sides = vec![side(binary()?, false)];
    if arguments.compare {
        sides.push(side(
            peer_binary().context("--compare needs a daemon in PMXCFS_PEER_BIN")?,
            true,
        ));
    }
    let jobs = (scripts.iter()).flat_map(|script| sides.iter().map(move |side| (script, side)));
    let (queue, start) = (Mutex::new(jobs), now());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let differing = in_parallel(0..arguments.labs, |_| {
        let jobs = std::iter::from_fn(next);
        let differing = jobs.filter(|((name, script), side)| differs(name, script, side));
        differing.map(|(_, side)| side.is_peer).collect::<Vec<_>>()
    });
    let differing = differing.concat();
    let count = |is_peer| differing.iter().filter(|it| **it == is_peer).count();
    println!("{} scripts in {:.0?}", scripts.len(), start.elapsed());
    for side in &sides {
        println!("{} differs in {}", name_of(side), count(side.is_peer));
    }
    ensure!(
        count(false) == 0,
        "the real results are not the expected ones"
    );
    Ok(())
}

fn name_of(side: &Options) -> &'static str {
    if side.is_peer { "peer" } else { "ours" }
}

/// Plays a script, and prints the result.
fn differs(name: &str, script: &Script, side: &Options) -> bool {
    let start = now();
    let report = report(script, side).unwrap_or_else(|error| format!("\n  error: {error:#}"));
    let verdict = if report.is_empty() { "same" } else { "DIFFERS" };
    let (side, time) = (name_of(side), start.elapsed());
    println!("{name}: {side}: {verdict} ({time:.0?}){report}");
    !report.is_empty()
}

/// The differences; empty if there are none.
fn report(script: &Script, side: &Options) -> Result<String> {
    let (mut stage, mut text) = (Stage::start(script.layout, side)?, String::new());
    for difference in stage.play(&script.lines) {
        write!(text, "\n  {difference}")?;
    }
    if !(text.is_empty() || side.is_peer) {
        write!(text, "\n  logs and databases: {}", stage.keep()?.display())?;
    }
    Ok(text)
}
