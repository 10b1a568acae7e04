//! Keeps a service small: the allocator would keep all that its largest piece of work has needed.

use corosync_os::memory::Peak;

/// Returns free memory to the system, unless the process is small anyway.
pub(crate) fn give_back() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kib = line.and_then(|it| it.split_whitespace().next()?.parse::<u64>().ok());
    // Only the allocator knows how much of it is still in use.
    let peak = Peak::default();
    peak.observe(kib.unwrap_or(0).saturating_mul(1024));
    peak.observe(0);
}
