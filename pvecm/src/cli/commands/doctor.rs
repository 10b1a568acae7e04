//! `doctor`: checks this node and the cluster.

use corosync_os::cli::colour;

use crate::change::need_root;
use crate::cli::Doctor;
use crate::doctor::Report;
use crate::error::{CommandError, CommandResult, code};
use crate::host::Host;
use crate::host::terminal::output::{Format, show_as_is, show_coloured, waiting};

/// Runs the checks and prints the findings.
///
/// # Errors
/// If the caller is not root. If a check fails, the error has only an exit code, as the findings
/// were printed.
pub(crate) fn run(host: &Host, args: Doctor) -> CommandResult {
    // Unreadable files would look broken, and the suggested fixes are drastic.
    need_root()?;
    let checking = waiting("the checks of this node and the others, up to half a minute");
    let report = Report::of_host(host);
    drop(checking);
    match args.output_format {
        Format::Text => show_coloured(&report.to_string(), stressed)?,
        Format::Json => show_as_is(&format!("{:#}\n", report.document()))?,
    }
    if report.is_healthy() {
        Ok(())
    } else {
        Err(CommandError::quiet(code::FAILED))
    }
}

/// The colour of the level with which a finding begins.
fn stressed(line: &str) -> colour::Part {
    let level = line.split(' ').next()?;
    let style = match level {
        "ok" => colour::GOOD,
        "warn" | "unknown" => colour::WARN,
        "FAIL" => colour::BAD,
        _ => return None,
    };
    Some((0..level.len(), style))
}
