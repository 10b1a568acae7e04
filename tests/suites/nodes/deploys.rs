//! `pmxcfs deploy` on three nodes. A script stands in for systemd, so whatever depends on real units is in
//! `tests/packages/deploy.sh`.

use std::path::Path;

use anyhow::ensure;
use serde_json::Value;
use tests::expect::{assert_contains, await_ok};
use tests::lab::Program;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::daemon::binary;
use tests::or_skip;

use crate::support::{NODES, sh, three_nodes};

/// All units are up, and all checks pass. The probe fails if the copy has a file with the host's name, and waits for
/// a lock on `/run/gate`.
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in
show*) printf 'LoadState=loaded\nActiveState=active\nBindReadOnlyPaths=staged\n' ;;
restart*probe*) flock /run/gate test ! -e "/var/lib/copy/$(hostname)" ;;
esac
"#;
const SETTINGS: &str = r#"{"directory": "/var/lib/copy", "units": [], "probe": "true"}"#;
/// A source with all that the mount cannot hold.
const SOURCE: &str = "mkdir -p /root/app; cd /root/app; mkdir available enabled; mkdir -m 700 keys
    echo one >available/site; ln -s ../available/site enabled/site; yes | head -c 2500000 >large
    install -m 600 /etc/hosts keys/key; install -m 640 -g www-data /etc/hosts passwords
    install -m 400 -o www-data /etc/hosts own";
const DESCRIBE: &str = "find . -printf '%p %y %m %u:%g %l\\n' -type f -exec cksum {} + | sort";

/// Three nodes that share `app`, at first as a directory with one file.
struct Nodes {
    _watches: [Program; 3],
    cluster: Cluster,
}

impl Nodes {
    fn new() -> Option<Self> {
        let cluster = three_nodes()?;
        sh(
            &cluster,
            1,
            "mkdir /etc/pve/app; echo edited >/etc/pve/app/file",
        );
        let program = binary().unwrap();
        let watches = NODES.map(|id| {
            let host = cluster.lab.host(id);
            host.run(&format!(
                "set -e; mkdir -p /etc/pmxcfs-shares /var/lib/mock; echo '{SETTINGS}' >/etc/pmxcfs-shares/app.json
                 cat >/var/lib/mock/systemctl <<'END'\n{SYSTEMCTL}END\nchmod +x /var/lib/mock/systemctl"
            ));
            let script = r#"PATH=/var/lib/mock:$PATH exec "$0" rollout app"#;
            let args = ["-c", script, program.to_str().unwrap()];
            host.start("watch", Path::new("/bin/sh"), &args).unwrap()
        });
        let nodes = Self {
            _watches: watches,
            cluster,
        };
        nodes.await_current();
        nodes.sh(1, SOURCE);
        Some(nodes)
    }

    fn sh(&self, id: usize, script: &str) -> String {
        let script = format!("PATH=/var/lib/mock:$PATH; umask 022; exec 2>&1; {script}");
        sh(&self.cluster, id, &script)
    }

    /// Waits until all nodes are current, and returns what `pmxcfs shares` says then.
    fn await_current(&self) -> Value {
        await_ok(SYNC_DEADLINE, "the end of the rollout", || {
            let view: Value = serde_json::from_str(&self.sh(2, "pmxcfs shares --json"))?;
            let is_current = (0..3).all(|at| view[0]["nodes"][at]["state"] == "current");
            ensure!(
                is_current,
                "{view}\n{}",
                self.cluster.lab.host(1).log("watch")
            );
            Ok(view[0].clone())
        })
    }

    fn source(&self) -> String {
        self.sh(1, &format!("cd /root/app; {DESCRIBE}"))
    }

    #[track_caller]
    fn assert_copies(&self, expected: &str) {
        for id in NODES {
            assert_eq!(
                self.sh(id, &format!("cd /var/lib/copy; {DESCRIBE}")),
                expected,
                "n{id}"
            );
        }
    }

    /// The number of the last version of the pointer in the history.
    fn last_version(&self) -> String {
        let listed = self.sh(1, "pmxcfs history app");
        let last = listed.lines().rfind(|line| line.contains("current"));
        let last = last.unwrap_or_else(|| panic!("{listed}"));
        assert_contains(last, "root  pmxcfs");
        last.split_whitespace().next().unwrap().to_owned()
    }
}

#[test]
fn deploy_reaches_all_copies_and_the_history_undoes_it() {
    let nodes = or_skip!(Nodes::new());
    let edited = nodes.sh(1, &format!("cd /var/lib/copy; {DESCRIBE}"));
    let before = nodes.sh(1, "echo >/etc/pve/mark; stat -c %i /etc/pve/mark");
    assert_contains(
        &nodes.sh(1, "! pmxcfs deploy app /root/app"),
        "add --allow mount",
    );
    let said = nodes.sh(1, "SUDO_USER=alice pmxcfs deploy --force app /root/app");
    for line in [
        "delete  file\n",
        "create  passwords (0640 root:www-data)\n",
        "n3: current\n",
    ] {
        assert_contains(&said, line);
    }
    let (first, version) = (nodes.source(), nodes.last_version());
    nodes.assert_copies(&first);
    assert_contains(
        &nodes.sh(3, "pmxcfs shares"),
        "deployed by alice on n1 at 20",
    );

    // The watches report their disks at once, and even the same files replace the edits.
    for id in NODES {
        nodes.sh(id, "echo mine >/var/lib/copy/available/site~");
    }
    let said = nodes.sh(1, "! pmxcfs deploy app /root/app");
    assert_contains(
        &said,
        "remove  available/site~ (it was added or changed on n3)",
    );
    nodes.sh(1, "pmxcfs deploy --allow edits app /root/app");
    nodes.assert_copies(&first);

    nodes.sh(
        1,
        "cd /root/app; rm own; echo two >available/site; pmxcfs deploy app .",
    );
    nodes.assert_copies(&nodes.source());
    nodes.sh(
        2,
        &format!("pmxcfs history restore app {version}; pmxcfs shares wait app"),
    );
    nodes.assert_copies(&first);
    let said = nodes.sh(1, "! pmxcfs deploy app /root/app");
    assert_contains(&said, "this would undo the change of 'available/site'");

    // No restore opens a file that a later deploy has closed.
    nodes.sh(
        1,
        "cd /root/app; chmod 600 passwords; pmxcfs deploy --allow outdated app .",
    );
    let (closed, pointer) = (nodes.source(), nodes.sh(1, "cat /etc/pve/app"));
    let refusal = "with that deploy, more users could read './passwords'";
    let said = nodes.sh(2, &format!("! pmxcfs history restore app {version}"));
    assert_contains(&said, refusal);
    let next = version.parse::<u64>().unwrap() + 1;
    let undo = format!("pmxcfs history restore /etc/pve --yes --before {next}");
    assert_contains(&nodes.sh(2, &undo), refusal);
    assert_eq!(nodes.sh(1, "cat /etc/pve/app"), pointer);
    nodes.assert_copies(&closed);
    nodes.sh(2, "pmxcfs deploys undo --allow readers app 2");
    nodes.assert_copies(&first);
    let recorded = nodes.sh(1, "pmxcfs history /etc/pve/priv");
    assert!(!recorded.contains("revisions"), "{recorded}");

    // An undo of the whole tree brings the directory back, and keeps the revisions for its own undo.
    let undo = format!("pmxcfs history restore /etc/pve --delete --yes --before {before}");
    nodes.sh(1, &undo);
    nodes.await_current();
    nodes.assert_copies(&edited);
    nodes.sh(
        1,
        &format!("rm -r /etc/pve/app; pmxcfs history restore app {version}"),
    );
    nodes.await_current();
    nodes.assert_copies(&first);
}

#[test]
fn failed_deploy_is_set_back_even_if_the_command_is_killed() {
    let nodes = or_skip!(Nodes::new());
    nodes.sh(1, "pmxcfs deploy --force app /root/app");
    let (good, pointer) = (nodes.source(), nodes.await_current()["deploy"].clone());
    // On a slow host, the command says on standard error what it waits for.
    let errors = nodes.sh(
        1,
        "touch /root/app/n3; pmxcfs deploy --json app /root/app >/root/said || test $? = 1",
    );
    let is_wait = |line: &str| line.starts_with("pmxcfs: waiting for ");
    assert!(errors.lines().all(is_wait), "{errors}");
    let said: Value = serde_json::from_str(&nodes.sh(1, "cat /root/said")).unwrap();
    assert_eq!(said["result"], "failed");
    nodes.assert_copies(&good);

    // The probe on n2 waits for the gate, so the command cannot end before it is killed.
    let script = format!(
        "exec 3>/run/gate; flock 3; cp -a /var/lib/copy /root/app; touch /root/app/n2
         mkfifo /run/said; '{}' deploy app /root/app >/run/said 3>&- & exec 4</run/said
         grep -q -m 1 'n2: in-turn' <&4; kill -KILL $!",
        binary().unwrap().display()
    );
    nodes.sh(2, &script);
    let view = nodes.await_current();
    assert_eq!(
        (&view["deploy"], &view["failed_deploy"]["node"]),
        (&pointer, &"n2".into())
    );
    nodes.assert_copies(&good);
}

#[test]
fn backup_brings_a_deploy_back_with_its_revision() {
    let nodes = or_skip!(Nodes::new());
    nodes.sh(
        1,
        "pmxcfs deploy --force app /root/app; pmxcfs backup /root/backup.db",
    );
    let saved = nodes.source();
    nodes.sh(
        1,
        "cd /root/app; rm own; pmxcfs deploy app .; rm -r /etc/pve/priv/pmxcfs-revisions",
    );
    nodes.sh(1, "pmxcfs replace --yes /root/backup.db");
    nodes.await_current();
    nodes.assert_copies(&saved);

    let version = nodes.last_version();
    let hash = nodes.sh(1, "grep -oE '[0-9a-f]{64}' /etc/pve/app");
    nodes.sh(2, "pmxcfs deploys get app /root/app; echo hunter2 >/root/app/new; pmxcfs deploy app /root/app");
    assert_eq!(
        nodes.sh(3, "pmxcfs deploys diff app"),
        "create  new (0644 root:root)\n1 change\n"
    );
    nodes.sh(3, "pmxcfs deploys undo app");
    nodes.assert_copies(&saved);
    assert_contains(
        &nodes.sh(1, "pmxcfs deploys app"),
        "current, has the files of",
    );
    assert_contains(
        &nodes.sh(1, "cat /etc/pve/.clusterlog"),
        "app gets revision",
    );

    // No command brings a pointer back without its revision, and none forgets only the pointer.
    nodes.sh(1, "pmxcfs deploy --force app /root/app");
    let revisions = "/etc/pve/priv/pmxcfs-revisions/app+chunks";
    nodes.sh(1, &format!("rm {revisions}/{}.index", hash.trim()));
    let said = nodes.sh(1, &format!("! pmxcfs history restore app {version}"));
    assert_contains(&said, "are no longer stored");
    nodes.sh(1, &format!("grep -rq hunter2 {revisions}"));
    // Its exit code is about the backups that `replace` has made.
    let said = nodes.sh(1, "pmxcfs history forget --yes app || true");
    assert_contains(&said, "earlier revisions deleted");
    nodes.sh(1, &format!("! grep -r hunter2 {revisions}"));
    nodes.sh(1, "pmxcfs replace --yes /root/backup.db app");
    nodes.await_current();
    nodes.assert_copies(&saved);
}
