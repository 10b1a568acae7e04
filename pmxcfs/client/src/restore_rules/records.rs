//! An undo makes no record untrue: neither one of the running cluster, nor what a node says about itself.

use std::collections::BTreeSet;

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_core::{
    cluster_id::ClusterId,
    confwatch::listed_nodes,
    layout,
    memdb::{join, split},
    merge::{paths::CONF, record::Version},
    used_ids,
};

use super::{
    Amendment, Restore,
    state::{Treatment, Way, treatment},
};

/// The files that a node has only while it is a drop-in.
const OF_DROP_IN: [&[u8]; 2] = [
    layout::node::HOST_KEYS.as_bytes(),
    layout::node::ROOT_KEYS.as_bytes(),
];

const RUNNING: &str = "it describes the running cluster";
const OWN: &str = "it is the cluster's own record";
const OF_MEMBER: &str = "a member keeps that file up to date";
const FIXED: &str = "the ID of an installation never changes";

/// The amendments that no admin can overrule.
pub(super) fn check_permanent(
    restore: &Restore<'_>,
    changes: &[(Bytes, Version)],
) -> Result<Vec<Amendment>> {
    let mut amendments = Vec::new();
    for (path, wanted) in changes {
        let present = || (restore.current)(path);
        let has_id = || anyhow::Ok(ClusterId::parse(present()?.data()).is_some());
        let (instead, why) = match treatment(path, restore.way) {
            Treatment::Fixed => (None, Some(FIXED)),
            Treatment::Growing => (used_ids::joined(present()?.data(), wanted.data()), None),
            _ if restore.way == Way::Whole && path == layout::CLUSTER_ID && has_id()? => {
                (None, Some(FIXED))
            }
            _ => continue,
        };
        amendments.push(Amendment {
            path: path.clone(),
            instead: instead.map(Version::File),
            why: why.map(str::to_owned),
        });
    }
    Ok(amendments)
}

pub(super) fn check(restore: &Restore<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    let members = member_directories(restore)?;
    let mut amendments = Vec::new();
    for (path, wanted) in changes.iter().filter(|(path, _)| !restore.is_named(path)) {
        let is_of_member = members.contains(split(path).0);
        let is_there = || anyhow::Ok((restore.current)(path)? != Version::Absent);
        let has_content = || anyhow::Ok(!(restore.current)(path)?.data().is_empty());
        let why = match treatment(path, restore.way) {
            Treatment::Skipped => RUNNING,
            Treatment::Needed if is_there()? => RUNNING,
            Treatment::Kept if has_content()? => OWN,
            Treatment::NodeRecord
                if is_of_member && (has_content()? || is_other_kind(restore, path)?) =>
            {
                OF_MEMBER
            }
            Treatment::Key if is_of_member && *wanted == Version::Absent => OF_MEMBER,
            _ => continue,
        };
        amendments.push(Amendment {
            path: path.clone(),
            instead: None,
            why: Some(why.to_owned()),
        });
    }
    Ok(amendments)
}

fn member_directories(restore: &Restore<'_>) -> Result<BTreeSet<Vec<u8>>> {
    let listed = listed_nodes((restore.current)(CONF)?.data());
    let names = listed
        .values()
        .map(String::as_str)
        .chain([restore.own_node]);
    // The directory of a node has its name without the domain.
    let short = names.filter_map(|name| name.split('.').next());
    Ok(short.map(|name| join(b"nodes", name.as_bytes())).collect())
}

/// Whether a node's current files show that it is not the kind of host that has this one.
fn is_other_kind(restore: &Restore<'_>, path: &[u8]) -> Result<bool> {
    let (dir, name) = split(path);
    let signs: &[&[u8]] = match name {
        _ if name == layout::node::PLAIN.as_bytes() => &OF_DROP_IN,
        _ if OF_DROP_IN.contains(&name) => &[layout::node::PLAIN.as_bytes()],
        _ => &[],
    };
    for sign in signs {
        if (restore.current)(&join(dir, sign))? != Version::Absent {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use pmxcfs_core::layout::{CLUSTER_ID, USED_IDS};

    use crate::restore_rules::{
        Restore, Way,
        tests::{Files, after, after_with},
    };

    /// The same as [`after`], which must not depend on whether the path is named.
    fn after_any(current: Files<'_>, source: Files<'_>, path: &str, way: Way) -> String {
        let named = after_with((current, source), path, |restore| Restore {
            way,
            named: const { &[CLUSTER_ID.as_bytes(), USED_IDS.as_bytes()] },
            ..restore
        });
        assert_eq!(named, after(current, source, path, way));
        named
    }

    #[test]
    fn id_is_written_only_into_an_empty_tree() {
        let (own, other) = ("a".repeat(20), "b".repeat(20));
        let (now, old) = ([(CLUSTER_ID, &*own)], [(CLUSTER_ID, &*other)]);
        for (way, if_missing) in [(Way::Undo, ""), (Way::Import, ""), (Way::Whole, &other)] {
            assert_eq!(after_any(&now, &old, CLUSTER_ID, way), own);
            assert_eq!(after_any(&now, &[], CLUSTER_ID, way), own);
            assert_eq!(after_any(&[], &old, CLUSTER_ID, way), if_missing);
        }
    }

    #[test]
    fn used_vmids_only_grow() {
        let (now, old) = ([(USED_IDS, "100-102\n")], [(USED_IDS, "100\n200\n")]);
        for way in [Way::Undo, Way::Import] {
            assert_eq!(after_any(&now, &old, USED_IDS, way), "100-102\n200\n");
            assert_eq!(after_any(&now, &[], USED_IDS, way), "100-102\n");
            assert_eq!(after_any(&[], &old, USED_IDS, way), "100\n200\n");
        }
    }

    #[test]
    fn present_records_stay_and_lost_ones_return() {
        let (plain, keys) = ("nodes/n1/plain", "nodes/n1/ssh_known_hosts");
        let (identity, status) = ("priv/authorized_keys.cluster", "nodes/n2/lrm_status");
        for way in [Way::Undo, Way::Import] {
            for path in [plain, keys, identity, status] {
                let (new, old) = ([(path, "new")], [(path, "old")]);
                assert_eq!(after(&new, &old, path, way), "new", "{path}");
                assert_eq!(after(&new, &[], path, way), "new", "{path}");
                assert_eq!(after(&[], &old, path, way), "old", "{path}");
            }
            for (present, path) in [(plain, keys), (keys, plain)] {
                assert_eq!(after(&[(present, "x")], &[(path, "old")], path, way), "");
            }
            for path in ["priv/pmxcfs-runs/job", "priv/pmxcfs-rollouts/nginx"] {
                assert_eq!(after(&[], &[(path, "old")], path, way), "");
            }
        }
    }

    #[test]
    fn only_members_keep_their_files() {
        let conf = "totem {\nversion: 2\n}\nnodelist {\nnode {\nname: n2.example.com\nnodeid: 2\nring0_addr: 10.0.0.2\n}\n}\n";
        for file in ["plain", "pve-ssl.key"] {
            for (node, wanted) in [("n2", "new"), ("n3", "")] {
                let path = &format!("nodes/{node}/{file}");
                let current = [("corosync.conf", conf), (path, "new")];
                assert_eq!(after(&current, &[], path, Way::Undo), wanted, "{path}");
            }
        }
    }
}
