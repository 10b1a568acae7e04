//! Lets another node try a new connection to this node's sshd. A firewall rule that closes only new connections
//! shows in no other way, since those of the cluster continue.
//!
//! The node in its turn writes a question among the records, and a thread in the other node's watch answers it.

use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use pmxcfs_client::{clock, watch};

use crate::{
    cluster::Cluster,
    records::{Answer, Question, Records},
    say,
};

/// Linux sends a second packet after 1 s, and a third after 3 s.
const CONNECT_WITHIN: Duration = Duration::from_millis(3500);
/// So many ports are tried, one after the other.
const PORTS_MAX: usize = 2;
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// Tells whether other nodes can log in to this one.
pub(crate) trait Knocker: Send + Sync {
    /// Whether `peer` can open a connection to this node's sshd. Fails if it does not answer.
    fn is_ssh_open_to(&self, peer: &str, records: &Records) -> Result<bool>;
}

/// Asks the watch of the same share on the other node.
pub(crate) struct ThroughRecords {
    pub(crate) node: String,
    pub(crate) cluster: Arc<dyn Cluster>,
}

impl Knocker for ThroughRecords {
    fn is_ssh_open_to(&self, peer: &str, records: &Records) -> Result<bool> {
        let cluster = &*self.cluster;
        let (node, peer, ports) = (self.node.clone(), peer.to_owned(), sshd_ports());
        let question = Question {
            node,
            peer,
            ports,
            asked_at: clock::since_boot(),
        };
        records.question().write(cluster, &question)?;
        let answer = loop {
            clock::pause(POLL);
            let answer = records.answer().read(cluster)?;
            let answer = answer.filter(|answer| answer.question == question);
            if answer.is_some() || clock::since_boot() >= question.asked_at + ANSWER_WITHIN {
                break answer;
            }
        };
        records.question().remove(cluster)?;
        records.answer().remove(cluster)?;
        Ok(answer
            .with_context(|| format!("{} does not answer", question.peer))?
            .is_open)
    }
}

/// The ports that sshd is set to listen on, or else the usual one.
fn sshd_ports() -> Vec<u16> {
    let mut sshd = Command::new("/usr/sbin/sshd");
    let shown = sshd
        .arg("-T")
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .output();
    ports_in(&String::from_utf8_lossy(
        &shown.map(|shown| shown.stdout).unwrap_or_default(),
    ))
}

fn ports_in(settings: &str) -> Vec<u16> {
    // sshd lists each address with its port, and may add a routing domain.
    let port = |line: &str| {
        let address = line.strip_prefix("listenaddress ")?.split(' ').next()?;
        address.rsplit(':').next()?.parse().ok()
    };
    let ports: BTreeSet<u16> = settings.lines().filter_map(port).collect();
    if ports.is_empty() {
        vec![22]
    } else {
        ports.into_iter().collect()
    }
}

/// Starts the thread that answers the questions for `node`. The watch itself may be waiting for the lock then.
pub(crate) fn start_answering(
    node: String,
    cluster: Arc<dyn Cluster>,
    records: Records,
    runtime_dir: &Path,
) -> Result<()> {
    let (mut questions, _) = watch::connect(runtime_dir, &[records.question().path])?;
    let run = move || loop {
        questions.changes(None);
        if let Err(error) = answer(&node, &*cluster, &records) {
            say(&format!(
                "cannot try the SSH port of another node: {error:#}"
            ));
        }
    };
    let thread = thread::Builder::new().name("knock".to_owned());
    thread.spawn(run).map(drop).context("cannot start a thread")
}

fn answer(node: &str, cluster: &dyn Cluster, records: &Records) -> Result<()> {
    let question = records.question().read(cluster)?;
    let Some(question) = question.filter(|question| question.peer == node) else {
        return Ok(());
    };
    let address = cluster.members()?.addresses.remove(&question.node);
    let address = address.with_context(|| format!("{} has no address", question.node))?;
    let connect =
        |port: &u16| TcpStream::connect_timeout(&SocketAddr::new(address, *port), CONNECT_WITHIN);
    let is_open = question
        .ports
        .iter()
        .take(PORTS_MAX)
        .any(|port| connect(port).is_ok());
    records
        .answer()
        .write(cluster, &Answer { question, is_open })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_those_that_sshd_listens_on() {
        let settings = "port 22\nlistenaddress [::]:2222\nlistenaddress 0.0.0.0:2222\nlistenaddress 10.0.0.1:23 rdomain a\n";
        assert_eq!(ports_in(settings), [23, 2222]);
        assert_eq!(ports_in(""), [22]);
    }
}
