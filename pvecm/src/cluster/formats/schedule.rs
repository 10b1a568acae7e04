//! The cluster's backup schedule, a crontab.

/// Its path in the tree.
pub(crate) const FILE: &str = "vzdump.cron";

/// The content with which `pvecm` creates it.
pub(crate) const INITIAL: &str = "# cluster wide vzdump cron schedule\n\
                                  # Automatically generated file - do not edit\n\n\
                                  PATH=\"/usr/sbin:/usr/bin:/sbin:/bin\"\n\n";

/// Whether it is as `pvecm` has created it.
pub(crate) fn is_initial(content: &[u8]) -> bool {
    content == INITIAL.as_bytes()
}

/// Whether it has a job. Proxmox VE creates it without one too, but with other comments.
pub(crate) fn has_job(content: &[u8]) -> bool {
    let is_job =
        |line: &str| !(line.is_empty() || line.starts_with('#') || line.starts_with("PATH="));
    String::from_utf8_lossy(content).lines().any(is_job)
}
