//! The loop of `pmxcfs rollout`: lets the agent take a step whenever something may have changed.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use pmxcfs_client::watch::{self, TreeWatch};
use pmxcfs_core::memdb::components;

use crate::{
    host::{Host, knock, survey},
    options::RolloutOptions,
    records::Records,
    source::Kind,
    turn::{agent::Agent, schedule::Step},
};

/// How often to look at what sends no events: the members, the quorum and the units.
const POLL: Duration = Duration::from_secs(3);
/// A deploy is complete when it appears, so its events are collected only for this long. Each turn would wait for more.
const MOMENT: Duration = Duration::from_millis(5);

/// Runs the watch of a shared service, until the process is ended.
///
/// # Errors
/// If the watch cannot start, as while the daemon is stopped.
pub fn run(options: &RolloutOptions) -> Result<()> {
    let (host, name) = (Host::real(&options.mountpoint)?, &options.name);
    let mut agent = Agent::new(&host, name, options.stay_up)?;
    if options.after_exit {
        return agent.after_exit();
    }
    while !agent.has_safe_place() {
        host.clock.pause(POLL);
    }
    agent.prepare()?;
    let records = Records::new(name);
    let paths = [
        name.as_bytes().to_vec(),
        records.report(&host.node).path,
        records.reply(&host.node).path,
        records.last_deploy().path,
        records.first_pointer(),
        records.failed.path,
        records.begun.path,
    ];
    let (mut watch, _) = watch::connect(&options.runtime_dir, &paths)?;
    if let Some(copy) = &agent.share.copy {
        copy.start(host.cluster.shared(name), &options.runtime_dir)?;
        let (node, cluster) = (host.node.clone(), Arc::clone(&host.cluster));
        survey::start_answering(
            node,
            cluster,
            Records::new(name),
            copy.clone(),
            &options.runtime_dir,
        )?;
    }
    if agent.share.settings.is_firewall() {
        knock::start_answering(
            host.node.clone(),
            Arc::clone(&host.cluster),
            Records::new(name),
            &options.runtime_dir,
        )?;
    }
    agent.start()?;
    follow(&host, &mut agent, &mut watch)
}

fn follow(host: &Host, agent: &mut Agent, watch: &mut TreeWatch) -> ! {
    loop {
        let step = agent.step();
        let wait = match step {
            Some(Step::Turn) => Duration::ZERO,
            Some(Step::Pause(left)) => left,
            Some(Step::Rest | Step::Halt | Step::Yield) => POLL,
            None => {
                host.clock.pause(POLL);
                Duration::ZERO
            }
        };
        let pause = match agent.share.kind() {
            Kind::Deployed => MOMENT,
            Kind::Uncopied | Kind::Copied => watch::PAUSE,
        };
        let connections = watch.connections();
        let events = loop {
            let (events, _) = watch::burst_until_pause(watch, Some(wait), pause);
            let is_quiet =
                events.is_empty() && watch.is_connected() && watch.connections() == connections;
            // A step asks the daemon a dozen questions, which would add up for many shares.
            if step != Some(Step::Rest) || !is_quiet || agent.has_news() {
                break events;
            }
        };
        let is_shared = |path: &[u8]| components(path).next() == Some(agent.share.name.as_bytes());
        if events.iter().any(|event| is_shared(&event.path)) {
            agent.note_change();
        }
        if watch.connections() != connections && !agent.share.has_copy() {
            // The service may have started while the mount was away.
            agent.schedule.make_due();
        }
    }
}
