//! Full backups, with all that a lost cluster needs, and `pmxcfs restore-host`.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{PermissionsExt as _, symlink},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use nix::unistd::geteuid;
use pmxcfs_client::{
    clock,
    conf_check::HOST_FILE,
    files, settings,
    systemctl::{PATIENT, Systemctl},
};
use pmxcfs_core::{access_rules::MountGroups, confwatch, memdb::printable, merge::paths::CONF};
use tar::{Builder, Header};

use super::{
    Dependents,
    content::Content,
    host_setup::{NULL, Setup, UNIT_LIST, is_mask},
    restored, secrets,
};
use crate::{
    Consent,
    database::{Database, OWN_DATABASE},
};

/// Has the key of the cluster, and the certificates for a QDevice.
const COROSYNC: &str = "/etc/corosync";
const KEY: &str = "/etc/corosync/authkey";
const NAME: &str = "/etc/hostname";
/// Saved to look things up, but never restored.
const NETWORK: [&str; 2] = ["/etc/hosts", "/etc/network/interfaces"];

/// Writes a tar archive with a copy of the database and the files of the host.
pub(super) fn write_archive(database: &Path, node: &str, out: &mut dyn Write) -> Result<()> {
    let mut archive = Builder::new(out);
    let name = format!("{node}\n");
    append(
        &mut archive,
        NAME.as_ref(),
        (name.len() as u64, 0o644),
        name.as_bytes(),
    )?;
    let mut waiting: Vec<PathBuf> = [COROSYNC, settings::PATH]
        .iter()
        .chain(&NETWORK)
        .map(PathBuf::from)
        .collect();
    while let Some(path) = waiting.pop() {
        let failed = || format!("cannot read '{}'", path.display());
        if path.is_dir() && (!path.is_symlink() || path == Path::new(COROSYNC)) {
            for item in fs::read_dir(&path).with_context(failed)? {
                waiting.push(item.with_context(failed)?.path());
            }
        } else if path.is_file() {
            let (data, meta) = (fs::read(&path).with_context(failed)?, path.metadata()?);
            append(
                &mut archive,
                &path,
                (data.len() as u64, meta.permissions().mode()),
                &data[..],
            )?;
        }
    }
    let setup = Setup::read()?;
    let units = (UNIT_LIST.into(), (setup.unit_list().into_bytes(), 0o644));
    for (path, (data, mode)) in setup.files.into_iter().chain([units]) {
        append(&mut archive, &path, (data.len() as u64, mode), &data[..])?;
    }
    let file = File::open(database)?;
    append(
        &mut archive,
        OWN_DATABASE.as_ref(),
        (file.metadata()?.len(), 0o600),
        file,
    )?;
    Ok(archive.finish()?)
}

fn append(
    archive: &mut Builder<&mut dyn Write>,
    path: &Path,
    (size, mode): (u64, u32),
    data: impl Read,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_size(size);
    header.set_mode(mode & 0o777);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(clock::unix_seconds());
    archive.append_data(&mut header, path.strip_prefix("/").unwrap_or(path), data)
}

/// Brings a newly installed host back from a full backup, and restarts its services.
///
/// # Errors
/// If the host is in use or is no node of the backup, the backup is not whole, or a step fails.
pub fn restore(backup: &Database, consent: Consent, out: &mut dyn Write) -> Result<()> {
    let failed = || format!("cannot restore this host from '{}'", backup.path.display());
    let database = Database::new(None);
    let content = backup.whole_content().with_context(failed)?;
    content
        .check_secrets(
            consent.any_mode,
            None,
            &secrets::groups_for(&content.tree),
            |_| true,
        )
        .with_context(failed)?;
    content.print_findings(backup, out)?;
    let is_member = check(&content, &database).with_context(failed)?;
    content
        .compare(&database, consent.allows_loss, out)
        .with_context(failed)?;
    let units: &[&str] = match is_member {
        true => &["pve-cluster", "corosync"],
        false => &["pve-cluster"],
    };
    let present = Setup::read().with_context(failed)?;
    let setup = setup_for(&content, &database.node, &present, out)?;
    let options = options_for(&content, &database.node, out).with_context(failed)?;
    let stopped = units.iter().copied().chain(setup.units_to_stop(&present));
    let dependents = Dependents::new(Path::new("/"));
    dependents.note(units).with_context(failed)?;
    systemctl("stop", &Vec::from_iter(stopped))?;
    install(&content, &setup, options.as_ref(), &database, out).with_context(|| {
        format!(
            "{}; the services are stopped, run the command again",
            failed()
        )
    })?;
    setup.start_units(&present, units, &systemctl, out)?;
    for line in dependents.resume(true) {
        writeln!(out, "{line}")?;
    }
    for line in setup.differences(&present) {
        writeln!(out, "as before: {line}")?;
    }
    let (entries, guests) = (
        content.tree.entries().len(),
        content.tree.guests().iter().count(),
    );
    let size = super::inspect::size_of_tree(entries, guests);
    writeln!(out, "restored '{}': {size}", database.node)?;
    if is_member {
        writeln!(
            out,
            "/etc/pve is writable when a majority of the nodes is back: restore the others from the \
             same file, then run 'pvecm updatecerts' on each"
        )?;
    }
    if setup.makes_plain() {
        writeln!(
            out,
            "this was installed as a drop-in host: once /etc/pve is writable, 'pvecm plain on' undoes \
             its changes of root's SSH files"
        )?;
    }
    Ok(())
}

/// The files of the host in a backup, each with its mode.
fn host_files(content: &Content) -> impl Iterator<Item = (PathBuf, &[u8], u32)> {
    let files = content.source.host_files.iter();
    files.map(|(path, (data, mode))| {
        (
            Path::new("/").join(OsStr::from_bytes(path)),
            &data[..],
            *mode,
        )
    })
}

/// The name of the host that has made a backup.
fn host_name(content: &Content) -> Option<String> {
    let (_, name, _) = host_files(content).find(|(path, ..)| path == Path::new(NAME))?;
    Some(printable(name.trim_ascii()))
}

fn is_node(host_name: &str, node: &str) -> bool {
    host_name.split('.').next() == Some(node)
}

/// How to name the host that has made a backup, unless it is this node.
fn other_host(content: &Content, node: &str) -> Option<String> {
    match host_name(content) {
        Some(name) if is_node(&name, node) => None,
        Some(name) => Some(format!("'{name}'")),
        None => Some("an unnamed host".to_owned()),
    }
}

/// The new content and mode of the file with the daemon's options, if the backup has one.
fn options_for(
    content: &Content,
    node: &str,
    out: &mut dyn Write,
) -> Result<Option<(Vec<u8>, u32)>> {
    let path = Path::new(settings::PATH);
    let Some((_, saved, mode)) = host_files(content).find(|(found, ..)| found == path) else {
        return Ok(None);
    };
    let Some(name) = other_host(content, node) else {
        return Ok(Some((saved.to_vec(), mode)));
    };
    let present = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read.with_context(|| format!("cannot read '{}'", path.display()))?,
    };
    let (text, left_out) = settings::from_other_host(saved, &present);
    for line in left_out {
        let line = printable(line.as_bytes());
        writeln!(out, "not applied, since it is the setup of {name}: {line}")?;
    }
    Ok(Some((text.into_bytes(), mode)))
}

/// The setup that a backup has for this node. That of another host is only listed.
fn setup_for(content: &Content, node: &str, present: &Setup, out: &mut dyn Write) -> Result<Setup> {
    let mut setup = Setup::saved(host_files(content));
    if let Some(name) = other_host(content, node) {
        for line in std::mem::take(&mut setup).differences(present) {
            writeln!(out, "not applied, since it is the setup of {name}: {line}")?;
        }
    }
    for note in setup.keep_closed(present) {
        writeln!(out, "{note}")?;
    }
    let mut nodes = MountGroups::nodes(&content.tree);
    setup.settle_kind(nodes.any(|(name, is_plain)| is_plain && name == node.as_bytes()));
    Ok(setup)
}

/// Checks that the backup fits this host, and that the host has nothing to lose. Returns whether it is
/// the backup of a cluster.
fn check(content: &Content, database: &Database) -> Result<bool> {
    if !geteuid().is_root() {
        bail!("only root can: use sudo");
    }
    let saved = |path: &str| {
        let file = content.source.host_files.get(&path.as_bytes()[1..]);
        file.map(|(data, _)| data.clone())
    };
    // A host that is not a member can have the example file of Corosync, but no key.
    let conf = content.tree.file(CONF).or(saved(KEY).and(saved(HOST_FILE)));
    match (&conf, host_name(content)) {
        (Some(_), _) if saved(KEY).is_none() => bail!(
            "it lacks the key of the cluster; use one made by 'pmxcfs backup --full', or see 'All \
             nodes are lost' in backups.md"
        ),
        (Some(conf), _) => confwatch::check(conf, None, &database.node)
            .context("the host needs the name and address of one of the nodes")?,
        (None, Some(name)) if !is_node(&name, &database.node) => {
            bail!(
                "it is the backup of '{name}'; give the host that name with 'hostnamectl set-hostname'"
            )
        }
        (None, _) => {}
    }
    let is_in_use = database.check().is_ok_and(|own| {
        let has_content =
            own.tree.find(CONF).is_some() || own.tree.guests().iter().next().is_some();
        has_content && own.tree.entries() != content.tree.entries()
    });
    if is_in_use {
        bail!(
            "it has guests or is a member of a cluster; use 'pmxcfs replace' to roll its files back, or \
             'pmxcfs restore' for its database alone"
        );
    }
    Ok(conf.is_some())
}

fn install(
    content: &Content,
    setup: &Setup,
    options: Option<&(Vec<u8>, u32)>,
    database: &Database,
    out: &mut dyn Write,
) -> Result<()> {
    fs::create_dir_all(database.dir())?;
    let _lock = database.lock("restore")?;
    let own = setup.files.iter();
    let own = own.map(|(path, (data, mode))| (path.clone(), &data[..], *mode));
    // First, so that no interruption leaves the files of a plain host on a drop-in.
    let options = options.map(|(data, mode)| (PathBuf::from(settings::PATH), &data[..], *mode));
    put_all(own.chain(options), out)?;
    if let Some(kept) = restored::put(database, content, out)? {
        writeln!(out, "the database as it was is in '{}'", kept.display())?;
    }
    put_all(
        host_files(content).filter(|(path, ..)| path.starts_with(COROSYNC)),
        out,
    )
}

fn put_all<'a>(
    files: impl Iterator<Item = (PathBuf, &'a [u8], u32)>,
    out: &mut dyn Write,
) -> Result<()> {
    for (path, data, mode) in files {
        let mode = if path == Path::new(KEY) {
            0o400
        } else {
            mode & 0o644
        };
        put(&path, data, mode, out)
            .with_context(|| format!("cannot write '{}'", path.display()))?;
    }
    Ok(())
}

/// Replaces a file as a whole, and keeps the old one next to it.
fn put(path: &Path, data: &[u8], mode: u32, out: &mut dyn Write) -> Result<()> {
    match fs::read(path) {
        Ok(old) if old == data => return Ok(()),
        Ok(_) => {
            let kept = files::sidecar(path, &format!(".replaced-{}", clock::unix_seconds()));
            fs::copy(path, &kept)?;
            writeln!(out, "the file as it was is '{}'", kept.display())?;
        }
        Err(_) => fs::create_dir_all(files::directory_of(path))?,
    }
    if is_mask(path, data) {
        // As `systemctl mask` does it, but in one step.
        let link = files::sidecar(path, ".new");
        fs::remove_file(&link).ok();
        symlink(NULL, &link)?;
        return Ok(fs::rename(link, path)?);
    }
    Ok(files::replace(path, data, mode)?)
}

fn systemctl(action: &str, units: &[&str]) -> Result<()> {
    let command = [&["systemctl", action], units].concat().join(" ");
    let _waiting = pmxcfs_client::messages::waiting(&format!("'{command}'"));
    let output = Systemctl::new([action].iter().chain(units), PATIENT).output();
    let output = output.with_context(|| format!("cannot run '{command}'"))?;
    io::stderr().write_all(&output.stderr).ok();
    if !output.status.success() {
        let journal = String::from_iter(units.iter().map(|unit| format!(" -u {unit}")));
        bail!("'{command}' failed; 'journalctl{journal}' says why");
    }
    Ok(())
}
