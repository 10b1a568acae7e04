//! Nodes, and the server of their QDevice on one more host.

use std::collections::BTreeMap;
use std::path::Path;

use tests::expect::{await_ok, await_view};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::{Corosync, FORM_DEADLINE, Settings};
use tests::lab::daemon::{STOP_DEADLINE, binary};
use tests::lab::quorum::QuorumView;
use tests::lab::tenants::{device, device_server, quick_device_section};
use tests::lab::{Lab, Program, Requirement, available, needs};

use crate::support::stop;

/// The host of the server, for two nodes.
pub(super) const SERVER: usize = 3;

pub(super) struct Voters {
    /// The programs of the QDevice, by host. They end before their hosts.
    pub(super) devices: BTreeMap<usize, Program>,
    pub(super) cluster: Cluster,
}

impl Voters {
    /// Two nodes. Returns `None` if this machine cannot run them.
    pub(super) fn start(messaging: &str) -> Option<Self> {
        Self::start_with(messaging, &binary().unwrap())
    }

    pub(super) fn start_with(messaging: &str, pmxcfs: &Path) -> Option<Self> {
        Self::start_many(2, messaging, pmxcfs, quick_device_section(SERVER))
    }

    /// `device`: its section of `corosync.conf`.
    pub(super) fn start_many(
        count: usize,
        messaging: &str,
        pmxcfs: &Path,
        device: String,
    ) -> Option<Self> {
        if !(available(&needs::CLUSTER) && available(&[Requirement::Qdevice])) {
            return None;
        }
        let lab = Lab::new(count + 1).unwrap();
        let mut settings = Settings::new(count).with_messaging(messaging);
        settings.quorum.push(device);
        let server = device_server(lab.host(count + 1)).unwrap();
        let corosync = Corosync::start_cluster(&lab, &settings).unwrap();
        let binaries = vec![pmxcfs.to_owned(); count];
        let mut voters = Self {
            devices: [(count + 1, server)].into(),
            cluster: Cluster::without_pmxcfs(lab, corosync, &binaries),
        };
        for id in 1..=count {
            voters.start_device(id);
            voters.cluster.start_pmxcfs(id, &[]).unwrap();
        }
        voters.await_all();
        Some(voters)
    }

    /// Waits for the messaging daemon, without which the device exits.
    pub(super) fn start_device(&mut self, id: usize) {
        let host = self.cluster.lab.host(id);
        await_ok(SYNC_DEADLINE, "messaging", || QuorumView::of(host));
        self.devices.insert(id, device(host).unwrap());
    }

    /// All programs of a node.
    pub(super) fn programs(&self, id: usize) -> [&Program; 3] {
        let (messaging, pmxcfs) = (self.cluster.corosync(id), self.cluster.pmxcfs(id));
        [messaging.unwrap(), &self.devices[&id], pmxcfs.unwrap()]
    }

    pub(super) fn boot(&mut self, id: usize) {
        self.cluster.start_node(id).unwrap();
        self.start_device(id);
    }

    pub(super) fn stop_messaging(&mut self, id: usize) {
        let device = self.devices.remove(&id).unwrap();
        device.stop(STOP_DEADLINE).unwrap();
        let corosync = self.cluster.corosync[id - 1].take().unwrap();
        corosync.stop().unwrap();
    }

    /// Stops the programs in the order of their units.
    pub(super) fn shut_down(&mut self, id: usize) {
        self.stop_messaging(id);
        stop(&mut self.cluster, id);
        self.crash(id);
    }

    pub(super) fn crash(&mut self, id: usize) {
        self.cluster.power_off(id);
        self.devices.remove(&id);
    }

    /// Waits until a node is alone in its ring, and has the vote of the server.
    pub(super) fn await_vote(&self, id: usize) {
        await_ok(SYNC_DEADLINE, "the vote of the server", || {
            let view = QuorumView::of(self.cluster.lab.host(id))?;
            anyhow::ensure!(view.quorate && view.members == [id], "{view:?}");
            Ok(())
        });
    }

    /// Waits until a node is writable without the other.
    pub(super) fn await_alone(&self, id: usize) {
        self.await_vote(id);
        self.cluster.await_online(id, 1).unwrap();
        self.cluster.await_writable(id, true).unwrap();
    }

    /// Waits until all nodes have all votes, and have made a change together.
    pub(super) fn await_all(&self) {
        let count = self.cluster.binaries.len();
        for id in 1..=count {
            let host = self.cluster.lab.host(id);
            await_view(FORM_DEADLINE, host, |it| it.quorate && it.total > count);
            self.cluster.await_online(id, count).unwrap();
        }
        for id in 1..=count {
            await_ok(SYNC_DEADLINE, "a synced change", || {
                let script = "echo >/etc/pve/probe && sync /etc/pve/probe";
                self.cluster.lab.host(id).sh_ok(script)
            });
        }
    }
}
