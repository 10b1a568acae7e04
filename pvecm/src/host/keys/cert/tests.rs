use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use openssl::pkey::{PKey, Private};

use super::rollover::{Phase, Step, phase};
use super::*;
use crate::host::changes::Mode;
use crate::host::test_node::TestNode;
use crate::test_support::{AssertResult as _, AssertText as _};

/// The time at which the tests create certificates.
const NOW: Duration = Duration::from_secs(1_900_000_000);
const DAY: Duration = Duration::from_secs(86_400);
/// The private keys of the cluster and the node.
const KEYS: [&str; 4] = [
    "priv/pve-root-ca.key",
    "priv/authkey.key",
    "pve-www.key",
    "nodes/n1/pve-ssl.key",
];

/// A self-signed certificate, created as of `now`, and its key. All tests share the key, as
/// generating one is slow.
pub(crate) fn self_signed(now: Duration) -> (X509, PKey<Private>) {
    static KEY: LazyLock<PKey<Private>> = LazyLock::new(|| x509::new_key(2048).unwrap());
    (ca::issue(&KEY, None, now).unwrap(), KEY.clone())
}

/// Installs the cluster's keys and CA, created as of `now`.
pub(crate) fn install(host: &Host, now: Duration) {
    let (authority, key) = self_signed(now);
    let text = &x509::key_text(&key).unwrap();
    let paths = &host.paths;
    fs::create_dir_all(paths.pve("priv")).unwrap();
    for private in ["priv/pve-root-ca.key", "priv/authkey.key", "pve-www.key"] {
        fs::write(paths.pve(private), text).unwrap();
    }
    fs::write(paths.pve("authkey.pub"), key.public_key_to_pem().unwrap()).unwrap();
    fs::write(paths.pve("pve-root-ca.pem"), authority.to_pem().unwrap()).unwrap();
}

struct Node {
    host: TestNode,
    circumstances: Circumstances,
}

fn node() -> Node {
    let host = TestNode::mounted(&["etc/pve/priv", "etc/pve/nodes/n1", "etc/pve/nodes/n2"]);
    host.write("etc/resolv.conf", "domain x\nsearch lab.test more\n");
    let circumstances = Circumstances {
        now: NOW,
        address: Ok("10.0.0.1".parse().unwrap()),
    };
    Node {
        host,
        circumstances,
    }
}

/// A node of a cluster that has a CA.
fn member() -> Node {
    let node = node();
    install(&node.host, NOW);
    node
}

/// A member that has its certificate.
fn certified() -> Node {
    let node = member();
    node.updated();
    node
}

impl Node {
    fn update(&self, force: bool) -> (Vec<String>, CommandResult<bool>) {
        let mut changes = Changes::new(&self.host, Mode::Apply, true);
        let result = update(&mut changes, &self.circumstances, force);
        ([changes.found(), changes.warnings()].concat(), result)
    }

    fn updated(&self) -> Vec<String> {
        let (found, result) = self.update(false);
        result.unwrap();
        found
    }

    fn pve(&self, path: &str) -> PathBuf {
        self.host.paths.pve(path)
    }

    fn text(&self, path: &str) -> String {
        fs::read_to_string(self.pve(path)).unwrap()
    }

    fn write(&self, path: &str, text: &str) {
        self.host.write(&format!("etc/pve/{path}"), text);
    }

    fn copy(&self, from: &str, to: &str) {
        self.write(to, &self.text(from));
    }

    /// Runs a step of the key rollover.
    fn roll_over(&self, mode: Mode, step: Step) -> CommandResult<Phase> {
        let mut changes = Changes::new(&self.host, mode, true);
        rollover::step(&mut changes, &self.circumstances, step).map(|(phase, _)| phase)
    }

    /// Runs the `openssl` command.
    fn openssl(&self, args: &str) -> String {
        let output = Command::new("openssl")
            .args(args.split(' '))
            .current_dir(self.pve(""))
            .output()
            .unwrap();
        assert!(output.status.success(), "{args}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Verifies the certificate with `openssl` against the CAs in the file `trust`.
    fn verify_at(&self, at: Duration, trust: &str, options: &str) {
        let at = at.as_secs();
        let args = format!("verify {options} -attime {at} -CAfile {trust} nodes/n1/pve-ssl.pem");
        assert_eq!(self.openssl(&args), "nodes/n1/pve-ssl.pem: OK\n");
    }

    /// Verifies the certificate with all checks, `days` later.
    fn verify(&self, days: u32) {
        let options = "-x509_strict -purpose sslserver -verify_hostname n1.lab.test";
        self.verify_at(NOW + DAY * days, "pve-root-ca.pem", options);
    }

    fn shown(&self, certificate: &str) -> String {
        self.openssl(&format!(
            "x509 -noout -text -nameopt RFC2253,-dn_rev -in {certificate}"
        ))
    }
}

#[test]
fn certificates_match_those_of_proxmox() {
    let node = node();
    assert!(node.update(false).1.unwrap());
    node.verify(0);
    node.verify(728);
    let authority = node.shown("pve-root-ca.pem");
    let made = node.shown("nodes/n1/pve-ssl.pem");
    authority.assert_contains_all(&[
        "Issuer: CN=Proxmox Virtual Environment,OU=",
        ",O=PVE Cluster Manager CA",
        "Signature Algorithm: sha256WithRSAEncryption",
        "X509v3 Basic Constraints: critical\n                CA:TRUE",
        "X509v3 Key Usage: critical\n                Certificate Sign, CRL Sign",
        "Not Before: Mar 16 17:46:40 2030 GMT",
        "Not After : Mar 13 17:46:40 2040 GMT",
    ]);
    made.assert_contains_all(&[
        "Serial Number: 1 (0x1)",
        "Subject: OU=PVE Cluster Node,O=Proxmox Virtual Environment,CN=n1.lab.test",
        "Public-Key: (2048 bit)",
        "CA:FALSE",
        "TLS Web Server Authentication",
        "IP Address:127.0.0.1, IP Address:0:0:0:0:0:0:0:1, DNS:localhost, IP Address:10.0.0.1, \
         DNS:n1, DNS:n1.lab.test",
        "X509v3 Subject Key Identifier",
        "X509v3 Authority Key Identifier",
        "Not Before: Mar 16 17:46:40 2030 GMT",
        "Not After : Mar 15 17:46:40 2032 GMT",
    ]);
    assert_eq!(node.text("priv/pve-root-ca.srl"), "01\n");
    for key in KEYS {
        node.text(key)
            .assert_starts_with("-----BEGIN PRIVATE KEY-----");
    }
    node.text("authkey.pub")
        .assert_starts_with("-----BEGIN PUBLIC KEY-----");
    assert_eq!(node.updated(), [""; 0], "a second time changes nothing");
}

#[test]
fn certificate_is_reissued_if_necessary() {
    let mut node = certified();
    let ca = node.text("pve-root-ca.pem");
    let key = node.text("nodes/n1/pve-ssl.key");
    let made = |found: &[String], why: &str| {
        assert_eq!(found, [format!("issue a certificate for node 'n1': {why}")]);
    };
    node.circumstances.address = Ok("10.0.0.9".parse().unwrap());
    made(&node.updated(), "it lacks 10.0.0.9");
    fs::write(node.host.paths.at("etc/resolv.conf"), "search other.test\n").unwrap();
    made(&node.updated(), "it lacks n1.other.test");
    node.circumstances.now = NOW + DAY * 699;
    assert_eq!(node.updated(), [""; 0]);
    node.circumstances.now = NOW + DAY * 700;
    made(&node.updated(), "expires in 29 days");
    assert_eq!(node.updated(), [""; 0]);
    node.write("nodes/n1/pve-ssl.pem", "");
    made(&node.updated(), "none found");
    assert_eq!(node.text("nodes/n1/pve-ssl.key"), key, "the key is kept");
    node.write("nodes/n1/pve-ssl.key", "broken");
    made(&node.updated(), "its key does not match");
    assert_eq!(node.text("priv/pve-root-ca.srl"), "06\n");
    fs::remove_file(node.pve("priv/pve-root-ca.srl")).unwrap();
    made(&node.update(true).0, "as asked");
    let serial = node.text("priv/pve-root-ca.srl");
    assert_eq!(serial, "07\n", "no number is given twice");
    assert_eq!(node.text("pve-root-ca.pem"), ca);
}

#[test]
fn ca_renewal_keeps_key_and_name() {
    let mut node = member();
    node.circumstances.now = NOW + DAY * 2917;
    let first = node.text("pve-root-ca.pem");
    node.updated();
    let old = node.text("pve-root-ca.pem");
    assert_eq!(old, first, "732 days are left");
    node.circumstances.now = NOW + DAY * 2918;
    let found = node.updated();
    assert_eq!(found, ["issue a new certificate for the cluster CA"]);
    assert_ne!(node.text("pve-root-ca.pem"), old);
    // The old certificate of the node is valid with the new CA certificate, and vice versa.
    node.verify(2920);
    let (found, _) = node.update(true);
    assert_eq!(found.len(), 1, "{found:?}");
    node.verify(2920);
    node.verify(3640);
    node.circumstances.now = NOW + DAY * 3640;
    node.updated();
    node.verify(4000);
    node.write("pve-root-ca.pem", &old);
    node.verify(3641);
}

#[test]
fn update_repairs_state_after_kill() {
    let node = certified();
    for half in [
        "pve-root-ca.pem",
        "nodes/n1/pve-ssl.key",
        "authkey.pub",
        "priv/authkey.key",
    ] {
        fs::remove_file(node.pve(half)).unwrap();
        assert!(!node.updated().is_empty(), "{half}");
        node.verify(0);
        assert_eq!(node.updated(), [""; 0], "{half}");
    }
    // The new CA key exists, but its certificate is still the old one.
    let new = x509::key_text(&x509::new_key(2048).unwrap()).unwrap();
    fs::write(node.pve("priv/pve-root-ca.key"), new).unwrap();
    node.updated();
    node.verify(0);
}

#[test]
fn update_keeps_custom_ca() {
    let node = node();
    node.openssl(
        "req -x509 -newkey rsa:2048 -nodes -keyout other.key -out pve-root-ca.pem -subj /O=Mine",
    );
    let theirs = node.text("pve-root-ca.pem");
    let (_, result) = node.update(false);
    result.assert_fails("not the cluster's own CA");
    node.openssl(
        "req -x509 -newkey rsa:2048 -nodes -keyout nodes/n1/pve-ssl.key \
         -out nodes/n1/pve-ssl.pem -subj /CN=n1",
    );
    let leaf = node.text("nodes/n1/pve-ssl.pem");
    assert_eq!(node.updated(), [""; 0]);
    assert_eq!(node.text("pve-root-ca.pem"), theirs);
    assert_eq!(node.text("nodes/n1/pve-ssl.pem"), leaf);
}

#[test]
fn ca_without_key_identifier_signs() {
    for kind in ["rsa:2048", "ed25519"] {
        let node = node();
        node.openssl(&format!(
            "req -x509 -newkey {kind} -nodes -keyout priv/pve-root-ca.key -out pve-root-ca.pem \
             -subj /O=Mine -days 3650 -addext subjectKeyIdentifier=none -addext \
             authorityKeyIdentifier=none"
        ));
        node.updated();
        node.verify_at(NOW, "pve-root-ca.pem", "-purpose sslserver");
        assert_eq!(node.updated(), [""; 0], "a second time changes nothing");
    }
}

#[test]
fn certificates_from_future_are_renewed() {
    let mut node = certified();
    let key = node.text("priv/pve-root-ca.key");
    // The clock was three years ahead when they were created.
    node.circumstances.now = NOW - DAY * 1000;
    let found = node.updated();
    let authority = "issue a new certificate for the cluster CA";
    assert_eq!(found[0], authority);
    found[1].assert_contains("not valid before Mar 16");
    assert_eq!(node.text("priv/pve-root-ca.key"), key);
    node.verify_at(node.circumstances.now, "pve-root-ca.pem", "-x509_strict");
    assert_eq!(node.updated(), [""; 0]);
    // A reset clock proves nothing about certificates.
    node.circumstances.now = DAY;
    assert_eq!(node.updated(), [""; 0]);
}

#[test]
fn node_without_address_keeps_certificate() {
    let mut node = certified();
    node.circumstances.address = Err(CommandError::refused("does not resolve"));
    assert_eq!(node.updated(), [""; 0]);
    fs::remove_file(node.pve("nodes/n1/pve-ssl.pem")).unwrap();
    let (_, result) = node.update(false);
    result.unwrap_err().assert_is("does not resolve");
}

#[test]
fn fingerprint_belongs_to_served_certificate() {
    let node = member();
    assert!(fingerprint(&node.host, "n1").is_err());
    node.updated();
    let says = node.openssl("x509 -noout -fingerprint -sha256 -in nodes/n1/pve-ssl.pem");
    let found = fingerprint(&node.host, "n1").unwrap().to_string();
    assert_eq!(says.trim().split('=').nth(1), Some(&*found));
    node.copy("pve-root-ca.pem", "nodes/n1/pveproxy-ssl.pem");
    assert_ne!(fingerprint(&node.host, "n1").unwrap().to_string(), found);
}

#[test]
fn ticket_key_changes_daily() {
    let node = certified();
    let old = node.text("authkey.pub");
    let now = crate::host::unix_time();
    assert!(!authkey::rotate(&node.host, now).unwrap());
    assert!(authkey::rotate(&node.host, now + DAY + DAY).unwrap());
    assert_eq!(node.text("authkey.pub.old"), old);
    assert_ne!(node.text("authkey.pub"), old);
    assert_eq!(node.updated(), [""; 0], "the halves belong together");
    assert!(!node.pve("priv/lock/authkey").exists());
}

#[test]
fn rollover_keeps_all_certificates_valid() {
    let node = certified();
    let done = |step| node.roll_over(Mode::Apply, step);
    let trusted = |file: &str| node.copy("pve-root-ca.pem", file);
    let verifies = |trust| node.verify_at(NOW, trust, "-x509_strict");

    // Another node that has not updated its certificate yet.
    node.copy("nodes/n1/pve-ssl.pem", "nodes/n2/pve-ssl.pem");
    trusted("old.pem");
    assert_eq!(phase(&node.host), Phase::None);
    let planned = node.roll_over(Mode::DryRun, Step::Announce);
    assert_eq!(planned, Ok(Phase::Announced));
    assert_eq!(phase(&node.host), Phase::None, "a dry run does nothing");

    // Repeated: a step does not continue to the next one.
    for _ in 0..2 {
        assert_eq!(done(Step::Announce), Ok(Phase::Announced));
        assert_eq!(phase(&node.host), Phase::Announced);
    }
    assert_eq!(node.updated(), [""; 0], "the old one signs");
    verifies("old.pem");
    trusted("both.pem");

    let key = node.text("priv/pve-root-ca.key");
    let next_key = node.text("priv/pve-root-ca-next.key");
    for _ in 0..2 {
        assert_eq!(done(Step::Switch), Ok(Phase::Switched));
        assert_eq!(phase(&node.host), Phase::Switched);
    }
    assert_ne!(node.text("priv/pve-root-ca.key"), key);
    assert!(!node.pve("priv/pve-root-ca-next.key").exists());
    verifies("both.pem");
    let issued = "issue a certificate for node 'n1': issued by another CA";
    assert_eq!(node.updated(), [issued]);
    verifies("both.pem");
    verifies("pve-root-ca.pem");
    done(Step::Finish).assert_fails("certificate of the old CA: n2;");

    // Killed during the switch.
    node.write("priv/pve-root-ca-next.key", &next_key);
    node.copy("both.pem", "pve-root-ca.pem");
    assert_eq!(node.updated(), [""; 0]);
    assert_eq!(phase(&node.host), Phase::Switched);

    // Renewing the new certificate keeps the old one.
    fs::remove_dir_all(node.pve("nodes/n2")).unwrap();
    assert_eq!(done(Step::Finish), Ok(Phase::None));
    assert_eq!(phase(&node.host), Phase::None);
    assert_eq!(node.updated(), [""; 0]);
    verifies("pve-root-ca.pem");
    assert_eq!(node.text("pve-root-ca.pem").matches("BEGIN").count(), 1);
    assert!(!node.pve("priv/pve-root-ca-next.key").exists());

    // Nothing shows under which CA this key was created.
    node.write("priv/pve-root-ca-next.key", &key);
    assert_eq!(done(Step::Announce), Ok(Phase::Announced));
    assert!(!node.text("priv/pve-root-ca-next.key").contains(&key));
}

#[test]
fn ca_without_key_usage_is_renewed() {
    let mut node = member();
    node.circumstances.now = crate::host::unix_time() + DAY;
    let old = "-key priv/pve-root-ca.key -days 3650 -out pve-root-ca.pem";
    let mut request = Command::new("openssl");
    let subject = format!("/O={}", layout::CA_ORGANIZATION);
    request
        .args(["req", "-x509", "-subj", &subject])
        .args(old.split(' '));
    assert!(
        request
            .current_dir(node.pve(""))
            .status()
            .unwrap()
            .success()
    );
    node.copy("pve-root-ca.pem", "old.pem");
    // Older versions of OpenSSL have added no identifier of the CA's key.
    node.openssl(
        "req -x509 -newkey rsa:2048 -nodes -keyout nodes/n1/pve-ssl.key -out nodes/n1/pve-ssl.pem -subj /CN=n1 \
         -days 700 -CA old.pem -CAkey priv/pve-root-ca.key -addext authorityKeyIdentifier=none",
    );
    let found = node.updated();
    assert_eq!(found[0], "issue a new certificate for the cluster CA");
    found[1].assert_contains("strict clients");
    node.verify_at(node.circumstances.now, "pve-root-ca.pem", "-x509_strict");
    node.verify_at(node.circumstances.now, "old.pem", "-purpose sslserver");
    assert_eq!(node.updated(), [""; 0]);
}

#[test]
fn announced_ca_outlasts_a_renewal_by_proxmox() {
    for is_updated in [true, false] {
        let node = certified();
        let alone = node.text("pve-root-ca.pem");
        node.roll_over(Mode::Apply, Step::Announce).unwrap();
        node.copy("pve-root-ca.pem", "both.pem");
        assert!(!lags_behind_authority(&node.host));
        node.write("pve-root-ca.pem", &alone);
        assert!(lags_behind_authority(&node.host));
        if is_updated {
            node.updated();
            assert_eq!(node.text("pve-root-ca.pem"), node.text("both.pem"));
        }
        node.roll_over(Mode::Apply, Step::Switch).unwrap();
        node.updated();
        node.verify_at(NOW, "both.pem", "-x509_strict");
    }
}

#[test]
fn next_key_without_certificates_still_switches() {
    let node = certified();
    node.roll_over(Mode::Apply, Step::Announce).unwrap();
    // As release 0.1.7 has stored it.
    let key = node.openssl("pkey -in priv/pve-root-ca-next.key");
    node.write("priv/pve-root-ca-next.key", &key);
    assert_eq!(node.updated(), [""; 0]);
    node.roll_over(Mode::Apply, Step::Switch).unwrap();
    assert_eq!(node.text("priv/pve-root-ca.key"), key);
}

#[test]
fn replaced_ca_takes_its_next_key_along() {
    let node = certified();
    node.roll_over(Mode::Apply, Step::Announce).unwrap();
    let key = x509::new_key(2048).unwrap();
    fs::write(node.pve(KEYS[0]), x509::key_text(&key).unwrap()).unwrap();
    assert!(!lags_behind_authority(&node.host), "it is half replaced");
    let certificate = ca::issue(&key, None, NOW).unwrap().to_pem().unwrap();
    fs::write(node.pve("pve-root-ca.pem"), certificate).unwrap();
    assert!(is_behind(&node.host, "n1"));
    let switched = node.roll_over(Mode::Check, Step::Switch);
    switched.assert_fails("no new CA");
    node.updated();
    node.verify(0);
    assert!(!node.pve("priv/pve-root-ca-next.key").exists());
    assert!(!lags_behind_authority(&node.host));
}

#[test]
fn rotation_at_once_works_in_every_state() {
    let states: [fn(&Node); 5] = [
        |_| {},
        |node| assert!(node.roll_over(Mode::Apply, Step::Announce).is_ok()),
        |node| {
            node.roll_over(Mode::Apply, Step::Announce).unwrap();
            node.copy("priv/pve-root-ca-next.key", KEYS[0]);
        },
        |node| node.copy(KEYS[3], KEYS[0]),
        |node| node.write(KEYS[0], ""),
    ];
    for prepare in states {
        let node = certified();
        node.openssl("req -x509 -newkey ed25519 -nodes -subj /CN=n2 -keyout own.key -out nodes/n2/pve-ssl.pem");
        prepare(&node);
        let files =
            [KEYS[0], "priv/pve-root-ca-next.key", "pve-root-ca.pem"].map(|it| node.pve(it));
        let known = String::from_iter(files.iter().flat_map(fs::read_to_string));
        let changes = &mut Changes::new(&node.host, Mode::Apply, true);
        rollover::at_once(changes, &node.circumstances).unwrap();
        let trusted = node.text("pve-root-ca.pem");
        assert_eq!(trusted.matches("BEGIN").count(), 1);
        assert!(!known.contains(&trusted) && !known.contains(&node.text(KEYS[0])));
        assert!(is_behind(&node.host, "n1") && !is_behind(&node.host, "n2"));
        node.updated();
        node.verify(0);
    }
}

#[test]
fn new_start_of_rollover_keeps_no_earlier_key() {
    for steps in [&[Step::Announce][..], &[Step::Announce, Step::Switch]] {
        let node = certified();
        let mut known = vec![node.text(KEYS[0]), node.text(KEYS[3])];
        for step in steps {
            node.roll_over(Mode::Apply, *step).unwrap();
            known.extend(fs::read_to_string(node.pve("priv/pve-root-ca-next.key")));
        }
        let changes = &mut Changes::new(&node.host, Mode::Apply, true);
        rollover::start_anew(changes, &node.circumstances).unwrap();
        node.verify_at(NOW, "pve-root-ca.pem", "-x509_strict");
        assert_eq!(can_issue(&node.host, "n1"), Ok(true));
        replace_key(changes, &node.circumstances).unwrap();
        node.roll_over(Mode::Apply, Step::Finish).unwrap();
        node.verify_at(NOW, "pve-root-ca.pem", "-x509_strict");
        assert_eq!(node.text("pve-root-ca.pem").matches("BEGIN").count(), 1);
        assert!(!known.contains(&node.text(KEYS[0])) && !known.contains(&node.text(KEYS[3])));
    }
}

#[test]
fn rollover_refuses_steps_out_of_order() {
    let node = certified();
    let done = |step| node.roll_over(Mode::Apply, step);
    let refused = |wanted| {
        let before = node.text("pve-root-ca.pem");
        done(wanted).assert_fails("certs rollover");
        assert_eq!(node.text("pve-root-ca.pem"), before);
    };
    refused(Step::Switch);
    assert_eq!(done(Step::Finish), Ok(Phase::None));
    done(Step::Announce).unwrap();
    refused(Step::Finish);
    let both = node.text("pve-root-ca.pem");
    let key = node.text("priv/pve-root-ca-next.key");
    done(Step::Switch).unwrap();
    let switched = node.text("pve-root-ca.pem");
    assert_ne!(switched, both);
    // Killed during the step: the next run completes it.
    node.write("pve-root-ca.pem", &both);
    node.write("priv/pve-root-ca-next.key", &key);
    done(Step::Switch).unwrap();
    assert_eq!(node.text("pve-root-ca.pem"), switched);
    assert!(!node.pve("priv/pve-root-ca-next.key").exists());
    refused(Step::Announce);
}

#[test]
fn ca_renewal_keeps_other_trusted_certificates() {
    let mut node = member();
    node.roll_over(Mode::Apply, Step::Announce).unwrap();
    node.circumstances.now = NOW + DAY * 3400;
    let found = node.updated();
    let found = found.join("\n");
    found.assert_contains("new certificate for the cluster CA");
    assert_eq!(node.text("pve-root-ca.pem").matches("BEGIN").count(), 2);
    assert_eq!(phase(&node.host), Phase::Announced);
}

#[test]
fn new_ca_signs_no_old_key_during_rotation() {
    let node = certified();
    let files = || ["key", "pem"].map(|it| node.text(&format!("nodes/n1/pve-ssl.{it}")));
    let before = files();
    node.write("priv/rotate-keys.unfinished", "");
    let changes = || Changes::new(&node.host, Mode::Apply, true);
    rollover::start_anew(&mut changes(), &node.circumstances).unwrap();
    node.updated();
    assert_eq!(files(), before);
    update(&mut changes(), &node.circumstances, true).unwrap();
    assert_ne!(files()[0], before[0]);
}

#[test]
fn own_ca_must_be_valid_for_rotation() {
    let today = crate::host::unix_time();
    for (key, last_day) in [("priv/pve-root-ca.key", 15), ("own.key", 29)] {
        let node = member();
        node.openssl(&format!(
            "req -x509 -newkey ed25519 -nodes -subj /CN=own -days 30 -keyout {key} -out pve-root-ca.pem"
        ));
        need_valid_authority(&node.host, today + DAY * last_day).unwrap();
        need_valid_authority(&node.host, today + DAY * (last_day + 2)).assert_fails("expired");
    }
    need_valid_authority(&member().host, NOW + DAY * 4000).unwrap();
}

#[test]
fn list_has_all_certificates() {
    let node = certified();
    node.copy("nodes/n1/pve-ssl.pem", "nodes/n2/pveproxy-ssl.pem");
    // An invalid file does not hide the others.
    node.write("nodes/n3/pve-ssl.pem", "rubbish");
    let listed = list::list(&node.host, NOW);
    assert_eq!(listed.unusable.len(), 1);
    assert_eq!(listed.unusable[0].file, "nodes/n3/pve-ssl.pem");
    listed.unusable[0].error.assert_contains("cannot use");
    let all = listed.certificates;
    let files: Vec<&str> = all.iter().map(|it| it.file.as_str()).collect();
    assert_eq!(files[..2], ["pve-root-ca.pem", "nodes/n1/pve-ssl.pem"]);
    assert_eq!(files[2..], ["nodes/n2/pveproxy-ssl.pem"]);
    let names = all[1].names.join(" ");
    assert_eq!(names, "127.0.0.1 ::1 localhost 10.0.0.1 n1 n1.lab.test");
    let subject = "OU=PVE Cluster Node, O=Proxmox Virtual Environment, CN=n1.lab.test";
    assert_eq!(all[1].subject, subject);
    assert_eq!(all[1].issuer, all[0].subject);
    assert_eq!(all[1].days, 729);
    let own = fingerprint(&node.host, "n1").unwrap().to_string();
    assert_eq!(all[1].fingerprint, own);
}

#[test]
fn keys_are_generated_before_the_changes() {
    let node = certified();
    let keys_in_advance = || {
        let mut looked = Changes::new(&node.host, Mode::Check, true);
        update(&mut looked, &node.circumstances, false).unwrap();
        keys_for(&looked).unwrap()
    };
    assert!(keys_in_advance().is_empty());
    for file in KEYS {
        fs::remove_file(node.pve(file)).unwrap();
    }
    let keys = keys_in_advance();
    let mut texts = Vec::from_iter(keys.iter().map(|key| x509::key_text(key).unwrap()));
    let mut changes = Changes::new(&node.host, Mode::Apply, true).with_keys(keys);
    update(&mut changes, &node.circumstances, false).unwrap();
    let mut stored = KEYS.map(|file| node.text(file).into_bytes());
    texts.sort();
    stored.sort();
    assert_eq!(texts, stored);
}

#[test]
fn leaving_node_keeps_an_administrators_ca_unless_the_cluster_has_its_key() {
    for (key, is_kept) in [("own.key", true), ("priv/pve-root-ca.key", false)] {
        let node = certified();
        node.openssl(&format!(
            "req -x509 -newkey ed25519 -nodes -subj /CN=own -keyout {key} -out pve-root-ca.pem"
        ));
        forget(&node.host).unwrap();
        for file in ["pve-root-ca.pem", "nodes/n1/pve-ssl.key"] {
            assert_eq!(node.pve(file).exists(), is_kept, "{key}: {file}");
        }
        assert!(!node.pve("priv/pve-root-ca.key").exists());
    }
}
