//! `status`: shows the cluster, its quorum, and which nodes are offline.

use std::io::IsTerminal as _;
use std::time::Duration;

use corosync_client::status::Node;
use corosync_os::cli::colour;
use serde_json::{Value, json};

use super::conf::{self, ActiveConf};
use super::nodes;
use crate::cli::Status;
use crate::doctor::verdict::verdict;
use crate::error::{CommandError, CommandResult, code};
use crate::host::corosync::state::{self, NoState, State, summary};
use crate::host::health::{AWAKE, Health, Kind, Level, Problem};
use crate::host::pve::Response;
use crate::host::replication::{Daemon, LEAVE_LOCAL_MODE, LOCAL_MODE, Replication};
use crate::host::services::START_FILE_SYSTEM;
use crate::host::terminal::output::{Format, notice, show_as_is, show_coloured, waiting};
use crate::host::{Host, advice, marks, unix_time, wait};

/// Polling interval of `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Clears the terminal.
const CLEAR: &str = "\u{1b}[H\u{1b}[2J";

/// Prints the state of the cluster.
///
/// # Errors
/// Also without quorum; the error then has only an exit code.
pub(crate) fn run(host: &Host, args: Status) -> CommandResult {
    let is_terminal = std::io::stdout().is_terminal();
    if args.watch {
        return watch(host, args.output_format, is_terminal);
    }
    let asking = waiting("/etc/pve and Corosync");
    let view = View::new(host, args.output_format, is_terminal)?;
    drop(asking);
    match view.mount {
        Response::Answers => {}
        Response::Stopped => notice(&format!(
            "{}, so this is the state known to Corosync: run {START_FILE_SYSTEM}",
            conf::not_mounted(&host.paths)
        )),
        Response::Hangs => notice(conf::hangs(&host.paths).text()),
    }
    show_in(args.output_format, &view.text, view.level)?;
    for complaint in &view.complaints {
        notice(complaint);
    }
    show_in(Format::Text, &view.words, view.level)?;
    view.outcome
}

/// Prints the state whenever it changes, until the output is closed. Exits immediately on a
/// standalone node, whose state never changes.
fn watch(host: &Host, format: Format, is_terminal: bool) -> CommandResult {
    if conf::is_alone(&host.paths) {
        return Err(conf::no_configuration(&host.paths.cluster_conf()));
    }
    let mut last = None;
    loop {
        let (text, level) = match View::new(host, format, true) {
            Ok(view) => {
                let why = view.outcome.err().map(|failure| failure.to_string());
                let why = why.filter(|why| !why.is_empty()).map(|why| why + "\n");
                let why = why.unwrap_or_default();
                (format!("{}{}{why}", view.text, view.words), view.level)
            }
            Err(failure) => (format!("{failure}\n"), Level::Fail),
        };
        let timeless = timeless(&text);
        if last.as_ref() != Some(&timeless) {
            if is_terminal && format == Format::Text {
                show_as_is(CLEAR)?;
            }
            show_in(format, &text, level)?;
            last = Some(timeless);
        }
        wait::until(INTERVAL, || None::<()>);
    }
}

fn show_in(format: Format, text: &str, level: Level) -> CommandResult {
    match format {
        Format::Text => show_coloured(text, |line| stressed(line, level)),
        Format::Json => show_as_is(text),
    }
}

/// The colour of the value in a line.
fn stressed(line: &str, level: Level) -> colour::Part {
    let (label, value) = line.split_once(':')?;
    let value = value.trim_start();
    let style = match (label, value, level) {
        ("Quorate", "Yes", _) | ("Health", _, Level::Ok) => colour::GOOD,
        ("Quorate", ..) | ("Health", _, Level::Fail) => colour::BAD,
        ("Missing nodes", "none", _) | ("Missing nodes", _, Level::Ok) => return None,
        ("Missing nodes" | "Links" | "Files" | "Risks" | "Health", ..) => colour::WARN,
        _ => return None,
    };
    Some((line.len() - value.len()..line.len(), style))
}

/// The state without the time of the query.
fn timeless(text: &str) -> String {
    let is_time = |line: &&str| {
        let line = line.trim_start();
        line.starts_with("Date:") || line.starts_with("\"time\":")
    };
    text.lines()
        .filter(|line| !is_time(line))
        .collect::<Vec<_>>()
        .join("\n")
}

/// The output.
struct View {
    text: String,
    complaints: Vec<String>,
    words: String,
    level: Level,
    mount: Response,
    /// Carries the exit code.
    outcome: CommandResult,
}

impl View {
    fn new(host: &Host, format: Format, has_words: bool) -> CommandResult<Self> {
        let found = conf::read(&host.paths).map_err(|error| {
            match Replication::read(&host.paths, false).is_local() {
                true => CommandError::refused(format!("{error}\n{LOCAL_MODE}")),
                false => error,
            }
        })?;
        let replication = Replication::read(&host.paths, found.is_mounted());
        let header = state::header(&found.conf);
        let (health, asked) = verdict(host, found.mount, Some(&found.conf), &replication);
        let mut view = Self {
            text: header,
            complaints: Vec::new(),
            words: String::new(),
            level: health.level,
            mount: found.mount,
            outcome: Ok(()),
        };
        match (format, &asked) {
            (Format::Text, Ok((state, nodes))) => {
                let date = state::date(unix_time());
                view.text += &state::blocks(state, &date, !replication.waits_for.is_empty());
                view.complaints = state::complaints(state);
                view.complaints.extend(conf::advice_if_unlisted(
                    &found.conf,
                    &host.name,
                    Some(state.node),
                ));
                // The summary has the other kinds; the command itself reports a missing mount.
                let notes = health.problems.iter().filter(|it| {
                    matches!(it.kind, Kind::Replication | Kind::Service)
                        || it.kind == Kind::Disk && has_words
                        || it.kind == Kind::Mount && (has_words || it.node != host.name.as_str())
                });
                let notes = notes.map(with_remedy);
                let [guests, risks] = [Kind::Guest, Kind::Risk].map(|it| of_kind(&health, it));
                let back_off = Vec::from_iter(state::back_off(state));
                if has_words {
                    let spare = summary::spare(state, nodes, Some(&found.conf));
                    view.words = summarize(state, nodes, &found, &health).block(spare);
                    view.words += &summary::labelled("Ring:", &back_off);
                    view.words += &summary::labelled("Files:", &Vec::from_iter(notes));
                    view.words += &summary::labelled("Guests:", &Vec::from_iter(guests));
                    view.words += &summary::labelled("Risks:", &Vec::from_iter(risks));
                    view.words += &summary::labelled(
                        "Nodes:",
                        &Vec::from_iter(health.nodes.iter().map(described)),
                    );
                    view.words +=
                        &summary::labelled("Health:", std::slice::from_ref(&health.sentence));
                } else {
                    view.complaints
                        .extend(back_off.into_iter().chain(notes).chain(guests).chain(risks));
                }
            }
            (Format::Text, Err(_)) => {}
            (Format::Json, _) => {
                let document = document(&found, &asked, &replication, &health);
                view.text = format!("{document:#}\n");
            }
        }
        view.outcome = match asked {
            Err(error) if replication.is_local() => {
                Err(CommandError::failed(in_local_mode(&error)))
            }
            Err(error) => Err(error.into()),
            Ok(_) if !found.is_mounted() => Err(CommandError::quiet(code::FAILED)),
            Ok((state, _)) if state.quorate && replication.waits_for.is_empty() => Ok(()),
            // The same exit code as quorumtool; nothing was changed.
            Ok(_) => Err(CommandError::quiet(code::REFUSED)),
        };
        Ok(view)
    }
}

fn of_kind(health: &Health, kind: Kind) -> impl Iterator<Item = String> {
    let problems = health.problems.iter();
    problems.filter(move |it| it.kind == kind).map(with_remedy)
}

fn with_remedy(problem: &Problem) -> String {
    format!("{}; {}", problem.note.what, problem.note.remedy)
}

/// The summary, which does not blame links for nodes that were shut down or sleep.
fn summarize(
    state: &State,
    nodes: &[Node],
    found: &ActiveConf,
    health: &Health,
) -> summary::Summary {
    let mut nodes = state::without_departures(nodes);
    for node in nodes.iter_mut().filter(|it| health.asleep.contains(&it.id)) {
        node.links.clear();
    }
    let mut summary = summary::summarize(state, &nodes, Some(&found.conf));
    let own = health.nodes.iter().find(|it| it.id == state.node);
    if let Some(own) = own.filter(|it| state.quorate && !it.waits_for.is_empty()) {
        let names = own.waits_for.join(", ");
        summary.quorum +=
            &format!(", but /etc/pve is read-only until this node has synchronized with {names}");
    }
    let awake = health.problems.iter().filter(|it| it.note.title == AWAKE);
    summary.possible.splice(..0, awake.map(with_remedy));
    summary
}

/// A line on the file system of a node.
fn described(daemon: &Daemon) -> String {
    let word =
        |flag: Option<bool>, yes: &str, no: &str| Some(if flag? { yes } else { no }.to_owned());
    let last_seen = daemon.last_seen.map(Duration::from_secs).map(state::date);
    let words = [
        word(Some(daemon.mounted), "mounted", "not connected"),
        word(daemon.writable, "writable", "read-only"),
        (!daemon.waits_for.is_empty())
            .then(|| format!("waits for {}", daemon.waits_for.join(" and "))),
        word(daemon.in_sync, "in sync", "not in sync"),
        daemon.version.as_ref().map(|it| format!("version {it}")),
        last_seen.map(|it| format!("last seen {it}")),
        (!daemon.marks.is_empty())
            .then(|| format!("marked: {}", marks::words(&daemon.marks).join(" and "))),
    ];
    let words: Vec<String> = words.into_iter().flatten().collect();
    format!("{}: {}", daemon.name, words.join(", "))
}

/// Corosync is stopped on purpose in local mode, so the advice on reaching it does not apply.
fn in_local_mode(error: &NoState) -> String {
    let what = match error {
        NoState::Connect { what, .. } => (*what).to_owned(),
        other => other.to_string(),
    };
    format!("{what}: {LOCAL_MODE}; {LEAVE_LOCAL_MODE}")
}

fn document(
    found: &ActiveConf,
    asked: &Result<(State, Vec<Node>), NoState>,
    replication: &Replication,
    health: &Health,
) -> Value {
    let conf = &found.conf;
    let setting = |key| conf.setting("totem", key);
    let mut value = json!({
        "cluster": {
            "name": conf.cluster_name(),
            "config_version": conf.version(),
            "transport": setting("transport").unwrap_or("knet"),
            "secure_auth": setting("secauth") == Some("on"),
        },
        "mounted": found.is_mounted(),
        "replication": replication,
        "health": health,
    });
    value["replication"]["notes"] = json!(replication.notes());
    advice::add_to_each(&mut value["health"]["problems"]);
    match asked {
        Err(error) if replication.is_local() => value["error"] = in_local_mode(error).into(),
        Err(error) => value["error"] = error.to_string().into(),
        Ok((state, nodes)) => {
            value["quorum"] = quorum(state);
            value["votes"] = votes(state);
            value["nodes"] = nodes::document(state, nodes);
            let summary = summarize(state, nodes, found, health);
            value["words"] = json!(summary);
            value["words"]["advice"] = summary
                .possible
                .iter()
                .map(|step| json!(advice::parts(step)))
                .collect();
        }
    }
    value
}

fn quorum(state: &State) -> Value {
    json!({
        "time": unix_time().as_secs(),
        "provider": state.provider,
        "node_id": state.node,
        "ring_id": format!("{:x}.{:x}", state.ring_node, state.ring_seq),
        "quorate": state.quorate,
    })
}

fn votes(state: &State) -> Value {
    let votes = &state.votes;
    json!({
        "expected": votes.expected,
        "highest_expected": votes.highest_expected,
        "total": votes.total,
        "needed": votes.needed,
        "flags": state::flag_names(votes.flags),
    })
}

#[cfg(test)]
mod tests {
    use super::timeless;

    #[test]
    fn watch_ignores_changed_time() {
        let text =
            |time: &str, nodes: u8| format!("Date:   {time}\nNodes: {nodes}\n  \"time\": {time}\n");
        assert_eq!(timeless(&text("1", 2)), timeless(&text("2", 2)));
        assert_ne!(timeless(&text("1", 2)), timeless(&text("1", 3)));
    }
}
