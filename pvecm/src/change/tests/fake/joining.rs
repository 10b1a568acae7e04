//! The fake as a node that joins: once it has a configuration, its file system shows the files of
//! the cluster.

use std::cell::{Cell, RefCell};
use std::fs;
use std::os::unix::fs::symlink;

use super::{Fake, Point};
use crate::error::{CommandError, CommandResult};
use crate::host::test_node::TestNode;

/// Address of the joining node.
pub(crate) const ADDRESS: &str = "10.77.0.2";
/// Its authorized keys.
pub(crate) const KEYS: &str = "ssh-ed25519 AAAA admin\n";
/// Where its own tree is kept while it shows that of the cluster.
const OWN_TREE: &str = "etc/.pve-local";

/// The cluster to join.
#[derive(Default)]
pub(crate) struct Cluster {
    pub gives_no_quorum: bool,
    /// It keeps its configuration when votes are given, and a signal arrives.
    pub ignores_votes: bool,
    /// The services do not start with its configuration.
    pub fails_to_start: bool,
    /// How often its configuration changes during the join, so that Corosync exits.
    pub overtakes: Cell<usize>,
    /// Its files besides the configuration, by path below `/etc/pve`.
    pub files: Vec<(&'static str, String)>,
    /// Its configuration when this node stopped.
    pub last_conf: RefCell<Vec<u8>>,
}

impl Fake {
    /// Node n2, standalone. Only the points between steps count.
    pub(crate) fn joining() -> Self {
        let directories = [
            "etc/cron.d",
            "root/.ssh",
            "var/lib/pve-cluster",
            "run",
            "var/lock",
        ];
        let host = TestNode::new("n2", &directories);
        host.mount();
        host.write("etc/pve/.vmlist", r#"{"version":1,"ids":{}}"#);
        host.write("etc/pve/.members", r#"{"nodename":"n2","version":1}"#);
        host.write("etc/pve/storage.cfg", "dir: local\n");
        host.write("etc/pve/priv/authorized_keys", KEYS);
        host.write("etc/ssh/sshd_config", "PermitRootLogin no\n");
        let link = host.paths.ssh("authorized_keys");
        symlink("/etc/pve/priv/authorized_keys", link).unwrap();
        let database = rusqlite::Connection::open(host.paths.database("config.db")).unwrap();
        let fill =
            "CREATE TABLE tree (inode INTEGER, data BLOB); INSERT INTO tree VALUES (7, X'00');";
        database.execute_batch(fill).unwrap();
        Self {
            counted: &[Point::Checkpoint],
            forbidden: &["in_local_mode", "kill", "grant_votes_later"],
            effect: Self::control_joining,
            ..Self::on(host, &[ADDRESS, "127.0.0.1"])
        }
    }

    fn control_joining(&self, verb: &str, units: &[&str]) -> CommandResult {
        let (paths, cluster) = (&self.host.paths, &self.cluster);
        let is_file_system = units.contains(&"pve-cluster.service");
        match verb {
            "stop" if is_file_system && paths.at(OWN_TREE).exists() => {
                let conf = fs::read(paths.cluster_conf()).unwrap_or_default();
                cluster.last_conf.replace(conf);
                fs::remove_dir_all(paths.pve("")).unwrap();
                fs::rename(paths.at(OWN_TREE), paths.pve("")).unwrap();
            }
            "start" if is_file_system && paths.local_conf().exists() => {
                if cluster.fails_to_start {
                    return Err(CommandError::failed("job for corosync.service failed"));
                }
                // The disk may be full.
                for name in ["config.db", "config.db-wal"] {
                    fs::write(paths.database(name), "the cluster's")
                        .map_err(CommandError::failed)?;
                }
                fs::rename(paths.pve(""), paths.at(OWN_TREE)).unwrap();
                fs::create_dir_all(paths.locks()).unwrap();
                self.seek_quorum();
            }
            "start" if cluster.overtakes.get() > 0 => {
                cluster.overtakes.update(|left| left - 1);
                self.seek_quorum();
            }
            _ => {}
        }
        Ok(())
    }

    fn seek_quorum(&self) {
        let (host, cluster) = (&self.host, &self.cluster);
        if cluster.gives_no_quorum || cluster.overtakes.get() > 0 {
            return;
        }
        host.mount();
        fs::copy(host.paths.local_conf(), host.paths.cluster_conf()).unwrap();
        let members = r#"{"nodename":"n2","version":9,"cluster":{"name":"lab","version":99,"nodes":2,"quorate":1},"nodelist":{"n1":{"id":1,"online":1,"ip":"10.77.0.1"},"n2":{"id":2,"online":1}}}"#;
        host.write("etc/pve/.members", members);
        host.write("etc/pve/.vmlist", r#"{"version":2,"ids":{}}"#);
        for (path, content) in &cluster.files {
            host.write(&format!("etc/pve/{path}"), content);
        }
    }
}
