//! The configuration map as a cluster service: nodes exchange their configuration versions, clients
//! read and write keys, and some writes trigger actions.
//!
//! A core without I/O around [`Map`]. `Cmap::poll_output` returns the actions in order; events
//! caused by a request precede its response.
//!
//! A node that finds a newer configuration on others when it first meets them stops, because its
//! own is outdated. Later differences are only logged, as running nodes have taken part in the
//! reloads.
//!
//! Invariants: each request gets one response. A value written by a client takes effect only if the
//! resulting configuration is valid and keeps this node connected; keys that need a restart are
//! rejected.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::keys::{self, Statistics, Traffic};
use super::srp::Lane;
use crate::config::{Config, Refusal, Reload};
use crate::service::cmap::{Event, Raw, Request, Response, kind};
use crate::service::map::Map;
use crate::service::{ClientId, Status};
use crate::wire::cmap::{Item, Message, Reason};
use crate::wire::{NodeId, RingId};

const VERSION: &str = "totem.config_version";
const CANCEL_WAIT_FOR_ALL: &str = "quorum.cancel_wait_for_all";
const SHUTDOWN_TIMEOUT: &str = "cfg.shutdown_timeout";
const CLEAR: &str = "stats.clear.";
/// These statistics are written when they change. pmxcfs reads them in each new ring, and counting the others takes
/// long in a large one.
const PAUSES: &str = "stats.schedmiss.";
/// Maximum age of the counters that a client reads.
const FRESH: Duration = Duration::from_millis(100);
/// Interval of events for tracked counters.
const TOLD_EVERY: Duration = Duration::from_millis(1500);

/// An action for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message to all nodes.
    Mcast {
        /// [`Lane::Sync`] only in a sync phase.
        lane: Lane,
        /// The message.
        message: Message,
    },
    /// Respond to a client.
    Respond(ClientId, Response),
    /// Send an event to a client.
    Event(ClientId, Event),
    /// A client wrote a key that is a setting: apply the plan like that of a reload. The map
    /// already shows it.
    Reconfigure(Box<Reload>),
    /// Make all nodes stop waiting for nodes that were never seen.
    CancelWaitForAll,
    /// Look for a new membership.
    ForceGather,
    /// Write the state of the daemon to the log.
    DumpState,
    /// Write the last lines of the log to a file.
    DumpFlightData,
    /// Reset counters.
    ClearStatistics(Counters),
    /// Other nodes have a newer configuration: leave the ring and stop.
    Stop {
        /// This node's version.
        own: u64,
        /// The highest version of the others.
        highest: u64,
    },
    /// Write to the log.
    Log(Log),
}

/// Counters that can be reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "named as the keys below stats.clear")]
pub enum Counters {
    Knet,
    Ipc,
    Totem,
    Schedmiss,
    All,
}

/// An event for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Log {
    /// A member has a different configuration version.
    OtherVersion {
        /// The member.
        node: NodeId,
        /// Its version.
        version: u64,
        /// This node's version.
        own: u64,
    },
    /// A client wrote a value that cannot take effect. The map keeps it, but the daemon does not
    /// use it.
    NotUsed {
        /// The key.
        key: String,
        /// Why.
        refusal: Refusal,
    },
}

/// The state behind the map, read on demand.
pub(crate) trait View {
    /// The active configuration.
    fn config(&self) -> &Config;
    /// Counters of messages between services.
    fn traffic(&self) -> Traffic;
    /// Counters of all components.
    fn statistics(&self) -> Statistics;
    /// Further keys of the statistics map.
    fn more_statistics(&self) -> Vec<(&'static str, Raw)> {
        Vec::new()
    }
}

/// The map service of one node.
#[derive(Debug)]
pub struct Cmap {
    map: Map,
    local: NodeId,
    /// The version last announced to the others.
    announced: u64,
    /// Versions announced by members in the current sync phase.
    versions: BTreeMap<NodeId, Option<u64>>,
    /// The transitional configuration had members, including this one.
    has_company: bool,
    /// Whether this node has compared versions with others once.
    checked: bool,
    traffic_at: Option<Instant>,
    statistics_at: Option<Instant>,
    output: VecDeque<Output>,
}

impl Cmap {
    /// Creates the service on node `local`, with a map filled from a configuration.
    #[must_use]
    pub(crate) fn new(local: NodeId, config: &Config) -> Self {
        let mut map = Map::default();
        let votes = config.quorum.provider.as_deref() == Some("corosync_votequorum");
        keys::put_services(&mut map, votes);
        keys::put_config(&mut map, config);
        let mut cmap = Self {
            map,
            local,
            announced: 0,
            versions: BTreeMap::new(),
            has_company: false,
            checked: false,
            traffic_at: None,
            statistics_at: None,
            output: VecDeque::new(),
        };
        cmap.announced = cmap.version();
        cmap
    }

    /// The map itself.
    #[must_use]
    pub(crate) fn map(&self) -> &Map {
        &self.map
    }

    /// Lets the daemon write keys, including read-only ones, and notifies trackers.
    pub(crate) fn update<T>(&mut self, write: impl FnOnce(&mut Map) -> T) -> T {
        let result = write(&mut self.map);
        self.notify();
        result
    }

    /// Whether a process may use the local services: root, and the users and groups in the map.
    #[must_use]
    pub(crate) fn allows(&self, uid: u32, gid: u32) -> bool {
        let named = |kind: &str, id: u32| {
            ["uidgid.", "uidgid.config."].into_iter().any(|prefix| {
                let value = self.map.value(&format!("{prefix}{kind}.{id}"));
                value.and_then(keys::small) == Some(1)
            })
        };
        uid == 0 || gid == 0 || named("uid", uid) || named("gid", gid)
    }

    /// The key `cfg.shutdown_timeout`, in milliseconds.
    #[must_use]
    pub(crate) fn shutdown_timeout_ms(&self) -> Option<u32> {
        self.map.value(SHUTDOWN_TIMEOUT).and_then(keys::number)
    }

    /// Handles a request.
    pub(crate) fn handle_request(
        &mut self,
        now: Instant,
        client: ClientId,
        request: Request,
        view: &dyn View,
    ) {
        self.refresh(now, client, &request, view);
        let clears = cleared(&request).filter(|_| self.map.looks_at_statistics(client));
        let outcome = self.map.handle_request(client, request);
        if let Some(counters) = clears.filter(|_| outcome.response == Response::Set(Status::OK)) {
            self.output.push_back(Output::ClearStatistics(counters));
            self.statistics_at = now.checked_sub(FRESH);
        }
        if let Some(key) = outcome.changed {
            self.act(&key, view.config());
        }
        self.notify();
        self.output
            .push_back(Output::Respond(client, outcome.response));
    }

    /// Forgets a client.
    pub(crate) fn client_gone(&mut self, client: ClientId) {
        self.map.client_gone(client);
    }

    /// Handles a message of the group, including this node's own.
    pub(crate) fn handle_message(&mut self, sender: NodeId, message: &Message) {
        if let Reason::Other(_) = message.reason {
            return;
        }
        let mut items = message.items.iter();
        let item = items.find(|item| item.key == VERSION.as_bytes());
        let version = item.and_then(Item::as_u64).unwrap_or(0);
        if let Some(known) = self.versions.get_mut(&sender) {
            *known = Some(version);
        }
        keys::put_member_version(&mut self.map, sender, version);
        self.notify();
    }

    /// A regular configuration was installed. `transitional` contains the members that moved with
    /// this node from the previous one.
    pub(crate) fn sync_init(&mut self, members: &[NodeId], transitional: &[NodeId], _ring: RingId) {
        self.has_company = !transitional.is_empty();
        self.versions = members.iter().map(|node| (*node, None)).collect();
    }

    /// Announces this node's version to the others.
    pub(crate) fn sync_process(&mut self) {
        self.send(Lane::Sync, Reason::Sync);
    }

    /// The versions are known, except for those of members whose messages have not arrived.
    pub(crate) fn sync_activate(&mut self) {
        let own = self.version();
        let others = std::mem::take(&mut self.versions);
        let others = others.into_iter().filter(|(node, _)| *node != self.local);
        let others = others.filter_map(|(node, version)| Some((node, version?)));
        let others: Vec<_> = others.filter(|(_, version)| *version != own).collect();
        let highest = others.iter().map(|(_, version)| *version).max();
        for (node, version) in others {
            self.output
                .push_back(Output::Log(Log::OtherVersion { node, version, own }));
        }
        // A node that starts alone has not met any other yet.
        if !self.has_company || std::mem::replace(&mut self.checked, true) {
            return;
        }
        if let Some(highest) = highest.filter(|highest| own != 0 && *highest > own) {
            self.output.push_back(Output::Stop { own, highest });
        }
    }

    /// A newer configuration replaces this one.
    pub(crate) fn sync_abort(&mut self) {
        self.versions.clear();
    }

    /// Records the result of a reload in the map. The progress keys are set and cleared whatever
    /// the result, as programs wait for them, and a new version is announced to other nodes.
    pub(crate) fn reloaded(&mut self, result: Result<&Config, &Refusal>) {
        const FLAGS: [&str; 2] = [
            "config.totemconfig_reload_in_progress",
            "config.reload_in_progress",
        ];
        const ERROR: &str = "config.reload_error_message";
        for flag in FLAGS {
            self.map.set(flag, Raw::u8(1));
        }
        let status = match result {
            Ok(config) => {
                keys::put_config(&mut self.map, config);
                self.map.remove(ERROR);
                Status::OK
            }
            Err(refusal) => {
                self.map.set(ERROR, Raw::text(&refusal.to_string()));
                Status::INVALID_PARAM
            }
        };
        self.map.set("config.reload_status", Raw::i32(status.0));
        for flag in FLAGS {
            self.map.set(flag, Raw::u8(0));
        }
        self.notify();
        self.announce();
    }

    /// Sends events for tracked counters.
    pub(crate) fn handle_timeout(&mut self, now: Instant, view: &dyn View) {
        if self.poll_timeout().is_some_and(|at| now >= at) {
            self.count(now, view);
        }
    }

    /// When [`Self::handle_timeout`] is due.
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let last = self.statistics_at.filter(|_| self.map.tracks_statistics());
        last.map(|at| at + TOLD_EVERY)
    }

    /// The next action.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.output.pop_front()
    }

    fn version(&self) -> u64 {
        let value = self
            .map
            .value(VERSION)
            .filter(|value| value.kind == kind::U64);
        let bytes = value.and_then(|value| value.bytes.as_slice().try_into().ok());
        bytes.map_or(0, u64::from_le_bytes)
    }

    fn announce(&mut self) {
        let version = self.version();
        if version != self.announced {
            self.announced = version;
            self.send(Lane::Ordinary, Reason::NewConfigVersion);
        }
    }

    fn send(&mut self, lane: Lane, reason: Reason) {
        let value = self.map.value(VERSION).cloned().unwrap_or_default();
        let item = Item {
            key: Bytes::from_static(VERSION.as_bytes()),
            kind: value.kind,
            value: Bytes::from(value.bytes),
        };
        let items = vec![item];
        let message = Message { reason, items };
        self.output.push_back(Output::Mcast { lane, message });
    }

    fn notify(&mut self) {
        while let Some((client, event)) = self.map.poll_event() {
            self.output.push_back(Output::Event(client, event));
        }
    }

    /// Performs the action triggered by a key that a client wrote or removed.
    fn act(&mut self, key: &str, config: &Config) {
        let trigger = match key {
            VERSION => return self.announce(),
            CANCEL_WAIT_FOR_ALL => {
                let wanted = self.map.value(key).and_then(keys::small).unwrap_or(0);
                if wanted > 0 {
                    self.map.set(key, Raw::u8(0));
                    self.output.push_back(Output::CancelWaitForAll);
                }
                return;
            }
            keys::FORCE_GATHER => Output::ForceGather,
            keys::DUMP_STATE => Output::DumpState,
            keys::DUMP_FLIGHT_DATA => Output::DumpFlightData,
            _ => return self.reconfigure(key, config),
        };
        let value = self.map.value(key);
        if value.and_then(keys::text) != Some(keys::IDLE) {
            let wanted = value.is_some();
            self.map.set(key, Raw::text(keys::IDLE));
            self.output.extend(wanted.then_some(trigger));
        }
    }

    fn reconfigure(&mut self, key: &str, config: &Config) {
        let is_setting = ["totem.", "quorum.", "logging."]
            .into_iter()
            .any(|section| key.starts_with(section));
        if !is_setting {
            return;
        }
        // A value of a type that no setting has counts as absent, as it would for a program that
        // reads a number.
        let value = self.map.value(key).and_then(keys::configured);
        match Reload::of_key(config, key, value) {
            Ok(reload) => {
                keys::put_effective(&mut self.map, &reload.plan.config);
                self.output.push_back(Output::Reconfigure(Box::new(reload)));
            }
            Err(refusal) => {
                let key = key.to_owned();
                self.output
                    .push_back(Output::Log(Log::NotUsed { key, refusal }));
            }
        }
    }

    /// Writes the statistics into the map.
    pub(crate) fn count(&mut self, now: Instant, view: &dyn View) {
        self.statistics_at = Some(now);
        let mut values = view.statistics().values(now);
        let more = view.more_statistics().into_iter();
        values.extend(more.map(|(key, value)| (key.to_owned(), value)));
        self.map.load_statistics(values);
        self.notify();
    }

    /// Updates the counters that the request reads, if they are outdated.
    fn refresh(&mut self, now: Instant, client: ClientId, request: &Request, view: &dyn View) {
        let (Request::Get { key, .. }
        | Request::IterInit { prefix: key }
        | Request::TrackAdd { key, .. }) = request
        else {
            return;
        };
        let old =
            |at: Option<Instant>| at.is_none_or(|at| now.saturating_duration_since(at) >= FRESH);
        if self.map.looks_at_statistics(client) {
            if old(self.statistics_at) && !key.starts_with(PAUSES) {
                self.count(now, view);
            }
            return;
        }
        let services = "runtime.services.";
        let looks = key.starts_with(services) || services.starts_with(key.as_str());
        if looks && old(self.traffic_at) {
            self.traffic_at = Some(now);
            keys::put_traffic(&mut self.map, &view.traffic());
        }
    }
}

fn cleared(request: &Request) -> Option<Counters> {
    let Request::Set { key, .. } = request else {
        return None;
    };
    Some(match key.strip_prefix(CLEAR)? {
        "knet" => Counters::Knet,
        "ipc" => Counters::Ipc,
        "totem" => Counters::Totem,
        "schedmiss" => Counters::Schedmiss,
        "all" => Counters::All,
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
