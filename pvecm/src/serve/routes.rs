//! The API's calls, and who may use them.

use hyper::Method;

use crate::host::remote::member::SharedKey;

/// Required permission; each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Who {
    /// Everyone.
    Anybody,
    /// Authenticated users.
    User,
    /// Users who may view everything.
    Audit,
    /// Users who may change settings.
    Modify,
    /// Only root@pam.
    Root,
    /// No user, but the nodes that have this key.
    Member(SharedKey),
}

/// A call. Proxmox VE does not have those below `/pvecm`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// POST /access/ticket
    Login,
    /// GET /access/ticket: for clients that check whether logins are supported.
    LoginPage,
    /// GET /version
    Version,
    /// GET /cluster/config
    ConfigIndex,
    /// POST /cluster/config
    Create,
    /// GET /cluster/config/apiversion
    ApiVersion,
    /// GET /cluster/config/nodes
    Nodes,
    /// POST /cluster/config/nodes/{node}
    Addnode,
    /// DELETE /cluster/config/nodes/{node}
    Delnode,
    /// GET /cluster/config/join
    JoinInfo,
    /// POST /cluster/config/join
    Join,
    /// GET /cluster/config/totem
    Totem,
    /// GET /cluster/config/qdevice
    Qdevice,
    /// GET /cluster/status
    Status,
    /// GET /cluster/nextid
    Nextid,
    /// GET /cluster/options
    Options,
    /// PUT /cluster/options
    SetOptions,
    /// GET /nodes/{node}/tasks/{upid}
    TaskIndex,
    /// GET /nodes/{node}/tasks/{upid}/status
    TaskStatus,
    /// GET /nodes/{node}/tasks/{upid}/log
    TaskLog,
    /// GET /pvecm/status
    Report,
    /// GET /pvecm/doctor
    Doctor,
    /// GET /pvecm/shares
    Shares,
    /// GET /pvecm/deploys
    Deploys,
    /// POST /pvecm/deploys
    UndoDeploy,
    /// POST /pvecm/token
    Token,
    /// POST /pvecm/add
    JoinWithToken,
    /// POST /pvecm/delnode
    RemoveNode,
    /// GET /pvecm/addresses
    Addresses,
    /// GET /pvecm/ssh-keys
    SshKeys,
    /// GET /pvecm/files
    ShowFile,
    /// PUT /pvecm/files
    ChangeFile,
    /// POST /pvecm/files
    CreateFile,
    /// DELETE /pvecm/files
    RemoveFile,
    /// POST /pvecm/rename
    RenameFile,
    /// GET /pvecm/history
    History,
    /// GET /pvecm/diff
    Diff,
    /// GET /pvecm/restore
    PreviewRestore,
    /// POST /pvecm/restore
    Restore,
    /// GET /pvecm/undelete
    PreviewUndelete,
    /// POST /pvecm/undelete
    Undelete,
    /// GET /pvecm/conflicts
    Conflicts,
    /// GET /pvecm/conflicts/{id}
    Conflict,
    /// POST /pvecm/conflicts/{id}
    Resolve,
    /// GET /cluster/log
    Log,
    /// GET /pvecm/member/corosync.conf
    MemberConf,
    /// POST /pvecm/member/qdevice
    MemberQdevice,
    /// POST /pvecm/member/rotate-keys
    MemberRotateKeys,
}

/// A call with the parameters from its path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// The call.
    pub call: Call,
    /// Who may use it.
    pub who: Who,
    /// Whether a join token is sufficient.
    pub for_joiners: bool,
    /// Parameters from the path.
    pub from_path: Vec<(&'static str, String)>,
}

/// Finds the call for a method and a path relative to the base.
#[must_use]
pub(crate) fn find(method: &Method, path: &str) -> Option<Route> {
    let get = *method == Method::GET;
    let post = *method == Method::POST;
    let put = *method == Method::PUT;
    let delete = *method == Method::DELETE;
    let segments: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let (call, who) = match segments.as_slice() {
        ["access", "ticket"] if post => (Call::Login, Who::Anybody),
        ["access", "ticket"] if get => (Call::LoginPage, Who::Anybody),
        ["version"] if get => (Call::Version, Who::User),
        ["cluster", "config"] if get => (Call::ConfigIndex, Who::Audit),
        ["cluster", "config"] if post => (Call::Create, Who::Root),
        ["cluster", "config", "apiversion"] if get => (Call::ApiVersion, Who::Audit),
        ["cluster", "config", "nodes"] if get => (Call::Nodes, Who::Audit),
        ["cluster", "config", "nodes", _] if post => (Call::Addnode, Who::Root),
        ["cluster", "config", "nodes", _] if delete => (Call::Delnode, Who::Root),
        ["cluster", "config", "join"] if get => (Call::JoinInfo, Who::Audit),
        ["cluster", "config", "join"] if post => (Call::Join, Who::Root),
        ["cluster", "config", "totem"] if get => (Call::Totem, Who::Audit),
        ["cluster", "config", "qdevice"] if get => (Call::Qdevice, Who::Audit),
        ["cluster", "status"] if get => (Call::Status, Who::Audit),
        ["cluster", "nextid"] if get => (Call::Nextid, Who::User),
        ["cluster", "options"] if get => (Call::Options, Who::Audit),
        ["cluster", "options"] if put => (Call::SetOptions, Who::Modify),
        ["nodes", _, "tasks", _] if get => (Call::TaskIndex, Who::Root),
        ["nodes", _, "tasks", _, "status"] if get => (Call::TaskStatus, Who::Root),
        ["nodes", _, "tasks", _, "log"] if get => (Call::TaskLog, Who::Root),
        ["cluster", "log"] if get => (Call::Log, Who::Root),
        ["pvecm", "member", "corosync.conf"] if get => {
            (Call::MemberConf, Who::Member(SharedKey::Ring))
        }
        ["pvecm", "member", "qdevice"] if post => {
            (Call::MemberQdevice, Who::Member(SharedKey::Login))
        }
        ["pvecm", "member", "rotate-keys"] if post => {
            (Call::MemberRotateKeys, Who::Member(SharedKey::Login))
        }
        ["pvecm", rest @ ..] => (own(method, rest)?, Who::Root),
        _ => return None,
    };
    let part = |at: usize| segments.get(at).map(|part| (*part).to_owned());
    let from_path = match call {
        Call::Addnode | Call::Delnode => vec![("node", part(3)?)],
        Call::Conflict | Call::Resolve => vec![("id", part(2)?)],
        Call::TaskIndex | Call::TaskStatus | Call::TaskLog => {
            vec![("node", part(1)?), ("upid", part(3)?)]
        }
        _ => Vec::new(),
    };
    let for_joiners = matches!(
        call,
        Call::Version
            | Call::ApiVersion
            | Call::JoinInfo
            | Call::Status
            | Call::Nextid
            | Call::SshKeys
            | Call::Qdevice
            | Call::Addnode
            | Call::Delnode
    );
    Some(Route {
        call,
        who,
        for_joiners,
        from_path,
    })
}

/// The call for a path below `/pvecm`.
fn own(method: &Method, segments: &[&str]) -> Option<Call> {
    Some(match (method.as_str(), segments) {
        ("GET", ["status"]) => Call::Report,
        ("GET", ["doctor"]) => Call::Doctor,
        ("GET", ["shares"]) => Call::Shares,
        ("GET", ["deploys"]) => Call::Deploys,
        ("POST", ["deploys"]) => Call::UndoDeploy,
        ("POST", ["token"]) => Call::Token,
        ("POST", ["add"]) => Call::JoinWithToken,
        ("POST", ["delnode"]) => Call::RemoveNode,
        ("GET", ["addresses"]) => Call::Addresses,
        ("GET", ["ssh-keys"]) => Call::SshKeys,
        ("GET", ["files"]) => Call::ShowFile,
        ("PUT", ["files"]) => Call::ChangeFile,
        ("POST", ["files"]) => Call::CreateFile,
        ("DELETE", ["files"]) => Call::RemoveFile,
        ("POST", ["rename"]) => Call::RenameFile,
        ("GET", ["history"]) => Call::History,
        ("GET", ["diff"]) => Call::Diff,
        ("GET", ["restore"]) => Call::PreviewRestore,
        ("POST", ["restore"]) => Call::Restore,
        ("GET", ["undelete"]) => Call::PreviewUndelete,
        ("POST", ["undelete"]) => Call::Undelete,
        ("GET", ["conflicts"]) => Call::Conflicts,
        ("GET", ["conflicts", _]) => Call::Conflict,
        ("POST", ["conflicts", _]) => Call::Resolve,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lead_to_calls() {
        let found = find(&Method::POST, "/cluster/config/nodes/n2").unwrap();
        assert_eq!((found.call, found.who), (Call::Addnode, Who::Root));
        assert_eq!(found.from_path, [("node", "n2".to_owned())]);
        let found = find(&Method::GET, "/nodes/n1/tasks/UPID:x:/log").unwrap();
        assert_eq!(found.call, Call::TaskLog);
        assert_eq!(found.from_path[1], ("upid", "UPID:x:".to_owned()));
        assert_eq!(find(&Method::GET, "/cluster/config/nodes/n2"), None);
        assert_eq!(find(&Method::GET, "/"), None);
    }

    #[test]
    fn own_calls_have_one_method() {
        let call = |method, path| find(&method, path).map(|route| route.call);
        assert_eq!(call(Method::GET, "/pvecm/status"), Some(Call::Report));
        assert_eq!(call(Method::PUT, "/pvecm/files"), Some(Call::ChangeFile));
        for path in ["/pvecm/status/x", "/pvecm/token", "/pvecm"] {
            assert_eq!(call(Method::GET, path), None, "{path}");
        }
    }

    #[test]
    fn routes_require_right_permissions() {
        let methods = [Method::GET, Method::POST, Method::PUT, Method::DELETE];
        let paths = [
            "/access/ticket",
            "/version",
            "/cluster/config",
            "/cluster/config/apiversion",
            "/cluster/config/nodes",
            "/cluster/config/nodes/x",
            "/cluster/config/join",
            "/cluster/config/totem",
            "/cluster/config/qdevice",
            "/cluster/status",
            "/cluster/nextid",
            "/cluster/options",
            "/nodes/x/tasks/y",
            "/nodes/x/tasks/y/status",
            "/nodes/x/tasks/y/log",
            "/cluster/log",
            "/pvecm/add",
            "/pvecm/conflicts/x",
            "/pvecm/undelete",
            "/pvecm/delnode",
            "/pvecm/files",
            "/pvecm/token",
        ];
        let calls = methods.iter().flat_map(|it| paths.map(|path| (it, path)));
        for (method, path) in calls {
            let Some(route) = find(method, path) else {
                continue;
            };
            let is_login = path == "/access/ticket";
            assert_eq!(route.who == Who::Anybody, is_login, "{method} {path}");
            if *method != Method::GET && !is_login {
                assert!(route.who >= Who::Modify, "{method} {path}");
                let is_node = path == "/cluster/config/nodes/x";
                assert_eq!(route.for_joiners, is_node, "{method} {path}");
            }
        }
    }
}
