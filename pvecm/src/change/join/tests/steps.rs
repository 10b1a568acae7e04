//! Tests with errors and kills at each step of a join.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use super::{ADDRESS, CONF, Step, again, cluster_state, own_entry, plan};
use crate::change::join::{Plan, is_member, join, refuse_self, steps};
use crate::change::tests::fake::{Break, Fake, KEYS, Point};
use crate::change::unfinished;
use crate::cluster::conf::ClusterConf;
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::clusterconf;
use crate::host::keys::ssh::former::{NO_HISTORY, STILL_FETCHING};
use crate::host::remote::info::Admitted;
use crate::host::remote::peer::{ClusterState, NotAdmitted, Peer, Request, VmidOwner};
use crate::test_support::{AssertResult as _, AssertText as _, assert_error};

/// The steps of a join without guests.
const STEPS: [Step; 10] = [
    Step::Prepared,
    Step::Admitted,
    Step::Stopped,
    Step::Configured,
    Step::BackedUp,
    Step::MovedAway,
    Step::Started,
    Step::Quorate,
    Step::Voting,
    Step::Certified,
];

type Admit = dyn Fn(&Request) -> Result<Admitted, NotAdmitted>;

/// A member with configurable behavior.
pub(crate) struct FakePeer {
    pub cluster_state: ClusterState,
    admit: Box<Admit>,
    withdraw: Box<dyn Fn() -> CommandResult>,
    pub withdrawn: usize,
    pub requests: Vec<Request>,
    /// Why it does not report the state of the cluster.
    pub broken: Option<&'static str>,
    /// VMIDs that are taken, if it reports them.
    pub taken: Option<BTreeMap<u32, VmidOwner>>,
    history_fault: Option<String>,
    /// How often it first answers that it is still fetching its history.
    fetches: usize,
}

impl FakePeer {
    pub(crate) fn new() -> Self {
        Self {
            taken: Some(BTreeMap::new()),
            cluster_state: cluster_state(),
            broken: None,
            history_fault: None,
            fetches: 0,
            admit: Box::new(|_| Ok(admitted(true))),
            withdraw: Box::new(|| Ok(())),
            withdrawn: 0,
            requests: Vec::new(),
        }
    }
}

impl Peer for FakePeer {
    fn name(&self) -> String {
        "n1".to_owned()
    }

    fn cluster_state(&mut self) -> CommandResult<ClusterState> {
        match self.broken {
            Some(why) => Err(CommandError::failed(why)),
            None => Ok(self.cluster_state.clone()),
        }
    }

    fn taken(&mut self, ids: &[u32]) -> CommandResult<BTreeMap<u32, VmidOwner>> {
        let taken = self.taken.clone();
        let taken = taken.ok_or_else(|| CommandError::failed("403"))?;
        let asked = taken.into_iter().filter(|(id, _)| ids.contains(id));
        Ok(asked.collect())
    }

    fn key_files(&mut self) -> Option<BTreeMap<String, String>> {
        None
    }

    fn history_fault(&mut self, _: &NodeName) -> Option<String> {
        if self.fetches > 0 {
            self.fetches -= 1;
            return Some(format!("{NO_HISTORY}: {STILL_FETCHING}"));
        }
        self.history_fault.clone()
    }

    fn admit(&mut self, request: &Request) -> Result<Admitted, NotAdmitted> {
        self.requests.push(request.clone());
        (self.admit)(request)
    }

    fn withdraw(&mut self, _: &NodeName) -> CommandResult {
        self.withdrawn += 1;
        (self.withdraw)()
    }
}

fn admitted(probation: bool) -> Admitted {
    let mut conf = ClusterConf::parse(CONF.as_bytes()).unwrap();
    let links = BTreeMap::from([(0, ADDRESS.to_owned())]);
    conf.put_node(&"n2".parse().unwrap(), 2, 1, &links);
    if probation {
        conf.set_probation("n2");
    }
    Admitted {
        authkey: vec![7; 256],
        conf: conf.text(),
        warnings: vec!["a warning".to_owned()],
    }
}

fn run(machine: &Fake, peer: &mut FakePeer, plan: &mut Plan) -> CommandResult {
    join(&machine.host, plan, peer, machine, false)
}

/// Runs a join that must fail and leave all files as they were.
#[track_caller]
pub(crate) fn rolled_back(machine: &Fake, peer: &mut FakePeer, plan: &mut Plan) -> CommandError {
    let before = machine.tree();
    let failure = run(machine, peer, plan).unwrap_err();
    assert_eq!(machine.tree(), before, "{failure}");
    failure
}

/// A machine that has joined.
fn joined() -> Fake {
    let machine = Fake::joining();
    run(&machine, &mut FakePeer::new(), &mut plan()).unwrap();
    machine
}

#[test]
fn join_backs_up_old_database_as_text() {
    let machine = joined();
    let host = &machine.host;
    assert_eq!(host.mode("etc/corosync/authkey"), 0o400);
    assert_eq!(host.mode("var/lib/pve-cluster/backup"), 0o700);
    assert_eq!(host.read("var/lib/pve-cluster/config.db"), "the cluster's");
    let copies = fs::read_dir(host.paths.database("backup")).unwrap().count();
    assert_eq!(copies, 1);
    // The authorized keys were saved to the file that is merged later.
    assert_eq!(host.read("root/.ssh/authorized_keys.org"), KEYS);
    assert!(!crate::host::undo::journal::directory(&host.paths).exists());
    assert!(!unfinished::applies(host, &cluster_state()));
    assert!(!host.paths.database("pvecm-joining.json").exists());
    let stop = "stop pve-cluster.service";
    let start = "start corosync.service pve-cluster.service";
    assert_eq!(machine.calls.take(), [stop, start, "files"]);
    machine.assert_said("cluster: a warning");
    machine.assert_said("waiting for quorum...");
    machine.assert_said("OK");
    machine.assert_said("stopping pve-cluster service");
}

#[test]
fn member_without_its_history_is_joined_only_by_force() {
    let (machine, mut peer) = (Fake::joining(), FakePeer::new());
    peer.history_fault = Some(format!("{NO_HISTORY}: it is busy"));
    peer.admit = Box::new(|request| match request.force {
        true => Ok(admitted(true)),
        false => Err(NotAdmitted::Refused(NO_HISTORY.to_owned())),
    });
    for mut plan in [plan(), again()] {
        rolled_back(&machine, &mut peer, &mut plan).assert_contains("it is busy");
    }
    assert_eq!(peer.requests, []);
    let mut forced = plan();
    forced.force = true;
    run(&machine, &mut peer, &mut forced).unwrap();
}

#[test]
fn join_waits_while_the_member_fetches_its_history() {
    let mut peer = FakePeer::new();
    peer.fetches = 3;
    run(&Fake::joining(), &mut peer, &mut plan()).unwrap();
    assert_eq!(peer.fetches, 0);
}

#[test]
fn received_configuration_decides_about_qdevice() {
    for (is_announced, is_configured) in
        [(true, true), (false, true), (true, false), (false, false)]
    {
        let (machine, mut peer) = (Fake::joining(), FakePeer::new());
        let mut sent = admitted(true);
        if is_configured {
            sent.conf
                .extend(b"quorum {\n  device {\n    model: net\n  }\n}\n");
        }
        peer.admit = Box::new(move |_| Ok(sent.clone()));
        let mut cluster_state = cluster_state();
        cluster_state.has_device = is_announced;
        steps::run(&machine.host, &plan(), &cluster_state, &mut peer, &machine).unwrap();
        // The fake lacks the package, so each attempt ends with this advice.
        let said = machine.said();
        let attempts = said.matches("'pvecm qdevice repair'").count();
        assert_eq!(
            attempts,
            usize::from(is_configured),
            "{is_announced}: {said}"
        );
    }
}

#[test]
fn probation_ends_when_node_is_online() {
    let machine = joined();
    assert_eq!(*machine.ring.votes.borrow(), [(2, 1)]);
    let conf = clusterconf::read(&machine.host).unwrap();
    assert_eq!(conf.node("n2").unwrap().votes, 1);
    assert_eq!(conf.version(), 3);

    // A Proxmox VE member grants the votes immediately.
    let machine = Fake::joining();
    let mut peer = FakePeer::new();
    peer.admit = Box::new(|_| Ok(admitted(false)));
    run(&machine, &mut peer, &mut plan()).unwrap();
    assert!(machine.ring.votes.borrow().is_empty());
    assert_eq!(clusterconf::read(&machine.host).unwrap().version(), 2);
}

#[test]
fn rollback_without_votes_precedes_waiting_for_member() {
    let mut machine = Step::Started.then(Break::Signal);
    machine.cluster.gives_no_quorum = true;
    let mut peer = FakePeer::new();
    let key = machine.host.paths.corosync("authkey");
    peer.withdraw = Box::new(move || {
        assert!(!key.exists(), "a member is asked that may not answer");
        Ok(())
    });
    let failure = run(&machine, &mut peer, &mut plan()).unwrap_err();
    failure.assert_contains("This node was restored to its previous state.");
    assert_eq!(peer.withdrawn, 1);

    // The others may need a vote that already counts.
    let machine = Step::Voting.then(Break::Fails);
    let mut peer = FakePeer::new();
    let key = machine.host.paths.corosync("authkey");
    peer.withdraw = Box::new(move || {
        assert!(key.exists(), "this node is gone already");
        Ok(())
    });
    run(&machine, &mut peer, &mut plan()).unwrap_err();
    assert_eq!(peer.withdrawn, 1);
}

/// With a join token, the member only removes a node that is offline.
#[test]
fn failed_join_returns_its_votes_before_it_stops() {
    let machine = Step::Voting.then(Break::Fails);
    let mut peer = FakePeer::new();
    let key = machine.host.paths.corosync("authkey");
    peer.withdraw = Box::new(move || match key.exists() {
        true => Err(CommandError::failed("403 only while that is offline")),
        false => Ok(()),
    });
    run(&machine, &mut peer, &mut plan()).unwrap_err();
    assert_eq!(peer.withdrawn, 2);
    assert_eq!(*machine.ring.votes.borrow(), [(2, 1)]);
    let conf = ClusterConf::parse(&machine.cluster.last_conf.borrow()).unwrap();
    assert_eq!((conf.node("n2").unwrap().votes, conf.version()), (0, 4));
}

#[test]
fn signal_interrupts_waiting_for_votes() {
    let mut machine = Fake::joining();
    machine.cluster.ignores_votes = true;
    let failure = run(&machine, &mut FakePeer::new(), &mut plan()).unwrap_err();
    failure.assert_starts_with("interrupted");
}

#[test]
fn join_rolls_back_after_each_failure_and_signal() {
    for step in STEPS {
        let machine = step.then(Break::Fails);
        let mut peer = FakePeer::new();
        let failure = rolled_back(&machine, &mut peer, &mut plan());
        assert_error(&failure, 1, "restored to its previous state");
        let was_asked = step > Step::Prepared;
        assert_eq!(peer.withdrawn, usize::from(was_asked), "{step:?}");

        let machine = step.then(Break::Signal);
        rolled_back(&machine, &mut FakePeer::new(), &mut plan()).assert_starts_with("interrupted");
    }
}

#[test]
fn killed_join_is_rolled_back_and_repeatable() {
    let after_steps = STEPS.map(|step| (step.then(Break::Killed), step > Step::Prepared));
    // Before and after each of the two calls of the service manager.
    let around_services = [0, 1, 2, 3].map(|point| {
        let mut machine = Fake::joining();
        machine.counted = &[Point::BeforeService, Point::AfterService];
        machine.break_at(Break::Killed(point));
        (machine, true)
    });
    let cases = after_steps.into_iter().chain(around_services);
    for (case, (machine, is_asked)) in cases.enumerate() {
        let before = machine.tree();
        let ended = machine.run(|| run(&machine, &mut FakePeer::new(), &mut plan()));
        assert!(ended.is_none() && machine.recover(), "{case}");
        let mut after = machine.tree();
        let note = machine.host.paths.database("pvecm-joining.json");
        let note = after.remove(&note.display().to_string());
        assert_eq!((note.is_some(), after), (is_asked, before), "{case}");

        // The cluster still has the entry: it is removed first.
        let mut peer = FakePeer::new();
        if is_asked {
            peer.cluster_state.nodes.push(own_entry(false));
        }
        run(&machine, &mut peer, &mut plan()).unwrap();
        assert_eq!(peer.withdrawn, usize::from(is_asked));
        assert!(!peer.requests[0].force);
    }
}

#[test]
fn leftover_entry_is_replaced_if_not_removable() {
    let machine = Fake::joining();
    unfinished::remember(&machine.host, &cluster_state(), None).unwrap();
    let mut peer = FakePeer::new();
    peer.cluster_state.nodes.push(own_entry(false));
    peer.withdraw = Box::new(|| Err(CommandError::failed("403 not with this token")));
    run(&machine, &mut peer, &mut plan()).unwrap();
    assert!(peer.requests[0].force);
}

#[test]
fn refused_join_changes_nothing() {
    let machine = Fake::joining();
    let mut peer = FakePeer::new();
    peer.admit = Box::new(|_| Err(NotAdmitted::Refused("no".to_owned())));
    let failure = rolled_back(&machine, &mut peer, &mut plan());
    assert_eq!(failure.code(), 2);
    assert_eq!(peer.withdrawn, 0);
}

#[test]
fn lost_member_is_named_and_remembered() {
    let machine = Fake::joining();
    let before = machine.tree();
    let mut peer = FakePeer::new();
    peer.admit = Box::new(|_| Err(NotAdmitted::Unknown("no answer".to_owned())));
    peer.withdraw = Box::new(|| Err(CommandError::failed("no answer")));
    let failure = run(&machine, &mut peer, &mut plan()).unwrap_err();
    assert_error(&failure, 1, "pvecm delnode n2");
    let mut after = machine.tree();
    let note = machine.host.paths.database("pvecm-joining.json");
    assert!(after.remove(&note.display().to_string()).is_some());

    assert_eq!(after, before);
}

#[test]
fn rollback_keeps_previous_entry() {
    let machine = Step::Started.then(Break::Fails);
    let mut peer = FakePeer::new();
    peer.cluster_state.nodes.push(own_entry(false));
    peer.cluster_state.nodes[1].addresses.clear();
    let refused = run(&machine, &mut peer, &mut plan()).unwrap_err();
    assert_eq!(refused.code(), 2, "{refused}");
    let mut plan = plan();
    plan.force = true;
    let failure = run(&machine, &mut peer, &mut plan).unwrap_err();
    assert!(peer.requests[0].force);
    assert_eq!(peer.withdrawn, 0);
    failure.assert_contains("was there before");
}

#[test]
fn join_replaces_old_entry_of_node() {
    let machine = Fake::joining();
    let mut peer = FakePeer::new();
    peer.cluster_state.nodes.push(own_entry(true));
    run(&machine, &mut peer, &mut again()).assert_fails("it is running");
    peer.cluster_state.nodes[1].online = Some(false);
    run(&machine, &mut peer, &mut plan()).assert_fails("pvecm readd");
    assert!(peer.requests.is_empty());
    run(&machine, &mut peer, &mut again()).unwrap();
    assert!(peer.requests[0].force);
    // Without an entry, it is an ordinary join.
    let mut peer = FakePeer::new();
    run(&Fake::joining(), &mut peer, &mut again()).unwrap();
    assert!(!peer.requests[0].force);
}

#[test]
fn overtaken_join_requests_configuration_again() {
    let patient = || Plan {
        timeout: Duration::from_secs(3),
        ..plan()
    };
    let machine = Fake::joining();
    machine.cluster.overtakes.set(2);
    let mut peer = FakePeer::new();
    let version = Cell::new(5);
    peer.admit = Box::new(move |_| {
        let mut admitted = admitted(true);
        let mut conf = ClusterConf::parse(&admitted.conf).unwrap();
        version.set(version.get() + 1);
        conf.set_version(version.get());
        admitted.conf = conf.text();
        Ok(admitted)
    });
    run(&machine, &mut peer, &mut patient()).unwrap();
    let asked: Vec<_> = peer.requests.iter().map(|it| (it.force, it.id)).collect();
    assert_eq!(asked, [(false, None), (true, Some(2)), (true, Some(2))]);
    assert_eq!(clusterconf::read_local(&machine.host).unwrap().version(), 8);
    let calls = machine.calls.borrow();
    let starts = calls.iter().filter(|it| *it == "start corosync.service");
    assert_eq!(starts.count(), 2);

    // If Corosync exits for another reason, the retries stop.
    let machine = Fake::joining();
    machine.cluster.overtakes.set(9);
    let mut peer = FakePeer::new();
    let failure = rolled_back(&machine, &mut peer, &mut patient());
    failure.assert_contains("no quorum within 3 seconds");
    failure.assert_contains("This node was restored to its previous state.");
    assert_eq!(peer.requests.len(), 3);
    assert_eq!(peer.withdrawn, 1);
}

#[test]
fn quorum_timeout_shows_diagnosis() {
    let mut machine = Fake::joining();
    machine.cluster.gives_no_quorum = true;
    let failure = rolled_back(&machine, &mut FakePeer::new(), &mut plan());
    failure.assert_contains("no quorum within 0 seconds");
    failure.assert_contains("UDP port 5405");
    failure.assert_contains("10.77.0.1");
}

#[test]
fn join_rolls_back_if_services_fail() {
    let mut machine = Fake::joining();
    machine.cluster.fails_to_start = true;
    rolled_back(&machine, &mut FakePeer::new(), &mut plan()).assert_contains("journalctl");
    let last = machine.calls.take().pop().unwrap();
    assert_eq!(last, "start pve-cluster.service");
}

#[test]
fn join_validates_response_of_member() {
    let sent: [fn(&mut Admitted); 4] = [
        |sent| sent.authkey.truncate(100),
        |sent| sent.conf = b"totem {".to_vec(),
        |sent| sent.conf = CONF.as_bytes().to_vec(),
        |sent| {
            let text = String::from_utf8(sent.conf.clone()).unwrap();
            sent.conf = text.replace(ADDRESS, "10.77.0.9").into_bytes();
        },
    ];
    for spoil in sent {
        let machine = Fake::joining();
        let mut peer = FakePeer::new();
        peer.admit = Box::new(move |_| {
            let mut sent = admitted(true);
            spoil(&mut sent);
            Ok(sent)
        });
        rolled_back(&machine, &mut peer, &mut plan()).assert_contains("the member sent");
        assert_eq!(peer.withdrawn, 1);
    }
}

#[test]
fn unreadable_database_is_kept_as_copy() {
    let machine = Fake::joining();
    let damaged = "no database at all ".repeat(300);
    fs::write(machine.host.paths.database("config.db"), &damaged).unwrap();
    run(&machine, &mut FakePeer::new(), &mut plan()).unwrap();
    let kept: Vec<_> = fs::read_dir(machine.host.paths.database(""))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "bak"))
        .collect();
    assert_eq!(kept.len(), 1, "{}", machine.said());
    assert_eq!(fs::read_to_string(&kept[0]).unwrap(), damaged);
}

#[test]
fn join_of_member_changes_nothing() {
    let machine = Fake::joining();
    let cluster_of = |peer| is_member(&machine.host, peer, &machine, false).unwrap();
    assert_eq!(cluster_of("10.77.0.1"), None);
    run(&machine, &mut FakePeer::new(), &mut plan()).unwrap();
    let before = machine.tree();
    for peer in ["10.77.0.1", "[10.77.0.1]", "n1"] {
        assert_eq!(cluster_of(peer).as_deref(), Some("lab"));
    }
    assert_eq!(machine.tree(), before);
    assert_eq!(cluster_of("192.0.2.9"), None);
}

#[test]
fn join_rejects_own_address() {
    let machine = Fake::joining();
    for own in [ADDRESS, "[10.77.0.2]", "127.0.0.1", "localhost"] {
        refuse_self(&machine.host, own, false, &machine).assert_fails("is this node itself");
    }
    refuse_self(&machine.host, "10.77.0.1", false, &machine).unwrap();
    // No password prompt for a name that does not resolve; SSH may resolve it.
    let unknown = |by_ssh| refuse_self(&machine.host, "no-such-host.invalid", by_ssh, &machine);
    unknown(false).assert_fails("does not resolve");
    unknown(true).unwrap();
}

#[test]
fn dry_run_keeps_probation() {
    let machine = joined();
    let path = machine.host.paths.cluster_conf();
    let mut conf = ClusterConf::parse(&fs::read(&path).unwrap()).unwrap();
    conf.set_probation("n2");
    fs::write(&path, conf.text()).unwrap();
    let known = is_member(&machine.host, "n1", &machine, true).unwrap();
    assert_eq!(known.as_deref(), Some("lab"));
    assert_eq!(fs::read(&path).unwrap(), conf.text());
}

#[test]
fn dry_run_lists_steps_and_changes_nothing() {
    let machine = Fake::joining();
    let before = machine.tree();
    let mut peer = FakePeer::new();
    join(&machine.host, &mut plan(), &mut peer, &machine, true).unwrap();
    assert_eq!(machine.tree(), before);
    assert!(peer.requests.is_empty());
    machine.assert_said("would stop pve-cluster");
    machine.assert_said("at 10.77.0.2");
}

/// Needs permission to mount a file system; reports if that is missing.
#[test]
fn join_rolls_back_on_full_disk() {
    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};
    let tried = std::thread::spawn(|| {
        let none: Option<&str> = None;
        // Only for this thread; the mount namespace ends with it.
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        // Starts with a full disk, and frees one more page each time until the join succeeds.
        let mut failed = 0;
        loop {
            let machine = Fake::joining();
            let path = machine.host.paths.database("config.db");
            let directory = machine.host.paths.database("");
            fs::remove_file(&path).unwrap();
            let (kind, flags) = (Some("tmpfs"), MsFlags::empty());
            mount(kind, &directory, kind, flags, Some("size=400k"))?;
            // Random data, so that the backup cannot be compressed into the free space.
            let database = rusqlite::Connection::open(path).unwrap();
            let fill =
                "CREATE TABLE tree (data BLOB); INSERT INTO tree VALUES (randomblob(20000));";
            database.execute_batch(fill).unwrap();
            drop(database);
            let free = nix::sys::statvfs::statvfs(&directory)?.blocks_available();
            let size = usize::try_from(free - failed).unwrap() * 4096;
            fs::write(machine.host.paths.database("filler"), vec![1; size]).unwrap();
            let before = machine.tree();
            let Err(failure) = run(&machine, &mut FakePeer::new(), &mut plan()) else {
                break;
            };
            assert_error(&failure, 1, "No space left");
            assert_eq!(machine.tree(), before, "{failed}: {failure}");
            failed += 1;
        }
        assert!(failed > 8, "only {failed} pages were missing");
        nix::Result::Ok(())
    });
    if let Err(error) = tried.join().unwrap() {
        skip::report(&format!("cannot mount a small disk: {error}"));
    }
}
