//! Helpers for both sides of a join: the API service and password of a member, and the secrets and
//! logins of a joining node.

use std::fs;

use tests::expect::await_ok;
use tests::lab::Host;
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::services::{LOGS, PveLab};

use crate::support::create;

/// The root password of members.
pub(crate) const PASSWORD: &str = "open sesame & more";

/// Creates a cluster on the first of these nodes, which other nodes can join.
pub(crate) fn cluster_of_one(nodes: &PveLab, links: usize) {
    create(nodes, 1, "lab", links);
    serve(nodes, 1);
}

/// Starts the API service on a member, with a password known to PAM.
pub(crate) fn serve(nodes: &PveLab, id: usize) {
    let host = nodes.host(id);
    set_password(host);
    host.run("systemctl start pveproxy");
    let connect = || host.sh_ok("exec 3<>/dev/tcp/127.0.0.1/8006");
    await_ok(SYNC_DEADLINE, "a server that listens", connect);
}

/// Lets root log in to a host with [`PASSWORD`].
pub(crate) fn set_password(host: &Host) {
    fs::write(host.path("/run/password"), format!("root:{PASSWORD}\n")).unwrap();
    host.run("chpasswd </run/password && rm /run/password");
}

/// Runs `pvecm` and answers the questions of ssh, which are appended to `/run/asked`.
pub(crate) fn answering_ssh(host: &Host, args: &str) -> String {
    let answers = format!(
        "#!/bin/sh\necho \"$1\" >>/run/asked\n\
         case $1 in *yes/no*) echo yes;; *) echo '{PASSWORD}';; esac\n"
    );
    fs::write(host.path("/run/answers"), answers).unwrap();
    host.run(&format!(
        "chmod 700 /run/answers; export SSH_ASKPASS_REQUIRE=force SSH_ASKPASS=/run/answers; \
         exec pvecm {args}"
    ))
}

/// Writes a secret to a file on a node.
pub(crate) fn secret(nodes: &PveLab, id: usize, text: &str) -> &'static str {
    fs::write(nodes.host(id).path("/root/secret"), text).unwrap();
    "/root/secret"
}

/// Creates a join token on a member.
pub(crate) fn token(nodes: &PveLab, id: usize) -> String {
    nodes.pvecm(id, "token 2>/dev/null")
}

/// Returns the fingerprint of a node's certificate.
pub(crate) fn fingerprint(nodes: &PveLab, id: usize) -> String {
    let info: serde_json::Value = serde_json::from_str(&nodes.pvecm(id, "join-info")).unwrap();
    let entry = info["nodelist"].as_array().unwrap().iter();
    let own = entry
        .into_iter()
        .find(|node| node["name"] == format!("n{id}"));
    own.unwrap()["pve_fp"].as_str().unwrap().to_owned()
}

/// Returns arguments of `add` for a join over HTTPS with the member's password and fingerprint.
pub(crate) fn with_password(nodes: &PveLab, member: usize, new: usize) -> String {
    let file = secret(nodes, new, PASSWORD);
    let (peer, right) = (nodes.host(member).address(0), fingerprint(nodes, member));
    format!("{peer} --password-file {file} --fingerprint {right}")
}

/// Returns arguments of `add` for a join with a token of the member.
pub(crate) fn with_token(nodes: &PveLab, member: usize, new: usize) -> String {
    let file = secret(nodes, new, &token(nodes, member));
    format!("--token-file {file}")
}

/// Joins a node over SSH with these arguments. Root's key is unknown to the members, so ssh asks to
/// confirm the host key and then for the password. The member's SSH server uses a non-default port,
/// which is set in the client's configuration, and `rsync` is missing on both nodes.
pub(crate) fn add_over_ssh(nodes: &PveLab, member: usize, new: usize, args: &str) -> String {
    let (host, peer) = (nodes.host(new), nodes.host(member).address(0));
    let hide = "[ ! -e /usr/bin/rsync ] || mount --bind /dev/null /usr/bin/rsync";
    host.run(hide);
    let port = "/etc/ssh/sshd_config.d/port.conf";
    let start =
        format!("{hide}; printf 'Port 2222\\nPermitRootLogin yes\\n' >{port}; systemctl start ssh");
    nodes.host(member).run(&start);
    let config = host.path("/root/.ssh/config");
    fs::write(&config, format!("Host {peer}\n  Port 2222\n")).unwrap();
    let shown = answering_ssh(host, &format!("add {peer} --use_ssh {args}"));
    let asked = fs::read_to_string(host.path("/run/asked")).unwrap();
    let asked: Vec<&str> = asked.lines().filter(|line| line.ends_with(": ")).collect();
    assert_eq!(asked.len(), 1, "{asked:?}");
    // Everything went through a single connection, which is closed now.
    let log = fs::read_to_string(nodes.host(member).path(format!("{LOGS}/ssh.log"))).unwrap();
    let logins = log.lines().filter(|line| line.contains("Accepted "));
    let logins: Vec<&str> = logins.collect();
    assert!(
        matches!(*logins, [one] if one.contains("password")),
        "{logins:?}"
    );
    host.run("! ls -d /run/pvecm-ssh.*");
    fs::remove_file(config).unwrap();
    let usual = format!("rm {port}; systemctl reload ssh");
    nodes.host(member).run(&usual);
    shown
}
