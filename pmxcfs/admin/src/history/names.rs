//! The names that nodes had when they made their changes. Records have only the ID, which a later node can get again.

use std::collections::BTreeMap;

use corosync_client::config::Document;
use pmxcfs_core::{
    memdb::{Tree, printable},
    merge::paths::CONF,
};
use pmxcfs_store::history::{ListedVersion, Origin, Timeline};

pub(super) struct Names {
    /// The nodes in each version of `corosync.conf`, oldest first.
    confs: Vec<(u64, BTreeMap<u32, String>)>,
    /// The version in which the directory of each node was created.
    created: BTreeMap<String, u64>,
    /// What stands for the node of a change outside the cluster.
    alone: String,
}

impl Names {
    /// `node`: the name of this node.
    pub(super) fn new(timeline: &Timeline, tree: &Tree, node: &str) -> Self {
        let listed = timeline
            .lines
            .get(CONF)
            .into_iter()
            .flat_map(|line| &line.listed);
        let conf = |it: &ListedVersion| {
            let record = &it.entry.record;
            Some((record.version, nodes_in(record.event.content()?)))
        };
        let own = listed.clone().filter(|it| it.origin == Origin::Own);
        let mut confs = Vec::from_iter(own.filter_map(conf));
        confs.sort_by_key(|conf| conf.0);
        if confs.is_empty() {
            confs.extend(listed.rev().find_map(conf));
        }
        let created = |name: &String| {
            let dir = tree.find(format!("nodes/{name}").as_bytes())?;
            Some((name.clone(), dir.inode.0))
        };
        Self {
            created: confs
                .iter()
                .flat_map(|conf| conf.1.values())
                .filter_map(created)
                .collect(),
            confs,
            // Which member made a change outside the cluster is unknown.
            alone: if timeline.in_cluster { "-" } else { node }.to_owned(),
        }
    }

    /// The nodes in the last known `corosync.conf`.
    pub(super) fn members(&self) -> impl Iterator<Item = &str> {
        let last = self.confs.last().into_iter();
        last.flat_map(|conf| conf.1.values()).map(String::as_str)
    }

    /// The name of the node that made a change, or its ID if the history does not show the name.
    pub(super) fn of_writer(&self, listed: &ListedVersion) -> String {
        let (node, version) = (listed.entry.record.node, listed.entry.record.version);
        if node == 0 {
            return self.alone.clone();
        }
        // The versions of another tree cannot be compared with those of this one.
        let version = if listed.origin == Origin::Own {
            version
        } else {
            u64::MAX
        };
        let (earlier, later) = self
            .confs
            .split_at(self.confs.partition_point(|conf| conf.0 <= version));
        // The change is older than all that names the ID, so it may be from before that node existed.
        let existed = |name: &&String| {
            self.created
                .get(*name)
                .is_none_or(|created| *created <= version)
        };
        let name = earlier.iter().rev().find_map(|conf| conf.1.get(&node));
        let name = name.or_else(|| later.first()?.1.get(&node).filter(existed));
        name.cloned().unwrap_or_else(|| node.to_string())
    }
}

pub(super) fn nodes_in(conf: &[u8]) -> BTreeMap<u32, String> {
    let Ok(conf) = Document::parse(conf) else {
        return BTreeMap::new();
    };
    let lists = conf.root().named("nodelist");
    let nodes = lists.flat_map(|list| list.named("node"));
    let named = nodes.filter_map(|node| {
        let id = node.value("nodeid")?.parse().ok()?;
        Some((id, printable(node.value("name")?.as_bytes())))
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::test_support::{apply_all, create, mkdir, put, stamp};
    use pmxcfs_core::{
        dcdb::{Applied, Step},
        memdb::Op,
    };
    use pmxcfs_store::history::{self, Changes, History, Limits};

    fn conf(name: &str) -> Op {
        put(
            "corosync.conf",
            format!("nodelist {{\nnode {{\nname: {name}\nnodeid: 3\n}}\n}}\n"),
        )
    }

    /// The writers of `f`, if the history begins after so many changes.
    fn writers(unrecorded: usize) -> Vec<String> {
        let ops = [
            [create("corosync.conf"), conf("n3"), mkdir("nodes")],
            [mkdir("nodes/n3"), create("f"), put("f", "1")],
            [put("corosync.conf", ""), conf("n9"), mkdir("nodes/n9")],
        ];
        let ops = [ops.concat(), vec![put("f", "2")]].concat();
        let (dir, mut tree) = (tempfile::tempdir().unwrap(), Tree::new());
        apply_all(&mut tree, stamp(3, 1), &ops[..unrecorded]);
        let old = Arc::new(tree.clone());
        let changes = apply_all(&mut tree, stamp(3, 1), &ops[unrecorded..]).into_iter();
        let (own, author) = (true, None);
        let applied = Vec::from_iter(changes.map(|change| Applied {
            change,
            own,
            author,
        }));
        let (database, size, age) = (dir.path().join("config.db"), 1 << 20, 1 << 40);
        let history = History::start(&database, Limits { size, age }).unwrap();
        (history.observer()).published(&old, &Arc::new(tree.clone()), Step::Changes(&applied));
        let log = history::read(&database, &[], Changes::All).unwrap();
        let timeline = Timeline::new(&log, &tree);
        let names = Names::new(&timeline, &tree, "n1");
        let listed = timeline.lines[&b"f"[..]].listed.iter();
        listed.map(|it| names.of_writer(it)).collect()
    }

    #[test]
    fn reused_id_keeps_earlier_name() {
        assert_eq!(writers(0), ["n3", "n9"]);
        assert_eq!(writers(9), ["3", "n9"]);
    }
}
