//! Receipts of merges that an administrator deletes, or replaces with an older copy.

use super::*;
use crate::{
    merge::paths::RECEIPTS,
    test_support::{delete, new_file, put, rename},
};

const PATH: &str = "priv/.merged";

/// Node 3 brings a token, which is then deleted. After `mishap`, which gets an earlier copy of the receipts, an image
/// brings it again. Returns whether it is back, and the conflicts.
fn image_returns_after(mishap: impl FnOnce(&mut Cluster, Bytes)) -> ([bool; 1], Vec<Bytes>) {
    let mut c = Cluster::new(3);
    c.create(1, "base").wait(1);
    c.change_locally(3, &new_file("earlier", "text"));
    assert_eq!(c.meet(["earlier"]), ([true], vec![]));
    let copy = c.node(1).core.tree().file(RECEIPTS).unwrap();
    c.change_locally(3, &new_file("token", "secret"));
    let image = c.image(3);
    assert_eq!(c.meet(["token"]), ([true], vec![]));
    c.make(1, [delete("token")]);
    mishap(&mut c, copy);
    // What the nodes know of that outlives their daemons.
    c.restart(1, |_, _| {});
    c.restart(2, |_, _| {});
    c.put_back(3, &image);
    c.meet(["token"])
}

/// As `rsync` does.
fn rename_over(c: &mut Cluster, data: Bytes) {
    c.make(1, new_file("copy", data))
        .make(1, [rename("copy", PATH)]);
}

#[test]
fn missing_or_older_receipts_make_a_change_a_conflict() {
    let mishaps: [fn(&mut Cluster, Bytes); 4] = [
        |c, _| _ = c.make(1, [delete(PATH), delete("priv")]),
        |c, copy| _ = c.make(2, [put(PATH, copy)]),
        rename_over,
        // A later merge begins a new file.
        |c, _| {
            c.make(1, [delete(PATH)]);
            c.change_locally(2, &new_file("later", "text"));
            assert_eq!(c.meet(["later"]), ([true], vec![]));
        },
    ];
    for (number, mishap) in mishaps.into_iter().enumerate() {
        let found = image_returns_after(mishap);
        assert_eq!(found, ([false], vec!["token".into()]), "{number}");
    }
}

#[test]
fn current_copy_of_the_receipts_loses_nothing() {
    let found = image_returns_after(|c, _| {
        let current = c.node(1).core.tree().file(RECEIPTS).unwrap();
        rename_over(c, current);
    });
    assert_eq!(found, ([false], vec![]));
}
