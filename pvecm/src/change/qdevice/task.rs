//! What a change of the QDevice does on each node, and how it gets there.
//!
//! A task is a shell script. It runs over SSH, or, on a node that refuses root there, through its API. The API
//! only takes the name of a task, never a script.

use std::cell::OnceCell;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::str::FromStr;

use clap::Args;
use corosync_os::text::ShellCommand;
use hyper::Method;

use crate::change::need_root;
use crate::change::step::Node;
use crate::error::{CommandError, CommandResult};
use crate::host::command::{own_program, program, program_line};
use crate::host::remote::member::{MemberClient, SharedKey};
use crate::host::terminal::output::show_as_is;
use crate::host::{Host, files, pve};

/// Directory with everything that the daemon's helper creates.
pub(super) const NET: &str = "/etc/corosync/qdevice/net";
/// After a rollback, Corosync may not have applied the old configuration yet, without which the service exits.
const START: &str = "n=0; until systemctl restart corosync-qdevice; do n=$((n + 1)); [ $n -lt 10 ] || \
                     exit 1; sleep 1; systemctl reset-failed corosync-qdevice; done; systemctl enable \
                     corosync-qdevice";
/// A node may lack the package, and so the service.
const STOP: &str = "! command -v corosync-qdevice >/dev/null || { systemctl disable corosync-qdevice; \
                    systemctl stop corosync-qdevice; }";
/// Removes nothing that others have put next to the certificates.
const REMOVE: &str = "rm -rf /etc/corosync/qdevice/net /etc/corosync/qdevice/net.*; \
                      ! [ -d /etc/corosync/qdevice ] || rmdir --ignore-fail-on-non-empty \
                      /etc/corosync/qdevice";

/// Work on one node. The numbers name the directory of replaced certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Prints what there is, and the way to this server.
    Inspect(IpAddr),
    /// Prints something if there are certificates, or what is left of them.
    Look,
    MoveAway(u64),
    MoveBack(u64),
    Forget(u64),
    /// Prints the certificates and the key.
    Send,
    /// Reads them.
    Receive,
    /// Starts the service, now and at boot.
    Start,
    Stop,
    /// Deletes the certificates and the key.
    Remove,
}

impl Task {
    fn script(self) -> String {
        match self {
            Self::Inspect(server) => format!(
                "command -v corosync-qdevice >/dev/null && command -v corosync-qdevice-net-certutil >/dev/null || \
                 echo package; ! [ -e {NET}/nssdb ] || echo store; \
                 ! systemctl --quiet is-active corosync-qdevice >/dev/null 2>&1 || echo runs; \
                 timeout 5 bash -c 'exec 3<>/dev/tcp/{server}/5403' 2>/dev/null || echo cut off; \
                 ip -oneline route get {server} 2>/dev/null || true"
            ),
            Self::Look => format!("! [ -e {NET} ] || echo yes"),
            Self::MoveAway(to) => format!("mv -T {NET} {NET}.{to}"),
            Self::MoveBack(from) => {
                format!("! [ -e {NET}.{from} ] || {{ rm -rf {NET} && mv -T {NET}.{from} {NET}; }}")
            }
            Self::Forget(old) => format!("rm -rf {NET}.{old}"),
            Self::Send => format!("set -o pipefail; cd {NET}/.. && tar -c net | base64 -w 0"),
            Self::Receive => {
                format!("umask 077; mkdir -p {NET}/.. && cd {NET}/.. && base64 -d | tar -x")
            }
            Self::Start => START.to_owned(),
            Self::Stop => STOP.to_owned(),
            Self::Remove => REMOVE.to_owned(),
        }
    }

    /// Runs it for another node; returns its output.
    pub(crate) fn run_here(self, input: &str) -> CommandResult<String> {
        let script = program("bash", ["-c", &one_at_a_time(&self.script())]);
        script
            .shown_as(ShellCommand::program(self.to_string()))
            .reading(input)?
            .output()
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inspect(server) => write!(f, "inspect/{server}"),
            Self::Look => f.write_str("look"),
            Self::MoveAway(number) => write!(f, "move-away/{number}"),
            Self::MoveBack(number) => write!(f, "move-back/{number}"),
            Self::Forget(number) => write!(f, "forget/{number}"),
            Self::Send => f.write_str("send"),
            Self::Receive => f.write_str("receive"),
            Self::Start => f.write_str("start"),
            Self::Stop => f.write_str("stop"),
            Self::Remove => f.write_str("remove"),
        }
    }
}

impl FromStr for Task {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let value = text.split_once('/').map_or("", |(_, value)| value);
        let mut all = vec![
            Self::Look,
            Self::Send,
            Self::Receive,
            Self::Start,
            Self::Stop,
            Self::Remove,
        ];
        all.extend(value.parse().map(Self::Inspect));
        if let Ok(number) = value.parse() {
            all.extend([Self::MoveAway, Self::MoveBack, Self::Forget].map(|task| task(number)));
        }
        let found = all.into_iter().find(|task| task.to_string() == text);
        found.ok_or("not a task of the QDevice")
    }
}

/// The way to a node. It outlasts the node's removal, after which the cluster forgets its address.
#[derive(Clone, Debug)]
pub(super) struct Way {
    name: String,
    shell: Vec<String>,
    /// None for this node.
    address: Option<IpAddr>,
    /// Whether both hosts use SSH; a plain one does not.
    has_ssh: bool,
    /// Whether it is the API, once that is known.
    is_api: OnceCell<CommandResult<bool>>,
}

impl Way {
    /// # Errors
    /// If the address of the node is unknown.
    pub(super) fn to(Node { host, machine }: Node<'_>, name: &str) -> CommandResult<Self> {
        let members = pve::members(&host.paths).unwrap_or_default();
        Ok(Self {
            name: name.to_owned(),
            shell: machine.services().shell_on(host, name)?,
            address: members.address(name).filter(|_| name != host.name.as_str()),
            has_ssh: host.may_use_ssh() && !host.is_plain_node(name),
            is_api: OnceCell::new(),
        })
    }

    /// The command line that runs a task there.
    ///
    /// # Errors
    /// If the node takes neither SSH nor calls of its API.
    pub(super) fn line(&self, task: Task) -> CommandResult<Vec<String>> {
        let Some(address) = self.address else {
            return Ok(self.script(&task.script()));
        };
        let api = |task: Task| {
            let words = [
                own_program(),
                "qdevice".into(),
                "on".into(),
                address.to_string(),
                task.to_string(),
            ];
            Vec::from(words)
        };
        let is_api = self.is_api.get_or_init(|| {
            if !self.has_ssh {
                let unreachable = format!("cannot reach the API of node '{}'", self.name);
                let answer = self.output(&api(Task::Look));
                return answer
                    .map(|_| true)
                    .map_err(|it| CommandError::refused(it.context(unreachable)));
            }
            let Err(ssh) = self.output(&self.script("true")) else {
                return Ok(false);
            };
            self.output(&api(Task::Look)).map(|_| true).map_err(|api| {
                CommandError::refused(format!(
                    "cannot reach node '{}': it must accept root's key over SSH, or run \
                     'pvecm-serve' (on Proxmox VE, 'pvecm-rs-page') of this version\n{ssh}\n{api}",
                    self.name
                ))
            })
        });
        Ok(if is_api.clone()? {
            api(task)
        } else {
            self.script(&task.script())
        })
    }

    /// Runs a task; returns its output.
    pub(super) fn run(&self, task: Task) -> CommandResult<String> {
        self.output(&self.line(task)?)
    }

    /// The command line for a script in the node's shell.
    pub(super) fn script(&self, script: &str) -> Vec<String> {
        [&self.shell[..], &[one_at_a_time(script)]].concat()
    }

    pub(super) fn output(&self, line: &[String]) -> CommandResult<String> {
        let way = if line.starts_with(&self.shell) {
            "ssh"
        } else {
            "https"
        };
        let shown = ShellCommand::program(way).arg(&self.name);
        program_line(line).shown_as(shown).output()
    }
}

/// A script that waits for an earlier one: that may still run when the command was killed, and must not
/// continue after its rollback.
fn one_at_a_time(script: &str) -> String {
    ShellCommand::new("bash -c")
        .arg(IN_TURN)
        .arg("-")
        .arg(script)
        .as_str()
        .to_owned()
}

/// Runs the script `$1` under a lock that only root can open. A daemon that the script starts does not inherit it.
const IN_TURN: &str = "lock=/run/pvecm-qdevice.lock; (umask 077; : >>$lock) && exec 8<$lock && \
    flock --timeout 60 8 || exit; bash -c \"$1\" 8<&-; exit";

/// `qdevice on`, which is not for users: it makes a call a command line, as pipes and the journal need.
#[derive(Args, Debug)]
pub(crate) struct On {
    /// Address of a member
    address: IpAddr,
    /// What it is to do
    task: Task,
}

impl On {
    pub(crate) fn run(&self, host: &Host) -> CommandResult {
        need_root()?;
        let (post, path) = (&Method::POST, "/pvecm/member/qdevice");
        let field = |task: &Task| ("task".to_owned(), task.to_string());
        let reach = |task| {
            MemberClient::reach(
                host,
                self.address,
                SharedKey::Login,
                (post, path, &[field(task)]),
            )
        };
        if self.task != Task::Receive {
            return show_as_is(&reach(&self.task)?.1.text);
        }
        let input = files::read_limited(io::stdin(), files::CONTENT_MAX);
        let input = input.map_err(CommandError::failed)?;
        // The input has a private key, so the server must prove itself first.
        let (member, _) = reach(&Task::Look)?;
        let input = (
            "input".to_owned(),
            String::from_utf8_lossy(&input).into_owned(),
        );
        show_as_is(
            &member
                .call(host, (post, path, &[field(&self.task), input]))?
                .text,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_tasks_are_parsed() {
        for task in [
            Task::Inspect("fd00::1".parse().unwrap()),
            Task::MoveBack(7),
            Task::Stop,
        ] {
            assert_eq!(task.to_string().parse(), Ok(task));
        }
        for text in ["", "stop/1", "forget", "forget/..", "inspect/a; b"] {
            assert!(text.parse::<Task>().is_err(), "{text}");
        }
    }
}
