//! Plays the examples in `../examples`, and compares what happens with their records. The README there has the format.

use std::{env, fs, path::Path};

use super::{transcript::Transcript, *};

/// Separates the steps of an example from its record.
const DIVIDER: &str = "---\n";

/// A cluster that follows the steps of an example.
struct Player {
    cluster: Cluster,
    /// The nodes whose daemons are not running.
    stopped: BTreeSet<u32>,
}

fn number<T: std::str::FromStr<Err: std::fmt::Debug>>(word: &str) -> T {
    word.parse().expect(word)
}

fn numbers(words: &[&str]) -> Vec<u32> {
    words.iter().map(|word| number(word)).collect()
}

fn path(word: &str) -> Bytes {
    word.to_owned().into()
}

impl Player {
    fn new(step: &[&str]) -> Self {
        let mut cluster = match step {
            ["cluster", count] => Cluster::new(number(count)),
            ["cluster", count, "direct"] => Cluster::with_direct(number(count), number(count)),
            _ => panic!("an example begins with 'cluster', not with {step:?}"),
        };
        // Elections treat a nearly empty tree as that of a new node.
        cluster.mkdir(1, "nodes").mkdir(1, "priv").wait(1);
        let stopped = BTreeSet::new();
        Self { cluster, stopped }
    }

    fn transcript(&mut self) -> &mut Transcript {
        let transcript = self.cluster.transcript.as_mut();
        transcript.expect("this step must follow 'record'")
    }

    fn play(&mut self, step: &[&str]) {
        if let Some(transcript) = &mut self.cluster.transcript {
            transcript.step(&step.join(" "));
        }
        let c = &mut self.cluster;
        match step {
            ["record", extras @ ..] => {
                let mut transcript = Transcript::new(c);
                transcript.has_probes = extras.contains(&"probes");
                c.transcript = Some(transcript);
            }
            ["wait", time, "s"] => drop(c.wait(number(time))),
            ["wait", time, "ms"] => drop(c.run(Duration::from_millis(number(time)))),
            ["round"] => _ = c.step(&mut Vec::new()),
            ["ring", sides @ ..] => sides.split(|it| *it == "|").for_each(|it| self.form(it)),
            ["link", bytes, "bytes/ms"] => c.bytes_per_ms = Some(number(bytes)),
            ["unblock"] => c.blocked = None,
            ["skip-ring", ids @ ..] => _ = c.skip_ring(&numbers(ids)),
            [verb, id, rest @ ..] => self.play_on(number(id), verb, rest),
            _ => panic!("unknown step {step:?}"),
        }
    }

    /// Plays a step that concerns one node.
    fn play_on(&mut self, id: u32, verb: &str, rest: &[&str]) {
        let (now, c) = (self.cluster.now, &mut self.cluster);
        match (verb, rest) {
            ("mkdir", [name]) => _ = c.change(id, Op::Mkdir { path: path(name) }),
            ("create", [name]) => _ = c.change(id, Op::Create { path: path(name) }),
            ("write", [name, len]) => {
                let write = Op::Write {
                    path: path(name),
                    offset: 0,
                    data: vec![b'x'; number(len)].into(),
                    truncate: true,
                };
                c.change(id, write);
            }
            ("conf", [version]) => {
                let text = CONF.replace("config_version: 1", &format!("config_version: {version}"));
                c.change(id, write_conf(&text));
            }
            ("fsync", []) => _ = c.ask(id, Request::Sync),
            ("read", []) => self.read(id),
            ("pause", []) => _ = c.pause(id),
            ("resume", []) => _ = c.resume(id),
            ("resume", ["without", "its", "queue"]) => c.node(id).paused = None,
            ("disk", ["full"]) => c.node(id).disk = FULL,
            ("disk", ["hangs"]) => c.node(id).disk = None,
            ("disk", ["works"]) => c.node(id).disk = Some(Ok(())),
            ("block", []) => c.blocked = Some(id),
            ("sending", [len]) => {
                for node in c.nodes.iter_mut().filter(|it| it.id != id) {
                    node.core.handle_unfinished(member(id), number(len));
                }
            }
            ("stop", []) => {
                self.stopped.insert(id);
                c.pause(id).node(id).reaches.clear();
                for node in &mut c.nodes {
                    node.reaches.retain(|it| *it != id);
                }
            }
            ("start", []) => self.start(id, false),
            ("start", ["after", "a", "C", "daemon"]) => self.start(id, true),
            ("stop-waiting", []) => assert!(c.node(id).core.stop_waiting(now), "no wait on n{id}"),
            _ => panic!("unknown step {verb} {id} {rest:?}"),
        }
    }

    /// These hosts form a ring. It has quorum with most of the nodes, or if the last word is `vote`.
    fn form(&mut self, side: &[&str]) {
        let hosts = side.strip_suffix(&["vote"]);
        let ring = numbers(hosts.unwrap_or(side));
        let running = Vec::from_iter(ring.iter().copied().filter(|it| !self.stopped.contains(it)));
        match hosts {
            Some(_) => self.cluster.voted(&running, true),
            None => self.cluster.form(&running, &ring),
        };
    }

    fn read(&mut self, id: u32) {
        let core = &mut self.cluster.node(id).core;
        assert_eq!(core.reads(), Reads::AfterBarrier, "n{id} answers at once");
        let barrier = core.barrier();
        self.transcript().await_barrier(id, barrier);
    }

    /// Starts a daemon after one that has stored everything.
    fn start(&mut self, id: u32, follows_c_daemon: bool) {
        self.stopped.remove(&id);
        let c = &mut self.cluster;
        if follows_c_daemon {
            let (count, tree) = (
                c.nodes.len().try_into().unwrap(),
                c.node(id).core.tree().clone(),
            );
            *c.node(id) = Node::with_setup(c.now, id, count, tree, &[], after_c_daemon());
        } else {
            c.restart(id, |_, _| {});
        }
        let core = &mut c.node(id).core;
        let has_conf = core.tree().find(b"corosync.conf").is_some();
        let what = match core.conf_at_start(true) {
            Some(_) => "write corosync.conf",
            None => "keep the host's corosync.conf",
        };
        if let Some(transcript) = c.transcript.as_mut().filter(|_| has_conf) {
            transcript.act(id, what);
        }
    }
}

/// The text of an example, with a new record.
fn record(example: &str) -> String {
    let script = example.split(DIVIDER).next().unwrap();
    let is_step = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let lines = script.lines().filter(is_step);
    let mut steps = lines.map(|line| Vec::from_iter(line.split(' ')));
    let mut player = Player::new(&steps.next().unwrap());
    steps.for_each(|step| player.play(&step));
    [script, DIVIDER, &player.transcript().text].concat()
}

#[test]
fn examples_match_their_records() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manual = fs::read_to_string(root.join("../../docs/internals/replication.md")).unwrap();
    let (mut count, mut faults) = (0, Vec::new());
    for entry in fs::read_dir(root.join("src/dcdb/commit/examples")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "txt") {
            continue;
        }
        count += 1;
        let name = path.file_name().unwrap().display().to_string();
        // Names the example if one of its steps panics.
        println!("playing {name}");
        if !manual.contains(&format!("/commit/examples/{name})")) {
            faults.push(format!("{name}: replication.md has no link to it"));
        }
        let old = fs::read_to_string(&path).unwrap();
        match record(&old) {
            new if new == old => {}
            new if env::var_os("PMXCFS_RECORD").is_some() => fs::write(&path, new).unwrap(),
            new => faults.push(format!("{name} has another result:\n{new}")),
        }
    }
    assert!(count > 0);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
