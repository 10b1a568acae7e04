//! `pmxcfs deploy`: rolls a directory out as one change.
//!
//! | module | task |
//! |---|---|
//! | `proposal` | reads the directory and the share, refuses what is not meant, and runs this node's check |
//! | `checkout` | what git knows about the directory |
//! | `changes` | compares two revisions |
//! | `switch` | stores the revision, and replaces the pointer |
//! | `progress` | follows the rollout |
//! | `output` | what the command prints |
//!
//! Invariant: no node sees anything of a deploy before its pointer, and afterwards none needs the command.

mod changes;
mod checkout;
mod output;
pub(crate) mod progress;
pub(crate) mod proposal;
pub(crate) mod switch;

use std::{io::Write, path::Path, time::Duration};

use anyhow::{Context as _, Result};

use self::{
    output::Output,
    progress::{Ending, look},
    proposal::Proposal,
};
use crate::{
    host::Host,
    options::DeployOptions,
    source::{
        point_to,
        revision::store::{Packed, Store},
    },
    turn::conclusion::conclude,
    view::Snapshot,
};

/// How often the command looks at the rollout. The members send no events, and a look reads only a few records.
const POLL: Duration = Duration::from_millis(100);

/// Deploys a directory, and waits for the rollout. Returns the exit code.
///
/// # Errors
/// If the deploy is refused, or cannot be stored.
pub fn deploy(options: &DeployOptions, out: &mut dyn Write) -> Result<u8> {
    run(&Host::real(&options.mountpoint)?, options, out)
}

pub(crate) fn run(host: &Host, options: &DeployOptions, out: &mut dyn Write) -> Result<u8> {
    let (cluster, name) = (&*host.cluster, &options.name);
    if !options.dry_run {
        cluster.check_writable()?;
        conclude(cluster, name)?;
    }
    let proposal = Proposal::new(host, options).with_context(|| format!("cannot deploy {name}"))?;
    let mut output = Output::begin(options, &proposal, out)?;
    if let Some(why) = proposal.rejection(host, options)? {
        return output.end(&Ending::Rejected(why));
    }
    if options.dry_run {
        return output.end(&Ending::DryRun);
    }
    switch::switch(host, options, &proposal)?;
    let start = host.clock.now();
    loop {
        // The rollout outlasts a restart of the daemon, and so does this.
        if let Ok((nodes, ending)) = look(cluster, name, &proposal.pointer) {
            output.show(nodes)?;
            if let Some(ending) = ending {
                return output.end(&ending);
            }
        }
        if host.clock.now() - start >= options.timeout {
            return output.end(&Ending::Timeout);
        }
        host.clock.pause(POLL);
    }
}

/// Makes the files of a directory the first deploy of a share that has none. The caller has its lock.
pub(crate) fn adopt(host: &Host, name: &str, directory: &Path) -> Result<()> {
    let cluster = &*host.cluster;
    proposal::check_followers(&Snapshot::read(cluster, name)?, name)?;
    let packed = Packed::new(&proposal::read_safely(directory)?, None)?;
    Store::new(cluster, name).save(&packed)?;
    point_to(cluster, name, &proposal::pointer_to(host, &packed)?)?;
    cluster.sync()
}
