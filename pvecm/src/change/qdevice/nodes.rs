//! The certificates and services of the nodes.
//!
//! Debian's `corosync-qdevice` keeps a directory with its certificates and the private key that all
//! nodes of a cluster share. All nodes are changed by shell scripts, this one like the others.
//!
//! Invariant: the key only exists in that directory, which only root can read, and in the encrypted
//! SSH connection through which it is copied from node to node.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use corosync_os::text::ShellCommand;

use crate::change::step::Node;
use crate::error::CommandResult;
use crate::host::command::{program, program_line};
use crate::host::undo::transaction::Transaction;
use crate::host::unix_time;

/// Directory with everything that the daemon's helper creates.
pub(super) const NET: &str = "/etc/corosync/qdevice/net";
/// Starts the service. After a rollback, Corosync may not have applied the old configuration yet,
/// without which the service exits.
const START: &str = "n=0; until systemctl restart corosync-qdevice; do n=$((n + 1)); [ $n -lt 10 ] || \
                     exit 1; sleep 1; systemctl reset-failed corosync-qdevice; done; systemctl enable \
                     corosync-qdevice";
const STOP: &str = "systemctl disable corosync-qdevice; systemctl stop corosync-qdevice";
/// The same on a node that may lack the package, and so the service.
const STOP_ANY: &str = "! command -v corosync-qdevice >/dev/null || { systemctl disable corosync-qdevice; \
                        systemctl stop corosync-qdevice; }";
/// Removes the certificates, and nothing that others have put next to them.
const REMOVE: &str = "rm -rf /etc/corosync/qdevice/net /etc/corosync/qdevice/net.*; \
                      ! [ -d /etc/corosync/qdevice ] || rmdir --ignore-fail-on-non-empty \
                      /etc/corosync/qdevice";

/// The QDevice's files and services on the nodes.
#[derive(Clone, Debug)]
pub(crate) struct Devices<'a> {
    node: Node<'a>,
    /// Where replaced certificates are kept until the end.
    aside: String,
}

impl<'a> Devices<'a> {
    pub(crate) fn new(node: Node<'a>) -> Self {
        let aside = format!("{NET}.{}", unix_time().as_secs());
        Self { node, aside }
    }

    /// Runs a script on a node; returns its output.
    pub(super) fn run(&self, on: &str, script: &str) -> CommandResult<String> {
        let ended = program_line(&self.line(on, script)?).shown_as(shown(on));
        ended.output()
    }

    fn line(&self, on: &str, script: &str) -> CommandResult<Vec<String>> {
        let Node { host, machine } = self.node;
        let mut line = machine.services().shell_on(host, on)?;
        line.push(one_at_a_time(script));
        Ok(line)
    }

    /// Whether a node has certificates, or something is left of them.
    pub(super) fn has_store(&self, on: &str) -> CommandResult<bool> {
        let found = self.run(on, &format!("! [ -e {NET} ] || echo yes"))?;
        Ok(!found.trim().is_empty())
    }

    /// Creates the key on a node, and returns the request for its certificate, as Base64 of DER.
    pub(super) fn request(&self, on: &str, ca: &str, cluster: &str) -> CommandResult<String> {
        let ca = BASE64.encode(ca);
        let request = ShellCommand::new("corosync-qdevice-net-certutil -r -n").arg(cluster);
        let script = format!(
            "set -e; umask 077; mkdir -p {NET}/nssdb; cd {NET}/nssdb; echo {ca} | base64 -d \
             >qnetd-cacert.crt; corosync-qdevice-net-certutil -i -c qnetd-cacert.crt >/dev/null; {} \
             >/dev/null; chmod -R go= {NET}; base64 -w 0 qdevice-net-node.crq",
            request.as_str()
        );
        self.run(on, &script)
    }

    /// Imports the signed certificate on the node that has requested it.
    pub(super) fn import(&self, on: &str, certificate: &str) -> CommandResult {
        let script = format!(
            "set -e; umask 077; cd {NET}/nssdb; echo {certificate} | base64 -d >cluster.crt; \
             corosync-qdevice-net-certutil -M -c cluster.crt >/dev/null; chmod -R go= {NET}; \
             [ -s qdevice-net-node.p12 ] || {{ echo 'the certificate was not imported' >&2; exit 1; }}"
        );
        self.run(on, &script).map(drop)
    }

    /// Moves the certificates of a node away, if it has any; the rollback moves them back.
    pub(super) fn make_room(&self, transaction: &mut Transaction, on: &str) -> CommandResult {
        let aside = &self.aside;
        if !self.has_store(on)? {
            let undo = self.line(on, REMOVE)?;
            return transaction.undo_with(format!("remove '{NET}' on node '{on}'"), undo);
        }
        let undo = format!("! [ -e {aside} ] || {{ rm -rf {NET} && mv -T {aside} {NET}; }}");
        let description = format!("restore '{NET}' on node '{on}'");
        transaction.undo_with(description, self.line(on, &undo)?)?;
        self.run(on, &format!("mv -T {NET} {aside}")).map(drop)
    }

    /// Deletes the certificates that were moved away.
    pub(super) fn forget_old(&self, on: &str) -> CommandResult {
        self.run(on, &format!("rm -rf {}", self.aside)).map(drop)
    }

    /// Copies the certificates and the key from one node to another.
    pub(super) fn copy(&self, from: &str, to: &str) -> CommandResult {
        let send = self.line(from, &format!("cd {NET}/.. && tar -c net"))?;
        let receive = format!("umask 077; mkdir -p {NET}/.. && cd {NET}/.. && tar -x");
        let receive = self.line(to, &receive)?;
        let pipeline = format!("set -o pipefail; {} | {}", quoted(&send), quoted(&receive));
        let copy = program("bash", ["-c", &pipeline]).shown_as(shown(to));
        copy.output().map(drop)
    }

    /// Starts the service, now and at boot; the rollback stops it.
    pub(super) fn start(&self, transaction: &mut Transaction, on: &str) -> CommandResult {
        let undo = self.line(on, STOP)?;
        transaction.undo_with(format!("stop corosync-qdevice on node '{on}'"), undo)?;
        self.run(on, START).map(drop)
    }

    /// Records that the service runs; the rollback starts it with what was restored by then.
    pub(super) fn restart_later(&self, transaction: &mut Transaction, on: &str) -> CommandResult {
        let undo = self.line(on, START)?;
        transaction.undo_with(format!("start corosync-qdevice on node '{on}'"), undo)
    }

    /// Stops the service, now and at boot.
    pub(super) fn stop(&self, on: &str) -> CommandResult {
        self.run(on, STOP_ANY).map(drop)
    }

    /// Deletes the certificates and the key.
    pub(super) fn remove(&self, on: &str) -> CommandResult {
        self.run(on, REMOVE).map(drop)
    }
}

/// A node that leaves the cluster, and must not take part in its votes any more.
#[derive(Clone, Debug)]
pub(crate) struct DepartingNode {
    name: String,
    /// Runs a script on it; the cluster forgets its address.
    line: Vec<String>,
}

impl DepartingNode {
    /// Finds the way to a node that is still in the cluster.
    ///
    /// # Errors
    /// If its address is unknown.
    pub(crate) fn find(node: Node<'_>, name: &str) -> CommandResult<Self> {
        let line = node.machine.services().shell_on(node.host, name)?;
        let name = name.to_owned();
        Ok(Self { name, line })
    }

    /// Removes the QDevice's service and key from the node.
    ///
    /// # Errors
    /// If that fails; names the commands for it.
    pub(crate) fn clean(&self) -> CommandResult {
        let mut line = self.line.clone();
        line.push(one_at_a_time(&format!("{STOP_ANY}; {REMOVE}")));
        let cleaned = program_line(&line).shown_as(shown(&self.name)).output();
        cleaned.map(drop).map_err(|failure| {
            failure.context(format!(
                "'{}' may still have the service and the key of the QDevice, run 'systemctl disable --now \
                 corosync-qdevice' and 'rm -r {NET}' there",
                self.name
            ))
        })
    }
}

/// A script that waits for an earlier one: that may still run when the command was killed, and must not
/// continue after its rollback.
fn one_at_a_time(script: &str) -> String {
    let locked = ShellCommand::new("flock --close --timeout 60 /etc/corosync bash -c").arg(script);
    locked.as_str().to_owned()
}

/// How a script on a node is named in errors.
fn shown(on: &str) -> ShellCommand {
    ShellCommand::new("ssh").arg(on)
}

fn quoted(line: &[String]) -> String {
    let mut words = line.iter();
    let first = ShellCommand::program(words.next().map_or("true", String::as_str));
    let line = words.fold(first, ShellCommand::arg);
    line.as_str().to_owned()
}
