#!/usr/bin/env python3
"""Measures signed updates of named counters and signed reads beside puts, and what checkpoints cost plain writes.

SYNOD_BINARY, KV_LOAD and COUNTER_LOAD (benches/src/counter_load.rs) name the programs. BASELINE_BINARY may name a
synod binary without salted leaves, whose plain writes are then measured too.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
from collections import defaultdict

import clusters
import kv
from clusters import Cluster, say

LOAD = os.environ.get("COUNTER_LOAD", str(clusters.ROOT / "target/benches/release/counter_load"))
# The number of connections that a node accepts grows with this.
OPTIONS = ("--http-rate", 1_000_000)
SPEED_RUNS, SPEED_SECONDS = 3, 5
COST_RUNS, COST_SECONDS = 4, 3
WRITES = ("put", "increment")
ALONE, RECEIPTS, BASELINE = "no checkpoints", "continuous receipts", "baseline binary"

Result = dict[str, float]


def run(*command: object) -> Result:
    result: Result = json.loads(subprocess.check_output([str(word) for word in command]))
    return result


def signed(cluster: Cluster, mode: str, seconds: float) -> Result:
    address, cpu_s = f"127.0.0.1:{cluster.leader()}", sum(map(clusters.cpu_s, cluster.pids))
    result = run(LOAD, address, mode, kv.CLIENTS, seconds)
    result["nodes_us"] = (sum(map(clusters.cpu_s, cluster.pids)) - cpu_s) * 1e6 / result["requests"]
    return result


def put(cluster: Cluster, seconds: float) -> Result:
    kv.load(cluster, kv.Work("fill"))
    return kv.load(cluster, kv.Work("put", is_at_leader=True), seconds)


def listed(rates: list[float]) -> str:
    return " / ".join(f"{rate:,.0f}" for rate in rates)


def speed(scale: float) -> None:
    seconds = max(0.2, SPEED_SECONDS * scale)
    advances, reads, puts, etcd_puts = [], [], [], []
    for _ in range(max(1, round(SPEED_RUNS * scale))):
        with clusters.synod(*OPTIONS) as cluster:
            reads.append(signed(cluster, "read", seconds))
        with clusters.synod(*OPTIONS) as cluster:
            advances.append(signed(cluster, "advance", seconds))
            puts.append(put(cluster, seconds))
        with clusters.etcd() as cluster:
            etcd_puts.append(put(cluster, seconds))
    say("| request | per second | runs | p50 | p99 | CPU of all nodes |")
    say("|---|---|---|---|---|---|")
    rates = []
    rows = {"Synod, signed advance": advances, "Synod, put": puts, "etcd, put": etcd_puts, "Synod, signed read": reads}
    for request, runs in rows.items():
        median = {name: statistics.median(result[name] for result in runs) for name in runs[0]}
        rates.append(median["per_s"])
        say(
            f"| {request} | {median['per_s']:,.0f} | {listed([result['per_s'] for result in runs])} "
            f"| {median['p50_ms']:.1f} ms | {median['p99_ms']:.1f} ms | {median['nodes_us']:.0f} µs |"
        )
    verified, answers = (sum(result[name] for result in advances + reads) for name in ("verified", "requests"))
    say(f"\nAdvances ran at {rates[0] / rates[1]:.2f} of Synod's put rate and {rates[0] / rates[2]:.2f} of etcd's.")
    say(f"Signed reads ran at {rates[3] / rates[0]:.2f} of the rate of advances.")
    say(f"The client verified the Merkle paths and signatures of {verified:,.0f} of {answers:,.0f} answers.")


def write_rate(cluster: Cluster, write: str, seconds: float) -> float:
    if write == "put":
        return kv.load(cluster, kv.Work("put", is_at_leader=True), seconds)["per_s"]
    options = ["--url", f"127.0.0.1:{cluster.leader()}", "--clients", kv.CLIENTS, "--seconds", seconds]
    return run(clusters.synod_binary(), "bench", "counter", "--json", *options)["per_s"]


def beside_receipts(cluster: Cluster, write: str, seconds: float) -> tuple[float, float]:
    """The rates of the writes and of the receipts."""
    command = [LOAD, f"127.0.0.1:{cluster.leader()}", "receipts", write, seconds]
    with clusters.running(command, stdout=subprocess.PIPE) as client:
        rate = write_rate(cluster, write, seconds)
        output, _ = client.communicate()
    if client.returncode != 0:
        sys.exit("The client that asks for receipts failed.")
    return rate, json.loads(output)["per_s"]


def cost(scale: float) -> None:
    # synod bench takes whole seconds.
    seconds, baseline = max(1, round(COST_SECONDS * scale)), os.environ.get("BASELINE_BINARY")
    rates: dict[tuple[str, str], list[float]] = defaultdict(list)
    receipts: dict[str, list[float]] = defaultdict(list)
    for number in range(max(1, round(COST_RUNS * scale))):
        with clusters.synod(*OPTIONS) as cluster:
            kv.load(cluster, kv.Work("fill"))
            for write in WRITES:
                # The order alternates, because a cluster changes as its log grows.
                for mode in (ALONE, RECEIPTS) if number % 2 == 0 else (RECEIPTS, ALONE):
                    if mode == ALONE:
                        rate = write_rate(cluster, write, seconds)
                    else:
                        rate, receipt_rate = beside_receipts(cluster, write, seconds)
                        receipts[write].append(receipt_rate)
                    rates[write, mode].append(rate)
        if baseline:
            with clusters.synod(*OPTIONS, binary=baseline) as cluster:
                kv.load(cluster, kv.Work("fill"))
                for write in WRITES:
                    rates[write, BASELINE].append(write_rate(cluster, write, seconds))
    say(f"\n| write | case | per second | runs | against {ALONE} | receipts per second |")
    say("|---|---|---|---|---|---|")
    for write in WRITES:
        for mode in (ALONE, RECEIPTS, BASELINE) if baseline else (ALONE, RECEIPTS):
            median = statistics.median(rates[write, mode])
            change = "" if mode == ALONE else f"{100 * (median / statistics.median(rates[write, ALONE]) - 1):+.1f} %"
            demand = f"{statistics.median(receipts[write]):,.0f}" if mode == RECEIPTS else ""
            say(f"| {write} | {mode} | {median:,.0f} | {listed(rates[write, mode])} | {change} | {demand} |")


def main() -> None:
    parts = {"speed": speed, "cost": cost}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full duration and number of runs")
    parser.add_argument("--only", choices=parts, help="run one part")
    arguments = parser.parse_args()
    version = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0]
    say(f"{version}. {clusters.NODES} nodes, and {kv.CLIENTS} clients of the leader with one request in flight each.\n")
    for name, part in parts.items():
        if arguments.only in (None, name):
            part(arguments.scale / 100)


if __name__ == "__main__":
    main()
