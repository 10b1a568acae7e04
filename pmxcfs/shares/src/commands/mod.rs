//! The subcommands of `pmxcfs` for shared services, one module each.

pub(crate) mod deploy;
pub(crate) mod rollout;
pub(crate) mod share;
pub(crate) mod shares;
