//! Tests of the web page, and of the calls that Proxmox VE does not have.

use std::ffi::OsStr;
use std::fs;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use pvecm::host::wait::until;
use serde_json::json;

use crate::support::{Api, Reply, TIMEOUT, encode, new_key, write_certificate};

#[test]
fn page_needs_no_login() {
    let api = Api::start();
    let get = |path: &str| {
        api.raw(format!("GET {path} HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n").as_bytes())
    };
    for (path, kind) in [("/", "text/html"), ("/main.js", "text/javascript")] {
        let reply = get(path);
        assert_eq!(reply.status, 200, "{path}");
        assert!(reply.headers.contains(&format!("content-type: {kind}")));
        assert!(reply.headers.contains("frame-ancestors 'none'"));
    }
    assert_eq!(get("/main.rs").status, 404);
}

#[test]
fn page_is_not_loaded_with_replaced_certificate() {
    let api = Api::start();
    let mut old = api.connect();
    let changed = write_certificate(&api.host, "pve-ssl");
    old.write_all(b"GET / HTTP/1.1\r\nHost: n1\r\n\r\n")
        .unwrap();
    let reply = Reply::read(&mut old);
    assert_eq!(reply.status, 307);
    assert!(reply.headers.contains("connection: close"), "{reply:?}");
    assert_eq!(api.fingerprint(), changed);
}

#[test]
fn commands_run_with_validated_parameters() {
    let (api, login) = Api::logged_in();
    let get = |path: &str| api.get(path, &login).body["data"].clone();
    assert_eq!(get("/pvecm/status"), "status");
    assert_eq!(get("/pvecm/doctor"), "doctor");
    let post = |path: &str, form: &str| api.send("POST", path, &login, form);
    let token = post("/pvecm/token", "minutes=5");
    assert_eq!(token.body["data"], "token --minutes 5");
    let wrong = post("/pvecm/add", "token=PVEJOIN1-x&link0=a_b");
    assert_eq!(wrong.status, 400);
    let errors = wrong.body["errors"].as_object().unwrap();
    assert_eq!(errors.keys().collect::<Vec<_>>(), ["link0", "token"]);
    assert_eq!(post("/pvecm/delnode", "node=../x").status, 400);
    let removal = post("/pvecm/delnode", "node=n2&purge=1");
    let log = log_of(&api, &login, removal.body["data"].as_str().unwrap());
    let lines = json!([{"n": 1, "t": "delnode n2 --purge"}, {"n": 2, "t": "TASK OK"}]);
    assert_eq!(log, lines);
}

#[test]
fn task_is_followed_after_key_change() {
    let api = Api::start();
    let (starter, other) = (api.login(), api.login());
    let other = other.replace("PVEAuthCookie=", "PVEAuthCookie=x");
    let started = api.send("POST", "/pvecm/delnode", &starter, "node=n2");
    let upid = started.body["data"].as_str().unwrap();
    let public = new_key().public_key_to_pem().unwrap();
    fs::write(api.host.paths.pve("authkey.pub"), public).unwrap();
    assert_eq!(api.get("/cluster/status", &starter).status, 401);
    assert_eq!(log_of(&api, &starter, upid)[0]["t"], "delnode n2");
    let path = format!("/nodes/n1/tasks/{upid}/log");
    assert_eq!(api.get(&path, &other).status, 401);
}

#[test]
fn file_change_detects_concurrent_change() {
    let (api, login) = Api::logged_in();
    let path = api.host.paths.pve("storage.cfg");
    fs::write(&path, "dir: local\n").unwrap();
    let read = || api.get("/pvecm/files?path=storage.cfg", &login).body["data"].clone();
    let opened = read();
    assert_eq!(opened["content"], "dir: local\n");
    let write = |text: &str, digest: &serde_json::Value| {
        let (text, digest) = (encode(text), digest.as_str().unwrap());
        let form = format!("path=storage.cfg&content={text}&digest={digest}");
        api.send("PUT", "/pvecm/files", &login, &form)
    };
    let written = write("dir: \u{e4}\n", &opened["digest"]);
    assert_eq!(written.status, 200, "{written:?}");
    assert_eq!(read()["digest"], written.body["data"]["digest"]);
    let refused = write("mine", &opened["digest"]);
    assert_eq!(refused.status, 409);
    assert_eq!(fs::read_to_string(path).unwrap(), "dir: \u{e4}\n");
}

#[test]
fn secrets_and_outside_files_are_hidden() {
    let (api, login) = Api::logged_in();
    std::os::unix::fs::symlink("/etc", api.host.paths.pve("out")).unwrap();
    fs::write(api.host.paths.pve("image"), b"\xff\x00").unwrap();
    let rules = api.host.paths.pve("priv/pmxcfs-access.conf");
    fs::write(rules, "vpn root 0600\ndns dns 0640").unwrap();
    let get = |path: &str| api.get(&format!("/pvecm/files?path={path}"), &login);
    let listed = get("").body["data"]["entries"].clone();
    let secret = |name: &str| {
        let entries = listed.as_array().unwrap().iter();
        let mut found = entries.filter(|entry| entry["name"] == name);
        found.next().unwrap()["secret"].clone()
    };
    assert_eq!(secret("priv"), true);
    assert_eq!(secret("corosync.conf"), false);
    for (path, status) in [
        ("priv/authkey.key", 403),
        ("local/pve-ssl.key", 403),
        ("local/pve-ssl.pem", 200),
        ("vpn/any", 403),
        ("dns/any", 404),
        ("out/passwd", 400),
        ("../../etc/passwd", 400),
        ("/etc/passwd", 400),
        ("none", 404),
        ("image", 415),
    ] {
        assert_eq!(get(path).status, status, "{path}");
    }
}

/// The log of a task, once it has ended.
fn log_of(api: &Api, login: &str, upid: &str) -> serde_json::Value {
    let task = format!("/nodes/n1/tasks/{upid}");
    let get = |what: &str| api.get(&format!("{task}/{what}"), login).data();
    let ended = until(TIMEOUT, || {
        (get("status")["status"] == "stopped").then_some(())
    });
    assert!(ended.is_some());
    get("log")
}

#[test]
fn files_are_created_renamed_and_deleted() {
    let (api, login) = Api::logged_in();
    let exists = |path: &str| api.host.paths.pve(path).exists();
    for (method, call, status) in [
        ("POST", "files?path=dir&type=directory", 200),
        ("POST", "files?path=dir/a", 200),
        ("POST", "files?path=dir/a", 409),
        ("POST", "files?path=dir/b", 200),
        ("POST", "files?path=none/a", 404),
        ("POST", "files?path=../a", 400),
        ("POST", "files?path=priv/a", 403),
        ("POST", "rename?path=dir/a&to=dir/b", 409),
        ("POST", "rename?path=local/pve-ssl.key&to=open", 403),
        ("POST", "rename?path=dir/a&to=c", 200),
        ("DELETE", "files?path=dir", 409),
        ("DELETE", "files?path=corosync.conf", 400),
        ("DELETE", "files?path=local", 400),
        ("DELETE", "files?path=dir/b", 200),
        ("DELETE", "files?path=dir", 200),
    ] {
        let reply = api.send(method, &format!("/pvecm/{call}"), &login, "");
        assert_eq!(reply.status, status, "{method} {call}: {reply:?}");
    }
    assert!(exists("c") && exists("corosync.conf") && !exists("dir") && !exists("open"));
}

#[test]
fn own_files_of_the_cluster_are_only_shown() {
    let (api, login) = Api::logged_in();
    let call = |method, call: &str| api.send(method, &format!("/pvecm/{call}"), &login, "");
    for name in ["pve-root-ca.pem", "local/plain", "local/lrm_status", "mine"] {
        fs::write(api.host.paths.pve(name), "text").unwrap();
    }
    for path in [
        "authkey.pub",
        "pve-root-ca.pem",
        "local/pve-ssl.pem",
        "nodes/n1/plain",
        "nodes//n1/./lrm_status",
    ] {
        let before = call("GET", &format!("files?path={path}")).data();
        let digest = before["digest"].as_str().unwrap();
        for (method, change) in [
            ("DELETE", format!("files?path={path}")),
            ("POST", format!("rename?path={path}&to=away")),
            ("PUT", format!("files?path={path}&content=&digest={digest}")),
        ] {
            assert_eq!(call(method, &change).status, 400, "{method} {change}");
        }
        assert_eq!(call("GET", &format!("files?path={path}")).data(), before);
        assert!(before["editable"] == false && before["removable"] == false);
    }
    for change in [
        "files?path=local/ssh_root_keys",
        "rename?path=mine&to=authkey.pub.old",
    ] {
        assert_eq!(call("POST", change).status, 400, "{change}");
    }
    let conf = call("GET", "files?path=corosync.conf").data();
    assert!(conf["editable"] == true && conf["removable"] == false);
}

#[test]
fn directory_accounts_for_all_of_its_entries() {
    let (api, login) = Api::logged_in();
    let call = |method, call: &str| api.send(method, &format!("/pvecm/{call}"), &login, "");
    let site = api.host.paths.pve("site");
    fs::create_dir(&site).unwrap();
    fs::write(site.join(".htpasswd"), "").unwrap();
    fs::write(site.join(OsStr::from_bytes(b"caf\xe9")), "").unwrap();
    let listed = call("GET", "files?path=site").data();
    assert_eq!(listed["entries"][0]["name"], ".htpasswd");
    assert_eq!(listed["unlisted"], 1);
    let root = call("GET", "files").data().to_string();
    assert!(!root.contains(".members"), "{root}");
    for (method, change, status) in [
        ("POST", "rename?path=site/.htpasswd&to=site/.users", 200),
        ("DELETE", "files?path=site/.users", 200),
        ("POST", "files?path=site/.htaccess", 200),
        ("DELETE", "files?path=site/.", 400),
        ("DELETE", "files?path=site/..", 400),
        ("DELETE", "files?path=.members", 400),
    ] {
        assert_eq!(call(method, change).status, status, "{method} {change}");
    }
}

#[test]
fn largest_file_that_opens_can_be_saved() {
    let (api, login) = Api::logged_in();
    let content = "\u{1}".repeat(256 << 10);
    fs::write(api.host.paths.pve("large"), &content).unwrap();
    let opened = api.get("/pvecm/files?path=large", &login);
    let body =
        json!({"path": "large", "content": content, "digest": opened.body["data"]["digest"]});
    let headers = format!("{login}Content-Type: application/json\r\n");
    let reply = api.send("PUT", "/pvecm/files", &headers, &body.to_string());
    assert_eq!(reply.status, 200, "{reply:?}");
}

#[test]
fn history_is_listed_and_compared_without_secrets() {
    let (api, login) = Api::logged_in();
    let vectors = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vectors/backups");
    let database = api.host.paths.database("config.db");
    let history = api.host.paths.database("history");
    fs::create_dir_all(&history).unwrap();
    fs::copy(format!("{vectors}/backup.db"), database).unwrap();
    for log in fs::read_dir(format!("{vectors}/history")).unwrap() {
        let log = log.unwrap();
        fs::copy(log.path(), history.join(log.file_name())).unwrap();
    }
    let get = |call: &str| api.get(&format!("/pvecm/{call}"), &login);
    let recent = get("history").body["data"].to_string();
    assert!(recent.contains("\"removed\""), "{recent}");
    assert!(!recent.contains("priv"), "{recent}");
    let versions = get("history?path=motd").body["data"].clone();
    assert_eq!(versions[0]["current"], true);
    assert_eq!(versions[1]["version"], "11");
    let diff = get("diff?path=motd&version=11").body["data"]["diff"].clone();
    assert!(diff.as_str().unwrap().ends_with("-one\n+two\n"), "{diff}");
    for (call, status) in [
        ("history?path=priv", 403),
        ("diff?path=priv/key", 403),
        ("diff?path=nodes/../priv/key", 400),
        ("diff?path=motd&version=12", 404),
    ] {
        assert_eq!(get(call).status, status, "{call}");
    }
    let rules = api.host.paths.pve("priv/pmxcfs-access.conf");
    fs::write(rules, "vpn root 0600").unwrap();
    assert_eq!(get("diff?path=vpn/any").status, 403);
}
