//! Calls in `/cluster`: status and VMIDs.

use pmxcfs_core::{cluster_id::ClusterId, layout::CLUSTER_ID};
use serde_json::{Value, json};

use super::super::answer::ApiError;
use super::super::auth::{Caller, ROOT};
use super::super::params::Params;
use crate::host::{Host, files, pve, vmid};

/// Range of VMIDs that other tools accept.
const GUEST_IDS: std::ops::RangeInclusive<u32> = 100..=999_999_999;

pub(crate) fn status(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    let mut entries = status_entries(host)?;
    // The first entry is that of the cluster, or of the node if there is none.
    let text = files::read(&host.paths.pve(CLUSTER_ID)).ok().flatten();
    if let Some(id) = text.and_then(|text| ClusterId::parse(&text)) {
        entries[0]["cluster-id"] = id.to_string().into();
    }
    Ok(entries)
}

fn status_entries(host: &Host) -> Result<Value, ApiError> {
    let members = pve::members(&host.paths)?;
    let Some(cluster) = members.cluster else {
        let address = host.address().map(|address| address.to_string());
        return Ok(json!([{
            "type": "node",
            "id": format!("node/{}", host.name),
            "name": host.name.as_str(),
            "ip": address.ok(),
            "local": 1,
            "nodeid": 0,
            "online": 1,
            "level": "",
        }]));
    };
    let mut entries = vec![json!({
        "type": "cluster",
        "id": "cluster",
        "name": cluster.name,
        "version": cluster.version,
        "nodes": cluster.nodes,
        "quorate": cluster.quorate,
    })];
    for (name, member) in members.nodelist {
        let mut entry = json!({
            "type": "node",
            "id": format!("node/{name}"),
            "nodeid": member.id,
            "local": u8::from(name == host.name.as_str()),
            "online": member.online,
            "level": "",
            "name": name,
        });
        if let Some(address) = member.ip {
            entry["ip"] = address.to_string().into();
        }
        entries.push(entry);
    }
    Ok(entries.into())
}

pub(crate) fn nextid(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let wanted = params.integer("vmid", GUEST_IDS);
    params.finish()?;
    let guests = pve::guests(&host.paths)?;
    let rules = vmid::Rules::read(&host.paths, super::options::next_id(&host.paths)?)?;
    if let Some(id) = wanted {
        if let Some(guest) = guests.get(&id) {
            // Other users may not learn about guests.
            let text = match caller {
                Caller::User(user) if user != ROOT => format!("VM {id} already exists"),
                _ => pve::taken_by(guest, &host.paths, id),
            };
            return Err(ApiError::parameter("vmid", text));
        }
        if let Some(text) = rules.rejection(id) {
            return Err(ApiError::parameter("vmid", text));
        }
        // Proxmox VE returns it as a string.
        return Ok(id.to_string().into());
    }
    // Also a string, as Proxmox VE clients expect.
    Ok(rules.lowest_free(host, &guests)?.to_string().into())
}

/// The newest entries of the cluster log, newest first.
pub(super) fn log(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let most = params.integer("max", 1..=u32::MAX);
    params.finish()?;
    pve::need_mount(&host.paths)?;
    let text = files::read(&host.paths.pve(".clusterlog"))?.unwrap_or_default();
    let log: Value = serde_json::from_slice(&text)
        .map_err(|error| ApiError::new(500, format!("cannot read the cluster log: {error}")))?;
    let entries = log["data"].as_array().into_iter().flatten().cloned();
    Ok(entries
        .take(most.map_or(usize::MAX, |most| most as usize))
        .collect())
}
