//! Tests of the checks of the external vote.

use super::*;
use crate::cluster::conf::ClusterConf;
use crate::host::corosync::qdevice;
use crate::host::corosync::state::flags;

const CONNECTED: &str = "State:\tConnected\n";

/// A node whose cluster has the vote of a server.
fn with_device(facts: &mut Facts) -> &mut QDevice {
    let mut conf = ClusterConf::parse(CONF.as_bytes()).unwrap();
    conf.put_device("10.77.0.9".parse().unwrap());
    // The votes are not checked here.
    conf.set_version(4);
    files(facts).conf = Text::Found(conf.text());
    facts.local_conf = Text::Found(conf.text());
    let state = facts.messaging.as_mut().unwrap().state.as_mut().unwrap();
    for member in &mut state.members {
        member.info.as_mut().unwrap().flags =
            flags::DEVICE_REGISTERED | flags::DEVICE_ALIVE | flags::DEVICE_CAST_VOTE;
    }
    facts.device.insert(QDevice {
        is_installed: true,
        has_certificate: true,
        report: Some(qdevice::parse(CONNECTED)),
        days_left: Ok(36_500),
    })
}

fn member(facts: &mut Facts, number: usize) -> &mut Info {
    let state = facts.messaging.as_mut().unwrap().state.as_mut().unwrap();
    state.members[number].info.as_mut().unwrap()
}

#[test]
fn healthy_qdevice_has_no_findings() {
    assert_eq!(
        after(|facts| drop(with_device(facts).clone())),
        Vec::<String>::new()
    );
}

#[test]
fn qdevice_findings_name_their_remedy() {
    one(
        &["FAIL qdevice n1", "'apt install corosync-qdevice'"],
        |facts| {
            let device = with_device(facts);
            (device.report, device.is_installed) = (None, false);
        },
    );
    one(&["no certificate", "'pvecm qdevice repair'"], |facts| {
        let device = with_device(facts);
        (device.report, device.has_certificate) = (None, false);
    });
    one(
        &["not running", "'systemctl enable --now corosync-qdevice'"],
        |facts| {
            with_device(facts).report = None;
        },
    );
    one(
        &[
            "FAIL qdevice 10.77.0.9",
            "'systemctl start corosync-qnetd'",
            "port 5403",
        ],
        |facts| {
            with_device(facts).report = Some(qdevice::parse("State:\tConnect failed\n"));
        },
    );
    one(
        &[
            "expires in 9 days",
            "'pvecm qdevice setup 10.77.0.9 --force'",
        ],
        |facts| {
            with_device(facts).days_left = Ok(9);
        },
    );
    one(
        &[
            "n2",
            "its corosync-qdevice does not respond",
            "'pvecm qdevice repair'",
        ],
        |facts| {
            with_device(facts);
            member(facts, 1).flags = 0;
        },
    );
    one(
        &["does not have its vote", "'pvecm qdevice status'"],
        |facts| {
            with_device(facts);
            member(facts, 0).flags ^= flags::DEVICE_CAST_VOTE;
        },
    );
}
