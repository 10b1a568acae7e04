//! A cluster that has lost all nodes comes back from a backup, by the steps in the manual.

use std::fs;

use tests::lab::corosync::Messaging::Lite;
use tests::or_skip;

use crate::joining::{serve, with_password};
use crate::support::{cluster, fresh, link_args};

#[test]
fn backup_restores_lost_cluster() {
    let backup = {
        let nodes = or_skip!(cluster(&[Lite, Lite], 1));
        fs::write(nodes.path(2, "storage.cfg"), "dir: shared\n").unwrap();
        nodes.host(2).run("pmxcfs backup /root/pve.db");
        fs::read(nodes.host(2).path("/root/pve.db")).unwrap()
    };
    let mut nodes = fresh(&[Lite, Lite]).unwrap();
    nodes.power_off(2);
    fs::write(nodes.host(1).path("/root/pve.db"), backup).unwrap();
    let restore = "systemctl stop pve-cluster && pmxcfs restore /root/pve.db && \
                   pvecm keygen /etc/corosync/authkey && systemctl start pve-cluster corosync";
    nodes.host(1).run(restore);
    nodes.pvecm(1, "quorum --force-local --yes");
    nodes.await_online(&[1]).unwrap();
    serve(&nodes, 1);
    nodes.boot(2).unwrap();
    let readd = format!(
        "readd {} {}",
        with_password(&nodes, 1, 2),
        link_args(&nodes, 2, 1)
    );
    nodes.pvecm(2, &readd);
    nodes.await_online(&[1, 2]).unwrap();
    let shared = fs::read_to_string(nodes.path(2, "storage.cfg")).unwrap();
    assert_eq!(shared, "dir: shared\n");
}
