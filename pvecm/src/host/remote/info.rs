//! Join information: what a node needs to know to join, and what it receives when it is added.
//!
//! Reads and writes both forms: the JSON of the API, and the single line for copying. That line is
//! the base64 of a JSON object, in the format of the Proxmox VE web interface.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use corosync_client::config::{Document, Section};
use corosync_os::text::hex;
use pmxcfs_client::members::Members;
use pmxcfs_core::status::versions::numbers;
use serde_json::{Map, Value, json};

use crate::cluster::value::{Fingerprint, LINK_MAX, is_address};
use crate::error::{CommandError, CommandResult};
use crate::host::keys::cert::fingerprint;
use crate::host::network::resolve_all;
use crate::host::pve;
use crate::host::{Host, Paths, daemon_report, files};

/// `corosync.conf` in the format of the API: sections as objects, all values as strings.
#[derive(Clone, Debug)]
pub(crate) struct ConfView {
    document: Document,
    digest: String,
}

/// The content of the single line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinInfo {
    /// Address of a member's API.
    pub address: String,
    /// Fingerprint of the member's certificate.
    pub fingerprint: Fingerprint,
}

/// Error for a text that is not join information.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not valid join information: {0}; copy the whole line that 'pvecm join-info --base64' prints"
)]
pub(crate) struct NotJoinInfo(&'static str);

/// What an added node receives.
#[derive(Clone, PartialEq, Eq)]
pub struct Admitted {
    /// The key of Corosync.
    pub authkey: Vec<u8>,
    /// The configuration, including the new node.
    pub conf: Vec<u8>,
    /// Warnings about problems that do not prevent the join.
    pub warnings: Vec<String>,
}

impl std::fmt::Debug for Admitted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admitted")
            .field("conf", &String::from_utf8_lossy(&self.conf))
            .field("warnings", &self.warnings)
            .finish_non_exhaustive()
    }
}

impl ConfView {
    /// Reads the cluster configuration; returns nothing if the node is not in a cluster.
    ///
    /// # Errors
    /// If it cannot be read or parsed.
    pub(crate) fn read(paths: &Paths) -> CommandResult<Option<Self>> {
        let path = paths.cluster_conf();
        let Some(text) = files::read(&path)? else {
            return Ok(None);
        };
        let document = Document::parse(&text);
        let document = document.map_err(|error| {
            CommandError::failed(format!("cannot use '{}': {error}", path.display()))
        })?;
        let digest = hex(&openssl::sha::sha1(&text));
        Ok(Some(Self { document, digest }))
    }

    /// The nodes by name, each as an object of its keys.
    #[must_use]
    pub(crate) fn nodes(&self) -> BTreeMap<String, Map<String, Value>> {
        let lists = self.document.root().named("nodelist");
        let nodes = lists.flat_map(|list| list.named("node"));
        nodes
            .filter_map(|node| {
                let name = node.value("name").or_else(|| node.value("ring0_addr"))?;
                let mut object = items(node);
                object.insert("name".to_owned(), name.into());
                Some((name.to_owned(), object))
            })
            .collect()
    }

    /// The section `totem`, with its interfaces by number.
    #[must_use]
    pub(crate) fn totem(&self) -> Map<String, Value> {
        let mut totem = Map::new();
        let mut interfaces = Map::new();
        for section in self.document.root().named("totem") {
            totem.extend(items(section));
            for interface in section.named("interface") {
                let number = interface.value("linknumber");
                let number = number.or_else(|| interface.value("ringnumber"));
                let number = number.unwrap_or("0").to_owned();
                interfaces.insert(number, items(interface).into());
            }
        }
        if !interfaces.is_empty() {
            totem.insert("interface".to_owned(), interfaces.into());
        }
        totem
    }

    fn has_device(&self) -> bool {
        let mut quorum = self.document.root().named("quorum");
        quorum.any(|section| section.named("device").next().is_some())
    }
}

fn items(section: &Section) -> Map<String, Value> {
    let item = |item: &corosync_client::config::Item| (item.key().to_owned(), item.value().into());
    section.items().map(item).collect()
}

/// The join information as in the API, for joining through the member `preferred`.
///
/// # Errors
/// If the cluster's files cannot be read, or there is no such member.
pub(crate) fn join_info(host: &Host, conf: &ConfView, preferred: &str) -> CommandResult<Value> {
    let mut nodes = conf.nodes();
    if !nodes.contains_key(preferred) {
        return Err(CommandError::refused(format!("unknown node '{preferred}'")));
    }
    let addresses = addresses(&nodes, &pve::members(&host.paths)?);
    for (name, node) in &mut nodes {
        if let Some(address) = addresses.get(name) {
            node.insert("pve_addr".to_owned(), address.to_string().into());
        }
        match fingerprint(host, name) {
            Ok(found) => {
                node.insert("pve_fp".to_owned(), found.to_string().into());
            }
            // Joining needs the fingerprint of this member; the other nodes may be offline.
            Err(failure) if name == preferred => return Err(failure),
            Err(_) => {}
        }
    }
    let mut info = json!({
        "nodelist": nodes.into_values().collect::<Vec<_>>(),
        "preferred_node": preferred,
        "totem": conf.totem(),
        "config_digest": conf.digest,
    });
    // The call `qdevice` cannot say this: its answer is empty while the service is stopped.
    if conf.has_device() {
        info["qdevice"] = 1.into();
    }
    let plain = Vec::from_iter(conf.nodes().into_keys().filter(|it| host.is_plain_node(it)));
    if !plain.is_empty() {
        info["plain"] = plain.into();
    }
    if let Some(version) = highest_version(host) {
        info["pve-version"] = version.into();
    }
    Ok(info)
}

/// The highest version of Proxmox VE that a node has announced. Its join dialog warns of a difference.
fn highest_version(host: &Host) -> Option<String> {
    let nodes = daemon_report::read(&host.paths)?.nodes.into_iter();
    let versions = nodes.filter_map(|node| node.proxmox_ve);
    let ranked = versions.filter_map(|version| Some((numbers(&version)?, version)));
    ranked.max().map(|(_, version)| version)
}

/// The single line, built from the API's JSON.
///
/// # Errors
/// If the address or fingerprint of the preferred node is missing.
pub(crate) fn line(info: &Value) -> CommandResult<String> {
    let nodes = info["nodelist"].as_array().map_or(&[][..], Vec::as_slice);
    let node = nodes
        .iter()
        .find(|node| node["name"] == info["preferred_node"]);
    let text = |key: &str| node.and_then(|node| node.get(key)).and_then(Value::as_str);
    let (Some(address), Some(fingerprint)) = (text("pve_addr"), text("pve_fp")) else {
        return Err(CommandError::failed(
            "the cluster does not know the address or the certificate of this node: run 'pvecm \
             updatecerts' and see 'pvecm status'",
        ));
    };
    let links = (0..=LINK_MAX).filter_map(|link| {
        let address = text(&format!("ring{link}_addr"))?;
        Some((link.to_string(), Value::from(address)))
    });
    let links: Map<String, Value> = links.collect();
    let addresses: Vec<Value> = links.values().cloned().collect();
    let version = info.get("pve-version");
    let version = version.map(|version| format!(r#","pveVersion":{version}"#));
    // Not serialized as a whole, to keep the key order of Proxmox VE.
    let text = format!(
        r#"{{"ipAddress":{},"fingerprint":{},"peerLinks":{},"ring_addr":{},"totem":{}{}}}"#,
        Value::from(address),
        Value::from(fingerprint),
        Value::from(links),
        Value::from(addresses),
        info["totem"],
        version.unwrap_or_default(),
    );
    Ok(BASE64.encode(text))
}

impl std::str::FromStr for JoinInfo {
    type Err = NotJoinInfo;

    fn from_str(text: &str) -> Result<Self, NotJoinInfo> {
        // Terminals and mail programs wrap long lines.
        let packed: String = text.split_whitespace().collect();
        let json = BASE64.decode(packed);
        let json = json.map_err(|_| NotJoinInfo("it is not base64"))?;
        let value: Value =
            serde_json::from_slice(&json).map_err(|_| NotJoinInfo("there is no JSON in it"))?;
        if !value.get("totem").is_some_and(Value::is_object) {
            return Err(NotJoinInfo("'totem' is missing"));
        }
        let address = value.get("ipAddress").and_then(Value::as_str);
        let address = address.filter(|address| is_address(address));
        let address = address.ok_or(NotJoinInfo("'ipAddress' is missing"))?;
        let fingerprint = value.get("fingerprint").and_then(Value::as_str);
        let fingerprint = fingerprint.and_then(|text| text.parse().ok());
        Ok(Self {
            address: address.to_owned(),
            fingerprint: fingerprint.ok_or(NotJoinInfo("'fingerprint' is missing"))?,
        })
    }
}

/// Addresses of the nodes: as announced in the cluster file system, or else as configured. Only if
/// both are missing, the node name is resolved.
fn addresses(
    nodes: &BTreeMap<String, Map<String, Value>>,
    members: &Members,
) -> BTreeMap<String, IpAddr> {
    let mut known = BTreeMap::new();
    let mut unknown = Vec::new();
    for (name, node) in nodes {
        let told = members.address(name);
        let links =
            (0..=LINK_MAX).filter_map(|link| node.get(&format!("ring{link}_addr"))?.as_str());
        let address = told.or_else(|| links.filter_map(|text| text.parse().ok()).next());
        match address {
            Some(address) => drop(known.insert(name.clone(), address)),
            None => unknown.push(name.as_str()),
        }
    }
    let resolved = resolve_all(unknown).into_iter();
    known.extend(resolved.filter_map(|(name, found)| {
        let address = found.into_iter().find(|ip| !ip.is_loopback())?;
        Some((name, address))
    }));
    known
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::keys::cert::tests::self_signed;
    use crate::host::test_node::TestNode;
    use crate::test_support::{AssertResult as _, AssertText as _};

    const CONF: &str = "totem {\n  cluster_name: lab\n  config_version: 3\n  interface {\n    \
                        linknumber: 0\n  }\n  interface {\n    linknumber: 1\n    \
                        knet_link_priority: 7\n  }\n}\nnodelist {\n  node {\n    name: n1\n    \
                        nodeid: 1\n    quorum_votes: 1\n    ring0_addr: 10.0.0.1\n    ring1_addr: \
                        10.0.1.1\n  }\n}\n";

    fn host() -> TestNode {
        let host = TestNode::new("n1", &[]);
        host.write("etc/pve/corosync.conf", CONF);
        let members = r#"{"nodename":"n1","version":1,"cluster":{"name":"lab","version":3,"nodes":1,"quorate":1},"nodelist":{"n1":{"id":1,"online":1,"ip":"10.0.0.1"}}}"#;
        host.write("etc/pve/.members", members);
        host
    }

    #[test]
    fn join_information_has_highest_version() {
        let host = host();
        let (certificate, _) = self_signed(crate::host::unix_time());
        host.write(
            "etc/pve/nodes/n1/pve-ssl.pem",
            certificate.to_pem().unwrap(),
        );
        host.write("proc/7/comm", "");
        let conf = ConfView::read(&host.paths).unwrap().unwrap();
        let shown = |versions: &[Option<&str>]| {
            let nodes = Vec::from_iter(versions.iter().map(|it| json!({"proxmox_ve": it})));
            host.write(
                daemon_report::FILE,
                json!({"pid": 7, "nodes": nodes}).to_string(),
            );
            let info = join_info(&host, &conf, "n1").unwrap();
            let copied = BASE64.decode(line(&info).unwrap()).unwrap();
            let copied: Value = serde_json::from_slice(&copied).unwrap();
            assert_eq!(copied.get("pveVersion"), info.get("pve-version"));
            info.get("pve-version").cloned()
        };
        assert_eq!(shown(&[None]), None);
        let highest = shown(&[Some("9.2.9"), None, Some("9.2.10"), Some("junk")]);
        assert_eq!(highest.unwrap(), "9.2.10");
    }

    #[test]
    fn join_information_has_two_formats() {
        let host = host();
        let (certificate, _) = self_signed(crate::host::unix_time());
        let pem = certificate.to_pem().unwrap();
        host.write("etc/pve/nodes/n1/pve-ssl.pem", pem);
        let shown = fingerprint(&host, "n1").unwrap();
        let conf = ConfView::read(&host.paths).unwrap().unwrap();
        let info = join_info(&host, &conf, "n1").unwrap();
        assert_eq!(info["preferred_node"], "n1");
        assert_eq!(info["nodelist"][0]["pve_addr"], "10.0.0.1");
        assert_eq!(info["nodelist"][0]["pve_fp"], shown.to_string());
        assert_eq!(info["nodelist"][0]["quorum_votes"], "1");
        assert_eq!(info["totem"]["interface"]["1"]["knet_link_priority"], "7");
        assert_eq!(info["totem"]["config_version"], "3");
        assert_eq!(info["config_digest"].as_str().unwrap().len(), 40);

        let line = line(&info).unwrap();
        let json = String::from_utf8(BASE64.decode(&line).unwrap()).unwrap();
        let order = [
            "ipAddress",
            "fingerprint",
            "peerLinks",
            "ring_addr",
            "totem",
        ];
        let places = order.map(|key| json.find(&format!("\"{key}\":")).unwrap());
        assert!(places.is_sorted(), "{json}");
        let read: JoinInfo = format!("{}\n{}", &line[..40], &line[40..]).parse().unwrap();
        assert_eq!(read.address, "10.0.0.1");
        assert_eq!(read.fingerprint, shown);
        let written: Value = serde_json::from_str(&json).unwrap();
        assert_eq!(written["totem"]["cluster_name"], "lab");
        assert_eq!(written["peerLinks"]["1"], "10.0.1.1");

        let unknown = join_info(&host, &conf, "n9").unwrap_err();
        unknown.assert_is("unknown node 'n9'");

        assert_eq!(info.get("qdevice"), None);
        let with_device = format!("{CONF}quorum {{\n  device {{\n  }}\n}}\n");
        host.write("etc/pve/corosync.conf", with_device);
        let conf = ConfView::read(&host.paths).unwrap().unwrap();
        assert_eq!(join_info(&host, &conf, "n1").unwrap()["qdevice"], 1);
    }

    #[test]
    fn names_are_resolved_only_without_address() {
        let node = |ring: &str| json!({"ring0_addr": ring}).as_object().cloned().unwrap();
        let nodes = [
            ("n1", "10.0.0.1"),
            ("n2", "10.0.0.2"),
            ("localhost", "n3.invalid"),
        ];
        let nodes = nodes.map(|(name, ring)| (name.to_owned(), node(ring)));
        let members = r#"{"nodelist":{"n1":{"id":1,"online":1,"ip":"192.0.2.1"}}}"#;
        let members = serde_json::from_str(members).unwrap();
        let found = addresses(&nodes.into(), &members);
        let found: Vec<String> = found.values().map(IpAddr::to_string).collect();
        // A loopback address is useless for other nodes.
        assert_eq!(found, ["192.0.2.1", "10.0.0.2"]);
    }

    #[test]
    fn join_information_needs_certificate() {
        let host = host();
        let conf = ConfView::read(&host.paths).unwrap().unwrap();
        join_info(&host, &conf, "n1").assert_fails("updatecerts");
    }

    #[test]
    fn invalid_join_information_is_rejected() {
        let read = |text: &str| BASE64.encode(text).parse::<JoinInfo>().unwrap_err().0;
        assert_eq!("!".parse::<JoinInfo>().unwrap_err().0, "it is not base64");
        assert_eq!(read("x"), "there is no JSON in it");
        assert_eq!(read("{}"), "'totem' is missing");
        assert_eq!(read(r#"{"totem":{}}"#), "'ipAddress' is missing");
        let text = r#"{"totem":{},"ipAddress":"10.0.0.1"}"#;
        assert_eq!(read(text), "'fingerprint' is missing");
    }
}
