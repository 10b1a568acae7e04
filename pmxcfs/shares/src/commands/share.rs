//! `pmxcfs share` and `unshare`.
//!
//! The watch takes the first turn like any other, and `share` waits for it. So an interrupted `share` leaves a watch
//! that finishes the work.

use std::{
    fs,
    io::Write,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use corosync_os::text::ShellCommand;
use pmxcfs_client::{clock, messages::waiting};
use pmxcfs_core::memdb::VIRTUAL_NAMES;

use super::{adopt::Adoption, shares::POLL};
use crate::{
    cluster::{
        locks::{watch_of, watch_unit},
        take_lock,
    },
    copy::{LocalCopy, place},
    files::{Listing, remove, rules::Rules},
    host::{
        Host,
        settings::{Disk, Settings},
        share::LocalShare,
    },
    in_one_line,
    options::{STAY_UP, ShareOptions},
    records::{Record, Records},
    say,
    source::{Kind, Source, revision::store::Store},
    systemd::{
        systemctl::{PROMPT, systemctl},
        unit::{self, Unit},
    },
    turn::{group::Group, service::Service},
    view::{Snapshot, State, stop_sentence},
};

/// Gives a service on this node a copy of its directory, and waits for the first turn.
///
/// # Errors
/// If the copy cannot be made there, or the turn fails; nothing is changed then.
pub fn share(options: &ShareOptions, out: &mut dyn Write) -> Result<()> {
    share_on(&Host::real(&options.mountpoint)?, options, out).map_err(in_one_line)
}

fn share_on(host: &Host, options: &ShareOptions, out: &mut dyn Write) -> Result<()> {
    let (name, mountpoint) = (&options.name, &options.mountpoint);
    host.cluster.check_writable()?;
    let shared = mountpoint.join(name);
    let source = Source::find(&*host.cluster, name)?;
    ensure!(
        name != "nodes"
            && !VIRTUAL_NAMES.contains(&name.as_bytes())
            && !matches!(source, Source::OtherFile(..)),
        "'{}' cannot be shared; use a directory of your own",
        shared.display()
    );
    let mut before = Before::find(&host.disk, name, &options.directory, &shared)?;
    check_directory(&host.disk, name, &before, &shared)?;
    if !options.adopt {
        check_unused(host, name, &before, &source)?;
    }
    let settings = settings_of(options, &before.directory);
    let service = Service::new(host, LocalShare::new(host, name, settings.clone()), STAY_UP);
    for unit in &settings.units {
        ensure!(
            Unit::query(&format!("{unit}.service"))?.get("LoadState") != "not-found",
            "there is no unit '{unit}.service'; install it, or use --unit or --no-unit"
        );
    }

    let dropped = before
        .settings
        .as_ref()
        .map(|old| old.dropped_by(&settings));
    if let Some(dropped) = dropped.filter(|dropped| !dropped.is_empty()) {
        say(&format!(
            "note: {name} no longer has {}; to keep an option, give it again",
            dropped.join(", ")
        ));
    }
    let mut adoption = Adoption::new(host, options, &before.directory)?;
    adoption.confirm(host, options, !options.dry_run, out)?;
    if options.dry_run {
        return Ok(writeln!(out, "nothing was changed")?);
    }

    let locks = take_lock(&*host.cluster, name)?;
    let stopped_here = check_rollout(host, name, &before)?;
    if Source::find(&*host.cluster, name)? != adoption.source {
        // All nodes would wait for the answer to a question now.
        adoption = Adoption::new(host, options, &before.directory)?;
        adoption.confirm(host, options, false, out)?;
    }
    before.is_adopted = adoption.deploy(host, name)?;
    let started = start(host, name, &settings, &before).and_then(|()| match stopped_here {
        Some(record) => Records::new(name).fail(&*host.cluster, &record.into_retry()),
        None => Ok(()),
    });
    drop(locks);
    let state = match started.and_then(|()| await_first_turn(host, name)) {
        Ok(state) => state,
        Err(error) => {
            say(&format!("{error:#}"));
            before.restore(host, name, &settings)?;
            bail!("{}", before.summary(name));
        }
    };
    report_success(&service, name, &before.directory, &shared, state, out)
}

fn report_success(
    service: &Service,
    name: &str,
    directory: &Path,
    shared: &Path,
    state: State,
    out: &mut dyn Write,
) -> Result<()> {
    warn_of_mount_paths(shared, directory)?;
    if !service.has_check()? {
        say(&format!(
            "warning: {name} has no check, so only a reload can find a mistake; --check adds one"
        ));
    }
    if state == State::Stopped {
        say(&format!("{name} is stopped, and stays so"));
    }
    let directory = directory.display();
    if Kind::find(shared, true) == Kind::Deployed {
        let deploy = ShellCommand::new("pmxcfs deploy")
            .arg(name)
            .words("DIRECTORY");
        return Ok(writeln!(
            out,
            "'{directory}' has the deployed files; make all changes with {deploy}"
        )?);
    }
    let shared = shared.display();
    Ok(writeln!(
        out,
        "'{directory}' is a copy of '{shared}'; make all changes in '{shared}'"
    )?)
}

fn settings_of(options: &ShareOptions, directory: &Path) -> Settings {
    let mut units = options.unit.clone();
    if units.is_empty() && !options.no_unit {
        units.push(options.name.clone());
    }
    Settings {
        directory: Some(directory.to_owned()),
        restart: options.restart,
        units,
        check: options.check.clone(),
        probe: options.probe.clone(),
        timeout: options.timeout,
        ..Settings::default()
    }
}

/// What `share` has found, and returns to if the first turn fails.
struct Before {
    /// The path of the copy, without symbolic links.
    directory: PathBuf,
    settings: Option<Settings>,
    is_enabled: bool,
    is_running: bool,
    had_directory: bool,
    had_files: bool,
    had_shared: bool,
    /// Whether this command has made the directory's files the first deploy.
    is_adopted: bool,
}

impl Before {
    fn find(disk: &Disk, name: &str, typed: &Path, shared: &Path) -> Result<Self> {
        let directory = place::resolve(typed)?;
        let parent = pmxcfs_client::files::directory_of(&directory).metadata();
        parent.with_context(|| format!("cannot create '{}'", typed.display()))?;
        let watch = Unit::query(&watch_unit(name))?;
        Ok(Self {
            settings: disk.load(name)?,
            is_enabled: watch.get("UnitFileState") == "enabled",
            is_running: watch.state() != unit::State::Off,
            had_directory: directory.exists(),
            had_files: fs::read_dir(&directory).is_ok_and(|mut entries| entries.next().is_some()),
            had_shared: shared.exists(),
            is_adopted: false,
            directory,
        })
    }

    /// Whether the service has been running with the files in the mount.
    fn is_takeover(&self) -> bool {
        self.is_running && self.settings.is_none()
    }

    fn restore(&self, host: &Host, name: &str, tried: &Settings) -> Result<()> {
        stop_watch(host, name, tried)?;
        match &self.settings {
            // The node stays in the share, so its failure still keeps the files from the others.
            Some(settings) => host.disk.save(name, settings)?,
            None => {
                withdraw(host, name)?;
                host.disk.forget(name, tried)?;
            }
        }
        if self.settings.is_none() && !self.had_directory && !self.is_takeover() {
            remove(&self.directory)?;
        }
        if self.is_adopted {
            let _locks = take_lock(&*host.cluster, name)?;
            // Other nodes may have joined the share meanwhile.
            let snapshot = Snapshot::read(&*host.cluster, name)?;
            if snapshot.reports().all(|(node, _)| node == host.node) {
                host.cluster.remove(name.as_bytes())?;
                Store::new(&*host.cluster, name).clear()?;
                Records::new(name).history().remove(&*host.cluster)?;
            }
        } else if !self.had_shared {
            // This fails if somebody has saved a file there meanwhile.
            fs::remove_dir(host.cluster.shared(name)).ok();
        }
        if !self.is_enabled {
            control_watch("disable", name)?;
        }
        if self.settings.is_some() {
            retry_own_failure(host, name)?;
        }
        if self.is_running {
            control_watch("start", name)?;
        }
        Ok(())
    }

    fn summary(&self, name: &str) -> String {
        if self.is_takeover() {
            let directory = self.directory.display();
            format!(
                "{name} is watched without a copy, as before; '{directory}' keeps its files, in case {name} reads them"
            )
        } else {
            "nothing was changed".to_owned()
        }
    }
}

/// The directory will belong to the watch, which deletes whatever is not shared.
fn check_directory(disk: &Disk, name: &str, before: &Before, shared: &Path) -> Result<()> {
    let (directory, shown) = (&before.directory, before.directory.display());
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "/-_.@+".contains(ch);
    ensure!(
        directory
            .to_str()
            .is_some_and(|path| path.chars().all(is_plain)),
        "the path of a copy can have only letters, digits and / - _ . @ +"
    );
    ensure!(
        !before.had_directory || directory.is_dir(),
        "'{shown}' is not a directory"
    );
    let mut taken = vec![
        pmxcfs_client::files::directory_of(shared).canonicalize()?,
        disk.state.clone(),
        disk.settings.clone(),
    ];
    for other in disk.names()?.iter().filter(|other| *other != name) {
        taken.extend(disk.load(other)?.and_then(|settings| settings.directory));
    }
    if let Some(taken) = taken
        .iter()
        .find(|taken| taken.starts_with(directory) || directory.starts_with(taken))
    {
        bail!(
            "'{shown}' overlaps '{}'; use a new directory, such as /etc/{name}/cluster",
            taken.display()
        );
    }
    if let Some(old) = before
        .settings
        .as_ref()
        .and_then(|settings| settings.directory.as_ref())
    {
        let unshare = ShellCommand::new("pmxcfs unshare").arg(name);
        ensure!(
            old == directory,
            "{name} has its copy in '{}'; to move it, run {unshare} first",
            old.display()
        );
    }
    Ok(())
}

/// Fails if the directory has files of its own. A copy that `unshare` has left can be used again.
fn check_unused(host: &Host, name: &str, before: &Before, source: &Source) -> Result<()> {
    let is_copy = before
        .settings
        .as_ref()
        .is_some_and(|settings| settings.directory.is_some());
    if is_copy || !before.had_files {
        return Ok(());
    }
    let shared = source
        .load(&*host.cluster, name)?
        .list(&mut |_, _, _| Ok(()))?;
    let advice = match source {
        Source::Directory(shared) => format!(
            "move its files to '{}', or use a new directory",
            shared.display()
        ),
        _ => "use a new directory".to_owned(),
    };
    ensure!(
        Listing::read(&before.directory)?.digest(name) == shared.digest(name),
        "'{}' is not empty; {advice}, or take it over with --adopt",
        before.directory.display()
    );
    Ok(())
}

/// Fails if the current files have failed on another node, or may have. If they have on this one, other options may
/// help, so this returns the record of that turn.
fn check_rollout(host: &Host, name: &str, before: &Before) -> Result<Option<Record>> {
    let (cluster, retry) = (
        &*host.cluster,
        ShellCommand::new("pmxcfs shares retry").arg(name),
    );
    let (snapshot, mut has_stopped_here) = (Snapshot::read(cluster, name)?, false);
    for node in snapshot.view(cluster)?.nodes {
        let why = match node.state {
            State::Failed => &node.detail,
            // This command has the lock, so no turn is under way.
            State::InTurn | State::Unfinished => "its turn is unfinished",
            _ => continue,
        };
        ensure!(
            node.node == host.node && before.settings.is_some(),
            "{}: {why}; correct the files, or run {retry}",
            stop_sentence(name, &node.node)
        );
        has_stopped_here = true;
    }
    Ok(snapshot
        .turns
        .begun
        .or(snapshot.turns.failed)
        .filter(|_| has_stopped_here))
}

/// The caller has the lock, so the watch that this replaces is not in a turn.
fn start(host: &Host, name: &str, settings: &Settings, before: &Before) -> Result<()> {
    let shared = host.cluster.shared(name);
    control_watch("stop", name)?;
    Records::new(name)
        .report(&host.node)
        .remove(&*host.cluster)?;
    if !shared.exists() {
        fs::create_dir(&shared).with_context(|| format!("cannot create '{}'", shared.display()))?;
    }
    let copy = LocalCopy::new(&before.directory, &host.disk.state.join(name));
    if before.settings.is_none() {
        copy.versions.forget()?;
    }
    copy.prepare()?;
    if shared.is_dir() {
        copy.create_missing(&Rules::default())?;
    }
    if before.is_takeover() && shared.is_dir() {
        // If the first turn goes back, the service must find the files that it has been running with.
        let staged = copy.versions.stage(&Rules::default(), |visit| {
            Listing::read_shared(&shared, visit)
        })?;
        copy.begin_trial(staged, None)?;
        copy.versions.accept(0)?;
    }
    copy.versions.forget_proof()?;
    host.disk.save(name, settings)?;
    control_watch("enable", name)?;
    control_watch("start", name)
}

/// Returns the state of this node once it has the current files.
fn await_first_turn(host: &Host, name: &str) -> Result<State> {
    let cluster = &*host.cluster;
    let _waiting = waiting(&format!("this node to take the files of {name}"));
    loop {
        clock::pause(POLL);
        let log = ShellCommand::new("journalctl -u").arg(watch_of(name));
        let watch = Unit::query(&watch_unit(name))?;
        ensure!(
            watch.state() == unit::State::Up,
            "the rollout service has exited; {log} says why"
        );
        let view = Snapshot::read(cluster, name).and_then(|snapshot| snapshot.view(cluster));
        // The watch outlasts a restart of the daemon, and so does this.
        for node in view.map(|view| view.nodes).unwrap_or_default() {
            match node.state {
                State::Failed => bail!("the files have failed on {}: {}", node.node, node.detail),
                _ if node.node != host.node => {}
                State::Blocked => bail!("{}", node.detail),
                State::Current | State::Stopped | State::Down if node.has_present_files => {
                    return Ok(node.state);
                }
                _ => {}
            }
        }
    }
}

fn warn_of_mount_paths(shared: &Path, copy: &Path) -> Result<()> {
    let (needle, mut found) = (shared.as_os_str().as_bytes(), Vec::new());
    Listing::read_with(copy, |path, _, data| {
        if data.windows(needle.len()).any(|window| window == needle) {
            found.push(path.to_owned());
        }
        Ok(())
    })?;
    if let Some(first) = found.iter().min() {
        let more = match found.len() - 1 {
            0 => String::new(),
            more => format!(" (and {more} more)"),
        };
        say(&format!(
            "warning: '{}'{more} mentions '{}', which is unchecked and can be missing; write '{}' instead",
            first.display(),
            shared.display(),
            copy.display()
        ));
    }
    Ok(())
}

/// Stops sharing a service on this node. Its copy and the service stay as they are.
///
/// # Errors
/// If the service is not shared here, or its watch cannot be stopped.
pub fn unshare(mountpoint: &Path, name: &str, out: &mut dyn Write) -> Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "only root can do that: use sudo"
    );
    let watch = Unit::query(&watch_unit(name))?;
    let is_watched = watch.get("UnitFileState") == "enabled" || watch.state() != unit::State::Off;
    let host = &Host::real(mountpoint)?;
    let report = host
        .cluster
        .read(&Records::new(name).report(&host.node).path);
    let is_listed = report.is_ok_and(|report| !report.is_empty());
    let settings = host.disk.load(name)?;
    ensure!(
        settings.is_some() || is_watched || is_listed,
        "this node does not share '{name}'; 'pmxcfs shares' lists the services"
    );
    let settings = settings.unwrap_or_else(|| Settings::without_copy(name));
    control_watch("disable", name)?;
    stop_watch(host, name, &settings)?;
    withdraw(host, name)?;
    host.disk.forget(name, &settings)?;
    writeln!(
        out,
        "this node no longer follows '{}'",
        mountpoint.join(name).display()
    )?;
    if let Some(directory) = &settings.directory {
        writeln!(
            out,
            "'{}' keeps its files, and is yours to change or delete",
            directory.display()
        )?;
    }
    Ok(())
}

/// Stops the watch, and ends a turn that this has interrupted.
fn stop_watch(host: &Host, name: &str, settings: &Settings) -> Result<()> {
    control_watch("stop", name)?;
    end_turn(host, LocalShare::new(host, name, settings.clone()))
}

/// The earlier options may work where the new ones have failed. This node tries them before any other follows.
fn retry_own_failure(host: &Host, name: &str) -> Result<()> {
    let (cluster, records) = (&*host.cluster, Records::new(name));
    if cluster.check_writable().is_err() {
        return Ok(());
    }
    let _locks = take_lock(cluster, name)?;
    let own = records
        .failed
        .read(cluster)?
        .filter(|failed| failed.node == host.node);
    own.map_or(Ok(()), |failed| {
        records.failed.write(cluster, &failed.into_retry())
    })
}

/// Removes what this node has told the others.
fn withdraw(host: &Host, name: &str) -> Result<()> {
    let cluster = &*host.cluster;
    if cluster.check_writable().is_err() {
        let again = ShellCommand::new("pmxcfs unshare").arg(name);
        say(&format!(
            "warning: the other nodes still list this one; run {again} when it has quorum"
        ));
        return Ok(());
    }
    let _locks = take_lock(cluster, name)?;
    Records::new(name).withdraw(cluster, &host.node)
}

fn end_turn(host: &Host, share: LocalShare) -> Result<()> {
    if !share.is_on_trial() {
        return Ok(());
    }
    // `unshare` is the way out of such a place.
    if let Err(error) = share.check_place() {
        say(&format!(
            "warning: the copy keeps the files of an unfinished turn: {error:#}"
        ));
        return Ok(());
    }
    let group = Group::of(host, &share)?;
    let claim = group.claim()?;
    claim.put_back()?;
    if let Err(error) = claim.go_back(&mut Service::new(host, share, STAY_UP)) {
        say(&format!("warning: {error:#}"));
    }
    Ok(())
}

fn control_watch(verb: &str, name: &str) -> Result<()> {
    let unit = watch_unit(name);
    // A start waits for the service, and a stop for the files to be put back.
    let done = systemctl(&[verb, "--", &unit], PROMPT * 10);
    done.map(drop)
        .with_context(|| format!("cannot {verb} {unit}"))
}
