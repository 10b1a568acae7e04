//! Checks a new `corosync.conf` against this machine.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use corosync_client::config::{Document, Host as _, Keys};
use corosync_client::host::ThisHost;
use corosync_client::names::Names;
use pmxcfs_core::confwatch::{ConfError, check_on};

/// How long name resolution and reading of key files may delay a change.
const ANSWER_LIMIT: Duration = Duration::from_secs(12);

/// Like [`check`](pmxcfs_core::confwatch::check()), but also uses this machine's names, users and key files. If that takes too long,
/// the file is accepted.
///
/// # Errors
/// The first problem, with its fix.
pub fn check_here(new: &[u8], old: Option<&[u8]>, own_node_name: &str) -> Result<(), ConfError> {
    let (new, old) = (new.to_vec(), old.map(<[u8]>::to_vec));
    let own = own_node_name.to_owned();
    let (done, answer) = mpsc::sync_channel(1);
    let work = move || {
        let result = check_on(&this_host, &new, old.as_deref(), &own);
        // After the timeout, the result is ignored.
        done.send(result).unwrap_or_default();
    };
    let thread = thread::Builder::new().name("conf-check".to_owned());
    if let Err(error) = thread.spawn(work) {
        tracing::warn!("cannot check the new corosync.conf on this machine: {error}");
        return Ok(());
    }
    answer.recv_timeout(ANSWER_LIMIT).unwrap_or_else(|_| {
        tracing::warn!(
            "cannot check the names and the key file of the new corosync.conf within {} s; it is \
             accepted unchecked",
            ANSWER_LIMIT.as_secs()
        );
        Ok(())
    })
}

fn this_host(text: &[u8]) -> Names {
    let keys = Document::parse(text).and_then(|document| Keys::read(&document, &ThisHost));
    let mut names = Names::for_test(&keys.unwrap_or_default());
    names.is_corosync = !ThisHost.has_corosync_lite();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_resolves_names_on_host() {
        let name = ThisHost.name();
        let own = name.split('.').next().unwrap();
        let text = format!(
            "quorum {{\n provider: corosync_votequorum\n}}\n\
             totem {{\n cluster_name: c\n version: 2\n config_version: 4\n}}\n\
             nodelist {{\n\
             node {{\n name: {own}\n nodeid: 1\n ring0_addr: 10.0.0.1\n}}\n\
             node {{\n name: n2\n nodeid: 2\n ring0_addr: nobody.invalid\n}}\n}}\n"
        );
        let elsewhere = pmxcfs_core::confwatch::check(text.as_bytes(), None, own);
        assert!(elsewhere.is_ok(), "other nodes may know the name");
        let error = check_here(text.as_bytes(), None, own).unwrap_err();
        assert!(error.to_string().contains("'nobody.invalid'"), "{error}");
    }
}
