//! The subcommands of `pmxcfs`, except `restore-host`, and other rows that need the same state.

use crate::growth::row::{Row, command, route, script};
use crate::growth::stage::Stage;

pub(super) fn database() -> Vec<Row> {
    // These need a database that no daemon has open.
    let on_copy = |row: Row| {
        row.before("mkdir /root/copy; pmxcfs backup /root/copy/config.db; cp /root/copy/config.db /root/copy/backup.db
                    echo $NEW >/root/copy/motd; tar -C /root/copy -cf /root/copy/motd.tar motd")
            .after("rm -r /root/copy")
    };
    let into_file = |name, file: &str| command(name, file).after(&format!("rm {file}"));
    vec![
        command("pmxcfs ls, one directory", "priv"),
        command("pmxcfs cat", "$GUEST"),
        command("pmxcfs check", "").grows(),
        into_file("pmxcfs backup", "/root/backup.db").grows(),
        into_file("pmxcfs export", "/root/files.tar").grows(),
        on_copy(command("pmxcfs repair", "/root/copy")).grows(),
        on_copy(command(
            "pmxcfs restore",
            "--database /root/copy /root/copy/backup.db",
        ))
        .grows(),
        // It keeps a copy of the database.
        on_copy(command(
            "pmxcfs import",
            "--database /root/copy --from . /root/copy/motd.tar",
        ))
        .grows(),
        // It checks the whole backup, and each node keeps a copy of its database.
        command("pmxcfs replace", "--yes /root/backup.db work/$NEW")
            .before("echo a >/etc/pve/work/$NEW; pmxcfs backup /root/backup.db; echo b >/etc/pve/work/$NEW")
            .after("rm /root/backup.db")
            .grows(),
    ]
}

pub(super) fn history() -> Vec<Row> {
    let of_file = |name, arguments| command(name, arguments).before("two_versions work/$NEW");
    vec![
        command("pmxcfs history, recent changes", ""),
        command("pmxcfs history, one file", "$GUEST"),
        of_file("pmxcfs history show", "work/$NEW $VERSION"),
        of_file("pmxcfs history diff", "work/$NEW"),
        of_file("pmxcfs history restore, one file", "work/$NEW $VERSION"),
        command(
            "pmxcfs history restore, a directory of one file",
            "work/$NEW --before $((VERSION + 1))",
        )
        .before("mkdir /etc/pve/work/$NEW; two_versions work/$NEW/file"),
        of_file(
            "pmxcfs history restore, to a time",
            "work/$NEW --at \"$(date -u '+%F %T UTC')\" --dry-run",
        ),
    ]
}

pub(super) fn forgetting() -> Vec<Row> {
    vec![
        // Each node clears the unused parts of its database.
        command("pmxcfs history forget", "--yes work/$NEW")
            .before("two_versions work/$NEW; rm /etc/pve/work/$NEW")
            .grows(),
        command("pmxcfs history, one file after a forget", "$GUEST").before(
            "[ -e /run/forgotten ] || {
                 two_versions work/$NEW; rm /etc/pve/work/$NEW; pmxcfs history forget --yes work/$NEW
                 touch /run/forgotten
             }",
        ),
    ]
}

pub(super) fn mount() -> Vec<Row> {
    let (set, remove) = (
        "pmxcfs access set $NEW root 0600",
        "pmxcfs access remove $NEW",
    );
    vec![
        command("pmxcfs access", ""),
        script("pmxcfs access set", set).after(remove),
        script("pmxcfs access remove", remove).before(set),
        command("pmxcfs lock", "job -- true"),
        // Without a lock there would be no holder to look up.
        command("pmxcfs locks", "")
            .before("mkdir /etc/pve/priv/lock/$NEW")
            .after("rmdir /etc/pve/priv/lock/$NEW"),
        script(
            "pmxcfs watch, until its first line",
            "until_line $GUEST pmxcfs watch --initial /etc/pve/$GUEST",
        ),
        command("pmxcfs stop-waiting, on a node that does not wait", ""),
    ]
}

/// The share stays from one row to the next, since its first turn takes seconds.
pub(super) fn shares() -> Vec<Row> {
    let deploy = "pmxcfs deploy --force web /root/site";
    let deployed = format!("share_site; edit_site; {deploy}");
    // The exit code says that the rollout has not ended.
    let deploy_without_watch = format!(
        "share_site; systemctl stop pmxcfs-watch@web; edit_site; {deploy} --timeout 0 || [ $? = 75 ]"
    );
    let roll_out = "pmxcfs rollout --stay-up 0 web & pmxcfs shares wait web; end_process $!";
    vec![
        script("pmxcfs share", "share_site").slow(),
        command("pmxcfs shares", "").before("share_site"),
        route("GET /pvecm/shares", "").before("share_site"),
        command("pmxcfs shares wait", "web").before("share_site"),
        script("pmxcfs deploy", deploy).before("share_site; edit_site"),
        command("pmxcfs deploys", "web").before(&deployed),
        route("GET /pvecm/deploys", "service=web").before(&deployed),
        route("POST /pvecm/deploys", "service=web number=2 dry-run=1").before(&deployed),
        command("pmxcfs shares retry", "web").before("share_site"),
        script("pmxcfs rollout, until its first turn has ended", roll_out)
            .before(&deploy_without_watch)
            .after("systemctl start pmxcfs-watch@web")
            .slow(),
        command("pmxcfs unshare", "web")
            .before("share_site")
            .after("rm -r /etc/web")
            .slow(),
    ]
}

pub(super) fn conflicts() -> Vec<Row> {
    let rows = [
        command("pmxcfs conflicts", ""),
        command("pmxcfs conflicts show", "$id"),
        command("pmxcfs conflicts merge", "--yes $id"),
        command("pmxcfs conflicts take", "--yes offline $id"),
        // It prints nothing while there is no problem.
        script(
            "pvecm watch, until its first line",
            "until_line conflict pvecm watch",
        ),
    ];
    let with_conflict = |row: Row| row.needs(Stage::with_conflict).before("pick_conflict");
    rows.map(with_conflict).to_vec()
}
