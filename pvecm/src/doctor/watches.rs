//! Checks the services `pmxcfs-watch@NAME`, which report their trouble in their status text, and the problems
//! of shared services that the tree shows.

use std::time::Duration;

use corosync_os::text::ShellCommand;
use pmxcfs_shares::{ServiceProblem, has_copy, service_problems};

use super::{Check, Facts, Finding};
use crate::host::health::{Kind, Problem};
use crate::host::replication::Note;
use crate::host::{Host, services, wait};

const UNITS: &str = "pmxcfs-watch@*.service";
const TIMEOUT: Duration = Duration::from_secs(5);

/// The problems of shared services on all nodes. Other checks report a mount that cannot be read.
pub(super) fn problems(host: &Host, facts: &Facts) -> Vec<ServiceProblem> {
    let mountpoint = host.paths.pve("");
    let read = move || service_problems(&mountpoint).ok();
    let found = facts.is_served().then(|| wait::with_timeout(TIMEOUT, read));
    found.flatten().flatten().unwrap_or_default()
}

pub(super) fn problem(found: &ServiceProblem) -> Problem {
    let note = Note::new(false, &found.title, &found.what, &found.remedy);
    Problem::new(Kind::Service, &found.node, note)
}

/// The problems of a service replace what this node's unit says.
pub(super) fn check(host: &Host, problems: &[ServiceProblem]) -> Vec<Finding> {
    let unit = |problem: &ServiceProblem| format!("pmxcfs-watch@{}.service", problem.service);
    let mut findings = of_units(host);
    findings.retain(|finding| {
        problems
            .iter()
            .all(|problem| unit(problem) != finding.subject)
    });
    for problem in problems {
        findings.push(Check::new("watch", &unit(problem)).warn(&problem.what, &problem.remedy));
    }
    findings
}

/// Asks systemd; a host without it has no such services.
fn of_units(host: &Host) -> Vec<Finding> {
    if !host.paths.at("run/systemd/system").is_dir() {
        return Vec::new();
    }
    let args = ["--property=Id,ActiveState,SubState,StatusText", UNITS];
    let unknown = |why: String| vec![Check::new("watch", UNITS).unknown(why)];
    match services::show(&args, TIMEOUT) {
        Ok(text) => {
            // The watch itself reports settings that cannot be read.
            let lacks_copy = |name: &str| has_copy(name).is_ok_and(|has| !has);
            let of_unit = |properties| [finding(properties), without_copy(properties, lacks_copy)];
            text.split("\n\n").flat_map(of_unit).flatten().collect()
        }
        Err(failure) => unknown(failure.to_string()),
    }
}

/// The value of `name` among the lines that `systemctl show` prints for a unit.
fn property<'a>(properties: &'a str, name: &str) -> Option<&'a str> {
    let mut all = properties.lines().filter_map(|line| line.split_once('='));
    all.find(|(key, _)| *key == name).map(|(_, value)| value)
}

/// Recommends a copy to a running watch whose service reads the mount.
fn without_copy(properties: &str, lacks_copy: impl Fn(&str) -> bool) -> Option<Finding> {
    let unit = property(properties, "Id")?;
    let name = unit.split_once('@')?.1.strip_suffix(".service")?;
    if property(properties, "ActiveState")? != "active" || !lacks_copy(name) {
        return None;
    }
    let share = ShellCommand::new("pmxcfs share")
        .arg(name)
        .words("DIRECTORY");
    Some(Check::new("copy", unit).warn(
        "the service has no copy of its files, so it cannot go back from bad ones, and lacks them while \
         /etc/pve is not mounted",
        format!("point the service to a directory on the local disk, and run {share}"),
    ))
}

/// Judges the properties of one unit.
fn finding(properties: &str) -> Option<Finding> {
    let get = |name| property(properties, name);
    let unit = get("Id")?;
    let check = Check::new("watch", unit);
    let what = match (get("ActiveState")?, get("SubState")?, get("StatusText")?) {
        ("failed", ..) | (_, "auto-restart", _) => "it has exited, and nothing is reloaded",
        ("active", _, "") => return Some(check.ok("running")),
        ("active", _, failure) => failure,
        _ => return None,
    };
    let watched = unit.split_once('@')?.1;
    let log = ShellCommand::new("journalctl -u")
        .arg(unit)
        .words("-u")
        .arg(watched);
    let again = ShellCommand::new("systemctl restart").arg(unit);
    Some(check.warn(what, format!("{log} says why; correct that, then {again}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;

    #[test]
    fn running_watch_without_copy_is_told_to_share() {
        let of = |name: &str, state: &str| {
            let properties = format!("Id=pmxcfs-watch@{name}.service\nActiveState={state}\n");
            without_copy(&properties, |name| name == "nginx")
        };
        let found = of("nginx", "active").unwrap();
        assert_eq!(found.level, Level::Warn);
        assert!(
            found
                .remedy
                .unwrap()
                .ends_with("'pmxcfs share nginx DIRECTORY'")
        );
        assert_eq!(
            (of("dnsmasq", "active"), of("nginx", "inactive")),
            (None, None)
        );
    }

    #[test]
    fn failed_command_is_named() {
        let of = |state: &str, part: &str, text: &str| {
            finding(&format!(
                "StatusText={text}\nId=pmxcfs-watch@nginx.service\nActiveState={state}\nSubState={part}\n"
            ))
        };
        let failed = of("active", "running", "'false' failed").unwrap();
        assert_eq!(
            (failed.level, &*failed.what),
            (Level::Warn, "'false' failed")
        );
        assert!(failed.remedy.unwrap().contains("-u nginx.service"));
        assert_eq!(
            of("activating", "auto-restart", "").unwrap().level,
            Level::Warn
        );
        assert_eq!(of("active", "running", "").unwrap().level, Level::Ok);
        assert_eq!((of("inactive", "dead", ""), finding("")), (None, None));
    }
}
