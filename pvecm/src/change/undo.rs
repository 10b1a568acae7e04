//! `undo`: rolls back or keeps the changes of an interrupted command.

use crate::change::{self, need_root, show_plan};
use crate::error::CommandResult;
use crate::host::system::ThisMachine;
use crate::host::terminal::output::{notice, progress, show};
use crate::host::terminal::question::confirm;
use crate::host::undo::journal::{self, InterruptedCommand};
use crate::host::undo::rollback::Control;
use crate::host::{Host, services};
use clap::Args;

/// `undo`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Undo {
    /// Keep the changes, and delete the saved copies
    #[arg(long)]
    pub forget: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

const NOTHING: &str = "no command was interrupted, nothing to roll back\n\
                       to undo a change of a file, find its earlier version with 'pmxcfs history'\n";

/// Rolls back or keeps the changes.
///
/// # Errors
/// If the user declines, or the rollback is incomplete.
pub(crate) fn run(host: &Host, args: Undo) -> CommandResult {
    need_root()?;
    if args.dry_run {
        change::warn_interrupted(host);
        let plan = plan(host, args.forget)?;
        if plan.is_empty() {
            return show(NOTHING);
        }
        return show_plan(&plan);
    }
    undo(
        host,
        args,
        ThisMachine::catching_signals,
        &services::control_uninterrupted,
    )
}

pub(crate) fn plan(host: &Host, forget: bool) -> CommandResult<Vec<String>> {
    let directory = journal::directory(&host.paths);
    let broken = journal::interrupted(&directory);
    if forget {
        let is_there = broken.map_or(true, |broken| broken.is_some());
        let step = || format!("remove '{}'", directory.display());
        return Ok(is_there.then(step).into_iter().collect());
    }
    Ok(broken?.map(|broken| broken.steps).unwrap_or_default())
}

/// Like [`run`], with another service manager. Signals are blocked from `catch_signals` on; they can only
/// interrupt a question before that.
pub(crate) fn undo<Signals>(
    host: &Host,
    args: Undo,
    catch_signals: impl FnOnce() -> CommandResult<Signals>,
    control: Control<'_>,
) -> CommandResult {
    // A running command has a journal as well.
    let _lock = change::node_lock(host)?;
    let directory = journal::directory(&host.paths);
    let broken = match journal::interrupted(&directory) {
        // The only way out if the journal is unreadable.
        Err(failure) if args.forget => {
            notice(&failure.to_string());
            Some(InterruptedCommand {
                command: "a command".to_owned(),
                when: "at an unknown time".to_owned(),
                is_stale: true,
                steps: Vec::new(),
            })
        }
        broken => broken?,
    };
    let Some(broken) = broken else {
        return show(NOTHING);
    };
    let (command, when) = (&broken.command, &broken.when);
    if !args.yes {
        let question = if args.forget {
            format!("'{command}' was interrupted {when}. Keep its changes")
        } else {
            let steps = broken.steps.join("\n  ");
            format!(
                "'{command}' was interrupted {when}. Steps of the rollback:\n  {steps}\nNewer \
                 changes to restored files will be lost. Roll back"
            )
        };
        confirm(&question, "use --yes to skip this question")?;
    }
    let _signals = catch_signals()?;
    if args.forget {
        journal::forget(&directory)?;
        progress(&format!(
            "the changes of '{command}' were kept, and the saved copies removed"
        ));
        return Ok(());
    }
    change::roll_back(host, control)
}
