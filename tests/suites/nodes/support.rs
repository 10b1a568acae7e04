//! Helpers for the tests of three nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::unistd::{Pid, gettid};
use tests::expect::{await_ok, await_true};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::compare::equal_trees;
use tests::lab::conflicts::{self, Conflict, await_merged};
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::daemon::binary;
use tests::lab::{Disk, Host, Lab, Requirement, available, needs};
use tests::replay::{Layout, Options, Stage};
use tests::writers::{Progress, Writers};

/// The numbers of all nodes.
pub(crate) const NODES: [usize; 3] = [1, 2, 3];

/// Starts three nodes and waits until they are synchronized. Returns `None` if this machine cannot
/// run them.
pub(crate) fn three_nodes() -> Option<Cluster> {
    three_nodes_with(&Settings::new(3))
}

/// As [`three_nodes`], with custom Corosync settings.
pub(crate) fn three_nodes_with(settings: &Settings) -> Option<Cluster> {
    available(&needs::CLUSTER).then(|| Cluster::with_settings(settings).unwrap())
}

/// Three nodes, and the disk of node 3.
pub(crate) fn with_disk(settings: &Settings, dirs: &[&'static str]) -> Option<(Cluster, Disk)> {
    available(&needs::CLUSTER).then(|| {
        let lab = Lab::new(NODES.len()).unwrap();
        let disk = Disk::new(lab.host(3), dirs).unwrap();
        let corosync = Corosync::start_cluster(&lab, settings).unwrap();
        let binaries = NODES.map(|_| binary().unwrap());
        (Cluster::over(lab, corosync, &binaries).unwrap(), disk)
    })
}

/// A cluster for scripts. Returns `None` if this machine cannot run it.
pub(crate) fn stage(layout: Layout, has_slow_disks: bool) -> Option<Stage> {
    let has_device = || layout != Layout::QDevice || available(&[Requirement::Qdevice]);
    (available(&needs::CLUSTER) && has_device()).then(|| {
        let options = Options {
            binary: binary().unwrap(),
            is_peer: false,
            token: Settings::new(0).token,
            has_slow_disks,
        };
        Stage::start(layout, &options).unwrap()
    })
}

/// Waits until all nodes are in sync and equal.
pub(crate) fn settle(cluster: &Cluster) {
    cluster.await_in_sync().unwrap();
    cluster.await_equal().unwrap();
}

/// Waits until `look` succeeds on every node.
pub(crate) fn on_all(cluster: &Cluster, what: &str, look: impl Fn(&Path) -> Result<()>) {
    for id in NODES {
        let root = cluster.path(id, "");
        await_ok(SYNC_DEADLINE, &format!("n{id}: {what}"), || look(&root));
    }
}

/// Waits until a file has this content on every node.
pub(crate) fn holds_on_all(cluster: &Cluster, path: &str, data: &[u8]) {
    on_all(cluster, path, |root| {
        let found = fs::read(root.join(path))?;
        ensure!(found == data, "{} bytes", found.len());
        Ok(())
    });
}

/// Waits until a path exists on every node.
pub(crate) fn there_on_all(cluster: &Cluster, path: &str) {
    on_all(cluster, path, |root| {
        fs::symlink_metadata(root.join(path))?;
        Ok(())
    });
}

/// Waits until a path does not exist on any node.
pub(crate) fn gone_on_all(cluster: &Cluster, path: &str) {
    on_all(cluster, path, |root| {
        let found = fs::symlink_metadata(root.join(path));
        let absent = found.is_err_and(|error| error.raw_os_error() == Some(libc::ENOENT));
        ensure!(absent, "it is still there");
        Ok(())
    });
}

/// Checks that a file has this content on every node.
pub(crate) fn has_everywhere(cluster: &Cluster, path: &str, text: &str) {
    for id in NODES {
        let found = fs::read_to_string(cluster.path(id, path));
        assert_eq!(found.ok().as_deref(), Some(text), "{path} on n{id}");
    }
}

/// The file of a guest of `node` in the mount of node `on`. Its directory is created.
pub(crate) fn guest(cluster: &Cluster, on: usize, node: usize, vmid: u32) -> PathBuf {
    let dir = cluster.path(on, format!("nodes/n{node}/qemu-server"));
    fs::create_dir_all(&dir).unwrap();
    dir.join(format!("{vmid}.conf"))
}

/// Writes a file on a node, and creates its directory.
pub(crate) fn write(cluster: &Cluster, id: usize, path: &str, text: &str) {
    let path = cluster.path(id, path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    files::unshared(|| files::replace(&path, text.as_bytes())).unwrap();
}

/// As [`write`], after so many other versions that this tree has the highest counter.
pub(crate) fn write_often(cluster: &Cluster, id: usize, path: &str, text: &str) {
    (0..50).for_each(|number| write(cluster, id, path, &number.to_string()));
    write(cluster, id, path, text);
}

/// Runs a script on a node, with the `pmxcfs` under test, and returns its output.
pub(crate) fn sh(cluster: &Cluster, id: usize, script: &str) -> String {
    sh_on(cluster.lab.host(id), script)
}

/// As [`sh`], on any host.
pub(crate) fn sh_on(host: &Host, script: &str) -> String {
    let pmxcfs = format!("pmxcfs() {{ '{}' \"$@\"; }}", binary().unwrap().display());
    let script = format!("set -e; {pmxcfs}; {script}");
    host.run(&script)
}

/// The log of a node's pmxcfs.
pub(crate) fn log(cluster: &Cluster, id: usize) -> String {
    cluster.pmxcfs(id).unwrap().log()
}

/// Stops a node's pmxcfs if it runs.
pub(crate) fn stop(cluster: &mut Cluster, id: usize) {
    if let Some(daemon) = cluster.pmxcfs[id - 1].take() {
        daemon.stop_ok().unwrap();
    }
}

/// Does `work` while a node is in local mode. Its pmxcfs is stopped afterwards.
pub(crate) fn in_local_mode(cluster: &mut Cluster, id: usize, work: impl FnOnce(&Cluster)) {
    stop(cluster, id);
    cluster.start_pmxcfs(id, &["-l"]).unwrap();
    work(cluster);
    stop(cluster, id);
}

/// Makes a node that is alone writable, as `pvecm expected 1` does.
pub(crate) fn force_quorum(cluster: &Cluster, id: usize) {
    cluster.await_writable(id, false).unwrap();
    let host = cluster.lab.host(id);
    let force = || host.sh_ok("corosync-quorumtool -e 1");
    await_ok(SYNC_DEADLINE, "one expected vote", force);
    cluster.await_writable(id, true).unwrap();
}

/// Starts all stopped daemons, waits until everything is merged, and returns the conflicts.
pub(crate) fn merged(cluster: &mut Cluster) -> Vec<Conflict> {
    for id in NODES {
        cluster.start_node(id).unwrap();
    }
    await_merged(cluster).unwrap();
    conflicts::open(cluster.lab.host(2)).unwrap()
}

/// Makes a change on a new thread. Returns it with its ID, for [`await_blocked`].
pub(crate) fn spawn_change<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    change: impl FnOnce() -> T + Send + 'scope,
) -> (ScopedJoinHandle<'scope, T>, Pid) {
    let (sender, receiver) = mpsc::channel();
    let handle = scope.spawn(move || {
        sender.send(gettid()).unwrap();
        change()
    });
    (handle, receiver.recv().unwrap())
}

/// Waits until a thread of this process is blocked in a system call, or has exited.
pub(crate) fn await_blocked(deadline: Duration, thread: Pid, call: i64) {
    await_true(deadline, "a change that waits", || {
        let current = fs::read_to_string(format!("/proc/self/task/{thread}/syscall"));
        current.map_or(true, |current| current.starts_with(&format!("{call} ")))
    });
}

/// Writers on some nodes of a cluster.
pub(crate) struct Load(Writers);

impl Load {
    pub(crate) fn new(cluster: &Cluster, nodes: &[usize]) -> Self {
        Self::with_peers(cluster, nodes, &[])
    }

    /// As [`Load::new`], with another implementation on some nodes.
    pub(crate) fn with_peers(cluster: &Cluster, nodes: &[usize], peers: &[usize]) -> Self {
        let roots = nodes.iter().map(|id| (*id, cluster.path(*id, "")));
        Self(Writers::new(roots).unwrap().with_peers(peers))
    }

    /// As [`Load::during`], while some nodes of a mixed cluster lose contact with the others. The
    /// old protocol may lose the last changes that were acknowledged there.
    pub(crate) fn during_loss_of(&mut self, cut: &[usize], disturb: impl FnOnce(&Progress)) {
        self.0.set_loses_last(cut);
        self.during(disturb);
        self.0.set_loses_last(&[]);
    }

    /// Runs the writers while `disturb` runs, and until some more changes were acknowledged.
    pub(crate) fn during(&mut self, disturb: impl FnOnce(&Progress)) {
        self.0.during(disturb).unwrap();
    }

    /// Waits until the nodes are equal, then checks that every node has all acknowledged changes.
    pub(crate) fn check(&mut self, cluster: &Cluster) {
        cluster.await_equal().unwrap();
        self.0.check(&cluster.roots()).unwrap();
    }

    /// As [`Load::check`], but compares only the trees, for tests that move a database.
    pub(crate) fn check_trees(&mut self, cluster: &Cluster) {
        let roots = cluster.roots();
        await_ok(SYNC_DEADLINE, "equal trees", || equal_trees(&roots));
        self.0.check(&roots).unwrap();
    }
}

/// The content of a JSON file on a host.
pub(crate) fn json(cluster: &Cluster, id: usize, path: &str) -> Result<serde_json::Value> {
    let text = fs::read(cluster.lab.host(id).path(path))?;
    Ok(serde_json::from_slice(&text)?)
}
