//! Lets those who started a task follow it to its end.
//!
//! A join replaces `/etc/pve` and with it the keys that verify tickets. The ticket that started the
//! join still reads the status and log of this node's tasks, and nothing else.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use corosync_os::locks::Unpoisoned as _;

use super::answer::ApiError;
use super::auth::{Caller, Digest, ROOT};
use super::routes::Call;
use crate::host::wait::now;

/// How long a ticket can follow tasks after it has started one; new tickets are valid as long.
const KEPT: Duration = Duration::from_secs(2 * 3600);
/// Maximum number of tickets to remember.
const COUNT_MAX: usize = 32;

/// Tickets that have started tasks.
#[derive(Debug, Default)]
pub(crate) struct Followers(Mutex<VecDeque<(Digest, Instant)>>);

impl Followers {
    /// Remembers the ticket if the call starts a task, and recognizes it if the call reads one.
    /// `known` is the result of the usual authentication.
    ///
    /// # Errors
    /// That of the usual authentication.
    pub(crate) fn recognize(
        &self,
        ticket: Option<Digest>,
        call: Option<Call>,
        known: Result<Caller, ApiError>,
    ) -> Result<Caller, ApiError> {
        let (Some(ticket), Some(call)) = (ticket, call) else {
            return known;
        };
        match known {
            Ok(Caller::User(user)) if user == ROOT && starts(call) => {
                self.remember(ticket, now());
                Ok(Caller::User(user))
            }
            Err(_) if reads(call) && self.is_known(ticket, now()) => {
                Ok(Caller::User(ROOT.to_owned()))
            }
            known => known,
        }
    }

    fn remember(&self, ticket: Digest, now: Instant) {
        let mut tickets = self.0.lock().unpoisoned();
        tickets.retain(|(known, _)| *known != ticket);
        tickets.push_back((ticket, now));
        if tickets.len() > COUNT_MAX {
            tickets.pop_front();
        }
    }

    fn is_known(&self, ticket: Digest, now: Instant) -> bool {
        let tickets = self.0.lock().unpoisoned();
        let mut valid = tickets
            .iter()
            .filter(|(_, since)| now.saturating_duration_since(*since) < KEPT);
        valid.any(|(known, _)| *known == ticket)
    }
}

fn starts(call: Call) -> bool {
    matches!(
        call,
        Call::Create | Call::Join | Call::JoinWithToken | Call::RemoveNode
    )
}

fn reads(call: Call) -> bool {
    matches!(call, Call::TaskStatus | Call::TaskLog)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_follows_tasks_after_starting_one() {
        let followers = Followers::default();
        let root = || Ok(Caller::User(ROOT.to_owned()));
        let failed = || Err(ApiError::new(401, "no"));
        let ask = |call, known| followers.recognize(Some([1; 32]), Some(call), known);
        assert_eq!(ask(Call::TaskLog, failed()), failed());
        assert_eq!(ask(Call::Status, root()), root());
        assert_eq!(ask(Call::TaskLog, failed()), failed());
        assert_eq!(ask(Call::Join, failed()), failed());
        assert_eq!(ask(Call::TaskLog, failed()), failed());
        assert_eq!(ask(Call::Join, root()), root());
        assert_eq!(ask(Call::TaskLog, failed()), root());
        assert_eq!(ask(Call::Status, failed()), failed());
        let other = followers.recognize(Some([2; 32]), Some(Call::TaskLog), failed());
        assert_eq!(other, failed());
    }

    #[test]
    fn old_tickets_are_forgotten() {
        let followers = Followers::default();
        let start = now();
        followers.remember([0; 32], start);
        assert!(followers.is_known([0; 32], start));
        assert!(!followers.is_known([0; 32], start + KEPT));
        for ticket in 1..=32 {
            followers.remember([ticket; 32], start);
        }
        assert!(!followers.is_known([0; 32], start));
        assert!(followers.is_known([1; 32], start));
    }
}
