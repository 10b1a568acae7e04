//! `add`: this node joins a cluster.

use clap::Args;
use pmxcfs_core::layout::node::HOST_KEYS;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::change::join::{self, OwnFiles, Plan, checks, guests, steps};
use crate::change::sshd_options::SshdOptions;
use crate::change::{begin, begin_unless, need_root, task};
use crate::cluster::two_node;
use crate::cluster::value::{Fingerprint, Links};
use crate::error::{CommandError, CommandResult};
use crate::host::keys::token::JoinToken;
use crate::host::keys::updatecerts;
use crate::host::network::{API_PORT, PAGE_PORT};
use crate::host::remote::api::{Credentials, Session, authenticate};
use crate::host::remote::client::{Client, Target, Trust};
use crate::host::remote::connection::ssh_program;
use crate::host::remote::info::JoinInfo;
use crate::host::remote::over_ssh::SshPeer;
use crate::host::remote::peer::{Peer, Request};
use crate::host::services::need_units;
use crate::host::system::{Machine, ThisMachine, confirm};
use crate::host::terminal::secret::{self, Prompt, Secret};
use crate::host::{Host, clusterconf, plain, wait};

/// `add`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Add {
    /// Address or host name of a member (not needed with --info or --token-file; without all three, a plain host asks
    /// for a token)
    pub hostname: Option<String>,
    /// Addresses of this node by link.
    #[command(flatten)]
    pub links: Links,
    /// Node ID [default: the lowest free one]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub nodeid: Option<u32>,
    /// Votes of this node
    #[arg(long)]
    pub votes: Option<u32>,
    /// Join although checks fail, or replace an existing node of this name
    #[arg(long)]
    pub force: bool,
    /// SHA-256 fingerprint of the member's certificate
    #[arg(long)]
    pub fingerprint: Option<Fingerprint>,
    /// Join over SSH instead of HTTPS
    #[arg(long = "use_ssh", alias = "use-ssh")]
    pub use_ssh: bool,
    /// File with the member's root password, or '-' for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["token_file", "use_ssh"])]
    pub password_file: Option<PathBuf>,
    /// File with a join token of 'pvecm token', or '-' for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "use_ssh")]
    pub token_file: Option<PathBuf>,
    /// Join information of 'pvecm join-info' or the web interface, instead of HOSTNAME and --fingerprint
    #[arg(long, value_name = "TEXT", conflicts_with = "fingerprint")]
    pub info: Option<String>,
    /// Import the guests of this node; their VMIDs must be free in the cluster
    #[arg(long)]
    pub import_guests: bool,
    /// Do not ask before the cluster's files replace those that you have saved in /etc/pve; a backup is kept
    #[arg(long)]
    pub replace_files: bool,
    /// Do not ask before this drop-in host opens the files of plain members to www-data and to root's password
    #[arg(long)]
    pub as_drop_in: bool,
    /// What may happen to sshd.
    #[command(flatten)]
    pub sshd: SshdOptions,
    /// Seconds to wait for quorum without progress before the join is rolled back
    #[arg(long, default_value_t = 90)]
    pub timeout: u64,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Limit for everything before and after the wait for quorum.
const PAUSE: Duration = Duration::from_secs(60);

/// Joins a cluster.
///
/// # Errors
/// If a check or a step fails; this node is then restored to its previous state.
pub(crate) fn run(host: &Host, args: &Add) -> CommandResult {
    Joining { host, args }.as_task(|it| it.join_standalone(false))
}

/// Joins a cluster that may still have an entry of this node, which is offline.
///
/// # Errors
/// As for [`run`].
pub(crate) fn again(host: &Host, args: &Add) -> CommandResult {
    Joining { host, args }.as_task(|it| it.join_standalone(true))
}

/// Like [`again`], for a node that is still in a cluster: it leaves that one through `leave`, but
/// only after all possible checks.
///
/// # Errors
/// If a check fails, nothing was changed. Later changes are rolled back, but the node has left its
/// old cluster.
pub(crate) fn after_leaving(
    host: &Host,
    args: &Add,
    leave: &dyn Fn() -> CommandResult,
) -> CommandResult {
    Joining { host, args }.as_task(|it| it.leave_and_join(leave))
}

/// A join with all its options.
#[derive(Clone, Copy)]
struct Joining<'a> {
    host: &'a Host,
    args: &'a Add,
}

/// Work on a member that lets this node log in.
type Work<'a> = &'a mut dyn FnMut(&mut dyn Peer) -> CommandResult;

impl Joining<'_> {
    /// Writes a task log of `work`, except for dry runs.
    fn as_task(self, work: impl FnOnce(Self) -> CommandResult) -> CommandResult {
        need_root()?;
        if self.args.use_ssh && !self.host.may_use_ssh() {
            return Err(CommandError::refused(
                "a plain host does not join over SSH: run 'pvecm token' on a member, and 'pvecm add' here",
            ));
        }
        if self.args.dry_run {
            return work(self);
        }
        task::logged(self.host, "clusterjoin", "", || work(self))
    }

    /// For a node that is not in a cluster.
    fn join_standalone(self, again: bool) -> CommandResult {
        let Self { host, args } = self;
        let machine = begin_join(host, args)?;
        let target = JoinTarget::find(host, args, &Prompt::new(machine.signals()))?;
        let lock = begin_unless(args.dry_run, host)?;
        if let Some(cluster) = join::is_member(host, &target.host, &machine, args.dry_run)? {
            machine.report(&format!(
                "node '{}' is already a member of cluster '{cluster}': nothing to do",
                host.name
            ));
            return Ok(());
        }
        join::refuse_self(host, &target.host, args.use_ssh, &machine)?;
        need_units()?;
        let mut plan = self.plan(&machine, again, false)?;
        self.ask_about_files(&mut plan, &machine)?;
        self.with_member(target, &machine, &mut |peer| {
            join::join(host, &mut plan, peer, &machine, args.dry_run)
        })?;
        // Restarted services run commands that need the lock.
        drop(lock);
        self.finish(&machine);
        Ok(())
    }

    /// For a node that is in a cluster until `leave` has run.
    fn leave_and_join(self, leave: &dyn Fn() -> CommandResult) -> CommandResult {
        let Self { host, args } = self;
        let machine = begin_join(host, args)?;
        let target = JoinTarget::find(host, args, &Prompt::new(machine.signals()))?;
        join::refuse_self(host, &target.host, args.use_ssh, &machine)?;
        let mut plan = self.plan(&machine, true, true)?;
        self.ask_about_files(&mut plan, &machine)?;
        let leave = || {
            leave()?;
            if args.dry_run {
                return Ok(None);
            }
            let lock = begin(host)?;
            Ok(Some((lock, self.plan(&machine, true, false)?)))
        };
        self.with_member(target, &machine, &mut |peer| {
            join::leave_and_join(host, &mut plan, &leave, peer, &machine, args.dry_run)
        })?;
        self.finish(&machine);
        Ok(())
    }

    /// Checks this node, either as it is or as it will be after leaving its cluster.
    fn plan(self, machine: &dyn Machine, again: bool, leaves: bool) -> CommandResult<Plan> {
        let Self { host, args } = self;
        let mut links = args.links.given();
        let import = match args.import_guests {
            true => Some(guests::gather(host)?),
            false => None,
        };
        let check = if leaves {
            checks::leaving
        } else {
            checks::local
        };
        let found = check(host, machine, &mut links, import.as_deref());
        found.into_result(args.force, &|line| machine.report(line))?;
        let fallback = match links.is_empty() {
            true => {
                let address = machine.network().own_address(host)?;
                machine.report(&format!(
                    "No cluster network links passed explicitly, fallback to local node IP \
                     '{address}'"
                ));
                Some(address)
            }
            false => None,
        };
        Ok(Plan {
            request: Request {
                name: host.name.clone(),
                links,
                fallback,
                id: args.nodeid,
                votes: args.votes,
                force: false,
                is_history_optional: false,
            },
            replaces_leftover: false,
            again,
            leaves,
            force: args.force,
            timeout: wait::limit(args.timeout),
            import,
            replaces_files: args.replace_files,
            may_open: args.as_drop_in,
        })
    }

    /// Gets the user's consent if the join takes files away that the user has saved.
    fn ask_about_files(self, plan: &mut Plan, machine: &ThisMachine) -> CommandResult {
        if plan.replaces_files || self.args.dry_run {
            return Ok(());
        }
        let own = OwnFiles::read(&self.host.paths, plan.import.as_deref().unwrap_or_default());
        let Some(refusal) = own.refusal(self.host) else {
            return Ok(());
        };
        for line in own.warning(&self.host.paths) {
            machine.report(&line);
        }
        confirm(machine, "Replace these files", &refusal)?;
        plan.replaces_files = true;
        Ok(())
    }

    fn with_member(
        self,
        target: JoinTarget,
        machine: &ThisMachine,
        work: Work<'_>,
    ) -> CommandResult {
        if self.args.use_ssh {
            over_ssh(self.host, &target, machine, self.args, work)
        } else {
            over_https(target, machine, self.args, work)
        }
    }

    fn finish(self, machine: &dyn Machine) {
        if !self.args.dry_run {
            steps::finish(self.host, machine);
            let conf = clusterconf::read(self.host).ok();
            if let Some(hint) = conf.as_ref().and_then(two_node::hint) {
                machine.report(&hint);
            }
            let mut drop_ins = conf.map(|conf| conf.nodes()).unwrap_or_default();
            // A node that is still joining has not said yet which kind it is.
            drop_ins.retain(|it| self.host.paths.node(&it.name, HOST_KEYS).exists());
            if self.host.is_plain() && !drop_ins.is_empty() {
                machine.report(&format!("warning: {}", plain::reached_by(&drop_ins)));
            }
        }
    }
}

/// The first steps of every join; signals are handled from here on.
fn begin_join(host: &Host, args: &Add) -> CommandResult<ThisMachine> {
    let permits_root_login = args.sshd.permits_root_login(host)?;
    join::check_working_directory(host, &std::env::current_dir().unwrap_or_default())?;
    Ok(ThisMachine::catching_signals()?.permitting_root_login(permits_root_login))
}

/// The member to connect to, and what is known about it.
struct JoinTarget {
    host: String,
    fingerprint: Option<Fingerprint>,
    /// Sent with requests instead of a login.
    authorization: Option<Secret>,
}

impl JoinTarget {
    fn find(own: &Host, args: &Add, prompt: &Prompt<'_>) -> CommandResult<Self> {
        let mut target = Self {
            host: String::new(),
            fingerprint: None,
            authorization: None,
        };
        let asks = own.is_plain() && args.hostname.is_none() && args.info.is_none();
        if let Some(path) = args.token_file.as_deref().or(asks.then(|| Path::new("-"))) {
            let is_whole = |text: &str| text.parse::<JoinToken>().is_ok();
            let text = if path.as_os_str() == "-" && Prompt::is_terminal() {
                prompt.pasted_secret("Join token: ", is_whole)?
            } else {
                secret::wrapped_from_file(path, is_whole)?
            };
            let token: JoinToken = text.expose().parse().map_err(CommandError::refused)?;
            target.fingerprint = Some(token.fingerprint);
            target.authorization = Some(Secret::new(token.authorization().as_str()));
            target.host = token.address;
        }
        if let Some(text) = &args.info {
            let info: JoinInfo = text
                .parse()
                .map_err(|error| CommandError::usage(format!("--info: {error}")))?;
            target.fingerprint = Some(info.fingerprint);
            target.host = info.address;
        }
        if let Some(host) = &args.hostname {
            target.host.clone_from(host);
        }
        if target.host.is_empty() {
            return Err(CommandError::usage(
                "no member of the cluster was named: give its address or host name, or use --info \
                 or --token-file",
            ));
        }
        // An explicit option takes precedence.
        target.fingerprint = args.fingerprint.or(target.fingerprint);
        Ok(target)
    }
}

fn over_https(
    target: JoinTarget,
    machine: &ThisMachine,
    args: &Add,
    work: Work<'_>,
) -> CommandResult {
    let prompt = Prompt::new(machine.signals());
    let credentials = match (target.authorization, &args.password_file) {
        (Some(authorization), _) => Credentials::Token(authorization),
        (None, Some(path)) => Credentials::Password(secret::from_file(path)?),
        (None, None) => {
            let question = format!(
                "Please enter superuser (root) password for '{}': ",
                target.host
            );
            Credentials::Password(prompt.secret(&question)?)
        }
    };
    let interrupted = || machine.is_interrupted();
    let client = Client::new(Target::new(&target.host, API_PORT), &interrupted)?;
    machine.report(&format!(
        "Establishing API connection with host '{}'",
        target.host
    ));
    let trust = target.fingerprint.map_or(Trust::System, Trust::Pinned);
    let trust = authenticate(&client, trust, &prompt, &|line| machine.report(line))?;
    let mut session = Session::login(client, trust, &credentials, &prompt)?;
    if matches!(credentials, Credentials::Token(_)) && session.ignores_token() {
        let page = Client::new(Target::new(&target.host, PAGE_PORT), &interrupted)?;
        session = session.moved_to(page)?;
    }
    machine.report("Login succeeded.");
    work(&mut session)
}

fn over_ssh(
    host: &Host,
    target: &JoinTarget,
    machine: &ThisMachine,
    args: &Add,
    work: Work<'_>,
) -> CommandResult {
    let run = |name: &str, args: &[String]| ssh_program(name, args).output();
    // The longest pause is the wait for quorum.
    let idle = wait::limit(args.timeout) + PAUSE;
    let mut peer = SshPeer::new(host, &target.host, idle, &run);
    peer.open(&|| {
        if args.dry_run {
            return Err(CommandError::refused(format!(
                "root of this node cannot log in to '{0}' over SSH yet, so its cluster cannot be \
                 checked: run 'ssh-copy-id root@{0}' first",
                target.host
            )));
        }
        if !host.paths.ssh("id_rsa.pub").exists() {
            updatecerts::prepare_local(host)?;
        }
        if !std::io::stdin().is_terminal() {
            machine.report(
                "the member does not know root's key yet: ssh asks for the password on the \
                 terminal",
            );
        }
        Ok(())
    })?;
    work(&mut peer)
}
