//! SHELL: the machine that the daemon runs on, as needed to read a configuration.
//!
//! Queries the system each time, as addresses and names change while a daemon runs.

use std::fs::{self, File};
use std::io::Read as _;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;
use std::process::Command;

use nix::unistd::{Group, User, gethostname};

use crate::config::hazard::{Daemon, Programs};
use crate::config::{AnyNode, Host};

/// Directories of installed daemons.
const PROGRAMS: [&str; 4] = ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin"];

/// Returns any node of this machine's cluster: one that runs what is installed here.
#[must_use]
pub fn any_node(text: &[u8]) -> AnyNode {
    let mut node = AnyNode::of(text);
    node.is_corosync = !ThisHost.has_corosync_lite();
    node
}

/// The programs that read `corosync.conf` on this machine: the daemon that runs, or else the only one that
/// is installed. For Corosync it is the installed release that counts, since that has to start next.
#[must_use]
pub fn programs() -> Programs {
    let running = fs::read_to_string("/run/corosync.pid")
        .and_then(|pid| fs::read_to_string(format!("/proc/{}/comm", pid.trim())));
    // One that runs from another directory was built together with this program.
    let lite = || {
        installed("corosync-lite").unwrap_or(Programs {
            daemon: Some(Daemon::Lite),
            has_long_names: true,
            ..Programs::default()
        })
    };
    let found = match (
        running.as_deref().map(str::trim),
        ThisHost.has_corosync_lite(),
    ) {
        (Ok("corosync-lite"), _) => Some(lite()),
        (Ok("corosync"), _) | (_, false) => installed("corosync"),
        (_, true) => installed("corosync").is_none().then(lite),
    };
    Programs {
        has_proxmox_ve: Some(Path::new("/usr/share/perl5/PVE/Corosync.pm").exists()),
        ..found.unwrap_or_default()
    }
}

/// What the installed daemon of this name says about itself.
#[must_use]
pub fn installed(name: &str) -> Option<Programs> {
    let mut paths = PROGRAMS.iter().rev().map(|it| Path::new(it).join(name));
    let output = paths.find_map(|path| Command::new(path).arg("-v").output().ok())?;
    let found = Programs::from_version_text(&String::from_utf8_lossy(&output.stdout));
    found.daemon.map(|_| found)
}

/// This machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThisHost;

impl Host for ThisHost {
    fn name(&self) -> String {
        let name = gethostname().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    fn addresses(&self) -> Vec<IpAddr> {
        corosync_os::net::addresses().unwrap_or_default()
    }

    fn has_corosync_lite(&self) -> bool {
        PROGRAMS
            .iter()
            .any(|directory| Path::new(directory).join("corosync-lite").exists())
    }

    /// Reads `/etc/hosts` only: if just a name server knows the name, the local node is found by
    /// resolving the listed names instead.
    fn name_of(&self, address: IpAddr) -> Option<String> {
        name_in(&fs::read_to_string("/etc/hosts").ok()?, address)
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        if let Ok(address) = name.parse() {
            return vec![address];
        }
        let Ok(found) = (name, 0).to_socket_addrs() else {
            return Vec::new();
        };
        found.map(|address| address.ip()).collect()
    }

    fn user_id(&self, name: &str) -> Option<u32> {
        User::from_name(name)
            .ok()
            .flatten()
            .map(|user| user.uid.as_raw())
    }

    fn group_id(&self, name: &str) -> Option<u32> {
        Group::from_name(name)
            .ok()
            .flatten()
            .map(|group| group.gid.as_raw())
    }

    fn read_key(&self, path: &str) -> Result<Vec<u8>, String> {
        let mut key = Vec::new();
        let file = File::open(path);
        let read = file.and_then(|file| file.take(KEY_LEN).read_to_end(&mut key));
        // The system's message without the trailing error number.
        let message = |error: std::io::Error| match error.raw_os_error() {
            Some(number) => nix::errno::Errno::from_raw(number).desc().to_owned(),
            None => error.to_string(),
        };
        read.map_err(message).map(|_| key)
    }
}

/// Number of bytes used from a key file.
const KEY_LEN: u64 = 4096;

/// The first name of an address in `/etc/hosts`.
fn name_in(hosts: &str, address: IpAddr) -> Option<String> {
    hosts.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let found: IpAddr = words.next()?.parse().ok()?;
        (found == address)
            .then(|| words.next().map(str::to_owned))
            .flatten()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_resolve_from_hosts_file() {
        let hosts =
            "# 10.0.0.1 no\n127.0.0.1 localhost\n10.0.0.1\tn1.example.com n1 # yes\n::1 six\n";
        let name = |address: &str| name_in(hosts, address.parse().unwrap());
        assert_eq!(name("10.0.0.1").as_deref(), Some("n1.example.com"));
        assert_eq!(name("::1").as_deref(), Some("six"));
        assert_eq!(name("10.0.0.2"), None);
    }

    #[test]
    fn local_host_is_readable() {
        assert!(!ThisHost.name().is_empty());
        assert_eq!(
            ThisHost.resolve("10.1.2.3"),
            ["10.1.2.3".parse::<IpAddr>().unwrap()]
        );
        assert_eq!(ThisHost.user_id("root"), Some(0));
        assert_eq!(ThisHost.group_id("no such group here"), None);
        assert_eq!(
            ThisHost.read_key("/nonexistent"),
            Err("No such file or directory".to_owned())
        );
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        fs::write(&path, [7; 5000]).unwrap();
        assert_eq!(
            ThisHost
                .read_key(path.to_str().unwrap())
                .map(|key| key.len()),
            Ok(4096)
        );
    }
}
