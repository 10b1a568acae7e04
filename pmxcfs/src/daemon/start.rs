//! Startup and shutdown sequence of the daemon.

use std::{
    fs::{self, DirBuilder, OpenOptions, Permissions},
    io::{self, Write as _},
    os::fd::AsFd as _,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use corosync_client::qb;
use corosync_os::background::Parent;
use corosync_os::file::{self, Durability};
use corosync_os::limits::raise_descriptor_limit;
use corosync_os::watchdog;
use nix::{
    sys::{
        eventfd::{EfdFlags, EventFd},
        stat::{Mode, umask},
    },
    unistd::{Gid, geteuid},
};
use pmxcfs_client::{address, clock, conf_check, files::sidecar, report, runtime, watch};
use pmxcfs_core::{
    cluster_id::counts_without_id,
    confwatch::check,
    dcdb::{Backend, Observer, commit::Summary, offline_storage},
    layout::CONF,
    memdb::Tree,
};
use pmxcfs_store::{
    database::{self, InstanceLock, Scrubber, SqliteStorage, Store},
    history::{History, Limits},
};

use super::{
    logging::LogControl,
    own_address::OwnAddress,
    signals::{ShutdownReason, Signals},
    texts::Texts,
};
use crate::{
    cli::Cli,
    cluster::{
        ClusterDb, ClusterOptions, StatusService, abandoned_at_boot, take_handover, write_report,
    },
    cluster_id, confwatch,
    fs::{Access, Fs, FsConfig},
    fuse::{self, MountConfig},
    metrics::{self, METRICS},
    rrd,
    service::{self, Listening, Service},
    standalone::LocalDb,
    watch::Notifier,
};

/// How long to wait for another instance to exit.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Set by the units. The flag outlasts the daemon, and only their packages remove it again.
const PROTECT_VARIABLE: &str = "PMXCFS_PROTECT_MOUNTPOINT";

/// Name of the [`RestartFlag`].
const RESTART_FLAG: &str = "cfs-restart-flag";

/// Where status keys are kept during a restart.
const SAVED_KEYS: &str = "status-keys";

/// Logged before the daemon detaches, so it reaches the terminal too.
const LOCAL_MODE: &str = "changes stay on this node until it returns to the cluster, and are merged \
    then; changes of files that the cluster has changed too, and deletions of corosync.conf or of \
    other members' guests, are not applied but listed by 'pmxcfs conflicts'";

/// Runs the daemon until a signal stops it. Notifies `parent` when the file system is served.
///
/// # Errors
/// If the daemon cannot start, or another process unmounts the file system.
pub fn run(cli: &Cli, log: LogControl, mut parent: Parent) -> Result<()> {
    if !geteuid().is_root() {
        bail!("only root can mount the file system: start it with sudo, or as a system service");
    }
    let cli = &cli
        .with_absolute_paths()
        .context("cannot find the current directory")?;
    std::env::set_current_dir("/").context("cannot change to /")?;
    let name = address::node_name()?;
    let gid = address::group_id(&cli.group)?;
    umask(Mode::from_bits_truncate(0o027));
    let signals = Signals::take().context("cannot take over signals")?;
    make_folder(&cli.database_dir, None)?;
    make_folder(&cli.runtime_dir, Some(gid))?;
    let lock = lock(cli)?;
    let flag = RestartFlag(cli.runtime_dir.join(RESTART_FLAG));
    remove_shared_memory(&cli.pid_path());
    raise_descriptor_limit();
    let start = lock.start_time(clock::unix_seconds_u32());
    let (storage, tree) = open_database(cli, &name)?;
    let conf = conf_in_force(cli, &tree).filter(|_| !cli.local);
    let address = OwnAddress::choose(&name, conf.as_deref())?;
    let status = Arc::new(address.status(start));
    let keys = cli.runtime_dir.join(SAVED_KEYS);
    restore_keys(&status, &keys);
    let archive = rrd::Archive::start(rrd::Options::default())
        .context("cannot start the thread for statistics")?;
    status.archive_rrd(archive.samples());
    let scrubber = storage.scrubber();
    let database = Database::start(cli, tree, storage, &status, &name)?;
    address.follow(Arc::clone(&status), &database.backend())?;

    let texts = Arc::new(Texts {
        status: Arc::clone(&status),
        log: Arc::new(log),
    });
    let file_system = Fs::new(FsConfig {
        backend: database.backend(),
        status: texts,
        node: name.clone(),
        gid: gid.as_raw(),
        clock: clock::unix_seconds_u32,
    });
    let file_system = database.adapt(file_system, cli.local);
    let history = start_history(cli, &name, &database, scrubber);
    let notifier = Notifier::new().context("cannot prepare for watchers")?;
    database.observe(&file_system, history.as_ref(), &notifier);
    // A program that has waited for the mount expects the service too, and the other way round.
    let options = service::Options::new(gid.as_raw());
    let clients = Listening::beside(options, Arc::clone(&status), Arc::clone(&file_system));
    let (session, unmounted) = mount(cli, Arc::clone(&file_system))?;
    let service = serve_clients(clients);
    serve_watchers(cli, Arc::clone(file_system.access()), notifier, &database);
    metrics::serve(&cli.runtime_dir.join(runtime::METRICS_SOCKET), cli.metrics);
    drop(flag);
    write_pid(&cli.pid_path())?;
    parent.ready().context("cannot detach from the terminal")?;
    // systemd's own watchdog would also end a daemon that is merely paused.
    notify(&[sd_notify::NotifyState::WatchdogUsec(0)]);
    notify(&[sd_notify::NotifyState::Ready]);
    tracing::info!("serving '{}'", cli.mountpoint.display());

    let end = signals
        .wait(unmounted.as_fd())
        .context("cannot wait for signals")?;
    save_keys(&status, &keys);
    stop(cli, gid, service, session, &database)?;
    drop(history);
    drop(lock);
    drop(archive);
    conclude(cli, end)
}

fn conclude(cli: &Cli, end: ShutdownReason) -> Result<()> {
    match end {
        ShutdownReason::Signal(signal) => {
            tracing::info!("exit proxmox configuration filesystem ({signal})");
            Ok(())
        }
        ShutdownReason::Unmounted => bail!(
            "'{}' was unmounted by another process; start the daemon again to mount it",
            cli.mountpoint.display()
        ),
    }
}

/// Mounts the file system. The descriptor becomes readable if another process unmounts it.
fn mount(cli: &Cli, file_system: Arc<Fs>) -> Result<(fuse::Session, Arc<EventFd>)> {
    fuse::clear_stale_mount(&cli.mountpoint).with_context(|| {
        format!(
            "cannot clear the stale mount at '{}'",
            cli.mountpoint.display()
        )
    })?;
    make_folder(&cli.mountpoint, None)?;
    let config = MountConfig {
        threads: cli.threads.into(),
        ..MountConfig::new(&cli.mountpoint)
    };
    let unmounted = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
    let on_unmount = {
        let unmounted = Arc::clone(&unmounted);
        move || {
            if let Err(error) = unmounted.write(1) {
                tracing::error!("cannot note that the mount is gone: {error}");
            }
        }
    };
    let session = match prepare_default_mountpoint(&cli.mountpoint) {
        true => fuse::mount_over(&config, file_system, on_unmount),
        false => fuse::mount(&config, file_system, on_unmount),
    };
    let session =
        session.with_context(|| format!("cannot mount '{}'", cli.mountpoint.display()))?;
    Ok((session.abort_on_death(), unmounted))
}

/// Clears the bare `/etc/pve`, so that stray files do not keep the node down. Returns `false` for any other
/// directory, and for another mount: their files may be there on purpose.
fn prepare_default_mountpoint(path: &Path) -> bool {
    if path != Path::new("/etc/pve") || fuse::bare::is_covered(path) {
        return false;
    }
    fuse::bare::move_strays(path, clock::unix_seconds());
    if std::env::var_os(PROTECT_VARIABLE).is_some_and(|value| value == "1")
        && let Err(error) = fuse::bare::set_immutable(path, true)
    {
        tracing::info!(
            "cannot make '{}' immutable ({error}): writes while it is not mounted will not fail",
            path.display()
        );
    }
    true
}

/// Restores the status keys of the last daemon, if it exited cleanly since the host was booted.
fn restore_keys(status: &StatusService, path: &Path) {
    let Ok(saved) = fs::read(path) else {
        return;
    };
    // They will be outdated at the next start.
    let removed = remove_if_there(path);
    let restored = status.restore_keys(saved.into());
    if let Err(error) = removed.and(restored.context("they are damaged")) {
        tracing::warn!("status keys in '{}': {error:#}", path.display());
    }
}

fn save_keys(status: &StatusService, path: &Path) {
    if let Err(error) = fs::write(path, status.saved_keys()) {
        tracing::warn!("cannot save status keys in '{}': {error}", path.display());
    }
}

/// Starts to record the history of all files. Files are served without it, too.
fn start_history(
    cli: &Cli,
    node: &str,
    database: &Database,
    scrubber: Scrubber,
) -> Option<History> {
    let limits = Limits {
        size: u64::from(cli.history_size) << 20,
        age: u64::from(cli.history_days) * 86_400,
    };
    let path = cli.database_dir.join(database::DB_FILE);
    if limits.size == 0 {
        return None;
    }
    History::start(&path, limits)
        .inspect(|history| history.answer_as(node, &cli.mountpoint, &database.backend(), scrubber))
        .and_then(|history| match database {
            Database::Cluster(_) => history.share().map(|()| history),
            Database::Local(_) => Ok(history),
        })
        .inspect_err(|error| tracing::error!("cannot keep a history of files: {error}"))
        .ok()
}

/// Starts the service for local clients. Files are served without it, too.
fn serve_clients(clients: io::Result<Listening>) -> Option<Service> {
    clients
        .and_then(Listening::serve)
        .inspect_err(|error| tracing::error!("cannot serve local clients: {error}"))
        .ok()
}

/// Starts to serve `pmxcfs watch`. Files are served without it, too.
fn serve_watchers(cli: &Cli, access: Arc<Access>, notifier: Arc<Notifier>, database: &Database) {
    let socket = cli.runtime_dir.join(watch::SOCKET);
    if let Err(error) = notifier.serve(&socket, access, database.backend().snapshot()) {
        tracing::error!(
            "cannot serve 'pmxcfs watch' on '{}': {error}",
            socket.display()
        );
    }
}

/// Removes the memory that a killed daemon shared with its clients.
fn remove_shared_memory(pid_path: &Path) {
    let text = fs::read_to_string(pid_path).unwrap_or_default();
    let Ok(pid) = text.trim().parse::<i32>() else {
        return;
    };
    if !Path::new("/proc").join(pid.to_string()).exists()
        && let Err(error) = qb::remove_leftovers(Path::new(service::SHARED_MEMORY), pid)
    {
        tracing::debug!("cannot remove the shared memory of process {pid}: {error}");
    }
}

/// Tells clients that the daemon will be back shortly, so that they wait for it. Removed once it
/// serves them, and also if it cannot start: they would wait for nothing.
struct RestartFlag(PathBuf);

impl Drop for RestartFlag {
    fn drop(&mut self) {
        if let Err(error) = remove_if_there(&self.0) {
            tracing::warn!("{error:#}");
        }
    }
}

/// Stops all parts in an order in which none waits for one that is gone.
fn stop(
    cli: &Cli,
    gid: Gid,
    service: Option<Service>,
    session: fuse::Session,
    database: &Database,
) -> Result<()> {
    notify(&[sd_notify::NotifyState::Stopping]);
    let flag = cli.runtime_dir.join(RESTART_FLAG);
    if let Err(error) = write_restart_flag(&flag, gid) {
        tracing::warn!("cannot create '{}': {error}", flag.display());
    }
    tracing::info!("teardown filesystem");
    if let Some(service) = service {
        service.stop();
    }
    session.publish_temporaries();
    database.refuse();
    session.unmount();
    database.stop();
    // A copy of this daemon's own `.members` shows less than its record does.
    take_handover(&cli.runtime_dir);
    remove_if_there(&cli.pid_path())
}

fn make_folder(path: &Path, gid: Option<Gid>) -> Result<()> {
    match DirBuilder::new().recursive(true).mode(0o750).create(path) {
        Ok(()) => {}
        Err(error) => bail!("cannot create directory '{}': {error}", path.display()),
    }
    if let Some(gid) = gid {
        chown(path, Some(0), Some(gid.as_raw()))
            .with_context(|| format!("cannot give '{}' to the group", path.display()))?;
    }
    Ok(())
}

fn lock(cli: &Cli) -> Result<InstanceLock> {
    let waiting = |holder: Option<u32>| {
        if let Some(pid) = holder {
            fuse::abort_killed(pid, &cli.mountpoint);
        }
        let by = holder.map_or_else(String::new, |pid| format!(" by process {pid}"));
        tracing::warn!(
            "the database is locked{by}; waiting {} seconds for it to end",
            LOCK_TIMEOUT.as_secs()
        );
    };
    InstanceLock::acquire(&cli.database_dir, LOCK_TIMEOUT, waiting)
        .context("unable to acquire pmxcfs lock")
}

fn open_database(cli: &Cli, name: &str) -> Result<(SqliteStorage, Tree)> {
    let options = database::Options {
        host_conf: Some(cli.corosync_conf.clone()),
        ..database::Options::default()
    };
    let now = clock::unix_seconds_u32();
    let opened = Store::open_with(&cli.database_dir, now, options).with_context(|| {
        format!(
            "memdb_open failed - unable to open database in '{}'",
            cli.database_dir.display()
        )
    })?;
    let (mut store, mut tree) = (opened.store, opened.tree);
    for issue in &opened.issues {
        tracing::warn!("database: {issue}; loaded anyway, 'pmxcfs repair' corrects it");
    }
    for note in &opened.notes {
        tracing::warn!("database: {note}");
    }
    match fs::read(&cli.corosync_conf) {
        Ok(content)
            if !cli.local && conf_of(&tree).is_none() && conf_check::is_example(&content) =>
        {
            let path = cli.corosync_conf.display().to_string();
            let advice = conf_check::advice_on_example(&path);
            let text = format!("'{path}' is the example of Debian's package corosync: {advice}");
            if is_empty(&tree) {
                anyhow::bail!("{text}, and start pve-cluster again");
            }
            tracing::warn!("{text}");
        }
        Ok(content) if is_empty(&tree) && !cli.local => {
            check(&content, None, name).with_context(|| {
                format!(
                    "cannot import '{}': correct or remove it, or start with --local",
                    cli.corosync_conf.display()
                )
            })?;
            let now = clock::unix_seconds_u32();
            store
                .import_conf(&mut tree, &Bytes::from(content), now)
                .with_context(|| format!("cannot import '{}'", cli.corosync_conf.display()))?;
            tracing::info!("imported '{}'", cli.corosync_conf.display());
        }
        Ok(_)
            if !cli.local && confwatch::deleted_in_cluster(&tree, &cli.corosync_conf).is_some() =>
        {
            tracing::error!(
                "corosync.conf was deleted in the cluster; this node stays a member with '{}': copy \
                 that file to '{}', or remove it and restart to make this node standalone",
                cli.corosync_conf.display(),
                cli.mountpoint.join(CONF).display()
            );
        }
        Ok(_) if !cli.local && conf_of(&tree).is_none() => tracing::warn!(
            "'{}' exists, but the database has no corosync.conf: this node is standalone; if it \
             is a member, 'systemctl stop pve-cluster', 'mv {}/config.db* /root/', then 'systemctl \
             start pve-cluster' fetches the cluster's files",
            cli.corosync_conf.display(),
            cli.database_dir.display()
        ),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!("cannot read '{}': {error}", cli.corosync_conf.display()),
    }
    Ok((
        SqliteStorage::new(store, cli.database_dir.join("backup")),
        tree,
    ))
}

/// Whether nothing but the ID was ever stored; also true after an interrupted first start.
fn is_empty(tree: &Tree) -> bool {
    counts_without_id(tree) == (1, 0)
}

fn conf_of(tree: &Tree) -> Option<Bytes> {
    tree.file(CONF.as_bytes())
}

/// The configuration of the cluster of which this node is a member.
fn conf_in_force(cli: &Cli, tree: &Tree) -> Option<Bytes> {
    conf_of(tree).or_else(|| confwatch::deleted_in_cluster(tree, &cli.corosync_conf))
}

/// The database of a standalone node or of a cluster member.
enum Database {
    Local(Arc<LocalDb>),
    Cluster(Arc<ClusterDb>),
}

impl Database {
    fn start(
        cli: &Cli,
        tree: Tree,
        storage: SqliteStorage,
        status: &Arc<StatusService>,
        name: &str,
    ) -> Result<Self> {
        let conf = conf_in_force(cli, &tree);
        if cli.local && conf.is_some() {
            tracing::info!("forcing local mode (although corosync.conf exists)");
            tracing::warn!("{LOCAL_MODE}");
        }
        let report = cli.runtime_dir.join(report::FILE);
        if conf.is_none() || cli.local {
            // A later daemon must not take the locks that are granted here for abandoned.
            abandoned_at_boot(&cli.runtime_dir, &tree);
            let storage = offline_storage(&tree, Box::new(storage), getrandom::u64()?)
                .context("cannot read the lineage of the database")?;
            let mode = if conf.is_some() {
                "local"
            } else {
                "standalone"
            };
            write_report(&report, mode, &Summary::default(), None, &[]);
            METRICS.quorate.set(1);
            METRICS.members.set(1);
            // A member that has lost its database gets the cluster's ID, once it has imported its configuration.
            let is_member = conf.is_some() || is_empty(&tree) && cli.corosync_conf.exists();
            let database = LocalDb::new(tree, storage);
            if !is_member {
                cluster_id::ensure(&database);
            }
            return Ok(Self::Local(Arc::new(database)));
        }
        let options = ClusterOptions {
            node_name: name.to_owned(),
            host_conf: cli.corosync_conf.clone(),
            alive: watchdog::turn,
        };
        watchdog::start(|text| tracing::error!("{text}")).context("cannot start the watchdog")?;
        let (storage, status) = (Box::new(storage), Arc::clone(status));
        let cluster = ClusterDb::start(tree, storage, status, options, Some(&cli.runtime_dir))
            .context("cannot start the threads of the cluster")?;
        cluster.report_to(report);
        Ok(Self::Cluster(Arc::new(cluster)))
    }

    fn backend(&self) -> Arc<dyn Backend> {
        match self {
            Self::Local(database) => Arc::clone(database) as Arc<dyn Backend>,
            Self::Cluster(database) => Arc::clone(database) as Arc<dyn Backend>,
        }
    }

    /// Tells the file system whether there are other nodes, and whether local mode was asked for.
    fn adapt(&self, file_system: Fs, is_local: bool) -> Arc<Fs> {
        Arc::new(match self {
            Self::Local(_) if is_local => file_system.standalone().in_local_mode(),
            Self::Local(_) => file_system.standalone(),
            Self::Cluster(_) => file_system,
        })
    }

    /// Announces published trees; to the file system first, so that a watcher finds what it is told of.
    fn observe(&self, file_system: &Arc<Fs>, history: Option<&History>, notifier: &Arc<Notifier>) {
        let file_system = Arc::clone(file_system) as Arc<dyn Observer>;
        let recorder = history.map(History::observer);
        let observers: Vec<_> = [file_system, Arc::clone(notifier) as _]
            .into_iter()
            .chain(recorder)
            .collect();
        let observer = Arc::new(observers);
        match self {
            Self::Local(database) => database.observe(observer),
            Self::Cluster(database) => database.observe(observer),
        }
    }

    /// Answers callers that wait for other nodes, and rejects new changes.
    fn refuse(&self) {
        if let Self::Cluster(database) = self {
            database.refuse();
        }
    }

    fn stop(&self) {
        match self {
            Self::Local(database) => database.stop(),
            Self::Cluster(database) => database.stop(),
        }
    }
}

fn write_pid(path: &Path) -> Result<()> {
    let fill = |file: &mut fs::File| {
        writeln!(file, "{}", std::process::id())?;
        file.set_permissions(Permissions::from_mode(0o644))
    };
    file::replace(
        path,
        &sidecar(path, ".new"),
        0o644,
        Durability::Cached,
        fill,
    )
    .with_context(|| format!("cannot write '{}'", path.display()))
}

fn write_restart_flag(path: &Path, gid: Gid) -> io::Result<()> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o440)
        .open(path)?
        .flush()?;
    chown(path, Some(0), Some(gid.as_raw()))
}

fn remove_if_there(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove '{}'", path.display()))
        }
        _ => Ok(()),
    }
}

fn notify(states: &[sd_notify::NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!("cannot notify systemd: {error}");
    }
}
