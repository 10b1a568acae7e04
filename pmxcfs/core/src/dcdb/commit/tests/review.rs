//! The daemon reviews the waiting changes before they are merged. All clusters of these tests have such a review.

use super::*;
use crate::{
    merge::{Amendment, record::Version},
    test_support::new_file,
};

/// Refuses `retired.key`, and writes `kept` in place of any other content of `keys`.
pub(super) fn review(_: &Tree, _: &Tree, changes: &[(Bytes, Version)]) -> Vec<Amendment> {
    let amend = |(path, wanted): &(Bytes, Version)| {
        let instead = match &path[..] {
            b"retired.key" => None,
            b"keys" if wanted.data() != &b"kept"[..] => Some(Version::File("kept".into())),
            _ => return None,
        };
        let (path, why) = (path.clone(), Some("it has a retired key".to_owned()));
        Some(Amendment { path, instead, why })
    };
    changes.iter().filter_map(amend).collect()
}

#[test]
fn reviewed_changes_are_listed_however_they_were_made() {
    for is_local in [false, true] {
        let mut c = Cluster::new(3);
        c.make(1, new_file("base", "old"));
        c.form(&[1, 2], &[1, 2]).form(&[3], &[3]);
        c.make(1, new_file("theirs", "new"));
        let files = ["retired.key", "keys", "other"].map(|path| new_file(path, "offline"));
        if is_local {
            c.change_locally(3, &files.concat());
        } else {
            c.force(&[3]).make(3, files.concat());
        }
        let (shown, mut listed) = c.meet(["retired.key", "other"]);
        listed.sort();
        assert_eq!(shown, [false, true]);
        assert_eq!(listed, ["keys", "retired.key"]);
        assert_eq!(c.text("keys"), "kept");
    }
}
