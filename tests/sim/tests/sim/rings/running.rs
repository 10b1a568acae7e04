//! Tests of queries, reconfiguration and shutdown of a running node.

use corosync_lite::proto::node::{
    ClientEvent, Credentials, Log, Refusal, Request, Response, Service, ShutdownReason,
};
use corosync_lite::service::{ClientId, Status, TRACK_CHANGES, cfg, cmap, quorum, votequorum};
use sim::ring::{Cluster, Scenario, options::Transport};

use super::{MS, SECOND, payload};

#[test]
fn votes_survive_change_of_other_key() {
    let mut net = Scenario::formed(&Cluster::knet(3));
    let client = net.connect(1, Service::Votequorum);
    let votes = votequorum::Request::SetVotes {
        nodeid: 1,
        votes: 2,
    };
    net.ask(1, client, Request::Votequorum(votes));
    net.run(SECOND);
    assert_eq!(net.node(1).votes().votes, 4);
    let client = net.connect(1, Service::Cmap);
    let set = cmap::Request::Set {
        key: "logging.debug".to_owned(),
        value: cmap::Raw::text("on"),
    };
    net.ask(1, client, Request::Cmap(set));
    net.run(SECOND);
    assert_eq!(net.node(1).votes().votes, 4);
}

/// Reloads from node 1; each node applies the configuration in `cluster`.
fn reload(net: &mut Scenario, cluster: &Cluster) -> Response {
    for id in ask_to_reload(net) {
        net.reload(cluster, id);
    }
    net.run(SECOND);
    let (_, response) = net.observed_mut(1).responses.pop().unwrap();
    response
}

/// Makes node 1 request a reload from all nodes, and returns them.
fn ask_to_reload(net: &mut Scenario) -> Vec<u32> {
    let ids: Vec<u32> = net.node(1).members().iter().map(|node| node.0).collect();
    let client = net.connect(1, Service::Cfg);
    net.request(1, client, Request::Cfg(cfg::Request::Reload));
    net.wait("reload", |net| {
        ids.iter().all(|id| net.observed(*id).reloads == 1)
    });
    ids
}

#[test]
fn new_key_waits_for_slowest_node() {
    for crypto in [Some(("aes256", "sha256")), None] {
        let mut cluster = Cluster::knet(3);
        let mut net = Scenario::formed(&cluster);
        let processes = [1, 2, 3].map(|id| net.join(id));
        let ring = net.node(1).ring();
        (cluster.version, cluster.key, cluster.crypto) = (2, 2, crypto);
        ask_to_reload(&mut net);
        for (id, process) in (1..).zip(processes) {
            net.reload(&cluster, id);
            net.mcast(process, &payload(5000, 1));
            net.run(5 * SECOND);
            assert_eq!(net.node(1).ring(), ring, "node {id} has the key");
        }
        assert_eq!(net.received(processes[0]).len(), 3);
    }
}

/// Node 3 gets a datagram that node 1 has encrypted with the key in `cluster`.
fn show_key(net: &mut Scenario, cluster: &Cluster) {
    let mut other = Scenario::new(cluster);
    other.kill(2);
    other.kill(3);
    let record = other.record();
    other.run(MS);
    let ping = record.try_recv().unwrap();
    net.inject(1, 3, &ping);
}

#[test]
fn missed_reload_is_made_up_when_a_member_uses_the_key() {
    let old = Cluster::knet(3);
    let with_key = |key| Cluster {
        version: 2,
        key,
        ..old.clone()
    };
    let (new, unused) = (with_key(2), with_key(3));
    let mut net = Scenario::formed(&old);
    let process = net.join(1);
    net.run(SECOND);
    show_key(&mut net, &new);
    assert_eq!(net.observed(3).reloads, 0, "no message is missing");
    for (file, version) in [(&unused, 1), (&new, 2)] {
        net.limit_length(500);
        net.mcast(process, &payload(800, 1));
        net.run(600 * MS);
        show_key(&mut net, &new);
        assert_eq!(net.observed(3).reloads, 1);
        net.reload(file, 3);
        assert_eq!(net.node(3).config().totem.config_version, version);
    }
}

#[test]
fn requests_after_reload_wait_for_it() {
    for crypto in [Some(("aes256", "sha256")), None] {
        let mut cluster = Cluster::knet(3);
        let mut net = Scenario::formed(&cluster);
        let processes = [1, 2, 3].map(|id| net.join(id));
        let ring = net.node(1).ring();
        (cluster.version, cluster.key, cluster.crypto) = (2, 2, crypto);
        ask_to_reload(&mut net);
        let tokens = |net: &Scenario| [1, 2, 3].map(|id| net.node(id).ring_stats().tokens_accepted);
        let before = tokens(&net);
        net.mcast(processes[0], &payload(5000, 1));
        net.run(100 * MS);
        assert_eq!(tokens(&net), before, "the token waits");
        net.reload(&cluster, 2);
        net.run(100 * MS);
        assert!(
            (0..3).any(|at| tokens(&net)[at] == before[at]),
            "for those that read longest"
        );
        assert!(net.received(processes[0]).is_empty());
        for id in [1, 3] {
            net.reload(&cluster, id);
        }
        net.run(10 * MS);
        assert_eq!(net.received(processes[2]).len(), 1);
        // The node does not wait for a file that takes too long to read.
        cluster.version = 3;
        ask_to_reload(&mut net);
        net.mcast(processes[0], &payload(5000, 1));
        net.run(600 * MS);
        assert_eq!(net.received(processes[2]).len(), 2);
        assert_eq!(net.node(1).ring(), ring);
    }
}

#[test]
fn links_stay_up_during_slow_reload() {
    for mut cluster in [Cluster::knet(3), Cluster::plain(Transport::Knet, 3)] {
        cluster.token_ms = 1000;
        let mut net = Scenario::formed(&cluster);
        let ring = net.node(1).ring();
        for version in 2..10 {
            cluster.version = version;
            ask_to_reload(&mut net);
            net.run(490 * MS);
            for id in 1..=3 {
                net.reload(&cluster, id);
            }
            net.run(u32::try_from(version).unwrap() * 30 * MS);
        }
        for id in 1..=3 {
            assert!(
                !net.observed(id)
                    .logs
                    .iter()
                    .any(|log| matches!(log, Log::LinkDown { .. }))
            );
        }
        assert_eq!(net.node(1).ring(), ring);
    }
}

#[test]
fn key_change_loses_no_message() {
    let mut cluster = Cluster::knet(3);
    let mut net = Scenario::formed(&cluster);
    let processes = [1, 2, 3].map(|id| net.join(id));
    let ring = net.node(1).ring();
    cluster.version = 2;
    (cluster.key, cluster.crypto) = (2, Some(("aes128", "sha512")));
    let response = reload(&mut net, &cluster);
    assert_eq!(response, Response::Cfg(cfg::Response::Reload(Status::OK)));
    for process in processes {
        net.mcast(process, &payload(5000, 1));
    }
    net.run(30 * SECOND);
    assert_eq!(net.node(1).ring(), ring);
    for process in processes {
        assert_eq!(net.received(process).len(), 3);
    }
    // A node that has only the new key can join.
    net.kill(3);
    net.wait_for_ring(&[1, 2]);
    net.boot(&cluster, 3);
    net.wait_for_ring(&[1, 2, 3]);
}

#[test]
fn long_cipher_name_joins_short_one() {
    let mut cluster = Cluster::knet(2);
    let mut net = Scenario::formed(&cluster);
    net.kill(2);
    net.wait_for_ring(&[1]);
    cluster.crypto = Some(("aes-256-cbc", "sha256"));
    net.boot(&cluster, 2);
    net.wait_for_ring(&[1, 2]);
}

/// Node 2 encrypts, as the default build of Corosync 3.2.0 does with the file of node 1.
#[test]
fn log_explains_encryption_without_secauth() {
    let mut net = Scenario::formed(&Cluster::plain(Transport::Knet, 2));
    net.kill(2);
    net.boot(&Cluster::knet(2), 2);
    net.wait("the advice", |net| {
        net.observed(1).logged("write 'secauth: on'") == 1
    });
    net.wait("the other node's complaint", |net| {
        net.observed(2).logged("dropping datagrams") == 1
    });
    assert_eq!(net.observed(2).logged("secauth"), 0);
}

#[test]
fn extra_info_reaches_restarted_node() {
    let mut cluster = Cluster::knet(2);
    cluster.quorum += "device {\nmodel: net\n}\n";
    let mut net = Scenario::formed(&cluster);
    let info = payload(votequorum::EXTRA_INFO_MAX, 1);
    let client = net.connect(1, Service::Votequorum);
    for request in [
        votequorum::Request::DeviceRegister { name: "A".into() },
        votequorum::Request::SetExtraInfo { info: info.clone() },
    ] {
        net.ask(1, client, Request::Votequorum(request));
    }
    net.kill(2);
    net.wait_for_ring(&[1]);
    net.boot(&cluster, 2);
    net.wait_for_ring(&[1, 2]);
    let client = net.connect(2, Service::Votequorum);
    let request = votequorum::Request::GetExtraInfo { nodeid: 1 };
    assert_eq!(
        net.ask(2, client, Request::Votequorum(request)),
        Response::Votequorum(votequorum::Response::ExtraInfo(Ok(info)))
    );
}

#[test]
fn running_ring_gains_node_and_link() {
    let mut cluster = Cluster::knet(2);
    let mut net = Scenario::formed(&cluster);
    let ring = net.node(1).ring();
    cluster.version = 2;
    cluster.links = 2;
    cluster.nodes.push(3);
    reload(&mut net, &cluster);
    assert_eq!(net.node(1).ring(), ring);
    assert_eq!(net.observed(1).socket_changes, 1);
    assert_eq!(net.node(1).sockets().len(), 2);
    assert_eq!(net.node(1).votes().expected, 3);
    net.boot(&cluster, 3);
    net.wait_for_ring(&[1, 2, 3]);
    net.run(10 * SECOND);
    assert!(net.node(3).links().iter().all(|link| link.up));
    assert_eq!(net.node(3).links().len(), 4);
}

#[test]
fn invalid_file_changes_nothing() {
    let cluster = Cluster::knet(2);
    let mut net = Scenario::formed(&cluster);
    let mut bad = cluster.clone();
    bad.nodes = vec![3];
    bad.version = 2;
    let response = reload(&mut net, &bad);
    let refused = cfg::Response::Reload(Status::INVALID_PARAM);
    assert_eq!(response, Response::Cfg(refused));
    assert_eq!(net.node(1).config(), &cluster.config(1));
    assert!(net.is_ring(&[1, 2]));
}

#[test]
fn quorum_trackers_get_changes() {
    let mut net = Scenario::formed(&Cluster::knet(3));
    let client = net.connect(1, Service::Quorum);
    let model = Request::Quorum(quorum::Request::ModelGetType(1));
    assert_eq!(
        net.ask(1, client, model),
        Response::Quorum(quorum::Response::ModelType(true))
    );
    let track = Request::Quorum(quorum::Request::TrackStart(TRACK_CHANGES));
    net.ask(1, client, track);
    net.kill(2);
    net.kill(3);
    let lost = |event: &ClientEvent| {
        matches!(
            event,
            ClientEvent::Quorum(quorum::Event::Quorum { quorate: false, .. })
        )
    };
    net.wait("quorum lost", |net| {
        net.observed(1).events[&client].iter().any(lost)
    });
    assert_eq!(
        net.ask(1, client, Request::Quorum(quorum::Request::GetQuorate)),
        Response::Quorum(quorum::Response::Quorate(false))
    );
}

#[test]
fn map_shows_ring() {
    let mut net = Scenario::formed(&Cluster::knet(2));
    let map = net.connect(1, Service::Cmap);
    let get = |net: &mut Scenario, key: &str| {
        let key = key.to_owned();
        let response = net.ask(1, map, Request::Cmap(cmap::Request::Get { key, room: 100 }));
        match response {
            Response::Cmap(cmap::Response::Get { value, .. }) => value,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(get(&mut net, "runtime.members.2.status"), b"joined\0");
    assert_eq!(get(&mut net, "totem.cluster_name"), b"sim\0");
    assert_eq!(
        get(&mut net, "runtime.votequorum.this_node_id"),
        [1, 0, 0, 0]
    );
    assert_ne!(get(&mut net, "runtime.services.votequorum.0.rx"), [0; 8]);
    let stats = cmap::Request::SetCurrentMap { map: 1 };
    net.ask(1, map, Request::Cmap(stats));
    assert_ne!(get(&mut net, "stats.srp.orf_token_rx"), [0; 8]);
    assert_eq!(get(&mut net, "stats.knet.node2.link0.connected"), [1]);
    net.kill(2);
    net.wait_for_ring(&[1]);
    net.ask(
        1,
        map,
        Request::Cmap(cmap::Request::SetCurrentMap { map: 0 }),
    );
    assert_eq!(get(&mut net, "runtime.members.2.status"), b"left\0");
}

/// Connects a client to node 1 that tracks statistics.
fn track_statistics(net: &mut Scenario, key: &str, kinds: u32) -> ClientId {
    let map = net.connect(1, Service::Cmap);
    let track = cmap::Request::TrackAdd {
        key: key.to_owned(),
        kinds,
        client_handle: 5,
    };
    for request in [cmap::Request::SetCurrentMap { map: 1 }, track] {
        net.ask(1, map, Request::Cmap(request));
    }
    map
}

#[test]
fn counter_trackers_are_notified_over_time() {
    let mut net = Scenario::formed(&Cluster::knet(2));
    let map = track_statistics(&mut net, "stats.srp.orf_token_rx", cmap::track::MODIFY);
    net.run(10 * SECOND);
    let told = net.observed(1).events.get(&map).map_or(0, Vec::len);
    assert!((4..=8).contains(&told), "{told}");
}

#[test]
fn connection_tracker_reports_short_lived_clients() {
    let mut net = Scenario::formed(&Cluster::knet(2));
    let kinds = cmap::track::ADD | cmap::track::DELETE | cmap::track::PREFIX;
    let map = track_statistics(&mut net, "stats.ipcs.", kinds);
    net.observed_mut(1).events.clear();
    let short = net.connect(1, Service::Cpg);
    net.with(1, |node, _| node.name_client(short, "short"));
    net.with(1, |node, now| node.client_gone(now, short));
    let events = net.observed(1).events[&map].iter();
    let names = events.filter_map(|event| match event {
        ClientEvent::Cmap(event) if event.key.ends_with(".procname") => Some((
            event.change,
            event.new.as_ref().or(event.old.as_ref())?.bytes.clone(),
        )),
        _ => None,
    });
    let told = [cmap::track::ADD, cmap::track::DELETE].map(|change| (change, b"short\0".to_vec()));
    assert_eq!(names.collect::<Vec<_>>(), told);
}

#[test]
fn connection_requires_root_or_permission() {
    let connect = |net: &mut Scenario, service, id| {
        let (pid, uid, gid) = (7, id, id);
        let who = Credentials { pid, uid, gid };
        net.with(1, |node, now| {
            node.client_connected(now, ClientId(9), service, who)
        })
    };
    let mut net = Scenario::new(&Cluster::knet(1));
    let reason = Refusal::NotAllowed { uid: 33, gid: 33 };
    assert_eq!(connect(&mut net, Service::Cpg, 33), Err(reason));
    let map = net.connect(1, Service::Cmap);
    let value = cmap::Raw::u8(1);
    let key = "uidgid.uid.33".to_owned();
    net.ask(1, map, Request::Cmap(cmap::Request::Set { key, value }));
    assert_eq!(connect(&mut net, Service::Cpg, 33), Ok(()));
    let mut cluster = Cluster::knet(1);
    cluster.quorum.clear();
    let mut net = Scenario::new(&cluster);
    let refused = connect(&mut net, Service::Votequorum, 0);
    assert_eq!(refused, Err(Refusal::NotLoaded));
    assert!(net.node(1).is_quorate());
}

#[test]
fn dead_client_leaves_its_group() {
    let mut net = Scenario::formed(&Cluster::knet(2));
    let [first, second] = [1, 2].map(|id| net.join(id));
    net.wait_for_view(first, &[1, 2]);
    net.kill_process(second);
    net.wait_for_view(first, &[1]);
    assert_eq!(net.views(second).len(), 1);
    net.run(10 * MS);
}

#[test]
fn nodes_stop_on_request() {
    let mut net = Scenario::formed(&Cluster::knet(2));
    let client = net.connect(1, Service::Cfg);
    let kill = cfg::Request::KillNode {
        nodeid: 2,
        reason: "test".to_owned(),
    };
    net.ask(1, client, Request::Cfg(kill));
    net.wait("kill", |net| net.observed(2).shutdown.is_some());
    let killed = net.observed(2).shutdown.clone().unwrap();
    assert!(matches!(killed, ShutdownReason::Killed { by, .. } if by.0 == 1));
    let stop = cfg::Request::TryShutdown { flags: 2 };
    net.request(1, client, Request::Cfg(stop));
    net.wait("shutdown", |net| net.observed(1).shutdown.is_some());
    assert_eq!(net.observed(1).shutdown, Some(ShutdownReason::Requested));
}
