//! The API client from PyPI, run on hosts. Existing clients must work unmodified.

use std::path::{Path, PathBuf};

use tests::lab::Host;

use crate::support::downloaded;

pub(crate) struct Client {
    python: PathBuf,
}

impl Client {
    pub(crate) fn find() -> Option<Self> {
        let python = downloaded("api-client", "serve/requirements.txt")?.join("bin/python3");
        Some(Self { python })
    }

    /// Runs a script from this directory on a host; it must succeed.
    pub(crate) fn run(&self, host: &Host, script: &str, args: &[&str]) {
        let script = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("pvecm/serve")
            .join(script);
        let mut command = format!("{} {}", self.python.display(), script.display());
        for arg in args {
            command += &format!(" '{}'", arg.replace('\'', r"'\''"));
        }
        let output = host.sh(&command).unwrap();
        assert!(output.status.success(), "{}", output.text());
    }
}
