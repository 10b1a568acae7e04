//! A deploy that is ready to be stored, with its plan. Nothing here changes a share or a copy.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Result, bail, ensure};
use corosync_os::text::ShellCommand;
use pmxcfs_client::messages::waiting;

use super::wanted::{Origin, Wanted};
use crate::{
    cluster::{Cluster, take_lock},
    files::{
        Digest,
        rules::{RULES_FILE, Rules},
    },
    host::{Host, share::LocalShare},
    options::{DeployOptions, Reason, STAY_UP},
    plan::{Facts, Lineage, Plan, plan},
    records::{
        Reported,
        pointer::{Pointer, short},
        survey::Finding,
    },
    say,
    source::{
        self, Source,
        guards::doomed_links,
        revision::{
            Revision,
            packed::{Form, Packed},
            read::read,
            store::Store,
        },
    },
    turn::{group::Group, service::Service},
    view::{Snapshot, State},
};

pub(crate) struct Proposal {
    pub(super) wanted: Wanted,
    pub(super) packed: Packed,
    pub(crate) pointer: Pointer,
    pub(super) present: Present,
    pub(crate) plan: Plan,
    /// What the admin should know, although it stops nothing.
    pub(super) notes: Vec<String>,
}

/// The share as the deploy has found it.
pub(super) struct Present {
    pub(super) source: Source,
    pub(super) digest: Digest,
    /// Missing if there are no files, or their revision is lost.
    pub(super) revision: Option<Revision>,
}

impl Proposal {
    pub(crate) fn new(host: &Host, options: &DeployOptions, wanted: Wanted) -> Result<Self> {
        let (cluster, name) = (&*host.cluster, &options.name);
        let snapshot = Snapshot::read(cluster, name)?;
        check_nodes(&snapshot, name, &wanted.revision)?;
        let findings = survey(host, name, &wanted.rules)?;
        let source = Source::find(cluster, name)?;
        let digest = source.digest(name)?;
        let (old, salt) = match &source {
            Source::Deployed(pointer) => Store::new(cluster, name).load_if_whole(pointer)?.unzip(),
            Source::Directory(shared) if shared.exists() => {
                (Some(read(shared, &Rules::default())?), None)
            }
            Source::Directory(_) | Source::OtherFile(..) => (None, None),
        };
        let packed = Packed::new(name, &wanted.revision, salt, form(cluster, &snapshot))?;
        let pointer = wanted.pointer(host, &packed)?;
        let mut plan = plan(&Facts {
            old: old.as_ref().unwrap_or(&Revision::default()),
            new: &wanted.revision,
            rules: &wanted.rules,
            findings: &findings,
            lineage: &lineage(host, name, &wanted.origin, &pointer, source.pointer())?,
            are_rules_meant: matches!(wanted.origin, Origin::Directory(..)),
            with_diff: options.diff,
        });
        if let Some(obstacle) = plan.obstacle {
            bail!(obstacle);
        }
        match &source {
            Source::Directory(shared) if old.as_ref().is_some_and(|old| old.0.len() > 1) => plan
                .object(
                    Reason::Mount,
                    format!(
                        "'{}' has files, which a deploy deletes from the mount",
                        shared.display()
                    ),
                ),
            Source::OtherFile(path, why) => plan.object(
                Reason::Mount,
                format!("'{}' is a file, but {why}", path.display()),
            ),
            Source::Directory(_) | Source::Deployed(_) => {}
        }
        Ok(Self {
            notes: notes(&snapshot, &wanted),
            wanted,
            packed,
            pointer,
            present: Present {
                source,
                digest,
                revision: old,
            },
            plan,
        })
    }

    /// Whether the share has just these files already.
    pub(super) fn is_present(&self) -> bool {
        self.present.digest == self.pointer.digest()
    }

    /// Runs the check of this node, if it shares the service. Returns why that rejects the files.
    pub(crate) fn rejection(&self, host: &Host, options: &DeployOptions) -> Result<Option<String>> {
        let name = &options.name;
        if self.is_present() {
            return Ok(None);
        }
        let share = host
            .disk
            .load(name)?
            .map(|settings| LocalShare::new(host, name, settings));
        let Some((share, copy)) = share.as_ref().and_then(|it| Some((it, it.copy.as_ref()?)))
        else {
            say(&format!(
                "this node does not share {name}, so only the turns check the files"
            ));
            return Ok(None);
        };
        share.settings.check_keys(&host.disk, name)?;
        // The output of a check names the files where the admin has to correct them.
        let named = match self.wanted.origin {
            Origin::Directory(..) => options.directory.components().collect(),
            Origin::Earlier(_) => share.directory(),
        };
        let service = Service::new(host, share.named_by(named), STAY_UP);
        let Wanted {
            revision, rules, ..
        } = &self.wanted;
        if !service.has_check()? {
            // Nothing would read the staged files, but this node may lack one of their owners.
            return revision.check_owners().map(|()| None);
        }
        let group = Group::of(host, share)?;
        let turn = waiting(&format!("the end of this node's turn for {name}"));
        let claim = group.claim()?;
        drop(turn);
        // A watch that has just exited leaves that to whoever has the claim.
        claim.put_back()?;
        let staged = copy.lock().and_then(|copy| {
            let mut staged = copy.versions.stage(rules, |visit| revision.list(visit))?;
            match rules.has_exclusions() {
                true => copy.lend_excluded(&mut staged),
                false => Ok(()),
            }
        });
        let checked = staged.map(|()| service.check());
        copy.lock()?.versions.discard_staged()?;
        Ok(checked?.err().map(|error| format!("{error:#}")))
    }
}

/// The form of a revision that all nodes can read. One that does not share the service may still deploy it.
pub(crate) fn form(cluster: &dyn Cluster, snapshot: &Snapshot) -> Form {
    // The watches have learned rules and chunks in the same release.
    let has_old_watch = snapshot.reports().any(|(_, report)| !report.knows_rules);
    match has_old_watch || cluster.releases().contains("0.1.7") {
        true => Form::Pieces,
        false => Form::Chunks,
    }
}

/// What each connected node has on its disk.
fn survey(host: &Host, name: &str, rules: &Rules) -> Result<BTreeMap<String, Finding>> {
    let cluster = &*host.cluster;
    // With the lock, no node is in a turn. A dry run also works without quorum.
    let locks = cluster
        .check_writable()
        .ok()
        .map(|()| take_lock(cluster, name))
        .transpose()?;
    let (snapshot, mut asked, mut findings) =
        (Snapshot::read(cluster, name)?, Vec::new(), BTreeMap::new());
    for (node, report) in snapshot.connected_reports() {
        if report.answers_surveys && report.state != Reported::Unwatched && locks.is_some() {
            asked.push(node);
        } else if let Some(path) = &report.edited {
            let why = format!("it has reported one in '{path}', and cannot be asked for details");
            findings.insert(node.to_owned(), Finding::Unknown(why));
        }
    }
    if !asked.is_empty() {
        findings.extend(host.surveyor.survey(name, rules, &asked)?);
    }
    Ok(findings)
}

/// What is known about whether the files of `own` include those of the `last` deploy.
fn lineage(
    host: &Host,
    name: &str,
    origin: &Origin,
    own: &Pointer,
    last: Option<&Pointer>,
) -> Result<Lineage> {
    let (Origin::Directory(directory, checkout), Some(last)) =
        (origin, last.filter(|last| last.revision != own.revision))
    else {
        return Ok(Lineage::Includes);
    };
    let in_git = checkout
        .as_ref()
        .zip(last.commit.as_ref())
        .filter(|_| !last.is_modified)
        .and_then(|(checkout, commit)| Some((checkout.includes(commit)?, short(commit))));
    if let Some((false, commit)) = in_git {
        let (directory, Pointer { user, time, .. }) = (directory.display(), last);
        return Ok(Lineage::Lacks(format!(
            "'{directory}' lacks commit {commit}, which {user} has deployed at {time}"
        )));
    }
    let history = source::history(&*host.cluster, name)?;
    // An undo happens in the cluster alone, so neither git nor the directory knows of it.
    if (in_git.is_some() || own.has_same_origin(last)) && !history.has_returned_to(last) {
        return Ok(Lineage::Includes);
    }
    let previous = history
        .entry_of(last)
        .and_then(|entry| history.before(entry));
    // Others may have changed one file several times since this directory was last deployed.
    let base = history
        .good()
        .find(|entry| own.has_same_origin(&entry.deploy));
    let mut earlier = Vec::new();
    for entry in previous
        .into_iter()
        .chain(base.filter(|base| Some(*base) != previous))
    {
        let stored = Store::new(&*host.cluster, name).load_if_whole(&entry.deploy)?;
        earlier.extend(stored.map(|(revision, _)| revision));
    }
    Ok(Lineage::Unknown {
        last: last.describe(),
        earlier,
    })
}

fn notes(snapshot: &Snapshot, wanted: &Wanted) -> Vec<String> {
    let copy = snapshot
        .reports()
        .find_map(|(_, report)| report.copy.as_ref());
    let (Origin::Directory(directory, _), Some(copy)) = (&wanted.origin, copy) else {
        return Vec::new();
    };
    let note = |link: &Path| {
        let target = fs::read_link(directory.join(link)).unwrap_or_default();
        format!(
            "the link '{}' works here, but a copy will not find '{}'",
            link.display(),
            target.display()
        )
    };
    doomed_links(directory, &wanted.revision, copy)
        .into_iter()
        .map(note)
        .collect()
}

/// Fails unless the files would reach a node now, and all others later.
pub(super) fn check_nodes(snapshot: &Snapshot, name: &str, revision: &Revision) -> Result<()> {
    // Who shares the service does not depend on the files.
    let view = snapshot.view_of(&Digest::default());
    let share = ShellCommand::new("pmxcfs share")
        .arg(name)
        .words("DIRECTORY");
    ensure!(
        view.is_shared(),
        "no node shares '{name}'; 'pmxcfs shares' lists the services, and {share} adds one"
    );
    check_followers(snapshot, name, revision)?;
    ensure!(
        view.nodes
            .iter()
            .any(|node| !matches!(node.state, State::NotShared | State::Offline)),
        "all nodes that share it are offline; start one"
    );
    Ok(())
}

/// Fails if a node would take the pointer for the service's files, or does not know their rules.
pub(crate) fn check_followers(snapshot: &Snapshot, name: &str, revision: &Revision) -> Result<()> {
    let share = ShellCommand::new("pmxcfs share")
        .arg(name)
        .words("DIRECTORY");
    let unshare = ShellCommand::new("pmxcfs unshare").arg(name);
    for (node, report) in snapshot.reports() {
        ensure!(
            report.copy.is_some(),
            "the service on {node} reads the mount, where a deploy leaves no files; run {share} there, or {unshare}"
        );
        ensure!(
            report.knows_rules || !revision.has_rules(),
            "{node} runs a release that does not know {RULES_FILE}; upgrade it, or run {unshare} there"
        );
    }
    Ok(())
}
