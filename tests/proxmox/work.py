"""The daily work with Proxmox VE. What it shows must not depend on the daemons below."""

from collections.abc import Iterator
from typing import Any

from cluster import FIRST_VMID, NAME, Cluster, Node, eventually, expect

GUEST, CLONE = FIRST_VMID + 3, FIRST_VMID + 4
# Without disks, network and KVM, it starts on any node.
GUEST_OPTIONS = {"name": NAME, "memory": 64, "kvm": 0, "vga": "none", "boot": "order=ide2"}
USER = f"{NAME}@pve"

Results = Iterator[tuple[str, Any]]


def day(cluster: Cluster, fences: bool) -> Results:
    """Yields what each piece of work shows, and removes what it has created."""
    first = cluster.nodes[0]
    for script in (
        f"pveum user delete {USER}",
        f"pveum group delete {NAME}",
        f"pvesm remove {NAME}",
        f"pvesh delete /cluster/backup/{NAME}",
    ):
        cluster.at_end(
            first, f"! grep -qs {NAME} /etc/pve/{{user,storage,jobs}}.cfg || {script} || true"
        )
    for node in cluster.nodes:
        remove_at_end(cluster, node, GUEST)
        remove_at_end(cluster, node, CLONE)
    yield from settings(cluster)
    yield from guests(cluster)
    yield from high_availability(cluster, fences)
    if cluster.identity:
        yield from used_vmids(cluster)
    yield from records(cluster)


def remove_at_end(cluster: Cluster, node: Node, vmid: int) -> None:
    cluster.at_end(
        node,
        f"if test -e /etc/pve/local/qemu-server/{vmid}.conf; then "
        f"if grep -qs '^vm: {vmid}' /etc/pve/ha/resources.cfg; then ha-manager remove vm:{vmid}; fi; "
        f"qm stop {vmid} --skiplock; qm destroy {vmid} --purge --skiplock; fi",
    )


def refusal(node: Node, method: str, path: str, /, **params: Any) -> tuple[int, Any]:
    status, body = node.request(method, path, params)
    expect(status != 200, f"{method} {path} has succeeded")
    return status, body.get("message")


def without(found: dict[str, Any], *keys: str) -> dict[str, Any]:
    return {key: value for key, value in found.items() if key not in keys}


def seen(node: Node, path: str) -> Any:
    """With the C daemon, another node shows a change only after a moment."""
    return eventually(lambda: node.api("GET", path), 20)


def settings(cluster: Cluster) -> Results:
    first, second, third = cluster.nodes
    first.api("POST", "/access/groups", groupid=NAME)
    second.api("POST", "/access/users", userid=USER, groups=NAME)
    third.api("PUT", "/access/acl", path="/vms", groups=NAME, roles="PVEAuditor")
    yield "user", seen(first, f"/access/users/{USER}")
    yield "permissions", third.api("GET", "/access/permissions", userid=USER, path="/vms")
    yield "second user of that name", refusal(third, "POST", "/access/users", userid=USER)
    first.api("DELETE", f"/access/users/{USER}")
    first.api("DELETE", f"/access/groups/{NAME}")

    storage = {"storage": NAME, "type": "dir", "path": f"/var/tmp/{NAME}", "content": "backup"}
    first.api("POST", "/storage", **storage)
    yield "storage", without(seen(second, f"/storage/{NAME}"), "digest")
    if cluster.identity:
        # Proxmox VE allows this content only if each node has announced a recent version.
        third.api("PUT", f"/storage/{NAME}", content="vm-vol")
        yield "new content type", third.api("GET", f"/storage/{NAME}")["content"]
    second.api("POST", "/cluster/backup", id=NAME, schedule="sun 01:00", all=1, enabled=0)
    yield "backup job", without(seen(third, f"/cluster/backup/{NAME}"), "digest", "next-run")
    third.api("DELETE", f"/cluster/backup/{NAME}")
    third.api("DELETE", f"/storage/{NAME}")


def guest(node: Node, vmid: int = GUEST) -> str:
    return f"/nodes/{node.name}/qemu/{vmid}"


def create_guest(node: Node) -> None:
    node.api(
        "POST", f"/nodes/{node.name}/qemu", vmid=GUEST, ide2="none,media=cdrom", **GUEST_OPTIONS
    )


def guests(cluster: Cluster) -> Results:
    first, second, third = cluster.nodes
    random = ("digest", "meta", "smbios1", "vmgenid")
    create_guest(first)
    yield "guest", without(seen(second, f"{guest(first)}/config"), *random)
    yield "VMID in use", refusal(second, "POST", f"/nodes/{second.name}/qemu", vmid=GUEST)
    digest = first.api("GET", f"{guest(first)}/config")["digest"]
    second.api("PUT", f"{guest(first)}/config", description="first", digest=digest)
    yield "outdated edit", refusal(third, "PUT", f"{guest(first)}/config", cores=2, digest=digest)

    first.api("POST", f"{guest(first)}/snapshot", snapname="before")
    first.api("PUT", f"{guest(first)}/config", memory=96)
    first.api("POST", f"{guest(first)}/snapshot/before/rollback")
    yield "snapshot", without(third.api("GET", f"{guest(first)}/config"), *random)
    first.api("DELETE", f"{guest(first)}/snapshot/before")

    first.api("POST", f"{guest(first)}/clone", newid=CLONE)
    first.api("POST", f"{guest(first, CLONE)}/migrate", target=third.name)
    yield "migrated clone", without(seen(first, f"{guest(third, CLONE)}/config"), *random)
    third.api("DELETE", guest(third, CLONE))

    first.api("POST", f"{guest(first)}/status/start")
    first.api("POST", f"{guest(first)}/migrate", target=second.name, online=1)
    yield "live migration", third.api("GET", f"{guest(second)}/status/current")["qmpstatus"]


def high_availability(cluster: Cluster, fences: bool) -> Results:
    first, second, third = cluster.nodes
    resource = f"/cluster/ha/resources/vm:{GUEST}"
    first.api("POST", "/cluster/ha/resources", sid=f"vm:{GUEST}", state="started")
    cluster.await_ha(GUEST, "started", second)
    first.api("POST", f"{resource}/migrate", node=third.name)
    cluster.await_ha(GUEST, "started", third)
    yield "HA migration", first.api("GET", f"{guest(third)}/status/current")["qmpstatus"]
    holder = third
    if fences:
        # Without its key it stays out after the reset, however soon it has booted.
        key = "/etc/corosync/authkey"
        rejoin = f"mv {key}.away {key}; systemctl reset-failed; systemctl restart corosync"
        cluster.at_end(third, f"if test -e {key}.away; then {rejoin}; fi")
        third.run(f"mv {key} {key}.away; sync; systemctl stop corosync")
        cluster.await_ha(GUEST, "started", first, second)
        eventually(
            lambda: expect(third.boot_id() != third.boot, f"{third.name} was not reset"), 600
        )
        third.boot = third.boot_id()
        third.run(rejoin)
        holder = first if first.run("ls /etc/pve/local/qemu-server").count(str(GUEST)) else second
        yield (
            "recovery",
            (holder.name, first.api("GET", f"{guest(holder)}/status/current")["qmpstatus"]),
        )
        cluster.await_well()
    first.api("PUT", resource, state="disabled")
    cluster.await_ha(GUEST, "stopped", holder)
    holder.api("DELETE", guest(holder), purge=1)
    yield "HA resources", holder.api("GET", "/cluster/ha/resources")


def used_vmids(cluster: Cluster) -> Results:
    """Asks for a VMID once the guest and its clone are gone."""
    first, second, third = cluster.nodes
    forget_range = "pvesh set /cluster/options --delete next-id"
    cluster.at_end(first, f"! grep -qs ^next-id /etc/pve/datacenter.cfg || {forget_range}")
    second.api("PUT", "/cluster/options", **{"next-id": f"lower={GUEST},unique=1,enforce=1"})
    eventually(lambda: expect("next-id" in third.api("GET", "/cluster/options"), "no range"), 20)
    offered = int(third.api("GET", "/cluster/nextid"))
    expect(offered > CLONE, f"the used VMID {offered} is offered")
    yield "next VMID", offered
    yield "used VMID", refusal(third, "POST", f"/nodes/{third.name}/qemu", vmid=CLONE)
    yield "list of used VMIDs", first.run("cat /etc/pve/virtual-guest/used-guest-ids")
    if cluster.is_ours:
        ours = int(third.run("pvecm-rs nextid"))
        expect(ours == offered, f"pvecm-rs offers the VMID {ours}, and Proxmox VE {offered}")
    second.api("PUT", "/cluster/options", delete="next-id")


def records(cluster: Cluster) -> Results:
    first, second, third = cluster.nodes

    def migration_is_listed() -> None:
        tasks = third.api("GET", "/cluster/tasks")
        expect(
            any(it["type"] == "qmigrate" and it["node"] == first.name for it in tasks), "no task"
        )

    eventually(migration_is_listed)
    log = second.api("GET", "/cluster/log", max=200)
    yield "nodes in the cluster log", sorted({it["node"] for it in log if NAME in it["user"]})
    status = second.api("GET", "/cluster/status")
    yield "status", sorted((it["name"], it.get("online"), it.get("quorate")) for it in status)
    graph = first.api("GET", f"/nodes/{second.name}/rrddata", timeframe="hour")
    yield "graph of a node", any("cpu" in sample for sample in graph)
    for service in ("corosync", "pve-cluster"):
        start = first.run(
            f"date -d \"$(systemctl show --value -p ExecMainStartTimestamp {service})\" '+%F %T'"
        )
        lines = first.api("GET", f"/nodes/{first.name}/syslog", service=service, since=start)
        yield f"log of {service}", any("corosync" in it["t"] or "pmxcfs" in it["t"] for it in lines)
