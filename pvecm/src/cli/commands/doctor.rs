//! `doctor`: checks this node and the cluster.

use corosync_os::cli::colour;

use crate::change::need_root;
use crate::cli::Doctor;
use crate::doctor::{
    Report, access, add_missing_files, examine, excuse_key_of_proxmox_ve, gather, ha, hazards,
    root_login, storage, strays, units, watches,
};
use crate::error::{CommandError, CommandResult, code};
use crate::host::Host;
use crate::host::terminal::output::{Format, show_as_is, show_coloured, waiting};

/// Runs the checks and prints the findings.
///
/// # Errors
/// If the caller is not root. If a check fails, the error has only an exit code, as the findings
/// were printed.
pub fn run(host: &Host, args: Doctor) -> CommandResult {
    // Unreadable files would look broken, and the suggested fixes are drastic.
    need_root()?;
    let checking = waiting("the checks of this node and the others, up to half a minute");
    let facts = gather(host);
    let mut findings = examine(&facts);
    add_missing_files(host, &facts, &mut findings);
    if host.has_proxmox_ve() {
        excuse_key_of_proxmox_ve(&facts, &mut findings);
    }
    findings.extend(ha::check(host, &facts));
    findings.extend(hazards::check(&facts));
    findings.extend(access::returned_keys(host));
    findings.extend(root_login::check(host, &facts));
    findings.extend(storage::check(host, &facts));
    findings.extend(strays::check(host));
    findings.extend(units::check(host, &facts));
    findings.extend(watches::check(host));
    drop(checking);
    let report = Report::new(&facts, findings);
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
