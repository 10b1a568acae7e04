//! `join-info`: shows what a node needs to join this cluster.

use serde_json::Value;

use crate::cli::JoinInfo;
use crate::error::{CommandError, CommandResult};
use crate::host::remote::info::{self, ConfView};
use crate::host::terminal::output::{Format, show_as_is};
use crate::host::{Host, pve};

/// Prints it as JSON or as a single line.
///
/// # Errors
/// If this node is not in a cluster.
pub(crate) fn run(host: &Host, args: &JoinInfo) -> CommandResult {
    pve::need_mount(&host.paths)?;
    let conf = ConfView::read(&host.paths)?.ok_or_else(|| {
        CommandError::refused("node is not in a cluster, no join info available!")
    })?;
    let info = info::join_info(host, &conf, host.name.as_str())?;
    let text = match (args.base64, args.output_format) {
        (true, Format::Text) => info::line(&info)?,
        (true, Format::Json) => Value::from(info::line(&info)?).to_string(),
        (false, _) => format!("{info:#}"),
    };
    show_as_is(&format!("{text}\n"))
}
