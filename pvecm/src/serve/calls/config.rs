//! Calls in `/cluster/config`, except those that change the node list.

use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use super::super::Server;
use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use super::index as names;
use crate::cluster::value::{ClusterName, Fingerprint, Links, NodeName, is_address};
use crate::cluster::version::API_VERSION;
use crate::host::Host;
use crate::host::corosync::qdevice::{self, Report};
use crate::host::remote::info::{self, ConfView};
use crate::host::task::Work;

pub(crate) fn index(params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    Ok(names(&["nodes", "totem", "join", "qdevice", "apiversion"]))
}

pub(crate) fn api_version(params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    Ok(API_VERSION.into())
}

pub(crate) fn nodes(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    let nodes = ConfView::read(&host.paths)?.map(|conf| conf.nodes());
    let nodes = nodes.into_iter().flatten().map(|(name, mut node)| {
        node.insert("node".to_owned(), name.into());
        Value::Object(node)
    });
    Ok(nodes.collect())
}

pub(crate) fn totem(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    let conf = ConfView::read(&host.paths)?;
    Ok(conf.map_or(Value::Null, |conf| conf.totem().into()))
}

pub(crate) fn join_info(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let node: Option<NodeName> = params.parsed("node");
    params.finish()?;
    let conf = ConfView::read(&host.paths)?
        .ok_or_else(|| ApiError::new(424, "node is not in a cluster, no join info available!"))?;
    let node = node.as_ref().unwrap_or(&host.name);
    Ok(info::join_info(host, &conf, node.as_str())?)
}

pub(crate) fn qdevice(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    let report = qdevice::report(&host.paths);
    Ok(Value::Object(report.map_or_else(Map::new, shown_of)))
}

/// What Proxmox VE shows of the QDevice daemon's report.
fn shown_of(report: Report) -> Map<String, Value> {
    let shown = [
        "Algorithm",
        "Echo reply",
        "Last poll call",
        "Model",
        "QNetd host",
        "State",
        "Tie-breaker",
    ];
    let pairs = report.into_iter();
    let pairs = pairs.filter(|(label, _)| shown.contains(&label.as_str()));
    pairs.map(|(label, value)| (label, value.into())).collect()
}

pub(crate) fn create(server: &Server, caller: &Caller, params: Params) -> Result<Value, ApiError> {
    let (name, args) = create_args(params)?;
    if server.host.paths.cluster_conf().exists() {
        let text = "cluster config '/etc/pve/corosync.conf' already exists";
        return Err(ApiError::new(500, text));
    }
    start(
        server,
        caller,
        "clustercreate",
        name,
        args,
        Zeroizing::default(),
    )
}

/// Name of a new cluster, and the arguments of the command that creates it.
fn create_args(mut params: Params) -> Result<(String, Vec<String>), ApiError> {
    let name: Option<ClusterName> = params.needed_parsed("clustername");
    let links = params.links();
    // Unknown to Proxmox VE, so its clients do not send it.
    let is_two_node = params.boolean("two-node");
    let sshd = sshd_options(&mut params);
    let mut args = vec!["create".to_owned()];
    let numbers = [
        ("nodeid", 1..=u32::MAX),
        ("votes", 1..=u32::MAX),
        ("token-coefficient", 0..=u32::MAX),
    ];
    let numbers = numbers.map(|(name, range)| (name, params.integer(name, range)));
    params.finish()?;
    let name = name.map(|name| name.to_string()).unwrap_or_default();
    args.push(name.clone());
    if is_two_node {
        args.push("--two-node".to_owned());
    }
    args.extend(sshd);
    add_numbers(&mut args, &numbers);
    add_links(&mut args, &links);
    Ok((name, args))
}

pub(crate) fn join(
    server: &Server,
    caller: &Caller,
    mut params: Params,
) -> Result<Value, ApiError> {
    let hostname = params.needed("hostname", 253);
    if !hostname.is_empty() && !is_address(&hostname) {
        let error = "invalid format - neither an IP address nor a host name";
        params.wrong("hostname", error);
    }
    let fingerprint: Option<Fingerprint> = params.needed_parsed("fingerprint");
    let mut password = Zeroizing::new(params.needed("password", 128));
    if password.contains(['\n', '\r', '\0']) {
        params.wrong("password", "invalid format - more than one line");
    }
    let links = params.links();
    let options = join_options(&mut params);
    let numbers = [("nodeid", 1..=u32::MAX), ("votes", 0..=u32::MAX)];
    let numbers = numbers.map(|(name, range)| (name, params.integer(name, range)));
    params.finish()?;
    let fingerprint = fingerprint.map(|found| found.to_string());
    let mut args = vec![
        "add".to_owned(),
        hostname,
        "--fingerprint".to_owned(),
        fingerprint.unwrap_or_default(),
        "--password-file".to_owned(),
        "-".to_owned(),
    ];
    args.extend(options);
    add_numbers(&mut args, &numbers);
    add_links(&mut args, &links);
    password.push('\n');
    start(server, caller, "clusterjoin", String::new(), args, password)
}

/// The option for a parameter that Proxmox VE does not have.
fn flag(params: &mut Params, name: &'static str) -> Option<String> {
    params.boolean(name).then(|| format!("--{name}"))
}

fn sshd_options(params: &mut Params) -> Vec<String> {
    let options = ["permit-root-login", "keep-sshd-config"].map(|name| flag(params, name));
    options.into_iter().flatten().collect()
}

/// The options that both ways to join have.
pub(super) fn join_options(params: &mut Params) -> Vec<String> {
    let options = ["force", "replace-files", "as-drop-in"].map(|name| flag(params, name));
    options
        .into_iter()
        .flatten()
        .chain(sshd_options(params))
        .collect()
}

fn add_numbers(args: &mut Vec<String>, numbers: &[(&str, Option<u32>)]) {
    for (name, number) in numbers {
        if let Some(number) = number {
            args.extend([format!("--{name}"), number.to_string()]);
        }
    }
}

pub(crate) fn add_links(args: &mut Vec<String>, links: &Links) {
    for (number, link) in links.given() {
        args.extend([format!("--link{number}"), link.to_string()]);
    }
}

pub(crate) fn start(
    server: &Server,
    caller: &Caller,
    kind: &'static str,
    id: String,
    args: Vec<String>,
    input: Zeroizing<String>,
) -> Result<Value, ApiError> {
    let upid = server.actions.start(Work {
        kind,
        id,
        user: caller.name(),
        args,
        input,
    })?;
    Ok(json!(upid.to_string()))
}

#[cfg(test)]
mod tests {
    use super::super::super::form::{Values, decode_form};
    use super::*;

    #[test]
    fn create_call_passes_options_to_command() {
        let args = |text: &str| {
            let mut values = Values::new();
            decode_form(text.as_bytes(), &mut values).unwrap();
            create_args(Params::new(values)).map(|(_, args)| args.join(" "))
        };
        let all = "clustername=lab&two-node=1&votes=2&link0=10.0.0.1";
        assert_eq!(
            args(all).unwrap(),
            "create lab --two-node --votes 2 --link0 address=10.0.0.1"
        );
        assert_eq!(args("clustername=lab&two-node=0").unwrap(), "create lab");
        let kept = args("clustername=lab&keep-sshd-config=1");
        assert_eq!(kept.unwrap(), "create lab --keep-sshd-config");
        let permitted = args("clustername=lab&permit-root-login=1");
        assert_eq!(permitted.unwrap(), "create lab --permit-root-login");
        let wrong = args("clustername=lab&two-node=maybe").unwrap_err();
        assert!(wrong.errors.contains_key("two-node"), "{wrong:?}");
    }

    #[test]
    fn qdevice_status_is_shown_by_label() {
        let text = "Qdevice information\n-------------------\nModel:\t\t\tNet\nNode ID:\t\t1\n\
                    QNetd host:\t\t10.0.0.9:5403\nState:\t\t\tConnected\nEcho reply received:\t1\n\
                    Tie-breaker:\t\tNode with lowest node ID\n    Model:\tother\n";
        let wanted = json!({
            "Model": "Net",
            "QNetd host": "10.0.0.9:5403",
            "State": "Connected",
            "Tie-breaker": "Node with lowest node ID",
        });
        assert_eq!(Value::Object(shown_of(qdevice::parse(text))), wanted);
    }
}
