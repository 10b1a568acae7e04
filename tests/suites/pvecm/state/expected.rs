//! `expected`.

use std::fs;

use tests::expect::{assert_contains, await_key, await_true};
use tests::lab::cluster::Cluster;
use tests::or_skip;

use super::support::{DEADLINE, KINDS, can_run_clusters, document, pvecm, settings};

#[test]
fn expected_restores_quorum_and_write_access() {
    or_skip!(can_run_clusters());
    for kind in KINDS {
        let mut cluster = Cluster::with_settings(&settings(3, kind)).unwrap();
        // All nodes are online: lower values are rejected, and nothing changes.
        let (text, errors, code) = pvecm(cluster.lab.host(1), "expected 1");
        assert_eq!(code, 2, "{text}{errors}");
        assert_contains(&errors, "CS_ERR_INVALID_PARAM");
        assert_contains(&errors, "3 is the minimum");
        assert_eq!(pvecm(cluster.lab.host(1), "expected 0").2, 64);
        let (_, errors, code) = pvecm(cluster.lab.host(1), "quorum --force-local --yes");
        assert_eq!(code, 2, "{errors}");
        assert_contains(&errors, "there is nothing to force");

        for id in [2, 3] {
            cluster.lab.power_off(id);
        }
        cluster.await_writable(1, false).unwrap();
        let host = cluster.lab.host(1);
        let (text, errors, code) = pvecm(host, "expected 1 --dry-run");
        assert_eq!((errors.as_str(), code), ("", 0));
        assert_contains(&text, "expected votes: 3 now, 1 then");
        assert_contains(&text, "RISK: make sure that n2 (node 2), n3 (node 3)");
        assert_eq!(document(host, "status")["votes"]["expected"], 3);

        // The links go down slightly later than the ring changes.
        let silent = || pvecm(host, "quorum --force-local --dry-run").2 == 0;
        await_true(DEADLINE, "links that are down", silent);
        let (text, errors, code) = pvecm(host, "quorum --force-local");
        assert_eq!(code, 2, "{errors}");
        assert_contains(&text, "missing: n2 (node 2), n3 (node 3)");
        assert_contains(&errors, "--yes");
        assert_eq!(document(host, "status")["votes"]["expected"], 3);

        let give = match kind {
            "corosync" => "quorum --force-local --yes",
            _ => "expected 1",
        };
        let (text, errors, code) = pvecm(host, give);
        assert_eq!((errors.as_str(), code), ("", 0), "{text}");
        assert!(text.ends_with("quorate: /etc/pve is writable\n"), "{text}");
        // Writes work immediately.
        fs::create_dir(cluster.path(1, "after-expected")).unwrap();
        let status = document(host, "status");
        assert_eq!(status["votes"]["expected"], 1, "{status}");
        assert_eq!(status["quorum"]["quorate"], true, "{status}");
        lasts_through_reloads(&cluster);
    }
}

/// Forced quorum persists while the missing nodes are removed and a link changes.
fn lasts_through_reloads(cluster: &Cluster) {
    let host = cluster.lab.host(1);
    for args in ["delnode n2", "link set-priority 1 5", "delnode n3"] {
        let (text, errors, code) = pvecm(host, args);
        assert_eq!(code, 0, "{args}: {text}{errors}");
        let conf = fs::read_to_string(cluster.path(1, "corosync.conf")).unwrap();
        let version = conf.split("config_version: ").nth(1).unwrap();
        let version = version.split_whitespace().next().unwrap();
        await_key(DEADLINE, host, "totem.config_version", version);
        // Reload once more, manually.
        host.run("corosync-cfgtool -R");
        let is_kept = || {
            let status = document(host, "status");
            status["votes"]["expected"] == 1 && status["quorum"]["quorate"] == true
        };
        await_true(DEADLINE, &format!("quorum after {args}"), is_kept);
    }
    let log = cluster.pmxcfs(1).unwrap().log();
    assert_eq!(log.matches("node lost quorum").count(), 1, "{log}");
}
