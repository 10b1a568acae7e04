"""Three nodes of Proxmox VE, reached over SSH, and what it means that they are well."""

import json
import shlex
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from urllib.parse import urlencode

# Everything that the test creates has this name, or a VMID from FIRST_VMID on.
NAME = "admins-day"
FIRST_VMID = 990001
SERVICES = (
    "pve-cluster pvedaemon pveproxy spiceproxy pvestatd pvescheduler pve-firewall "
    "pve-ha-lrm pve-ha-crm"
)


class Failure(Exception):
    """A command or a check has failed."""


def expect(condition: object, complaint: str) -> None:
    if not condition:
        raise Failure(complaint)


def eventually(check: Callable[[], Any], seconds: int = 180) -> Any:
    """Repeats a check until it raises no failure."""
    end = time.monotonic() + seconds
    while True:
        try:
            return check()
        except Failure as failure:
            if time.monotonic() > end:
                raise Failure(f"after {seconds} s: {failure}") from None
            time.sleep(2)


@dataclass
class Node:
    ssh: list[str]
    # Of its stopped guest with firewall rules.
    vmid: int
    name: str = ""
    address: str = ""
    token: str = ""
    rules: int = 0
    boot: str = ""

    def attempt(self, script: str, given: bytes = b"") -> tuple[int, str]:
        """Runs a script; returns its exit code, and its output with the errors if it fails."""
        line = [*self.ssh, f"bash -e -o pipefail -c {shlex.quote(script)}"]
        try:
            done = subprocess.run(line, input=given, capture_output=True, timeout=600, check=False)
        except subprocess.TimeoutExpired:
            raise Failure(f"{self.name}: '{script}' does not end") from None
        said = done.stdout + (done.stderr if done.returncode else b"")
        return done.returncode, said.decode(errors="replace").strip()

    def run(self, script: str, given: bytes = b"") -> str:
        code, said = self.attempt(script, given)
        expect(code == 0, f"{self.name}: '{script}' exits with {code}:\n{said}")
        return said

    def refuses(self, script: str, words: str) -> None:
        code, said = self.attempt(script)
        expect(code == 2 and words in said, f"{self.name}: '{script}' exits with {code}:\n{said}")

    def read_json(self, path: str) -> Any:
        try:
            return json.loads(self.run(f"cat {path}"))
        except ValueError:
            raise Failure(f"{self.name}: {path} is not JSON") from None

    def request(self, method: str, path: str, params: dict[str, Any]) -> tuple[int, Any]:
        """Calls the API through this node's pveproxy; returns the status and the body."""
        url, form = f"https://localhost:8006/api2/json{path}", urlencode(params)
        options = [f'header "Authorization: PVEAPIToken={self.token}"']
        if method in ("POST", "PUT"):
            options += [f'url "{url}"', f'data "{form}"']
        else:
            options += [f'url "{url}?{form}"']
        curl = f"curl -sSk -m 90 -X {method} -w '\\n%{{http_code}}' -K -"
        body, _, status = self.run(curl, "\n".join(options).encode()).rpartition("\n")
        return int(status), json.loads(body) if body.startswith("{") else {}

    def api(self, method: str, path: str, /, **params: Any) -> Any:
        """Returns the data of a call; waits for a task that it starts."""
        status, body = self.request(method, path, params)
        expect(status == 200, f"{self.name}: {method} {path}: {status} {body}")
        data = body["data"]
        if isinstance(data, str) and data.startswith("UPID:"):
            task = f"/nodes/{data.split(':')[1]}/tasks/{data}"
            eventually(lambda: expect("exitstatus" in self.api("GET", f"{task}/status"), task))
            result = self.api("GET", f"{task}/status")["exitstatus"]
            if result != "OK" and not result.startswith("WARNINGS"):
                log = [line["t"] for line in self.api("GET", f"{task}/log")]
                raise Failure("\n".join([task, *log]))
        return data

    @property
    def count_rules(self) -> str:
        """A command that prints how many firewall rules its guest has in the kernel."""
        return f"{{ iptables-save | grep -c '^-A tap{self.vmid}i0' || true; }}"

    def cluster_id(self) -> str | None:
        """The ID that the API shows for this node's cluster, or for the node if it has none."""
        entries = self.api("GET", "/cluster/status")
        return next((it["cluster-id"] for it in entries if "cluster-id" in it), None)

    def boot_id(self) -> str:
        return self.run("cat /proc/sys/kernel/random/boot_id")

    def use_ha_without_guest(self) -> None:
        """Leaves the watchdog armed, as for ten minutes after the last HA guest has gone."""
        self.api("POST", "/cluster/ha/resources", sid=f"vm:{self.vmid}", state="stopped")
        status = "/etc/pve/local/lrm_status"
        eventually(lambda: expect(self.read_json(status)["state"] == "active", "its LRM is idle"))
        self.api("DELETE", f"/cluster/ha/resources/vm:{self.vmid}")


@dataclass
class Cluster:
    nodes: list[Node]
    # Whether pvecm-rs is installed.
    is_ours: bool = False
    # Its ID at the start, or None in a release before 9.3, which also lacks the other new features.
    identity: str | None = None
    # What takes the changes back, in the order in which they were made.
    cleanups: list[tuple[Node, str]] = field(default_factory=list)

    def everywhere(self, script: str) -> None:
        for node in self.nodes:
            node.run(script)

    def at_end(self, node: Node, script: str) -> None:
        if (node, script) not in self.cleanups:
            self.cleanups.append((node, script))

    def await_well(self, *parts: list[Node]) -> None:
        """Waits until each part, by default all nodes, is a working cluster of its own."""
        for node in self.nodes:
            expect(node.boot_id() == node.boot, f"{node.name} was reset")
        checks = []
        for part in parts or [self.nodes]:
            since = {node.name: int(node.run("date +%s")) for node in part}
            checks += [partial(self.check, node, since) for node in part]
        with ThreadPoolExecutor() as threads:
            list(threads.map(eventually, checks))

    def check(self, node: Node, since: dict[str, int]) -> None:
        """Checks what a node sees of the members, which have to have reported since these times."""
        node.run(f"for unit in {SERVICES}; do systemctl is-active $unit; done")
        statistics = [line.split(":") for line in node.run("cat /etc/pve/.rrd").splitlines()]
        for name, start in since.items():
            times = [
                int(it[3]) for it in statistics if "-node" in it[0] and it[0].endswith(f"/{name}")
            ]
            expect(max(times, default=0) >= start, f"{node.name} has no new statistics of {name}")
            lrm = node.read_json(f"/etc/pve/nodes/{name}/lrm_status")
            is_working = lrm["timestamp"] >= start and lrm["mode"] == "active"
            expect(is_working, f"the LRM of {name} does not work: {lrm}")
            # Through the other node's pveproxy, whose certificate has to be the one in /etc/pve.
            node.api("GET", f"/nodes/{name}/version")
        resources = node.api("GET", "/cluster/resources")
        names = sorted(it["node"] for it in resources if it["type"] == "node")
        expect(names == sorted(since), f"{node.name} lists the nodes {names}")
        unknown = [it["id"] for it in resources if it.get("status") in ("unknown", "offline")]
        expect(not unknown, f"{node.name} does not know the state of {unknown}")
        if self.identity:
            found, has_left = node.cluster_id(), self.nodes[0].name not in since
            is_right = found not in (None, self.identity) if has_left else found == self.identity
            expect(is_right, f"{node.name} has the ID {found}; the cluster had {self.identity}")
        rules = int(node.run(node.count_rules))
        expect(rules == node.rules, f"{node.name} has {rules} of {node.rules} rules of its guest")
        if self.is_ours:
            node.run("pvecm-rs doctor | { grep -v '^ok' || true; }")

    def await_ha(self, vmid: int, state: str, *nodes: Node) -> None:
        """Waits until HA has a guest in this state on one of the nodes."""

        def check() -> None:
            status = self.nodes[0].read_json("/etc/pve/ha/manager_status")
            found = status.get("service_status", {}).get(f"vm:{vmid}", {})
            is_there = found.get("node") in [node.name for node in nodes]
            is_done = found.get("state") == state and (state != "started" or found.get("running"))
            expect(is_there and is_done, f"HA has vm:{vmid} as {found}")

        eventually(check, 420)

    def disarm(self) -> None:
        """Makes HA, which has no resources, close the watchdog, so that quorum may be lost."""
        status = "/etc/pve/ha/manager_status"
        first = self.nodes[0]
        eventually(lambda: first.run(f"! grep -qs '\"vm:' {status}"))
        armed = "test -e /run/watchdog-mux.active"
        self.everywhere(f"if {armed}; then systemctl restart pve-ha-lrm pve-ha-crm; fi")
        eventually(lambda: self.everywhere(f"! {armed}"))
