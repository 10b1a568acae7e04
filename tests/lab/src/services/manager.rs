//! Starts and stops services.

use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;

use super::oneshot::Oneshot;
use super::unit::{Kind, UNITS, Unit};
use crate::messaging_prefix;
use crate::wait::{eventually, eventually_ok};

/// Directory on a host with the output of its services, in one file `NAME.log` each.
pub const LOGS: &str = "/var/lib/lab";
/// Directory with the PIDs of running services.
const STATE: &str = "/run/lab";
/// The services with real-time priority.
const MESSAGING: [&str; 2] = ["corosync", "corosync-lite"];
/// The default timeouts of systemd.
const START_DEADLINE: Duration = Duration::from_secs(90);
const STOP_DEADLINE: Duration = Duration::from_secs(20);
/// Exit code of `systemctl is-active` for a service that is not running.
const INACTIVE: u8 = 3;

/// Executes a `systemctl` command line, given without the program name.
///
/// # Errors
/// If a service is unknown or the operation fails.
pub fn systemctl(args: &[String]) -> Result<ExitCode> {
    let mut words = args.iter().filter(|word| !word.starts_with("--"));
    let verb = words.next().context("no verb")?.as_str();
    if verb == "daemon-reload" {
        return Ok(ExitCode::SUCCESS);
    }
    let units: Vec<Unit> = words.map(|name| Unit::load(name)).collect::<Result<_>>()?;
    ensure!(!units.is_empty(), "no units");
    // As under systemd, a service must not inherit the signals that the caller blocks.
    SigSet::empty().thread_set_mask()?;
    let _one_at_a_time = lock()?;
    let is_now = args.iter().any(|word| word == "--now");
    match verb {
        "start" => start(units)?,
        "stop" => stop(&ordered(with_dependents(units)))?,
        "restart" => {
            let mut all = with_dependents(units.clone());
            stop(&ordered(all.clone()))?;
            let dependents = all.split_off(units.len());
            start(units)?;
            // Only the jobs that were asked for decide the result.
            drop(start(dependents));
        }
        "try-restart" => {
            let running = Vec::from_iter(units.into_iter().filter(|unit| unit.running().is_some()));
            stop(&ordered(running.clone()))?;
            start(running)?;
        }
        "reload" | "reload-or-restart" => {
            for unit in units {
                reload(unit, verb == "reload")?;
            }
        }
        "try-reload-or-restart" => {
            let running = units.into_iter().filter(|unit| unit.running().is_some());
            for unit in running {
                reload(unit, false)?;
            }
        }
        "is-active" => return Ok(is_active(&units)),
        "show" => units.iter().try_for_each(|unit| show(unit, args))?,
        "enable" => {
            units.iter().try_for_each(Unit::enable)?;
            if is_now {
                start(units)?;
            }
        }
        "disable" => {
            for unit in &units {
                drop(fs::remove_file(unit.link()));
            }
            if is_now {
                stop(&ordered(with_dependents(units)))?;
            }
        }
        "reset-failed" => {}
        _ => bail!("'{verb}' is not supported by the systemctl of test hosts"),
    }
    Ok(ExitCode::SUCCESS)
}

fn lock() -> Result<File> {
    fs::create_dir_all(STATE)?;
    fs::create_dir_all(LOGS)?;
    let file = File::create(Path::new(STATE).join("lock"))?;
    file.lock()?;
    Ok(file)
}

/// Adds the running units that require one of these.
fn with_dependents(mut units: Vec<Unit>) -> Vec<Unit> {
    let mut seen = 0;
    while let Some(unit) = units.get(seen) {
        let mut new = unit.dependents();
        new.retain(|it| it.running().is_some() && !units.contains(it));
        units.extend(new);
        seen += 1;
    }
    units
}

/// Sorts units by their `Before=` settings.
fn ordered(mut units: Vec<Unit>) -> Vec<Unit> {
    let mut sorted: Vec<Unit> = Vec::new();
    while !units.is_empty() {
        let is_first = |unit: &Unit| {
            let earlier = |other: &Unit| other.before.contains(&unit.name);
            !units.iter().any(earlier)
        };
        // Units in a dependency cycle start in any order.
        let at = units.iter().position(is_first).unwrap_or(0);
        sorted.push(units.remove(at));
    }
    sorted
}

/// Starts units and those in their `Wants=`, whose failures are ignored.
fn start(mut units: Vec<Unit>) -> Result<()> {
    let asked: Vec<String> = units.iter().map(|unit| unit.name.clone()).collect();
    let mut seen = 0;
    while let Some(unit) = units.get(seen) {
        let wanted = unit.wants.iter().filter_map(|name| Unit::load(name).ok());
        let new: Vec<Unit> = wanted
            .filter(|wanted| !units.iter().any(|unit| unit.name == wanted.name))
            .collect();
        units.extend(new);
        seen += 1;
    }
    for unit in ordered(units) {
        let started = unit.start();
        if asked.contains(&unit.name) {
            started?;
        }
    }
    Ok(())
}

fn stop(units: &[Unit]) -> Result<()> {
    units.iter().rev().try_for_each(Unit::stop)
}

fn reload(unit: Unit, only: bool) -> Result<()> {
    match (&unit.reload, unit.running()) {
        (Some(command), Some(pid)) => {
            let pid = pid.to_string();
            let words = command.iter().map(|word| word.replace("$MAINPID", &pid));
            unit.run(&words.collect::<Vec<_>>())
        }
        _ if only => bail!("Job type reload is not applicable for unit {}.", unit.name),
        _ => {
            unit.stop()?;
            start(vec![unit])
        }
    }
}

fn is_active(units: &[Unit]) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for unit in units {
        if unit.running().is_none() {
            code = INACTIVE.into();
        }
        println!("{}", state(unit));
    }
    code
}

/// Prints only the properties that the programs need.
fn show(unit: &Unit, args: &[String]) -> Result<()> {
    println!("ActiveState={}", state(unit));
    if args.iter().any(|word| word.contains("RequiredBy")) {
        let names = unit.dependents().into_iter().map(|it| it.name + ".service");
        println!("RequiredBy={}", Vec::from_iter(names).join(" "));
    }
    if unit.kind == Kind::Oneshot {
        println!("BindReadOnlyPaths={}", Oneshot::load(unit)?.binds.join(" "));
    }
    Ok(())
}

fn state(unit: &Unit) -> &'static str {
    if unit.running().is_some() {
        "active"
    } else {
        "inactive"
    }
}

impl Unit {
    fn state(&self) -> PathBuf {
        Path::new(STATE).join(format!("{}.pid", self.name))
    }

    /// The link that shows that the unit is enabled. A test host starts no unit because of it.
    fn link(&self) -> PathBuf {
        Path::new(UNITS).join(format!("multi-user.target.wants/{}.service", self.name))
    }

    fn enable(&self) -> Result<()> {
        let link = self.link();
        fs::create_dir_all(link.with_file_name(""))?;
        if !link.is_symlink() {
            std::os::unix::fs::symlink(format!("{UNITS}/{}.service", self.name), link)?;
        }
        Ok(())
    }

    fn log(&self) -> Result<File> {
        let path = Path::new(LOGS).join(format!("{}.log", self.name));
        Ok(File::options().create(true).append(true).open(path)?)
    }

    /// Returns the PID of the service if it is running.
    fn running(&self) -> Option<Pid> {
        let pid = fs::read_to_string(self.state()).ok()?;
        let pid = Pid::from_raw(pid.trim().parse().ok()?);
        is_alive(pid).then_some(pid)
    }

    fn command(&self, words: &[String]) -> Result<Command> {
        let (program, args) = words.split_first().context("an empty command line")?;
        let log = self.log()?;
        let mut command = Command::new(program);
        command
            // Variables from an environment file that does not exist on the host are empty.
            .args(args.iter().filter(|word| !word.starts_with('$')))
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0);
        Ok(command)
    }

    /// Runs one of the unit's commands and waits for it to exit.
    fn run(&self, words: &[String]) -> Result<()> {
        let status = self.command(words)?.status();
        let status = status.with_context(|| format!("cannot run {words:?}"))?;
        ensure!(status.success(), "{words:?}: {status}");
        Ok(())
    }

    fn start(&self) -> Result<()> {
        let holds = |(path, there): &(PathBuf, bool)| path.exists() == *there;
        let is_wanted = self.conditions.iter().all(holds)
            && (self.triggers.is_empty() || self.triggers.iter().any(holds));
        if !is_wanted || self.running().is_some() {
            return Ok(());
        }
        for words in &self.prepare {
            let mut words = words.clone();
            let may_fail = words.first().is_some_and(|word| word.starts_with('-'));
            if let Some(first) = words.first_mut().filter(|_| may_fail) {
                first.remove(0);
            }
            let done = self.run(&words);
            if !may_fail {
                done?;
            }
        }
        self.launch().with_context(|| {
            let log = Path::new(LOGS).join(format!("{}.log", self.name));
            let log = fs::read_to_string(log).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(5).collect();
            let tail: Vec<&str> = tail.into_iter().rev().collect();
            format!("Job for {}.service failed.\n{}", self.name, tail.join("\n"))
        })
    }

    fn launch(&self) -> Result<()> {
        let mut words = self.start.clone();
        if MESSAGING.contains(&self.name.as_str()) {
            words.splice(..0, messaging_prefix().iter().map(|&it| it.to_owned()));
        }
        let mut command = self.command(&words)?;
        match self.kind {
            Kind::Simple => {
                let child = command.spawn()?;
                fs::write(self.state(), child.id().to_string())?;
            }
            Kind::Notify => {
                let path = Path::new(STATE).join(format!("{}.notify", self.name));
                drop(fs::remove_file(&path));
                let socket = UnixDatagram::bind(&path)?;
                socket.set_nonblocking(true)?;
                let mut child = command.env("NOTIFY_SOCKET", &path).spawn()?;
                fs::write(self.state(), child.id().to_string())?;
                if let Err(error) = await_ready(&socket, &mut child) {
                    drop(child.kill());
                    return Err(error);
                }
            }
            Kind::Oneshot => Oneshot::load(self)?.run(|words| self.run(words))?,
            Kind::Forking => {
                let status = command.status()?;
                ensure!(status.success(), "{status}");
                let path = self.pid_file.as_ref().context("no PIDFile=")?;
                let pid = eventually_ok(START_DEADLINE, "the PID file", || {
                    Ok(fs::read_to_string(path)?)
                })?;
                fs::write(self.state(), pid)?;
            }
        }
        Ok(())
    }

    fn stop(&self) -> Result<()> {
        let Some(pid) = self.running() else {
            return Ok(());
        };
        if let Some(command) = &self.stop {
            // If this does not stop the service, the signals below do.
            drop(self.run(command));
        }
        for signal in [Signal::SIGTERM, Signal::SIGKILL] {
            // Like systemd: only a process that is not stopped can react.
            for sent in [signal, Signal::SIGCONT] {
                match kill(pid, sent) {
                    Ok(()) | Err(Errno::ESRCH) => {}
                    Err(error) => bail!("{sent} to {}: {error}", self.name),
                }
            }
            if eventually(STOP_DEADLINE, "exit of a service", || !is_alive(pid)).is_ok() {
                return Ok(());
            }
        }
        bail!("{} does not exit", self.name)
    }
}

/// Waits until a service reports that it is ready.
fn await_ready(socket: &UnixDatagram, child: &mut Child) -> Result<()> {
    let mut ended = None;
    eventually(START_DEADLINE, "a readiness notification", || {
        let mut text = [0; 4096];
        let said = socket.recv(&mut text).unwrap_or(0);
        let said = text.get(..said).unwrap_or_default();
        ended = child.try_wait().ok().flatten();
        ended.is_some() || said.split(|byte| *byte == b'\n').any(|it| it == b"READY=1")
    })?;
    ended.map_or(Ok(()), |status| bail!("the service exited: {status}"))
}

/// Returns whether a process is running. A zombie is not.
fn is_alive(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
    !state.is_empty() && !state.starts_with(['Z', 'X'])
}
