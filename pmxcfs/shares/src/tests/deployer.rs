//! Deploys directories to the share `web` of three fake nodes.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::Result;

use super::nodes::Nodes;
use crate::{
    commands::deploy::{
        self,
        progress::{Ending, look},
        proposal::Proposal,
        switch::switch,
        wanted::Wanted,
    },
    files::remove,
    options::{DeployOptions, Reason},
    records::pointer::Pointer,
    source::Source,
    view::State,
};

/// Begins a command of git that needs no settings of the user.
pub(super) const GIT: &str =
    "git -c user.name=a -c user.email=a@example.org -c protocol.file.allow=always";

pub(super) fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[track_caller]
pub(super) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{text}");
}

pub(super) fn sh(directory: &Path, script: &str) -> String {
    let script = format!("umask 022; {script}");
    let output = Command::new("sh")
        .args(["-ec", &script])
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// All that a copy has to share with its source, as other programs see it.
pub(super) fn describe(directory: &Path) -> String {
    sh(
        directory,
        "find . -name .git -prune -o -printf '%p %y %m %u:%g %l\\n' -type f -exec cksum {} ';' | sort",
    )
}

impl Nodes {
    /// All nodes run a deploy of `old`.
    pub(super) fn deployed() -> Self {
        let mut nodes = Self::serving();
        let options = DeployOptions {
            force: true,
            ..nodes.files("old")
        };
        assert_eq!(nodes.deploy(&options), Ending::Deployed);
        nodes
    }

    /// A new directory whose two files both have this text, so that a mix of two deploys shows.
    pub(super) fn files(&self, text: &str) -> DeployOptions {
        let directory = self.path(&format!("source-{text}"));
        remove(&directory).unwrap();
        fs::create_dir(&directory).unwrap();
        set_mode(&directory, 0o755);
        for name in ["conf", "more"] {
            fs::write(directory.join(name), text).unwrap();
            set_mode(&directory.join(name), 0o644);
        }
        self.options(directory)
    }

    pub(super) fn options(&self, directory: PathBuf) -> DeployOptions {
        DeployOptions {
            name: "web".to_owned(),
            directory,
            dry_run: false,
            diff: false,
            json: false,
            allow: Vec::new(),
            force: false,
            may_close_ssh: false,
            timeout: Duration::ZERO,
            mountpoint: self.path("tree"),
        }
    }

    /// Runs the command on the second node. No watch takes a step meanwhile.
    pub(super) fn command(&mut self, options: &DeployOptions) -> Result<(u8, String)> {
        let mut out = Vec::new();
        let code = deploy::run(
            &self.hosts[1],
            options,
            || Wanted::read(&options.directory),
            &mut out,
        );
        self.note_change();
        Ok((code?, String::from_utf8(out).unwrap()))
    }

    /// The error of a deploy that has changed nothing.
    #[track_caller]
    pub(super) fn refusal(&mut self, options: &DeployOptions) -> String {
        let before = (self.world().records.clone(), describe(&self.path("tree")));
        let error = self.command(options).unwrap_err();
        assert_eq!(
            (self.world().records.clone(), describe(&self.path("tree"))),
            before
        );
        format!("{error:#}")
    }

    pub(super) fn propose(&self, id: usize, options: &DeployOptions) -> Proposal {
        let wanted = Wanted::read(&options.directory).unwrap();
        Proposal::new(&self.hosts[id], options, wanted).unwrap()
    }

    /// The reasons for which a deploy would need consent.
    pub(super) fn reasons(&self, options: &DeployOptions) -> Vec<Reason> {
        self.propose(1, options)
            .plan
            .objections
            .into_keys()
            .collect()
    }

    /// Runs the command with nothing but its options for consent, and lets all nodes take the files.
    #[track_caller]
    pub(super) fn roll_out(&mut self, options: &DeployOptions) -> String {
        let (code, said) = self.command(options).unwrap();
        assert_ne!(code, 1, "{said}");
        self.settle();
        assert_eq!(self.states("web"), [State::Current; 3]);
        said
    }

    /// Replaces the pointer, without consent or the check on the deploying node.
    pub(super) fn begin(&mut self, options: &DeployOptions) -> Pointer {
        let proposal = self.propose(1, options);
        switch(&self.hosts[1], options, &proposal).unwrap();
        self.note_change();
        proposal.pointer
    }

    pub(super) fn ending(&self, deploy: &Pointer) -> Option<Ending> {
        look(&*self.hosts[1].cluster, "web", deploy).unwrap().1
    }

    pub(super) fn deploy(&mut self, options: &DeployOptions) -> Ending {
        let pointer = self.begin(options);
        self.settle();
        self.ending(&pointer).unwrap()
    }

    pub(super) fn pointer(&self) -> Pointer {
        let source = Source::find(&*self.hosts[1].cluster, "web").unwrap();
        source.pointer().unwrap().clone()
    }

    /// All nodes run the deploy with this text, and no unit has ever read the files of two.
    #[track_caller]
    pub(super) fn assert_all_run(&self, text: &str) {
        self.assert_all_have("web", &format!("{text} {text}"));
        for machine in &self.world().machines {
            // Before the first deploy, there was one file, and before the first turn none.
            let read = machine.programs["web.service"].history.iter();
            for read in read.filter(|read| !["", "old"].contains(&read.as_str())) {
                assert!(
                    read.split_once(' ')
                        .is_some_and(|(one, other)| one == other),
                    "{read}"
                );
            }
        }
    }
}
