//! The whole state of the nodes at one moment. With it, a test of many faults prepares the nodes once, and follows
//! faults that leave the same state only once: nothing but that state decides what happens next.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use super::{
    fake::World,
    nodes::{Nodes, Watches},
};
use crate::files::remove;

/// The mode of each entry, and the bytes of a file. These tests have no links, and only one owner.
type Files = BTreeMap<PathBuf, (u32, Option<Vec<u8>>)>;

/// Unlike a listing, this leaves nothing out.
fn read_all(directory: &Path, files: &mut Files) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let (path, found) = (entry.path(), entry.metadata().unwrap());
        assert!(found.is_file() || found.is_dir(), "{path:?}");
        let data = found.is_file().then(|| fs::read(&path).unwrap());
        if found.is_dir() {
            read_all(&path, files);
        }
        files.insert(path, (found.mode() & 0o7777, data));
    }
}

pub(super) struct Moment {
    world: World,
    files: Files,
    watches: Watches,
}

impl Moment {
    pub(super) fn of(nodes: &Nodes) -> Self {
        Self {
            world: nodes.world().clone(),
            files: files_of(nodes),
            watches: nodes.watches.clone(),
        }
    }

    /// Returns the nodes of which this was taken to it.
    pub(super) fn restore(&self, nodes: &mut Nodes) {
        *nodes.world() = self.world.clone();
        nodes.watches = self.watches.clone();
        let present = files_of(nodes);
        for (path, entry) in &present {
            if self.files.get(path) != Some(entry) {
                remove(path).unwrap();
            }
        }
        for (path, (mode, data)) in self.files.iter().filter(|(path, _)| !path.exists()) {
            match data {
                Some(data) => fs::write(path, data).unwrap(),
                None => fs::create_dir(path).unwrap(),
            }
            fs::set_permissions(path, Permissions::from_mode(*mode)).unwrap();
        }
    }
}

fn files_of(nodes: &Nodes) -> Files {
    let mut files = Files::new();
    read_all(&nodes.path(""), &mut files);
    files
}

/// The states in which the nodes have been. Those of the watches are text, since they cannot be compared otherwise.
#[derive(Default)]
pub(super) struct Seen(Vec<(World, String, Files)>);

impl Seen {
    /// Notes the current state.
    pub(super) fn is_new(&mut self, nodes: &Nodes) -> bool {
        let state = (
            nodes.world().clone(),
            format!("{:?}", nodes.watches),
            files_of(nodes),
        );
        let is_new = !self.0.contains(&state);
        self.0.extend(is_new.then_some(state));
        is_new
    }
}
