//! `nodes`: lists the members.

use std::io::IsTerminal as _;

use corosync_client::status::Node;
use serde_json::{Value, json};

use super::conf;
use crate::cli::Show;
use crate::error::{CommandError, CommandResult, code};
use crate::host::Host;
use crate::host::corosync::state::{self, Form, Info, RingMember, State, summary};
use crate::host::terminal::output::{Format, notice, show, show_as_is};

/// Prints the members.
///
/// # Errors
/// If this node is not in a cluster, or Corosync does not respond.
pub(crate) fn run(host: &Host, args: Show) -> CommandResult {
    let found = conf::read(&host.paths)?;
    let (state, nodes) = state::query()?;
    match args.output_format {
        Format::Text => {
            show(&state::membership(&state, Form::Nodes))?;
            for complaint in state::complaints(&state) {
                notice(&complaint);
            }
            let missing = summary::summarize(&state, &nodes, Some(&found.conf)).missing;
            if std::io::stdout().is_terminal() && !missing.is_empty() {
                show(&format!("\nMissing: {}\n", missing.join(", ")))?;
            }
        }
        Format::Json => show_as_is(&format!("{:#}\n", document(&state, &nodes)))?,
    }
    if found.is_mounted() {
        Ok(())
    } else {
        Err(CommandError::quiet(code::FAILED))
    }
}

/// All nodes: members in their order, then those that are offline.
pub(super) fn document(state: &State, nodes: &[Node]) -> Value {
    let known = |id| nodes.iter().find(|node: &&Node| node.id == id);
    let member = |member: &RingMember| {
        let info = member.info.clone().unwrap_or_default();
        json!({
            "node_id": member.id,
            "name": member.name,
            "address": member.address.ok().map(|address| address.to_string()),
            "votes": info.votes,
            "qdevice": device(&info),
            "local": member.id == state.node,
            "online": true,
            "links": known(member.id).map_or(json!({}), |node| json!(node.links)),
        })
    };
    let missing = |node: &Node| {
        json!({
            "node_id": node.id,
            "name": node.name,
            "address": node.links.values().next().map(|link| link.to.clone()),
            "votes": node.votes,
            "qdevice": null,
            "local": false,
            "online": false,
            "links": node.links,
        })
    };
    let here = state.members.iter().map(member);
    let others = nodes
        .iter()
        .filter(|node| !state.has_member(node.id))
        .map(missing);
    here.chain(others).collect()
}

fn device(info: &Info) -> Option<Value> {
    let has = info.flags & state::flags::DEVICE_REGISTERED != 0;
    has.then(|| {
        json!({
            "name": info.device_name,
            "votes": info.device_votes,
            "alive": info.flags & state::flags::DEVICE_ALIVE != 0,
            "casts_vote": info.flags & state::flags::DEVICE_CAST_VOTE != 0,
            "master_wins": info.flags & state::flags::DEVICE_MASTER_WINS != 0,
        })
    })
}
