#!/usr/bin/env python3
"""Sends ten million session writes to three nodes, and reports refusals, the counter and each node's memory.

Plain increments run before and after them on the same cluster, for comparison. SYNOD_BINARY names the synod binary.
"""

import argparse
import json
import subprocess
import sys
import time

import clusters
from clusters import NODES, POLL_S, memory_mb, running, say

WRITES = 10_000_000
PLAIN_WRITES = 1_000_000
CLIENTS = 256
# The number of connections that a node accepts grows with this.
HTTP_RATE = 1_000_000
SAMPLES = 10


def counter(port: int, consistency: str = "linearizable") -> int:
    return int(clusters.request(port, f"/counter?consistency={consistency}")["value"])


def measure(binary: str, port: int, workload: str, writes: int, pids: list[int]) -> int:
    """Returns the acknowledged writes. It reports the memory of `pids` after each tenth of them."""
    start, sampled = counter(port), 0
    command = [binary, "bench", workload, "--url", f"127.0.0.1:{port}", "--json", "--seconds", "1h"]
    command += ["--clients", str(CLIENTS), "--requests", str(writes)]
    with running(command, stdout=subprocess.PIPE) as bench:
        has_ended = False
        while pids and not has_ended:
            time.sleep(POLL_S)
            has_ended = bench.poll() is not None
            done = counter(port, "local") - start
            if done * SAMPLES // writes > sampled:
                sampled = done * SAMPLES // writes
                say(f"- RSS after {done:,} writes: " + ", ".join(f"{memory_mb(pid):.1f} MB" for pid in pids))
        output, _ = bench.communicate()
    if bench.returncode != 0:
        sys.exit(f"synod bench {workload} exited with code {bench.returncode}.")
    result = json.loads(output)
    say(
        f"- {workload}: {result['answers']:,} of {writes:,} writes acknowledged, {result['per_s']:,.0f} per second, "
        f"p99 {result['p99_ms']} ms, refusals: {result['refused'] or 'none'}"
    )
    return int(result["answers"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full number of writes")
    scale = parser.parse_args().scale / 100
    binary = clusters.synod_binary()
    plain, writes = (max(SAMPLES, round(count * scale)) for count in (PLAIN_WRITES, WRITES))
    say(f"{NODES} nodes, {CLIENTS} clients with one request in flight each.\n")
    with clusters.synod("--http-rate", HTTP_RATE) as cluster:
        port, ports, pids = cluster.leader(), cluster.ports, cluster.pids
        measure(binary, port, "counter", plain, [])
        before = counter(port)
        acknowledged = measure(binary, port, "sessions", writes, pids)
        added = [counter(node) - before for node in ports]
        say(f"- {acknowledged:,} session writes were acknowledged, and the nodes' counters grew by {added}")
        measure(binary, port, "counter", plain, [])
    if added != [acknowledged] * NODES:
        sys.exit("The counter differs from the acknowledged writes.")


if __name__ == "__main__":
    main()
