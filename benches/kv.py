#!/usr/bin/env python3
"""Measures Synod's key-value store beside etcd, with the same gRPC client (benches/src/kv_load/).

SYNOD_BINARY and KV_LOAD name the two programs.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass

import clusters
from clusters import Cluster, say

SYSTEMS = {"Synod": clusters.settled_synod, "etcd": clusters.etcd}
LOAD = os.environ.get("KV_LOAD", str(clusters.ROOT / "target/benches/release/kv_load"))
CLIENTS = 256
RUNS = 3
SECONDS = 5
KEYS = range(10_000)

Result = dict[str, float]


@dataclass(frozen=True)
class Work:
    operation: str
    clients: int = CLIENTS
    value_bytes: int = 256
    keys: range = KEYS
    is_at_leader: bool = False


ROWS = {
    "puts": ("Puts of 256 bytes, 256 clients", Work("put")),
    "leader": ("The same at the leader", Work("put", is_at_leader=True)),
    "stock": ("The same with `etcd-client`, at all members", Work("stock-put")),
    "lone": ("One client at the leader", Work("put", 1, is_at_leader=True)),
    "swaps": ("Compare-and-put of 4 kB, 64 clients", Work("swap", 64, 4_000)),
    "large": ("Puts of 64 kB, 16 clients", Work("put", 16, 64_000, range(1_000))),
    "gets": ("Linearizable gets, 256 clients", Work("get")),
    "watch": ("Events for 1,000 watchers of one prefix", Work("watch", 16, keys=range(16))),
}


def run_client(endpoints: str, work: Work, seconds: float, pids: Sequence[int] = ()) -> Result:
    """The result includes the CPU time of the nodes and of the client, for each request."""
    command = [LOAD, endpoints, work.operation, work.clients, work.keys.start, work.keys.stop]
    nodes_s, client_s = sum(map(clusters.cpu_s, pids)), sum(os.times()[2:4])
    result: Result = json.loads(subprocess.check_output([str(word) for word in (*command, seconds, work.value_bytes)]))
    result["nodes_us"] = (sum(map(clusters.cpu_s, pids)) - nodes_s) * 1e6 / result["requests"]
    result["client_us"] = (sum(os.times()[2:4]) - client_s) * 1e6 / result["requests"]
    result["memory_mb"] = max((clusters.memory_mb(pid, "VmHWM") for pid in pids), default=0)
    return result


def load(cluster: Cluster, work: Work, seconds: float = 0) -> Result:
    leader = cluster.leader()
    ports = [leader] if work.is_at_leader else cluster.ports
    return run_client(",".join(f"http://127.0.0.1:{port}" for port in ports), work, seconds, cluster.pids)


def measure(system: str, work: Work, seconds: float, is_profiled: bool = False) -> Result:
    with SYSTEMS[system]() as cluster:
        if work.operation == "get":
            load(cluster, Work("fill"))
        with clusters.profile(cluster.pids, seconds) if is_profiled else contextlib.nullcontext():
            return load(cluster, work, seconds)


def compare(title: str, work: Work, seconds: float, runs: int) -> None:
    """Each run starts a new cluster, and the systems take turns."""
    turns = [{system: measure(system, work, seconds) for system in SYSTEMS} for _ in range(runs)]

    def median(system: str, name: str) -> float:
        return statistics.median(turn[system][name] for turn in turns)

    def both(name: str, digits: int = 0) -> str:
        return " / ".join(f"{median(system, name):,.{digits}f}" for system in SYSTEMS)

    ratios = [turn["Synod"]["per_s"] / turn["etcd"]["per_s"] for turn in turns]
    ratio = f"{median('Synod', 'per_s') / median('etcd', 'per_s'):.1f} ({min(ratios):.1f} to {max(ratios):.1f})"
    refused = " / ".join(f"{sum(turn[system]['refused'] for turn in turns):,}" for system in SYSTEMS)
    ceiling = run_client("-", work, seconds / 4)["per_s"]
    cells = [title, both("per_s"), ratio, both("p99_ms", 1), both("nodes_us", 1), both("memory_mb"), refused]
    say(f"| {' | '.join(cells)} | {ceiling:,.0f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full duration")
    parser.add_argument("--only", choices=ROWS, action="append", help="measure this row; repeat it for several")
    parser.add_argument("--profile", action="store_true", help="add a run of Synod under perf")
    arguments = parser.parse_args()
    seconds, runs = max(0.2, SECONDS * arguments.scale / 100), RUNS if arguments.scale >= 100 else 1
    rows = [ROWS[name] for name in arguments.only or ROWS]
    version = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0]
    say(f"{version}. Medians of {runs} × {seconds:g} s. Each pair is Synod / etcd.\n")
    say("| work | per second | ratio (range) | p99, ms | CPU, µs | memory, MB | refused | client's ceiling |")
    say("|---|---|---|---|---|---|---|---|")
    for title, work in rows:
        compare(title, work, seconds, runs)
    for title, work in rows if arguments.profile else []:
        say(f"\nCPU time of the nodes by library, thread and function: {title}\n")
        measure("Synod", work, seconds, is_profiled=True)


if __name__ == "__main__":
    main()
