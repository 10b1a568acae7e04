//! What `pmxcfs share` does with a directory that has files: the plan for this host, and the first deploy.

use std::{collections::BTreeMap, io::Write, path::Path};

use anyhow::{Result, bail, ensure};
use corosync_os::text;

use super::{
    consent,
    deploy::{
        proposal::{check_followers, form},
        switch::announce,
        wanted::{Origin, Wanted},
    },
};
use crate::{
    copy::edits,
    files::{
        access::check_sealed,
        rules::{RULES_FILE, Rules},
    },
    host::Host,
    options::{Reason, ShareOptions},
    plan::{Facts, Lineage, Plan, plan},
    records::survey::Finding,
    source::{
        Loaded, Source,
        guards::check_contents,
        revision::{
            Revision,
            packed::Packed,
            read::{read, read_rules},
            store::Store,
        },
    },
    view::Snapshot,
};

pub(super) struct Adoption {
    /// The share as the plan has found it.
    pub(super) source: Source,
    /// The first deploy, if the share has no files yet.
    first: Option<Wanted>,
    plan: Plan,
}

impl Adoption {
    pub(super) fn new(host: &Host, options: &ShareOptions, directory: &Path) -> Result<Self> {
        let (cluster, name) = (&*host.cluster, &options.name);
        let source = Source::find(cluster, name)?;
        let is_first =
            options.adopt && matches!(&source, Source::Directory(shared) if !shared.exists());
        // The first turn moves the edits of a copy of the mount aside, as any other does.
        if !options.adopt && source.pointer().is_none() {
            return Ok(Self {
                source,
                first: None,
                plan: Plan::default(),
            });
        }
        let files = match is_first {
            true => {
                let rules = read_rules(directory)?.excluding(&options.exclude)?;
                check_sealed(directory, &rules)?;
                Loaded::Revision(read(directory, &rules)?)
            }
            false => source.load(cluster, name)?,
        };
        let rules = files.rules()?;
        ensure!(
            options.exclude.is_empty() || rules.excluding(&options.exclude)?.text() == rules.text(),
            "{name} has files already, and does not exclude all of that; add it to {RULES_FILE}, and deploy first"
        );
        if options.adopt && !is_first && directory.exists() {
            check_sealed(directory, &rules)?;
        }
        let plan = plan_for_host(host, name, directory, (&files, &rules), is_first)?;
        let first = match files {
            Loaded::Revision(revision) if is_first => {
                check_contents(directory, &revision)?;
                Some(Wanted {
                    revision,
                    rules,
                    origin: Origin::Directory(directory.to_owned(), None),
                })
            }
            _ => None,
        };
        Ok(Self {
            source,
            first,
            plan,
        })
    }

    /// Prints the plan, and fails unless the admin consents to it.
    pub(super) fn confirm(
        &self,
        host: &Host,
        options: &ShareOptions,
        may_ask: bool,
        mut out: &mut dyn Write,
    ) -> Result<()> {
        text::write(&mut out, &self.plan.text())?;
        let is_allowed = |reason| reason != Reason::Edits || options.allows_edits;
        match consent::refusal(host, &self.plan, is_allowed, may_ask)? {
            Some(refusal) => bail!("cannot share {}: {}", options.name, refusal.text),
            None => Ok(()),
        }
    }

    /// Makes the first deploy, if there is one to make. The caller has the share's lock.
    pub(super) fn deploy(&self, host: &Host, name: &str) -> Result<bool> {
        let (cluster, Some(first)) = (&*host.cluster, &self.first) else {
            return Ok(false);
        };
        let snapshot = Snapshot::read(cluster, name)?;
        check_followers(&snapshot, name, &first.revision)?;
        let packed = Packed::new(name, &first.revision, None, form(cluster, &snapshot))?;
        Store::new(cluster, name).save(&packed)?;
        announce(cluster, name, &first.pointer(host, &packed)?).map(|()| true)
    }
}

fn plan_for_host(
    host: &Host,
    name: &str,
    directory: &Path,
    (files, rules): (&Loaded, &Rules),
    is_first: bool,
) -> Result<Plan> {
    let copy = host
        .disk
        .load(name)?
        .and_then(|settings| host.disk.copy(name, &settings));
    let mut inventory = match copy.filter(|copy| copy.versions.has_had_turn()) {
        Some(copy) => copy.inventory(rules)?,
        None => edits::inventory(directory, &files.list(&mut |_, _, _| Ok(()))?, rules)?,
    };
    // An empty directory has nothing to lose, and the rules of a first deploy are the directory's own.
    let is_empty = directory
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_none());
    inventory
        .edits
        .retain(|edit| !(is_empty || is_first && edit.path == RULES_FILE));
    let of_mount;
    let new = match files {
        Loaded::Revision(revision) => revision,
        Loaded::Directory(shared) => {
            // The access rule decides the modes.
            inventory
                .edits
                .iter_mut()
                .for_each(|edit| edit.access = None);
            of_mount = read(shared, rules)?;
            &of_mount
        }
    };
    let none = Revision::default();
    let plan = plan(&Facts {
        old: if is_first { &none } else { new },
        new,
        rules,
        findings: &BTreeMap::from([(host.node.clone(), Finding::Known(inventory))]),
        lineage: &Lineage::Includes,
        are_rules_meant: true,
        with_diff: false,
    });
    match plan.obstacle {
        Some(obstacle) => bail!(obstacle),
        None => Ok(plan),
    }
}
