//! The shared cluster configuration in the cluster file system.
//!
//! Invariant: only one command in the cluster changes it at a time, and always as a whole.

use std::collections::BTreeMap;
use std::fs;

use super::corosync::conf_file;
use super::lock::LockGuard;
use super::network::{resolve, resolve_all};
use super::{Host, Paths, files, pve};
use crate::cluster::conf::{self, ClusterConf, Fault};
use crate::cluster::value::{NodeName, ip};
use crate::error::{CommandError, CommandResult};

/// Locks out the other nodes, if there are any. The node lock covers commands on the same node.
///
/// # Errors
/// If another node is changing the configuration.
pub(crate) fn lock(host: &Host) -> CommandResult<Option<LockGuard>> {
    let others = pve::members(&host.paths)?.nodelist.len() > 1;
    let conf = host.paths.cluster_conf();
    others.then(|| conf_file::take(&conf)).transpose()
}

/// Reads the configuration.
///
/// # Errors
/// If this node is not in a cluster, or the configuration is invalid.
pub(crate) fn read(host: &Host) -> CommandResult<ClusterConf> {
    let path = host.paths.cluster_conf();
    let Some(text) = files::read(&path)? else {
        let remedy = "this node is not in a cluster: create one with 'pvecm create', or join one \
            with 'pvecm add'";
        return Err(invalid(
            &["no nodes found".to_owned()],
            &[remedy.to_owned()],
        ));
    };
    ClusterConf::parse(&text).map_err(|error| {
        let fault = format!("cannot use '{}': {error}", path.display());
        invalid(&[fault], &[])
    })
}

/// Reads the copy that Corosync uses.
pub(crate) fn read_local(host: &Host) -> CommandResult<ClusterConf> {
    let conf = conf_file::read(&host.paths.local_conf())?;
    conf.ok_or_else(|| CommandError::refused("this node is not in a cluster"))
}

/// The other nodes that have a directory in the tree, but no entry in the configuration.
pub(crate) fn removed_nodes(paths: &Paths) -> Vec<String> {
    let Ok(Some(conf)) = conf_file::read(&paths.cluster_conf()) else {
        return Vec::new();
    };
    let own = fs::read_link(paths.pve("local")).unwrap_or_default();
    let mut names = pve::node_directories(paths);
    names.retain(|name| conf.node(name).is_none() && !own.ends_with(name));
    names
}

/// Like [`removed_nodes`], but none if there is any doubt, since a service takes their access away unasked.
pub(crate) fn dropped_nodes(host: &Host) -> Vec<NodeName> {
    let (path, mut names) = (
        host.paths.cluster_conf(),
        pve::node_directories(&host.paths),
    );
    let Ok(Some(conf)) = conf_file::read(&path) else {
        return Vec::new();
    };
    let listed = conf.nodes();
    // Corosync also knows a node by its address, so an entry with an unknown name may be that of any directory.
    if listed.is_empty() || !listed.iter().all(|node| names.contains(&node.name)) {
        return Vec::new();
    }
    names.retain(|name| conf.node(name).is_none() && name != host.name.as_str());
    // A node that is being renamed has two directories.
    if names.is_empty() || conf_file::is_locked(&path) {
        return Vec::new();
    }
    Vec::from_iter(names.iter().filter_map(|name| name.parse().ok()))
}

/// Checks that the configuration is still the one that was last read or written.
///
/// # Errors
/// If it was modified concurrently, by hand or because a lock was lost.
pub(crate) fn unchanged(host: &Host, last: &ClusterConf) -> CommandResult {
    let current = read(host)?;
    if current.text() == last.text() {
        return Ok(());
    }
    let found = match (current.version(), last.version()) {
        (found, known) if found == known => format!("another text with version {found}"),
        (found, known) => format!("version {found} instead of {known}"),
    };
    Err(CommandError::failed(format!(
        "'{}' was modified concurrently: it has {found}, and was not overwritten",
        host.paths.cluster_conf().display()
    )))
}

/// Replaces the configuration.
///
/// # Errors
/// If the cluster file system rejects it.
pub(crate) fn write(host: &Host, text: &[u8]) -> CommandResult {
    conf_file::write(&host.paths.cluster_conf(), text)
}

/// Replaces the configuration `old` with an edit of it. The cluster file system takes any text with the same
/// version, so it would not notice that another process has made its own edit.
pub(crate) fn replace(host: &Host, old: &ClusterConf, new: &ClusterConf) -> CommandResult {
    unchanged(host, old)?;
    write(host, &new.text())
}

/// Checks whether Corosync would apply a new configuration.
///
/// # Errors
/// Why it would not.
pub(crate) fn check(host: &Host, new: &ClusterConf) -> CommandResult {
    conf_file::check(&host.paths.cluster_conf(), &new.text())
}

/// The error for an invalid configuration, with all its faults.
#[must_use]
pub(crate) fn invalid(errors: &[String], warnings: &[String]) -> CommandError {
    let name = |kind: &str, list: &[String]| -> Vec<(String, String)> {
        let numbered = list.iter().enumerate();
        numbered
            .map(|(number, text)| (format!("{kind}{number}"), text.clone()))
            .collect()
    };
    let mut fields = name("error", errors);
    fields.extend(name("warning", warnings));
    CommandError::refused("invalid corosync.conf").with_fields(fields)
}

/// Checks a configuration with the addresses to which this node resolves its host names.
#[must_use]
pub(crate) fn verify(conf: &ClusterConf) -> Fault {
    conf::verify(conf, |names| resolve_all(names.iter().copied()))
}

/// Reads the configuration, and returns it with its warnings if a node can be added to it.
///
/// # Errors
/// If the configuration has faults; lists them.
pub(crate) fn verified(host: &Host) -> CommandResult<(ClusterConf, Vec<String>)> {
    let conf = read(host)?;
    let fault = verify(&conf);
    if fault.errors.is_empty() {
        Ok((conf, fault.warnings))
    } else {
        Err(invalid(&fault.errors, &fault.warnings))
    }
}

/// Replaces host names with addresses, as not all nodes may resolve them the same way.
///
/// # Errors
/// If a name does not resolve.
pub(crate) fn resolved(
    conf: &ClusterConf,
    links: BTreeMap<u8, String>,
) -> CommandResult<BTreeMap<u8, String>> {
    let resolve_one = |(link, address): (u8, String)| {
        let literal = ip(&address);
        let found = literal.map_or_else(|| resolve(&address).unwrap_or_default(), |it| vec![it]);
        let found = conf.ip_version().choose(&found).ok_or_else(|| {
            CommandError::refused(format!(
                "link{link}: '{address}' does not resolve on this node: give an IP address"
            ))
        })?;
        // A link-local address is useless without its interface.
        let has_zone = literal.is_some() && address.contains('%');
        Ok((link, if has_zone { address } else { found.to_string() }))
    };
    links.into_iter().map(resolve_one).collect()
}
