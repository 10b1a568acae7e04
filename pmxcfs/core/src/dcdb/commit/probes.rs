//! Sends this member's probes, and passes the notes about leases on to the parts of `liveness`.
//!
//! One probe serves both parts that need one: it is a read barrier for the lease, and a clock tick for the watch.

use std::time::{Duration, Instant};

use super::Committer;
use crate::wire::{MemberId, control::Control};

impl Committer {
    /// Sends a probe if readers, the lease or the watch need one.
    pub(super) fn probe_if_due(&mut self, now: Instant) {
        let is_watch_due = self.liveness.watch.wants_probe(now, facts!(self));
        let (lease, is_merging) = (&mut self.liveness.lease, self.merging.is_unfinished());
        if let Some((count, resumes)) = lease.probe(now, &self.member, is_watch_due, is_merging) {
            let called = self.liveness.watch.called(now, facts!(self));
            self.group.send_control(Control::Probe {
                count,
                resumes,
                called,
            });
            self.liveness.watch.probed(now, &self.member);
        }
    }

    /// A note about probes, leases or disks has been delivered.
    pub(super) fn handle_liveness_note(&mut self, now: Instant, from: MemberId, control: Control) {
        let (own, liveness, out) = (&self.member, &mut self.liveness, &mut self.out);
        liveness.roster.handle_note(now, own, from, control, out);
        match control {
            Control::Probe { count, resumes, .. } if from == own.own() => {
                let round_trip = liveness.lease.handle_return(now, own, count, resumes, out);
                self.judge_members(now, round_trip);
            }
            Control::Probe { called, .. } if called.contains(own.own()) => {
                liveness.lease.answer_roll_call(now, own);
            }
            Control::Revoke { member, .. } if member == own.own() => liveness.lease.lose(now, out),
            Control::Away => liveness.absent.expect(now, from.node),
            _ => {}
        }
    }

    /// A probe has come back after `round_trip`, so this member has read what the others sent before it.
    fn judge_members(&mut self, now: Instant, round_trip: Duration) {
        let Some(time) = self.liveness.watch.measure(now, facts!(self), round_trip) else {
            return;
        };
        self.liveness.roster.expire_leases(time, &mut self.group);
        for (member, silent) in self.liveness.watch.silent_members() {
            self.liveness.roster.found_silent(member, silent);
        }
        self.liveness
            .watch
            .judge(now, facts!(self), &mut self.group);
    }
}
