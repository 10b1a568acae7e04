//! The HTTPS API, limited to what joining nodes and API clients need.
//!
//! | module | owns |
//! |---|---|
//! | `listener` | connections and their limits |
//! | `tls` | the server certificate |
//! | `request` | request handling: authentication, permissions, limits |
//! | `routes` | the calls, and who may use them |
//! | `own` | calls that Proxmox VE does not have |
//! | `page` | the web page |
//! | `calls`, `threads` | implementation of the calls, and where they run |
//! | `form`, `params`, `answer`, `pieces` | parameters, and responses in the format of Proxmox VE |
//! | `auth`, [`ticket`], `login`, `pam`, `throttle` | authentication |
//! | `followers` | who can read the logs of tasks |
//!
//! Connections are async tasks on a single thread. Calls access files, so they run on a bounded
//! number of separate threads. No lock is held while a call runs.
//!
//! Invariants: without a login, nothing can be read; anything without a size limit is rejected.

pub(crate) mod answer;
pub(crate) mod auth;
mod calls;
mod followers;
pub(crate) mod form;
mod listener;
mod login;
mod page;
pub(crate) mod pam;
pub(crate) mod params;
pub(crate) mod pieces;
mod request;
pub(crate) mod routes;
mod threads;
mod throttle;
pub mod ticket;
pub(crate) mod tls;

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Notify, Semaphore};

use crate::change::addnode::{Addnode, History};
use crate::cluster::value::NodeName;
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::remote::info::Admitted;
use crate::host::remote::member::Spent;
use crate::host::task::{Upid, Work};
use crate::host::wait::now;

pub use listener::serve;

/// Actions that change the cluster. Each may block while it waits for locks.
pub trait Actions: Send + Sync {
    /// Adds a node to the configuration.
    ///
    /// # Errors
    /// Why the node was rejected, or what failed.
    fn admit(&self, joiner: &Addnode, history: History) -> CommandResult<Admitted>;

    /// Removes a node from the configuration.
    ///
    /// # Errors
    /// Why the node cannot be removed, or what failed.
    fn remove(&self, node: &NodeName) -> CommandResult;

    /// Starts `pvecm` as a task with arguments and standard input.
    ///
    /// # Errors
    /// If the task cannot be started.
    fn start(&self, task: Work) -> CommandResult<Upid>;

    /// Runs `pvecm` with these arguments and `--output-format json`; returns what it prints.
    ///
    /// # Errors
    /// Its messages, if it prints nothing else.
    fn report(&self, args: &[&str]) -> CommandResult<Value>;
}

/// Password checks.
pub trait Passwords: Send + Sync {
    /// Checks the password of a local user who is permitted to log in. May be slow.
    ///
    /// # Errors
    /// The reason, for the log only.
    fn check(&self, user: &str, password: &str, from: IpAddr) -> Result<(), String>;
}

/// The node's local users, through PAM.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeUsers;

impl Passwords for NodeUsers {
    fn check(&self, user: &str, password: &str, from: IpAddr) -> Result<(), String> {
        pam::authenticate(user, password, from).map_err(|refused| refused.to_string())
    }
}

/// Resource limits for clients.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Concurrent connections.
    pub connections: usize,
    /// Concurrent connections per client.
    pub connections_of_one: usize,
    /// Time limit for the TLS handshake.
    pub handshake: Duration,
    /// Time limit for a request header, counted from the connection or the last response.
    pub header: Duration,
    /// Time limit for a request body, counted from the end of the header.
    pub body: Duration,
    /// Maximum lifetime of a connection.
    pub connection: Duration,
    /// Time limit for running requests when the service stops.
    pub shutdown_grace: Duration,
    /// Maximum size of a request header in bytes.
    pub header_size: usize,
    /// Maximum number of header lines.
    pub header_lines: usize,
    /// Maximum size of a login's body in bytes.
    pub login_size: usize,
    /// Maximum size of other bodies in bytes.
    pub body_size: usize,
    /// Delay before a failed login is answered.
    pub failed_login: Duration,
    /// Concurrent calls.
    pub calls: usize,
    /// Concurrent password checks.
    pub logins: usize,
    /// How long a call may wait for a free slot.
    pub turn: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 256,
            connections_of_one: 32,
            handshake: Duration::from_secs(10),
            header: Duration::from_secs(15),
            body: Duration::from_secs(20),
            connection: Duration::from_secs(300),
            shutdown_grace: Duration::from_secs(10),
            header_size: 16 * 1024,
            header_lines: 64,
            login_size: 16 * 1024,
            body_size: 512 * 1024,
            failed_login: Duration::from_secs(3),
            calls: 16,
            logins: 4,
            turn: Duration::from_secs(10),
        }
    }
}

/// The state of a server, except for its socket.
pub struct Server {
    host: Host,
    limits: Limits,
    passwords: Box<dyn Passwords>,
    actions: Box<dyn Actions>,
    tls: tls::Tls,
    throttle: Mutex<throttle::Throttle>,
    followers: followers::Followers,
    spent: Spent,
    /// Notified whenever an open login ends.
    login_ended: Notify,
    /// A slot is held until the work is done, even if the client disconnects.
    call_turns: Arc<Semaphore>,
    login_turns: Arc<Semaphore>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server")
            .field("host", &self.host)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

impl Server {
    /// Creates a server.
    ///
    /// # Errors
    /// If the node has no certificate.
    pub fn new(
        host: &Host,
        limits: Limits,
        passwords: Box<dyn Passwords>,
        actions: Box<dyn Actions>,
    ) -> CommandResult<Self> {
        Ok(Self {
            host: host.clone(),
            passwords,
            actions,
            tls: tls::Tls::open(host)?,
            throttle: Mutex::new(throttle::Throttle::new(now())),
            followers: followers::Followers::default(),
            spent: Spent::default(),
            login_ended: Notify::new(),
            call_turns: Arc::new(Semaphore::new(limits.calls)),
            login_turns: Arc::new(Semaphore::new(limits.logins)),
            limits,
        })
    }
}
