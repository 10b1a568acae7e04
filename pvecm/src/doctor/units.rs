//! Checks that the services of `pvecm` run, and that the next boot starts messaging. Nothing else shows it if not.

use std::time::Duration;

use super::facts::Facts;
use super::{Check, Finding};
use crate::host::services::{MESSAGING, SERVE, SSH_KEYS};
use crate::host::{Host, services};

const LITE: &str = "corosync-lite.service";
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn check(host: &Host, facts: &Facts) -> Vec<Finding> {
    if facts.conf().is_none() || !host.paths.at("run/systemd/system").is_dir() {
        return Vec::new();
    }
    let of_both = show(MESSAGING).and_then(|unit| Ok(messaging(&unit, &show(LITE)?)));
    let mut findings = vec![of_both.unwrap_or_else(|why| unknown(MESSAGING, why))];
    // Proxmox VE has services of its own for both purposes.
    if !host.has_proxmox_ve() {
        let units = host
            .may_use_ssh()
            .then_some(SSH_KEYS)
            .into_iter()
            .chain([SERVE]);
        findings.extend(units.map(|unit| match show(unit) {
            Ok(properties) => finding(unit, &properties),
            Err(why) => unknown(unit, why),
        }));
    }
    findings
}

/// The properties of a unit, one in each line.
fn show(unit: &str) -> Result<String, String> {
    let args = ["--property=Id,LoadState,ActiveState,UnitFileState", unit];
    services::show(&args, TIMEOUT).map_err(|failure| failure.to_string())
}

fn unknown(unit: &str, why: String) -> Finding {
    Check::new("services", unit).unknown(why)
}

fn property<'a>(properties: &'a str, name: &str) -> &'a str {
    let mut pairs = properties.lines().filter_map(|line| line.split_once('='));
    pairs
        .find(|(it, _)| *it == name)
        .map_or("", |(_, value)| value)
}

/// `pve-cluster` starts the unit that is called `corosync.service`, whether that is enabled or not.
fn messaging(unit: &str, lite: &str) -> Finding {
    let check = Check::new("services", MESSAGING);
    let (id, state) = (property(unit, "Id"), property(unit, "LoadState"));
    let is_lite_running = property(lite, "ActiveState") == "active";
    // Enabling it gives it a second name. If it is running then, systemd may lose track of it (systemd issue 14141).
    let enable = "'systemctl stop corosync-lite && systemctl enable --now corosync-lite'";
    let lost = "after the next boot, this node has no messaging and no quorum";
    match state {
        _ if property(lite, "UnitFileState") == "enabled" => check.ok("starts at boot"),
        "loaded" if is_lite_running && id != LITE => check.warn(
            "corosync-lite is running, but disabled: the next boot starts Corosync instead",
            format!("to keep corosync-lite, run {enable}"),
        ),
        "loaded" => check.ok("starts at boot"),
        "masked" if id == LITE || !is_lite_running => check.fail(
            format!("it is masked: {lost}"),
            format!("'systemctl unmask {id}'"),
        ),
        "masked" | "not-found" => check.fail(format!("corosync-lite is disabled: {lost}"), enable),
        _ => check.fail(
            format!("systemd cannot load it: {lost}"),
            "'systemctl status corosync' says why",
        ),
    }
}

fn finding(unit: &str, properties: &str) -> Finding {
    let check = Check::new("services", unit);
    if ["active", "reloading"].contains(&property(properties, "ActiveState")) {
        return check.ok("running");
    }
    let effect = match unit {
        SSH_KEYS => "SSH keys that are removed from the cluster stay valid on this node",
        _ => "this node accepts no joins, serves no API, and does not renew its certificate",
    };
    // The manual allows for that, to close the port.
    if unit == SERVE && ["disabled", "masked"].contains(&property(properties, "UnitFileState")) {
        return check.ok(format!("turned off: {effect}"));
    }
    check.warn(
        format!("it is not running: {effect}"),
        format!(
            "'systemctl reset-failed {unit}', then 'systemctl enable --now {unit}'; if it fails \
             again, see 'journalctl -u {unit}'"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;

    /// The states are those that systemd 257 shows.
    #[test]
    fn boot_without_messaging_is_a_finding() {
        let enable = "stop corosync-lite && systemctl enable --now corosync-lite";
        let unmask = "unmask corosync";
        for (id, load, lite, level, remedy) in [
            (LITE, "loaded", "active enabled", Level::Ok, ""),
            (LITE, "loaded", "active indirect", Level::Ok, ""),
            (MESSAGING, "loaded", "inactive disabled", Level::Ok, ""),
            (MESSAGING, "loaded", "active disabled", Level::Warn, enable),
            (MESSAGING, "masked", "active disabled", Level::Fail, enable),
            (
                MESSAGING,
                "not-found",
                "active disabled",
                Level::Fail,
                enable,
            ),
            (
                MESSAGING,
                "masked",
                "inactive disabled",
                Level::Fail,
                unmask,
            ),
            (LITE, "masked", "active masked", Level::Fail, unmask),
        ] {
            let (active, file) = lite.split_once(' ').unwrap();
            let found = messaging(
                &format!("Id={id}\nLoadState={load}\n"),
                &format!("ActiveState={active}\nUnitFileState={file}\n"),
            );
            assert_eq!(found.level, level, "{id} {load} {lite}");
            assert!(found.remedy.unwrap_or_default().contains(remedy));
        }
    }

    #[test]
    fn stopped_service_is_a_finding() {
        for (unit, state, file, level) in [
            (SSH_KEYS, "active", "enabled", Level::Ok),
            (SSH_KEYS, "inactive", "enabled", Level::Warn),
            (SSH_KEYS, "inactive", "disabled", Level::Warn),
            (SSH_KEYS, "activating", "enabled", Level::Warn),
            (SERVE, "failed", "enabled", Level::Warn),
            (SERVE, "inactive", "disabled", Level::Ok),
        ] {
            let found = finding(
                unit,
                &format!("ActiveState={state}\nUnitFileState={file}\n"),
            );
            assert_eq!(found.level, level, "{unit} {state} {file}");
        }
    }
}
