//! Tests of the checks of the external vote.

use super::*;
use crate::cluster::conf::ClusterConf;
use crate::host::corosync::qdevice::{self, Rejection};
use crate::host::corosync::state::flags;

const CONNECTED: &str = "State:\tConnected\n";

/// A node whose cluster has the vote of a server.
fn with_device(facts: &mut Facts) -> &mut QDevice {
    let mut conf = ClusterConf::parse(conf().as_bytes()).unwrap();
    conf.put_device("10.77.0.9".parse().unwrap());
    // The votes are not checked here.
    conf.set_version(4);
    set_conf(facts, Text::Found(conf.text()));
    for number in 0..3 {
        member(facts, number).flags =
            flags::DEVICE_REGISTERED | flags::DEVICE_ALIVE | flags::DEVICE_CAST_VOTE;
    }
    facts.device.insert(QDevice {
        is_installed: true,
        has_certificate: true,
        report: Some(qdevice::parse(CONNECTED)),
        days_left: Ok(36_500),
        rejection: None,
    })
}

fn member(facts: &mut Facts, number: usize) -> &mut Info {
    let state = messaging(facts).state.as_mut().unwrap();
    state.members[number].info.as_mut().unwrap()
}

#[test]
fn healthy_qdevice_has_no_findings() {
    after(|facts| drop(with_device(facts).clone())).assert_none();
}

#[test]
fn qdevice_findings_name_their_remedy() {
    let found = after(|facts| {
        let device = with_device(facts);
        (device.report, device.is_installed) = (None, false);
    });
    found.assert_one("FAIL qdevice n1 ... 'apt install corosync-qdevice'");
    let found = after(|facts| {
        let device = with_device(facts);
        (device.report, device.has_certificate) = (None, false);
    });
    found.assert_one("no certificate ... 'pvecm qdevice repair'");
    let found = after(|facts| with_device(facts).report = None);
    found.assert_one("not running ... 'systemctl enable --now corosync-qdevice'");
    let found =
        after(|facts| with_device(facts).report = Some(qdevice::parse("State:\tConnect failed\n")));
    found.assert_one("FAIL qdevice 10.77.0.9 ... 'systemctl start corosync-qnetd' ... port 5403");
    let found = after(|facts| with_device(facts).days_left = Ok(9));
    found.assert_one("expires in 9 days ... 'pvecm qdevice setup 10.77.0.9 --force'");
    let found = after(|facts| {
        with_device(facts);
        member(facts, 1).flags = 0;
    });
    found.assert_one("n2 ... its corosync-qdevice does not respond ... 'pvecm qdevice repair'");
    let found = after(|facts| {
        with_device(facts);
        member(facts, 0).flags ^= flags::DEVICE_CAST_VOTE;
    });
    found.assert_one("does not have its vote ... 'pvecm qdevice status'");
}

#[test]
fn responding_server_is_not_called_silent() {
    let found = |rejection, voters: usize| {
        after(|facts| {
            let device = with_device(facts);
            device.report = Some(qdevice::parse("State:\tConnect failed\n"));
            device.rejection = Some(rejection);
            for number in 0..3 - voters {
                member(facts, number).flags ^= flags::DEVICE_CAST_VOTE;
            }
        })
    };
    let other_ca = Rejection::OtherCa("10.77.0.9".parse().unwrap());
    found(other_ca, 0).assert_one("another CA ... 'pvecm qdevice setup 10.77.0.9 --force'");
    found(other_ca, 2).assert_one("another CA ... 'pvecm qdevice repair'");
    found(Rejection::Unknown, 0).assert_one("responds, but ... 'journalctl -u corosync-qdevice'");
}
