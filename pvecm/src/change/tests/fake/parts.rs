//! The services, ring and network of the fake.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::symlink;

use ipnet::IpNet;

use super::{Fake, Point};
use crate::change::tests::qdevice;
use crate::cluster::conf::ClusterConf;
use crate::cluster::quorum;
use crate::cluster::value::Fingerprint;
use crate::error::CommandResult;
use crate::host::keys::{ssh, updatecerts::UpdateOptions};
use crate::host::network::reach::Reach;
use crate::host::system::{Network, Ring, Services};
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, pve};

impl Fake {
    fn record(&self, call: String, point: Point) -> CommandResult {
        self.calls.borrow_mut().push(call);
        self.pass(point)
    }

    fn assert_allowed(&self, method: &str) {
        assert!(!self.forbidden.contains(&method), "{method} was called");
    }
}

impl Services for Fake {
    fn has_program(&self, _: &str) -> bool {
        false
    }

    fn shell_on(&self, host: &Host, node: &str) -> CommandResult<Vec<String>> {
        self.pass(Point::Other)?;
        Ok(qdevice::shell_on(host, node))
    }

    fn control(&self, verb: &str, units: &[&str]) -> CommandResult {
        self.record(format!("{verb} {}", units.join(" ")), Point::BeforeService)?;
        (self.effect)(self, verb, units)?;
        self.pass(Point::AfterService)
    }

    fn control_uninterrupted(&self, verb: &str, units: &[&str]) -> CommandResult {
        let call = format!("{verb} {}", units.join(" "));
        self.calls.borrow_mut().push(call);
        (self.effect)(self, verb, units)
    }

    fn corosync_has_exited(&self) -> bool {
        self.cluster.overtakes.get() > 0
    }

    fn prepare(&self, host: &Host, transaction: &mut Transaction) -> CommandResult {
        self.assert_allowed("prepare");
        self.pass(Point::Other)?;
        for path in ssh::local_files(host) {
            transaction.save(&path)?;
        }
        self.pass(Point::Other)?;
        self.host.write("root/.ssh/id_rsa", "new key");
        self.host.write("root/.ssh/id_rsa.pub", "new public key");
        self.host
            .write("etc/ssh/sshd_config", "PermitRootLogin yes\n");
        self.pass(Point::Other)
    }

    fn cluster_files(&self, host: &Host, _: UpdateOptions) -> CommandResult {
        self.record("files".to_owned(), Point::Files)?;
        if let Some(text) = self.concurrent_conf.take() {
            clusterconf::write(host, text.as_bytes())?;
        }
        let certificate = format!("etc/pve/nodes/{}/pve-ssl.pem", host.name);
        self.host.write(&certificate, "new\n");
        let link = host.paths.at("etc/cron.d/vzdump");
        if host.paths.at("etc/cron.d").is_dir() && !link.is_symlink() {
            symlink("/etc/pve/vzdump.cron", link).unwrap();
        }
        self.pass(Point::Other)
    }

    fn in_local_mode(&self, _: &Host, work: &mut dyn FnMut() -> CommandResult) -> CommandResult {
        self.assert_allowed("in_local_mode");
        let pass = || self.pass(Point::Other);
        pass()?;
        self.is_in_local_mode.set(true);
        self.mount();
        let done = pass().and_then(|()| work()).and_then(|()| pass());
        self.unmount();
        self.is_in_local_mode.set(false);
        done
    }

    fn grant_votes_later(&self, _: &Host, name: &str, _: u32) -> CommandResult {
        self.assert_allowed("grant_votes_later");
        self.pass(Point::Other)?;
        self.ring.awaited.borrow_mut().push(name.to_owned());
        Ok(())
    }
}

impl Ring for Fake {
    fn corosync_runs(&self) -> bool {
        self.ring.runs.get()
    }

    fn is_joined(&self, id: u32) -> CommandResult<bool> {
        self.pass(Point::Other)?;
        Ok(self.ring.joined.borrow().contains(&id))
    }

    fn own_id(&self) -> CommandResult<u32> {
        self.pass(Point::Other).map(|()| self.ring.id)
    }

    fn active_version(&self) -> Option<u64> {
        self.pass(Point::Other).ok()?;
        let conf = clusterconf::read(&self.host).ok()?;
        (!self.ring.lags.get()).then(|| conf.version())
    }

    /// The nodes apply each new version at once; after a failure, they apply none.
    fn versions(&self, ids: &[u32]) -> CommandResult<BTreeMap<u32, u64>> {
        let conf = clusterconf::read(&self.host)?;
        if self.ring.applied.replace(conf.version()) != conf.version() {
            let applied = self.record(format!("version {}", conf.version()), Point::Version);
            applied.inspect_err(|_| self.ring.lags.set(true))?;
            // The ring resolves the name when a link is new.
            let own = conf.nodes().remove(0).addresses;
            let mut running = self.ring.addresses.borrow_mut();
            running.retain(|link, _| own.contains_key(link));
            for (link, text) in own {
                if let Some(at) = self.network.resolve(&text).first() {
                    running.entry(link).or_insert(*at);
                }
            }
        }
        let version = self.active_version().unwrap_or(1);
        Ok(ids.iter().map(|id| (*id, version)).collect())
    }

    fn links_down(&self, _: u32, links: &BTreeMap<u8, String>) -> CommandResult<Vec<u8>> {
        self.pass(Point::Other)?;
        let down = self.ring.down.borrow().clone().into_iter();
        Ok(down.filter(|link| links.contains_key(link)).collect())
    }

    fn own_addresses(
        &self,
        _: u32,
        _: &BTreeMap<u8, String>,
    ) -> CommandResult<BTreeMap<u8, IpAddr>> {
        Ok(self.ring.addresses.borrow().clone())
    }

    fn with_device_vote(&self) -> Vec<u32> {
        qdevice::with_device_vote(&self.host)
    }

    fn kill(&self, id: u32) -> CommandResult {
        self.assert_allowed("kill");
        self.pass(Point::Other)?;
        self.ring.joined.borrow_mut().remove(&id);
        Ok(())
    }

    fn give_votes(&self, id: u32, votes: u32) -> CommandResult {
        self.assert_allowed("give_votes");
        self.ring.votes.borrow_mut().push((id, votes));
        if self.cluster.ignores_votes {
            let members = self.host.read("etc/pve/.members");
            let behind = members.replace(r#""version":99"#, r#""version":1"#);
            self.host.write("etc/pve/.members", behind);
            self.interrupted.set(true);
        }
        self.pass(Point::Other)
    }

    fn is_quorate(&self, host: &Host) -> bool {
        pve::is_quorate(&host.paths)
    }

    fn diagnosis(&self, host: &Host, conf: &ClusterConf) -> Vec<String> {
        quorum::diagnosis(conf, host.name.as_str(), true, true, &[])
    }
}

pub(crate) struct FakeNetwork {
    addresses: Vec<IpAddr>,
    /// The only name that resolves, and its address.
    pub name: (String, IpAddr),
    pub is_port_busy: bool,
    pub reach: Reach,
    /// Packets of this size are lost.
    pub too_large: Option<usize>,
    /// What the API of the node shows.
    pub certificate: Option<Fingerprint>,
}

impl FakeNetwork {
    /// The name resolves to the first address.
    pub(crate) fn new(name: &str, addresses: &[&str]) -> Self {
        let addresses: Vec<IpAddr> = addresses.iter().map(|it| it.parse().unwrap()).collect();
        Self {
            name: (name.to_owned(), addresses[0]),
            addresses,
            is_port_busy: false,
            reach: Reach::Answered,
            too_large: None,
            certificate: None,
        }
    }
}

impl Network for FakeNetwork {
    fn own_address(&self, _: &Host) -> CommandResult<IpAddr> {
        Ok(self.name.1)
    }

    fn addresses(&self) -> CommandResult<Vec<IpAddr>> {
        Ok(self.addresses.clone())
    }

    fn networks(&self) -> Vec<IpNet> {
        let networks = ["10.77.0.2/24", "10.78.0.2/24", "10.79.0.2/24", "10.0.0.2/8"];
        networks.map(|text| text.parse().unwrap()).into()
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        let own = (name == self.name.0).then_some(self.name.1);
        own.or(name.parse().ok()).into_iter().collect()
    }

    fn certificate_at(&self, _: SocketAddr) -> Option<Fingerprint> {
        self.certificate
    }

    fn is_free(&self, _: SocketAddr) -> bool {
        !self.is_port_busy
    }

    fn reach(&self, pairs: &[(IpAddr, IpAddr)]) -> Vec<Reach> {
        vec![self.reach.clone(); pairs.len()]
    }

    fn too_large(&self, pairs: &[(IpAddr, IpAddr)]) -> Vec<Option<usize>> {
        vec![self.too_large; pairs.len()]
    }
}
