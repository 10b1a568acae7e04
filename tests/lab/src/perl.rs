//! Runs the programs in `tests/proxmox/perl` on test hosts, with the Perl modules of Proxmox VE.

use std::env;
use std::path::{self, Path, PathBuf};

use anyhow::{Context, Result};

use crate::{Host, Program};

/// Names the directories of the modules, separated by `:`.
pub const MODULES_VARIABLE: &str = "PMXCFS_PVE_PERL";
/// Where the packages of Proxmox VE install the modules.
const INSTALLED: &str = "/usr/share/perl5";
const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../proxmox/perl");

/// The Perl modules of Proxmox VE.
#[derive(Clone, Debug)]
pub struct Perl {
    directories: Vec<PathBuf>,
}

impl Perl {
    /// The modules that `PMXCFS_PVE_PERL` names, or else the installed ones.
    ///
    /// # Errors
    /// If they are not there.
    pub fn find() -> Result<Self> {
        let named = env::var_os(MODULES_VARIABLE).filter(|it| !it.is_empty());
        let named = named.unwrap_or_else(|| INSTALLED.into());
        // Programs on a host start in `/`.
        let directories = env::split_paths(&named).filter_map(|it| path::absolute(it).ok());
        let directories = Vec::from_iter(directories);
        let has_client = |it: &PathBuf| it.join("PVE/Cluster.pm").is_file();
        let found = directories.iter().any(has_client);
        found.then_some(Self { directories }).with_context(|| {
            format!(
                "no PVE/Cluster.pm in {}: run this on Proxmox VE, or set {MODULES_VARIABLE} to the \
                 directories of its Perl modules",
                named.display()
            )
        })
    }

    /// Starts a program in the background. It prints to the host's log of that name.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(&self, host: &Host, program: &str, args: &[&str]) -> Result<Program> {
        let words = self.words(program, args);
        let words = Vec::from_iter(words.iter().map(String::as_str));
        host.start(program, Path::new("env"), &words)
    }

    /// The shell command that runs a program.
    #[must_use]
    pub fn command(&self, program: &str, args: &[&str]) -> String {
        let quoted = |word: &String| format!("'{}'", word.replace('\'', r"'\''"));
        let words = Vec::from_iter(self.words(program, args).iter().map(quoted));
        format!("env {}", words.join(" "))
    }

    /// The arguments of `env`.
    fn words(&self, program: &str, args: &[&str]) -> Vec<String> {
        let modules = self.directories.iter().map(|it| it.display().to_string());
        let mut words = vec![
            format!("PERL5LIB={PROGRAMS}:{}", Vec::from_iter(modules).join(":")),
            // Some results of the modules follow the order of a hash.
            "PERL_HASH_SEED=0".to_owned(),
            "perl".to_owned(),
            format!("{PROGRAMS}/{program}.pl"),
        ];
        words.extend(args.iter().map(|arg| (*arg).to_owned()));
        words
    }
}
