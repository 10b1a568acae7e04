//! Debian's etckeeper, installed before and after this project, on a host whose `/etc` has little besides `/etc/pve`.

use std::path::Path;

use tests::expect::assert_contains;
use tests::lab::Host;
use tests::or_skip;

use crate::install::{SYSTEMD, lab};
use crate::support::downloaded;

/// Stands for the mount: all that counts is which programs write to it.
const FILES: &str =
    "cd /etc; mkdir -p pve/priv/lock/held pve/nodes/n1; echo key >pve/priv/key; echo 1 >pve/file";
const STATE: &str = "cd /etc; find pve -printf '%p %i %C@\\n' | sort; grep -r . pve | sort";

fn prepare(host: &Host) {
    host.run(
        "set -e; mkdir -p /run/etc/pam.d; cd /etc
         cp -a passwd group alternatives /run/etc; cp -a --parents systemd/system/corosync.service /run/etc
         mount --bind /run/etc /etc",
    );
}

/// Unpacks it, and does what its package then does.
fn install_etckeeper(host: &Host, package: &Path) {
    host.run(&format!(
        "set -e; cd {}; cp -r etc/etckeeper /etc; cp usr/bin/etckeeper /usr/bin; cd /
         etckeeper init; etckeeper commit first; etckeeper update-ignore",
        package.display()
    ));
}

fn install(host: &Host) -> String {
    host.run(&format!("{SYSTEMD}/install.sh /run/built 2>&1"))
}

/// Checks that a commit has nothing of the mount, and that going back changes `/etc`, but not the mount.
fn assert_kept_out(host: &Host) {
    host.run("set -e; cd /etc; echo new >motd; echo 2 >pve/file; echo >pve/later; etckeeper commit second");
    let last = host.run("cd /etc; git ls-tree -r --name-only HEAD; git show HEAD:.etckeeper");
    assert_contains(&last, "motd");
    assert!(!last.contains("pve/") && !last.contains("'pve'"), "{last}");
    host.run("cd /etc; git tag last; git tag first $(git rev-list --max-parents=0 HEAD); echo 3 >pve/file; rmdir pve/priv/lock/held");
    let before = host.run(STATE);
    for command in [
        "git reset --hard",
        "git reset --hard first && test ! -e motd",
        "git status && git reset --hard && git clean -fd",
        "etckeeper init",
        "git reset --hard last && test -e motd",
        "git checkout first && git checkout last",
        "git checkout first -- . && git reset --hard",
        "git revert --no-edit HEAD",
    ] {
        host.run(&format!("cd /etc; {command}"));
        assert_eq!(host.run(STATE), before, "{command}");
    }
}

#[test]
fn etckeeper_stays_out_of_the_mount() {
    let package = or_skip!(downloaded("etckeeper", "etckeeper.txt"));
    for order in ["before", "after", "before, with the mount in its commits"] {
        let lab = or_skip!(lab());
        let host = lab.host(1);
        prepare(host);
        if order == "after" {
            install(host);
        }
        if order != "before" {
            host.run(FILES);
        }
        install_etckeeper(host, &package);
        if order != "after" {
            let warns = install(host).contains("earlier commits");
            assert_eq!(warns, order != "before", "{order}");
            assert!(!install(host).contains("earlier commits"));
            host.run(FILES);
        }
        assert_kept_out(host);
    }
}

#[test]
fn removal_leaves_no_hook() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    prepare(host);
    install(host);
    host.run("test -d /etc/etckeeper && /usr/share/pmxcfs/etckeeper --remove && test ! -e /etc/etckeeper");
}
