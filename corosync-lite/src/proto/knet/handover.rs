//! The handover from paths that the configuration has dropped to those that it lists.
//!
//! A file can name addresses that no host has, or links that are dead. So a reload closes no path. One that the
//! file drops, because an address has changed or the link is gone, stays in use until its *replacement* has answered.
//! That is the new path of the same link, or any listed one if the link is gone. Each pair of nodes decides for itself.
//!
//! Invariant: a path is closed only after a replacement has worked, and was listed at both ends.
//!
//! Two nodes with different files could each close the path that the other keeps. So pings on a dropped path carry a
//! mark in their timestamp, which peers only echo. The mark also keeps the pings of two paths from looking like copies.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::host::Host;
use super::link::{Link, LinkDownReason};
use super::standing::{Dropped, Standing};
use super::{Event, Path};
use crate::wire::NodeId;

/// For so long, a replacement must have been up, so that it is up at the other end too.
const OVERLAP: Duration = Duration::from_secs(1);
/// A dropped path that is still needed after this time is reported.
const REPORT_AFTER: Duration = Duration::from_secs(10);

impl Link {
    /// Whether it has worked since this time, and the peer lists it.
    fn has_proved_itself(&self, since: Instant) -> bool {
        let Some(up_since) = self.up_since().filter(|_| self.is_usable()) else {
            return false;
        };
        let due = Some(up_since.max(since) + OVERLAP);
        self.answered() >= due && self.standing.listed_by_peer >= due
    }
}

impl Host {
    /// Makes these the listed paths, and drops all others. Each comes with the state that it gets if it is new.
    pub(super) fn list(&mut self, now: Instant, listed: Vec<(Path, Link)>) {
        let is_listed = |path: &Path| listed.iter().any(|(other, _)| other == path);
        // One wrong address after another must not pile up.
        let kept = Vec::from_iter(self.dropped().map(|(path, _)| path.link));
        self.links.retain(|path, link| {
            let Standing {
                dropped,
                has_answered,
                ..
            } = link.standing;
            is_listed(path) || dropped.is_some() || has_answered || !kept.contains(&path.link)
        });
        let taken = Vec::from_iter(self.dropped().map(|(_, dropped)| dropped.mark));
        let mut marks = (1..=u8::MAX).filter(|mark| !taken.contains(mark));
        for (path, link) in &mut self.links {
            let dropped = &mut link.standing.dropped;
            if is_listed(path) {
                *dropped = None;
            } else {
                dropped.get_or_insert_with(|| Dropped {
                    since: now,
                    mark: marks.next().unwrap_or(u8::MAX),
                    is_reported: false,
                });
            }
        }
        for (path, mut link) in listed {
            if let Some(other) = self.links.values().next() {
                link.watch_like(now, other);
            }
            self.links.entry(path).or_insert(link);
        }
    }

    fn dropped(&self) -> impl Iterator<Item = (Path, Dropped)> {
        let links = self.links.iter();
        links.filter_map(|(path, link)| Some((*path, link.standing.dropped?)))
    }

    /// Whether a closed port on this path can mean that the daemon has ended. One that runs may have no socket left
    /// for an old path, and none yet for a new one.
    pub(super) fn expects_socket(&self, path: Path) -> bool {
        let has_answered = |link: &Link| link.standing.has_answered;
        let is_new = !self.links.get(&path).is_some_and(has_answered)
            && self.links.values().any(has_answered);
        !is_new && self.dropped().next().is_none()
    }

    /// The paths that can replace a dropped one.
    fn replacements(&self, old: Path) -> impl Iterator<Item = &Link> {
        let listed = || {
            self.links
                .iter()
                .filter(|(_, it)| !it.standing.is_dropped())
        };
        let is_link_gone = listed().all(|(path, _)| path.link != old.link);
        let found = listed().filter(move |(path, _)| is_link_gone || path.link == old.link);
        found.map(|(_, link)| link)
    }

    /// Whether a path is dropped, and a replacement carries its data. It then only waits to be closed.
    pub(super) fn is_replaced(&self, path: Path, link: &Link) -> bool {
        link.standing.is_dropped() && self.replacements(path).any(Link::is_usable)
    }

    /// The path that stands for each link: a dropped one while it does the work, else the listed one.
    pub(super) fn current(&self) -> impl Iterator<Item = (&Path, &Link)> {
        let stand_in = |number: u8| {
            self.links.iter().find(|(path, link)| {
                let is_needed = link.standing.is_dropped() && !self.is_replaced(**path, link);
                path.link == number && link.is_up() && is_needed
            })
        };
        let links = self.links.iter();
        links.filter(move |(path, link)| match stand_in(path.link) {
            Some((other, _)) => other == *path,
            None => !link.standing.is_dropped(),
        })
    }

    /// Whether the state of a path still matters.
    fn matters(&self, path: Path) -> bool {
        let link = self.links.get(&path);
        link.is_some_and(|link| !self.is_replaced(path, link))
    }

    /// The event for a path that came up.
    pub(super) fn came_up(&self, host: NodeId, path: Path) -> Option<Event> {
        let link = path.link;
        self.matters(path).then_some(Event::LinkUp { host, link })
    }

    /// The event for a path that went down.
    pub(super) fn went_down(
        &self,
        host: NodeId,
        path: Path,
        reason: LinkDownReason,
    ) -> Option<Event> {
        let link = path.link;
        self.matters(path)
            .then_some(Event::LinkDown { host, link, reason })
    }

    /// Closes the dropped paths whose replacement has answered. Returns whether there were any.
    pub(super) fn hand_over(
        &mut self,
        now: Instant,
        host: NodeId,
        events: &mut VecDeque<Event>,
    ) -> bool {
        let before = self.links.len();
        for (path, Dropped { since, .. }) in Vec::from_iter(self.dropped()) {
            if self
                .replacements(path)
                .any(|it| it.has_proved_itself(since))
            {
                self.links.remove(&path);
                events.push_back(Event::PathClosed { host, path });
            } else if now >= since + REPORT_AFTER
                && self.current().any(|(other, _)| *other == path)
                && let Some(link) = self.links.get_mut(&path)
                && let Some(dropped) = &mut link.standing.dropped
                && !std::mem::replace(&mut dropped.is_reported, true)
            {
                events.push_back(Event::PathKept { host, path });
            }
        }
        self.links.len() < before
    }
}
