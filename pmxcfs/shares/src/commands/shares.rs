//! `pmxcfs shares`: shows the shared services, waits for a rollout, and retries one.

use std::{io::Write, path::Path, time::Duration};

use anyhow::{Result, ensure};
use corosync_os::text;
use pmxcfs_client::{clock, messages::waiting};

use super::installation::withdraw_inherited;
use crate::{
    cluster::{Cluster, Mounted, take_lock},
    host::{Host, share::LocalShare},
    options::SharesAction,
    records::{Record, Records},
    say, source,
    turn::group::Group,
    view::{
        FailedDeploy, NodeView, ServiceView, Snapshot, State, all_views, awaited, outcome,
        read_turns,
    },
};

/// How often a command that waits looks at the rollout.
pub(crate) const POLL: Duration = Duration::from_millis(500);
const POLL_MAX: Duration = Duration::from_secs(3);
/// As for `pmxcfs lock`.
pub(crate) const EXIT_TIMEOUT: u8 = 75;

/// Returns the exit code.
///
/// # Errors
/// If the tree is not mounted, or the action cannot be carried out.
pub fn shares(
    mountpoint: &Path,
    is_json: bool,
    action: Option<&SharesAction>,
    out: &mut dyn Write,
) -> Result<u8> {
    match action {
        None => print(&all_views(&Mounted::new(mountpoint))?, is_json, out)?,
        Some(SharesAction::Wait {
            name,
            timeout,
            json,
            mountpoint,
        }) => {
            let (code, view) = wait(&Mounted::new(mountpoint), name, *timeout)?;
            print(&[view], *json, out)?;
            return Ok(code);
        }
        Some(SharesAction::Retry {
            name,
            force,
            mountpoint,
        }) => retry(&Mounted::new(mountpoint), name, *force, out)?,
        Some(SharesAction::PutBack) => put_back(&Host::real(mountpoint)?)?,
        Some(SharesAction::Withdraw) => withdraw_inherited(&Host::real(mountpoint)?)?,
    }
    Ok(0)
}

fn print(views: &[ServiceView], is_json: bool, out: &mut dyn Write) -> Result<()> {
    if is_json {
        return Ok(writeln!(out, "{}", serde_json::to_string(views)?)?);
    }
    if views.is_empty() {
        return Ok(writeln!(
            out,
            "no service is shared; 'pmxcfs share' shares one"
        )?);
    }
    let mut rows = vec![["service", "node", "state", "files", "note"].map(String::from)];
    for view in views {
        rows.extend(view.nodes.iter().map(|node| row(&view.service, node)));
    }
    write!(out, "{}", text::table(rows, &[]))?;
    for line in views.iter().flat_map(deploy_lines) {
        writeln!(out, "{}", text::one_line(&line))?;
    }
    Ok(())
}

/// Who has deployed what.
fn deploy_lines(view: &ServiceView) -> impl Iterator<Item = String> {
    let service = &view.service;
    let present = view
        .deploy
        .iter()
        .map(move |deploy| format!("{service}: {}", deploy.describe()));
    present.chain(
        view.failed_deploy
            .iter()
            .map(move |FailedDeploy { deploy, failure }| {
                let deploy = deploy.describe();
                format!(
                    "{service}: {deploy}, has failed on {}: {}",
                    failure.node, failure.why
                )
            }),
    )
}

fn row(service: &str, node: &NodeView) -> [String; 5] {
    let is_known = node.state != State::NotShared;
    let files = match (is_known, node.has_present_files) {
        (false, _) => "-",
        (true, true) => "latest",
        (true, false) => "earlier",
    };
    let note = match (node.copy.is_some(), node.has_check) {
        _ if !is_known || !node.detail.is_empty() => &node.detail,
        (true, true) => "",
        (true, false) => "no check",
        (false, true) => "no copy",
        (false, false) => "no copy, no check",
    };
    [service, &node.node, node.state.into(), files, note].map(String::from)
}

fn shared_view(cluster: &dyn Cluster, snapshot: &Snapshot, name: &str) -> Result<ServiceView> {
    let view = snapshot.view(cluster)?;
    ensure!(
        view.is_shared(),
        "no node shares '{name}'; 'pmxcfs shares' lists the services"
    );
    Ok(view)
}

fn wait(cluster: &dyn Cluster, name: &str, timeout: Duration) -> Result<(u8, ServiceView)> {
    let look = || {
        let view = shared_view(cluster, &Snapshot::read(cluster, name)?, name)?;
        // Without quorum, this node may know neither the current files nor the other nodes.
        let code = outcome(&view.nodes).filter(|_| cluster.check_writable().is_ok());
        anyhow::Ok((code, view))
    };
    let start = clock::monotonic();
    let _waiting = waiting(&format!("the rollout of {name}"));
    let (mut code, mut view) = look()?;
    // With many files, the digests must not keep the daemon busy.
    let pause = ((clock::monotonic() - start) * 2).clamp(POLL, POLL_MAX);
    loop {
        if let Some(code) = code {
            return Ok((code, view));
        }
        if clock::monotonic() - start >= timeout {
            say(&format!(
                "the rollout of {name} has not ended in time, and waits for {}",
                awaited(&view.nodes)
            ));
            return Ok((EXIT_TIMEOUT, view));
        }
        clock::pause(pause);
        // The rollout outlasts a restart of the daemon, and so does this.
        if let Ok(found) = look() {
            (code, view) = found;
        }
    }
}

pub(crate) fn retry(
    cluster: &dyn Cluster,
    name: &str,
    force: bool,
    out: &mut dyn Write,
) -> Result<()> {
    cluster.check_writable()?;
    shared_view(cluster, &Snapshot::read(cluster, name)?, name)?;
    let _locks = take_lock(cluster, name)?;
    if force {
        let files = source::digest(cluster, name)?;
        Records::new(name).force(cluster, &files)?;
    }
    let snapshot = Snapshot::read(cluster, name)?;
    let mut nodes = snapshot.view(cluster)?.nodes;
    nodes.retain(|node| matches!(node.state, State::Down | State::Edited));
    let nodes = nodes.into_iter().map(|node| node.node).collect();
    let Some(retry) = Record::retry(snapshot.turns.begun.or(snapshot.turns.failed), nodes) else {
        return Ok(writeln!(
            out,
            "the rollout of {name} has not stopped, so there is nothing to retry"
        )?);
    };
    Records::new(name).fail(cluster, &retry)?;
    // Shares that need each other's new files can only succeed together.
    for other in retry.beside.keys() {
        if let Some(failed) = read_turns(cluster, other)?
            .failed
            .filter(|failed| failed.beside.contains_key(name))
        {
            Records::new(other)
                .failed
                .write(cluster, &failed.into_retry())?;
        }
    }
    let node = text::one_line(&retry.node);
    Ok(writeln!(
        out,
        "the rollout of {name} begins again, on {node} if that node is online"
    )?)
}

/// At boot, before any service starts, undoes the turns that a crash has interrupted.
pub(crate) fn put_back(host: &Host) -> Result<()> {
    let mut is_done = true;
    for name in host.disk.names()? {
        let put_back = || {
            let share = LocalShare::new(host, &name, host.disk.load(&name)?.unwrap_or_default());
            if share.is_on_trial() {
                say(&format!(
                    "a turn of {name} was interrupted; putting the previous files back"
                ));
                Group::of(host, &share)?.claim()?.put_back()?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = put_back() {
            say(&format!("{name}: {error:#}"));
            is_done = false;
        }
    }
    ensure!(is_done, "some copies may have files that were not accepted");
    Ok(())
}
