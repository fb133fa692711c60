"""Runs a schedule of faults on one cluster of Synod or etcd. overlapping_faults.py starts it in new namespaces.

All nodes use loopback. Each runs under a group id of its own, by which the packet filter recognises its connections.
"""

import contextlib
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import clusters
import providers
from fault_client import Client
from fault_schedule import STOPS, Fault, cut_links
from providers import request

BLOCK_S = 2
CHAIN_PORT = 9000
FIRST_API_PORT = CHAIN_PORT + 2
# `synod up` has this group id. Node N has the Nth after it.
OWNER_GROUP = 60_000
# The `stop_grace_period` of app-compose.yaml.
STOP_WITHIN_S = 45
RECOVER_WITHIN_S = 90
POLL_S = 0.1


class Store:
    def __init__(self, members: int, folder: Path) -> None:
        self.nodes, self.folder = range(1, members + 1), folder
        self.ports = range(FIRST_API_PORT, FIRST_API_PORT + members)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def launch(self, node: int) -> None:
        raise NotImplementedError

    def is_settled(self) -> bool:
        return all("header" in request(port, "POST", "/v3/kv/range", '{"key": "AA=="}') for port in self.ports)

    def save_disk(self, node: int) -> None:
        """etcd does not tolerate a stale disk, so it keeps its current one."""

    def restore_disk(self, node: int) -> None:
        """Replaces a stopped node's disk with the saved one."""

    def settle(self) -> None:
        """Both stores begin with the highest node as their leader."""

        def last_node_leads() -> bool:
            if not self.is_settled():
                return False
            leader = clusters.Cluster(self.ports, []).leader()
            if leader != self.ports[-1]:
                target = clusters.request(self.ports[-1], "/v3/maintenance/status", {})["header"]["member_id"]
                clusters.request(leader, "/v3/maintenance/transfer-leadership", {"targetID": target})
                time.sleep(3 * BLOCK_S)
            return leader == self.ports[-1]

        clusters.until("the highest node to lead a settled cluster", last_node_leads)


class Etcd(Store):
    def __init__(self, members: int, folder: Path) -> None:
        super().__init__(members, folder)
        for node in self.nodes:
            self.launch(node)

    def launch(self, node: int) -> None:
        command = [*clusters.etcd_command(self.folder, self.ports, self.ports[node - 1]), "--log-level", "info"]
        with (self.folder / f"node{node}.log").open("ab") as log:
            self.processes[node] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, group=OWNER_GROUP + node
            )


class Synod(Store):
    def __init__(self, members: int, folder: Path, binary: str, anvil: str) -> None:
        super().__init__(members, folder)
        build = providers.build_of(binary)
        self.cluster = providers.Testnet(build, BLOCK_S, anvil, CHAIN_PORT, str(folder), threading.Event(), members)
        self.cluster.options = ["--auto-restart", "--log-format", "text", *["--no-preempt"] * (members >= 5)]
        self.cluster.groups = {"up": OWNER_GROUP, **{f"node{node}": OWNER_GROUP + node for node in self.nodes}}
        self.processes = self.cluster.nodes
        self.cluster.start(has_anchors=True)

    def launch(self, node: int) -> None:
        self.cluster.start_node(node)

    def is_settled(self) -> bool:
        statuses = [request(port, "GET", "/status") for port in self.ports]
        return all(status.get("can_elect_without_chain") for status in statuses) and super().is_settled()

    def save_disk(self, node: int) -> None:
        self.processes[node].send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.processes[node].pid, os.WSTOPPED)
        subprocess.run(["cp", "-a", self.folder / f"node{node}", self.folder / "stale"], check=True)
        self.processes[node].send_signal(signal.SIGCONT)

    def restore_disk(self, node: int) -> None:
        shutil.rmtree(self.folder / f"node{node}")
        subprocess.run(["cp", "-a", self.folder / "stale", self.folder / f"node{node}"], check=True)


def filter_packets(ports: range, active: list[Fault] | None) -> None:
    """Drops what the active faults cut, on arrival, so that the sender sees no error. None drops nothing.

    `synod up` adopts and funds any node that waits for it, so a run also keeps it from the nodes.
    """
    mark = "-A OUTPUT -m conntrack --ctstate NEW -m owner --gid-owner {} -j CONNMARK --set-mark {}"
    drop = "-A INPUT -p tcp -m connmark --mark {} -m multiport --ports {} -j DROP"
    rules = [mark.format(group, group) for group in range(OWNER_GROUP, OWNER_GROUP + len(ports) + 1)]
    if active is not None:
        rules += [drop.format(OWNER_GROUP, port) for port in ports]
        # The peer ports of both stores follow their API ports.
        rules += [drop.format(OWNER_GROUP + node, ports[-1] + peer) for node, peer in cut_links(active)]
        rules += [drop.format(OWNER_GROUP + fault.node, CHAIN_PORT) for fault in active if fault.kind == "rpc"]
    subprocess.run(["iptables-restore"], input="\n".join(["*filter", *rules, "COMMIT\n"]), text=True, check=True)


class Run:
    """Applies the faults. Like Docker, it starts a node again that has exited by itself."""

    def __init__(self, store: Store, faults: list[Fault]) -> None:
        self.store, self.faults = store, faults
        self.began, self.done = time.monotonic(), threading.Event()
        self.notes: list[tuple[float, str]] = []

    def now(self) -> float:
        return time.monotonic() - self.began

    def sleep_until(self, at: float) -> None:
        time.sleep(max(0, at - self.now()))

    def supervise(self, node: int, until: float) -> None:
        while (left := until - self.now()) > 0 and not self.done.wait(min(POLL_S, left)):
            if (code := self.store.processes[node].poll()) is not None:
                self.notes.append((self.now(), f"node {node} exited by itself with code {code}"))
                self.store.launch(node)

    def stop_and_start(self, fault: Fault) -> None:
        process = self.store.processes[fault.node]
        process.send_signal(signal.SIGKILL if fault.kind == "kill" else signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(STOP_WITHIN_S)
        process.kill()
        process.wait()
        if self.now() > fault.end + POLL_S:
            self.notes.append((self.now(), f"node {fault.node} stopped {self.now() - fault.end:.1f} s too late"))
        if fault.is_stale:
            self.store.restore_disk(fault.node)
        self.sleep_until(fault.end)
        self.store.launch(fault.node)

    def disturb_node(self, node: int) -> None:
        for fault in self.faults:
            if fault.node == node and fault.kind in (*STOPS, "pause"):
                self.supervise(node, fault.start)
                if fault.kind in STOPS:
                    self.stop_and_start(fault)
                else:
                    self.store.processes[node].send_signal(signal.SIGSTOP)
                    self.sleep_until(fault.end)
                    self.store.processes[node].send_signal(signal.SIGCONT)
        self.supervise(node, float("inf"))

    def disturb_network(self) -> None:
        faults = [fault for fault in self.faults if fault.kind in ("partition", "rpc")]
        for at in sorted({0.0, *itertools.chain(*((fault.start, fault.end) for fault in faults))}):
            self.sleep_until(at)
            filter_packets(self.store.ports, [fault for fault in faults if fault.start <= at < fault.end])

    def read_back(self, client: Client) -> list[int | None]:
        """For each node, the acknowledged keys that it lacks. None if it serves no linearizable read in time."""
        deadline = self.now() + RECOVER_WITHIN_S
        missing = []
        for port in self.store.ports:
            while (count := client.read_all(port)) is None and self.now() < deadline:
                time.sleep(5 * POLL_S)
            missing.append(count)
        return missing

    def measure(self, seconds: float) -> dict[str, Any]:
        client, unix_time = Client(self.store.ports, self.began), time.time() - self.now()
        with ThreadPoolExecutor(len(self.store.nodes) + 1) as pool:
            tasks = [pool.submit(self.disturb_node, node) for node in self.store.nodes]
            tasks.append(pool.submit(self.disturb_network))
            try:
                with client.running():
                    self.sleep_until(seconds)
                missing = self.read_back(client)
            finally:
                self.done.set()
            for task in tasks:
                task.result()
        return {"unix_time": unix_time, "missing": missing, "notes": self.notes, "history": client.history}


def main() -> None:
    """Reads a job, prints a line when the cluster is ready, and runs at the next line. Its exit ends every node."""
    if os.getpid() != 1 or [name for _, name in socket.if_nameindex() if name != "lo"]:
        sys.exit("This script changes the packet filter, so it needs new namespaces. Run overlapping_faults.py.")
    job = json.loads(input())
    folder, members, faults = Path(job["folder"]), job["members"], [Fault(*fault) for fault in job["faults"]]
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    filter_packets(range(members), None)
    store = Etcd(members, folder) if job["store"] == "etcd" else Synod(members, folder, job["binary"], job["anvil"])
    store.settle()
    for node in {fault.node for fault in faults if fault.is_stale}:
        store.save_disk(node)
        store.settle()
    clusters.say("ready")
    input()
    (folder / "result.json").write_text(json.dumps(Run(store, faults).measure(job["seconds"])))


if __name__ == "__main__":
    main()
