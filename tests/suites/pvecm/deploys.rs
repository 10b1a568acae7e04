//! A deployed share on hosts with units: from `share --adopt` to `restore-host`.

use std::thread;

use tests::expect::{assert_contains, await_true};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::support::{await_text, cluster, fresh};

const DESCRIBE: &str = "find . -printf '%p %y %m %u:%g %l\\n' -type f -exec cksum {} + | sort";

fn host() -> Option<PveLab> {
    fresh(&[Lite]).inspect(|nodes| install_web(nodes, 1, ""))
}

/// Gives a host the service `web`, which reads `/etc/web` as its package has left it. Test hosts know no templates.
/// `wrapper` comes before the command of the watch.
pub(crate) fn install_web(nodes: &PveLab, id: usize, wrapper: &str) {
    let install = |name: &str, text: &str| nodes.install_unit(id, name, text).unwrap();
    let watch = include_str!("../../../systemd/pmxcfs-watch@.service");
    install(
        "pmxcfs-watch@web",
        &watch
            .replace("ExecStart=", &format!("ExecStart={wrapper}"))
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
    sh_on(
        nodes,
        id,
        "mkdir /etc/web; cd /etc/web; echo packaged >site; ln -s site enabled
         head -c 9 /dev/urandom >key; chown www-data key; chmod 640 key; systemctl start web",
    );
}

fn sh(nodes: &PveLab, script: &str) -> String {
    sh_on(nodes, 1, script)
}

pub(crate) fn sh_on(nodes: &PveLab, id: usize, script: &str) -> String {
    nodes
        .host(id)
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
    assert_contains(&said, "deployed 1 change;");
    assert_contains(&said, "\nnew\n");
    let deployed = describe(nodes, "/root/web");
    assert_eq!(describe(nodes, "/etc/web"), deployed);

    // A rollout that has stopped here can be tried with other options.
    sh(
        nodes,
        "pmxcfs share web /etc/web --probe 'test ! -e /run/broken'; touch /run/broken; echo >/etc/web/edit",
    );
    sh(
        nodes,
        "pmxcfs deploy --force web /root/web || pmxcfs shares | grep 'n1 *failed'",
    );
    sh(
        nodes,
        "! pmxcfs share web /etc/web --probe false; pmxcfs shares wait web || test $? = 1",
    );
    let said = sh(
        nodes,
        "pmxcfs share web /etc/web --restart; pmxcfs shares wait web",
    );
    assert_contains(&said, "web no longer has \"--probe 'test");
    assert_contains(
        &sh(nodes, "pmxcfs share web /etc/web"),
        "no longer has '--restart'",
    );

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

/// Both commands find no share. The first one makes the deploy, and fails only after the second has taken that.
#[test]
fn failure_of_one_of_two_adoptions_at_once_leaves_the_other_its_deploy() {
    let nodes = &or_skip!(cluster(&[Lite, Lite], 1));
    install_web(nodes, 1, "/bin/sh /root/gated ");
    install_web(nodes, 2, "");
    let (lock, packaged) = (
        "/etc/pve/priv/lock/pmxcfs-watch@web",
        describe(nodes, "/etc/web"),
    );
    sh(
        nodes,
        &format!(
            r#"mkfifo /run/gate; echo 'cat /run/gate; exec "$@"' >/root/gated; mkdir -p {lock}"#
        ),
    );
    let await_waiters = |list: &str| {
        await_true(SYNC_DEADLINE, list, || {
            sh(nodes, "pmxcfs locks").contains(&format!("Z  {list}\n"))
        });
    };
    thread::scope(|scope| {
        let first = scope.spawn(|| sh(nodes, "! pmxcfs share web /etc/web --adopt --probe false"));
        await_waiters("n1");
        let second =
            scope.spawn(|| sh_on(nodes, 2, "pmxcfs share web /etc/web --adopt --allow edits"));
        await_waiters("n1, n2");
        sh(nodes, &format!("rmdir {lock}"));
        let second = second.join();
        sh(nodes, ": >/run/gate");
        assert_contains(&second.unwrap(), "has the deployed files");
        assert_contains(&first.join().unwrap(), "the probe failed");
    });
    assert_eq!(
        sh_on(nodes, 2, &format!("cd /etc/web; {DESCRIBE}")),
        packaged
    );
    let said = sh(
        nodes,
        "cp -a /etc/web /root; echo new >/root/web/site; pmxcfs deploy web /root/web",
    );
    assert_contains(&said, "n2: current");
    assert_contains(&said, "deployed 1 change;");

    // Each host has its own key, which only consent or an exclusion lets it take over.
    sh_on(nodes, 2, "pmxcfs unshare web; echo own >/etc/web/key");
    for options in ["", "--dry-run"] {
        let said = sh_on(
            nodes,
            2,
            &format!("! pmxcfs share web /etc/web --adopt {options}"),
        );
        assert_contains(&said, "replace key (it differs on n2)\n");
    }
    let adopt = "pmxcfs share web /etc/web --adopt --exclude key";
    assert_contains(
        &sh_on(nodes, 2, &format!("! {adopt}")),
        "does not exclude all of that",
    );
}

#[test]
fn adoption_with_an_exclusion_writes_the_rules() {
    let nodes = &or_skip!(host());
    let adopt = "pmxcfs share web /etc/web --adopt --exclude key --exclude state/";
    sh(nodes, "install -d -m 770 -o www-data /etc/web/state");
    sh(
        nodes,
        &format!("{adopt} --dry-run; test ! -e /etc/pve/web -a ! -e /etc/web/.pmxcfs-deploy"),
    );
    let said = sh(
        nodes,
        &format!("{adopt}; {adopt}; cd /etc/web; cat .pmxcfs-deploy; stat -c '%a %U' key state"),
    );
    assert_contains(
        &said,
        "key exclude\nstate/ exclude\n640 www-data\n770 www-data\n",
    );
}
