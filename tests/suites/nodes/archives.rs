//! Archives are read as GNU tar or unzip would extract them, or refused with the cause.

use std::collections::BTreeMap;
use std::path::Path;

use pmxcfs_store::backups::Source;
use pmxcfs_store::database;
use tests::expect::assert_contains;
use tests::lab::compare::read_tree;
use tests::lab::daemon::{Pmxcfs, binary, needed_peer};
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;

type Files = BTreeMap<String, Vec<u8>>;

/// Names and contents that archives store in special ways.
const FILL: &str = r#"mkdir -p priv nodes/n2/{qemu-server,lxc} $(readlink local)/{qemu-server,lxc,openvz}
    for id in {100..104}; do echo "name: vm$id" >nodes/n2/qemu-server/$id.conf; done
    echo 'dir: local' >storage.cfg; echo secret >priv/pve-root-ca.key; touch empty
    long=$(printf 'long%.0s' {1..20}); mkdir $long; echo 1 >$long/$long; echo 2 >"$long/$long ä"$'\n\nx'
    echo 3 >$'new\nline'; { echo a; head -c 70000 /dev/zero; echo b; head -c 9000 /dev/zero; } >holes"#;

/// Commands that write an archive of the directory `$pve`.
const READ: &[&str] = &[
    "tar -c --format=gnu $pve",
    "tar -c --format=oldgnu $pve",
    "tar -c --format=posix $pve",
    "tar -c --format=ustar --exclude 'long*' $pve",
    "tar -c --format=v7 --exclude 'long*' $pve",
    "tar -c --xattrs --acls -V label $pve",
    "tar -cS $pve",
    "tar -cS --format=posix --sparse-version=0.0 $pve",
    "tar -cS --format=posix --sparse-version=0.1 $pve",
    "tar -cS --format=posix --sparse-version=1.0 $pve",
    "tar -c --xattrs -g $(mktemp -up .) $pve",
    "tar -c -b 1 $pve",
    "tar -cf t $pve; tar -rf t --transform s,empty,storage.cfg, $pve/empty; cat t",
    "tar -czf /dev/stdout $pve | cat",
    "tar -cjf /dev/stdout $pve | cat",
    "tar -cJf /dev/stdout $pve | cat",
    "tar -c $pve | zstd --long=30",
    "tar -c --zstd $pve",
    "tar -c --lzip $pve",
    "tar -c --lzma $pve",
    "tar -c --lzop $pve",
    "tar -c $pve | xz --format=lzma",
    "tar -cZ $pve",
    "tar -cP $pve",
    "tar -cG $pve",
    "tar -c -g $(mktemp -up .) --exclude .rrd --exclude .debug $pve",
    "tar -c --numeric-owner --owner=:3000000 --sort=name --mtime=@-1 $pve",
    "tar -c --format=posix --pax-option comment=x,delete=atime --mtime=@9000000000 $pve",
    "tar -c --record-size=1M $pve | gzip",
    "tar -cf t --exclude nodes $pve; tar -cf u $pve/nodes; tar -Af t u; cat t",
    "tar -cf t $pve; tar --delete -f t ${pve#/}/empty; cat t",
    "tar -cM -L 9999 -f t $pve; cat t",
    "bsdtar -cf - $pve",
    "bsdtar -cf - --format=pax $pve",
    "bsdtar -cf - --format=gnutar $pve",
    "bsdtar -cf - --format=v7tar --exclude 'long*' $pve",
    "bsdtar -czf - $pve",
    "bsdtar -cjf - $pve",
    "bsdtar -cJf - $pve",
    "zip -qr - $pve -x '*\n*' | cat",
    "rm -f t.zip; zip -qry0 t.zip $pve -x '*\n*'; cat t.zip",
    "rm -f t.zip; zip -qrDX9 t.zip $pve -x '*\n*'; cat t.zip",
    "rm -f t.zip; zip -qr -fz t.zip $pve -x '*\n*'; cat t.zip",
    "rm -f t.zip; zip -qr -fd t.zip $pve -x '*\n*'; cat t.zip",
    "rm -f t.zip; zip -qr -Z bzip2 t.zip $pve -x '*\n*'; cat t.zip",
    "rm -f t.zip; zip -qr t.zip $pve -x '*\n*'; echo note | zip -qz t.zip; cat t.zip",
    "(echo '#!/bin/sh'; zip -qr - $pve -x '*\n*') | cat >t.zip; zip -qA t.zip; cat t.zip",
    "rm -f t.zip; 7z a -bso0 -snl -mm=Deflate64 '-xr!*line' '-xr!*x' -spf2 t.zip $pve; cat t.zip",
    "bsdtar -cf - --format=zip --exclude '*\n*' $pve",
];

const REFUSED: &[(&str, &str)] = &[
    (
        "rm -f s; tar --xattrs -g s -cf t $pve; touch $pve/empty; tar --xattrs -g s -c $pve",
        "incremental",
    ),
    (
        "tar -cM -L 50 -f t -f u -f v -f w $pve </dev/null; cat t",
        "cut short",
    ),
    (
        "tar -cM -L 50 -f t -f u -f v -f w $pve </dev/null; cat u",
        "later volume",
    ),
    (
        "tar -c --format=posix --pax-option path=x $pve",
        "global header",
    ),
    ("bsdtar -cf - --format=newc $pve", "a cpio archive"),
    ("tar -c --lzop $pve | head -c -9", "damaged or cut short"),
    ("zip -qr -P secret - $pve", "is encrypted"),
];

fn extracted(root: &Path) -> Files {
    let tree = read_tree(root).unwrap().into_iter();
    let files = tree.filter(|(_, entry)| entry.kind == libc::S_IFREG);
    files.map(|(path, entry)| (path, entry.content)).collect()
}

fn stored(database: &Path) -> Files {
    let tree = database::check(database).unwrap().tree;
    let files = tree.entries().values().filter(|entry| !entry.is_dir());
    let path = |inode| String::from_utf8(tree.path_of(inode).unwrap()).unwrap();
    files.map(|it| (path(it.inode), it.data().into())).collect()
}

/// Packs a directory in every way. `pve` is its path from `/root`, or from `/`.
fn compare(host: &Host, pve: &str) {
    let dir = tempfile::tempdir().unwrap();
    let read = |script: &str| {
        let make = format!("cd /root; pve={pve}; rm -rf out; mkdir out; ({script}) >archive");
        host.run(&format!("set -e; {make}"));
        Source::open(&host.path("/root/archive"), &dir.path().join("scratch"))
    };
    for &script in READ {
        let found = stored(&read(script).expect(script).database);
        host.run(match script {
            // It warns of absolute paths with exit code 1.
            _ if script.split([' ', '=', '.']).any(|word| word == "zip") => {
                "unzip -q /root/archive -d /root/out || test $? = 1"
            }
            _ if script.contains("=lzma") => "xz -dc /root/archive | tar -xC /root/out",
            _ if script.contains("zstd") => "zstd -dc --long=30 /root/archive | tar -xC /root/out",
            _ => "tar -xmf /root/archive -C /root/out",
        });
        let wanted = extracted(&host.path(format!("/root/out/{pve}")));
        assert!(wanted.len() >= 8, "{script}");
        assert!(found == wanted, "{pve}: {script}: {:?}", found.keys());
    }
    for &(script, reason) in REFUSED {
        let error = anyhow::Error::from(read(script).expect_err(script));
        assert_contains(&format!("{script}: {error:#}"), reason);
    }
}

fn compare_served_by(binary: &Path) {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let daemon = Pmxcfs::start_binary(host, binary, &["-l"]).unwrap();
    host.run(&format!("set -e; cd /etc/pve; {FILL}"));
    compare(host, "/etc/pve");
    // A copy on a disk can have holes and hard links.
    host.run("cd /root && cp -a --sparse=always /etc/pve copy && ln copy/storage.cfg copy/twin");
    compare(host, "copy");
    daemon.stop().unwrap();
}

#[test]
fn archives_are_read_as_gnu_tar_extracts_them() {
    compare_served_by(&binary().unwrap());
}

#[test]
fn so_are_those_of_a_tree_that_the_peer_serves() {
    compare_served_by(&or_skip!(needed_peer()));
}

#[test]
fn daily_backup_counts_only_where_it_stays() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    // What systemd does for `PrivateTmp=`, below a directory of this host.
    let private = "mount --bind tmp/systemd-private-0-backup.service-x/tmp tmp";
    let run = |before: &str, arguments: &str| {
        let script = format!(
            "cd /var/lib/pve-cluster; rm -rf tmp last-backup; mkdir -p tmp/systemd-private-0-backup.service-x/tmp
             unshare --mount sh -ec \"{before}; '{}' backup {arguments}\" 2>&1; echo code $?
             ls -d tmp/config-* last-backup 2>/dev/null; true",
            binary().unwrap().display()
        );
        host.sh(&script).unwrap().stdout
    };
    let unit = include_str!("../../../systemd/pve-cluster-backup.service");
    let is_private = unit.lines().any(|line| line.starts_with("PrivateTmp"));
    let daily = "--full --keep 14 tmp";
    let said = run(if is_private { private } else { "true" }, daily);
    assert_contains(&said, "code 0\nlast-backup\ntmp/config-");

    let said = run(private, daily);
    assert!(said.ends_with("'PrivateTmp=no'\ncode 255\n"), "{said}");
    let said = run("mount -t tmpfs none tmp", daily);
    assert_contains(&said, "a reboot deletes this backup");
    assert!(said.ends_with("code 0\n"), "{said}");
    // A script can still pass a file on to another program.
    assert_contains(&run(private, "tmp/pve.tar; test -s tmp/pve.tar"), "code 0");
}
