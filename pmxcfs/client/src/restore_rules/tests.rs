//! Trees for the tests of this module.

use pmxcfs_core::memdb::GuestPath;

use super::*;

/// Paths and their texts; `/` is a directory.
pub(super) type Files<'a> = &'a [(&'a str, &'a str)];

pub(super) fn version(files: Files<'_>, path: &[u8]) -> Version {
    match files.iter().find(|file| file.0.as_bytes() == path) {
        Some((_, "/")) => Version::Directory,
        Some((_, text)) => Version::File(Bytes::copy_from_slice(text.as_bytes())),
        None => Version::Absent,
    }
}

/// The amendments for setting these paths back on the node `n1`, whose mount has this `group`.
pub(super) fn amendments(
    (current, source): (Files<'_>, Files<'_>),
    paths: &[&str],
    group: &str,
    adjust: impl FnOnce(Restore<'_>) -> Restore<'_>,
) -> Vec<Amendment> {
    let change = |path: &&str| {
        (
            Bytes::from((*path).to_owned()),
            version(source, path.as_bytes()),
        )
    };
    check(
        &adjust(Restore {
            way: Way::Undo,
            current: &|path| Ok(version(current, path)),
            guests: &|| {
                let paths = current.iter().map(|file| file.0.as_bytes());
                let guests = paths.filter_map(|it| Some((GuestPath::parse(it)?.id, it.to_vec())));
                Ok(guests.collect())
            },
            source: &|path| {
                assert!(is_consulted(path), "{path:?}");
                Ok(version(source, path))
            },
            history: &|_| Vec::new(),
            knows_rules: true,
            groups: &MountGroups::new(group, []),
            own_node: "n1",
            named: &[],
            with_retired_keys: false,
        }),
        &Vec::from_iter(paths.iter().map(change)),
    )
    .unwrap()
}

/// What `path` holds after it was set back.
pub(super) fn after_with(
    (current, source): (Files<'_>, Files<'_>),
    path: &str,
    adjust: impl FnOnce(Restore<'_>) -> Restore<'_>,
) -> String {
    let result = match amendments((current, source), &[path], "www-data", adjust).pop() {
        Some(amendment) => amendment
            .instead
            .unwrap_or(version(current, path.as_bytes())),
        None => version(source, path.as_bytes()),
    };
    String::from_utf8(result.data().to_vec()).unwrap()
}

pub(super) fn after(current: Files<'_>, source: Files<'_>, path: &str, way: Way) -> String {
    after_with((current, source), path, |restore| Restore {
        way,
        ..restore
    })
}

#[test]
fn directory_stays_with_its_files() {
    let paths = ["nodes/n1", "nodes/n1/lxc", "nodes/n1/plain"];
    let current = [(paths[0], "/"), (paths[1], "/"), (paths[2], "x")];
    let staying = amendments((&current, &[]), &paths, "root", |restore| restore);
    let staying = Vec::from_iter(staying.into_iter().map(|amendment| amendment.path));
    assert_eq!(staying, [paths[2], paths[0]]);
}
