//! Retires the keys that `rotate-keys` replaces, and those that release 0.1.4 has replaced without a record.

use std::time::Duration;

use pmxcfs_admin::history::PathHistory;
use pmxcfs_client::restore_rules::ledger;
use pmxcfs_core::layout::{
    self, CA_KEY, CSRF_KEY, NEXT_CA_KEY, NODE_CERTIFICATES, NODE_KEYS, RETIRED, ROTATION, TOKENS,
};

use super::cert;
use super::cert::rollover::{self, Phase};
use super::retired;
use crate::error::{CommandError, CommandResult};
use crate::host::{Host, files, wait};

/// Time limit for reading the history.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(15);

/// A rotation calls this at its start, and again at its end, for the backups in between.
pub(crate) fn retire(host: &Host) -> CommandResult {
    let replaces_ca = rollover::is_possible(host)?;
    let keys =
        layout::cluster_keys().filter(|(_, key)| replaces_ca || !retired::is_of_authority(*key));
    let mut names = Vec::from_iter(keys.map(|(path, _)| path));
    names.extend([TOKENS, NODE_KEYS, NODE_CERTIFICATES]);
    retired::note(&host.paths, &names, &cert::certified_elsewhere(host)?)
}

/// Retires the keys of a rotation, or of a finished rollover, that the history shows and the ledger does not. Returns
/// whether there was one.
pub(crate) fn retire_unrecorded(host: &Host) -> CommandResult<bool> {
    let text = files::read(&host.paths.pve(RETIRED))?.unwrap_or_default();
    let noted = ledger::numbers(&text);
    // Only a rotation retires this key.
    if !noted.contains_key(CSRF_KEY) && has_existed(host, ROTATION)? {
        return retire(host).map(|()| true);
    }
    let is_idle = || rollover::phase(host) == Phase::None;
    if noted.contains_key(CA_KEY) || !has_existed(host, NEXT_CA_KEY)? || !is_idle() {
        return Ok(false);
    }
    let names = [retired::authority(), vec![NODE_CERTIFICATES]].concat();
    retired::note(&host.paths, &names, &cert::certified_elsewhere(host)?).map(|()| true)
}

/// Whether the history has a version of a file. A part that is missing here is left to the node that has it, or to a
/// later call: on a node that has just joined, waiting for it would fill the ring while the next one joins.
fn has_existed(host: &Host, path: &'static str) -> CommandResult<bool> {
    if !host.paths.database("history").exists() {
        return Ok(false);
    }
    let database = host.paths.database("config.db");
    let read = move || PathHistory::read_own(&database, path).map(|history| history.contents());
    let cause = match wait::with_timeout(HISTORY_TIMEOUT, read) {
        Some(Ok(versions)) => return Ok(!versions.is_empty()),
        Some(Err(error)) => format!("{error:#}"),
        None => "it does not answer".to_owned(),
    };
    Err(CommandError::failed(format!(
        "cannot search the history for keys that were replaced: {cause}"
    )))
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn paths_have_their_recorded_answers() {
        let node = TestNode::mounted(&["etc/pve/priv/lock"]);
        cert::tests::install(&node, Duration::from_secs(1_900_000_000));
        retire(&node).unwrap();
        let noted = ledger::numbers(&files::read(&node.paths.pve(RETIRED)).unwrap().unwrap());
        check_paths("rotation", |path| {
            let name = path.replace("nodes/n1/", "nodes/*/");
            words(&[
                ("retired", noted.contains_key(&name)),
                ("of-ca", retired::authority().contains(&path)),
            ])
        });
    }
}
