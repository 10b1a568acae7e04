//! The subcommands of `pvecm` that leave the members the same.

use crate::growth::row::{Row, command, script};
use crate::growth::stage::Stage;

pub(super) fn questions() -> Vec<Row> {
    vec![
        command("pvecm apiver", ""),
        command("pvecm certs", ""),
        command("pvecm doctor", ""),
        // Only then does it read the history.
        script(
            "pvecm doctor, with a deleted key",
            "{ pvecm doctor || true; } | grep 'history restore'",
        )
        .before("cp /etc/pve/pve-www.key /run/$NEW; rm /etc/pve/pve-www.key")
        .after("cp /run/$NEW /etc/pve/pve-www.key"),
        command("pvecm join-info", ""),
        command("pvecm link list", ""),
        command("pvecm metrics", ""),
        command("pvecm mtunnel", "--get_migration_ip"),
        command("pvecm nextid", ""),
        command("pvecm nodes", ""),
        command("pvecm status", ""),
        command("pvecm status, as JSON", "--output-format json"),
        command("pvecm token list", ""),
        command("pvecm wait-quorum", ""),
        script(
            "pvecm serve, until it listens",
            "until_line listening pvecm serve --listen 127.0.0.1:8007",
        ),
    ]
}

pub(super) fn changes() -> Vec<Row> {
    let (mark, unmark) = ("pvecm node mark n3 sleeps", "pvecm node unmark n3");
    let (plain, drop_in) = ("pvecm plain on", "pvecm plain off");
    vec![
        command("pvecm catch-up, with nothing to fetch", ""),
        command("pvecm keygen", "/run/$NEW"),
        command("pvecm login", ""),
        script("pvecm node mark", mark).after(unmark),
        script("pvecm node unmark", unmark).before(mark),
        command("pvecm ssh-keys, with a new key", "").before(
            "pvecm ssh-keys; ssh-keygen -q -t ed25519 -N '' -f /run/$NEW
             cat /run/$NEW.pub >>/root/.ssh/authorized_keys",
        ),
        command("pvecm token", ""),
        command("pvecm token revoke", "$id")
            .before("pvecm token; id=$(pvecm token list --json | jq -er '.[0].id')"),
        command("pvecm undo, with nothing to roll back", "--yes"),
        command("pvecm updatecerts", ""),
        // It restarts the daemon, which reads the whole tree.
        script("pvecm plain", plain).after(drop_in).grows(),
        command("pvecm expected", "1").needs(Stage::alone).slow(),
        command("pvecm quorum", "--force-local --yes")
            .needs(Stage::cut_off)
            .slow(),
    ]
}

pub(super) fn links() -> Vec<Row> {
    let add = "pvecm link add 1 n1=$(address n1-1) n2=$(address n2-1) n3=$(address n3-1)";
    let remove = "pvecm link remove 1";
    let (set_up, take_down) = (
        "pvecm qdevice setup --force $(address n4)",
        "pvecm qdevice remove",
    );
    let of_qdevice = |name| {
        let row = command(name, "").needs(Stage::with_vote_server);
        row.before(set_up).after(take_down).slow()
    };
    vec![
        script("pvecm link add", add).after(remove).slow(),
        script("pvecm link remove", remove).before(add).slow(),
        command("pvecm link set-priority", "1 20").before(add).after(remove).slow(),
        command("pvecm link set-address", "0 n1 $SECOND_ADDRESS")
            .before("second_address add")
            .after("pvecm link set-address 0 n1 $(address n1); second_address delete")
            .slow(),
        command("pvecm node set-address", "n1 $SECOND_ADDRESS")
            .before("first=$(address n1); second_address add; rename_address $first $SECOND_ADDRESS")
            .after("rename_address $SECOND_ADDRESS $first; pvecm node set-address n1 $first; second_address delete")
            .slow(),
        script("pvecm qdevice setup", set_up)
            .needs(Stage::with_vote_server)
            .after(take_down)
            .slow(),
        of_qdevice("pvecm qdevice status"),
        of_qdevice("pvecm qdevice repair, with nothing to do"),
        script("pvecm qdevice remove", take_down).needs(Stage::with_vote_server).before(set_up).slow(),
    ]
}

pub(super) fn keys() -> Vec<Row> {
    vec![
        command("pvecm ca rotate", "").slow(),
        command("pvecm rotate-keys", "").slow(),
    ]
}

/// The rollover stays under way, so no rotation of the keys can follow.
pub(super) fn rollover() -> Row {
    command("pvecm certs rollover", "announce").slow()
}

/// It restarts the daemon. No other row can follow, since the spare host stays in the first network.
pub(super) fn renumber() -> Row {
    command("pvecm renumber", "$TO_SECOND_NETWORK")
        .needs(Stage::renumbered_but_one)
        .grows()
}
