//! Certificates and SSH in a real cluster: all nodes run `updatecerts` at the same time, nothing is
//! lost, and OpenSSH can log in from every node to every other.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Barrier;
use std::time::Duration;

use anyhow::ensure;
use pvecm::host::Paths;
use pvecm::host::keys::ssh;
use tests::expect::{assert_contains, await_log, await_ok};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::compare::{Rows, read_database};
use tests::lab::corosync::Settings;
use tests::lab::daemon::{MOUNT_POINT, built};
use tests::lab::{Host, Output, Program, available, needs};
use tests::or_skip;
use tests::threads::in_parallel;
use tests::wait::eventually_ok;

const NODES: [usize; 3] = [1, 2, 3];
/// How often all nodes update concurrently.
const ROUNDS: usize = 8;
/// Time limit for an answer of the SSH server, even on a busy machine.
const SERVER_DEADLINE: Duration = Duration::from_secs(30);
/// Exit codes of `pvecm`.
const REFUSED: i32 = 2;
const NO_QUORUM: i32 = 3;

#[test]
fn concurrent_updatecerts_lets_all_nodes_connect() {
    or_skip!(available(&needs::CLUSTER_WITH_SSH));
    let mut settings = Settings::new(NODES.len());
    if settings.messaging.is_empty() {
        settings.messaging = "corosync-lite".to_owned();
    }
    let mut cluster = Cluster::with_settings(&settings).unwrap();
    for host in cluster.lab.hosts() {
        reinstall(host);
    }
    // One node has no RSA host key, and one has an authorized key of an administrator.
    let ok = |id: usize, script: &str| cluster.lab.host(id).run(script);
    ok(2, "rm /etc/ssh/ssh_host_rsa_key*");
    let admin = ok(
        3,
        "ssh-keygen -q -t ed25519 -N '' -C admin -f /tmp/$HOSTNAME.$$ && cat /tmp/$HOSTNAME.$$.pub \
         && rm /tmp/$HOSTNAME.$$*",
    );
    ok(
        3,
        &format!("echo '{}' > /root/.ssh/authorized_keys", admin.trim()),
    );

    update_all(&cluster);
    let keys = wanted_keys(&cluster, &[admin.trim().to_owned()]);
    await_keys(&cluster, &keys);
    certificates_are_good(&cluster);
    a_second_run_writes_nothing(&cluster);
    no_key_is_lost_in_rounds_of_concurrent_updates(&cluster, keys);

    let mut servers: Vec<_> = cluster.lab.hosts().iter().map(serve).collect();
    each_reaches_each(&cluster);
    let server = servers.pop().unwrap();
    let server = a_new_host_key_is_trusted_after_an_update_only(&cluster, server);
    drop((servers, server));
    without_quorum_or_mount_nothing_is_written(&mut cluster);
}

#[test]
fn root_logs_in_without_mount_until_key_is_removed() {
    or_skip!(available(&needs::CLUSTER_WITH_SSH));
    let mut cluster = Cluster::start(2).unwrap();
    let pvecm = built("pvecm", "PVECM_BIN").unwrap();
    let mut services = Vec::new();
    for host in cluster.lab.hosts() {
        reinstall(host);
        // This leaves a link, as on a host with an earlier version.
        assert_eq!(code(&updatecerts(host, "--silent")), 0);
        services.push(serve(host));
        services.push(
            host.start("keys", &pvecm, &["ssh-keys", "--watch"])
                .unwrap(),
        );
    }
    let await_login = |cluster: &Cluster, works: bool| {
        let address = cluster.lab.host(2).address(0);
        let ssh = format!(
            "ssh -F none -i /root/.ssh/admin -o IdentitiesOnly=yes -o BatchMode=yes \
             -o StrictHostKeyChecking=accept-new {address} true"
        );
        await_ok(SERVER_DEADLINE, "the keys of n1 on n2", || {
            let keys = |id| fs::read(cluster.lab.host(id).path("/root/.ssh/authorized_keys"));
            ensure!(keys(1)? == keys(2)?, "they differ");
            let output = cluster.lab.host(1).sh(&ssh)?;
            let is_denied = output.stderr.contains("Permission denied");
            ensure!(
                (output.status.success(), is_denied) == (works, !works),
                "{output:?}"
            );
            Ok(())
        });
    };
    for host in cluster.lab.hosts() {
        let is_copy = || host.sh_ok("test ! -L /root/.ssh/authorized_keys");
        await_ok(SERVER_DEADLINE, "a regular file", is_copy);
    }
    let add = "cd /root/.ssh && ssh-keygen -q -t ed25519 -N '' -C admin -f admin && \
               cat admin.pub >>authorized_keys";
    cluster.lab.host(1).run(add);
    await_login(&cluster, true);

    cluster.pmxcfs[1].take().unwrap().stop().unwrap();
    await_login(&cluster, true);

    cluster.start_pmxcfs(2, &[]).unwrap();
    cluster.await_equal().unwrap();
    let remove = "sed -i '/ admin$/d' /etc/pve/priv/authorized_keys";
    cluster.lab.host(1).run(remove);
    await_login(&cluster, false);
}

/// Puts a host in the state of a new installation: its own host keys and no SSH files of root.
fn reinstall(host: &Host) {
    let script = "rm -rf /root/.ssh /etc/ssh/ssh_host_* && ssh-keygen -A && mkdir -p /run/sshd";
    host.run(script);
    host.run("mkdir -m 700 /root/.ssh");
}

fn updatecerts(host: &Host, args: &str) -> Output {
    let pvecm = built("pvecm", "PVECM_BIN").unwrap();
    host.sh(&format!("{} updatecerts {args}", pvecm.display()))
        .unwrap()
}

fn code(output: &Output) -> i32 {
    output.status.code().unwrap()
}

/// Runs `updatecerts` on all nodes at the same time. Their RSA keys share the processors of this machine, and can
/// take longer than the start of a service may, after which `--silent` gives up with exit code 0.
fn update_all(cluster: &Cluster) {
    let start = Barrier::new(NODES.len());
    in_parallel(cluster.lab.hosts(), |host| {
        start.wait();
        let output = updatecerts(host, "--silent --timeout 600");
        assert_eq!(code(&output), 0, "{}: {output:?}", host.name());
        assert!(!output.stderr.contains("got timeout"), "{output:?}");
        assert_eq!(output.stdout, "", "{output:?}");
    });
}

/// Returns the given keys and those of root on all nodes.
fn wanted_keys(cluster: &Cluster, others: &[String]) -> BTreeSet<String> {
    let own = |host: &Host| fs::read_to_string(host.path("/root/.ssh/id_rsa.pub")).unwrap();
    let own = cluster
        .lab
        .hosts()
        .iter()
        .map(|host| own(host).trim().to_owned());
    own.chain(others.iter().cloned()).collect()
}

/// Waits until all nodes have exactly these lines, without duplicates.
fn await_keys(cluster: &Cluster, keys: &BTreeSet<String>) {
    for id in NODES {
        // Through the symlink, as the SSH server reads it.
        let host = cluster.lab.host(id);
        await_ok(SYNC_DEADLINE, "all keys", || {
            let text = fs::read_to_string(host.path(MOUNT_POINT).join("priv/authorized_keys"))?;
            let found: Vec<_> = text.lines().map(str::to_owned).collect();
            let set: BTreeSet<_> = found.iter().cloned().collect();
            ensure!(set == *keys && found.len() == keys.len(), "{found:#?}");
            Ok(())
        });
        let link = host.run("readlink /root/.ssh/authorized_keys");
        assert_eq!(link.trim(), "/etc/pve/priv/authorized_keys");
    }
}

fn certificates_are_good(cluster: &Cluster) {
    for id in NODES {
        let host = cluster.lab.host(id);
        for other in NODES {
            let address = cluster.lab.host(other).address(0);
            let verify = format!(
                "openssl verify -x509_strict -purpose sslserver -CAfile /etc/pve/pve-root-ca.pem \
                 -verify_hostname n{other} /etc/pve/nodes/n{other}/pve-ssl.pem && \
                 openssl verify -x509_strict -CAfile /etc/pve/pve-root-ca.pem \
                 -verify_ip {address} /etc/pve/nodes/n{other}/pve-ssl.pem"
            );
            await_ok(SYNC_DEADLINE, "a good certificate", || host.sh_ok(&verify));
        }
        let size = "openssl x509 -noout -text -in /etc/pve/pve-root-ca.pem | grep '(4096 bit)'";
        host.run(size);
        let modes = "stat -c '%a %U:%G' /etc/pve/priv/pve-root-ca.key /etc/pve/priv/authkey.key \
                     /etc/pve/priv/authorized_keys /etc/pve/nodes/$HOSTNAME/pve-ssl.key \
                     /root/.ssh/id_rsa /etc/corosync/authkey";
        let expected = "600 root:www-data\n600 root:www-data\n600 root:www-data\n\
                        640 root:www-data\n600 root:root\n400 root:root\n";
        assert_eq!(host.run(modes), expected);
    }
    let serials =
        "for f in /etc/pve/nodes/*/pve-ssl.pem; do openssl x509 -noout -serial -in $f; done";
    let serials = cluster.lab.host(1).run(serials);
    let found: BTreeSet<_> = serials.lines().collect();
    assert_eq!(found.len(), NODES.len(), "{serials}");
}

fn database(host: &Host) -> Rows {
    read_database(&host.database()).unwrap()
}

fn a_second_run_writes_nothing(cluster: &Cluster) {
    cluster.await_equal().unwrap();
    // The database has the version of the whole tree; the files on the node's own disk are compared
    // by inode and mtime.
    let own = "find /root/.ssh /etc/ssh /etc/cron.d -printf '%i %T@ %s %m %p\\n' | sort";
    let state = |host: &Host| (host.run(own), database(host));
    let before: Vec<_> = cluster.lab.hosts().iter().map(state).collect();
    update_all(cluster);
    for host in cluster.lab.hosts() {
        let output = updatecerts(host, "--dry-run");
        assert_eq!(output.stdout, "nothing to do\n", "{output:?}");
    }
    let after: Vec<_> = cluster.lab.hosts().iter().map(state).collect();
    assert_eq!(before, after);
}

/// In each round, every node adds a key that no other node has.
fn no_key_is_lost_in_rounds_of_concurrent_updates(cluster: &Cluster, mut keys: BTreeSet<String>) {
    for round in 0..ROUNDS {
        for host in cluster.lab.hosts() {
            let name = host.name();
            let key = host.run(&format!(
                "cd /root && ssh-keygen -q -t ecdsa -N '' -C 'admin of {name}, {round}' -f k && \
                 mv k.pub .ssh/authorized_keys.org && rm k && cat .ssh/authorized_keys.org"
            ));
            keys.insert(key.trim().to_owned());
        }
        update_all(cluster);
        await_keys(cluster, &keys);
    }
    cluster.await_equal().unwrap();
}

fn serve(host: &Host) -> Program {
    host.start("sshd", Path::new("/usr/sbin/sshd"), &["-D", "-e"])
        .unwrap()
}

/// Runs `hostname` on `to` over SSH from `from`, with the options that `pvecm` uses.
fn log_in(cluster: &Cluster, from: usize, to: usize) -> anyhow::Result<String> {
    let (host, other) = (cluster.lab.host(from), cluster.lab.host(to));
    let root = host.path("/");
    let node = pvecm::host::Host {
        paths: Paths::below(&root),
        name: host.name().parse()?,
    };
    let address: IpAddr = other.address(0).parse()?;
    let line = ssh::command_line(&node, &other.name(), address).join(" ");
    ensure!(line.contains("UserKnownHostsFile="), "no pins: {line}");
    // The host sees its own files below `/`.
    let line = line.replace(
        &format!("{}/etc", root.display().to_string().trim_end_matches('/')),
        "/etc",
    );
    host.sh_ok(&format!("{line} hostname"))
}

fn each_reaches_each(cluster: &Cluster) {
    for from in NODES {
        for to in NODES {
            let name = eventually_ok(SERVER_DEADLINE, "a login", || log_in(cluster, from, to));
            assert_eq!(name.unwrap(), format!("n{to}\n"), "from n{from}");
        }
    }
}

fn a_new_host_key_is_trusted_after_an_update_only(cluster: &Cluster, old: Program) -> Program {
    let host = cluster.lab.host(3);
    log_in(cluster, 1, 3).unwrap();
    old.kill();
    host.run("rm /etc/ssh/ssh_host_* && ssh-keygen -A");
    let server = serve(host);
    await_ok(SERVER_DEADLINE, "a refused host key", || {
        let error = log_in(cluster, 1, 3).unwrap_err().to_string();
        ensure!(error.contains("Host key verification failed"), "{error}");
        Ok(())
    });
    assert_eq!(code(&updatecerts(host, "")), 0);
    await_ok(SERVER_DEADLINE, "a login", || log_in(cluster, 1, 3));
    server
}

fn without_quorum_or_mount_nothing_is_written(cluster: &mut Cluster) {
    cluster.lab.isolate(3).unwrap();
    cluster.await_writable(3, false).unwrap();
    let host = cluster.lab.host(3);
    host.run("rm /root/.ssh/config");
    let before = database(host);
    let silent = updatecerts(host, "--silent --timeout 2");
    assert_eq!(code(&silent), 0, "{silent:?}");
    assert_contains(&silent.stderr, "no quorum (yet)");
    // Steps that do not need quorum are still done.
    host.run("test -s /root/.ssh/config");
    let loud = updatecerts(host, "--force --timeout 2");
    assert_eq!(code(&loud), NO_QUORUM, "{loud:?}");
    assert_eq!(database(host), before);

    // It is enough if quorum is reached while the command waits.
    host.run("rm /etc/ssh/ssh_host_ecdsa_key*");
    let pvecm = built("pvecm", "PVECM_BIN").unwrap();
    let waiting = host.start("updatecerts", &pvecm, &["updatecerts"]).unwrap();
    await_log(SYNC_DEADLINE, &waiting, "get quorate");
    cluster.lab.heal().unwrap();
    let ended = waiting.wait(SYNC_DEADLINE).unwrap();
    assert!(ended.success(), "{ended}: {}", waiting.log_tail());
    let pins = fs::read_to_string(cluster.path(3, "nodes/n3/ssh_known_hosts")).unwrap();
    assert_eq!(pins.lines().count(), 2, "{pins}");

    let daemon = cluster.pmxcfs[2].take().unwrap();
    daemon.stop().unwrap();
    let host = cluster.lab.host(3);
    for args in ["", "--silent", "--dry-run"] {
        let output = updatecerts(host, args);
        assert_eq!(code(&output), REFUSED, "{args}: {output:?}");
        assert_contains(&output.stderr, "not mounted");
    }
    let beneath = host.run("ls -A /etc/pve");
    assert_eq!(beneath, "");
}
