//! One share, as this host has it.

use std::{path::PathBuf, sync::Arc};

use anyhow::{Result, bail, ensure};
use corosync_os::text::ShellCommand;

use super::{Host, settings::Settings};
use crate::{
    cluster::members::{Members, Presence},
    copy::{LocalCopy, Staged, Version, restricted::RestrictedCopy},
    files::{Digest, Listing},
    records::{Records, Reported},
    source::{self, Kind, Source},
};

#[derive(Clone, Debug)]
pub(crate) struct LocalShare {
    pub(crate) name: String,
    pub(crate) settings: Settings,
    /// The directory in the mount, or the pointer in its place.
    pub(crate) shared: PathBuf,
    pub(crate) records: Records,
    pub(crate) copy: Option<RestrictedCopy>,
}

impl LocalShare {
    pub(crate) fn new(host: &Host, name: &str, settings: Settings) -> Self {
        Self {
            name: name.to_owned(),
            shared: host.cluster.shared(name),
            records: Records::new(name),
            copy: host.disk.copy(name, &settings).map(RestrictedCopy::new),
            settings,
        }
    }

    /// Unlike [`Self::kind`], this does not touch the mount.
    pub(crate) fn has_copy(&self) -> bool {
        self.copy.is_some()
    }

    pub(crate) fn kind(&self) -> Kind {
        Kind::find(&self.shared, self.has_copy())
    }

    /// The same share, for messages that name its files by their paths in `directory`.
    pub(crate) fn named_by(&self, directory: PathBuf) -> Self {
        Self {
            shared: directory,
            ..self.clone()
        }
    }

    /// Where the units read the files.
    pub(crate) fn directory(&self) -> PathBuf {
        self.settings
            .directory
            .as_ref()
            .unwrap_or(&self.shared)
            .clone()
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.copy
            .as_ref()
            .is_some_and(|copy| copy.peek().versions.is_on_trial())
    }

    /// Whether this node may take files that it cannot try, because none of its units runs: once a node that runs the
    /// service has accepted them, or if no connected node runs it.
    pub(crate) fn may_take_untried(
        &self,
        host: &Host,
        members: &Members,
        files: &Digest,
    ) -> Result<bool> {
        let Some(copy) = &self.copy else {
            return Ok(false);
        };
        // The service may be unable to start without its first files.
        if copy.peek().versions.good_before().is_none() {
            return Ok(true);
        }
        let mut running = self
            .records
            .reports_without(&*host.cluster, members, &host.node)?;
        running.retain(|(_, report)| report.may_run());
        let is_accepted = running.iter().any(|(_, report)| {
            report.state == Reported::Up && report.files.as_ref() == Some(files)
        });
        Ok(is_accepted
            || running
                .iter()
                .all(|(node, _)| members.presence(node) != Presence::Connected))
    }

    /// Fails if another user can replace the copy.
    pub(crate) fn check_place(&self) -> Result<()> {
        let copy = self.copy.as_ref();
        copy.map_or(Ok(()), |copy| copy.peek().check_place().map(drop))
    }

    /// Fails if the admin has to do something before a turn is possible.
    pub(crate) fn check_usable(&self, host: &Host) -> Result<()> {
        self.settings.check_keys(&host.disk, &self.name)?;
        self.check_place()?;
        match self.source(host)? {
            source if self.has_copy() => source.check_usable(&*host.cluster, &self.name),
            Source::Deployed(_) => bail!(
                "{} is deployed, so its files are not in the mount; give it a copy with {}",
                self.name,
                ShellCommand::new("pmxcfs share")
                    .arg(&self.name)
                    .words("DIRECTORY")
            ),
            Source::Directory(_) | Source::OtherFile(..) => Ok(()),
        }
    }

    pub(crate) fn source(&self, host: &Host) -> Result<Source> {
        Source::find(&*host.cluster, &self.name)
    }

    /// The files of the directory in the mount as they are.
    pub(crate) fn listing(&self, host: &Host) -> Result<Listing> {
        let listing = Listing::read_shared(&self.shared, &mut |_, _, _| Ok(()))?;
        // Without the mount, all files would seem to be gone.
        ensure!(
            host.cluster.check_mounted().is_ok(),
            "pve-cluster has stopped"
        );
        Ok(listing)
    }

    pub(crate) fn digest(&self, host: &Host) -> Result<Digest> {
        Ok(match self.source(host)?.pointer() {
            Some(pointer) => pointer.digest(),
            None => self.listing(host)?.digest(&self.name),
        })
    }

    /// Stages the current files. Also returns their digest.
    pub(crate) fn stage(&self, host: &Host, copy: &LocalCopy) -> Result<(Digest, Staged)> {
        let source = self.source(host)?;
        let files = source.load(&*host.cluster, &self.name)?;
        let rules = files.rules()?;
        copy.create_missing(&rules)?;
        copy.versions.settle_edits(|good| {
            Ok(source::history(&*host.cluster, &self.name)?.has_worked(good))
        })?;
        let staged = copy.versions.stage(&rules, |visit| files.list(visit))?;
        let digest = match source.pointer() {
            Some(pointer) => pointer.digest(),
            None => staged.files.digest(&self.name),
        };
        Ok((digest, staged))
    }

    /// The good files, if the shared ones have this digest, and a turn has accepted just them.
    pub(crate) fn accepted(&self, host: &Host, files: &Digest) -> Result<Option<Arc<Version>>> {
        let Some(copy) = &self.copy else {
            return Ok(None);
        };
        // The local disk is the quicker one to ask.
        let Some(good) = copy.lock()?.versions.accepted(&self.name, files)? else {
            return Ok(None);
        };
        let is_present = match self.source(host)?.pointer() {
            Some(pointer) => pointer.digest() == *files,
            None => !files.is_revision() && self.listing(host)? == good.files,
        };
        Ok(is_present.then_some(good))
    }
}
