//! The secrets of the links that `pvecm login` prints.
//!
//! Each has a file below `/run`, so it works without quorum, and only on this node. The file's name is a hash of the
//! secret and of a key of the cluster, so a rotation of the keys ends all links. Whoever removes the file has used it.
//!
//! Invariants: the secret is in no file; it logs in at most once.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use corosync_os::text::hex;
use pmxcfs_core::layout;
use zeroize::Zeroizing;

use crate::error::{CommandError, CommandResult};
use crate::host::Paths;
use crate::host::files::{self, SECRET, failed};

/// How long a link works.
pub(crate) const LIFETIME: Duration = Duration::from_secs(300);
/// Tells a secret from a password.
pub(crate) const PREFIX: &str = "PVELOGIN1-";
const DIRECTORY: &str = "run/pvecm-login";

/// Returns a new secret.
pub(crate) fn create(paths: &Paths, now: Duration) -> CommandResult<Zeroizing<String>> {
    let directory = paths.at(DIRECTORY);
    let made = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory);
    made.map_err(|error| failed("make directory", &directory, &error))?;
    let mut random = Zeroizing::new([0; 32]);
    openssl::rand::rand_bytes(random.as_mut()).map_err(CommandError::failed)?;
    let secret = Zeroizing::new(format!("{PREFIX}{}", hex(&*random)));
    let created = now.as_secs().to_string();
    files::replace(&path(paths, &secret)?, created.as_bytes(), SECRET)?;
    Ok(secret)
}

/// Uses up a secret. Returns whether it was valid.
pub(crate) fn redeem(paths: &Paths, secret: &str, now: Duration) -> CommandResult<bool> {
    let path = path(paths, secret)?;
    let text = files::read(&path)?.unwrap_or_default();
    let created = String::from_utf8_lossy(&text).parse().ok();
    let age = created.and_then(|it| now.checked_sub(Duration::from_secs(it)));
    Ok(fs::remove_file(path).is_ok() && age.is_some_and(|age| age < LIFETIME))
}

fn path(paths: &Paths, secret: &str) -> CommandResult<PathBuf> {
    let key = Zeroizing::new(files::read(&paths.pve(layout::CSRF_KEY))?.unwrap_or_default());
    let mut hash = openssl::sha::Sha256::new();
    hash.update(&key);
    hash.update(secret.as_bytes());
    Ok(paths.at(DIRECTORY).join(hex(&hash.finish())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    #[test]
    fn link_works_once_and_for_minutes() {
        let node = TestNode::new("n1", &[]);
        let works = |secret: &str, at| redeem(&node.paths, secret, at).unwrap();
        let [first, late, early] = [(); 3].map(|()| create(&node.paths, NOW).unwrap());
        assert!(!works(&format!("{}0", *first), NOW));
        assert!(works(&first, NOW + LIFETIME - Duration::from_secs(1)));
        assert!(!works(&first, NOW));
        assert!(!works(&late, NOW + LIFETIME));
        assert!(!works(&early, NOW - Duration::from_secs(1)));
    }

    #[test]
    fn new_keys_end_all_links() {
        let node = TestNode::new("n1", &["etc/pve"]);
        let secret = create(&node.paths, NOW).unwrap();
        fs::write(node.paths.pve("pve-www.key"), "new").unwrap();
        assert!(!redeem(&node.paths, &secret, NOW).unwrap());
    }
}
