//! A cluster of etcd on test hosts, and a gRPC client on the host of its leader.

use std::net::TcpStream;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use tokio::runtime::{Builder, Runtime};

use lab::cluster::SYNC_DEADLINE;
use lab::wait::eventually_ok;
use lab::{Host, Lab, Program};

const CLIENT_ADDRESS: &str = "127.0.0.1:2379";
const KEY: &[u8] = b"bench";

/// The members with their default settings. Fields are dropped in order: they stop before their hosts.
#[derive(Debug)]
pub(super) struct Etcd {
    sender: SendRequest<Bytes>,
    runtime: Runtime,
    members: Vec<Program>,
    leader: usize,
    _lab: Lab,
}

impl Etcd {
    /// Starts `count` members, and connects to the leader, which is the shortest way for a change.
    pub(super) fn start(program: &Path, count: usize) -> Result<Self> {
        let lab = Lab::new(count)?;
        let start = |host| start_member(program, &lab, host);
        let members: Vec<_> = lab.hosts().iter().map(start).collect::<Result<_>>()?;
        let leader = eventually_ok(SYNC_DEADLINE, "a leader of etcd", || {
            members.iter().try_for_each(Program::check_running)?;
            let says = |member: &Program, text| member.log().contains(text);
            let is_leader = |it| says(it, "became leader") && says(it, "ready to serve client");
            members.iter().position(is_leader).context("no leader")
        })?;
        let host = lab.host(leader + 1);
        let stream = host.inside(|| Ok(TcpStream::connect(CLIENT_ADDRESS)?))?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let (sender, connection) = runtime.block_on(async {
            let stream = tokio::net::TcpStream::from_std(stream)?;
            anyhow::Ok(h2::client::handshake(stream).await?)
        })?;
        runtime.spawn(connection);
        Ok(Self {
            sender,
            runtime,
            members,
            leader,
            _lab: lab,
        })
    }

    /// The process ID of the leader.
    pub(super) fn pid(&self) -> u32 {
        self.members[self.leader].pid()
    }

    /// Replaces the value of the key.
    pub(super) fn put(&self, value: &[u8]) -> Result<()> {
        self.call("Put", &[field(1, KEY), field(2, value)].concat())?;
        Ok(())
    }

    /// Checks that the key has this value.
    pub(super) fn check(&self, value: &[u8]) -> Result<()> {
        let (response, expected) = (self.call("Range", &field(1, KEY))?, field(5, value));
        let is_there = response.windows(expected.len()).any(|it| it == expected);
        ensure!(is_there, "etcd does not hold what was written");
        Ok(())
    }

    /// Calls a method of the service `KV`, and returns the response.
    fn call(&self, method: &str, message: &[u8]) -> Result<Vec<u8>> {
        let request =
            http::Request::post(format!("http://{CLIENT_ADDRESS}/etcdserverpb.KV/{method}"))
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(())?;
        let length = u32::try_from(message.len())?.to_be_bytes();
        self.runtime.block_on(async {
            let mut sender = self.sender.clone().ready().await?;
            let (response, mut stream) = sender.send_request(request, false)?;
            stream.send_data([&[0], &length[..], message].concat().into(), true)?;
            let (head, mut body) = response.await?.into_parts();
            let mut data = Vec::new();
            while let Some(part) = body.data().await.transpose()? {
                body.flow_control().release_capacity(part.len())?;
                data.extend(part);
            }
            let trailers = body.trailers().await?.unwrap_or(head.headers);
            let is_ok = trailers.get("grpc-status").is_some_and(|it| it == "0");
            ensure!(is_ok, "etcd rejected {method}: {trailers:?}");
            Ok(data)
        })
    }
}

fn start_member(program: &Path, lab: &Lab, host: &Host) -> Result<Program> {
    let url = |host: &Host| format!("http://{}:2380", host.address(0));
    let all = lab
        .hosts()
        .iter()
        .map(|it| format!("{}={}", it.name(), url(it)));
    let args = [
        format!("--name={}", host.name()),
        // The same disk as that of pmxcfs.
        "--data-dir=/var/lib/pve-cluster/etcd".to_owned(),
        format!("--listen-client-urls=http://{CLIENT_ADDRESS}"),
        format!("--advertise-client-urls=http://{CLIENT_ADDRESS}"),
        format!("--listen-peer-urls={}", url(host)),
        format!("--initial-advertise-peer-urls={}", url(host)),
        format!("--initial-cluster={}", all.collect::<Vec<_>>().join(",")),
    ];
    host.start("etcd", program, &args.each_ref().map(String::as_str))
}

/// A field of bytes in a message of Protocol Buffers.
fn field(number: u8, data: &[u8]) -> Vec<u8> {
    let (mut encoded, mut length) = (vec![number << 3 | 2], data.len());
    while length >= 0x80 {
        encoded.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    encoded.push(length.to_le_bytes()[0]);
    [&encoded, data].concat()
}
