//! `leave`: separates this node from its cluster without a reinstallation.
//!
//! First it is removed from the cluster's configuration, while the whole cluster still has
//! quorum. Then this node forgets the cluster; if that fails, it is restored to its previous state.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use corosync_os::text::ShellCommand;
use pmxcfs_client::mount::State;
use pmxcfs_core::layout::CLUSTER_ID;

use super::proxmox_ve::{self, Firewall};
use super::step::{Change, Node, Step, print_plan, run_on_node};
use crate::change::join::guests;
use crate::change::qdevice::DepartingNode;
use crate::change::{self, delnode, departure, dependents, ha, jobs, need_root};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::value::listed;
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::{conf_file, ring};
use crate::host::database::{self, FILES};
use crate::host::files::{self, SECRET, failed};
use crate::host::keys::updatecerts::{self, UpdateOptions};
use crate::host::keys::{cert, ssh};
use crate::host::pve;
use crate::host::services::{FILE_SYSTEM, MESSAGING, Verb};
use crate::host::system::{Machine, ThisMachine};
use crate::host::terminal::output::{notice, progress};
use crate::host::terminal::question::confirm;
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, storage, unix_time};

/// `leave`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Leave {
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    /// Disable the storages that this node shares with the cluster, on this node only [default, except on the last node]
    #[arg(long)]
    pub separate_storage: bool,
    /// Keep them enabled; a guest that is created or destroyed here can then destroy disks of the cluster's guests
    #[arg(long, conflicts_with = "separate_storage")]
    pub keep_shared_storage: bool,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Why a node is separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Leave,
    /// It joins again at once, so nothing that depends on it must change.
    Rejoin,
}

/// Directory for backups.
const BACKUP: &str = "/var/lib/pve-cluster/backup";
/// The lock of the key that signs tickets.
const AUTHKEY_LOCK: &str = "authkey";
/// Directories of guests in a node's directory.
const GUESTS: [&str; 3] = ["lxc", "openvz", "qemu-server"];

/// Separates this node.
///
/// # Errors
/// If it is not in a cluster, the user declines, or a step fails; this node is then restored to its
/// previous state.
pub(crate) fn run(host: &Host, args: &Leave) -> CommandResult {
    let is_out = separated(host, args, Purpose::Leave)?;
    if !is_out && !args.dry_run {
        notice(&format!(
            "the other nodes still expect this one: run {} on one of them (if they have no quorum, \
             'pvecm quorum --force-local' first)",
            removal(host)
        ));
    }
    Ok(())
}

/// The command that removes this node on another one.
fn removal(host: &Host) -> ShellCommand {
    ShellCommand::new("pvecm delnode").arg(&host.name)
}

/// Separates this node. Returns whether the others have removed it.
///
/// # Errors
/// As for [`run`].
pub(crate) fn separated(host: &Host, args: &Leave, purpose: Purpose) -> CommandResult<bool> {
    need_root()?;
    let mut leave_plan = LeavePlan::new(host, &|id| ring::is_joined(id).unwrap_or(false))?;
    leave_plan.choose_storage(host, args, purpose)?;
    let own = leave_plan.conf.node(host.name.as_str());
    let found = own
        .filter(|own| purpose != Purpose::Rejoin && !leave_plan.is_last(&own.name))
        .map(|own| dependents::of_node(host, &own));
    let found = found.transpose()?.unwrap_or_default();
    for line in [found, leave_plan.consequences(host.name.as_str())].concat() {
        notice(&line);
    }
    let keys = host.with_ssh(|| ssh::preview_leave(host))?;
    keys.iter().for_each(|it| notice(it));
    if args.dry_run {
        change::warn_interrupted(host);
        let machine = ThisMachine::leaving_signals_alone();
        return print_plan(&Separation::new(host, &machine, leave_plan)).map(|()| false);
    }
    if !args.yes {
        let unasked = "use --yes if this node is to leave its cluster";
        confirm("Separate this node from its cluster", unasked)?;
    }
    let machine = ThisMachine::catching_signals()?;
    let lock = change::begin(host)?;
    let firewall = Firewall::hold(host)?;
    let mut separation = Separation::new(host, &machine, leave_plan);
    let separated = run_on_node(separation.node, "pvecm leave", &mut separation);
    drop(firewall);
    if separated.is_err() && separation.is_out {
        notice(
            "the other nodes do not expect this one any more: run 'pvecm leave' again, it does the rest",
        );
    }
    separated?;
    // The other nodes have stopped its daemon, which systemd counts as a failure. This in turn fails if the
    // unit is not loaded any more.
    drop(machine.services().control("reset-failed", &[MESSAGING]));
    // Restarted services run commands that need the lock.
    drop(lock);
    proxmox_ve::reload(separation.node);
    progress(&format!(
        "this node is no longer in a cluster; its old database is in '{}'",
        separation.backup.display()
    ));
    if purpose != Purpose::Rejoin && !separation.leave_plan.is_last(host.name.as_str()) {
        notice(&delnode::known_to(host.name.as_str()));
    }
    Ok(separation.is_out)
}

/// The consequences of leaving for this node and the others.
pub(crate) struct LeavePlan {
    conf: ClusterConf,
    /// Other nodes that are online.
    others: Vec<NodeEntry>,
    quorate: bool,
    /// VMIDs of this node's guests.
    guests: Vec<u32>,
    /// VMIDs of guests on offline nodes.
    stranded: BTreeMap<String, Vec<u32>>,
    /// Shared storages that are enabled on this node.
    storages: Vec<String>,
    storage: SharedStorage,
}

/// What becomes of the shared storages on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SharedStorage {
    Enabled,
    /// No guest of this node may have a disk there.
    Disabled,
    /// The join that follows brings the cluster's settings back. If it fails, this node is alone.
    DisabledUntilJoin,
}

impl LeavePlan {
    /// `is_joined` says which nodes are online.
    pub(crate) fn new(host: &Host, is_joined: &dyn Fn(u32) -> bool) -> CommandResult<Self> {
        let in_tree = conf_file::read(&host.paths.cluster_conf())?;
        let conf = in_tree.map_or_else(|| clusterconf::read_local(host), Ok)?;
        let own = host.name.as_str();
        let joined = |node: &NodeEntry| {
            let id = node.id.filter(|_| node.name != own);
            id.is_some_and(is_joined)
        };
        let mut others = conf.nodes();
        others.retain(joined);
        let all = match pve::state(&host.paths) {
            State::Unmounted => BTreeMap::new(),
            _ => pve::guests(&host.paths)?,
        };
        let mut guests = Vec::new();
        let mut stranded: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for (id, guest) in all {
            if guest.node == own {
                guests.push(id);
            } else if !others.iter().any(|node| node.name == guest.node) {
                stranded.entry(guest.node).or_default().push(id);
            }
        }
        let quorate = pve::state(&host.paths) == State::Writable;
        // Without quorum, nothing can be taken out of HA here.
        if quorate && !others.is_empty() {
            refuse_managed(host)?;
        }
        Ok(Self {
            others,
            quorate,
            guests,
            stranded,
            storages: storage::shared(host)?,
            storage: SharedStorage::Enabled,
            conf,
        })
    }

    /// Decides what becomes of the shared storages, and checks that the guests of this node allow it.
    pub(super) fn choose_storage(
        &mut self,
        host: &Host,
        args: &Leave,
        purpose: Purpose,
    ) -> CommandResult {
        let by_default = !args.keep_shared_storage && !self.is_last(host.name.as_str());
        self.storage = match purpose {
            Purpose::Rejoin => SharedStorage::DisabledUntilJoin,
            Purpose::Leave if args.separate_storage || by_default => SharedStorage::Disabled,
            Purpose::Leave => SharedStorage::Enabled,
        };
        self.refuse_shared_disks(host)
    }

    fn refuse_shared_disks(&self, host: &Host) -> CommandResult {
        match self.storage {
            SharedStorage::Disabled => refuse_shared_disks(host),
            SharedStorage::Enabled | SharedStorage::DisabledUntilJoin => Ok(()),
        }
    }

    /// What the user must know before confirming.
    fn consequences(&self, own: &str) -> Vec<String> {
        let mut lines = Vec::new();
        let is_removed = self.conf.node(own).is_none();
        if is_removed {
            lines.push("the cluster has removed this node already".to_owned());
        } else if self.is_last(own) {
            lines.push(
                "this node is the last one of its cluster, so leaving dissolves the cluster"
                    .to_owned(),
            );
        } else if self.others.is_empty() {
            lines.push("no other node is in reach".to_owned());
        } else {
            let names = listed(self.others.iter().map(|node| &node.name));
            lines.push(format!("nodes that stay in the cluster: {names}"));
        }
        if !self.quorate && !is_removed {
            lines.push(
                "the cluster has no quorum here, so the other nodes cannot remove this one"
                    .to_owned(),
            );
        }
        let all = self.conf.nodes();
        let expected = NodeEntry::votes_of(all.iter().filter(|node| node.name != own));
        let present = NodeEntry::votes_of(&self.others);
        // Without quorum here, the nodes that this one does not see may well have it.
        if self.quorate && expected > 0 && present <= expected / 2 && !is_removed {
            lines.push(format!(
                "the nodes that stay will have no quorum: {present} of {expected} votes present"
            ));
        }
        for (node, guests) in &self.stranded {
            lines.push(format!(
                "guests of the offline node '{node}': {}; this node forgets them, and keeps a copy \
                 of their files in '{BACKUP}'",
                listed(guests)
            ));
        }
        if !self.guests.is_empty() {
            lines.push(format!(
                "guests of this node stay on it: {}",
                listed(&self.guests)
            ));
        }
        let storages = listed(&self.storages);
        if self.storage == SharedStorage::Disabled && !storages.is_empty() {
            lines.push(format!(
                "shared storages that this node disables: {storages}"
            ));
        } else if self.storage == SharedStorage::Enabled
            && !storages.is_empty()
            && !self.is_last(own)
        {
            lines.push(format!(
                "warning: shared storages stay enabled on this node: {storages}; a guest that is \
                 created or destroyed here can then destroy the disks of the cluster's guest with \
                 the same VMID"
            ));
        }
        lines
    }

    /// Whether there is no other node in the configuration.
    fn is_last(&self, own: &str) -> bool {
        self.conf.nodes().iter().all(|node| node.name == own)
    }

    /// Removes from the tree what Proxmox VE would do with the other nodes and their disks.
    fn forget_jobs(&self, host: &Host) -> CommandResult {
        // The tree may not have been mounted when the plan was made.
        self.refuse_shared_disks(host)?;
        let disables = self.storage != SharedStorage::Enabled;
        if disables || !self.is_last(host.name.as_str()) {
            storage::separate(host, disables)?;
        }
        // The nodes that have quorum may have started this node's HA guests.
        let kept = if self.quorate { &self.guests[..] } else { &[] };
        ha::forget(host, kept)?;
        jobs::REPLICATION.forget(host, |_| false).map(drop)
    }

    /// The node that is asked first to remove this one, if any can.
    fn helper(&self) -> Option<&NodeEntry> {
        self.others.first().filter(|_| self.quorate)
    }
}

fn refuse_managed(host: &Host) -> CommandResult {
    ha::refuse_managed(host, &[&host.name], "or migrate it, and run this again")
}

/// Checks that no guest of this node would lose a disk with the shared storages.
fn refuse_shared_disks(host: &Host) -> CommandResult {
    let shared = storage::shared(host)?;
    let mut found = Vec::new();
    for guest in guests::gather(host)? {
        let used = shared.iter().filter(|storage| guest.has_disk_on(storage));
        found.extend(used.map(|storage| format!("{} on '{storage}'", guest.id)));
    }
    if found.is_empty() {
        return Ok(());
    }
    Err(CommandError::refused(format!(
        "guests of this node have disks on storage that the cluster uses too: {}; migrate those guests, or move their \
         disks to a storage of this node alone. If you cannot, leave with --keep-shared-storage, and neither create nor \
         destroy a guest here or there until the disks have moved",
        listed(found)
    )))
}

/// The separation of this node from its cluster.
pub(crate) struct Separation<'a> {
    node: Node<'a>,
    leave_plan: LeavePlan,
    /// Whether the other nodes have removed this one, or there are none.
    is_out: bool,
    /// Path of the old database's backup.
    backup: PathBuf,
}

impl<'a> Separation<'a> {
    pub(crate) fn new(host: &'a Host, machine: &'a dyn Machine, leave_plan: LeavePlan) -> Self {
        Self {
            node: Node { host, machine },
            is_out: leave_plan.is_last(host.name.as_str())
                || leave_plan.conf.node(host.name.as_str()).is_none(),
            leave_plan,
            backup: PathBuf::new(),
        }
    }
}

impl<'a> Change<'a> for Separation<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let host = self.node.host;
        let ha = ha::Services::running(host);
        let mut steps = Vec::from_iter(ha.stop(self.node));
        if let Some(helper) = self.leave_plan.helper() {
            let description = match host.is_plain() {
                true => "remove this node from corosync.conf".to_owned(),
                false => format!(
                    "have '{}' run {}, or else remove itself from corosync.conf",
                    helper.name,
                    removal(host)
                ),
            };
            steps.push(Step::repeatable(description, |it: &mut Self| {
                // HA may have brought a guest since the plan was made.
                refuse_managed(it.node.host)?;
                it.leave_plan.refuse_shared_disks(it.node.host)?;
                departure::depart(it.node, &it.leave_plan.others)?;
                it.is_out = true;
                Ok(())
            }));
        }
        steps.extend(self.node.switch_api(Verb::Stop, Verb::Start));
        let own = host.paths.corosync("");
        let state = host.paths.at("var/lib/corosync");
        steps.extend([
            Step::new(
                format!("stop {MESSAGING} and {FILE_SYSTEM}"),
                |it: &mut Self, transaction| it.node.stop_cluster(transaction),
            ),
            Step::new(
                format!("back up the database to '{BACKUP}'"),
                Self::keep_database,
            ),
            Step::new(
                format!(
                    "remove the files in '{}' and '{}'",
                    own.display(),
                    state.display()
                ),
                Self::remove_files,
            ),
            Step::new(
                match host.is_plain() {
                    true => "remove corosync.conf, other nodes' directories and keys from the tree",
                    false => {
                        "remove corosync.conf, other nodes' directories and keys from the tree, and the \
                         cluster's HA resources and replication jobs"
                    }
                },
                Self::clear_tree,
            ),
            Step::new(
                format!("start {FILE_SYSTEM}, alone"),
                |it: &mut Self, transaction| it.node.start_file_system(transaction),
            ),
            Step::new("create keys and certificates of its own", Self::certify),
        ]);
        steps.extend(self.node.restore_sshd());
        if self.leave_plan.conf.has_device() {
            let description = "remove the service and key of the QDevice";
            steps.push(Step::repeatable(description, Self::remove_device).irreversible());
        }
        steps.extend(ha.start(self.node));
        steps
    }
}

impl Separation<'_> {
    fn keep_database(&mut self, transaction: &mut Transaction) -> CommandResult {
        let host = self.node.host;
        for file in FILES {
            transaction.save(&host.paths.database(file))?;
        }
        self.backup = keep_database(host, transaction)?;
        Ok(())
    }

    fn remove_files(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Node { host, machine } = self.node;
        for directory in [host.paths.corosync(""), host.paths.at("var/lib/corosync")] {
            for file in plain_files(&directory)? {
                transaction.remove(&file)?;
                machine.checkpoint()?;
            }
        }
        Ok(())
    }

    fn clear_tree(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Node { host, machine } = self.node;
        machine.services().in_local_mode(host, &mut || {
            updatecerts::forget_cluster_lock(&host.paths)?;
            transaction.save(&ssh::memory_path(host))?;
            ssh::leave_cluster(host)?;
            host.with_ssh(|| ssh::keep_own_key(host))?;
            self.leave_plan.forget_jobs(host)?;
            let id = host.paths.pve(CLUSTER_ID);
            // The next start makes a new one. The last node is all that is left of the installation, and keeps it.
            if !self.leave_plan.is_last(host.name.as_str()) && id.is_file() {
                files::remove(&id)?;
            }
            forget_cluster(host, machine, transaction)
        })
    }

    fn certify(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Node { host, machine } = self.node;
        // The service for keys may have held it when local mode ended.
        updatecerts::forget_cluster_lock(&host.paths)?;
        // This command or another node has left it. If it stays, the update below says so.
        drop(fs::remove_dir(host.paths.locks().join(AUTHKEY_LOCK)));
        self.node.save_own_files(transaction)?;
        for file in host.with_ssh(|| Ok(ssh::local_files(host)))? {
            transaction.save(&file)?;
        }
        let options = UpdateOptions {
            silent: true,
            ..UpdateOptions::default()
        };
        match machine.services().cluster_files(host, options) {
            // A node may leave because its network is gone; without an address it gets no certificate.
            Err(failure) if machine.network().own_address(host).is_err() => {
                machine.report(&format!("warning: {failure}; then run 'pvecm updatecerts'"));
                Ok(())
            }
            made => made,
        }
    }

    fn remove_device(&mut self) -> CommandResult {
        let own = DepartingNode::find(self.node, self.node.host.name.as_str());
        if let Err(failure) = own.and_then(|own| own.clean()) {
            // This node is out of its cluster in any case.
            self.node.machine.report(&format!("warning: {failure}"));
        }
        Ok(())
    }
}

/// Backs up the database; nothing uses it at this time.
fn keep_database(host: &Host, transaction: &mut Transaction) -> CommandResult<PathBuf> {
    let directory = host.paths.database("backup");
    database::make_directory(&directory, transaction)?;
    let time = unix_time().as_secs();
    for file in FILES {
        let from = host.paths.database(file);
        if from.exists() {
            let name = file.replace("config.db", &format!("config-{time}.db"));
            let to = directory.join(name);
            transaction.save(&to)?;
            files::copy(&from, &to, SECRET)?;
        }
    }
    Ok(directory.join(format!("config-{time}.db")))
}

fn plain_files(directory: &Path) -> CommandResult<Vec<PathBuf>> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let names = files::names(directory)?.into_iter();
    let paths = names.map(|name| directory.join(name));
    Ok(paths.filter(|path| path.is_file()).collect())
}

/// Removes the cluster's files from the tree.
fn forget_cluster(
    host: &Host,
    machine: &dyn Machine,
    transaction: &mut Transaction,
) -> CommandResult {
    files::remove(&host.paths.cluster_conf())?;
    if host.has_proxmox_ve() {
        // `pvestatd` would take it to replace the key, and could not release it once local mode has ended.
        files::make_directory(&host.paths.locks().join(AUTHKEY_LOCK))?;
    }
    cert::forget(host)?;
    let nodes = host.paths.pve("nodes");
    for entry in files::names(&nodes)? {
        let name = entry.to_string_lossy();
        if name == host.name.as_str() {
            continue;
        }
        machine.checkpoint()?;
        // Before its directory is removed, as that records which keys belong to the node.
        if let Ok(node) = name.parse() {
            ssh::purge(host, &node)?;
        }
        let path = nodes.join(&entry);
        if has_guests(&path) {
            let to = format!("backup/node-{name}-{}", unix_time().as_secs());
            transaction.copy_directory(&path, &host.paths.database(to))?;
        }
        fs::remove_dir_all(&path).map_err(|error| failed("remove", &path, &error))?;
    }
    Ok(())
}

/// Whether a node's directory has files of guests.
fn has_guests(directory: &Path) -> bool {
    GUESTS.iter().any(|kind| {
        let files = fs::read_dir(directory.join(kind));
        files.is_ok_and(|mut files| files.next().is_some())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;
    use crate::test_support::{self, AssertText as _};

    fn leave_plan() -> LeavePlan {
        let conf = test_support::conf(1..=3, "");
        LeavePlan {
            others: conf.nodes().into_iter().skip(1).collect(),
            conf,
            quorate: true,
            guests: Vec::new(),
            stranded: BTreeMap::new(),
            storages: Vec::new(),
            storage: SharedStorage::Enabled,
        }
    }

    #[test]
    fn last_node_leaves_without_request() {
        let mut leave_plan = leave_plan();
        leave_plan.others.clear();
        leave_plan.consequences("n1")[0].assert_is("no other node is in reach");
        for name in ["n2", "n3"] {
            leave_plan.conf.remove_node(name).unwrap();
        }
        let lines = leave_plan.consequences("n1");
        lines[0].assert_contains("the last one of its cluster");
        let host = TestNode::new("n1", &[]);
        let machine = ThisMachine::leaving_signals_alone();
        assert!(Separation::new(&host, &machine, leave_plan).is_out);
    }

    #[test]
    fn leave_names_shared_storage_without_guests() {
        let mut leave_plan = leave_plan();
        leave_plan.storages.push("ceph".to_owned());
        let lines = leave_plan.consequences("n1").join("\n");
        lines.assert_contains("stay enabled on this node: ceph");
    }

    #[test]
    fn leave_lists_guests_of_offline_nodes() {
        let mut leave_plan = leave_plan();
        leave_plan.others.pop();
        leave_plan.stranded.insert("n3".to_owned(), vec![300, 301]);
        let lines = leave_plan.consequences("n1").join("\n");
        lines.assert_contains("guests of the offline node 'n3': 300, 301");
    }

    #[test]
    fn disk_on_storage_that_may_be_shared_is_refused() {
        let refusal = |storage: &str, setting: &str| {
            let host = TestNode::mounted(&[]);
            host.write("etc/pve/storage.cfg", format!("# {storage}\n{storage}\n"));
            host.write("etc/pve/nodes/n1/qemu-server/100.conf", setting);
            refuse_shared_disks(&host).err()
        };
        for (storage, setting) in [
            ("iscsi: san", "scsi0: san:0.0.1.a"),
            ("nvmeof: san", "scsi0: san:a,size=4G"),
            ("later: san", "scsi0: san:a"),
            ("lvm: san\n\tshared 1", "scsi0: size=4G,file=san:a"),
            ("nfs: san", "nvme0: san:100/a.raw"),
            ("nfs: san", "[snap]\nlater: on=1,image=san:100/a.raw"),
        ] {
            let refusal = refusal(storage, setting).expect(setting);
            refusal.assert_contains("100 on 'san'");
        }
        for (storage, setting) in [
            ("lvmthin: san", "scsi0: san:a"),
            ("later: san\n\tnodes n1", "scsi0: san:a"),
            ("later: san\n\tdisable", "scsi0: san:a"),
            ("nvmeof: san", "scsi0: local:a\ndescription: san:a\n#san:a"),
            (
                "nfs: san",
                "ide2: san:iso/a.iso\nhookscript: san:snippets/a",
            ),
        ] {
            assert_eq!(refusal(storage, setting), None, "{storage} {setting}");
        }
    }
}
