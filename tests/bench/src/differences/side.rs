//! One side of the comparison: test hosts with Proxmox VE's own programs, or with ours.

use std::path::{self, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use lab::cluster::Cluster;
use lab::corosync::{Corosync, Settings};
use lab::daemon::{PEER_VARIABLE, binary, built, peer_binary};
use lab::perl::Perl;
use lab::{Host, Lab};

use super::results::Results;

/// Where `pve-cluster` has its daemon, with and without our package next to it.
const INSTALLED: [&str; 2] = ["/usr/bin/pmxcfs.pve-cluster", "/usr/bin/pmxcfs"];
/// A program that takes longer than this many seconds hangs.
const PROGRAM_SECONDS: u32 = 1800;

/// What is compared.
#[derive(Debug)]
pub(super) struct Programs {
    perl: Perl,
    original: PathBuf,
    pmxcfs: PathBuf,
    pvecm: PathBuf,
}

impl Programs {
    pub(super) fn find() -> Result<Self> {
        let perl = Perl::find()?;
        let named = peer_binary().filter(|it| !it.as_os_str().is_empty());
        let installed = || INSTALLED.iter().map(PathBuf::from).find(|it| it.exists());
        let original = named.or_else(installed).with_context(|| {
            format!("the C daemon is not installed: set {PEER_VARIABLE} to its path")
        })?;
        // Programs on a host start in `/`.
        let absolute = |path: PathBuf| {
            ensure!(path.is_file(), "{} is not a program", path.display());
            Ok(path::absolute(path)?)
        };
        Ok(Self {
            perl,
            original: absolute(original)?,
            pmxcfs: absolute(binary()?)?,
            pvecm: absolute(built("pvecm", "PVECM_BIN")?)?,
        })
    }

    /// Names the programs, and checks that ours is not compared with itself, which would show no difference.
    pub(super) fn describe(&self) -> Result<String> {
        let lab = Lab::new(1)?;
        let args = [text(&self.original)?, text(&self.pmxcfs)?];
        let output = lab.host(1).sh(&self.perl.command("versions", &args))?;
        ensure!(output.status.success(), "{}", output.stderr.trim());
        Ok(output.stdout.trim().to_owned())
    }
}

fn text(path: &Path) -> Result<&str> {
    let text = path.to_str();
    text.with_context(|| format!("{} is not valid UTF-8", path.display()))
}

/// What a node runs on our side. On upstream's side, each node is [`Self::Original`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    /// Proxmox VE with its own daemon and `pvecm`.
    Original,
    /// Proxmox VE with our daemon and `pvecm`.
    Ours,
    /// Our programs without Proxmox VE.
    Debian,
}

#[derive(Debug)]
pub(super) struct Side<'a> {
    programs: &'a Programs,
    is_original: bool,
    results: Results,
}

impl<'a> Side<'a> {
    pub(super) fn new(programs: &'a Programs, is_original: bool) -> Self {
        Self {
            programs,
            is_original,
            results: Results::default(),
        }
    }

    pub(super) fn into_results(self) -> Results {
        self.results
    }

    /// Starts a new node without a cluster.
    pub(super) fn standalone(&self) -> Result<Cluster> {
        let (lab, binaries) = self.hosts(&[Node::Ours])?;
        let mut node = Cluster::without_pmxcfs(lab, Vec::new(), &binaries);
        node.start_pmxcfs(1, &[])?;
        self.prepare(node.lab.host(1), "node", &[])?;
        Ok(node)
    }

    /// Starts a node that Proxmox VE has just been installed on, so its first daemon is the C daemon on both sides.
    pub(super) fn installed(&self) -> Result<Cluster> {
        let (lab, binaries) = self.hosts(&[Node::Ours])?;
        let first = std::slice::from_ref(&self.programs.original);
        let mut node = Cluster::without_pmxcfs(lab, Vec::new(), first);
        node.start_pmxcfs(1, &[])?;
        self.prepare(node.lab.host(1), "node", &[])?;
        self.stop(&mut node, 1)?;
        node.binaries = binaries;
        node.start_pmxcfs(1, &[])?;
        Ok(node)
    }

    /// Starts a cluster of new nodes.
    pub(super) fn cluster(&self, nodes: &[Node]) -> Result<Cluster> {
        lab::require(&lab::needs::CLUSTER)?;
        let (lab, binaries) = self.hosts(nodes)?;
        let mut settings = Settings::new(nodes.len());
        settings.use_timers_of_a_new_cluster();
        let ring = Corosync::start_cluster(&lab, &settings)?;
        let cluster = Cluster::over(lab, ring, &binaries)?;
        for host in cluster.lab.hosts() {
            self.prepare(host, "node", &[])?;
        }
        Ok(cluster)
    }

    /// Stops the daemon of a node. The C daemon sometimes hangs in its teardown, and is killed then, as systemd would do.
    pub(super) fn stop(&self, nodes: &mut Cluster, id: usize) -> Result<()> {
        let daemon = nodes.pmxcfs[id - 1].take();
        match daemon.context("the daemon is not running")?.stop_ok() {
            Err(_) if nodes.binaries[id - 1] == self.programs.original => Ok(()),
            stopped => stopped,
        }
    }

    /// Creates the hosts, and returns them with the daemon of each.
    fn hosts(&self, nodes: &[Node]) -> Result<(Lab, Vec<PathBuf>)> {
        let (lab, programs) = (Lab::new(nodes.len())?, self.programs);
        let mut binaries = Vec::new();
        for (host, &node) in lab.hosts().iter().zip(nodes) {
            let (kind, daemon) = match node {
                Node::Ours if !self.is_original => ("ours", &programs.pmxcfs),
                Node::Debian if !self.is_original => ("debian", &programs.pmxcfs),
                _ => ("original", &programs.original),
            };
            let args = [kind, text(&programs.pmxcfs)?, text(&programs.pvecm)?];
            self.prepare(host, "host", &args)?;
            self.prepare(host, "package", &[])?;
            binaries.push(daemon.clone());
        }
        Ok((lab, binaries))
    }

    /// Runs a program whose output is not compared.
    pub(super) fn prepare(&self, host: &Host, program: &str, args: &[&str]) -> Result<()> {
        Self::new(self.programs, self.is_original).run(host, "", program, args)
    }

    /// Runs a program, and keeps its results with a prefix for their names, even if it fails.
    pub(super) fn run(
        &mut self,
        host: &Host,
        prefix: &str,
        program: &str,
        args: &[&str],
    ) -> Result<()> {
        let command = self.programs.perl.command(program, args);
        let output = host.sh(&format!("exec timeout -k 10 {PROGRAM_SECONDS} {command}"))?;
        self.results.add(prefix, &output.stdout);
        let (name, status, errors) = (host.name(), output.status, output.stderr.trim());
        ensure!(
            status.success(),
            "{program}.pl on {name}: {status}: {errors}"
        );
        Ok(())
    }
}
