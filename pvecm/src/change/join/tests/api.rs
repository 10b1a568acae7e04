//! Tests of the API client over TLS.

use std::cell::RefCell;

use super::member::{Answer, FakeMember, PASSWORD, TOKEN, listen, no, ok};
use super::{cluster_state, plan};
use crate::cluster::value::Fingerprint;
use crate::cluster::version::Version;
use crate::error::{CommandError, CommandResult};
use crate::host::remote::api::{Ask, Credentials, Session, authenticate};
use crate::host::remote::client::{Client, Target, Trust};
use crate::host::remote::peer::{NotAdmitted, Peer as _, VmidOwner};
use crate::host::terminal::secret::Secret;
use crate::test_support::{AssertResult as _, AssertText as _, assert_error};

/// Gives fixed answers and records the questions.
#[derive(Default)]
struct FakePrompt {
    answers: RefCell<Vec<&'static str>>,
    asked: RefCell<Vec<String>>,
}

impl FakePrompt {
    fn saying(answers: &[&'static str]) -> Self {
        Self {
            answers: RefCell::new(answers.to_vec()),
            ..Self::default()
        }
    }
}

impl Ask for FakePrompt {
    fn line(&self, question: &str) -> CommandResult<String> {
        self.asked.borrow_mut().push(question.to_owned());
        let mut answers = self.answers.borrow_mut();
        if answers.is_empty() {
            return Err(CommandError::failed("nobody answers"));
        }
        Ok(answers.remove(0).to_owned())
    }

    fn secret(&self, question: &str) -> CommandResult<Secret> {
        self.line(question).map(Secret::new)
    }
}

fn client(port: u16) -> Client<'static> {
    Client::new(Target::new("127.0.0.1", port), &|| false).unwrap()
}

fn password() -> Credentials {
    Credentials::Password(Secret::new(PASSWORD))
}

fn login(
    member: &FakeMember,
    credentials: &Credentials,
    person: &FakePrompt,
) -> CommandResult<Session<'static>> {
    let trust = Trust::Pinned(member.fingerprint);
    Session::login(client(member.port), trust, credentials, person)
}

/// A session of root.
fn session(member: &FakeMember) -> Session<'static> {
    login(member, &password(), &FakePrompt::default()).unwrap()
}

fn token_session(member: &FakeMember, token: &str) -> Session<'static> {
    let token = Credentials::Token(Secret::new(token));
    login(member, &token, &FakePrompt::default()).unwrap()
}

/// The error of a connection to this port, if the user answers no question.
fn untrusted(port: u16, trust: Trust) -> CommandError {
    authenticate(&client(port), trust, &FakePrompt::default(), &|_| ()).unwrap_err()
}

/// Why the node is not added by a member that answers its request like this.
fn not_admitted(status: &str, body: &str) -> NotAdmitted {
    let answer = (status.to_owned(), body.to_owned());
    let member = answering("POST /api2/json/cluster/config/nodes/n2", answer);
    session(&member).admit(&plan().request).unwrap_err()
}

fn usual() -> FakeMember {
    FakeMember::start(|_| None)
}

/// A member that has this answer to one request.
fn answering(line: &'static str, answer: Answer) -> FakeMember {
    FakeMember::start(move |seen| (seen.line == line).then(|| answer.clone()))
}

#[test]
fn password_session_reads_cluster_and_adds_node() {
    let member = usual();
    let mut session = session(&member);
    let mut found = session.cluster_state().unwrap();
    let ahead = found.ahead.unwrap();
    assert!((-2..=2).contains(&ahead), "{ahead}");
    found.ahead = cluster_state().ahead;
    assert_eq!(found, cluster_state());
    let admitted = session.admit(&plan().request).unwrap();
    let key: Vec<u8> = (0..=255).collect();
    assert_eq!(admitted.authkey, key);
    assert_eq!(admitted.conf, super::CONF.as_bytes());
    assert_eq!(admitted.warnings, ["w"]);
    session.withdraw(&"n2".parse().unwrap()).unwrap();
    let seen = member.seen();
    let asked = seen.iter().find(|seen| seen.line.contains("nodes/n2"));
    let body = "new_node_ip=10.77.0.2&apiversion=1&probation=1";
    assert_eq!(asked.unwrap().body, body);
}

#[test]
fn session_reads_program_and_version() {
    let original = r#"{"release":"9.1","repoid":"42db4a6cf33dac83","version":"9.1.1"}"#;
    for (answer, version) in [
        (ok(original), Some(Version::Original("9.1.1".to_owned()))),
        (no("501 Method 'GET /version' not implemented"), None),
        (no("403 Permission check failed"), None),
    ] {
        let member = answering("GET /api2/json/version", answer);
        let found = token_session(&member, TOKEN).cluster_state().unwrap();
        assert_eq!(found.version, version);
    }
}

#[test]
fn session_finds_configured_or_running_qdevice() {
    for (line, answer) in [
        ("GET /api2/json/cluster/config/join", r#"{"qdevice":1}"#),
        (
            "GET /api2/json/cluster/config/qdevice",
            r#"{"Model":"Net"}"#,
        ),
    ] {
        let member = answering(line, ok(answer));
        let found = token_session(&member, TOKEN).cluster_state().unwrap();
        assert!(found.has_device, "{line}");
    }
}

#[test]
fn token_session_adds_node() {
    let member = usual();
    let mut session = token_session(&member, TOKEN);
    assert_eq!(
        session.cluster_state().unwrap().cluster.as_deref(),
        Some("lab")
    );
    session.admit(&plan().request).unwrap();
}

#[test]
fn token_session_works_with_few_permissions() {
    let member = FakeMember::start(|seen| {
        let hidden = ["cluster/status", "config/qdevice"];
        let is_hidden = hidden.iter().any(|path| seen.line.ends_with(path));
        is_hidden.then(|| no("403 Permission check failed"))
    });
    let found = token_session(&member, TOKEN).cluster_state().unwrap();
    assert_eq!((found.quorate, found.has_device), (None, false));
    assert_eq!(found.nodes[0].online, None);
}

#[test]
fn login_rejects_invalid_credentials() {
    let member = usual();
    let wrong = Credentials::Password(Secret::new("guess"));
    let failure = login(&member, &wrong, &FakePrompt::default()).unwrap_err();
    assert_error(&failure, 2, "401 authentication failure");
    failure.assert_lacks("guess");

    let refusal = |member, token| token_session(member, token).cluster_state().unwrap_err();
    let failure = refusal(&member, "PVEJoinToken=0011:bad");
    assert_error(&failure, 2, "'pvecm token'");
    let old = FakeMember::start(|_| Some(no("401 the token has expired")));
    assert_error(&refusal(&old, TOKEN), 2, "expired");
}

#[test]
fn session_sends_nothing_to_wrong_certificate() {
    let member = usual();
    let trust = Trust::Pinned(Fingerprint::new([1; 32]));
    let failure = untrusted(member.port, trust);
    assert_eq!(failure.code(), 2);
    let wanted = format!("fingerprint '{}' not verified, abort!", member.fingerprint);
    failure.assert_starts_with(&wanted);
    let person = FakePrompt::default();
    let login = Session::login(client(member.port), trust, &password(), &person);
    assert!(login.is_err());
    assert!(member.seen().is_empty());
}

#[test]
fn unknown_certificate_needs_confirmation() {
    let member = usual();
    let said = RefCell::new(Vec::new());
    let report = |line: &str| said.borrow_mut().push(line.to_owned());
    let person = FakePrompt::saying(&["yes"]);
    let trust = authenticate(&client(member.port), Trust::System, &person, &report).unwrap();
    assert_eq!(trust, Trust::Pinned(member.fingerprint));
    let unknown = "The authenticity of host '127.0.0.1' can't be established.";
    let fingerprint = format!("X509 SHA256 key fingerprint is {}.", member.fingerprint);
    assert_eq!(*said.borrow(), [unknown, &fingerprint]);
    let question = "Are you sure you want to continue connecting (yes/no)? ";
    assert_eq!(*person.asked.borrow(), [question]);
    for answer in ["no", "", "yep"] {
        let person = FakePrompt::saying(&[answer]);
        let failure = authenticate(&client(member.port), Trust::System, &person, &report);
        let failure = failure.unwrap_err();
        assert_eq!(failure.code(), 2);
        failure.assert_starts_with("Fingerprint not verified, abort!");
    }
    assert!(member.seen().is_empty());
}

#[test]
fn login_prompts_for_second_factor() {
    let member = FakeMember::start(|seen| {
        if !seen.line.ends_with("/access/ticket") {
            return None;
        }
        let challenge = "PVE:!tfa!%7B%22recovery%22%3Anull%2C%22totp%22%3Atrue%7D:6A::x";
        Some(if !seen.body.contains("tfa-challenge=") {
            ok(&format!(
                r#"{{"username":"root@pam","ticket":"{challenge}","NeedTFA":1}}"#
            ))
        } else if seen.body.contains("password=totp%3A123456&") {
            ok(r#"{"ticket":"PVE:root@pam:6A:: +/=","CSRFPreventionToken":"6A:mac"}"#)
        } else {
            no("401 authentication failure")
        })
    });
    let person = FakePrompt::saying(&["123456"]);
    let mut session = login(&member, &password(), &person).unwrap();
    session.cluster_state().unwrap();
    person.asked.borrow()[0].assert_contains("totp");
    let person = FakePrompt::saying(&["000000"]);
    assert_eq!(login(&member, &password(), &person).unwrap_err().code(), 2);
}

#[test]
fn unreachable_member_is_named_with_fix() {
    let (listener, port) = listen();
    drop(listener);
    untrusted(port, Trust::System).assert_contains("cannot reach the API of '127.0.0.1'");

    // A server that does not speak TLS.
    let (listener, port) = listen();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            use std::io::Write as _;
            drop(stream.write_all(b"SSH-2.0-OpenSSH_9.2\r\n"));
        }
    });
    untrusted(port, Trust::System).assert_contains("TLS");
}

#[test]
fn silent_member_can_be_interrupted() {
    let (_listener, port) = listen();
    let client = Client::new(Target::new("127.0.0.1", port), &|| true).unwrap();
    let failure = authenticate(&client, Trust::System, &FakePrompt::default(), &|_| ());
    failure.unwrap_err().assert_is("interrupted");
}

#[test]
fn only_a_member_that_knows_it_is_told_to_go_without_its_history() {
    let of_proxmox_ve = FakeMember::start(|seen| {
        let body = r#"{"errors":{"without-history":"unknown"},"data":null}"#;
        let status = "400 Parameter verification failed.";
        let is_unknown = seen.body.contains("without-history");
        is_unknown.then(|| (status.to_owned(), body.to_owned()))
    });
    for (member, rest) in [(usual(), "&without-history=1"), (of_proxmox_ve, "")] {
        let mut request = plan().request;
        request.is_history_optional = true;
        session(&member).admit(&request).unwrap();
        let last = member.seen().pop().unwrap();
        assert_eq!(
            last.body,
            format!("new_node_ip=10.77.0.2&apiversion=1&probation=1{rest}")
        );
    }
}

#[test]
fn proxmox_member_is_asked_without_probation() {
    let member = FakeMember::start(|seen| {
        let body = r#"{"errors":{"probation":"property is not defined in schema and the schema does not allow additional properties"},"data":null}"#;
        let status = "400 Parameter verification failed.";
        let is_unknown = seen.body.contains("probation");
        is_unknown.then(|| (status.to_owned(), body.to_owned()))
    });
    session(&member).admit(&plan().request).unwrap();
    let last = member.seen().pop().unwrap();
    assert_eq!(last.body, "new_node_ip=10.77.0.2&apiversion=1");
}

#[test]
fn refusal_is_shown_as_in_proxmox() {
    let body = r#"{"data":null,"errors":{"error0":"no nodes found","warning0":"doubtful"}}"#;
    let NotAdmitted::Refused(text) = not_admitted("500 invalid corosync.conf", body) else {
        panic!("it is known that nothing has changed");
    };
    assert_eq!(
        text,
        "An error occurred on the cluster node: invalid corosync.conf\n! no nodes found\n* \
         doubtful\nCluster join aborted!"
    );
    let refused = not_admitted("501 Method not implemented", r#"{"data":null}"#);
    assert!(matches!(refused, NotAdmitted::Refused(text) if text.contains("--use_ssh")));
}

#[test]
fn lost_response_means_unknown_result() {
    let huge = format!("\"{}\"", "x".repeat(5 << 20));
    let wide_key = r#"{"data":{"corosync_authkey":"\u0100","corosync_conf":""}}"#;
    for body in ["{", wide_key, r#"{"data":{}}"#, &huge] {
        let lost = not_admitted("200 OK", body);
        let is_unknown = matches!(lost, NotAdmitted::Unknown(_));
        assert!(is_unknown, "{body:.99}: {lost:?}");
    }
}

#[test]
fn withdraw_succeeds_if_already_removed() {
    let withdraw = |status| {
        let member = answering("DELETE /api2/json/cluster/config/nodes/n2", no(status));
        session(&member).withdraw(&"n2".parse().unwrap())
    };
    withdraw("500 Node/IP: n2 is not a known host of the cluster.").unwrap();
    withdraw("500 cluster not ready - no quorum?").assert_fails("no quorum");
}

#[test]
fn session_detects_member_without_cluster() {
    let alone = no("424 node is not in a cluster, no join info available!");
    let member = answering("GET /api2/json/cluster/config/join", alone);
    assert_eq!(session(&member).cluster_state().unwrap().cluster, None);
}

#[test]
fn taken_vmid_names_its_owner() {
    let named = "lxc 'a (old)' on node 'n3'";
    let unknown = |whose: &str| VmidOwner::Unknown(whose.to_owned());
    let rejected = |reason: &str| {
        (
            format!("{reason}\\n"),
            VmidOwner::Rejected(reason.to_owned()),
        )
    };
    for (said, owner) in [
        ("VM 100 already exists".to_owned(), unknown("")),
        (format!("VM 100 already exists ({named})"), unknown(named)),
        ("guest ID 100 is already in use".to_owned(), unknown("")),
        rejected("guest ID 100 was used before"),
        rejected("guest ID 100 is below the lower boundary 500 of the next-id range"),
    ] {
        let body = format!(r#"{{"errors":{{"vmid":"{said}"}},"data":null}}"#);
        let answer = ("400 Parameter verification failed.".to_owned(), body);
        let member = answering("GET /api2/json/cluster/nextid?vmid=100", answer);
        assert_eq!(session(&member).taken(&[100]).unwrap()[&100], owner);
    }
}

#[test]
fn token_goes_to_the_page_of_a_member_that_ignores_it() {
    let (proxy, page) = (
        FakeMember::start(|_| Some(no("401 No ticket"))),
        FakeMember::start(|_| None),
    );
    assert!(!token_session(&page, TOKEN).ignores_token());
    assert!(token_session(&proxy, TOKEN).ignores_token());
    let moved = |port| token_session(&page, TOKEN).moved_to(client(port));
    moved(page.port).unwrap().cluster_state().unwrap();
    // It has another certificate.
    moved(proxy.port).assert_fails("'systemctl start pvecm-rs-page' there");
}

#[test]
fn fault_of_the_history_is_read_from_its_field() {
    for (body, fault) in [
        (r#"{"errors":{"history":"it is busy"}}"#, Some("it is busy")),
        (r#"{"message":"another fault"}"#, None),
    ] {
        let answer = ("500 failed".to_owned(), body.to_owned());
        let member = answering("GET /api2/json/pvecm/ssh-keys", answer);
        let found = session(&member).history_fault(&plan().request.name);
        assert_eq!(found.as_deref(), fault);
    }
}
