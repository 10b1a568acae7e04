//! Checks that the services of `pvecm` run. Nothing else shows it if they do not.

use std::time::Duration;

use super::facts::Facts;
use super::{Check, Finding};
use crate::host::command::program;
use crate::host::{Host, wait};

const SSH_KEYS: &str = "pvecm-ssh-keys.service";
const SERVE: &str = "pvecm-serve.service";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Proxmox VE has services of its own for both purposes, and a standalone node shares no keys.
pub(super) fn check(host: &Host, facts: &Facts) -> Vec<Finding> {
    if host.has_proxmox_ve()
        || facts.conf().is_none()
        || !host.paths.at("run/systemd/system").is_dir()
    {
        return Vec::new();
    }
    let of_unit = |unit: &'static str| {
        let args = ["show", "--property=ActiveState,UnitFileState", unit];
        match wait::with_timeout(TIMEOUT, move || program("systemctl", args).output()) {
            Some(Ok(properties)) => finding(unit, &properties),
            Some(Err(failure)) => Check::new("services", unit).unknown(failure.to_string()),
            None => Check::new("services", unit).unknown("systemd does not answer"),
        }
    };
    [SSH_KEYS, SERVE].map(of_unit).into()
}

fn finding(unit: &str, properties: &str) -> Finding {
    let check = Check::new("services", unit);
    let has = |line: &str| properties.lines().any(|it| it == line);
    if has("ActiveState=active") || has("ActiveState=reloading") {
        return check.ok("running");
    }
    let effect = match unit {
        SSH_KEYS => "SSH keys that are removed from the cluster stay valid on this node",
        _ => "this node accepts no joins, serves no API, and does not renew its certificate",
    };
    // The manual allows for that, to close the port.
    if unit == SERVE && (has("UnitFileState=disabled") || has("UnitFileState=masked")) {
        return check.ok(format!("turned off: {effect}"));
    }
    check.warn(
        format!("it is not running: {effect}"),
        format!(
            "'systemctl reset-failed {unit}', then 'systemctl enable --now {unit}'; if it fails again, see \
             'journalctl -u {unit}'"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;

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
