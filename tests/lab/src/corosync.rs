//! Corosync on test hosts: configuration, start and state.
//!
//! The ring is configured as in real clusters: knet with two links, encryption, and votequorum.
//! Only the timeouts are shorter, so that a lost node is detected within a second or two.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::daemon::built;
use crate::priority::is_shared;
use crate::quorum::QuorumView;
use crate::wait::{eventually, eventually_ok};
use crate::{Host, LINKS, Lab, Program, Requirement, address, messaging_prefix, require};

/// Time limit for a ring of all nodes to form, even on a busy machine.
pub const FORM_DEADLINE: Duration = Duration::from_secs(60);
/// Corosync leaves the ring and exits immediately; this allows for a busy machine.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// After each message, Corosync sends the token round 30 more times before it holds it. Without any delay on the links,
/// that takes more CPU time than all other programs of a test.
const FEW_IDLE_ROTATIONS: &str = "seqno_unchanged_const: 3";

/// Debian's daemon.
const INSTALLED: &str = "corosync";

/// An implementation of the messaging daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Messaging {
    /// The installed Corosync.
    Corosync,
    /// corosync-lite.
    Lite,
}

impl Messaging {
    /// Path of the program.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn binary(self) -> Result<PathBuf> {
        match self {
            Self::Corosync => Ok(PathBuf::from(INSTALLED)),
            Self::Lite => built("corosync-lite", "COROSYNC_LITE_BIN"),
        }
    }
}

/// Transport of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Kronosnet: several links, encryption.
    Knet,
    /// Plain UDP, one packet per receiver.
    Udpu,
    /// Plain UDP, one packet to a multicast group.
    Udp,
}

impl Transport {
    fn name(self) -> &'static str {
        match self {
            Self::Knet => "knet",
            Self::Udpu => "udpu",
            Self::Udp => "udp",
        }
    }
}

/// Content of `corosync.conf`.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Name of the cluster.
    pub cluster_name: String,
    /// Version of the configuration.
    pub config_version: u64,
    /// IDs of the member nodes.
    pub nodes: Vec<usize>,
    /// Votes of the nodes that do not have one.
    pub votes: BTreeMap<usize, u32>,
    /// Token timeout, after which a node counts as lost.
    pub token: Duration,
    /// Addition to it for each node after the second, in milliseconds.
    pub token_coefficient: u32,
    /// Whether to encrypt and sign, with a key shared by all nodes.
    pub encrypted: bool,
    /// The transport.
    pub transport: Transport,
    /// Number of links; plain UDP has one.
    pub links: usize,
    /// Whether nodes are listed by host name instead of address.
    pub by_name: bool,
    /// The key.
    pub key: Vec<u8>,
    /// Additional lines of section `logging`.
    pub logging: Vec<String>,
    /// Additional lines of section `totem`.
    pub totem: Vec<String>,
    /// Additional lines of section `quorum`.
    pub quorum: Vec<String>,
    /// Daemons that the nodes use in turn, separated by colons: `corosync` is the installed one,
    /// `corosync-lite` the one built together with this program, others are paths.
    pub messaging: String,
}

impl Settings {
    /// Settings for nodes 1 to `count`. The variable `COROSYNC_BIN` selects the daemons; the
    /// default is Corosync.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self {
            cluster_name: "lab".to_owned(),
            config_version: 1,
            nodes: (1..=count).collect(),
            votes: BTreeMap::new(),
            token: Duration::from_secs(1),
            token_coefficient: 0,
            encrypted: true,
            transport: Transport::Knet,
            links: LINKS,
            by_name: false,
            // Secret enough for networks inside this machine, and the same on all hosts.
            key: (0..=255).collect(),
            logging: Vec::new(),
            totem: Vec::new(),
            quorum: Vec::new(),
            messaging: std::env::var("COROSYNC_BIN").unwrap_or_default(),
        }
    }

    /// Selects the daemons; see [`Settings::messaging`].
    #[must_use]
    pub fn with_messaging(mut self, messaging: &str) -> Self {
        messaging.clone_into(&mut self.messaging);
        self
    }

    /// Sets the timers that Corosync has by default.
    pub fn use_default_timers(&mut self) {
        self.token = Duration::from_secs(3);
        self.token_coefficient = 650;
    }

    /// Sets the timers that `pvecm create` writes.
    pub fn use_timers_of_a_new_cluster(&mut self) {
        self.use_default_timers();
        self.token_coefficient = 125;
    }

    /// Renders the configuration file.
    #[must_use]
    pub fn render(&self) -> String {
        let lines = |lines: &[String]| lines.iter().map(|it| format!("  {it}\n")).collect();
        let [logging, quorum, mut totem]: [String; 3] = [
            lines(&self.logging),
            lines(&self.quorum),
            lines(&self.totem),
        ];
        if is_shared() && self.messaging != "corosync-lite" {
            totem += &format!("  {FEW_IDLE_ROTATIONS}\n");
        }
        let nodes: String = self.nodes.iter().map(|id| self.render_node(*id)).collect();
        let interface = |link| format!("  interface {{\n    linknumber: {link}\n  }}\n");
        let interfaces: String = (0..self.links).map(interface).collect();
        let (cipher, hash) = match self.encrypted {
            true => ("aes256", "sha256"),
            false => ("none", "none"),
        };
        let (name, version) = (&self.cluster_name, self.config_version);
        let (token, coefficient) = (self.token.as_millis(), self.token_coefficient);
        let transport = self.transport.name();
        format!(
            "logging {{\n  debug: off\n  timestamp: hires\n  to_stderr: yes\n  to_syslog: no\n\
             {logging}}}\n\n\
             nodelist {{\n{nodes}}}\n\n\
             quorum {{\n  provider: corosync_votequorum\n{quorum}}}\n\n\
             totem {{\n  cluster_name: {name}\n  config_version: {version}\n{interfaces}  \
             ip_version: ipv4-6\n  link_mode: passive\n  transport: {transport}\n  \
             crypto_cipher: {cipher}\n  crypto_hash: {hash}\n  \
             token: {token}\n  token_coefficient: {coefficient}\n{totem}  version: 2\n}}\n\n\
             system {{\n  move_to_root_cgroup: no\n}}\n"
        )
    }

    fn render_node(&self, id: usize) -> String {
        let votes = self.votes.get(&id).unwrap_or(&1);
        let mut text =
            format!("  node {{\n    name: n{id}\n    nodeid: {id}\n    quorum_votes: {votes}\n");
        for link in 0..self.links {
            let place = match link {
                _ if !self.by_name => address(id, link),
                0 => format!("n{id}"),
                _ => format!("n{id}-{link}"),
            };
            text += &format!("    ring{link}_addr: {place}\n");
        }
        text + "  }\n"
    }

    /// Writes the configuration and the key to a host, as on a real node.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn install(&self, host: &Host) -> Result<()> {
        let dir = host.disk("etc/corosync");
        fs::write(dir.join("corosync.conf"), self.render())?;
        let key = dir.join("authkey");
        fs::write(&key, &self.key)?;
        fs::set_permissions(&key, fs::Permissions::from_mode(0o400))
            .with_context(|| format!("cannot protect {}", key.display()))
    }
}

/// Corosync or a compatible daemon on one host.
#[derive(Debug)]
pub struct Corosync {
    program: Program,
    path: PathBuf,
}

impl Corosync {
    /// Starts the daemon of a node with the configuration on its host.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(host: &Host, settings: &Settings) -> Result<Self> {
        Self::start_program(host, &program_of(&settings.messaging, host.id())?)
    }

    /// Starts the given daemon with the configuration on the host.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_program(host: &Host, path: &Path) -> Result<Self> {
        let daemon = path.to_str().context("the path is not valid UTF-8")?;
        let words = [messaging_prefix(), &[daemon, "-f"]].concat();
        Ok(Self {
            program: host.start("corosync", words[0].as_ref(), &words[1..])?,
            path: path.to_owned(),
        })
    }

    /// Writes `settings` to all hosts, starts the daemons, and waits until all nodes see each
    /// other. The result is in the order of the nodes.
    ///
    /// # Errors
    /// If a daemon cannot be started, or the ring does not form.
    pub fn start_cluster(lab: &Lab, settings: &Settings) -> Result<Vec<Self>> {
        let programs = settings
            .nodes
            .iter()
            .map(|id| program_of(&settings.messaging, *id));
        Self::start_programs(lab, settings, &programs.collect::<Result<Vec<_>>>()?)
    }

    /// Like [`start_cluster`](Self::start_cluster), with a daemon for each node.
    pub fn start_programs(
        lab: &Lab,
        settings: &Settings,
        programs: &[PathBuf],
    ) -> Result<Vec<Self>> {
        let hosts: Vec<_> = settings.nodes.iter().map(|id| lab.host(*id)).collect();
        hosts.iter().try_for_each(|host| settings.install(host))?;
        let start = |(host, program): (&&Host, &PathBuf)| Self::start_program(host, program);
        let all: Vec<_> = hosts
            .iter()
            .zip(programs)
            .map(start)
            .collect::<Result<_>>()?;
        for (host, corosync) in hosts.iter().zip(&all) {
            corosync.await_members(host, hosts.len())?;
        }
        Ok(all)
    }

    /// Waits until this node is quorate and sees that many votes.
    ///
    /// # Errors
    /// If that takes longer than [`FORM_DEADLINE`], or the daemon exits.
    pub fn await_members(&self, host: &Host, votes: usize) -> Result<()> {
        eventually_ok(FORM_DEADLINE, "a ring of all nodes", || {
            let state = QuorumView::of(host)?;
            let is_whole = state.quorate && state.total == votes;
            ensure!(is_whole, "{} sees {state:?}", host.name());
            Ok(())
        })
        .and_then(|()| self.program.check_running())
        .with_context(|| self.program.log_tail())
    }

    /// Path of the daemon.
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The running program: PID, log and signals.
    #[must_use]
    pub fn program(&self) -> &Program {
        &self.program
    }

    /// Stops the daemon cleanly: the node leaves the ring.
    ///
    /// # Errors
    /// If it does not exit, or exits with an error.
    pub fn stop(self) -> Result<()> {
        let status = self.program.stop(STOP_DEADLINE)?;
        ensure!(
            status.success(),
            "corosync exited with {status}\n{}",
            self.program.log_tail()
        );
        Ok(())
    }
}

/// The daemon of a node; see [`Settings::messaging`].
///
/// # Errors
/// If it is not installed or not built.
pub fn program_of(wanted: &str, node: usize) -> Result<PathBuf> {
    let names: Vec<&str> = wanted.split(':').filter(|name| !name.is_empty()).collect();
    let turn = node.saturating_sub(1) % names.len().max(1);
    match names.get(turn).copied().unwrap_or(INSTALLED) {
        "corosync-lite" => Messaging::Lite.binary(),
        INSTALLED => {
            require(&[Requirement::Corosync])?;
            Ok(PathBuf::from(INSTALLED))
        }
        path => Ok(PathBuf::from(path)),
    }
}

/// Waits until a node gains or loses quorum.
///
/// # Errors
/// If that takes longer than [`FORM_DEADLINE`].
pub fn await_quorate(host: &Host, quorate: bool) -> Result<()> {
    let what = if quorate { "quorum" } else { "loss of quorum" };
    eventually(FORM_DEADLINE, &format!("{what} on {}", host.name()), || {
        QuorumView::of(host).is_ok_and(|state| state.quorate == quorate)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_use_named_programs_in_turn() {
        let names = |wanted: &str| [1, 2, 3].map(|node| program_of(wanted, node).unwrap());
        assert_eq!(names("/a:/b"), ["/a", "/b", "/a"].map(PathBuf::from));
        assert_eq!(names("/a"), ["/a"; 3].map(PathBuf::from));
    }

    #[test]
    fn settings_are_rendered() {
        let mut settings = Settings::new(3);
        settings.quorum.push("two_node: 0".to_owned());
        let text = settings.render();
        assert!(text.contains("ring1_addr: 10.78.0.3\n"), "{text}");
        assert!(text.contains("  two_node: 0\n"), "{text}");
        assert_eq!(
            text.matches('{').count(),
            text.matches('}').count(),
            "{text}"
        );
    }
}
