//! What the tree stores for large deploys, and which of their revisions it keeps.

use std::{collections::BTreeMap, fs, path::Path};

use pmxcfs_client::revisions::{PIECE, Paths};
use pmxcfs_core::layout::REVISIONS;
use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64;

use super::{
    deployer::{assert_has, describe, sh},
    nodes::Nodes,
};
use crate::{
    commands::{deploy::progress::Ending, retention},
    options::DeployOptions,
    records::{Records, pointer::Pointer},
    source::revision::{packed::hash_of, store::Store},
};

/// Files with so many MiB, which have nothing in common with those of another seed. No unit reads the share.
fn large(nodes: &mut Nodes, name: &str, mebibytes: usize, seed: u64) -> DeployOptions {
    if !nodes.copy(0, name).exists() {
        nodes.save(&format!("{name}/conf"), "old");
        nodes.share(name, &[]);
    }
    let options = DeployOptions {
        name: name.to_owned(),
        ..nodes.files("large")
    };
    let mut data = vec![0; PIECE];
    for number in 0..mebibytes {
        // One number in each block is enough, and far quicker.
        let mut random = Pcg64::seed_from_u64(seed << 8 | number as u64);
        for block in data.as_chunks_mut::<512>().0 {
            block[..8].copy_from_slice(&random.next_u64().to_le_bytes());
        }
        fs::write(options.directory.join(format!("data{number}")), &data).unwrap();
    }
    options
}

/// The files of all revisions, each with the version that has created it.
fn stored(nodes: &Nodes) -> BTreeMap<Vec<u8>, (u64, Vec<u8>)> {
    let mut files = nodes.world().records.clone();
    files.retain(|path, _| path.starts_with(REVISIONS.as_bytes()) && !path.ends_with(b"+deploys"));
    files
}

fn stored_bytes(nodes: &Nodes) -> usize {
    stored(nodes).values().map(|(_, data)| data.len()).sum()
}

/// Release 0.1.7 reads a revision so.
fn is_in_pieces(nodes: &Nodes, Pointer { revision, size, .. }: &Pointer) -> bool {
    let pieces = Paths("web").parts(revision, *size, b"");
    let read = |piece: &Vec<u8>| nodes.hosts[1].cluster.read(piece).unwrap();
    hash_of(&Vec::from_iter(pieces.iter().map(read)).concat()) == *revision
}

#[test]
fn change_stores_little_and_forget_leaves_nothing_of_it() {
    let mut nodes = Nodes::new();
    let options = large(&mut nodes, "web", 6, 0);
    nodes.deploy(&options);
    // The first one moves all other files in the archive.
    for change in [
        "yes hunter2 | head -n 200 >a",
        "echo more >>data3",
        "rm a data5",
    ] {
        let before = stored_bytes(&nodes);
        sh(&options.directory, change);
        assert_eq!(nodes.deploy(&options), Ending::Deployed);
        assert!(stored_bytes(&nodes) - before < 3 * PIECE / 2, "{change}");
    }
    nodes.undo(None, &[]).unwrap();
    assert_has(&describe(&nodes.copy(2, "web")), "./data5");
    nodes.deploy(&options);

    let cluster = nodes.hosts[1].cluster.clone();
    assert_eq!(retention::forget(&*cluster, "web", false).unwrap(), 4);
    let (pointer, files) = (nodes.pointer(), stored(&nodes));
    let index = &files[&Paths("web").index(&pointer.revision)].1;
    assert_eq!(stored_bytes(&nodes), pointer.size + index.len());
    let fetched = nodes.get("fetched", None);
    assert_eq!(describe(&fetched), describe(&options.directory));
}

#[test]
fn damaged_chunk_reaches_no_copy_and_is_repaired_by_a_deploy() {
    let mut nodes = Nodes::new();
    let options = large(&mut nodes, "web", 2, 0);
    let (pointer, paths) = (nodes.begin(&options), Paths("web"));
    let chunks = paths.chunks(&stored(&nodes)[&paths.index(&pointer.revision)].1);
    nodes.world().records.get_mut(&chunks[1]).unwrap().1[0] ^= 1;
    nodes.settle();
    assert_has(&format!("{:?}", nodes.ending(&pointer)), "is damaged");
    assert_eq!(nodes.has(0, "web"), "old");
    assert_eq!(nodes.deploy(&options), Ending::Deployed);
}

#[test]
fn revision_is_in_pieces_while_a_node_runs_the_last_release() {
    let mut nodes = Nodes::new();
    let options = large(&mut nodes, "web", 2, 0);
    nodes.deploy(&options);
    let pointer = nodes.pointer();
    assert!(!is_in_pieces(&nodes, &pointer));

    // Its watch asks for a deploy of the same files.
    let report = r#"{"state":"blocked","copy":"/etc/web","takes_deploys":true}"#;
    let (cluster, slot) = (&nodes.hosts[1].cluster, Records::new("web").report("n3"));
    cluster.write(&slot.path, report.into()).unwrap();
    nodes.deploy(&options);
    assert!(nodes.pointer() == pointer && is_in_pieces(&nodes, &pointer));

    // It need not share the service.
    nodes.world().releases.insert("0.1.7".to_owned());
    sh(&options.directory, "echo new >conf");
    assert_eq!(nodes.deploy(&options), Ending::Deployed);
    assert!(is_in_pieces(&nodes, &nodes.pointer()));
    assert!(
        stored(&nodes)
            .keys()
            .all(|path| !path.starts_with(&Paths("web").chunk("")))
    );
}

#[test]
fn limit_counts_each_chunk_once() {
    let mut nodes = Nodes::new();
    let mut begin = |seed, text: &str| {
        let options = large(&mut nodes, "web", 14, seed);
        fs::write(options.directory.join("conf"), text).unwrap();
        nodes.begin(&options);
        assert!(stored_bytes(&nodes) <= 40 << 20);
        let store = Store::new(&*nodes.hosts[1].cluster, "web");
        store.hashes().unwrap().len()
    };
    // The files of the mount stay, since no deploy has worked.
    let counts = [(0, "a"), (0, "b"), (0, "c"), (1, "c"), (2, "c")];
    assert_eq!(
        counts.map(|(seed, text)| begin(seed, text)),
        [2, 3, 4, 5, 3]
    );
}

#[test]
fn all_shares_have_one_limit_and_a_small_one_keeps_its_undo() {
    let mut nodes = Nodes::deployed();
    nodes.deploy(&nodes.files("new"));
    for (seed, name) in (0..).zip(["one", "one", "two", "two"]) {
        let options = large(&mut nodes, name, 11, seed);
        nodes.begin(&options);
        nodes.settle();
    }
    let store = |name| Store::new(&*nodes.hosts[1].cluster, name);
    // Each has the files of the mount too.
    let counts = ["one", "two", "web"].map(|name| store(name).hashes().unwrap().len());
    assert_eq!(counts, [2, 3, 3]);
}

#[test]
fn link_is_stored_as_release_0_1_7_stores_it() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("linked");
    sh(&options.directory, "ln -s conf link");
    nodes.roll_out(&options);
    let stored = Store::new(&*nodes.hosts[0].cluster, "web").load_if_whole(&nodes.pointer());
    let (revision, _) = stored.unwrap().unwrap();
    let link = &revision.0[Path::new("link")];
    assert_eq!(
        (link.mode, &*link.user, &*link.group),
        (0o755, "root", "root")
    );
}
