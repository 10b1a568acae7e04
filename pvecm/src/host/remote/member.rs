//! Calls between the nodes of a cluster over HTTPS, for hosts that refuse root over SSH.
//!
//! Each side proves that it has a key of the cluster, with an HMAC over a random number of the caller and the
//! fingerprint of the server's certificate. So neither a clock nor a current copy of that certificate is needed,
//! and a proof is useless on a connection to anybody else. The server's proof also covers its answer,
//! which says whether it has quorum.
//!
//! The number ends with a digest of the request, so both proofs cover the task and its input.
//!
//! | call under `/pvecm/member` | key |
//! |---|---|
//! | GET `corosync.conf` | `ring`: `/etc/corosync/authkey` |
//! | POST `qdevice` and `rotate-keys`, with `task` and `input` | `login`: `/etc/pve/priv/authkey.key` |
//!
//! A request carries `Authorization: PVEMember=KEY:NUMBER:PROOF`, and the response has `text`, `quorate` and `proof`.
//! A proof is the hexadecimal HMAC-SHA256 of four lines: `PVEMember request`, `PVEMember answer` or
//! `PVEMember quorate answer`; the fingerprint; the number; and the text, which is empty in a request.
//!
//! The digest follows a dot. It is the hexadecimal SHA-256 of the method, a space, the path after `/api2/json`, a line
//! break, and the parameters as a form: sorted by name, with all but the unreserved characters percent-encoded. The
//! server answers 401 if the digest is missing or wrong, or if the number is among the last 4,096 that it accepted.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use corosync_os::locks::Unpoisoned as _;
use corosync_os::text::hex;
use hyper::Method;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sha::sha256;
use openssl::sign::Signer;
use pmxcfs_core::layout;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::client::{
    ANSWER_TIMEOUT, Call, CallError, Client, Header, LONG_TIMEOUT, Reply, Target, Trust, form,
};
use crate::cluster::value::Fingerprint;
use crate::error::{CommandError, CommandResult};
use crate::host::keys::cert;
use crate::host::network::{API_PORT, PAGE_PORT};
use crate::host::terminal::secret::Secret;
use crate::host::{Host, files, pve};

/// Requests carry `Authorization: PVEMember=KEY:NUMBER:PROOF`.
pub(crate) const SCHEME: &str = "PVEMember";
/// The error if a server refuses the proof.
pub(crate) const REJECTED: &str = "it has another key, or a version without calls between nodes";
/// How many numbers a server remembers.
const SPENT_MAX: usize = 4096;

/// The key that both sides have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SharedKey {
    /// That of Corosync, which a node still has after a long absence.
    Ring,
    /// That of login tickets, with which one can be root in any case.
    Login,
}

impl SharedKey {
    fn word(self) -> &'static str {
        match self {
            Self::Ring => "ring",
            Self::Login => "login",
        }
    }
}

/// What the proofs of one call are about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exchange {
    pub(crate) key: SharedKey,
    server: Fingerprint,
    number: String,
}

/// What a member has answered.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) text: String,
    /// Whether it speaks for the cluster.
    pub(crate) is_quorate: bool,
}

/// The numbers of the last calls that a server has run.
#[derive(Debug, Default)]
pub(crate) struct Spent(Mutex<VecDeque<[u8; 32]>>);

impl Spent {
    /// Whether the proof of `exchange` permits this request. It never does so twice.
    pub(crate) fn permits(&self, exchange: &Exchange, request: Request<'_>) -> bool {
        let digest = exchange.number.split_once('.').map(|(_, digest)| digest);
        if digest != Some(&digest_of(request)) {
            return false;
        }
        let number = sha256(exchange.number.as_bytes());
        let mut spent = self.0.lock().unpoisoned();
        if spent.contains(&number) {
            return false;
        }
        spent.truncate(SPENT_MAX - 1);
        spent.push_front(number);
        true
    }
}

fn digest_of((method, path, parameters): Request<'_>) -> String {
    let mut sorted = parameters.to_vec();
    sorted.sort();
    let text = format!("{method} {path}\n{}", form(&sorted));
    hex(&sha256(text.as_bytes()))
}

fn answer_part(is_quorate: bool) -> &'static str {
    if is_quorate {
        "quorate answer"
    } else {
        "answer"
    }
}

impl Exchange {
    /// On the server: the call with this value of [`SCHEME`], if its proof is right.
    pub(crate) fn accept(host: &Host, value: &str) -> Option<Self> {
        let (word, rest) = value.split_once(':')?;
        let (number, proof) = rest.split_once(':')?;
        let mut keys = [SharedKey::Ring, SharedKey::Login].into_iter();
        let key = keys.find(|key| key.word() == word)?;
        let at = |server| Self {
            key,
            server,
            number: number.to_owned(),
        };
        let mut exchanges = cert::fingerprints(host, host.name.as_str())
            .into_iter()
            .map(at);
        exchanges.find(|exchange| exchange.proves(host, "request", "", proof))
    }

    /// On the server: the answer with its proof.
    pub(crate) fn answer(&self, host: &Host, text: &str) -> CommandResult<Value> {
        let is_quorate = pve::is_quorate(&host.paths);
        let proof = self.proof(host, answer_part(is_quorate), text)?;
        Ok(json!({"text": text, "quorate": is_quorate, "proof": proof}))
    }

    fn request(&self, host: &Host) -> CommandResult<String> {
        let proof = self.proof(host, "request", "")?;
        Ok(format!("{}:{}:{proof}", self.key.word(), self.number))
    }

    fn verified(&self, host: &Host, answer: &Value) -> Option<Answer> {
        let (text, proof) = (
            answer.get("text")?.as_str()?,
            answer.get("proof")?.as_str()?,
        );
        let (text, is_quorate) = (text.to_owned(), answer["quorate"] == true);
        self.proves(host, answer_part(is_quorate), &text, proof)
            .then_some(Answer { text, is_quorate })
    }

    fn proves(&self, host: &Host, part: &str, text: &str, proof: &str) -> bool {
        self.proof(host, part, text).is_ok_and(|right| {
            right.len() == proof.len() && openssl::memcmp::eq(right.as_bytes(), proof.as_bytes())
        })
    }

    fn proof(&self, host: &Host, part: &str, text: &str) -> CommandResult<String> {
        let path = match self.key {
            SharedKey::Ring => host.paths.corosync("authkey"),
            SharedKey::Login => host.paths.pve(layout::TICKET_KEY),
        };
        let key = files::read(&path)?
            .map(Zeroizing::new)
            .filter(|key| !key.is_empty());
        let key =
            key.ok_or_else(|| CommandError::refused(format!("'{}' not found", path.display())))?;
        let message = format!("{SCHEME} {part}\n{}\n{}\n{text}", self.server, self.number);
        let mac = PKey::hmac(&key).and_then(|key| {
            Signer::new(MessageDigest::sha256(), &key)?.sign_oneshot_to_vec(message.as_bytes())
        });
        mac.map(|mac| hex(&mac)).map_err(CommandError::failed)
    }
}

/// A client of another member's API, bound to the certificate that the member has presented.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberClient {
    address: IpAddr,
    port: u16,
    server: Fingerprint,
    key: SharedKey,
    /// Time limit for a response.
    timeout: Duration,
}

/// The method, path and parameters of a call.
type Request<'a> = (&'a Method, &'a str, &'a [(String, String)]);

fn failed_at(port: u16, error: &CallError) -> CommandError {
    CommandError::failed(format!("port {port}: {error}"))
}

impl MemberClient {
    /// Runs a first call on the member at `address`, and returns its answer. The form goes out before the server has
    /// proved anything, so it must hold no secret.
    ///
    /// # Errors
    /// If the member does not answer, refuses, or does not prove that it has the key.
    pub(crate) fn reach(
        host: &Host,
        address: IpAddr,
        key: SharedKey,
        request: Request<'_>,
    ) -> CommandResult<(Self, Answer)> {
        let at = |port: u16| -> CommandResult<_> {
            let client = Client::new(Target::new(&address.to_string(), port), &|| false)?;
            let server = client
                .certificate()
                .map_err(|error| failed_at(port, &error))?;
            let member = Self {
                address,
                port,
                server,
                key,
                timeout: ANSWER_TIMEOUT,
            };
            Ok((member, member.send(host, request)?))
        };
        let (mut member, mut answered) = at(API_PORT)?;
        // Proxmox VE's own service knows no such calls.
        if answered.1.status == 401 {
            (member, answered) = at(PAGE_PORT).unwrap_or((member, answered));
        }
        Ok((member, proven(host, &answered)?))
    }

    /// The same server, for calls that may take minutes.
    pub(crate) fn patient(self) -> Self {
        Self {
            timeout: LONG_TIMEOUT,
            ..self
        }
    }

    /// Runs another call, on a connection to the certificate that has proved itself.
    ///
    /// # Errors
    /// As for [`Self::reach`].
    pub(crate) fn call(self, host: &Host, request: Request<'_>) -> CommandResult<Answer> {
        proven(host, &self.send(host, request)?)
    }

    fn send(self, host: &Host, request: Request<'_>) -> CommandResult<(Exchange, Reply)> {
        let (method, path, form) = request;
        let mut number = [0; 16];
        openssl::rand::rand_bytes(&mut number).map_err(CommandError::failed)?;
        let exchange = Exchange {
            key: self.key,
            server: self.server,
            number: format!("{}.{}", hex(&number), digest_of(request)),
        };
        let headers = [Header {
            name: "Authorization",
            value: Secret::new(format!("{SCHEME}={}", exchange.request(host)?)),
        }];
        let call = Call {
            method: method.clone(),
            path,
            headers: &headers,
            form,
        };
        let client = Client::new(Target::new(&self.address.to_string(), self.port), &|| false)?;
        let reply = client.call_within(self.timeout, Trust::Pinned(self.server), &call);
        Ok((
            exchange,
            reply.map_err(|error| failed_at(self.port, &error))?,
        ))
    }
}

fn proven(host: &Host, (exchange, reply): &(Exchange, Reply)) -> CommandResult<Answer> {
    let answer = exchange.verified(host, &reply.body["data"]);
    answer.ok_or_else(|| {
        CommandError::failed(match reply.status {
            200 => "its answer does not prove that it is in this cluster".to_owned(),
            401 => REJECTED.to_owned(),
            _ => reply.body["message"]
                .as_str()
                .unwrap_or(&reply.reason)
                .trim()
                .to_owned(),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;
    use crate::host::unix_time;

    #[test]
    fn proofs_hold_for_one_key_server_and_answer() {
        let host = TestNode::mounted(&["etc/pve/nodes/n1", "etc/pve/priv"]);
        cert::tests::install(&host, unix_time());
        host.write(
            "etc/pve/nodes/n1/pve-ssl.pem",
            host.read("etc/pve/pve-root-ca.pem"),
        );
        let asked = Exchange {
            key: SharedKey::Ring,
            server: cert::fingerprint(&host, "n1").unwrap(),
            number: "01".to_owned(),
        };
        assert!(asked.request(&host).is_err(), "there is no key");
        host.write("etc/corosync/authkey", "key");
        let request = asked.request(&host).unwrap();
        assert_eq!(Exchange::accept(&host, &request), Some(asked.clone()));
        // The service falls back to the cluster's certificate.
        host.write("etc/pve/nodes/n1/pveproxy-ssl.pem", "damaged");
        assert_eq!(Exchange::accept(&host, &request), Some(asked.clone()));
        let elsewhere = Exchange {
            server: Fingerprint::new([1; 32]),
            ..asked.clone()
        };
        for wrong in [
            elsewhere.request(&host).unwrap(),
            request.replace("ring", "login"),
            "ring::".to_owned(),
        ] {
            assert_eq!(Exchange::accept(&host, &wrong), None, "{wrong}");
        }

        let mut answer = asked.answer(&host, "text").unwrap();
        assert_eq!(asked.verified(&host, &answer).unwrap().text, "text");
        let mut raised = answer.clone();
        raised["quorate"] = true.into();
        assert_eq!(asked.verified(&host, &raised), None);
        let later = Exchange {
            number: "02".to_owned(),
            ..asked.clone()
        };
        assert_eq!(later.verified(&host, &answer), None);
        answer["text"] = "other".into();
        assert_eq!(asked.verified(&host, &answer), None);
        host.write("etc/corosync/authkey", "another key");
        assert_eq!(Exchange::accept(&host, &request), None);
    }
}
