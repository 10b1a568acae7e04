//! The clusters that are explored, and what can happen to them.

use std::{fmt, str::FromStr};

use clap::ValueEnum;

/// The nodes of a cluster, and their votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Shape {
    /// Two nodes that need each other
    #[value(name = "2")]
    Two,
    /// With `two_node`
    #[value(name = "2+two_node")]
    TwoNode,
    /// With the vote of a QDevice
    #[value(name = "2+qdevice")]
    QDevice,
    /// The first node has two votes
    #[value(name = "2+unequal")]
    Unequal,
    /// With a third node that only votes
    #[value(name = "2+voter")]
    Voter,
    /// Three nodes
    #[value(name = "3")]
    Three,
    /// Four nodes
    #[value(name = "4")]
    Four,
    /// Four nodes, and a QDevice with one vote
    #[value(name = "4+qdevice")]
    FourQDevice,
    /// Six nodes, and a QDevice with one vote
    #[value(name = "6+qdevice")]
    SixQDevice,
    /// Three nodes, and a QDevice with `lms`, which gives quorum to any one of them
    #[value(name = "3+lms")]
    Lms,
    /// Four nodes with `last_man_standing`
    #[value(name = "4+last_man_standing")]
    LastManStanding,
    /// Four nodes with `auto_tie_breaker`
    #[value(name = "4+auto_tie_breaker")]
    TieBreaker,
}

impl Shape {
    /// The clusters for elections and merges. The others only add ways in which a minority gets quorum.
    pub const BASIC: [Self; 7] = [
        Self::Two,
        Self::TwoNode,
        Self::QDevice,
        Self::Unequal,
        Self::Voter,
        Self::Three,
        Self::Four,
    ];

    pub(crate) fn nodes(self) -> usize {
        match self {
            Self::Two | Self::TwoNode | Self::QDevice | Self::Unequal | Self::Voter => 2,
            Self::Three | Self::Lms => 3,
            Self::Four | Self::FourQDevice | Self::LastManStanding | Self::TieBreaker => 4,
            Self::SixQDevice => 6,
        }
    }

    /// The nodes in the node list. One that only votes is the last, and is always on.
    pub(crate) fn listed_nodes(self) -> usize {
        self.nodes() + usize::from(self == Self::Voter)
    }

    pub(crate) fn device_votes(self) -> u32 {
        match self {
            Self::QDevice | Self::FourQDevice | Self::SixQDevice => 1,
            Self::Lms => 2,
            _ => 0,
        }
    }

    /// The votes that the hosts which are not cut off get besides their own.
    pub(crate) fn outside_votes(self) -> u32 {
        self.device_votes() + u32::from(self == Self::Voter)
    }

    pub(crate) fn votes(self, nodes: impl IntoIterator<Item = usize>) -> u32 {
        let votes = |node| 1 + u32::from(self == Self::Unequal && node == 0);
        nodes.into_iter().map(votes).sum()
    }

    /// The votes in the node list.
    pub(crate) fn listed(self) -> u32 {
        self.votes(0..self.listed_nodes())
    }

    pub(crate) fn is_majority(self, nodes: impl IntoIterator<Item = usize>) -> bool {
        2 * self.votes(nodes) > self.listed()
    }
}

/// What happens to a node. Those from [`Self::Run`] on need an [extended](crate::Cluster::extended) cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Action {
    /// Its daemon is stopped.
    Stop,
    /// Its daemon is killed.
    Kill,
    /// Its daemon is started.
    Start,
    /// It is shut down.
    Shutdown,
    /// It loses power.
    PowerLoss,
    /// It boots.
    Boot,
    /// It is cut off from all other hosts.
    Cut,
    /// All nodes are connected again.
    Heal,
    /// Its partition is given quorum by hand.
    Force,
    /// Its daemon hangs.
    Stall,
    /// The daemon that hangs runs again, and reads its queue.
    Resume,
    /// The daemon that hangs is killed, and a new one starts. Only played on request: `kill` and `start` cover it.
    Watchdog,
    /// Its daemon is stopped and started. This and the next four need a [patient](crate::Cluster::patient) cluster.
    Restart,
    /// Its messaging daemon is stopped and started.
    RestartCorosync,
    /// Its daemon is stopped, it is shut down, and it boots.
    Reboot,
    /// It stands still, as a suspended host does, and the others give it up.
    Freeze,
    /// It runs again. Its messaging daemon may get quorum without having reported the loss.
    Thaw,
    /// An administrator works on it.
    Work,
    /// It saves its `lrm_status`.
    Status,
    /// An administrator works on it in local mode.
    Local,
    /// It saves a `corosync.conf` that lists all nodes, after which one `drop` or `shrink` can follow. Only played on request.
    Conf,
    /// Another node saves a `corosync.conf` without it.
    Drop,
    /// It saves a `corosync.conf` for itself alone.
    Shrink,
    /// It starts all guests whose files it has.
    Run,
    /// It stops its guests.
    Halt,
    /// It saves its `lrm_status` until that makes more changes than any work.
    Idle,
    /// An administrator edits the first guest whose file it has.
    Edit,
    /// A program on it takes or releases the lock. Only played on request: `work` does that too.
    Lock,
    /// All hosts shut down at once.
    Outage,
    /// After an outage it boots first, and is given quorum if it has none.
    Alone,
    /// Its daemon starts, or it boots, with an empty database.
    Wipe,
    /// An image of its disk is taken, in place of the one from the beginning.
    Image,
    /// It boots from that image. If it is on, it loses power first.
    Restore,
    /// In a past under C daemons, it is the only host that is on, and an administrator works on it.
    CWork,
    /// The same, but it only saves its `lrm_status`, as for `idle`.
    CIdle,
    /// In such a past, it is the only host that is off, and an administrator works on the next one.
    CWithout,
    /// From the beginning, HA manages the first guest of n1. Whoever works is its manager.
    Ha,
    /// From the beginning, it runs the C daemon.
    CDaemon,
}

impl Action {
    pub(crate) fn is_extended(self) -> bool {
        self >= Self::Run
    }

    pub(crate) fn needs_patience(self) -> bool {
        (Self::Restart..=Self::Thaw).contains(&self)
    }

    pub(crate) fn is_on_request(self) -> bool {
        matches!(self, Self::Watchdog | Self::Lock | Self::Conf)
    }

    pub(crate) fn is_legacy(self) -> bool {
        matches!(self, Self::CWork | Self::CIdle | Self::CWithout)
    }
}

/// An action on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// What happens.
    pub action: Action,
    /// Index of the node; 0 for [`Action::Heal`], [`Action::Outage`] and [`Action::Ha`].
    pub node: usize,
    /// After how many of its steps the next event interrupts it.
    pub steps: Option<u32>,
}

/// Events, written as in `stop 1, start 1 after 7, heal`. There, `heal` interrupts the start after 7 steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sequence(pub Vec<Event>);

fn write_name(f: &mut fmt::Formatter<'_>, value: &impl ValueEnum) -> fmt::Result {
    let value = value.to_possible_value().ok_or(fmt::Error)?;
    f.write_str(value.get_name())
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(f, self)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(f, &self.action)?;
        if !matches!(self.action, Action::Heal | Action::Outage | Action::Ha) {
            write!(f, " {}", self.node + 1)?;
        }
        self.steps.map_or(Ok(()), |it| write!(f, " after {it}"))
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events: Vec<String> = self.0.iter().map(Event::to_string).collect();
        f.write_str(&events.join(", "))
    }
}

impl FromStr for Event {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{text}' is not an event such as 'stop 1' or 'heal after 7'");
        let (event, steps) = match text.split_once(" after ") {
            Some((event, steps)) => (event, Some(steps.parse().map_err(|_| wrong())?)),
            None => (text, None),
        };
        let (action, node) = event.split_once(' ').unwrap_or((event, "1"));
        let node = node.parse::<usize>().ok().and_then(|it| it.checked_sub(1));
        Ok(Self {
            action: Action::from_str(action, false).map_err(|_| wrong())?,
            node: node.ok_or_else(wrong)?,
            steps,
        })
    }
}

impl FromStr for Sequence {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let events = text.split(',').map(str::trim).filter(|it| !it.is_empty());
        events.map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}
