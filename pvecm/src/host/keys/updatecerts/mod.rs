//! `updatecerts`: creates and repairs certificates, keys and directories of this node.
//!
//! Runs whenever the API's services start, and when a cluster is created or joined. Files that are
//! in order are not written again. All nodes may run it at once: shared files are checked again and
//! changed under a cluster lock.
//!
//! Invariant: without the mount, nothing is changed; without quorum, only local files of the node.

mod ha;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use pmxcfs_client::mount::State;
use pmxcfs_core::layout;

use crate::cluster::formats::schedule;
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult, code};
use crate::host::changes::{Changes, Mode};
use crate::host::files::{self, KEY, PUBLIC, SECRET, failed};
use crate::host::keys::cert::{self, Circumstances};
use crate::host::keys::ssh;
use crate::host::lock::{AUTHORITY, LockGuard, NodeLock, SHARED_FILES};
use crate::host::pve;
use crate::host::terminal::output::{notice, progress, show};
use crate::host::wait::{self, now, until};
use crate::host::{Host, Paths};

/// Limit for writes under the cluster lock, before it expires.
pub(crate) const LOCK_USE: Duration = Duration::from_secs(100);
/// How long to wait for quorum and locks; must be shorter than the start timeout of the services.
pub(crate) const TIMEOUT: Duration = ssh::LOCK_TIMEOUT;
/// How long everything else may take before the cluster file system counts as hung.
const GRACE: Duration = Duration::from_secs(8);
/// Interval of reminders while waiting.
const REMIND: Duration = Duration::from_secs(5);
/// Mode of new directories; the cluster file system sets its own.
const DIRECTORY: u32 = 0o755;
/// Subdirectories of each node's directory.
const OF_NODE: [&str; 2] = ["", "priv"];
/// Those for its guests.
const OF_GUESTS: [&str; 3] = ["lxc", "qemu-server", "openvz"];
/// Directories that all nodes watch.
const OBSERVED: [&str; 7] = [
    "ha",
    "mapping",
    "priv",
    "priv/acme",
    "firewall",
    "sdn",
    "virtual-guest",
];
/// Options for updating the cluster's files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UpdateOptions {
    /// Issue a new certificate for this node.
    pub force: bool,
    /// Do not report progress.
    pub silent: bool,
    /// Give this node its own `known_hosts` file.
    pub unmerge_known_hosts: bool,
    /// Show the steps without changing anything.
    pub dry_run: bool,
    /// How long to wait for quorum and locks, in total.
    pub timeout: Duration,
}

impl Default for UpdateOptions {
    fn default() -> Self {
        Self {
            force: false,
            silent: false,
            unmerge_known_hosts: false,
            dry_run: false,
            timeout: TIMEOUT,
        }
    }
}

/// The result of an update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Updated {
    /// Number of changes.
    pub changes: usize,
    /// Whether this node has a new certificate, which its services must reload.
    pub new_certificate: bool,
}

/// Why an update stops.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The cluster was not ready in time; no error when called at the start of services.
    Late(CommandError),
    /// Something else failed.
    Failed(CommandError),
}

impl From<CommandError> for Stop {
    fn from(failure: CommandError) -> Self {
        Self::Failed(failure)
    }
}

/// Creates what this node needs on its own disk: root's SSH key and settings. Also restricts the
/// permissions of the cluster key.
///
/// # Errors
/// If something cannot be created.
pub(crate) fn prepare_local(host: &Host) -> CommandResult {
    let _lock = ssh::lock_keys(&host.paths)?;
    let mut changes = Changes::new(host, Mode::Apply, false);
    local_steps(&mut changes, false)?;
    report(&changes);
    Ok(())
}

/// Creates this node's files in the cluster file system and the links to them.
///
/// # Errors
/// If there is no quorum, the lock is not free in time, or something cannot be created; the other
/// files are created anyway.
pub(crate) fn cluster_files(host: &Host, options: UpdateOptions) -> CommandResult<Updated> {
    match update(host, options, &Circumstances::new(host)) {
        Ok(updated) => Ok(updated),
        Err(Stop::Late(failure) | Stop::Failed(failure)) => Err(failure),
    }
}

/// Merges the SSH keys of all nodes into the file of the cluster.
///
/// # Errors
/// If the lock is not free in time, or a file cannot be read or written.
pub(crate) fn merge_keys(host: &Host) -> CommandResult {
    let mut looked = Changes::new(host, Mode::Check, true);
    ssh::merge(&mut looked)?;
    if looked.found().is_empty() {
        return Ok(());
    }
    let _own = NodeLock::take(&node_lock(&host.paths))?;
    let _lock = LockGuard::take(&host.paths.locks(), SHARED_FILES)?;
    ssh::merge(&mut Changes::new(host, Mode::Apply, true).before(now() + LOCK_USE))
}

/// Brings root's copy of the authorized keys up to date, and then gives its edits to the cluster if
/// that is writable. In this order, a removed key does not wait for the cluster's lock.
///
/// # Errors
/// If a lock is not free in time, or a file cannot be read or written.
pub(crate) fn sync_keys(host: &Host) -> CommandResult {
    {
        let _own = NodeLock::take(&node_lock(&host.paths))?;
        ssh::KeyFiles::read(host)?.follow(&mut Changes::new(host, Mode::Apply, true))?;
    }
    if ssh::KeyFiles::read(host)?.can_give() {
        merge_keys(host)?;
    }
    Ok(())
}

/// Directories of a node in the cluster file system.
#[must_use]
pub(crate) fn directories_of(paths: &Paths, name: &NodeName) -> Vec<std::path::PathBuf> {
    let mut directories = vec![paths.pve("priv")];
    directories.extend(OF_NODE.map(|directory| paths.node(name.as_str(), directory)));
    if !paths.is_plain() {
        directories.extend(OF_GUESTS.map(|directory| paths.node(name.as_str(), directory)));
    }
    directories
}

/// Whether a path in the tree is only there for Proxmox VE, and has nothing that anybody has put there.
pub(crate) fn is_placeholder(paths: &Paths, inner: &Path) -> bool {
    let (path, text) = (paths.pve(inner), inner.to_string_lossy());
    let in_node = text
        .strip_prefix("nodes/")
        .and_then(|it| it.split_once('/'));
    match in_node.map_or(&*text, |(_, name)| name) {
        layout::node::LRM_STATUS => in_node.is_some(),
        schedule::FILE => fs::read(path).is_ok_and(|it| schedule::is_initial(&it)),
        "priv" => false,
        name if OF_GUESTS.contains(&name) || OBSERVED.contains(&&*text) => {
            files::names(&path).is_ok_and(|names| names.is_empty())
        }
        _ => false,
    }
}

/// Runs all steps. Each has a time limit, as the mount may hang.
///
/// # Errors
/// If the cluster file system is not mounted, there is no quorum in time, or something cannot be
/// created.
pub(crate) fn update_node(host: &Host, options: UpdateOptions) -> Result<(), Stop> {
    let paths = host.paths.clone();
    timed(GRACE, move || Ok(pve::need_mount(&paths)?))?;
    let mut timeout = options.timeout;
    if !options.dry_run {
        let _lock = take_node_lock(&host.paths, &mut timeout)?;
        let mut changes = Changes::new(host, Mode::Apply, options.silent);
        local_steps(&mut changes, options.silent)?;
        report(&changes);
    }
    let end = now() + timeout;
    let rest = || UpdateOptions {
        timeout: end.saturating_duration_since(now()),
        ..options
    };
    if !options.dry_run {
        let (host, rest) = (host.clone(), rest());
        timed(rest.timeout + GRACE, move || await_quorum(&host, rest))?;
    }
    let (host, rest) = (host.clone(), rest());
    // Even without a wait for quorum, there must be time to generate keys.
    let limit = rest.timeout + TIMEOUT.saturating_sub(options.timeout) + GRACE;
    timed(limit, move || shared(&host, rest))
}

/// Runs `work` in a separate thread: a hung cluster file system must not block the start of
/// services.
fn timed(
    limit: Duration,
    work: impl FnOnce() -> Result<(), Stop> + Send + 'static,
) -> Result<(), Stop> {
    wait::with_timeout(limit, work).unwrap_or_else(|| Err(Stop::Late(CommandError::failed(LATE))))
}

const LATE: &str = "got timeout when trying to ensure cluster certificates and base file hierarchy \
                    is set up - no quorum (yet) or hung pmxcfs?";

fn shared(host: &Host, options: UpdateOptions) -> Result<(), Stop> {
    if options.dry_run {
        return dry_run(host, options);
    }
    update(host, options, &Circumstances::new(host)).map(drop)
}

fn dry_run(host: &Host, options: UpdateOptions) -> Result<(), Stop> {
    let mut local = Changes::new(host, Mode::DryRun, options.silent);
    local_steps(&mut local, options.silent)?;
    report(&local);
    let updated = update(host, options, &Circumstances::new(host))?;
    if local.found().is_empty() && updated.changes == 0 {
        show("nothing to do\n")?;
    }
    if pve::state(&host.paths) != State::Writable {
        notice("there is no quorum: changes of the cluster's files have to wait for it");
    }
    Ok(())
}

fn await_quorum(host: &Host, options: UpdateOptions) -> Result<(), Stop> {
    let mut told = now();
    let ready = until(options.timeout, || {
        let ready = pve::state(&host.paths) == State::Writable;
        if !ready && !options.silent && told.elapsed() >= REMIND {
            told = now();
            notice("waiting for pmxcfs mount to appear and get quorate...");
        }
        ready.then_some(())
    });
    ready.ok_or_else(|| Stop::Late(CommandError::no_quorum(LATE)))
}

/// Checks first, and takes the locks only if something must change.
fn update(
    host: &Host,
    options: UpdateOptions,
    circumstances: &Circumstances,
) -> Result<Updated, Stop> {
    if options.dry_run {
        let mut changes = Changes::new(host, Mode::DryRun, options.silent);
        let new_certificate = shared_steps(&mut changes, options, circumstances);
        report(&changes);
        return Ok(Updated {
            changes: changes.found().len(),
            new_certificate: new_certificate?,
        });
    }
    pve::need_quorum(&host.paths)?;
    let mut timeout = options.timeout;
    let _own = take_node_lock(&host.paths, &mut timeout)?;
    let mut looked = Changes::new(host, Mode::Check, options.silent);
    let found = shared_steps(&mut looked, options, circumstances);
    if looked.found().is_empty() {
        report(&looked);
        found?;
        if !options.silent {
            progress("certificates, keys and directories are up to date");
        }
        return Ok(Updated::default());
    }
    let keys = cert::keys_for(&looked)?;
    let end = now() + timeout;
    let _lock = take(&host.paths, SHARED_FILES, end).map_err(Stop::Late)?;
    let _authority = take(&host.paths, AUTHORITY, end).map_err(Stop::Late)?;
    let changes = Changes::new(host, Mode::Apply, options.silent).with_keys(keys);
    let mut changes = changes.before(now() + LOCK_USE);
    let new_certificate = shared_steps(&mut changes, options, circumstances);
    report(&changes);
    Ok(Updated {
        changes: changes.found().len(),
        new_certificate: new_certificate?,
    })
}

/// Takes this node's lock, and subtracts the wait from `timeout`. Generating keys is not waiting, and can take as long
/// on a slow host.
fn take_node_lock(paths: &Paths, timeout: &mut Duration) -> Result<NodeLock, Stop> {
    let start = now();
    let lock = NodeLock::take_within(&node_lock(paths), *timeout);
    *timeout = timeout.saturating_sub(now() - start);
    lock.map_err(Stop::Late)
}

/// Takes a cluster lock, waiting as long as possible: all nodes of a large cluster may start at once.
fn take(paths: &Paths, name: &str, end: Instant) -> CommandResult<LockGuard> {
    loop {
        match LockGuard::take(&paths.locks(), name) {
            Err(failure) if failure.code() == code::REFUSED && now() < end => {}
            taken => return taken,
        }
    }
}

/// Removes the locks of an update from the tree of a node that is leaving. Their holder cannot release them after losing
/// contact with this tree, or across a restart of the file system. Nor would they expire, as each restart renews them.
///
/// # Errors
/// If a command of this node holds them, or they cannot be removed.
pub(crate) fn forget_cluster_lock(paths: &Paths) -> CommandResult {
    let locks = [SHARED_FILES, AUTHORITY].map(|name| paths.locks().join(name));
    if !locks.iter().any(|lock| lock.exists()) {
        return Ok(());
    }
    let _own = ssh::lock_keys(paths)?;
    locks
        .iter()
        .try_for_each(|lock| match fs::remove_dir(lock) {
            Err(error) if lock.exists() => Err(failed("remove", lock, &error)),
            _ => Ok(()),
        })
}

/// Path of the lock of this node for changes of its certificates and keys.
#[must_use]
pub(crate) fn node_lock(paths: &Paths) -> std::path::PathBuf {
    ssh::lock_path(paths)
}

fn report(changes: &Changes<'_>) {
    for warning in changes.warnings() {
        notice(&format!("warning: {warning}"));
    }
}

fn local_steps(changes: &mut Changes<'_>, silent: bool) -> CommandResult {
    let paths = &changes.host().paths;
    changes.host().with_ssh(|| ssh::prepare(changes, silent))?;
    changes.protected(&paths.corosync("authkey"), KEY)
}

/// Updates files in the cluster file system and links to them. Returns whether this node has a new
/// certificate. A failed step does not stop the others.
fn shared_steps(
    changes: &mut Changes<'_>,
    options: UpdateOptions,
    circumstances: &Circumstances,
) -> CommandResult<bool> {
    changes.progress("(re)generate node files");
    let name = changes.host().name.clone();
    directories(changes, &name)?;
    // Before keys are generated, which takes seconds: the HA manager sees a new node at once.
    let declined = ha::decline_guests(changes);
    if options.force {
        changes.progress("generate new node certificate");
    }
    let certificate = cert::update(changes, circumstances, options.force);
    let rest = match changes.host().is_plain() {
        true => plain_steps(changes),
        false => drop_in_steps(changes, options, circumstances),
    };
    rest.and(declined)?;
    certificate
}

/// Tells the other members that this node is plain.
fn plain_steps(changes: &mut Changes<'_>) -> CommandResult {
    let host = changes.host();
    ssh::sharing::withdraw(changes)?;
    let mark = host.paths.node(host.name.as_str(), layout::node::PLAIN);
    changes.file(&mark, b"# Written by pvecm: this node is plain.\n", PUBLIC)
}

/// Sets up SSH and the files of Proxmox VE.
fn drop_in_steps(
    changes: &mut Changes<'_>,
    options: UpdateOptions,
    circumstances: &Circumstances,
) -> CommandResult {
    let host = changes.host();
    changes.absent(&host.paths.node(host.name.as_str(), layout::node::PLAIN))?;
    changes.progress("merge authorized SSH keys");
    let merged = ssh::merge(changes);
    let unmerged = if options.unmerge_known_hosts {
        changes.progress("unmerge SSH known hosts");
        ssh::unmerge(changes)
    } else {
        Ok(())
    };
    let pinned = ssh::pin(changes, circumstances.address.clone().ok());
    let schedule = schedule(changes);
    for directory in OBSERVED {
        let path = changes.host().paths.pve(directory);
        if !path.is_dir() {
            let shown = path.display();
            changes.progress(&format!("creating directory '{shown}' for observed files"));
            changes.directory(&path, DIRECTORY)?;
        }
    }
    merged.and(unmerged).and(pinned).and(schedule)
}

fn directories(changes: &mut Changes<'_>, name: &NodeName) -> CommandResult {
    for directory in directories_of(&changes.host().paths, name) {
        changes.directory(&directory, DIRECTORY)?;
    }
    Ok(())
}

fn schedule(changes: &mut Changes<'_>) -> CommandResult {
    let path = changes.host().paths.pve(schedule::FILE);
    if !path.exists() {
        changes.file(&path, schedule::INITIAL.as_bytes(), PUBLIC)?;
    }
    schedule_link(changes)
}

/// Files on this node's own disk that [`cluster_files`] may change, except for those of SSH.
#[must_use]
pub(crate) fn own_files(paths: &Paths) -> [std::path::PathBuf; 2] {
    ["etc/cron.d/vzdump", "root/etc_cron_vzdump.org"].map(|file| paths.at(file))
}

/// Links the node's cron directory to the cluster's backup schedule. An existing file is kept.
fn schedule_link(changes: &mut Changes<'_>) -> CommandResult {
    let paths = &changes.host().paths;
    let [link, kept] = own_files(paths);
    let schedule = paths.pve(schedule::FILE);
    let has_directory = link.parent().is_some_and(Path::is_dir);
    if !schedule.exists() || !has_directory || link.is_symlink() {
        return Ok(());
    }
    if link.exists() && changes.due(format!("move '{}' to '{}'", link.display(), kept.display()))? {
        // Copied before it is removed, as the two may be on different disks.
        let content = files::read(&link)?.unwrap_or_default();
        files::replace(&kept, &content, SECRET)?;
        fs::remove_file(&link).map_err(|error| failed("remove", &link, &error))?;
    }
    changes.link(&link, &schedule)
}

/// Removes the link to the cluster's backup schedule, and puts back the file that it has replaced.
pub(crate) fn unlink_schedule(changes: &mut Changes<'_>) -> CommandResult {
    let paths = &changes.host().paths;
    let [link, kept] = own_files(paths);
    if !fs::read_link(&link).is_ok_and(|target| target == paths.pve(schedule::FILE)) {
        return Ok(());
    }
    match files::read(&kept)? {
        Some(content) => changes.put(&link, &content, PUBLIC)?,
        None => changes.absent(&link)?,
    }
    changes.absent(&kept)
}
