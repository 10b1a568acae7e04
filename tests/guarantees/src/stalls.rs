//! Finds the times in which no pmxcfs could have answered: the ring delivered nothing, or this machine
//! was too busy to write to its disk.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use corosync_client::client::cpg::{self, Event, Receiver, Sender};
use nix::poll::{PollFd, PollFlags, ppoll};

use super::call::Span;
use lab::threads::End;
use lab::wait::{machine_clock, rest};

/// Pause between two probes, and the time from which one counts as a stall.
const STEP: Duration = Duration::from_millis(100);
/// Time limit for an answer of the messaging daemon.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends messages through the ring to this process, which runs on a node, until `is_over`.
pub(super) fn of_ring(node: usize, is_over: impl Fn() -> bool) -> Vec<Span> {
    let (group, mut member) = (format!("stalls-{node}"), None);
    let mut attempt = || -> Result<()> {
        let join = || cpg::join(group.as_bytes(), TIMEOUT);
        let (mut sender, mut receiver) = member.take().map_or_else(join, Ok)?;
        echo(&mut sender, &mut receiver, &is_over)?;
        member = Some((sender, receiver));
        Ok(())
    };
    watch(&is_over, || attempt().is_ok())
}

fn echo(sender: &mut Sender, receiver: &mut Receiver, is_over: impl Fn() -> bool) -> Result<()> {
    sender.mcast(b"?")?;
    loop {
        match receiver.take()? {
            Some(Event::Deliver { .. }) => return Ok(()),
            Some(Event::Confchg { .. }) => {}
            None => {
                ensure!(!is_over(), "the round is over");
                let readable = PollFd::new(receiver.as_fd(), PollFlags::POLLIN);
                ppoll(&mut [readable], Some(STEP.into()), None)?;
            }
        }
    }
}

/// Syncs a file on the disk that holds the disks of all hosts, until the end.
pub(super) fn of_machine(dir: &Path, end: &End) -> Result<Vec<Span>> {
    let file = File::create(dir.join("stalls"))?;
    let sync = || file.write_all_at(b"?", 0).and_then(|()| file.sync_data());
    // A probe that cannot succeed would excuse everything.
    sync()?;
    Ok(watch(|| end.is_reached(), || sync().is_ok()))
}

/// Probes again and again, and returns the times for which a success was overdue.
fn watch(is_over: impl Fn() -> bool, mut probe: impl FnMut() -> bool) -> Vec<Span> {
    let (mut stalls, mut due) = (Vec::new(), machine_clock());
    while !is_over() {
        if probe() {
            let now = machine_clock();
            stalls.extend((now > due + STEP).then_some(due..=now));
            due = now + STEP;
        }
        rest(STEP);
    }
    stalls
}
