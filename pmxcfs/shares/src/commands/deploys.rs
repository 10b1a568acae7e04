//! `pmxcfs deploys`: lists the deploys of a share, and compares, fetches or returns to one of them.

use std::{
    fs::{DirBuilder, Permissions},
    io::Write,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::Path,
};

use anyhow::{Context as _, Result, bail, ensure};
use corosync_os::text::{self, ShellCommand, counted};
use serde::Serialize;
use serde_json::Value;

use super::deploy::{
    run_as_command,
    wanted::{Origin, Wanted},
};
use crate::{
    cluster::{Cluster, Mounted},
    files::{Content, directory::Directory},
    host::Host,
    in_one_line,
    options::DeploysAction,
    plan::changes::{self, Change},
    records::{
        history::{Entry, History},
        pointer::{Pointer, short},
    },
    source::{
        self, Source,
        revision::{Revision, store::Store},
    },
};

/// Returns the exit code.
///
/// # Errors
/// If the share has no such deploy, its files are no longer stored, or an undo is refused.
pub fn deploys(
    mountpoint: &Path,
    name: &str,
    action: &DeploysAction,
    out: &mut dyn Write,
) -> Result<u8> {
    run(&Host::real(mountpoint)?, name, action, out).map_err(in_one_line)
}

pub(crate) fn run(
    host: &Host,
    name: &str,
    action: &DeploysAction,
    mut out: &mut dyn Write,
) -> Result<u8> {
    let read = || Deploys::read(&*host.cluster, name);
    let text = match action {
        DeploysAction::List { json: true } => serde_json::to_string(&read()?.list()?)? + "\n",
        DeploysAction::List { json: false } => list_text(&read()?.list()?),
        DeploysAction::Diff {
            number,
            contents,
            json,
        } => {
            let changes = read()?.changes(*number, *contents)?;
            match json {
                true => serde_json::to_string(&changes)? + "\n",
                false => format!(
                    "{}{}\n",
                    String::from_iter(changes.iter().map(Change::text)),
                    counted(changes.len(), "change")
                ),
            }
        }
        DeploysAction::Get { number, directory } => read()?.get(*number, directory)?,
        DeploysAction::Undo { number, options } => {
            return run_as_command(host, options, || read()?.earlier(*number), out);
        }
    };
    match action {
        // JSON has its own escapes.
        DeploysAction::List { json: true } | DeploysAction::Diff { json: true, .. } => {
            out.write_all(text.as_bytes())?
        }
        _ => text::write(&mut out, &text)?,
    }
    Ok(0)
}

/// What `pmxcfs deploys NAME --json` prints, or with a number, `pmxcfs deploys diff NAME NUMBER --json`.
///
/// # Errors
/// If the share has no such deploy, or the tree cannot be read.
pub fn deploys_as_json(mountpoint: &Path, name: &str, number: Option<u64>) -> Result<Value> {
    let cluster = Mounted::new(mountpoint);
    let deploys = Deploys::read(&cluster, name)?;
    Ok(match number {
        Some(_) => serde_json::to_value(deploys.changes(number, false)?)?,
        None => serde_json::to_value(deploys.list()?)?,
    })
}

#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    entry: Entry,
    /// Whether the share has this deploy now.
    is_present: bool,
    /// Whether an undo would return to it.
    is_previous: bool,
    is_stored: bool,
}

fn list_text(list: &[Listed]) -> String {
    let mut rows =
        vec![["number", "time", "user", "node", "commit", "result", "note"].map(String::from)];
    for Listed {
        entry: Entry {
            number,
            deploy,
            result,
        },
        is_present,
        is_stored,
        ..
    } in list
    {
        let modified = if deploy.is_modified { "+" } else { "" };
        let commit = deploy
            .commit
            .as_deref()
            .map_or("-".to_owned(), |it| format!("{}{modified}", short(it)));
        let notes = [
            is_present.then(|| "current".to_owned()),
            deploy
                .restores
                .map(|number| format!("has the files of {number}")),
            (!is_stored).then(|| "no longer stored".to_owned()),
        ];
        let Pointer {
            time, user, node, ..
        } = deploy.clone();
        let (result, notes) = (
            format!("{result:?}").to_lowercase(),
            Vec::from_iter(notes.into_iter().flatten()),
        );
        rows.push([
            number.to_string(),
            time,
            user,
            node,
            commit,
            result,
            notes.join(", "),
        ]);
    }
    text::table(rows, &[])
}

pub(crate) struct Deploys<'a> {
    name: &'a str,
    store: Store<'a>,
    history: History,
    present: Option<Pointer>,
}

impl<'a> Deploys<'a> {
    pub(crate) fn read(cluster: &'a dyn Cluster, name: &'a str) -> Result<Self> {
        ensure!(
            !name.is_empty() && !name.contains('/') && !name.starts_with('.'),
            "'{name}' is not the name of a share"
        );
        let history = source::history(cluster, name)?;
        ensure!(
            !history.deploys.is_empty(),
            "'{name}' has no deploys; 'pmxcfs shares' lists the services"
        );
        Ok(Self {
            name,
            store: Store::new(cluster, name),
            history,
            present: Source::find(cluster, name)?.pointer().cloned(),
        })
    }

    fn present(&self) -> Option<&Entry> {
        self.history.entry_of(self.present.as_ref()?)
    }

    fn previous(&self) -> Option<&Entry> {
        self.history.undo_target(self.present.as_ref()?)
    }

    fn list(&self) -> Result<Vec<Listed>> {
        let (stored, present, previous) = (self.store.hashes()?, self.present(), self.previous());
        let listed = |entry: &Entry| Listed {
            is_present: Some(entry) == present,
            is_previous: Some(entry) == previous,
            is_stored: stored.contains(&entry.deploy.revision),
            entry: entry.clone(),
        };
        Ok(self.history.deploys.iter().map(listed).collect())
    }

    /// `lack` says what the share does not have if there is no `default`.
    fn choose<'s>(
        &'s self,
        number: Option<u64>,
        default: Option<&'s Entry>,
        lack: &str,
    ) -> Result<&'s Entry> {
        let list = ShellCommand::new("pmxcfs deploys").arg(self.name);
        let (entry, lack) = match number {
            Some(number) => (self.history.numbered(number), format!("deploy {number}")),
            None => (default, lack.to_owned()),
        };
        entry.with_context(|| format!("{} has no {lack}; see {list}", self.name))
    }

    fn load(&self, entry: &Entry) -> Result<Revision> {
        let stored = self
            .store
            .load_if_whole(&entry.deploy)?
            .map(|(revision, _)| revision);
        stored.with_context(|| format!("the files of deploy {} are no longer stored", entry.number))
    }

    /// Against the last good deploy before it.
    fn changes(&self, number: Option<u64>, with_diff: bool) -> Result<Vec<Change>> {
        let entry = self.choose(number, self.history.deploys.last(), "deploy")?;
        let before = self.history.good().find(|good| good.number < entry.number);
        let (old, new) = (
            before.map(|before| self.load(before)).transpose()?,
            self.load(entry)?,
        );
        Ok(changes::between(
            &old.unwrap_or_default(),
            &new,
            &new.rules()?,
            with_diff,
        ))
    }

    pub(crate) fn earlier(&self, number: Option<u64>) -> Result<Wanted> {
        let entry = self.choose(number, self.previous(), "earlier deploy that has worked")?;
        let revision = self.load(entry)?;
        Ok(Wanted {
            rules: revision.rules()?,
            revision,
            origin: Origin::Earlier(entry.clone()),
        })
    }

    /// Returns the line for the user.
    fn get(&self, number: Option<u64>, directory: &Path) -> Result<String> {
        let entry = self.choose(number, self.present(), "current deploy")?;
        let (revision, shown) = (self.load(entry)?, directory.display());
        // First, since this node may lack an owner.
        let files = revision.list(&mut |_, _, _| Ok(()))?;
        match directory.read_dir().map(|mut entries| entries.next()) {
            Ok(Some(_)) => bail!("'{shown}' is not empty; use a new directory"),
            Ok(None) => {}
            Err(_) => (DirBuilder::new().mode(0o700).create(directory))
                .with_context(|| format!("cannot create '{shown}'"))?,
        }
        let write = || {
            let top = Directory::open(directory)?;
            // Until all is written, no other user can change anything in it.
            let (own, closed) = (files.0[Path::new("")].access, top.file("".as_ref())?);
            own.apply(&closed)?;
            closed.set_permissions(Permissions::from_mode(0o700))?;
            for ((path, entry), member) in files.0.iter().zip(revision.0.values()).skip(1) {
                match entry.content {
                    Content::Link(_) => top.create_link(path, &member.data)?,
                    Content::Directory => top
                        .create_dir(path)
                        .and_then(|()| entry.access.apply(&top.file(path)?))?,
                    Content::File(_) | Content::Foreign => {
                        let mut file = top.create_file(path)?;
                        file.write_all(&member.data)?;
                        entry.access.apply(&file)?;
                    }
                }
            }
            own.apply(&closed)
        };
        write().with_context(|| format!("cannot write '{shown}'"))?;
        Ok(format!(
            "'{}' has the files of deploy {}\n",
            text::one_line(&shown.to_string()),
            entry.number
        ))
    }
}
