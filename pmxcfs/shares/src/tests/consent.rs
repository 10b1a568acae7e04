//! When a deploy asks, and when it must not.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use super::{
    deployer::{GIT, assert_has, describe, sh},
    fake::Run,
    nodes::Nodes,
};
use crate::{
    commands::deploy::{self, wanted::Wanted},
    options::{DeployOptions, Reason},
    records::Records,
    view::State,
};

#[test]
fn files_of_a_package_stop_a_deploy_until_the_source_has_them() {
    let mut nodes = Nodes::deployed();
    let install = "mkdir modules; ln -s /usr/lib/module modules/link; echo job >job; chmod 664 job";
    for id in [0, 2] {
        sh(&nodes.copy(id, "web"), install);
    }
    let options = nodes.files("new");
    assert_has(
        &nodes.refusal(&options),
        "'job' was added or changed on n1 (and 5 more); deploy that too",
    );
    sh(&options.directory, install);
    assert_has(&nodes.roll_out(&options), "create  modules/link");
    assert!(!nodes.hosts[0].disk.state.join("web/edited").exists());
}

#[test]
fn refusal_in_json_has_the_plan_and_its_reasons() {
    let nodes = Nodes::deployed();
    sh(&nodes.copy(2, "web"), "echo mine >conf; rm more");
    let options = DeployOptions {
        json: true,
        allow: vec![Reason::Empty],
        ..nodes.files("new")
    };
    sh(&options.directory, "chmod 700 .");
    let mut out = Vec::new();
    let error = deploy::run(
        &nodes.hosts[1],
        &options,
        || Wanted::read(&options.directory),
        &mut out,
    )
    .unwrap_err();
    let said: Value = serde_json::from_slice(&out).unwrap();
    let edits = json!([
        {"node": "n3", "path": "conf", "change": "replace"},
        {"node": "n3", "path": "more", "change": "restore"},
    ]);
    assert_eq!(
        [&said["result"], &said["reasons"], &said["edits"]],
        [&json!("refused"), &json!(["edits", "readers"]), &edits]
    );
    assert_has(
        &error.to_string(),
        "add --allow edits; also, fewer users could read './'",
    );
}

#[test]
fn answer_on_the_terminal_decides_but_a_dry_run_never_asks() {
    let mut nodes = Nodes::deployed();
    sh(&nodes.copy(0, "web"), "echo mine >conf");
    let mut options = nodes.files("new");
    nodes.hosts[1].ask = |_| Ok(Some(false));
    nodes.refusal(&options);
    nodes.hosts[1].ask = |question| {
        Ok(Some(
            question.starts_with("warning: 'conf' differs on n1\n"),
        ))
    };
    options.dry_run = true;
    nodes.refusal(&options);
    options.dry_run = false;
    assert_has(
        &nodes.roll_out(&options),
        "replace conf (it differs on n1)\n",
    );
    assert_eq!(
        sh(&nodes.hosts[0].disk.state, "cat web/edited/*/conf"),
        "mine\n"
    );
}

#[test]
fn backup_of_an_editor_is_an_edit_in_a_copy_only() {
    let mut nodes = Nodes::deployed();
    fs::write(nodes.copy(0, "web").join("conf~"), "typo").unwrap();
    let mut options = nodes.files("new");
    fs::write(options.directory.join("more~"), "typo").unwrap();
    assert_eq!(nodes.reasons(&options), [Reason::Edits]);
    options.allow = vec![Reason::Edits];
    nodes.roll_out(&options);
    nodes.assert_all_run("new");
}

#[test]
fn renewal_leaves_the_edits_of_another_share_alone() {
    let mut nodes = Nodes::deployed();
    nodes.save("tls/cert", "first");
    nodes.share("tls", &["web"]);
    fs::write(nodes.copy(0, "web").join("module"), "packaged").unwrap();
    nodes.world().now += Duration::from_secs(60);
    nodes.save("tls/cert", "renewed");
    nodes.settle();
    assert_eq!(nodes.serves(0, "web").unwrap(), "renewed old packaged old");
    assert_eq!(nodes.states("web")[0], State::Edited);
}

#[test]
fn edits_outlast_a_restart_of_the_watch_and_a_boot_with_which_they_work() {
    let mut nodes = Nodes::deployed();
    let copy = nodes.copy(0, "web");
    let reboot = |nodes: &mut Nodes| {
        nodes.cut_power(0);
        nodes.boot(0);
        nodes.settle();
    };
    sh(&copy, "printf mine >conf");
    for run in [Run::Up, Run::Failed] {
        nodes.with_web(&[0], |web| web.run = run);
        nodes.restart_watch(0, "web");
        nodes.settle();
        assert_eq!(
            (nodes.has(0, "web"), nodes.states("web")[0]),
            ("mine old".to_owned(), State::Edited)
        );
    }
    reboot(&mut nodes);
    assert_eq!(nodes.serves(0, "web").unwrap(), "mine old");

    for damage in ["printf typo >conf", "rm -r \"$PWD\""] {
        sh(&copy, damage);
        reboot(&mut nodes);
        nodes.assert_all_have("web", "old old");
    }
    assert_eq!(
        sh(&nodes.hosts[0].disk.state, "cat web/edited/*/conf"),
        "typo"
    );
}

#[test]
fn failed_deploy_leaves_the_edits_of_the_nodes_that_it_has_not_reached() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("wrong");
    for directory in [&nodes.copy(2, "web"), &options.directory] {
        sh(directory, "printf packaged >module");
    }
    nodes.command(&options).unwrap();
    // The third node sees the deploy, but waits for the lock.
    nodes.world().machines[2].is_off = true;
    nodes.step(2, "web").unwrap();
    nodes.settle();
    nodes.world().machines[2].is_off = false;
    nodes.settle();
    assert_eq!(nodes.has(2, "web"), "old packaged old");
}

#[test]
fn failed_deploy_sets_aside_the_edits_that_it_had_taken_over() {
    // The first node goes back in its turn, in a later one, or after a second deploy has replaced the first.
    for texts in [&["wrong"][..], &["fails-on-n3"], &["new", "fails-on-n3"]] {
        let mut nodes = Nodes::deployed();
        let install = "printf packaged >module; ln -s module link";
        sh(&nodes.copy(0, "web"), install);
        for text in texts {
            let options = nodes.files(text);
            sh(&options.directory, install);
            assert_eq!(nodes.reasons(&options), []);
            nodes.begin(&options);
            nodes.round(&[0]);
        }
        nodes.settle();
        nodes.assert_all_have("web", "old old");
        let aside = "cd web/edited/*; ls; cat link";
        let found = sh(&nodes.hosts[0].disk.state, aside);
        assert_eq!(found, "link\nmodule\npackaged", "{texts:?}");
        assert!(!nodes.hosts[1].disk.state.join("web/edited").exists());
    }
}

#[test]
fn file_of_a_deploy_that_has_worked_is_no_edit_any_longer() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    for directory in [&nodes.copy(0, "web"), &options.directory] {
        sh(directory, "printf packaged >module");
    }
    nodes.roll_out(&options);
    nodes.roll_out(&nodes.files("new"));
    assert!(!nodes.hosts[0].disk.state.join("web/edited").exists());
}

#[test]
fn retry_leaves_an_edit_alone_that_was_made_after_it() {
    let mut nodes = Nodes::deployed();
    nodes.with_web(&[0], |web| web.run = Run::Failed);
    nodes.settle();
    nodes.retry("web");
    sh(&nodes.copy(2, "web"), "printf mine >conf");
    nodes.world().now += Duration::from_secs(60);
    nodes.round(&[2]);
    nodes.settle();
    assert_eq!(
        nodes.states("web"),
        [State::Current, State::Current, State::Edited]
    );
}

#[test]
fn node_of_the_last_release_counts_by_its_report_and_gets_no_rules() {
    let mut nodes = Nodes::deployed();
    let (options, cluster) = (nodes.files("new"), nodes.hosts[1].cluster.clone());
    let report = |more: &str| {
        let text = format!(r#"{{"state":"up","copy":"/etc/web","takes_deploys":true{more}}}"#);
        cluster
            .write(&Records::new("web").report("n3").path, text.into())
            .unwrap();
    };
    report(r#","edited":"/etc/web/conf""#);
    assert_has(
        &nodes.refusal(&options),
        "n3 may have edits: it has reported one in '/etc/web/conf'",
    );
    report("");
    assert_eq!(nodes.reasons(&options), []);
    sh(&options.directory, "echo 'local exclude' >.pmxcfs-deploy");
    assert_has(
        &nodes.refusal(&options),
        "n3 runs a release that does not know .pmxcfs-deploy",
    );
}

#[test]
fn playbook_does_not_undo_the_deploys_of_others() {
    let mut nodes = Nodes::deployed();
    let playbook = nodes.files("played");
    nodes.roll_out(&playbook);
    for text in ["second", "third"] {
        nodes.roll_out(&nodes.files(text));
        assert_has(
            &nodes.refusal(&playbook),
            "this would undo the change of 'conf' in revision",
        );
    }
    // In one directory, going back is meant.
    let same = nodes.files("third");
    sh(&same.directory, "printf second | tee conf >more");
    nodes.roll_out(&same);
}

#[test]
fn checkout_does_not_bring_back_what_was_undone() {
    for is_restored in [false, true] {
        let mut nodes = Nodes::deployed();
        let checkout = nodes.files("first");
        let commit = |change: &str| {
            let script = format!("git init -q; {change}; git add .; {GIT} commit -qm change");
            sh(&checkout.directory, &script);
        };
        commit("true");
        nodes.roll_out(&checkout);
        let first = fs::read_to_string(nodes.path("tree/web")).unwrap();
        commit("echo mistake >more");
        nodes.roll_out(&checkout);
        match is_restored {
            true => nodes.save("web", &first),
            false => nodes.undo(None, &[]).unwrap(),
        }
        nodes.settle();
        commit("echo unrelated >other");
        assert_has(
            &nodes.refusal(&checkout),
            "this would undo the change of 'more' in revision",
        );
        commit("git restore --source HEAD~2 more");
        nodes.roll_out(&checkout);
        // Now it is a change like any other.
        commit("echo mistake >more");
        nodes.roll_out(&checkout);
    }
}

#[test]
fn shallow_clone_is_judged_by_its_files() {
    let mut nodes = Nodes::deployed();
    let origin = nodes.files("first");
    let clone = |name: &str| format!("{GIT} clone -q --depth 1 file://$PWD ../{name}");
    sh(
        &origin.directory,
        &format!(
            "git init -q; git add .; {GIT} commit -qm 1; {}",
            clone("stale")
        ),
    );
    nodes.roll_out(&origin);
    sh(
        &origin.directory,
        &format!("echo 2 >more; {GIT} commit -qam 2"),
    );
    nodes.roll_out(&origin);
    sh(
        &origin.directory,
        &format!("echo 3 >conf; {GIT} commit -qam 3; {}", clone("fresh")),
    );
    assert_eq!(
        nodes.reasons(&nodes.options(nodes.path("stale"))),
        [Reason::Outdated]
    );
    nodes.roll_out(&nodes.options(nodes.path("fresh")));
}

#[test]
fn twenty_ordinary_deploys_never_ask() {
    let mut nodes = Nodes::deployed();
    let [repository, playbook] = ["git", "playbook"].map(|name| nodes.files(name).directory);
    sh(&repository, "git init -q");
    let changes = [
        "echo $N >conf",
        "echo $N >site-$N; ln -s site-$N link-$N",
        "echo $N >key-$N; chmod 600 key-$N",
        "chmod 640 site-*; mkdir directory-$N; echo $N >directory-$N/file",
        "rm link-*; echo \"key-$N 0600\" >>.pmxcfs-deploy",
    ];
    for number in 0..20 {
        // A package adds a file on all nodes, which reaches the source with the rest.
        for id in (0..3).filter(|_| number % 4 == 3) {
            sh(
                &nodes.copy(id, "web"),
                &format!("echo module >module-{number}"),
            );
        }
        let copy = nodes.copy(1, "web");
        let directory = match number % 3 {
            0 => repository.clone(),
            1 => playbook.clone(),
            _ => nodes.get(&format!("fetched-{number}"), None),
        };
        let (copy, change) = (copy.display(), changes[number % changes.len()]);
        let take_over = match number % 3 {
            2 => format!("cp -a '{copy}'/module-* . || true"),
            _ => format!("rm -r *; cp -a '{copy}/.' ."),
        };
        sh(&directory, &format!("{take_over}; N={number}; {change}"));
        if directory == repository {
            sh(
                &directory,
                &format!("git add -A; {GIT} commit -qm {number}"),
            );
        }
        nodes.roll_out(&nodes.options(directory.clone()));
        assert_eq!(describe(&nodes.copy(2, "web")), describe(&directory));
    }
}

#[test]
fn names_forge_no_line_and_failures_name_real_paths() {
    let mut nodes = Nodes::deployed();
    let options = DeployOptions {
        diff: true,
        ..nodes.files("typo")
    };
    fs::write(options.directory.join("a\nforged"), "\0").unwrap();
    let (_, said) = nodes.command(&options).unwrap();
    assert!(!said.contains("\nforged"), "{said}");
    let ending = format!("{:?}", nodes.deploy(&options));
    assert_has(&ending, "copy-0-web/conf has");
    nodes.stop_watch(2, "web");
    let (code, said) = nodes.command(&nodes.files("new")).unwrap();
    assert_eq!(code, 75);
    assert_has(
        &said,
        "it needs n1 (waiting), n2 (waiting), n3 (unwatched), and",
    );
}
