//! A deploy that is ready to be stored. Nothing here changes the tree or a copy.

use std::{env, path::Path};

use anyhow::{Context as _, Result, bail, ensure};
use corosync_os::text::ShellCommand;
use jiff::Timestamp;
use nix::unistd::{User, geteuid};
use pmxcfs_client::{clock, files::has_private_key, messages::waiting};

use super::checkout;
use crate::{
    files::{Digest, directory::below, walk::is_hidden},
    host::{Host, share::LocalShare},
    options::{DeployOptions, STAY_UP},
    records::pointer::{FORMAT, Pointer, short},
    say,
    source::{
        Source,
        revision::{
            Kind, Revision,
            read::read,
            store::{Packed, Store},
        },
    },
    turn::{group::Group, service::Service},
    view::{Snapshot, State},
};

pub(crate) struct Proposal {
    pub(super) revision: Revision,
    pub(super) packed: Packed,
    pub(crate) pointer: Pointer,
    pub(super) present: Present,
}

/// The share as the deploy has found it.
pub(super) struct Present {
    pub(super) source: Source,
    pub(super) digest: Digest,
    /// Missing if there are no files, or their revision is lost.
    pub(super) revision: Option<Revision>,
}

impl Proposal {
    pub(crate) fn new(host: &Host, options: &DeployOptions) -> Result<Self> {
        let (cluster, name, directory) = (&*host.cluster, &options.name, &options.directory);
        let revision = read_safely(directory)?;
        let source = Source::find(cluster, name)?;
        let digest = source.digest(name)?;
        check_nodes(&Snapshot::read(cluster, name)?, name, &digest)?;
        let (old, salt) = match &source {
            Source::Deployed(pointer) => Store::new(cluster, name).load_if_whole(pointer)?.unzip(),
            Source::Directory(shared) if shared.exists() => (Some(read(shared)?.revision), None),
            Source::Directory(_) | Source::OtherFile(..) => (None, None),
        };
        let packed = Packed::new(&revision, salt)?;
        let commit = checkout::commit(directory);
        let proposal = Self {
            pointer: Pointer {
                is_modified: commit.is_some() && checkout::is_modified(directory),
                commit,
                ..pointer_to(host, &packed)?
            },
            revision,
            packed,
            present: Present {
                source,
                digest,
                revision: old,
            },
        };
        if !options.force {
            proposal.check_nothing_is_lost(directory)?;
        }
        Ok(proposal)
    }

    /// Whether the share has just these files already.
    pub(super) fn is_present(&self) -> bool {
        self.present.digest == self.pointer.digest()
    }

    fn check_nothing_is_lost(&self, directory: &Path) -> Result<()> {
        let shown = directory.display();
        ensure!(
            self.is_present() || !is_bare(&self.revision),
            "'{shown}' has no files, apart from dotfiles; if that is meant, add --force"
        );
        match &self.present.source {
            Source::Directory(shared) => ensure!(
                self.present
                    .revision
                    .as_ref()
                    .is_none_or(|old| old.0.len() == 1),
                "'{}' has files, which a deploy deletes from the mount; see that '{shown}' has all that you need, and add \
                 --force. The history keeps them",
                shared.display()
            ),
            Source::OtherFile(path, why) => bail!(
                "'{}' is a file, but {why}; --force replaces it",
                path.display()
            ),
            Source::Deployed(last) => {
                if let Some(commit) = last
                    .commit
                    .as_ref()
                    .filter(|it| !checkout::includes(directory, it))
                {
                    bail!(
                        "'{shown}' lacks commit {}, which {} has deployed at {}; pull it first, or add --force",
                        short(commit),
                        last.user,
                        last.time
                    );
                }
            }
        }
        Ok(())
    }

    /// Runs the check of this node, if it shares the service. Returns why that rejects the files.
    pub(crate) fn rejection(&self, host: &Host, options: &DeployOptions) -> Result<Option<String>> {
        let name = &options.name;
        if self.is_present() {
            return Ok(None);
        }
        let share = host.disk.load(name)?.map(|settings| LocalShare {
            // The output of a check names the files there.
            shared: options.directory.components().collect(),
            ..LocalShare::new(host, name, settings)
        });
        let Some((share, copy)) = share.as_ref().and_then(|it| Some((it, it.copy.as_ref()?)))
        else {
            say(&format!(
                "this node does not share {name}, so only the turns check the files"
            ));
            return Ok(None);
        };
        share.settings.check_keys(&host.disk, name)?;
        let service = Service::new(host, share.clone(), STAY_UP);
        if !service.has_check()? {
            // Nothing would read the staged files, but this node may lack one of their owners.
            return self.revision.list(&mut |_, _, _| Ok(())).map(|_| None);
        }
        let group = Group::of(host, share)?;
        let turn = waiting(&format!("the end of this node's turn for {name}"));
        let claim = group.claim()?;
        drop(turn);
        // A watch that has just exited leaves that to whoever has the claim.
        claim.put_back()?;
        let staged = copy.lock()?.stage(|visit| self.revision.list(visit));
        let checked = staged.map(|_| service.check());
        copy.lock()?.discard_staged()?;
        Ok(checked?.err().map(|error| format!("{error:#}")))
    }
}

/// Reads a directory, says what a copy cannot have, and refuses a key that a copy would give away.
pub(super) fn read_safely(directory: &Path) -> Result<Revision> {
    let found = read(directory)?;
    let members = &found.revision.0;
    let is_open = |path: &Path| members.get(path).is_some_and(|it| it.mode & 0o001 != 0);
    for (path, member) in members {
        let is_public = member.mode & 0o004 != 0 && path.ancestors().skip(1).all(is_open);
        let path = below(directory, path);
        ensure!(
            !(is_public && member.kind == Kind::File && has_private_key(&member.data)),
            "all users could read the private key in '{}'; run {}",
            path.display(),
            ShellCommand::new("chmod o-r").arg(&path)
        );
    }
    if let Some(first) = found.sealed.first() {
        let more = match found.sealed.len() - 1 {
            0 => String::new(),
            more => format!(" (and {more} more)"),
        };
        say(&format!(
            "note: '{}'{more} gets a stricter mode or owner: a copy has no set-ID bits, only the owner writes a \
             file, and only root a directory",
            below(directory, first).display()
        ));
    }
    Ok(found.revision)
}

fn is_bare(revision: &Revision) -> bool {
    let mut members = revision.0.iter();
    members.all(|(path, member)| member.kind == Kind::Directory || is_hidden(path))
}

/// The pointer of a revision that this user deploys now.
pub(super) fn pointer_to(host: &Host, packed: &Packed) -> Result<Pointer> {
    let own = || Some(User::from_uid(geteuid()).ok()??.name);
    let time = Timestamp::from_second(clock::unix_seconds().try_into()?);
    Ok(Pointer {
        format: FORMAT,
        revision: packed.hash.clone(),
        size: packed.bytes.len(),
        commit: None,
        is_modified: false,
        user: env::var("SUDO_USER").ok().or_else(own).unwrap_or_default(),
        node: host.node.clone(),
        time: time
            .context("the clock is wrong")?
            .strftime("%FT%TZ")
            .to_string(),
    })
}

/// Fails unless the files would reach a node now, and all others later.
pub(super) fn check_nodes(snapshot: &Snapshot, name: &str, files: &Digest) -> Result<()> {
    let view = snapshot.view_of(files);
    let share = ShellCommand::new("pmxcfs share")
        .arg(name)
        .words("DIRECTORY");
    ensure!(
        view.is_shared(),
        "no node shares '{name}'; 'pmxcfs shares' lists the services, and {share} adds one"
    );
    check_followers(snapshot, name)?;
    ensure!(
        view.nodes
            .iter()
            .any(|node| !matches!(node.state, State::NotShared | State::Offline)),
        "all nodes that share it are offline; start one"
    );
    Ok(())
}

/// Fails if a node would take the pointer for the service's files.
pub(super) fn check_followers(snapshot: &Snapshot, name: &str) -> Result<()> {
    let share = ShellCommand::new("pmxcfs share")
        .arg(name)
        .words("DIRECTORY");
    let unshare = ShellCommand::new("pmxcfs unshare").arg(name);
    for (node, report) in snapshot.reports() {
        ensure!(
            report.copy.is_some(),
            "the service on {node} reads the mount, where a deploy leaves no files; run {share} there, or {unshare}"
        );
    }
    Ok(())
}
