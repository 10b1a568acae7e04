//! Two nodes, and the server of their QDevice on a third host.

use std::collections::BTreeMap;
use std::path::Path;

use tests::expect::{await_ok, await_quorum};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::daemon::{STOP_DEADLINE, binary};
use tests::lab::quorum::QuorumView;
use tests::lab::tenants::{device, device_server, quick_device_section};
use tests::lab::{Lab, Program, Requirement, available, needs};

use crate::support::stop;

/// The host of the server.
pub(super) const SERVER: usize = 3;

pub(super) struct Pair {
    /// The programs of the QDevice, by host. They end before their hosts.
    pub(super) devices: BTreeMap<usize, Program>,
    pub(super) cluster: Cluster,
}

impl Pair {
    /// Returns `None` if this machine cannot run it.
    pub(super) fn start(messaging: &str) -> Option<Self> {
        Self::start_with(messaging, &binary().unwrap())
    }

    pub(super) fn start_with(messaging: &str, pmxcfs: &Path) -> Option<Self> {
        if !(available(&needs::CLUSTER) && available(&[Requirement::Qdevice])) {
            return None;
        }
        let lab = Lab::new(SERVER).unwrap();
        let mut settings = Settings::new(2).with_messaging(messaging);
        settings.quorum.push(quick_device_section(SERVER));
        let server = device_server(lab.host(SERVER)).unwrap();
        let corosync = Corosync::start_cluster(&lab, &settings).unwrap();
        let binaries = [pmxcfs.to_owned(), pmxcfs.to_owned()];
        let mut pair = Self {
            devices: [(SERVER, server)].into(),
            cluster: Cluster::without_pmxcfs(lab, corosync, &binaries),
        };
        for id in [1, 2] {
            pair.start_device(id);
            pair.cluster.start_pmxcfs(id, &[]).unwrap();
        }
        pair.await_both();
        Some(pair)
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

    /// Waits until both nodes have all votes, and have made a change together.
    pub(super) fn await_both(&self) {
        for id in [1, 2] {
            await_quorum(self.cluster.lab.host(id), 3);
            self.cluster.await_online(id, 2).unwrap();
        }
        for id in [1, 2] {
            await_ok(SYNC_DEADLINE, "a synced change", || {
                let script = "echo >/etc/pve/probe && sync /etc/pve/probe";
                self.cluster.lab.host(id).sh_ok(script)
            });
        }
    }
}
