//! Keeps a change from making Proxmox VE's HA start a guest twice, or reset the node.

use pmxcfs_core::layout;

use super::jobs::Jobs;
use super::step::{Node, Step};
use crate::cluster::formats::sections::{self, Section};
use crate::cluster::value::{NodeName, listed};
use crate::error::{CommandError, CommandResult};
use crate::host::services::Verb;
use crate::host::{Host, files, pve};

const RESOURCES: Jobs = Jobs {
    file: "ha/resources.cfg",
    types: &["ct", "vm"],
    off: "state ignored",
};
/// systemd stops the first before the second, which it may need for that.
const UNITS: [&str; 2] = ["pve-ha-lrm", "pve-ha-crm"];

/// The VMID of a section of `resources.cfg`, of whatever type.
fn vmid(resource: &Section<'_>) -> Option<u32> {
    resource.name.parse().ok()
}

/// Rejects a change after which HA would miss a node with these names, and start its guests elsewhere.
/// `afterwards`: the end of the advice.
pub(super) fn refuse_managed(host: &Host, names: &[&NodeName], afterwards: &str) -> CommandResult {
    let guests = pve::guests(&host.paths)?;
    let is_here = |id: &u32| {
        let guest = guests.get(id);
        guest.is_some_and(|guest| names.iter().any(|name| guest.node == name.as_str()))
    };
    let resources = files::read(&host.paths.pve(RESOURCES.file))?.unwrap_or_default();
    let managed: Vec<String> = sections::parse(&resources)
        .iter()
        .filter(|it| vmid(it).as_ref().is_some_and(is_here))
        .map(|it| format!("{}:{}", it.kind, it.name))
        .collect();
    if managed.is_empty() {
        return Ok(());
    }
    Err(CommandError::refused(format!(
        "guests of this node are managed by HA, which would see the node gone and start them on another one: \
         {}; take each out ('ha-manager remove ID'), {afterwards}",
        managed.join(", ")
    )))
}

/// Removes the cluster's HA from the tree of a node that has left, except for the resources in `kept`.
/// Its own manager would otherwise fence the other nodes, and try to recover their guests.
pub(super) fn forget(host: &Host, kept: &[u32]) -> CommandResult {
    let mut gone = vec![layout::HA_STATUS, layout::HA_COMMANDS];
    if !RESOURCES.forget(host, |it| vmid(it).is_some_and(|id| kept.contains(&id)))? {
        gone.extend(["ha/groups.cfg", "ha/rules.cfg"]);
    }
    for file in gone {
        files::remove(&host.paths.pve(file))?;
    }
    Ok(())
}

/// HA services of this node.
///
/// One that has a lock keeps the watchdog armed, even minutes after its last guest has gone, and resets the
/// node if it cannot renew the lock for 60 s. On a regular stop it gives up both, and guests keep running.
/// So they are stopped while the cluster is still whole, and never killed or restarted later.
#[derive(Clone, Debug)]
pub(super) struct Services(Vec<&'static str>);

impl Services {
    pub(super) fn running(host: &Host) -> Self {
        Self::those(|unit| runs(host, unit))
    }

    /// Also those that a reboot would start: an interrupted command may have stopped them.
    pub(super) fn running_or_enabled(host: &Host) -> Self {
        let wanted = host.paths.at("etc/systemd/system/multi-user.target.wants");
        Self::those(|unit| runs(host, unit) || wanted.join(format!("{unit}.service")).is_symlink())
    }

    fn those(is_one: impl Fn(&str) -> bool) -> Self {
        Self(UNITS.into_iter().filter(|unit| is_one(unit)).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Describes a step.
    pub(super) fn describe(&self, verb: Verb) -> String {
        format!("{} {}", verb.word(), listed(&self.0))
    }

    pub(super) fn control(&self, node: Node<'_>, verb: Verb) -> CommandResult {
        node.machine.report(&self.describe(verb));
        node.machine.services().control(verb.word(), &self.0)
    }

    /// The step that stops them; a rollback starts them.
    pub(super) fn stop<'a, C>(&self, node: Node<'a>) -> Option<Step<'a, C>> {
        let (description, units) = (self.describe(Verb::Stop), self.0.clone());
        let undo = self.describe(Verb::Start);
        let step = Step::new(description.clone(), move |_: &mut C, transaction| {
            // They start after Corosync, which may never be ready on a node that was removed.
            let start = ["systemctl", "start", "--no-block"].iter().chain(&units);
            transaction.undo_with(undo, start.map(|word| (*word).to_owned()).collect())?;
            node.machine.services().control(Verb::Stop.word(), &units)
        });
        (!self.is_empty()).then(|| step.reports(description))
    }

    /// The step that starts them, after the change is complete.
    pub(super) fn start<'a, C>(&self, node: Node<'a>) -> Option<Step<'a, C>> {
        let services = self.clone();
        let step = Step::repeatable(self.describe(Verb::Start), move |_: &mut C| {
            if let Err(failure) = services.control(node, Verb::Start) {
                node.machine.report(&format!("warning: {failure}"));
            }
            Ok(())
        });
        (!self.is_empty()).then(|| step.irreversible())
    }
}

fn runs(host: &Host, unit: &str) -> bool {
    host.paths.at(format!("run/{unit}.pid")).exists()
}
