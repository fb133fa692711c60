#!/usr/bin/env python3
"""Fills a store with 2 GiB, and measures its puts, its memory, and a member that joins under load.

SYNOD_BINARY and KV_LOAD name the programs. It needs 14 GB of memory and 30 GB of disk, and fails after an election.
"""

import argparse
import contextlib
import re
import statistics
import sys
import time
from pathlib import Path

import clusters
import history
from clusters import Cluster, say
from history import FOUNDERS, NEWCOMER

import kv

DATA_BYTES = 2 << 30
KEY_BYTES = 20
VALUE_BYTES = 2_000
# The quota also counts each version's overhead, and history.
QUOTA_MIB = 2_560
JOIN_WITHIN_S = 600


def leader_changes(network: history.Cluster) -> list[bytes]:
    metrics = (network.ask(node, "/metrics") or b"" for node in FOUNDERS)
    return [re.findall(rb"\netcd_server_leader_changes_seen_total (\d+)", text)[0] for text in metrics]


def compare_puts(cluster: Cluster, seconds: float) -> None:
    work = kv.Work("put")
    turns = [(kv.measure("Synod", work, seconds), kv.load(cluster, work, seconds)) for _ in range(kv.RUNS)]
    empty, full = (statistics.median(run["per_s"] for run in runs) for runs in zip(*turns, strict=True))
    say(f"| Puts of 256 bytes a second | {full:,.0f}, which is {full / empty:.0%} of an empty store's {empty:,.0f} |")


def join(network: history.Cluster, cluster: Cluster, keys: range) -> None:
    """A new member makes every node write a snapshot, and then receives it."""
    started, runs = time.monotonic(), list[kv.Result]()
    network.start_node(NEWCOMER)
    position = network.get(FOUNDERS[0], "/counter")["applied_index"]
    while not runs or not has_applied(network, position):
        if time.monotonic() - started > JOIN_WITHIN_S:
            sys.exit(f"The new member did not catch up within {JOIN_WITHIN_S} s.")
        position = network.get(FOUNDERS[0], "/counter")["applied_index"]
        first = sum(int(run["requests"]) for run in runs) % (len(keys) // 2)
        runs.append(kv.load(cluster, kv.Work("put", 16, VALUE_BYTES, keys[first:]), 2))
    rate, slowest_ms = statistics.mean(run["per_s"] for run in runs), max(run["max_ms"] for run in runs)
    refused = sum(run["refused"] for run in runs)
    say(f"| A new member catches up, while 16 clients overwrite keys | {time.monotonic() - started:.0f} s |")
    say(f"| Their puts meanwhile | {rate:,.0f} a second, the slowest in {slowest_ms:,.0f} ms, {refused} refused |")


def has_applied(network: history.Cluster, index: int) -> bool:
    return bool(network.ask(NEWCOMER, "/counter") and network.get(NEWCOMER, "/counter")["applied_index"] >= index)


def run(network: history.Cluster, scale: float) -> None:
    network.node_options = ["--kv-quota", QUOTA_MIB]
    network.start()
    network.until("the last founder to lead", lambda: network.get(FOUNDERS[-1], "/status")["is_leader"])
    cluster = Cluster(range(network.port + 2, network.port + 1 + NEWCOMER), list(map(network.pid, FOUNDERS)))
    kv.load(cluster, kv.Work("put", 1), 1)
    before = leader_changes(network)
    keys = range(kv.KEYS.stop, kv.KEYS.stop + round(DATA_BYTES * scale / (KEY_BYTES + VALUE_BYTES)))
    fill = kv.load(cluster, kv.Work("fill", value_bytes=VALUE_BYTES, keys=keys))
    say("| measurement | result |\n|---|---|")
    say(f"| Filling {len(keys):,} keys of 2 kB | {fill['per_s']:,.0f} a second, p99 {fill['p99_ms']:.0f} ms |")
    network.until("the last snapshot", lambda: not any(network.folder.glob("node*/log/snapshot.new")))
    compare_puts(cluster, max(0.2, kv.SECONDS * scale))
    join(network, cluster, keys)
    peak_mb = max(network.memory_mb(node, "VmHWM") for node in (*FOUNDERS, NEWCOMER))
    say(f"| Largest peak RSS | {peak_mb:,.0f} MB, {peak_mb * 1e6 / (DATA_BYTES * scale):.2f} times the data |")
    if (after := leader_changes(network)) != before:
        sys.exit(f"The counts of leader changes rose from {before} to {after}.")
    say("| Elections | none |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full size")
    scale, binary = parser.parse_args().scale / 100, Path(clusters.synod_binary()).resolve()
    with (
        clusters.scratch("large-") as folder,
        contextlib.closing(history.Cluster(binary, clusters.free_ports(history.PORTS), folder)) as network,
    ):
        run(network, scale)


if __name__ == "__main__":
    main()
