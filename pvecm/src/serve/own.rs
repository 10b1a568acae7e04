//! The calls that Proxmox VE does not have, all below `/pvecm`.

use hyper::Method;

/// A call below `/pvecm`; all are for root only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// GET /pvecm/status
    Status,
    /// GET /pvecm/doctor
    Doctor,
    /// POST /pvecm/token
    Token,
    /// POST /pvecm/add
    Add,
    /// POST /pvecm/delnode
    Delnode,
    /// GET /pvecm/addresses
    Addresses,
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
    /// POST /pvecm/restore
    Restore,
}

/// Finds the call for a method and a path below `/pvecm`.
#[must_use]
pub fn find(method: &Method, path: &[&str]) -> Option<Call> {
    let [name] = path else {
        return None;
    };
    let calls = [
        (Method::GET, "status", Call::Status),
        (Method::GET, "doctor", Call::Doctor),
        (Method::POST, "token", Call::Token),
        (Method::POST, "add", Call::Add),
        (Method::POST, "delnode", Call::Delnode),
        (Method::GET, "addresses", Call::Addresses),
        (Method::GET, "files", Call::ShowFile),
        (Method::PUT, "files", Call::ChangeFile),
        (Method::POST, "files", Call::CreateFile),
        (Method::DELETE, "files", Call::RemoveFile),
        (Method::POST, "rename", Call::RenameFile),
        (Method::GET, "history", Call::History),
        (Method::GET, "diff", Call::Diff),
        (Method::POST, "restore", Call::Restore),
    ];
    let found = calls.iter().find(|(by, at, _)| by == method && at == name);
    found.map(|(.., call)| *call)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_have_one_method() {
        assert_eq!(find(&Method::GET, &["status"]), Some(Call::Status));
        assert_eq!(find(&Method::PUT, &["files"]), Some(Call::ChangeFile));
        for path in [&["status", "x"][..], &["token"], &[]] {
            assert_eq!(find(&Method::GET, path), None, "{path:?}");
        }
    }
}
