//! System calls without a safe wrapper.
#![expect(
    unsafe_code,
    reason = "sched_setscheduler and setpriority have no safe form"
)]

use nix::errno::Errno;

/// Gives this thread the highest round-robin priority and returns it. Threads started later do not
/// inherit it.
pub(super) fn set_round_robin() -> Result<i32, (i32, Errno)> {
    // SAFETY: takes and returns plain numbers.
    let priority = unsafe { libc::sched_get_priority_max(libc::SCHED_RR) };
    if priority < 0 {
        return Err((0, Errno::last()));
    }
    let parameter = libc::sched_param {
        sched_priority: priority,
    };
    let policy = libc::SCHED_RR | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the parameter is valid for the call.
    let result = unsafe { libc::sched_setscheduler(0, policy, &raw const parameter) };
    Errno::result(result).map_err(|error| (priority, error))?;
    Ok(priority)
}

/// Sets the nice value of the process group.
pub(super) fn set_nice(value: i32) -> Result<(), Errno> {
    // SAFETY: takes and returns plain numbers.
    let result = unsafe { libc::setpriority(libc::PRIO_PGRP, 0, value) };
    Errno::result(result).map(drop)
}
