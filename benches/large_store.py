#!/usr/bin/env python3
"""Fills Synod and then etcd with 2 GiB, and measures a full restart, puts, memory, and a member that joins under load.

SYNOD_BINARY and KV_LOAD name the programs. It needs 14 GB of memory and 30 GB of disk, and fails if Synod holds an
election after the restart.
"""

import argparse
import contextlib
import os
import re
import select
import signal
import statistics
import subprocess
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import clusters
import history
import kv
import providers
from clusters import Cluster, say
from history import FOUNDERS, NEWCOMER

DATA_BYTES = 2 << 30
RESTART_BYTES = 1_000_000_000
KEY_BYTES = 20
VALUE_BYTES = 2_000
# The quota also counts each version's overhead, and history.
QUOTA_MIB = 2_560
# etcd's counts the pages of its file.
ETCD_QUOTA_BYTES = 8 << 30
STEP_WITHIN_S = 600
POLL_S = 0.05


class Synod:
    def __init__(self, folder: Path) -> None:
        self.network = history.Devnet(Path(clusters.synod_binary()), clusters.free_ports(history.PORTS), folder)
        self.network.node_options = ["--kv-quota", QUOTA_MIB, "--no-preempt"]
        self.ports = range(self.network.port + 2, self.network.port + 2 + NEWCOMER)
        self.pid, self.start, self.close = self.network.pid, self.network.start_node, self.network.close

    def found(self) -> None:
        self.network.start()

    def add_member(self) -> None:
        """The development chain admits a node when it starts."""

    def kill(self, node: int) -> None:
        process = os.pidfd_open(self.pid(node))
        signal.pidfd_send_signal(process, signal.SIGKILL)
        self.network.kill(node)
        select.select([process], [], [])
        os.close(process)

    def rest(self) -> None:
        self.network.until("the last snapshot", lambda: not any(self.network.folder.glob("node*/log/snapshot.new")))


class Etcd:
    def __init__(self, folder: Path) -> None:
        first = clusters.free_ports(2 * NEWCOMER)
        self.folder, self.ports = folder, range(first, first + NEWCOMER)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def peer_url(self, node: int) -> str:
        return f"http://127.0.0.1:{self.ports[node - 1] + NEWCOMER}"

    def pid(self, node: int) -> int:
        return self.processes[node].pid

    def start(self, node: int) -> None:
        members, state = ((*FOUNDERS, NEWCOMER), "existing") if node == NEWCOMER else (FOUNDERS, "new")
        peers = ",".join(f"n{self.ports[member - 1]}={self.peer_url(member)}" for member in members)
        command = clusters.etcd_command(self.folder, self.ports, self.ports[node - 1])
        command += ["--initial-cluster", peers, "--initial-cluster-state", state]
        command += ["--quota-backend-bytes", str(ETCD_QUOTA_BYTES)]
        with (self.folder / f"node{node}.log").open("ab") as log:
            self.processes[node] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def close(self) -> None:
        for node in list(self.processes):
            self.kill(node)

    def found(self) -> None:
        for node in FOUNDERS:
            self.start(node)

    def add_member(self) -> None:
        """etcd refuses until its members have been connected for 5 s."""
        member = {"peerURLs": [self.peer_url(NEWCOMER)]}
        clusters.until("the new member", lambda: clusters.request(self.ports[0], "/v3/cluster/member/add", member))

    def kill(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def rest(self) -> None:
        """etcd writes no snapshot of its keys."""


Store = Synod | Etcd


def founders(store: Store) -> Cluster:
    return Cluster(store.ports[: len(FOUNDERS)], list(map(store.pid, FOUNDERS)))


def revision(port: int, is_linearizable: bool = True) -> int:
    """The revision of a read, or 0 if it fails."""
    read = '{"key": "AA=="}' if is_linearizable else '{"key": "AA==", "serializable": true}'
    return int(providers.request(port, "POST", "/v3/kv/range", read).get("header", {}).get("revision", 0))


def seconds_until_read(port: int, started: float) -> float:
    """Waits until the node has applied all that the cluster had committed, and serves it."""
    clusters.until("a read", lambda: 0 < revision(port) <= revision(port, is_linearizable=False), STEP_WITHIN_S, POLL_S)
    return time.monotonic() - started


def leader_changes(cluster: Cluster) -> int:
    def of_node(port: int) -> int:
        with urllib.request.urlopen(f"{cluster.url(port)}/metrics", timeout=clusters.WAIT_S) as metrics:
            return int(re.findall(rb"\netcd_server_leader_changes_seen_total (\d+)", metrics.read())[0])

    return sum(map(of_node, cluster.ports))


def restart(store: Store) -> list[float]:
    """Kills all nodes and starts them. Returns the time of each one's first linearizable read."""
    store.rest()
    ports = founders(store).ports
    for node in FOUNDERS:
        store.kill(node)
    started = time.monotonic()
    for node in FOUNDERS:
        store.start(node)
    with ThreadPoolExecutor(len(ports)) as pool:
        return list(pool.map(seconds_until_read, ports, [started] * len(ports)))


def compare_puts(system: str, cluster: Cluster, seconds: float) -> str:
    work = kv.Work("put")
    turns = [(kv.measure(system, work, seconds), kv.load(cluster, work, seconds)) for _ in range(kv.RUNS)]
    empty, full = (statistics.median(run["per_s"] for run in runs) for runs in zip(*turns, strict=True))
    return f"{full:,.0f}, which is {full / empty:.0%} of an empty store's {empty:,.0f}"


def join(store: Store, keys: range) -> dict[str, str]:
    """A new member of Synod makes every node write a snapshot, and then receives it."""
    store.add_member()
    cluster, started, runs = founders(store), time.monotonic(), list[kv.Result]()
    store.start(NEWCOMER)
    with ThreadPoolExecutor(1) as pool:
        caught_up = pool.submit(seconds_until_read, store.ports[-1], started)
        while not runs or not caught_up.done():
            first = sum(int(run["requests"]) for run in runs) % (len(keys) // 2)
            runs.append(kv.load(cluster, kv.Work("put", 16, VALUE_BYTES, keys[first:]), 2))
    rate, slowest_ms = statistics.mean(run["per_s"] for run in runs), max(run["max_ms"] for run in runs)
    refused = sum(run["refused"] for run in runs)
    return {
        "A new member catches up, while 16 clients overwrite keys": f"{caught_up.result():.1f} s",
        "Their puts meanwhile": f"{rate:,.0f} a second, the slowest in {slowest_ms:,.0f} ms, {refused} refused",
    }


def run(system: str, store: Store, scale: float) -> dict[str, str]:
    keys = range(kv.KEYS.stop, kv.KEYS.stop + round(DATA_BYTES * scale / (KEY_BYTES + VALUE_BYTES)))
    early = round(len(keys) * RESTART_BYTES / DATA_BYTES)
    store.found()
    for port in store.ports[: len(FOUNDERS)]:
        seconds_until_read(port, time.monotonic())
    fills = [kv.load(founders(store), kv.Work("fill", value_bytes=VALUE_BYTES, keys=keys[:early]))]
    reads_s = restart(store)
    cluster = founders(store)
    kv.load(cluster, kv.Work("put", 1), 1)
    changes = leader_changes(cluster)
    fills.append(kv.load(cluster, kv.Work("fill", value_bytes=VALUE_BYTES, keys=keys[early:])))
    rate, p99_ms = len(keys) / sum(it["requests"] / it["per_s"] for it in fills), max(it["p99_ms"] for it in fills)
    store.rest()
    results = {
        f"Filling {len(keys):,} keys of 2 kB": f"{rate:,.0f} a second, p99 {p99_ms:.0f} ms",
        f"All are killed at {RESTART_BYTES * scale / 1e6:,.0f} MB, and serve a linearizable read": (
            f"the first after {min(reads_s):.1f} s, all after {max(reads_s):.1f} s"
        ),
        "Puts of 256 bytes a second": compare_puts(system, cluster, max(0.2, kv.SECONDS * scale)),
        **join(store, keys),
    }
    peak_mb = max(clusters.memory_mb(store.pid(node), "VmHWM") for node in (*FOUNDERS, NEWCOMER))
    results["Largest peak RSS"] = f"{peak_mb:,.0f} MB, {peak_mb * 1e6 / (DATA_BYTES * scale):.2f} times the data"
    results["Elections after the restart"] = "none" if leader_changes(cluster) == changes else "at least one"
    return results


def main() -> None:
    stores: dict[str, type[Store]] = {"Synod": Synod, "etcd": Etcd}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full size")
    parser.add_argument("--only", choices=stores, help="measure one system")
    arguments, results = parser.parse_args(), {}
    for system in [arguments.only] if arguments.only else stores:
        with clusters.scratch("large-") as folder, contextlib.closing(stores[system](folder)) as store:
            results[system] = run(system, store, arguments.scale / 100)
    say(f"| measurement | {' | '.join(results)} |\n{'|---' * (1 + len(results))}|")
    for title in results[system]:
        kv.say_row(title, *(its[title] for its in results.values()))
    if "Synod" in results and results["Synod"]["Elections after the restart"] != "none":
        sys.exit("Synod's leader changed under load.")


if __name__ == "__main__":
    main()
