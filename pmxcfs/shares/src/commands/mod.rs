//! The subcommands of `pmxcfs` for shared services.

mod adopt;
pub(crate) mod consent;
pub(crate) mod deploy;
pub(crate) mod deploys;
pub(crate) mod installation;
pub(crate) mod retention;
pub(crate) mod rollout;
pub(crate) mod share;
pub(crate) mod shares;
