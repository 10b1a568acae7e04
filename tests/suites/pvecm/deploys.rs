//! A deployed share on one host with units: from `share --adopt` to `restore-host`.

use tests::expect::assert_contains;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::support::{await_text, fresh};

const DESCRIBE: &str = "find . -printf '%p %y %m %u:%g %l\\n' -type f -exec cksum {} + | sort";

/// A host whose service `web` reads `/etc/web`, as its package has left it. Test hosts know no templates.
fn host() -> Option<PveLab> {
    let nodes = fresh(&[Lite])?;
    let install = |name: &str, text: &str| nodes.install_unit(1, name, text).unwrap();
    let watch = include_str!("../../../systemd/pmxcfs-watch@.service");
    install(
        "pmxcfs-watch@web",
        &watch
            .replace("-- %i", "--stay-up 0 %i")
            .replace("%i", "web"),
    );
    for hook in ["check", "probe"] {
        install(
            &format!("pmxcfs-{hook}@web"),
            "Type=oneshot\nExecStart=/bin/true\n",
        );
    }
    install(
        "web",
        "ExecStart=/bin/sleep infinity\nExecReload=/bin/cp /etc/web/enabled /run/web.reloaded\n",
    );
    sh(
        &nodes,
        "mkdir /etc/web; cd /etc/web; echo packaged >site; ln -s site enabled
         head -c 9 /dev/urandom >key; chown www-data key; chmod 640 key; systemctl start web",
    );
    Some(nodes)
}

fn sh(nodes: &PveLab, script: &str) -> String {
    nodes
        .host(1)
        .run(&format!("set -e; umask 022; exec 2>&1; {script}"))
}

fn describe(nodes: &PveLab, directory: &str) -> String {
    sh(nodes, &format!("cd {directory}; {DESCRIBE}"))
}

#[test]
fn directory_is_adopted_deployed_and_restored_on_a_new_host() {
    let nodes = &or_skip!(host());
    let packaged = describe(nodes, "/etc/web");
    assert_contains(
        &sh(nodes, "! pmxcfs share web /etc/web"),
        "take it over with --adopt",
    );
    let said = sh(nodes, "! pmxcfs share web /etc/web --adopt --probe false");
    assert_contains(&said, "nothing was changed");
    sh(
        nodes,
        "test ! -e /etc/pve/web -a ! -e /etc/pve/priv/pmxcfs-revisions/web",
    );
    assert_eq!(describe(nodes, "/etc/web"), packaged);

    sh(
        nodes,
        "pmxcfs share web /etc/web --adopt --check '! grep -H typo /etc/web/enabled'",
    );
    assert_eq!(describe(nodes, "/etc/web"), packaged);
    let said = sh(
        nodes,
        "cp -a /etc/web /root; echo typo >/root/web/site; ! pmxcfs deploy web /root/web",
    );
    // The units of test hosts cannot redirect their output, so only real hosts name the file by the admin's path.
    assert_contains(&said, "nothing was deployed, because the check failed");
    assert_contains(&said, "web/enabled:typo");
    let said = sh(
        nodes,
        "echo new >/root/web/site; pmxcfs deploy web /root/web; cat /run/web.reloaded",
    );
    assert_contains(&said, "after 1 change\nnew\n");
    let deployed = describe(nodes, "/root/web");
    assert_eq!(describe(nodes, "/etc/web"), deployed);

    sh(nodes, "pmxcfs backup /root/backup.tar.gz");
    let new = &or_skip!(host());
    let backup = "/root/backup.tar.gz";
    std::fs::copy(nodes.host(1).path(backup), new.host(1).path(backup)).unwrap();
    sh(new, "pmxcfs restore-host /root/backup.tar.gz");
    await_text(new, &[1], "/run/web.reloaded", "new");
    assert_eq!(describe(new, "/etc/web"), deployed);
    assert_eq!(
        sh(new, "cat /var/lib/pmxcfs-shares/web/edited/*/site"),
        "packaged\n"
    );
}
