//! Tests of the API's calls.

use std::fs;
use std::time::Duration;

use pvecm::host::wait::{now, until};
use serde_json::json;

use crate::support::{
    Api, PASSWORD, Reply, TIMEOUT, encode, limits, login_form, write_certificate,
};

#[test]
fn calls_require_login() {
    let api = Api::start();
    let paths = [
        "/version",
        "/cluster/config",
        "/cluster/config/apiversion",
        "/cluster/config/join",
        "/cluster/config/nodes",
        "/cluster/config/totem",
        "/cluster/status",
        "/cluster/nextid",
        "/cluster/options",
        "/nodes/n1/tasks/x/log",
        "/no/such/call",
    ];
    for path in paths {
        let reply = api.get(path, "");
        assert_eq!(reply.status, 401, "{path}");
        assert_eq!(reply.reason, "No ticket", "{path}");
        assert_eq!(reply.body, json!({"data": null, "message": "No ticket\n"}));
    }
    for (shown, reason) in [
        ("Cookie: PVEAuthCookie=x\r\n", "Authentication failed!"),
        (
            "Authorization: PVEAPIToken=root@pam!a=b\r\n",
            "API tokens are not known here",
        ),
        (
            "Authorization: PVEJoinToken=a:b\r\n",
            "Authentication failed!",
        ),
        ("Authorization: Basic cm9vdDp4\r\n", "No ticket"),
    ] {
        let reply = api.get("/cluster/status", shown);
        assert_eq!(reply.status, 401);
        assert!(reply.reason.starts_with(reason), "{reply:?}");
    }
}

/// Requests of clients of the first release. Whether a call succeeds here does not matter.
#[test]
fn released_calls_still_exist() {
    let calls = include_str!("../../../tests/vectors/released/calls.txt");
    let (api, login) = Api::logged_in();
    let mut refused = Vec::new();
    for line in calls.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split(' ');
        let mut next = || words.next().unwrap_or_default();
        let (method, path, values) = (next(), next(), next());
        let reply = match method {
            "GET" | "DELETE" => api.send(method, &format!("{path}?{values}"), &login, ""),
            _ => api.send(method, path, &login, values),
        };
        let is_known = ![0, 404, 501].contains(&reply.status)
            && !reply.body.to_string().contains("is not defined in schema");
        if !is_known {
            refused.push(format!("{line}: {} {}", reply.status, reply.body));
        }
    }
    assert_eq!(refused, Vec::<String>::new());
}

#[test]
fn concurrent_logins_all_succeed() {
    let api = Api::start();
    std::thread::scope(|scope| {
        let login = || api.ticket(PASSWORD).status;
        let logins: Vec<_> = (0..10).map(|_| scope.spawn(login)).collect();
        for login in logins {
            assert_eq!(login.join().unwrap(), 200);
        }
    });
}

#[test]
fn large_task_log_comes_in_pieces() {
    const LINES: usize = 100_000;
    let (api, login) = Api::logged_in();
    let upid = "UPID:n1:000004D2:0000ABCD:69000000:clusterjoin::root@pam:";
    let directory = api.host.paths.at("var/log/pve/tasks/0");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join(upid), "copied 1 of 2 GiB\n".repeat(LINES)).unwrap();
    // HTTP 1.0: the body is not chunked.
    let get = |limit: u32| {
        let path = format!("/api2/json/nodes/n1/tasks/{upid}/log?limit={limit}");
        let reply = api.raw(format!("GET {path} HTTP/1.0\r\n{login}\r\n").as_bytes());
        assert_eq!(reply.status, 200, "{}", reply.reason);
        assert_eq!(reply.body["total"], LINES);
        (reply.headers, reply.body["data"].as_array().unwrap().len())
    };
    let (headers, shown) = get(50);
    assert_eq!(shown, 50);
    assert!(headers.contains("content-length: "), "{headers}");
    let (headers, shown) = get(0);
    assert_eq!(shown, LINES);
    assert!(!headers.contains("content-length: "), "{headers}");
}

#[test]
fn root_can_read_everything() {
    let api = Api::start();
    let reply = api.ticket(PASSWORD);
    let data = &reply.body["data"];
    assert_eq!(data["username"], "root@pam");
    assert_eq!(data["clustername"], "lab");
    assert_eq!(data["cap"]["dc"]["Sys.Audit"], 1);
    assert!(
        reply.headers.contains("cache-control: max-age=0"),
        "{reply:?}"
    );
    let login = api.login();
    let get = |path: &str| api.get(path, &login).data();
    let version = get("/version");
    assert_eq!(version["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(version["program"], "pvecm");
    assert_eq!(get("/cluster/config/apiversion"), 1);
    let names = ["nodes", "totem", "join", "qdevice", "apiversion"];
    let names = names.map(|name| json!({"name": name}));
    assert_eq!(get("/cluster/config"), json!(names));
    let node = json!({
        "node": "n1", "name": "n1", "nodeid": "1", "quorum_votes": "1", "ring0_addr": "10.77.0.1"
    });
    assert_eq!(get("/cluster/config/nodes"), json!([node]));
    let info = get("/cluster/config/join?node=n1");
    assert_eq!(info["nodelist"][0]["pve_fp"], api.fingerprint().to_string());
    assert_eq!(info["nodelist"][0]["pve_addr"], "10.77.0.1");
    assert_eq!(info["totem"], get("/cluster/config/totem"));
    assert_eq!(get("/cluster/config/qdevice"), json!({}));
    let status = get("/cluster/status");
    let cluster = json!({
        "type": "cluster", "id": "cluster", "name": "lab", "version": 1, "nodes": 2, "quorate": 1
    });
    assert_eq!(status[0], cluster);
    let other = json!({
        "type": "node", "id": "node/n2", "name": "n2", "nodeid": 2, "local": 0, "online": 0,
        "level": ""
    });
    assert_eq!(status[2], other);
    let id = "qmu7vwq2pixxzuhlqjh4";
    for (text, wanted) in [(format!("{id}\n"), json!(id)), ("junk".into(), json!(null))] {
        fs::write(api.host.paths.pve("cluster-id"), text).unwrap();
        assert_eq!(get("/cluster/status")[0]["cluster-id"], wanted);
    }
    assert_eq!(get("/cluster/nextid"), "101");
    let reservation = api.host.paths.pve("priv/lock/vmid-101");
    fs::create_dir_all(&reservation).unwrap();
    assert_eq!(get("/cluster/nextid"), "102");
    assert_eq!(get("/cluster/nextid?vmid=250&_dc=77"), "250");
    let taken = api.get("/cluster/nextid?vmid=100", &login);
    assert_eq!(taken.status, 400);
    let errors = json!({"vmid": "VM 100 already exists (qemu on node 'n1')"});
    assert_eq!(taken.body["errors"], errors);
    let unknown = api.get("/cluster/config/join?node=n9", &login);
    assert_eq!(unknown.body["message"], "unknown node 'n9'\n");
    let absent = api.get("/access", &login);
    absent.assert_is(501, "Method 'GET /access' not implemented");
    fs::remove_file(api.host.paths.cluster_conf()).unwrap();
    let alone = api.get("/cluster/config/join", &login);
    alone.assert_is(424, "node is not in a cluster, no join info available!");
}

#[test]
fn logins_without_mount_say_what_to_do() {
    let (api, login) = Api::logged_in();
    fs::remove_dir_all(api.host.paths.pve("")).unwrap();
    for reply in [api.get("/cluster/status", &login), api.ticket(PASSWORD)] {
        assert_eq!(reply.status, 500);
        let message = reply.body["message"].as_str().unwrap();
        assert!(message.contains("'pvecm doctor'"), "{message}");
    }
}

#[test]
fn ticket_replaces_password() {
    let api = Api::start();
    let data = api.ticket(PASSWORD).data();
    let ticket = data["ticket"].as_str().unwrap();
    assert_eq!(api.ticket(ticket).status, 200);
    let body = json!({"username": "root", "realm": "pam", "password": PASSWORD}).to_string();
    let kind = "Content-Type: application/json\r\n";
    assert_eq!(api.send("POST", "/access/ticket", kind, &body).status, 200);
    let shown = format!("Authorization: PVEAuthCookie={ticket}\r\n");
    assert_eq!(api.get("/cluster/status", &shown).status, 200);
}

#[test]
fn changes_require_csrf_token() {
    let (api, login) = Api::logged_in();
    let (cookie, _) = login.split_once("\r\n").unwrap();
    let cookie = format!("{cookie}\r\n");
    for (method, path) in [
        ("POST", "/cluster/config/nodes/n2"),
        ("DELETE", "/cluster/config/nodes/n2"),
        ("PUT", "/cluster/options"),
        ("POST", "/cluster/config"),
        ("POST", "/cluster/config/join"),
    ] {
        let reply = api.send(method, path, &cookie, "");
        assert_eq!(reply.status, 401, "{method} {path}");
        assert_eq!(reply.reason, "Permission denied - invalid csrf token");
    }
}

#[test]
fn nodes_are_added_and_removed() {
    let (api, login) = Api::logged_in();
    let path = "/cluster/config/nodes/n2";
    let form =
        "link0=10.77.0.2,priority=5&nodeid=7&votes=0&force=1&apiversion=1&new_node_ip=10.77.0.2";
    let data = api.send("POST", path, &login, form).data();
    let key = data["corosync_authkey"].as_str().unwrap();
    assert!(key.chars().map(u32::from).eq(0..=255), "{key:?}");
    assert_eq!(data["warnings"], json!(["odd"]));
    let seen = data["corosync_conf"].as_str().unwrap();
    for part in [
        "NodeName(\"n2\")",
        "nodeid: Some(7)",
        "votes: Some(0)",
        "force: true",
    ] {
        assert!(seen.contains(part), "{seen}");
    }
    let wrong = api.send("POST", path, &login, "nodeid=0&link9=a&votes=many");
    assert_eq!(wrong.reason, "Parameter verification failed.");
    let names: Vec<_> = wrong.body["errors"].as_object().unwrap().keys().collect();
    assert_eq!(names, ["link9", "nodeid", "votes"]);
    let refused = api.send("POST", "/cluster/config/nodes/refused", &login, "");
    refused.assert_is(500, "can't add existing node 'refused'");
    let other = api.send("POST", path, &login, "node=n3");
    assert_eq!(other.status, 400);
    let gone = api.send("DELETE", path, &login, "");
    assert_eq!((gone.status, gone.body), (200, json!({"data": null})));
    let unknown = api.send("DELETE", "/cluster/config/nodes/n9", &login, "");
    unknown.assert_is(500, "Node/IP: n9 is not a known host of the cluster.");
    assert_eq!(api.send("DELETE", path, &login, "node=n2").status, 501);

    let without_nodes = "totem {\n  config_version: 1\n}\n";
    fs::write(api.host.paths.cluster_conf(), without_nodes).unwrap();
    let broken = api.send("POST", path, &login, "");
    assert_eq!(broken.reason, "invalid corosync.conf");
    assert_eq!(broken.body["errors"]["error0"], "no nodes found");
    fs::remove_file(api.host.paths.cluster_conf()).unwrap();
    let none = api.send("POST", path, &login, "");
    assert_eq!(none.body["errors"]["error0"], "no nodes found");
    let remedy = none.body["errors"]["warning0"].as_str().unwrap();
    assert!(
        remedy.contains("create one with 'pvecm create'"),
        "{remedy}"
    );
}

#[test]
fn options_are_written_to_file() {
    let (api, login) = Api::logged_in();
    let path = "/cluster/options";
    let file = api.host.paths.pve("datacenter.cfg");
    fs::write(&file, "#about%3A us\n\nkeyboard: de\nother: kept\n").unwrap();
    let form = format!(
        "migration={}&next-id=lower%3D300,upper%3D400&delete=keyboard",
        encode("insecure,network=10.0.0.0/24")
    );
    assert_eq!(api.send("PUT", path, &login, &form).status, 200);
    let text = fs::read_to_string(&file).unwrap();
    let wanted = "#about%3A us\n\nmigration: insecure,network=10.0.0.0/24\nnext-id: \
                  lower=300,upper=400\nother: kept\n";
    assert_eq!(text, wanted);
    let shown = api.get(path, &login);
    assert_eq!(shown.body["data"]["migration"]["network"], "10.0.0.0/24");
    assert_eq!(shown.body["data"]["description"], "about: us\n");
    let next = api.get("/cluster/nextid", &login);
    assert_eq!(next.body["data"], "300");
    let upside_down = api.send("PUT", path, &login, "next-id=lower%3D500,upper%3D400");
    upside_down.assert_is(
        500,
        "next-id: upper boundary (400) must be greater than lower boundary (500)",
    );
    let wrong = api.send("PUT", path, &login, "fencing=none&stray=1&delete=nothing");
    assert_eq!(wrong.body["errors"].as_object().unwrap().len(), 3);
    assert_eq!(fs::read_to_string(&file).unwrap(), wanted);
}

#[test]
fn nextid_obeys_unique_and_enforce() {
    let (api, login) = Api::logged_in();
    let pve = |file| api.host.paths.pve(file);
    fs::create_dir_all(pve("virtual-guest")).unwrap();
    fs::write(pve("virtual-guest/used-guest-ids"), "1000-1002\n").unwrap();
    fs::write(pve("datacenter.cfg"), "next-id: lower=1000,unique=1\n").unwrap();
    let ask = |query: &str| api.get(&format!("/cluster/nextid{query}"), &login).body;
    assert_eq!(ask("")["data"], "1003");
    assert_eq!(ask("?vmid=1001")["data"], "1001");
    let saved = api.send("PUT", "/cluster/options", &login, "next-id.enforce=1");
    assert_eq!(saved.status, 200);
    assert_eq!(ask("?vmid=1003")["data"], "1003");
    assert_eq!(
        ask("?vmid=1001")["errors"]["vmid"],
        "guest ID 1001 was used before"
    );
    let below = "guest ID 999 is below the lower boundary 1000 of the next-id range";
    assert_eq!(ask("?vmid=999")["errors"]["vmid"], below);
}

#[test]
fn join_runs_as_task() {
    let (api, login) = Api::logged_in();
    let fingerprint = ["AB"; 32].join(":");
    let pin = format!("fingerprint={}", encode(&fingerprint));
    let form = format!("hostname=10.77.0.9&{pin}&password=top+secret&link0=10.77.0.1&force=1");
    let reply = api.send("POST", "/cluster/config/join", &login, &form);
    let upid = reply.body["data"].as_str().unwrap().to_owned();
    assert!(upid.starts_with("UPID:n1:") && upid.ends_with(":clusterjoin::root@pam:"));
    let path = format!("/nodes/n1/tasks/{}", encode(&upid));
    let status = until(TIMEOUT, || {
        let reply = api.get(&format!("{path}/status"), &login);
        (reply.body["data"]["status"] == "stopped").then_some(reply.body)
    });
    assert_eq!(status.unwrap()["data"]["exitstatus"], "OK");
    let log = api.get(&format!("{path}/log?start=0&limit=0"), &login);
    let line = log.body["data"][0]["t"].as_str().unwrap();
    let wanted = format!(
        "add 10.77.0.9 --fingerprint {fingerprint} --password-file - --force --link0 address=10.77.0.1"
    );
    assert_eq!(line, wanted);
    assert_eq!(log.body["total"], 2);
    let elsewhere = path.replace("/n1/", "/n2/");
    assert_eq!(api.get(&elsewhere, &login).status, 200);
    assert_eq!(api.get(&format!("{elsewhere}/log"), &login).status, 501);
    let none = api.get("/nodes/n1/tasks/..%2f..%2fx/log", &login);
    assert_eq!(none.status, 501);
    let option = format!("hostname=--force&password=x&{pin}");
    let refused = api.send("POST", "/cluster/config/join", &login, &option);
    assert_eq!(refused.status, 400);
    let exists = api.send("POST", "/cluster/config", &login, "clustername=lab");
    let text = "cluster config '/etc/pve/corosync.conf' already exists";
    assert_eq!(exists.reason, text);
    fs::remove_file(api.host.paths.cluster_conf()).unwrap();
    let made = api.send("POST", "/cluster/config", &login, "clustername=lab&votes=2");
    let upid = made.body["data"].as_str().unwrap();
    assert!(upid.contains(":clustercreate:lab:root@pam:"), "{upid}");
}

#[test]
fn wrong_passwords_are_throttled_per_client() {
    let api = Api::start();
    let start = now();
    let wrong = login_form("guess");
    let from = |from: &str, form: &str| api.send_from(from, "POST", "/access/ticket", "", form);
    for _ in 0..5 {
        let reply = from("127.0.0.1", &wrong);
        reply.assert_is(401, "authentication failure");
    }
    assert!(now() - start >= limits().failed_login * 5);
    assert_eq!(from("127.0.0.1", &wrong).status, 429);
    // Even the correct password is rejected now, or guessing could continue.
    assert_eq!(from("127.0.0.1", &login_form(PASSWORD)).status, 429);
    assert_eq!(from("127.0.1.7", &login_form(PASSWORD)).status, 200);
    for user in ["admin@pve", "root", "root@pve", "nobody@pam"] {
        let form = format!("username={user}&password={}", encode(PASSWORD));
        assert_eq!(from("127.0.2.1", &form).status, 401, "{user}");
    }
}

#[test]
fn disabled_root_cannot_log_in() {
    let api = Api::start();
    let login = || api.ticket(PASSWORD);
    fs::write(api.host.paths.pve("user.cfg"), "user:root@pam:0:0::::\n").unwrap();
    assert_eq!(login().status, 401);
    fs::remove_file(api.host.paths.pve("user.cfg")).unwrap();
    let config = r#"{"users":{"root@pam":{"totp":[{"info":{}}]}}}"#;
    fs::write(api.host.paths.pve("priv/tfa.cfg"), config).unwrap();
    assert_eq!(login().status, 401);
    fs::remove_file(api.host.paths.pve("priv/tfa.cfg")).unwrap();
    assert_eq!(login().status, 200);
    fs::remove_file(api.host.paths.pve("priv/authkey.key")).unwrap();
    let reply = login();
    assert_eq!(reply.status, 500);
    assert!(!reply.body.to_string().contains("authkey"), "{reply:?}");
}

#[test]
fn new_certificate_is_used_without_restart() {
    let api = Api::start();
    let shows = |wanted| until(TIMEOUT, || (api.fingerprint() == wanted).then_some(()));
    let second = write_certificate(&api.host, "pve-ssl");
    assert!(shows(second).is_some());
    let own = write_certificate(&api.host, "pveproxy-ssl");
    assert!(shows(own).is_some());
    fs::write(api.host.paths.node("n1", "pveproxy-ssl.pem"), "half").unwrap();
    assert!(shows(second).is_some());
    fs::remove_file(api.host.paths.node("n1", "pveproxy-ssl.pem")).unwrap();
    fs::write(api.host.paths.node("n1", "pve-ssl.pem"), "half").unwrap();
    until(Duration::from_millis(1500), || None::<()>);
    assert_eq!(api.fingerprint(), second);
}

#[test]
fn shutdown_completes_open_requests() {
    skip::own_process!();
    let (mut api, login) = Api::logged_in();
    let mut idle = api.connect();
    let head =
        format!("POST /api2/json/cluster/config/nodes/slow HTTP/1.1\r\nHost: n1\r\n{login}\r\n");
    let mut slow = api.begin(&head);
    api.await_slow();
    api.ask_to_end();
    assert_eq!(Reply::read(&mut idle).status, 0);
    api.release_slow();
    assert_eq!(Reply::read(&mut slow).status, 200);
    let address = api.address;
    api.await_end();
    assert!(std::net::TcpStream::connect(address).is_err());
}
