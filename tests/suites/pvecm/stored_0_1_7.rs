//! The deploys, the history and the full backup that release 0.1.7 has stored keep their meaning. These tests use only
//! commands, so they outlast any change of the code. `tests/vectors/0.1.7/README.md` tells the story of the samples.

use std::fs;

use serde_json::Value;
use tests::expect::assert_contains;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::lab::{available, needs};
use tests::or_skip;

use crate::deploys::{install_web, sh_on};
use crate::support::await_text;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../vectors/0.1.7");
const DESCRIBE: &str = "cd /etc/web; find * -printf '%p %M %u:%g\\n' | LC_ALL=C sort; cat enabled";
/// The copy of the first deploy, and that of the second.
const ADOPTED: &str = "enabled lrwxrwxrwx root:root\nkey -rw-r----- www-data:root\n\
                       site -rw-r--r-- root:root\npackaged\n";
const SECOND: &str = "enabled lrwxrwxrwx root:root\nkeys drwx------ root:root\n\
                      keys/key -rw-r----- www-data:root\nsite -rw-r--r-- root:root\nsecond\n";

/// Two new hosts. Each has the service `web`, and one of these samples as `/root/sample.tar.gz`.
fn hosts(samples: [&str; 2]) -> Option<PveLab> {
    let nodes = available(&needs::CLUSTER_WITH_SSH).then(|| PveLab::new(&[Lite; 2]).unwrap())?;
    for (id, name) in (1..).zip(samples) {
        install_web(&nodes, id, "");
        let copy = nodes.host(id).path("/root/sample.tar.gz");
        fs::copy(format!("{SAMPLES}/{name}"), copy).unwrap();
    }
    Some(nodes)
}

#[track_caller]
fn assert_copies(nodes: &PveLab, expected: &str) {
    for id in [1, 2] {
        assert_eq!(sh_on(nodes, id, DESCRIBE), expected, "n{id}");
    }
}

#[test]
fn deployed_share_goes_on_with_its_revisions_and_history() {
    let nodes = &or_skip!(hosts(["n1.tar.gz", "n2.tar.gz"]));
    let upgrade = "systemctl stop pve-cluster; rm -r /var/lib/pve-cluster/* /etc/web
                   tar -xf /root/sample.tar.gz -C /; systemctl start corosync pve-cluster";
    for id in [1, 2] {
        sh_on(nodes, id, upgrade);
    }
    nodes.await_online(&[1, 2]).unwrap();
    for id in [1, 2] {
        sh_on(nodes, id, "systemctl start pmxcfs-watch@web");
    }
    sh_on(nodes, 1, "pmxcfs shares wait web");
    let view: Value = serde_json::from_str(&sh_on(nodes, 1, "pmxcfs shares --json")).unwrap();
    assert_eq!(view[0]["deploy"]["user"], "alice");
    assert_eq!(view[0]["failed_deploy"]["deploy"]["user"], "bob");
    assert_copies(nodes, SECOND);
    // The digests are still those of the copies, so no node has taken a turn.
    for id in [1, 2] {
        assert!(!nodes.host(id).path("/run/web.reloaded").exists());
    }

    // The stored probe fails, and the nodes return to the stored revision.
    let broken = "cp -a /etc/web /root; echo broken >/root/web/site; ! pmxcfs deploy web /root/web";
    assert_contains(&sh_on(nodes, 2, broken), "the probe failed");
    sh_on(nodes, 1, "pmxcfs shares wait web");
    assert_copies(nodes, SECOND);

    let undo = "pmxcfs history restore web 94; pmxcfs shares wait web";
    sh_on(nodes, 2, undo);
    assert_copies(nodes, ADOPTED);
}

#[test]
fn full_backup_brings_back_the_deployed_copy() {
    let nodes = &or_skip!(hosts(["backup.tar.gz"; 2]));
    for id in [1, 2] {
        sh_on(nodes, id, "pmxcfs restore-host /root/sample.tar.gz");
    }
    nodes.await_online(&[1, 2]).unwrap();
    await_text(nodes, &[1], "/run/web.reloaded", "second");
    assert_eq!(sh_on(nodes, 1, DESCRIBE), SECOND);
}
