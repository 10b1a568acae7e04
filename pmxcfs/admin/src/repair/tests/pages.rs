//! Single damaged, lost or outdated pages, in the database and in its log.

use super::*;

/// The sample with a file of ten pages, and its database.
fn with_large_file() -> (TempDir, Tree) {
    let (dir, mut tree) = (tempfile::tempdir().unwrap(), sample());
    file(&mut tree, "user.cfg", &"u".repeat(10_000));
    database::write_tree(&dir.path().join(DB_FILE), &tree).unwrap();
    (dir, tree)
}

#[test]
fn repair_finds_leaves_without_link() {
    let (dir, path, tree) = intact();
    edit(&path, |bytes| {
        let inner = pages_of_kind(bytes, 5)[0];
        bytes[inner + 3..inner + 5].copy_from_slice(&[0, 1]);
    });
    let after = repaired(dir.path(), "cell count");
    assert_nothing_lost(&tree, &after, "cell count");
}

#[test]
fn lost_write_of_inner_page_is_damage() {
    let (dir, path, _) = intact();
    let old = fs::read(&path).unwrap();
    let inner = pages_of_kind(&old, 5)[0];
    let mut opened = Store::open(dir.path(), NOW).unwrap();
    let before = opened.tree.clone();
    for id in 300..310 {
        let path = format!("nodes/n2/qemu-server/{id}.conf");
        file(&mut opened.tree, &path, &format!("{id}").repeat(200));
    }
    opened.store.replace(&before, &opened.tree).unwrap();
    opened.store.close().unwrap();
    edit(&path, |bytes| {
        bytes[inner..inner + 1024].copy_from_slice(&old[inner..inner + 1024]);
    });
    let after = repaired(dir.path(), "old page");
    assert_nothing_lost(&opened.tree, &after, "old page");
}

#[test]
fn freelist_hides_no_pages_in_use() {
    let (dir, path, tree) = intact();
    let mut bytes = fs::read(&path).unwrap();
    let number = |at: usize| u32::try_from(at / 1024 + 1).unwrap().to_be_bytes();
    let leaves: Vec<_> = pages_of_kind(&bytes, 13).into_iter().map(number).collect();
    let count = u32::try_from(leaves.len()).unwrap();
    // One more page, with a list that names all leaves.
    let last = number(bytes.len());
    bytes[28..32].copy_from_slice(&last);
    bytes[32..36].copy_from_slice(&last);
    bytes[36..40].copy_from_slice(&(count + 1).to_be_bytes());
    let mut page = [&[0; 4][..], &count.to_be_bytes(), &leaves.concat()].concat();
    page.resize(1024, 0);
    bytes.extend(page);
    fs::write(&path, bytes).unwrap();
    let after = repaired(dir.path(), "freelist");
    assert_nothing_lost(&tree, &after, "freelist");
}

#[test]
fn damaged_header_shortens_no_file() {
    let (dir, tree) = with_large_file();
    // The number of unused bytes at the end of each page.
    edit(&dir.path().join(DB_FILE), |bytes| bytes[20] ^= 0x20);
    let after = repaired(dir.path(), "reserved bytes");
    assert_eq!(contents(&after), contents(&tree));
}

#[test]
fn lost_header_revives_no_deleted_file() {
    for len in [512, 1024] {
        let (dir, path, _) = damaged("DELETE FROM tree WHERE name LIKE '1__.conf'");
        let wanted = database::check(&path).unwrap().tree;
        edit(&path, |bytes| bytes[..len].fill(0));
        let after = repaired(dir.path(), "header");
        assert_eq!(contents(&after), contents(&wanted), "{len} bytes");
    }
}

#[test]
fn shortened_file_is_completed_from_backup() {
    let (dir, tree) = with_large_file();
    let path = dir.path().join(DB_FILE);
    back_up(&path);
    edit(&path, |bytes| {
        let mut pages = bytes.chunks_mut(1024);
        let of_file =
            |page: &&mut [u8]| page[..4] != [0; 4] && page[4..].iter().all(|b| *b == b'u');
        pages.find(of_file).unwrap()[..4].fill(0);
    });
    let after = repaired(dir.path(), "overflow pages");
    assert_eq!(contents(&after), contents(&tree));
    assert_eq!(after.find(b"user.cfg").unwrap().size(), 10_000);
}

#[test]
fn damaged_sector_does_not_discard_wal() {
    let tree = sample();
    let first_leaf = |bytes: &[u8]| {
        let has_version = |at: &usize| {
            let mut names = bytes[*at..at + 1024].windows(11);
            names.any(|name| name == b"__version__")
        };
        pages_of_kind(bytes, 13)
            .into_iter()
            .find(has_version)
            .unwrap()
    };
    for what in ["unused byte", "version row", "lost sector"] {
        let (dir, last) = killed(&tree);
        edit(&dir.path().join(DB_FILE), |bytes| match what {
            "unused byte" => bytes[600] ^= 1,
            "version row" => bytes[first_leaf(bytes) + 1000] ^= 4,
            _ => bytes[512..1024].fill(0),
        });
        let after = after_repair(dir.path(), what);
        assert!(contents(&after).is_superset(&contents(&last)), "{what}");
    }
}

#[test]
fn repair_finds_changes_after_damaged_frame() {
    let (dir, last) = killed(&sample());
    edit(&dir.path().join("config.db-wal"), |bytes| bytes[100] ^= 1);
    let report = database::check(&dir.path().join(DB_FILE)).unwrap();
    assert!(!contents(&report.tree).is_superset(&contents(&last)));
    let after = after_repair(dir.path(), "damaged log");
    assert!(contents(&after).is_superset(&contents(&last)));
}

#[test]
fn older_copies_never_make_a_repair_worse() {
    let whole = sample();
    let repair_with = |copies: &[&str]| {
        let (dir, path, _) = intact();
        let folder = database::backup_folder(&path).unwrap();
        edit(&path, |bytes| bytes[..4096].fill(0));
        for (time, kind) in copies.iter().enumerate() {
            let copy = folder.join(format!("config-{time}.db"));
            match *kind {
                "intact" => database::write_tree(&copy, &whole).unwrap(),
                "damaged" => drop(fs::copy(&path, copy).unwrap()),
                _ => {
                    let other = tempfile::tempdir().unwrap();
                    fs::copy(&path, other.path().join(DB_FILE)).unwrap();
                    database::write_tree(&copy, &repaired(other.path(), kind)).unwrap();
                }
            }
        }
        repaired(dir.path(), "first pages")
    };
    let in_place = |tree: &Tree| {
        let mut found = guests(tree);
        found.retain(|guest| guests(&whole).contains(guest));
        found.len()
    };
    let alone = repair_with(&[]);
    for copies in [
        &["intact"][..],
        &["damaged"],
        &["repaired"],
        &["intact", "damaged", "damaged", "damaged"],
        &["repaired", "intact", "damaged"],
    ] {
        let after = repair_with(copies);
        assert!(guests(&after).len() >= guests(&alone).len(), "{copies:?}");
        assert!(in_place(&after) >= in_place(&alone), "{copies:?}");
        if copies.contains(&"intact") {
            assert_eq!(in_place(&after), guests(&alone).len(), "{copies:?}");
            assert_eq!(contents(&after), contents(&whole), "{copies:?}");
        }
    }
}
