//! The simulator's Corosync follows the membership rules of the installed one: both get the same random
//! join messages, and must answer with the same proposals and changes of state.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use anyhow::ensure;
use corosync_lite::proto::srp::{Config, Destination, Output, Rules, Srp};
use corosync_lite::wire::srp::{Header, MembJoin, MergeDetect, Message, NodeId, RingId};
use tests::lab::address;
use tests::lab::quorum::QuorumView;
use tests::or_skip;
use tests::ring::Ring;
use tests::rng::Rng;
use tests::wait::{eventually_ok, now};

use crate::support::{C, DEADLINE, can_run, client, udpu};

/// Nodes 1 and 2 form a ring; the test speaks for one of them, and for the outsiders 3 to 5.
const NODES: u32 = 5;
const PORT: u16 = 5405;

/// The lists `proc` and `failed`.
type Proposal = (BTreeSet<NodeId>, BTreeSet<NodeId>);

/// What a node has done since its first ring of two.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Answers {
    /// How often it has entered the states gather, commit and operational.
    entered: [u64; 3],
    proposal: Option<Proposal>,
}

impl Answers {
    fn note(&mut self, datagram: &[u8]) {
        if let Ok(Message::MembJoin(join)) = Message::decode(&datagram.to_vec().into()) {
            self.proposal = Some((
                join.proc.into_iter().collect(),
                join.failed.into_iter().collect(),
            ));
        }
    }
}

/// The installed Corosync. No timer of it expires during a test.
struct Real {
    ring: Ring,
    id: usize,
    socket: UdpSocket,
    before: [u64; 3],
    answers: Answers,
}

impl Real {
    fn start(id: usize) -> Self {
        let mut settings = udpu(NODES as usize);
        settings.token = Duration::from_secs(600);
        let mut ring = Ring::new(&[C, C], settings, client()).unwrap();
        ring.start_daemons(&[1]).unwrap();
        ring.start_daemons(&[2]).unwrap();
        let other = 3 - id;
        ring.kill_daemon(other);
        let bind = || Ok(UdpSocket::bind((address(other, 0), PORT))?);
        let socket = eventually_ok(DEADLINE, "the port", || ring.host(other).inside(bind)).unwrap();
        socket.set_nonblocking(true).unwrap();
        let (before, answers) = Default::default();
        let mut real = Self {
            ring,
            id,
            socket,
            before,
            answers,
        };
        real.before = real.entered();
        real
    }

    fn ring_seq(&self) -> u64 {
        let view = QuorumView::of(self.ring.host(self.id)).unwrap();
        u64::from_str_radix(view.ring.split_once('.').unwrap().1, 16).unwrap()
    }

    fn entered(&self) -> [u64; 3] {
        let text = self
            .ring
            .host(self.id)
            .run("corosync-cmapctl -m stats stats.srp.");
        ["gather", "commit", "operational"].map(|state| {
            let key = format!("stats.srp.{state}_entered (u64) = ");
            let value = text.lines().find_map(|line| line.strip_prefix(&key));
            value.unwrap().parse().unwrap()
        })
    }

    fn answers(&mut self) -> &Answers {
        let entered = self.entered();
        self.answers.entered = [0, 1, 2].map(|at| entered[at] - self.before[at]);
        let mut buffer = [0; 1500];
        while let Ok(len) = self.socket.recv(&mut buffer) {
            self.answers.note(&buffer[..len]);
        }
        &self.answers
    }
}

/// A member of the simulator, for which no time passes.
struct Simulated {
    srp: Srp,
    now: Instant,
    answers: Answers,
}

impl Simulated {
    /// Forms the ring with this sequence number; each ring adds four.
    fn start(id: u32, ring_seq: u64) -> Self {
        let [mut first, mut second] = [1, 2].map(|id| {
            let mut srp = Srp::new(Config::default(), NodeId(id), ring_seq - 9, 0);
            srp.follow(Rules::Corosync);
            let (now, answers) = (now(), Answers::default());
            srp.start(now);
            Self { srp, now, answers }
        });
        first.sent();
        let mut datagrams = second.sent();
        while !datagrams.is_empty() {
            let answers: Vec<_> = datagrams
                .iter()
                .flat_map(|datagram| first.handle(datagram))
                .collect();
            datagrams = answers
                .iter()
                .flat_map(|datagram| second.handle(datagram))
                .collect();
        }
        let mut own = if id == 1 { first } else { second };
        assert_eq!(
            (own.srp.ring().seq, own.srp.members().count()),
            (ring_seq, 2)
        );
        own.srp.clear_stats();
        own.answers = Answers::default();
        own
    }

    /// Returns what it sends to others in response.
    fn handle(&mut self, datagram: &[u8]) -> Vec<Vec<u8>> {
        self.srp
            .handle_datagram(self.now, &datagram.to_vec().into())
            .ok();
        self.sent()
    }

    fn sent(&mut self) -> Vec<Vec<u8>> {
        let mut sent = Vec::new();
        while let Some(output) = self.srp.poll_output() {
            let Output::Transmit(transmit) = output else {
                continue;
            };
            if transmit.to == Destination::Node(self.srp.node()) {
                self.srp.handle_datagram(self.now, &transmit.datagram).ok();
            } else {
                self.answers.note(&transmit.datagram);
                sent.push(transmit.datagram.to_vec());
            }
        }
        let stats = self.srp.stats();
        self.answers.entered = [
            stats.gathers.values().sum(),
            stats.commits,
            stats.rings_installed,
        ];
        sent
    }
}

/// A message that is close to the proposal of the node, so that all rules come into play.
fn draw(rng: &mut Rng, node: &Simulated) -> Vec<u8> {
    let all: Vec<NodeId> = (1..=NODES).map(NodeId).collect();
    let (mut proc, mut failed) = node.answers.proposal.clone().unwrap_or_default();
    proc.extend(node.srp.members());
    let others = |nodes: Vec<NodeId>| nodes.into_iter().filter(|id| *id != node.srp.node());
    let known = rng
        .choose(others(proc.iter().copied().collect()))
        .filter(|_| rng.chance(750));
    let from = known.or_else(|| rng.choose(others(all.clone()))).unwrap();
    let (header, seq) = (Header::new(from, NodeId::NONE), node.srp.ring().seq);
    proc.insert(from);
    match rng.below(10) {
        0 => {
            let ring = RingId {
                rep: from,
                seq: seq - 4,
            };
            return MergeDetect {
                header,
                system_from: from,
                ring,
            }
            .encode()
            .to_vec();
        }
        1 => failed.clear(),
        // This leads to a ring of one, and so to the operational state.
        2 | 3 => {
            proc.insert(node.srp.node());
            failed.insert(node.srp.node());
        }
        4..=6 => {
            let accused = *rng.pick(&all);
            proc.insert(accused);
            failed.insert(accused);
        }
        _ => {}
    }
    failed.remove(&from);
    let join = MembJoin {
        header,
        system_from: from,
        proc: proc.into_iter().collect(),
        failed: failed.into_iter().collect(),
        ring_seq: if rng.chance(200) { seq - 4 } else { seq },
    };
    join.encode().to_vec()
}

#[test]
fn simulated_corosync_answers_as_the_real_one() {
    or_skip!(can_run());
    let mut entered = [0; 3];
    for seed in 0..8 {
        let (mut rng, id) = (Rng::new(seed.into()), 1 + seed % 2);
        let mut real = Real::start(id as usize);
        let mut simulated = Simulated::start(id, real.ring_seq());
        let mut script = Vec::new();
        for _ in 0..20 {
            let datagram = draw(&mut rng, &simulated);
            script.push(format!("{:?}", Message::decode(&datagram.clone().into())));
            simulated.handle(&datagram);
            real.socket
                .send_to(&datagram, (address(real.id, 0), PORT))
                .unwrap();
            // If it does more than expected, the counters differ from the next message on.
            let same = eventually_ok(DEADLINE, "the same answers", || {
                let (real, expected) = (real.answers(), &simulated.answers);
                ensure!(real == expected, "{real:?}, simulated {expected:?}");
                Ok(())
            });
            same.unwrap_or_else(|error| panic!("node {id}: {error:#}\n{}", script.join("\n")));
        }
        entered = [0, 1, 2].map(|at| entered[at] + simulated.answers.entered[at]);
    }
    assert!(entered.iter().all(|count| *count >= 3), "{entered:?}");
}
