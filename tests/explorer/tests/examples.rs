//! The examples of merges have the results that are recorded in them. With `PMXCFS_RECORD=1`, they are recorded again.

use std::{env, fs, path::Path};

/// The only test of its program: with a second thread, `tracing` may take a log line for one that nobody collects.
#[test]
fn examples_have_their_recorded_results() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manual = fs::read_to_string(root.join("../../docs/internals/election.md")).unwrap();
    let (mut count, mut faults) = (0, Vec::new());
    for entry in fs::read_dir(root.join("examples")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "txt") {
            continue;
        }
        count += 1;
        let name = path.file_name().unwrap().display().to_string();
        if !manual.contains(&format!("/examples/{name})")) {
            faults.push(format!("{name}: election.md has no link to it"));
        }
        let old = fs::read_to_string(&path).unwrap();
        match explorer::record_example(&old) {
            Ok(new) if new == old => {}
            Ok(new) if env::var_os("PMXCFS_RECORD").is_some() => fs::write(&path, new).unwrap(),
            Ok(new) => faults.push(format!("{name} has another result:\n{new}")),
            Err(error) => faults.push(format!("{name}: {error}")),
        }
    }
    assert!(count > 0);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
