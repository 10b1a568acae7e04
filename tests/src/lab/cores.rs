//! Keeps the messaging daemons of labs that run side by side from taking all cores.
//!
//! They have real-time priority, and a ring under load keeps one core busy however few it has. On a real
//! host that leaves the other cores; here a few rings would leave all other programs 5 % of the time.

use anyhow::{Context, Result};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// Set if other labs run at the same time. Benchmarks leave it unset.
const SHARED: &str = "PMXCFS_LAB_SHARED";

/// Runs `start`. In a shared lab, the messaging daemon that it starts gets half of the cores.
pub(crate) fn start_messaging<T>(start: impl FnOnce() -> Result<T>) -> Result<T> {
    if std::env::var_os(SHARED).is_none() {
        return start();
    }
    on_half(start)
}

/// Threads and processes inherit the cores of the thread that starts them.
fn on_half<T>(start: impl FnOnce() -> Result<T>) -> Result<T> {
    let this_thread = Pid::from_raw(0);
    let all = sched_getaffinity(this_thread)?;
    let cores = numbers(&all);
    let mut half = CpuSet::new();
    for core in &cores[cores.len() / 2..] {
        half.set(*core)?;
    }
    sched_setaffinity(this_thread, &half).context("cannot select cores")?;
    let started = start();
    sched_setaffinity(this_thread, &all)?;
    started
}

fn numbers(cores: &CpuSet) -> Vec<usize> {
    let is_set = |core: &usize| cores.is_set(*core) == Ok(true);
    (0..CpuSet::count()).filter(is_set).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn started_program_gets_half_of_the_cores() {
        let count = || -> Result<usize> {
            let output = Command::new("nproc").env_clear().output()?;
            Ok(String::from_utf8(output.stdout)?.trim().parse()?)
        };
        let all = numbers(&sched_getaffinity(Pid::from_raw(0)).unwrap()).len();
        let before = count().unwrap();
        // A control group can allow fewer than the thread has.
        assert_eq!(on_half(count).unwrap(), all.div_ceil(2).min(before));
        assert_eq!(count().unwrap(), before);
    }
}
