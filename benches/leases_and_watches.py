#!/usr/bin/env python3
"""Measures the disk writes of renewed leases and the CPU time of resumed watchers, in Synod and in etcd.

SYNOD_BINARY names the program, and etcd must be on PATH.
"""

import argparse
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import clusters
from clusters import Cluster, request, say
from harness.kv_client import allow_many_files, b64, next_result, puts, send
from kv import Systems

SYSTEMS: Systems = {"Synod": clusters.synod, "etcd": clusters.etcd}
LEASES = 10_000
TTL_S = 600
ROUNDS = 3
WATCHERS = 2_000
CHANGES = 100_000
# Keys in a transaction, and keep-alives or watchers on a stream.
BATCH = 20
THREADS = 16
SETTLE_S = 5


def written_bytes(cluster: Cluster) -> int:
    """What all nodes have sent to the storage layer."""
    lines = (line for pid in cluster.pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


def batches(count: int) -> list[range]:
    return [range(first, min(first + BATCH, count + 1)) for first in range(1, count + 1, BATCH)]


def renew_leases(cluster: Cluster, threads: ThreadPoolExecutor, count: int) -> tuple[int, int]:
    """Returns the bytes that the grants have written, and those of the renewals."""
    port, start = cluster.leader(), written_bytes(cluster)

    def renew(ids: range) -> None:
        stream = send(port, "lease/keepalive", *({"ID": lease} for lease in ids)).getresponse()
        if any(int(next_result(stream).get("TTL", 0)) != TTL_S for _ in ids):
            sys.exit("A lease was not renewed.")

    list(threads.map(lambda lease: request(port, "/v3/lease/grant", {"ID": lease + 1, "TTL": TTL_S}), range(count)))
    time.sleep(SETTLE_S)
    granted = written_bytes(cluster)
    if granted == start:
        sys.exit("This file system reports no writes. Set TMPDIR to a directory on a disk.")
    list(threads.map(renew, batches(count) * ROUNDS))
    time.sleep(SETTLE_S)
    return granted - start, written_bytes(cluster) - granted


def resume_watchers(cluster: Cluster, threads: ThreadPoolExecutor, count: int, changes: int) -> float:
    """Returns the CPU seconds of all nodes until each watcher has its one event, which follows all other changes."""
    port = cluster.leader()
    busy = [puts((f"busy/{at % 1000}" for at in batch), "value") for batch in batches(changes)]
    quiet = [puts((f"quiet/{at}" for at in batch), "value") for batch in batches(count)]
    list(threads.map(lambda txn: request(port, "/v3/kv/txn", txn), busy + quiet))
    time.sleep(SETTLE_S)
    start_s, connections = sum(map(clusters.cpu_s, cluster.pids)), []
    for batch in batches(count):
        creates = ({"create_request": {"key": b64(f"quiet/{at}"), "start_revision": 1}} for at in batch)
        connections.append((send(port, "watch", *creates), len(batch)))
    for connection, watchers in connections:
        stream, events = connection.getresponse(), 0
        while events < watchers:
            events += len(next_result(stream).get("events", []))
    return sum(map(clusters.cpu_s, cluster.pids)) - start_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the leases, watchers and changes")
    scale = parser.parse_args().scale / 100
    leases, watchers, changes = (max(1, round(count * scale)) for count in (LEASES, WATCHERS, CHANGES))
    allow_many_files()
    version = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0]
    say(f"{version}. {leases:,} leases, renewed {ROUNDS} times. {watchers:,} watchers resume over {changes:,} changes.")
    say("\n| system | disk writes of the grants | of the renewals | CPU time of the watchers |\n|---|---|---|---|")
    for system, start in SYSTEMS.items():
        with ThreadPoolExecutor(THREADS) as threads, start() as cluster:
            grants, renewals = renew_leases(cluster, threads, leases)
            cpu_s = resume_watchers(cluster, threads, watchers, changes)
            say(f"| {system} | {grants:,} bytes | {renewals:,} bytes | {cpu_s:.2f} s |")


if __name__ == "__main__":
    main()
