//! A test host.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use std::os::unix::process::CommandExt;

use anyhow::{Context, Result, bail, ensure};
use nix::mount::{MsFlags, mount};
use nix::unistd::sethostname;

use super::namespaces::{Namespaces, bind, command};
use super::program::{Program, Programs};
use super::syncs::{Listener, SyncTime};
use super::{LINKS, SharedNamespaces, address, below_root, rootless};

/// Directories of the machine of which a host has a private copy-on-write view.
const COPIED: [&str; 4] = ["/etc", "/var/lib", "/var/log", "/root"];
/// Directories of a host that are stored in the directory of the lab.
const DISKS: [&str; 3] = ["etc/corosync", "var/lib/corosync", "var/lib/pve-cluster"];

/// The result of a shell command.
#[derive(Debug)]
pub struct Output {
    /// How it exited.
    pub status: ExitStatus,
    /// Its output.
    pub stdout: String,
    /// Its error output.
    pub stderr: String,
}

impl Output {
    /// Both outputs.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// A host of a [`Lab`](super::Lab).
#[derive(Debug)]
pub struct Host {
    id: usize,
    /// Number of hosts in the lab.
    count: usize,
    dir: PathBuf,
    namespaces: Option<SharedNamespaces>,
    programs: Programs,
    /// `None` unless syncs are intercepted, which would distort measurements.
    sync_time: Option<SyncTime>,
}

impl Host {
    pub(super) fn new(id: usize, count: usize, lab: &Path) -> Self {
        let dir = lab.join(format!("n{id}"));
        Self {
            id,
            count,
            dir,
            namespaces: None,
            programs: Programs::default(),
            sync_time: None,
        }
    }

    pub(super) fn intercept_syncs(&mut self) {
        self.sync_time = Some(SyncTime::default());
    }

    /// Makes each `fsync` and `fdatasync` of the programs from [`start`](Self::start) take this much longer,
    /// including those that are under way, and across reboots. Those in `/etc/pve` are not delayed.
    ///
    /// # Errors
    /// Unless the lab is from [`Lab::with_slow_disks`](super::Lab::with_slow_disks).
    pub fn set_sync_time(&self, time: Duration) -> Result<()> {
        let own = self.sync_time.as_ref();
        own.context("this lab has no slow disks")?.set(time);
        Ok(())
    }

    /// Number of the host, starting at 1.
    #[must_use]
    pub fn id(&self) -> usize {
        self.id
    }

    /// Host name.
    #[must_use]
    pub fn name(&self) -> String {
        format!("n{}", self.id)
    }

    /// Address on a link.
    #[must_use]
    pub fn address(&self, link: usize) -> String {
        address(self.id, link)
    }

    /// PID of the host's process 1 on this machine, for `nsenter`.
    ///
    /// # Errors
    /// If the host is powered off.
    pub fn pid(&self) -> Result<u32> {
        Ok(self.namespaces()?.pid())
    }

    /// A path on the host, for access from outside. Valid until the host is powered off.
    ///
    /// # Panics
    /// If the host is powered off.
    #[must_use]
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let namespaces = self.namespaces.as_ref();
        let pid = namespaces
            .map(|it| it.pid())
            .unwrap_or_else(|| panic!("n{} is powered off", self.id));
        below_root(pid, path.as_ref())
    }

    /// Location of a host's directory on this machine, also valid while the host is off:
    /// `etc/corosync`, `var/lib/corosync` or `var/lib/pve-cluster`.
    #[must_use]
    pub fn disk(&self, path: impl AsRef<Path>) -> PathBuf {
        self.dir.join("disk").join(path)
    }

    /// Location of the host's `config.db` on this machine.
    #[must_use]
    pub fn database(&self) -> PathBuf {
        self.disk("var/lib/pve-cluster/config.db")
    }

    /// Runs a shell command on the host and waits for it.
    ///
    /// # Errors
    /// If it cannot be started; its own failure is in the output.
    pub fn sh(&self, script: &str) -> Result<Output> {
        self.namespaces()?.inside(|| {
            let mut shell = command("bash");
            shell.args(["-c", script]).stdin(Stdio::null());
            let output = shell.output()?;
            Ok(Output {
                status: output.status,
                stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
                stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
            })
        })
    }

    /// Runs a shell command that must succeed, and returns its output.
    ///
    /// # Errors
    /// If it fails; the message contains all that it has printed.
    pub fn sh_ok(&self, script: &str) -> Result<String> {
        let output = self.sh(script)?;
        let (name, status, errors) = (self.name(), output.status, output.stderr.trim());
        ensure!(
            status.success(),
            "{name}: '{script}' failed: {status}: {}{errors}",
            output.stdout
        );
        Ok(output.stdout)
    }

    /// Like [`sh_ok`](Self::sh_ok), for tests.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.sh_ok(script).expect("a command has failed")
    }

    /// Starts a program in the background; its output goes to `NAME.log`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(&self, name: &str, program: &Path, args: &[&str]) -> Result<Program> {
        let log = self.dir.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log)?;
        let program = program
            .to_str()
            .context("the path of the program is not valid UTF-8")?;
        let (child, listener) = self.namespaces()?.inside(|| {
            let listener = self.sync_time.as_ref().map(|_| Listener::intercept());
            let listener = listener.transpose()?;
            let child = command(program)
                .args(args)
                .stdin(Stdio::null())
                .stdout(file.try_clone()?)
                .stderr(file)
                // Ctrl-C in the terminal must only reach the test, which then stops its programs.
                .process_group(0)
                .spawn()
                .with_context(|| format!("cannot start {program} on {}", self.name()))?;
            Ok((child, listener))
        })?;
        if let Some((time, listener)) = self.sync_time.as_ref().zip(listener) {
            time.apply(listener);
        }
        let (program, process) = Program::new(format!("{name} on {}", self.name()), log, child);
        self.programs.add(&process);
        Ok(program)
    }

    /// The output of all programs that were started under this name.
    #[must_use]
    pub fn log(&self, name: &str) -> String {
        let bytes = fs::read(self.dir.join(format!("{name}.log")));
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    /// Runs `work` on a thread that has the network and the files of the host.
    ///
    /// # Errors
    /// If the host is off, or `work` fails.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.namespaces()?.inside(work)
    }

    /// The programs started with [`start`](Self::start), now and later.
    #[must_use]
    pub fn programs(&self) -> Programs {
        self.programs.clone()
    }

    /// Runs an interactive program in the terminal of this process until it exits.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn interactive(&self, program: &str, args: &[&str]) -> Result<()> {
        let mut child = self.inside(|| Ok(command(program).args(args).spawn()?))?;
        child.wait()?;
        Ok(())
    }

    /// Creates its namespaces and mounts.
    pub(super) fn boot(&mut self) -> Result<SharedNamespaces> {
        if self.namespaces.is_some() {
            bail!("{} is already running", self.name());
        }
        for disk in DISKS {
            fs::create_dir_all(self.disk(disk))?;
        }
        let namespaces = Arc::new(Namespaces::new(|| self.set_up())?);
        namespaces.inside(renew_boot_id)?;
        self.namespaces = Some(Arc::clone(&namespaces));
        Ok(namespaces)
    }

    /// Kills all its processes.
    pub(super) fn power_off(&mut self) {
        let Some(namespaces) = self.namespaces.take() else {
            return;
        };
        namespaces.kill(|| self.programs.kill());
    }

    fn namespaces(&self) -> Result<&SharedNamespaces> {
        self.namespaces
            .as_ref()
            .with_context(|| format!("{} is powered off", self.name()))
    }

    /// Sets up the host; runs inside the new namespaces.
    fn set_up(&self) -> Result<()> {
        sethostname(self.name()).context("cannot set the host name")?;
        if rootless::is_active() {
            rootless::mount_views(&COPIED, &self.dir.join("copy"))?;
        } else {
            COPIED.iter().try_for_each(|dir| self.mount_copy(dir))?;
        }
        for path in DISKS {
            let at = Path::new("/").join(path);
            fs::create_dir_all(&at)?;
            bind(&self.disk(path), &at)?;
        }
        fs::create_dir_all("/etc/pve")?;
        mount_tmpfs("/run", "mode=755")?;
        fs::create_dir("/run/lock")?;
        mount_tmpfs("/dev/shm", "mode=1777")?;
        // As under systemd. It fails if that is mounted already, or the kernel has no FUSE.
        let (kind, at) = (Some("fusectl"), "/sys/fs/fuse/connections");
        mount(kind, at, kind, MsFlags::empty(), None::<&str>).unwrap_or_default();
        fs::write("/etc/hostname", format!("{}\n", self.name()))?;
        fs::write("/etc/hosts", self.hosts_file())?;
        Ok(())
    }

    fn hosts_file(&self) -> String {
        let mut text = "127.0.0.1 localhost\n".to_owned();
        for id in 1..=self.count {
            text += &format!("{} n{id}.lab n{id}\n", address(id, 0));
            for link in 1..LINKS {
                text += &format!("{} n{id}-{link}\n", address(id, link));
            }
        }
        text
    }

    fn mount_copy(&self, dir: &str) -> Result<()> {
        let name = dir.trim_start_matches('/').replace('/', "-");
        let upper = self.dir.join("copy").join(&name);
        let work = self.dir.join("copy").join(format!("{name}.work"));
        fs::create_dir_all(&upper)?;
        fs::create_dir_all(&work)?;
        let options = format!(
            "lowerdir={dir},upperdir={},workdir={}",
            upper.display(),
            work.display()
        );
        mount(
            Some("overlay"),
            dir,
            Some("overlay"),
            MsFlags::empty(),
            Some(options.as_str()),
        )
        .with_context(|| {
            format!(
                "cannot mount a private copy of {dir} (overlay, {options}); if {} is itself \
                     on an overlay, set PMXCFS_LAB_DIR to a directory on a disk",
                self.dir.display()
            )
        })
    }
}

/// Hides the boot ID of the machine, which outlasts the boots of a host.
fn renew_boot_id() -> Result<()> {
    let (random, own) = (Path::new("/proc/sys/kernel/random"), "/run/boot_id");
    fs::write(own, fs::read(random.join("uuid"))?)?;
    bind(own.as_ref(), &random.join("boot_id"))
}

fn mount_tmpfs(at: &str, options: &str) -> Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("tmpfs"), at, Some("tmpfs"), flags, Some(options))
        .with_context(|| format!("cannot mount a tmpfs at {at}"))
}
