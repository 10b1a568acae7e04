//! Checks of the external vote.

use corosync_os::text::ShellCommand;

use super::facts::QDevice;
use super::{Check, Facts, Finding};
use crate::cluster::conf::Device;
use crate::host::corosync::qdevice::{Rejection, is_connected};
use crate::host::corosync::state::{RingMember, State, flags, summary};
use crate::host::health::Kind;

const CHECK: &str = "qdevice";
/// Days before the expiry of the server's certificate from which it is reported.
const RENEW_DAYS: i64 = 30;

/// Checks the server, and the services of all nodes.
pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let conf = facts.conf();
    let Some(device) = conf.as_ref().and_then(|conf| conf.device()) else {
        return Vec::new();
    };
    let state = facts.state();
    let mut findings = Vec::new();
    if let Some(found) = &facts.device {
        findings.extend(own(facts, &device, found));
        findings.extend(certificate(&device, found));
    }
    findings.extend(state.into_iter().flat_map(others));
    let silent = state.and_then(|state| summary::silent_device(state, conf.as_ref()));
    match silent {
        Some(remedy) if findings.is_empty() => {
            let what = "a QDevice is configured, but this node does not have its vote";
            findings.push(Check::new(CHECK, &facts.node).warn(what, remedy));
        }
        None if findings.is_empty() => {
            let problems = facts.health().problems.into_iter();
            let problems = problems.filter(|it| it.kind == Kind::Qdevice);
            findings.extend(
                problems.map(|it| Check::new(CHECK, &it.node).warn(it.note.what, it.note.remedy)),
            );
        }
        _ => {}
    }
    if findings.is_empty() {
        let check = Check::new(CHECK, &device.host);
        findings.push(match state {
            Some(_) => check.ok("the server responds, and this node has its vote"),
            None => check.unknown("its vote is unknown: Corosync reports no votes"),
        });
    }
    findings
}

/// What keeps this node from the server's vote.
fn own(facts: &Facts, device: &Device, found: &QDevice) -> Option<Finding> {
    // A service that is not running comes first, unless starting it would not help.
    let is_cause = |it: &Rejection| found.report.is_some() || *it != Rejection::Unknown;
    if let Some(rejection) = found.rejection.filter(is_cause) {
        let serves_others = facts.state().is_some_and(State::has_device_vote_elsewhere);
        let what = format!("the server {}", rejection.what());
        return Some(Check::new(CHECK, &device.host).fail(what, rejection.remedy(serves_others)));
    }
    let Some(report) = &found.report else {
        let check = Check::new(CHECK, &facts.node);
        return Some(match (found.is_installed, found.has_certificate) {
            (false, _) => check.fail(
                "corosync-qdevice is not installed on this node",
                "'apt install corosync-qdevice', then 'pvecm qdevice repair'",
            ),
            (true, false) => check.fail(
                "this node has no certificate for the server",
                "'pvecm qdevice repair' copies it from another node",
            ),
            (true, true) => check.fail(
                "corosync-qdevice is not running on this node",
                "'systemctl enable --now corosync-qdevice'; if that fails, see 'journalctl -u \
                 corosync-qdevice'",
            ),
        });
    };
    let state = report.get("State").map_or("unknown", String::as_str);
    (!is_connected(report)).then(|| {
        let what = format!("the server does not respond to this node (state: {state})");
        let remedy = format!(
            "on the server: 'systemctl start corosync-qnetd', and open TCP port {} for all nodes",
            device.port
        );
        Check::new(CHECK, &device.host).fail(what, remedy)
    })
}

fn certificate(device: &Device, found: &QDevice) -> Option<Finding> {
    let days = *found.days_left.as_ref().ok()?;
    if days >= RENEW_DAYS {
        return None;
    }
    let what = match days {
        ..0 => format!("the certificate of the server expired {} days ago", -days),
        _ => format!("the certificate of the server expires in {days} days"),
    };
    let setup = ShellCommand::new("pvecm qdevice setup").arg(&device.host);
    let remedy = format!(
        "on the server: 'mv /etc/corosync/qnetd/nssdb /etc/corosync/qnetd/nssdb.old', 'dpkg-reconfigure \
         corosync-qnetd', 'systemctl restart corosync-qnetd'; then on one node of each of its clusters: {}",
        setup.words("--force")
    );
    Some(Check::new(CHECK, &device.host).warn(what, remedy))
}

/// Other members whose service does not respond. After a clean exit, it is not registered either.
fn others(state: &State) -> Vec<Finding> {
    const RUNNING: u32 = flags::DEVICE_REGISTERED | flags::DEVICE_ALIVE;
    let others = state.members.iter().filter(|it| it.id != state.node);
    let is_silent = |member: &&RingMember| {
        let info = member.info.as_ref();
        info.is_some_and(|info| info.flags & RUNNING != RUNNING)
    };
    let finding = |member: &RingMember| {
        let what = "its corosync-qdevice does not respond";
        Check::new(CHECK, &member.name).fail(what, "on that node: 'pvecm qdevice repair'")
    };
    others.filter(is_silent).map(finding).collect()
}
