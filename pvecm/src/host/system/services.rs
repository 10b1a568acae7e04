//! The services and programs of a machine.

use std::io::{self, Seek as _};
use std::net::IpAddr;
use std::process::Child;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{ThisMachine, wait_for_writable};
use crate::error::{CommandError, CommandResult};
use crate::host::command::{is_installed, own_program, program, program_line};
use crate::host::corosync::ring;
use crate::host::keys::ssh;
use crate::host::keys::updatecerts::{self, UpdateOptions};
use crate::host::services::{self, MESSAGING};
use crate::host::terminal::output::waiting;
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, pve, wait};

/// How long the cluster file system may take to mount or unmount.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a member of the ring may take to announce its address. A daemon that has left the status group rejoins after 5 s.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(15);

/// Controls services, and runs programs.
pub(crate) trait Services {
    /// Whether a program is installed on this node.
    fn has_program(&self, name: &str) -> bool;

    /// The command line prefix that runs a shell script, its last word, as root on a node.
    ///
    /// # Errors
    /// If the address of the node is unknown.
    fn shell_on(&self, host: &Host, node: &str) -> CommandResult<Vec<String>>;

    /// Runs a verb of `systemctl` on services.
    ///
    /// # Errors
    /// Any error of the service manager.
    fn control(&self, verb: &str, units: &[&str]) -> CommandResult;

    /// Like [`control`](Self::control), during a rollback.
    ///
    /// # Errors
    /// Any error of the service manager.
    fn control_uninterrupted(&self, verb: &str, units: &[&str]) -> CommandResult;

    /// Starts the units again that have stopped together with a service, if that runs again. If it does not, they wait
    /// for a later command, unless this one `is_complete`.
    fn resume_dependents(&self, _host: &Host, _is_complete: bool) {}

    /// Whether Corosync was started and has exited since.
    fn corosync_has_exited(&self) -> bool;

    /// Creates what this node needs on its own disk before it joins a cluster.
    ///
    /// # Errors
    /// If something cannot be created.
    fn prepare(&self, host: &Host, transaction: &mut Transaction) -> CommandResult;

    /// Whether [`prepare`](Self::prepare) changes the settings of the SSH server.
    fn changes_sshd_config(&self, _host: &Host) -> bool {
        false
    }

    /// Creates this node's files in the cluster file system.
    ///
    /// # Errors
    /// If something cannot be created.
    fn cluster_files(&self, host: &Host, options: UpdateOptions) -> CommandResult;

    /// Runs `work` while the cluster file system is in local mode, whatever configuration it
    /// contains.
    ///
    /// # Errors
    /// If local mode cannot be started, or `work` fails.
    fn in_local_mode(&self, host: &Host, work: &mut dyn FnMut() -> CommandResult) -> CommandResult;

    /// Starts a process that waits for an added node, independently of this command.
    ///
    /// # Errors
    /// If it cannot be started.
    fn grant_votes_later(&self, host: &Host, name: &str, votes: u32) -> CommandResult;
}

impl Services for ThisMachine {
    fn has_program(&self, name: &str) -> bool {
        is_installed(name)
    }

    fn shell_on(&self, host: &Host, node: &str) -> CommandResult<Vec<String>> {
        if node == host.name.as_str() {
            return Ok(["bash", "-c"].map(str::to_owned).into());
        }
        let address = address_of(host, node, |id| ring::is_joined(id) == Ok(true))?;
        Ok(ssh::command_line(host, node, address))
    }

    fn control(&self, verb: &str, units: &[&str]) -> CommandResult {
        services::control(verb, units)
    }

    fn control_uninterrupted(&self, verb: &str, units: &[&str]) -> CommandResult {
        services::control_uninterrupted(verb, units)
    }

    fn resume_dependents(&self, host: &Host, is_complete: bool) {
        services::resume_dependents(&host.paths, is_complete);
    }

    fn corosync_has_exited(&self) -> bool {
        services::has_ended(MESSAGING)
    }

    fn prepare(&self, host: &Host, transaction: &mut Transaction) -> CommandResult {
        transaction.make_directory(&host.paths.ssh(""))?;
        for path in ssh::local_files(host) {
            transaction.save(&path)?;
        }
        ssh::sshd::or_warn(match self.permits_root_login {
            true => ssh::permit_root_login(host, transaction).map(drop),
            false => ssh::sshd::name_limits(host),
        });
        updatecerts::prepare_local(host)
    }

    fn changes_sshd_config(&self, host: &Host) -> bool {
        self.permits_root_login && ssh::sshd::root_login(host) == Ok(ssh::sshd::RootLogin::Default)
    }

    fn cluster_files(&self, host: &Host, options: UpdateOptions) -> CommandResult {
        updatecerts::cluster_files(host, options).map(drop)
    }

    fn in_local_mode(&self, host: &Host, work: &mut dyn FnMut() -> CommandResult) -> CommandResult {
        // It exits with this process, even if that is killed.
        let args = ["--pdeathsig", "TERM", "pmxcfs", "-l", "-f"];
        // Its startup messages are meant for admins who use local mode themselves.
        let (mut local, mut log) = program("setpriv", args).apart().spawn_quietly()?;
        let done = wait_for_writable(host, self).and_then(|()| work());
        let ended = end(&mut local);
        done.and(ended).inspect_err(|_| {
            let shown = log
                .rewind()
                .and_then(|()| io::copy(&mut log, &mut io::stderr()));
            // The error itself follows in any case.
            drop(shown);
        })
    }

    fn grant_votes_later(&self, host: &Host, name: &str, votes: u32) -> CommandResult {
        let votes = votes.to_string();
        let mut words = services::scope_prefix(&host.paths, &format!("vote of node {name}"));
        // `/proc/self/exe` works even after an upgrade has replaced the file; the installed path
        // works even after this process has exited.
        let own = match words.is_empty() {
            true => "/proc/self/exe".to_owned(),
            false => own_program(),
        };
        words.push(own);
        words.extend(["addnode", name, "--settle", &votes].map(str::to_owned));
        program_line(&words).detach()
    }
}

/// The address that a node has announced. It arrives apart from the files, so a node that has just joined can have quorum
/// before it knows the addresses of the others.
fn address_of(host: &Host, node: &str, is_in_ring: impl Fn(u32) -> bool) -> CommandResult<IpAddr> {
    let known = wait::until(ADDRESS_TIMEOUT, || {
        let member = pve::members(&host.paths).map(|mut all| all.nodelist.remove(node));
        match member {
            Ok(Some(member)) if member.ip.is_none() && is_in_ring(member.id) => None,
            other => Some(other),
        }
    });
    let member = known.transpose()?.flatten();
    member.and_then(|it| it.ip).ok_or_else(|| {
        CommandError::refused(format!(
            "the address of node '{node}' is unknown: see 'systemctl status pve-cluster' there"
        ))
    })
}

fn end(local: &mut Child) -> CommandResult {
    let unable = |what: &str| CommandError::failed(format!("cannot stop 'pmxcfs -l': {what}"));
    let pid = i32::try_from(local.id()).map_err(|error| unable(&error.to_string()))?;
    // If it has exited already, `wait` reports that.
    kill(Pid::from_raw(pid), Signal::SIGTERM).ok();
    let _waiting = waiting("'pmxcfs -l' to exit");
    let ended = wait::until(TIMEOUT, || local.try_wait().ok().flatten());
    let Some(status) = ended else {
        // Nothing else may change its database while it runs.
        drop(local.kill());
        drop(local.wait());
        return Err(unable("it did not exit in time, and was killed"));
    };
    if status.success() {
        Ok(())
    } else {
        Err(CommandError::failed(format!(
            "'pmxcfs -l' failed: {status}: see its messages above"
        )))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::host::test_node::TestNode;
    use crate::test_support::AssertResult as _;

    #[test]
    fn only_address_of_ring_member_is_awaited() {
        let host = TestNode::mounted(&[]);
        let list = |more: &str| {
            let text = format!(r#"{{"nodelist":{{"n2":{{"id":2,"online":0{more}}}}}}}"#);
            host.write("etc/pve/.members", text);
        };
        list("");
        let looks = Cell::new(0);
        let is_absent = |_| {
            looks.set(looks.get() + 1);
            false
        };
        address_of(&host, "n2", is_absent).assert_fails("is unknown");
        assert_eq!(looks.get(), 1);

        let announces = |id| {
            list(r#","ip":"10.0.0.2""#);
            id == 2
        };
        assert_eq!(address_of(&host, "n2", announces), Ok([10, 0, 0, 2].into()));
    }
}
