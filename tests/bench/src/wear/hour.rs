//! The changes of a typical hour: services that rewrite their state every ten seconds, and a few
//! edits.

use std::fs;
use std::path::Path;

use anyhow::Result;
use lab::wait::unix_seconds;

use super::NODES;
use lab::cluster::Cluster;
use lab::files;

/// Rounds between two edits: a quarter of an hour has three.
const EDIT: u32 = 30;
/// Guests that the HA manager knows.
const SERVICES: usize = 8;

/// Makes the changes.
pub(super) struct Hour<'a> {
    cluster: &'a Cluster,
    /// Time in the cluster, in seconds since 1970.
    time: u32,
}

impl<'a> Hour<'a> {
    /// Creates the files that exist in a running cluster, and takes the locks.
    pub(super) fn begin(cluster: &'a Cluster) -> Result<Self> {
        let locks = cluster.path(1, "priv/lock");
        fs::create_dir_all(&locks)?;
        fs::create_dir_all(cluster.path(1, "ha"))?;
        // Other nodes see all of this a moment later.
        cluster.await_equal()?;
        fs::create_dir(locks.join("ha_manager_lock"))?;
        let mut hour = Self {
            cluster,
            time: u32::try_from(unix_seconds())?,
        };
        for id in 1..=NODES {
            fs::create_dir(cluster.path(id, format!("priv/lock/ha_agent_n{id}_lock")))?;
        }
        hour.round(0)?;
        Ok(hour)
    }

    /// Everything that happens within ten seconds.
    pub(super) fn round(&mut self, number: u32) -> Result<()> {
        self.time += 10;
        self.refresh(1, "ha_manager_lock")?;
        set_contents(
            &self.cluster.path(1, "ha/manager_status"),
            &self.manager_status(),
        )?;
        for id in 1..=NODES {
            self.refresh(id, &format!("ha_agent_n{id}_lock"))?;
            let status = format!(
                r#"{{"mode":"active","results":{{}},"state":"active","timestamp":{}}}"#,
                self.time
            );
            let path = self.cluster.path(id, format!("nodes/n{id}/lrm_status"));
            set_contents(&path, &status)?;
        }
        if number.is_multiple_of(EDIT) {
            self.edit(number / EDIT)?;
        }
        Ok(())
    }

    fn refresh(&self, id: usize, lock: &str) -> Result<()> {
        let lock = self.cluster.path(id, "priv/lock").join(lock);
        Ok(files::set_time(&lock, self.time.into())?)
    }

    fn manager_status(&self) -> String {
        let service = |number: usize| {
            let node = number % NODES + 1;
            let uid = format!("{:x}", (self.time / 3600) as usize * 7919 + number);
            format!(
                r#""vm:{}":{{"node":"n{node}","running":1,"state":"started","uid":"{uid}"}}"#,
                100 + number
            )
        };
        let services: Vec<_> = (0..SERVICES).map(service).collect();
        format!(
            r#"{{"master_node":"n1","node_status":{{"n1":"online","n2":"online","n3":"online"}},"service_status":{{{}}},"timestamp":{}}}"#,
            services.join(","),
            self.time
        )
    }

    /// A change that a user makes: of a guest, of the storages, or of the firewall, in turn.
    fn edit(&self, number: u32) -> Result<()> {
        let id = number as usize % NODES + 1;
        let (lock, path) = match number % 3 {
            0 => (None, "nodes/n1/qemu-server/100.conf"),
            1 => (Some("file-storage_cfg"), "storage.cfg"),
            _ => (Some("file-firewall_cfg"), "firewall/cluster.fw"),
        };
        let lock = lock.map(|lock| self.cluster.path(id, "priv/lock").join(lock));
        if let Some(lock) = &lock {
            fs::create_dir(lock)?;
        }
        let path = self.cluster.path(id, path);
        let old = fs::read_to_string(&path)?;
        set_contents(&path, &format!("{old}# edit {number}\n"))?;
        if let Some(lock) = &lock {
            fs::remove_dir(lock)?;
        }
        Ok(())
    }
}

/// Replaces a file as the programs of Proxmox VE do.
fn set_contents(path: &Path, text: &str) -> Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".tmp.{}", std::process::id()));
    let temporary = Path::new(&temporary);
    files::create_with(temporary, text.as_bytes())?;
    Ok(fs::rename(temporary, path)?)
}
