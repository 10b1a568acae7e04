//! The guards of `pmxcfs replace` against archives that are not what they seem.

use super::{Daemon, backups::files, failed, shell};

#[test]
fn replace_finds_the_root_or_refuses() {
    let daemon = Daemon::start();
    daemon.in_mount(
        "mkdir -p priv nodes/n2/qemu-server; echo 'dir: local' >storage.cfg; echo key >priv/pve-root-ca.key
         for id in {100..104}; do echo \"name: vm$id\" >nodes/n2/qemu-server/$id.conf; done",
    );
    let wanted = files(&daemon.database());
    let replace = "$pmxcfs replace a.tar --yes --mountpoint mnt";
    let said = daemon.sh(&format!(
        "mkdir pve-backup; cp -a mnt/* pve-backup; echo apple | tee ._pve-backup >README
         tar -cf a.tar ._pve-backup pve-backup README; rm mnt/storage.cfg; {replace}"
    ));
    assert!(said.contains("changes made: 1;"), "{said}");
    for script in [
        "tar -C mnt/nodes -cf a.tar n2",
        "tar -C mnt/priv -cf a.tar .",
    ] {
        let output = shell(daemon.dir.path(), &format!("{script}; {replace}"));
        failed(script, &output, "neither a database nor files of /etc/pve");
    }
    assert_eq!(files(&daemon.database()), wanted);
    let said = daemon.sh(&format!(
        "tar -C mnt -cf a.tar storage.cfg; {replace} --dry-run --from ."
    ));
    for line in [
        "\nwarning: this deletes the cluster's keys: priv/pve-root-ca.key\n",
        "\nwarning: this deletes 5 of the 5 guests: 100, 101, 102, 103, 104\n",
    ] {
        assert!(said.contains(line), "{said}");
    }
}
