//! A benchmark of the loss of a node: when the others go on without it, and for how long it still calls
//! itself quorate after that.
//!
//! Each case runs on three rings at the same time, as they only wait: one of each daemon, and a mixed
//! one whose last node runs the first daemon. The fault hits the last node. The times are those at which
//! lines appear in the logs, where both daemons use the same words; under Pacemaker, those at which its
//! resource starts and stops.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::Side;
use super::report::{Report, Sheet};
use lab::corosync::{Corosync, FORM_DEADLINE, Settings};
use lab::quorum::QuorumView;
use lab::tenants;
use lab::threads::in_parallel;
use lab::wait::{eventually, now, rest};
use lab::{Lab, Program};

const NOT_QUORATE: &str = "within the non-primary component";
const QUORATE: &str = "within the primary component";
const SYNCHRONIZED: &str = "Completed service synchronization";
/// How often the logs are read.
const RESOLUTION: Duration = Duration::from_millis(10);
/// How long to wait for the consequences of a fault that ends.
const AFTERMATH: Duration = Duration::from_secs(3);
/// How much longer a quorum device or Pacemaker may take.
const TENANT_MAX: Duration = Duration::from_secs(45);

/// What happens to the last node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It is cut off from all others.
    Cut,
    /// It is cut off from the other nodes, but not from the server of the quorum device.
    Split,
    /// Its firewall rejects what arrives, and drops what it sends.
    Filtered,
    /// Its daemon is killed.
    Killed,
    /// Its firewall rejects the ring's packets for this long.
    Rejects(Duration),
    /// Its daemon is paused for this long.
    Paused(Duration),
}

/// What runs on top of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tenant {
    /// A quorum device, with its server on a host of its own.
    Device,
    /// Pacemaker, with a resource on the last node.
    Pacemaker,
}

/// A fault in a ring with certain timers.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Name in the report.
    pub name: &'static str,
    /// Size of the ring.
    pub nodes: usize,
    /// `token` and `token_coefficient`.
    pub timers: (u32, u32),
    /// The fault.
    pub fault: Fault,
    /// What else runs on the nodes.
    pub tenant: Option<Tenant>,
}

/// The cases of the benchmark.
#[must_use]
pub fn cases() -> Vec<Case> {
    // The timers that `pvecm create` sets.
    let (usual, seconds) = ((3000, 125), Duration::from_secs);
    let all = [
        ("cut", 3, usual, Fault::Cut),
        ("cut", 8, usual, Fault::Cut),
        ("cut, default timers", 3, (3000, 650), Fault::Cut),
        ("cut, default timers", 8, (3000, 650), Fault::Cut),
        ("cut, token 8 s", 3, (8000, 125), Fault::Cut),
        ("killed", 3, usual, Fault::Killed),
        ("filtered", 3, usual, Fault::Filtered),
        (
            "reject, token 20 s",
            3,
            (20_000, 125),
            Fault::Rejects(seconds(4)),
        ),
        (
            "pause, coefficient",
            4,
            (3000, 10_000),
            Fault::Paused(seconds(6)),
        ),
    ];
    let with_device = [
        ("device, split", 2, usual, Fault::Split),
        ("device, cut", 2, usual, Fault::Cut),
        ("device, split, token 20 s", 2, (20_000, 125), Fault::Split),
    ];
    let with_pacemaker = [
        ("pacemaker", 3, usual, Fault::Cut),
        ("pacemaker, token 10 s", 3, (10_000, 125), Fault::Cut),
    ];
    let case = |(name, nodes, timers, fault), tenant| Case {
        name,
        nodes,
        timers,
        fault,
        tenant,
    };
    let mut cases = Vec::from(all.map(|it| case(it, None)));
    cases.extend(with_device.map(|it| case(it, Some(Tenant::Device))));
    cases.extend(with_pacemaker.map(|it| case(it, Some(Tenant::Pacemaker))));
    cases
}

/// The consequences of a fault, counted from the moment at which it is in force.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcome {
    /// When the first node was quorate without the last one, or had its resource.
    pub went_on: Option<Duration>,
    /// When the last node gave up quorum, or its resource.
    pub stepped_down: Option<Duration>,
    /// Whether the first node was without quorum meanwhile.
    pub lost_quorum: bool,
    /// Whether the last node gave its firewall as the reason.
    pub saw_firewall: bool,
    /// How long it was watched.
    watched: Duration,
}

impl Case {
    /// Runs the case with one daemon on the last node, and another on the `others`.
    ///
    /// # Errors
    /// If the ring does not form, or the fault cannot be injected.
    pub fn run(&self, others: &Path, last: &Path) -> Result<Outcome> {
        let has_device = self.tenant == Some(Tenant::Device);
        let mut lab = Lab::new(self.nodes + usize::from(has_device))?;
        let mut settings = Settings::new(self.nodes);
        settings.token = Duration::from_millis(self.timers.0.into());
        settings.token_coefficient = self.timers.1;
        settings.links = 1;
        let device = has_device.then(|| tenants::device_section(self.nodes + 1));
        settings.quorum.extend(device);
        let mut programs = vec![others.to_owned(); self.nodes - 1];
        programs.push(last.to_owned());
        let daemons = Corosync::start_programs(&lab, &settings, &programs)?;
        let _tenants = self.start_tenants(&lab)?;
        self.watch(&mut lab, &daemons[0], &daemons[self.nodes - 1])
    }

    fn start_tenants(&self, lab: &Lab) -> Result<Vec<Program>> {
        let nodes = &lab.hosts()[..self.nodes];
        let mut programs = Vec::new();
        match self.tenant {
            None => {}
            Some(Tenant::Device) => {
                programs.push(tenants::device_server(lab.host(self.nodes + 1))?);
                for host in nodes {
                    programs.push(tenants::device(host)?);
                }
                let has_vote = |host| QuorumView::of(host).is_ok_and(|it| it.total > self.nodes);
                eventually(FORM_DEADLINE, "the vote of the device", || {
                    nodes.iter().all(has_vote)
                })?;
            }
            Some(Tenant::Pacemaker) => {
                for host in nodes {
                    programs.push(tenants::pacemaker(host, &[self.nodes, 1])?);
                    // The worst case: the last node has to elect itself before it stops anything.
                    eventually(FORM_DEADLINE, "the first node as controller", || {
                        // It waits for ever if it asks before the election.
                        let lookup = lab.host(1).sh_ok("timeout 2 crmadmin --dc_lookup");
                        lookup.is_ok_and(|text| text.contains("n1"))
                    })?;
                }
                eventually(FORM_DEADLINE, "the resource on the last node", || {
                    let last = lab.host(self.nodes);
                    tenants::has_resource(last) && last.sh_ok("crm_resource --wait").is_ok()
                })?;
            }
        }
        Ok(programs)
    }

    /// Causes the fault. Returns how long it lasts, unless that is to the end.
    fn cause(&self, lab: &mut Lab, last: &Program) -> Result<Option<Duration>> {
        const REJECT: &str = "add table ip wall; add chain ip wall in { type filter hook input priority 0; }; \
                              add rule ip wall in udp dport 5405 reject";
        const DROP: &str = "add chain ip wall out { type filter hook output priority 0; }; \
                            add rule ip wall out udp dport 5405 drop";
        let host = lab.host(self.nodes);
        match self.fault {
            Fault::Cut => lab.isolate(self.nodes)?,
            Fault::Split => {
                for other in 1..self.nodes {
                    lab.lose(other, self.nodes, None, 100)?;
                    lab.lose(self.nodes, other, None, 100)?;
                }
            }
            Fault::Filtered => drop(host.sh_ok(&format!("nft '{REJECT}; {DROP}'"))?),
            Fault::Killed => last.kill(),
            Fault::Rejects(time) => {
                return host.sh_ok(&format!("nft '{REJECT}'")).map(|_| Some(time));
            }
            Fault::Paused(time) => return last.freeze().map(|()| Some(time)),
        }
        Ok(None)
    }

    fn watch(&self, lab: &mut Lab, first: &Corosync, last: &Corosync) -> Result<Outcome> {
        let (first, last) = (first.program(), last.program());
        let marks = [first.log().len(), last.log().len()];
        let more = u32::try_from(self.nodes.saturating_sub(2))? * self.timers.1;
        let token = Duration::from_millis((self.timers.0 + more).into());
        let mut lasts = self.cause(lab, last)?;
        let start = now();
        let end = lasts.unwrap_or(token * 3) + self.tenant.map_or(AFTERMATH, |_| TENANT_MAX);
        let without = format!("Members[{}]", self.nodes - 1);
        let mut outcome = Outcome::default();
        while outcome.watched < end && !self.is_over(&outcome) {
            rest(RESOLUTION);
            let logs = [first.log(), last.log()];
            let [ours, theirs] = [0, 1].map(|at| logs[at].get(marks[at]..).unwrap_or_default());
            outcome.watched = start.elapsed();
            outcome.lost_quorum = ours.contains(NOT_QUORATE);
            outcome.saw_firewall = theirs.contains("the firewall of this host");
            let (went_on, stepped_down) = if self.tenant == Some(Tenant::Pacemaker) {
                let [first, last] = [1, self.nodes].map(|id| tenants::has_resource(lab.host(id)));
                (first, !last)
            } else {
                let after_loss = ours.split_once(&without).map(|(_, after)| after);
                let is_quorate = ours.rfind(QUORATE) >= ours.rfind(NOT_QUORATE);
                let has_ring = after_loss.is_some_and(|after| after.contains(SYNCHRONIZED));
                (has_ring && is_quorate, theirs.contains(NOT_QUORATE))
            };
            outcome.went_on = outcome.went_on.or(went_on.then_some(outcome.watched));
            outcome.stepped_down = outcome
                .stepped_down
                .or(stepped_down.then_some(outcome.watched));
            if lasts.take_if(|time| *time <= outcome.watched).is_some() {
                match self.fault {
                    Fault::Paused(_) => last.thaw()?,
                    _ => drop(lab.host(self.nodes).sh_ok("nft delete table ip wall")?),
                }
            }
        }
        Ok(outcome)
    }

    fn is_over(&self, outcome: &Outcome) -> bool {
        outcome.went_on.is_some() && (outcome.stepped_down.is_some() || self.fault == Fault::Killed)
    }

    fn note(&self, kind: &str, outcome: &Outcome, sheet: &mut Sheet) {
        let mut note = |what: &str, unit, value| {
            sheet.cost(&format!("{}, {kind}: {what}", self.name), unit, value);
        };
        if matches!(self.fault, Fault::Rejects(_) | Fault::Paused(_)) {
            return note("lost", "nodes", outcome.went_on.is_some().into());
        }
        let Some(went_on) = outcome.went_on else {
            return;
        };
        note("failover", "s", went_on.as_secs_f64());
        if self.tenant == Some(Tenant::Device) {
            note("winner lost quorum", "times", outcome.lost_quorum.into());
        }
        if self.fault != Fault::Killed {
            let stepped_down = outcome.stepped_down.unwrap_or(outcome.watched);
            let overlap = stepped_down.saturating_sub(went_on);
            note("overlap", "s", overlap.as_secs_f64());
        }
    }
}

/// Measures these cases `rounds` times. In the rows of mixed rings, the first column repeats the ring
/// of the first daemon.
pub fn compare(
    sides: &[Side; 2],
    cases: &[Case],
    rounds: usize,
    mut log: impl FnMut(&str),
) -> Report {
    let mut report = Report::new(sides.clone().map(|side| side.name));
    let [first, second] = [0, 1].map(|at| sides[at].binary.as_path());
    for case in cases {
        let mut sheets = <[Sheet; 2]>::default();
        for _ in 0..rounds {
            let rings = [(first, first), (second, second), (second, first)];
            let outcomes = in_parallel(rings, |(others, last)| case.run(others, last));
            match outcomes.into_iter().collect::<Result<Vec<_>>>() {
                Ok(outcomes) => {
                    for (kind, outcome) in ["pure", "mixed"].into_iter().zip(&outcomes[1..]) {
                        case.note(kind, &outcomes[0], &mut sheets[0]);
                        case.note(kind, outcome, &mut sheets[1]);
                    }
                    log(&format!("{}, {} nodes", case.name, case.nodes));
                }
                Err(error) => report.fail(format!("{}: {error:#}", case.name)),
            }
        }
        report.add(case.nodes, &sheets);
    }
    report
}
