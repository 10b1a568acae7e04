//! The units that systemd stops together with a service, such as those with `Requires=pve-cluster.service`.
//!
//! A restart brings them back, but a stop and a later start do not. So a command notes them before it stops the service,
//! and starts them when it is done. The notes are files in `/run`: the next command finds those of one that has failed or
//! was killed, and a boot needs none.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use pmxcfs_client::systemctl::{PROMPT, Systemctl};

/// Has a file for each stopped service, with the names of its units.
const NOTES: &str = "run/pmxcfs-dependents";
/// The properties that name the units to which a stop spreads.
const RELATIONS: [&str; 5] = [
    "BoundBy",
    "ConsistsOf",
    "PropagatesStopTo",
    "RequiredBy",
    "RequisiteOf",
];

/// The notes of a host.
#[derive(Debug)]
pub struct Dependents {
    directory: PathBuf,
}

impl Dependents {
    /// Those of the host whose files are under `root`.
    #[must_use]
    pub fn new(root: &Path) -> Self {
        Self {
            directory: root.join(NOTES),
        }
    }

    /// Notes the units that will stop with these services.
    ///
    /// # Errors
    /// If systemd does not say which they are, or the note cannot be written.
    pub fn note(&self, services: &[&str]) -> Result<()> {
        let own_groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        for service in services {
            let mut units = running_dependents(service, &show)?;
            // The unit that runs this command would run it again, and so on forever.
            units.retain(|unit| !own_groups.split(['/', '\n']).any(|group| group == unit));
            if !units.is_empty() {
                let path = self.directory.join(service);
                append(&path, &units)
                    .with_context(|| format!("cannot write '{}'", path.display()))?;
            }
        }
        Ok(())
    }

    /// Starts the noted units of each service that runs again. Those of another service stay noted, unless the command
    /// `is_complete`, and so has meant to leave that one stopped. Returns lines for the user.
    #[must_use]
    pub fn resume(&self, is_complete: bool) -> Vec<String> {
        let notes = fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten();
        let mut units = BTreeSet::new();
        for note in notes {
            // If systemd does not say, an attempt is better than silence.
            let runs = show(&note.file_name().to_string_lossy()).map_or(true, |it| it.runs);
            if runs {
                let text = fs::read_to_string(note.path()).unwrap_or_default();
                units.extend(text.lines().map(str::to_owned));
            }
            if runs || is_complete {
                // If it stays, the next command starts units that are running.
                drop(fs::remove_file(note.path()));
            }
        }
        // They may wait for quorum, or for a lock of this command.
        let start = |unit: &String| match systemctl(&["start", "--no-block", "--", unit]) {
            Ok(_) => {
                format!("starting {unit} again, which had stopped with a service that it requires")
            }
            Err(error) => format!("warning: {unit} is still stopped: {error:#}"),
        };
        units.iter().map(start).collect()
    }
}

fn append(path: &Path, units: &[String]) -> io::Result<()> {
    fs::create_dir_all(path.with_file_name(""))?;
    let mut file = fs::File::options().append(true).create(true).open(path)?;
    file.write_all((units.join("\n") + "\n").as_bytes())
}

/// What systemd says about a unit.
#[derive(Debug, Default)]
struct Unit {
    /// Whether it runs, or is about to.
    runs: bool,
    dependents: Vec<String>,
}

impl Unit {
    fn parse(shown: &str) -> Self {
        let (mut unit, mut state, mut job) = (Self::default(), "", "");
        for (name, value) in shown.lines().filter_map(|line| line.split_once('=')) {
            match name {
                "ActiveState" => state = value,
                "Job" => job = value,
                _ if RELATIONS.contains(&name) => {
                    // A name with a backslash is quoted as for a shell.
                    let unquoted = |word: &str| word.trim_matches('"').replace(r"\\", r"\");
                    unit.dependents
                        .extend(value.split_whitespace().map(unquoted));
                }
                _ => {}
            }
        }
        unit.runs = match state {
            "active" | "activating" | "refreshing" | "reloading" => true,
            // It waits for its turn to start, perhaps for quorum.
            "failed" | "inactive" => !job.is_empty(),
            _ => false,
        };
        unit
    }
}

/// A stop spreads from unit to unit, even through one that does not run.
fn running_dependents(service: &str, show: &dyn Fn(&str) -> Result<Unit>) -> Result<Vec<String>> {
    let mut waiting = show(service)?.dependents;
    let (mut seen, mut running) = (BTreeSet::from([service.to_owned()]), Vec::new());
    while let Some(name) = waiting.pop() {
        if seen.insert(name.clone()) {
            let unit = show(&name)?;
            waiting.extend(unit.dependents);
            running.extend(unit.runs.then_some(name));
        }
    }
    Ok(running)
}

fn show(unit: &str) -> Result<Unit> {
    let properties = format!("--property=ActiveState,Job,{}", RELATIONS.join(","));
    systemctl(&["show", &properties, "--", unit]).map(|shown| Unit::parse(&shown))
}

fn systemctl(args: &[&str]) -> Result<String> {
    // In its own group, it survives a Ctrl-C during a rollback.
    let output = Systemctl::new(args, PROMPT).apart().output();
    let output = output.context("cannot run 'systemctl'")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "'systemctl {}' failed: {}",
        args.join(" "),
        said.trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_that_run_or_wait_are_found_at_any_depth() {
        let show = |unit: &str| {
            Ok(Unit::parse(match unit {
                "base" => {
                    "RequiredBy=off ending\nBoundBy=\"a\\\\x2db.mount\"\nActiveState=active\nJob=\n"
                }
                "off" => "ConsistsOf=waiting base\nActiveState=inactive\nJob=\n",
                "ending" => "ActiveState=deactivating\nJob=7\n",
                "waiting" => "ActiveState=inactive\nJob=8\n",
                _ => "RequiredBy=\nActiveState=active\nJob=\n",
            }))
        };
        assert_eq!(
            running_dependents("base", &show).unwrap(),
            [r"a\x2db.mount", "waiting"]
        );
    }
}
