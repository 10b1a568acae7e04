//! For how long this member has been unable to commit.
//!
//! A peer that restarts again and again lets a few changes through each time. A call that needs more, or
//! is queued behind others, would wait again each time, so recent stalls between sessions count as well.

use std::time::{Duration, Instant};

use crate::{
    dcdb::commit::{callers::Callers, member::LocalMember, view::View},
    numbers::TreeVersion,
    timing::{GRACE, NOTABLE_STALL},
};

/// An earlier delay counts one second less for every `FORGIVEN` seconds that pass.
const FORGIVEN: u32 = 10;

/// What is left of a delay after so much time.
pub(super) fn unforgiven(delay: Duration, passed: Duration) -> Duration {
    delay.saturating_sub(passed / FORGIVEN)
}

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::dcdb::commit) struct Stall {
    /// When it began, and the version that was shown then.
    current: Option<(Instant, TreeVersion)>,
    /// Whether this member has lacked an active session during the stall. A stall caused only by slow disks is not
    /// added to `earlier`.
    was_inactive: bool,
    /// The length of earlier such stalls, and when the last one ended.
    earlier: Option<(Duration, Instant)>,
}

impl Stall {
    /// When the current stall began.
    pub(crate) fn since(&self) -> Option<Instant> {
        self.current.map(|(since, _)| since)
    }

    /// For how long this member has waited, in the current stall and in recent ones.
    pub(crate) fn waited(&self, now: Instant) -> Duration {
        let since = self.since().unwrap_or(now);
        let left = |(length, end): (Duration, Instant)| unforgiven(length, since - end);
        self.earlier.map_or(Duration::ZERO, left) + (now - since)
    }

    /// Counts the wait for missing members as used up, since this member accepts changes without a majority already.
    pub(super) fn exhaust(&mut self, now: Instant) {
        self.earlier = Some((GRACE, self.since().unwrap_or(now)));
    }

    /// Begins or ends a stall. In an active session, showing a newer version is progress and ends the stall.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        own: &LocalMember,
        callers: &Callers,
        view: &View,
    ) {
        let is_active = own.is_active();
        let is_busy = !is_active || !view.is_empty() || callers.wanted() > TreeVersion::ZERO;
        let waits_at = (own.is_member() && is_busy).then(|| view.version());
        let goes_on = |(_, then): &(Instant, TreeVersion)| {
            waits_at.is_some_and(|it| it == *then || !is_active)
        };
        let since = self.current.filter(goes_on).map(|(since, _)| since);
        if since.is_none()
            && std::mem::take(&mut self.was_inactive)
            && self
                .since()
                .is_some_and(|since| now >= since + NOTABLE_STALL)
        {
            self.earlier = Some((self.waited(now).min(GRACE), now));
        }
        self.current = waits_at.map(|version| (since.unwrap_or(now), version));
        self.was_inactive |= !is_active;
    }
}
