//! The output of `corosync-quorumtool`, character by character, including its trailing spaces.

use std::fmt::Write as _;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::{Info, RingMember, State, flags};
use crate::cluster::conf::ClusterConf;

/// Format of node IDs and names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// Hexadecimal IDs and addresses, as in `status`.
    Status,
    /// Decimal IDs and names, as in `nodes`.
    Nodes,
}

/// Names of the flags, in the order of the output.
const FLAGS: [(u32, &str); 7] = [
    (flags::TWO_NODE, "2Node"),
    (flags::QUORATE, "Quorate"),
    (flags::WAIT_FOR_ALL, "WaitForAll"),
    (flags::LAST_MAN_STANDING, "LastManStanding"),
    (flags::AUTO_TIE_BREAKER, "AutoTieBreaker"),
    (flags::ALLOW_DOWNSCALE, "AllowDownscale"),
    (flags::DEVICE_REGISTERED, "Qdevice"),
];

/// Names of the flags that are set.
#[must_use]
pub(crate) fn flag_names(set: u32) -> Vec<&'static str> {
    let set = FLAGS.into_iter().filter(|(flag, _)| set & flag != 0);
    set.map(|(_, name)| name).collect()
}

/// A local time in the format of `ctime`, without the line break.
#[must_use]
pub(crate) fn date(since_1970: Duration) -> String {
    let time = Timestamp::UNIX_EPOCH.checked_add(since_1970);
    let local = time
        .unwrap_or_default()
        .to_zoned_datetime(TimeZone::system());
    local.strftime("%a %b %e %H:%M:%S %Y").to_string()
}

/// The first block of `status`.
#[must_use]
pub(crate) fn header(conf: &ClusterConf) -> String {
    let setting = |key, default: &'static str| conf.setting("totem", key).unwrap_or(default);
    let lines = [
        ("Name:", setting("cluster_name", "UNKOWN?")),
        ("Config Version:", setting("config_version", "-1")),
        ("Transport:", setting("transport", "knet")),
        ("Secure auth:", setting("secauth", "off")),
    ];
    let mut text = "Cluster information\n-------------------\n".to_owned();
    for (label, value) in lines {
        // Writing to a string cannot fail.
        writeln!(text, "{label:<17} {value}").ok();
    }
    text + "\n"
}

/// The blocks on quorum, votes and membership; `date` is the time of the query. A node that `waits` for others is shown
/// as not quorate, since scripts take that to mean that they can write.
#[must_use]
pub(crate) fn blocks(state: &State, date: &str, waits: bool) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    write_quorum(&mut text, state, date, waits).ok();
    text + &membership(state, Form::Status)
}

fn write_quorum(out: &mut String, state: &State, date: &str, waits: bool) -> std::fmt::Result {
    let votes = &state.votes;
    let shown = votes.flags & !if waits { flags::QUORATE } else { 0 };
    let is_quorate = shown & flags::QUORATE != 0;
    writeln!(out, "Quorum information\n------------------")?;
    writeln!(out, "Date:             {date}")?;
    writeln!(out, "Quorum provider:  {}", state.provider)?;
    writeln!(out, "Nodes:            {}", state.members.len())?;
    writeln!(out, "Node ID:          0x{:08x}", state.node)?;
    let (node, seq) = (state.ring_node, state.ring_seq);
    writeln!(out, "Ring ID:          {node:x}.{seq:x}")?;
    let answer = if state.quorate && !waits { "Yes" } else { "No" };
    writeln!(out, "Quorate:          {answer}")?;
    writeln!(out, "\nVotequorum information\n----------------------")?;
    writeln!(out, "Expected votes:   {}", votes.expected)?;
    writeln!(out, "Highest expected: {}", votes.highest_expected)?;
    writeln!(out, "Total votes:      {}", votes.total)?;
    let blocked = if is_quorate { " " } else { "Activity blocked" };
    writeln!(out, "Quorum:           {} {blocked}", votes.needed)?;
    write!(out, "Flags:            ")?;
    for name in flag_names(shown) {
        write!(out, "{name} ")?;
    }
    writeln!(out)
}

/// The block on membership, after an empty line.
#[must_use]
pub(crate) fn membership(state: &State, form: Form) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    write_members(&mut text, state, form).ok();
    text
}

fn write_members(out: &mut String, state: &State, form: Form) -> std::fmt::Result {
    let infos = || state.members.iter().filter_map(|it| it.info.as_ref());
    let has_device = infos().any(|info| info.flags & flags::DEVICE_REGISTERED != 0);
    for member in state.members.iter().filter(|it| it.info.is_none()) {
        writeln!(out, "Unable to get node {} info", member.id)?;
    }
    writeln!(out, "\nMembership information\n----------------------")?;
    let device = if has_device { "   Qdevice " } else { "" };
    writeln!(out, "    Nodeid      Votes {device}Name")?;
    for member in &state.members {
        let info = member.info.clone().unwrap_or_default();
        write!(out, "{} {:>10} ", shown_id(member.id, form), info.votes)?;
        if has_device {
            write!(out, "{:>10} ", device_state(&info))?;
        }
        write!(out, "{}", member_name(member, form))?;
        let local = if member.id == state.node {
            " (local)"
        } else {
            ""
        };
        writeln!(out, "{local}")?;
    }
    if has_device {
        write_device(out, state, form)?;
    }
    Ok(())
}

/// The row of the QDevice. It shows no votes if this node does not have the device's vote.
fn write_device(out: &mut String, state: &State, form: Form) -> std::fmt::Result {
    let first = state.members.first().and_then(|it| it.info.clone());
    let Info {
        device_votes,
        device_name,
        ..
    } = first.unwrap_or_default();
    let id = shown_id(0, form);
    if state.has_device_vote() {
        writeln!(out, "{id} {device_votes:>10}            {device_name}")
    } else {
        let none = 0;
        writeln!(
            out,
            "{id} {none:>10}            {device_name} (votes {device_votes})"
        )
    }
}

fn shown_id(id: u32, form: Form) -> String {
    match form {
        Form::Status => format!("0x{id:08x}"),
        Form::Nodes => format!("{id:>10}"),
    }
}

/// State of the QDevice on a node.
pub(super) fn device_state(info: &Info) -> String {
    let is = |flag| info.flags & flag != 0;
    if !is(flags::DEVICE_REGISTERED) {
        return "NR".to_owned();
    }
    let part = |flag, yes, no| if is(flag) { yes } else { no };
    // Corosync's buffer has room for nine characters.
    let text = format!(
        "{},{},{}",
        part(flags::DEVICE_ALIVE, "A", "NA"),
        part(flags::DEVICE_CAST_VOTE, "V", "NV"),
        part(flags::DEVICE_MASTER_WINS, "MW", "NMW")
    );
    text.chars().take(9).collect()
}

fn member_name(member: &RingMember, form: Form) -> String {
    match (&member.address, form) {
        (Err(_), _) => String::new(),
        (Ok(address), Form::Status) => address.to_string(),
        (Ok(_), Form::Nodes) => member.name.clone(),
    }
}

/// The messages for standard error.
#[must_use]
pub(crate) fn complaints(state: &State) -> Vec<String> {
    let complaint = |member: &RingMember| {
        let status = member.address.err()?;
        let (id, code) = (member.id, super::query::code(status));
        Some(format!(
            "Unable to get node address for nodeid {id}: {code}"
        ))
    };
    state.members.iter().filter_map(complaint).collect()
}
