//! `pvecm serve` on the nodes of a real cluster, with PAM and an unmodified API client from PyPI.

mod client;

use std::path::Path;
use std::time::Duration;

use client::Client;
use tests::expect::{assert_contains, await_true};
use tests::lab::cluster::Cluster;
use tests::lab::daemon::built;
use tests::lab::{Program, Requirement, available, needs};
use tests::or_skip;

const START_LIMIT: Duration = Duration::from_secs(30);
const END_LIMIT: Duration = Duration::from_secs(20);
/// A password with characters that need escaping somewhere.
const PASSWORD: &str = "r\u{f6}\u{f6}t & n=1 +%41;'\"";
/// The PAM configuration installed by the package.
const PAM: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../systemd/packages/pvecm/pam"
);

/// Nodes that serve the API. Fields are dropped in declaration order.
struct Nodes {
    servers: Vec<Program>,
    cluster: Cluster,
    pvecm: String,
}

impl Nodes {
    fn start(count: usize) -> Self {
        let pvecm = built("pvecm", "PVECM_BIN").unwrap();
        let cluster = Cluster::start(count).unwrap();
        let mut nodes = Self {
            servers: Vec::new(),
            cluster,
            pvecm: pvecm.to_str().unwrap().to_owned(),
        };
        for id in 1..=count {
            nodes.run(id, "updatecerts");
            nodes.set_password(id);
        }
        for id in 1..=count {
            let host = nodes.cluster.lab.host(id);
            let server = host.start("pvecm-serve", &pvecm, &["serve"]).unwrap();
            await_true(START_LIMIT, "a server that listens", || {
                server.check_running().unwrap();
                server.log().contains("listening on")
            });
            nodes.servers.push(server);
        }
        nodes
    }

    /// Runs `pvecm` on a node.
    fn run(&self, id: usize, args: &str) -> String {
        let command = format!("{} {args}", self.pvecm);
        self.cluster.lab.host(id).run(&command)
    }

    fn set_password(&self, id: usize) {
        let host = self.cluster.lab.host(id);
        let file = host.path("/run/password");
        std::fs::write(&file, format!("root:{PASSWORD}\n")).unwrap();
        host.run("chpasswd </run/password && rm /run/password");
    }

    /// Waits until a node has this many tokens. Changes on one node reach the others with a short
    /// delay.
    fn await_tokens(&self, id: usize, count: usize) {
        await_true(START_LIMIT, &format!("{count} tokens on n{id}"), || {
            let listed = self.run(id, "token list --output-format json");
            let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
            listed.as_array().unwrap().len() == count
        });
    }

    /// Returns the logs of all servers.
    fn logs(&self) -> String {
        self.servers.iter().map(Program::log).collect()
    }
}

#[test]
fn proxmoxer_client_uses_every_call() {
    let client = or_skip!(client_and(&needs::CLUSTER));
    let nodes = Nodes::start(2);
    let (n1, n2) = (nodes.cluster.lab.host(1), nodes.cluster.lab.host(2));
    // PAM first uses the default configuration, then the file from the package.
    client.run(n2, "login.py", &[&n1.address(0), PASSWORD]);
    let pam = n1.path("/etc/pam.d/proxmox-ve-auth");
    std::fs::copy(Path::new(PAM), pam).unwrap();
    client.run(n2, "login.py", &[&n1.address(0), PASSWORD]);
    client.run(n2, "calls.py", &[&n1.address(0), &n2.address(0), PASSWORD]);
    let slip = "curl --silent --insecure --noproxy '*' --data 'username=wrong-guess&password=x' \
                https://127.0.0.1:8006/api2/json/access/ticket";
    n2.run(slip);
    let log = nodes.logs();
    assert_contains(&log, "successful auth for user 'root@pam'");
    assert_contains(&log, "authentication failure; rhost=10.77.0.2");
    for secret in [PASSWORD, "r\u{f6}\u{f6}t", "wrong-guess", "PVE:root"] {
        assert!(!log.contains(secret), "{secret}: {log}");
    }
}

#[test]
fn token_is_used_once_per_cluster() {
    let client = or_skip!(client_and(&needs::CLUSTER));
    let nodes = Nodes::start(2);
    let (n1, n2) = (nodes.cluster.lab.host(1), nodes.cluster.lab.host(2));
    let made: serde_json::Value =
        serde_json::from_str(&nodes.run(1, "token --minutes 5 --output-format json")).unwrap();
    let token = made["token"].as_str().unwrap();
    // Every node learns of the token, and that it was used.
    nodes.await_tokens(2, 1);
    let listed = nodes.run(2, "token list");
    assert_contains(&listed, made["id"].as_str().unwrap());
    client.run(n2, "tokens.py", &[token, &n1.address(0), &n2.address(0)]);
    nodes.await_tokens(2, 0);

    let plain = nodes.run(1, "token");
    assert_eq!(plain.lines().count(), 1, "{plain}");
    let listed = nodes.run(1, "token list --output-format json");
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let id = listed[0]["id"].as_str().unwrap();
    nodes.await_tokens(2, 1);
    nodes.run(2, &format!("token --dry-run revoke {id}"));
    nodes.run(2, &format!("token revoke {id}"));
    let again = n2
        .sh(&format!("{} token revoke {id}", nodes.pvecm))
        .unwrap();
    assert_eq!(again.status.code(), Some(2));
    nodes.await_tokens(1, 0);
    let refused = ["refused", plain.trim(), &n1.address(0)];
    client.run(n2, "tokens.py", &refused);

    for server in &nodes.servers {
        let ended = server.stop(END_LIMIT).unwrap();
        assert!(ended.success(), "{ended}");
    }
}

#[test]
fn only_usable_password_of_root_logs_in() {
    or_skip!(available(&needs::CLUSTER));
    let nodes = Nodes::start(1);
    let host = nodes.cluster.lab.host(1);
    let pam = host.path("/etc/pam.d/proxmox-ve-auth");
    std::fs::copy(Path::new(PAM), &pam).unwrap();
    host.run("echo root:right | chpasswd && cp /etc/shadow /run/shadow");
    // Each from an address of its own: one that has failed is held back.
    let log_in = |from: usize, password: &str| {
        let curl = format!(
            "curl --silent --insecure --noproxy '*' --output /dev/null --write-out '%{{http_code}}' \
             --interface 127.0.0.{} https://127.0.0.1:8006/api2/json/access/ticket \
             --data username=root@pam --data password={password}",
            from + 1
        );
        host.run(&curl)
    };
    let permit = "printf '%s required pam_permit.so\\n' auth account >/etc/pam.d/proxmox-ve-auth";
    let cases = [
        ("true", "right", "200"),
        ("passwd --delete root", "anything", "401"),
        ("passwd --lock root", "right", "401"),
        ("usermod --password '*' root", "%2A", "401"),
        ("chage --expiredate 1 root", "right", "401"),
        ("chage --lastday 0 root", "right", "401"),
        ("chage --lastday 1 --maxdays 1 root", "right", "401"),
        ("chage -d 1 -M 1 --inactive 1 root", "right", "401"),
        ("true", "right", "200"),
        (permit, "anything", "401"),
    ];
    for (number, (change, password, status)) in cases.into_iter().enumerate() {
        host.run(&format!("cat /run/shadow >/etc/shadow && {change}"));
        assert_eq!(log_in(number, password), status, "{change}");
    }
}

fn client_and(needed: &[Requirement]) -> Option<Client> {
    available(needed).then(Client::find).flatten()
}
