//! SHELL: the daemon around the node: command line, configuration, logging, startup and shutdown.
//!
//! | module | owns |
//! |---|---|
//! | [`cli`] | the command line |
//! | `start` | the startup and shutdown sequence |
//! | [`background`] | the fork |
//! | [`lock`] | one daemon per host and state directory |
//! | [`process`] | scheduling, memory and limits of the process |
//! | `sys` | system calls without a safe wrapper |

pub mod cli;
pub mod lock;
pub mod process;
mod start;
mod sys;

pub use corosync_os::background;
pub use start::run;
