//! Vote settings of the configuration, checked for conflicting options.
//!
//! Startup rejects a bad combination. A running daemon cannot: the newer option is disabled and the
//! conflict reported.
//!
//! Invariant: at most one of `two_node` and `tie_breaker` is on.

use std::time::Duration;

use super::conflict::Conflict;
use super::model::{self, Config, TieBreaker};
use crate::NodeId;

/// The only quorum provider.
pub const PROVIDER: &str = "corosync_votequorum";
/// A device always leaves the nodes at least this many of the expected votes.
const NODE_VOTES_MIN: u32 = 2;

/// The active vote settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// One vote of two is a quorum.
    pub two_node: bool,
    /// No quorum until all nodes have been members at once.
    pub wait_for_all: bool,
    /// `wait_for_all` is not configured and follows `two_node`.
    pub wait_for_all_follows: bool,
    /// Which half wins an even split.
    pub tie_breaker: Option<TieBreaker>,
    /// The expected votes fall to those of the remaining nodes.
    pub last_man_standing: bool,
    /// The delay before they do.
    pub last_man_standing_window: Duration,
    /// A node that leaves cleanly lowers the expected votes.
    pub allow_downscale: bool,
    /// The highest expected votes are remembered.
    pub tracking: bool,
    /// Votes of this node.
    pub own_votes: u32,
    /// Votes of all nodes.
    pub expected: u32,
    /// The quorum device.
    pub device: DeviceSettings,
    /// Nodes in the list; empty if there is no list.
    pub nodes: Vec<NodeId>,
}

/// The active device settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceSettings {
    /// Other options exclude a device. It may register without being configured.
    pub excluded: bool,
    /// `None`: not configured; the known value is kept.
    pub votes: Option<u32>,
    /// How long a poll of the device is valid.
    pub timeout: Duration,
    /// The same during a synchronization.
    pub sync_timeout: Duration,
}

/// When the settings are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Conflicts are errors.
    Start,
    /// Conflicts are reported.
    Running {
        /// A device is registered on this node.
        device_registered: bool,
    },
}

/// Votes in the node list.
#[derive(Clone, Copy, Debug, Default)]
struct List {
    listed: bool,
    own: u32,
    sum: u32,
    nodes: u32,
}

/// Rejects settings that a daemon cannot start with.
pub(super) fn check(config: &Config) -> Result<(), Conflict> {
    match config.quorum.provider.as_deref() {
        None => Ok(()),
        Some(PROVIDER) => Settings::read(config, When::Start).map(|_| ()),
        Some(other) => Err(Conflict::Provider(other.to_owned())),
    }
}

impl Settings {
    /// The settings without a provider: votes do not count.
    pub fn none() -> Self {
        Self {
            two_node: false,
            wait_for_all: false,
            wait_for_all_follows: false,
            tie_breaker: None,
            last_man_standing: false,
            last_man_standing_window: Duration::ZERO,
            allow_downscale: false,
            tracking: false,
            own_votes: 1,
            expected: 1,
            device: DeviceSettings {
                excluded: true,
                votes: None,
                timeout: Duration::ZERO,
                sync_timeout: Duration::ZERO,
            },
            nodes: Vec::new(),
        }
    }

    /// Reads the vote settings.
    ///
    /// # Errors
    /// If a daemon must not start with them, or a running one must keep its current settings.
    pub fn read(config: &Config, when: When) -> Result<(Self, Vec<Conflict>), Conflict> {
        let quorum = &config.quorum;
        let list = List::of(config);
        if !list.listed && quorum.expected_votes.unwrap_or(0) == 0 {
            return Err(Conflict::NoVotes);
        }
        let mut settings = Self::of(config, list);
        let mut conflicts = Vec::new();
        settings.check_two_node(quorum, when, &mut conflicts)?;
        if settings.wait_for_all_follows {
            settings.wait_for_all = settings.two_node;
        }
        settings.check_tie_breaker(list, &mut conflicts)?;
        settings.read_device(quorum, list, when, &mut conflicts)?;
        Ok((settings, conflicts))
    }

    /// The settings exactly as written.
    fn of(config: &Config, list: List) -> Self {
        let quorum = &config.quorum;
        let written = quorum.expected_votes.filter(|votes| *votes != 0);
        let device = quorum.device.as_ref();
        let time = |time: Option<u32>| Duration::from_millis(u64::from(time.unwrap_or(0)));
        Self {
            two_node: quorum.two_node,
            wait_for_all: quorum.wait_for_all.unwrap_or(false),
            wait_for_all_follows: quorum.wait_for_all.is_none(),
            tie_breaker: quorum.auto_tie_breaker.then(|| quorum.tie_breaker.clone()),
            last_man_standing: quorum.last_man_standing,
            last_man_standing_window: time(Some(quorum.last_man_standing_window)),
            allow_downscale: quorum.allow_downscale,
            tracking: quorum.expected_votes_tracking || quorum.allow_downscale,
            own_votes: match list.listed {
                true => list.own,
                false => quorum.votes.unwrap_or(1),
            },
            expected: written.unwrap_or(list.sum),
            device: DeviceSettings {
                excluded: false,
                votes: device.map_or(Some(0), |device| device.votes),
                timeout: time(device.map(|device| device.timeout).or(Some(10_000))),
                sync_timeout: time(device.map(|device| device.sync_timeout).or(Some(30_000))),
            },
            nodes: match list.listed {
                true => config.nodes.iter().map(|node| NodeId(node.id)).collect(),
                false => Vec::new(),
            },
        }
    }

    fn check_two_node(
        &mut self,
        quorum: &model::Quorum,
        when: When,
        conflicts: &mut Vec<Conflict>,
    ) -> Result<(), Conflict> {
        if self.two_node && quorum.device.is_some() {
            match when {
                When::Start => return Err(Conflict::TwoNodeWithDevice),
                When::Running { device_registered } if device_registered => self.two_node = false,
                When::Running { .. } => self.device.excluded = true,
            }
            conflicts.push(Conflict::TwoNodeWithDevice);
        }
        Ok(())
    }

    fn check_tie_breaker(
        &mut self,
        list: List,
        conflicts: &mut Vec<Conflict>,
    ) -> Result<(), Conflict> {
        if matches!(&self.tie_breaker, Some(TieBreaker::List(nodes)) if nodes.is_empty()) {
            conflicts.push(Conflict::TieBreakerNode);
            self.tie_breaker = None;
        }
        if self.two_node && self.tie_breaker.is_some() {
            conflicts.push(Conflict::TwoNodeWithTieBreaker);
            self.two_node = false;
        }
        if self.tie_breaker.is_some() && list.sum % 2 == 1 && !self.wait_for_all {
            if self.last_man_standing {
                return Err(Conflict::OddTieBreakerWithLastMan);
            }
            conflicts.push(Conflict::OddTieBreaker);
            self.tie_breaker = None;
        }
        Ok(())
    }

    fn read_device(
        &mut self,
        quorum: &model::Quorum,
        list: List,
        when: When,
        conflicts: &mut Vec<Conflict>,
    ) -> Result<(), Conflict> {
        let Some(device) = &quorum.device else {
            return Ok(());
        };
        let expected = quorum.expected_votes.filter(|votes| *votes != 0);
        let uneven = list.listed && list.nodes != list.sum;
        let too_high = |votes: u32| {
            expected.is_some_and(|expected| {
                votes > 0 && expected.saturating_sub(votes) < NODE_VOTES_MIN
            })
        };
        let found = [
            (self.last_man_standing, Conflict::DeviceWithLastMan),
            (self.tie_breaker.is_some(), Conflict::DeviceWithTieBreaker),
            (self.allow_downscale, Conflict::DeviceWithDownscale),
            (
                expected.is_some() && device.votes.is_none(),
                Conflict::DeviceVotesWithExpected,
            ),
            (
                device.votes.is_none() && uneven,
                Conflict::DeviceVotesUneven,
            ),
            (
                device.votes.is_some_and(too_high),
                Conflict::DeviceVotesTooHigh,
            ),
        ];
        for (_, conflict) in found.into_iter().filter(|(found, _)| *found) {
            if when == When::Start {
                return Err(conflict);
            }
            self.device.excluded = true;
            conflicts.push(conflict);
        }
        if device.votes.is_none() && expected.is_none() && list.listed && !uneven {
            // Any node together with the device outweighs all other nodes.
            let votes = list.sum.saturating_sub(1);
            self.device.votes = Some(votes);
            self.expected = list.sum.saturating_add(votes);
        }
        Ok(())
    }
}

impl List {
    /// A list that does not contain this node is ignored.
    fn of(config: &Config) -> Self {
        let Some(local) = config.local_node() else {
            return Self::default();
        };
        let votes = config.nodes.iter().map(|node| node.votes);
        Self {
            listed: true,
            own: local.votes,
            sum: votes.fold(0, u32::saturating_add),
            nodes: u32::try_from(config.nodes.len()).unwrap_or(u32::MAX),
        }
    }
}
