//! A real memory limit for a daemon, by a control group of version 2.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::{Lab, daemon};

const GROUPS: &str = "/sys/fs/cgroup";
/// A fraction of what an idle daemon uses, so that it swaps at every step.
const LIMIT: &str = "512K";

/// The control group of one host's daemon. Drop it after the daemon has exited.
#[derive(Debug)]
pub struct Memory(PathBuf);

impl Memory {
    /// Creates the group, and returns it with a script that starts `binary` in it: memory stays charged to
    /// the group in which it was first used.
    pub fn new(lab: &Lab, id: usize, binary: &Path) -> Result<(Self, PathBuf)> {
        let controllers = fs::read_to_string(format!("{GROUPS}/cgroup.subtree_control"));
        let has_swap = fs::read_to_string("/proc/swaps")?.lines().count() > 1;
        ensure!(
            has_swap && controllers.is_ok_and(|it| it.contains("memory")),
            "a memory limit needs swap and the memory controller of cgroup v2; \
             'tests/kernels.sh --part memory' has both"
        );
        let name = lab.dir().file_name().unwrap_or_default().display();
        let group = format!("{GROUPS}/{name}-n{id}");
        fs::create_dir(&group).with_context(|| format!("cannot create '{group}'"))?;
        let enter = format!("echo 0 >'{group}/cgroup.procs'");
        let memory = Self(group.into());
        let script = lab.dir().join(format!("memory-{id}"));
        Ok((memory, daemon::wrapped(script, &enter, binary)?))
    }

    /// Makes the kernel reclaim the group's memory, and slow its processes down. It kills none.
    pub fn limit(&self) -> Result<()> {
        Ok(fs::write(self.0.join("memory.high"), LIMIT)?)
    }

    /// Lifts the limit, and returns how many pages the group has had to read back so far.
    pub fn free(&self) -> Result<u64> {
        fs::write(self.0.join("memory.high"), "max")?;
        let counters = fs::read_to_string(self.0.join("memory.stat"))?;
        let mut lines = counters.lines();
        let faults = lines.find_map(|line| line.strip_prefix("pgmajfault "));
        Ok(faults.context("memory.stat has no pgmajfault")?.parse()?)
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}
