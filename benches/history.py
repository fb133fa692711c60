"""Memory, disk use and start times of nodes with a long trade history. `benches/campaign history` runs it."""

import contextlib
import hashlib
import http.client
import itertools
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from clusters import Processes, children, memory_mb

TRADES = 1_000_000
# The oldest trades have left the memory after this many.
TRADES_MIN = 4_500
FOUNDERS = (1, 2, 3)
NEWCOMER = 4
# The chain, the multicast group, and each node's API and peer port.
PORTS = 2 + 2 * NEWCOMER
LIST_LEN = 64
LISTS_PER_NODE = 3


class Devnet(Processes):
    """`synod devnet` and its nodes."""

    poll_s = 0.02

    def __init__(self, binary: pathlib.Path, first_port: int, folder: pathlib.Path) -> None:
        super().__init__("devnet", folder, threading.Event())
        self.binary, self.port = binary, first_port
        self.code = ""
        self.node_options: list[object] = []

    def synod(self, name: str, *words: object) -> subprocess.Popen[bytes]:
        return self.spawn(name, self.binary, *words, "--data-dir", self.folder / name)

    def kill(self, node: int) -> None:
        self.nodes[node].kill()
        self.nodes[node].wait()

    def start(self) -> None:
        self.synod("devnet", "devnet", "--rpc-port", self.port, "--founders", len(FOUNDERS))
        log = self.folder / "devnet.log"
        self.code = self.until("the chain", lambda: re.search(r"--class (\S+)\n", log.read_text()))[1]
        for node in FOUNDERS:
            self.start_node(node)
        for node in FOUNDERS:
            self.get(node, "/balances")

    def start_node(self, node: int) -> None:
        peer_port = self.port + 1 + NEWCOMER + node
        options = {
            "--join": f"127.0.0.1:{self.port}",
            "--class": self.code,
            "--http-port": self.port + 1 + node,
            "--udp-port": peer_port,
            "--link-port": peer_port,
            "--multicast-port": self.port + 1,
            "--interface": "127.0.0.1",
        }
        self.nodes[node] = self.synod(
            f"node{node}", "node", node, *itertools.chain(*options.items()), *self.node_options
        )

    def ask(self, node: int, path: str, body: object = None) -> bytes | None:
        """The body of a 200 response."""
        with (
            contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port + 1 + node, timeout=40)) as link,
            contextlib.suppress(OSError, http.client.HTTPException),
        ):
            if body is None:
                link.request("GET", path)
            else:
                link.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            response = link.getresponse()
            if response.status == 200:
                return response.read()
        return None

    def get(self, node: int, path: str) -> Any:
        return json.loads(self.until(f"{path} of node {node}", lambda: self.ask(node, path)))

    def total(self, node: int) -> int:
        """The number of trades, by a linearizable read that needs no old trade."""
        return int(self.get(node, f"/trades?consistency=linearizable&from={2**53}")["total_trades"])

    def is_complete(self, node: int) -> bool:
        return b"\nsynod_history_blocks_missing 0\n" in (self.ask(node, "/metrics") or b"")

    def pid(self, node: int) -> int:
        """`synod node --join` runs the simulated guest agent, and the node as its only child."""
        (child,) = children(self.nodes[node].pid)
        return child

    def memory_mb(self, node: int, field: str) -> float:
        return memory_mb(self.pid(node), field)

    def disk_mb(self, node: int) -> float:
        size = 0
        for path in (self.folder / f"node{node}" / "log").iterdir():
            # A snapshot may be renamed meanwhile.
            with contextlib.suppress(FileNotFoundError):
                size += path.stat().st_blocks * 512
        return size / 1e6

    def trades(self, node: int) -> Iterator[dict[str, Any]]:
        position = 0
        while position is not None:
            page = self.get(node, f"/trades?from={position}&limit=1000")
            yield from page["trades"]
            position = page["next"]


def order(node: int, number: int) -> dict[str, object]:
    """Sales and purchases alternate, and three of four have an idempotency key."""
    key = {"key": f"order-{number}"} if number % 4 < 3 else {}
    return {"type": ("sell", "buy")[number % 2], "with": node % len(FOUNDERS) + 1, "amount_wh": 1, **key}


class Load:
    """Clients of every founder, and the trades that they were told are settled."""

    def __init__(self, cluster: Devnet) -> None:
        self.cluster, self.lists, self.stop = cluster, itertools.count(), threading.Event()
        self.settled: list[str] = []
        self.others: list[int] = []
        self.first_keyed: dict[int, tuple[dict[str, object], str]] = {}

    def client(self, node: int, goal: int) -> None:
        while len(self.settled) < goal and not self.stop.is_set():
            start = next(self.lists) * LIST_LEN
            orders = [order(node, start + place) for place in range(LIST_LEN)]
            rows = json.loads(self.cluster.ask(node, "/trades", orders) or '{"trades": []}')["trades"]
            pairs = zip(orders, rows, strict=False)
            settled = [(sent, row["trade"]["id"]) for sent, row in pairs if row["status"] == 200]
            self.settled += [trade for _, trade in settled]
            self.others.append(LIST_LEN - len(settled))
            for sent, trade in settled:
                if "key" in sent:
                    self.first_keyed.setdefault(node, (sent, trade))
            if len(settled) < LIST_LEN:
                time.sleep(0.1)

    def run(self, goal: int) -> float:
        """Trades until `goal` have settled in all, and returns the rate."""
        before, started = len(self.settled), time.monotonic()
        with ThreadPoolExecutor(len(FOUNDERS) * LISTS_PER_NODE) as pool:
            try:
                clients = [pool.submit(self.client, node, goal) for node in FOUNDERS * LISTS_PER_NODE]
                while not all(client.done() for client in clients):
                    self.wait_for_more(min(goal, len(self.settled) + 50_000), goal)
                for client in clients:
                    client.result()
            finally:
                self.stop.set()
        self.stop.clear()
        return (len(self.settled) - before) / (time.monotonic() - started)

    def wait_for_more(self, count: int, goal: int) -> None:
        while (seen := len(self.settled)) < count:
            self.cluster.until("a settled trade", lambda: len(self.settled) > seen)
        if count < goal:
            memory = ", ".join(f"{self.cluster.memory_mb(node, 'VmRSS'):.1f}" for node in FOUNDERS)
            print(f"  {seen:,} trades: {memory} MB", flush=True)
        time.sleep(0.02)


def verify(cluster: Devnet, node: int, settled: list[str]) -> str:
    """Pages through the history, checks it against the clients and the balances, and returns its hash."""
    sheet, digest = cluster.get(node, "/balances"), hashlib.sha256()
    credit = sheet["issued_wh"] // len(sheet["balances"])
    balances = {row["token_id"]: credit for row in sheet["balances"]}
    statuses: dict[str, str] = {}
    for trade in cluster.trades(node):
        if trade["id"] in statuses:
            sys.exit(f"campaign: node {node} lists trade {trade['id']} twice")
        statuses[trade["id"]] = sys.intern(trade["status"])
        digest.update(f"{trade['id']} {trade['status']} {trade['index']} {trade['root']}\n".encode())
        if trade["status"] == "settled":
            balances[trade["payer"]] -= trade["amount_wh"]
            balances[trade["payee"]] += trade["amount_wh"]
    lost = [trade for trade in settled if statuses.get(trade) != "settled"]
    if lost or len(statuses) != cluster.total(node):
        sys.exit(f"campaign: node {node} lists {len(statuses):,} trades, and lacks {len(lost):,} settled ones")
    if balances != {row["token_id"]: row["balance_wh"] for row in sheet["balances"]}:
        sys.exit(f"campaign: the history of node {node} does not add up to its balances")
    return digest.hexdigest()


def measure(cluster: Devnet, goal: int, report: Callable[[str, str, str], None]) -> None:
    load, memory = Load(cluster), []
    for count in (goal // 10, goal):
        rate = load.run(count)
        at = f"at {len(load.settled):,} trades"
        memory.append([cluster.memory_mb(node, "VmRSS") for node in FOUNDERS])
        report(f"Trades per second {at}", f"{rate:,.0f}", "")
        report(f"Resident memory {at}", ", ".join(f"{mb:.1f}" for mb in memory[-1]) + " MB", "50 MB")
        report(f"Disk use {at}", ", ".join(f"{cluster.disk_mb(node):.0f}" for node in FOUNDERS) + " MB", "")
    report("Largest growth of memory", f"{max(b / a - 1 for a, b in zip(*memory, strict=True)):.0%}", "20%")
    report("Peak memory", f"{max(cluster.memory_mb(node, 'VmHWM') for node in FOUNDERS):.1f} MB", "")
    report("Orders that were refused or not settled in time", f"{sum(load.others):,}", "")
    cluster.until("the last decisions", lambda: not any(cluster.get(n, "/trades?limit=1")["open"] for n in FOUNDERS))

    node = next(node for node in FOUNDERS if not cluster.get(node, "/counter")["is_leader"])
    os.kill(cluster.pid(node), signal.SIGKILL)
    cluster.kill(node)
    started = time.monotonic()
    cluster.start_node(node)
    total = cluster.total(node)
    report("Restart after kill -9, to a linearizable read", f"{time.monotonic() - started:.2f} s", "3 s")
    sent, trade = load.first_keyed[node]
    again = json.loads(cluster.until("the oldest key", lambda: cluster.ask(node, "/trades", sent)))
    if again["trade"]["id"] != trade:
        sys.exit(f"campaign: the key of trade {trade} made another trade, {again['trade']['id']}")
    report("Restart, to the response to its oldest key", f"{time.monotonic() - started:.2f} s", "")

    started = time.monotonic()
    cluster.start_node(NEWCOMER)
    if cluster.total(NEWCOMER) != total:
        sys.exit(f"campaign: the new member does not count {total:,} trades")
    report("New member, from before its adoption to a linearizable read", f"{time.monotonic() - started:.2f} s", "3 s")
    cluster.until("the new member's history", lambda: cluster.is_complete(NEWCOMER))
    report("New member, to a complete history", f"{time.monotonic() - started:.2f} s", "")
    if verify(cluster, NEWCOMER, load.settled) != verify(cluster, node, load.settled):
        sys.exit(f"campaign: the new member and node {node} have different histories")
    peaks = ", ".join(f"{cluster.memory_mb(each, 'VmHWM'):.1f}" for each in (node, NEWCOMER))
    report(f"Peak memory of these two, after paging through all {total:,} trades", f"{peaks} MB", "")


def run(scale: float, binary: pathlib.Path, first_port: int) -> list[str]:
    summary = (
        f"Three nodes trade in lists of {LIST_LEN}, {LISTS_PER_NODE} lists at a time at each node. Three of four "
        "trades have an idempotency key. Every settled trade was in the paged history, which added up to the balances."
    )
    lines = [summary, "", "| what | measured | goal |", "|---|---|---|"]

    def report(what: str, measured: str, goal: str) -> None:
        print(f"{what}: {measured}", flush=True)
        lines.append(f"| {what} | {measured} | {goal} |")

    with (
        tempfile.TemporaryDirectory(prefix="synod-campaign-") as folder,
        contextlib.closing(Devnet(binary, first_port, pathlib.Path(folder))) as cluster,
    ):
        cluster.start()
        measure(cluster, max(TRADES_MIN, round(TRADES * scale / 100)), report)
    return lines
