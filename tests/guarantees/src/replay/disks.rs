//! Loses the directory with a node's database, or takes it back to an image.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use lab::{Host, Lab};

/// That directory, on a host's disk.
pub(super) const DATABASES: &str = "var/lib/pve-cluster";

fn image_of(lab: &Lab, id: usize) -> PathBuf {
    lab.dir().join(format!("image-{id}"))
}

/// Keeps the directory itself, which a host may have mounted.
fn empty(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

fn replace_contents(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    empty(to)?;
    let status = Command::new("cp").arg("-aT").args([from, to]).status()?;
    ensure!(status.success(), "cannot copy {}", from.display());
    Ok(())
}

pub(super) fn wipe(host: &Host) -> Result<()> {
    empty(&host.disk(DATABASES))
}

pub(super) fn take_image(lab: &Lab, id: usize) -> Result<()> {
    replace_contents(&lab.host(id).disk(DATABASES), &image_of(lab, id))
}

pub(super) fn restore(lab: &Lab, id: usize) -> Result<()> {
    let image = image_of(lab, id);
    ensure!(
        image.exists(),
        "no image was taken; add 'image {id}' before"
    );
    replace_contents(&image, &lab.host(id).disk(DATABASES))
}
