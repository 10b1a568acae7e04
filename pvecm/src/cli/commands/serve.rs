//! `serve`: the API over HTTPS.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use corosync_os::journal_lines::JournalLines;
use corosync_os::system_log::stderr_is_journal;
use pmxcfs_client::mount::State;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::upkeep::{TURN, Upkeep};
use crate::change::addnode::{self, Addnode, History};
use crate::change::delnode::Delnode;
use crate::cli::Serve;
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::command::program;
use crate::host::keys::cert;
use crate::host::keys::updatecerts::{self, Stop, UpdateOptions};
use crate::host::pve;
use crate::host::remote::info::Admitted;
use crate::host::system::ThisMachine;
use crate::host::task::{self, Upid, Work};
use crate::serve::{Actions, Limits, NodeUsers, Server, serve};

/// Serves until SIGTERM or SIGINT.
///
/// # Errors
/// If the node has no certificate, or the address is in use.
pub(crate) fn run(host: &Host, args: &Serve) -> CommandResult {
    if !host.may_listen() {
        return Err(CommandError::refused(
            "a plain host serves nothing until it is in a cluster: run 'pvecm create NAME' or 'pvecm add'",
        ));
    }
    log_to_stderr();
    corosync_os::memory::limit_free();
    // The first certificate needs quorum. If there is none in time, the server says what is missing.
    if !host.has_proxmox_ve()
        && cert::fingerprint(host, host.name.as_str()).is_err()
        && pve::state(&host.paths) == State::ReadOnly
        && let Err(Stop::Late(failure) | Stop::Failed(failure)) =
            updatecerts::update_node(host, UpdateOptions::default())
    {
        tracing::warn!("cannot create the first certificate of this node: {failure}");
    }
    // This path works even after an upgrade has replaced the file.
    let program = PathBuf::from(format!("/proc/{}/exe", std::process::id()));
    let commands = Commands {
        host: host.clone(),
        program,
    };
    let server = Server::new(
        host,
        Limits::default(),
        Box::new(NodeUsers),
        Box::new(commands),
    )?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime =
        runtime.map_err(|error| CommandError::failed(format!("cannot start: {error}")))?;
    let served = runtime.block_on(serve_at(Arc::new(server), host.clone(), args.listen));
    // A call that hangs in the file system must not block the shutdown.
    runtime.shutdown_background();
    served
}

async fn serve_at(server: Arc<Server>, host: Host, at: SocketAddr) -> CommandResult {
    let cannot = |error: std::io::Error| {
        CommandError::failed(format!(
            "cannot listen on {at}: {error}; 'ss -ltnp' shows who does"
        ))
    };
    let listener = listen(at).map_err(cannot)?;
    let signals = [SignalKind::terminate(), SignalKind::interrupt()].map(signal);
    let [Ok(mut terminate), Ok(mut interrupt)] = signals else {
        return Err(CommandError::failed("cannot receive signals"));
    };
    let reload = signal(SignalKind::hangup()).map_err(cannot)?;
    tracing::info!("listening on {}", listener.local_addr().map_err(cannot)?);
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!("cannot notify the service manager: {error}");
    }
    let keeper = tokio::spawn(keep(host.clone(), reload));
    let end = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = until_standalone(&host) => tracing::info!("this plain host is not in a cluster"),
        }
        tracing::info!("ending");
        // Harmless if the notification fails.
        drop(sd_notify::notify(&[sd_notify::NotifyState::Stopping]));
    };
    let served = serve(server, listener, end).await.map_err(cannot);
    keeper.abort();
    served
}

/// Ends when a plain host has lost its cluster without stopping this service, as in a rollback after a reboot.
async fn until_standalone(host: &Host) {
    loop {
        sleep(TURN).await;
        let host = host.clone();
        if let Ok(false) = spawn_blocking(move || host.may_listen()).await {
            return;
        }
    }
}

/// Takes the turns of the upkeep. A reload says that the node's name or address may have changed.
async fn keep(host: Host, mut reload: Signal) {
    // Its services renew keys and certificates, and `pvecm-rs-catch-up` does the rest.
    if host.has_proxmox_ve() {
        return;
    }
    let mut started = spawn_blocking(move || Upkeep::new(host)).await;
    while let Ok(mut upkeep) = started {
        tokio::select! {
            () = sleep(TURN) => {}
            Some(()) = reload.recv() => upkeep.renew_soon(),
        }
        let turn = move || {
            if let Some(failure) = upkeep.turn() {
                tracing::warn!("{failure}");
            }
            upkeep
        };
        started = spawn_blocking(turn).await;
    }
    tracing::error!("keys and certificates are not renewed any longer: restart this service");
}

fn listen(at: SocketAddr) -> std::io::Result<TcpListener> {
    let listener = crate::host::network::listen(at)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

fn log_to_stderr() {
    let filter = tracing_subscriber::EnvFilter::try_from_env("PVECM_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info"));
    let log = tracing_subscriber::fmt()
        .fmt_fields(corosync_os::text::log_fields())
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false);
    // A program that embeds this may have installed another subscriber.
    drop(match stderr_is_journal() {
        true => log.event_format(JournalLines).try_init(),
        false => log.without_time().with_target(false).try_init(),
    });
}

/// The API's calls that change the cluster; they run the same code as the commands.
struct Commands {
    host: Host,
    program: PathBuf,
}

impl Actions for Commands {
    fn admit(&self, joiner: &Addnode, history: History) -> CommandResult<Admitted> {
        addnode::admit(
            &self.host,
            &ThisMachine::leaving_signals_alone(),
            joiner,
            history,
        )
    }

    fn remove(&self, node: &NodeName) -> CommandResult {
        let args = Delnode {
            node: node.clone(),
            purge: false,
            dry_run: false,
        };
        let removed = crate::change::delnode::remove(
            &self.host,
            &ThisMachine::leaving_signals_alone(),
            &args,
        )?;
        for line in removed.done.iter().chain(&removed.remains) {
            tracing::info!("{line}");
        }
        Ok(())
    }

    fn start(&self, work: Work) -> CommandResult<Upid> {
        task::start(&self.host, &self.program, work)
    }

    fn report(&self, args: &[&str]) -> CommandResult<Value> {
        let words = args.iter().chain(&["--output-format", "json"]);
        let text = program(&self.program.to_string_lossy(), words).report()?;
        serde_json::from_str(&text).map_err(|error| {
            CommandError::failed(format!(
                "'{}' printed invalid JSON: {error}",
                args.join(" ")
            ))
        })
    }
}
