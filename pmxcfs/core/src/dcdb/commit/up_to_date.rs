//! The rule for a minority: whether members without a majority of the copies know that they have all changes.
//!
//! A QDevice's vote proves that no other node works now, but not that none has worked since. So a minority can continue
//! to accept changes, but cannot begin to, unless it has worked last. Until then it waits, and acts as without quorum.
//!
//! | a minority continues if | because |
//! |---|---|
//! | one of its members is *up to date*: it has had all changes, and has lost neither quorum nor the group since, nor [been suspended](super::Committer::handle_absence) | no other partition has had quorum |
//! | it has all nodes of a *record*, they all hold that record, and the copies that may have worked since are no majority | the others could not begin without one of them, whose record would show that |
//! | no copy is absent | there is no node to wait for |
//! | quorum is forced, [`PREFER_AVAILABILITY`] exists, or the admin [says so](super::Committer::stop_waiting) | the admin has decided |
//! | a legacy daemon is a member | it keeps no records, so it would continue anyway, and all must decide alike |
//!
//! A record names the members of the last session that could continue. It is stored in the ledger. Any other copy may have
//! worked since, with two exceptions. Both need [level 3](crate::wire::level) on all members.
//!
//! | a copy has not worked if | because |
//! |---|---|
//! | it is a member, and its own record has no higher term | it stores that together with its promise, and every later majority has a higher one |
//! | it is outside the ring, and the [`Tally`] is that of the record | this ring has had quorum all the time. The same ring alone would not show that, since a QDevice's vote can go and return |
//!
//! Invariants:
//! - a minority writes its record only once quorum is reported for its ring. A node that has lost its cable sees itself
//!   alone before it loses the vote;
//! - a member becomes up to date only when no record on another member's disk leaves it out. Otherwise it could continue
//!   alone, and that member could begin afterwards.

use super::{Outputs, QuorumState, Severity, disk::Disk, member::LocalMember, sequence::Sequence};
use crate::{
    dcdb::{
        lineage::{
            election::{Evidence, WholeRecord},
            record::Record,
        },
        session::{Kind, Session},
    },
    group::Tally,
    layout::{PREFER_AVAILABILITY, node::MARKS},
    memdb::Tree,
    wire::lineage::{Knowledge, Majority},
};

/// The word in `nodes/NAME/marks` for a node that has no copy.
pub const ONLY_VOTES: &str = "only-votes";

#[derive(Clone, Debug, Default)]
pub(super) struct UpToDate {
    /// Quorum as the messaging daemon reports it. The other parts get none while this member waits.
    reported: QuorumState,
    /// Whether nodes have left the ring since that report.
    is_report_outdated: bool,
    /// That of the messaging daemon, unless it has reported something since.
    tally: Option<Tally>,
    is_up_to_date: bool,
    /// Whether the others have changes that this member gets only with the leader's tree. If that never arrives, it is
    /// no longer up to date.
    is_behind: bool,
    /// What the last election has shown, and what this session has added.
    evidence: Evidence,
    /// The nonce of this member's last claim when it last lost quorum.
    lost_after: Option<u64>,
    /// The state of the database that ends the last record which left a member out.
    record_ends: Sequence,
    /// The absent nodes without which the members cannot continue, and whether this one acts as without quorum by now.
    missing: Vec<u32>,
    is_waiting: bool,
    /// Whether this session needs nothing more, until quorum changes.
    is_settled: bool,
}

/// A new record, for the committer to store.
#[derive(Debug)]
pub(super) struct RecordChange {
    pub(super) record: Option<Record>,
    /// Whether the old record leaves out a member. The committer then calls [`UpToDate::replace_record_at`].
    pub(super) adds_member: bool,
    /// Whether it needs a sync of its own.
    pub(super) needs_sync: bool,
}

impl UpToDate {
    /// Whether the messaging daemon reports quorum, even if this member waits.
    pub(super) fn has_reported_quorum(&self) -> bool {
        self.reported.is_quorate
    }

    /// Whether neither the wait nor the record can change, until quorum or the session does.
    pub(super) fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// What this member's next claim says, except for its record.
    pub(super) fn knowledge(&self, own: &LocalMember, disk: &Disk) -> Knowledge {
        let recorded = own.standing().record().and_then(|it| it.tally);
        Knowledge {
            is_up_to_date: self.is_up_to_date && !self.is_behind,
            has_earlier_record: disk.synced().sequence < self.record_ends,
            has_kept_ring: self.reported.is_quorate && recorded.is_some() && recorded == self.tally,
            ..Knowledge::default()
        }
    }

    /// Quorum for the other parts.
    pub(super) fn quorum(&self) -> QuorumState {
        QuorumState {
            is_quorate: self.reported.is_quorate && !self.is_waiting,
            ..self.reported.clone()
        }
    }

    pub(super) fn handle_quorum(&mut self, quorum: QuorumState, own: &LocalMember) {
        if !quorum.is_quorate {
            self.handle_break(own);
        }
        // The first report of a connection is not a change.
        if !self.reported.ring.is_empty() {
            self.tally = None;
        }
        (self.reported, self.is_report_outdated, self.is_settled) = (quorum, false, false);
    }

    /// Another partition may have had quorum.
    pub(super) fn handle_break(&mut self, own: &LocalMember) {
        self.evidence.handle_break();
        (self.is_up_to_date, self.tally) = (false, None);
        (self.lost_after, self.is_settled) = (Some(own.participant.nonce()), false);
    }

    pub(super) fn handle_broken_ring(&mut self) {
        (self.is_report_outdated, self.tally) = (true, None);
    }

    pub(super) fn handle_tally(&mut self, tally: Tally) {
        (self.tally, self.is_settled) = (Some(tally), false);
    }

    pub(super) fn handle_election(&mut self, mut evidence: Evidence, own: &LocalMember) {
        // The claims say nothing about a loss of quorum that has followed them.
        if self.lost_after == Some(own.participant.nonce()) {
            evidence.handle_break();
        }
        self.is_up_to_date &= !self.is_behind;
        self.is_behind = evidence.is_behind;
        (self.evidence, self.is_settled) = (evidence, false);
    }

    /// The others have continued before the leader's tree has arrived here.
    pub(super) fn fall_behind(&mut self) {
        self.is_behind = true;
    }

    /// This member has the leader's tree, and the changes that have followed it.
    pub(super) fn catch_up(&mut self) {
        self.is_behind = false;
    }

    /// This process is out of the group, and misses what happens there.
    pub(super) fn start_over(&mut self) {
        (self.is_up_to_date, self.is_settled) = (false, false);
    }

    /// An administrator lets the members continue without the changes that they may have missed. Returns whether they were
    /// waiting.
    pub(super) fn stop_waiting(&mut self, own: &LocalMember, out: &mut Outputs) -> bool {
        if !self.is_waiting || !own.has_entered() {
            return false;
        }
        let text = "an administrator has ended the wait: this node continues without the changes \
                    that it may have missed";
        out.log(Severity::Warning, text);
        (self.is_up_to_date, self.evidence.is_continued) = (true, true);
        true
    }

    /// Begins or ends the wait. It begins only once the other daemons have had time to arrive (`is_grace_over`), and callers
    /// wait meanwhile.
    pub(super) fn update_wait(
        &mut self,
        own: &LocalMember,
        is_grace_over: bool,
        out: &mut Outputs,
    ) {
        let session = own.entered().filter(|_| self.reported.is_quorate);
        self.missing = session.map_or(Vec::new(), |it| self.missing_copies(own, it));
        let was_waiting = self.is_waiting;
        self.is_waiting = !self.missing.is_empty() && (was_waiting || is_grace_over);
        if !was_waiting && let Some(text) = self.explain(own) {
            out.log(Severity::Error, text);
        }
    }

    /// The change that makes the record name the members of this session, if they may continue and one is needed.
    pub(super) fn update_record(&mut self, own: &LocalMember) -> Option<RecordChange> {
        let session = own.entered().filter(|_| self.missing.is_empty())?;
        let is_minority = session.kind == Kind::Minority;
        if is_minority && !self.reported.is_quorate {
            return None;
        }
        let mut nodes = Vec::from_iter(session.members().map(|it| it.node));
        nodes.sort_unstable();
        nodes.dedup();
        let others = nodes.iter().copied().filter(|it| *it != own.own().node);
        let others = Vec::from_iter(others);
        let recorded = own.standing().record();
        let adds_member =
            recorded.is_some_and(|it| others.iter().any(|node| !it.companions.contains(node)));
        // Forced quorum does not show that the other nodes have none.
        let is_only_side = !is_minority || !(self.is_report_outdated || self.reported.is_forced);
        let whole = WholeRecord::new(nodes);
        if is_only_side && !self.evidence.whole_records.contains(&whole) {
            self.evidence.whole_records.push(whole);
        }
        // An outdated tally does no harm, and erasing it would take another transaction.
        let tally = self.tally.or(recorded.and_then(|it| it.tally));
        let record = is_only_side.then(|| Record {
            companions: others,
            majority: last_majority(own, session),
            tally: tally.filter(|_| is_minority),
        });
        if !(is_only_side || adds_member) || record.as_ref() == recorded {
            return None;
        }
        // A tally is of no use after a power cut.
        let lasting = |it: &Record| (it.companions.clone(), it.majority);
        let has_changed = record.as_ref().map(lasting) != recorded.map(lasting);
        Some(RecordChange {
            record,
            adds_member,
            // Otherwise the sync with which the session begins covers it.
            needs_sync: adds_member || has_changed && own.is_active() && is_minority,
        })
    }

    /// This state of the database replaces a record that has left out a member.
    pub(super) fn replace_record_at(&mut self, state: Sequence) {
        self.record_ends = state;
    }

    /// Marks this member as up to date once it could continue without the others.
    pub(super) fn note_progress(&mut self, own: &LocalMember) {
        let may_continue = own.quorum.is_quorate && self.missing.is_empty();
        let Some(session) = own.entered().filter(|_| may_continue) else {
            return;
        };
        self.evidence.is_continued = true;
        // A record is of use only if every majority includes one of its holders.
        let is_promised = session.kind.own_term().is_some() && own.is_active();
        let holders = &self.evidence.holders;
        let have_records_ended = is_promised
            || self.evidence.has_older_member
            || holders.iter().all(|holder| session.is_counted(*holder));
        self.is_up_to_date |= have_records_ended && own.readiness.has_all_merges(own.version());
        self.is_settled = self.is_up_to_date;
    }

    /// The nodes that this member waits for.
    pub(super) fn awaited(&self) -> &[u32] {
        if self.is_waiting { &self.missing } else { &[] }
    }

    /// The absent copies, unless the members may continue without them.
    fn missing_copies(&self, own: &LocalMember, session: &Session) -> Vec<u32> {
        let evidence = &self.evidence;
        if session.kind != Kind::Minority
            || evidence.is_continued
            || evidence.has_older_member
            || self.reported.is_forced
            || own.tree().find(PREFER_AVAILABILITY.as_bytes()).is_some()
        {
            return Vec::new();
        }
        let copies = own.nodes.nodes.iter();
        let copies = copies.filter(|node| !only_votes(own.tree(), &node.name));
        let copies = copies.map(|node| node.id);
        let has_worked_last = |record: &WholeRecord| {
            let others = copies.clone().filter(|node| record.may_have_worked(*node));
            !session.votes.is_majority(others)
        };
        if evidence.whole_records.iter().any(has_worked_last) {
            return Vec::new();
        }
        let is_absent = |node: &u32| session.members().all(|it| it.node != *node);
        copies.filter(is_absent).collect()
    }

    /// Why this node is read-only and what to do, if it waits.
    pub(super) fn explain(&self, own: &LocalMember) -> Option<String> {
        let nodes = Some(self.awaited()).filter(|it| !it.is_empty())?;
        let names = Vec::from_iter(nodes.iter().map(|node| own.name_of(*node))).join(", ");
        let ring = self.reported.ring.iter().copied();
        let first_step = match own.participant.votes().is_majority(ring) {
            true => "start pve-cluster there",
            // The server gives its vote to one side only, and may have chosen this one.
            false => {
                "if that side is running, stop corosync-qdevice here, which may hold its vote, and \
                 otherwise start it"
            }
        };
        Some(format!(
            "this node may have missed changes, and is read-only until it has synchronized with {names}; \
             {first_step}; to continue without those changes, run 'pmxcfs stop-waiting' here"
        ))
    }
}

/// The majority that a record of this session names. A minority's is the last one whose term is known to be established:
/// another majority may take the number of one that was only promised.
fn last_majority(own: &LocalMember, session: &Session) -> Option<Majority> {
    let lineage = own.standing().lineage();
    let term = match session.kind {
        Kind::Majority(term) | Kind::Degraded(term) => Some(term),
        Kind::Minority if session.legacy().is_empty() => lineage.term,
        Kind::Minority | Kind::Mixed | Kind::Fallback(_) => None,
    };
    let (cluster, term) = lineage.cluster.zip(term)?;
    Some(Majority { cluster, term })
}

fn only_votes(tree: &Tree, node: &str) -> bool {
    let short = node.split('.').next().unwrap_or_default();
    let marks = tree.file(format!("nodes/{short}/{MARKS}").as_bytes());
    marks.is_some_and(|marks| {
        let mut words = marks.split(u8::is_ascii_whitespace);
        words.any(|word| word == ONLY_VOTES.as_bytes())
    })
}
