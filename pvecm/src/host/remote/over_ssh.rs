//! The member over SSH, using `ssh` and `ssh-copy-id`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use pmxcfs_client::members::Members;
use pmxcfs_core::layout::USED_IDS;

use super::connection::{Connection, Run};
use super::peer::{ClusterGuest, ClusterNode, ClusterState, NotAdmitted, Peer, Request, VmidOwner};
use crate::cluster::conf::ClusterConf;
use crate::cluster::datacenter::Datacenter;
use crate::cluster::value::NodeName;
use crate::cluster::version::Version;
use crate::error::{CommandError, CommandResult};
use crate::host::keys::ssh::NO_HISTORY;
use crate::host::plain::shows_plain;
use crate::host::remote::info::Admitted;
use crate::host::vmid;
use crate::host::{Host, unix_time};

/// A member on which root of this node can log in.
pub(crate) struct SshPeer<'a> {
    name: String,
    /// Root's key on this node.
    key: PathBuf,
    connection: Connection<'a>,
    run: Run<'a>,
}

impl std::fmt::Debug for SshPeer<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SshPeer")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl<'a> SshPeer<'a> {
    /// Creates the client without connecting. Pauses between requests are never longer than `idle`.
    #[must_use]
    pub(crate) fn new(host: &Host, name: &str, idle: Duration, run: Run<'a>) -> Self {
        let bare = super::client::bare(name);
        Self {
            name: bare.to_owned(),
            key: host.paths.ssh("id_rsa"),
            connection: Connection::new(host, bare, idle, run),
            run,
        }
    }

    /// Logs in. If that needs user input, `unknown` is called first, and root's key of this node is
    /// then installed on the member.
    ///
    /// # Errors
    /// If the member rejects the login, and any error of `unknown`.
    pub(crate) fn open(&mut self, unknown: &dyn Fn() -> CommandResult) -> CommandResult {
        if self.connection.login_silently() {
            return Ok(());
        }
        unknown()?;
        let mut args = Vec::new();
        let asked = self.connection.login_with_prompt();
        let at = format!("root cannot log in to '{}'", self.name);
        if asked.map_err(|failure| failure.context(at))? {
            // Without this option, another login would check whether the key exists.
            args.push("-f".to_owned());
            if let Some(option) = self.connection.sharing() {
                args.extend(["-o".to_owned(), option]);
            }
        }
        let key = self.key.display().to_string();
        args.extend(["-i".to_owned(), key, format!("root@{}", self.name)]);
        let copied = (self.run)("ssh-copy-id", &args);
        copied
            .map(drop)
            .map_err(|failure| failure.context("unable to copy ssh ID"))
    }

    fn remote(&self, command: &[&str]) -> CommandResult<String> {
        self.connection.remote(command)
    }

    /// The version of the member's programs.
    fn version(&self) -> Option<Version> {
        let own = self.remote(&["pvecm", "--version"]).ok();
        own.and_then(|text| Version::of_program(&text)).or_else(|| {
            let text = self.remote(&["pveversion"]).ok()?;
            Version::of_original(&text)
        })
    }

    /// The names of those that are plain hosts.
    fn plain_nodes(&self, nodes: &[ClusterNode]) -> CommandResult<Vec<String>> {
        let find = "find /etc/pve/nodes -ignore_readdir_race -maxdepth 2";
        let found = self.remote(&Vec::from_iter(find.split(' ')))?;
        let files: BTreeSet<&str> = found.lines().collect();
        let is_plain = |name: &String| {
            shows_plain(|file| files.contains(format!("/etc/pve/nodes/{name}/{file}").as_str()))
        };
        Ok(nodes
            .iter()
            .map(|node| node.name.clone())
            .filter(is_plain)
            .collect())
    }

    /// Reads a file of the member; transferred as base64, which works with every connection.
    fn file(&self, path: &str) -> CommandResult<Vec<u8>> {
        let mut text = self.remote(&["base64", path])?;
        text.retain(|ch| !ch.is_ascii_whitespace());
        BASE64.decode(text).map_err(|error| {
            CommandError::failed(format!("cannot read '{path}' of '{}': {error}", self.name))
        })
    }
}

impl Peer for SshPeer<'_> {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn reopen(&mut self) -> CommandResult {
        self.open(&|| Ok(()))
    }

    fn cluster_state(&mut self) -> CommandResult<ClusterState> {
        let version = self.remote(&["pvecm", "apiver"]).ok();
        let version = version.and_then(|text| text.trim().parse().ok());
        let before = unix_time().as_secs();
        let there = self.remote(&["date", "+%s"]).ok();
        let there = there.and_then(|text| text.trim().parse::<i64>().ok());
        let here = i64::try_from(before.midpoint(unix_time().as_secs())).unwrap_or(i64::MAX);
        let mut cluster_state = ClusterState {
            api_version: version.unwrap_or(0),
            ahead: there.map(|there| there - here),
            version: self.version(),
            ..ClusterState::default()
        };
        let Ok(text) = self.remote(&["cat", "/etc/pve/corosync.conf"]) else {
            // Distinguishes an unreachable member from a missing file.
            self.remote(&["true"])?;
            return Ok(cluster_state);
        };
        let conf = ClusterConf::parse(text.as_bytes()).map_err(|error| {
            CommandError::failed(format!(
                "the configuration of the cluster of '{}': {error}",
                self.name
            ))
        })?;
        let members = self.remote(&["cat", "/etc/pve/.members"])?;
        let members: Members = serde_json::from_str(&members).map_err(|error| {
            CommandError::failed(format!("/etc/pve/.members on '{}': {error}", self.name))
        })?;
        cluster_state.cluster = Some(conf.cluster_name().unwrap_or_default().to_owned());
        cluster_state.quorate = members.cluster.map(|cluster| cluster.quorate == 1);
        cluster_state.links = conf.links();
        cluster_state.has_device = conf.has_device();
        let known = |node: crate::cluster::conf::NodeEntry| {
            let member = members.nodelist.get(&node.name);
            ClusterNode {
                id: node.id,
                votes: Some(node.votes).filter(|votes| *votes > 0),
                addresses: node.addresses,
                online: member.map(|member| member.online == 1),
                name: node.name,
            }
        };
        cluster_state.nodes = conf.nodes().into_iter().map(known).collect();
        cluster_state.plain = self.plain_nodes(&cluster_state.nodes)?;
        Ok(cluster_state)
    }

    fn taken(&mut self, ids: &[u32]) -> CommandResult<BTreeMap<u32, VmidOwner>> {
        let text = self.remote(&["cat", "/etc/pve/.vmlist"])?;
        let taken = pmxcfs_client::guests::parse(text.as_bytes());
        let taken = taken.map_err(|error| {
            CommandError::failed(format!("/etc/pve/.vmlist on '{}': {error}", self.name))
        })?;
        // Either file may be missing. The import reads them again, so an error hides nothing.
        let read = |file: &str| self.file(&format!("/etc/pve/{file}")).unwrap_or_default();
        let options = Datacenter::parse(&String::from_utf8_lossy(&read("datacenter.cfg")));
        let rules = vmid::Rules::new(options.next_id, &read(USED_IDS));
        let mut found = BTreeMap::new();
        for id in ids {
            let Some(guest) = taken.get(id) else {
                found.extend(
                    rules
                        .rejection(*id)
                        .map(|it| (*id, VmidOwner::Rejected(it))),
                );
                continue;
            };
            let folder = guest.folder();
            let path = format!("/etc/pve/nodes/{}/{folder}/{id}.conf", guest.node);
            let holder = ClusterGuest {
                conf: self.remote(&["cat", &path])?.into_bytes(),
                node: guest.node.clone(),
                folder: folder.to_owned(),
            };
            found.insert(*id, VmidOwner::Guest(holder));
        }
        Ok(found)
    }

    fn key_files(&mut self) -> Option<BTreeMap<String, String>> {
        let read = |path: &str| {
            let text = self.file(&format!("/etc/pve/{path}")).ok()?;
            Some((path.to_owned(), String::from_utf8_lossy(&text).into_owned()))
        };
        let files = BTreeMap::from_iter(
            crate::host::keys::ssh::JOIN_FILES
                .into_iter()
                .filter_map(read),
        );
        (!files.is_empty()).then_some(files)
    }

    fn history_fault(&mut self, name: &NodeName) -> Option<String> {
        let asked = self.remote(&["pvecm", "addnode", name.as_str(), "--dry-run"]);
        let text = asked.err()?.to_string();
        let fault = &text[text.find(NO_HISTORY)?..];
        // The member's advice follows.
        Some(fault.rsplit_once("; ").map_or(fault, |it| it.0).to_owned())
    }

    fn admit(&mut self, request: &Request) -> Result<Admitted, NotAdmitted> {
        let node = request.name.as_str();
        let ask = |probation: bool| {
            let mut command = vec!["pvecm".to_owned(), "addnode".to_owned(), node.to_owned()];
            for (name, value) in request.parameters(probation) {
                command.extend([format!("--{name}"), value]);
            }
            let command: Vec<&str> = command.iter().map(String::as_str).collect();
            self.remote(&command)
        };
        let asked = match ask(true) {
            // Proxmox VE rejects the unknown option, and has changed nothing.
            Err(failure) if failure.to_string().contains("probation") => ask(false),
            asked => asked,
        };
        asked.map_err(|failure| {
            let text = format!("unable to add node: {failure}\nCluster join aborted!");
            // Errors of ssh itself start like this; the command may or may not have run.
            let is_ssh = ["ssh: ", "Connection ", "Timeout, server"];
            // A broken shared connection returns no message.
            let is_silent = failure.text().ends_with("exit status: 255: ");
            if is_silent || is_ssh.iter().any(|begin| text.contains(begin)) {
                NotAdmitted::Unknown(text)
            } else {
                NotAdmitted::Refused(text)
            }
        })?;
        let file = |path: &str| {
            let content = self.file(path);
            content.map_err(|failure| NotAdmitted::Unknown(failure.to_string()))
        };
        Ok(Admitted {
            authkey: file("/etc/corosync/authkey")?,
            conf: file("/etc/pve/corosync.conf")?,
            warnings: Vec::new(),
        })
    }

    fn withdraw(&mut self, name: &NodeName) -> CommandResult {
        match self.remote(&["pvecm", "delnode", name.as_str()]) {
            Err(failure) if !failure.to_string().contains("is not a known host") => Err(failure),
            _ => Ok(()),
        }
    }
}
