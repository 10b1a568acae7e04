//! What the commands that create or join a cluster may do to the settings of sshd.

use clap::Args;

use crate::error::{CommandError, CommandResult};
use crate::host::Host;

/// The options for that.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct SshdOptions {
    /// Add 'PermitRootLogin yes' to sshd's settings, unless that keyword is set, so that other nodes can join this one
    /// with --use_ssh and a password; not on a plain host
    #[arg(long)]
    permit_root_login: bool,
    /// Leave sshd's settings unchanged, which is the default
    #[arg(long, hide = true, conflicts_with = "permit_root_login")]
    keep_sshd_config: bool,
}

impl SshdOptions {
    /// Whether root is to log in with a password.
    pub(super) fn permits_root_login(self, host: &Host) -> CommandResult<bool> {
        if self.permit_root_login && !host.may_use_ssh() {
            return Err(CommandError::refused(
                "a plain host never changes sshd, and nodes join it with a token: leave out --permit-root-login",
            ));
        }
        Ok(self.permit_root_login)
    }
}
