//! The routes of the API that leave the members the same.

use crate::growth::row::{Row, call, route};
use crate::growth::stage::Stage;

pub(super) fn cluster() -> Vec<Row> {
    let without_parameters = [
        "GET /access/ticket",
        "GET /version",
        "GET /cluster/config",
        "GET /cluster/config/apiversion",
        "GET /cluster/config/join",
        "GET /cluster/config/nodes",
        "GET /cluster/config/qdevice",
        "GET /cluster/config/totem",
        "GET /cluster/log",
        "GET /cluster/nextid",
        "GET /cluster/options",
        "GET /cluster/status",
        "GET /pvecm/addresses",
        "GET /pvecm/doctor",
        "GET /pvecm/ssh-keys",
        "GET /pvecm/status",
        "POST /pvecm/token",
    ];
    let mut rows = without_parameters.map(|name| route(name, "")).to_vec();
    rows.extend([
        route(
            "POST /access/ticket",
            "username=root@pam password=$PASSWORD",
        ),
        route("PUT /cluster/options", "description=$NEW"),
    ]);
    rows
}

pub(super) fn files() -> Vec<Row> {
    let of_file = |name, more: &str| {
        route(name, &format!("path=work/$NEW {more}")).before("two_versions work/$NEW")
    };
    let removed =
        "mkdir /etc/pve/work/$NEW; echo text >/etc/pve/work/$NEW/file; rm -r /etc/pve/work/$NEW";
    vec![
        route("GET /pvecm/files, one file", "path=$GUEST"),
        route("GET /pvecm/files, the top directory", ""),
        route("POST /pvecm/files", "path=work/$NEW type=file"),
        route("PUT /pvecm/files", "path=work/$NEW content=b digest=$digest").before(
            "echo a >/etc/pve/work/$NEW; api GET /pvecm/files path=work/$NEW; digest=$(answer .digest)",
        ),
        of_file("DELETE /pvecm/files", ""),
        of_file("POST /pvecm/rename", "to=work/$NEW.moved"),
        route("GET /pvecm/history, recent changes", ""),
        route("GET /pvecm/history, one file", "path=$GUEST"),
        route("GET /pvecm/history, a directory of guests", "path=nodes/n1"),
        call("at_once 4 api", "GET /pvecm/history, four at once", ""),
        of_file("GET /pvecm/diff", ""),
        of_file("GET /pvecm/restore", "version=$VERSION"),
        of_file("POST /pvecm/restore", "version=$VERSION"),
        route("GET /pvecm/undelete", "path=work/$NEW").before(removed),
        route("POST /pvecm/undelete", "path=work/$NEW before=$before").before(&format!(
            "{removed}; api GET /pvecm/undelete path=work/$NEW; before=$(answer .before)"
        )),
    ]
}

pub(super) fn between_nodes() -> Vec<Row> {
    let as_member = |name, key_and_form| call("as_member", name, key_and_form);
    vec![
        as_member("GET /pvecm/member/corosync.conf", "ring"),
        as_member("POST /pvecm/member/qdevice", "login task=look"),
        as_member("POST /pvecm/member/rotate-keys", "login task=inspect"),
    ]
}

pub(super) fn conflicts() -> Vec<Row> {
    let rows = [
        route("GET /pvecm/conflicts", ""),
        route("GET /pvecm/conflicts/{id}", "").before("pick_conflict"),
        route("POST /pvecm/conflicts/{id}", "side=merged digest=$digest")
            .before("pick_conflict; api GET /pvecm/conflicts/$id; digest=$(answer .digest)"),
    ];
    rows.map(|row| row.needs(Stage::with_conflict)).to_vec()
}
