#!/usr/bin/env python3
"""Sends ten million session writes to three nodes, and reports refusals, the counter and each node's memory.

Plain increments run before and after them on the same cluster, for comparison. SYNOD_BINARY names the synod binary.
"""

import argparse
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

CI = Path(__file__).resolve().parent.parent
NODES = 3
WRITES = 10_000_000
PLAIN_WRITES = 1_000_000
CLIENTS = 256
# The number of connections that a node accepts grows with this.
HTTP_RATE = 1_000_000
SAMPLES = 10
POLL_S = 0.2
START_WITHIN_S = 120
STOP_WITHIN_S = 30


def say(line: str) -> None:
    print(line, flush=True)


def get(port: int, path: str) -> Any:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as response:
        return json.load(response)


def counter(port: int, consistency: str = "linearizable") -> int:
    return int(get(port, f"/counter?consistency={consistency}")["value"])


def resident_mb(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmRSS:")) * 1024 / 1e6


def leader(ports: range) -> int | None:
    """The leader's port, once every node serves reads."""
    with contextlib.suppress(OSError):
        for port in ports:
            counter(port)
        return next((port for port in ports if get(port, "/status")["is_leader"]), None)
    return None


@contextlib.contextmanager
def running(command: list[str], **options: Any) -> Iterator["subprocess.Popen[bytes]"]:
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, **options)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(STOP_WITHIN_S)
        except subprocess.TimeoutExpired:
            process.kill()


@contextlib.contextmanager
def cluster(binary: str) -> Iterator[tuple[int, range, list[int]]]:
    """Yields the leader's port, and the ports and process ids of all nodes."""
    first = int(subprocess.check_output([CI / "ports.py", str(2 * NODES + 1)]))
    ports = range(first, first + NODES)
    with tempfile.TemporaryDirectory(prefix="synod-sessions-") as folder:
        command = [binary, "up", "--nodes", str(NODES), "--data-dir", f"{folder}/data", "--base-http-port", str(first)]
        command += ["--rpc-port", str(first + NODES), "--udp-port-base", str(first + NODES)]
        command += ["--http-rate", str(HTTP_RATE)]
        output = Path(folder, "up.txt")
        with output.open("wb") as sink, running(command, stdout=sink, stderr=sink) as up:
            deadline = time.monotonic() + START_WITHIN_S
            while (port := leader(ports)) is None:
                if up.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"The cluster did not start:\n{output.read_text(errors='replace')}")
                time.sleep(POLL_S)
            lists = Path(f"/proc/{up.pid}/task").glob("*/children")
            yield port, ports, sorted(int(pid) for path in lists for pid in path.read_text().split())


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
                say(f"- RSS after {done:,} writes: " + ", ".join(f"{resident_mb(pid):.1f} MB" for pid in pids))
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
    binary = os.environ.get("SYNOD_BINARY", str(CI.parent / "target/release/synod"))
    plain, writes = (max(SAMPLES, round(count * scale)) for count in (PLAIN_WRITES, WRITES))
    say(f"{NODES} nodes, {CLIENTS} clients with one request in flight each.\n")
    with cluster(binary) as (port, ports, pids):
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
