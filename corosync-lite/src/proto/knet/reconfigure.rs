//! Configuration changes at run time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::config::{check_link, wire_id};
use super::host::Host;
use super::link::{Link, LinkConfig, LinkDownReason};
use super::outbox::smallest_mtu;
use super::pmtud::Pmtud;
use super::{Addresses, ConfigError, Event, Knet};
use crate::wire::NodeId;

impl Knet {
    /// Adds a host or changes its addresses. Links with unchanged addresses are not disturbed.
    ///
    /// # Errors
    /// If the node ID is invalid or a link is not configured. Nothing is changed in that case.
    pub(crate) fn set_host(
        &mut self,
        now: Instant,
        node: NodeId,
        addresses: &Addresses,
    ) -> Result<(), ConfigError> {
        wire_id(node)?;
        if node == self.local {
            return Err(ConfigError::Local(node));
        }
        let unknown = |link: &&u8| !self.link_configs.contains_key(link);
        if let Some(link) = addresses.keys().find(unknown) {
            return Err(ConfigError::UnknownLink {
                host: node,
                link: *link,
            });
        }
        let host = self.hosts.entry(node).or_insert_with(Host::new);
        let stays = |number: u8, link: &Link| addresses.get(&number) == Some(&link.remote);
        remove_links(&mut self.events, node, host, stays);
        for (number, remote) in addresses {
            if let Some(config) = self.link_configs.get(number)
                && !host.links.contains_key(number)
            {
                let smallest = smallest_mtu(*remote);
                let pmtud = Pmtud::new(smallest, self.pmtud_interval, self.fixed_mtu);
                host.links
                    .insert(*number, Link::new(*remote, *config, pmtud, self.epoch, now));
            }
        }
        self.note_sources();
        self.refresh(now);
        Ok(())
    }

    /// Removes a host.
    pub(crate) fn remove_host(&mut self, now: Instant, node: NodeId) {
        if let Some(mut host) = self.hosts.remove(&node) {
            remove_links(&mut self.events, node, &mut host, |_, _| false);
            if host.reachable {
                self.events.push_back(Event::HostDown(node));
            }
        }
        self.note_sources();
        self.refresh(now);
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
        for host in self.hosts.values_mut() {
            if let Some(link) = host.links.get_mut(&number) {
                link.config = config;
            }
        }
        self.refresh(now);
        Ok(())
    }

    /// Removes a link from all hosts.
    pub(crate) fn remove_link(&mut self, now: Instant, number: u8) {
        self.link_configs.remove(&number);
        for (node, host) in &mut self.hosts {
            remove_links(&mut self.events, *node, host, |other, _| other != number);
        }
        self.note_sources();
        self.refresh(now);
    }

    fn note_sources(&mut self) {
        let links = self.hosts.values().flat_map(|host| host.links.values());
        self.sources = links.map(|link| link.remote.ip()).collect();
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
        let links = self.hosts.values_mut().flat_map(|it| it.links.values_mut());
        links.for_each(|link| {
            link.pmtud = Pmtud::new(smallest_mtu(link.remote), interval, fixed);
        });
        self.refresh(now);
    }
}

fn remove_links(
    events: &mut VecDeque<Event>,
    node: NodeId,
    host: &mut Host,
    stays: impl Fn(u8, &Link) -> bool,
) {
    host.links.retain(|number, link| {
        let stays = stays(*number, link);
        if !stays && link.is_up() {
            events.push_back(Event::LinkDown {
                host: node,
                link: *number,
                reason: LinkDownReason::Removed,
            });
        }
        stays
    });
}
