//! Measures a row on one cluster.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::report::Cost;
use super::row::Row;
use super::stage::{FILE_SYSTEM, SERVER, Stage};
use lab::Host;
use lab::daemon::MOUNT_POINT;
use lab::process::{Usage, cpu_time};
use lab::threads::{End, in_background};
use lab::wait::{now, rest};

/// Where the script before a run leaves its variables.
const VARIABLES: &str = "$SHARED/variables";
/// A writer saves so many files in turn, since the history leaves out versions of a file that changes all the time.
const FILES_OF_A_WRITER: u32 = 500;

/// Runs a row, and returns the medians. The cluster is whole again afterwards, even if the row has failed.
pub(super) fn measure(stage: &Stage, row: &Row, amount: usize, runs: usize) -> Result<Cost> {
    let runs = if row.is_slow { 1 } else { runs };
    let costs: Result<Vec<_>> = (0..runs).map(|run| once(stage, row, amount, run)).collect();
    let recovered = stage.recover().context("the cluster has not recovered");
    let cost = Cost::median(&costs?);
    recovered.map(|()| cost)
}

fn once(stage: &Stage, row: &Row, amount: usize, run: usize) -> Result<Cost> {
    (row.needs)(stage)?;
    let (host, shell) = (stage.host(row.host), &stage.shell);
    // `$NEW` is a name that no other run has.
    let (new, before) = (stage.new_name(), &row.before);
    let login = if row.is_route { "log_in" } else { "" };
    let prepare =
        format!("set -a\nNEW={new} AMOUNT={amount}\n{login}\n{before}\nexport -p >{VARIABLES}");
    shell.run(stage.host(row.host_before.unwrap_or(row.host)), &prepare)?;
    if row.is_route && run == 0 {
        // What earlier rows have left in the server would hide what this one leaves.
        shell.run(host, &format!("systemctl restart {SERVER}"))?;
    }
    let with_variables = |script: &str| format!(". {VARIABLES}\n{script}");
    let writers = match row.has_writers && amount > 0 {
        true => stage.members(),
        false => &[],
    };
    let each = u32::try_from(writers.len())? * Duration::from_secs(1);
    let interval = each / u32::try_from(amount.max(1))?;
    let (cost, written) = in_background(
        writers,
        |host, end| write(host, interval, end),
        || cost_of(stage, row, &with_variables(&row.script)),
    );
    let cleaned = shell.run(host, &with_variables(&row.after));
    let cost = cost?;
    written.into_iter().collect::<Result<()>>()?;
    cleaned.map(|()| cost)
}

fn cost_of(stage: &Stage, row: &Row, script: &str) -> Result<Cost> {
    let daemon_time = || {
        let pid = stage.pid(row.host, FILE_SYSTEM).ok()?;
        Some((pid, cpu_time(pid).ok()?))
    };
    let earlier = daemon_time();
    let used = stage.shell.measure(stage.host(row.host), script)?;
    let daemon = earlier.zip(daemon_time());
    let daemon = daemon.filter(|(earlier, later)| earlier.0 == later.0);
    let daemon = daemon.map(|(earlier, later)| later.1.saturating_sub(earlier.1));
    let memory = match row.is_route {
        true => Usage::of(stage.pid(row.host, SERVER)?)?.rss as f64 / 1024.0,
        false => used.memory,
    };
    Ok(Cost {
        time_ms: used.seconds * 1000.0 / used.jobs,
        memory_mib: memory / 1024.0,
        daemon_cpu_ms: daemon.map(|time| crate::millis(time) / used.jobs),
    })
}

/// Saves a file in each interval. After a delay it catches up, and fails if it stays far behind.
fn write(host: &Host, interval: Duration, end: &End) -> Result<()> {
    let dir = host
        .path(MOUNT_POINT)
        .join(format!("saves-{}", host.name()));
    fs::create_dir_all(&dir)?;
    let begun = now();
    let mut count = 0;
    while !end.is_reached() {
        let path = dir.join((count % FILES_OF_A_WRITER).to_string());
        fs::write(path, format!("{count:400}\n"))
            .with_context(|| format!("a save on {} has failed", host.name()))?;
        count += 1;
        rest((interval * count).saturating_sub(begun.elapsed()));
    }
    let reached = (interval * count).div_duration_f64(begun.elapsed());
    ensure!(
        reached >= 0.9,
        "{} has reached only {:.0} % of its rate",
        host.name(),
        reached * 100.0
    );
    Ok(())
}
