//! An example for each rule of a deploy.

use std::{fs, time::Duration};

use nix::unistd::geteuid;
use serde_json::{Value, json};

use super::{
    deployer::{assert_has, describe, set_mode, sh},
    fake::Fault,
    moments::Moment,
    nodes::Nodes,
};
use crate::{
    commands::deploy::{progress::Ending, switch::switch},
    copy::LocalCopy,
    files::access::Limit,
    options::DeployOptions,
    records::{Records, last_deploy::LastDeploy, pointer::Pointer},
    source::revision::store::Store,
    turn::schedule::Step,
    view::{Snapshot, State},
};

const KEY: &str = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIGV4YW1wbGUgb2YgYSBrZXkgdGhhdCBpcyBub25lLi4u\n";
const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/vectors/deploys");

#[track_caller]
fn assert_fails_on(ending: &Ending, node: &str) {
    assert!(
        matches!(ending, Ending::Failed(failure, Some(_)) if failure.node == node),
        "{ending:?}"
    );
}

fn pieces(nodes: &Nodes) -> Vec<Vec<u8>> {
    nodes.hosts[1]
        .cluster
        .list(b"priv/pmxcfs-revisions/web")
        .unwrap()
}

#[test]
fn copies_equal_their_source_through_all_kinds_of_changes() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    // Only root can give files away.
    let chown = if geteuid().is_root() { "chown" } else { "true" };
    for change in [
        "mkdir -m 700 keys; mkdir available enabled empty; echo k >keys/key; chmod 600 keys/key; echo s >available/site
         ln -s ../available/site enabled/site; ln -s /nowhere//at/./all absolute; echo x >script; chmod 755 script
         echo p >passwords; chmod 640 passwords; yes large | head -c 3000000 >large; mkdir .git; echo g >.git/HEAD",
        &format!("{chown} root:daemon passwords keys; {chown} daemon:daemon keys/key"),
        &format!("chmod 750 keys .; chmod 644 script; {chown} root keys/key; ln -sfn elsewhere absolute"),
        "rm -r enabled script absolute; ln -s available enabled; mkdir script absolute; echo y >absolute/below",
        "rm -r enabled available large; echo z >enabled; ln -s keys/key available",
    ] {
        sh(&options.directory, change);
        assert_eq!(nodes.deploy(&options), Ending::Deployed);
        nodes.world().now += Duration::from_secs(60);
        nodes.settle();
        assert_eq!(nodes.states("web"), [State::Current; 3]);
        for id in 0..3 {
            assert_eq!(describe(&nodes.copy(id, "web")), describe(&options.directory));
            assert!(!nodes.copy(id, "web").join(".git").exists());
        }
    }
}

#[test]
fn going_back_restores_links_and_modes() {
    let mut nodes = Nodes::deployed();
    let good = nodes.files("good");
    sh(
        &good.directory,
        "ln -s conf link; chmod 600 more; mkdir -m 700 closed",
    );
    nodes.deploy(&good);
    let bad = nodes.files("fails-on-n2");
    sh(&bad.directory, "ln -s more link; mkdir closed");
    assert_fails_on(&nodes.deploy(&bad), "n2");
    for id in 0..3 {
        assert_eq!(describe(&nodes.copy(id, "web")), describe(&good.directory));
    }
}

#[test]
fn copy_gets_no_set_id_bits_and_no_other_writers() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    sh(
        &options.directory,
        "chmod 4755 conf; chmod 666 more; mkdir -m 3777 open",
    );
    if geteuid().is_root() {
        sh(&options.directory, "chown daemon open");
    }
    nodes.deploy(&options);
    let found = sh(&nodes.copy(0, "web"), "stat -c '%a %u' conf more open");
    assert_eq!(found, format!("755 {0}\n644 {0}\n755 {0}\n", geteuid()));
}

#[test]
fn deploy_needs_no_pause_and_no_access_rule_limits_it() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    nodes.begin(&options);
    assert_eq!(nodes.step(0, "web"), Ok(Some(Step::Turn)));
    let closed = nodes.files("closed").directory;
    sh(&closed, "chmod 700 . *");
    let copy = LocalCopy::new(
        &nodes.copy(0, "web"),
        &nodes.hosts[0].disk.state.join("web"),
    );
    copy.restrict(Limit::read(&closed).unwrap()).unwrap();
    assert_eq!(
        describe(&nodes.copy(0, "web")),
        describe(&options.directory)
    );
}

#[test]
fn dry_run_names_the_changes_and_prints_contents_only_on_request() {
    let mut nodes = Nodes::deployed();
    let mut options = nodes.files("old");
    (options.dry_run, options.force) = (true, true);
    sh(
        &options.directory,
        "echo secret >conf; rm more; ln -s conf link; chmod 750 .",
    );
    let records = nodes.world().records.clone();
    let (code, said) = nodes.command(&options).unwrap();
    let expected = "adjust  ./ (0750 root:root; was 0755 root:root)\nwrite   conf\ncreate  link (link to conf)\n\
                    delete  more\na deploy would make 4 changes\n";
    assert_eq!((code, &*said), (0, expected));
    options.diff = true;
    assert_has(
        &nodes.command(&options).unwrap().1,
        "--- a/conf\n+++ b/conf\n@@ -1 +1 @@\n-old\n",
    );
    (options.diff, options.json) = (false, true);
    let said: Value = serde_json::from_str(&nodes.command(&options).unwrap().1).unwrap();
    let change =
        json!({"change": "delete", "path": "more", "before": "0644 root:root", "after": null});
    assert_eq!(
        (&said["result"], &said["changes"][3]),
        (&json!("dry-run"), &change)
    );
    assert_eq!(nodes.world().records, records);
}

#[test]
fn rejected_files_change_nothing_and_have_the_admins_path() {
    let mut nodes = Nodes::deployed();
    let records = nodes.world().records.clone();
    let (code, said) = nodes.command(&nodes.files("typo")).unwrap();
    assert_eq!((code, &nodes.world().records), (1, &records));
    assert_has(&said, "source-typo/conf has typo");
}

#[test]
fn same_files_again_change_nothing_but_repair_each_copy() {
    let mut nodes = Nodes::deployed();
    let (pointer, options) = (nodes.pointer(), nodes.files("old"));
    let (code, said) = nodes.command(&options).unwrap();
    assert_eq!((code, nodes.pointer()), (0, pointer));
    assert_has(&said, "deployed 0 changes");

    for id in 0..3 {
        set_mode(&nodes.copy(id, "web").join("conf"), 0o600);
    }
    nodes.world().now += Duration::from_secs(60);
    nodes.settle();
    assert_has(&nodes.problems("web")[0], "deploy that change");
    let pointer = nodes.begin(&options);
    for id in 0..3 {
        assert_eq!(nodes.ending(&pointer), None);
        nodes.settle_on(&[id]);
        assert_eq!(
            describe(&nodes.copy(id, "web")),
            describe(&options.directory)
        );
    }
    assert_eq!(nodes.ending(&pointer), Some(Ending::Deployed));
}

#[test]
fn bad_input_is_refused_even_by_force() {
    let mut nodes = Nodes::deployed();
    for (change, expected) in [
        (
            "mkfifo pipe",
            "source-new/pipe': it is a device, a socket or a pipe",
        ),
        ("truncate -s 1T huge", "larger than 20 MiB"),
        ("truncate -s 11M one two", "larger than 20 MiB"),
        (
            &format!("printf %s '{KEY}' >key"),
            "all users could read the private key",
        ),
        ("rm -r \"$PWD\"", "cannot read"),
    ] {
        let options = DeployOptions {
            force: true,
            ..nodes.files("new")
        };
        sh(&options.directory, change);
        assert_has(&nodes.refusal(&options), expected);
    }
    let mut options = nodes.files("new");
    assert_has(
        &nodes.refusal(&nodes.options(options.directory.join("conf"))),
        "is not a directory",
    );
    options.name = "other".to_owned();
    assert_has(&nodes.refusal(&options), "no node shares 'other'");
}

#[test]
fn key_in_a_closed_directory_is_private() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    sh(
        &options.directory,
        &format!("mkdir -m 750 keys; printf %s '{KEY}' >keys/key"),
    );
    assert_eq!(nodes.deploy(&options), Ending::Deployed);
}

#[test]
fn files_in_the_mount_and_an_empty_directory_need_force() {
    let mut nodes = Nodes::serving();
    let mut options = nodes.files("new");
    assert_has(&nodes.refusal(&options), "tree/web' has files");
    options.force = true;
    nodes.deploy(&options);
    sh(&options.directory, "rm *");
    assert_has(
        &nodes.refusal(&nodes.options(options.directory.clone())),
        "has no files",
    );
    nodes.deploy(&options);
    nodes.assert_all_have("web", "");
}

#[test]
fn checkout_without_the_last_commit_needs_force() {
    let mut nodes = Nodes::deployed();
    let (ahead, behind) = (nodes.files("new"), nodes.options(nodes.path("behind")));
    let commit = "git -c user.name=a -c user.email=a@example.org commit -qam change";
    let script = format!(
        "git init -q; git add .; {commit}; git clone -q . ../behind; echo 2 >more; {commit}"
    );
    sh(&ahead.directory, &script);
    nodes.deploy(&ahead);
    let head = sh(&ahead.directory, "git rev-parse HEAD");
    assert_eq!(
        (
            nodes.pointer().commit.as_deref(),
            nodes.pointer().is_modified
        ),
        (Some(head.trim()), false)
    );
    assert_has(
        &nodes.refusal(&behind),
        &format!("lacks commit {}", &head[..12]),
    );
    sh(&behind.directory, "git pull -q; echo 3 >more");
    assert_eq!(nodes.deploy(&behind), Ending::Deployed);
    assert!(nodes.pointer().is_modified);
}

#[test]
fn follower_that_cannot_take_a_deploy_is_named_even_if_it_is_off() {
    let mut nodes = Nodes::deployed();
    nodes.cut_power(2);
    let (path, report) = (Records::new("web").report("n3").path, r#"{"state":"up"}"#);
    nodes.hosts[1].cluster.write(&path, report.into()).unwrap();
    let refusal = nodes.refusal(&nodes.files("new"));
    assert_has(&refusal, "the service on n3 reads the mount");
}

#[test]
fn nodes_go_back_although_the_failed_one_stays_broken() {
    let mut nodes = Nodes::deployed();
    let good = nodes.pointer();
    nodes.with_web(&[2], |web| web.is_broken = true);
    let pointer = nodes.begin(&nodes.files("new"));
    nodes.round(&[0, 1, 2]);
    // It has failed with the previous files too, before the others go back.
    nodes.settle_on(&[2]);
    assert_eq!(
        (nodes.count_readers("new"), nodes.ending(&pointer)),
        (3, None)
    );
    nodes.settle();
    assert_fails_on(&nodes.ending(&pointer).unwrap(), "n3");
    assert_eq!(nodes.pointer(), good);
    assert_eq!(
        nodes.states("web"),
        [State::Current, State::Current, State::Failed]
    );
    let cluster = &*nodes.hosts[1].cluster;
    let view = Snapshot::read(cluster, "web")
        .unwrap()
        .view(cluster)
        .unwrap();
    assert_eq!(
        (view.deploy, view.failed_deploy.unwrap().deploy),
        (Some(good), pointer)
    );

    nodes.with_web(&[2], |web| web.is_broken = false);
    assert_eq!(nodes.deploy(&nodes.files("new")), Ending::Deployed);
    nodes.assert_all_run("new");
}

#[test]
fn failed_first_deploy_returns_to_the_files_of_the_mount() {
    let mut nodes = Nodes::serving();
    let options = DeployOptions {
        force: true,
        ..nodes.files("fails-on-n3")
    };
    assert_fails_on(&nodes.deploy(&options), "n3");
    nodes.assert_all_have("web", "old");
}

#[test]
fn failed_deploy_does_not_return_to_files_that_never_worked() {
    let mut nodes = Nodes::serving();
    nodes.save("web/conf", "wrong");
    nodes.settle();
    let options = DeployOptions {
        force: true,
        ..nodes.files("crash")
    };
    assert!(matches!(nodes.deploy(&options), Ending::Failed(_, None)));
    assert_eq!(nodes.count_readers("wrong"), 1);
    nodes.assert_all_have("web", "old");
}

#[test]
fn check_puts_back_what_a_killed_turn_has_left() {
    let mut has_left_files = false;
    let mut nodes = Nodes::deployed();
    nodes.begin(&nodes.files("new"));
    let start = Moment::of(&nodes);
    for calls in (0..150).step_by(5) {
        start.restore(&mut nodes);
        nodes.world().fault = Some((calls, Fault::Kill));
        nodes.step(1, "web").ok();
        nodes.world().fault = None;
        if nodes.hosts[1].disk.state.join("web/trial").exists() {
            has_left_files = true;
            nodes.command(&nodes.files("typo")).unwrap();
            assert_eq!(nodes.has(1, "web"), "old old", "after {calls} calls");
        }
    }
    assert!(has_left_files);
}

#[test]
fn slower_of_two_deploys_at_once_is_refused() {
    let mut nodes = Nodes::deployed();
    let slower = nodes.files("slower");
    let proposal = nodes.propose(0, &slower);
    nodes.begin(&nodes.files("quicker"));
    let error = switch(&nodes.hosts[0], &slower, &proposal).unwrap_err();
    assert_has(&error.to_string(), "web has changed meanwhile to revision");
    nodes.settle();
    nodes.assert_all_run("quicker");
}

#[test]
fn failure_returns_to_the_last_deploy_that_has_reached_all_nodes() {
    let mut nodes = Nodes::deployed();
    let overtaken = nodes.begin(&nodes.files("overtaken"));
    nodes.round(&[0]);
    let bad = nodes.begin(&nodes.files("wrong"));
    assert_eq!(nodes.ending(&overtaken), Some(Ending::Replaced));
    nodes.settle();
    assert_fails_on(&nodes.ending(&bad).unwrap(), "n1");
    nodes.assert_all_run("old");
}

#[test]
fn stopped_watch_does_not_let_a_failure_undo_earlier_deploys() {
    let mut nodes = Nodes::deployed();
    nodes.stop_watch(2, "web");
    let good = nodes.begin(&nodes.files("good"));
    nodes.settle();
    assert_eq!(nodes.ending(&good), None);
    nodes.begin(&nodes.files("wrong"));
    // The third node has never had it.
    assert_eq!(nodes.ending(&good), Some(Ending::Replaced));
    nodes.settle();
    assert_eq!((nodes.pointer(), nodes.count_readers("wrong")), (good, 1));
}

#[test]
fn node_that_returns_takes_only_the_last_deploy_and_undoes_none() {
    let mut nodes = Nodes::deployed();
    nodes.cut_power(2);
    for text in ["first", "wrong", "fails-on-n3"] {
        nodes.deploy(&nodes.files(text));
    }
    let last = nodes.pointer();
    nodes.boot(2);
    nodes.settle();
    assert_eq!((nodes.pointer(), nodes.count_readers("first")), (last, 2));
    assert_eq!(
        nodes.states("web"),
        [State::Current, State::Current, State::Failed]
    );
    nodes.deploy(&nodes.files("last"));
    nodes.assert_all_run("last");
}

#[test]
fn pointer_can_be_restored_while_its_revision_is_stored() {
    let mut nodes = Nodes::deployed();
    let pointers = Vec::from_iter((0..12).map(|number| {
        nodes.deploy(&nodes.files(&format!("v{number}")));
        fs::read_to_string(nodes.path("tree/web")).unwrap()
    }));
    assert_eq!(pieces(&nodes).len(), 14);
    let lost = Pointer::parse(pointers[1].as_bytes()).unwrap().revision;
    Store::new(&*nodes.hosts[1].cluster, "web")
        .remove_if(|hash| hash == lost)
        .unwrap();
    nodes.save("web", &pointers[2]);
    nodes.settle();
    nodes.assert_all_run("v2");
    for (text, expected) in [
        (&*pointers[1], "no longer stored"),
        ("text", "names no revision"),
    ] {
        nodes.save("web", text);
        nodes.round(&[0, 1, 2]);
        assert_eq!(nodes.states("web"), [State::Blocked; 3]);
        assert_has(&nodes.view("web")[0].detail, expected);
        nodes.assert_all_run("v2");
    }
}

#[test]
fn damaged_revision_reaches_no_copy_and_is_replaced_by_a_deploy() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    let pointer = nodes.begin(&options);
    let piece = format!("priv/pmxcfs-revisions/web/{}.00", pointer.revision);
    nodes.world().records.get_mut(piece.as_bytes()).unwrap().1[2048] ^= 1;
    nodes.settle();
    assert_has(&format!("{:?}", nodes.ending(&pointer)), "is damaged");
    nodes.assert_all_run("old");
    nodes.deploy(&options);
    nodes.assert_all_run("new");
}

#[test]
fn share_can_return_to_the_mount() {
    let mut nodes = Nodes::deployed();
    nodes.save("web", "");
    nodes.save("web/conf", "edited");
    nodes.settle();
    nodes.assert_all_have("web", "edited");
    assert_eq!(nodes.states("web"), [State::Current; 3]);
}

#[test]
fn firewall_that_closes_ssh_needs_its_option() {
    let mut nodes = Nodes::new();
    nodes.save("web/conf", "old");
    nodes.share("web", &["nftables"]);
    let mut options = DeployOptions {
        force: true,
        ..nodes.files("no-ssh")
    };
    assert_has(
        &format!("{:?}", nodes.deploy(&options)),
        "deploy with --may-close-ssh",
    );
    options.may_close_ssh = true;
    assert_eq!(nodes.deploy(&options), Ending::Deployed);
}

/// `README.md` beside the samples says what they have.
#[test]
fn stored_formats_open() {
    let sample = |name: &str| fs::read(format!("{SAMPLES}/{name}")).unwrap();
    let mut nodes = Nodes::deployed();
    let (cluster, pointer) = (
        nodes.hosts[1].cluster.clone(),
        Pointer::parse(&sample("pointer")).unwrap(),
    );
    assert_eq!(pointer.text().unwrap(), sample("pointer"));
    let piece = format!("priv/pmxcfs-revisions/web/{}.00", pointer.revision);
    cluster
        .write(piece.as_bytes(), sample("revision.tar"))
        .unwrap();
    let (revision, _) = Store::new(&*cluster, "web").load(&pointer).unwrap();
    let members = revision.0.iter().map(|(path, it)| {
        let data = String::from_utf8_lossy(&it.data);
        format!(
            "{} {:?} {:o} {}:{} {data}",
            path.display(),
            it.kind,
            it.mode,
            it.user,
            it.group
        )
    });
    let expected = [
        " Directory 755 root:root ",
        "conf File 644 root:root text\n",
        "keys Directory 750 root:daemon ",
        "keys/key File 600 nobody-has-it:daemon key\n",
        "link Link 777 root:root keys/key",
    ];
    assert_eq!(Vec::from_iter(members), expected);

    cluster
        .write(
            &Records::new("web").last_deploy().path,
            sample("last-deploy"),
        )
        .unwrap();
    let last = LastDeploy::read(&*cluster, "web").unwrap().unwrap();
    assert_eq!(last.failure_behind(&pointer.digest()).unwrap().node, "n2");

    nodes.save("web", str::from_utf8(&sample("pointer")).unwrap());
    nodes.settle();
    assert_has(
        &nodes.problems("web")[0],
        "this node has no user 'nobody-has-it'",
    );
    nodes.assert_all_run("old");
}
