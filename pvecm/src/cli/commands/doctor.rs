//! `doctor`: checks this node and the cluster.

use std::io::IsTerminal as _;

use crate::change::need_root;
use crate::cli::Doctor;
use crate::doctor::{Report, examine, gather};
use crate::error::{CommandError, CommandResult, code};
use crate::host::Host;
use crate::host::terminal::output::{Format, notice, show, show_as_is};

/// Runs the checks and prints the findings.
///
/// # Errors
/// If the caller is not root. If a check fails, the error has only an exit code, as the findings
/// were printed.
pub fn run(host: &Host, args: Doctor) -> CommandResult {
    // Unreadable files would look broken, and the suggested fixes are drastic.
    need_root()?;
    if std::io::stderr().is_terminal() {
        notice("looking at this node and asking the others, up to half a minute...");
    }
    let facts = gather(host);
    let report = Report::new(&facts, examine(&facts));
    match args.output_format {
        Format::Text => show(&report.to_string())?,
        Format::Json => show_as_is(&format!("{:#}\n", report.document()))?,
    }
    if report.is_healthy() {
        Ok(())
    } else {
        Err(CommandError::quiet(code::FAILED))
    }
}
