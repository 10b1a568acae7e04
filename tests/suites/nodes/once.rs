//! A returning node brings back only what is new, and its conflicts overwrite nothing by surprise.

use std::fs;

use tests::expect::assert_contains;
use tests::or_skip;

use crate::support::{
    force_quorum, gone_on_all, has_everywhere, in_local_mode, merged, sh, stop, three_nodes, write,
};

#[test]
fn local_mode_between_forced_quorums_brings_no_guest_back() {
    let mut cluster = or_skip!(three_nodes());
    let (guest, status) = ("nodes/n2/lxc/100.conf", "ha/manager_status");
    write(&cluster, 1, guest, "guest");
    write(&cluster, 1, status, "old");
    for index in [1, 2] {
        (cluster.corosync[index], cluster.pmxcfs[index]) = (None, None);
    }
    force_quorum(&cluster, 1);
    fs::remove_file(cluster.path(1, guest)).unwrap();
    write(&cluster, 1, status, "new");
    in_local_mode(&mut cluster, 1, |cluster| write(cluster, 1, "f", "local"));
    cluster.start_pmxcfs(1, &[]).unwrap();
    cluster.await_writable(1, true).unwrap();
    write(&cluster, 1, "g", "forced");
    assert_eq!(merged(&mut cluster), []);
    gone_on_all(&cluster, guest);
    for (path, text) in [(status, "new"), ("f", "local"), ("g", "forced")] {
        has_everywhere(&cluster, path, text);
    }
}

#[test]
fn disk_image_from_before_the_merge_brings_nothing_back() {
    let mut cluster = or_skip!(three_nodes());
    let added = ["nodes/n3/qemu-server/100.conf", "priv/token.cfg"];
    in_local_mode(&mut cluster, 3, |cluster| {
        added.iter().for_each(|it| write(cluster, 3, it, "added"));
    });
    sh(&cluster, 3, "cp -a /var/lib/pve-cluster /run/image");
    assert_eq!(merged(&mut cluster), []);
    for path in added {
        fs::remove_file(cluster.path(1, path)).unwrap();
    }
    stop(&mut cluster, 3);
    let put_back = "cd /var/lib/pve-cluster; find . -mindepth 1 -delete; cp -a /run/image/. .";
    sh(&cluster, 3, put_back);
    assert_eq!(merged(&mut cluster), []);
    added.iter().for_each(|path| gone_on_all(&cluster, path));
}

#[test]
fn guest_is_resolved_with_its_files_and_later_edits_are_guarded() {
    let mut cluster = or_skip!(three_nodes());
    let (winner, loser) = ("nodes/n1/lxc/101.conf", "nodes/n3/lxc/101.conf");
    let (rules, acl) = ("firewall/101.fw", "acl:1:/vms/101:bob@pve:PVEVMAdmin:\n");
    write(&cluster, 1, "user.cfg", "");
    in_local_mode(&mut cluster, 3, |cluster| {
        write(cluster, 3, loser, "loser");
        write(cluster, 3, rules, "open");
        write(cluster, 3, "user.cfg", acl);
        write(cluster, 1, winner, "winner");
    });
    let paths: Vec<_> = merged(&mut cluster).into_iter().map(|it| it.path).collect();
    assert_eq!(paths, [rules, loser, "user.cfg"]);
    gone_on_all(&cluster, rules);

    write(&cluster, 1, "user.cfg", "edited");
    let take = format!("pmxcfs conflicts take offline {loser}");
    let said = sh(&cluster, 2, &format!("! {take} 2>&1 </dev/null"));
    assert_contains(&said, "'user.cfg' was changed after its conflict arose");
    has_everywhere(&cluster, "user.cfg", "edited");
    has_everywhere(&cluster, winner, "winner");

    sh(&cluster, 2, &format!("{take} --yes"));
    assert_eq!(merged(&mut cluster), []);
    for (path, text) in [(loser, "loser"), (rules, "open"), ("user.cfg", acl)] {
        has_everywhere(&cluster, path, text);
    }
}

#[test]
fn discarded_guest_takes_only_its_own_changes_along() {
    let mut cluster = or_skip!(three_nodes());
    let (winner, loser) = ("nodes/n1/lxc/101.conf", "nodes/n3/lxc/101.conf");
    write(&cluster, 1, "ha/resources.cfg", "vm: 100\n");
    in_local_mode(&mut cluster, 3, |cluster| {
        write(cluster, 3, loser, "loser");
        write(
            cluster,
            3,
            "ha/resources.cfg",
            "vm: 100\n\nct: 101\n\tstate started\n",
        );
        write(cluster, 3, "user.cfg", "user:bob@pve:1:0:\npool:p::101::\n");
        write(cluster, 1, winner, "winner");
    });
    assert_eq!(merged(&mut cluster).len(), 3);
    let said = sh(
        &cluster,
        2,
        &format!("pmxcfs conflicts take cluster {loser} 2>&1"),
    );
    assert_contains(&said, "'user.cfg' has other changes too");
    let paths: Vec<_> = merged(&mut cluster).into_iter().map(|it| it.path).collect();
    assert_eq!(paths, ["user.cfg"]);
    has_everywhere(&cluster, "ha/resources.cfg", "vm: 100\n");
}
