//! A guest that goes back to an earlier version keeps its `uid`, and never gets that of another guest.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_core::{
    guest_identity::{are_distinct, uid, with_uid_of},
    memdb::GuestPath,
    merge::record::Version,
};

use super::{Amendment, Restore};

/// The change of a guest's file.
struct Change<'a> {
    path: &'a Bytes,
    wanted: &'a [u8],
    /// What the guest with this VMID has now, on whichever node.
    present: Version,
    is_in_place: bool,
}

impl Change<'_> {
    /// The text with the `uid` that the guest has now. Another guest that has got its VMID since has none to give.
    fn with_present_uid(&self) -> Vec<u8> {
        let present = self.present.data();
        let is_other = are_distinct(self.wanted, present);
        with_uid_of(self.wanted, if is_other { b"" } else { present })
    }
}

pub(super) fn check(restore: &Restore<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    // Most changes need no other guest, and there can be thousands.
    let mut places = None;
    let (mut guests, mut replaced) = (Vec::new(), BTreeSet::new());
    for (path, wanted) in changes {
        let Some(guest) = GuestPath::parse(path) else {
            continue;
        };
        let mut present = (restore.current)(path)?;
        let is_in_place = present != Version::Absent;
        let Version::File(wanted) = wanted else {
            replaced.extend(is_in_place.then_some(guest.id));
            continue;
        };
        if !is_in_place && let Some(place) = listed(restore, &mut places)?.get(&guest.id) {
            present = (restore.current)(place)?;
        }
        if uid(wanted) != uid(present.data()) {
            // Without a `uid` of its own, it keeps the present one or gets none.
            let gives_up = uid(wanted).is_some() || are_distinct(wanted, present.data());
            replaced.extend(gives_up.then_some(guest.id));
            guests.push(Change {
                path,
                wanted,
                present,
                is_in_place,
            });
        }
    }
    let mut taken = BTreeSet::new();
    if guests.iter().any(|it| uid(it.wanted).is_some()) {
        let others = listed(restore, &mut places)?.iter();
        for (_, place) in others.filter(|(id, _)| !replaced.contains(*id)) {
            taken.extend(uid((restore.current)(place)?.data()).map(<[u8]>::to_vec));
        }
    }
    Ok(amendments(guests, taken))
}

/// `taken`: the `uid`s that stay with their guests.
fn amendments(mut guests: Vec<Change<'_>>, mut taken: BTreeSet<Vec<u8>>) -> Vec<Amendment> {
    guests.retain(|it| !uid(it.wanted).is_some_and(|uid| taken.insert(uid.to_vec())));
    let amend = |change: Change<'_>| {
        let mut text = change.with_present_uid();
        // The present one was free for the others, since this guest was going to give it up.
        if uid(change.wanted).is_some() && uid(&text).is_some_and(|it| !taken.insert(it.to_vec())) {
            text = with_uid_of(change.wanted, b"");
        }
        let is_there = change.is_in_place && *change.present.data() == text;
        (uid(&text) != uid(change.wanted)).then(|| Amendment {
            path: change.path.clone(),
            instead: (!is_there).then(|| Version::File(text.into())),
            why: None,
        })
    };
    guests.into_iter().filter_map(amend).collect()
}

/// The paths of the present guests, which are listed only once.
fn listed<'a>(
    restore: &Restore<'_>,
    places: &'a mut Option<BTreeMap<u32, Vec<u8>>>,
) -> Result<&'a BTreeMap<u32, Vec<u8>>> {
    Ok(match places {
        Some(places) => places,
        None => places.insert((restore.guests)()?),
    })
}

#[cfg(test)]
mod tests {
    use crate::restore_rules::{
        Restore, Way,
        tests::{after, after_with, amendments},
    };

    const GUEST: &str = "nodes/n1/lxc/100.conf";
    const MOVED: &str = "nodes/n2/lxc/100.conf";
    const OTHER: &str = "nodes/n2/qemu-server/200.conf";
    const WITH_UID: &str = "cores: 1\nmeta: rtime=5,uid=a\n";

    #[test]
    fn version_from_before_the_uid_keeps_it() {
        let old = [(GUEST, "cores: 1\n")];
        for place in [GUEST, MOVED] {
            let now = [(place, "cores: 2\nmeta: rtime=5,uid=a\n")];
            assert_eq!(after(&now, &old, GUEST, Way::Undo), WITH_UID);
            assert_eq!(after(&now, &old, GUEST, Way::Import), WITH_UID);
            let named = after_with((&now, &old), GUEST, |restore| Restore {
                named: const { &[GUEST.as_bytes()] },
                ..restore
            });
            assert_eq!(named, WITH_UID);
        }
        // So a second run has nothing to do.
        let found = amendments((&[(GUEST, WITH_UID)], &old), &[GUEST], "root", |it| it);
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|it| it.instead)),
            [None]
        );
    }

    #[test]
    fn later_guest_of_the_vmid_gives_no_uid() {
        let old = "net0: hwaddr=BC:24:11:00:00:01\n";
        let now = [(GUEST, "meta: uid=a\nnet0: hwaddr=BC:24:11:00:00:02\n")];
        assert_eq!(after(&now, &[(GUEST, old)], GUEST, Way::Undo), old);
    }

    #[test]
    fn uid_comes_back_only_if_it_is_free() {
        let (old, holder) = ([(GUEST, WITH_UID)], (OTHER, "meta: uid=a\n"));
        let own = (GUEST, "meta: uid=b\n");
        for (now, wanted) in [
            (&[][..], WITH_UID),
            (&[own], WITH_UID),
            (&[(MOVED, "meta: uid=a\n")], WITH_UID),
            (&[holder], "cores: 1\n"),
            (&[own, holder], "cores: 1\nmeta: uid=b\n"),
        ] {
            assert_eq!(after(now, &old, GUEST, Way::Undo), wanted, "{now:?}");
        }
        // The same restore deletes the holder.
        let found = amendments((&[holder], &old), &[GUEST, OTHER], "root", |it| it);
        assert_eq!(found, []);
    }

    #[test]
    fn only_one_restored_guest_gets_a_uid() {
        let old = [(GUEST, WITH_UID), (OTHER, WITH_UID)];
        let found = amendments((&[], &old), &[GUEST, OTHER], "root", |it| it);
        assert_eq!(Vec::from_iter(found.into_iter().map(|it| it.path)), [OTHER]);
    }
}
