//! `metrics`: the health of the cluster for Prometheus.

use std::net::TcpListener;
use std::time::Duration;

use crate::change::need_root;
use crate::cli::Metrics;
use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::health::metrics::text;
use crate::host::health::monitor::Monitor;
use crate::host::terminal::output::show_as_is;
use crate::host::wait::now;

/// Scrapes within this time get the same answer, so that many cost no more than one.
const FRESH: Duration = Duration::from_secs(1);

/// Prints the metrics, or serves them until the process is ended.
pub(crate) fn run(host: &Host, args: Metrics) -> CommandResult {
    need_root()?;
    let mut monitor = Monitor::new(host, true);
    let mut look = || text(&host.paths, &monitor.look());
    let Some(at) = args.listen else {
        return show_as_is(&look());
    };
    let listener = TcpListener::bind(at).map_err(|error| {
        CommandError::failed(format!(
            "cannot listen on {at}: {error}; 'ss -ltnp' shows who does"
        ))
    })?;
    let (mut last, mut expires) = (String::new(), now());
    let mut cached = || {
        if now() >= expires {
            last = look();
            expires = now() + FRESH;
        }
        last.clone()
    };
    let Err(error) = pmxcfs::metrics::answer_scrapes(None, Some(&listener), &mut cached);
    Err(CommandError::failed(format!(
        "cannot serve metrics on {at}: {error}"
    )))
}
