//! What `/proc` says about a process: bytes written, CPU time, memory, network traffic.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use nix::unistd::{SysconfVar, sysconf};

/// Counters of a process since its start, and its current memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes that the process caused to be written to disk.
    pub write_bytes: u64,
    /// Bytes passed to `write` and similar calls, including replies to the kernel's FUSE requests.
    pub wchar: u64,
    /// CPU time in user and kernel mode of all threads. Resolution: one clock tick.
    pub cpu: Duration,
    /// Resident memory in bytes.
    pub rss: u64,
}

impl Usage {
    /// Reads the counters of process `pid`.
    ///
    /// # Errors
    /// If there is no such process, or its files in `/proc` are not readable.
    pub fn of(pid: u32) -> Result<Self> {
        let (io, status) = (read(pid, "io")?, read(pid, "status")?);
        Ok(Self {
            write_bytes: field(&io, "write_bytes:")?,
            wchar: field(&io, "wchar:")?,
            cpu: ticks(&read(pid, "stat")?)?,
            rss: field(&status, "VmRSS:")?.saturating_mul(1024),
        })
    }

    /// Usage since `earlier`; memory is the current value.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            write_bytes: self.write_bytes.saturating_sub(earlier.write_bytes),
            wchar: self.wchar.saturating_sub(earlier.wchar),
            cpu: self.cpu.saturating_sub(earlier.cpu),
            rss: self.rss,
        }
    }
}

/// Returns the CPU time in user and kernel mode of all current threads of a process, with
/// nanosecond resolution.
///
/// # Errors
/// If the process does not exist.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    let dir = format!("/proc/{pid}/task");
    let mut total = 0u64;
    for task in fs::read_dir(&dir).with_context(|| format!("cannot read {dir}"))? {
        // A thread may exit in the meantime.
        let Ok(text) = fs::read_to_string(task?.path().join("schedstat")) else {
            continue;
        };
        let first = text.split_whitespace().next().unwrap_or_default();
        total += first
            .parse::<u64>()
            .context("schedstat does not begin with a number")?;
    }
    Ok(Duration::from_nanos(total))
}

/// The highest resident memory of a process in bytes, since its start or since [`reset_peak_memory`].
///
/// # Errors
/// If the process does not exist.
pub fn peak_memory(pid: u32) -> Result<u64> {
    Ok(field(&read(pid, "status")?, "VmHWM:")?.saturating_mul(1024))
}

/// Has the peak of a process begin again at its present memory.
///
/// # Errors
/// If the process does not exist.
pub fn reset_peak_memory(pid: u32) -> Result<()> {
    Ok(fs::write(format!("/proc/{pid}/clear_refs"), "5")?)
}

/// Memory usage of a process, in KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// Resident set size.
    pub rss: u64,
    /// Proportional set size: each shared page is divided among the processes that map it.
    pub pss: u64,
    /// Locked memory, which is never swapped out.
    pub locked: u64,
    /// Resident anonymous memory, which is neither shared nor backed by a file.
    pub anonymous: u64,
}

impl Memory {
    /// Returns the current memory usage of a process.
    ///
    /// # Errors
    /// If the process does not exist.
    pub fn of(pid: u32) -> Result<Self> {
        let text = read(pid, "smaps_rollup")?;
        Ok(Self {
            rss: field(&text, "Rss:")?,
            pss: field(&text, "Pss:")?,
            locked: field(&text, "Locked:")?,
            anonymous: field(&text, "Anonymous:")?,
        })
    }
}

/// Packets and bytes sent on the links of the host on which a process runs.
pub fn traffic(pid: u32) -> Result<(u64, u64)> {
    let (mut packets, mut bytes) = (0, 0);
    for line in read(pid, "net/dev")?.lines() {
        if let Some((device, counts)) = line.trim().split_once(':')
            && device.starts_with("eth")
        {
            // Eight columns of received data come first.
            let mut sent = counts.split_whitespace().skip(8).map(str::parse::<u64>);
            bytes += sent.next().context("no count of bytes")??;
            packets += sent.next().context("no count of packets")??;
        }
    }
    Ok((packets, bytes))
}

fn read(pid: u32, file: &str) -> Result<String> {
    let path = format!("/proc/{pid}/{file}");
    fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
}

/// First number of the line that begins with `name`.
fn field(text: &str, name: &str) -> Result<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(name))
        .and_then(|rest| rest.split_whitespace().next())
        .ok_or_else(|| anyhow!("no line '{name}'"))?
        .parse()
        .with_context(|| format!("line '{name}' is not a number"))
}

/// User and system time from `/proc/PID/stat`, whose second field is a name in parentheses, which
/// may itself contain spaces and parentheses.
fn ticks(stat: &str) -> Result<Duration> {
    let (_, rest) = stat.rsplit_once(')').context("no process name in stat")?;
    let mut ticks = 0u64;
    for value in rest.split_whitespace().skip(11).take(2) {
        ticks += value
            .parse::<u64>()
            .context("CPU time in stat is not a number")?;
    }
    let per_second = sysconf(SysconfVar::CLK_TCK)?.and_then(|n| u64::try_from(n).ok());
    let per_second = per_second.filter(|n| *n > 0).unwrap_or(100);
    Ok(Duration::from_millis(
        ticks.saturating_mul(1000) / per_second,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_usage_can_be_read() {
        let pid = std::process::id();
        assert!(Usage::of(pid).unwrap().rss > 0);
        assert!(cpu_time(pid).unwrap() > Duration::ZERO);
        let memory = Memory::of(pid).unwrap();
        assert!(memory.rss >= memory.pss && memory.rss >= memory.anonymous);
    }

    #[test]
    fn process_name_can_have_parentheses() {
        let stat = "7 (a) b)) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20";
        let rate = sysconf(SysconfVar::CLK_TCK).unwrap().unwrap();
        let expected = 200 * 1000 / u64::try_from(rate).unwrap();
        assert_eq!(ticks(stat).unwrap(), Duration::from_millis(expected));
    }
}
