use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use tempfile::TempDir;

use super::*;
use crate::host::command::program;
use crate::host::keys::cert::tests::install;
use crate::test_support::AssertText as _;

const CONF: &str = "totem {\n  config_version: 1\n}\nnodelist {\n  node {\n    name: n1\n  }\n  \
                    node {\n    name: n2\n  }\n  node {\n    name: ../../x\n  }\n}\n";

/// Nodes of a cluster: one directory each, and one that they share.
struct Nodes {
    dir: TempDir,
}

fn nodes() -> Nodes {
    let dir = TempDir::new().unwrap();
    fs::create_dir(dir.path().join("pve")).unwrap();
    fs::write(dir.path().join("pve/corosync.conf"), CONF).unwrap();
    // Each node has its own link; for the mount check, any link will do.
    symlink("nodes", dir.path().join("pve/local")).unwrap();
    let nodes = Nodes { dir };
    install(&nodes.host("n1"), crate::host::unix_time());
    nodes
}

/// The cluster, and its node n1.
fn first_node() -> (Nodes, Host) {
    let nodes = nodes();
    let host = nodes.host("n1");
    (nodes, host)
}

impl Nodes {
    fn host(&self, name: &str) -> Host {
        let paths = Paths::below(self.dir.path().join(name));
        let host = Host {
            paths,
            name: name.parse().unwrap(),
        };
        if !host.paths.at("etc").exists() {
            for path in [
                "etc/ssh",
                "etc/cron.d",
                "etc/corosync",
                "root/.ssh",
                "var/lock",
            ] {
                fs::create_dir_all(host.paths.at(path)).unwrap();
            }
            symlink(self.dir.path().join("pve"), host.paths.at("etc/pve")).unwrap();
            let key = host.paths.at("etc/ssh/ssh_host_ed25519_key");
            keygen(&key, "ed25519", name);
            // The key type does not matter, and RSA is slow.
            let comment = format!("root@{name}");
            keygen(&host.paths.ssh("id_rsa"), "ed25519", &comment);
        }
        host
    }

    fn text(&self, path: &str) -> String {
        fs::read_to_string(self.dir.path().join("pve").join(path)).unwrap_or_default()
    }

    /// Inode, times and size of all files.
    fn state(&self) -> BTreeMap<std::path::PathBuf, (u64, i64, i64, u64)> {
        let mut all = BTreeMap::new();
        let mut left = vec![self.dir.path().to_owned()];
        while let Some(path) = left.pop() {
            let found = path.symlink_metadata().unwrap();
            if found.is_dir() {
                left.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
            }
            let at = (found.ino(), found.mtime(), found.mtime_nsec(), found.size());
            all.insert(path, at);
        }
        all
    }
}

fn keygen(path: &Path, kind: &str, comment: &str) {
    let path = path.to_str().unwrap();
    let args = ["-q", "-t", kind, "-N", "", "-C", comment, "-f", path];
    program("ssh-keygen", args).output().unwrap();
}

fn circumstances() -> Circumstances {
    Circumstances {
        now: crate::host::unix_time(),
        address: Ok("10.0.0.1".parse().unwrap()),
    }
}

fn quiet() -> UpdateOptions {
    UpdateOptions {
        silent: true,
        ..UpdateOptions::default()
    }
}

fn do_update(host: &Host) -> Updated {
    match update(host, quiet(), &circumstances()) {
        Ok(updated) => updated,
        Err(Stop::Late(failure) | Stop::Failed(failure)) => panic!("{failure}"),
    }
}

fn own(host: &Host) -> String {
    fs::read_to_string(host.paths.ssh("id_rsa.pub")).unwrap()
}

/// Type and data of a host key, without the comment.
fn host_key(host: &Host, kind: &str) -> String {
    let path = host.paths.at(format!("etc/ssh/ssh_host_{kind}_key.pub"));
    let text = fs::read_to_string(path).unwrap();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[test]
fn repeated_update_writes_nothing() {
    let (nodes, host) = first_node();
    prepare_local(&host).unwrap();
    let updated = do_update(&host);
    assert!(updated.new_certificate, "{updated:?}");
    assert!(updated.changes > 5, "{updated:?}");
    let before = nodes.state();
    prepare_local(&host).unwrap();
    assert_eq!(do_update(&host), Updated::default());
    assert_eq!(nodes.state(), before);
    let mode = |path: &str| host.paths.at(path).metadata().unwrap().mode() & 0o777;
    assert_eq!(mode("root/.ssh/config"), 0o640);
    assert_eq!(mode("root/.ssh/id_rsa"), 0o600);
    let target = fs::read_link(host.paths.at("etc/cron.d/vzdump")).unwrap();
    assert_eq!(target, host.paths.pve("vzdump.cron"));
    for folder in ["qemu-server", "lxc", "openvz", "priv"] {
        assert!(host.paths.node("n1", folder).is_dir(), "{folder}");
    }
    assert!(host.paths.pve("sdn").is_dir());
}

#[test]
fn only_node_without_proxmox_ve_declines_ha_guests() {
    let nodes = nodes();
    let hosts = ["n1", "n2"].map(|name| nodes.host(name));
    fs::create_dir_all(hosts[1].paths.at("usr/sbin")).unwrap();
    fs::write(hosts[1].paths.at("usr/sbin/pve-ha-lrm"), "").unwrap();
    let active = r#"{"mode":"active"}"#;
    for host in &hosts {
        let name = host.name.as_str();
        fs::create_dir_all(host.paths.node(name, "")).unwrap();
        fs::write(host.paths.node(name, "lrm_status"), active).unwrap();
        do_update(host);
    }
    let status = nodes.text("nodes/n1/lrm_status");
    status.assert_contains(r#""mode":"maintenance""#);
    assert_eq!(nodes.text("nodes/n2/lrm_status"), active);
}

#[test]
fn dry_run_changes_nothing() {
    let (nodes, host) = first_node();
    let before = nodes.state();
    let options = UpdateOptions {
        dry_run: true,
        unmerge_known_hosts: true,
        force: true,
        ..quiet()
    };
    let updated = update(&host, options, &circumstances());
    assert!(updated.is_ok_and(|updated| updated.changes > 5));
    let mut local = Changes::new(&host, Mode::DryRun, false);
    local_steps(&mut local, false).unwrap();
    assert_eq!(nodes.state(), before);
}

#[test]
fn update_without_mount_changes_nothing() {
    let (nodes, host) = first_node();
    fs::remove_file(nodes.dir.path().join("pve/local")).unwrap();
    let before = nodes.state();
    let Err(Stop::Failed(failure)) = update_node(&host, quiet()) else {
        panic!("it must refuse");
    };
    assert_eq!(failure.code(), code::REFUSED);
    assert!(update(&host, quiet(), &circumstances()).is_err());
    assert_eq!(nodes.state(), before);
}

#[test]
fn authorized_keys_of_all_nodes_are_merged() {
    let nodes = nodes();
    let hosts = ["n1", "n2"].map(|name| nodes.host(name));
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
    let texts = [
        format!("from=\"192.0.2.1\" {key} admin\n{key} admin\n"),
        format!("{key} the same\nfrom=\"10.0.0.0/8\" {key}\n"),
    ];
    for (host, text) in hosts.iter().zip(&texts) {
        fs::write(host.paths.ssh("authorized_keys"), text).unwrap();
        do_update(host);
    }
    let [first, second] = hosts.each_ref().map(own);
    let expected = format!("{}{first}from=\"10.0.0.0/8\" {key}\n{second}", texts[0]);
    assert_eq!(nodes.text("priv/authorized_keys"), expected);
    for host in &hosts {
        let target = fs::read_link(host.paths.ssh("authorized_keys")).unwrap();
        assert_eq!(target, host.paths.pve("priv/authorized_keys"));
    }
    // A key that was lost in a concurrent write is restored by the next update of any node.
    fs::write(hosts[0].paths.pve("priv/authorized_keys"), own(&hosts[0])).unwrap();
    do_update(&hosts[0]);
    assert_eq!(nodes.text("priv/authorized_keys"), first + &second);
}

/// Two nodes whose root has a copy of the cluster's keys, and two more keys.
fn with_copies(nodes: &Nodes) -> ([Host; 2], [String; 2]) {
    let hosts = ["n1", "n2"].map(|name| nodes.host(name));
    for host in &hosts {
        fs::create_dir_all(host.paths.database("")).unwrap();
        // The first one has the link of an earlier version.
        if host.name.as_str() == "n2" {
            sync_keys(host).unwrap();
        }
        do_update(host);
    }
    sync_all(&hosts);
    (hosts, ["ann", "bob"].map(|name| own(&nodes.host(name))))
}

fn sync_all(hosts: &[Host; 2]) {
    for host in hosts.iter().chain(hosts) {
        sync_keys(host).unwrap();
    }
}

fn copy_of(host: &Host) -> String {
    let path = host.paths.ssh("authorized_keys");
    assert!(path.symlink_metadata().unwrap().is_file());
    fs::read_to_string(path).unwrap()
}

fn set_copy(host: &Host, text: &str) {
    fs::write(host.paths.ssh("authorized_keys"), text).unwrap();
}

#[test]
fn copies_follow_changes_on_either_side() {
    let nodes = nodes();
    let (hosts, [ann, bob]) = with_copies(&nodes);
    let roots = own(&hosts[0]) + &own(&hosts[1]);
    let assert_everywhere = |keys: String| {
        sync_all(&hosts);
        assert_eq!(hosts.each_ref().map(copy_of), [keys.as_str(); 2]);
        assert_eq!(hosts.each_ref().map(|host| do_update(host).changes), [0; 2]);
        assert_eq!(nodes.text("priv/authorized_keys"), keys);
    };
    assert_everywhere(roots.clone());
    set_copy(&hosts[0], &format!("{roots}{ann}"));
    assert_everywhere(format!("{roots}{ann}"));
    // At the same time, one key leaves the cluster's file and another is added to a copy.
    fs::write(hosts[0].paths.pve("priv/authorized_keys"), &roots).unwrap();
    set_copy(&hosts[1], &format!("{roots}{ann}{bob}"));
    assert_everywhere(format!("{roots}{bob}"));
    // A copy that was emptied or deleted takes no key away.
    set_copy(&hosts[0], "");
    fs::remove_file(hosts[1].paths.ssh("authorized_keys")).unwrap();
    assert_everywhere(format!("{roots}{bob}"));
    // One with any key does.
    set_copy(&hosts[1], &ann);
    assert_everywhere(format!("{ann}{roots}"));
}

#[test]
fn key_in_block_stays_there_and_is_revoked_with_it() {
    let nodes = nodes();
    let (hosts, [ann, bob]) = with_copies(&nodes);
    let roots = copy_of(&hosts[0]);
    for keys in [ann.clone(), format!("{ann}{bob}"), ann] {
        let text = format!("{roots}\n# BEGIN\n{keys}# END\n");
        set_copy(&hosts[0], &text);
        sync_all(&hosts);
        do_update(&hosts[1]);
        assert_eq!(hosts.each_ref().map(copy_of), [text.as_str(); 2]);
    }
}

#[test]
fn revoked_key_can_be_added_again_but_not_brought() {
    let nodes = nodes();
    let (hosts, [ann, _]) = with_copies(&nodes);
    let roots = copy_of(&hosts[0]);
    for text in [&ann, "", &ann, ""].map(|key| format!("{roots}{key}")) {
        set_copy(&hosts[0], &text);
        sync_all(&hosts);
        assert_eq!(copy_of(&hosts[1]), text);
    }
    // Provisioning has put it on a new host.
    let new = nodes.host("n3");
    set_copy(&new, &ann);
    do_update(&new);
    assert_eq!(nodes.text("priv/authorized_keys"), roots + &own(&new));
}

#[test]
fn restricted_key_of_node_stays_restricted() {
    let (nodes, host) = first_node();
    do_update(&host);
    let restricted = format!("restrict {}", own(&host));
    fs::write(host.paths.pve("priv/authorized_keys"), &restricted).unwrap();
    do_update(&host);
    assert_eq!(nodes.text("priv/authorized_keys"), restricted);
}

#[test]
fn update_does_not_bring_back_removed_key() {
    let nodes = nodes();
    let (hosts, [ann, _]) = with_copies(&nodes);
    let roots = copy_of(&hosts[0]);
    set_copy(&hosts[0], &format!("{roots}{ann}"));
    sync_all(&hosts);
    fs::write(hosts[0].paths.pve("priv/authorized_keys"), &roots).unwrap();
    do_update(&hosts[1]);
    assert_eq!(nodes.text("priv/authorized_keys"), roots);
    assert_eq!(copy_of(&hosts[1]), roots);
}

#[test]
fn copy_keeps_its_keys_without_tree_and_during_join() {
    let nodes = nodes();
    let (hosts, [ann, bob]) = with_copies(&nodes);
    let (host, shared) = (&hosts[0], hosts[0].paths.pve("priv/authorized_keys"));
    let keys = copy_of(host) + &ann;
    set_copy(host, &keys);
    sync_all(&hosts);
    fs::remove_file(&shared).unwrap();
    sync_keys(host).unwrap();
    assert_eq!(copy_of(host), keys);
    do_update(host);
    assert_eq!(nodes.text("priv/authorized_keys"), keys);

    ssh::carry_over(host).unwrap();
    fs::write(&shared, &bob).unwrap();
    fs::remove_file(shared.with_extension("ledger")).unwrap();
    sync_keys(host).unwrap();
    assert_eq!(copy_of(host), keys);
    do_update(host);
    assert_eq!(copy_of(host), bob + &keys);
}

#[test]
fn new_key_replaces_old_one() {
    let (nodes, host) = first_node();
    do_update(&host);
    let old = own(&host);
    for file in ["id_rsa", "id_rsa.pub"] {
        fs::remove_file(host.paths.ssh(file)).unwrap();
    }
    keygen(&host.paths.ssh("id_rsa"), "ed25519", "root@n1");
    do_update(&host);
    assert_ne!(own(&host), old);
    assert_eq!(nodes.text("priv/authorized_keys"), own(&host));
    assert_eq!(nodes.text("nodes/n1/ssh_root_keys"), own(&host));
}

#[test]
fn missing_public_key_is_derived() {
    let (_nodes, host) = first_node();
    let before = own(&host);
    fs::remove_file(host.paths.ssh("id_rsa.pub")).unwrap();
    prepare_local(&host).unwrap();
    assert_eq!(own(&host), before);
}

#[test]
fn unusable_private_key_is_reported_and_kept() {
    let (nodes, host) = first_node();
    let other = fs::read(nodes.host("n2").paths.ssh("id_rsa")).unwrap();
    assert!(ssh::root_key_fault(&host).is_none());
    for (content, fault) in [
        (&other[..], "does not match"),
        (b"half a key", "is damaged"),
    ] {
        fs::write(host.paths.ssh("id_rsa"), content).unwrap();
        let mut changes = Changes::new(&host, Mode::Apply, true);
        local_steps(&mut changes, true).unwrap();
        changes.warnings().concat().assert_contains(fault);
        assert_eq!(fs::read(host.paths.ssh("id_rsa")).unwrap(), content);
    }
}

#[test]
fn secrets_lose_open_permissions() {
    let (_nodes, host) = first_node();
    let key = host.paths.corosync("authkey");
    fs::write(&key, [0; 256]).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    prepare_local(&host).unwrap();
    assert_eq!(key.metadata().unwrap().mode() & 0o777, 0o400);
}

#[test]
fn join_keeps_authorized_keys_of_node() {
    let (nodes, host) = first_node();
    do_update(&host);
    let shared = host.paths.pve("priv/authorized_keys");
    let old = nodes.text("priv/authorized_keys");
    ssh::carry_over(&host).unwrap();
    let other = own(&nodes.host("n2"));
    fs::write(&shared, &other).unwrap();
    fs::remove_file(shared.with_extension("ledger")).unwrap();
    do_update(&host);
    assert_eq!(nodes.text("priv/authorized_keys"), other + &old);
    assert!(!host.paths.ssh("authorized_keys.org").exists());
}

#[test]
fn host_keys_of_all_types_are_pinned() {
    let (nodes, host) = first_node();
    do_update(&host);
    let public = |kind| format!("n1 {}\n", host_key(&host, kind));
    assert_eq!(nodes.text("nodes/n1/ssh_known_hosts"), public("ed25519"));
    keygen(&host.paths.at("etc/ssh/ssh_host_rsa_key"), "rsa", "n1");
    do_update(&host);
    let both = public("rsa") + &public("ed25519");
    assert_eq!(nodes.text("nodes/n1/ssh_known_hosts"), both);
    let line = ssh::command_line(&host, "n1", "10.0.0.1".parse().unwrap());
    let pins = host.paths.node("n1", "ssh_known_hosts");
    line.join(" ").assert_is(&format!(
        "/usr/bin/ssh -o ConnectTimeout=10 -e none -o BatchMode=yes -o HostKeyAlias=n1 -o \
             UserKnownHostsFile={} -o GlobalKnownHostsFile=none root@10.0.0.1 --",
        pins.display()
    ));
}

#[test]
fn shared_known_hosts_is_corrected_and_unmerged() {
    let (nodes, host) = first_node();
    let other = nodes.host("n2");
    let key = |host| host_key(host, "ed25519");
    // The node had the other's key before, as after a reinstallation.
    let stale = format!("n1,10.0.0.1 {0}\nn2 {0}\n", key(&other));
    fs::write(host.paths.pve("priv/known_hosts"), stale).unwrap();
    do_update(&host);
    let expected = format!("n2 {0}\nn1 {1}\n10.0.0.1 {1}\n", key(&other), key(&host));
    assert_eq!(nodes.text("priv/known_hosts"), expected);
    assert_eq!(do_update(&host), Updated::default());

    let global = host.paths.at("etc/ssh/ssh_known_hosts");
    symlink(host.paths.pve("priv/known_hosts"), &global).unwrap();
    let options = UpdateOptions {
        unmerge_known_hosts: true,
        ..quiet()
    };
    assert!(update(&host, options, &circumstances()).is_ok());
    assert!(!global.is_symlink());
    assert_eq!(fs::read_to_string(&global).unwrap(), expected);
}

#[test]
fn purge_removes_all_keys_of_node() {
    let nodes = nodes();
    let (host, gone) = (nodes.host("n1"), nodes.host("n2"));
    do_update(&host);
    do_update(&gone);
    let name: NodeName = "n2".parse().unwrap();
    // A key from before the last installation, known by its comment, and one that only looks
    // similar.
    let path = host.paths.pve("priv/authorized_keys");
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
    let blob = key.replace("HR4f", "HR4A");
    let text = nodes.text("priv/authorized_keys");
    let text = format!("# mine\n{text}{key} root@n2.lab\n{blob} root@n20\n");
    fs::write(path, text).unwrap();
    let pins = nodes.text("nodes/n2/ssh_known_hosts");
    let pin = pins.trim().strip_prefix("n2 ").unwrap();
    let known = format!("n2 {pin}\n10.9.9.9 {pin}\nn1 {key}\n");
    fs::write(host.paths.pve("priv/known_hosts"), known).unwrap();

    let before = nodes.state();
    let remains = ssh::leftovers(&host, &name).unwrap();
    assert_eq!(remains.len(), 5, "{remains:#?}");
    assert_eq!(nodes.state(), before);
    assert_eq!(ssh::purge(&host, &name).unwrap(), remains);
    let kept = format!("# mine\n{}{blob} root@n20\n", own(&host));
    assert_eq!(nodes.text("priv/authorized_keys"), kept);
    assert_eq!(nodes.text("priv/known_hosts"), format!("n1 {key}\n"));
    assert!(!host.paths.node("n2", "ssh_root_keys").exists());
    assert!(!host.paths.node("n2", "ssh_known_hosts").exists());
    assert_eq!(ssh::purge(&host, &name).unwrap(), [""; 0]);
    assert!(!host.paths.pve("priv/lock/updatecerts").exists());
}

#[test]
fn purge_keeps_keys_shared_with_others() {
    let nodes = nodes();
    let (host, gone) = (nodes.host("n1"), nodes.host("n2"));
    // A cloned node.
    fs::copy(host.paths.ssh("id_rsa.pub"), gone.paths.ssh("id_rsa.pub")).unwrap();
    do_update(&host);
    do_update(&gone);
    ssh::purge(&host, &"n2".parse().unwrap()).unwrap();
    assert_eq!(nodes.text("priv/authorized_keys"), own(&host));
}

#[test]
fn signing_waits_for_the_lock_of_the_ca() {
    let (nodes, host) = first_node();
    do_update(&host);
    let lock = LockGuard::take(&host.paths.locks(), "domain-pve-root-ca").unwrap();
    // With nothing to change, no lock is needed.
    do_update(&host);
    let serial = || nodes.text(layout::CA_SERIAL);
    fs::remove_file(host.paths.node("n1", layout::node::CERTIFICATE)).unwrap();
    std::thread::scope(|scope| {
        let update = scope.spawn(|| do_update(&host));
        let has_begun = || host.paths.locks().join(SHARED_FILES).exists();
        until(TIMEOUT, || {
            (has_begun() || update.is_finished()).then_some(())
        });
        let signed = until(Duration::from_millis(500), || {
            (serial() != "01\n").then_some(())
        });
        assert_eq!(signed, None);
        drop(lock);
    });
    assert_eq!(serial(), "02\n");
    assert!(!host.paths.locks().join(AUTHORITY).exists());
}
