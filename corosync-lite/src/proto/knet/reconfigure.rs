//! Configuration changes at run time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::config::{check_link, wire_id};
use super::host::Host;
use super::link::{Link, LinkConfig, LinkDownReason};
use super::outbox::smallest_mtu;
use super::pmtud::Pmtud;
use super::{Addresses, ConfigError, Event, Knet, Path};
use crate::wire::NodeId;

impl Knet {
    /// Sets the hosts, and the addresses of all nodes. A host that stays keeps each of its paths until a
    /// replacement has answered (see `handover.rs`).
    ///
    /// # Errors
    /// If a node ID is invalid or a link is not configured. Nothing is changed in that case.
    pub(crate) fn set_addresses(
        &mut self,
        now: Instant,
        own: &Addresses,
        hosts: &BTreeMap<NodeId, Addresses>,
    ) -> Result<(), ConfigError> {
        let paths = |(node, addresses): (&NodeId, _)| {
            Ok((*node, self.new_paths(now, own, *node, addresses)?))
        };
        let listed: Result<Vec<_>, ConfigError> = hosts.iter().map(paths).collect();
        for (node, paths) in listed? {
            let host = self.hosts.entry(node).or_insert_with(Host::new);
            host.list(now, paths);
        }
        for (node, host) in self
            .hosts
            .extract_if(.., |node, _| !hosts.contains_key(node))
        {
            for (path, _) in host.current().filter(|(_, link)| link.is_up()) {
                let event = host.went_down(node, *path, LinkDownReason::Removed);
                self.events.extend(event);
            }
            if host.reachable {
                self.events.push_back(Event::HostDown(node));
            }
        }
        self.note_sources();
        self.refresh(now);
        Ok(())
    }

    /// The paths to a host with these addresses, all down. A link on which this node has no address has none.
    fn new_paths(
        &self,
        now: Instant,
        own: &Addresses,
        host: NodeId,
        addresses: &Addresses,
    ) -> Result<Vec<(Path, Link)>, ConfigError> {
        wire_id(host)?;
        if host == self.local {
            return Err(ConfigError::Local(host));
        }
        let mut paths = Vec::new();
        for (&link, &remote) in addresses {
            let config = self.link_configs.get(&link);
            let config = config.ok_or(ConfigError::UnknownLink { host, link })?;
            if let Some(&local) = own.get(&link) {
                let pmtud = Pmtud::new(smallest_mtu(remote), self.pmtud_interval, self.fixed_mtu);
                let state = Link::new(*config, pmtud, self.epoch, now);
                paths.push((
                    Path {
                        link,
                        local,
                        remote,
                    },
                    state,
                ));
            }
        }
        Ok(paths)
    }

    /// Adds a link or changes its settings, with immediate effect.
    ///
    /// # Errors
    /// If the link number or the timers are invalid.
    pub(crate) fn set_link(
        &mut self,
        now: Instant,
        number: u8,
        config: LinkConfig,
    ) -> Result<(), ConfigError> {
        check_link(number, &config)?;
        self.link_configs.insert(number, config);
        let links = self.hosts.values_mut().flat_map(|it| &mut it.links);
        for (_, link) in links.filter(|(path, _)| path.link == number) {
            link.config = config;
        }
        self.refresh(now);
        Ok(())
    }

    /// All open paths with their hosts, also those that the configuration has dropped.
    pub(crate) fn paths(&self) -> impl Iterator<Item = (NodeId, Path)> {
        let hosts = self.hosts.iter();
        hosts.flat_map(|(node, host)| host.links.keys().map(|path| (*node, *path)))
    }

    pub(super) fn note_sources(&mut self) {
        self.sources = self.paths().map(|(_, path)| path.remote.ip()).collect();
    }

    /// Changes the link mode.
    #[cfg(test)]
    pub(crate) fn set_link_mode(&mut self, mode: super::LinkMode) {
        self.link_mode = mode;
    }

    /// Changes the interval of path MTU discovery, or disables it with a fixed size. Discovery
    /// restarts on all links.
    pub(crate) fn set_mtu(&mut self, now: Instant, interval: Duration, fixed: Option<u16>) {
        if (interval, fixed) == (self.pmtud_interval, self.fixed_mtu) {
            return;
        }
        (self.pmtud_interval, self.fixed_mtu) = (interval, fixed);
        for (path, link) in self.hosts.values_mut().flat_map(|it| &mut it.links) {
            link.pmtud = Pmtud::new(smallest_mtu(path.remote), interval, fixed);
        }
        self.refresh(now);
    }
}
