//! Every time limit of replication, and those of the shell on which it relies. The relations between them are
//! checked at compile time, at the end of this file.

use std::time::Duration;

// What the shell and the kernel keep to

/// A daemon that has not read its messages for this long stops trusting its read lease.
pub const PAUSED: Duration = Duration::from_secs(2);

/// How long the kernel may answer readers from its cache, in a cluster.
pub const KERNEL_CACHE: Duration = Duration::from_secs(1);

/// How long a reader without a lease waits for a barrier: until a slow link has carried the largest file, or a slow
/// disk has synced. If the ring has lost the messaging daemon, it waits only for [`PAUSED`].
pub const BARRIER_WAIT: Duration = Duration::from_secs(20);

/// How long a daemon waits before it joins, if so many in a row have died right after their start. No synchronization
/// ends while the members change faster than one takes.
#[must_use]
pub fn start_pause(died: usize) -> Duration {
    Duration::from_secs([0, 0, 0, 1, 2, 4][died.min(5)])
}

/// A daemon that has handled messages for this long is not part of a restart loop.
pub const SETTLED: Duration = Duration::from_secs(10);

/// A call on a healthy node waits less than this for a daemon that hangs or has stopped.
const PROMISED_WAIT: Duration = Duration::from_secs(5);

// The process

/// How often timers are checked while something is under way, and otherwise.
pub(crate) const BUSY_TICK: Duration = Duration::from_millis(20);
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// A tick that is this late shows that the process was paused. Shorter delays also occur in a process that
/// merely stutters.
pub(crate) const LONG_PAUSE: Duration = Duration::from_secs(3);

// Callers

/// How long it may take to order and confirm a change, if nothing else moves meanwhile.
///
/// Longer than it takes to detect failed nodes, so that writes of the majority succeed.
pub const PROPOSE_LIMIT: Duration = Duration::from_secs(60);

/// A change that is not delivered after this time may be lost.
pub(crate) const LATE_CHANGE: Duration = Duration::from_secs(2);

/// An answered change may not be on the other members' disks for this long: they sync within 5 s, and it takes as
/// long again to notice that quorum is lost. A change that starts no timer for a sync takes longer.
pub(crate) const SYNCED_AFTER: Duration = Duration::from_secs(10);

// Read leases

/// A member that is silent for this long, or that late in showing changes, is asked to give up its lease.
pub(crate) const PATIENCE: Duration = Duration::from_millis(750);

/// How long a member may keep relying on a lease that it does not know to be revoked.
pub(crate) const LEASE: Duration = PAUSED.saturating_add(KERNEL_CACHE);

/// This long after a lease was lost, the kernel has dropped all that it cached under the lease.
pub(crate) const CACHES_EMPTY: Duration = Duration::from_millis(1500);

/// How long a member must keep up to get its lease back: at first, and after many relapses.
pub(crate) const PROBATION: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(320)];

/// A member on probation wakes up every `PULSE`. If more than `LAPSE` passes between two wakeups, it has been paused,
/// and the probation starts over.
pub(crate) const PULSE: Duration = Duration::from_millis(100);
pub(crate) const LAPSE: Duration = Duration::from_millis(400);

// Silent and absent members

/// A member that has not answered roll calls for this long is *silent*.
pub(crate) const SILENCE: Duration = Duration::from_millis(3500);

/// How long a node with quorum waits for the daemons of the other nodes before it accepts changes
/// without a majority of the copies. The time for which it has already waited is part of it.
pub(crate) const GRACE: Duration = Duration::from_secs(4);

/// A member that cannot commit for this long is stalled. Shorter stalls are part of every synchronization.
pub(crate) const NOTABLE_STALL: Duration = Duration::from_millis(250);

/// The minimum time for which a session stays degraded: at first, and at most. It doubles while members keep falling
/// silent, because after each restore the callers have to wait for them again.
pub(crate) const DEGRADED_FOR: [Duration; 2] =
    [Duration::from_millis(500), Duration::from_secs(32)];

/// At most the spacing of the probes plus this margin counts against a member for each probe. A longer gap means that
/// the ring or this process has stalled, which is not that member's fault.
pub(crate) const JITTER: Duration = Duration::from_millis(150);

/// A probe that takes longer than this shows that the ring is congested. An answer may then be queued behind
/// a long message for many rounds of the token, so only the spacing counts, and all limits grow with the round trip.
pub(crate) const SLOW_PROBE: Duration = Duration::from_millis(250);

/// A member that answers promptly for this long while it owes a step of a synchronization is not going to take it.
pub(crate) const STUCK: Duration = Duration::from_secs(10);

/// Like `STUCK`, for a member that answers late. An overloaded Corosync may have dropped the message with its step.
pub(crate) const STUCK_IF_SLOW: Duration = Duration::from_secs(50);

/// How long a member is expected back after it has left to start a synchronization over.
pub(crate) const AWAY: Duration = Duration::from_secs(20);

/// How long a member's merge is waited for while nothing of it arrives. That is enough for the next member with the
/// same changes to take over.
pub(crate) const MERGE_WAIT: Duration = Duration::from_secs(45);

// The size of the group

/// With more other members than this, a group is *large*: what all of them send at once can slow it down.
pub(crate) const FEW: usize = 4;

/// The limits that depend on the number of members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// See [`FEW`].
    pub(crate) is_large: bool,
    /// Time between two probes. All members may be probing, so it grows with their number.
    pub(crate) spacing: Duration,
    /// A roll call spares a member that owes nothing, and was heard within this time. So all such members of a large
    /// group together give about one answer in 50 ms.
    pub(crate) answer_lasts: Duration,
    /// A change of membership that interrupts a synchronization is seldom the last. The members wait this long for more.
    pub(crate) gather: Duration,
    /// How long a member waits for its disk before it reports a change as merely applied.
    pub(crate) disk_wait: Duration,
}

impl Limits {
    pub(crate) fn new(members: usize) -> Self {
        let size = u32::try_from(members).unwrap_or(u32::MAX);
        Self {
            is_large: excess(members) > 0,
            spacing: Duration::from_micros(12_500) * size.clamp(4, 20),
            answer_lasts: Duration::from_millis(50) * excess(members),
            gather: Duration::from_millis(5) * excess(members),
            disk_wait: Duration::from_micros(500) * size,
        }
    }
}

/// How many members a group has beyond the most that a small one can have: 0 for five members, 1 for six.
pub(crate) fn excess(members: usize) -> u32 {
    u32::try_from(members.saturating_sub(FEW + 1)).unwrap_or(u32::MAX)
}

/// A large group waits this much longer for direct notes, unless its probes show that some member is late.
pub(crate) const LARGE_GROUP_WAIT: Duration = Duration::from_secs(2);

/// How long the changes of a large group wait for the contact of a member that has just got the leader's tree.
pub(crate) const ARRIVAL: Duration = Duration::from_secs(1);

/// How long a new daemon of a large cluster waits for quorum and for its turn, before it joins regardless.
pub const QUEUE_WAIT: Duration = Duration::from_secs(10);

/// A large group waits only this much longer for the direct notes of members without a lease than for the others'.
pub(crate) const ON_PROBATION: Duration = Duration::from_millis(20);

/// If most members were late, the rest get twice their time, but at most this.
pub(crate) const CONGESTION_MAX: Duration = Duration::from_secs(5);

// Disks

/// How long callers wait for this node's disk if a majority has stored their change without it.
pub(crate) const LAG_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a new session waits for the disk of a member that answers, before it continues with fewer copies.
pub(crate) const SLOW_DISK: Duration = Duration::from_secs(12);

/// How long `fsync` waits for the disk of a member that answers. It is long, since waiting for disks is the purpose of
/// `fsync`, but shorter than [`PROPOSE_LIMIT`].
pub(crate) const HUNG_DISK: Duration = Duration::from_secs(45);

/// A change is stored before it is committed, and the next transaction records the commit. If no change follows within
/// this time, the seal is renewed anyway. Together with a tick, that is less than the 4 s after which the database is
/// synced, so one sync covers both.
pub(crate) const SEAL_AFTER: Duration = Duration::from_secs(2);

/// Time between two attempts to write to a disk that failed.
pub(crate) const DISK_RETRY: Duration = Duration::from_secs(2);

/// A disk is reported as slow if a job takes longer than [`LAG_TIMEOUT`]. A sync may take this long, and so may a
/// job that copies or replaces the whole database.
pub(crate) const WHOLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A disk counts as failed if one job or sync exceeds its time limit by this much.
pub(crate) const DEAD_DISK: Duration = Duration::from_secs(120);

// Leaving and rejoining

/// Pause between leaving the group because of a fault and rejoining it: a node that fails repeatedly
/// must not keep the others busy with synchronization.
pub(crate) const REJOIN_PAUSE: Duration = Duration::from_secs(5);

/// After a tie between two clusters, the members rejoin this far apart.
pub(crate) const TIE_STAGGER: Duration = Duration::from_millis(700);

/// The pause before rejoining for a node whose database is not from this cluster.
pub(crate) const REFUSED_PAUSE: Duration = Duration::from_secs(60);

/// The pause before rejoining for a member that has left the group to daemons which are too old for it. It is short, so
/// that the node is back soon after their upgrade.
pub(crate) const TOO_OLD_PAUSE: Duration = Duration::from_secs(10);

/// The pause before rejoining for an excluded member: at first, and after many exclusions.
pub(crate) const EXCLUDED_PAUSE: [Duration; 2] =
    [Duration::from_millis(500), Duration::from_secs(32)];

// Synchronization and merge, which count in seconds

/// Seconds after which members that have not sent their state are logged.
pub(crate) const SILENT_MEMBER_SECS: u64 = 5;

/// Seconds after which the lowest node leaves the group and rejoins it, if members have not sent their
/// state. A C daemon whose Corosync left out a change of membership ignores the synchronization until
/// it sees another change. The next node follows after twice the time, and so on. Members that are
/// merely slow get more time with each attempt.
pub(crate) const STATE_TIMEOUT_SECS: u64 = 15;

/// Seconds between two verifications.
pub(crate) const VERIFY_INTERVAL_SECS: u64 = 3600;

/// Seconds after a synchronization before a verification may be requested: members that are still
/// finishing would take the request for a protocol violation.
pub(crate) const VERIFY_SETTLE_SECS: u64 = 10;

/// Seconds without a new receipt after which the members that merge earlier count as failed. A daemon
/// restarts in less.
pub(crate) const MERGE_STALL_SECS: u64 = 30;

/// Further seconds for each of them, so that one member takes over, and not all.
pub(crate) const MERGE_STAGGER_SECS: u64 = 2;

// Messages in the ring

/// How long Corosync may be busy before a sender gives up. At 0.5 Mbit/s, one large file takes it 17 s.
pub(crate) const BUSY_LIMIT: Duration = Duration::from_secs(50);

/// A note that has not come back after this time is retransmitted.
pub(crate) const REPEAT: Duration = Duration::from_secs(2);

/// An overloaded Corosync drops messages, so a piece is sent again after this time, which doubles with each attempt.
pub(crate) const RESEND_AFTER: Duration = Duration::from_secs(2);

/// A batch is what the ring has been seen to carry in this time, or in two round trips if that is longer. It must fit
/// into the queue of a switch: Corosync sends it again and again as a whole if a datagram is dropped.
pub(crate) const BATCH_HORIZON: Duration = Duration::from_millis(200);

/// The next batch is sent after this time in any case, because an overloaded Corosync drops messages.
pub(crate) const LOST_BATCH: Duration = Duration::from_secs(20);

// Direct notes

/// After a fallback the ring is used for a time within these limits. It doubles with each fallback.
pub(crate) const FALLBACK_PAUSE: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_secs(10));

/// A member counts as unreachable after this time. A shorter silence may mean that it hangs, or is about to
/// drop out of the ring.
pub(crate) const UNREACHABLE: Duration = Duration::from_secs(10);

/// The longest pause between two pings to a member that does not answer.
pub(crate) const PING_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A longer round trip is ignored: it shows that a member was paused, not how fast the network is.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_millis(250);

/// Asserts that the times on the left add up to less than the one on the right.
macro_rules! assert_within {
    ($first:ident $(+ $more:ident)* < $limit:ident, $why:literal) => {
        const _: () = assert!($first.as_nanos() $(+ $more.as_nanos())* < $limit.as_nanos(), $why);
    };
}

assert_within!(TICK < PAUSED, "an idle daemon keeps trusting its lease");
assert_within!(
    KERNEL_CACHE < CACHES_EMPTY,
    "a lease is lost only once the kernel's cache is empty"
);
assert_within!(PULSE < LAPSE, "a member that runs can serve its probation");
assert_within!(
    LAPSE < PATIENCE,
    "a member whose pauses would cost its lease does not get it back"
);
assert_within!(
    ARRIVAL + PATIENCE + LEASE + JITTER < PROMISED_WAIT,
    "a lease expires in time, also after the wait for a new member"
);
assert_within!(
    SILENCE + PATIENCE < PROMISED_WAIT,
    "a session is degraded in time"
);
assert_within!(
    GRACE < PROMISED_WAIT,
    "a minority with quorum continues in time"
);
assert_within!(
    SILENCE < SLOW_DISK,
    "a member that answers is waited for longer than a silent one"
);
assert_within!(
    HUNG_DISK + LEASE < PROPOSE_LIMIT,
    "fsync does without a hanging disk before it fails"
);
assert_within!(
    MERGE_WAIT < PROPOSE_LIMIT,
    "no call fails because a merge is stuck"
);
assert_within!(
    REJOIN_PAUSE < AWAY,
    "a member that leaves to start over is back in time"
);
const _: () = assert!(
    MERGE_STALL_SECS + MERGE_STAGGER_SECS < MERGE_WAIT.as_secs(),
    "a member that takes over a merge is waited for"
);
