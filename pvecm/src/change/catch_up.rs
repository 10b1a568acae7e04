//! `catch-up`: fetches the `corosync.conf` that this node has missed while it was away.
//!
//! Corosync does not join a ring with a newer configuration, and `/etc/pve` would bring that only after
//! the join. So it comes from the API of another node, or else over SSH, with the keys that the nodes have exchanged.
//!
//! Of two texts with the same version, the cluster's is that of a node with quorum.

use std::net::IpAddr;

use clap::Args;
use corosync_client::config;
use corosync_client::host::any_node;
use hyper::Method;
use pmxcfs_client::members::Members;

use super::diff::version_change;
use crate::change::{self, need_root, show_plan};
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::command::program_line;
use crate::host::corosync::conf_file;
use crate::host::files::{self, PUBLIC};
use crate::host::keys::ssh;
use crate::host::network::resolve;
use crate::host::remote::member::{Answer, MemberClient, SharedKey};
use crate::host::services::{self, MESSAGING, Verb};
use crate::host::terminal::output::{progress, show};
use crate::host::{Host, clusterconf, parallel, pve};

/// Prints the state of a member, a NUL and its configuration, unless that is being edited there.
const READ: &str = "cd /etc/pve && cmp -s corosync.conf /etc/corosync/corosync.conf && \
                    head -c 1 /dev/zero | cat .members - corosync.conf";
/// Most addresses that are asked at once.
const AT_ONCE: usize = 8;

/// `catch-up`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct CatchUp {
    /// Print the steps without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Continue until stopped, and do this whenever the node has no quorum; 'pvecm serve' does so too
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) watch: bool,
}

/// A configuration that is newer than this node's.
#[derive(Debug)]
pub(crate) struct Newer {
    from: String,
    own: ClusterConf,
    conf: ClusterConf,
}

/// The configuration of another node.
struct Offer {
    from: String,
    conf: ClusterConf,
    is_quorate: bool,
}

/// Runs the command.
pub(crate) fn run(host: &Host, args: CatchUp) -> CommandResult {
    need_root()?;
    let _lock = change::begin_unless(args.dry_run, host)?;
    match find(host)? {
        None => show("the other nodes have no newer corosync.conf\n"),
        Some(newer) if args.dry_run => {
            show_plan(&[newer.description(), "restart corosync".to_owned()])
        }
        Some(newer) => newer.install(host, true),
    }
}

/// Asks the other nodes. Fails if none answers, if the cluster has removed this one, or if it is unknown whose
/// text is the cluster's.
pub(crate) fn find(host: &Host) -> CommandResult<Option<Newer>> {
    // The host keys of the others are there.
    pve::need_mount(&host.paths)?;
    let own = clusterconf::read_local(host)?;
    let mut places = Vec::new();
    for node in own
        .nodes()
        .iter()
        .filter(|node| node.name != host.name.as_str())
    {
        let addresses = node
            .addresses
            .values()
            .flat_map(|text| resolve(text).unwrap_or_default());
        places.extend(addresses.map(|address| (node.name.clone(), address)));
    }
    let stored = conf_file::read(&host.paths.cluster_conf()).unwrap_or_default();
    let is_quorate = pve::is_quorate(&host.paths);
    // If only Corosync's copy differs, this node has missed nothing: an admin has edited that.
    let is_rival = |conf: &ClusterConf| {
        !is_quorate
            && conf.version() == own.version()
            && *conf != own
            && Some(conf) != stored.as_ref()
    };
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    for some in places.chunks(AT_ONCE) {
        let answers = parallel::map(some, |(name, at)| ask(host, name, *at));
        for ((from, _), answer) in some.iter().zip(answers) {
            match answer.unwrap_or_else(|| Err(CommandError::failed("it could not be asked"))) {
                Ok(offer) if offer.conf.cluster_name() == own.cluster_name() => found.push(offer),
                Ok(_) => failures.push(format!("{from}: it is in another cluster")),
                Err(failure) => failures.push(format!("{from}: {failure}")),
            }
        }
        let is_newer =
            |it: &&Offer| it.conf.version() > own.version() || it.is_quorate && is_rival(&it.conf);
        let newer = found.iter().filter(is_newer);
        if let Some(newest) = newer.max_by_key(|it| (it.conf.version(), it.is_quorate)) {
            let (from, conf) = (newest.from.clone(), newest.conf.clone());
            return Newer { from, own, conf }
                .checked(host.name.as_str())
                .map(Some);
        }
    }
    if !places.is_empty() && failures.len() == places.len() {
        return Err(CommandError::refused(format!(
            "no other node has sent its corosync.conf; if they have removed this one, 'pvecm readd' \
             lets it join again:\n{}",
            failures.join("\n")
        )));
    }
    let rival = found.iter().find(|it| is_rival(&it.conf));
    match rival.filter(|_| !found.iter().any(|it| it.is_quorate)) {
        None => Ok(None),
        Some(Offer { from, .. }) => Err(CommandError::refused(format!(
            "'{from}' has another corosync.conf with version {}, and no node with quorum has answered; \
             start more nodes, or copy the right text to /etc/corosync/corosync.conf on the node that lacks \
             it, and run 'systemctl restart corosync' there",
            own.version()
        ))),
    }
}

/// Reads the configuration of another node. A node of Proxmox VE only gives it over SSH.
fn ask(host: &Host, name: &str, address: IpAddr) -> CommandResult<Offer> {
    let path = "/pvecm/member/corosync.conf";
    let Answer { text, is_quorate } =
        MemberClient::reach(host, address, SharedKey::Ring, (&Method::GET, path, &[]))
            .map(|(_, answer)| answer)
            .or_else(|api| {
                if !host.may_use_ssh() {
                    return Err(CommandError::failed(api));
                }
                let mut line = ssh::command_line(host, name, address);
                line.insert(1, "-oServerAliveInterval=5".to_owned());
                line.push(format!("timeout 10 sh -c '{READ}'"));
                let ssh = program_line(&line).shown_as(corosync_os::text::ShellCommand::new("ssh"));
                ssh.output()
                    .map(|output| answer_in(&output))
                    .map_err(|ssh| CommandError::failed(format!("https: {api}; {ssh}")))
            })?;
    Ok(Offer {
        from: name.to_owned(),
        conf: ClusterConf::parse(text.as_bytes()).map_err(CommandError::failed)?,
        is_quorate,
    })
}

/// Splits the output of [`READ`].
fn answer_in(output: &str) -> Answer {
    let (members, text) = output.split_once('\0').unwrap_or(("", output));
    Answer {
        text: text.to_owned(),
        is_quorate: serde_json::from_str(members).is_ok_and(|it: Members| it.is_quorate()),
    }
}

impl Newer {
    /// Refuses a configuration with which this node must not start.
    fn checked(self, name: &str) -> CommandResult<Self> {
        let (from, version) = (&self.from, self.conf.version());
        let id = |conf: &ClusterConf| conf.node(name).map(|node| node.id);
        if id(&self.conf).is_none() || id(&self.conf) != id(&self.own) {
            return Err(CommandError::refused(format!(
                "this node is not in version {version} of corosync.conf on '{from}': it was removed, and 'pvecm \
                 readd' lets it join again"
            )));
        }
        let text = self.conf.text();
        config::check_shared(&text, &any_node(&text)).map_err(|error| {
            CommandError::refused(format!(
                "cannot use version {version} of corosync.conf on '{from}': {error}"
            ))
        })?;
        Ok(self)
    }

    fn description(&self) -> String {
        format!(
            "take from '{}' {}",
            self.from,
            version_change(&self.own, &self.conf)
        )
    }

    /// Writes it for Corosync, and restarts that if `starts`. The caller has the node's lock.
    pub(crate) fn install(&self, host: &Host, starts: bool) -> CommandResult {
        if clusterconf::read_local(host)? != self.own {
            return Err(CommandError::refused(
                "corosync.conf of this node has changed meanwhile, and stays",
            ));
        }
        progress(&self.description());
        files::replace(&host.paths.local_conf(), &self.conf.text(), PUBLIC)?;
        if starts {
            services::control(Verb::Restart.word(), &[MESSAGING])
                .map_err(CommandError::after_changes)?;
            services::start_device(&self.conf, &services::control);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{AssertResult as _, conf, text};

    #[test]
    fn removed_or_replaced_node_takes_nothing() {
        let own = conf([3], "");
        let checked = |old, new| {
            let conf = ClusterConf::parse(text(&own).replace(old, new).as_bytes()).unwrap();
            let (from, own) = ("n1".to_owned(), own.clone());
            Newer { from, own, conf }.checked("n3")
        };
        checked("config_version: 4", "config_version: 5").unwrap();
        for (old, new) in [("name: n3", "name: n4"), ("nodeid: 3", "nodeid: 4")] {
            checked(old, new).assert_fails("it was removed");
        }
    }
}
