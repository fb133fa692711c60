#!/usr/bin/env python3
"""Measures Synod's key-value store beside etcd, with the same gRPC client (benches/src/kv_load/).

SYNOD_BINARY and KV_LOAD name the two programs.
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import time

import clusters
from clusters import Cluster, say

SYSTEMS = {"Synod": clusters.synod, "etcd": clusters.etcd}
LOAD = os.environ.get("KV_LOAD", str(clusters.ROOT / "target/benches/release/kv_load"))
CLIENTS = 256
RUNS = 3
SECONDS = 8
KEYS = 10_000
FILLS = (100_000, 1_000_000)
SETTLE_S = 5


def load(
    cluster: Cluster, operation: str, keys: range, seconds: float, clients: int = CLIENTS, library: str = "h2"
) -> dict[str, float]:
    """Loads the leader. The result includes the CPU time of the nodes and of the client, for each request."""
    url = f"http://127.0.0.1:{cluster.leader()}"
    command = [LOAD, url, operation, clients, keys.start, keys.stop, seconds, library]
    nodes_s, client_s = sum(map(clusters.cpu_s, cluster.pids)), sum(os.times()[2:4])
    result: dict[str, float] = json.loads(subprocess.check_output([str(word) for word in command]))
    result["nodes_us"] = (sum(map(clusters.cpu_s, cluster.pids)) - nodes_s) * 1e6 / result["requests"]
    result["client_us"] = (sum(os.times()[2:4]) - client_s) * 1e6 / result["requests"]
    return result


def speed(scale: float) -> None:
    results: dict[tuple[str, str], list[dict[str, float]]] = {}
    for _ in range(RUNS):
        for system, start in SYSTEMS.items():
            with start() as cluster:
                load(cluster, "fill", range(KEYS), 0)
                for operation in ("put", "get"):
                    result = load(cluster, operation, range(KEYS), max(0.2, SECONDS * scale))
                    results.setdefault((operation, system), []).append(result)
    say("| request | system | per second | runs | p50 | p99 | CPU of all nodes | CPU of the client |")
    say("|---|---|---|---|---|---|---|---|")
    for operation in ("put", "get"):
        rates = []
        for system in SYSTEMS:
            runs = results[operation, system]
            median = {name: statistics.median(run[name] for run in runs) for name in runs[0]}
            each = " / ".join(f"{run['per_s']:,.0f}" for run in runs)
            rates.append(median["per_s"])
            say(
                f"| {operation} | {system} | {median['per_s']:,.0f} | {each} | {median['p50_ms']:.1f} ms "
                f"| {median['p99_ms']:.1f} ms | {median['nodes_us']:.0f} µs | {median['client_us']:.0f} µs |"
            )
        say(f"| {operation} | Synod / etcd | {rates[0] / rates[1]:.2f} | | | | | |")


def memory(scale: float) -> None:
    say("\n| keys | system | largest RSS | largest anonymous RSS | largest peak RSS | puts per second |")
    say("|---|---|---|---|---|---|")
    for system, start in SYSTEMS.items():
        with start() as cluster:
            stored = 0
            for keys in (max(1, round(count * scale)) for count in FILLS):
                rate, stored = load(cluster, "fill", range(stored, keys), 0)["per_s"], keys
                everything = {"key": "AA==", "range_end": "AA==", "count_only": True}
                counts = [int(clusters.request(port, "/v3/kv/range", everything)["count"]) for port in cluster.ports]
                if counts != [keys] * clusters.NODES:
                    sys.exit(f"{system} should hold {keys} keys, but its nodes hold {counts}.")
                time.sleep(SETTLE_S * scale)
                fields = ("VmRSS", "RssAnon", "VmHWM")
                sizes = (max(clusters.memory_mb(pid, field) for pid in cluster.pids) for field in fields)
                say(f"| {keys:,} | {system} | " + " | ".join(f"{size:.0f} MB" for size in sizes) + f" | {rate:,.0f} |")


def check_perf(scale: float) -> None:
    """etcdctl's own check always takes a minute, so a trial run leaves it out."""
    if scale < 1:
        return
    with clusters.synod() as cluster:
        endpoints = ",".join(f"127.0.0.1:{port}" for port in cluster.ports)
        command = ["etcdctl", "--endpoints", endpoints, "check", "perf", "--load", "m"]
        result = subprocess.run(command, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    say("\n`etcdctl check perf --load m` against Synod:\n")
    # The first verdict shares its line with the progress bar.
    for verdict in re.findall(r"(?:PASS|FAIL).*", result.stdout):
        say(f"    {verdict}")
    if result.returncode != 0:
        sys.exit("etcdctl check perf failed.")


def main() -> None:
    parts = {"speed": speed, "memory": memory, "check-perf": check_perf}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full duration and number of keys")
    parser.add_argument("--only", choices=parts, help="run one part")
    arguments = parser.parse_args()
    version = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0]
    say(f"{version}. {CLIENTS} clients with one request in flight each, and values of 256 bytes.\n")
    for name, part in parts.items():
        if arguments.only in (None, name):
            part(arguments.scale / 100)


if __name__ == "__main__":
    main()
