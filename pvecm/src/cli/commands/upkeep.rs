//! What `serve` does besides answering: it renews keys and certificates and keeps root's keys in line with the node list
//! while there is quorum, and looks for a missed `corosync.conf` while there is none.

use std::time::{Duration, Instant};

use pmxcfs_client::mount::State;

use crate::change::proxmox_ve::following_certificate;
use crate::change::step::Node;
use crate::change::{catch_up, need_root, node_lock};
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::{ring, state};
use crate::host::keys::cert::rollover::{self, Phase};
use crate::host::keys::cert::{self, authkey};
use crate::host::keys::ssh;
use crate::host::keys::ssh::former::{self, Occasion};
use crate::host::keys::token::Tokens;
use crate::host::keys::updatecerts::{self, UpdateOptions};
use crate::host::pve;
use crate::host::replication::Replication;
use crate::host::system::ThisMachine;
use crate::host::terminal::output::notice;
use crate::host::undo::journal;
use crate::host::wait::{now, pause};
use crate::host::{Host, clusterconf, memory, unix_time};

/// Time between two turns.
pub(super) const TURN: Duration = Duration::from_secs(3);
/// Interval for checking keys and certificates.
const RENEWAL: Duration = Duration::from_secs(3600);
/// Longest pause before a failure is tried again.
const RETRY: Duration = Duration::from_secs(60);
/// How long a node of Proxmox VE leaves a replaced CA to the command that has replaced it. That reloads `pveproxy` on
/// one node after the other, and a second reload at the same time would kill the proxy.
const ROTATION: Duration = Duration::from_secs(300);
/// How long a turn waits for the history of other nodes. The daemon goes on fetching it.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Upkeep {
    host: Host,
    /// None if keys and certificates are left to another service.
    renew_at: Option<Instant>,
    /// The digest of the CA's files at the last turn.
    authority: Option<[u8; 32]>,
    /// On Proxmox VE: since when this node lags behind a change of the CA.
    lags_since: Option<Instant>,
    /// When the history may next be searched for root's keys, and the occasion of the last search that succeeded.
    complete_at: Instant,
    completed: Option<Occasion>,
    ask_at: Instant,
    /// Pause after the other nodes were asked; it grows while nothing helps.
    pause: Duration,
    /// Whether Corosync was stopped while its configuration was up to date, so by an admin.
    is_stopped_on_purpose: bool,
    last_failure: Option<CommandError>,
}

/// `catch-up --watch`: looks for a missed `corosync.conf`, until the process is ended. On Proxmox VE it also
/// follows a change of the CA.
pub(crate) fn keep_up(host: Host) -> CommandResult {
    need_root()?;
    let mut upkeep = Upkeep {
        renew_at: host.has_proxmox_ve().then(now),
        ..Upkeep::new(host)
    };
    loop {
        pause(TURN);
        if let Some(failure) = upkeep.turn() {
            notice(&format!("warning: {failure}"));
        }
    }
}

impl Upkeep {
    pub(super) fn new(host: Host) -> Self {
        // With quorum, the start of the service has just checked the certificates.
        let is_checked = pve::state(&host.paths) == State::Writable;
        Self {
            host,
            renew_at: Some(now() + if is_checked { RETRY } else { Duration::ZERO }),
            authority: None,
            lags_since: None,
            complete_at: now(),
            completed: None,
            ask_at: now() + TURN,
            pause: TURN,
            is_stopped_on_purpose: false,
            last_failure: None,
        }
    }

    /// Checks keys and certificates as soon as there is quorum.
    pub(super) fn renew_soon(&mut self) {
        self.renew_at = Some(now());
    }

    /// Returns a failure, unless it is the same as the last one.
    pub(super) fn turn(&mut self) -> Option<&CommandError> {
        let paths = &self.host.paths;
        let is_changing = !matches!(journal::interrupted(&journal::directory(paths)), Ok(None));
        if is_changing || Replication::read(paths, false).is_local() {
            return None;
        }
        let done = match pve::state(paths) {
            State::Writable => {
                (self.ask_at, self.pause) = (now() + 2 * TURN, TURN);
                self.is_stopped_on_purpose = false;
                let done = ssh::keep_ledger(&self.host)
                    .and(self.follow_members())
                    .and(self.renew())
                    .and(self.complete_ledger());
                memory::give_back();
                done
            }
            State::ReadOnly if now() >= self.ask_at => self.catch_up(),
            State::ReadOnly | State::Unmounted => return None,
        };
        let failure = done
            .err()
            .filter(|it| self.last_failure.as_ref() != Some(it))?;
        Some(self.last_failure.insert(failure))
    }

    /// Takes from a node that was dropped by other means what `delnode` would have taken.
    fn follow_members(&self) -> CommandResult {
        ssh::revoke_dropped(&self.host)?
            .iter()
            .for_each(|it| notice(it));
        for node in clusterconf::dropped_nodes(&self.host) {
            Tokens::new(&self.host.paths).withdraw(Some(&node))?;
        }
        if ssh::is_listed_again(&self.host)? {
            updatecerts::merge_keys(&self.host)?;
        }
        Ok(())
    }

    fn complete_ledger(&mut self) -> CommandResult {
        let occasion = Occasion::at(&self.host, unix_time().as_secs().cast_signed());
        if occasion.is_none() || occasion == self.completed || now() < self.complete_at {
            return Ok(());
        }
        self.complete_at = now() + RETRY;
        former::complete_ledger(&self.host, HISTORY_TIMEOUT)?;
        (self.complete_at, self.completed) = (now(), occasion);
        Ok(())
    }

    /// Whether the CA has changed since the last turn, so that this node has something to do.
    fn has_new_authority(&mut self) -> bool {
        let digest = cert::authority_digest(&self.host);
        self.authority.replace(digest) != Some(digest) && cert::lags_behind_authority(&self.host)
    }

    fn renew(&mut self) -> CommandResult {
        if self.renew_at.is_some() && !self.host.has_proxmox_ve() && self.has_new_authority() {
            self.renew_soon();
        }
        if self.renew_at.is_none_or(|at| now() < at) {
            return Ok(());
        }
        self.renew_at = Some(now() + RETRY);
        // It would create the files of the old name again.
        if pve::members(&self.host.paths)?.nodename != self.host.name.as_str() {
            return Err(CommandError::refused(
                "this node has another name than when this service started: restart the service",
            ));
        }
        let options = UpdateOptions {
            silent: true,
            ..UpdateOptions::default()
        };
        if self.host.has_proxmox_ve() {
            return self.follow_authority(options);
        }
        if authkey::rotate(&self.host, unix_time())? {
            tracing::info!("the key that signs login tickets was renewed");
        }
        if updatecerts::cluster_files(&self.host, options)?.new_certificate {
            tracing::info!("this node has a new certificate");
        }
        (self.renew_at, self.last_failure) = (Some(now() + RENEWAL), None);
        Ok(())
    }

    /// Proxmox VE renews its keys and certificates itself, but looks for another CA only once a day.
    fn follow_authority(&mut self, options: UpdateOptions) -> CommandResult {
        let (host, machine) = (&self.host, &ThisMachine::leaving_signals_alone());
        let since = self.lags_since.unwrap_or_else(now);
        self.lags_since = cert::lags_behind_authority(host).then_some(since);
        let is_overdue = self.lags_since.is_some_and(|it| now() >= it + ROTATION);
        if !is_overdue && rollover::phase(host) != Phase::Switched {
            return Ok(());
        }
        let update = || updatecerts::cluster_files(host, options);
        if following_certificate(Node { host, machine }, update)?.new_certificate {
            notice("this node has a certificate of the new CA");
        }
        Ok(())
    }

    fn catch_up(&mut self) -> CommandResult {
        if state::query().is_ok_and(|(state, _)| state.quorate) {
            return Ok(());
        }
        let was_running = ring::is_running();
        let found = catch_up::find(&self.host);
        self.pause = RETRY.min(2 * self.pause);
        self.ask_at = now() + self.pause;
        let Some(newer) = found? else {
            self.is_stopped_on_purpose = !was_running;
            return Ok(());
        };
        let _lock = node_lock(&self.host)?;
        newer.install(
            &self.host,
            ring::is_running() || !self.is_stopped_on_purpose,
        )
    }
}
