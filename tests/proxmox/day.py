#!/usr/bin/env python3
"""An admin's day on three nodes of Proxmox VE: with the C daemon, and with this project's.

Use a spare cluster. Its nodes have to run the C daemon and Corosync with one link, have curl, no
guests, no VMID range and no cluster firewall, and let root log in from here with a key.
"""

import argparse
import json
import shlex
import sys
import tempfile
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import work
from changes import Changes
from cluster import FIRST_VMID, NAME, Cluster, Failure, Node, eventually, expect

PARTS = ["work", "keys", "links", "address", "rename", "membership", "qdevice", "outages"]
PLAN = f"""\
On {{names}}, this will
  - turn on the firewall, with TCP ports 22, 8006 and 8016 open;
  - create an API token, a user, a storage and a backup job called '{NAME}', and guests without
    disks from VMID {FIRST_VMID} on, also under HA;
  - install pmxcfs-pve and corosync-lite, and switch to them;
  - add the spare addresses, change links, and move the nodes to other addresses and back;
  - rename the third node and back, and let it leave and join again;
  - take the quorum away for a while.{{fence}}
All that is removed at the end. What stays: a new cluster CA with new certificates, a higher version
of corosync.conf, the list of used VMIDs, logs, statistics, and backups in /var/lib/pve-cluster.
After a failure, a node may keep another name or address, or be out of the cluster."""
CLUSTER_RULES = "[OPTIONS]\nenable: 1\n\n[RULES]\nIN ACCEPT -p tcp -dport 22,8006,8016\n"
GUEST_RULES = "[OPTIONS]\nenable: 1\n\n[RULES]\nIN ACCEPT -p tcp -dport 443\n"
APT = "DEBIAN_FRONTEND=noninteractive apt-get -qy"
AWAIT_QUORUM = (
    "timeout 50 sh -c 'until test \"$(stat -c %a /etc/pve/local)\" = 755; do sleep 1; done'"
)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("nodes", nargs=3, metavar="NODE", help="host name or address")
    add("--spare", nargs=5, metavar="ADDRESS", required=True, help="unused, in the nodes' network")
    add("--packages", type=Path, default=Path("target/debian"), help="default: %(default)s")
    add("--qnetd", metavar="ADDRESS", help="server for a QDevice that lets the first node log in")
    add("--fence", action="store_true", help="let HA reset the third node, once for each daemon")
    add("--part", action="append", choices=PARTS, help="run only this part; can be repeated")
    add("--ssh", default="ssh", metavar="COMMAND", help="with options; default: %(default)s")
    add("--yes", action="store_true", help="do not ask")
    return parser.parse_args()


def report(line: str) -> None:
    print(time.strftime("%T"), line, flush=True)


def examine(cluster: Cluster) -> None:
    """Learns who the nodes are, and refuses a cluster that is in use. Changes nothing."""
    for node in cluster.nodes:
        members = node.read_json("/etc/pve/.members")
        node.name = members["nodename"]
        expect(len(members.get("nodelist", [])) == 3, f"{node.name} is not in a cluster of three")
        node.address, node.boot = members["nodelist"][node.name]["ip"], node.boot_id()
        for script, complaint in (
            ("command -v pveproxy && command -v curl", "lacks Proxmox VE or curl"),
            ("! command -v pvecm-rs && ! command -v corosync-lite", "has our packages already"),
            ("! grep -q '\"node\"' /etc/pve/.vmlist", "is in a cluster with guests"),
            ("! test -e /etc/pve/firewall/cluster.fw", "is in a cluster with firewall settings"),
            ("! grep -qs ^next-id /etc/pve/datacenter.cfg", "is in a cluster with a VMID range"),
            (
                "! grep -q 'ring[1-7]_addr\\|device' /etc/pve/corosync.conf",
                "has more links or a QDevice",
            ),
            (
                f"grep -qw 'ring0_addr: {node.address}' /etc/pve/corosync.conf",
                "has a separate link",
            ),
        ):
            expect(node.attempt(script)[0] == 0, f"{node.name} {complaint}")
    names = sorted(node.name for node in cluster.nodes)
    expect(names == sorted(members["nodelist"]), "these are not the three nodes of one cluster")


def furnish(cluster: Cluster) -> None:
    """Creates the API token, and on each node a guest with firewall rules."""
    first = cluster.nodes[0]
    made = first.run(f"pveum user token add root@pam {NAME} --privsep 0 --output-format json")
    cluster.at_end(first, f"pveum user token remove root@pam {NAME}")
    cluster.at_end(first, "rm -f /etc/pve/firewall/cluster.fw")
    first.run(
        "mkdir -p /etc/pve/firewall; cat >/etc/pve/firewall/cluster.fw", CLUSTER_RULES.encode()
    )
    for node in cluster.nodes:
        node.token = f"root@pam!{NAME}={json.loads(made)['value']}"
        cluster.at_end(node, f"rm -rf /var/tmp/{NAME}")
        work.remove_at_end(cluster, node, node.vmid)
        node.api("POST", f"/nodes/{node.name}/qemu", vmid=node.vmid, net0="virtio,firewall=1")
        node.run(f"cat >/etc/pve/firewall/{node.vmid}.fw", GUEST_RULES.encode())
    cluster.identity = first.cluster_id()
    for node in cluster.nodes:
        node.rules = int(eventually(partial(node.run, f"{node.count_rules} | grep -vx 0")))
    cluster.await_well()


def install(cluster: Cluster, package: Path, then: str = "true") -> None:
    """Installs a package on one node after the other."""
    name = package.name.split("_")[0]
    for node in cluster.nodes:
        cluster.at_end(node, f"! dpkg -s {name} || {APT} purge {name}; {AWAIT_QUORUM}")
        file = f"/var/tmp/{package.name}"
        node.run(f"cat >{file}; {APT} install {file}; rm {file}; {then}", package.read_bytes())
        node.run(AWAIT_QUORUM)
    cluster.is_ours = True
    cluster.await_well()
    report(f"ok   switch to {name}")


def compare(cluster: Cluster, fences: bool, original: dict[str, Any]) -> None:
    for what, found in work.day(cluster, fences):
        expect(found == original[what], f"{what}: {found}, but with the C daemon: {original[what]}")
    cluster.await_well()
    report(f"ok   the work has the same {len(original)} results")


def spend_day(cluster: Cluster, args: argparse.Namespace, packages: list[Path]) -> None:
    parts = args.part or PARTS
    furnish(cluster)
    original = dict(work.day(cluster, args.fence)) if "work" in parts else {}
    report(f"ok   prepared, and noted {len(original)} results with the C daemon")
    switch = "corosync-lite --test; systemctl disable --now corosync; systemctl enable --now corosync-lite"
    for package, then in zip(packages, ["true", switch]):
        install(cluster, package, then)
        if original:
            compare(cluster, args.fence, original)
    for part, change in Changes(cluster, args.spare, args.qnetd).parts().items():
        if part in parts:
            with closing(change()) as steps:
                for done, *clusters in steps:
                    report(f"     pvecm-rs {done}")
                    cluster.await_well(*clusters)
            report(f"ok   {part}")


def clean_up(cluster: Cluster) -> bool:
    is_clean = True
    for node, script in reversed(cluster.cleanups):
        try:
            node.run(script)
        except Failure as failure:
            report(f"LEFT {failure}")
            is_clean = False
    return is_clean


def main() -> None:
    args = arguments()
    packages = []
    for pattern in ("proxmox-ve/pmxcfs-pve_*.deb", "corosync-lite_*.deb"):
        found = list(args.packages.glob(pattern))
        expect(
            len(found) == 1,
            f"expected one {args.packages / pattern}: run systemd/packages/build.sh",
        )
        packages += found
    with tempfile.TemporaryDirectory() as sockets:
        # One connection for each node: root's keys are in /etc/pve, which is away at times.
        options = f"BatchMode=yes ControlMaster=auto ControlPersist=300 ControlPath={sockets}/%C"
        options += " ServerAliveInterval=15 ConnectTimeout=15"
        ssh = shlex.split(args.ssh) + [f"-o{option}" for option in options.split()]
        hosts = enumerate(args.nodes)
        cluster = Cluster(
            [Node([*ssh, f"root@{host}"], FIRST_VMID + at, host) for at, host in hosts]
        )
        examine(cluster)
        fence = "\nHA will reset the third node three times." if args.fence else ""
        print(PLAN.format(names=", ".join(node.name for node in cluster.nodes), fence=fence))
        expect(args.yes or input("Type 'yes' to go on: ") == "yes", "nothing was changed")
        try:
            spend_day(cluster, args, packages)
        except Failure as failure:
            report(f"FAIL {failure}")
            raise Failure("the day has failed") from None
        finally:
            report("     cleaning up")
            is_clean = clean_up(cluster)
        expect(is_clean, "not everything was removed")
        report("ok   back on the C daemon and Corosync; all checks passed")


if __name__ == "__main__":
    try:
        main()
    except (Failure, EOFError, KeyboardInterrupt) as failure:
        sys.exit(str(failure) or "interrupted")
