//! Debian's Pacemaker on three nodes. It depends on the local Corosync services, their message
//! order and their view of the members.

use std::collections::BTreeMap;

use tests::expect::await_true;
use tests::lab::tenants::pacemaker;
use tests::lab::{Requirement, available};
use tests::or_skip;
use tests::ring::Ring;

use crate::support::{DEADLINE, L, can_run, client, encrypted};

/// Returns the output of the tools on each node: the members of the partition, the online nodes,
/// and where the resource runs.
fn views(ring: &Ring, ids: &[usize]) -> Vec<[String; 3]> {
    let commands = [
        "crm_node --partition | xargs -n 1 | sort | xargs",
        "crm_mon --as-xml | sed -n 's/.*<node name=\"\\([^\"]*\\)\".*online=\"true\".*/\\1/p' | xargs",
        "crm_resource --locate --resource dummy 2>/dev/null | sed 's/.*: //'",
    ];
    let view = |id: &usize| {
        commands.map(|command| {
            let text = ring.host(*id).sh_ok(command).unwrap_or_default();
            text.trim().to_owned()
        })
    };
    ids.iter().map(view).collect()
}

/// Waits until the tools on all these nodes report that all of them are online and that the
/// resource runs on one of them. Returns that node.
fn await_service(ring: &Ring, ids: &[usize]) -> usize {
    let names: Vec<String> = ids.iter().map(|id| format!("n{id}")).collect();
    let all = names.join(" ");
    let mut place = None;
    await_true(DEADLINE, &format!("the resource on one of {all}"), || {
        let views = views(ring, ids);
        place = names.iter().position(|name| *name == views[0][2]);
        let expected = [all.clone(), all.clone(), views[0][2].clone()];
        place.is_some() && views.iter().all(|view| *view == expected)
    });
    ids[place.unwrap()]
}

#[test]
fn pacemaker_moves_resource_when_node_dies() {
    or_skip!(can_run() && available(&[Requirement::Pacemaker]));
    let mut ring = Ring::new(&[L, L, L], encrypted(3), client()).unwrap();
    let mut managers = BTreeMap::new();
    ring.start_daemons(&[1, 2, 3]).unwrap();
    for id in [1, 2, 3] {
        managers.insert(id, pacemaker(ring.host(id), &[]).unwrap());
    }
    let lost = await_service(&ring, &[1, 2, 3]);
    ring.kill_daemon(lost);
    // As after a power failure: no Pacemaker process and no resource is left on this host.
    let end = "pkill -KILL pacemaker; rm -f /run/Dummy-* /run/resource-agents/Dummy-*";
    ring.host(lost).run(end);
    managers.remove(&lost);
    let rest: Vec<usize> = [1, 2, 3].into_iter().filter(|id| *id != lost).collect();
    await_service(&ring, &rest);

    ring.start_daemon(lost).unwrap();
    managers.insert(lost, pacemaker(ring.host(lost), &[]).unwrap());
    await_service(&ring, &[1, 2, 3]);
    drop(managers);
    ring.finish().unwrap();
}
