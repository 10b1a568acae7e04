"""Each command of pvecm-rs that changes something. The caller checks the cluster after each."""

from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from cluster import NAME, Cluster, Node, eventually, expect
from work import GUEST, create_guest, guest, remove_at_end

# What has just been done, and the clusters that exist now if the nodes are not all in one.
Done = Generator[tuple[str, *tuple[list[Node], ...]], None, None]


@dataclass
class Changes:
    cluster: Cluster
    # Five unused addresses in a network that all nodes have: one for each, and two more.
    spare: list[str]
    qnetd: str | None

    def parts(self) -> dict[str, Callable[[], Done]]:
        return {
            "keys": self.keys,
            "links": self.links,
            "address": self.address,
            "rename": self.rename,
            "membership": self.membership,
            "qdevice": self.qdevice,
            "outages": self.outages,
        }

    @contextmanager
    def rules_kept(self, node: Node) -> Iterator[None]:
        """Fails if the guest of a node is without its firewall rules at any time."""
        loop = f"while sleep 0.5; do test $({node.count_rules}) = {node.rules} || date; done"
        node.run(f"cat >/run/{NAME}.sh", f"{loop} >/run/{NAME}.gaps".encode())
        node.run(f"systemd-run --quiet --collect --unit {NAME} bash /run/{NAME}.sh")
        try:
            yield
        finally:
            gaps = node.run(f"systemctl stop {NAME}; cat /run/{NAME}.gaps; rm /run/{NAME}.*")
        expect(not gaps, f"{node.name} has lacked firewall rules at:\n{gaps}")

    @contextmanager
    def ha_guest(self) -> Iterator[None]:
        """Has HA run a guest on the first node, which the changes must not disturb."""
        first = self.cluster.nodes[0]
        for node in self.cluster.nodes:
            remove_at_end(self.cluster, node, GUEST)
        create_guest(first)
        first.api("POST", "/cluster/ha/resources", sid=f"vm:{GUEST}", state="started")
        self.cluster.await_ha(GUEST, "started", first)
        process = first.api("GET", f"{guest(first)}/status/current")["pid"]
        yield
        now = first.api("GET", f"{guest(first)}/status/current").get("pid")
        expect(now == process, "the HA guest was restarted")
        # This takes a manager that still works.
        first.api("PUT", f"/cluster/ha/resources/vm:{GUEST}", state="disabled")
        self.cluster.await_ha(GUEST, "stopped", first)
        first.api("DELETE", guest(first), purge=1)

    def add_address(self, node: Node, address: str) -> None:
        shown = node.run(f"ip -oneline address show to {node.address}").split()
        what = f"{address}/{shown[3].split('/')[1]} dev {shown[1]}"
        self.cluster.at_end(
            node, f"grep -qw {address} /etc/corosync/corosync.conf || ip address del {what}"
        )
        node.run(f"ip address replace {what}")

    def keys(self) -> Done:
        first, second, third = self.cluster.nodes
        first.run(f"pvecm-rs keygen /run/{NAME}.key; rm /run/{NAME}.key")
        first.run("rmdir /etc/pve/priv/lock/vmid-$(pvecm-rs nextid --reserve)")
        first.run(f"pvecm-rs node mark {third.name} sleeps; pvecm-rs node unmark {third.name}")
        first.refuses("pvecm-rs ssh-keys", "Proxmox VE keeps")
        second.run("pvecm-rs updatecerts --force")
        yield ("keygen, nextid --reserve, node mark, ssh-keys, updatecerts --force",)
        first.run("pvecm-rs certs rollover announce")
        yield ("certs rollover announce",)
        # The third node stands for one without pmxcfs-pve; the second follows by itself.
        third.run("systemctl stop pvecm-rs-catch-up")
        first.run("pvecm-rs certs rollover switch")
        third.run(
            "pvecm updatecerts --force; systemctl reload pveproxy; systemctl start pvecm-rs-catch-up"
        )
        yield ("certs rollover switch",)
        eventually(lambda: first.run("pvecm-rs certs rollover finish"))
        yield ("certs rollover finish",)
        # The other nodes get their certificates over SSH.
        second.run("pvecm-rs ca rotate")
        yield ("ca rotate",)
        before = first.run(f"pmxcfs backup /run/{NAME}.db >/dev/null; cat /etc/pve/pve-root-ca.pem")
        first.run("pvecm ca rotate")
        undo = first.run(f"pmxcfs replace --dry-run /run/{NAME}.db; rm /run/{NAME}.db")
        expect(first.run("cat /etc/pve/pve-root-ca.pem") != before, "the CA was not replaced")
        expect("priv/pve-root-ca.key is skipped" in undo, f"the old CA would return:\n{undo}")
        yield ("Proxmox VE's ca rotate",)
        first.refuses("pvecm-rs rotate-keys", "systemctl start pvecm-rs-page")
        self.cluster.everywhere("systemctl start pvecm-rs-page")
        with self.ha_guest():
            second.run("pvecm-rs rotate-keys")
            self.cluster.everywhere("systemctl stop pvecm-rs-page")
            yield ("rotate-keys",)

    def links(self) -> Done:
        nodes = self.cluster.nodes
        first, third = nodes[0], nodes[2]
        for node, address in [*zip(nodes, self.spare), (third, self.spare[3])]:
            self.add_address(node, address)
        addresses = " ".join(f"{node.name}={address}" for node, address in zip(nodes, self.spare))
        with self.ha_guest(), self.rules_kept(first):
            for words in (
                f"add 7 {addresses}",
                "set-priority 7 200",
                f"set-address 7 {third.name} {self.spare[3]}",
                "remove 7",
            ):
                first.run(f"pvecm-rs link {words}")
                yield (f"link {words}",)

    def address(self) -> Done:
        third = self.cluster.nodes[2]
        self.add_address(third, self.spare[2])
        with self.rules_kept(third):
            for old, new in ((third.address, self.spare[2]), (self.spare[2], third.address)):
                replace_in_hosts(third, old, new)
                third.run(f"pvecm-rs node set-address {third.name} {new}")
                yield (f"node set-address {third.name} {new}",)

    def rename(self) -> Done:
        first, _, third = self.cluster.nodes
        self.cluster.at_end(first, f"! grep -q {NAME} /etc/pve/storage.cfg || pvesm remove {NAME}")
        first.api(
            "POST", "/storage", storage=NAME, type="dir", path=f"/var/tmp/{NAME}", nodes=third.name
        )
        for old, new in ((third.name, f"{NAME}-3"), (f"{NAME}-3", third.name)):
            # As the only node with an HA manager, it becomes the master.
            for node in self.cluster.nodes[:2]:
                node.run("systemctl stop pve-ha-crm")
            third.use_ha_without_guest()
            self.cluster.everywhere("systemctl start pve-ha-crm")
            with self.ha_guest(), self.rules_kept(third):
                third.run(f"hostnamectl set-hostname {new}")
                replace_in_hosts(third, old, new)
                third.run(f"pvecm-rs node rename {old} {new}")
                third.name = new
                yield (f"node rename {old} {new}",)
                status = first.api("GET", f"/nodes/{new}/storage/{NAME}/status")
                expect(status["active"], f"{new} has lost its storage")
        first.api("DELETE", f"/storage/{NAME}")

    def join(self, command: str) -> None:
        first, _, third = self.cluster.nodes
        token = first.run("pvecm-rs token")
        start = third.run("date +%s")
        options = "--import-guests --replace-files --token-file -"
        third.run(f"pvecm-rs {command} {options}", token.encode())
        log = third.run(f"journalctl -u pve-cluster --since @{start}")
        expect("no database found" not in log, f"the join has missed the database:\n{log}")

    def membership(self) -> Done:
        first, second, third = self.cluster.nodes
        apart = [first, second], [third]
        # The cluster keeps the files of a removed node's guests, and the node brings them back.
        forget_guest = f"rm -r /etc/pve/nodes/{third.name} /etc/pve/firewall/{third.vmid}.fw"
        first.refuses("pvecm-rs token", "systemctl start pvecm-rs-page")
        first.run("systemctl start pvecm-rs-page")
        first.run(
            "pvecm-rs token; pvecm-rs token revoke $(pvecm-rs token list | awk 'END { print $1 }')"
        )
        with self.ha_guest():
            third.use_ha_without_guest()
            with self.rules_kept(third):
                third.run("pvecm-rs leave --yes")
                first.run(forget_guest)
                yield ("leave", *apart)
                left = third.api("GET", "/cluster/ha/resources")
                expect(not left, f"{third.name} has kept the HA resources {left}")
                third.run(f"pvecm-rs create {NAME}")
                yield ("create", *apart)
                third.run("pvecm-rs leave --yes")
                yield ("leave, as the last node", *apart)
            third.run(
                f"pvecm-rs create {NAME} & until test -e /etc/corosync/authkey; do kill -0 $!; done; "
                "kill -KILL $!; wait; pvecm-rs undo --yes"
            )
            yield ("undo of a killed create", *apart)
            third.use_ha_without_guest()
            self.join("add")
            yield ("token, add",)

        self.cluster.disarm()
        third.run("systemctl stop corosync")
        first.run(f"pvecm-rs delnode {third.name} --purge")
        first.run(forget_guest)
        yield ("delnode", [first, second])
        self.join("readd --yes")
        yield ("readd",)
        first.run("systemctl stop pvecm-rs-page")
        first.run(f"pvecm-rs addnode {NAME} --votes 0 --link0 {self.spare[4]}")
        first.run(f"pvecm-rs delnode {NAME} --purge")
        yield ("addnode, delnode",)

    def qdevice(self) -> Done:
        first, second, _ = self.cluster.nodes
        if not self.qnetd:
            print("skipped: qdevice, which needs --qnetd")
            return
        for node, words in (
            (first, f"setup {self.qnetd} --force"),
            (second, "repair"),
            (first, "remove"),
        ):
            node.run(f"pvecm-rs qdevice {words}")
            yield (f"qdevice {words}",)

    def outages(self) -> Done:
        nodes = self.cluster.nodes
        first, second, third = nodes
        self.cluster.disarm()
        # To the first node, the others are as good as powered off.
        routes = [f"blackhole {node.address}" for node in (second, third)]
        reconnect = "; ".join(f"ip route flush type {route}" for route in routes)
        self.cluster.at_end(first, reconnect)
        for command in ("expected 1", "quorum --force-local --yes"):
            for node, route in zip((second, third), routes):
                node.run("systemctl stop corosync")
                first.run(f"ip route add {route}")
            eventually(lambda: first.run("test $(stat -c %a /etc/pve/local) = 555"))
            eventually(partial(first.run, f"pvecm-rs {command}"), 30)
            first.run(reconnect)
            self.cluster.everywhere("systemctl start corosync")
            yield (command,)

        third.run("systemctl stop pvecm-rs-catch-up corosync")
        first.run(f"pvecm-rs addnode {NAME} --votes 0 --link0 {self.spare[4]}")
        first.run(f"pvecm-rs delnode {NAME} --purge")
        third.run("pvecm-rs catch-up; systemctl start pvecm-rs-catch-up")
        yield ("catch-up",)

        for node, address in zip(nodes, self.spare):
            self.add_address(node, address)
        pairs = [(node.address, address) for node, address in zip(nodes, self.spare)]
        with self.rules_kept(third):
            for moves in (pairs, [(new, old) for old, new in pairs]):
                words = " ".join(f"{old}={new}" for old, new in moves)
                self.cluster.everywhere("systemctl stop pvecm-rs-catch-up corosync")
                self.cluster.everywhere(f"pvecm-rs renumber {words}")
                self.cluster.everywhere("pvecm-rs wait-quorum --timeout 60")
                # For the certificates of those that had no quorum.
                for node in (first, second):
                    node.run(f"pvecm-rs renumber {words}")
                self.cluster.everywhere(
                    "rm /etc/hosts.before-renumber; systemctl start pvecm-rs-catch-up"
                )
                yield (f"renumber {words}",)


def replace_in_hosts(node: Node, old: str, new: str) -> None:
    def replaced(word: str) -> str:
        return new + word[len(old) :] if word == old or word.startswith(f"{old}.") else word

    lines = node.run("cat /etc/hosts").splitlines()
    text = "".join(
        " ".join(map(replaced, line.split(" "))) + "\n" for line in map(str.expandtabs, lines)
    )
    node.run("cat >/etc/hosts", text.encode())
