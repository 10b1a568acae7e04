//! `metrics`: the health of the cluster for Prometheus.

use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::change::need_root;
use crate::cli::Metrics;
use crate::doctor::metrics::text;
use crate::doctor::monitor::Monitor;
use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::network::listen;
use crate::host::terminal::output::{Format, show_as_is};
use crate::host::wait::now;

/// Scrapes within this time get the same answer, so that many cost no more than one.
const FRESH: Duration = Duration::from_secs(1);

/// Prints the metrics, or serves them until the process is ended.
pub(crate) fn run(host: &Host, args: Metrics) -> CommandResult {
    need_root()?;
    let mut monitor = Monitor::new(host, true);
    let mut look = || text(&host.paths, &monitor.look());
    let Some(at) = args.listen else {
        return show_as_is(&match args.output_format {
            Format::Text => look(),
            Format::Json => as_json(&look()),
        });
    };
    let listener = listen(at).map_err(|error| {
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
    let Err(error) = corosync_os::scrapes::answer_scrapes(None, Some(&listener), &mut cached);
    Err(CommandError::failed(format!(
        "cannot serve metrics on {at}: {error}"
    )))
}

/// The metrics in `text` as a list of samples.
fn as_json(text: &str) -> String {
    let samples: Value = text.lines().filter_map(sample).collect();
    format!("{samples:#}\n")
}

/// A line `NAME{LABEL="TEXT",...} VALUE`; none for a comment. The library writes this format, but cannot read it.
fn sample(line: &str) -> Option<Value> {
    let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
    let (name, mut rest) = series.split_once('{').unwrap_or((series, ""));
    let mut labels = Map::new();
    while let Some((label, after)) = rest.split_once('=') {
        // The escapes of a label are among those of JSON.
        let mut texts = serde_json::Deserializer::from_str(after).into_iter::<String>();
        labels.insert(
            label.trim_start_matches(',').to_owned(),
            texts.next()?.ok()?.into(),
        );
        rest = after.get(texts.byte_offset()..)?;
    }
    let value: Value = value.parse().unwrap_or_default();
    Some(json!({"name": name, "labels": labels, "value": value}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_keep_labels_and_values() {
        assert_eq!(
            sample(r#"up{node="a, b=\"c\"",link="0"} 0.5"#).unwrap(),
            json!({"name": "up", "labels": {"node": "a, b=\"c\"", "link": "0"}, "value": 0.5})
        );
        assert_eq!(sample("health 2").unwrap()["value"], 2);
        assert_eq!(sample("# TYPE health gauge"), None);
    }
}
