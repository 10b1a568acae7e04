//! Direct notes: the members report to the writer of a change alone, so that its cost grows with their
//! number and not with the square of it.
//!
//! | step | from | note |
//! |---|---|---|
//! | 1 | each member | `Report`: it has applied and stored the change |
//! | 2 | the writer | `Commit`, once all have applied it and a majority has stored it |
//! | 3 | each member | `Report`: it shows the change |
//!
//! A ping makes a member repeat its last report. A member that has waited for too long polls all others in the ring, and
//! everything about slow and silent members is decided there.
//!
//! The writer waits 50 to 250 ms for reports, depending on the number of members, plus three
//! measured round trips. In case the writer hangs, the other members poll after four times as long.
//! After a poll, the writer keeps to the ring for 10 ms to 10 s, depending on how often that has
//! happened. Whoever has polled, a writer whose change was late pings the members on all ports and
//! links, and keeps to the ring until they have answered.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{
    Facts, Reports,
    paths::{Datagram, Found, Obstacle, Paths},
};
use crate::{
    dcdb::{
        commit::{group::GroupMembership, member::LocalMember},
        session::Session,
    },
    numbers::TreeVersion,
    timing::{
        ARRIVAL, FALLBACK_PAUSE, FEW, LARGE_GROUP_WAIT, ON_PROBATION, REPEAT, SLOW_PROBE, excess,
    },
    wire::{
        MemberId,
        direct::{Contact, DirectNote, Endpoint, Report, Secret},
        note::{Note, Progress, Route},
    },
};

/// The pause after a fallback halves after so many changes without one.
const HALVED_AFTER: u32 = 64;

/// Another member that has made a change, and the reports that it waits for.
#[derive(Clone, Copy, Debug, Default)]
struct Writer {
    /// The version of the writer's last change, and the version that it wants to be durable.
    version: TreeVersion,
    wanted: TreeVersion,
    /// The lowest versions for which a report of `stored`, and of `shown`, is news to the writer.
    unstored: TreeVersion,
    unshown: TreeVersion,
    reported: Report,
    /// When a change is reported even if it is not stored.
    report_at: Option<Instant>,
}

impl Writer {
    fn is_due(&self, now: Instant, report: &Report) -> bool {
        let sent = self.reported;
        let is_news = |new, old, first, last| new > old && new >= first && old < last;
        is_news(report.stored, sent.stored, self.unstored, self.version)
            || is_news(report.shown, sent.shown, self.unshown, self.version)
            || is_news(report.synced, sent.synced, TreeVersion::ZERO, self.wanted)
            || self.report_at.is_some_and(|at| at <= now)
    }
}

/// The direct notes of one session.
#[derive(Clone, Debug, Default)]
struct Exchange {
    contacts: BTreeMap<MemberId, Contact>,
    paths: Option<Paths>,
    /// When this member has sent its contact, until that has returned.
    announced_at: Option<Instant>,
    /// When the first and the last message has arrived that shows progress in finding the paths.
    path_progress: Option<(Instant, Instant)>,
    writers: BTreeMap<MemberId, Writer>,
    /// Those of them that may still wait for a report.
    waiting: BTreeSet<MemberId>,
    /// The highest version that one of them has asked for as durable.
    asked: TreeVersion,
    /// The last commit that each member was told of.
    told: BTreeMap<MemberId, TreeVersion>,
    /// The last version that was asked for as durable directly, and in the ring.
    wanted: TreeVersion,
    wanted_in_ring: TreeVersion,
    /// Since when a change of another member has waited for its commit, and what was committed then.
    uncommitted: Option<(Instant, TreeVersion)>,
    /// Since when a caller of this member has waited for notes in the ring that need a proof.
    unproven_since: Option<Instant>,
    polled_at: Option<Instant>,
    reminded_at: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Direct {
    /// This member's endpoints, and the secret from which each session's secret is derived.
    own: Option<Contact>,
    exchange: Exchange,
    /// The paths that worked in the last session.
    found: Found,
    pause: Duration,
    paused_until: Option<Instant>,
    since_fallback: u32,
    fallbacks: u64,
}

impl Direct {
    /// The highest version that a member has asked for directly as durable.
    pub(super) fn asked(&self) -> TreeVersion {
        self.exchange.asked.max(self.exchange.wanted)
    }

    /// The highest version for which another member has asked for direct reports.
    pub(super) fn owed(&self) -> TreeVersion {
        let writers = self.exchange.writers.values();
        writers
            .map(|writer| writer.version)
            .max()
            .unwrap_or_default()
    }

    /// The highest version that this member asks for as durable in the ring, rather than directly.
    pub(super) fn wanted_in_ring(&self) -> TreeVersion {
        self.exchange.wanted_in_ring
    }

    fn fall_back(&mut self, now: Instant) {
        self.pause = (2 * self.pause).clamp(FALLBACK_PAUSE.0, FALLBACK_PAUSE.1);
        (self.paused_until, self.since_fallback) = (Some(now + self.pause), 0);
        self.fallbacks += 1;
        if let Some(paths) = &mut self.exchange.paths {
            paths.search_again(now);
        }
    }
}

/// The members for which the first caller waits.
fn lacking(facts: Facts<'_>) -> impl Iterator<Item = MemberId> {
    let first = facts.member.entered().zip(facts.callers.first_version());
    first
        .into_iter()
        .flat_map(|(session, version)| session.lacking(session.stage(version)))
}

impl Reports {
    pub(crate) fn end_session(&mut self) {
        if let Some(paths) = std::mem::take(&mut self.direct.exchange).paths {
            self.direct.found = paths.into_found();
        }
    }

    /// So many changes of this member were sent with direct notes.
    pub(crate) fn count_direct(&mut self, count: u32) {
        let direct = &mut self.direct;
        direct.since_fallback += count;
        while direct.since_fallback >= HALVED_AFTER {
            direct.since_fallback -= HALVED_AFTER;
            direct.pause /= 2;
        }
    }

    pub(crate) fn handle_endpoints(&mut self, secret: [u8; 32], endpoints: Vec<Endpoint>) {
        let own = &mut self.direct.own;
        if own.as_ref().is_none_or(|own| own.endpoints != endpoints) {
            let secret = own.as_ref().map_or(Secret(secret), |own| own.secret);
            *own = Some(Contact { secret, endpoints });
            self.direct.exchange.paths = None;
        }
    }

    pub(crate) fn poll_datagram(&mut self) -> Option<Datagram> {
        self.direct.exchange.paths.as_mut()?.poll()
    }

    pub(crate) fn handle_datagram(&mut self, datagram: &[u8], session: &mut Session) {
        let exchange = &mut self.direct.exchange;
        let paths = exchange.paths.as_mut();
        let Some((from, note)) = paths.and_then(|paths| paths.receive(datagram)) else {
            return;
        };
        match note {
            DirectNote::Report(report) => session.handle_report(from, report),
            DirectNote::Commit(version) => session.handle_commit(version),
            DirectNote::Sync(version) => {
                let writer = exchange.writers.entry(from).or_default();
                writer.wanted = writer.wanted.max(version);
                exchange.asked = exchange.asked.max(version);
                exchange.waiting.insert(from);
            }
            DirectNote::Ping(_) => {
                if let Some((writer, paths)) =
                    exchange.writers.get(&from).zip(exchange.paths.as_mut())
                {
                    paths.send(from, DirectNote::Report(writer.reported));
                }
            }
            DirectNote::Pong(_) => {}
        }
    }

    pub(crate) fn fallbacks(&self) -> u64 {
        self.direct.fallbacks
    }

    pub(crate) fn handle_contact(
        &mut self,
        now: Instant,
        from: MemberId,
        contact: Contact,
        own: &LocalMember,
    ) {
        let is_member = |member| member == from;
        let is_known = own.session().is_some_and(|it| it.members().any(is_member));
        let exchange = &mut self.direct.exchange;
        if from == own.own() {
            let sent = exchange.paths.as_ref().map(Paths::contact);
            exchange.announced_at.take_if(|_| sent == Some(&contact));
        } else if is_known {
            if let Some(paths) = &mut exchange.paths {
                paths.add(now, from, &contact);
            }
            if exchange.contacts.insert(from, contact).is_none() {
                self.note_path_progress(now);
            }
        }
    }

    /// Another member waits for direct reports up to this version.
    pub(super) fn owe_reports(
        &mut self,
        now: Instant,
        to: MemberId,
        version: TreeVersion,
        own: &LocalMember,
    ) {
        self.direct.exchange.waiting.insert(to);
        let writer = self.direct.exchange.writers.entry(to).or_default();
        let sent = writer.reported;
        if sent.stored >= writer.version {
            writer.unstored = version;
        }
        if sent.shown >= writer.version {
            writer.unshown = version;
        }
        writer.version = version;
        if version > sent.applied.version {
            // A disk that was behind the last time is not waited for again.
            let is_behind = sent.stored < sent.applied.version;
            let wait = own.limits().disk_wait * u32::from(!is_behind);
            writer.report_at.get_or_insert(now + wait);
        }
    }

    /// How the notes about a change that is sent now should travel.
    pub(crate) fn route(&self, now: Instant, facts: Facts<'_>) -> Route {
        let others = facts.member.members().count().saturating_sub(1);
        let paths = self.direct.exchange.paths.as_ref();
        // A direct commit needs all members, so a slow one would hold it up. A large group risks that while the member
        // answers pings, because notes in the ring can keep a machine so busy that it never gets its lease back.
        let is_direct = paths.is_some_and(|paths| paths.reaches_all(others))
            && (facts.roster.all_keep_up() || facts.member.limits().is_large)
            && self.direct.paused_until.is_none_or(|at| at <= now);
        if is_direct {
            Route::Direct
        } else {
            Route::Ring
        }
    }

    /// A contact has arrived, or an update for a member that will then send its own.
    pub(crate) fn note_path_progress(&mut self, now: Instant) {
        self.direct
            .exchange
            .path_progress
            .get_or_insert((now, now))
            .1 = now;
    }

    /// Whether changes wait for the paths of a new session. In a large group, that is quicker than notes in the ring.
    ///
    /// A member that has just joined announces its contact last, after it has taken in the leader's tree. Notes in the ring
    /// would pile up in its queue meanwhile, and delay that contact for as long as the others keep writing.
    pub(crate) fn awaits_paths(&self, now: Instant, facts: Facts<'_>) -> bool {
        let exchange = &self.direct.exchange;
        let is_incomplete = |paths: &Paths| !paths.reaches_all(facts.member.members().count() - 1);
        let is_expected =
            |member| facts.roster.is_arriving(member) && !exchange.contacts.contains_key(&member);
        let wait_ends = |(first, last): (Instant, Instant)| {
            let usual = last + self.direct_timeout(facts);
            if !facts.member.dfsm.are_all_synced() {
                // Updates can take minutes.
                usual.min(first + LARGE_GROUP_WAIT)
            } else if facts.member.members().any(is_expected) {
                usual.max(last + ARRIVAL)
            } else {
                usual
            }
        };
        facts.member.limits().is_large
            && exchange.paths.as_ref().is_some_and(is_incomplete)
            && exchange.path_progress.is_some_and(|it| now < wait_ends(it))
    }

    /// Sends the direct notes that are due, and falls back to the ring if those of others are overdue.
    pub(crate) fn exchange_directly(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
        group: &mut GroupMembership,
    ) {
        self.announce(now, facts, group);
        if let Some(paths) = &mut self.direct.exchange.paths {
            paths.time_pongs(now);
        }
        self.remind(now, facts);
        self.ask_for_syncs(now, facts);
        self.poll_if_overdue(now, facts, group);
        let (progress, timeout) = (self.progress(facts), self.direct_timeout(facts));
        let exchange = &mut self.direct.exchange;
        let (Some(session), Some(paths)) = (facts.member.session(), &mut exchange.paths) else {
            return;
        };
        for (member, version) in session.unaware() {
            let told = exchange.told.entry(member).or_default();
            if version > *told {
                *told = version;
                paths.send(member, DirectNote::Commit(version));
            }
        }
        exchange.waiting.retain(|member| {
            let Some(writer) = exchange.writers.get_mut(member) else {
                return false;
            };
            let last = writer.version.max(writer.wanted);
            let sent = writer.reported;
            if sent.stored.min(sent.shown) >= writer.version && sent.synced >= writer.wanted {
                return false;
            }
            let applied = session.position(last);
            let Progress {
                stored,
                shown,
                synced,
                ..
            } = progress;
            let [stored, shown, synced] = [stored, shown, synced].map(|it| it.min(applied.version));
            let report = Report {
                applied,
                stored,
                shown,
                synced,
            };
            if writer.is_due(now, &report) {
                (writer.reported, writer.report_at) = (report, None);
                paths.send(*member, DirectNote::Report(report));
            }
            true
        });
        if exchange.announced_at.is_none() {
            paths.ping(now, timeout);
        }
    }

    /// How long a member waits for direct notes. A change takes two round trips after its delivery, and the third is a
    /// margin.
    fn direct_timeout(&self, facts: Facts<'_>) -> Duration {
        let paths = self.direct.exchange.paths.as_ref();
        facts.member.limits().spacing + 3 * paths.map_or(Duration::ZERO, Paths::round_trip)
    }

    /// How long the first probe is put off, so that no member is blamed for a lost note. A large group polls before it
    /// blames one, and its probes are far apart.
    pub(crate) fn usual_wait(&self, facts: Facts<'_>) -> Duration {
        match facts.member.limits().is_large {
            true => self.direct_timeout(facts).min(SLOW_PROBE),
            false => self.direct_timeout(facts),
        }
    }

    fn announce(&mut self, now: Instant, facts: Facts<'_>, group: &mut GroupMembership) {
        let session = facts.member.session();
        let session = session.filter(|it| it.allows_direct() && facts.member.has_entered());
        let (Some(session), Some(own)) = (session.map(|it| it.id), &self.direct.own) else {
            return;
        };
        let exchange = &mut self.direct.exchange;
        let is_lost = |at| now >= at + REPEAT && !group.has_unsent();
        if exchange.paths.is_some() && !exchange.announced_at.is_some_and(is_lost) {
            return;
        }
        let contact = Contact {
            secret: own.secret.for_session(session),
            endpoints: own.endpoints.clone(),
        };
        exchange.paths.get_or_insert_with(|| {
            // A large group keeps its paths, or each member would ping all others after each synchronization.
            let mut found = std::mem::take(&mut self.direct.found);
            found.retain(|_, _| facts.member.limits().is_large);
            let mut paths = Paths::new(session, facts.member.own(), contact.clone(), found);
            for (member, contact) in &exchange.contacts {
                paths.add(now, *member, contact);
            }
            paths
        });
        exchange.announced_at = Some(now);
        group.send_note(&Note::Contact { session, contact });
    }

    fn ask_for_syncs(&mut self, now: Instant, facts: Facts<'_>) {
        let (wanted, exchange) = (facts.callers.wanted(), &self.direct.exchange);
        if wanted <= exchange.wanted_in_ring {
            return;
        }
        let is_overdue = self.sync_due(facts).is_some_and(|at| at <= now);
        let is_direct = self.route(now, facts) == Route::Direct && !is_overdue;
        let exchange = &mut self.direct.exchange;
        match &mut exchange.paths {
            Some(paths) if is_direct => {
                if wanted > exchange.wanted {
                    exchange.wanted = wanted;
                    for member in exchange.contacts.keys() {
                        paths.send(*member, DirectNote::Sync(wanted));
                    }
                }
            }
            _ => exchange.wanted_in_ring = wanted,
        }
    }

    /// When the direct notes for a caller are overdue. Those that are merely late would be later still in the ring.
    fn overdue_at(&self, since: Instant, facts: Facts<'_>) -> Instant {
        let calm = facts.detector.congested_until();
        calm.map_or(since, |at| at.max(since)) + self.direct_timeout(facts)
    }

    /// When a sync that was asked for directly is overdue.
    fn sync_due(&self, facts: Facts<'_>) -> Option<Instant> {
        let since = facts.callers.syncing_since(self.direct.wanted_in_ring());
        since.map(|since| self.overdue_at(since, facts))
    }

    /// When a change of this member is late.
    fn change_late(&self, facts: Facts<'_>) -> Option<Instant> {
        let since = facts.callers.delivered_since(self.notes.required)?;
        Some(self.overdue_at(since, facts))
    }

    /// When this member falls back on the ring for that change.
    fn change_due(&self, facts: Facts<'_>) -> Option<Instant> {
        let late = self.change_late(facts)?;
        Some(match () {
            () if !facts.member.limits().is_large => late,
            // Only members without a lease are missing, and those have delayed the others once already.
            () if !lacking(facts).any(|it| facts.roster.keeps_up(it)) => {
                late + ON_PROBATION - self.direct_timeout(facts)
            }
            () if facts.detector.is_calling_roll(facts.roster) => late,
            () => late + LARGE_GROUP_WAIT,
        })
    }

    /// If a few members of a large group are late, a datagram may be lost. Repeats the commit, and has them repeat
    /// their reports.
    fn remind(&mut self, now: Instant, facts: Facts<'_>) {
        let is_due =
            self.change_late(facts).is_some_and(|at| at <= now) && facts.member.limits().is_large;
        let (timeout, exchange) = (self.direct_timeout(facts), &mut self.direct.exchange);
        if let Some(paths) = &mut exchange.paths
            && is_due
            && exchange.reminded_at.is_none_or(|at| now >= at + timeout)
            && lacking(facts).count() <= FEW
        {
            exchange.reminded_at = Some(now);
            for member in lacking(facts) {
                exchange.told.remove(&member);
                paths.ping_again(now, member);
            }
        }
    }

    /// When this member polls the others, if it is waiting for direct notes or a proof. A writer does so
    /// first; the others must only cope with a writer that hangs. One poll serves all, so in a large group they
    /// take turns.
    fn poll_due(&self, facts: Facts<'_>) -> Option<Instant> {
        let exchange = &self.direct.exchange;
        let commit = exchange.uncommitted.map(|(since, _)| since);
        let commit = commit.map(|since| {
            let rank = facts
                .member
                .members()
                .take_while(|it| *it <= facts.member.own())
                .count();
            self.overdue_at(since, facts)
                + LARGE_GROUP_WAIT * u32::from(facts.member.limits().is_large)
                + (3 + excess(rank)) * self.direct_timeout(facts)
        });
        let due = self
            .change_due(facts)
            .into_iter()
            .chain(commit)
            .chain(exchange.unproven_since)
            .min()?;
        Some(exchange.polled_at.map_or(due, |at| due.max(at + REPEAT)))
    }

    fn poll_if_overdue(&mut self, now: Instant, facts: Facts<'_>, group: &mut GroupMembership) {
        let Some(session) = facts.member.entered() else {
            return;
        };
        let (committed, version) = (session.committed(), facts.member.version());
        let (proven, wanted) = (session.proven(), session.wanted().min(version));
        let polled = proven.unwrap_or(self.notes.required);
        let (session, exchange) = (session.id, &mut self.direct.exchange);
        let in_ring = self.notes.written.min(self.notes.required);
        let in_ring = in_ring.max(exchange.wanted_in_ring).min(version);
        let is_unproven = proven.is_some_and(|it| it < in_ring);
        exchange.unproven_since = is_unproven.then(|| exchange.unproven_since.unwrap_or(now));
        let earlier = exchange.uncommitted.filter(|(_, then)| *then == committed);
        let is_open = version > committed.max(polled) || proven.is_some_and(|it| it < wanted);
        exchange.uncommitted = is_open.then(|| earlier.unwrap_or((now, committed)));
        if self.poll_due(facts).is_some_and(|at| at <= now) && !group.has_unsent() {
            if self.change_due(facts).is_some_and(|at| at <= now) {
                self.direct.fall_back(now);
            }
            self.direct.exchange.polled_at = Some(now);
            group.send_note(&Note::Poll { session, version });
        }
    }

    /// Another member has polled. If a change of this member has waited so long that it can be the reason, a path may
    /// have failed. The own timer does not show that if it allows for a longer round trip than the timers of the
    /// others, since their polls then end each wait.
    pub(crate) fn recheck_paths(&mut self, now: Instant, facts: Facts<'_>) {
        let Some(late) = self.change_late(facts) else {
            return;
        };
        // The others wait for at least four spacings, and a poll for a proof comes at once.
        let limits = facts.member.limits();
        let shortest_wait = 3 * limits.spacing + LARGE_GROUP_WAIT * u32::from(limits.is_large);
        if now + self.direct_timeout(facts) >= late + shortest_wait
            && let Some(paths) = &mut self.direct.exchange.paths
        {
            paths.search_again(now);
        }
    }

    pub(crate) fn handle_poll(&mut self, from: MemberId, version: TreeVersion, own: &LocalMember) {
        self.notes.require(version.min(own.version()));
        self.notes.awaited = match from == own.own() {
            true => self.notes.awaited.max(self.direct.owed()),
            false => self.notes.required,
        };
        // Only this member's own poll clears the way for its next one. If any poll did, all members that lag would send
        // another, and their backlog would only grow.
        if from == own.own() {
            self.direct.exchange.polled_at = None;
        }
    }

    /// When [`Self::exchange_directly`] is due if nothing happens before.
    pub(crate) fn direct_deadline(&self, now: Instant, facts: Facts<'_>) -> Option<Instant> {
        let exchange = &self.direct.exchange;
        let reports = exchange
            .waiting
            .iter()
            .filter_map(|it| exchange.writers.get(it)?.report_at);
        let ping = exchange.paths.as_ref().and_then(Paths::next_ping);
        let timers = [
            ping,
            self.change_late(facts),
            self.poll_due(facts),
            self.sync_due(facts),
        ];
        let timers = timers.into_iter().flatten().chain(reports);
        timers.filter(|at| *at > now).min()
    }

    pub(crate) fn detour(&self, now: Instant, facts: Facts<'_>) -> Option<String> {
        const FREE: &str = "'ss -ulpn' there shows whether another program has them";
        let paths = self.direct.exchange.paths.as_ref()?;
        if paths.contact().endpoints.is_empty() {
            return Some(format!(
                "this node cannot open UDP port 5404 or 5412; {FREE}"
            ));
        }
        let names = |obstacle| {
            let others = facts
                .member
                .members()
                .filter(|it| *it != facts.member.own());
            let hit = others.filter(|it| {
                let is_slow = !facts.roster.keeps_up(*it);
                paths.obstacle(now, *it) == Some(obstacle) && !is_slow
            });
            let names: Vec<String> = hit.map(|it| facts.member.name_of(it.node)).collect();
            (!names.is_empty()).then(|| names.join(", "))
        };
        let texts = [
            (
                Obstacle::PortsTaken,
                "neither UDP port 5404 nor 5412 is open on",
                FREE,
            ),
            (
                Obstacle::Silent,
                "no response on UDP port 5404 or 5412 from",
                "to see where the datagrams are lost, run 'tcpdump -ni any udp port 5404' on both nodes",
            ),
        ];
        let mut texts = texts.into_iter();
        let blocked =
            texts.find_map(|(it, what, remedy)| Some(format!("{what} {}; {remedy}", names(it)?)));
        let is_paused = self.direct.paused_until.is_some_and(|at| now < at);
        let late =
            "too many confirmations are lost or late; check the network and the load of the nodes";
        blocked.or_else(|| {
            (is_paused && self.direct.pause == FALLBACK_PAUSE.1).then(|| late.to_owned())
        })
    }
}
