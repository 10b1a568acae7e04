//! The member over its HTTPS API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use corosync_os::text::one_line;
use hyper::Method;
use serde_json::Value;

use super::client::{Call, CallError, Client, Header, LONG_TIMEOUT, Reply, Trust, escape};
use super::peer::{ClusterNode, ClusterState, NotAdmitted, Peer, Request, VmidOwner};
use crate::cluster::value::{LINK_MAX, NodeName};
use crate::cluster::version::{PROGRAM, Version};
use crate::error::{CommandError, CommandResult};
use crate::host::keys::ssh::HISTORY_FIELD;
use crate::host::network::PAGE_PORT;
use crate::host::remote::info::Admitted;
use crate::host::terminal::secret::{Prompt, Secret};
use crate::host::unix_time;
use crate::host::vmid;

/// Prompts for the user.
pub(crate) trait Ask {
    /// Asks a question with a one-line answer.
    ///
    /// # Errors
    /// If there is no answer.
    fn line(&self, question: &str) -> CommandResult<String>;

    /// Asks a question without echoing the answer.
    ///
    /// # Errors
    /// If there is no answer.
    fn secret(&self, question: &str) -> CommandResult<Secret>;
}

impl Ask for Prompt<'_> {
    fn line(&self, question: &str) -> CommandResult<String> {
        Prompt::line(self, question)
    }

    fn secret(&self, question: &str) -> CommandResult<Secret> {
        Prompt::secret(self, question)
    }
}

/// Credentials of the joining node.
#[derive(Clone, Debug)]
pub(crate) enum Credentials {
    /// Root's password on the member.
    Password(Secret),
    /// A join token, in the form used in requests.
    Token(Secret),
}

/// A session on the member.
#[derive(Debug)]
pub(crate) struct Session<'a> {
    client: Client<'a>,
    trust: Trust,
    headers: Vec<Header>,
}

/// Determines which certificate to trust: the given one, one that the system trusts, or one that
/// the user confirms.
///
/// # Errors
/// If the member is unreachable, or has a different certificate.
pub(crate) fn authenticate(
    client: &Client<'_>,
    trust: Trust,
    ask: &dyn Ask,
    report: &dyn Fn(&str),
) -> CommandResult<Trust> {
    let found = match client.verify_certificate(trust) {
        Ok(()) => return Ok(trust),
        Err(CallError::Untrusted(found)) => found,
        Err(error) => return Err(unreachable(client, &error)),
    };
    let host = client.target().host();
    if let Trust::Pinned(wanted) = trust {
        return Err(CommandError::refused(format!(
            "fingerprint '{found}' not verified, abort!\n'{host}' should show {wanted}: compare \
             with 'pvecm join-info' on that node; if that is correct, the connection is being \
             intercepted"
        )));
    }
    report(&format!(
        "The authenticity of host '{host}' can't be established."
    ));
    report(&format!("X509 SHA256 key fingerprint is {found}."));
    let answer = ask.line("Are you sure you want to continue connecting (yes/no)? ")?;
    if corosync_os::cli::is_yes(&answer) {
        Ok(Trust::Pinned(found))
    } else {
        Err(CommandError::refused(
            "Fingerprint not verified, abort! Compare it with 'pvecm join-info' on the member and \
             give it with --fingerprint",
        ))
    }
}

fn unreachable(client: &Client<'_>, error: &CallError) -> CommandError {
    let host = client.target().host();
    match error {
        CallError::Interrupted => crate::host::stop::interrupted(),
        _ => CommandError::failed(format!(
            "cannot reach the API of '{host}' on TCP port 8006: {error}; check that the node is \
             online, that pvecm-serve (on Proxmox VE: pveproxy) is running there, and that no firewall blocks \
             the port"
        )),
    }
}

impl<'a> Session<'a> {
    /// Logs in.
    ///
    /// # Errors
    /// If the member rejects the login.
    pub(crate) fn login(
        client: Client<'a>,
        trust: Trust,
        credentials: &Credentials,
        ask: &dyn Ask,
    ) -> CommandResult<Self> {
        let mut session = Self {
            client,
            trust,
            headers: Vec::new(),
        };
        match credentials {
            Credentials::Password(password) => session.login_with_password(password, ask)?,
            Credentials::Token(token) => session.login_with_token(token),
        }
        Ok(session)
    }

    fn login_with_password(&mut self, password: &Secret, ask: &dyn Ask) -> CommandResult {
        let mut form = vec![
            ("username".to_owned(), "root@pam".to_owned()),
            ("password".to_owned(), password.expose().to_owned()),
        ];
        let mut data = self.ticket(&form)?;
        if boolean(&data["NeedTFA"]) {
            let challenge = text(&data["ticket"]).unwrap_or_default();
            let answer = second_factor(&challenge, self.client.target().host(), ask)?;
            if let Some(password) = form.last_mut() {
                password.1 = answer;
            }
            form.push(("tfa-challenge".to_owned(), challenge));
            data = self.ticket(&form)?;
        }
        let (Some(ticket), Some(csrf)) =
            (text(&data["ticket"]), text(&data["CSRFPreventionToken"]))
        else {
            return Err(CommandError::failed(
                "the member's login answer has no ticket",
            ));
        };
        self.headers = vec![
            Header {
                name: "Cookie",
                value: Secret::new(format!("PVEAuthCookie={}", escape(&ticket))),
            },
            Header {
                name: "CSRFPreventionToken",
                value: Secret::new(csrf),
            },
        ];
        Ok(())
    }

    fn login_with_token(&mut self, token: &Secret) {
        self.headers = vec![Header {
            name: "Authorization",
            value: token.clone(),
        }];
    }

    /// Whether the member has not even looked at the join token, which means that it is Proxmox VE.
    pub(crate) fn ignores_token(&self) -> bool {
        let reply = self.call(Method::GET, "/cluster/config/apiversion", &[]);
        reply.is_ok_and(|reply| reply.status == 401 && reply.reason == "No ticket")
    }

    /// Continues with this program's API, which a node of Proxmox VE serves on another port.
    pub(crate) fn moved_to(self, client: Client<'a>) -> CommandResult<Self> {
        match client.verify_certificate(self.trust) {
            Ok(()) => Ok(Self { client, ..self }),
            Err(CallError::Interrupted) => Err(crate::host::stop::interrupted()),
            Err(error) => Err(CommandError::refused(format!(
                "'{}' runs Proxmox VE, which takes join tokens only on TCP port {PAGE_PORT}: {error}; run \
                 'systemctl start pvecm-rs-page' there and allow the port in its firewall, or join with \
                 root's password",
                client.target().host()
            ))),
        }
    }

    fn ticket(&self, form: &[(String, String)]) -> CommandResult<Value> {
        let reply = self.call(Method::POST, "/access/ticket", form);
        let reply = reply.map_err(|error| unreachable(&self.client, &error))?;
        let host = self.client.target().host();
        match reply.status {
            200 => Ok(reply.body["data"].clone()),
            401 => Err(CommandError::refused(format!(
                "401 {}: '{host}' has rejected the login; check the password of root on that node, \
                 or join with a token",
                reply.reason
            ))),
            _ => Err(CommandError::failed(format!(
                "login on '{host}' failed: {}",
                error_message(&reply)
            ))),
        }
    }

    fn call(
        &self,
        method: Method,
        path: &str,
        form: &[(String, String)],
    ) -> Result<Reply, CallError> {
        let call = Call {
            method,
            path,
            headers: &self.headers,
            form,
        };
        self.client.call(self.trust, &call)
    }

    /// A member whose ledger is incomplete first fetches the history of the other nodes.
    fn ask_for_key_files(&self) -> Option<Reply> {
        let call = Call {
            method: Method::GET,
            path: "/pvecm/ssh-keys",
            headers: &self.headers,
            form: &[],
        };
        self.client
            .call_within(LONG_TIMEOUT, self.trust, &call)
            .ok()
    }

    /// Posts the request of a join. A member rejects the optional parameters that it does not know, and is asked again without them.
    fn ask_to_join(
        &self,
        mut form: Vec<(String, String)>,
        name: &NodeName,
    ) -> Result<Admitted, NotAdmitted> {
        let path = format!("/cluster/config/nodes/{name}");
        let ask = |form: &[(String, String)]| {
            let call = Call {
                method: Method::POST,
                path: &path,
                headers: &self.headers,
                form,
            };
            // The member adds this node even if this command stops waiting for the answer.
            let reply = self.client.call_uninterrupted(self.trust, &call);
            reply.map_err(|error| match error {
                CallError::Unreachable(_) | CallError::Untrusted(_) => {
                    NotAdmitted::Refused(unreachable(&self.client, &error).to_string())
                }
                _ => NotAdmitted::Unknown(error.to_string()),
            })
        };
        let reply = loop {
            let reply = ask(&form)?;
            let count = form.len();
            form.retain(|(name, _)| {
                let is_rejected = reply.status == 400 && !reply.body["errors"][name].is_null();
                !(is_rejected && matches!(name.as_str(), "probation" | "without-history"))
            });
            if form.len() == count {
                break reply;
            }
        };
        if reply.status == 501 {
            return Err(NotAdmitted::Refused(format!(
                "'{}' has no join API: use --use_ssh",
                self.name()
            )));
        }
        let Some(data) = data(&reply) else {
            return Err(refusal(&reply));
        };
        let unreadable = || NotAdmitted::Unknown("its answer holds no key or configuration".into());
        let key = text(&data["corosync_authkey"]).ok_or_else(unreadable)?;
        let authkey: Option<Vec<u8>> = key.chars().map(|c| u8::try_from(c).ok()).collect();
        Ok(Admitted {
            authkey: authkey.ok_or_else(unreadable)?,
            conf: text(&data["corosync_conf"])
                .ok_or_else(unreadable)?
                .into_bytes(),
            warnings: list(&data["warnings"]).filter_map(text).collect(),
        })
    }

    /// The version of the member's programs. Old members do not have this call, or not for tokens.
    fn version(&self) -> Option<Version> {
        let reply = self.call(Method::GET, "/version", &[]).ok()?;
        let found = data(&reply)?;
        let version = text(&found["version"])?;
        Some(match text(&found["program"]) {
            Some(program) if program == PROGRAM => Version::Own(version),
            _ => Version::Original(version),
        })
    }

    fn get(&self, path: &str) -> CommandResult<Reply> {
        let reply = self.call(Method::GET, path, &[]);
        let reply = reply.map_err(|error| unreachable(&self.client, &error))?;
        match reply.status {
            401 => Err(CommandError::refused(format!(
                "'{}' rejects this node: {}; a join token works only once, and until it expires: \
                 create a new one with 'pvecm token' on that node",
                self.client.target().host(),
                error_message(&reply)
            ))),
            _ => Ok(reply),
        }
    }
}

impl Peer for Session<'_> {
    fn name(&self) -> String {
        self.client.target().host().to_owned()
    }

    fn cluster_state(&mut self) -> CommandResult<ClusterState> {
        let version = self.get("/cluster/config/apiversion")?;
        let ahead = version
            .date
            .as_deref()
            .and_then(|date| httpdate::parse_http_date(date).ok())
            .and_then(|date| date.duration_since(SystemTime::UNIX_EPOCH).ok())
            .map(|there| seconds(there) - seconds(unix_time()));
        let mut cluster_state = ClusterState {
            api_version: data(&version).and_then(number).unwrap_or(0),
            ahead,
            version: self.version(),
            ..ClusterState::default()
        };
        let join = self.get("/cluster/config/join")?;
        if join.status == 424 {
            return Ok(cluster_state);
        }
        let Some(found) = data(&join) else {
            return Err(CommandError::failed(format!(
                "'{}' does not report the state of its cluster: {}",
                self.name(),
                error_message(&join)
            )));
        };
        cluster_state.cluster = Some(text(&found["totem"]["cluster_name"]).unwrap_or_default());
        cluster_state.nodes = list(&found["nodelist"]).map(known).collect();
        cluster_state.plain = list(&found["plain"]).filter_map(text).collect();
        let links = cluster_state
            .nodes
            .iter()
            .flat_map(|node| node.addresses.keys());
        cluster_state.links = BTreeSet::from_iter(links).into_iter().copied().collect();
        if let Some(found) = data(&self.get("/cluster/status")?) {
            for entry in list(found) {
                if text(&entry["type"]).as_deref() == Some("cluster") {
                    cluster_state.quorate = Some(boolean(&entry["quorate"]));
                }
                let name = text(&entry["name"]).unwrap_or_default();
                for node in cluster_state
                    .nodes
                    .iter_mut()
                    .filter(|node| node.name == name)
                {
                    node.online = Some(boolean(&entry["online"]));
                }
            }
        }
        let device = self.get("/cluster/config/qdevice")?;
        let is_running = data(&device)
            .and_then(Value::as_object)
            .is_some_and(|device| !device.is_empty());
        cluster_state.has_device = is_running || boolean(&found["qdevice"]);
        Ok(cluster_state)
    }

    fn taken(&mut self, ids: &[u32]) -> CommandResult<BTreeMap<u32, VmidOwner>> {
        let mut taken = BTreeMap::new();
        for id in ids {
            let reply = self.get(&format!("/cluster/nextid?vmid={id}"))?;
            match reply.status {
                200 => {}
                400 => drop(taken.insert(*id, vmid_owner(&reply))),
                _ => return Err(CommandError::failed(error_message(&reply))),
            }
        }
        Ok(taken)
    }

    fn key_files(&mut self) -> Option<BTreeMap<String, String>> {
        let reply = self.ask_for_key_files()?;
        serde_json::from_value(data(&reply)?.clone()).ok()
    }

    fn history_fault(&mut self, _: &NodeName) -> Option<String> {
        let reply = self.ask_for_key_files()?;
        let fault = text(&reply.body["errors"][HISTORY_FIELD])?;
        Some(one_line(&fault).into_owned())
    }

    fn admit(&mut self, request: &Request) -> Result<Admitted, NotAdmitted> {
        let mut form = request.parameters(true);
        if request.is_history_optional {
            form.push(("without-history".to_owned(), "1".to_owned()));
        }
        self.ask_to_join(form, &request.name)
    }

    fn withdraw(&mut self, name: &NodeName) -> CommandResult {
        let path = format!("/cluster/config/nodes/{name}");
        let call = Call {
            method: Method::DELETE,
            path: &path,
            headers: &self.headers,
            form: &[],
        };
        let reply = self.client.call_uninterrupted(self.trust, &call);
        let reply = reply.map_err(CommandError::failed)?;
        let words = error_message(&reply);
        if (200..300).contains(&reply.status) || words.contains("is not a known host") {
            Ok(())
        } else {
            Err(CommandError::failed(words))
        }
    }
}

/// Converts an error of the member to the wording of Proxmox VE.
fn refusal(reply: &Reply) -> NotAdmitted {
    let mut words = format!("An error occurred on the cluster node: {}", reply.reason);
    let errors = reply.body["errors"].as_object();
    for (field, value) in errors.into_iter().flatten() {
        let value = text(value).unwrap_or_default();
        // One line per error, whatever the member sends.
        let value = one_line(value.trim_end());
        let line = match field.as_str() {
            warning if warning.starts_with("warning") => format!("\n* {value}"),
            error if error.starts_with("error") => format!("\n! {value}"),
            other => format!("\n! {other}: {value}"),
        };
        words += line.trim_end();
    }
    words += "\nCluster join aborted!";
    // An error of a proxy without a backend says nothing about the request.
    if matches!(reply.status, 502..=504 | 595..=599) || (200..300).contains(&reply.status) {
        NotAdmitted::Unknown(words)
    } else {
        NotAdmitted::Refused(words)
    }
}

/// The message of an error response.
fn error_message(reply: &Reply) -> String {
    let message = text(&reply.body["message"]);
    let message = message.as_deref().map(str::trim);
    match message.filter(|message| !message.is_empty()) {
        Some(message) => format!("{} {message}", reply.status),
        None => format!("{} {}", reply.status, reply.reason),
    }
}

/// The owner of a VMID, which the member may report in parentheses.
fn vmid_owner(reply: &Reply) -> VmidOwner {
    let said = text(&reply.body["errors"]["vmid"]).unwrap_or_default();
    let shown = |text: &str| {
        text.chars()
            .filter(|ch| !ch.is_control())
            .take(400)
            .collect()
    };
    if vmid::is_rejection(said.trim_end()) {
        return VmidOwner::Rejected(shown(&said));
    }
    let inner = said
        .split_once('(')
        .and_then(|(_, rest)| rest.rsplit_once(')'));
    VmidOwner::Unknown(shown(inner.map_or("", |(inner, _)| inner)))
}

fn data(reply: &Reply) -> Option<&Value> {
    let is_success = (200..300).contains(&reply.status);
    reply.body.get("data").filter(|_| is_success)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// The API sends numbers as numbers or strings.
fn number(value: &Value) -> Option<u32> {
    text(value)?.parse().ok()
}

fn boolean(value: &Value) -> bool {
    match value {
        Value::Bool(truth) => *truth,
        other => number(other).is_some_and(|number| number != 0),
    }
}

fn known(entry: &Value) -> ClusterNode {
    let addresses: BTreeMap<u8, String> = (0..=LINK_MAX)
        .filter_map(|link| Some((link, text(&entry[format!("ring{link}_addr")])?)))
        .collect();
    ClusterNode {
        name: text(&entry["name"]).unwrap_or_default(),
        id: number(&entry["nodeid"]),
        votes: number(&entry["quorum_votes"]).filter(|votes| *votes > 0),
        addresses,
        online: None,
    }
}

fn seconds(time: Duration) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Asks for a second factor; the challenge contains the available ones.
fn second_factor(challenge: &str, host: &str, ask: &dyn Ask) -> CommandResult<String> {
    let known = [
        ("totp", "one-time code (totp)"),
        ("recovery", "recovery key"),
        ("yubico", "Yubico OTP"),
    ];
    let offered = |(kind, _): &&(&str, &str)| challenge.contains(&format!("%22{kind}%22"));
    let (kind, words) = known.iter().find(offered).unwrap_or(&known[0]);
    let question = format!("Second factor of root@pam on '{host}', {words}: ");
    let answer = ask.secret(&question)?;
    Ok(format!("{kind}:{}", answer.expose().trim()))
}
