//! Checks that the cluster's only network is not a storage network.

use std::collections::BTreeSet;

use super::cluster::has_knet;
use super::facts::{Facts, Interface, Storage};
use super::{Check, Finding, Level};

const CHECK: &str = "networks";

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let check = Check::new(CHECK, &facts.node);
    let own = facts.conf().and_then(|conf| conf.node(&facts.node));
    let (Some(own), Some(files)) = (own, &facts.files) else {
        return Vec::new();
    };
    let interface = |text: &String| {
        let addresses = facts.resolve(text);
        facts
            .interfaces
            .iter()
            .find(|it| addresses.contains(&it.address))
    };
    let used: Vec<&Interface> = own.addresses.values().filter_map(interface).collect();
    if used.is_empty() && !files.storages.is_empty() {
        return vec![check.unknown("not checked: no interface has a configured address")];
    }
    let shared = files.storages.iter().filter(|it| is_on_all(it, &used));
    let names: BTreeSet<&str> = shared.map(|it| it.name.as_str()).collect();
    if names.is_empty() {
        return vec![check.ok("no storage is on the only network of the cluster")];
    }
    let remedy = match has_knet(facts) {
        true => "give the cluster a link on a network without storage: 'pvecm link add'",
        false => "give the storage a dedicated network",
    };
    let what = |name| format!("storage '{name}' is on the only network of the cluster");
    names
        .into_iter()
        .map(|name| check.warn(what(name), remedy))
        .collect()
}

/// Withdraws the good result if some storages could not be located.
pub(super) fn admit_gaps(gaps: &[String], findings: &mut [Finding]) {
    let is_good = |it: &&mut Finding| it.check == CHECK && it.level == Level::Ok;
    if let Some(good) = findings
        .iter_mut()
        .find(is_good)
        .filter(|_| !gaps.is_empty())
    {
        (good.level, good.what) = (Level::Unknown, format!("not checked: {}", gaps.join("; ")));
    }
}

/// Whether a storage is on the networks of all of these interfaces.
pub(super) fn is_on_all(storage: &Storage, used: &[&Interface]) -> bool {
    let is_on = |it: &&Interface| {
        it.network
            .unwrap_or(it.address.into())
            .contains(&storage.address)
    };
    !used.is_empty() && used.iter().all(is_on)
}
