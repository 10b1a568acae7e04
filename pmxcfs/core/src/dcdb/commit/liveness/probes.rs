//! This member's probes, and the notes about leases.
//!
//! One probe serves two parts: it is a read barrier for the lease, and a clock tick for the failure detector.

use std::time::{Duration, Instant};

use super::Liveness;
use crate::{
    dcdb::commit::{Outputs, callers::Callers, group::GroupMembership, member::LocalMember},
    wire::{MemberId, control::Control},
};

impl Liveness {
    /// The probe to send now, if readers, the lease or the failure detector need one.
    pub(crate) fn next_probe(
        &mut self,
        now: Instant,
        own: &LocalMember,
        callers: &Callers,
        is_merging: bool,
    ) -> Option<Control> {
        let is_detector_due = self.detector.wants_probe(now, facts!(self, own, callers));
        let (count, resumes) = self.lease.probe(now, own, is_detector_due, is_merging)?;
        let called = self.detector.called(now, facts!(self, own, callers));
        self.detector.probed(now, own);
        Some(Control::Probe {
            count,
            resumes,
            called,
        })
    }

    /// A note about probes, leases or disks has been delivered.
    pub(crate) fn handle_note(
        &mut self,
        now: Instant,
        (from, control): (MemberId, Control),
        own: &LocalMember,
        callers: &Callers,
        group: &mut GroupMembership,
        out: &mut Outputs,
    ) {
        self.roster.handle_note(now, own, from, control, out);
        match control {
            Control::Probe { count, resumes, .. } if from == own.own() => {
                let round_trip = self.lease.handle_return(now, own, count, resumes, out);
                self.judge_members(now, round_trip, own, callers, group);
            }
            Control::Probe { called, .. } if called.contains(own.own()) => {
                self.lease.answer_roll_call(now, own);
            }
            Control::Revoke { member, .. } if member == own.own() => self.lease.lose(now, out),
            Control::Away => self.absent.expect(now, from.node),
            _ => {}
        }
    }

    /// Revokes and expires the leases of late members. A probe has come back after `round_trip`, so this member has read
    /// all that the others sent before it.
    fn judge_members(
        &mut self,
        now: Instant,
        round_trip: Duration,
        own: &LocalMember,
        callers: &Callers,
        group: &mut GroupMembership,
    ) {
        let facts = facts!(self, own, callers);
        let Some(time) = self.detector.measure(now, facts, round_trip) else {
            return;
        };
        self.roster.expire_leases(time, group);
        for (member, silent) in self.detector.silent_members() {
            self.roster.found_silent(member, silent);
        }
        self.detector.judge(now, facts!(self, own, callers), group);
    }
}
