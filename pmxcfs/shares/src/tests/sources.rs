//! What a directory means, and which ones are refused.

use nix::unistd::geteuid;

use super::{
    deployer::{GIT, assert_has, sh},
    nodes::Nodes,
};
use crate::options::DeployOptions;

#[test]
fn source_that_is_not_whole_or_has_a_stray_secret_is_refused_even_by_force() {
    let mut nodes = Nodes::deployed();
    let repository = format!("git init -q; git add .; {GIT} commit -qm 1");
    sh(&nodes.files("rules").directory, &repository);
    let submodule = format!(
        "git init -q; {GIT} submodule add -q ../source-rules access; {repository}; git submodule deinit -q -f access"
    );
    let init = format!("{GIT} submodule update -q --init");
    for (change, expected, repair) in [
        (&*submodule, "the submodule", &*init),
        (
            &format!("{submodule}; rm -rf .git"),
            "the submodule",
            "echo 'access exclude' >.pmxcfs-deploy",
        ),
        (
            &format!("{repository}; git sparse-checkout set --no-cone /conf"),
            "is sparse",
            "git sparse-checkout disable",
        ),
        (
            "echo version https://git-lfs.github.com/spec/v1 >more",
            "stub of Git LFS",
            "echo 1 >more",
        ),
        (
            r"printf '\0GITCRYPT\0...' >more",
            "git-crypt unlock",
            "echo 1 >more",
        ),
        (
            &format!("echo .env >.gitignore; touch .env; {repository}"),
            "git ignores",
            "chmod 600 .env",
        ),
        (
            &format!("echo .env >.gitignore; touch .env; {repository}"),
            "git ignores",
            "echo '.env 0644' >.pmxcfs-deploy",
        ),
        (
            "echo 'conf 0666' >.pmxcfs-deploy",
            "line 1 of .pmxcfs-deploy: a copy cannot",
            "rm .pmxcfs-deploy",
        ),
        (
            "ln -s conf .pmxcfs-deploy",
            "must be a regular file",
            "rm .pmxcfs-deploy",
        ),
    ] {
        let options = DeployOptions {
            force: true,
            dry_run: true,
            ..nodes.files("new")
        };
        sh(&options.directory, change);
        assert_has(&nodes.refusal(&options), expected);
        sh(&options.directory, repair);
        assert_eq!(nodes.command(&options).unwrap().0, 0, "{repair}");
    }
}

#[test]
fn only_the_owner_of_the_directory_becomes_root() {
    if !geteuid().is_root() {
        return;
    }
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    let script =
        "mkdir -m 700 closed; touch key own; chown -R games: .; chgrp www-data more; chmod 640 more
                  chown daemon own closed; echo 'key 0400 daemon:bin' >.pmxcfs-deploy";
    sh(&options.directory, script);
    assert_has(
        &nodes.refusal(&options),
        "its owner daemon could not read it as before",
    );
    sh(&options.directory, "chgrp daemon closed; chmod 750 closed");
    nodes.roll_out(&options);
    assert_eq!(
        sh(
            &nodes.copy(0, "web"),
            "stat -c '%a %U:%G' . conf more own closed key | xargs"
        ),
        "755 root:root 644 root:root 640 root:www-data 644 daemon:root 750 root:daemon 400 daemon:bin\n"
    );
}

#[test]
fn plan_names_links_that_work_only_in_the_source() {
    let mut nodes = Nodes::deployed();
    let mut options = nodes.files("new");
    let script = "mkdir ../deep; cp -a . ../deep/source; cd ../deep/source; touch ../outside
                  ln -s $PWD/conf absolute; ln -s ../outside up; ln -s conf fine; ln -s /etc/passwd system; ln -s nowhere dead";
    sh(&options.directory, script);
    (options.directory, options.dry_run) = (nodes.path("deep/source"), true);
    let (_, said) = nodes.command(&options).unwrap();
    let named = said
        .lines()
        .filter_map(|line| line.strip_prefix("note: the link '")?.split('\'').next());
    assert_eq!(Vec::from_iter(named), ["absolute", "up"]);
}
