//! Logins: issues a ticket for root's password, the secret of a link, or a valid ticket.
//!
//! Invariants: passwords appear in no log and no response. A failed login returns no reason, and
//! takes longer than a successful one.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use corosync_os::locks::Unpoisoned as _;
use serde_json::{Value, json};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::Server;
use super::answer::{Answer, ApiError, data};
use super::auth::{ROOT, cannot_check, is_enabled};
use super::params::Params;
use super::threads::{busy, on_thread};
use super::throttle::{Ended, Throttle, Turn};
use super::ticket::Keys;
use crate::error::CommandError;
use crate::host::keys::login_link;
use crate::host::wait::now;
use crate::host::{Paths, files, pve, unix_time};

/// Maximum length of a user name.
const USER_MAX: usize = 64;
/// Maximum length of a password, or of the ticket in its place.
const PASSWORD_MAX: usize = 4096;

/// The parameters of a login.
struct Login {
    user: String,
    password: Zeroizing<String>,
    /// Only check the password, without issuing a ticket.
    is_check: bool,
}

/// A login attempt that the throttle has admitted. It counts as open until this is dropped, even if
/// the client disconnects.
struct Attempt {
    server: Arc<Server>,
    from: IpAddr,
    ended: Ended,
}

impl Attempt {
    /// Waits for open logins of the same client while their results decide whether it has failed
    /// too often.
    async fn begin(server: &Arc<Server>, from: IpAddr) -> Result<Self, Duration> {
        loop {
            let mut ended = pin!(server.login_ended.notified());
            // Registers first, so that a login that ends before the wait is not missed.
            ended.as_mut().enable();
            match with_throttle(server, |throttle| throttle.begin(from, now())) {
                Turn::Now => break,
                Turn::Undecided => ended.await,
                Turn::Later(wait) => return Err(wait),
            }
        }
        Ok(Self {
            server: Arc::clone(server),
            from,
            ended: Ended::Unchecked,
        })
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let Self { from, ended, .. } = *self;
        with_throttle(&self.server, |throttle| throttle.end(from, now(), ended));
        self.server.login_ended.notify_waiters();
    }
}

/// Handles `POST /access/ticket`.
pub(crate) async fn login(
    server: &Arc<Server>,
    from: IpAddr,
    params: Params,
) -> Result<Answer, ApiError> {
    let login = read(params)?;

    let begun = timeout(server.limits.turn, Attempt::begin(server, from)).await;
    let attempt = begun.map_err(|_| busy())?.map_err(|wait| {
        let seconds = wait.as_secs() + 1;
        tracing::warn!("{from}: too many failed logins, refused for {seconds} s");
        let text = format!("too many failed logins: try again in {seconds} seconds");
        ApiError::new(429, text)
    })?;
    // All of this continues if the client disconnects: its slot, its count and its log line.
    let check = move |_: &Server| conclude(attempt, &login);
    on_thread(server, &server.login_turns, check).await
}

/// Checks a login, and records the result.
fn conclude(mut attempt: Attempt, login: &Login) -> Result<Answer, ApiError> {
    let from = attempt.from;
    // Any other name may be a password that was typed into the wrong field.
    let user = if login.user == ROOT { ROOT } else { "unknown" };
    match check(&attempt.server, from, login) {
        Ok(answer) => {
            attempt.ended = Ended::Succeeded;
            tracing::info!("successful auth for user '{user}' from {from}");
            Ok(data(answer))
        }
        Err(Stop::Wrong(reason)) => {
            attempt.ended = Ended::Failed;
            tracing::warn!("authentication failure; rhost={from} user={user} msg={reason}");
            Err(ApiError::new(401, "authentication failure"))
        }
        Err(Stop::NoPasswords) => {
            attempt.ended = Ended::Failed;
            tracing::warn!(
                "authentication failure; rhost={from} user={user} msg=this host is plain"
            );
            let text =
                "this node takes no password: run 'pvecm token' there to join it, or 'pvecm login'";
            Err(ApiError::new(401, text))
        }
        Err(Stop::Broken(reason)) => Err(cannot_check(&attempt.server.host.paths, &reason)),
    }
}

fn with_throttle<T>(server: &Server, act: impl FnOnce(&mut Throttle) -> T) -> T {
    act(&mut server.throttle.lock().unpoisoned())
}

fn read(mut params: Params) -> Result<Login, ApiError> {
    let mut user = params.needed("username", USER_MAX);
    let password = Zeroizing::new(params.needed("password", PASSWORD_MAX));
    if let Some(realm) = params.text("realm", 32) {
        user = format!("{user}@{realm}");
    }
    params.boolean("new-format");
    let path = params.text("path", 64);
    let privileges = params.text("privs", 64);
    if path.is_some() != privileges.is_some() {
        let (there, missing) = if path.is_some() {
            ("path", "privs")
        } else {
            ("privs", "path")
        };
        let error = format!("missing property - '{there}' requires this property");
        params.wrong(missing, &error);
    }
    for second_factor in ["otp", "tfa-challenge"] {
        if params.text(second_factor, PASSWORD_MAX).is_some() {
            params.wrong(second_factor, "second factors are not supported");
        }
    }
    params.finish()?;
    Ok(Login {
        user,
        password,
        is_check: path.is_some(),
    })
}

/// Why no ticket was issued.
enum Stop {
    /// The password is wrong.
    Wrong(String),
    /// The host is plain.
    NoPasswords,
    /// The node cannot check it.
    Broken(CommandError),
}

impl From<CommandError> for Stop {
    fn from(failure: CommandError) -> Self {
        Self::Broken(failure)
    }
}

fn check(server: &Server, from: IpAddr, login: &Login) -> Result<Value, Stop> {
    let paths = &server.host.paths;
    let keys = Keys::new(paths);
    let wrong = |reason: &str| Stop::Wrong(reason.to_owned());
    if login.user != ROOT {
        return Err(wrong("only root@pam can log in here"));
    }
    if !is_enabled(paths, ROOT)? {
        return Err(wrong("the user is disabled"));
    }
    let ticket = keys.user(&login.password, unix_time())?;
    if login.password.starts_with(login_link::PREFIX) {
        if !login_link::redeem(paths, &login.password, unix_time())? {
            return Err(wrong("the link was used, or has expired"));
        }
    } else if ticket.is_none_or(|ticket| ticket.user != login.user) {
        if !server.host.may_take_passwords() {
            return Err(Stop::NoPasswords);
        }
        if has_second_factor(paths)? {
            let text = "the user has a second factor, which is not supported: use a token of \
                        'pvecm token'";
            return Err(wrong(text));
        }
        let passwords = &server.passwords;
        let checked = passwords.check("root", &login.password, from);
        checked.map_err(Stop::Wrong)?;
    }
    if login.is_check {
        return Ok(json!({"username": login.user}));
    }
    let (ticket, token) = keys.issue(&login.user, unix_time())?;
    let mut answer = json!({
        "username": login.user,
        "ticket": ticket,
        "CSRFPreventionToken": token,
        "cap": privileges(),
    });
    let cluster = pve::members(paths).ok().and_then(|members| members.cluster);
    if let Some(cluster) = cluster {
        answer["clustername"] = cluster.name.into();
    }
    Ok(answer)
}

/// Whether root needs a second factor; true in case of doubt.
fn has_second_factor(paths: &Paths) -> Result<bool, Stop> {
    let text = files::read(&paths.pve("priv/tfa.cfg"))?.unwrap_or_default();
    let of_user = match serde_json::from_slice::<Value>(&text) {
        Ok(config) => {
            let entries = config["users"][ROOT].as_object();
            entries.into_iter().flatten().any(|(_, entry)| match entry {
                Value::Array(entries) => !entries.is_empty(),
                Value::Object(entries) => !entries.is_empty(),
                Value::Null => false,
                _ => true,
            })
        }
        // The older format has one line per user.
        Err(_) => String::from_utf8_lossy(&text).contains(ROOT),
    };
    let domains = files::read(&paths.pve("domains.cfg"))?.unwrap_or_default();
    let domains = String::from_utf8_lossy(&domains);
    let mut realm = "";
    let of_realm = domains.lines().any(|line| {
        if !line.starts_with(char::is_whitespace) {
            realm = line.trim();
        }
        realm == "pam: pam" && line.split_whitespace().next() == Some("tfa")
    });
    Ok(of_user || of_realm)
}

/// Privileges of root, by area.
fn privileges() -> Value {
    let areas: [(&str, &[&str]); 7] = [
        ("access", &["Group.Allocate", "User.Modify"]),
        (
            "dc",
            &[
                "SDN.Allocate",
                "SDN.Audit",
                "SDN.Use",
                "Sys.Audit",
                "Sys.Modify",
            ],
        ),
        (
            "mapping",
            &["Mapping.Audit", "Mapping.Modify", "Mapping.Use"],
        ),
        (
            "nodes",
            &[
                "Sys.AccessNetwork",
                "Sys.Audit",
                "Sys.Console",
                "Sys.Incoming",
                "Sys.Modify",
                "Sys.PowerMgmt",
                "Sys.Syslog",
            ],
        ),
        ("sdn", &["SDN.Allocate", "SDN.Audit", "SDN.Use"]),
        (
            "storage",
            &[
                "Datastore.Allocate",
                "Datastore.AllocateSpace",
                "Datastore.AllocateTemplate",
                "Datastore.Audit",
            ],
        ),
        (
            "vms",
            &[
                "VM.Allocate",
                "VM.Audit",
                "VM.Backup",
                "VM.Clone",
                "VM.Config.CDROM",
                "VM.Config.CPU",
                "VM.Config.Cloudinit",
                "VM.Config.Disk",
                "VM.Config.HWType",
                "VM.Config.Memory",
                "VM.Config.Network",
                "VM.Config.Options",
                "VM.Console",
                "VM.Migrate",
                "VM.PowerMgmt",
                "VM.Snapshot",
                "VM.Snapshot.Rollback",
            ],
        ),
    ];
    let area = |(area, names): (&str, &[&str])| {
        let granted = names.iter().map(|name| ((*name).to_owned(), 1.into()));
        (area.to_owned(), Value::Object(granted.collect()))
    };
    Value::Object(areas.into_iter().map(area).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;

    fn with_file(name: &str, text: &str) -> TestNode {
        let node = TestNode::new("n1", &[]);
        node.write(&format!("etc/pve/{name}"), text);
        node
    }

    #[test]
    fn root_can_log_in_unless_disabled() {
        let enabled = |text: &str| is_enabled(&with_file("user.cfg", text).paths, ROOT).unwrap();
        assert!(enabled(""));
        assert!(enabled("user:root@pam:1:0:::root@example.com::\n"));
        assert!(enabled("user:admin@pve:0:0::::\n"));
        assert!(!enabled("user:root@pam:0:0::::\n"));
        assert!(!enabled("user:root@pam:1:1000::::\n"));
        assert!(enabled("user:root@pam:1:99999999999::::\n"));
    }

    #[test]
    fn login_requires_second_factor() {
        let is_required = |name, text| has_second_factor(&with_file(name, text).paths).ok();
        let with_factors = |text| is_required("priv/tfa.cfg", text).unwrap();
        assert!(!with_factors(""));
        assert!(!with_factors(r#"{"users":{"root@pam":{"totp":[]}}}"#));
        assert!(!with_factors(r#"{"users":{"a@pve":{"totp":[{}]}}}"#));
        assert!(with_factors(r#"{"users":{"root@pam":{"totp":[{}]}}}"#));
        assert!(with_factors("root@pam:oath:e30=:\n"));
        let with_realms = |text| is_required("domains.cfg", text).unwrap();
        assert!(!with_realms("pam: pam\n\tcomment x\n\nldap: x\n\ttfa a\n"));
        assert!(with_realms("pam: pam\n\ttfa type=oath\n"));
    }
}
