//! The ledgers that release 0.1.6 has stored keep their meaning. `tests/vectors/0.1.6/README.md` tells their story.

use std::fs;

use tests::or_skip;
use tests::replay::Layout;

use crate::support::{sh, stage};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../vectors/0.1.6");
/// The work of both nodes.
const MERGED: &str = "writable user.cfg=alice nodes/n1/qemu-server/200.conf=taken nodes/n2/qemu-server/200.conf=- \
                      nodes/n1/qemu-server/100.conf=new obsolete.cfg=- nodes/n2/lrm_status=s20 motd=later";

/// The outdated node has the higher version. Only the ledgers tell who has changed what.
#[test]
fn work_of_a_node_that_was_alone_is_merged() {
    let mut stage = or_skip!(stage(Layout::QDevice, false));
    stage.run("& stop 1\n& stop 2\n& wipe 1\n& wipe 2").unwrap();
    for (id, name) in [(1, "alone.db"), (2, "outdated.db")] {
        let database = stage.cluster.lab.host(id).database();
        fs::copy(format!("{SAMPLES}/{name}"), database).unwrap();
        sh(&stage.cluster, id, "pmxcfs check");
    }
    let script = format!(
        "start 2\nstart 1\nsee 1 {MERGED}\nsee 2 {MERGED}\nconflicts 1 0
         call 2 append user.cfg +carol = ok\nsee 1 writable user.cfg=alice+carol"
    );
    stage.run(&script).unwrap();
}
