//! Sends what the services of a node send every ten seconds.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use lab::wait::unix_seconds;

use lab::wait::{eventually_ok, rest};
use lab::{Host, Program, pve2::Service};

/// First argument that makes the program send statistics on a host.
pub const STATISTICS_OPTION: &str = "--statistics";

/// Time limit for the daemon to offer its service.
const CONNECT_DEADLINE: Duration = Duration::from_secs(60);

/// Starts the program that sends the statistics of a host with so many guests.
pub(crate) fn start_sender(host: &Host, interval: Duration, guests: usize) -> Result<Program> {
    let (id, plan) = (
        host.id().to_string(),
        format!("{},{guests}", interval.as_millis()),
    );
    host.start(
        "statistics",
        &std::env::current_exe()?,
        &[STATISTICS_OPTION, &id, &plan],
    )
}

/// Sends the statistics of node `id` until the program is killed. `plan` has the time between two
/// rounds in milliseconds, a comma, and the number of guests.
///
/// # Errors
/// If the daemon does not take them.
pub fn run_statistics(id: usize, plan: &Path) -> Result<()> {
    let plan = plan.to_str().and_then(|plan| plan.split_once(','));
    let (interval, guests) = plan.context("not two numbers")?;
    let (interval, guests): (u64, usize) = (interval.parse()?, guests.parse()?);
    let connect = || Ok(Service::connect()?);
    let mut service = eventually_ok(CONNECT_DEADLINE, "the local service", connect)?;
    let mut send = |key: &str, value: &str| service.set_status(key, value);
    // Files accept no two samples of the same second.
    for time in (unix_seconds()..).step_by(10) {
        let load = time % 97;
        let node =
            format!("{load}:c:{time}:0.{load}:8:0.{load}:0:64:{load}:8:0:100:50:{time}:{time}");
        send(&format!("rrd/pve2-node/n{id}"), &node)?;
        for guest in 0..guests {
            let line = format!(
                "{load}:vm{guest}:running:0:{time}:4:0.{load}:8:{load}:32:0:{time}:{time}:0:0"
            );
            send(&format!("rrd/pve2.3-vm/{id}{guest:02}"), &line)?;
        }
        send(
            &format!("rrd/pve2-storage/n{id}/local"),
            &format!("{time}:100:{load}"),
        )?;
        rest(Duration::from_millis(interval));
    }
    Ok(())
}
