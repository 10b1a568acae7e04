//! The list of deploys, the ways back, and which revisions stay.

use std::{fs, path::PathBuf};

use anyhow::Result;
use serde_json::Value;

use super::{
    deployer::{assert_has, describe, sh},
    nodes::Nodes,
};
use crate::{
    commands::{
        deploy,
        deploys::{self, Deploys},
        retention,
    },
    options::{DeployOptions, DeploysAction, Reason},
    records::Records,
};

impl Nodes {
    fn deploys(&self, action: &DeploysAction) -> Result<String> {
        let mut out = Vec::new();
        deploys::run(&self.hosts[1], "web", action, &mut out)?;
        Ok(String::from_utf8(out).unwrap())
    }

    pub(super) fn get(&self, name: &str, number: Option<u64>) -> PathBuf {
        let directory = self.path(name);
        self.deploys(&DeploysAction::Get {
            number,
            directory: directory.clone(),
        })
        .unwrap();
        directory
    }

    /// The result of each deploy, with a star for the present one.
    fn results(&self) -> String {
        let list: Vec<Value> =
            serde_json::from_str(&self.deploys(&DeploysAction::List { json: true }).unwrap())
                .unwrap();
        let word = |it: &Value| {
            format!(
                "{}{}",
                it["result"].as_str().unwrap(),
                if it["is_present"] == true { "*" } else { "" }
            )
        };
        Vec::from_iter(list.iter().map(word)).join(" ")
    }

    pub(super) fn undo(&mut self, number: Option<u64>, allow: &[Reason]) -> Result<()> {
        let (host, options) = (
            &self.hosts[1],
            DeployOptions {
                allow: allow.to_vec(),
                ..self.options(PathBuf::new())
            },
        );
        let wanted = || Deploys::read(&*host.cluster, "web")?.earlier(number);
        deploy::run(host, &options, wanted, &mut Vec::new())?;
        self.note_change();
        self.settle();
        Ok(())
    }
}

#[test]
fn list_has_each_deploy_once_with_its_result() {
    let mut nodes = Nodes::deployed();
    // The first one has the files of the mount.
    assert_eq!(nodes.results(), "deployed deployed*");
    for text in ["old", "wrong"] {
        nodes.deploy(&nodes.files(text));
    }
    assert_eq!(nodes.results(), "deployed deployed* failed");
    nodes.begin(&nodes.files("overtaken"));
    nodes.begin(&nodes.files("new"));
    assert_eq!(nodes.results(), "deployed deployed failed replaced open*");
    nodes.settle();
    assert_eq!(
        nodes.results(),
        "deployed deployed failed replaced deployed*"
    );
    let diff = |number, contents| {
        nodes.deploys(&DeploysAction::Diff {
            number,
            contents,
            json: false,
        })
    };
    assert_eq!(
        diff(None, false).unwrap(),
        "write   conf\nwrite   more\n2 changes\n"
    );
    assert_has(&diff(Some(3), true).unwrap(), "+wrong");
    assert_has(
        &diff(Some(9), false).unwrap_err().to_string(),
        "web has no deploy 9",
    );
}

#[test]
fn list_catches_up_with_a_restore_and_a_release_that_keeps_none() {
    let mut nodes = Nodes::deployed();
    let (cluster, slot) = (
        nodes.hosts[1].cluster.clone(),
        Records::new("web").history(),
    );
    let (pointer, stored) = (
        fs::read_to_string(nodes.path("tree/web")).unwrap(),
        slot.read(&*cluster).unwrap().unwrap(),
    );
    nodes.deploy(&nodes.files("new"));
    slot.write(&*cluster, &stored).unwrap();
    assert_eq!(nodes.results(), "deployed deployed deployed*");
    nodes.deploy(&nodes.files("later"));
    nodes.save("web", &pointer);
    assert_eq!(
        nodes.results(),
        "deployed deployed deployed deployed deployed*"
    );
}

#[test]
fn list_keeps_a_failure_that_a_release_without_one_has_set_back() {
    let mut nodes = Nodes::deployed();
    let (cluster, records) = (nodes.hosts[1].cluster.clone(), Records::new("web"));
    let stored = records.history().read(&*cluster).unwrap().unwrap();
    nodes.deploy(&nodes.files("wrong"));
    records.history().write(&*cluster, &stored).unwrap();
    nodes.round(&[0]);
    // Its next deploy replaces that record.
    records.last_deploy().remove(&*cluster).unwrap();
    assert_eq!(nodes.results(), "deployed deployed* failed");
}

#[test]
fn undo_skips_failures_goes_further_each_time_and_opens_nothing() {
    let mut nodes = Nodes::deployed();
    let first = nodes.files("first");
    sh(&first.directory, "echo 'conf 0644' >.pmxcfs-deploy");
    nodes.deploy(&first);
    for text in ["second", "wrong", "third"] {
        let options = nodes.files(text);
        sh(&options.directory, "chmod 600 conf");
        nodes.deploy(&options);
    }
    nodes.undo(None, &[]).unwrap();
    nodes.assert_all_run("second");
    assert_has(
        &nodes.undo(None, &[]).unwrap_err().to_string(),
        "more users could read 'conf'",
    );
    nodes.undo(None, &[Reason::Readers]).unwrap();
    nodes.assert_all_run("first");
    assert_has(
        &nodes.deploys(&DeploysAction::List { json: false }).unwrap(),
        "deployed  current, has the files of 3\n",
    );
    nodes.undo(Some(5), &[]).unwrap();
    nodes.assert_all_run("first");
}

#[test]
fn fetched_files_equal_the_copy_and_overwrite_nothing() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    sh(
        &options.directory,
        "mkdir -m 700 keys; touch keys/a; chmod 600 more; ln -s keys/a link; chmod 751 .",
    );
    nodes.deploy(&options);
    let directory = nodes.get("fetched", None);
    assert_eq!(describe(&directory), describe(&options.directory));
    assert_eq!(sh(&nodes.get("earlier", Some(2)), "cat conf"), "old");
    let again = nodes.deploys(&DeploysAction::Get {
        number: Some(2),
        directory,
    });
    assert_has(&again.unwrap_err().to_string(), "is not empty");
}

#[test]
fn forget_deletes_all_but_the_present_revision_once_the_deploy_has_ended() {
    let mut nodes = Nodes::deployed();
    let cluster = nodes.hosts[1].cluster.clone();
    nodes.deploy(&nodes.files("secret"));
    nodes.begin(&nodes.files("new"));
    retention::forget(&*cluster, "web", false).unwrap_err();
    nodes.settle();
    let has_secret = |nodes: &Nodes| {
        nodes.world().records.iter().any(|(path, (_, data))| {
            path.ends_with(b".00") && data.windows(6).any(|it| it == b"secret")
        })
    };
    for is_dry in [true, false] {
        assert_eq!(retention::forget(&*cluster, "web", is_dry).unwrap(), 3);
        assert_eq!(has_secret(&nodes), is_dry);
    }
    assert_has(
        &format!("{:#}", nodes.undo(None, &[]).unwrap_err()),
        "deploy 3 are no longer stored",
    );
    nodes.assert_all_run("new");
}

#[test]
fn cluster_log_has_deploys_and_rejections_without_their_output() {
    let mut nodes = Nodes::deployed();
    nodes.world().log.clear();
    for text in ["old", "typo", "new"] {
        nodes.command(&nodes.files(text)).unwrap();
    }
    let log = nodes.world().log.clone();
    assert!(log.len() == 2 && !log[0].contains("typo"), "{log:?}");
    assert_has(&log[0], "the check has rejected a deploy of web");
    assert_has(&log[1], "web gets revision");
}
