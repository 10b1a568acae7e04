//! The subcommands and routes with which the spare host joins, leaves, or founds a cluster.
//!
//! A join grows with the tree, which the new node has to fetch.

use crate::growth::row::{Row, call, command, route, script};
use crate::growth::stage::{SPARE, Stage};

/// A join from the command line.
pub(super) fn add(name: &'static str) -> Row {
    joining(command(name, "--token-file $SHARED/token"))
}

fn joining(row: Row) -> Row {
    row.on(SPARE).needs(Stage::with_new_spare).grows()
}

fn removing(row: Row) -> Row {
    row.needs(Stage::with_spare_off).before("node=n4").slow()
}

pub(super) fn joins() -> Vec<Row> {
    let with_password = "hostname=n1 password=$PASSWORD fingerprint=$(cat $SHARED/fingerprint)";
    vec![
        add("pvecm add"),
        removing(command("pvecm delnode", "$node --purge")),
        joining(call("task", "POST /cluster/config/join", with_password)),
        removing(route("DELETE /cluster/config/nodes/{node}", "")),
        joining(call(
            "task",
            "POST /pvecm/add",
            "token=$(cat $SHARED/token)",
        )),
        removing(call("task", "POST /pvecm/delnode", "node=$node purge=1")),
    ]
}

pub(super) fn others() -> Vec<Row> {
    let as_member = |row: Row| row.on(SPARE).needs(Stage::with_spare);
    let founding = |row: Row| row.on(SPARE).needs(Stage::with_filled_spare).grows();
    let of_task = |name| {
        let start = "node=n1; [ -e /run/upid ] || {
                         pvecm addnode n5 --link0 10.77.0.5; task POST /pvecm/delnode node=n5; echo $upid >/run/upid
                     }
                     upid=$(cat /run/upid)";
        route(name, "").before(start)
    };
    let adding = |row: Row| row.before("node=n4").after("pvecm delnode n4").slow();
    vec![
        as_member(command("pvecm node rename", "n4 m4"))
            .before("rename_host n4 m4")
            .after("rename_host m4 n4; pvecm node rename m4 n4")
            .grows(),
        as_member(command("pmxcfs restore-host", "$SHARED/host.tar"))
            .before("pmxcfs backup --full $SHARED/host.tar; reinstall")
            .after("rm $SHARED/host.tar; pvecm wait-quorum")
            .grows(),
        command("pvecm readd", "--yes --token-file $SHARED/token")
            .on(SPARE)
            .needs(Stage::with_lost_spare)
            .grows(),
        // It deletes the other nodes' guests.
        as_member(command("pvecm leave", "--yes")).grows(),
        // These restart the daemon, which reads the whole tree.
        founding(command("pvecm create", "own")),
        founding(call("task", "POST /cluster/config", "clustername=own")),
        adding(script(
            "pvecm addnode",
            "pvecm addnode $node --link0 $(address $node)",
        )),
        adding(route(
            "POST /cluster/config/nodes/{node}",
            "link0=$(address $node)",
        )),
        of_task("GET /nodes/{node}/tasks/{upid}"),
        of_task("GET /nodes/{node}/tasks/{upid}/status"),
        of_task("GET /nodes/{node}/tasks/{upid}/log"),
    ]
}
