//! The parameters of a history, drawn from its seed. Each history has only some of the faults.

use rng::Rng;

/// A deliberate defect between a node and its clients or its network, used to prove that the
/// checkers detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// One process misses a message.
    LoseMessage,
    /// One process gets a message twice.
    DeliverTwice,
    /// One process gets two messages in the wrong order.
    SwapMessages,
    /// A byte of a message is changed.
    SpoilMessage,
    /// One process misses a membership change.
    HideChange,
    /// A node starts with an older ring sequence than the one it stored.
    ForgetRing,
    /// A node wrongly claims to be quorate.
    ClaimQuorum,
    /// One node stays down when the faults end.
    StayAway,
}

impl Defect {
    /// All defects.
    pub const ALL: [Self; 8] = [
        Self::LoseMessage,
        Self::DeliverTwice,
        Self::SwapMessages,
        Self::SpoilMessage,
        Self::HideChange,
        Self::ForgetRing,
        Self::ClaimQuorum,
        Self::StayAway,
    ];
}

/// A fault injected in the first phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The network is partitioned.
    Partition,
    /// Some nodes do not receive from others, which still receive from them.
    OneWay,
    /// One link of a node, or between two nodes, drops everything.
    LinkCut,
    /// Large datagrams are dropped on a link.
    MtuHole,
    /// Sending on a link of a node fails.
    LinkUnusable,
    /// Loss and delay increase sharply for a while.
    Storm,
    /// A daemon dies, possibly in the middle of an operation.
    Crash,
    /// A daemon dies and loses its stored state.
    CrashAndForget,
    /// A daemon is stopped cleanly.
    Leave,
    /// A daemon is paused while its socket buffers fill up.
    Pause,
    /// Captured datagrams are replayed, possibly much later.
    Replay,
    /// Invalid datagrams arrive.
    Garbage,
    /// The configuration file changes on all nodes, and a node is asked to reload it.
    Reload,
    /// All processes of a node send at once.
    Burst,
    /// All processes of a node die.
    KillClients,
    /// A daemon is paused for up to two seconds, as when a virtual machine is moved.
    ShortPause,
    /// For a moment, a host rejects datagrams as if no process was listening.
    Rejection,
}

impl Fault {
    /// The faults that are drawn. Another one would change the histories of all seeds.
    pub(crate) const ALL: [Self; 15] = [
        Self::Partition,
        Self::OneWay,
        Self::LinkCut,
        Self::MtuHole,
        Self::LinkUnusable,
        Self::Storm,
        Self::Crash,
        Self::CrashAndForget,
        Self::Leave,
        Self::Pause,
        Self::Replay,
        Self::Garbage,
        Self::Reload,
        Self::Burst,
        Self::KillClients,
    ];
}

/// The transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Several monitored links.
    Knet,
    /// One link, with a unicast datagram to each node.
    Udpu,
    /// One link, with a multicast datagram to all nodes.
    Udp,
}

/// The quorum rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Votes {
    /// More than half of the votes.
    Majority,
    /// A majority, but all nodes are needed at first.
    WaitForAll,
    /// Also half of the votes, if the lowest node is included.
    TieBreaker,
    /// One of two nodes suffices.
    TwoNode,
    /// A majority of the nodes that remained from before.
    LastManStanding,
    /// No quorum provider: every node is quorate.
    NoProvider,
}

impl Votes {
    /// Returns whether two partitions can never be quorate at the same time.
    #[must_use]
    pub(crate) fn is_safe(self) -> bool {
        matches!(self, Self::Majority | Self::WaitForAll | Self::TieBreaker)
    }
}

/// Network quality; probabilities are in thousandths.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkConditions {
    /// Probability of loss.
    pub loss: u64,
    /// Probability of duplication.
    pub duplicate: u64,
    /// Probability of a delay up to a hundred times longer.
    pub slow: u64,
    /// Probability that an earlier datagram is replayed.
    pub replay: u64,
    /// Longest normal delay in microseconds.
    pub delay_us: u64,
}

/// Where the bandwidth is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// At the network interface of a host, which gets an error if the queue is full.
    Interface,
    /// Behind the interface: excess datagrams are silently dropped.
    Uplink,
    /// At the switch port of the host.
    Port,
}

/// A bandwidth limit on the links of one host.
#[derive(Clone, Copy, Debug)]
pub struct Narrow {
    /// The host.
    pub node: u32,
    /// Where the limit applies.
    pub side: Side,
    /// Bandwidth in kbit/s.
    pub kbit: u64,
    /// Queue size in bytes; what does not fit is dropped.
    pub queue: u64,
}

/// The parameters of one history.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of all random decisions.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: u32,
    /// The transport protocol.
    pub transport: Transport,
    /// Number of links.
    pub links: u8,
    /// Cipher and hash, if the traffic is encrypted or authenticated.
    pub crypto: Option<(&'static str, &'static str)>,
    /// The `link_mode` setting.
    pub link_mode: &'static str,
    /// Token timeout in milliseconds.
    pub token_ms: u64,
    /// Additional lines of the `totem` section.
    pub totem: String,
    /// Nodes that have the timers and the membership rules of Corosync.
    pub corosync: Vec<u32>,
    /// The quorum rules.
    pub votes: Votes,
    /// Network quality when no fault affects it.
    pub conditions: NetworkConditions,
    /// A bandwidth limit that applies until the end.
    pub narrow: Option<Narrow>,
    /// Length of the first phase in milliseconds.
    pub faulty_ms: u64,
    /// The faults that occur.
    pub faults: Vec<Fault>,
    /// Average time between two faults in milliseconds.
    pub fault_gap_ms: u64,
    /// Number of processes on each node.
    pub processes: u32,
    /// Number of groups they join.
    pub groups: u64,
    /// Average time between two actions of a process in milliseconds.
    pub operation_gap_ms: u64,
    /// Maximum message length.
    pub message_max: u64,
    /// Whether the state machine of pmxcfs runs on top.
    pub replicas: bool,
    /// The deliberate defect and the node that has it.
    pub defect: Option<(Defect, u32)>,
}

impl Options {
    /// Draws the parameters for a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        Self::draw_sized(seed, None)
    }

    /// Draws the parameters for a seed and this number of nodes, if given.
    #[must_use]
    pub fn draw_sized(seed: u64, size: Option<u32>) -> Self {
        let mut rng = Rng::new(seed ^ 0x7269_6e67_7369_6d21);
        let rng = &mut rng;
        let nodes = *rng.pick(&[1, 2, 2, 3, 3, 3, 3, 3, 4, 4, 4, 5, 5, 6, 7, 8, 12, 16, 32]);
        let nodes = if nodes > 8 && rng.chance(800) {
            nodes / 4
        } else {
            nodes
        };
        let nodes = size.unwrap_or(nodes);
        let transport = *rng.pick(&[
            Transport::Knet,
            Transport::Knet,
            Transport::Knet,
            Transport::Knet,
            Transport::Udpu,
            Transport::Udp,
        ]);
        let is_knet = transport == Transport::Knet;
        let appetite = *rng.pick(&[0, 150, 300, 300, 600]);
        let mut faults: Vec<Fault> = Fault::ALL
            .into_iter()
            .filter(|_| rng.chance(appetite))
            .collect();
        let forgets = faults.contains(&Fault::CrashAndForget);
        if forgets {
            faults.retain(|fault| *fault != Fault::Replay);
        }
        // A few seconds of a large ring cost as much as a minute of a small one.
        let size = u64::from(nodes);
        let faulty_ms = rng.between(2_000, 16_000) / (1 + size / 4);
        Self {
            seed,
            nodes,
            transport,
            links: if is_knet { *rng.pick(&[1, 2, 2]) } else { 1 },
            crypto: draw_crypto(rng).filter(|_| is_knet),
            link_mode: *rng.pick(&["passive", "passive", "active", "rr"]),
            token_ms: *rng.pick(&[300, 500, 1000, 1000, 2000]),
            totem: draw_totem(rng, nodes),
            // Does not draw a number, which would change the histories of all seeds.
            corosync: (1..=nodes)
                .filter(|id| seed % 7 == 3 && id % 2 == 0)
                .collect(),
            votes: draw_votes(rng, nodes),
            conditions: draw_conditions(rng).without_replay_if(forgets),
            narrow: None,
            faulty_ms,
            faults,
            fault_gap_ms: *rng.pick(&[300, 1000, 2000, 5000]),
            processes: if nodes > 8 {
                1
            } else {
                *rng.pick(&[1, 1, 2, 3])
            },
            groups: rng.between(1, 2),
            operation_gap_ms: *rng.pick(&[20, 100, 300, 600]) * (1 + size / 3),
            message_max: *rng.pick(&[30, 300, 300, 3000, 3000, 3000, 20_000, 1_100_000]),
            replicas: nodes <= 7 && rng.chance(250),
            defect: None,
        }
    }

    /// Returns whether a fault can occur.
    #[must_use]
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }
}

fn draw_crypto(rng: &mut Rng) -> Option<(&'static str, &'static str)> {
    *rng.pick(&[
        Some(("aes256", "sha256")),
        Some(("aes256", "sha256")),
        Some(("aes128", "sha1")),
        Some(("none", "sha512")),
        None,
    ])
}

fn draw_totem(rng: &mut Rng, nodes: u32) -> String {
    let mut lines = String::new();
    if nodes > 8 || rng.chance(500) {
        lines.push_str("token_coefficient: 0\n");
    }
    if rng.chance(150) {
        lines.push_str("window_size: 10\nmax_messages: 4\n");
    }
    if rng.chance(150) {
        lines.push_str("send_join: 30\n");
    }
    if rng.chance(100) {
        lines.push_str("cancel_token_hold_on_retransmit: yes\n");
    }
    lines
}

fn draw_votes(rng: &mut Rng, nodes: u32) -> Votes {
    if nodes == 2 && rng.chance(300) {
        return Votes::TwoNode;
    }
    *rng.pick(&[
        Votes::Majority,
        Votes::Majority,
        Votes::Majority,
        Votes::WaitForAll,
        Votes::TieBreaker,
        Votes::LastManStanding,
        Votes::NoProvider,
    ])
}

impl NetworkConditions {
    /// Disables replay if nodes can lose their stored state. Ring IDs are then reused, and nothing
    /// in a captured token tells the old ring from the new one.
    #[must_use]
    pub(super) fn without_replay_if(self, forgets: bool) -> Self {
        let replay = if forgets { 0 } else { self.replay };
        Self { replay, ..self }
    }
}

pub(super) fn draw_conditions(rng: &mut Rng) -> NetworkConditions {
    let pick = |rng: &mut Rng, most: u64| {
        if rng.chance(400) { rng.below(most) } else { 0 }
    };
    let most_us = *rng.pick(&[100, 400, 3000]);
    NetworkConditions {
        loss: pick(rng, 60),
        duplicate: pick(rng, 60),
        slow: pick(rng, 30),
        replay: pick(rng, 20),
        delay_us: 40 + rng.below(most_us),
    }
}
