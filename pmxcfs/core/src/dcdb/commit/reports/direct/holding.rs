//! When a member [holds](super::super::holds) a change, and what it and the writer do if the commit is late.

use std::time::Instant;

use crate::{
    dcdb::{
        commit::reports::{Facts, HeldChange, Reports},
        session::Session,
    },
    numbers::TreeVersion,
    wire::direct::{DirectNote, Release},
};

impl Reports {
    /// Holds the changes that writers wait for, as far as they are stored here. With a slow disk, readers would wait for that.
    pub(crate) fn hold(&mut self, facts: Facts<'_>, hold: &mut dyn FnMut(HeldChange) -> bool) {
        let (stored, exchange) = (self.progress(facts).stored, &self.direct.exchange);
        let committed = facts.session().map(Session::committed);
        let owed = exchange.waiting.iter().filter_map(|member| {
            let version = exchange.writers.get(member)?.version.min(stored);
            (Some(version) > committed).then_some((*member, version))
        });
        let pending = |version| facts.view.change_after(version);
        self.holds.extend(facts.view.tree(), owed, pending, hold);
    }

    /// Lets the readers on the other nodes go on if a commit is overdue. Returns the version up to which it has done so.
    ///
    /// That takes a datagram, since the ring may be what holds the commit up.
    pub(crate) fn release_if_overdue(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
    ) -> Option<TreeVersion> {
        let session = facts.entered().filter(|_| facts.uses_holds())?;
        let (committed, exchange) = (session.committed(), &mut self.direct.exchange);
        let is_open = exchange.written > committed.max(session.released());
        let earlier = exchange.unreleased.filter(|(_, then)| *then == committed);
        exchange.unreleased = is_open.then(|| earlier.unwrap_or((now, committed)));
        self.release_due(facts).filter(|at| *at <= now)?;
        let exchange = &mut self.direct.exchange;
        exchange.unreleased = None;
        let until = exchange.written;
        if let Some(paths) = &mut exchange.paths {
            for member in exchange.contacts.keys() {
                paths.send(*member, DirectNote::Release(Release { committed, until }));
            }
        }
        Some(until)
    }

    pub(super) fn release_due(&self, facts: Facts<'_>) -> Option<Instant> {
        let (since, _) = self.direct.exchange.unreleased?;
        Some(self.overdue_at(since, facts))
    }

    /// When a hold has lasted so long that its commit may be lost. No caller waits for that, so the writer cannot tell.
    pub(super) fn repeat_due(&self, facts: Facts<'_>) -> Option<Instant> {
        let (since, _) = self.holds.waiting()?;
        let is_repeated = self.direct.exchange.repeated_at > Some(since);
        (!is_repeated).then(|| self.overdue_at(since, facts))
    }

    /// Repeats the reports of such a hold, once. A writer answers that with the commit.
    pub(super) fn repeat_holds(&mut self, now: Instant, facts: Facts<'_>) {
        let is_due = self.repeat_due(facts).is_some_and(|at| at <= now);
        let exchange = &mut self.direct.exchange;
        let Some(paths) = exchange.paths.as_mut().filter(|_| is_due) else {
            return;
        };
        exchange.repeated_at = Some(now);
        for (member, writer) in &exchange.writers {
            if self.holds.for_writer(*member) > TreeVersion::ZERO {
                paths.send(*member, DirectNote::Report(writer.reported));
            }
        }
    }
}
