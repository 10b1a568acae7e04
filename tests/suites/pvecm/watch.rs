//! `pmxcfs watch`, and watches without a copy for nginx and dnsmasq. A copy needs a real systemd: see
//! `tests/packages/shares.sh`.

use std::fs;

use anyhow::ensure;
use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::{LOGS, PveLab};
use tests::or_skip;

use crate::support::{await_text, cluster};

/// Debian's unit, without the quotes that test hosts do not know.
const NGINX: &str = "[Service]\nType=forking\nPIDFile=/run/nginx.pid\nExecStart=/usr/sbin/nginx\n\
                     ExecReload=/usr/sbin/nginx -s reload\n";
/// As in Debian, it reads its directory of settings and drops root's rights.
const DNSMASQ: &str = "[Service]\nType=forking\nPIDFile=/run/dnsmasq.pid\nExecStart=/usr/sbin/dnsmasq \
                       -x /run/dnsmasq.pid -u dnsmasq -7 /etc/dnsmasq.d --no-resolv\n\
                       ExecReload=/bin/kill -HUP $MAINPID\n";
const DNSMASQ_SETUP: &str = "groupadd --system --force dnsmasq && pmxcfs access set dnsmasq dnsmasq 0640 && \
                             printf 'group=dnsmasq\\naddn-hosts=/etc/pve/dnsmasq\\n' > /etc/dnsmasq.d/cluster.conf && \
                             systemctl restart dnsmasq && systemctl start pmxcfs-watch@dnsmasq";
const UNIT: &str = include_str!("../../../systemd/pmxcfs-watch@.service");

/// The commands of a recipe; test hosts know no templates, and start nothing on `enable`.
fn recipe(title: &str) -> String {
    let manual = include_str!("../../../docs/reference/shares.md");
    let (_, section) = manual.split_once(&format!("\n## {title}\n")).unwrap();
    let section = section.split("\n#").next().unwrap();
    let commands = section.lines().filter_map(|line| line.strip_prefix("    "));
    commands
        .collect::<Vec<_>>()
        .join(" && ")
        .replace("enable --now", "start")
}

/// Test hosts have no checks or probes, and their services cannot fail later.
fn install_watch(nodes: &PveLab, id: usize, name: &str) {
    let watch = UNIT.replace("-- %i", "--stay-up 0 %i").replace("%i", name);
    for (unit, text) in [
        ("watch", &*watch),
        ("check", "ExecStart=/bin/true"),
        ("probe", "ExecStart=/bin/true"),
    ] {
        let unit = format!("pmxcfs-{unit}@{name}");
        nodes.install_unit(id, &unit, text).unwrap();
    }
}

/// The site is read by nginx's master process, as root, and the page by a worker.
fn publish(nodes: &PveLab, id: usize, text: &str) {
    fs::write(nodes.path(id, format!("nginx/{text}.html")), text).unwrap();
    let site = format!("server {{ listen 8080; root /etc/pve/nginx; index {text}.html; }}\n");
    fs::write(nodes.path(id, "nginx/site.conf"), site).unwrap();
}

fn await_served(nodes: &PveLab, ids: &[usize], text: &str) {
    for id in ids {
        await_ok(SYNC_DEADLINE, &format!("'{text}' from n{id}"), || {
            let served = nodes.host(*id).sh_ok("curl -s http://127.0.0.1:8080/")?;
            ensure!(served == text, "{served}\n{}", nodes.logs(*id));
            Ok(())
        });
    }
}

/// A watcher in the group of the mount, and a command that gets the names as its input.
fn watchers_see_what_they_may(nodes: &PveLab) {
    let group = "setpriv --reuid www-data --regid www-data --clear-groups";
    // Only root can enter the directory with the programs.
    let copy = "cp -L /usr/bin/pmxcfs /run/pmxcfs && chmod 755 /run/pmxcfs";
    nodes.host(2).run(copy);
    for (name, command) in [
        (
            "user",
            format!("{group} /run/pmxcfs watch --initial --json /etc/pve"),
        ),
        (
            "names",
            "pmxcfs watch --initial nginx priv/secret -- cat".to_owned(),
        ),
    ] {
        let unit = format!("[Service]\nExecStart={command}\n");
        nodes.install_unit(2, name, &unit).unwrap();
    }
    publish(nodes, 1, "first");
    nodes.host(2).run("systemctl start user names");
    let [user, names] = ["user", "names"].map(|name| format!("{LOGS}/{name}.log"));
    for log in [&user, &names] {
        await_text(nodes, &[2], log, "/etc/pve/nginx/site.conf");
    }
    for path in ["priv/secret", "nginx/$(a) \n b"] {
        fs::write(nodes.path(1, path), "x").unwrap();
    }
    await_text(nodes, &[2], &names, "/etc/pve/priv/secret\0");
    await_text(nodes, &[2], &names, "/etc/pve/nginx/$(a) \n b\0");
    let event = r#""path":"/etc/pve/nginx/$(a) \n b","type":"file"}"#;
    await_text(nodes, &[2], &user, event);
    let seen = fs::read_to_string(nodes.host(2).path(user)).unwrap();
    assert!(!seen.contains("/priv"), "{seen}");
    nodes.host(2).run("systemctl stop user names");
}

/// The lines of `pvecm doctor` about who can read the files.
fn access_findings(nodes: &PveLab, id: usize) -> String {
    let report = nodes.try_pvecm(id, "doctor").unwrap().stdout;
    let is_about_it = |line: &&str| {
        let words = Vec::from_iter(line.split_whitespace().skip(1).take(2));
        matches!(words[..], ["access", "/etc/pve:" | "rules:"])
    };
    Vec::from_iter(report.lines().filter(is_about_it)).join("\n")
}

/// The third node does not run it, and so lacks the group.
fn dnsmasq_reads_its_directory(nodes: &PveLab) {
    for id in [1, 2] {
        nodes.install_unit(id, "dnsmasq", DNSMASQ).unwrap();
        install_watch(nodes, id, "dnsmasq");
        let host = nodes.host(id);
        host.run("mkdir -p /etc/dnsmasq.d; rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 > /etc/resolv.conf");
        host.run(DNSMASQ_SETUP);
    }
    for address in ["192.0.2.1", "192.0.2.2"] {
        fs::write(
            nodes.path(3, "dnsmasq/hosts"),
            format!("{address} printer.test\n"),
        )
        .unwrap();
        for id in [1, 2] {
            await_ok(SYNC_DEADLINE, &format!("{address} from n{id}"), || {
                let found = nodes.host(id).sh_ok("getent ahostsv4 printer.test")?;
                ensure!(found.starts_with(address), "{found}");
                Ok(())
            });
        }
    }
    assert!(!access_findings(nodes, 1).contains("warn"));
    nodes
        .host(3)
        .run("sed -i /^dnsmasq:/d /etc/group; echo 'd g 0666' >> /etc/pve/priv/pmxcfs-access.conf");
    let found = access_findings(nodes, 3);
    assert_contains(&found, "this host has no group 'dnsmasq'");
    assert_contains(&found, "line 3 is not a rule");
}

#[test]
fn services_follow_changes_from_all_nodes() {
    let mut nodes = or_skip!(cluster(&[Lite, Lite, Lite], 1));
    for id in 1..=3 {
        nodes.install_unit(id, "nginx", NGINX).unwrap();
        install_watch(&nodes, id, "nginx");
        let own = "mount -t tmpfs nginx /var/log/nginx && mount -t tmpfs nginx /var/lib/nginx";
        nodes
            .host(id)
            .run(&format!("{own} && systemctl start nginx"));
        if id == 2 {
            assert_contains(&access_findings(&nodes, id), "warn");
            watchers_see_what_they_may(&nodes);
        }
        // The recipe is for plain hosts, and this is the advice for others.
        let advice = "echo 'group = root' >>/etc/pmxcfs.conf && systemctl restart pve-cluster";
        nodes.host(id).run(advice);
        nodes.pvecm(id, "wait-quorum --timeout 60");
        nodes.host(id).run(&recipe("Without a local copy"));
        nodes.await_online(&[1, 2, 3]).unwrap();
    }
    for (id, text) in [(1, "one"), (2, "two")] {
        publish(&nodes, id, text);
        await_served(&nodes, &[1, 2, 3], text);
    }
    let view = nodes
        .host(3)
        .sh_ok("pmxcfs shares wait --timeout 60 nginx")
        .unwrap();
    assert_eq!(view.matches("current  latest").count(), 3, "{view}");
    let found = access_findings(&nodes, 2);
    assert!(
        found.contains("all apply") && !found.contains("warn"),
        "{found}"
    );
    let key =
        "setpriv --reuid www-data --regid www-data --clear-groups cat /etc/pve/local/pve-ssl.key";
    assert_contains(&nodes.host(1).sh(key).unwrap().stderr, "Permission denied");
    dnsmasq_reads_its_directory(&nodes);

    nodes.host(2).run("systemctl stop pve-cluster");
    publish(&nodes, 1, "stopped");
    nodes.host(2).run("systemctl start pve-cluster");
    await_served(&nodes, &[1, 2, 3], "stopped");

    nodes.await_online(&[1, 2, 3]).unwrap();
    // A node that is isolated while it releases the lock would keep it for two minutes.
    await_ok(SYNC_DEADLINE, "the end of the last turn", || {
        ensure!(!nodes.path(1, "priv/lock/pmxcfs-watch@nginx").exists());
        Ok(())
    });
    nodes.lab.isolate(3).unwrap();
    nodes.await_online(&[1, 2]).unwrap();
    publish(&nodes, 1, "isolated");
    nodes.lab.heal().unwrap();
    await_served(&nodes, &[1, 2, 3], "isolated");
}
