//! Finds the guests that run on this host, by the same signs as Proxmox VE.
//!
//! A virtual machine runs if the process in `/run/qemu-server/VMID.pid` is alive, and its command line names that
//! file. A container runs if the socket `@/var/lib/lxc/VMID/command` exists.
//!
//! Invariant: no caller waits for a guest, a disk or the mount. Reading a command line takes the memory lock of its
//! process, which a hung guest can hold for ever. So each command line is read once, by a thread of its own, and a
//! live process counts as the guest until that thread has found otherwise.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::memdb::GuestKind;

/// Every node of Proxmox VE has this directory, even one that runs only containers.
const PID_FILES: &str = "run/qemu-server";

/// Guests that run, by VMID.
pub(crate) type Running = BTreeMap<u32, GuestKind>;

/// The live process that a PID file names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Process {
    vmid: u32,
    pid: u32,
    /// In clock ticks since the boot. It tells processes with the same PID apart.
    started: u64,
}

/// The guests of a host.
#[derive(Debug)]
pub(crate) struct HostGuests {
    root: PathBuf,
    /// Whether each process has merely inherited the PID of a guest that has ended.
    is_stranger: Mutex<BTreeMap<Process, bool>>,
}

impl HostGuests {
    /// `root` is `/`, except in tests.
    pub(crate) fn new(root: &Path) -> Arc<Self> {
        Arc::new(Self {
            root: root.to_owned(),
            is_stranger: Mutex::default(),
        })
    }

    /// Whether this host can run guests. The containers of any other host are none, whatever their names.
    pub(crate) fn are_possible(&self) -> bool {
        self.root.join(PID_FILES).is_dir()
    }

    /// The guests that run at this moment.
    pub(crate) fn running(&self) -> Running {
        if !self.are_possible() {
            return Running::new();
        }
        let mut processes = self.processes();
        let is_stranger = self.is_stranger.lock().unpoisoned();
        processes.retain(|process| is_stranger.get(process) != Some(&true));
        drop(is_stranger);
        let machines = processes.iter().map(|it| (it.vmid, GuestKind::Qemu));
        let containers = self.containers().into_iter();
        machines
            .chain(containers.map(|vmid| (vmid, GuestKind::Lxc)))
            .collect()
    }

    /// Starts to read the command lines of new processes. Returns the threads, which may never end.
    pub(crate) fn identify(self: &Arc<Self>) -> Vec<JoinHandle<()>> {
        let mut new = self.processes();
        let mut is_stranger = self.is_stranger.lock().unpoisoned();
        is_stranger.retain(|process, _| new.remove(process));
        is_stranger.extend(new.iter().map(|process| (*process, false)));
        drop(is_stranger);
        let start = |process: Process| {
            let own = Arc::clone(self);
            let thread = thread::Builder::new().name("guest-cmdline".into());
            let started = thread.spawn(move || own.read_command_line(process));
            if started.is_err() {
                // The next call tries again.
                self.is_stranger.lock().unpoisoned().remove(&process);
            }
            started.ok()
        };
        new.into_iter().filter_map(start).collect()
    }

    fn read_command_line(&self, process: Process) {
        let Ok(line) = fs::read(self.root.join(format!("proc/{}/cmdline", process.pid))) else {
            return;
        };
        // Proxmox VE passes the path in `/var/run`.
        let pid_file = format!("/{PID_FILES}/{}.pid", process.vmid);
        let mut arguments = line.split(|byte| *byte == 0);
        if !arguments.any(|it| it.ends_with(pid_file.as_bytes())) {
            self.is_stranger.lock().unpoisoned().insert(process, true);
        }
    }

    fn processes(&self) -> BTreeSet<Process> {
        let files = fs::read_dir(self.root.join(PID_FILES));
        let files = files.into_iter().flatten().flatten();
        files.filter_map(|it| self.process(&it.path())).collect()
    }

    fn process(&self, pid_file: &Path) -> Option<Process> {
        let name = pid_file.file_name()?.to_str()?;
        let vmid = name.strip_suffix(".pid")?.parse().ok()?;
        let pid = fs::read_to_string(pid_file).ok()?.trim().parse().ok()?;
        let stat = fs::read(self.root.join(format!("proc/{pid}/stat"))).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The name comes in parentheses, and can contain anything. The state is field 3, the start field 22.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let has_ended = matches!(fields.next()?, "Z" | "X");
        let started = fields.nth(18)?.parse().ok()?;
        (!has_ended).then_some(Process { vmid, pid, started })
    }

    fn containers(&self) -> Vec<u32> {
        let sockets = fs::read(self.root.join("proc/net/unix")).unwrap_or_default();
        let vmid = |line: &str| {
            let path = line.split_ascii_whitespace().nth(7)?;
            let name = path.strip_prefix("@/var/lib/lxc/")?;
            name.strip_suffix("/command")?.parse().ok()
        };
        let sockets = String::from_utf8_lossy(&sockets);
        sockets.lines().filter_map(vmid).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::os::{
        linux::net::SocketAddrExt as _,
        unix::{
            fs::symlink,
            net::{SocketAddr, UnixListener},
        },
    };

    use nix::{sys::stat::Mode, unistd::mkfifo};
    use tempfile::TempDir;

    use super::*;

    struct Host {
        root: TempDir,
        guests: Arc<HostGuests>,
    }

    impl Host {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir_all(root.path().join(PID_FILES)).unwrap();
            let guests = HostGuests::new(root.path());
            Self { root, guests }
        }

        fn write(&self, path: &str, text: &str) {
            let path = self.root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        /// Gives the PID file of a guest a process with the same number.
        fn process(&self, vmid: u32, state: char, started: u32) {
            self.write(&format!("{PID_FILES}/{vmid}.pid"), &format!("{vmid}\n"));
            let stat = format!("{vmid} (a) Z b) {state}{} {started} 0", " 0".repeat(18));
            self.write(&format!("proc/{vmid}/stat"), &stat);
        }

        fn command_line(&self, pid: u32, vmid: u32) {
            let line = format!("/usr/bin/kvm\0-pidfile\0/var/run/qemu-server/{vmid}.pid\0");
            self.write(&format!("proc/{pid}/cmdline"), &line);
        }

        fn identified(&self) -> Vec<u32> {
            for thread in self.guests.identify() {
                thread.join().unwrap();
            }
            self.guests.running().into_keys().collect()
        }
    }

    #[test]
    fn stale_pid_files_are_no_guests() {
        let host = Host::new();
        for (pid, state, vmid) in [(100, 'S', 100), (101, 'Z', 101), (102, 'S', 1102)] {
            host.process(pid, state, 7);
            host.command_line(pid, vmid);
        }
        for (name, text) in [
            ("103.pid", "103\n"),
            ("104.pid", ""),
            ("-1.pid", "100\n"),
            ("105.qmp", "100\n"),
        ] {
            host.write(&format!("{PID_FILES}/{name}"), text);
        }
        assert_eq!(host.identified(), [100]);

        // The PIDs are used again, by a stranger and by a guest.
        for (pid, vmid) in [(100, 200), (102, 102)] {
            host.process(pid, 'S', 8);
            host.command_line(pid, vmid);
        }
        assert_eq!(host.identified(), [102]);
    }

    #[test]
    fn hung_guest_runs_and_blocks_one_thread() {
        let host = Host::new();
        host.process(100, 'D', 7);
        let blocked = host.root.path().join("proc/100/cmdline");
        mkfifo(&blocked, Mode::S_IRWXU).unwrap();
        let mut threads = host.guests.identify();
        host.process(101, 'S', 7);
        host.command_line(101, 201);
        assert_eq!(host.identified(), [100]);

        fs::write(blocked, "sleep\0").unwrap();
        threads.remove(0).join().unwrap();
        assert_eq!(host.identified(), [0; 0]);
    }

    #[test]
    fn kernel_shows_processes_and_containers() {
        let (host, pid) = (Host::new(), std::process::id());
        symlink("/proc", host.root.path().join("proc")).unwrap();
        // No real guest has such a VMID.
        let (machine, container) = (u32::MAX, u32::MAX - pid);
        let name = format!("/var/lib/lxc/{container}/command");
        let socket = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name).unwrap());
        let _socket = socket.unwrap();
        host.write(&format!("{PID_FILES}/{machine}.pid"), &format!("{pid}\n"));
        let running = host.guests.running();
        assert_eq!(running.get(&machine), Some(&GuestKind::Qemu));
        assert_eq!(running.get(&container), Some(&GuestKind::Lxc));
        assert!(!host.identified().contains(&machine));

        fs::remove_dir_all(host.root.path().join(PID_FILES)).unwrap();
        assert_eq!(host.guests.running(), Running::new());
    }
}
