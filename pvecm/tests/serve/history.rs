//! Tests of the calls for the history, on a database and a log that are written as the daemon does.

use std::sync::Arc;

use pmxcfs_core::dcdb::{Applied, Author, Step};
use pmxcfs_core::memdb::{Op, Stamp, Tree};
use pmxcfs_store::database::Store;
use pmxcfs_store::history::{History, Limits};
use serde_json::Value;

use crate::support::{Api, Reply};

/// A server whose node records the changes of a test. Nothing is mounted.
struct Node {
    history: History,
    store: Store,
    tree: Arc<Tree>,
    now: u32,
    login: String,
    api: Api,
}

impl Node {
    fn start() -> Self {
        let (api, login) = Api::logged_in();
        let database = api.host.paths.database("config.db");
        let now = pmxcfs_client::clock::unix_seconds_u32() - 3600;
        let dir = database.parent().unwrap();
        std::fs::create_dir_all(dir).unwrap();
        let opened = Store::open(dir, now).unwrap();
        let (size, age) = (16 << 20, 1 << 40);
        let mut node = Self {
            history: History::start(&database, Limits { size, age }).unwrap(),
            store: opened.store,
            tree: Arc::new(opened.tree),
            now,
            login,
            api,
        };
        node.run("mkdir priv");
        node
    }

    /// Makes the changes of commands with `;` between them, a minute apart. Returns the version of the first.
    fn run(&mut self, script: &str) -> u64 {
        let first = self.tree.root().version + 1;
        for command in script.split(';') {
            self.now += 60;
            let words: Vec<_> = command.split_whitespace().collect();
            let bytes = |word: &str| word.to_owned().into();
            let ops = match words[..] {
                ["mkdir", path] => vec![Op::Mkdir { path: bytes(path) }],
                ["mv", from, to] => {
                    let (from, to) = (bytes(from), bytes(to));
                    vec![Op::Rename { from, to }]
                }
                ["save", path, text] => {
                    let is_new = self.tree.find(path.as_bytes()).is_none();
                    let create = is_new.then(|| Op::Create { path: bytes(path) });
                    let write = Op::Write {
                        path: bytes(path),
                        offset: 0,
                        data: bytes(text),
                        truncate: true,
                    };
                    create.into_iter().chain([write]).collect()
                }
                ["rm" | "rmdir" | "root@pam", ..] => {
                    let delete = |path: &&str| Op::Delete { path: bytes(path) };
                    words[1..].iter().map(delete).collect()
                }
                _ => panic!("{command}"),
            };
            self.apply(words[0], &ops);
        }
        first
    }

    fn apply(&mut self, command: &str, ops: &[Op]) {
        let (mut tree, writer, mtime) = ((*self.tree).clone(), 0, self.now);
        let apply = |op| tree.apply(op, Stamp { writer, mtime }).change.unwrap();
        let changes: Vec<_> = ops.iter().map(apply).collect();
        self.store.commit(&changes).unwrap();
        let applied = Vec::from_iter(changes.into_iter().map(|change| Applied {
            change,
            own: true,
            author: Some(Author::new(0, command.as_bytes())),
        }));
        let old = std::mem::replace(&mut self.tree, Arc::new(tree));
        (self.history.observer()).published(&old, &self.tree, Step::Changes(&applied));
    }

    /// Saves a file, and returns that version.
    fn save(&mut self, path: &str, text: &str) -> u64 {
        self.run(&format!("save {path} {text}"));
        self.tree.root().version
    }

    fn call(&self, method: &str, call: &str) -> Reply {
        (self.api).send(method, &format!("/pvecm/{call}"), &self.login, "")
    }

    fn get(&self, call: &str) -> Value {
        self.call("GET", call).data()
    }

    /// The statuses of comparing a version, of previewing its restore, and of restoring it.
    fn statuses(&self, query: &str) -> [u16; 3] {
        [("GET", "diff"), ("GET", "restore"), ("POST", "restore")]
            .map(|(method, call)| self.call(method, &format!("{call}?{query}")).status)
    }

    /// Whether a directory would come back as it was before a version. The restore then fails for want of a mount.
    fn goes_back_to(&self, dir: &str, version: u64) -> bool {
        let reply = self.call("POST", &format!("undelete?path={dir}&before={version}"));
        assert_eq!(reply.status, 409, "{reply:?}");
        !reply.reason.contains("has changed since the preview")
    }
}

#[test]
fn secret_is_not_shown_under_its_old_names() {
    let mut node = Node::start();
    node.run("mkdir site; mkdir tls; mkdir priv/tls");
    let cases = [
        ("moved", "mv moved priv/moved"),
        ("renamed", "mv renamed renamed.key"),
        ("site/twice", "mv site/twice step; mv step priv/step"),
        ("edited", "save edited other; mv edited priv/edited"),
        ("vim~", "rm vim~; save vim other; mv vim priv/vim"),
        ("copied", "save priv/copy hush-copied; rm copied"),
        (
            "tls/pem",
            "save priv/tls/pem hush-tls/pem; rm tls/pem tls; save priv/tls/pem other",
        ),
    ];
    let versions = cases.map(|(path, script)| {
        let version = node.save(path, &format!("hush-{path}"));
        node.run(script);
        (path, version)
    });
    for (path, version) in versions {
        let query = format!("path={path}&version={version}");
        assert_eq!(node.statuses(&query), [403; 3], "{path}");
        for call in ["diff", "history"] {
            let reply = node.call("GET", &format!("{call}?path={path}"));
            assert_eq!(reply.status, 403, "{call} of {path}");
        }
    }
    assert_eq!(node.call("GET", "undelete?path=tls").status, 403);
    for dir in ["", "site"] {
        let listed = node.get(&format!("history?path={dir}"));
        let mut rows = listed.as_array().unwrap().iter();
        let is_directory = |row: &Value| row["path"].as_str().unwrap().ends_with('/');
        assert!(rows.all(is_directory), "{listed}");
    }
}

#[test]
fn later_file_under_the_old_name_of_a_secret_has_a_history() {
    let mut node = Node::start();
    node.run("save vpn hush; mv vpn priv/vpn");
    let draft = node.save("draft", "public");
    node.run("mv draft vpn");
    assert_eq!(node.get("history?path=vpn").as_array().unwrap().len(), 1);
    let last = node.get("diff?path=vpn").to_string();
    assert!(last.contains("+public") && !last.contains("hush"), "{last}");
    let earlier = node.get(&format!("diff?path=draft&version={draft}"));
    assert!(earlier.to_string().contains("-public"), "{earlier}");
}

#[test]
fn directory_comes_back_with_files_that_were_deleted_one_by_one() {
    let mut node = Node::start();
    for (dir, removal) in [
        ("slow", "rm slow/a; rm slow/b; rm slow"),
        ("shell", "rm shell/a; rm shell/b; rmdir shell"),
        ("mixed", "rm mixed/a; mv mixed/b out; rmdir mixed"),
        ("page", "root@pam page/a; root@pam page/b page"),
    ] {
        node.run(&format!("mkdir {dir}; save {dir}/old 0; rm {dir}/old"));
        node.run(&format!("save {dir}/a 1; save {dir}/b 2"));
        let first = node.run(removal);
        assert!(node.goes_back_to(dir, first), "{dir}");
    }
}

#[test]
fn undo_of_recursive_removal_leaves_earlier_ones() {
    let mut node = Node::start();
    node.run("mkdir site; save site/a 1; save site/b 2");
    let (earlier, recursive) = (node.run("rm site/a"), node.run("rm site/b site"));
    assert!(node.goes_back_to("site", recursive));
    assert!(!node.goes_back_to("site", earlier));
}

#[test]
fn outdated_list_compares_and_restores_nothing() {
    let mut node = Node::start();
    let first = node.save("motd", "one");
    node.save("motd", "two");
    let seen = node.get("history?path=motd")[0]["seen"].as_u64().unwrap();
    node.save("other", "text");
    let last_change = format!("diff?path=motd&seen={seen}");
    assert!(node.get(&last_change).to_string().contains("+two"));
    for change in ["save motd three", "rm motd"] {
        node.run(change);
        for (method, call) in [("GET", "diff"), ("GET", "restore"), ("POST", "restore")] {
            let call = format!("{call}?path=motd&version={first}&seen={seen}");
            let reply = node.call(method, &call);
            assert_eq!(reply.status, 409, "{call}");
            assert!(reply.reason.contains("has changed since"), "{reply:?}");
        }
        assert_eq!(node.call("GET", &last_change).status, 409);
    }
}

#[test]
fn own_file_of_the_cluster_is_not_set_back() {
    let mut node = Node::start();
    let old = node.save("authkey.pub", "old");
    node.save("authkey.pub", "new");
    let query = format!("path=authkey.pub&version={old}");
    assert_eq!(node.statuses(&query), [200, 400, 400]);
}
