//! A disk that can be full, hang, fail to write, and lose what was not synced: an image on a loop device.
//!
//! It is mounted only inside its host, so it is released when the host is powered off. Its files are
//! at [`Host::path`], not at [`Host::disk`].
//!
//! Invariant: a frozen disk is thawed, however this process ends. Faults only address [`MOUNTED`],
//! which is on a file system in memory if the disk is missing, so they never hit the machine's disks.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::ops::Sub;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::errno::Errno;
use nix::fcntl::posix_fallocate;

use super::Host;
use super::lifeline::Lifeline;
use super::namespaces::{command, run};
use crate::wait::eventually;

/// Where a host has its disk.
const MOUNTED: &str = "/run/disk";
/// Where a thin disk has its image until the next power cut: on a file system in memory.
const POOL: &str = "/run/pool";
/// Room for a history of files, which leaves 64 MiB free.
const SIZE: u64 = 128 << 20;
/// The kernel releases the mounts of a host in the background.
const RELEASE_DEADLINE: Duration = Duration::from_secs(60);
/// `EXT4_IOC_SHUTDOWN`, which XFS shares, and its flag that writes neither data nor journal.
const SHUTDOWN: libc::Ioctl = 0x8004_587d;
const WITHOUT_FLUSH: u32 = 2;
/// Keeps a disk frozen until its input ends.
const FREEZE: &str = r#"exec 3<"$0" && fsfreeze -f /proc/self/fd/3 || exit
trap '' HUP INT PIPE TERM; echo frozen; read -r _; fsfreeze -u /proc/self/fd/3"#;

/// The disk of a host.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    dirs: Vec<&'static str>,
    format: Format,
}

/// The file system on a disk. btrfs cannot lose power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// ext4.
    Ext4,
    /// XFS.
    Xfs,
    /// btrfs.
    Btrfs,
}

impl Format {
    /// Its name in `mkfs` and `mount`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Btrfs => "btrfs",
        }
    }

    /// Whether this machine can make and mount it; if not, prints that the test is skipped. No
    /// package gives a kernel a file system, so this never fails a test.
    #[must_use]
    pub fn is_available(self) -> bool {
        let name = self.name();
        let mut probe = command("sh");
        probe.arg("-c").arg(format!(
            "test -e /dev/loop-control && command -v mkfs.{name} &&
             {{ grep -qw {name} /proc/filesystems || modprobe {name}; }}"
        ));
        let is_available = run(probe, "").is_ok();
        if !is_available {
            skip::report(&format!(
                "this needs loop devices, mkfs.{name} and a kernel with {name}"
            ));
        }
        is_available
    }
}

/// What has reached a device.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// Bytes, with those of the file system itself.
    pub bytes: u64,
    /// Requests to empty its cache.
    pub flushes: u64,
}

impl Sub for Written {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            bytes: self.bytes - earlier.bytes,
            flushes: self.flushes - earlier.flushes,
        }
    }
}

/// A disk on which all writes wait, until this is dropped.
#[derive(Debug)]
pub struct Frozen(Child, Option<Lifeline>);

impl Disk {
    /// Creates an empty disk for these directories of a running host, and mounts it.
    ///
    /// # Errors
    /// If the machine has no loop devices or no `mkfs.ext4`.
    pub fn new(host: &Host, dirs: &[&'static str]) -> Result<Self> {
        Self::with(host, dirs, Format::Ext4)
    }

    /// Like [`Self::new`], with another file system.
    ///
    /// # Errors
    /// If the machine cannot create or mount it.
    pub fn with(host: &Host, dirs: &[&'static str], format: Format) -> Result<Self> {
        let disk = Self::create(host, dirs, format)?;
        disk.mount(host)?;
        Ok(disk)
    }

    /// Like [`Self::with`], on storage that provides a block when it is first written; see
    /// [`Self::set_pool_full`]. After a power cut, it is an ordinary disk.
    ///
    /// # Errors
    /// If the machine cannot create or mount it.
    pub fn thin(host: &Host, dirs: &[&'static str], format: Format) -> Result<Self> {
        let disk = Self::create(host, dirs, format)?;
        // Only free blocks are missing, so that the journal of the file system keeps working.
        host.sh_ok(&format!(
            "set -e; mkdir {POOL}; mount -t tmpfs pool {POOL}; cp '{}' {POOL}/image
             fallocate -l $(stat -c %s {POOL}/image) {POOL}/image",
            disk.image.display()
        ))?;
        disk.attach(host, &Path::new(POOL).join("image"))?;
        host.sh_ok(&format!("fstrim {MOUNTED}"))?;
        Ok(disk)
    }

    /// While the pool of a thin disk is full, writes to new blocks fail, although its file system has space.
    ///
    /// # Errors
    /// If the disk is not thin.
    pub fn set_pool_full(&self, host: &Host, is_full: bool) -> Result<()> {
        let used = format!("$(df -k --output=used {POOL} | tr -dc 0-9)k");
        let size = if is_full { &used } else { "1g" };
        host.sh_ok(&format!("mount -o remount,size={size} {POOL}"))?;
        Ok(())
    }

    fn create(host: &Host, dirs: &[&'static str], format: Format) -> Result<Self> {
        let (options, size) = match format {
            Format::Ext4 => (&["-m0", "-b4096"][..], SIZE),
            // The smallest that it accepts.
            Format::Xfs => (&[][..], 300 << 20),
            Format::Btrfs => (&[][..], 2 * SIZE),
        };
        let image = host.disk("image");
        File::create(&image)?.set_len(size)?;
        let mut mkfs = command(&format!("mkfs.{}", format.name()));
        mkfs.arg("-q").args(options).arg(&image);
        run(mkfs, "")?;
        let dirs = dirs.to_vec();
        Ok(Self {
            image,
            dirs,
            format,
        })
    }

    /// Mounts the disk again after a boot.
    ///
    /// # Errors
    /// If the kernel does not release or mount it.
    pub fn mount(&self, host: &Host) -> Result<()> {
        eventually(RELEASE_DEADLINE, "the release of a disk", || {
            !is_attached(&self.image)
        })?;
        self.attach(host, &self.image)
    }

    fn attach(&self, host: &Host, image: &Path) -> Result<()> {
        let (image, dirs) = (image.display(), self.dirs.join(" "));
        let options = match self.format {
            Format::Ext4 => "loop,noinit_itable",
            Format::Xfs | Format::Btrfs => "loop",
        };
        host.sh_ok(&format!(
            "set -e; mkdir {MOUNTED}; mount -o {options} '{image}' {MOUNTED}
             for dir in {dirs}; do mkdir -p {MOUNTED}$dir; mount --bind {MOUNTED}$dir $dir; done
             sync -f {MOUNTED}"
        ))?;
        Ok(())
    }

    /// Writes back what the kernel has cached, and returns the counters of the device.
    ///
    /// # Errors
    /// If the disk is not mounted.
    pub fn written(&self, host: &Host) -> Result<Written> {
        let find = format!("sync -f {MOUNTED} && findmnt --noheadings --output SOURCE {MOUNTED}");
        let device = host.sh_ok(&find)?.trim().replace("/dev/", "/sys/block/");
        let counters = fs::read_to_string(format!("{device}/stat"))?;
        let field = |at| -> Result<u64> {
            let field = counters.split_whitespace().nth(at);
            Ok(field.context("too few counters")?.parse()?)
        };
        // The kernel counts sectors of 512 bytes, whatever the device has.
        Ok(Written {
            bytes: field(6)? * 512,
            flushes: field(15)?,
        })
    }

    /// Takes all free space.
    ///
    /// # Errors
    /// If the disk is not mounted.
    pub fn fill(&self, host: &Host) -> Result<()> {
        let mut file = File::options()
            .append(true)
            .create(true)
            .open(host.path(MOUNTED).join("filler"))?;
        for block in [1 << 20, 1 << 12] {
            while posix_fallocate(&file, file.metadata()?.len().try_into()?, block).is_ok() {}
        }
        while file.write_all(&[0; 1 << 10]).is_ok() {}
        Ok(())
    }

    /// Undoes [`fill`](Self::fill).
    ///
    /// # Errors
    /// If the disk was not filled.
    pub fn free(&self, host: &Host) -> Result<()> {
        fs::remove_file(host.path(MOUNTED).join("filler"))?;
        // Otherwise a power cut brings it back.
        Ok(File::open(host.path(MOUNTED))?.sync_all()?)
    }

    /// Makes the disk hang. Drop the result before the host is powered off: a process that waits for
    /// the disk cannot be killed.
    ///
    /// # Errors
    /// If the disk is not mounted.
    pub fn freeze(&self, host: &Host) -> Result<Frozen> {
        let mut shell = command("bash");
        shell.args(["-c", FREEZE]).arg(host.path(MOUNTED));
        let (lifeline, input) = Lifeline::new()?;
        shell.stdin(input).stdout(Stdio::piped());
        let mut frozen = Frozen(shell.process_group(0).spawn()?, Some(lifeline));
        let mut line = String::new();
        BufReader::new(frozen.0.stdout.take().context("no output")?).read_line(&mut line)?;
        ensure!(line == "frozen\n", "cannot freeze {}", self.image.display());
        Ok(frozen)
    }

    /// Drops everything that has not reached the disk. Power the host off next.
    ///
    /// # Errors
    /// If the disk is not mounted.
    #[expect(unsafe_code, reason = "the ioctl has no safe form")]
    pub fn cut_power(&self, host: &Host) -> Result<()> {
        let root = File::open(host.path(MOUNTED))?;
        // SAFETY: the descriptor is open, and the request reads one u32 from the pointer.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, &WITHOUT_FLUSH) };
        Errno::result(result).context("cannot shut the disk down")?;
        if host.path(POOL).exists() {
            host.sh_ok(&format!("cp {POOL}/image '{}'", self.image.display()))?;
        }
        Ok(())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        drop(self.1.take());
        if !self.0.wait().is_ok_and(|status| status.success()) {
            eprintln!("cannot thaw the disk of a test host");
        }
    }
}

/// Whether a loop device uses the image.
fn is_attached(image: &Path) -> bool {
    let mut devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    devices.any(|device| {
        let file = fs::read_to_string(device.path().join("loop/backing_file"));
        // The path is relative to a mount of the host once that is gone.
        file.is_ok_and(|file| image.ends_with(file.trim().trim_start_matches('/')))
    })
}
