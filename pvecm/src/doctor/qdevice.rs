//! Checks of the external vote.

use corosync_lite::text::ShellCommand;

use super::facts::QDevice;
use super::{Facts, Finding};
use crate::cluster::conf::Device;
use crate::host::corosync::state::{Member, State, flags, summary};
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
    let state = facts.messaging.as_ref().ok();
    let state = state.and_then(|messaging| messaging.state.as_ref());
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
            findings.push(Finding::warn(CHECK, &facts.node, what, remedy));
        }
        None if findings.is_empty() => {
            let problems = facts.health().problems.into_iter();
            let problems = problems.filter(|it| it.kind == Kind::Qdevice);
            findings.extend(
                problems.map(|it| Finding::warn(CHECK, &it.node, it.note.what, it.note.remedy)),
            );
        }
        _ => {}
    }
    if findings.is_empty() {
        let what = "the server responds, and this node has its vote";
        findings.push(Finding::ok(CHECK, &device.host, what));
    }
    findings
}

/// What keeps this node from the server's vote.
fn own(facts: &Facts, device: &Device, found: &QDevice) -> Option<Finding> {
    let fail = |what: &str, remedy: &str| Some(Finding::fail(CHECK, &facts.node, what, remedy));
    let Some(report) = &found.report else {
        return match found {
            QDevice {
                is_installed: false,
                ..
            } => fail(
                "corosync-qdevice is not installed on this node",
                "'apt install corosync-qdevice', then 'pvecm qdevice repair'",
            ),
            QDevice {
                has_certificate: false,
                ..
            } => fail(
                "this node has no certificate for the server",
                "'pvecm qdevice repair' copies it from another node",
            ),
            _ => fail(
                "corosync-qdevice is not running on this node",
                "'systemctl enable --now corosync-qdevice'; if that fails, see 'journalctl -u corosync-qdevice'",
            ),
        };
    };
    let state = report.get("State").map_or("unknown", String::as_str);
    (state != "Connected").then(|| {
        let what = format!("the server does not respond to this node (state: {state})");
        let remedy = format!(
            "on the server: 'systemctl start corosync-qnetd', and open TCP port {} for all nodes",
            device.port
        );
        Finding::fail(CHECK, &device.host, what, remedy)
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
    Some(Finding::warn(CHECK, &device.host, what, remedy))
}

/// Other members whose service does not respond. After a clean exit, it is not registered either.
fn others(state: &State) -> Vec<Finding> {
    const RUNNING: u32 = flags::DEVICE_REGISTERED | flags::DEVICE_ALIVE;
    let others = state.members.iter().filter(|it| it.id != state.node);
    let is_silent = |member: &&Member| {
        let info = member.info.as_ref();
        info.is_some_and(|info| info.flags & RUNNING != RUNNING)
    };
    let finding = |member: &Member| {
        let what = "its corosync-qdevice does not respond";
        Finding::fail(
            CHECK,
            &member.name,
            what,
            "on that node: 'pvecm qdevice repair'",
        )
    };
    others.filter(is_silent).map(finding).collect()
}
