//! Replays captured conversations, and real clients over the socket.

mod clients;

use std::sync::Arc;

use bytes::Bytes;
use corosync_client::qb::wire::{REQUEST_HEADER_LEN, RESPONSE_HEADER_LEN, ResponseHeader};
use nix::errno::Errno;
use pmxcfs_core::{
    dcdb::Backend,
    layout::RULES,
    memdb::Tree,
    status::{ClusterConfig, NodeInfo},
    wire::{
        MemberId,
        kv::{KvUpdate, SUBTYPE},
    },
};

use super::{
    ANSWER_MAX,
    answer::{Answers, Caller},
};
use crate::{
    cluster::StatusService,
    fs::{Access, testing::MemBackend},
    test_support::{create, mkdir},
};
use corosync_client::testing::vectors::{Direction, frames};

const ROOT: Caller = Caller {
    pid: 24_138,
    is_read_only: false,
};
const WWW_DATA: Caller = Caller {
    pid: 1,
    is_read_only: true,
};
const OWN: MemberId = MemberId {
    node: 1,
    pid: 22_179,
};

fn service(address: Option<&str>) -> Arc<StatusService> {
    Arc::new(StatusService::new(1_795_298_011, OWN, "n1", address))
}

fn answers_from(status: Arc<StatusService>, backend: Arc<MemBackend>) -> Answers {
    Answers::new(
        status,
        Box::new(move || backend.snapshot()),
        Access::new(33),
    )
}

#[test]
fn group_of_mount_reads_what_access_rules_allow() {
    let (backend, access) = (files(), Access::new(33));
    let dirs = ["hidden", "other", "own", "public", "plain"];
    for dir in dirs {
        backend.remote(mkdir(dir));
        backend.remote_write(&format!("{dir}/f"), b"x");
    }
    backend.remote_write(
        RULES,
        b"hidden 33 600\nother 7 640\nown 33 640\npublic 7 644",
    );
    access.follow(&backend.snapshot());
    let mut answers = Answers::new(service(None), Box::new(move || backend.snapshot()), access);
    let mut readable = |caller| {
        dirs.map(|dir| {
            let message = [&[0; REQUEST_HEADER_LEN][..], dir.as_bytes(), b"/f\0"].concat();
            answers.answer(caller, 6, &message, ANSWER_MAX).map(drop)
        })
    };
    assert_eq!(readable(ROOT), [Ok(()); 5]);
    let denied = Err(Errno::EPERM);
    assert_eq!(readable(WWW_DATA), [denied, denied, Ok(()), Ok(()), Ok(())]);
}

/// The files that the captured daemon had.
fn files() -> Arc<MemBackend> {
    let backend = MemBackend::new();
    for path in [
        "priv",
        "nodes",
        "nodes/n1",
        "nodes/n1/priv",
        "nodes/n1/qemu-server",
        "nodes/n1/lxc",
    ] {
        backend.remote(mkdir(path));
    }
    for path in ["storage.cfg", "nodes/n1/lxc/102.conf"] {
        backend.remote(create(path));
    }
    let vm = "name: vm100\nlock: backup\nmemory: 2048\nnet0: virtio=AA\ntags: a;b\"c\\d\n\
              [snap]\nparent: x\n";
    for (path, text) in [
        ("user.cfg", "user:root@pam:1:0:::::\n"),
        ("priv/shadow.cfg", "secret\n"),
        ("priv/token.cfg", "\n"),
        (
            "priv/token.cfg",
            "root@pam!tok 11111111-2222-3333-4444-555555555555\n",
        ),
        ("nodes/n1/priv/x", "np\n"),
        ("nodes/n1/qemu-server/100.conf", vm),
        ("nodes/n1/lxc/101.conf", "memory: 512\n"),
    ] {
        backend.remote_write(path, text.as_bytes());
    }
    backend
}

/// Replays a capture; returns what was answered differently.
fn replay(name: &str, caller: Caller, answers: &mut Answers) -> Vec<String> {
    let frames = frames(name);
    let mut different = Vec::new();
    assert!(frames.len() >= 12, "{name} is incomplete");
    for pair in frames.chunks(2) {
        let [request, response] = pair else {
            panic!("{name}: no response");
        };
        assert_eq!(request.direction, Direction::Request);
        let number =
            |frame: &[u8], at: usize| i32::from_le_bytes(*frame[at..].first_chunk().unwrap());
        let id = number(&request.bytes, 0);
        let answer = answers.answer(caller, id, &request.bytes, ANSWER_MAX);
        if response.matches(&whole(id, &answer)) {
            continue;
        }
        let expected = match number(&response.bytes, 16) {
            0 => Ok(comparable(id, &response.bytes[RESPONSE_HEADER_LEN..])),
            error => Err(Errno::from_raw(-error)),
        };
        let answer = answer.map(|data| comparable(id, &data));
        if answer != expected {
            different.push(format!("{}: {answer:?} != {expected:?}", request.note));
        }
    }
    different
}

/// An answer as it is sent.
fn whole(id: i32, answer: &Result<Bytes, Errno>) -> Vec<u8> {
    let (error, data) = match answer {
        Ok(data) => (0, &data[..]),
        Err(error) => (-(*error as i32), &[][..]),
    };
    let size = i32::try_from(RESPONSE_HEADER_LEN + data.len()).unwrap();
    [&ResponseHeader { id, size, error }.encode(), data].concat()
}

/// Text of an answer without what differs between two daemons: times, counters of the guest list, and
/// the order of guests.
fn comparable(id: i32, data: &[u8]) -> String {
    let mut text = String::from_utf8(data.to_vec()).unwrap();
    match id {
        1 => {
            // The captured daemon, 9.1.6, does not observe these.
            for path in [
                "cluster-id",
                "multipath.cfg",
                "multipath-overrides.conf",
                "virtual-guest/used-guest-ids",
                "priv/ipam.db",
                "priv/macs.db",
                "sdn/fabrics/openfabric.cfg",
                "sdn/fabrics/ospf.cfg",
            ] {
                text = mask(&text, &format!("\"{path}\": "));
                text = text.replace(&format!("\"{path}\": #,\n"), "");
            }
            text = mask(&text, "\"starttime\": ");
            text = mask(&text, "\"vmlist\": ");
        }
        3 => {
            text = mask(&text, "\"version\": ");
            let lines = text
                .lines()
                .map(|line| line.trim_end_matches([',', '}', ' ']));
            let mut lines: Vec<&str> = lines.collect();
            lines.sort_unstable();
            text = lines.join("\n");
        }
        8 => text = mask(&text, "\"time\": "),
        // Some dumps of the captured daemon end in NUL.
        10 => text.truncate(text.trim_end_matches('\0').len()),
        _ => {}
    }
    text
}

/// Replaces the numbers that follow `key`.
fn mask(text: &str, key: &str) -> String {
    let mut parts = text.split(key);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        text + key + "#" + rest
    })
}

#[test]
fn captured_requests_of_root_match() {
    let mut answers = answers_from(service(None), files());
    let different = replay("ipc/pve2-ops.hex", ROOT, &mut answers);
    // A backslash in a log entry made all entries unreadable.
    let [by_user, all] = &different[..] else {
        panic!("{different:#?}");
    };
    for text in [by_user, all] {
        assert!(text.starts_with("08-get-log"), "{text}");
        let (own, captured) = text.split_once(" != ").unwrap();
        assert!(
            own.ends_with(&captured.replace(r#"\\\" \\ msg"#, r#"\\\" \\\\ msg"#)),
            "{text}"
        );
    }
}

#[test]
fn captured_requests_of_readers_match() {
    let mut answers = answers_from(service(None), files());
    let different = replay("ipc/pve2-readonly.hex", WWW_DATA, &mut answers);
    let expected = r#"ro-06-get-config-double-slash-bypass: ok, 3 bytes: Err(EPERM) != Ok("np\n")"#;
    assert_eq!(different, [expected]);
}

#[test]
fn captured_requests_in_cluster_match() {
    let status = service(None);
    let node = |id: u32| NodeInfo {
        id,
        name: format!("n{id}"),
        votes: Some(1),
    };
    let peer = MemberId { node: 2, pid: 7 };
    {
        let mut dfsm = status.lock();
        let status = dfsm.app_mut();
        status.set_cluster(ClusterConfig {
            name: "testcluster".to_owned(),
            version: 3,
            nodes: vec![node(1), node(2)],
        });
        status.confchg(&[OWN, peer]);
        for (key, value) in [("nodeip", "10.77.0.2\0"), ("kv/b", "hello-from-n2\0")] {
            let (key, value) = (key.into(), value.into());
            let update = KvUpdate { key, value }.encode();
            status.deliver(0, peer, SUBTYPE, update).unwrap();
        }
        status.confchg(&[OWN]);
        status.confchg(&[OWN]);
    }
    status.set_quorate(true);
    status.set(b"nodeip", Bytes::from("10.77.0.1\0")).unwrap();
    status.set(b"kv/a", Bytes::from("first\0")).unwrap();
    let backend = MemBackend::new();
    backend.replace(|tree| tree.continue_counters(&Tree::new()));
    let mut answers = answers_from(status, backend);
    let different = replay("ipc/pve2-clustered.hex", ROOT, &mut answers);
    assert_eq!(different, Vec::<String>::new());
}

#[test]
fn private_files_need_root_for_any_spelling() {
    let mut answers = answers_from(service(None), files());
    let mut read = |caller, path: &str| {
        let message = [&[0; 16], path.as_bytes(), b"\0"].concat();
        answers.answer(caller, 6, &message, ANSWER_MAX)
    };
    for path in [
        "priv/shadow.cfg",
        "/priv//shadow.cfg",
        "nodes//n1/priv/x",
        "priv/none",
        "priv",
    ] {
        assert_eq!(read(WWW_DATA, path), Err(Errno::EPERM), "{path}");
    }
    assert_eq!(
        read(ROOT, "//priv//shadow.cfg"),
        Ok(Bytes::from("secret\n"))
    );
    assert!(read(WWW_DATA, "/user.cfg").is_ok());
}

#[test]
fn files_of_proxmox_ve_9_3_have_counters() {
    let backend = files();
    let mut answers = answers_from(service(None), Arc::clone(&backend));
    let mut version = || {
        let text = answers.answer(ROOT, 1, &[0; REQUEST_HEADER_LEN], ANSWER_MAX);
        String::from_utf8(text.unwrap().into()).unwrap()
    };
    backend.remote(mkdir("virtual-guest"));
    backend.remote(create("multipath.cfg"));
    backend.remote(create("virtual-guest/used-guest-ids"));
    let text = version().replace(['"', '\n'], "");
    for part in [
        "corosync.conf.new: 1,cluster-id: 1,storage.cfg: 2,multipath.cfg: 2,multipath-overrides.conf: 1,",
        "virtual-guest/profiles.cfg: 1,virtual-guest/used-guest-ids: 2,",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn unknown_request_is_logged_once() {
    let mut answers = answers_from(service(None), files());
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    tracing::subscriber::with_default(subscriber.finish(), || {
        for id in [14, 14, 9, 14].into_iter().chain(100..1000) {
            let answer = answers.answer(WWW_DATA, id, &[0; REQUEST_HEADER_LEN], ANSWER_MAX);
            assert_eq!(answer, Err(Errno::ECHRNG));
        }
    });
    let log = std::fs::read_to_string(log.path()).unwrap();
    let count = |text| log.matches(text).count();
    assert_eq!((count("request 14;"), count("request 9;")), (1, 1), "{log}");
    assert_eq!(count("unknown request"), 64);
}
