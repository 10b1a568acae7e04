//! The file in which the daemon tells `pvecm` how it runs, and what limits the guarantees.

use std::{fs, io, path::Path};

use crate::dcdb::commit::Summary;

/// Name of the file in the runtime directory.
pub(crate) const REPORT_FILE: &str = "replication.json";

/// Replaces the file. `mode`: `cluster`, `local` or `standalone`.
pub(crate) fn write_report(path: &Path, mode: &str, summary: &Summary) {
    let report = serde_json::json!({
        "pid": std::process::id(),
        "mode": mode,
        "limited_by": summary.limited_by,
        "offline": summary.is_offline,
        "unmerged": summary.unmerged,
        "refused": summary.refused,
        "read_only": summary.read_only,
    });
    let temporary = path.with_extension("new");
    let written: io::Result<()> =
        fs::write(&temporary, format!("{report}\n")).and_then(|()| fs::rename(&temporary, path));
    if let Err(error) = written {
        tracing::warn!("cannot write '{}': {error}", path.display());
    }
}
