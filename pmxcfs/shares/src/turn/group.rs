//! The shares of this host that have units in common. Their copies are tried, accepted and put back together.
//!
//! Each share has its own watch, and any of them may take the turn of all. It *claims* the copies for that.
//!
//! Invariant: the copies of a group that are on trial belong to one turn. If nobody has claimed them, that turn was
//! interrupted.

use std::{collections::BTreeSet, fs::File};

use anyhow::{Context as _, Result};

use super::service::Service;
use crate::{
    copy::restricted::RestrictedCopy,
    host::{Host, share::LocalShare},
    say,
};

/// Sorted by name, which is the order in which copies are claimed.
pub(crate) struct Group(pub(crate) Vec<LocalShare>);

impl Group {
    /// A share without a copy is alone, since it cannot wait for others.
    pub(crate) fn of(host: &Host, own: &LocalShare) -> Result<Self> {
        let (mut found, mut rest) = (vec![own.clone()], Vec::new());
        if own.has_copy() {
            for name in host.disk.names()?.iter().filter(|name| **name != own.name) {
                // Its own watch reports settings that cannot be read.
                let settings = host.disk.load(name).ok().flatten();
                rest.extend(settings.map(|settings| LocalShare::new(host, name, settings)));
            }
        }
        while let Some(next) = rest.iter().position(|other| {
            let mut units = found.iter().flat_map(|share| &share.settings.units);
            other.has_copy() && units.any(|unit| other.settings.units.contains(unit))
        }) {
            found.push(rest.swap_remove(next));
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self(found))
    }

    /// The names of all locks that a turn needs.
    pub(crate) fn instances(&self) -> BTreeSet<&str> {
        let shares = self.0.iter();
        shares
            .flat_map(|share| share.settings.instances(&share.name))
            .collect()
    }

    /// Waits until no other process of this host is in a turn with these copies.
    pub(crate) fn claim(&self) -> Result<Claim<'_>> {
        let files = self.claim_files()?;
        files.iter().try_for_each(File::lock)?;
        Ok(Claim {
            group: self,
            _files: files,
        })
    }

    /// Like [`Self::claim`], but returns nothing instead of waiting.
    pub(crate) fn try_claim(&self) -> Result<Option<Claim<'_>>> {
        let files = self.claim_files()?;
        let is_free = files.iter().all(|file| file.try_lock().is_ok());
        Ok(is_free.then_some(Claim {
            group: self,
            _files: files,
        }))
    }

    fn claim_files(&self) -> Result<Vec<File>> {
        self.copies()
            .map(|copy| copy.peek().versions.claim_file())
            .collect()
    }

    fn copies(&self) -> impl Iterator<Item = &RestrictedCopy> {
        self.0.iter().filter_map(|share| share.copy.as_ref())
    }
}

/// The right to change the copies of a group.
pub(crate) struct Claim<'a> {
    group: &'a Group,
    _files: Vec<File>,
}

impl Claim<'_> {
    /// Makes the files on trial the good ones. After a crash, that holds for all copies or for none.
    pub(crate) fn accept(&self, version: u64) -> Result<()> {
        if let Some(first) = self
            .group
            .copies()
            .find(|copy| copy.peek().versions.is_on_trial())
        {
            first.lock()?.versions.note_verdict(version)?;
        }
        self.carry_out_verdict()
    }

    fn carry_out_verdict(&self) -> Result<()> {
        let mut copies = self.group.copies();
        let Some((first, version)) =
            copies.find_map(|copy| Some((copy, copy.peek().versions.verdict()?)))
        else {
            return Ok(());
        };
        for copy in self
            .group
            .copies()
            .filter(|copy| copy.peek().versions.is_on_trial())
        {
            copy.lock()?.versions.accept(version)?;
        }
        Ok(first.lock()?.versions.forget_verdict()?)
    }

    /// Puts the good files back into the copies that are on trial, and returns their shares. The trial lasts, since
    /// the units may still run with its files.
    pub(crate) fn put_back(&self) -> Result<Vec<LocalShare>> {
        self.carry_out_verdict()?;
        // One copy that cannot be written keeps no other from going back.
        let results = Vec::from_iter(self.group.copies().map(|copy| copy.lock()?.put_back()));
        results.into_iter().collect::<Result<()>>()?;
        let shares = self.group.0.iter().filter(|share| share.is_on_trial());
        Ok(shares.cloned().collect())
    }

    /// Returns the copies and their units to the last good files, if a turn has left others there.
    pub(crate) fn go_back(&self, service: &mut Service) -> Result<()> {
        let shares = self.put_back().context("cannot go back")?;
        if shares.is_empty() {
            return Ok(());
        }
        // The mount has only the files that have failed.
        let named = Vec::from_iter(shares.iter().map(|share| share.named_by(share.directory())));
        let recovered = service.with_shares(&named, Service::recover);
        for copy in shares.iter().filter_map(|share| share.copy.as_ref()) {
            copy.lock()?.versions.end_trial()?;
        }
        recovered.context("the previous files are back, but do not work either")?;
        for share in &shares {
            say(&format!(
                "{} has gone back to the previous files",
                share.name
            ));
        }
        Ok(())
    }
}
