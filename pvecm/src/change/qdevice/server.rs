//! The server, a host with `corosync-qnetd`, over SSH.
//!
//! Invariant: it only signs the cluster's certificate. Nothing of the cluster is left there.
//!
//! It may be a router with BusyBox, so its scripts need only a POSIX shell, `cat`, `rm` and `corosync-qnetd-certutil`.

use std::net::IpAddr;
use std::time::Duration;

use corosync_os::text::ShellCommand;

use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::remote::connection::{Connection, Run};

/// Directory with its certificates.
const STORE: &str = "/etc/corosync/qnetd/nssdb";
/// How long the nodes may be busy between two requests.
const IDLE: Duration = Duration::from_secs(60);

/// The server.
pub(crate) struct Server<'a> {
    pub(super) address: IpAddr,
    connection: Connection<'a>,
}

/// Whether the server can be used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    /// Certificate of its CA.
    pub(super) ca: String,
    /// What is missing there, with the command that fixes it.
    pub(super) fault: Option<String>,
    /// Whether its tool reports that the service runs.
    pub(super) is_running: bool,
    /// Whether nodes of a cluster with this name are connected.
    pub(super) is_known: bool,
}

impl<'a> Server<'a> {
    pub(crate) fn new(host: &Host, address: IpAddr, run: Run<'a>) -> Self {
        Self {
            address,
            connection: Connection::new(host, &address.to_string(), IDLE, run),
        }
    }

    /// Logs in as root; ssh may ask for the password once.
    ///
    /// # Errors
    /// If the server rejects the login, or would ask again for each command.
    pub(super) fn open(&mut self) -> CommandResult {
        let address = self.address.to_string();
        if self.connection.login_silently() {
            return Ok(());
        }
        let is_shared = self.connection.login_with_prompt().map_err(|failure| {
            let hint = match failure.text().contains("Permission denied") {
                true => {
                    "\nBy default, sshd accepts no password for root: add a public key of this \
                     node's root to /root/.ssh/authorized_keys on the server; if /root/.ssh has \
                     none, create one with 'ssh-keygen'"
                }
                false => "",
            };
            CommandError::refused(format!("{}{hint}", failure.text()))
                .context(format!("root cannot log in to '{address}'"))
        })?;
        if is_shared {
            return Ok(());
        }
        let copy = ShellCommand::new("ssh-copy-id");
        Err(CommandError::refused(format!(
            "'{address}' asks for a password each time: install the key of this node there first, \
             with {}; if root has none, create one with 'ssh-keygen'",
            copy.arg(format!("root@{address}"))
        )))
    }

    /// Looks what there is, and reads the certificate of the CA.
    ///
    /// # Errors
    /// If the connection fails.
    pub(super) fn inspect(&self, cluster: &str) -> CommandResult<State> {
        let list = ShellCommand::new("corosync-qnetd-tool -l -c").arg(cluster);
        let script = format!(
            "command -v corosync-qnetd-certutil >/dev/null || {{ echo package; exit; }}; \
             [ -s {STORE}/qnetd-cacert.crt ] || {{ echo certificates; exit; }}; \
             if ! corosync-qnetd-tool -s >/dev/null 2>&1; then echo silent; \
             elif [ -z \"$({})\" ]; then echo ready; else echo known; fi; cat {STORE}/qnetd-cacert.crt",
            list.as_str()
        );
        let answer = self.connection.remote(&[&script])?;
        let (word, ca) = answer.split_once('\n').unwrap_or((&answer, ""));
        let at = &self.address;
        let fault = match word {
            "package" => Some(format!(
                "'{at}' has no QNetd server: run 'apt install corosync-qnetd' there"
            )),
            "certificates" => Some(format!(
                "the QNetd server on '{at}' has no certificates: run 'dpkg-reconfigure corosync-qnetd' there, or \
                 without Debian 'corosync-qnetd-certutil -i'"
            )),
            _ => None,
        };
        Ok(State {
            ca: ca.to_owned(),
            fault,
            is_running: word != "silent",
            is_known: word == "known",
        })
    }

    /// Has a certificate request signed; both are Base64 of DER.
    ///
    /// # Errors
    /// If the server does not sign it.
    pub(super) fn sign(&self, cluster: &str, request: &str) -> CommandResult<String> {
        let sign = ShellCommand::new("corosync-qnetd-certutil -s -c \"$request\" -n").arg(cluster);
        let signed = ShellCommand::program(format!("{STORE}/cluster-{cluster}.crt"));
        let (sign, signed) = (sign.as_str(), signed.as_str());
        let script = format!(
            "set -eC; umask 077; request={STORE}/request.$$; signed={signed}; \
             trap 'rm -f \"$request\" \"$signed\"' EXIT; rm -f \"$request\" \"$signed\"; \
             cat >\"$request\"; {sign} >/dev/null; cat \"$signed\""
        );
        self.connection.remote_binary(&script, request)
    }
}
