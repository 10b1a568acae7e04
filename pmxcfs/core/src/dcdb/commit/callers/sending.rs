//! Which parked change is sent next, and as what message.
//!
//! A change is sent only while this member is in sync; otherwise the members would apply it in different orders.

use super::{Callers, Proposal, Who};
use crate::{
    confwatch,
    dcdb::{
        ProposeError, Replica,
        commit::{
            Mcast, Now, Outputs, Severity, group::GroupMembership, listing::Listing, pieces::Pieces,
        },
        guard,
        participant::Participant,
    },
    dfsm::Dfsm,
    group::McastError,
    memdb::{Op, OpError, Tree},
    wire::{
        fuse_msg::FuseMessage,
        note::{Mark, Route},
        piece::Lane,
    },
};

impl Proposal {
    /// Whether the two changes have the same results in either order: no path of one equals a path of the other, or is
    /// a directory above it.
    fn commutes_with(&self, other: &Self) -> bool {
        let is_within = |path: &[u8], dir: &[u8]| {
            path.strip_prefix(dir)
                .is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
        };
        let is_apart = |own| {
            other
                .paths()
                .all(|theirs| !is_within(own, theirs) && !is_within(theirs, own))
        };
        self.paths().all(is_apart)
    }

    fn paths(&self) -> impl Iterator<Item = &[u8]> {
        let target = match &self.op {
            Op::Rename { to, .. } => Some(&to[..]),
            _ => None,
        };
        [&self.op.path()[..]].into_iter().chain(target)
    }
}

/// One attempt to send the parked changes: the parts that it uses, and the facts that hold meanwhile.
pub(in crate::dcdb::commit) struct Sending<'a> {
    pub(crate) callers: &'a mut Callers,
    /// Numbers the messages.
    pub(crate) dfsm: &'a mut Dfsm,
    pub(crate) group: &'a mut GroupMembership,
    pub(crate) pieces: &'a mut Pieces,
    pub(crate) out: &'a mut Outputs,
    pub(crate) participant: &'a Participant,
    pub(crate) node_name: &'a str,
    /// Whether what this member stores counts in its session.
    pub(crate) is_active: bool,
    /// The tree that readers see.
    pub(crate) shown: &'a Tree,
    pub(crate) listing: &'a Listing,
    /// Whether this node accepts changes.
    pub(crate) accepts: Result<(), ProposeError>,
    /// The changes of earlier steps of the merge are dropped.
    pub(crate) merge_step: u64,
    /// Whether callers have to wait for a merge, or for the paths of direct notes.
    pub(crate) holds_callers: bool,
    /// Whether all members can put pieces together.
    pub(crate) may_split: bool,
    pub(crate) route: Route,
    /// Counts the changes that were sent with direct notes.
    pub(crate) direct: u32,
}

impl Sending<'_> {
    /// Sends parked changes as far as possible, and answers those that fail.
    pub(crate) fn send_parked(&mut self, now: Now, send: Mcast<'_>) {
        while let Some((at, proposal)) = self.take_parked(now) {
            if matches!(proposal.who, Who::Merge(step, _) if step != self.merge_step) {
                continue;
            }
            let refusal = match self.accepts.clone() {
                Ok(()) if self.group.is_hopeless(now.at) => Err(ProposeError::Busy),
                Ok(()) if !self.may_send(now, proposal.who) || self.is_overtaken(&proposal) => {
                    return self.callers.parked.insert(at, proposal);
                }
                accepted => accepted,
            };
            let message = match refusal.and_then(|()| self.message_for(&proposal)) {
                Ok(message) => message,
                Err(error) => {
                    self.callers
                        .reply(proposal.who, Err(proposal.failure(error)), self.out);
                    continue;
                }
            };
            let is_passing = self.pieces.is_under_way(now.at, Lane::Change);
            match self.send_change(now, &message, proposal.mark, send) {
                Ok(Some(count)) => {
                    self.group.end_busy();
                    self.callers.sent.insert(count, (proposal, now.at));
                }
                // The change was picked to overtake a large file, but the checks have rewritten it into a long write.
                Ok(None) if is_passing => return self.callers.parked.insert(at, proposal),
                Ok(None) => {
                    self.group.end_busy();
                    self.callers.parked.insert(at, proposal);
                }
                Err(McastError::Backpressure) => {
                    self.group.was_refused(now.at);
                    return self.callers.parked.insert(at, proposal);
                }
                Err(error) => {
                    self.out.log(
                        Severity::DaemonLog,
                        format!("a change could not be sent: {error}"),
                    );
                    self.callers
                        .reply(proposal.who, Err(ProposeError::Busy), self.out);
                }
            }
        }
        if !self.group.has_unsent() {
            self.group.end_busy();
        }
    }

    /// Takes the change to send next, with its position in the queue, where it is put back if it has to wait.
    ///
    /// While a large file is sent in pieces, this picks the first short change that may overtake it. An update takes
    /// several changes, and each would otherwise wait for a whole file.
    fn take_parked(&mut self, now: Now) -> Option<(usize, Proposal)> {
        if !self.pieces.is_under_way(now.at, Lane::Change) {
            // Callers wait for the merge, so it must never wait for one that was parked again ahead of it.
            let is_merge = |it: &Proposal| matches!(it.who, Who::Merge(..));
            let at = self
                .holds_callers
                .then(|| self.callers.parked.iter().position(is_merge));
            let at = at.flatten().unwrap_or(0);
            return Some((at, self.callers.parked.remove(at)?));
        }
        let parked = &self.callers.parked;
        let may_pass = |(at, proposal): (usize, &Proposal)| {
            matches!(proposal.who, Who::Caller(_))
                && !matches!(&proposal.op, Op::Write { data, .. } | Op::Save { data, .. } if !self.pieces.is_short(data))
                && parked
                    .range(..at)
                    .all(|earlier| proposal.commutes_with(earlier))
        };
        let at = parked.iter().enumerate().position(may_pass)?;
        Some((at, self.callers.parked.remove(at)?))
    }

    /// Sends a change and returns its sequence number, or sends at most the next piece of its data.
    fn send_change(
        &mut self,
        now: Now,
        message: &FuseMessage,
        mark: Mark,
        send: Mcast<'_>,
    ) -> Result<Option<u64>, McastError> {
        let long_data = match message {
            FuseMessage::Write { data, .. } | FuseMessage::Save { data, .. }
                if !self.pieces.is_short(data) =>
            {
                Some(data)
            }
            _ => None,
        };
        if let Some(data) = long_data {
            if self.pieces.is_under_way(now.at, Lane::Change) {
                return Ok(None);
            }
            if self.may_split
                && let Some(piece) = self.pieces.next_piece(Lane::Change, data)
            {
                send(&piece)?;
                self.pieces.sent_piece(now.at, Lane::Change);
                return Ok(None);
            }
        }
        let (subtype, payload) = (message.subtype(), message.encode());
        let (count, bytes) = self.dfsm.make_normal(now.unix, subtype, payload);
        let route = if mark.allows_direct() {
            self.route
        } else {
            Route::Ring
        };
        let bytes = mark.put_on(route, bytes);
        if long_data.is_some() {
            send(&self.pieces.rest_of(Lane::Change, bytes))?;
            self.pieces.sent_rest(Lane::Change);
        } else {
            send(&bytes)?;
        }
        self.direct += u32::from(route != Route::Ring);
        Ok(Some(count))
    }

    /// Whether a conditional write would fail because of a change that readers cannot see yet. It then waits until
    /// they can, so that its caller finds the newer file when it tries again.
    fn is_overtaken(&self, proposal: &Proposal) -> bool {
        let holds = |tree: &Tree| {
            let version = tree.find(proposal.op.path()).map_or(0, |it| it.version);
            proposal.mark == Mark::if_version(version)
        };
        matches!(
            (proposal.who, proposal.mark),
            (Who::Caller(_), Mark::IfVersion(_))
        ) && holds(self.shown)
            && !holds(self.participant.tree())
    }

    fn may_send(&mut self, now: Now, who: Who) -> bool {
        if !self.is_active && !self.group.has_unsent() {
            // The change waits for the session, so this time does not count as Corosync being busy.
            self.group.end_busy();
        }
        // Changes wait until an adopted tree is shown. Otherwise an answer could refer to files that the
        // caller cannot see yet.
        self.is_active
            && self.shown.generation() == self.participant.tree().generation()
            && self.group.may_send(now.at)
            && !self.group.has_unsent()
            && (matches!(who, Who::Merge(..)) || !self.holds_callers)
    }

    fn message_for(&mut self, proposal: &Proposal) -> Result<FuseMessage, ProposeError> {
        if let Who::Caller(_) = proposal.who {
            let own = self.dfsm.own().node;
            self.listing
                .admits(&proposal.op, self.participant.tree(), own)?;
        }
        if matches!(proposal.op, Op::Save { .. }) && !self.participant.takes_saves() {
            return Err(OpError::Unsupported.into());
        }
        let tree = self.participant.tree();
        if proposal
            .generation
            .is_some_and(|it| it != tree.generation())
        {
            return Err(ProposeError::Outdated);
        }
        // Legacy members ignore marks, so the operation is rewritten to what its mark means for this tree.
        let op = self
            .participant
            .replica()
            .marked(proposal.op.clone(), proposal.mark);
        let op = guard::checked(tree, op.ok_or(OpError::Exists)?)?;
        // The merge has its own rules for a configuration that was repaired in local mode.
        if let Who::Caller(_) = proposal.who {
            let check = |new: &[u8], old: Option<&[u8]>| confwatch::check(new, old, self.node_name);
            match guard::check_conf(tree, &op, || None, check) {
                Err(ProposeError::InvalidContent(text)) => {
                    self.out.log(Severity::Warning, text.clone());
                    return Err(ProposeError::InvalidContent(text));
                }
                checked => checked?,
            }
        }
        Ok(Replica::message_for(op))
    }
}
