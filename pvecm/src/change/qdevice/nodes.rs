//! The certificates and services of the nodes.
//!
//! Debian's `corosync-qdevice` keeps a directory with its certificates and the private key that all
//! nodes of a cluster share. All nodes are changed by the same tasks, this one like the others.
//!
//! Invariant: the key only exists in that directory, which only root can read, and in the encrypted
//! connection through which it is copied from node to node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use corosync_os::text::ShellCommand;

use super::task::{NET, Task, Way};
use crate::change::step::Node;
use crate::error::CommandResult;
use crate::host::command::program;
use crate::host::undo::transaction::Transaction;
use crate::host::unix_time;

/// The QDevice's files and services on the nodes.
#[derive(Clone, Debug)]
pub(crate) struct Devices<'a> {
    node: Node<'a>,
    /// Names the directory where replaced certificates are kept until the end.
    aside: u64,
    ways: RefCell<BTreeMap<String, Rc<Way>>>,
}

impl<'a> Devices<'a> {
    pub(crate) fn new(node: Node<'a>) -> Self {
        let (aside, ways) = (unix_time().as_secs(), RefCell::default());
        Self { node, aside, ways }
    }

    fn way(&self, to: &str) -> CommandResult<Rc<Way>> {
        let new = Rc::new(Way::to(self.node, to)?);
        Ok(Rc::clone(
            self.ways.borrow_mut().entry(to.to_owned()).or_insert(new),
        ))
    }

    /// Runs a task on a node; returns its output.
    pub(super) fn run(&self, on: &str, task: Task) -> CommandResult<String> {
        self.way(on)?.run(task)
    }

    fn run_script(&self, on: &str, script: &str) -> CommandResult<String> {
        let way = self.way(on)?;
        way.output(&way.script(script))
    }

    fn line(&self, on: &str, task: Task) -> CommandResult<Vec<String>> {
        self.way(on)?.line(task)
    }

    /// Whether a node has certificates, or something is left of them.
    pub(super) fn has_store(&self, on: &str) -> CommandResult<bool> {
        Ok(!self.run(on, Task::Look)?.trim().is_empty())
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
        self.run_script(on, &script)
    }

    /// Imports the signed certificate on the node that has requested it.
    pub(super) fn import(&self, on: &str, certificate: &str) -> CommandResult {
        let script = format!(
            "set -e; umask 077; cd {NET}/nssdb; echo {certificate} | base64 -d >cluster.crt; \
             corosync-qdevice-net-certutil -M -c cluster.crt >/dev/null; chmod -R go= {NET}; \
             [ -s qdevice-net-node.p12 ] || {{ echo 'the certificate was not imported' >&2; exit 1; }}"
        );
        self.run_script(on, &script).map(drop)
    }

    /// Moves the certificates of a node away, if it has any; the rollback moves them back.
    pub(super) fn make_room(&self, transaction: &mut Transaction, on: &str) -> CommandResult {
        if !self.has_store(on)? {
            let undo = self.line(on, Task::Remove)?;
            return transaction.undo_with(format!("remove '{NET}' on node '{on}'"), undo);
        }
        let undo = self.line(on, Task::MoveBack(self.aside))?;
        transaction.undo_with(format!("restore '{NET}' on node '{on}'"), undo)?;
        self.run(on, Task::MoveAway(self.aside)).map(drop)
    }

    /// Deletes the certificates that were moved away.
    pub(super) fn forget_old(&self, on: &str) -> CommandResult {
        self.run(on, Task::Forget(self.aside)).map(drop)
    }

    /// Copies the certificates and the key from one node to another.
    pub(super) fn copy(&self, from: &str, to: &str) -> CommandResult {
        let (send, receive) = (self.line(from, Task::Send)?, self.line(to, Task::Receive)?);
        let pipeline = format!("set -o pipefail; {} | {}", quoted(&send), quoted(&receive));
        let copy = program("bash", ["-c", &pipeline]).shown_as(ShellCommand::new("ssh").arg(to));
        copy.output().map(drop)
    }

    /// Starts the service, now and at boot; the rollback stops it.
    pub(super) fn start(&self, transaction: &mut Transaction, on: &str) -> CommandResult {
        let undo = self.line(on, Task::Stop)?;
        transaction.undo_with(format!("stop corosync-qdevice on node '{on}'"), undo)?;
        self.run(on, Task::Start).map(drop)
    }

    /// Records that the service runs; the rollback starts it with what was restored by then.
    pub(super) fn restart_later(&self, transaction: &mut Transaction, on: &str) -> CommandResult {
        let undo = self.line(on, Task::Start)?;
        transaction.undo_with(format!("start corosync-qdevice on node '{on}'"), undo)
    }

    /// Stops the service, now and at boot.
    pub(super) fn stop(&self, on: &str) -> CommandResult {
        self.run(on, Task::Stop).map(drop)
    }

    /// Deletes the certificates and the key.
    pub(super) fn remove(&self, on: &str) -> CommandResult {
        self.run(on, Task::Remove).map(drop)
    }
}

/// A node that leaves the cluster, and must not take part in its votes any more.
#[derive(Clone, Debug)]
pub(crate) struct DepartingNode {
    name: String,
    way: Way,
}

impl DepartingNode {
    /// Finds the way to a node that is still in the cluster.
    ///
    /// # Errors
    /// If its address is unknown.
    pub(crate) fn find(node: Node<'_>, name: &str) -> CommandResult<Self> {
        let (way, name) = (Way::to(node, name)?, name.to_owned());
        Ok(Self { name, way })
    }

    /// Removes the QDevice's service and key from the node.
    ///
    /// # Errors
    /// If that fails; names the commands for it.
    pub(crate) fn clean(&self) -> CommandResult {
        let stopped = self.way.run(Task::Stop);
        let cleaned = self.way.run(Task::Remove).and(stopped);
        cleaned.map(drop).map_err(|failure| {
            failure.context(format!(
                "'{}' may still have the service and the key of the QDevice, run 'systemctl \
                 disable --now corosync-qdevice' and 'rm -r {NET}' there",
                self.name
            ))
        })
    }
}

fn quoted(line: &[String]) -> String {
    let mut words = line.iter();
    let first = ShellCommand::program(words.next().map_or("true", String::as_str));
    let line = words.fold(first, ShellCommand::arg);
    line.as_str().to_owned()
}
