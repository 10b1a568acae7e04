//! Startup and shutdown of the daemon, in Corosync's order so that both report the same first
//! problem.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::background::{self, Parent, Side};
use super::cli::{Cli, code};
use super::lock::{InstanceLock, LockError};
use super::process::{self, Scheduling};
use crate::clock;
use crate::config::hazard::{Programs, Verdict, hazards};
use crate::config::{Config, ConfigError, Host as _, Keys, Problem};
use crate::host::{ThisHost, installed};
use crate::load::{self, ReadError};
use crate::logging::{Log, Settings};
use crate::names::{Addresses, Names};
use crate::proto::node::{Node, NodeError, Service, ShutdownReason, Stored};
use crate::qb::{Options, Server, Stranger, remove_leftovers};
use crate::runtime::{ExitReason, Parts, Runtime, RuntimeError, Signals};
use crate::store::{StateStore, StoreError};
use crate::wire::NodeId;

const STATE_DIR: &str = "/var/lib/corosync";
/// Set by systemd.
const STATE_DIR_VARIABLE: &str = "STATE_DIRECTORY";
/// Directory of the client ring buffers.
const RINGS: &str = "/dev/shm";
/// Pause between attempts while the daemon cannot start without a name server, or without its sockets.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// How long a start waits for either. The service manager then starts the daemon again, but
/// holds up neither the boot nor `systemctl start` any longer.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long the service manager should wait for the next attempt, in microseconds.
const RETRY_TIMEOUT_US: u32 = 60_000_000;

/// Why the daemon exits early.
#[derive(Debug)]
struct Failure {
    code: u8,
    text: String,
}

impl Failure {
    fn new(code: u8, text: impl ToString) -> Self {
        Self {
            code,
            text: text.to_string(),
        }
    }
}

/// Runs the daemon, or checks the configuration. Returns the exit code.
#[must_use]
pub fn run(cli: &Cli) -> u8 {
    if cli.test {
        return match load::config(&cli.config, Names::for_test) {
            Ok(config) => match config.check_links() {
                Ok(()) if let Some(verdict) = other_encryption(&config) => {
                    complain(&format!("error: {verdict}\n"));
                    code::CONFIG
                }
                Ok(()) => {
                    mention_hazards(&cli.config);
                    judge(&config)
                }
                Err(error) => refuse(&ReadError::invalid(&cli.config, error)),
            },
            Err(error) => refuse(&error),
        };
    }
    // Must happen before the name lookup threads start.
    let parent = if cli.foreground {
        Parent::none()
    } else {
        match background::detach(code::FATAL) {
            Ok(Side::Parent(code)) => return code,
            Ok(Side::Daemon(parent)) => parent,
            Err(error) => {
                eprintln!("corosync-lite: cannot go to the background: {error}");
                return code::FORK;
            }
        }
    };
    let start = match Start::read(cli) {
        Ok(start) => start,
        Err(code) => return code,
    };
    let config = &start.config;
    let settings = Settings::read(&config.keys);
    // Until a background daemon serves, it can report errors on the terminal.
    let log = match Log::start(settings, true) {
        Ok(log) => log,
        Err(error) => {
            eprintln!("corosync-lite: cannot start logging: {error}");
            return code::LOGGING;
        }
    };
    let code = match serve(cli, &start, &log, parent) {
        Ok(code) => code,
        Err(failure) => {
            tracing::error!(target: "MAIN", "{}", failure.text);
            tracing::error!(
                target: "MAIN",
                "Corosync Cluster Engine exiting with status {}",
                failure.code
            );
            failure.code
        }
    };
    log.finish();
    code
}

/// Reports what a start would say about a readable configuration. Returns the exit code of that
/// start.
fn judge(config: &Config) -> u8 {
    for warning in &config.warnings {
        complain(&format!("warning: {warning}\n"));
    }
    let scheduling = scheduling(config).map(|_| ());
    match scheduling.and_then(|()| new_node(config, Stored::default()).map(|_| ())) {
        Ok(()) => 0,
        Err(failure) => {
            complain(&format!("error: {}\n", failure.text));
            failure.code
        }
    }
}

/// Why the installed Corosync does not encrypt as this daemon would. A node that switches between the
/// two would lose the ring.
fn other_encryption(config: &Config) -> Option<Verdict> {
    let hazards = Some(config.encryption_hazards()).filter(|it| !it.is_empty())?;
    let daemons = [
        ("the installed Corosync".to_owned(), installed("corosync")?),
        ("corosync-lite".to_owned(), Programs::parse("corosync-lite")),
    ];
    hazards.iter().find_map(|it| it.judge("", &daemons))
}

/// Other nodes read the same file, maybe with other programs.
fn mention_hazards(path: &Path) {
    let text = load::texts(path).map(|texts| texts.main);
    for hazard in hazards(&text.unwrap_or_default(), &|path| Some(path.is_dir())) {
        complain(&format!("warning: {hazard}\n"));
    }
}

/// Writes to standard error; a missing reader is ignored.
fn complain(text: &str) {
    crate::text::write(&mut std::io::stderr(), text).ok();
}

/// Reports an unusable configuration on the terminal and in the system log.
fn refuse(error: &ReadError) -> u8 {
    complain(&error.render());
    let settings = Settings::default();
    if Log::start(settings, false).is_ok() {
        tracing::error!(target: "MAIN", "{error}");
    }
    error.exit_code()
}

/// Everything needed to start the daemon.
struct Start {
    config: Config,
    /// Last known addresses of names without an answer.
    remembered: Addresses,
    last_names: Addresses,
}

impl Start {
    /// Reads the configuration, or reports why not and returns the exit code. Waits for a while if
    /// only a name server can tell which node this one is.
    fn read(cli: &Cli) -> Result<Self, u8> {
        let (until, mut is_told) = (clock::now() + PATIENCE, false);
        loop {
            let keys = load::keys(&cli.config, &ThisHost).map_err(|error| refuse(&error))?;
            let last_names = StateStore::last_names(&state_directory(cli, &keys));
            let names = Names::for_start(&keys, last_names.clone());
            let unresolved = unresolved_addresses(&keys, &names);
            let error = match Config::from_keys(keys, &names).and_then(Config::checked) {
                Ok(config) => {
                    return Ok(Self {
                        config,
                        remembered: names.remembered(),
                        last_names,
                    });
                }
                Err(error) if may_pass(&error, &unresolved) => error,
                Err(error) => return Err(refuse(&ReadError::invalid(&cli.config, error))),
            };
            if clock::now() >= until {
                refuse(&ReadError::invalid(&cli.config, error));
                complain(&format!(
                    "corosync-lite: cannot resolve '{}'; start the name server, or add the names to \
                     /etc/hosts\n",
                    unresolved.join("', '")
                ));
                return Err(code::FATAL);
            }
            if !std::mem::replace(&mut is_told, true) {
                eprintln!("corosync-lite: cannot start yet: {error}; waiting for a name server");
            }
            pause("waiting for a name server");
        }
    }

    /// Logs warnings.
    fn warn(&self) {
        for warning in &self.config.warnings {
            tracing::warn!(target: "MAIN", "{warning}");
        }
        for (name, addresses) in &self.remembered {
            let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
            tracing::warn!(
                target: "MAIN",
                "cannot resolve '{name}': using its last address {}; retrying",
                addresses.join(" ")
            );
        }
    }
}

/// Waits before the next attempt to start, and tells the service manager why.
#[expect(
    clippy::disallowed_methods,
    reason = "nothing says when a name server is there, or a socket is free"
)]
fn pause(status: &str) {
    notify(sd_notify::NotifyState::Status(status));
    notify(sd_notify::NotifyState::ExtendTimeoutUsec(RETRY_TIMEOUT_US));
    std::thread::sleep(RETRY_PAUSE);
}

/// Waits for a while if another user holds the socket of a service. A second daemon is reported later.
fn await_sockets() -> Result<(), Stranger> {
    let until = clock::now() + PATIENCE;
    let find = |service: Service| Stranger::holding(service.name());
    let mut reported = None;
    while let Some(stranger) = Service::ALL.into_iter().find_map(find) {
        if clock::now() >= until {
            return Err(stranger);
        }
        if reported.as_ref() != Some(&stranger) {
            tracing::warn!(target: "MAIN", "cannot start yet: {stranger}");
        }
        pause(&stranger.to_string());
        reported = Some(stranger);
    }
    if reported.is_some() {
        notify(sd_notify::NotifyState::Status(""));
    }
    Ok(())
}

/// The names that are given as addresses of nodes, and may resolve later. The `name` of a node does
/// not count: a host that has none of its addresses cannot be that node.
fn unresolved_addresses(keys: &Keys, names: &Names) -> Vec<String> {
    keys.with_prefix("nodelist.node.")
        .filter(|(key, _)| key.ends_with("_addr"))
        .map(|(_, entry)| entry.value.to_text())
        .filter(|name| names.unresolved(name).is_some())
        .collect()
}

/// Whether the configuration may be valid once these names resolve.
fn may_pass(error: &ConfigError, unresolved: &[String]) -> bool {
    match &error.problem {
        Problem::NoLocalNode => !unresolved.is_empty(),
        Problem::BadAddress(name) => unresolved.contains(name),
        _ => false,
    }
}

fn serve(cli: &Cli, start: &Start, log: &Log, mut parent: Parent) -> Result<u8, Failure> {
    let config = &start.config;
    tracing::info!(
        target: "MAIN",
        "Corosync Cluster Engine (corosync-lite {}) starting up",
        env!("CARGO_PKG_VERSION")
    );
    start.warn();
    if config.keys.text("system.qb_ipc_type") == Some("socket") {
        tracing::warn!(
            target: "MAIN",
            "system.qb_ipc_type: 'socket' is not supported, clients get shared memory"
        );
    }
    let fatal = |error: &dyn std::fmt::Display| Failure::new(code::FATAL, error);
    // Before the signals are taken, so that they end the wait.
    await_sockets().map_err(|error| fatal(&error))?;
    let signals = Signals::take().map_err(|error| fatal(&error))?;
    log.start_thread()
        .map_err(|error| Failure::new(code::LOGGING, error))?;
    set_up_process(config)?;
    let lock = InstanceLock::acquire(&absolute(&cli.pid_file)).map_err(|error| match &error {
        LockError::Running { .. } => Failure::new(code::RUNNING, &error),
        LockError::File { .. } => Failure::new(code::LOCK, &error),
    })?;
    if let Some(pid) = lock.predecessor() {
        // Left by a killed daemon; nothing else removes them.
        let removed = remove_leftovers(Path::new(RINGS), pid).unwrap_or(0);
        tracing::info!(
            target: "MAIN",
            "process {pid} did not exit cleanly; removed the files of {removed} of its clients"
        );
    }
    // Must happen before the working directory changes, because reloads read the file again.
    let config_file = absolute(&cli.config);
    let (store, stored, state_lock) = open_store(cli, config)?;
    let node = new_node(config, stored)?;
    let server = Server::new(Options::default()).map_err(|error| fatal(&error))?;
    let runtime = Runtime::new(Parts {
        node,
        store,
        server,
        signals,
        log: log.clone(),
        config: config_file,
        remembered: start.remembered.keys().cloned().collect(),
        last_names: start.last_names.clone(),
    });
    let runtime = runtime.map_err(|error| runtime_failure(&error))?;
    start_watchdog(log.clone()).map_err(|error| fatal(&error))?;
    let end = runtime.run(|| {
        if let Err(error) = parent.ready() {
            tracing::warn!(target: "MAIN", "cannot detach from the terminal: {error}");
        }
        notify(sd_notify::NotifyState::Ready);
    });
    notify(sd_notify::NotifyState::Stopping);
    let end = end.map_err(|error| runtime_failure(&error))?;
    drop((lock, state_lock));
    let code = exit_code(&end);
    match code {
        0 => tracing::info!(target: "MAIN", "Corosync Cluster Engine exiting normally"),
        code => {
            tracing::info!(target: "MAIN", "Corosync Cluster Engine exiting with status {code}");
        }
    }
    Ok(code)
}

/// The exit code after the main loop has exited.
fn exit_code(end: &ExitReason) -> u8 {
    match end {
        ExitReason::Shutdown(ShutdownReason::Killed { .. }) => code::KILLED,
        ExitReason::Signal(_) | ExitReason::Shutdown(_) => 0,
    }
}

fn set_up_process(config: &Config) -> Result<(), Failure> {
    let scheduling = scheduling(config)?;
    process::raise_descriptor_limit();
    let results = [process::protect_key(), process::lock_memory()];
    let refused = results.into_iter().filter_map(Result::err);
    for text in refused.chain(scheduling.apply()) {
        tracing::warn!(target: "MAIN", "{text}");
    }
    Ok(())
}

fn scheduling(config: &Config) -> Result<Scheduling, Failure> {
    Scheduling::read(&config.keys).map_err(|text| Failure::new(code::CONFIG, text))
}

fn state_directory(cli: &Cli, keys: &Keys) -> PathBuf {
    let named = keys.text("system.state_dir");
    let directory = cli
        .state_dir
        .clone()
        .or_else(|| named.map(PathBuf::from))
        .or_else(|| std::env::var_os(STATE_DIR_VARIABLE).map(PathBuf::from));
    absolute(&directory.unwrap_or_else(|| PathBuf::from(STATE_DIR)))
}

fn open_store(cli: &Cli, config: &Config) -> Result<(StateStore, Stored, InstanceLock), Failure> {
    let failure = |error: StoreError| {
        let code = match error {
            StoreError::Directory { .. } => code::STATE_DIR,
            StoreError::Read { .. } | StoreError::Write { .. } => code::RING_ID,
        };
        Failure::new(code, error)
    };
    let in_use = |error: LockError| {
        let code = match error {
            LockError::Running { .. } => code::RUNNING,
            LockError::File { .. } => code::STATE_DIR,
        };
        Failure::new(code, format!("state directory: {error}"))
    };
    let id = config.local_node().map_or(0, |node| node.id);
    let directory = state_directory(cli, &config.keys);
    StateStore::make_directory(&directory).map_err(failure)?;
    let lock = InstanceLock::of_state(&directory).map_err(in_use)?;
    let store = StateStore::open(&directory, NodeId(id)).map_err(failure)?;
    let pending = absolute(&cli.pid_file).with_extension("pending");
    let store = store.with_pending(&pending, NodeId(id));
    // The daemon must not keep another file system from being unmounted.
    std::env::set_current_dir(&directory).map_err(|error| {
        Failure::new(code::STATE_DIR, format!("{}: {error}", directory.display()))
    })?;
    let stored = store.load().map_err(failure)?;
    Ok((store, stored, lock))
}

fn new_node(config: &Config, stored: Stored) -> Result<Node, Failure> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed)
        .map_err(|_| Failure::new(code::FATAL, "the system has no random numbers"))?;
    Node::new(config, stored, seed, clock::since_boot(), clock::now()).map_err(
        |error| match error {
            NodeError::Quorum(conflict) => Failure::new(
                code::SERVICES,
                format!("Service engine 'corosync_quorum' failed to load for reason '{conflict}'"),
            ),
            other => Failure::new(code::CONFIG, other),
        },
    )
}

fn runtime_failure(error: &RuntimeError) -> Failure {
    let code = match error {
        RuntimeError::Store(_) => code::RING_ID,
        RuntimeError::System { error, .. } if error.kind() == std::io::ErrorKind::AddrInUse => {
            code::RUNNING
        }
        RuntimeError::System { .. } => code::FATAL,
    };
    Failure::new(code, error)
}

fn start_watchdog(log: Log) -> std::io::Result<()> {
    // systemd's own watchdog would also end a daemon that is merely paused.
    notify(sd_notify::NotifyState::WatchdogUsec(0));
    corosync_os::watchdog::start(move |text| {
        tracing::error!(target: "MAIN", "{text}");
        log.finish();
    })
}

fn notify(state: sd_notify::NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(target: "MAIN", "cannot notify the service manager: {error}");
    }
}

/// Reloads read the file again, whatever the working directory is then.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_test_matches_start() {
        let verdict = |totem: &str, quorum: &str| {
            let text = format!(
                "totem {{\n  version: 2\n  transport: knet\n  {totem}\n}}\nnodelist {{\n  node {{\n    \
                 ring0_addr: 127.0.0.1\n    nodeid: 1\n  }}\n}}\nquorum {{\n  \
                 provider: corosync_votequorum\n  {quorum}\n}}\n"
            );
            let document = crate::config::Document::parse(text.as_bytes()).unwrap();
            let keys = Keys::read(&document, &ThisHost).unwrap();
            judge(&Config::from_keys(keys, &ThisHost).unwrap())
        };
        assert_eq!(verdict("", ""), 0);
        assert_eq!(verdict("knet_compression_model: zlib", ""), 0);
        let both = "last_man_standing: 1\n  device {\n    model: net\n    votes: 1\n  }";
        assert_eq!(verdict("", both), code::SERVICES);
    }

    #[test]
    fn killed_daemon_exits_with_failure() {
        let killed = ShutdownReason::Killed {
            by: NodeId(2),
            reason: "test".to_owned(),
        };
        for (reason, code) in [
            (ExitReason::Shutdown(killed), 255),
            (ExitReason::Shutdown(ShutdownReason::Requested), 0),
            (ExitReason::Signal(nix::sys::signal::Signal::SIGTERM), 0),
        ] {
            assert_eq!(exit_code(&reason), code);
        }
    }
}
