//! This node in the configuration group: the replica, with the lineage of its tree. It makes the
//! claims, follows the election, starts the sessions, and sets aside what the leader's tree lacks.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    lineage::{
        election::{Candidate, Election, Votes, is_blank},
        ledger::{self, Standing},
        returning::{Leader, Own, Verdict, verdict},
    },
    replica::{Effect, Replica},
    session::{Kind, Session},
    storage::LedgerEdit,
};
use crate::{
    confwatch::TREE_NAME,
    dfsm::{App, Delivery, Evaluation, Opening, Violation},
    memdb::{Change, Digest, Inode, Tree},
    merge::{Divergence, Doubt, Rebase, Scope},
    wire::{
        MemberId,
        index::{IndexEntry, MemdbIndex},
        lineage::{Claim, Lineage, OfflineKind, Span, Trust},
        note::{Mark, Note},
    },
};

/// Trees with fewer entries may have nothing in common although they are of one cluster.
const UNRELATED_MIN: usize = 4;

/// What has happened, in order.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A change, the sequence number of its proposal if this process made it, and the tree after it.
    Applied(Change, Option<u64>, Box<Tree>),
    /// A message has been applied, or has failed, on the tree of this version.
    Delivered {
        from: MemberId,
        own: Option<u64>,
        delivery: Delivery,
        version: u64,
    },
    /// The tree is another one; with a warning if the old one must be kept.
    Replaced(Box<Tree>, Option<String>),
    /// The cluster configuration may have changed, by this process or not.
    Conf {
        reload: bool,
    },
    GrantUnlock {
        path: Bytes,
        checksum: Digest,
    },
    Ledger(Vec<LedgerEdit>),
    /// All members have dropped the messages that waited for the synchronization.
    Dropped {
        keeps_tree: bool,
    },
    /// A synchronization begins.
    Ended,
    /// This member has the tree of a new session, at this version.
    Began(u64),
    /// This member must leave, since its database is not of this cluster. With a tie, that is not
    /// known of which member.
    Refused {
        is_tie: bool,
    },
    /// Another member has left for that reason.
    Stranger(MemberId),
}

/// The outcome of an election, until this member has the leader's tree.
#[derive(Clone, Debug)]
struct Elected {
    leader: Leader,
    cluster: u64,
    nodes: Vec<u32>,
}

#[derive(Clone, Debug)]
pub(super) struct Participant {
    pub(super) replica: Replica,
    pub(super) standing: Standing,
    pub(super) rebase: Rebase,
    pub(super) session: Option<Session>,
    pub(super) events: VecDeque<Event>,
    pub(super) own: MemberId,
    pub(super) is_quorate: bool,
    /// What the changes of a minority are.
    pub(super) offline_kind: OfflineKind,
    /// No caller anywhere was told of the success of a change after this version.
    pub(super) answered: u64,
    /// The changes up to this version are committed, according to the last leader.
    vouched: u64,
    pub(super) config_version: u64,
    pub(super) votes: Votes,
    /// See [`Claim::steady`].
    pub(super) steady: Vec<u32>,
    /// Seconds since 1970.
    pub(super) unix: u32,
    nonce: u64,
    is_alone: bool,
    election: Option<Election>,
    elected: Option<Elected>,
}

impl Participant {
    /// `seed`: differs from that of every other process.
    pub(super) fn new(replica: Replica, standing: Standing, rebase: Rebase, seed: u64) -> Self {
        let tree = replica.tree();
        let mut answered = tree.root().version;
        if standing.lineage.trust != Trust::Verified && tree.root().writer == 0 {
            // Another daemon has changed it in local mode.
            let ordered = tree.entries().values().filter(|entry| entry.writer != 0);
            answered = ordered.map(|entry| entry.version).max().unwrap_or(0);
        }
        Self {
            replica,
            standing,
            rebase,
            session: None,
            events: VecDeque::new(),
            own: MemberId { node: 0, pid: 0 },
            is_quorate: false,
            offline_kind: OfflineKind::Tentative,
            answered,
            vouched: 0,
            config_version: 0,
            votes: Votes::default(),
            steady: Vec::new(),
            unix: 0,
            nonce: seed,
            is_alone: false,
            election: None,
            elected: None,
        }
    }

    pub(super) fn tree(&self) -> &Tree {
        self.replica.tree()
    }

    pub(super) fn version(&self) -> u64 {
        self.tree().root().version
    }

    /// The version up to which the changes are known to be committed. The tree of another program has no
    /// uncommitted changes.
    pub(super) fn known_committed(&self) -> u64 {
        match self.standing.lineage.trust {
            Trust::Verified => self
                .version()
                .min(self.standing.confirmed.max(self.vouched)),
            Trust::Unverified { .. } | Trust::Repaired { .. } => self.version(),
        }
    }

    /// No more notes count, and none are sent.
    pub(super) fn end_session(&mut self) {
        self.session = None;
        self.election = None;
        self.elected = None;
        self.offline_kind = OfflineKind::Tentative;
    }

    /// The tree becomes that of a majority: it has no offline changes, and needs no doubt.
    pub(super) fn establish(&mut self, kind: Kind) {
        let lineage = &mut self.standing.lineage;
        if let Kind::Majority(term) = kind {
            lineage.term = term;
        }
        lineage.is_mixed = kind == Kind::Mixed;
        lineage.trust = Trust::Verified;
        lineage.offline = None;
        self.standing.base = None;
    }

    fn make_claim(&mut self) -> Claim {
        // The steps of SplitMix64: the nonces of two processes never fall into line.
        self.nonce = self.nonce.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let (tree, root) = (self.tree(), self.tree().root());
        let times = tree.entries().values().map(|entry| entry.mtime);
        Claim {
            nonce: self.nonce,
            version: root.version,
            mtime: root.mtime,
            sum: ledger::sum_of(tree),
            conf: crc32fast::hash(&tree.file(TREE_NAME.as_bytes()).unwrap_or_default()),
            is_blank: is_blank(root.version, tree.entries().len()),
            answered: self.answered.min(root.version),
            config_version: self.config_version,
            votes: self.votes.0.iter().map(|(id, it)| (*id, *it)).collect(),
            steady: self.steady.clone(),
            lineage: self.standing.lineage.clone(),
            committed: Some(self.known_committed()),
            newest: Some(times.fold(root.mtime, u32::max)),
        }
    }

    /// Returns to the tree before the changes that no quorum has ordered. Those of local mode wait to
    /// be merged, even if this node has the newest tree.
    pub(super) fn return_to_base(&mut self, now: u64) {
        let offline = self.standing.lineage.offline;
        let Some(offline) = offline.filter(|it| it.kind <= OfflineKind::Local) else {
            return;
        };
        let Some(mut base) = self.standing.base.take() else {
            return;
        };
        let mut warning = None;
        if offline.kind == OfflineKind::Local {
            let divergence = Divergence {
                own: self.replica.tree(),
                cluster: &base,
                fork: offline.base,
                doubt: Doubt::NONE,
                base: Some(&base),
                scope: Scope::All,
            };
            let rows = self.rebase.add(&divergence, self.unix);
            self.set_aside(rows);
            warning = Some(Verdict::merging(self.rebase.len()));
        }
        let lineage = &mut self.standing.lineage;
        lineage.offline = None;
        lineage.spans.retain(|span| span.start <= offline.base);
        self.standing.confirmed = self.standing.confirmed.min(offline.base);
        base.continue_counters(self.tree());
        self.replica.reset(base.clone(), now);
        self.events.push_back(Event::Replaced(base.into(), warning));
        self.events.push_back(Event::Conf { reload: true });
    }

    fn set_aside(&mut self, rows: Vec<(u64, Option<Bytes>)>) {
        let edits = rows.into_iter().map(ledger::unmerged_edit).collect();
        self.events.push_back(Event::Ledger(edits));
    }

    /// Prepares the session that follows an election. `synced`: who has the leader's tree.
    fn conclude(&mut self, election: &Election, leader: usize, synced: &[bool], own: usize) {
        let claims = || election.claims().map(|(_, claim)| claim);
        let id = claims().fold(0u64, |id, it| id.rotate_left(7).wrapping_add(it.nonce));
        let promised = claims().map(|it| it.lineage.promised).max().unwrap_or(0);
        let members = election.members.iter().enumerate();
        let members = members.map(|(at, it)| (it.0, election.claim(at).is_some()));
        let members: Vec<_> = members.collect();
        let (term, votes) = (promised.saturating_add(1), election.votes.clone());
        let session = Session::new(id, term, self.own, &members, votes);

        // A legacy leader has the lineage of a member with the same tree.
        let has_tree = |at: &usize| synced.get(*at) == Some(&true);
        let holders = election.claims().map(|(at, _)| at).filter(has_tree);
        let holder = election.winner().into_iter().chain(holders).find(has_tree);
        let claim = holder.and_then(|at| election.claim(at));
        let named = claims().filter(|it| it.lineage.cluster != 0);
        let newest = named.max_by_key(|it| (!it.is_blank, it.lineage.term, it.lineage.promised));
        let named = claim.filter(|it| it.lineage.cluster != 0).or(newest);
        let cluster = named.map(|it| it.lineage.cluster);
        let known = named.iter().flat_map(|it| it.lineage.nodes.clone());
        let mut nodes: Vec<u32> = known.collect();
        nodes.extend(election.claims().map(|(at, _)| election.node(at)));
        nodes.retain(|node| election.votes.0.contains_key(node));
        nodes.sort_unstable();
        nodes.dedup();

        let mine = election.claim(own);
        let is_takeover =
            |mine: &Claim| election.is_live(mine) && !mine.steady.contains(&election.node(leader));
        let leader = Leader {
            claim: claim.cloned(),
            is_live: claim.is_some_and(|it| election.is_live(it)),
            is_takeover: election.claim(leader).is_none() && mine.is_some_and(is_takeover),
            is_merger: election.is_merger(own),
        };
        self.elected = Some(Elected {
            leader,
            cluster: cluster.unwrap_or(id | 1),
            nodes,
        });
        self.session = Some(session);
    }

    /// This member has the leader's tree, and takes its lineage.
    fn begin(&mut self) {
        let (Some(elected), Some(session)) = (self.elected.take(), &self.session) else {
            return;
        };
        let version = self.replica.tree().root().version;
        let own = std::mem::take(&mut self.standing.lineage);
        let claimed = elected.leader.claim.as_ref().and_then(|it| it.committed);
        self.vouched = claimed.unwrap_or(version);
        let mut lineage = match elected.leader.claim {
            Some(claim) => {
                self.answered = claim.answered.max(self.standing.confirmed);
                claim.lineage
            }
            None => Lineage {
                is_mixed: true,
                trust: Trust::Verified,
                offline: None,
                spans: Vec::new(),
                repaired: 0,
                ..own.clone()
            },
        };
        if lineage.offline != own.offline {
            self.standing.base = None;
        }
        lineage.promised = lineage.promised.max(own.promised);
        lineage.is_mixed |= !session.legacy().is_empty() && session.kind == Kind::Minority;
        let mut span = Span {
            session: session.id,
            start: version,
            term: 0,
        };
        if let Kind::Majority(term) = session.kind {
            if lineage.cluster != elected.cluster {
                // Until a majority has stored it, no member is refused for its identity.
                lineage.term = 0;
            }
            (lineage.promised, span.term) = (term, term);
            (lineage.cluster, lineage.nodes) = (elected.cluster, elected.nodes);
        }
        if span.term > 0 || lineage.spans.is_empty() {
            lineage.enter(span);
        }
        self.steady.clear();
        if session.kind != Kind::Minority {
            self.steady.extend(session.members().map(|it| it.node));
        }
        self.standing.lineage = lineage;
        self.events.push_back(Event::Began(version));
    }

    /// Turns the effects of the replica into events.
    fn take_effects(&mut self) {
        while let Some(effect) = self.replica.poll_effect() {
            let event = match effect {
                Effect::Applied { change, own } => {
                    Event::Applied(change, own, self.tree().clone().into())
                }
                Effect::Replaced { old, new, diverged } => self.replaced(&old, new, diverged),
                Effect::Conf { reload } => Event::Conf { reload },
                Effect::GrantUnlock { path, checksum } => Event::GrantUnlock { path, checksum },
            };
            self.events.push_back(event);
        }
    }

    fn replaced(&mut self, old: &Tree, new: Box<Tree>, is_doubtful: bool) -> Event {
        let leader = self.elected.as_ref().map(|it| it.leader.clone());
        let leader = leader.unwrap_or_default();
        let own = Own {
            tree: old,
            lineage: &self.standing.lineage,
            committed: self
                .standing
                .confirmed
                .max(self.vouched.min(old.root().version)),
            answered: self.answered,
        };
        let verdict = verdict(own, &new, &leader);
        let waiting = self.rebase.len();
        if let Some((fork, scope)) = verdict.merge.filter(|_| leader.is_merger) {
            let divergence = Divergence {
                own: old,
                cluster: &new,
                fork,
                doubt: verdict.doubt,
                base: self.standing.base.as_ref(),
                scope,
            };
            let rows = self.rebase.add(&divergence, self.unix);
            self.set_aside(rows);
        }
        let warning = verdict.warning(is_doubtful, self.rebase.len().saturating_sub(waiting));
        self.standing.base = None;
        self.standing.confirmed = self.standing.confirmed.min(verdict.kept);
        (self.answered, self.vouched) = (new.root().version, 0);
        self.steady.clear();
        Event::Replaced(new, warning)
    }

    /// Whether another tree shares no entry with this member's.
    fn is_unrelated(&self, index: &MemdbIndex) -> bool {
        let entries = self.tree().entries();
        let has = |theirs: &IndexEntry| {
            let own = entries.get(&Inode(theirs.inode));
            own.is_some_and(|entry| entry.digest() == theirs.digest)
        };
        !index.entries.iter().any(has)
    }

    fn refuse(&mut self, is_tie: bool) -> Violation {
        self.events.push_back(Event::Refused { is_tie });
        Violation("the database of this node is not from this cluster".into())
    }
}

impl App for Participant {
    const PROTOCOL: u32 = Replica::PROTOCOL;
    const VERIFIES: bool = Replica::VERIFIES;

    fn membership(&mut self, members: &[MemberId], lowest: bool) {
        self.events.push_back(Event::Ended);
        self.end_session();
        self.is_alone = members.len() == 1;
        self.replica.membership(members, lowest);
    }

    fn state(&mut self, now: u64) -> Bytes {
        let blob = self.replica.state(now);
        self.take_effects();
        blob
    }

    fn claim(&mut self, now: u64) -> Option<Bytes> {
        if self.session.is_some() || self.election.is_some() {
            self.events.push_back(Event::Ended);
        }
        self.end_session();
        self.return_to_base(now);
        Some(self.make_claim().encode())
    }

    fn state_among(
        &mut self,
        now: u64,
        openings: &[(MemberId, Opening)],
        own: usize,
    ) -> Result<Bytes, Violation> {
        let decode = |(member, opening): &(MemberId, Opening)| {
            let said = match opening.clone() {
                Opening::Claim(it) => Claim::decode(it).map(|it| Candidate::Claim(it.into())),
                Opening::State(it) => MemdbIndex::decode(it).map(Candidate::Legacy),
            };
            let said = said.map_err(|error| Violation(format!("state of {member}: {error}")))?;
            Ok((*member, said))
        };
        let election = Election::new(openings.iter().map(decode).collect::<Result<_, _>>()?);
        if let Some(is_tie) = election.is_foreign(own) {
            return Err(self.refuse(is_tie));
        }
        let winner = election.winner().and_then(|at| election.claim(at));
        let print = |claim: &Claim| (claim.version, claim.mtime, claim.sum);
        let leads = winner.map(print) == election.claim(own).map(print);
        if let (Some(winner), Some(rival), true) = (winner, election.best_legacy(), leads)
            && election.is_live(winner)
            && rival.version >= winner.version
            && rival.entries.len().min(self.tree().entries().len()) >= UNRELATED_MIN
            && self.is_unrelated(rival)
        {
            // The tree of another cluster, which a legacy member cannot be kept from presenting.
            self.replica.raise_version(rival.version.saturating_add(1));
        }
        let blob = self.state(now);
        let is_same =
            |(_, it): &(MemberId, Opening)| matches!(it, Opening::State(it) if *it == blob);
        let is_legacy_best = |index: &MemdbIndex| {
            (index.version, index.mtime) == (self.version(), self.tree().root().mtime)
        };
        let follows = winner.is_none() && election.best_legacy().is_some_and(is_legacy_best);
        self.election = Some(election);
        if leads || (follows && openings.iter().any(is_same)) {
            return Ok(blob);
        }
        let mut index = MemdbIndex::decode(blob).map_err(|error| Violation(error.to_string()))?;
        (index.version, index.mtime) = (0, 0);
        Ok(index.encode())
    }

    fn evaluate(
        &mut self,
        now: u64,
        states: &[(MemberId, Bytes)],
        own: usize,
    ) -> Result<Evaluation, Violation> {
        let Some(election) = self.election.take() else {
            return Err(Violation("states without an election".into()));
        };
        let evaluation = self.replica.evaluate(now, states, own)?;
        let Some((leader, index)) = self.replica.leader() else {
            return Err(Violation("a synchronization without a leader".into()));
        };
        let has_entries = !is_blank(index.version, index.entries.len().saturating_sub(1));
        if election.is_stranger(own) && has_entries && self.is_unrelated(index) {
            return Err(self.refuse(false));
        }
        let leader = states.iter().position(|it| it.0 == leader).unwrap_or(own);
        self.conclude(&election, leader, &evaluation.synced, own);
        if self.drops_waiting() {
            let keeps_tree = evaluation.synced.get(own) == Some(&true);
            self.events.push_back(Event::Dropped { keeps_tree });
        }
        Ok(evaluation)
    }

    fn drops_waiting(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|session| session.legacy().is_empty())
    }

    fn commit(&mut self, now: u64, updates: Vec<Bytes>) -> Result<(), Violation> {
        self.replica.commit(now, updates)?;
        self.take_effects();
        Ok(())
    }

    fn synced(&mut self, _now: u64) -> Vec<(u16, Bytes)> {
        if self.is_alone {
            let claim = Candidate::Claim(self.make_claim().into());
            self.conclude(&Election::new(vec![(self.own, claim)]), 0, &[true], 0);
        }
        self.begin();
        Vec::new()
    }

    fn note(&mut self, from: MemberId, note: Bytes) {
        // What a later version adds is of no concern to this one.
        match (Note::decode(note), &mut self.session) {
            (Ok(Note::Refused), _) => self.events.push_back(Event::Stranger(from)),
            (Ok(note), Some(session)) => session.handle(from, note),
            _ => {}
        }
    }

    fn announce(&mut self, raw: &[u8]) {
        if self.drops_waiting() {
            self.replica.mark_next(Mark::of(raw));
        }
    }

    fn deliver(
        &mut self,
        now: u64,
        from: MemberId,
        own: Option<u64>,
        message: (u16, u32, Bytes),
    ) -> Delivery {
        let (id, kind) = self
            .session
            .as_ref()
            .map_or((0, Kind::Minority), |it| (it.id, it.kind));
        // Whether a majority has a change shows in its notes. The loss of quorum may overtake a change
        // that the others commit.
        let is_safe = matches!(kind, Kind::Majority(_)) && self.drops_waiting();
        self.replica.set_quorate(self.is_quorate || is_safe);
        let start = self.version();
        let before = (kind == Kind::Minority).then(|| self.tree().clone());
        let delivery = self.replica.deliver(now, from, own, message);
        let version = self.version();
        if version != start {
            let Standing { lineage, base, .. } = &mut self.standing;
            lineage.enter(Span {
                session: id,
                start,
                term: 0,
            });
            if let Some(before) = before {
                lineage.go_offline(self.offline_kind, &before, base);
            }
        }
        self.take_effects();
        self.events.push_back(Event::Delivered {
            from,
            own,
            delivery,
            version,
        });
        delivery
    }

    fn checksum(&mut self) -> Digest {
        self.replica.checksum()
    }
}
