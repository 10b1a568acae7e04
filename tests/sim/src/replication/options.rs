//! The parameters of a history, drawn from its seed.
//!
//! Swarm testing: each history has only some of the faults, so that both rare combinations and long
//! undisturbed periods occur.

use clap::ValueEnum;
use rng::Rng;

use super::votes::Votes;

/// A deliberate defect, used to prove that the checkers detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// A node applies changes without quorum.
    IgnoreQuorum,
    /// A node applies two messages in the wrong order.
    SwapOrder,
    /// A node says that a change is stored before it is.
    AnswerEarly,
    /// A database loses a row of a transaction.
    DropRow,
    /// A node presents its tree with a high version although it has lost the election.
    HighestWins,
    /// A node says that its readers see a change before they do.
    StaleCache,
    /// A node says that its disk is synced, and does not sync it.
    NoSync,
    /// A node goes on although it may have missed changes.
    Impatient,
}

impl Defect {
    /// All defects.
    pub const ALL: [Self; 8] = [
        Self::IgnoreQuorum,
        Self::SwapOrder,
        Self::AnswerEarly,
        Self::DropRow,
        Self::HighestWins,
        Self::StaleCache,
        Self::NoSync,
        Self::Impatient,
    ];
}

/// A fault injected in the first phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// The network is partitioned.
    Partition,
    /// One node can only send or only receive, so that the membership keeps changing.
    OneWay,
    /// A daemon dies; committed changes survive.
    Crash,
    /// A host loses power; unsynced transactions are lost.
    PowerLoss,
    /// A daemon is paused while its events queue up.
    Pause,
    /// A host freezes and drops out of the ring.
    Freeze,
    /// The Corosync daemon of a node dies.
    MessagingLoss,
    /// The disk of a node is full.
    DiskFull,
    /// The database is replaced by an empty one while the daemon is down.
    LostDatabase,
    /// The database is replaced by an old copy while the daemon is down.
    OldDatabase,
    /// The Corosync daemon of a node accepts no messages for a while.
    Backpressure,
    /// Sending a message fails for another reason.
    SendFailure,
    /// A process joins both groups, sends nothing and dies.
    SilentMember,
    /// A daemon dies during a synchronization, e.g. the leader while it sends updates.
    DieInRound,
    /// Many clients connect at once.
    Burst,
    /// The disk of a node finishes nothing for a while.
    DiskHangs,
    /// All daemons die at once.
    CrashAll,
    /// The daemons of most nodes are stopped for long, while their hosts count for quorum.
    Stopped,
    /// A daemon is stopped, and its database changed in local mode or by an import.
    LocalMode,
    /// A partition without quorum is given quorum by hand.
    ForcedQuorum,
    /// A database loses rows, and is repaired.
    Repair,
    /// A daemon is paused for longer than the others wait.
    Hang,
    /// A daemon runs only for moments, as on a host that swaps.
    Stutter,
    /// The others miss the last messages of a node, send their own, and go on without it. Then all daemons
    /// may die. Only in [`Options::breaking`].
    Gap,
    /// Each sync of a node's disk takes up to 10 s.
    SlowDisk,
    /// The ring has little bandwidth, or a long round trip.
    SlowLink,
    /// A daemon restarts while all others have the tree, sometimes with an empty database. Only in [`Options::slow`].
    Rejoin,
    /// A daemon is deadlocked until its watchdog ends it, and the next one starts. That is a crash, and no slowness.
    Watchdog,
}

impl Fault {
    /// All faults that any history may have.
    pub(crate) const ALL: [Self; 23] = [
        Self::Partition,
        Self::OneWay,
        Self::Crash,
        Self::PowerLoss,
        Self::Pause,
        Self::Freeze,
        Self::MessagingLoss,
        Self::DiskFull,
        Self::LostDatabase,
        Self::OldDatabase,
        Self::Backpressure,
        Self::SendFailure,
        Self::SilentMember,
        Self::DieInRound,
        Self::Burst,
        Self::DiskHangs,
        Self::CrashAll,
        Self::Stopped,
        Self::LocalMode,
        Self::ForcedQuorum,
        Self::Repair,
        Self::Hang,
        Self::Stutter,
    ];
}

/// The parameters of one history.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of all random decisions.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// Their votes.
    pub votes: Votes,
    /// Number of steps of the first phase.
    pub steps: u64,
    /// The faults that occur.
    pub faults: Vec<Fault>,
    /// Average number of steps between two faults.
    pub fault_gap: u64,
    /// Whether messages are delivered only once all members of the ring have received them.
    pub safe_delivery: bool,
    /// Whether a merge is reported as two membership changes: first who left, then who joined.
    pub split_changes: bool,
    /// Whether the status group is simulated.
    pub status: bool,
    /// How many nodes keep to the old protocol, as C daemons do.
    pub legacy: usize,
    /// Whether some clients of those nodes check nothing before they send.
    pub unchecked_writers: bool,
    /// Largest difference between the clocks of the nodes, in seconds.
    pub skew_secs: u64,
    /// Number of clients on each node.
    pub clients: usize,
    /// Share of disk steps among all steps, per mille; a low value simulates a slow disk.
    pub disk_weight: u64,
    /// Whether some nodes start with an older or empty database.
    pub uneven_start: bool,
    /// Whether some nodes are not told that a member went away and came back.
    pub omits_changes: bool,
    /// Whether clients undo what they see, and disks are copied rarely and after local mode.
    pub undoes: bool,
    /// If the nodes send direct notes: how many datagrams are lost, per mille.
    pub direct: Option<u64>,
    /// Whether a ring that breaks delivers the messages of those that stay together after a gap.
    pub gaps: bool,
    /// Whether every ring has quorum, as with `two_node`.
    pub always_quorate: bool,
    /// Whether the ring stays whole and the tree stays with a running daemon, so that slowness is all that can
    /// go wrong.
    pub is_whole: bool,
    /// The deliberate defect and the node that has it.
    pub defect: Option<(Defect, usize)>,
}

/// The faults of a whole ring with slow members.
const SLOWNESS: [Fault; 7] = [
    Fault::Pause,
    Fault::Hang,
    Fault::Stutter,
    Fault::DiskHangs,
    Fault::SlowDisk,
    Fault::SlowLink,
    Fault::Rejoin,
];

impl Options {
    /// Draws the parameters for a scenario that sets its own faults: a history of no special kind, with equal votes.
    #[must_use]
    pub fn plain(seed: u64) -> Self {
        Self::draw_plain(seed).0
    }

    /// Also returns the generator of random numbers, and how likely each fault is, per mille.
    fn draw_plain(seed: u64) -> (Self, Rng, u64) {
        let mut rng = Rng::new(seed ^ 0x6f70_7469_6f6e_7321);
        let nodes = *rng.pick(&[1, 2, 3, 3, 3, 3, 4, 4, 5, 5, 5, 6, 7, 9]);
        let appetite = *rng.pick(&[0, 150, 300, 300, 600]);
        let faults = Fault::ALL.into_iter().filter(|_| rng.chance(appetite));
        let faults: Vec<Fault> = faults.collect();
        let mut options = Self {
            seed,
            nodes,
            votes: Votes::Equal,
            steps: rng.between(1000, 10_000),
            faults,
            fault_gap: *rng.pick(&[200, 400, 800, 1600]),
            safe_delivery: rng.chance(300),
            split_changes: rng.chance(500),
            status: rng.chance(400),
            legacy: if rng.chance(250) { rng.index(nodes) } else { 0 },
            unchecked_writers: rng.chance(500),
            skew_secs: *rng.pick(&[0, 0, 3, 1000]),
            clients: *rng.pick(&[1, 2, 4]),
            disk_weight: *rng.pick(&[30, 100, 200, 300]),
            uneven_start: rng.chance(200),
            omits_changes: rng.chance(200),
            undoes: false,
            direct: None,
            gaps: false,
            always_quorate: false,
            is_whole: false,
            defect: None,
        };
        let loss = *rng.pick(&[0, 0, 0, 10, 200, 1000]);
        options.direct = rng.chance(900).then_some(loss);
        options.gaps = rng.chance(700);
        (options, rng, appetite)
    }

    /// Draws the parameters for a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let (mut options, mut rng, appetite) = Self::draw_plain(seed);
        let is_slow = rng.chance(250);
        if !is_slow {
            let slow = [Fault::SlowDisk, Fault::SlowLink].into_iter();
            options.faults.extend(slow.filter(|_| rng.chance(appetite)));
        }
        let mut options = match () {
            () if is_slow => options.slow(),
            () if rng.chance(200) => options.breaking(),
            () if rng.chance(250) => options.splitting(),
            () if rng.chance(500) => options.returning(),
            () => options,
        };
        options.votes = *rng.pick(&[Votes::Equal, Votes::Equal, Votes::Unequal, Votes::QDevice]);
        let stall = if is_slow {
            Fault::Hang
        } else {
            Fault::Watchdog
        };
        options.faults.extend(rng.chance(appetite).then_some(stall));
        options
    }

    /// Turns a history into one of a whole ring whose members are slow or paused, often several at once or in turn.
    #[must_use]
    pub fn slow(self) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x736c_6f77_6e65_7373);
        Self {
            nodes: *rng.pick(&[2, 2, 3, 3, 3, 4, 5]),
            faults: SLOWNESS.into_iter().filter(|_| rng.chance(600)).collect(),
            fault_gap: *rng.pick(&[200, 400, 800]),
            status: false,
            legacy: 0,
            disk_weight: 300,
            uneven_start: false,
            omits_changes: false,
            // With direct notes the clock mostly stands still, and few limits run out.
            direct: self.direct.filter(|_| rng.chance(300)),
            is_whole: true,
            ..self
        }
    }

    /// Whether an administrator overrules each node that waits for changes which it may have missed.
    pub(super) fn overrules_waits(&self) -> bool {
        self.seed % 2 == 1
    }

    /// Whether a host that has been outvoted has stood still, and so notices that. Otherwise it takes it for a late vote.
    pub(super) fn notices_absence(&self) -> bool {
        self.votes == Votes::QDevice && self.seed % 8 < 6
    }

    /// The same history with these faults.
    #[must_use]
    pub fn with_faults(self, faults: &[Fault]) -> Self {
        Self {
            faults: faults.to_vec(),
            is_whole: self.is_whole && faults.iter().all(|it| SLOWNESS.contains(it)),
            ..self
        }
    }

    /// The same history with so many nodes.
    #[must_use]
    pub fn with_nodes(self, nodes: usize) -> Self {
        Self {
            nodes,
            legacy: self.legacy.min(nodes - 1),
            ..self
        }
    }

    /// What the command `sim` needs to run this history again.
    pub(super) fn arguments(&self) -> String {
        let is_forced_slow = self.is_whole && !Self::draw(self.seed).is_whole;
        let slow = if is_forced_slow { "--slow " } else { "" };
        let faults = self.faults.iter().filter_map(Fault::to_possible_value);
        let faults = String::from_iter(faults.map(|it| format!("--fault {} ", it.get_name())));
        format!("--nodes {} {faults}{slow}{}", self.nodes, self.seed)
    }

    /// Turns a history into one of small clusters whose nodes are changed while they are away, and
    /// come back from old copies. One in twenty has hundreds of sessions.
    #[must_use]
    pub fn returning(self) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x7265_7475_726e_7321);
        let mut faults = vec![Fault::Partition, Fault::ForcedQuorum];
        let others = [
            Fault::ForcedQuorum,
            Fault::LocalMode,
            Fault::OldDatabase,
            Fault::Stopped,
            Fault::CrashAll,
            Fault::PowerLoss,
            Fault::DieInRound,
        ];
        faults.extend(others.into_iter().filter(|_| rng.chance(600)));
        faults.extend(Self::pauses(&mut rng));
        faults.extend(self.seed.is_multiple_of(3).then_some(Fault::Repair));
        Self {
            nodes: *rng.pick(&[2, 2, 2, 3, 3, 5]),
            steps: self.steps * if rng.chance(50) { 8 } else { 1 },
            faults,
            fault_gap: *rng.pick(&[100, 200, 400]),
            status: false,
            legacy: 0,
            skew_secs: *rng.pick(&[0, 7200]),
            undoes: true,
            ..self
        }
    }

    /// Turns a history into one of rings that break while several nodes write with direct notes.
    #[must_use]
    pub fn breaking(self) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x6272_6561_6b69_6e67);
        let mut faults = vec![Fault::Gap];
        faults.extend(rng.chance(300).then_some(Fault::Partition));
        Self {
            nodes: *rng.pick(&[3, 3, 3, 4, 5]),
            faults,
            fault_gap: *rng.pick(&[400, 800]),
            safe_delivery: false,
            status: false,
            legacy: 0,
            clients: 2,
            disk_weight: 300,
            direct: Some(0),
            gaps: true,
            ..self
        }
    }

    /// Turns a history into one of rings that break while several nodes write, and whose parts all go on writing.
    #[must_use]
    pub fn splitting(self) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x7370_6c69_7474_696e);
        Self {
            nodes: *rng.pick(&[2, 2, 3, 4, 5, 5]),
            faults: [
                vec![Fault::Gap, Fault::Gap, Fault::Partition],
                Self::pauses(&mut rng),
            ]
            .concat(),
            undoes: true,
            always_quorate: true,
            ..self.breaking()
        }
    }

    /// Faults that degrade sessions, for a history that is about something else.
    fn pauses(rng: &mut Rng) -> Vec<Fault> {
        let has_pauses = rng.chance(400);
        let faults = [Fault::Pause, Fault::DiskHangs].into_iter();
        faults.filter(|_| has_pauses).collect()
    }

    /// Returns whether a node keeps to the old protocol.
    #[must_use]
    pub(crate) fn is_legacy(&self, node: usize) -> bool {
        (node as u64 + self.seed % 11) % (self.nodes as u64) < self.legacy as u64
    }

    /// Returns whether most writes and updates are sent in pieces.
    pub(super) fn has_pieces(&self) -> bool {
        self.seed % 4 == 1
    }

    /// Returns whether a fault can occur.
    #[must_use]
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }
}
