//! The API client from PyPI: installed once into a directory of the tests, and run on hosts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tests::lab::Host;

/// The packages to install. Existing clients must work unmodified.
const PACKAGES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/pvecm/serve/requirements.txt"
);

pub struct Client {
    python: PathBuf,
}

impl Client {
    /// Installs the client. If PyPI is not available, prints a notice, or fails if
    /// `PMXCFS_TEST_ALL` is set.
    pub fn install() -> Option<Self> {
        let venv = Path::new(env!("CARGO_TARGET_TMPDIR")).join("api-client");
        let python = venv.join("bin/python3");
        let installed = venv.join("requirements.txt");
        let lock = fs::File::create(venv.with_extension("lock")).unwrap();
        lock.lock().unwrap();
        if fs::read(&installed).ok() == fs::read(PACKAGES).ok() {
            return Some(Self { python });
        }
        drop(fs::remove_dir_all(&venv));
        let path = venv.to_str().unwrap();
        let pip = python.to_str().unwrap();
        let install = ["-m", "pip", "install", "--quiet", "--requirement", PACKAGES];
        let is_there = run("python3", &["-m", "venv", path]) && run(pip, &install);
        if is_there {
            fs::copy(PACKAGES, installed).unwrap();
            return Some(Self { python });
        }
        let text = format!("this needs the packages in {PACKAGES} from PyPI, and python3-venv");
        assert!(std::env::var_os("PMXCFS_TEST_ALL").is_none(), "{text}");
        eprintln!("skipped: {text}");
        None
    }

    /// Runs a script from this directory on a host; it must succeed.
    pub fn run(&self, host: &Host, script: &str, args: &[&str]) {
        let script = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/pvecm/serve")
            .join(script);
        let mut command = format!("{} {}", self.python.display(), script.display());
        for arg in args {
            command += &format!(" '{}'", arg.replace('\'', r"'\''"));
        }
        let output = host.sh(&command).unwrap();
        assert!(output.status.success(), "{}", output.text());
    }
}

fn run(program: &str, args: &[&str]) -> bool {
    let status = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .status();
    status.is_ok_and(|status| status.success())
}
