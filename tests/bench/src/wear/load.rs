//! What the services of Proxmox VE write by themselves, and a few edits.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use lab::cluster::SYNC_DEADLINE;
use lab::files;
use lab::wait::{eventually, unix_seconds};
use serde::Serialize;

/// Seconds between two rounds of an idle agent, between two rounds of HA at work, and between two edits.
const IDLE_ROUND: usize = 5;
const ROUND: usize = 10;
const EDIT: usize = 300;
/// Guests that the HA manager knows.
const SERVICES: usize = 8;

/// What the nodes do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Load {
    /// HA manages no guest, so each node only replaces its `lrm_status`.
    Idle,
    /// HA manages guests from the first node, and someone edits a file every five minutes.
    Ha,
}

/// Makes the changes of a load.
pub(super) struct Services {
    load: Load,
    /// The mounts of the nodes.
    roots: Vec<PathBuf>,
}

impl Services {
    /// Creates the directories of a running cluster, and takes HA's locks.
    pub(super) fn begin(load: Load, roots: Vec<PathBuf>) -> Result<Self> {
        let services = Self { load, roots };
        fs::create_dir_all(services.path(1, "ha"))?;
        fs::create_dir_all(services.lock(1, "ha_manager_lock"))?;
        for id in 1..=services.roots.len() {
            fs::create_dir_all(services.path(1, &format!("nodes/n{id}")))?;
        }
        for id in 1..=services.roots.len() {
            // A C daemon shows the changes of other nodes a moment later.
            let dir = services.path(id, &format!("nodes/n{}", services.roots.len()));
            eventually(SYNC_DEADLINE, "the directories", || dir.exists())?;
            fs::create_dir(services.lock(id, &format!("ha_agent_n{id}_lock")))?;
        }
        Ok(services)
    }

    fn path(&self, id: usize, path: &str) -> PathBuf {
        self.roots[id - 1].join(path)
    }

    fn lock(&self, id: usize, name: &str) -> PathBuf {
        self.path(id, "priv/lock").join(name)
    }

    /// Everything that happens in this second. As in a real cluster, the services are not in step.
    pub(super) fn tick(&self, second: usize) -> Result<()> {
        let has_ha = self.load == Load::Ha;
        let round = if has_ha { ROUND } else { IDLE_ROUND };
        for id in (1..=self.roots.len()).filter(|id| (second + 3 * id).is_multiple_of(round)) {
            self.agent(id)?;
        }
        if has_ha && second.is_multiple_of(ROUND) {
            self.manager()?;
        }
        if has_ha && second % EDIT == EDIT / 2 {
            self.edit(second / EDIT)?;
        }
        Ok(())
    }

    fn refresh(&self, id: usize, lock: &str) -> Result<()> {
        let now = unix_seconds().try_into()?;
        Ok(files::set_time(&self.lock(id, lock), now)?)
    }

    fn agent(&self, id: usize) -> Result<()> {
        if self.load == Load::Ha {
            self.refresh(id, &format!("ha_agent_n{id}_lock"))?;
        }
        let time = unix_seconds();
        let status =
            format!(r#"{{"mode":"active","results":{{}},"state":"active","timestamp":{time}}}"#);
        set_contents(&self.path(id, &format!("nodes/n{id}/lrm_status")), &status)
    }

    /// The manager empties its queue of commands in every round, even if that is empty.
    fn manager(&self) -> Result<()> {
        self.refresh(1, "ha_manager_lock")?;
        self.locked(1, "domain-ha", || {
            set_contents(&self.path(1, "ha/crm_commands"), "")
        })?;
        set_contents(&self.path(1, "ha/manager_status"), &manager_status())
    }

    /// A change that a user makes: of a guest, of the storages, or of the firewall, in turn.
    fn edit(&self, number: usize) -> Result<()> {
        let id = number % self.roots.len() + 1;
        let append = |path| {
            let path = self.path(id, path);
            let old = fs::read_to_string(&path)?;
            set_contents(&path, &format!("{old}# edit {number}\n"))
        };
        match number % 3 {
            0 => append("nodes/n1/qemu-server/100.conf"),
            1 => self.locked(id, "file-storage_cfg", || append("storage.cfg")),
            _ => self.locked(id, "file-firewall_cfg", || append("firewall/cluster.fw")),
        }
    }

    fn locked(&self, id: usize, name: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        fs::create_dir(self.lock(id, name))?;
        work()?;
        Ok(fs::remove_dir(self.lock(id, name))?)
    }
}

fn manager_status() -> String {
    let service = |number: usize| {
        let (id, node) = (100 + number, number % 3 + 1);
        format!(r#""vm:{id}":{{"node":"n{node}","running":1,"state":"started","uid":"{id:022}"}}"#)
    };
    let services: Vec<_> = (0..SERVICES).map(service).collect();
    format!(
        r#"{{"master_node":"n1","node_status":{{"n1":"online","n2":"online","n3":"online"}},"service_status":{{{}}},"timestamp":{}}}"#,
        services.join(","),
        unix_seconds()
    )
}

/// Replaces a file as the programs of Proxmox VE do.
fn set_contents(path: &Path, text: &str) -> Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".tmp.{}", std::process::id()));
    let temporary = Path::new(&temporary);
    files::create_with(temporary, text.as_bytes())?;
    Ok(fs::rename(temporary, path)?)
}
