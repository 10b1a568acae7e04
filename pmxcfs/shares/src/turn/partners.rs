//! Decides which other shares of its group join the turn of a share.

use std::{collections::BTreeMap, slice};

use anyhow::Result;

use super::{
    Part,
    group::Group,
    schedule::{Schedule, Step},
    service::Service,
};
use crate::{
    cluster::{locks::watch_unit, members::Members},
    copy::restricted::RestrictedCopy,
    files::Digest,
    host::{Host, share::LocalShare},
    records::{Record, Reported, Turns},
    view::read_turns,
};

/// The schedules of the other shares, by name. Their own watches have the same ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Partners(BTreeMap<String, Schedule>);

/// What the other shares mean for a turn.
#[derive(Default)]
pub(crate) struct Company {
    /// Those that join it.
    pub(crate) parts: Vec<Part>,
    /// The digest of each, whether it joins or not.
    pub(crate) digests: BTreeMap<String, Digest>,
    /// Set if the turn has to wait for one of them.
    pub(crate) delay: Option<Step>,
}

impl Partners {
    /// `goes_first` says that the last turn of `own` has gone wrong on this node, so that the others wait for it.
    pub(crate) fn ask(
        &mut self,
        host: &Host,
        own: &LocalShare,
        service: &mut Service,
        members: &Members,
        goes_first: bool,
    ) -> Result<Company> {
        let mut company = Company::default();
        for share in Group::of(host, own)?.0 {
            if share.name == own.name {
                continue;
            }
            let (files, turns) = (
                share.digest(host)?,
                read_turns(&*host.cluster, &share.name)?,
            );
            company.digests.insert(share.name.clone(), files.clone());
            let schedule = self.0.entry(share.name.clone());
            let schedule = schedule.or_insert_with(|| Schedule::new(&host.node, None));
            schedule.make_due();
            let last = turns.last(&files, |node| members.presence(node));
            let step = schedule.next(&files, last.as_ref(), host.clock.now());
            if let Step::Pause(_) = step {
                company.delay = Some(step);
                continue;
            }
            if turns.is_held_elsewhere(&host.node, &files, |node| members.presence(node)) {
                continue;
            }
            let Some(part) = due_part(host, share, service, members, files, turns)? else {
                continue;
            };
            if step == Step::Yield && !goes_first {
                company.delay.get_or_insert(step);
            }
            company.parts.push(part);
        }
        Ok(company)
    }
}

/// The part of a share whose watch would take a turn, and whose copy has not accepted these files. Edits alone are no
/// reason, since nobody has asked to move them aside.
fn due_part(
    host: &Host,
    share: LocalShare,
    service: &mut Service,
    members: &Members,
    files: Digest,
    turns: Turns,
) -> Result<Option<Part>> {
    let watch = host.systemd.unit(&watch_unit(&share.name))?;
    let report = share.records.report(&host.node).read(&*host.cluster)?;
    let Some(report) = report.filter(|report| report.state != Reported::Blocked) else {
        return Ok(None);
    };
    let accepted = |copy: &RestrictedCopy| copy.lock()?.versions.accepted(&share.name, &files);
    // A watch that has crashed comes back in a moment, and the others must not fail for lack of its files.
    if !watch.runs_or_returns()
        || share.check_usable(host).is_err()
        || share
            .copy
            .as_ref()
            .map(accepted)
            .transpose()?
            .flatten()
            .is_some()
    {
        return Ok(None);
    }
    let may_go_untried = share.may_take_untried(host, members, &files)?;
    if !may_go_untried && service.with_shares(slice::from_ref(&share), |it| it.is_stopped_now())? {
        return Ok(None);
    }
    let record = Record {
        node: host.node.clone(),
        files,
        good_before: share
            .copy
            .as_ref()
            .and_then(|copy| copy.peek().versions.good_before()),
        ..Record::default()
    };
    Ok(Some(Part {
        share,
        turns,
        report,
        may_go_untried,
        record,
    }))
}
