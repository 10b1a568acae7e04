//! Runs saved and captured inputs, and a few mutations of them, against all fuzz targets.

use std::time::Duration;

use fuzz::campaign::{self, Limit, attempt};
use fuzz::input::shape;
use fuzz::mutate::Form::{Message, Text};
use fuzz::{TARGETS, Target, seeds, target};
use pvecm::fuzzing;

/// Number of mutated inputs for each target, in addition to the saved and captured ones.
const INPUTS: u64 = 400;

/// The parsers of pvecm. They are not in the library, which the campaigns on the daemons build without pvecm.
const PVECM: [Target; 5] = [
    target(
        "pvecm-values",
        Message,
        |it| shape(&fuzzing::values(it)),
        value_seeds,
    ),
    target(
        "pvecm-command-line",
        Message,
        |it| shape(&fuzzing::command_line(it)),
        command_seeds,
    ),
    target(
        "pvecm-request",
        Message,
        |it| shape(&fuzzing::request(it)),
        || lines(REQUESTS),
    ),
    target(
        "pvecm-conf",
        Text,
        |it| shape(&fuzzing::cluster_conf(it)),
        seeds::configurations,
    ),
    target(
        "pvecm-settings",
        Text,
        |it| shape(&fuzzing::settings(it)),
        || vec![SETTINGS.into()],
    ),
];

const VALUES: &str = r#"n1
address=fd00::1,priority=20
10.0.0.0/24=10.1.0.0/24
pvecm 0.1.0
UPID:n1:000004D2:0000ABCD:69000000:clusterjoin::root@pam:
PRINT
{"id":"0123456789abcdef","secret":"SECRET","address":"10.0.0.1","fingerprint":"PRINT"}
{"ipAddress":"10.0.0.1","fingerprint":"PRINT","totem":{}}"#;

const REQUESTS: &str = r#"/cluster/config/nodes/n2
/nodes/n1/tasks/UPID:n1:000004D2:0000ABCD:69000000:clusterjoin::root@pam:/log
x=1; PVEAuthCookie=PVE%3Aroot%40pam%3A69000000%3A%3Aa+b%2Fc%3D; y=2
votes=1&force=yes&link0=address%3D10.0.0.1
{"votes":1,"force":true,"link0":["10.0.0.1"]}"#;

const SETTINGS: &str = "next-id: lower=100,upper=200
migration: type=secure,network=10.0.2.0/24
from=\"a b\" ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAAQE= root@n1
n1,10.0.0.1 ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAAQE=
|1|AAAA|AAAA ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAAQE=
#PermitRootLogin no
Match User root
";

fn lines(text: &str) -> Vec<Vec<u8>> {
    text.lines().map(Vec::from).collect()
}

fn value_seeds() -> Vec<Vec<u8>> {
    let text = VALUES.replace("PRINT", &["0A"; 32].join(":"));
    lines(&text.replace("SECRET", &"A".repeat(43)))
}

fn command_seeds() -> Vec<Vec<u8>> {
    let released = include_str!("../../vectors/released/commands.txt").lines();
    let commands = released.filter_map(|line| line.strip_prefix("pvecm "));
    commands.map(Vec::from).collect()
}

fn assert_nothing_found(target: &Target, seed: u64, limit: Limit) {
    let summary = campaign::run(target, seed, limit).expect("readable saved inputs");
    if let Some(find) = summary.finds.first() {
        panic!(
            "{}: b\"{}\": {}",
            target.name,
            find.input.escape_ascii(),
            find.text
        );
    }
    assert!(summary.shapes > 1, "{} has only one outcome", target.name);
}

#[test]
fn saved_inputs_pass() {
    for target in TARGETS.iter().chain(&PVECM) {
        for (path, input) in target.corpus().unwrap() {
            if let Err(text) = attempt(target, &input) {
                panic!("{}: {text}", path.display());
            }
        }
    }
}

#[test]
fn short_campaign_finds_nothing() {
    for target in TARGETS.iter().chain(&PVECM) {
        let seeds = (target.seeds)().len() as u64;
        assert_nothing_found(target, 1, Limit::Inputs(seeds + INPUTS));
    }
}

#[test]
#[ignore = "a campaign; run by tests/all.sh --long"]
fn long_campaign_finds_nothing_in_pvecm() {
    let seed = std::env::var("PMXCFS_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    for target in &PVECM {
        assert_nothing_found(target, seed, Limit::Time(Duration::from_secs(5)));
    }
}
