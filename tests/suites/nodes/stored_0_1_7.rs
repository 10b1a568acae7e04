//! The records of who worked last that release 0.1.7 has stored keep their meaning. `tests/vectors/0.1.7/README.md`
//! tells their story.

use std::fs;

use tests::or_skip;
use tests::replay::Layout;

use crate::support::{sh, stage};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../vectors/0.1.7");
/// The work of both nodes.
const MERGED: &str = "writable user.cfg=alice nodes/n1/qemu-server/100.conf=new motd=forced";

/// Both lineages show a node that has worked alone. Only the records tell which of them had the only quorum.
#[test]
fn only_the_node_that_worked_last_begins_alone() {
    let mut stage = or_skip!(stage(Layout::QDevice, false));
    stage.run("& stop 1\n& stop 2\n& wipe 1\n& wipe 2").unwrap();
    for (id, name) in [(1, "survivor.db"), (2, "forced.db")] {
        let database = stage.cluster.lab.host(id).database();
        fs::copy(format!("{SAMPLES}/{name}"), database).unwrap();
        sh(&stage.cluster, id, "pmxcfs check");
    }
    let script = format!(
        "& shutdown 1\n& shutdown 2
         boot 2\nsee 2 read-only user.cfg=alice+bob motd=forced\ncall 2 mkdir lock = EACCES\nshutdown 2
         boot 1\nsee 1 writable user.cfg=alice motd=-
         boot 2\nsee 1 {MERGED}\nsee 2 {MERGED}\nconflicts 1 0"
    );
    stage.run(&script).unwrap();
}
