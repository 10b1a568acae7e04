//! The web page of `pvecm serve`, used in a browser as an administrator does.
//!
//! With `PICTURES=$PWD/docs`, the tests take the manual's pictures; compress them with `pngquant`. With `VIEWS=DIR`, they
//! take one of each view, wide and on a phone.

use std::fs;
use std::path::PathBuf;

use tests::lab::corosync::Messaging;
use tests::lab::services::PveLab;
use tests::lab::{Requirement, available};
use tests::or_skip;
use tests::threads::in_parallel;

use crate::joining::{PASSWORD, serve};
use crate::plain::make_plain;
use crate::support::{create, downloaded, fresh, step};

/// The browser script, and the packages that it needs.
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/pvecm/page");

/// Chromium, and the library that controls it.
struct Browser {
    library: PathBuf,
}

impl Browser {
    fn find() -> Option<Self> {
        let directory = downloaded("page", "page/package-lock.json")?;
        let library = directory.join("node_modules/playwright-core/index.mjs");
        available(&[Requirement::Browser]).then_some(Self { library })
    }

    /// Runs a part of the script on a node; it must succeed.
    fn run(&self, nodes: &PveLab, on: usize, part: &str, ids: &[usize]) {
        let addresses: Vec<_> = ids.iter().map(|id| nodes.host(*id).address(0)).collect();
        let pictures = std::env::var("PICTURES").unwrap_or_default();
        let views = std::env::var("VIEWS").unwrap_or_default();
        let command = format!(
            "PLAYWRIGHT={} PASSWORD='{PASSWORD}' PICTURES='{pictures}' VIEWS='{views}' node \
             {SCRIPTS}/cluster.js {part} {}",
            self.library.display(),
            addresses.join(" ")
        );
        let output = nodes.host(on).sh(&command).unwrap();
        eprint!("{}", output.stdout);
        let logs = || (1..=3).map(|id| nodes.logs(id)).collect::<String>();
        assert!(output.status.success(), "{}\n{}", output.stderr, logs());
    }
}

/// Changes six files on both sides of local mode, and removes a directory.
fn cause_conflicts(nodes: &PveLab) {
    let write = |id, text: &str| {
        for name in ["motd", "issue", "vpn", "priv/token", "nodes/n9/pve-ssl.pem"] {
            fs::write(nodes.path(id, name), format!("{text}\n")).unwrap();
        }
    };
    let settings = |id, text: &str| fs::write(nodes.path(id, "settings"), text).unwrap();
    fs::create_dir(nodes.path(1, "nodes/n9")).unwrap();
    write(1, "base");
    settings(1, "a: 1\n\nb: 1\n");
    nodes.host(1).run(
        "cd /etc/pve && mkdir -p site/sub && echo a >site/a && echo b >site/sub/b && echo secret >site/tls.key",
    );
    nodes
        .host(3)
        .run("systemctl stop pve-cluster corosync && pmxcfs -l");
    write(3, "offline");
    settings(3, "a: 1\n\nb: 3\n");
    nodes.await_online(&[1, 2]).unwrap();
    write(1, "cluster");
    settings(1, "a: 2\n\nb: 1\n");
    nodes.host(1).run("mv /etc/pve/vpn /etc/pve/priv/");
    nodes
        .host(3)
        .run("kill $(cat /run/pve-cluster.pid) && systemctl start corosync pve-cluster");
    nodes.await_online(&[1, 2, 3]).unwrap();
    nodes.host(1).run("rm -r /etc/pve/site");
}

/// Makes two deploys, and writes what a watch on this node would report.
fn report_nginx(nodes: &PveLab, id: usize) {
    let report =
        r#"{"state":"blocked","detail":"there is no unit <b>","copy":"/etc/nginx/cluster"}"#;
    let dir = nodes.path(1, "priv/pmxcfs-rollouts");
    fs::create_dir(&dir).unwrap();
    // Without a watch, only the next command finds that a deploy has ended.
    nodes.host(1).run(&format!(
        r#"set -e; umask 022; mkdir /root/nginx; cd /root/nginx; files=none
           for name in first second second; do
               echo '{{"copy":"/etc/nginx","files":"revision:'$files'"}}' >/etc/pve/priv/pmxcfs-rollouts/nginx+n{id}.tmp.0
               echo secret >$name; pmxcfs deploy --timeout 0 nginx . || test $? = 75
               files=$(grep -oE '[0-9a-f]{{64}}' /etc/pve/nginx)
           done"#
    ));
    fs::write(dir.join(format!("nginx+n{id}.tmp.0")), report).unwrap();
}

#[test]
fn page_creates_cluster_and_removes_node() {
    let browser = or_skip!(Browser::find());
    let Some(mut nodes) = fresh(&[Messaging::Lite; 3]) else {
        return;
    };
    // All at once, as each first creates keys.
    step("servers", || in_parallel(1..=3, |id| serve(&nodes, id)));
    let sshd_config = |id| nodes.host(id).path("/etc/ssh/sshd_config");
    (1..=3).for_each(|id| fs::write(sshd_config(id), "").unwrap());
    // It needs the box that permits replacing it.
    fs::write(nodes.path(3, "own"), "text").unwrap();
    step("cluster", || browser.run(&nodes, 1, "create", &[1, 2, 3]));
    // Only the third has asked for root's login with a password.
    let is_changed = [1, 2, 3].map(|id| !fs::read(sshd_config(id)).unwrap().is_empty());
    assert_eq!(is_changed, [false, false, true]);
    nodes.await_online(&[1, 2, 3]).unwrap();
    let options = "later: a\nnext-id: lower=200,unique=1,later=b\nmigration: insecure\n\
                   keyboard: de\nlanguage: de\n";
    let written = fs::read_to_string(nodes.path(1, "datacenter.cfg")).unwrap();
    assert_eq!(written, options);
    step("conflicts", || {
        cause_conflicts(&nodes);
        report_nginx(&nodes, 2);
        browser.run(&nodes, 1, "recover", &[1]);
        fs::remove_file(nodes.path(1, "priv/pmxcfs-rollouts/nginx+n2.tmp.0")).unwrap();
        let files = "cd /etc/pve && cat settings motd issue site/a site/sub/b site/tls.key";
        let wanted = "a: 2\n\nb: 3\noffline\nlater\na\nb\nsecret\n";
        assert_eq!(nodes.host(2).run(files), wanted);
        // The page leaves secrets to the command line.
        nodes
            .host(2)
            .run("pmxcfs conflicts take cluster priv/token vpn");
    });
    nodes.lab.isolate(3).unwrap();
    step("isolation", || browser.run(&nodes, 3, "isolated", &[3]));
    // The command that the page suggests there was pasted into a shell.
    assert_eq!(nodes.host(3).run("cat /etc/ssh/sshd_config").trim(), "");
    step("removal", || browser.run(&nodes, 1, "remove", &[1]));
    let conf = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
    assert!(
        conf.contains("name: n2") && !conf.contains("name: n3"),
        "{conf}"
    );
}

#[test]
fn link_opens_the_page_of_a_plain_host_once() {
    let browser = or_skip!(Browser::find());
    let nodes = or_skip!(fresh(&[Messaging::Lite]));
    make_plain(&nodes, 1);
    create(&nodes, 1, "lab", 1);
    report_nginx(&nodes, 1);
    let library = browser.library.display();
    nodes.host(1).run(&format!(
        "PLAYWRIGHT={library} node {SCRIPTS}/plain.js \"$(pvecm login)\""
    ));
    nodes.host(1).run("! grep n9 /etc/pve/corosync.conf");
}

#[test]
fn page_edits_files_that_others_change_too() {
    let browser = or_skip!(Browser::find());
    let nodes = or_skip!(fresh(&[Messaging::Lite]));
    make_plain(&nodes, 1);
    create(&nodes, 1, "lab", 1);
    let library = browser.library.display();
    let views = std::env::var("VIEWS").unwrap_or_default();
    nodes.host(1).run(&format!(
        "PLAYWRIGHT={library} VIEWS='{views}' node {SCRIPTS}/files.js \"$(pvecm login)\" >&2"
    ));
}
