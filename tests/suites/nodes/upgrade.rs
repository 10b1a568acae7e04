//! A cluster goes from the last release to this code and back, node by node, while all nodes write.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::lab::cluster::Cluster;
use tests::lab::conflicts;
use tests::lab::daemon::{binary, needed_release};
use tests::lab::shape::Shape;
use tests::lab::{Lab, Requirement, available, needs};
use tests::or_skip;
use tests::threads::{End, in_background};
use tests::wait::rest;

use crate::faults::start_later;
use crate::support::{Load, settle, stop};

/// The pause between two looks at a node's write bits.
const PACE: Duration = Duration::from_millis(2);

/// Proxmox VE's services take the mode of this link for the node's quorum, and HA resets a node without that.
pub(crate) fn keeps_write_bits(link: &Path, end: &End) -> Result<()> {
    while !end.is_reached() {
        let mode = fs::symlink_metadata(link)?.permissions();
        ensure!(!mode.readonly(), "it has lost its write bits");
        rest(PACE);
    }
    Ok(())
}

/// Restarts the daemon of a node as `program`. The others must go on while it is away, and when it returns.
fn replace(cluster: &mut Cluster, load: &mut Load, id: usize, program: &Path) {
    let others = Vec::from_iter((1..=cluster.binaries.len()).filter(|other| *other != id));
    let links = Vec::from_iter(others.iter().map(|other| cluster.path(*other, "local")));
    let ((), watched) = in_background(
        &links,
        |link, end| keeps_write_bits(link, end),
        || {
            load.during(|progress| {
                stop(cluster, id);
                program.clone_into(&mut cluster.binaries[id - 1]);
                start_later(cluster, id, progress);
            });
            settle(cluster);
        },
    );
    for (other, result) in others.into_iter().zip(watched) {
        if let Err(error) = result {
            let (program, log) = (program.display(), cluster.pmxcfs(other).unwrap().log_tail());
            panic!("n{other}, while n{id} changed to {program}: {error}\n{log}");
        }
    }
    load.check(cluster);
}

fn there_and_back(shape: Shape) {
    let release = or_skip!(needed_release());
    or_skip!(available(&needs::CLUSTER));
    let nodes = Vec::from_iter(1..=shape.running());
    let (lab, binaries) = (
        Lab::new(nodes.len()).unwrap(),
        vec![release.clone(); nodes.len()],
    );
    let (mut cluster, _qdevice) = shape.start(lab, &shape.settings(), &binaries).unwrap();
    let mut load = Load::new(&cluster, &nodes);
    // In this order, the lowest node runs each of the two programs next to the other one.
    for program in [binary().unwrap(), release] {
        for &id in &nodes {
            replace(&mut cluster, &mut load, id, &program);
        }
    }
    assert_eq!(conflicts::open(cluster.lab.host(1)).unwrap(), []);
}

#[test]
fn three_nodes_lose_no_change_and_no_write_bits() {
    there_and_back(Shape::Whole(3));
}

#[test]
fn two_nodes_with_qdevice_lose_no_change_and_no_write_bits() {
    or_skip!(available(&[Requirement::Qdevice]));
    there_and_back(Shape::QDevice);
}
