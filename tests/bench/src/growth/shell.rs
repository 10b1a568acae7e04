//! Runs scripts on the hosts of a lab, with the functions of `prelude.sh` and a time limit.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use lab::Host;
use lab::wait::now;

const FILES: [(&str, &str); 2] = [
    ("prelude.sh", include_str!("prelude.sh")),
    ("saves.py", include_str!("saves.py")),
];
/// So many lines of a script's output explain its failure.
const TAIL: usize = 12;

/// What a script has used.
#[derive(Clone, Copy, Debug)]
pub(super) struct Used {
    /// From its first to its last command, unless it has reported a time of its own.
    pub(super) seconds: f64,
    /// The peak of its largest process, in KiB.
    pub(super) memory: f64,
    /// How many jobs it has done in that time.
    pub(super) jobs: f64,
}

/// Runs one script at a time on each host.
#[derive(Debug)]
pub(super) struct Shell {
    /// A directory that all hosts see, as `$SHARED`.
    shared: PathBuf,
    limit: Duration,
}

impl Shell {
    pub(super) fn new(shared: PathBuf, limit: Duration) -> Result<Self> {
        fs::create_dir(&shared)?;
        for (name, text) in FILES {
            fs::write(shared.join(name), text)?;
        }
        Ok(Self { shared, limit })
    }

    pub(super) fn shared(&self) -> &Path {
        &self.shared
    }

    /// Runs a script, all of whose commands must succeed.
    pub(super) fn run(&self, host: &Host, script: &str) -> Result<()> {
        self.measure(host, script).map(drop)
    }

    /// Like [`run`](Self::run). The script can replace figures by adding `NAME VALUE` to the file `$FIGURES`.
    pub(super) fn measure(&self, host: &Host, script: &str) -> Result<Used> {
        let (shared, limit) = (self.shared.display(), self.limit.as_secs());
        // An error in an expansion ends only the current command, even with `set -e`. So all of it is one command.
        let whole = format!(
            "SHARED='{shared}' FIGURES=/run/figures\n. \"$SHARED/prelude.sh\"\n\
             {{ echo begin $EPOCHREALTIME >$FIGURES\n{script}\necho end $EPOCHREALTIME >>$FIGURES; }}\n"
        );
        fs::write(host.path("/run/script"), whole)?;
        let begun = now();
        // `pvecm` would outlast another signal. A pipe would stay open in the processes that a script leaves behind.
        let ended = host.sh(&format!(
            "timeout -s KILL {limit} /usr/bin/time -a -o /run/figures -f 'memory %M' \
             bash /run/script >/run/output 2>&1"
        ))?;
        if !ended.status.success() {
            let output = fs::read(host.path("/run/output"))?;
            let output = String::from_utf8_lossy(&output);
            let lines = Vec::from_iter(output.lines());
            let tail = lines[lines.len().saturating_sub(TAIL)..].join("\n");
            let name = host.name();
            ensure!(
                begun.elapsed() < self.limit,
                "{name}: '{script}' has not ended after {limit} s:\n{tail}"
            );
            bail!("{name}: '{script}' has failed, {}:\n{tail}", ended.status);
        }
        parse(&fs::read_to_string(host.path("/run/figures"))?)
    }
}

fn parse(figures: &str) -> Result<Used> {
    let last = |name: &str| {
        let mut lines = figures.lines().rev();
        let value = lines.find_map(|line| line.strip_prefix(name));
        let value = value.and_then(|it| it.trim().parse::<f64>().ok());
        value.with_context(|| format!("no '{name}' in '{figures}'"))
    };
    Ok(Used {
        seconds: last("seconds").unwrap_or(last("end")? - last("begin")?),
        memory: last("memory")?,
        jobs: last("jobs").unwrap_or(1.0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_can_replace_its_figures() {
        let used = parse("begin 10.5\nend 12.0\nmemory 900\n").unwrap();
        assert_eq!((used.seconds, used.memory, used.jobs), (1.5, 900.0, 1.0));
        let used = parse("begin 1\nseconds 9\nseconds 0.25\njobs 4\nend 2\nmemory 900\n").unwrap();
        assert_eq!((used.seconds, used.jobs), (0.25, 4.0));
        assert!(parse("begin 1\nmemory 900\n").is_err());
    }
}
