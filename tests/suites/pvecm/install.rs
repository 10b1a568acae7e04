//! The kind of host that an installation makes, with `install.sh` and with the packages.

use tests::expect::assert_contains;
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;

pub(crate) const SYSTEMD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../systemd");
/// Removes what tells that the programs were installed.
const PURGE: &str = "rm -f /etc/pmxcfs.plain /etc/systemd/system/pve-cluster.service";

/// A host with its own `/usr/bin` and `/usr/share`, on which nothing starts.
pub(crate) fn lab() -> Option<Lab> {
    let lab = available(&needs::CLUSTER_WITH_SSH).then(|| Lab::new(1).unwrap())?;
    lab.host(1).run(
        "set -e; mkdir -p /run/built /run/bin /run/work /etc/systemd/system
         for program in corosync-lite pmxcfs pvecm; do cp /bin/true /run/built/$program; done
         for program in systemctl systemd-tmpfiles; do cp /bin/true /run/bin/$program; done
         cp /bin/false /run/bin/dpkg-query
         mount -t overlay lab -o lowerdir=/usr/bin,upperdir=/run/bin,workdir=/run/work /usr/bin
         mount -t tmpfs lab /usr/share
         ln -sf corosync-lite.service /etc/systemd/system/corosync.service",
    );
    Some(lab)
}

fn is_plain_after(host: &Host, script: &str) -> bool {
    host.run(script);
    host.path("/etc/pmxcfs.plain").exists()
}

#[test]
fn script_makes_new_host_plain_and_keeps_kind_of_others() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let install = |option: &str| format!("{SYSTEMD}/install.sh {option} /run/built 2>&1");
    for (option, is_plain, other, advice) in [
        ("", true, "--drop-in", "pvecm plain off"),
        ("--plain", true, "--drop-in", "pvecm plain off"),
        ("--drop-in", false, "--plain", "pvecm plain on"),
    ] {
        host.run(PURGE);
        assert_eq!(is_plain_after(host, &install(option)), is_plain, "{option}");
        assert_contains(&host.run(&format!("! {}", install(other))), advice);
        assert_eq!(
            is_plain_after(host, &install("")),
            is_plain,
            "upgrade after {option}"
        );
    }
}

#[test]
fn package_warns_if_plain_member_becomes_drop_in() {
    let lab = or_skip!(lab());
    let warns = |before: &str| {
        let script =
            format!("{before}; PMXCFS_DROP_IN=1 {SYSTEMD}/packages/pmxcfs/preinst install");
        lab.host(1)
            .run(&format!("{PURGE}; {script}"))
            .contains("www-data")
    };
    assert!(!warns("rm -f /etc/corosync/authkey"));
    assert!(warns("mkdir -p /etc/corosync; touch /etc/corosync/authkey"));
    assert!(!warns(
        "mkdir -p /var/lib/pve-cluster; touch /var/lib/pve-cluster/authorized_keys.seen"
    ));
}

#[test]
fn package_makes_only_new_host_plain() {
    let lab = or_skip!(lab());
    let host = lab.host(1);
    let preinst = format!("{SYSTEMD}/packages/pmxcfs/preinst");
    // The arguments are those of dpkg.
    for (before, arguments, is_plain) in [
        ("", "install", true),
        (
            "ln -s /dev/null /etc/systemd/system/pve-cluster.service;",
            "install",
            true,
        ),
        ("PMXCFS_DROP_IN=1", "install", false),
        ("! PMXCFS_DROP_IN=no", "install", false),
        ("", "upgrade 0.1.6 0.1.7", false),
        ("", "install 0.1.6 0.1.7", false),
        (
            "touch /etc/systemd/system/pve-cluster.service;",
            "install",
            false,
        ),
        (
            "touch /etc/pmxcfs.plain; PMXCFS_DROP_IN=1",
            "upgrade 0.1.6 0.1.7",
            true,
        ),
        ("touch /usr/bin/pveproxy;", "install", false),
    ] {
        let script = format!("{PURGE}; {before} {preinst} {arguments}");
        assert_eq!(is_plain_after(host, &script), is_plain, "{script}");
    }
}
