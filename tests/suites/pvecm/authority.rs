//! The cluster CA is replaced at once, by this `pvecm` or by another program, and the old one stays out.

use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::joining::serve;
use crate::restore::ways_back;
use crate::support::{cluster, fails_with};

/// Replaces the CA as Proxmox VE does: by two renames, the key first.
const REPLACE: &str = "cd /etc/pve && openssl req -x509 -newkey rsa:2048 -nodes -days 3650 \
    -addext keyUsage=critical,keyCertSign,cRLSign -keyout priv/pve-root-ca.key.tmp.1 -out pve-root-ca.pem.tmp.1 \
    -subj '/CN=Proxmox Virtual Environment/OU=new/O=PVE Cluster Manager CA' && \
    mv priv/pve-root-ca.key.tmp.1 priv/pve-root-ca.key && mv pve-root-ca.pem.tmp.1 pve-root-ca.pem";
const DIGESTS: &str =
    "cd /etc/pve; md5sum pve-root-ca.pem priv/pve-root-ca*.key nodes/n1/pve-ssl.pem";

fn verify(id: usize) -> String {
    format!(
        "openssl verify -x509_strict -CAfile /etc/pve/pve-root-ca.pem /etc/pve/nodes/n{id}/pve-ssl.pem"
    )
}

fn await_certificate(nodes: &PveLab, id: usize) {
    // A service that has just started checks its certificate after a minute in any case.
    await_ok(SYNC_DEADLINE / 2, "a certificate of the new CA", || {
        nodes.host(1).sh_ok(&verify(id))
    });
}

#[test]
fn ca_that_another_program_has_replaced_stays_retired() {
    let nodes = or_skip!(cluster(&[Lite], 1));
    let host = nodes.host(1);
    serve(&nodes, 1);
    nodes.pvecm(1, "certs rollover announce");
    let (old, ways) = (host.run(DIGESTS), ways_back(&nodes));
    host.run(REPLACE);
    await_certificate(&nodes, 1);
    let new = host.run(DIGESTS);
    assert!(!new.contains("next"), "{new}");
    for way in &ways {
        let said = host.run(&format!("pmxcfs {way}"));
        assert_contains(&said, "priv/pve-root-ca.key is skipped");
        assert_eq!(host.run(DIGESTS), new, "{way}");
    }

    // Only the history now shows that there has been another CA.
    host.run(
        "set -e; systemctl stop pvecm-serve; cd /etc/pve; pmxcfs backup /root/new.db
         rm pve-root-ca.pem priv/pve-root-ca.key nodes/n1/pve-ssl.pem",
    );
    let import = "pmxcfs export --database /root/old.db - | tar --delete corosync.conf >/root/old.tar && \
         systemctl stop pve-cluster && pmxcfs import /root/old.tar && systemctl start pve-cluster";
    let ways = ways.map(|way| format!("pmxcfs {way}"));
    for way in ways.iter().map(String::as_str).chain([import]) {
        host.run(way);
        nodes.await_online(&[1]).unwrap();
        let found = host.run("find /etc/pve/ -name '*.pem' -o -name 'pve-root-ca*.key'");
        assert_eq!(found, "", "{way}");
    }
    host.run("pmxcfs replace --yes /root/new.db");
    assert_eq!(host.run(DIGESTS), new);

    // An admin who asks gets the old CA, and can take that back.
    let said = host.run("pmxcfs replace --yes --with-retired-keys /root/old.db");
    assert_eq!(host.run(DIGESTS), old);
    let (_, back) = said.split_once("go back with ").expect(&said);
    host.run(&format!("{} --yes", back.trim().trim_matches('\'')));
    assert_eq!(host.run(DIGESTS), new);
}

#[test]
fn rotation_reaches_a_node_that_was_off() {
    let nodes = or_skip!(cluster(&[Lite; 3], 1));
    let host = nodes.host(1);
    for id in [2, 3] {
        nodes.pvecm(id, "updatecerts");
    }
    let stop = "systemctl stop pvecm-serve pve-cluster corosync";
    nodes.host(3).run(stop);
    nodes.await_online(&[1, 2]).unwrap();
    serve(&nodes, 2);
    host.run("cp /etc/pve/nodes/n1/pve-ssl.pem /root/old.pem");
    let said = nodes.try_pvecm(1, "ca rotate").unwrap();
    assert!(said.status.success(), "{said:?}");
    assert_contains(&said.text(), "'n3' is offline");
    host.run(&format!(
        "{} && {} && ! openssl verify -CAfile /etc/pve/pve-root-ca.pem /root/old.pem",
        verify(1),
        verify(2)
    ));

    nodes.host(2).run(stop);
    await_ok(SYNC_DEADLINE, "the loss of quorum", || {
        host.sh_ok("grep '\"quorate\": 0' /etc/pve/.members")
    });
    fails_with(&nodes, 1, "ca rotate", 3, "quorum");

    nodes.host(3).run("systemctl start corosync pve-cluster");
    nodes.await_online(&[1, 3]).unwrap();
    serve(&nodes, 3);
    await_certificate(&nodes, 3);
}
