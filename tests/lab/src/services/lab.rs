//! Hosts in the state of newly installed nodes: pmxcfs runs in local mode, and there is no cluster.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::manager::LOGS;
use super::unit::UNITS;
use crate::cluster::{SYNC_DEADLINE, await_writable, online};
use crate::compare;
use crate::corosync::Messaging;
use crate::daemon::{MOUNT_POINT, binary, built};
use crate::wait::eventually_ok;
use crate::{Host, Lab, Output};

/// Debian's unit, with the condition that Proxmox VE adds.
const COROSYNC: &str = "[Unit]
ConditionPathExists=/etc/corosync/corosync.conf
[Service]
Type=notify
ExecStart=/usr/sbin/corosync -f
ExecStop=/usr/sbin/corosync-cfgtool -H --force
";
const COROSYNC_LITE: &str = include_str!(concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../systemd/corosync-lite.service"
));
const PVE_CLUSTER: &str = include_str!(concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../systemd/pve-cluster.service"
));
const SSH: &str = "[Service]
Type=notify
ExecStartPre=/bin/mkdir -p /run/sshd
ExecStartPre=/usr/sbin/sshd -t
ExecStart=/usr/sbin/sshd -D -e
ExecReload=/bin/kill -HUP $MAINPID
";
const SERVE: &str = include_str!(concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../systemd/pvecm-serve.service"
));
/// Alternative unit names.
const ALIASES: [(&str, &str); 2] = [("pveproxy", "pvecm-serve"), ("pvedaemon", "pvecm-serve")];

/// Hosts with services.
#[derive(Debug)]
pub struct PveLab {
    /// The hosts and their networks.
    pub lab: Lab,
    messaging: Vec<Messaging>,
}

impl PveLab {
    /// Creates one host per element of `messaging` and starts pmxcfs on all of them.
    ///
    /// # Errors
    /// If the machine lacks a requirement, or a service does not start.
    pub fn new(messaging: &[Messaging]) -> Result<Self> {
        let lab = Lab::new(messaging.len())?;
        let hosts = Self {
            lab,
            messaging: messaging.to_vec(),
        };
        for id in 1..=messaging.len() {
            hosts.prepare(id)?;
            hosts.host(id).sh_ok("systemctl start pve-cluster")?;
        }
        Ok(hosts)
    }

    /// Returns a host.
    ///
    /// # Panics
    /// If there is no host with this number.
    #[must_use]
    pub fn host(&self, id: usize) -> &Host {
        self.lab.host(id)
    }

    /// Starts a host that was powered off, with the services that start at boot.
    ///
    /// # Errors
    /// If a service does not start.
    pub fn boot(&mut self, id: usize) -> Result<()> {
        self.lab.boot(id)?;
        self.prepare(id)?;
        self.host(id)
            .sh_ok("systemctl start pve-cluster corosync")
            .map(drop)
    }

    /// Kills all processes of a host at once, like a power failure.
    pub fn power_off(&mut self, id: usize) {
        self.lab.power_off(id);
    }

    /// Adds a unit to a host, or replaces it.
    ///
    /// # Errors
    /// If the unit file cannot be written.
    pub fn install_unit(&self, id: usize, name: &str, text: &str) -> Result<()> {
        let path = self.host(id).path(UNITS).join(format!("{name}.service"));
        fs::write(&path, text).with_context(|| path.display().to_string())
    }

    /// Returns a path below the mount point of a node.
    #[must_use]
    pub fn path(&self, id: usize, path: impl AsRef<Path>) -> PathBuf {
        self.host(id).path(MOUNT_POINT).join(path)
    }

    /// Runs `pvecm` on a host and returns its output.
    ///
    /// # Panics
    /// If the command fails. The message includes its output and the latest log lines of the host's
    /// services.
    #[track_caller]
    pub fn pvecm(&self, id: usize, args: &str) -> String {
        let output = self.try_pvecm(id, args).expect("the host runs");
        let (status, text) = (output.status, output.text());
        assert!(
            status.success(),
            "n{id}: 'pvecm {args}': {status}\n{text}\n{}",
            self.logs(id)
        );
        output.stdout
    }

    /// Runs `pvecm` on a host, whether it succeeds or not.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn try_pvecm(&self, id: usize, args: &str) -> Result<Output> {
        self.host(id).sh(&format!("exec pvecm {args}"))
    }

    /// Returns the last log lines of each service on a host.
    #[must_use]
    pub fn logs(&self, id: usize) -> String {
        let tail = format!("tail -n 15 {LOGS}/*.log");
        self.host(id).sh_ok(&tail).unwrap_or_default()
    }

    /// Waits until a node is writable, or read-only.
    ///
    /// # Errors
    /// If that takes longer than [`SYNC_DEADLINE`].
    pub fn await_writable(&self, id: usize, writable: bool) -> Result<()> {
        await_writable(self.host(id), writable).with_context(|| self.logs(id))
    }

    /// Waits until each of these nodes is quorate and sees exactly these nodes online.
    ///
    /// # Errors
    /// If that takes longer than [`SYNC_DEADLINE`].
    pub fn await_online(&self, ids: &[usize]) -> Result<()> {
        let mut wanted: Vec<String> = ids.iter().map(|id| format!("n{id}")).collect();
        wanted.sort();
        for id in ids {
            let what = format!("{wanted:?} online for n{id}");
            eventually_ok(SYNC_DEADLINE, &what, || {
                let online = online(self.host(*id))?;
                ensure!(online == wanted, "online: {online:?}");
                Ok(())
            })
            .with_context(|| self.logs(*id))?;
        }
        ids.iter().try_for_each(|id| self.await_writable(*id, true))
    }

    /// Waits until the trees and databases of these nodes are equal.
    ///
    /// # Errors
    /// If they still differ after [`SYNC_DEADLINE`]. The error lists the first differences.
    pub fn await_equal(&self, ids: &[usize]) -> Result<()> {
        compare::await_equal(SYNC_DEADLINE, ids.iter().map(|id| self.host(*id)))
    }

    /// Installs the programs and units on a host that was just started.
    fn prepare(&self, id: usize) -> Result<()> {
        let programs = self.lab.dir().join("programs");
        if !programs.exists() {
            fs::create_dir(&programs)?;
            let own = [
                ("systemctl", built("lab-systemctl", "LAB_SYSTEMCTL_BIN")?),
                ("pvecm", built("pvecm", "PVECM_BIN")?),
                ("pmxcfs", binary()?),
                ("corosync-lite", Messaging::Lite.binary()?),
            ];
            for (name, program) in own {
                symlink(fs::canonicalize(program)?, programs.join(name))?;
            }
        }
        let programs = programs.display();
        self.host(id).sh_ok(&format!(
            "mount -t overlay lab -o lowerdir={programs}:/usr/bin /usr/bin && mkdir -p {UNITS} {LOGS}"
        ))?;
        let corosync = match self.messaging[id - 1] {
            Messaging::Corosync => COROSYNC,
            Messaging::Lite => COROSYNC_LITE,
        };
        let units = [
            ("corosync", corosync),
            ("pve-cluster", PVE_CLUSTER),
            ("ssh", SSH),
            ("pvecm-serve", SERVE),
        ];
        for (name, text) in units {
            self.install_unit(id, name, text)?;
        }
        for (alias, unit) in ALIASES {
            let at = format!("{UNITS}/{alias}.service");
            self.host(id)
                .sh_ok(&format!("ln -sf {unit}.service {at}"))?;
        }
        Ok(())
    }
}
