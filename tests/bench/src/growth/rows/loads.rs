//! Jobs whose cost must not depend on what else goes on.

use super::membership;
use crate::growth::row::{Row, command, script};
use crate::growth::seed::Size;
use crate::growth::stage::Stage;

/// A job lasts a while, so that a line forms. Lines follow each other until 64 jobs are done.
const LINES_OF_WAITERS: &str = "
    for _ in $(seq $((64 / AMOUNT))); do at_once $AMOUNT pmxcfs lock line -- sleep 0.05; done
    echo jobs 64 >>$FIGURES";

/// Several at once, which is quicker.
const COPY: &str = "
    mkdir /run/$NEW /etc/pve/work/$NEW; cd /run/$NEW
    seq $AMOUNT | split -l 1 -a 5
    ls | xargs -P 8 -n 200 cp -t /etc/pve/work/$NEW";

pub(super) fn all(large: Size) -> Vec<Row> {
    let saves = |name, kind: &str, light| {
        let run = format!("unshare --mount python3 $SHARED/saves.py {kind} $AMOUNT >>$FIGURES");
        script(name, &run).loads(light, 1000)
    };
    vec![
        script("pmxcfs lock, each job in a line of N", LINES_OF_WAITERS).loads(4, 64),
        saves("a save, beside N sockets", "sockets", 0),
        saves("a save, beside N write-only descriptors", "descriptors", 0),
        saves("a save, beside N mounts", "mounts", 0),
        saves("a close, each of N written files", "written", 20),
        membership::add("pvecm add, beside N saves a second")
            .loads(0, 100)
            .with_writers(),
        // On another node, and so quickly that this one has yet to ask for their authors.
        command("pmxcfs history, after N files were copied", "")
            .before_on(3, COPY)
            .needs(Stage::at_rest)
            .loads(Size::SMALL.guests, large.guests),
    ]
}
