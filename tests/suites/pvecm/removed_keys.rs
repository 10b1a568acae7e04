//! A node that leaves the node list loses root's access, by whatever means it leaves, and gets it back with its entry.

use anyhow::ensure;
use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::joining::{serve, with_token};
use crate::support::{all_vote, cluster};

fn logs_in(nodes: &PveLab) -> bool {
    let key = nodes.host(2).run("cut -d ' ' -f 2 /root/.ssh/id_rsa.pub");
    let list = nodes.host(1).run("cat /root/.ssh/authorized_keys");
    list.contains(key.trim())
}

fn await_access(nodes: &PveLab, wanted: bool) {
    await_ok(SYNC_DEADLINE, "root's key of n2", || {
        ensure!(logs_in(nodes) == wanted, "{}", nodes.logs(1));
        Ok(())
    });
}

#[test]
fn key_follows_the_node_list() {
    let nodes = or_skip!(cluster(&[Lite; 2], 1));
    (1..=2).for_each(|id| serve(&nodes, id));
    await_access(&nodes, true);

    let plan = nodes.pvecm(1, "delnode n2 --dry-run");
    assert!(!plan.contains("remains: key") && logs_in(&nodes), "{plan}");
    assert_contains(&nodes.pvecm(1, "delnode n2"), "removed: key SHA256:");
    assert!(!logs_in(&nodes));
    nodes.pvecm(2, &format!("readd --yes {}", with_token(&nodes, 1, 2)));
    all_vote(&nodes, 1);
    assert!(logs_in(&nodes));

    // An admin drops it by mistake, and undoes that.
    nodes.pvecm(2, "token");
    nodes.host(1).run(
        "cd /etc/pve; cp corosync.conf /root/
         perl -0pi -e 's/node \\{[^}]*name: n2[^}]*\\}//; s/(config_version: )(\\d+)/$1 . ($2 + 1)/e' corosync.conf",
    );
    await_access(&nodes, false);
    await_ok(SYNC_DEADLINE, "the end of its token", || {
        let tokens = nodes.pvecm(1, "token list --output-format json");
        ensure!(tokens.trim() == "[]", "{tokens}");
        Ok(())
    });
    nodes.host(1).run(
        "tar -cC /root corosync.conf | pmxcfs replace --yes --any-mode --from . - corosync.conf",
    );
    await_access(&nodes, true);
}
