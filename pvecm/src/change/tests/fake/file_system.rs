//! The cluster file system of the fake: while it runs, the tree has the content of the database.

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Map, json};

use super::Fake;
use crate::error::CommandResult;
use crate::host::clusterconf;
use crate::host::test_node::tree;

/// The database: the content of each file by path; none for a directory.
type Files = BTreeMap<String, Option<Vec<u8>>>;

impl Fake {
    pub(super) fn control_file_system(&self, verb: &str, units: &[&str]) -> CommandResult {
        for unit in units {
            match (*unit, verb) {
                (_, "try-reload-or-restart") => {}
                // The tree stays in place, since locks are identified by their inode numbers.
                ("pve-cluster.service", "restart") if self.is_mounted() => self.write_members(),
                ("pve-cluster.service", "start" | "restart") => self.mount(),
                ("pve-cluster.service", "stop") => self.unmount(),
                ("corosync.service", verb) => self.ring.runs.set(verb != "stop"),
                ("pve-ha-lrm" | "pve-ha-crm", "start" | "stop") => {}
                other => panic!("{other:?}"),
            }
        }
        Ok(())
    }

    fn is_mounted(&self) -> bool {
        self.host.paths.pve("local").is_symlink()
    }

    pub(crate) fn mount(&self) {
        if self.is_mounted() {
            return;
        }
        let host = &self.host;
        let database = fs::read(host.paths.database("config.db")).unwrap_or_else(|_| b"{}".into());
        for (path, content) in serde_json::from_slice::<Files>(&database).unwrap() {
            match content {
                Some(content) => host.write(&format!("etc/pve/{path}"), content),
                None => fs::create_dir_all(host.paths.pve(path)).unwrap(),
            }
        }
        host.write("var/lib/pve-cluster/config.db-wal", "log");
        host.write("etc/pve/.vmlist", r#"{"version":1,"ids":{}}"#);
        host.mount();
        self.write_members();
    }

    /// Shows all configured nodes as online, and the current name and address of this one.
    pub(crate) fn write_members(&self) {
        let nodes = clusterconf::read(&self.host).map(|conf| conf.nodes());
        let mut list = Map::new();
        for node in nodes.unwrap_or_default() {
            let ip = (node.id == Some(self.ring.id)).then_some(self.network.name.1);
            list.insert(node.name, json!({"id": node.id, "online": 1, "ip": ip}));
        }
        let cluster = json!({"name": "lab", "version": 1, "nodes": list.len(), "quorate": 1});
        let cluster = (!list.is_empty()).then_some(cluster);
        let name = self.host.name.as_str();
        let members = json!({"nodename": name, "cluster": cluster, "nodelist": list});
        self.host.write("etc/pve/.members", members.to_string());
    }

    pub(crate) fn unmount(&self) {
        if !self.is_mounted() {
            return;
        }
        let paths = &self.host.paths;
        for own in ["local", ".vmlist", ".members"] {
            fs::remove_file(paths.pve(own)).unwrap();
        }
        let root = format!("{}/", paths.pve("").display());
        let mut files = Files::new();
        for (path, (mode, content)) in tree(&paths.pve("")) {
            let is_file = mode & libc::S_IFMT == libc::S_IFREG;
            files.insert(path[root.len()..].to_owned(), is_file.then_some(content));
        }
        let database = serde_json::to_vec(&files).unwrap();
        fs::write(paths.database("config.db"), database).unwrap();
        fs::remove_file(paths.database("config.db-wal")).unwrap();
        fs::remove_dir_all(paths.pve("")).unwrap();
        fs::create_dir(paths.pve("")).unwrap();
    }

    /// Stores the tree in the database, and mounts it again.
    pub(crate) fn remount(&self) {
        self.unmount();
        self.mount();
    }
}
